//! The builds that members declare. Every member runs the current code, but may state the
//! capabilities of an earlier release to its peers.

use super::RunState;
use super::findings::trace_note;
use crate::common::random::Random;
pub(crate) use crate::node_sim::schedule::Release;
use crate::node_sim::schedule::STATE_VERSION;
use holm_runtime::{NodeBuilder, StateMachine};
use std::collections::BTreeMap;
use std::fmt;

/// A program's release of Holm and its `STATE_VERSION`. Also describes what a feature needs.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Build {
    pub(crate) release: Release,
    pub(crate) state_version: u32,
}

impl Build {
    pub(crate) const CURRENT: Self =
        Self { release: Release::Current, state_version: STATE_VERSION };

    /// Returns the oldest build with this release.
    pub(crate) const fn with_release(release: Release) -> Self {
        Self { release, state_version: 0 }
    }

    /// Returns the oldest build with this version of the state. Earlier releases have no versions.
    pub(crate) const fn with_state_version(state_version: u32) -> Self {
        Self { release: Release::V0_1_2, state_version }
    }

    pub(crate) fn includes(self, other: Self) -> bool {
        self.union(other) == self
    }

    pub(crate) fn union(self, other: Self) -> Self {
        Self {
            release: self.release.max(other.release),
            state_version: self.state_version.max(other.state_version),
        }
    }

    /// Returns a random build that includes this one.
    pub(crate) fn or_newer(self, random: &mut Random) -> Self {
        let release = random.pick(&Release::ALL[self.release as usize..]);
        if release < Release::V0_1_2 {
            return Self::with_release(release);
        }

        let versions: Vec<u32> = (self.state_version..=Self::CURRENT.state_version).collect();
        Self { release, state_version: random.pick(&versions) }
    }
}

impl fmt::Display for Build {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.release {
            Release::Current => write!(f, "the current release")?,
            release => write!(f, "0.1.{}", release as u8)?,
        }
        write!(f, " with state version {}", self.state_version)
    }
}

/// The builds that each member has declared, oldest first.
#[derive(Default)]
struct Declared(BTreeMap<u64, Vec<Build>>);

impl RunState for Declared {}

/// Sets the build of a member's next process.
pub(crate) fn declare(member: u64, build: Build) {
    if build != of(member) {
        trace_note(|| format!("member {member} declares {build}"));
    }
    Declared::with(|Declared(builds)| builds.entry(member).or_default().push(build));
}

/// Returns whether a member has ever had a release before this one. Its peers learn of an upgrade
/// only when they reconnect.
pub(crate) fn was_older_than(member: u64, release: Release) -> bool {
    Declared::with(|Declared(builds)| {
        builds.get(&member).into_iter().flatten().any(|build| build.release < release)
    })
}

/// Returns whether any member's latest build has a release before this one.
pub(crate) fn is_any_older_than(release: Release) -> bool {
    Declared::with(|Declared(builds)| {
        builds.values().filter_map(|builds| builds.last()).any(|build| build.release < release)
    })
}

/// Returns a member's latest build, if it has ever started.
pub(crate) fn latest(member: u64) -> Option<Build> {
    Declared::with(|Declared(builds)| builds.get(&member)?.last().copied())
}

pub(crate) fn of(member: u64) -> Build {
    latest(member).unwrap_or(Build::CURRENT)
}

/// Makes a node state the build of `member`.
pub(crate) fn configure<S: StateMachine>(builder: NodeBuilder<S>, member: u64) -> NodeBuilder<S> {
    let Build { release, state_version } = of(member);
    let builder = builder.declare_state_version(state_version.min(S::STATE_VERSION));

    // The protocol level and the store's extension, as each release states them.
    match release {
        Release::V0_1_0 => builder.declare_release(0, 0),
        Release::V0_1_1 => builder.declare_release(0, 2),
        Release::V0_1_2 => builder.declare_release(1, 3),
        Release::V0_1_3 => builder.declare_release(2, 4),
        Release::V0_1_4 => builder.declare_release(3, 4),
        Release::V0_1_5 => builder.declare_release(4, 4),
        Release::Current => builder,
    }
}
