//! The last phase of some runs: an entry with a TTL is written, and the leader of the otherwise
//! idle cluster is killed again and again, each time before the TTL has passed. Invariant: the
//! entry expires once the leaderships add up to well over its TTL, and never before its TTL.

use super::findings::{any_broken, broken, happened, now};
use super::machine::{Change, Command, KEPT, Register};
use super::member::Member;
use holm::Node;
use std::time::Duration;
use tokio::time::sleep;

const NAME: &str = "a TTL spans leaders";

/// No other client has this number.
const CLIENT: u64 = 50;
/// How long each leader lives after its first read.
const LEADERSHIP: Duration = Duration::from_millis(700);
/// The entry must be gone after this many leaderships.
const LEADERSHIPS_MAX: u32 = 4;

pub(super) async fn check(members: &[Member]) {
    let Some((_, node)) = leader(members).await else { return };
    let (change, ballast) = (Change::Put(0), Vec::new());
    let written = now();
    if node.propose(Command { client: CLIENT, number: 0, name: 0, change, ballast }).await.is_err()
    {
        return;
    }
    let is_present = |state: &Register| state.latest().get(&CLIENT).is_some();
    for _ in 0..LEADERSHIPS_MAX {
        let Some((member, node)) = leader(members).await else { return };
        let term = node.status_now().term;
        sleep(LEADERSHIP).await;
        let Ok(present) = node.read(is_present).await else { return };
        if !present {
            // A clock runs at most a tenth too fast.
            let lived = Duration::from_micros(now() - written);
            if lived * 11 / 10 < KEPT {
                broken(NAME, format!("an entry with a TTL of {KEPT:?} expired after {lived:?}"));
            }
            return happened("TTLs that spanned leaders");
        }
        // A member in memory would lose its log, and an election shortens the leadership.
        if member.is_in_memory() || node.status_now().term != term {
            return;
        }
        member.kill();
        member.start_again();
    }
    let led = LEADERSHIP * LEADERSHIPS_MAX;
    broken(NAME, format!("an entry with a TTL of {KEPT:?} outlived {led:?} of leadership"));
}

/// Waits for a leader that can serve a read.
async fn leader(members: &[Member]) -> Option<(&Member, Node<Register>)> {
    for _ in 0..200 {
        let running = members.iter().filter_map(|member| Some((member, member.running()?)));
        for (member, node) in running {
            if node.status_now().role == "leader" && node.read(|_| ()).await.is_ok() {
                return Some((member, node)).filter(|_| !any_broken());
            }
        }
        sleep(Duration::from_millis(50)).await;
    }
    None
}
