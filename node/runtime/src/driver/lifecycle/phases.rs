//! [`Lifecycle`], which decides a member's phase from events. It performs no I/O, so its test can
//! enumerate the interleavings of three members.

#[cfg(test)]
mod tests;

use super::formation::{
    Announcement, Formation, Founders, READY_TICKS, Setup, first_configuration,
};
use super::intent::Intent;
use super::listening::Listener;
use crate::config::stop::Stop;
use crate::messages::origin::{Fingerprint, Origin};
use crate::storage::index_jump::may_start_epoch;
use crate::storage::open::WAIT_HINT;
use holm_raft_core::{Configuration, NodeId};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Phase {
    /// The member may have lost its disk, and waits for a cluster, or for the mark of a new one.
    Unmarked,
    /// The member is to form a cluster, but first waits for the call of an existing one.
    Listening,
    /// The member announces itself, and waits for the others.
    Forming,
    /// The member knows its restored cluster, and saves the first snapshot.
    Installing,
    /// The member waits to be added to an existing cluster.
    Joining,
    /// The member belongs to a cluster whose state may lack its initial version.
    AwaitingVersion,
    Serving,
}

impl Phase {
    /// Whether the member is to form a cluster, and has none yet.
    pub(crate) const fn is_bootstrapping(self) -> bool {
        matches!(self, Self::Listening | Self::Forming | Self::Installing)
    }

    pub(crate) const fn has_cluster(self) -> bool {
        matches!(self, Self::AwaitingVersion | Self::Serving)
    }
}

/// The kinds of input whose handling depends on the phase.
#[derive(Clone, Copy)]
pub(crate) enum InputKind {
    /// An event that may begin a cluster, or end the attempt to form one.
    Formation,
    RaftMessage,
    /// A follower's proposal, on the leader.
    ForwardedProposal,
    /// A proposal or a linearizable read.
    QuorumRequest,
    /// A local read or a watch.
    LocalRead,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Handling {
    Handle,
    /// The input waits, because its sender would not retry it.
    Defer,
    /// The input is dropped or fails, and its sender retries.
    Refuse,
}

/// The time since the member's start.
#[derive(Clone, Copy)]
pub(super) struct Uptime {
    pub(super) ticks: u64,
    pub(super) millis: u64,
}

pub(super) enum Event {
    Tick(Observations),
    /// A member of a cluster has connected, without becoming a link.
    Call(NodeId),
    /// A connected peer has a cluster.
    FormedPeer,
    /// The storage has received the mark of a new cluster.
    Marked,
    Announced(Announcement),
    /// A peer has sent the first configuration.
    Formed(Configuration),
    /// A peer has sent the beginning of the restored cluster.
    Restored(NodeId, Origin),
    /// A peer has a cluster that lacks this member.
    FormedWithoutUs(NodeId),
}

/// The state of the network and the disk at a tick.
#[derive(Clone, Copy, Default)]
pub(super) struct Observations {
    pub(super) has_handshake: bool,
    /// Whether a file that a founder needs after a restart is not durable yet.
    pub(super) is_saving: bool,
    /// Whether a durable marker names a member of an existing cluster.
    pub(super) has_marker: bool,
}

pub(super) enum Action {
    /// Send this to all other members of the topology.
    Announce(Announcement),
    /// Write the first configuration.
    Form(Configuration),
    /// Choose the origin of a cluster with these members, and save its first snapshot.
    Restore(Founders),
    /// Save the first snapshot of the cluster that another member has founded.
    Install(Origin),
    /// Save a marker that the caller has a cluster, unless there is one already.
    RecordCaller(NodeId),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Lifecycle {
    phase: Phase,
    intent: Intent,
    needs_version: bool,
    listener: Listener,
    formation: Formation,
}

impl Lifecycle {
    /// Begins without a cluster. If the storage has one, `on_configured` follows at once.
    pub(super) fn new(intent: Intent, needs_version: bool) -> Self {
        let mut listener = Listener::default();
        if let Intent::Form { known_cluster: Some(caller), .. } = intent {
            listener.on_call(caller, 0);
        }

        let phase = match intent {
            Intent::Join => Phase::Joining,
            Intent::Form { awaits_mark: true, .. } => Phase::Unmarked,
            Intent::Form { listens: true, .. } => Phase::Listening,
            Intent::Form { .. } => Phase::Forming,
        };
        Self { phase, intent, needs_version, listener, formation: Formation::default() }
    }

