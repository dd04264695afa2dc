//! Chooses the build of each process. With the setting `older_builds`, members begin with random
//! state versions, and a restart may upgrade them.

use super::member::{Member, MemberState};
use crate::common::excuse::Excuse;
use crate::node_sim::checkers::{features, initial_version};
use crate::node_sim::context::builds::{self, Build, Release};
use crate::node_sim::context::conditions::is_witness;
use crate::node_sim::context::findings::count_event;
use holm_runtime::members::StorageKind;

/// Chooses the build of the process that is about to start.
pub(super) fn choose(state: &MemberState) {
    let plan = state.plan();
    let build = match builds::latest(state.node) {
        Some(latest) if plan.has_action("upgrade") => latest,
        _ if !plan.settings.older_builds || state.host.random().one_in(3) => Build::CURRENT,
        // The member's upgrade would cost it its log.
        _ if Excuse::LogInMemory.applies_if(state.storage == StorageKind::Memory) => Build::CURRENT,
        latest => {
            let oldest = latest.map_or_else(oldest_version, |build| build.state_version);
            let versions: Vec<u32> = (oldest..=Build::CURRENT.state_version).collect();
            Build::with_state_version(state.host.random().pick(&versions))
        }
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

/// Returns whether a member's release is too old, or its build can't apply the committed log.
pub(crate) fn is_outdated(member: u64) -> bool {
    let build = builds::of(member);
    build.release == Release::TooOld
        || !is_witness(member) && build.state_version < features::required()
}

/// Gives a member's next process the current release, with a version that can apply every log.
pub(crate) fn upgrade(member: u64) {
    count_event("outdated members refused");
    let version = builds::of(member).state_version.max(features::proposed());
    builds::declare(member, Build::with_state_version(version));
}

/// Upgrades a member that has rightly refused the state's version, with `reason`. Returns whether
/// it did.
pub(super) fn upgrade_if_refused(member: u64, reason: &str) -> bool {
    let is_refused = reason.contains("supports only version")
        && builds::of(member).state_version < features::proposed();
    if is_refused {
        upgrade(member);
    }
    is_refused
}

/// Returns the lowest state version that can read every member's data.
pub(crate) fn oldest_version() -> u32 {
    features::proposed().max(initial_version::data_version())
}
