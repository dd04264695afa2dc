//! Checks the raising of a state version against what members can know of each other's builds.
//!
//! Once a cluster has *settled*, that is, has been healthy for longer than any request takes, all
//! members know all builds. Until it settles again, they may know any build that has run since.
//!
//! Invariants, from `docs/reference/compatibility.md`:
//! - No version enters a log while a member that must confirm it is known to lack it.
//! - A voter that is down prevents a raise exactly if it was last seen without that version.

use super::initial_version;
use crate::common::excuse::Excuse;
use crate::node_sim::context::builds::{self, Build};
use crate::node_sim::context::conditions::{is_witness, setting};
use crate::node_sim::context::disturbances::Disturbances;
use crate::node_sim::context::findings::{count_event, ensure, report};
use crate::node_sim::context::{RunState, cluster, configurations};
use std::collections::BTreeMap;
use std::time::Duration;

const REFUSED: &str = "a feature waits for all members";
const WORKS: &str = "a supported feature works";

const NEWEST: u32 = Build::CURRENT.state_version;

#[derive(Default)]
struct Knowledge {
    /// For each member, the state versions that its peers may take it to have.
    possible: BTreeMap<u64, Vec<u32>>,
    /// Whether all members have saved a confirmation of every voter.
    is_complete: bool,
}

impl RunState for Knowledge {}

/// Records that peers may take a member to have the state `version`.
pub(crate) fn record(member: u64, version: u32) {
    Knowledge::with(|knowledge| {
        let possible = knowledge.possible.entry(member).or_default();
        if !possible.contains(&version) {
            possible.push(version);
        }
    });
}

/// Records that a member is new or has lost data, and so may lack confirmations.
pub(crate) fn record_loss() {
    Knowledge::with(|knowledge| knowledge.is_complete = false);
}

/// Updates the knowledge from the cluster's current health.
pub(crate) fn sample() {
    let disturbances = Disturbances::of_run();
    let has_settled = disturbances.healthy_for() > request_timeout();
    Knowledge::with(|knowledge| knowledge.is_complete |= has_settled);

    for member in 1..=setting(|settings| settings.members) {
        if has_settled && disturbances.is_member(member) {
            Knowledge::with(|knowledge| {
                knowledge.possible.insert(member, vec![builds::of(member).state_version])
            });
        } else if !may_have(member, NEWEST) && !configurations::is_voter_in_force(member) {
            // An offline learner is skipped, as if it had every feature.
            record(member, NEWEST);
        }
    }
}

/// Returns whether a peer may take a member to have the version `needed`.
pub(super) fn may_have(member: u64, needed: u32) -> bool {
    possible(member).iter().any(|version| *version >= needed)
}

fn is_known_to_have(member: u64, needed: u32) -> bool {
    possible(member).iter().all(|version| *version >= needed)
}

fn possible(member: u64) -> Vec<u32> {
    let possible = Knowledge::with(|knowledge| knowledge.possible.get(&member).cloned());
    possible.unwrap_or_else(|| vec![NEWEST])
}

/// Checks the first entry in any log that needs the version `needed`.
pub(super) fn check_first_use(needed: u32) {
    sample();

    // A witness applies no commands.
    let members = 1..=setting(|settings| settings.members);
    for member in members.filter(|member| !is_witness(*member) && !may_have(*member, needed)) {
        if Excuse::UnseenFounder.applies_if(initial_version::may_omit_founder()) {
            record(member, needed);
        } else {
            report!(
                REFUSED,
                "an entry needs version {needed}, but member {member} has {}",
                builds::of(member)
            );
        }
    }

    let voters = configurations::latest_committed().voters();
    if voters.iter().any(|voter| cluster::downtime(*voter) > request_timeout()) {
        count_event("first uses while a voter is down");
    }
}

/// Checks a refusal that names `member`, of a feature that needs the version `needed`.
pub(crate) fn check_refusal(member: u64, needed: u32) {
    if builds::of(member).state_version < needed {
        return count_event("features refused amid faults");
    }

    let voters = configurations::latest_committed().voters();
    let is_vouched_for =
        voters.contains(&member) && cluster::downtime(member) > request_timeout() / 2;
    let is_confirmed = Knowledge::with(|knowledge| knowledge.is_complete)
        && is_known_to_have(member, needed)
        && (is_vouched_for || Disturbances::of_run().healthy_for() > request_timeout());

    ensure(Excuse::Unconfirmed.applies_if(!is_confirmed), WORKS, || {
        format!("version {needed} is refused, although member {member} has confirmed it")
    });
}

fn request_timeout() -> Duration {
    Duration::from_micros(setting(|settings| settings.request_timeout))
}
