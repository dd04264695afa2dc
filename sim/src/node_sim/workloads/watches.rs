//! The watch workload: readers mirror a table by polling a different member each time. Applying a
//! member's changes must make the mirror equal to that member's table, regardless of which members
//! served earlier updates and of any kills, partitions or installed snapshots in between.

use super::clients::{NodeClient, Observations, random_pause, tolerate};
use crate::common::excuse::Excuse;
use crate::common::random::Random;
use crate::node_sim::checkers::initial_version;
use crate::node_sim::context::conditions::uses_store;
use crate::node_sim::context::findings::{
    count_event, ensure, has_violation, report, report_violation,
};
use crate::node_sim::context::{limits, timeline};
use crate::node_sim::schedule::call::Call;
use crate::node_sim::world::member::Member;
use crate::node_sim::world::register::{Latest, Register};
use crate::node_sim::world::requests::request;
use holm_raft_core::bug;
use holm_raft_core::limit::Limit;
use holm_runtime::{Node, ReadOptions, ReadResult};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::mpsc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const MIRROR_MATCHES: &str = "watch reproduces the state";
const NO_HIDDEN_WRITES: &str = "idle watch misses no write";
const IN_ORDER: &str = "watch results arrive in order";
const WATCH_WAKES: &str = "watch wakes on change";

/// The time for which a reader waits for a change.
const WATCH_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for an update that must already be available.
const READY_TIMEOUT: Duration = Duration::from_millis(1);

/// The times after which a call of `Watch::next` is cancelled.
const CALL_TIMEOUTS_MS: [u64; 4] = [0, 1, 50, 50];

/// A reader's copy of [`Register::latest`].
#[derive(Default)]
struct Mirror {
    /// The table revision that the mirror reflects.
    revision: u64,
    commands: BTreeMap<u64, Latest>,
}

/// A member's response to a reader.
struct Update {
    /// The changes since the reader's revision, or `None` if the member no longer has them.
    changes: Option<Vec<(u64, Option<Latest>)>>,
    revision: u64,
    /// The member's whole table, against which the mirror is checked.
    commands: BTreeMap<u64, Latest>,
}

impl Update {
    /// Returns the update from `revision` to the current state, or `None` if the table has not
    /// changed.
    fn since(register: &Register, revision: u64) -> Option<Self> {
        let table = register.latest();
        let commands = table.iter().map(|row| (*row.key, *row.value.expect("the item exists")));
        let changes = table.changes(revision);
        let changes = changes
            .map(|changes| changes.map(|change| (*change.key, change.value.copied())).collect());

        (table.revision() > revision).then(|| Self {
            changes,
            revision: table.revision(),
            commands: commands.collect(),
        })
    }
}

/// Keeps a mirror up to date by polling random members until the clients stop.
pub(crate) async fn follow(
    members: Rc<Vec<Member>>,
    observations: Rc<Observations>,
    mut random: Random,
) {
    let mut mirror = Mirror::default();
    while !observations.stop.get() && !has_violation() && !uses_store() {
        let index = random.between(0, members.len() as u64 - 1);
        let member = &members[usize::try_from(index).expect("small value")];
        if let Some(node) = member.running() {
            // `poll` checks that a member without changes has applied at least this many commands.
            let acknowledged = observations.completed_count();
            mirror.poll(&node, member.node, acknowledged).await;
        }
        sleep(random_pause(&mut random)).await;
        timeline::wait_while_frozen().await;
    }
}

impl NodeClient {
    /// Calls `Watch::next` repeatedly and with short timeouts. Checks that the caller receives each
    /// result of the closure once and in order, and that the closure never sees an older state.
    pub(crate) async fn watch_with_cancellation(&self, call: Call) {
        let member = self.member(call.at);
        let Some(node) = member.running() else { return };

        // The closure sends each of its results through the channel too, for comparison.
        let (sender, produced) = mpsc::channel();
        let mut last = None;
        let select = move |register: &Register| {
            let count = register.applied();
            if last.replace(count) == Some(count) {
                return None;
            }
            sender.send(count).ok()?;
            Some(count)
        };
        let Some(mut watch) = tolerate(node.id(), node.watch(select)) else { return };

        let operation = self.trace_call(call);
        let mut previous = None;
        for _ in 0..call.count {
            let choice = usize::try_from(self.next_random() % CALL_TIMEOUTS_MS.len() as u64);
            let limit = Duration::from_millis(CALL_TIMEOUTS_MS[choice.expect("small value")]);
            let count = match timeout(limit, request!(patient node, watch.next())).await {
                Ok(Some(count)) => count,
                Ok(None) => break,
                Err(_) => {
                    count_event("watch calls cancelled");
                    continue;
                }
            };

            let expected = produced.try_recv().unwrap_or(0);
            ensure(count == expected && previous < Some(count), IN_ORDER, || {
                format!(
                    "a watch on member {} returned the state after {count} commands; its closure \
                     selected {expected}, and the previous result was {}",
                    member.node,
                    previous.unwrap_or(0)
                )
            });
            previous = Some(count);
        }
        self.trace_response(operation, previous.unwrap_or(0));
    }
}

