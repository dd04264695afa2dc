//! Chooses the build of each process. With the setting `older_builds`, members begin with random
//! builds, and a restart may upgrade them.

use super::member::{Member, MemberState};
use crate::common::excuse::Excuse;
use crate::node_sim::checkers::{features, initial_version};
use crate::node_sim::context::builds::{self, Build, Release};
use crate::node_sim::context::conditions::{is_witness, uses_databases, uses_store};
use crate::node_sim::context::findings::count_event;
use crate::node_sim::schedule::Plan;
use holm_runtime::members::StorageKind;

/// Chooses the build of the process that is about to start.
pub(super) fn choose(state: &MemberState) {
    let plan = state.plan();
    let build = match builds::latest(state.node) {
        Some(latest) if plan.has_action("upgrade") => latest,
        _ if !plan.settings.older_builds || state.host.random().one_in(3) => Build::CURRENT,
        // The member's upgrade would cost it its log.
        _ if Excuse::LogInMemory.applies_if(state.storage == StorageKind::Memory) => Build::CURRENT,
        latest => latest.unwrap_or_else(|| oldest_build(plan)).or_newer(&mut state.host.random()),
    };

    if build != Build::CURRENT {
        count_event("starts of older builds");
    }
    builds::declare(state.node, build);
    features::record_start(state.node);
}

/// Gives all machines the current build, and restarts the older processes. The faults must have
/// ended.
pub(crate) fn upgrade_all(members: &[Member]) {
    for member in members {
        let is_older = builds::of(member.node) != Build::CURRENT;
        builds::declare(member.node, Build::CURRENT);

        // A member that a client is shutting down restarts by itself.
        if is_older && !member.host.is_reserved() {
            member.kill();
            member.host.restart();
        }
    }
}

/// Returns whether a member's build can't apply the committed log.
pub(crate) fn is_outdated(member: u64) -> bool {
    !is_witness(member) && !builds::of(member).includes(features::required())
}

/// Upgrades a member that has rightly refused the state's version, with `reason`. Returns whether
/// it did.
pub(super) fn upgrade_if_refused(member: u64, reason: &str) -> bool {
    let build = builds::of(member);
    let needed = features::proposed();
    let is_refused =
        reason.contains("supports only version") && build.state_version < needed.state_version;
    if is_refused {
        count_event("outdated members refused");
        builds::declare(member, build.union(needed));
    }
    is_refused
}

/// Returns the oldest build that has what the plan needs, and that can read every member's data.
pub(crate) fn oldest_build(plan: &Plan) -> Build {
    let release = if plan.has_action("restore") {
        Release::V0_1_4
    } else if plan.witness().is_some() || uses_databases() && !uses_store() {
        // Earlier releases neither repair a database nor admit a member through the witness.
        Release::V0_1_3
    } else {
        Release::V0_1_0
    };

    let oldest = features::proposed().union(Build::with_release(release));
    match initial_version::data_version() {
        0 => oldest,
        version => oldest.union(Build::with_state_version(version)),
    }
}
