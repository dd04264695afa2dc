//! The idle expiry scenario, which ends some runs: an entry with a TTL is written, and the leader
//! of the otherwise idle cluster is killed repeatedly, each time before a full TTL has elapsed.
//!
//! Invariant: the entry never expires before its TTL, and does expire once the leaders' tenures add
//! up to well over the TTL.

use crate::common::excuse::Excuse;
use crate::node_sim::checkers::log_time;
use crate::node_sim::context::findings::{count_event, has_violation, now, report};
use crate::node_sim::workloads::clients::tolerate;
use crate::node_sim::world::member::Member;
use crate::node_sim::world::register::{Change, Command, LATEST_TTL, Register};
use holm_runtime::{Node, Role};
use std::time::Duration;
use tokio::time::sleep;

const NAME: &str = "a TTL spans leaders";

/// A client number that no other client uses.
const CLIENT: u64 = 50;
/// The time for which each leader runs after it has served its first read.
const TENURE: Duration = Duration::from_millis(700);
/// The number of leader tenures within which the entry must expire.
const TENURES_MAX: u32 = 4;

/// The number of attempts to find a leader.
const LEADER_POLLS_MAX: u32 = 200;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Writes an entry with a TTL, then kills one leader after another, and checks that the entry
/// expires neither early nor late. Gives no verdict if a request fails or an election intervenes.
pub(crate) async fn check(members: &[Member]) {
    let Some((_, node)) = wait_for_leader(members).await else { return };

    // Applying any command also writes an entry under the client's number to the table `latest`,
    // with a TTL of `LATEST_TTL`. The command's other fields are irrelevant.
    let write_time = now();
    let result = node.propose(Command::new(CLIENT, 0, 0, Change::Put(0))).await;
    let Some(applied) = tolerate(node.id(), result) else { return };
    log_time::expect_expiry(applied.index, LATEST_TTL);

    let is_present = |state: &Register| state.latest().get(&CLIENT).is_some();
    for _ in 0..TENURES_MAX {
        let Some((member, node)) = wait_for_leader(members).await else { return };
        let term = node.status_now().term;
        sleep(TENURE).await;

        let Some(present) = tolerate(node.id(), node.read(is_present).await) else { return };
        if !present {
            // A clock runs at most 10% fast.
            let age = Duration::from_micros(now() - write_time);
            if age * 11 / 10 < LATEST_TTL {
                report!(NAME, "an entry with a TTL of {LATEST_TTL:?} expired after {age:?}");
            }
            return count_event("TTLs that spanned leaders");
        }

        // Give no verdict if the leader cannot be killed because its log is in memory, or if an
        // election has cut this tenure short.
        if Excuse::LogInMemory.applies_if(member.is_in_memory())
            || Excuse::LeaderChange.applies_if(node.status_now().term != term)
        {
            return;
        }
        member.kill();
        member.host.restart();
    }

    let total_tenure = TENURE * TENURES_MAX;
    report!(NAME, "an entry with a TTL of {LATEST_TTL:?} outlived {total_tenure:?} of leadership");
}

/// Waits about ten seconds for a leader that can serve a read. Returns `None` after a violation,
/// which includes a timeout.
async fn wait_for_leader(members: &[Member]) -> Option<(&Member, Node<Register>)> {
    for _ in 0..LEADER_POLLS_MAX {
        let running = members.iter().filter_map(|member| Some((member, member.running()?)));
        for (member, node) in running {
            if node.status_now().role() == Role::Leader && node.read(|_| ()).await.is_ok() {
                return Some((member, node)).filter(|_| !has_violation());
            }
        }
        sleep(POLL_INTERVAL).await;
    }

    report!("liveness", "no leader serves a read, although all members are running");
    None
}
