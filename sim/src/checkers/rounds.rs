//! Reads by round (thesis §6.4, step 3; no name in TLA+): a leader serves a read only after a
//! majority has answered a heartbeat round that began after the read; or by its lease (§6.4.1), if
//! a majority has answered a round that began within it.

use super::quorum::decide;
use super::{Check, ensure};
use holm_raft_core::{Body, Configuration, MemberId, Message, RequestNumber, Term};
use std::collections::{BTreeMap, BTreeSet};

/// When rounds began, and who answered them, by leader and term. Times are event numbers.
#[derive(Debug, Default)]
pub struct Rounds {
    leaders: BTreeMap<MemberId, Leadership>,
    /// Reads that a leader has confirmed for another member. That member may lead by the time it
    /// has applied enough to serve them.
    told: BTreeSet<(MemberId, RequestNumber)>,
}

#[derive(Debug, Default)]
struct Leadership {
    term: Term,
    /// When each round began: the event, and the leader's clock in milliseconds.
    begun: Vec<(u64, u64)>,
    /// The latest round that each follower has answered.
    answered: BTreeMap<MemberId, usize>,
    /// Earlier configurations, each with the latest round when it was replaced.
    replaced: Vec<(usize, Configuration)>,
}

impl Leadership {
    /// When the latest round began that this member has answered.
    fn answered_since(&self, member: MemberId) -> Option<(u64, u64)> {
        self.begun.get(*self.answered.get(&member)?).copied()
    }
}

impl Rounds {
    const NAME: &str = "reads wait for a round";
    const LEASE: &str = "a lease rests on answers";

    /// Records a message that a member sends.
    pub fn sent(&mut self, message: &Message, moment: u64) {
        self.leaves(message, (moment, 0));
    }

    /// The same with the member's clock, in milliseconds, after the event's number.
    pub fn leaves(&mut self, message: &Message, moment: (u64, u64)) {
        let (Body::Heartbeat { .. }, Some(round)) = (&message.body, message.body.round()) else {
            return;
        };
        let leadership = self.leaders.entry(message.from).or_default();
        if leadership.term != message.term {
            *leadership = Leadership { term: message.term, ..Leadership::default() };
        }
        let round = usize::try_from(round).expect("rounds are counted from 1");
        if leadership.begun.len() <= round {
            leadership.begun.resize(round + 1, moment);
        }
    }

    /// Records a message that a member receives.
    pub fn taken(&mut self, message: &Message) {
        if let Body::ReadAt { number, index: Some(_), .. } = message.body {
            self.told.insert((message.to, number));
        }
        let (Body::HeartbeatAck { .. }, Some(round)) = (&message.body, message.body.round()) else {
            return;
        };
        let Some(leadership) = self.leaders.get_mut(&message.to) else { return };
        let round = usize::try_from(round).expect("rounds are counted from 1");
        if leadership.term == message.term && (1..leadership.begun.len()).contains(&round) {
            let latest = leadership.answered.entry(message.from).or_default();
            *latest = (*latest).max(round);
        }
    }

    /// A leader replaces this configuration.
    pub fn replaces(&mut self, (me, term): (MemberId, Term), configuration: &Configuration) {
        let leadership = self.leaders.get_mut(&me).filter(|leadership| leadership.term == term);
        if let Some(leadership) = leadership {
            let latest = leadership.begun.len().saturating_sub(1);
            leadership.replaced.push((latest, configuration.clone()));
        }
    }

    /// A member starts: its process numbers its reads anew.
    pub fn starts(&mut self, me: MemberId) {
        self.told.retain(|(member, _)| *member != me);
    }

    /// Whether the leader has confirmed this read for `me`.
    #[must_use]
    pub fn told(&self, me: MemberId, read: RequestNumber) -> bool {
        self.told.contains(&(me, read))
    }

    /// Checks a read that a leader serves by round; it was asked for at `moment`.
    ///
    /// # Errors
    /// If no majority has answered a round since then.
    pub fn served(
        &self,
        (me, term): (MemberId, Term),
        asked: u64,
        configuration: &Configuration,
    ) -> Check {
        let leadership = self.leaders.get(&me).filter(|leadership| leadership.term == term);
        let answered = |member: MemberId| {
            let begun = leadership.and_then(|leadership| leadership.answered_since(member));
            member == me || begun.is_some_and(|(event, _)| event >= asked)
        };
        ensure(decide(configuration, answered).into(), Self::NAME, || {
            format!("{me} serves a read in term {term} that no majority has confirmed since")
        })
    }

    /// Checks a read that a leader serves by its lease of `length` milliseconds, at `now` by its
    /// clock.
    ///
    /// # Errors
    /// If no majority has answered a round that began within the lease: neither of this
    /// configuration, nor of an earlier one while that was in force.
    pub fn leased(
        &self,
        (me, term): (MemberId, Term),
        (now, length): (u64, u64),
        configuration: &Configuration,
    ) -> Check {
        let leadership = self.leaders.get(&me).filter(|leadership| leadership.term == term);
        let is_valid = leadership.is_some_and(|leadership| {
            let rests_on = |latest: usize, configuration: &Configuration| {
                decide(configuration, |member| {
                    let answered =
                        leadership.answered.get(&member).map(|round| *round.min(&latest));
                    let begun = answered.and_then(|round| leadership.begun.get(round));
                    member == me || begun.is_some_and(|(_, sent)| now < sent + length)
                })
            };
            let mut earlier = leadership.replaced.iter().rev();
            rests_on(usize::MAX, configuration)
                || earlier.any(|(latest, one)| rests_on(*latest, one))
        });
        ensure(is_valid.into(), Self::LEASE, || {
            format!("{me} reads by a lease in term {term} that no majority has renewed in time")
        })
    }
}
