//! Redelivers old messages at a moment when their receiver may take them for new ones.

use super::Nemesis;
use super::moments::{Moment, Sign};
use holm_sim_core::core_sim::schedule::Action;
use std::collections::BTreeSet;

/// The most messages that arrive together, apart from those that were sent at the same instant.
const MESSAGES_MAX: u64 = 31;

/// A message that has been sent. Members are given by their ids.
#[derive(Clone, Copy)]
pub(super) struct Sent {
    time: u64,
    from: u64,
    to: u64,
    /// Whether one of the two was excluded from the quorum, so that the message may be lost.
    is_cut_off: bool,
}

impl Nemesis {
    pub(super) fn remember_messages(&mut self, signs: &[Sign]) {
        for sign in signs {
            if let Sign::Sent { from, to } = *sign
                && from != to
            {
                let [from, to] = [from, to].map(|index| index as u64 + 1);
                let is_cut_off = self.excluded.contains(&from) || self.excluded.contains(&to);
                self.sent.push(Sent { time: self.now, from, to, is_cut_off });
            }
        }
    }

    /// Redelivers the messages of a random past period to a member that is involved in `moment`.
    pub(super) fn add_late_messages(&mut self, moment: Moment) {
        let to = self.random.pick(&[moment.member, moment.head.unwrap_or(moment.member)]);

        // A message that was lost brings news, unlike a duplicate.
        let wants_lost = self.random.one_in(2);
        let is_wanted = |sent: &Sent| sent.to == to && (sent.is_cut_off || !wants_lost);
        let earlier: Vec<_> = self.sent.iter().copied().filter(is_wanted).collect();
        let skipped = usize::try_from(self.random.below(earlier.len() as u64));
        let later = &earlier[skipped.expect("it is an index")..];

        // A newer message often undoes the harm of an older one, so many periods are short.
        let count = usize::try_from(self.random.logarithmic(1..=MESSAGES_MAX));
        let chosen = &later[..later.len().min(count.expect("it is small"))];
        let Some((first, last)) = chosen.first().zip(chosen.last()) else { return };

        let period = last.time + 1 - first.time;
        let senders: BTreeSet<_> = chosen.iter().map(|sent| sent.from).collect();

        // The receiver may first have to restart, or to get new commands.
        let delay = self.random.pick(&[2, self.round_trip / 2, self.round_trip]);
        let age = self.now + delay - first.time;
        for from in senders {
            self.add(delay, Action::Redeliver { from, to, age, period });
        }
    }
}
