//! Hidden aliases that keep released names working. Holm's own code uses only the new names.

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
use crate::{Class, Coverage, Mode, Outcome, Sweep, core_sim, node_sim};
use bytes::Bytes;
use holm_raft_core::{
    Configuration, Entry, EntryId, HardState, Index, MemberId, Message, Persist, ProposalOutcome,
    RequestNumber, StatusSummary, Term,
};
use holm_runtime::topology::{FileError, Topology};
use std::collections::BTreeSet;
use std::time::Duration;

/// The former modules of the crate's root.
pub(crate) mod root {
    #[doc(hidden)]
    pub use crate::{core_sim as core_world, node_sim as node_world};
}

/// The former names in `core_sim`.
pub(crate) mod in_core_sim {
    #[doc(hidden)]
    pub use crate::core_sim::FixedTopology as Given;

    #[doc(hidden)]
    pub mod happening {
        pub use crate::core_sim::action::{Action as Happening, Class};
    }
}

/// The former names in `node_sim`.
pub(crate) mod in_node_sim {
    #[doc(hidden)]
    pub mod happening {
        pub use crate::node_sim::action::{Action as Happening, Class};
    }
}

/// The former names in `trace`.
pub(crate) mod trace {
    #[doc(hidden)]
    pub use crate::trace::TraceEvent as What;
}

/// Defines the former method names of a simulator's `Action`.
macro_rules! action_aliases {
    ($action:ty) => {
        impl $action {
            #[doc(hidden)]
            pub const WORDS: &[(&str, Class, &[&str])] = Self::KEYWORDS;

            #[doc(hidden)]
            #[must_use]
            pub const fn word(&self) -> &'static str {
                self.keyword()
            }

            #[doc(hidden)]
            #[must_use]
            pub fn lasting(&self) -> Option<u64> {
                self.duration()
            }

            #[doc(hidden)]
            #[must_use]
            pub fn concerns_above(&self, member: u64) -> bool {
                self.involves_member_above(member)
            }
        }
    };
}

action_aliases!(core_sim::action::Action);
action_aliases!(node_sim::action::Action);

impl Coverage {
    #[doc(hidden)]
    #[must_use]
    pub fn faults_in_words(&self) -> String {
        self.fault_summary()
    }

    #[doc(hidden)]
    #[must_use]
    pub fn missing_arms(&self) -> BTreeSet<String> {
        self.missing_role_coverage()
    }

    #[doc(hidden)]
    #[must_use]
    pub fn missing_consequences(&self) -> BTreeSet<&'static str> {
        self.missing_rare_events()
    }
}

impl Outcome {
    #[doc(hidden)]
    #[must_use]
    pub fn foretold(&self, mode: Mode) -> Option<&'static str> {
        self.expected_violation(mode)
    }
}

impl Sweep {
    #[doc(hidden)]
    #[must_use]
    pub fn lasting(self, faults: Duration) -> Self {
        self.fault_duration(faults)
    }
}

impl Trace {
    #[doc(hidden)]
    #[must_use]
    pub const fn kept() -> Self {
        Self::recording()
    }

    #[doc(hidden)]
    #[must_use]
    pub const fn is_kept(&self) -> bool {
        self.is_recording()
    }

    #[doc(hidden)]
    pub fn say(&mut self, t: u64, what: impl FnOnce() -> TraceEvent) {
        self.record(t, what);
    }
}

impl FixedTopology {
    #[doc(hidden)]
    pub fn of(topology: &Topology) -> Result<Self, FileError> {
        Self::from_topology(topology)
    }
}

