//! Older builds amid the planned faults. Founders begin with random builds, and a restart may
//! upgrade them.
//!
//! All checkers apply as usual, so no member may be locked out. That rules out downgrades and older
//! learners, which the rolling upgrade scenario has instead.

use super::member::{Member, MemberState};
use crate::common::schedule::step::Naming;
use crate::node_sim::checkers::{features, initial_version};
use crate::node_sim::context::RunState;
use crate::node_sim::context::builds::{self, Build, Declared, Release};
use crate::node_sim::context::conditions::{is_witness, uses_databases, uses_store};
use crate::node_sim::context::findings::{count_event, event_count};
use crate::node_sim::schedule::{Action, Plan};
use holm_runtime::members::StorageKind;
use std::sync::atomic::Ordering;

#[derive(Default)]
struct CommonBuild(Option<Build>);

impl RunState for CommonBuild {}

/// Chooses the build of the process that is about to start.
pub(super) fn choose(state: &MemberState) {
    let plan = state.plan();
    if !plan.settings.older_builds {
        return;
    }
    if uses_store() {
        features::expect_store();
    }

    let node = state.node;
    let may_be_older = state.is_founder.load(Ordering::Relaxed)
        && state.storage == StorageKind::Disk
        && !is_witness(node)
        && !may_lose_vote(plan, node);
    let is_restored = event_count("clusters with an old log") > 0;
    let previous = Declared::with(|Declared(builds)| builds.get(&node).copied());

    let build = if may_be_older && is_restored && initial_version::is_undecided() {
        previous.unwrap_or_else(|| common_build(state))
    } else if may_be_older && !state.host.random().one_in(3) {
        previous.unwrap_or_else(|| oldest_build(plan)).or_newer(&mut state.host.random())
    } else {
        Build::CURRENT
    };
    if build != Build::CURRENT {
        count_event("starts of older builds");
    }
    builds::declare(node, build);
}

/// Restarts each member that has an older build with the current one. The faults must have ended.
pub(crate) fn upgrade_all(members: &[Member]) {
    for member in members.iter().filter(|member| builds::of(member.node) != Build::CURRENT) {
        builds::declare(member.node, Build::CURRENT);

        // A member that a client is shutting down restarts by itself.
        if !member.host.is_reserved() {
            member.kill();
            member.host.restart();
        }
    }
}

/// Returns the build that a restored cluster's founders share until its first command. Any quorum
/// of them may choose the version, and would lock out an older founder that it has never seen.
fn common_build(state: &MemberState) -> Build {
    let plan = state.plan();
    if (1..=plan.founders()).any(|founder| may_lose_vote(plan, founder)) {
        return Build::CURRENT;
    }

    let drawn = oldest_build(plan).or_newer(&mut state.host.random());
    CommonBuild::with(|CommonBuild(build)| *build.get_or_insert(drawn))
}

/// Returns the oldest build that has what the run needs from its start.
fn oldest_build(plan: &Plan) -> Build {
    // Earlier releases neither repair a database nor admit a member through the witness.
    let is_recent = plan.witness().is_some() || uses_databases() && !uses_store();
    let oldest = if is_recent { Release::V0_1_3 } else { Release::V0_1_0 }.build();

    if event_count("states imported") > 0 {
        return oldest.union(Build::with_state_version(1));
    }
    oldest
}

/// Returns whether the plan may demote or remove a member.
fn may_lose_vote(plan: &Plan, node: u64) -> bool {
    plan.steps.iter().any(|(_, step)| match step.action {
        Action::Demote { member } | Action::Remove { member } => {
            member == node || step.naming == Naming::ByRole
        }
        Action::RemoveLeader {} => true,
        _ => false,
    })
}
