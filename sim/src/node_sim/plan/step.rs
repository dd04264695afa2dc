//! The [`Step`]s of a plan, as the node simulator executes them.

use super::Plan;
use crate::common::schedule::parse_values;
use crate::node_sim::action::Action;

/// One scheduled step of a run.
pub(crate) enum Step {
    Action(Action),
    Call(Call),
    /// Crashes a member between two steps of an operation on its files.
    CrashPoint {
        member: u64,
    },
    StateFault {
        fault: StateFault,
        member: u64,
    },
}

/// A fault of a member's state machine.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StateFault {
    HangApplier,
    HangSave,
    FailSave,
    LoseDatabase,
}

impl StateFault {
    pub(crate) const ALL: [Self; 4] =
        [Self::HangApplier, Self::HangSave, Self::FailSave, Self::LoseDatabase];

    pub(crate) const fn keyword(self) -> &'static str {
        match self {
            Self::HangApplier => "hang-applier",
            Self::HangSave => "hang-save",
            Self::FailSave => "fail-save",
            Self::LoseDatabase => "lose-database",
        }
    }
}

/// A request beyond those that [`Action`] lists. The meaning of `key` and `value` depends on the
/// kind.
#[derive(Clone, Copy)]
pub(crate) struct Call {
    pub(crate) kind: CallKind,
    pub(crate) client: u64,
    pub(crate) key: u64,
    pub(crate) value: u64,
    /// The member that first receives the request.
    pub(crate) at: u64,
}