impl core_sim::machine::Machine {
    #[doc(hidden)]
    #[must_use]
    pub fn freeze(&self, salt: u64) -> Bytes {
        self.snapshot(salt)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn thaw(bytes: &[u8]) -> Option<Self> {
        Self::restore(bytes)
    }
}

impl core_sim::plan::Plan {
    #[doc(hidden)]
    #[must_use]
    pub fn draw(seed: u64, mode: Mode) -> Self {
        Self::generate(seed, mode)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn draw_on(seed: u64, mode: Mode, topology: &FixedTopology) -> Self {
        Self::generate_on(seed, mode, topology)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn words(&self) -> String {
        self.summary()
    }
}

impl node_sim::plan::Plan {
    #[doc(hidden)]
    #[must_use]
    pub fn draw(seed: u64, mode: Mode) -> Self {
        Self::generate(seed, mode)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn words(&self) -> String {
        self.summary()
    }

    #[doc(hidden)]
    #[must_use]
    pub fn joined(&self) -> Vec<(u64, u64)> {
        self.linked_pairs()
    }
}

impl node_sim::plan::Place {
    #[doc(hidden)]
    #[must_use]
    pub const fn real(&self, micros: u64) -> u64 {
        self.to_simulated_micros(micros)
    }
}

/// The former modules of `checkers`, with the former names of their items.
pub(crate) mod checkers {
    #[doc(hidden)]
    pub mod answers {
        pub use crate::checkers::durable::check_outgoing as leaves;
        pub use crate::checkers::election::UpToDate;
    }

    #[doc(hidden)]
    pub mod committed {
        pub use crate::checkers::replication::Committed;
    }

    #[doc(hidden)]
    pub mod completeness {
        pub use crate::checkers::election::{
            check_new_leader as leads, check_transfer as hands_over,
        };
    }

    #[doc(hidden)]
    pub mod configuration {
        pub use crate::checkers::membership::{check_append as appends, check_install as installs};
    }

    #[doc(hidden)]
    pub mod fresh_reads {
        pub use crate::checkers::reads::{FreshReads, ReadMethod as By};
    }

    #[doc(hidden)]
    pub mod leases {
        pub use crate::checkers::reads::Leases;
    }

    #[doc(hidden)]
    pub mod matching {
        pub use crate::checkers::replication::LogMatching;
    }

    #[doc(hidden)]
    pub mod monotonic {
        pub use crate::checkers::replication::check_transition as moves;
    }

    #[doc(hidden)]
    pub mod quorum {
        pub use crate::checkers::replication::{
            Commit, check_commit as commits, is_quorum as decide, voter_halves as halves,
        };
    }

    #[doc(hidden)]
    pub mod rounds {
        pub use crate::checkers::reads::Rounds;
    }

    #[doc(hidden)]
    pub mod shadow {
        pub use crate::checkers::log_model::{
            DurableState as Acked, LogModel as Shadow, PrefixHash as Chain,
        };
    }

    #[doc(hidden)]
    pub mod strangers {
        pub use crate::checkers::membership::{
            check_dropped as dropped, is_non_member_response as is_strange,
        };
    }

    #[doc(hidden)]
    pub mod votes {
        pub use crate::checkers::election::OneVote;
    }
}

pub(crate) mod contact {
    #[doc(hidden)]
    pub use crate::checkers::contact::MessageInfo as Said;
}

pub(crate) mod durable {
    #[doc(hidden)]
    pub use crate::checkers::durable::check_apply as applies;
    #[doc(hidden)]
    pub use crate::checkers::durable::check_recovered_was_written as was_written;
    #[doc(hidden)]
    pub use crate::checkers::durable::check_recovery as finds;
    #[doc(hidden)]
    pub use crate::checkers::durable::check_reopen as recovers;
}

pub(crate) mod linearizable {
    #[doc(hidden)]
    pub use crate::checkers::linearizable::OperationKind as What;
    #[doc(hidden)]
    pub use crate::checkers::linearizable::first_violation as culprit;
}

impl UpToDate {
    #[doc(hidden)]
    pub fn asks(&mut self, message: &Message) {
        self.record_request(message)
    }

    #[doc(hidden)]
    pub fn will_say(&self, message: &Message, log: &LogModel) -> Check {
        self.check_vote(message, log)
    }
}

impl Committed {
    #[doc(hidden)]
    pub fn commits(&mut self, (from, to): (Index, Index), term: Term, log: &LogModel) -> Check {
        self.record_commit((from, to), term, log)
    }

    #[doc(hidden)]
    pub fn counted(&self, millis: u64) -> Check {
        self.check_log_time(millis)
    }

    #[doc(hidden)]
    pub fn writes(&self, persist: &Persist, log: &LogModel) -> Check {
        self.check_truncation(persist, log)
    }
}

impl MessageInfo {
    #[doc(hidden)]
    pub const fn by(message: &Message) -> Self {
        Self::from_message(message)
    }
}

impl Contact {
    #[doc(hidden)]
    pub const fn campaigns(&mut self, now: u64) {
        self.record_campaign(now)
    }

    #[doc(hidden)]
    pub fn takes(&mut self, message: MessageInfo, status: &StatusSummary, now: u64) {
        self.record_message(message, status, now)
    }

    #[doc(hidden)]
    pub fn ticks(
        &mut self,
        (me, now): (MemberId, u64),
        election_ticks: u64,
        status: &StatusSummary,
        (entry_index, configuration): (Index, &Configuration),
        may_campaign: MayCampaign,
    ) -> Check {
        self.check_tick(
            (me, now),
            election_ticks,
            status,
            (entry_index, configuration),
            may_campaign,
        )
    }
}

impl ElectionSafety {
    #[doc(hidden)]
    pub fn leads(&mut self, term: Term, me: MemberId) -> Check {
        self.record_leader(term, me)
    }
}

impl ExactlyOnce {
    #[doc(hidden)]
    pub fn applied(&mut self, entry: &Entry) {
        self.record_applied(entry)
    }

    #[doc(hidden)]
    pub fn finds(&mut self, attempt: u64, id: EntryId) -> Check {
        self.record_entry(attempt, id)
    }

    #[doc(hidden)]
    pub fn told(&mut self, attempt: u64, outcome: ProposalOutcome) -> Check {
        self.record_outcome(attempt, outcome)
    }

    #[doc(hidden)]
    pub fn acknowledged(&self, command: &Command, reply: u64) -> Check {
        self.check_reply(command, reply)
    }
}

impl FreshReads {
    #[doc(hidden)]
    pub fn applied(&mut self, index: Index) {
        self.record_applied(index)
    }

    #[doc(hidden)]
    pub const fn now(&self) -> Index {
        self.required_index()
    }

    #[doc(hidden)]
    pub fn served(&self, method: ReadMethod, required_index: Index, index: Index) -> Check {
        self.check_read(method, required_index, index)
    }
}

impl Leases {
    #[doc(hidden)]
    pub fn starts(&mut self, me: MemberId) {
        self.record_start(me)
    }

    #[doc(hidden)]
    pub fn hears(&mut self, me: MemberId, (leader, term): (MemberId, Term), ticks: u64) {
        self.record_leader_contact(me, (leader, term), ticks)
    }

    #[doc(hidden)]
    pub fn sent(&mut self, message: &Message, ticks: u64, election_ticks: u64) -> Check {
        self.check_sent(message, ticks, election_ticks)
    }

    #[doc(hidden)]
    pub fn served_at_once(&self, me: MemberId, status: &StatusSummary) -> Check {
        self.check_lease_read(me, status)
    }
}

impl StateMachineSafety {
    #[doc(hidden)]
    pub fn applied(me: MemberId, index: Index, chain: PrefixHash, committed: &Committed) -> Check {
        Self::check_applied(me, index, chain, committed)
    }

    #[doc(hidden)]
    pub fn state(&mut self, me: MemberId, index: Index, state: &Machine) -> Check {
        self.check_state(me, index, state)
    }

    #[doc(hidden)]
    pub fn guest(&mut self, me: MemberId, index: Index, reply: &Bytes, state: &[u8]) -> Check {
        self.check_user_apply(me, index, reply, state)
    }

    #[doc(hidden)]
    pub fn restored(&self, me: MemberId, index: Index, state: &[u8]) -> Check {
        self.check_user_restore(me, index, state)
    }
}

impl LogMatching {
    #[doc(hidden)]
    pub fn written(&mut self, persist: &Persist, log: &LogModel) -> Check {
        self.record_write(persist, log)
    }

    #[doc(hidden)]
    pub fn leader_writes(&self, persist: &Persist) -> Check {
        self.check_leader_write(persist)
    }
}

impl Rounds {
    #[doc(hidden)]
    pub fn sent(&mut self, message: &Message, time: u64) {
        self.record_sent(message, time)
    }

    #[doc(hidden)]
    pub fn leaves(&mut self, message: &Message, time: (u64, u64)) {
        self.record_sent_at(message, time)
    }

    #[doc(hidden)]
    pub fn taken(&mut self, message: &Message) {
        self.record_received(message)
    }

    #[doc(hidden)]
    pub fn replaces(&mut self, (me, term): (MemberId, Term), configuration: &Configuration) {
        self.record_replaced_configuration((me, term), configuration)
    }

    #[doc(hidden)]
    pub fn starts(&mut self, me: MemberId) {
        self.record_start(me)
    }

    #[doc(hidden)]
    pub fn told(&self, me: MemberId, read: RequestNumber) -> bool {
        self.is_confirmed_for(me, read)
    }

    #[doc(hidden)]
    pub fn served(
        &self,
        (me, term): (MemberId, Term),
        requested_at: u64,
        configuration: &Configuration,
    ) -> Check {
        self.check_read_index((me, term), requested_at, configuration)
    }

    #[doc(hidden)]
    pub fn leased(
        &self,
        (me, term): (MemberId, Term),
        (now, duration_millis): (u64, u64),
        configuration: &Configuration,
    ) -> Check {
        self.check_lease_read((me, term), (now, duration_millis), configuration)
    }
}

impl PrefixHash {
    #[doc(hidden)]
    pub fn then(self, entry: &Entry) -> Self {
        self.extended_by(entry)
    }
}

impl LogModel {
    #[doc(hidden)]
    pub fn is_whole(&self) -> bool {
        self.has_no_failed_write()
    }

    #[doc(hidden)]
    pub fn may_be(&self, end: (EntryId, PrefixHash), hard_state: HardState) -> bool {
        self.is_possible_after_crash(end, hard_state)
    }

    #[doc(hidden)]
    pub fn mixes(&self) -> bool {
        self.has_mixed_write_in_flight()
    }

    #[doc(hidden)]
    pub fn known(&self, index: Index) -> Option<PrefixHash> {
        self.chain_with_unwritten(index)
    }

    #[doc(hidden)]
    pub fn wait_for_room(&mut self, entries: impl Iterator<Item = Entry>) {
        self.set_unwritten_entries(entries)
    }

    #[doc(hidden)]
    pub fn waits_for_room(&self) -> bool {
        self.has_unwritten_entries()
    }

    #[doc(hidden)]
    pub fn attempt(
        &mut self,
        persist: &Persist,
        committed_hash: impl FnOnce(EntryId) -> PrefixHash,
    ) {
        self.record_failed_write(persist, committed_hash)
    }

    #[doc(hidden)]
    pub fn floor(&self) -> Index {
        self.guaranteed_index()
    }

    #[doc(hidden)]
    pub fn replace(&mut self, start: EntryId, chain: PrefixHash) {
        self.replace_with_snapshot(start, chain)
    }

    #[doc(hidden)]
    pub fn restored(&mut self) {
        self.finish_restore()
    }
}

impl OneVote {
    #[doc(hidden)]
    pub fn sent(&mut self, message: &Message) -> Check {
        self.check_sent(message)
    }

    #[doc(hidden)]
    pub fn elected(&self, (me, term): (MemberId, Term), configuration: &Configuration) -> Check {
        self.check_elected((me, term), configuration)
    }
}
