//! Tests `check_node` with a visitor counter service whose background task periodically resets
//! the occupancy.

use holm_runtime::{Node, StateMachine};
use holm_sim::{Class, Machine, Machines, ServiceError, Sweep, check_node};
use madsim_tokio::time::sleep;
use std::time::Duration;

/// Counts all visitors so far, and those who are currently inside.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Visitors {
    total: u64,
    inside: u64,
}

impl StateMachine for Visitors {
    type Command = bool;
    type Reply = u64;
    type Snapshot = Self;

    fn apply(&mut self, is_arrival: bool) -> u64 {
        (self.total, self.inside) =
            if is_arrival { (self.total + 1, self.inside + 1) } else { (self.total, 0) };
        self.total
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }
}

async fn service(machine: Machine) -> Result<Node<Visitors>, ServiceError> {
    let node = machine.open(Visitors::default()).await?;
    let resetter = node.clone();
    madsim_tokio::spawn(async move {
        loop {
            sleep(Duration::from_millis(300)).await;
            _ = resetter.propose(false).await;
        }
    });
    Ok(node)
}

#[test]
fn service_with_own_tasks_survives_faults() {
    let visitors = |machines: Machines<Node<Visitors>>| async move {
        let mut acknowledged = 0;
        for _ in 0..100 {
            if let Ok(applied) = machines.any().await.propose(true).await {
                acknowledged += 1;
                if applied.reply < acknowledged {
                    return Err(format!(
                        "counted {} visitors after {acknowledged} acknowledgements",
                        applied.reply
                    ));
                }
            }
            sleep(Duration::from_millis(50)).await;
        }
        if acknowledged > 20 {
            Ok(())
        } else {
            Err(format!("only {acknowledged} were acknowledged"))
        }
    };
    check_node(Sweep::seeds(0..10), service, visitors).unwrap();
    let quick = Sweep::seeds(0..2).members(5).fault_duration(Duration::from_secs(3));
    check_node(quick.faults(&[Class::Link]), service, visitors).unwrap();
}

#[test]
fn panic_in_service_names_machine() {
    let service = |machine: Machine| async move {
        assert_ne!(machine.id, 2, "bad luck");
        service(machine).await
    };
    let clients = |_| std::future::pending();
    let failed = check_node(Sweep::seeds(0..1), service, clients).expect_err("a panic");
    let message = failed.violation.says;
    assert!(message.contains("bad luck, left: 2, right: 2 (machine 2 panics at "), "{message}");
}

#[test]
fn service_that_cannot_start_is_reported() {
    let service = async |_: Machine| Err::<(), _>("no licence".into());
    let clients = |_| std::future::pending();
    let failed = check_node(Sweep::seeds(0..1), service, clients).expect_err("it never starts");
    assert_eq!(failed.violation.checker, "service", "{failed}");
}

#[test]
fn clients_that_never_finish_are_reported() {
    let sweep = Sweep::seeds(0..1).fault_duration(Duration::from_secs(1));
    let failed = check_node(sweep, service, |_| std::future::pending()).expect_err("they wait");
    assert!(failed.violation.says.contains("the clients have not finished"), "{failed}");
}

#[test]
fn stale_local_reads_are_detected() {
    let readers = |machines: Machines<Node<Visitors>>| async move {
        let mut seen = 0;
        for _ in 0..300 {
            let node = machines.any().await;
            _ = node.propose(true).await;
            // A local read on another machine may be stale.
            let total = machines.any().await.read_local(|state| state.total).await;
            let Ok(total) = total.map(|seen| seen.value) else { continue };
            if total < seen {
                return Err(format!("the total fell from {seen} to {total}"));
            }
            seen = total;
        }
        Ok(())
    };
    let failed = check_node(Sweep::seeds(0..20), service, readers).expect_err("a member lags");
    assert_eq!(failed.violation.checker, "client", "{failed}");
    let second_run = check_node(Sweep::seeds(failed.seed..failed.seed + 1), service, readers);
    assert_eq!(second_run.expect_err("it fails again").to_string(), failed.to_string());
}

/// Adds a number that is not in the log, as a state machine that reads a clock would.
struct Tally {
    total: u64,
    step: u64,
}

impl StateMachine for Tally {
    type Command = ();
    type Reply = ();
    type Snapshot = u64;

    fn apply(&mut self, (): ()) {
        self.total += self.step;
    }

    fn snapshot(&self) -> u64 {
        self.total
    }

    fn restore(total: u64) -> Self {
        Self { total, step: 1 }
    }
}

#[test]
fn diverging_machine_is_reported() {
    let service = async |machine: Machine| {
        let step = if machine.id == 2 { 2 } else { 1 };
        Ok(machine.open(Tally { total: 0, step }).await?)
    };
    let clients = |machines: Machines<Node<Tally>>| async move {
        loop {
            _ = machines.any().await.propose(()).await;
            sleep(Duration::from_millis(100)).await;
        }
    };

    let failed =
        check_node(Sweep::seeds(0..1).faults(&[]), service, clients).expect_err("it adds 2");
    assert_eq!(failed.violation.checker, "state machine safety", "{failed}");
}
