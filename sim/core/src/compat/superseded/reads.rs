//! The superseded checkers of `checkers::reads`.
//!
//! Leadership confirmation for reads (thesis §6.4, step 3; no name in TLA+). A leader serves a
//! ReadIndex request only after a quorum has acknowledged a heartbeat round that started after the
//! read. A leader serves a lease read (§6.4.1) only if a quorum has acknowledged a round that
//! started within the lease duration.

use crate::checkers::reads::Leases;
use crate::checkers::replication::is_quorum;
use crate::checkers::{Check, describe, ensure};
use holm_raft_core::{Body, Configuration, MemberId, Message, RequestNumber, StatusSummary, Term};
use std::collections::{BTreeMap, BTreeSet};

/// Tracks each leader's heartbeat rounds and their acknowledgements. Times are event numbers of the
/// simulation.
#[derive(Clone, Debug, Default)]
pub struct Rounds {
    leaders: BTreeMap<MemberId, Leadership>,
    /// The reads that a leader has confirmed for a follower. The follower may itself be leader by
    /// the time it has applied enough entries to serve them.
    confirmed_reads: BTreeSet<(MemberId, RequestNumber)>,
}

#[derive(Clone, Debug, Default)]
struct Leadership {
    term: Term,
    /// The start of each round: the event number, and the leader's clock in milliseconds.
    round_starts: Vec<(u64, u64)>,
    /// The latest round that each follower has acknowledged.
    acked_rounds: BTreeMap<MemberId, usize>,
    /// The leader's earlier configurations, each with the latest round at the time of its
    /// replacement.
    replaced: Vec<(usize, Configuration)>,
}

impl Leadership {
    /// Returns the start time of the latest round that `member` has acknowledged.
    fn acked_round_start(&self, member: MemberId) -> Option<(u64, u64)> {
        self.round_starts.get(*self.acked_rounds.get(&member)?).copied()
    }
}

impl Rounds {
    const NAME: &str = "reads wait for a round";
    const LEASE: &str = "lease is confirmed by a quorum";

    /// Records an outgoing message at the event number `time`, for a simulator that does not check
    /// leases.
    pub fn record_sent(&mut self, message: &Message, time: u64) {
        self.record_sent_at(message, (time, 0));
    }

    /// Records the start of a round if the outgoing message is a heartbeat. `time` holds the event
    /// number and the sender's clock in milliseconds.
    pub fn record_sent_at(&mut self, message: &Message, time: (u64, u64)) {
        let Body::Heartbeat { .. } = message.body else { return };
        let Some(round) = message.body.round() else { return };

        // The record of rounds starts afresh in each term.
        let leadership = self.leaders.entry(message.from).or_default();
        if leadership.term != message.term {
            *leadership = Leadership { term: message.term, ..Leadership::default() };
        }

        let round = usize::try_from(round).expect("rounds are counted from 1");
        if leadership.round_starts.len() <= round {
            // Rounds whose heartbeats were never seen get the same start time.
            leadership.round_starts.resize(round + 1, time);
        }
    }

    /// Records a delivered response. A ReadIndex response (`ReadAt`) with an index marks the
    /// follower's read as confirmed. A heartbeat response advances the follower's acknowledged
    /// round, if the leader started that round in its current term.
    pub fn record_received(&mut self, message: &Message) {
        if let Body::ReadAt { number, index: Some(_), .. } = message.body {
            self.confirmed_reads.insert((message.to, number));
        }

        let Body::HeartbeatAck { .. } = message.body else { return };
        let Some(round) = message.body.round() else { return };
        let Some(leadership) = self.leaders.get_mut(&message.to) else { return };

        let round = usize::try_from(round).expect("rounds are counted from 1");
        if leadership.term == message.term && (1..leadership.round_starts.len()).contains(&round) {
            let latest = leadership.acked_rounds.entry(message.from).or_default();
            *latest = (*latest).max(round);
        }
    }

    /// Records that the leader `me` is replacing `configuration` with a new one.
    pub fn record_replaced_configuration(
        &mut self,
        (me, term): (MemberId, Term),
        configuration: &Configuration,
    ) {
        let leadership = self.leaders.get_mut(&me).filter(|leadership| leadership.term == term);
        if let Some(leadership) = leadership {
            let latest = leadership.round_starts.len().saturating_sub(1);
            leadership.replaced.push((latest, configuration.clone()));
        }
    }

