//! The protocol of clients that are not members, without a transport. [`RemoteClient`] makes all
//! decisions about sessions and retries, and [`member`] serves its requests. The server's crate
//! connects the two with HTTP, and the simulator with a faulty network.

mod client;
pub mod failover;
mod ids;
pub mod member;
pub mod preference;
#[cfg(test)]
mod tests;

pub use crate::state::envelope::SessionPosition;
pub use client::RemoteClient;
pub use ids::{HistoryId, SessionId};

use crate::StateMachine;
use crate::cluster::error::Error;
use bytes::Bytes;
use failover::Attempt;
use holm_raft_core::Index;
use std::pin::Pin;
use std::time::Duration;

/// The error code of a member of another cluster than the client's.
pub const OTHER_CLUSTER: &str = "other cluster";
/// The error code of a member whose cluster has the name of the client's, but not its history.
pub const OTHER_HISTORY: &str = "other history";
/// The error code of a member with another state machine than the client's.
pub const OTHER_STATE_MACHINE: &str = "other state machine";
/// The error code of an endpoint that does not serve such requests.
pub const NO_ROUTE: &str = "no such route";

/// A request to any member.
#[derive(Clone, Debug)]
pub enum Request {
    /// Opens a session. Since 0.1.5, the response has its retention in milliseconds.
    OpenSession {
        /// The client's cluster, once it is known.
        history: Option<HistoryId>,
    },
    /// Proposes a command.
    Command {
        /// The session and the sequence number, which are the same in every attempt.
        position: SessionPosition<SessionId>,
        /// The encoded command.
        command: Bytes,
    },
    /// Reads the state.
    Query {
        /// The client's cluster, once it is known.
        history: Option<HistoryId>,
        /// How stale the answer may be. Without a bound, it is linearizable.
        max_staleness: Option<Duration>,
        /// The encoded query.
        query: Bytes,
    },
}

impl Request {
    /// Returns the encoded command or query.
    pub fn body(&self) -> Bytes {
        match self {
            Self::OpenSession { .. } => Bytes::new(),
            Self::Command { command, .. } => command.clone(),
            Self::Query { query, .. } => query.clone(),
        }
    }

    /// Returns the history that the member must continue.
    const fn history(&self) -> Option<HistoryId> {
        match self {
            Self::OpenSession { history } | Self::Query { history, .. } => *history,
            Self::Command { position, .. } => Some(position.session.history),
        }
    }

    /// Returns whether the request can change the application's state.
    pub const fn is_write(&self) -> bool {
        matches!(self, Self::Command { .. })
    }
}

/// A member's response to a successful request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Served<T = Bytes> {
    /// The member's cluster.
    pub history: HistoryId,
    /// The log index of the new session, of the command, or of the state that was read.
    pub index: Index,
    /// The reply or the answer.
    pub value: T,
}

/// The failure of one attempt, as the transport has observed it.
#[derive(Debug)]
pub enum Fault {
    /// The request has reached no member.
    NotSent(String),
    /// The TLS handshake failed, so the request has reached no member.
    Tls(String),
    /// The request may have reached a member, but no member's response has arrived.
    NoResponse(String),
    /// The endpoint responded with an error.
    Response {
        /// The error, whose outcome concerns only this attempt.
        error: Error,
        /// The time for which the endpoint wants no retry.
        retry_after: Option<Duration>,
    },
}

impl From<Error> for Fault {
    fn from(error: Error) -> Self {
        Self::Response { error, retry_after: None }
    }
}

/// An attempt in flight.
pub type Sending<'a> = Pin<Box<dyn Future<Output = Result<Served, Fault>> + Send + 'a>>;

/// A probe in flight.
pub type Probing<'a> = Pin<Box<dyn Future<Output = bool> + Send + 'a>>;

/// Carries requests to a fixed list of endpoints.
pub trait Transport: Sync {
    /// Returns the number of endpoints.
    fn endpoint_count(&self) -> usize;

    /// Sends `request` once, and completes within the attempt's timeout.
    fn send<'a>(&'a self, request: &'a Request, attempt: Attempt) -> Sending<'a>;

    /// Asks the endpoint of `attempt` whether it is running `query`. A failure counts as no.
    fn is_running<'a>(&'a self, _query: &'a Request, _attempt: Attempt) -> Probing<'a> {
        Box::pin(std::future::ready(false))
    }
}

/// Returns the name by which a client and a member compare their state machines.
pub fn state_name<S: StateMachine>() -> &'static str {
    crate::legacy::state_name::<S>()
}

/// Creates an [`Error::Rejected`], which other crates can't construct.
pub fn rejected(code: &str, reason: impl Into<String>) -> Error {
    Error::Rejected { code: code.to_owned(), reason: reason.into() }
}

/// Creates an [`Error::NoMemberAvailable`], which other crates can't construct.
pub const fn no_member_available(reason: String) -> Error {
    Error::NoMemberAvailable { reason }
}

/// Creates an [`Error::NotUpgraded`], which other crates can't construct.
pub const fn not_upgraded(needed: u32, version: u32, node: u64) -> Error {
    Error::NotUpgraded { needed, version, node, type_name: None }
}
