//! The error type of proposals and reads.

use crate::cluster::problem::StateProblem;
use bytesize::ByteSize;
use holm_state::error::ErrorMessage;
use std::time::Duration;

/// Marks the `Stop::Disk` of a rollback.
pub const LOST_DATA: &str = "has lost data that it acknowledged";
/// The reasons for refusing a join ticket that is unknown, expired or used, as sent to the peer.
pub const TICKET_REFUSALS: [&str; 3] = [
    "the ticket is unknown: it belongs to another cluster, or was used or expired \
     long ago; request a new ticket (`Node::invite`, or `holm members invite`)",
    "the ticket has expired; request a new ticket with a longer TTL (`Node::invite`, \
     or `holm members invite`)",
    "the ticket was used already, and is valid for only one join; request a new \
     ticket (`Node::invite`, or `holm members invite`)",
];

/// The error of a proposal or a read.
///
/// [`outcome`](Self::outcome) tells whether the command may have taken effect, and
/// [`is_retryable`](Self::is_retryable) whether to try again. Both also cover the variants of later
/// releases, which a `match` can't.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
#[non_exhaustive]
#[error("{}", self.message())]
pub enum Error {
    /// No leader with a quorum accepted the request before the timeout. The request had no effect,
    /// and is safe to retry.
    Unavailable {
        /// The time for which the request waited.
        waited: Duration,
    },
    /// The proposal timed out, and may or may not take effect. Retry it with the same idempotency
    /// key, or read the state first.
    Unknown {
        /// The time for which the request waited.
        waited: Duration,
    },
    /// A command with this idempotency key has already taken effect, and differs from this one,
    /// which had no effect. If this was a retry, sending it under another key would apply it twice:
    /// see [`Node::with_fingerprint`](crate::Node::with_fingerprint).
    KeyReused,
    /// The idempotency key is empty. The command had no effect.
    KeyEmpty,
    /// The table of idempotency keys is full. The command had no effect.
    KeysFull {
        /// The name of the limit: `idempotency_keys_max` (250,000) or `idempotency_bytes_max` (64
        /// MiB of keys and replies).
        limit: &'static str,
    },
    /// The command took effect when it was first proposed with this idempotency key or in this
    /// session, but its reply is gone: it exceeded 1 MiB and was evicted from a full cache, or does
    /// not survive its encoding, which the member's log output reports.
    ReplyLost,
    /// The session of a [`Client`](crate::Client) has expired. The command had no effect.
    SessionExpired,
    /// There are too many [`Client`](crate::Client) sessions or unacknowledged replies. The command
    /// had no effect.
    SessionsFull {
        /// The name of the limit: `sessions_max` (100,000), `session_replies_max` (256 per session)
        /// or `session_bytes_max` (64 MiB in total).
        limit: &'static str,
    },
    /// The command was conditional on a claim (a lease on a key), and that claim had ended before
    /// the command's log entry. The command had no effect, and no later command under this claim
    /// can take effect.
    ClaimOver,
    /// The command was proposed through a [`Leadership`](crate::Leadership) that has ended. The
    /// command had no effect.
    NotLeader {
        /// The term of that leadership.
        term: u64,
    },
    /// The command or the idempotency key is too large. The command had no effect.
    TooLarge {
        /// The name of the item that is too large.
        what: &'static str,
        /// The size of the item, in bytes.
        bytes: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// A request queue is full. The request had no effect.
    Busy {
        /// The name of the limit.
        limit: &'static str,
    },
    /// A member has not confirmed that it supports the command: it runs an older version, or is
    /// unreachable and its version is not known to suffice. The command had no effect.
    OldMember {
        /// The id of that member.
        node: u64,
    },
    /// The request needs a higher [version](crate::StateMachine::STATE_VERSION) of the state than
    /// the cluster has. The request had no effect.
    #[non_exhaustive]
    NotUpgraded {
        /// The version that the request needs.
        needed: u32,
        /// The cluster's version.
        version: u32,
        /// The id of a member that prevents the upgrade: it runs an older build, is unreachable, or
        /// waits for [`raise_version`](crate::Node::raise_version).
        node: u64,
        /// The name of the command's or query's type, if the request has one.
        type_name: Option<&'static str>,
    },
    /// A backup could not be written. The backup is incomplete.
    Write(String),
    /// The member's disk is full, so it accepts no proposals. It can't store the entries that a
    /// read needs either. The request had no effect.
    DiskFull,
    /// The command would grow the built-in store beyond its
    /// [size limit](crate::NodeBuilder::store_bytes_max). The command had no effect.
    #[non_exhaustive]
    StoreFull {
        /// The store's size, in bytes.
        bytes: u64,
        /// The number of bytes that the command would add.
        growth: u64,
        /// The lowest limit among the members, in bytes.
        limit: u64,
        /// The id of the member that has that limit.
        node: u64,
        /// The reason for that limit.
        cause: holm_state::usage::LimitCause,
    },
    /// The node's links are insecure, so it has no secrets to use or replace. The request had no
    /// effect.
    Insecure,
    /// This member is a [witness](crate::topology::Member::witness), which has no data. The request
    /// had no effect.
    Witness,
    /// The command, or the state for a snapshot or a backup, would not survive its encoding. The
    /// request had no effect.
    Encode(String),
    /// The node has stopped. A proposal that was in flight may or may not take effect.
    Stopped {
        /// The reason for the stop.
        why: String,
    },
    /// This member's state machine could not serve the request before the timeout. The request had
    /// no effect, and another member may serve it.
    #[non_exhaustive]
    StateUnavailable {
        /// The cause.
        problem: StateProblem,
    },
    /// No endpoint of a `Remote` could serve the request before the timeout. The request had no
    /// effect, and is safe to retry.
    #[non_exhaustive]
    NoMemberAvailable {
        /// The most informative failure, with its endpoint.
        reason: String,
    },
    /// The request of a `Remote` can't succeed until the request, the client's settings or the
    /// members change. The request had no effect.
    #[non_exhaustive]
    Rejected {
        /// An error code of the HTTP API, such as `unauthorized`; or `invalid setting`, `tls` or
        /// `proxy`.
        code: String,
        /// A description of the problem.
        reason: String,
    },
}

/// Whether a failed request has taken effect. Returned by [`Error::outcome`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Outcome {
    /// The request has not taken effect, and never will.
    NoEffect,
    /// The command may have taken effect, or may do so later. Repeat it only with the same
    /// [idempotency key](crate::ProposeOptions::key), or if applying it twice is harmless.
    Unknown,
    /// The command has taken effect, and only its reply is missing.
    Applied,
}

