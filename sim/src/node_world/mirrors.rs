//! Readers that mirror part of the state, and ask a different member each time. Applying a member's
//! changes must make the copy equal to that member's state, wherever the copy came from and
//! whatever happened since: kills, cuts, installed snapshots.

use super::clients::Observed;
use super::findings::{any_broken, broken, happened};
use super::machine::{Latest, Register};
use super::member::Member;
use crate::core_world::random::Random;
use holm::{Node, ReadOptions, Seen};
use holm_raft_core::bug;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const COPIES: &str = "changes lead to the state";
const SILENCES: &str = "silence hides no answered command";
const WAKES: &str = "a change wakes those who wait for it";

/// How long a reader waits for a change.
const WAITS: Duration = Duration::from_secs(1);
/// For something that must be there already.
const AT_ONCE: Duration = Duration::from_millis(1);

/// A reader's copy of [`Register::latest`].
#[derive(Default)]
struct Mirror {
    /// The revision of the copy.
    revision: u64,
    commands: BTreeMap<u64, Latest>,
}

/// A member's reply to a reader.
struct Update {
    /// The changes since the reader's revision; `None` if they are unknown.
    changes: Option<Vec<(u64, Option<Latest>)>>,
    revision: u64,
    /// All of it, for comparison.
    commands: BTreeMap<u64, Latest>,
}

impl Update {
    /// `None` if there is nothing new since this revision.
    fn since(register: &Register, revision: u64) -> Option<Self> {
        let table = register.latest();
        let commands = table.iter().map(|row| (*row.key, *row.value.expect("it is there")));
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

/// Follows the state until the clients are done.
pub(super) async fn follow(members: Rc<Vec<Member>>, observed: Rc<Observed>, mut random: Random) {
    let mut mirror = Mirror::default();
    while !observed.stop.get() && !any_broken() {
        let at = random.between(0, members.len() as u64 - 1);
        let member = &members[usize::try_from(at).expect("a few")];
        if let Some(node) = member.running() {
            let answered = observed.commands();
            mirror.ask(&node, member.node, answered).await;
        }
        sleep(Duration::from_micros(random.between(1_000, 100_000))).await;
    }
}

impl Mirror {
    /// `answered` is the number of commands acknowledged before this call.
    async fn ask(&mut self, node: &Node<Register>, number: u64, answered: u64) {
        let revision = self.revision;
        let news = node.watch(move |register: &Register| Update::since(register, revision));
        let Ok(mut news) = news else { return };
        match timeout(WAITS, news.next()).await {
            Ok(Some(update)) => self.take(update, number),
            // The member has stopped.
            Ok(None) => {}
            Err(_) => {
                let now = node.read_local(|register| register.latest().revision()).await;
                let is_newer = now.is_ok_and(|now| now.value > revision);
                if is_newer && timeout(AT_ONCE, news.next()).await.is_err() {
                    let says = format!("member {number} has changes since {revision}, untold");
                    broken(WAKES, says);
                }
                self.confirm(node, number, answered).await;
            }
        }
    }

    /// An isolated member also reports no changes, so a leader must confirm that there are none.
    async fn confirm(&mut self, node: &Node<Register>, number: u64, answered: u64) {
        let revision = self.revision;
        let look =
            move |register: &Register| (register.applied(), Update::since(register, revision));
        #[allow(unused_mut, reason = "known bugs change it")]
        let mut options = ReadOptions::default();
        bug!(holm::NoConfirmation => options.consistency = holm::Consistency::Local);
        let Ok(Seen { value: (applied, update), .. }) = node.read_with(options, look).await else {
            return;
        };
        happened("silences confirmed");
        if applied < answered {
            let says = format!("member {number} has {applied} of {answered} answered commands");
            broken(SILENCES, says);
        }
        if let Some(update) = update {
            self.take(update, number);
        }
    }

    fn take(&mut self, update: Update, number: u64) {
        let Update { changes, revision, commands } = update;
        if let Some(changes) = changes {
            happened("changes followed");
            for (client, latest) in changes {
                match latest {
                    Some(latest) => drop(self.commands.insert(client, latest)),
                    None => {
                        happened("removals followed");
                        self.commands.remove(&client);
                    }
                }
            }
        } else {
            self.commands.clone_from(&commands);
        }
        if self.commands != commands {
            let before = self.revision;
            let says = format!("member {number} has other changes since {before} than {revision}");
            broken(COPIES, says);
        }
        self.revision = revision;
    }
}
