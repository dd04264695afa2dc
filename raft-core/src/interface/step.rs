//! [`Raft::step`]: passes each [`Input`] to the part of the core that handles it.

use crate::interface::input::Input;
use crate::probe::{self, Probe};
use crate::protocol::raft::Raft;

impl Raft {
    /// Handles one input. The next call of [`poll`](Self::poll) returns the resulting work.
    ///
    /// No message can cause a panic: invalid messages are dropped and counted.
    ///
    /// # Panics
    /// Panics if an internal invariant is violated, or if the driver violates the contract of
    /// [`Input`].
    pub fn step(&mut self, input: Input) {
        self.step_observed(input, &mut |event| probe::emit(|| event));
    }

    /// Handles one input, and shows the intermediate states to a simulator's checkers.
    pub(crate) fn step_observed(&mut self, input: Input, observe: &mut impl FnMut(Probe<'_>)) {
        observe(Probe::Handling(self, &input));
        if may_cause_appends(&input) {
            self.mark_dirty();
        }

        // A quiet member may now need the usual heartbeats.
        match input {
            Input::Propose { .. } | Input::Read { .. } | Input::ReadByLease { .. } => {
                self.wake_for_request();
            }
            Input::Connected(peer) | Input::Disconnected(peer) => self.wake_for_connection(peer),
            _ => {}
        }

        // News from a peer may release the election messages that were waiting for it.
        let advances_exchange = affects_exchange(&input);
        self.dispatch_input(input, observe);
        if advances_exchange {
            self.advance_exchange(observe);
        }

        self.finish_repair_if_complete();
        observe(Probe::Stepped(self));
        if cfg!(any(debug_assertions, feature = "fuzzing")) {
            self.check();
        }
    }

    fn dispatch_input(&mut self, input: Input, observe: &mut impl FnMut(Probe<'_>)) {
        match input {
            // Time.
            Input::Tick { now } => self.tick(now, observe),
            Input::Clock { now } => self.update_clock(now),

            // The network.
            Input::Message(message) => observe(Probe::Screened(self.on_message(message))),
            Input::Control { from, data } => self.on_control(from, &data),
            Input::Connected(peer) => self.on_connected(peer),
            Input::Disconnected(peer) => self.on_disconnected(peer),
            Input::Links(links) => self.on_links(links),
            Input::Announcement { from, announcement } => self.on_announcement(from, announcement),
            Input::MatchIndex { member, matched } => self.on_match_index(member, matched),
            Input::SnapshotHeldBack { to } => self.on_snapshot_held_back(to),
            Input::Unsent { number } => self.core.on_unsent(number),

            // Storage.
            Input::Persisted(number) => self.on_persisted(number),
            Input::MetadataSaved => self.core.on_promise_recorded(),
            Input::Full(persist) => self.core.writes.on_disk_full(persist),
            Input::Deferred(persist) => self.core.writes.defer(persist),
            Input::Writable => self.on_writable(),
            Input::Stored { snapshot, stored } => self.on_stored(snapshot, stored),
            Input::Compact(start) => self.compact(start),
            Input::Committed(last) => self.restore_commit(last),

            // Clients.
            Input::Propose { number, data } => self.propose(number, data),
            Input::Read { number } => self.read(number),
            Input::ReadByLease { number, now } => self.read_by_lease(number, now),
            Input::Forget { number } => self.core.forget(number),

            // Operators.
            Input::Form(configuration) => self.core.form(configuration),
            Input::Change { number, expected, steps, leave } => {
                let result = self.change(expected, |current| current.change(&steps, leave));
                self.core.out.changes.push((number, result));
            }
            Input::AddWitness { number, expected, member } => {
                let result = self.change(expected, |current| current.add_witness(member));
                self.core.out.changes.push((number, result));
            }
            Input::LeaveJoint { number } => {
                let result = self.leave_joint();
                self.core.out.changes.push((number, result));
            }
            Input::Transfer { to } => self.transfer(to),
            Input::Campaign => self.campaign_early(),
            Input::SuspendPriorities { leader } => self.on_leader_chosen(leader),

            // Settings.
            Input::PostponePromotions(nodes) => self.core.postponed_promotions = nodes,
            Input::ForwardProposals(switch) => self.core.forwarding = switch,
            Input::AdaptToLinks(switch) => self.core.timeouts.set_adaptation(switch),
            Input::SetIdleHeartbeat { ticks } => self.core.quiet.set_idle_ticks(ticks),
            Input::SetPriority(priority) => self.core.preference.set_priority(priority),
            Input::SetElectionTimeout { ticks } => self.core.timeout_ticks = ticks.max(1),
            Input::SetElectionSpread(ticks) => self.core.set_election_spread(ticks),
        }
    }
}

/// Whether a leader should look for something new to send after this input. Settings and the inputs
/// of an idle member are exempt, and their handlers request that only when necessary.
const fn may_cause_appends(input: &Input) -> bool {
    !affects_exchange(input)
        && !matches!(
            input,
            Input::Tick { .. }
                | Input::Clock { .. }
                | Input::Message(_)
                | Input::Links(_)
                | Input::Announcement { .. }
                | Input::MatchIndex { .. }
                | Input::SnapshotHeldBack { .. }
                | Input::ForwardProposals(_)
                | Input::PostponePromotions(_)
                | Input::SetElectionTimeout { .. }
                | Input::SuspendPriorities { .. }
        )
}

const fn affects_exchange(input: &Input) -> bool {
    matches!(input, Input::Control { .. } | Input::Connected(_) | Input::Disconnected(_))
}
