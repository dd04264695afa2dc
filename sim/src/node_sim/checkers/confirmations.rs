//! Checks the first use of a feature against what the members can know of each other's builds.
//!
//! Once a cluster has *settled*, that is, has been healthy for longer than any request takes, all
//! members know all builds. Until it settles again, they may know any build that has run since.
//!
//! Invariants, from `docs/reference/compatibility.md`:
//! - No feature enters a log while a member that must confirm it is known to lack it.
//! - A voter that is down prevents a first use exactly if it or another voter is too old.

use super::initial_version;
use crate::common::excuse::Excuse;
use crate::node_sim::context::builds::{self, Build, Release};
use crate::node_sim::context::conditions::{is_witness, setting};
use crate::node_sim::context::disturbances::Disturbances;
use crate::node_sim::context::findings::{count_event, ensure, report};
use crate::node_sim::context::{RunState, cluster, configurations};
use std::collections::BTreeMap;
use std::time::Duration;

const REFUSED: &str = "a feature waits for all members";
const WORKS: &str = "a supported feature works";

/// The oldest build that saves confirmations, and passes them on.
const REMEMBERS: Build = Build::with_release(Release::V0_1_3);

#[derive(Default)]
struct Knowledge {
    /// For each member, the builds that its peers may take it to have.
    possible: BTreeMap<u64, Vec<Build>>,
    /// Whether all members have saved a confirmation of every voter.
    is_complete: bool,
}

impl RunState for Knowledge {}

/// Records that peers may take a member to have `build`.
pub(crate) fn record(member: u64, build: Build) {
    Knowledge::with(|knowledge| {
        let possible = knowledge.possible.entry(member).or_default();
        if !possible.contains(&build) {
            possible.push(build);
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
                knowledge.possible.insert(member, vec![builds::of(member)])
            });
        } else if !may_have(member, Build::CURRENT) && !configurations::is_voter_in_force(member) {
            // An offline learner is skipped, as if it had every feature.
            record(member, Build::CURRENT);
        }
    }
}

/// Returns whether a peer may take a member to have the build `needed`.
pub(super) fn may_have(member: u64, needed: Build) -> bool {
    possible(member).iter().any(|build| build.includes(needed))
}

fn is_known_to_have(member: u64, needed: Build) -> bool {
    possible(member).iter().all(|build| build.includes(needed))
}

fn possible(member: u64) -> Vec<Build> {
    let possible = Knowledge::with(|knowledge| knowledge.possible.get(&member).cloned());
    possible.unwrap_or_else(|| vec![Build::CURRENT])
}

/// Checks the first entry in any log that needs the build `needed`.
pub(super) fn check_first_use(needed: Build) {
    sample();

    // A witness applies no commands.
    let members = 1..=setting(|settings| settings.members);
    for member in members.filter(|member| !is_witness(*member) && !may_have(*member, needed)) {
        if Excuse::UnseenFounder.applies_if(initial_version::may_omit_founder()) {
            record(member, needed);
        } else {
            report!(
                REFUSED,
                "an entry needs {needed}, but member {member} has {}",
                builds::of(member)
            );
        }
    }

    // A new cluster's version and a cluster with a witness have rules of their own.
    let voters = configurations::latest_committed().voters();
    if initial_version::is_undecided() || voters.iter().copied().any(is_witness) {
        return;
    }

    for absent in voters.iter().filter(|voter| cluster::downtime(**voter) > request_timeout()) {
        count_event("first uses while a voter is down");
        for other in voters.iter().filter(|other| *other != absent) {
            ensure(may_have(*other, REMEMBERS), REFUSED, || {
                format!(
                    "an entry needs {needed}, but member {absent} is down, and member {other} is \
                     too old to vouch for it"
                )
            });
        }
    }
}

/// Checks a refusal that names `member`, of a feature that needs the build `needed`.
pub(crate) fn check_refusal(member: u64, needed: Build) {
    if !builds::of(member).includes(needed) {
        return count_event("features refused amid faults");
    }

    let voters = configurations::latest_committed().voters();
    let is_vouched_for = voters.contains(&member)
        && cluster::downtime(member) > request_timeout() / 2
        && voters.iter().all(|voter| *voter == member || is_known_to_have(*voter, REMEMBERS));
    let is_confirmed = Knowledge::with(|knowledge| knowledge.is_complete)
        && is_known_to_have(member, needed)
        && (is_vouched_for || Disturbances::of_run().healthy_for() > request_timeout());

    ensure(Excuse::Unconfirmed.applies_if(!is_confirmed), WORKS, || {
        format!("a feature of {needed} is refused, although member {member} has confirmed it")
    });
}

fn request_timeout() -> Duration {
    Duration::from_micros(setting(|settings| settings.request_timeout))
}
