//! [`Mutation`]: the injected bugs that the core simulator can catch.

use holm_raft_core as raft;
use holm_wal as wal;

/// The core's mutations that only the node simulator's transport and scenarios reveal.
pub const NEED_NODES: [raft::Mutation; 5] = [
    raft::Mutation::CongestionIgnored,
    raft::Mutation::HeartbeatOnEveryTick,
    raft::Mutation::HoldTimeTooShort,
    raft::Mutation::RequestDoesNotWake,
    raft::Mutation::TransferActivatesWitness,
];

/// An injected bug of the Raft core or of the log.
#[derive(Clone, Copy)]
pub enum Mutation {
    Core(raft::Mutation),
    Log(wal::Mutation),
}

impl Mutation {
    pub fn all() -> impl Iterator<Item = Self> {
        let of_core = raft::Mutation::ALL.iter().filter(|bug| !NEED_NODES.contains(bug));
        let of_log = wal::Mutation::ALL.iter();
        of_core.copied().map(Self::Core).chain(of_log.copied().map(Self::Log))
    }

    /// Finds a mutation by its name, in any case.
    pub fn named(name: &str) -> Result<Self, String> {
        Self::all().find(|mutation| mutation.name().eq_ignore_ascii_case(name)).ok_or_else(|| {
            let names: Vec<_> = Self::all().map(Self::name).collect();
            format!("this simulator has no mutation `{name}`; write one of {}", names.join(", "))
        })
    }

    pub fn name(self) -> String {
        match self {
            Self::Core(bug) => format!("{bug:?}"),
            Self::Log(bug) => format!("{bug:?}"),
        }
    }

    pub const fn description(self) -> &'static str {
        match self {
            Self::Core(bug) => bug.description(),
            Self::Log(bug) => bug.description(),
        }
    }

    pub const fn component(self) -> &'static str {
        match self {
            Self::Core(_) => "core",
            Self::Log(_) => "log",
        }
    }

    /// Calls `run` with this mutation. Also returns how often the mutated code was executed.
    pub fn enable<T>(self, run: impl FnOnce() -> T) -> (T, u64) {
        match self {
            Self::Core(bug) => raft::with_mutation(Some(bug), run),
            Self::Log(bug) => wal::with_mutation(Some(bug), run),
        }
    }
}
