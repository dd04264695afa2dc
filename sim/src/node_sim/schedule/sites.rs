//! Gives a generated plan a witness. Most such plans get two sites that accept no connections from
//! the witness, and often none from each other.

use super::topologies::Shape;
use super::{Plan, Voters, streams};
use crate::common::random::Random;
use crate::common::schedule::Site;
use crate::node_sim::schedule::Action;
use std::ops::RangeInclusive;

impl Plan {
    /// Makes the last founding member the witness or, in some plans, the next member. Two thirds of
    /// the plans also get a new topology: two data sites, and a third site for the witness.
    pub(crate) fn add_witness(&mut self) {
        let random = &mut Random::new(self.settings.seed, streams::SITES);

        // A witness needs encrypted links. Beside a witness, an in-memory voter could lose the only
        // copy of a write (`Excuse::SingleCopy`).
        self.settings.encrypted = true;
        self.settings.in_memory = 0;

        let members = self.settings.members;
        let mut founders = self.founders();
        if random.one_in(3) {
            return self.move_to_witness_island(founders);
        }

        // Prefer sites of equal size.
        if founders.is_multiple_of(2) && !random.one_in(4) {
            founders -= 1;
        }
        let joins_later = founders < members && random.one_in(3);
        let witness = founders + u64::from(joins_later);

        self.settings.voters = Voters::First(founders);
        self.settings.shape = Shape::TwoSites;
        for (member, place) in (1..).zip(&mut self.places) {
            place.island = Site::alternating(member, witness);
            place.listens = true;
            place.relays = true;
        }

        // The witness dials neither site, and the second site does not dial the first.
        let first = Site::Data(1);
        let second = Site::Data(2);
        let third = Site::Witness;
        self.closed = vec![(third, first), (third, second), (second, first)];
        if !joins_later && !random.one_in(3) {
            self.closed.push((first, second));
        }
    }

    /// Moves a member to the witness's island, without a change to who may dial whom.
    fn move_to_witness_island(&mut self, member: u64) {
        let place = &mut self.places[usize::try_from(member - 1).expect("small value")];
        let former = std::mem::replace(&mut place.island, Site::Witness);

        let rename = |island| if island == former { Site::Witness } else { island };
        let pairs = self.closed.iter().filter(|(from, to)| [*from, *to].contains(&former));
        let copies: Vec<_> = pairs.map(|(from, to)| (rename(*from), rename(*to))).collect();
        self.closed.extend(copies);
    }

    /// Schedules the addition of a witness that is no founder, and power cuts of whole islands.
    pub(crate) fn add_site_failures(&mut self) {
        const ADDITION_MICROS_MAX: u64 = 1_000_000;
        const DOWNTIME_MICROS: RangeInclusive<u64> = 200_000..=1_500_000;
        const GAP_MICROS_MAX: u64 = 1_000_000;

        let Some(witness) = self.witness() else { return };
        let random = &mut Random::new(self.settings.seed, streams::SITE_FAILURES);

        if witness > self.founders() {
            let by_ticket = self.settings.seed % 2 == 1;
            let member = witness;
            let action = if by_ticket { Action::Join { member } } else { Action::Add { member } };
            self.add(random.below(ADDITION_MICROS_MAX), action);
        }

        // In half of the plans, the first time lies beyond the end, so that no island fails.
        let mut time = random.below(2 * self.settings.faults_end);
        while time < self.settings.faults_end {
            let island = random.pick(&self.places).island;
            let lasting = random.in_range(DOWNTIME_MICROS);
            let members = (1..).zip(&self.places).filter(|(_, place)| place.island == island);
            let power_cut = |(member, _)| (time, Action::PowerCut { member, lasting }.into());
            self.steps.extend(members.map(power_cut));
            time += lasting + random.below(GAP_MICROS_MAX);
        }
    }
}
