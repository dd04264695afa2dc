//! The bugs to search for in each world: `KnownBug`.

use super::Hunt;
use crate::cli::World;
use holm_raft_core as raft;
use holm_sim::core_world::plan::Plan;
use holm_sim::core_world::search::Search;
use holm_sim::core_world::{self, Mode, Tracing};
use holm_wal as wal;

/// The most smaller schedules to try, as by `shrink`.
const TRIES_MAX: u64 = 3_000;

/// A bug, and the world in which it is hunted.
#[derive(Clone, Copy)]
pub(super) enum KnownBug {
    /// No bug: all seeds must pass.
    None(World),
    Core(raft::Mutation),
    Log(wal::Mutation),
    #[cfg(madsim)]
    OfNode(holm_sim::node_world::Bug),
}

/// All bugs of a world, and `None`.
pub(super) fn all(world: World, hunted: Hunt) -> Result<Vec<KnownBug>, String> {
    let mut all = vec![KnownBug::None(world)];
    match world {
        World::Core => {
            all.extend(raft::Mutation::ALL.iter().map(|bug| KnownBug::Core(*bug)));
            all.extend(wal::Mutation::ALL.iter().map(|bug| KnownBug::Log(*bug)));
        }
        World::Node => all.extend(of_node(hunted)?),
    }
    Ok(all)
}

#[cfg(madsim)]
#[expect(clippy::unnecessary_wraps, reason = "without madsim there are none")]
fn of_node(hunted: Hunt) -> Result<Vec<KnownBug>, String> {
    use holm_sim::node_world::Bug as OfNode;
    let transport = holm_transport::Mutation::ALL.iter().map(|bug| OfNode::Transport(*bug));
    let node = holm::Mutation::ALL.iter().map(|bug| OfNode::Node(*bug));
    let mut all: Vec<_> = transport.chain(node).collect();
    if hunted == Hunt::All {
        all.extend(wal::Mutation::ALL.iter().map(|bug| OfNode::Log(*bug)));
        all.extend(raft::Mutation::ALL.iter().map(|bug| OfNode::Core(*bug)));
    }
    Ok(all.into_iter().map(KnownBug::OfNode).collect())
}

#[cfg(not(madsim))]
fn of_node(_: Hunt) -> Result<Vec<KnownBug>, String> {
    Err("the node's world needs --cfg madsim; run it with `cargo sim`".to_owned())
}

impl KnownBug {
    pub(super) const fn is_none(self) -> bool {
        matches!(self, Self::None(_))
    }

    /// Its name, and the part of Holm that has it.
    pub(super) fn name(self) -> (String, &'static str) {
        match self {
            Self::None(_) => ("(none)".to_owned(), ""),
            Self::Core(bug) => (format!("{bug:?}"), "core"),
            Self::Log(bug) => (format!("{bug:?}"), "log"),
            #[cfg(madsim)]
            Self::OfNode(bug) => of(bug),
        }
    }

    /// The same for the next run of a guided search. Only in the core's world.
    pub(super) fn run_next(self, search: &mut Search) -> (Option<&'static str>, u64) {
        let run = || search.step().1;
        let (outcome, reached) = match self {
            Self::Core(bug) => raft::with_mutation(Some(bug), run),
            Self::Log(bug) => wal::with_mutation(Some(bug), run),
            _ => raft::with_mutation(None, run),
        };
        (outcome.violation.map(|violation| violation.checker), reached)
    }

    /// The event count of a seed that fails with this bug, before and after shrinking. Only in the
    /// core's world.
    pub(super) fn shrink(self, seed: u64) -> Option<(usize, usize)> {
        let plan = Plan::draw(seed, Mode::Within);
        let shrink = || core_world::shrink(&plan, TRIES_MAX);
        let (shrunk, _) = match self {
            Self::Core(bug) => raft::with_mutation(Some(bug), shrink),
            Self::Log(bug) => wal::with_mutation(Some(bug), shrink),
            _ => return None,
        };
        Some((plan.happenings.len(), shrunk?.plan.happenings.len()))
    }

    /// Runs a seed with this bug; returns the checker that caught it, and how often its code was
    /// reached.
    pub(super) fn run(self, seed: u64) -> (Option<&'static str>, u64) {
        let run = || core_world::run(seed, Mode::Within, Tracing::Off);
        let (outcome, reached) = match self {
            Self::None(World::Core) => (run(), 0),
            Self::Core(bug) => raft::with_mutation(Some(bug), run),
            Self::Log(bug) => wal::with_mutation(Some(bug), run),
            #[cfg(madsim)]
            Self::OfNode(bug) => {
                let (report, reached) = bug.run(seed);
                return (report.violation.map(|violation| violation.checker), reached);
            }
            #[cfg(madsim)]
            Self::None(World::Node) => {
                let report = holm_sim::node_world::run(seed, Mode::Within, Tracing::Off);
                return (report.violation.map(|violation| violation.checker), 0);
            }
            #[cfg(not(madsim))]
            Self::None(World::Node) => return (None, 0),
        };
        (outcome.violation.map(|violation| violation.checker), reached)
    }
}

#[cfg(madsim)]
fn of(bug: holm_sim::node_world::Bug) -> (String, &'static str) {
    use holm_sim::node_world::Bug as OfNode;
    match bug {
        OfNode::Transport(bug) => (format!("{bug:?}"), "transport"),
        OfNode::Node(bug) => (format!("{bug:?}"), "node"),
        OfNode::Log(bug) => (format!("{bug:?}"), "log"),
        OfNode::Core(bug) => (format!("{bug:?}"), "core"),
    }
}
