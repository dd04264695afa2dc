//! The action `restore`: an operator stages one file on each founder, with crashes and mistakes.
//! The plan's faults then meet the formation, and all checkers watch the restored cluster.
//!
//! Invariants:
//! - A member with another file, with none, or with a part of one stops, and no cluster forms.
//! - The command may be repeated before any start, even on a new disk.

use super::calls::{self, Command};
use super::database::{self, has_file};
use super::disk_faults;
use super::host::ProcessFault::{Kill, PowerCut};
use super::member::{Member, MemberState};
use super::origin::{Origin, stage_other_data};
use crate::common::random::Random;
use crate::node_sim::context::cluster::record_down;
use crate::node_sim::context::conditions::{is_witness, setting};
use crate::node_sim::context::disturbances::SAMPLE_INTERVAL;
use crate::node_sim::context::findings::{count_event, ensure, trace_note};
use crate::node_sim::context::{RunState, wait_until};
use crate::node_sim::schedule::{StagingMistake, streams};
use holm_runtime::{Environment, RestoreError, Start};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const REFUSED: &str = "unequal files form no cluster";

/// The most disk operations between the creation of a file and a crash.
const OPERATIONS_MAX: u64 = 10;

#[derive(Default)]
struct Staging {
    /// The file, once all founders have it.
    origin: Option<Rc<Origin>>,
    /// The members that must repeat the command before they start.
    unfinished: BTreeSet<u64>,
    /// A part of the error with which members may refuse to run.
    expected_refusal: Option<&'static str>,
    refusing: BTreeSet<u64>,
}

impl RunState for Staging {}

/// Stages `origin` on all founders, which are stopped before and afterwards.
pub(super) async fn stage_all(
    origin: Origin,
    founders: &[Member],
    mistake: StagingMistake,
) -> Result<(), RestoreError> {
    let random = &mut Random::new(setting(|settings| settings.seed), streams::STAGED_RESTORE);
    let needs_file = |member: &&Member| !member.is_in_memory() && !is_witness(member.node);
    let mut holders: Vec<_> = founders.iter().filter(needs_file).collect();
    holders.sort_by_cached_key(|_| random.next());

    let (last, others) = holders.split_last().expect("most founders have disks");
    for member in others {
        stage_with_crash(&origin, member, random).await?;
    }

    if mistake == StagingMistake::OtherFile {
        stage_other_data(&last.founding_config(), &last.host.state.env()).await?;
    }
    if mistake != StagingMistake::None && !others.is_empty() {
        expect_refusal(founders, last.node, "staged different data").await;
        count_event("unequal files refused");
    }
    stage_with_crash(&origin, last, random).await?;

    count_event("staged restores");
    Staging::with(|staging| staging.origin = Some(Rc::new(origin)));
    Ok(())
}

/// Stages the file, after a first attempt that a crash may interrupt.
async fn stage_with_crash(
    origin: &Origin,
    member: &Member,
    random: &mut Random,
) -> Result<(), RestoreError> {
    trace_note(|| format!("member {} stages a file", member.node));
    let config = member.founding_config();

    let command = Command::default();
    let env = Environment { disk: command.attach(&member.disk()), ..member.host.state.env() };
    if !calls::are_numbered() {
        let pattern = random.pick(&["", "staged"]);
        member.disk().stop_after_changes_of(pattern, 1, random.below(OPERATIONS_MAX));
    }

    let result = origin.stage(&config, &env).await;
    if !command.end_if_hit() || result.is_ok() {
        member.inject(random.pick(&[Kill, PowerCut]));
    }
    if result.is_ok() {
        return Ok(());
    }

    count_event("crashes while staging");
    if has_file(&member.disk(), "staged.new") {
        expect_refusal(std::slice::from_ref(member), member.node, "stage it again").await;
    }

    origin.stage(&config, &member.host.state.env()).await?;
    member.inject(random.pick(&[Kill, PowerCut]));
    Ok(())
}

/// Runs `members` until the `mistaken` one refuses with an error that contains `text`.
async fn expect_refusal(members: &[Member], mistaken: u64, text: &'static str) {
    Staging::with(|staging| staging.expected_refusal = Some(text));
    for member in members {
        member.host.restart();
    }

    let timeout = 4 * Duration::from_micros(setting(|settings| settings.recovery_timeout));
    let has_refused = || Staging::with(|staging| staging.refusing.contains(&mistaken));
    let is_formed = || members.iter().any(Member::is_formed);
    wait_until(timeout, SAMPLE_INTERVAL, || has_refused() || is_formed()).await;
    ensure(has_refused() && !is_formed(), REFUSED, || {
        format!("member {mistaken} runs without the right file")
    });

    // Unlike `Member::kill`, this leaves a member without a disk a founder.
    for member in members {
        member.host.inject(Kill);
        record_down(member.node, "process killed");
    }
    Staging::take();
}

/// Records that a member has refused to run, and returns whether its staged file is the reason.
pub(super) fn is_expected_refusal(member: u64, reason: &str) -> bool {
    Staging::with(|staging| {
        let is_expected = staging.expected_refusal.is_some_and(|text| reason.contains(text));
        if is_expected {
            staging.refusing.insert(member);
        }
        is_expected
    })
}

/// Repeats the command before some starts of a founder, like an init container. Returns whether the
/// member may start.
pub(super) async fn repeat(state: &MemberState, env: &Environment) -> bool {
    let node = state.node;
    let Some(origin) = Staging::with(|staging| staging.origin.clone()) else { return true };
    let is_chosen = state.is_founder.load(Ordering::Relaxed) && state.host.random().one_in(3);
    let is_new_disk = node <= state.plan().founders()
        && state.host.disk().attach().list().is_ok_and(|names| names.is_empty());
    if !is_chosen && !is_new_disk && !Staging::with(|staging| staging.unfinished.contains(&node)) {
        return true;
    }

    // The process may be killed during the command.
    Staging::with(|staging| staging.unfinished.insert(node));
    let Err(error) = origin.stage(&state.config(Start::Bootstrap), env).await else {
        Staging::with(|staging| staging.unfinished.remove(&node));
        return true;
    };

    // An import reads a database, which may fail too.
    let has_cause = state.has_disk_errors.load(Ordering::Relaxed)
        || state.host.disk().is_faulty()
        || disk_faults::is_flaky(node)
        || calls::has_failed(node)
        || error.to_string().contains(database::CRASH);
    ensure(has_cause, "staging can be repeated", || {
        format!("member {node} can't stage the file: {error}")
    });
    false
}
