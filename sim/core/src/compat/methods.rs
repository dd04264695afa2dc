//! Deprecated aliases for the former names of methods.

use crate::checkers::Check;
use crate::checkers::contact::{Contact, MayCampaign, MessageInfo};
use crate::checkers::election::{ElectionSafety, OneVote, UpToDate};
use crate::checkers::exactly_once::ExactlyOnce;
use crate::checkers::log_model::{LogModel, PrefixHash};
use crate::checkers::machine::StateMachineSafety;
use crate::checkers::reads::{FreshReads, Leases, ReadMethod, Rounds};
use crate::checkers::replication::{Committed, LogMatching};
use crate::common::machine::{Command, Machine};
use crate::core_sim::FixedTopology;
use crate::trace::{Trace, TraceEvent};
use crate::{Class, Coverage, Mode, Outcome, core_sim};
use bytes::Bytes;
use holm_raft_core::{
    Configuration, Entry, EntryId, HardState, Index, MemberId, Message, Persist, ProposalOutcome,
    RequestNumber, StatusSummary, Term,
};
#[cfg(feature = "topology")]
use holm_topology::topology::{FileError, Topology};
use std::collections::BTreeSet;

/// Defines deprecated methods from lines such as `pub fn former(PARAMETERS) -> TYPE = current;`.
#[doc(hidden)]
#[macro_export]
macro_rules! aliases {
    ($(impl $owner:ty {$(
        $(#[$attribute:meta])* $($word:ident)+ ($($parameter:tt)*) $(-> $result:ty)? = $new:ident;
    )*})*) => {
        $(impl $owner {$(
            #[doc(hidden)]
            #[deprecated = concat!("use `", stringify!($new), "`")]
            $(#[$attribute])*
            $($word)+ ($($parameter)*) $(-> $result)? { $crate::forward!($new, $($parameter)*) }
        )*})*
    };
}

/// Calls the method `$new` with the parameters of a signature.
#[doc(hidden)]
#[macro_export]
macro_rules! forward {
    ($new:ident, &mut $($rest:tt)*) => { $crate::forward!($new, $($rest)*) };
    ($new:ident, & $($rest:tt)*) => { $crate::forward!($new, $($rest)*) };
    ($new:ident, $($name:tt $(: $type:ty)?),*) => { Self::$new($($name),*) };
}

/// Defines the former names of a simulator's `Action`.
#[doc(hidden)]
#[macro_export]
macro_rules! action_aliases {
    ($($action:ty),*) => {$(
        impl $action {
            #[doc(hidden)]
            #[deprecated = "use `KEYWORDS`"]
            pub const WORDS: &[(&str, Class, &[&str])] = Self::KEYWORDS;
        }

        $crate::aliases! {
            impl $action {
                #[must_use] pub const fn word(&self) -> &'static str = keyword;
                #[must_use] pub fn lasting(&self) -> Option<u64> = duration;
                #[must_use]
                pub fn concerns_above(&self, member: u64) -> bool = involves_member_above;
            }
        }
    )*};
}

action_aliases!(core_sim::action::Action);

aliases! {
    impl Coverage {
        #[must_use] pub fn faults_in_words(&self) -> String = fault_summary;
        #[must_use] pub fn missing_arms(&self) -> BTreeSet<String> = missing_role_coverage;
        #[must_use]
        pub fn missing_consequences(&self) -> BTreeSet<&'static str> = missing_rare_events;
    }
    impl Outcome {
        #[must_use] pub fn foretold(&self, mode: Mode) -> Option<&'static str> = expected_violation;
    }
    impl Trace {
        #[must_use] pub const fn kept() -> Self = recording;
        #[must_use] pub const fn is_kept(&self) -> bool = is_recording;
        pub fn say(&mut self, t: u64, what: impl FnOnce() -> TraceEvent) = record;
    }
    impl FixedTopology {
        #[cfg(feature = "topology")]
        pub fn of(topology: &Topology) -> Result<Self, FileError> = from_topology;
    }
    impl core_sim::machine::Machine {
        #[must_use] pub fn freeze(&self, salt: u64) -> Bytes = snapshot;
        #[must_use] pub fn thaw(bytes: &[u8]) -> Option<Self> = restore;
    }
    impl core_sim::plan::Plan {
        #[must_use] pub fn draw(seed: u64, mode: Mode) -> Self = generate;
        #[must_use]
        pub fn draw_on(seed: u64, mode: Mode, topology: &FixedTopology) -> Self = generate_on;
        #[must_use] pub fn words(&self) -> String = summary;
    }
    impl UpToDate {
        pub fn asks(&mut self, message: &Message) = record_request;
        pub fn will_say(&self, message: &Message, log: &LogModel) -> Check = check_vote;
    }
    impl Committed {
        pub fn commits(
            &mut self, (from, to): (Index, Index), term: Term, log: &LogModel
        ) -> Check = record_commit;
        pub fn counted(&self, millis: u64) -> Check = check_log_time;
        pub fn writes(&self, persist: &Persist, log: &LogModel) -> Check = check_truncation;
    }
    impl MessageInfo {
        pub const fn by(message: &Message) -> Self = from_message;
    }
    impl Contact {
        pub const fn campaigns(&mut self, now: u64) = record_campaign;
        pub fn takes(
            &mut self, message: MessageInfo, status: &StatusSummary, now: u64
        ) = record_message;
        pub fn ticks(
            &mut self, (me, now): (MemberId, u64), election_ticks: u64, status: &StatusSummary,
            (entry_index, configuration): (Index, &Configuration), may_campaign: MayCampaign
        ) -> Check = check_tick;
    }
    impl ElectionSafety {
        pub fn leads(&mut self, term: Term, me: MemberId) -> Check = record_leader;
    }
    impl ExactlyOnce {
        pub fn applied(&mut self, entry: &Entry) = record_applied;
        pub fn finds(&mut self, attempt: u64, id: EntryId) -> Check = record_entry;
        pub fn told(&mut self, attempt: u64, outcome: ProposalOutcome) -> Check = record_outcome;
        pub fn acknowledged(&self, command: &Command, reply: u64) -> Check = check_reply;
    }
    impl FreshReads {
        pub fn applied(&mut self, index: Index) = record_applied;
        pub const fn now(&self) -> Index = required_index;
        pub fn served(
            &self, method: ReadMethod, required_index: Index, index: Index
        ) -> Check = check_read;
    }
    impl Leases {
        pub fn starts(&mut self, me: MemberId) = record_start;
        pub fn hears(
            &mut self, me: MemberId, (leader, term): (MemberId, Term), ticks: u64
        ) = record_leader_contact;
        pub fn sent(
            &mut self, message: &Message, ticks: u64, election_ticks: u64
        ) -> Check = check_sent;
        pub fn served_at_once(
            &self, me: MemberId, status: &StatusSummary
        ) -> Check = check_lease_read;
    }
    impl StateMachineSafety {
        pub fn applied(
            me: MemberId, index: Index, chain: PrefixHash, committed: &Committed
        ) -> Check = check_applied;
        pub fn state(&mut self, me: MemberId, index: Index, state: &Machine) -> Check = check_state;
        pub fn guest(
            &mut self, me: MemberId, index: Index, reply: &Bytes, state: &[u8]
        ) -> Check = check_user_apply;
        pub fn restored(
            &self, me: MemberId, index: Index, state: &[u8]
        ) -> Check = check_user_restore;
    }
    impl LogMatching {
        pub fn written(&mut self, persist: &Persist, log: &LogModel) -> Check = record_write;
        pub fn leader_writes(&self, persist: &Persist) -> Check = check_leader_write;
    }
    impl Rounds {
        pub fn sent(&mut self, message: &Message, time: u64) = record_sent;
        pub fn leaves(&mut self, message: &Message, time: (u64, u64)) = record_sent_at;
        pub fn taken(&mut self, message: &Message) = record_received;
        pub fn replaces(
            &mut self, (me, term): (MemberId, Term), configuration: &Configuration
        ) = record_replaced_configuration;
        pub fn starts(&mut self, me: MemberId) = record_start;
        pub fn told(&self, me: MemberId, read: RequestNumber) -> bool = is_confirmed_for;
        pub fn served(
            &self, (me, term): (MemberId, Term), requested_at: u64, configuration: &Configuration
        ) -> Check = check_read_index;
        pub fn leased(
            &self, (me, term): (MemberId, Term), (now, duration_millis): (u64, u64),
            configuration: &Configuration
        ) -> Check = check_lease_read;
    }
    impl PrefixHash {
        pub fn then(self, entry: &Entry) -> Self = extended_by;
    }
    impl LogModel {
        pub fn is_whole(&self) -> bool = has_no_failed_write;
        pub fn may_be(
            &self, end: (EntryId, PrefixHash), hard_state: HardState
        ) -> bool = is_possible_after_crash;
        pub fn mixes(&self) -> bool = has_mixed_write_in_flight;
        pub fn known(&self, index: Index) -> Option<PrefixHash> = chain_with_unwritten;
        pub fn wait_for_room(
            &mut self, entries: impl Iterator<Item = Entry>
        ) = set_unwritten_entries;
        pub fn waits_for_room(&self) -> bool = has_unwritten_entries;
        pub fn attempt(
            &mut self, persist: &Persist, committed_hash: impl FnOnce(EntryId) -> PrefixHash
        ) = record_failed_write;
        pub fn floor(&self) -> Index = guaranteed_index;
        pub fn replace(&mut self, start: EntryId, chain: PrefixHash) = replace_with_snapshot;
        pub fn restored(&mut self) = finish_restore;
    }
    impl OneVote {
        pub fn sent(&mut self, message: &Message) -> Check = check_sent;
        pub fn elected(
            &self, (me, term): (MemberId, Term), configuration: &Configuration
        ) -> Check = check_elected;
    }
}