    /// Forgets a member's confirmed reads when the member starts, because a new process reuses
    /// request numbers.
    pub fn record_start(&mut self, me: MemberId) {
        self.confirmed_reads.retain(|(member, _)| *member != me);
    }

    /// Whether a leader has confirmed this read for the follower `me`.
    #[must_use]
    pub fn is_confirmed_for(&self, me: MemberId, read: RequestNumber) -> bool {
        self.confirmed_reads.contains(&(me, read))
    }

    /// Checks a ReadIndex request that a leader serves. `requested_at` is the event number of the
    /// request.
    ///
    /// # Errors
    /// Fails if no quorum has acknowledged a heartbeat round that started after the request.
    pub fn check_read_index(
        &self,
        (me, term): (MemberId, Term),
        requested_at: u64,
        configuration: &Configuration,
    ) -> Check {
        let leadership = self.leaders.get(&me).filter(|leadership| leadership.term == term);
        let has_acked = |member: MemberId| {
            let round_start =
                leadership.and_then(|leadership| leadership.acked_round_start(member));
            member == me || round_start.is_some_and(|(event, _)| event >= requested_at)
        };

        ensure(is_quorum(configuration, has_acked).into(), Self::NAME, || {
            let confirmers = describe::members_where(configuration, has_acked);
            format!(
                "member {me} serves a read in term {term} that is confirmed only by {confirmers}",
                me = me.node
            )
        })
    }

    /// Checks a lease read that a leader serves at the clock reading `now`, with a lease of
    /// `duration_millis`.
    ///
    /// # Errors
    /// Fails if no quorum has acknowledged a round that started within the lease duration. A quorum
    /// of an earlier configuration counts for the rounds during which that configuration was in
    /// effect.
    pub fn check_lease_read(
        &self,
        (me, term): (MemberId, Term),
        (now, duration_millis): (u64, u64),
        configuration: &Configuration,
    ) -> Check {
        let leadership = self.leaders.get(&me).filter(|leadership| leadership.term == term);

        // Whether a member has renewed the lease, counting only rounds up to `latest`.
        let has_renewed = |latest: usize, member: MemberId| {
            let round_start = leadership.and_then(|leadership| {
                leadership.round_starts.get(latest.min(*leadership.acked_rounds.get(&member)?))
            });
            member == me || round_start.is_some_and(|(_, sent_at)| now < sent_at + duration_millis)
        };

        let is_valid = leadership.is_some_and(|leadership| {
            let is_confirmed_by = |latest: usize, configuration: &Configuration| {
                is_quorum(configuration, |member| has_renewed(latest, member))
            };
            let mut earlier_configurations = leadership.replaced.iter().rev();
            // `usize::MAX`: all rounds count for the current configuration.
            is_confirmed_by(usize::MAX, configuration)
                || earlier_configurations
                    .any(|(latest, configuration)| is_confirmed_by(*latest, configuration))
        });

        // The only voter sends no heartbeats.
        let is_valid = is_valid || is_quorum(configuration, |member| member == me);
        ensure(is_valid.into(), Self::LEASE, || {
            let renewers = describe::members_where(configuration, |id| has_renewed(usize::MAX, id));
            format!(
                "member {me} serves a lease read in term {term}, but in the last {duration_millis} \
                 ms the lease was renewed only by {renewers}",
                me = me.node
            )
        })
    }
}

impl Leases {
    const TRANSFER: &str = "no lease after a leadership transfer";

    /// Checks a lease read, which is a read served during the event that requested the read.
    ///
    /// # Errors
    /// Fails if the leader has already sent `TimeoutNow` in this term.
    pub fn check_lease_read(&self, me: MemberId, status: &StatusSummary) -> Check {
        let has_transferred =
            status.role == "leader" && self.transferring_leaders.contains(&(me, status.term));
        ensure((!has_transferred).into(), Self::TRANSFER, || {
            format!(
                "member {me} serves a lease read after transferring leadership in term {}",
                status.term,
                me = me.node
            )
        })
    }
}
