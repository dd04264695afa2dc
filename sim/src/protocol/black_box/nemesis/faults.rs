//! The faults with which the nemesis reacts to a moment.

use super::Nemesis;
use super::moments::Moment;
use super::settings::{ALWAYS, LATENCY, TIMEOUT};
use crate::common::units::MILLISECOND;
use holm_sim_core::core_sim::schedule::Action;

/// The longest time for which a fault lasts.
const LASTING_MAX: u64 = 6 * TIMEOUT;
/// The reads that drive a process's counters beyond those that its successor will reach soon.
const READ_BURST: u64 = 16;
/// The most bursts of commands for an excluded leader. Its log should outgrow its successor's.
const STRANDED_BURSTS_MAX: u64 = 4;

/// What the nemesis may do to a member.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Isolate,
    /// Cuts its link to one peer.
    Partition,
    /// Cuts what it sends, to all peers or to all but one.
    Mute,
    Kill,
    PowerCut,
    /// Cuts its power, and restores that at once.
    Reboot,
    /// Cuts the power of all members.
    Blackout,
    Pause,
    Stall,
    /// Repeats the next messages from or to it, with a delay.
    Duplicate,
    /// Delays the next messages from or to it.
    Delay,
    /// Lets another member campaign.
    Rival,
    /// Lets the member itself campaign.
    Campaign,
    Snapshot,
}

/// The faults, each as often as its weight.
pub(super) const FAULTS: [Fault; 18] = {
    use Fault::*;
    [
        Isolate, Isolate, Partition, Mute, Kill, PowerCut, Reboot, Reboot, Blackout, Pause, Stall,
        Duplicate, Duplicate, Delay, Rival, Rival, Campaign, Snapshot,
    ]
};

/// The faults that can keep a member out of a quorum, each as often as its weight.
pub(super) const EXCLUSIONS: [Fault; 10] = {
    use Fault::*;
    [Isolate, Isolate, Isolate, Isolate, Isolate, Mute, Kill, PowerCut, Pause, Delay]
};

impl Nemesis {
    /// Ends all faults, and lets only another bare quorum work.
    ///
    /// Raft is safe because any two quorums share a member. With bare quorums that is often a
    /// single one, so whatever it forgets or misjudges does harm at once.
    pub(super) fn change_quorum(&mut self, moment: Moment, leaders: &[u64]) {
        self.reaction.ends_faults = true;
        let head = moment.head.or_else(|| leaders.last().copied());
        let previous = std::mem::take(&mut self.excluded);
        self.excluded = self.draw_minority(head, &previous);
        self.exclude_minority();

        // A leader without a majority grows a tail that its successor must overwrite.
        if let Some(head) = head.filter(|head| self.excluded.contains(head))
            && self.random.happens(self.habits.stranded_writes)
        {
            for _ in 0..self.random.between(1, STRANDED_BURSTS_MAX) {
                self.write(head);
            }
        }

        // A member of both quorums must remember its promise.
        let mut quorum = self.quorum();
        quorum.retain(|member| !previous.contains(member));
        if self.random.happens(self.habits.reboots) {
            let is_involved = quorum.contains(&moment.member) && !self.random.one_in(4);
            quorum.retain(|member| !is_involved || *member == moment.member);
            for member in quorum {
                self.add_fault(Fault::Reboot, member, 0, 0);
            }
        }

        // A member that was excluded knows least, so its campaign tests the most.
        if head.is_none_or(|head| self.excluded.contains(&head)) {
            let mut candidates = self.quorum();
            if !self.random.one_in(4) && previous.iter().any(|it| candidates.contains(it)) {
                candidates.retain(|member| previous.contains(member));
            }
            let member = self.random.pick(&candidates);
            self.add(2 * MILLISECOND, Action::Campaign { member });
        }
        self.next_campaign = self.now + 2 * self.round_trip;
    }

    /// Restarts and re-elects a leader while duplicates of its messages are in flight, and deposes
    /// it once they have arrived. Its new process may mistake their responses for its own.
    pub(super) fn reelect(&mut self, leader: u64) {
        self.reaction.ends_faults = true;
        self.excluded.clear();

        let lasting = self.round_trip;
        for to in (1..=self.members).filter(|to| *to != leader) {
            self.add(0, Action::Duplicate { from: leader, to, millionths: ALWAYS, lasting });
        }
        for _ in 0..READ_BURST {
            self.read(leader);
        }

        // A member that has heard a leader recently may refuse its vote, so all of them restart.
        for member in 1..=self.members {
            self.add_fault(Fault::PowerCut, member, self.round_trip, self.round_trip);
        }
        self.add(2 * self.round_trip + MILLISECOND, Action::Campaign { member: leader });

        // The others need up to two timeouts to elect a successor, and then a write.
        let delay = 4 * self.round_trip + self.duplicate_delay.min(TIMEOUT);
        self.add_fault(Fault::Isolate, leader, delay, 4 * TIMEOUT);
        self.calm_until = self.now + delay + 4 * TIMEOUT;
    }

