//! Runs the state machine under random network, disk, clock and process faults. The simulator
//! itself detects nondeterminism, incomplete snapshots and panics.

use holm_sim::{Client, Random, Sweep, Workload};
use jobs::{Command, Event, Queue, Reply};
use std::collections::BTreeSet;

#[test]
fn no_job_ends_twice_under_faults() {
    let workload = Workload::<Queue>::of_clients(|_| CarelessWorker::default());
    let workload = workload.with_invariant(no_job_ends_twice);

    let checked = holm_sim::check(Queue::default(), workload, Sweep::seeds(0..10).jobs(2)).unwrap();
    assert!(checked.entries > 0, "{checked}");
}

fn no_job_ends_twice(queue: &Queue) -> Result<(), String> {
    let mut ended = BTreeSet::new();
    for (_, event) in queue.outbox().iter() {
        let (Event::Finished { id, .. } | Event::Abandoned { id }) = event;
        if !ended.insert(id) {
            return Err(format!("job {id} has ended twice"));
        }
    }
    Ok(())
}

/// Finishes its jobs on time, late, twice or never.
#[derive(Default)]
struct CarelessWorker {
    latest_lease: Option<u64>,
}

impl Client<Queue> for CarelessWorker {
    fn next(&mut self, random: &mut Random) -> Command {
        if let Some(lease) = self.latest_lease
            && random.one_in(3)
        {
            return Command::Finish { lease, result: "done".into() };
        }

        match random.below(5) {
            0 => Command::Enqueue { payload: "work".into() },
            1 => Command::Delivered(random.below(20)),
            _ => Command::Take { lease_ms: random.pick(&[0, 50, 1000, u64::MAX]) },
        }
    }

    fn replied(&mut self, _: Command, reply: Reply) -> Result<(), String> {
        if let Reply::Leased { lease, .. } = reply {
            self.latest_lease = Some(lease);
        }
        Ok(())
    }
}
