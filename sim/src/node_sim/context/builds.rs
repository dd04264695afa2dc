//! The builds that members declare. Every member runs the current code, but may state a lower
//! state version or protocol level to its peers.

use super::RunState;
use super::findings::trace_note;
pub(crate) use crate::node_sim::schedule::Release;
use crate::node_sim::schedule::STATE_VERSION;
use holm_runtime::{NodeBuilder, StateMachine};
use std::collections::BTreeMap;
use std::fmt;

/// The protocol level of 0.1.4.
const TOO_OLD_PROTOCOL: u8 = 3;

/// A program's release of Holm and its `STATE_VERSION`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Build {
    pub(crate) release: Release,
    pub(crate) state_version: u32,
}

impl Build {
    pub(crate) const CURRENT: Self = Self::with_state_version(STATE_VERSION);

    pub(crate) const fn with_state_version(state_version: u32) -> Self {
        Self { release: Release::Current, state_version }
    }
}

impl fmt::Display for Build {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let release = match self.release {
            Release::Current => "the current release",
            Release::TooOld => "a release before 0.1.5",
        };
        write!(f, "{release} with state version {}", self.state_version)
    }
}

/// The build that each member has last declared.
#[derive(Default)]
struct Declared(BTreeMap<u64, Build>);

impl RunState for Declared {}

/// Whether a member has ever declared an older release.
#[derive(Default)]
struct HadOldRelease(bool);

impl RunState for HadOldRelease {}

pub(crate) fn had_old_release() -> bool {
    HadOldRelease::with(|HadOldRelease(had)| *had)
}

/// Sets the build of a member's next process.
pub(crate) fn declare(member: u64, build: Build) {
    HadOldRelease::with(|HadOldRelease(had)| *had |= build.release != Release::Current);
    if build != of(member) {
        trace_note(|| format!("member {member} declares {build}"));
    }
    Declared::with(|Declared(builds)| builds.insert(member, build));
}

/// Returns a member's latest build, if it has ever started.
pub(crate) fn latest(member: u64) -> Option<Build> {
    Declared::with(|Declared(builds)| builds.get(&member).copied())
}

pub(crate) fn of(member: u64) -> Build {
    latest(member).unwrap_or(Build::CURRENT)
}

/// Makes a node state the build of `member`.
pub(crate) fn configure<S: StateMachine>(builder: NodeBuilder<S>, member: u64) -> NodeBuilder<S> {
    let Build { release, state_version } = of(member);
    let builder = builder.declare_state_version(state_version.min(S::STATE_VERSION));

    match release {
        Release::Current => builder,
        Release::TooOld => builder.declare_protocol(TOO_OLD_PROTOCOL),
    }
}