    /// Draws the members outside the next quorum: often `head`, and rarely a `previous` one.
    fn draw_minority(&mut self, head: Option<u64>, previous: &[u64]) -> Vec<u64> {
        // An even number of members is sometimes split in half.
        let size = (self.members - self.random.below(2)) / 2;
        let excludes_head = size > 0 && self.random.happens(self.habits.failovers);
        let mut minority = Vec::new();
        if excludes_head {
            minority.extend(head);
        }

        while (minority.len() as u64) < size {
            let member = self.random.between(1, self.members);
            let is_spared =
                (previous.contains(&member) || head == Some(member)) && !self.random.one_in(4);
            if !minority.contains(&member) && !is_spared {
                minority.push(member);
            }
        }
        minority
    }

    fn exclude_minority(&mut self) {
        let fault = self.random.pick(&self.habits.exclusions);
        let stays_together = self.excluded.len() > 1 && self.random.happens(self.habits.splits);
        if !stays_together {
            for member in self.excluded.clone() {
                self.add_fault(fault, member, 0, LASTING_MAX);
            }
            return;
        }

        for a in self.excluded.clone() {
            for b in self.quorum() {
                self.add(0, Action::Partition { a, b, lasting: LASTING_MAX });
            }
        }
    }

    /// Returns the members that the latest change of the quorum has not excluded.
    pub(super) fn quorum(&self) -> Vec<u64> {
        (1..=self.members).filter(|member| !self.excluded.contains(member)).collect()
    }

    /// Adds a fault of a random duration, usually at once.
    pub(super) fn add_random_fault(&mut self, fault: Fault, member: u64) {
        let delay = if self.random.one_in(4) { self.random.below(2 * self.round_trip) } else { 0 };
        let lasting = self.random.logarithmic(TIMEOUT / 4..=LASTING_MAX);
        self.add_fault(fault, member, delay, lasting.next_multiple_of(MILLISECOND));
    }

    fn add_fault(&mut self, fault: Fault, member: u64, delay: u64, lasting: u64) {
        let peer = (member + self.random.below(self.members - 1)) % self.members + 1;

        match fault {
            Fault::Kill | Fault::PowerCut | Fault::Reboot | Fault::Blackout
                if self.omits_restarts =>
            {
                self.add_fault(Fault::Isolate, member, delay, lasting);
            }
            Fault::Isolate | Fault::Partition if self.members == 1 => {}
            Fault::Isolate => self.add(delay, Action::Isolate { member, lasting }),
            Fault::Partition => self.add(delay, Action::Partition { a: member, b: peer, lasting }),
            Fault::Mute => {
                let spared = self.random.pick(&[member, peer]);
                for to in (1..=self.members).filter(|other| ![member, spared].contains(other)) {
                    self.add(delay, Action::Cut { from: member, to, lasting });
                }
            }
            Fault::Kill => self.add(delay, Action::Kill { member, lasting }),
            Fault::PowerCut => self.add(delay, Action::PowerCut { member, lasting }),
            Fault::Reboot => self.add(delay, Action::PowerCut { member, lasting: MILLISECOND }),
            Fault::Blackout => {
                for member in 1..=self.members {
                    let lasting = self.random.pick(&[MILLISECOND, lasting]);
                    self.add(delay, Action::PowerCut { member, lasting });
                }
            }
            Fault::Pause => self.add(delay, Action::Pause { member, lasting }),
            Fault::Stall => self.add(delay, Action::Stall { member, lasting }),
            Fault::Duplicate | Fault::Delay => self.hold_messages(fault, member, delay),
            Fault::Rival => self.add(delay, Action::Campaign { member: peer }),
            Fault::Campaign => self.add(delay, Action::Campaign { member }),
            Fault::Snapshot => self.add(delay, Action::Snapshot { member }),
        }
    }

    /// Makes the next messages from a member, or those to it, arrive much later.
    fn hold_messages(&mut self, fault: Fault, member: u64, delay: u64) {
        let lasting = self.random.pick(&[1, 4]) * self.round_trip;
        let factor = self.random.logarithmic(self.round_trip / LATENCY..=4 * TIMEOUT / LATENCY);
        let is_outbound = self.random.one_in(2);

        for peer in (1..=self.members).filter(|peer| *peer != member) {
            let [from, to] = if is_outbound { [member, peer] } else { [peer, member] };
            if fault == Fault::Duplicate && !self.needs_ordered_links {
                self.add(delay, Action::Duplicate { from, to, millionths: ALWAYS, lasting });
            } else {
                self.add(delay, Action::Slow { from, to, factor, lasting });
            }
        }
    }
}
