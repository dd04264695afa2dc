//! [`StartPolicy`], which says what a member does with empty storage or an unknown database.

use crate::config::Start;

/// The choices of the [`NodeBuilder`](crate::NodeBuilder) about how a member starts.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StartPolicy {
    /// Overrides `Config::start`.
    pub(crate) mode: Option<StartMode>,
    pub(crate) join_if_formed: bool,
    pub(crate) unknown_database: UnknownDatabase,
}

impl StartPolicy {
    pub(crate) fn start_mode(self, start: Start) -> StartMode {
        self.mode.unwrap_or(match start {
            Start::Join => StartMode::Join,
            Start::Bootstrap => StartMode::Bootstrap,
        })
    }
}

/// When a member forms a new cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StartMode {
    /// Only from a staged backup.
    Join,
    /// Always. Storage that belongs to a cluster is refused.
    Bootstrap,
    /// Whenever the storage belongs to no cluster.
    IfNew,
    /// Like `IfNew`, but needs no mark, and a sole founder does not listen for a cluster first.
    IfNewAtOnce,
    /// What `IfNew` means for a member that lacks the mark which it needs.
    OnceMarked,
}

/// What happens to a new database with data that the cluster never had.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum UnknownDatabase {
    #[default]
    Refuse,
    Replace,
}
