//! The client requests that [`Action`] has no variant for.
//!
//! `Action` is a released, exhaustive enum. A [`Call`] therefore has its own keyword in a schedule
//! file, but is stored in a plan as an `Action::Put` whose `key` holds the kind in its upper half.
//! No register has so high a number.

use super::Plan;
use crate::common::schedule::parse_values;
use crate::node_sim::action::Action;

/// A scheduled request. The meaning of `key` and `value` depends on the kind.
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
        const KINDS: &[(CallKind, &str)] = &[$((CallKind::$name, $keyword),)*];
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

/// The number of bits of `Action::Put::key` that hold a call's own key.
const KEY_BITS: u32 = 32;
const KEY_MAX: u64 = (1 << KEY_BITS) - 1;
/// The maximum number of proposals, watch results or RPCs of one call.
pub(crate) const REPETITIONS_MAX: u64 = 1_000;

impl CallKind {
    pub(crate) const fn keyword(self) -> &'static str {
        KINDS[self as usize].1
    }

    /// Returns whether the request needs members that replicate the built-in store.
    pub(crate) const fn needs_store(self) -> bool {
        self as usize >= Self::StorePut as usize
    }
}

impl Call {
    /// Returns the call that an action holds, if any.
    pub(crate) fn from_action(action: &Action) -> Option<Self> {
        let Action::Put { client, key, value, at } = *action else { return None };
        let position = usize::try_from((key >> KEY_BITS).checked_sub(1)?).ok()?;
        Some(Self { kind: KINDS.get(position)?.0, client, key: key & KEY_MAX, value, at })
    }

    /// Returns the register that the call writes to, if its key is one.
    pub(crate) fn register(self) -> Option<u64> {
        (self.kind == CallKind::Propose).then_some(self.key)
    }

    pub(crate) const fn to_action(self) -> Action {
        let Self { kind, client, key, value, at } = self;
        Action::Put { client, key: (kind as u64 + 1) << KEY_BITS | key, value, at }
    }
}

/// Formats an action or a call as it appears in a schedule, after the time.
pub(crate) fn format_action(action: &Action) -> String {
    let Some(Call { kind, client, key, value, at }) = Call::from_action(action) else {
        return action.text();
    };
    format!("{} client={client} key={key} value={value} at={at}", kind.keyword())
}

/// Parses an action or a call from its keyword and its `KEY=NUMBER` words.
pub(crate) fn parse_action(keyword: &str, words: &[&str]) -> Result<Action, String> {
    let check_key = |key| match key {
        ..=KEY_MAX => Ok(()),
        _ => Err(format!("`key` is {key}; write at most {KEY_MAX}")),
    };
    if let Some(&(kind, _)) = KINDS.iter().find(|(_, known)| *known == keyword) {
        let [client, key, value, at] = parse_values(words, ["client", "key", "value", "at"])?;
        check_key(key)?;
        return Ok(Call { kind, client, key, value, at }.to_action());
    }
    let is_known = Action::KEYWORDS.iter().any(|(known, ..)| *known == keyword);
    let action = Action::parse(keyword, words).map_err(|error| {
        let calls = KINDS.iter().filter(|_| !is_known);
        calls.fold(error, |error, (_, keyword)| format!("{error}, {keyword}"))
    })?;
    check_key(action.field("key").unwrap_or(0)).map(|()| action)
}

impl Plan {
    fn calls(&self) -> impl Iterator<Item = Call> {
        self.happenings.iter().filter_map(|(_, action)| Call::from_action(action))
    }

    /// Returns whether the members replicate the built-in store instead of registers.
    pub(crate) fn uses_store(&self) -> bool {
        self.calls().any(|call| call.kind.needs_store())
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
        for (time, action) in &self.happenings {
            let call = Call::from_action(action);
            let keyword = call.map_or(action.keyword(), |call| call.kind.keyword());
            let needs_registers = match call {
                Some(Call { kind, .. }) => !kind.needs_store() && kind != CallKind::ShutDown,
                None => action.field("client").is_some() && keyword != "back-up",
            };
            let problem = match call {
                _ if uses_store && needs_registers => "can't run on the store; remove it",
                Some(Call { kind: CallKind::RevokeKey, .. }) if self.uses_session_tokens() => {
                    "would end the sessions of `browse`; remove one of them"
                }
                Some(Call {
                    kind:
                        ProposeMany | ProposeAndDrop | ProposeBatch | ProposeOverloaded | Pipeline
                        | Watch | Rpc,
                    value,
                    ..
                }) if value > REPETITIONS_MAX => "repeats too often; write `value=1000` at most",
                _ => continue,
            };
            return Err(format!("at {time}, `{keyword}` {problem}"));
        }
        Ok(())
    }
}
