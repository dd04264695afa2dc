//! The workload for `Node::lead`. A job waits until its member leads, and then proposes its term at
//! intervals without checking whether the member still leads.
//!
//! Invariants:
//! - No command of a job is applied after one of a later term. (`Register` compares the terms.)
//! - When a job starts, its member has applied all entries of earlier terms.
//! - `Leadership::ended` returns once a proposal has failed with `NotLeader`.

use super::clients::{NodeClient, check_error};
use crate::common::random::Random;
use crate::node_sim::checkers::log_time;
use crate::node_sim::checkers::outcomes::track;
use crate::node_sim::context::cluster::first_index_of;
use crate::node_sim::context::findings::{count_event, now, report};
use crate::node_sim::world::register::{Change, Command, Register};
use crate::node_sim::world::requests::request;
use holm_runtime::{Applied, Error, Node, ProposeOptions, ReadResult};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const NAME: &str = "leader-only work";
/// The register to which only the jobs write.
const REGISTER: u64 = 999;
/// Keeps a job's commands apart from those of its client. No schedule has so high a client number.
const CLIENT_OFFSET: u64 = 100_000;
/// The number of command numbers that are reserved for one job.
const COMMANDS_MAX: u64 = 1_000;
/// The status may lag by a tick.
const ENDED_TIMEOUT: Duration = Duration::from_millis(200);

impl NodeClient {
    /// For `duration` microseconds, runs a task on a member that writes through `Node::lead`.
    /// `number`, the request's position in the schedule, keeps the commands' ids unique.
    pub(crate) async fn lead(&self, number: u64, member_id: u64, duration: u64) {
        let member = self.member(member_id);
        let Some(node) = self.connect(member.node) else { return };

        let client = self.id() + CLIENT_OFFSET;
        let job =
            run_job(node, client, number * COMMANDS_MAX, duration, Random::new(now(), client));
        // Joining the task fails if the machine was stopped in the meantime.
        let _ = member.host.spawn(job).await;
    }
}

/// Waits until the member leads, and proposes its term until `duration` microseconds have passed or
/// the member is deposed. `first` is the sequence number of the first command.
async fn run_job(node: Node<Register>, client: u64, first: u64, duration: u64, mut random: Random) {
    const PAUSES_MS: [u64; 3] = [5, 50, 200];

    let end = now() + duration;
    let Ok(Ok(leadership)) =
        timeout(Duration::from_micros(duration), request!(patient node.lead())).await
    else {
        return;
    };

    // A leadership begins only after all entries of earlier terms have been applied.
    let term = leadership.term();
    let term_start = first_index_of(node.id(), term);
    let Ok(ReadResult { index: applied, .. }) = request!(idempotent node.read_local(|_| ())).await
    else {
        return;
    };
    if term_start.is_some_and(|start| applied.0 < start) {
        let message = format!("member {} leads term {term} at index {applied}", node.id());
        return report!(NAME, "{message}, before the term's first entry");
    }

    for number in (first..first + COMMANDS_MAX).take_while(|_| now() < end) {
        sleep(Duration::from_millis(random.pick(&PAUSES_MS))).await;

        let command = Command::new(client, number, REGISTER, Change::Fenced(term));
        let id = command.id();
        let key = random.one_in(2).then(|| format!("job {client} {number}").into());
        let proposal = async {
            match key {
                None => request!(once node, leadership.propose(command)).await,
                key => {
                    let options = ProposeOptions { key, timeout: None };
                    request!(once node, leadership.propose_with(command, options)).await
                }
            }
        };

        match track(node.id(), id, proposal).await {
            Ok(Applied { index, .. }) if log_time::term_at(index.0) != Some(term) => {
                report!(NAME, "entry {index} is not of term {term}, whose leadership proposed it");
            }
            Ok(_) => count_event("commands of leaders' jobs"),
            Err(Error::NotLeader { .. }) => {
                count_event("commands of deposed leaders refused");
                // A pause of the machine may use up the first timeout.
                let ended = || timeout(ENDED_TIMEOUT, request!(patient node, leadership.ended()));
                if ended().await.is_err() && ended().await.is_err() {
                    report!(NAME, "the leadership of term {term} never ended");
                }
                return;
            }
            Err(error) => check_error(client, node.id(), &error),
        }
    }
}