macro_rules! call_kinds {
    ($($(#[$doc:meta])* $keyword:literal $name:ident,)*) => {
        /// The kind of a [`Call`].
        #[derive(Clone, Copy, PartialEq, Eq)]
        pub(crate) enum CallKind {
            $($(#[$doc])* $name,)*
        }

        /// All kinds with their keywords, in the order of their discriminants.
        pub(crate) const KINDS: &[(CallKind, &str)] = &[$((CallKind::$name, $keyword),)*];
    };
}

call_kinds! {
    /// Sets the register `key` to `value`, without an idempotency key.
    "propose" Propose,
    /// Makes `value` overlapping plain proposals, with a timeout of `key` ms unless that is 0.
    "propose-many" ProposeMany,
    /// Like `propose-many`, but drops each future after `key` ms.
    "propose-and-drop" ProposeAndDrop,
    /// Makes `value` overlapping proposals in one client session. Some end after `key` ms.
    "pipeline" Pipeline,
    /// Makes `value` overlapping proposals with idempotency keys, whose retries find a full inbox.
    "propose-overloaded" ProposeOverloaded,
    /// Proposes a batch of `value` commands. `key` selects the API: 0 plain, 1 with an idempotency
    /// key, 2 in a session, 3 and 4 like 0 and 1 through a leadership.
    "propose-batch" ProposeBatch,
    /// Calls `Watch::next` `value` times on one watch, and cancels some of the calls.
    "watch" Watch,
    /// Queries a member's settings, metrics, members, placement, epoch and version.
    "inspect" Inspect,
    /// Sends `value` remote procedure calls to the member whose id is `key` higher.
    "call" Rpc,
    /// Adds a cluster secret that is derived from `value`.
    "change-secrets" ChangeSecrets,
    /// Shuts a member down gracefully. The member then restarts.
    "shut-down" ShutDown,
    /// Issues a ticket, and withdraws it while the member whose id is `key` higher consumes it.
    "withdraw" Withdraw,
    /// Seals a token, rotates the session keys, reseals the token, and revokes the old key.
    "revoke-key" RevokeKey,

    // In the store's requests, `key` is the number of a key, and `value` seeds all other choices.
    /// Writes a key, in some cases only if it has an expected revision.
    "store-put" StorePut,
    /// Deletes a key, in some cases only if it has an expected revision.
    "store-delete" StoreDelete,
    /// Adds to a counter.
    "store-add" StoreAdd,
    /// Writes a key with a TTL.
    "store-put-ttl" StorePutTtl,
    /// Restarts a key's TTL.
    "store-renew" StoreRenew,
    /// Applies a transaction with conditions, writes, deletions and kept TTLs.
    "store-transact" StoreTransact,
    /// Deletes all keys with a prefix.
    "store-delete-prefix" StoreDeletePrefix,
    /// Writes dozens of keys at once.
    "store-fill" StoreFill,
    /// Writes under a claim, and again after the claim's release.
    "store-fenced" StoreFenced,
    /// Reads the whole store.
    "store-read" StoreRead,
    /// Lists keys, with each page from another member.
    "store-list" StoreList,
    /// Lists keys, and then follows their changes for a while.
    "store-watch" StoreWatch,
}

/// The maximum number of proposals, watch results or RPCs of one call.
pub(crate) const REPETITIONS_MAX: u64 = 1_000;

impl CallKind {
    pub(crate) const fn keyword(self) -> &'static str {
        let (_, keyword) = KINDS[self as usize];
        keyword
    }

    /// Returns whether the request needs members that replicate the built-in store.
    /// Those kinds are declared last, starting with `StorePut`.
    pub(crate) const fn needs_store(self) -> bool {
        self as usize >= Self::StorePut as usize
    }
}

impl Call {
    pub(crate) const KEY_MAX: u64 = u32::MAX as u64;

    /// Returns the API of a `propose-batch`, and whether the batch has an idempotency key.
    #[cfg(madsim)]
    pub(crate) const fn batch_api(self) -> (BatchApi, bool) {
        // `key` encodes both: 1 and 4 are like 0 and 3, but with an idempotency key.
        let api = match self.key {
            2 => BatchApi::Session,
            3 | 4 => BatchApi::Leadership,
            _ => BatchApi::Node,
        };
        let has_key = self.key % 3 == 1;
        (api, has_key)
    }
}

/// The handle through which a batch is proposed.
#[cfg(madsim)]
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum BatchApi {
    Node,
    Session,
    Leadership,
}

impl Step {
    pub(crate) fn keyword(&self) -> &'static str {
        match self {
            Self::Call(call) => call.kind.keyword(),
            Self::StateFault { fault, .. } => fault.keyword(),
            _ => self.encode().keyword(),
        }
    }

    /// Returns the client that sends this step, if the step is a request.
    pub(crate) fn client(&self) -> Option<u64> {
        self.encode().field("client")
    }

    /// Returns the register that the step reads or writes, if any.
    pub(crate) fn register(&self) -> Option<u64> {
        match self {
            Self::Action(action) => action.field("key"),
            Self::Call(Call { kind: CallKind::Propose, key, .. }) => Some(*key),
            _ => None,
        }
    }

    /// Formats the step as it appears in a schedule, after the time.
    pub(crate) fn text(&self) -> String {
        let keyword = self.keyword();
        match self {
            Self::StateFault { member, .. } => format!("{keyword} member={member}"),
            Self::Call(Call { client, key, value, at, .. }) => {
                format!("{keyword} client={client} key={key} value={value} at={at}")
            }
            _ => self.encode().text(),
        }
    }

    /// Parses a step from its keyword and its `KEY=NUMBER` words.
    pub(crate) fn parse(keyword: &str, words: &[&str]) -> Result<Self, String> {
        let check_key = |key| match key {
            ..=Call::KEY_MAX => Ok(()),
            _ => Err(format!("`key` is {key}; write at most {}", Call::KEY_MAX)),
        };

        if let Some(&(kind, _)) = KINDS.iter().find(|(_, known)| *known == keyword) {
            let [client, key, value, at] = parse_values(words, ["client", "key", "value", "at"])?;
            return check_key(key).map(|()| Self::Call(Call { kind, client, key, value, at }));
        }

        if let Some(fault) = StateFault::ALL.into_iter().find(|fault| fault.keyword() == keyword) {
            return parse_values(words, ["member"])
                .map(|[member]| Self::StateFault { fault, member });
        }

        // The error for an unknown keyword lists the actions. Append the other steps to that list.
        let is_known = Action::KEYWORDS.iter().any(|(known, ..)| *known == keyword);
        let action = Action::parse(keyword, words).map_err(|error| {
            if is_known {
                return error;
            }
            let others = KINDS
                .iter()
                .map(|(_, keyword)| *keyword)
                .chain(StateFault::ALL.map(StateFault::keyword));
            others.fold(error, |error, keyword| format!("{error}, {keyword}"))
        })?;
        check_key(action.field("key").unwrap_or(0)).map(|()| Self::decode(&action))
    }
}

impl Plan {
    /// Returns whether the members replicate the built-in store instead of registers.
    pub(crate) fn uses_store(&self) -> bool {
        self.steps().any(|(_, step)| matches!(step, Step::Call(call) if call.kind.needs_store()))
    }

    /// Returns whether the plan has requests whose checkers assume that no session key is revoked.
    pub(crate) fn uses_session_tokens(&self) -> bool {
        self.happenings.iter().any(|(_, action)| matches!(action, Action::Browse { .. }))
    }

    /// Checks the calls' values, and that all requests can run on the same cluster.
    pub(crate) fn validate_calls(&self) -> Result<(), String> {
        use CallKind::{
            Pipeline, ProposeAndDrop, ProposeBatch, ProposeMany, ProposeOverloaded, Rpc, Watch,
        };

        let uses_store = self.uses_store();
        for (time, step) in self.steps() {
            let needs_registers = match step {
                Step::Call(Call { kind, .. }) => !kind.needs_store() && kind != CallKind::ShutDown,
                Step::Action(Action::BackUp { .. }) => false,
                _ => step.client().is_some(),
            };

            let problem = match step {
                _ if uses_store && needs_registers => "can't run on the store; remove it",
                Step::Call(Call { kind: CallKind::RevokeKey, .. })
                    if self.uses_session_tokens() =>
                {
                    "would end the sessions of `browse`; remove one of them"
                }
                Step::Call(Call {
                    kind:
                        ProposeMany | ProposeAndDrop | ProposeBatch | ProposeOverloaded | Pipeline
                        | Watch | Rpc,
                    value,
                    ..
                }) if value > REPETITIONS_MAX => "repeats too often; write `value=1000` at most",
                _ => continue,
            };
            return Err(format!("at {time}, `{}` {problem}", step.keyword()));
        }
        Ok(())
    }
}