holm_state::detail_and_hint!(Error);

impl Error {
    /// Returns whether the failed call has taken effect. The result says nothing about earlier
    /// calls with the same idempotency key. A read never has an effect, whatever the result.
    #[must_use]
    pub const fn outcome(&self) -> Outcome {
        match self {
            Self::Unknown { .. } | Self::Stopped { .. } => Outcome::Unknown,
            Self::ReplyLost => Outcome::Applied,
            Self::Unavailable { .. }
            | Self::KeyReused
            | Self::KeyEmpty
            | Self::KeysFull { .. }
            | Self::SessionExpired
            | Self::SessionsFull { .. }
            | Self::ClaimOver
            | Self::NotLeader { .. }
            | Self::TooLarge { .. }
            | Self::Busy { .. }
            | Self::OldMember { .. }
            | Self::NotUpgraded { .. }
            | Self::Write(_)
            | Self::DiskFull
            | Self::StoreFull { .. }
            | Self::Insecure
            | Self::Witness
            | Self::Encode(_)
            | Self::NoMemberAvailable { .. }
            | Self::Rejected { .. }
            | Self::StateUnavailable { .. } => Outcome::NoEffect,
        }
    }

    /// Returns whether to repeat the call after a pause: it had no effect, and the cause is
    /// temporary. Such a retry is safe even without an idempotency key.
    ///
    /// Returns `false` for [`Outcome::Unknown`], because only the caller knows whether a retry
    /// could apply the command twice. Reads and commands with a key can be repeated then too.
    #[must_use]
    pub const fn is_retryable(&self) -> bool {
        matches!(
            self,
            Self::Unavailable { .. }
                | Self::Busy { .. }
                | Self::KeysFull { .. }
                | Self::SessionExpired
                | Self::SessionsFull { .. }
                | Self::OldMember { .. }
                | Self::NotUpgraded { .. }
                | Self::DiskFull
                | Self::NoMemberAvailable { .. }
                | Self::StateUnavailable { .. }
        )
    }

    /// Names the type of the request in an [`Error::NotUpgraded`].
    #[doc(hidden)]
    #[must_use]
    pub const fn for_type(mut self, name: &'static str) -> Self {
        if let Self::NotUpgraded { type_name, .. } = &mut self {
            *type_name = Some(name);
        }
        self
    }