    pub(crate) const fn phase(&self) -> Phase {
        self.phase
    }

    /// Says what the current phase does with an input.
    pub(crate) const fn handling(&self, input: InputKind) -> Handling {
        use InputKind::{ForwardedProposal, LocalRead, QuorumRequest, RaftMessage};
        use Phase::{AwaitingVersion, Forming, Installing, Joining, Listening, Serving, Unmarked};

        match (self.phase, input) {
            // A member that knows its cluster, or knows of one, must not help to form another.
            (Unmarked | Listening | Forming, InputKind::Formation) => Handling::Handle,
            (Installing | Joining | AwaitingVersion | Serving, InputKind::Formation) => {
                Handling::Refuse
            }

            // The log must stay empty until it continues the staged backup.
            (Listening | Forming | Installing, RaftMessage) if self.backup().is_some() => {
                Handling::Refuse
            }
            (_, RaftMessage) | (Serving, _) => Handling::Handle,

            // The initial version must precede all commands, and all views of the state.
            (Unmarked | Listening | Forming | Installing | Joining, _) if !self.needs_version => {
                Handling::Handle
            }
            (_, QuorumRequest) => Handling::Refuse,
            (_, LocalRead | ForwardedProposal) => Handling::Defer,
        }
    }

    pub(crate) fn handles(&self, input: InputKind) -> bool {
        self.handling(input) == Handling::Handle
    }

    /// Whether the member has no cluster, and would accept being added to one.
    pub(crate) const fn may_join(&self) -> bool {
        !self.phase.has_cluster()
            && matches!(self.intent, Intent::Join | Intent::Form { may_join: true, .. })
    }

    /// Returns the peers for whose backups this member's restore waits, each with whether it has
    /// announced itself.
    pub(super) fn awaited_peers(&self, setup: &Setup<'_>) -> Vec<(NodeId, bool)> {
        let is_waiting = self.backup().is_some() && self.handles(InputKind::Formation);
        if is_waiting { self.formation.awaited_peers(setup) } else { Vec::new() }
    }

    /// Handles an event of the formation. An error stops the member.
    pub(super) fn step(
        &mut self,
        setup: &Setup<'_>,
        now: Uptime,
        event: Event,
    ) -> Result<Option<Action>, Stop> {
        match event {
            _ if !self.handles(InputKind::Formation) => {}
            Event::Tick(observations) if self.phase == Phase::Unmarked => {
                return self.on_unmarked_tick(setup, now, observations);
            }
            Event::Marked => self.phase = Phase::Listening,
            Event::Tick(observations) => return self.on_tick(setup, now, observations),
            Event::Call(from) => {
                // An unlisted caller takes precedence, because it needs a marker.
                let caller = self.unlisted_caller(setup).unwrap_or(from);
                self.listener.on_call(caller, now.millis);
            }
            Event::FormedPeer => self.listener.on_formed_peer(),

            Event::Announced(announcement) => self.formation.record(announcement, now.ticks),
            Event::Formed(configuration) => {
                let applies = self.backup().is_none() && configuration.is_voter(setup.me);
                return Ok(applies.then_some(Action::Form(configuration)));
            }
            Event::Restored(from, origin) => return self.on_restored(setup, from, origin),
            Event::FormedWithoutUs(from) => self.abort_formation(setup, from)?,
        }
        Ok(None)
    }

    /// Records that the state has the cluster's initial version.
    pub(super) fn on_version_reached(&mut self) {
        self.needs_version = false;
        if self.phase == Phase::AwaitingVersion {
            self.phase = Phase::Serving;
        }
    }

    /// Records that the Raft core has a configuration.
    pub(super) fn on_configured(&mut self) {
        self.leave_formation(if self.needs_version {
            Phase::AwaitingVersion
        } else {
            Phase::Serving
        });
    }

    fn leave_formation(&mut self, phase: Phase) {
        self.phase = phase;
        self.listener = Listener::default();
        self.formation = Formation::default();
    }

