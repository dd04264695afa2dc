//! [`Call`]s are the requests to the store and to the node's lesser used methods. Their generator
//! and their workloads treat many kinds alike, so one struct holds the arguments of any kind.

use super::{Action, BatchApi, Plan};
use crate::common::schedule::actions::AnyAction;
use crate::common::schedule::value::FieldType;

/// The fields of an [`Action`] that is a call. Those that its kind lacks have no meaning.
#[derive(Clone, Copy)]
pub(crate) struct Call {
    pub(crate) kind: CallKind,
    pub(crate) client: u64,
    /// The member that first receives the request.
    pub(crate) at: u64,
    pub(crate) key: u64,
    pub(crate) value: u64,
    pub(crate) seed: u64,
    pub(crate) count: u64,
    /// The id of a second member, minus `at`.
    pub(crate) offset: u64,
    /// In milliseconds.
    pub(crate) timeout: Option<u64>,
    pub(crate) api: BatchApi,
}

macro_rules! call_kinds {
    ($($keyword:literal $name:ident,)*) => {
        /// The kind of a [`Call`].
        #[derive(Clone, Copy, PartialEq, Eq)]
        pub(crate) enum CallKind {
            $($name,)*
        }

        /// All kinds with their keywords, in the order of their discriminants.
        pub(crate) const KINDS: &[(CallKind, &str)] = &[$((CallKind::$name, $keyword),)*];
    };
}

call_kinds! {
    "propose" Propose,
    "propose-many" ProposeMany,
    "propose-and-drop" ProposeAndDrop,
    "pipeline" Pipeline,
    "propose-overloaded" ProposeOverloaded,
    "propose-batch" ProposeBatch,
    "watch" Watch,
    "inspect" Inspect,
    "call" Rpc,
    "change-secrets" ChangeSecrets,
    "shut-down" ShutDown,
    "withdraw" Withdraw,
    "revoke-key" RevokeKey,
    "store-put" StorePut,
    "store-delete" StoreDelete,
    "store-add" StoreAdd,
    "store-put-ttl" StorePutTtl,
    "store-renew" StoreRenew,
    "store-transact" StoreTransact,
    "store-delete-prefix" StoreDeletePrefix,
    "store-fill" StoreFill,
    "store-fenced" StoreFenced,
    "store-read" StoreRead,
    "store-list" StoreList,
    "store-watch" StoreWatch,
    "propose-remotely" ProposeRemotely,
}

/// The maximum number of proposals, watch results or RPCs of one call.
pub(crate) const REPETITIONS_MAX: u64 = 1_000;

impl CallKind {
    pub(crate) const fn keyword(self) -> &'static str {
        let (_, keyword) = KINDS[self as usize];
        keyword
    }

    /// Returns whether the request needs members that replicate the built-in store.
    /// Those kinds are declared together, from `StorePut` to `StoreWatch`.
    pub(crate) const fn needs_store(self) -> bool {
        self as usize >= Self::StorePut as usize && self as usize <= Self::StoreWatch as usize
    }
}

impl Call {
    /// The highest number of a key in the store.
    pub(crate) const KEY_MAX: u64 = u32::MAX as u64;

    /// Returns a call whose arguments are yet to be set.
    pub(crate) const fn new(kind: CallKind) -> Self {
        Self {
            kind,
            client: 0,
            at: 0,
            key: 0,
            value: 0,
            seed: 0,
            count: 0,
            offset: 0,
            timeout: None,
            api: BatchApi::Node,
        }
    }

    /// Returns the action's fields, if it is a call.
    pub(crate) fn of(action: &Action) -> Option<Self> {
        let &(kind, _) = KINDS.iter().find(|(_, keyword)| *keyword == action.keyword())?;
        let number = |name| action.field(name).unwrap_or(0);
        Some(Self {
            kind,
            client: number("client"),
            at: number("at"),
            key: number("key"),
            value: number("value"),
            seed: number("seed"),
            count: number("count"),
            offset: number("offset"),
            timeout: action.field("timeout"),
            api: action.get("api").map_or(BatchApi::Node, BatchApi::from_value),
        })
    }

    /// Returns the arguments of a call from [`Call::of`] as the two numbers that traces have.
    #[cfg(madsim)]
    pub(crate) fn key_and_value(self) -> (u64, u64) {
        // A kind has at most one term of each sum.
        let key = self.key + self.offset + self.timeout.unwrap_or(0) + self.api as u64;
        (key, self.value + self.seed + self.count)
    }

    pub(crate) fn action(self) -> Action {
        Action::build(self.kind.keyword(), |name| match name {
            "client" => self.client.value(),
            "at" => self.at.value(),
            "key" => self.key.value(),
            "value" => self.value.value(),
            "seed" => self.seed.value(),
            "count" => self.count.value(),
            "offset" => self.offset.value(),
            "timeout" => self.timeout.value(),
            "api" => self.api.value(),
            _ => unreachable!("no call has the field `{name}`"),
        })
    }
}

impl Plan {
    /// Returns whether the members replicate the built-in store instead of registers.
    pub(crate) fn uses_store(&self) -> bool {
        self.steps
            .iter()
            .filter_map(|(_, step)| Call::of(&step.action))
            .any(|call| call.kind.needs_store())
    }

    /// Returns whether the plan has requests whose checkers assume that no session key is revoked.
    pub(crate) fn uses_session_tokens(&self) -> bool {
        self.steps.iter().any(|(_, step)| matches!(step.action, Action::UpdateSession { .. }))
    }
}