    /// Returns the description of the error and its suggested fix, as separate texts.
    pub(crate) fn message(&self) -> ErrorMessage {
        let plain = ErrorMessage::without_hint;
        match self {
            // A client makes several attempts, so the wait of the last one would mislead.
            Self::Unavailable { .. } => ErrorMessage::new(
                "no leader reached a quorum in time, or this member is behind it",
                "nothing was changed, try again, unless this member was never told to form a \
                 cluster (`form_if_new`) or to join one",
            ),
            Self::Unknown { .. } => ErrorMessage::new(
                "the outcome is unknown after the timeout",
                "retry with the same key, or read first",
            ),

            // Retries.
            Self::KeyReused => key_reused(),
            Self::KeyEmpty => ErrorMessage::new("the key is empty", "use 1 to 128 bytes"),
            Self::KeysFull { limit } => ErrorMessage::new(
                format!("{limit} is reached"),
                "wait until some idempotency keys expire, and retry with the same key",
            ),
            Self::ReplyLost => ErrorMessage::new(
                "the command has already taken effect, but its reply could not be stored",
                "read the state; if the reply's type is the cause, the member's log names the field",
            ),
            Self::SessionExpired => ErrorMessage::new(
                "the client's session has expired",
                "propose again, in a new session",
            ),
            Self::SessionsFull { limit } => ErrorMessage::new(
                format!("{limit} is reached"),
                "wait until some client sessions expire",
            ),

            // Fenced commands.
            Self::ClaimOver => ErrorMessage::new(
                "the claim is over",
                "discard any state that depends on it, and claim the key again",
            ),
            Self::NotLeader { term } => ErrorMessage::new(
                format!("this member is no longer the leader of term {term}"),
                "stop the leader's work, and wait for `Node::lead` again",
            ),

            // Limits of a request, and of the members' builds.
            Self::TooLarge { what, bytes, limit } => ErrorMessage::new(
                format!("{what} of {bytes} bytes is over the limit of {limit}"),
                "send less",
            ),
            Self::Busy { limit } => {
                ErrorMessage::new(format!("busy: {limit} is reached"), "try again later")
            }
            Self::OldMember { node } => ErrorMessage::new(
                format!("member {node} has not confirmed that it supports this command"),
                "start it, or upgrade it",
            ),
            Self::NotUpgraded { needed, version, node, type_name } => {
                not_upgraded(*needed, *version, *node, *type_name)
            }

            // Space, and the state of this member.
            Self::Write(reason) => plain(format!("the backup cannot be written: {reason}")),
            Self::DiskFull => ErrorMessage::new(
                "this member's disk is full",
                "free some space, or use another member",
            ),
            Self::StoreFull { bytes, growth, limit, node, cause } => ErrorMessage::new(
                store_full_detail(ByteSize(*bytes), *growth, ByteSize(*limit), *node),
                cause.hint(),
            ),
            Self::Insecure => insecure_links(),
            Self::Witness => ErrorMessage::new("a witness has no data", "use another member"),
            Self::Encode(reason) => plain(format!("a value cannot be encoded: {reason}")),
            Self::Stopped { why } => plain(format!("the node has stopped: {why}")),
            Self::StateUnavailable { problem } => problem.message(),
            Self::NoMemberAvailable { reason } => {
                plain(format!("no member is available: {reason}"))
            }
            Self::Rejected { reason, .. } => plain(reason.clone()),
        }
    }
}

/// The command may be a retry, which a new key would apply twice.
fn key_reused() -> ErrorMessage {
    ErrorMessage::new(
        "the key was used for another command",
        "a command with this key has already taken effect, so read the state, and use \
                 `Node::with_fingerprint` if the attempts of one command can differ",
    )
}

fn insecure_links() -> ErrorMessage {
    ErrorMessage::new(
        "links between members are insecure and use no secrets",
        "open the node with encrypted links",
    )
}

fn not_upgraded(needed: u32, version: u32, node: u64, type_name: Option<&str>) -> ErrorMessage {
    let subject = type_name.map(|name| format!(" for this `{name}`")).unwrap_or_default();
    ErrorMessage::new(
        format!(
            "version {needed} is needed, but the cluster has version {version}, and member {node} \
             has not agreed to raise it{subject}"
        ),
        format!(
            "start that member with a build whose `STATE_VERSION` is {needed} or higher, or call \
             `Node::raise_version` if it upgrades manually"
        ),
    )
}

fn store_full_detail(size: ByteSize, growth: u64, limit: ByteSize, node: u64) -> String {
    format!(
        "the store holds {size}, and {growth} more bytes would exceed the limit of {limit} on \
         member {node}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn display_joins_detail_and_hint() {
        let error = Error::KeyEmpty;
        assert_eq!(error.to_string(), format!("{}; {}", error.detail(), error.hint().unwrap()));
    }

    #[test]
    fn only_temporary_errors_without_effect_are_retryable() {
        let waited = Duration::ZERO;
        for (error, outcome, is_retryable) in [
            (Error::Unavailable { waited }, Outcome::NoEffect, true),
            (Error::Busy { limit: "a limit" }, Outcome::NoEffect, true),
            (Error::KeyReused, Outcome::NoEffect, false),
            (Error::NotLeader { term: 1 }, Outcome::NoEffect, false),
            (Error::Unknown { waited }, Outcome::Unknown, false),
            (Error::Stopped { why: String::new() }, Outcome::Unknown, false),
            (Error::ReplyLost, Outcome::Applied, false),
        ] {
            assert_eq!(error.outcome(), outcome, "{error}");
            assert_eq!(error.is_retryable(), is_retryable, "{error}");
        }
    }

    #[test]
    fn semicolon_in_reason_is_not_a_hint() {
        let error = Error::Encode("one; two".into());
        assert_eq!((error.detail(), error.hint()), (error.to_string(), None));
    }
}