    /// Listens for an existing cluster, without an announcement. What the member hears now keeps a
    /// later mark from starting a second cluster.
    fn on_unmarked_tick(
        &mut self,
        setup: &Setup<'_>,
        now: Uptime,
        observations: Observations,
    ) -> Result<Option<Action>, Stop> {
        if let Some(action) = self.record_caller(setup, observations) {
            return Ok(Some(action));
        }

        if self.listener.caller().is_some() || self.listener.has_formed_peer() {
            self.leave_formation(Phase::Joining);
            return Ok(None);
        }

        // The peers may be waiting for this member to stage their backup.
        let own = self.announcement(setup);
        self.formation.check_backups(setup, own, now.ticks)?;
        Ok(None)
    }

    /// Decides whether the member may form a cluster now.
    fn on_tick(
        &mut self,
        setup: &Setup<'_>,
        now: Uptime,
        observations: Observations,
    ) -> Result<Option<Action>, Stop> {
        // Any other member must not stop, because the founder may have made it part of the cluster.
        let caller = self.listener.caller();
        if let Some(caller) = caller
            && (self.may_join() || setup.founder() == Some(setup.me.node))
        {
            if let Some(action) = self.record_caller(setup, observations) {
                self.phase = Phase::Listening;
                return Ok(Some(action));
            }
            return self.abort_formation(setup, caller).map(|()| None);
        }

        let listens = caller.is_some() || matches!(self.intent, Intent::Form { listens: true, .. });
        if listens && self.listener.expects_call(now.millis, observations.has_handshake) {
            self.phase = Phase::Listening;
            return Ok(None);
        }

        self.phase = Phase::Forming;
        if observations.is_saving {
            return Ok(None);
        }

        let own = self.announcement(setup);
        Ok(match self.formation.decide(setup, own, now.ticks)? {
            // Ticks count from 1, so the first tick sends an announcement.
            None => (now.ticks % READY_TICKS == 1).then_some(Action::Announce(own)),
            Some(founders) if own.backup.is_none() => {
                Some(Action::Form(first_configuration(founders)))
            }
            Some(founders) => {
                self.leave_formation(Phase::Installing);
                Some(Action::Restore(founders))
            }
        })
    }

    /// Asks for a marker until one is durable, if the caller is unlisted. The call of such a member
    /// may not recur after a restart.
    fn record_caller(&self, setup: &Setup<'_>, observations: Observations) -> Option<Action> {
        let caller = self.unlisted_caller(setup)?;
        (!observations.has_marker).then_some(Action::RecordCaller(caller))
    }

    /// Returns the caller, unless the topology lists it.
    fn unlisted_caller(&self, setup: &Setup<'_>) -> Option<NodeId> {
        self.listener.caller().filter(|caller| setup.topology.member(caller.0).is_none())
    }

    /// Adopts the origin that another member has sent.
    fn on_restored(
        &mut self,
        setup: &Setup<'_>,
        from: NodeId,
        origin: Origin,
    ) -> Result<Option<Action>, Stop> {
        let is_valid =
            origin.meta.configuration.is_voter(setup.me) && may_start_epoch(origin.meta.last);
        if !is_valid || self.backup().is_none() {
            return Ok(None);
        }

        // This member's backup may have been replaced since the founder compared it.
        self.announcement(setup).check_backup(from, origin.fingerprint)?;
        self.leave_formation(Phase::Installing);
        Ok(Some(Action::Install(origin)))
    }

    /// Ends the formation, because `peer` has a cluster without this member.
    fn abort_formation(&mut self, setup: &Setup<'_>, peer: NodeId) -> Result<(), Stop> {
        if self.may_join() {
            self.leave_formation(Phase::Joining);
            return Ok(());
        }

        Err(Stop::Refused(format!(
            "cluster {} was formed already, according to member {peer}, and this storage is not \
             part of it; {WAIT_HINT}, and add this member to the cluster, or readmit it",
            setup.cluster
        )))
    }

    const fn backup(&self) -> Option<Fingerprint> {
        match self.intent {
            Intent::Join => None,
            Intent::Form { backup, .. } => backup,
        }
    }

    const fn announcement(&self, setup: &Setup<'_>) -> Announcement {
        Announcement { member: setup.me, storage: setup.storage, backup: self.backup() }
    }
}