impl Mirror {
    /// Waits for the next update from one member and applies it. On a timeout, checks that the
    /// watch missed no change. `acknowledged` is the number of commands that completed before this
    /// call.
    async fn poll(&mut self, node: &Node<Register>, member_id: u64, acknowledged: u64) {
        let revision = self.revision;
        let watch = node.watch(move |register: &Register| {
            initial_version::check_read(register.version());
            Update::since(register, revision)
        });
        let Some(mut watch) = tolerate(member_id, watch) else { return };

        match timeout(WATCH_TIMEOUT, request!(patient node, watch.next())).await {
            Ok(Some(update)) => self.apply(update, member_id),
            // The member has stopped.
            Ok(None) => {}
            Err(_) => {
                // If the table has changed by now, the watch must fire at once.
                let latest = |register: &Register| register.latest().revision();
                let is_newer = async || {
                    let current = request!(idempotent node.read_local(latest)).await;
                    current.is_ok_and(|current| current.value > revision)
                };

                // The watch may queue behind other work, but not for longer than a later read.
                let is_overtaken = async {
                    let has_read = is_newer().await;
                    sleep(READY_TIMEOUT).await;
                    has_read
                };
                if is_newer().await
                    && tokio::select! { biased;
                        _ = request!(patient node, watch.next()) => false,
                        is_overtaken = is_overtaken => is_overtaken,
                    }
                {
                    report!(
                        WATCH_WAKES,
                        "member {member_id} has changes since {revision}, but its watch did not fire"
                    );
                }
                self.confirm(node, member_id, acknowledged).await;
            }
        }
    }

    /// Confirms through a linearizable read that a quiet watch hides no acknowledged command. An
    /// isolated member also reports no changes, so silence alone proves nothing.
    async fn confirm(&mut self, node: &Node<Register>, member_id: u64, acknowledged: u64) {
        let revision = self.revision;
        let query =
            move |register: &Register| (register.applied(), Update::since(register, revision));
        let Some(ReadResult { value: (applied, update), .. }) =
            tolerate(member_id, request!(idempotent node.read_with(confirmation(), query)).await)
        else {
            return;
        };

        count_event("silences confirmed");
        if applied < acknowledged {
            let message =
                format!("member {member_id} has {applied} of {acknowledged} acknowledged commands");
            report_violation(NO_HIDDEN_WRITES, message);
        }

        if let Some(update) = update {
            self.apply(update, member_id);
        }
    }

    /// Applies a member's update to the mirror, and checks that the mirror then equals the member's
    /// table.
    fn apply(&mut self, update: Update, member_id: u64) {
        let Update { changes, revision, commands } = update;
        if let Some(changes) = changes {
            count_event("changes followed");
            for (client, latest) in changes {
                match latest {
                    Some(latest) => {
                        self.commands.insert(client, latest);
                    }
                    None => {
                        count_event("removals followed");
                        self.commands.remove(&client);
                    }
                }
            }
        } else {
            let may_evict =
                [Limit::Tombstones, Limit::TombstoneBytes].into_iter().any(limits::is_lowered);
            // A restored cluster has no changes since revision 0.
            ensure(
                self.revision == 0 || Excuse::TombstonesEvicted.applies_if(may_evict),
                MIRROR_MATCHES,
                || format!("member {member_id} has forgotten the changes since {}", self.revision),
            );
            self.commands.clone_from(&commands);
        }

        if self.commands != commands {
            let old_revision = self.revision;
            report!(
                MIRROR_MATCHES,
                "the changes of member {member_id} since {old_revision} do not yield its state at {revision}"
            );
        }
        self.revision = revision;
    }
}

/// Returns the options of the read that confirms a quiet watch.
fn confirmation() -> ReadOptions {
    bug!(holm_runtime::NoConfirmation => return ReadOptions {
        consistency: holm_runtime::Consistency::Local,
        timeout: None,
    });
    ReadOptions::default()
}
