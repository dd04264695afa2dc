//! Keeps a member with empty storage from forming a cluster beside an existing one.
//!
//! A formation waits only for the members of the topology file, which lacks those that joined
//! later. Those keep dialling this member's address, and their handshakes show that they have a
//! cluster. A member that may have lost its disk therefore listens before it takes part in a
//! formation. `split_detector` reports a cluster that calls too late.
//!
//! The call of an unlisted member is recorded on disk, because it may not recur after a restart.
//! A listed member needs no record, since no cluster forms without its announcement.

use super::formation::{Formation, founder};
use crate::cluster::description::ClusterDescription;
use crate::cluster::members::StorageKind;
use crate::config::Start;
use crate::config::stop::Stop;
use crate::driver::context::Context;
use crate::driver::context::file_writer::FileWriter;
use crate::driver::open::BootstrapPolicy;
use crate::storage::known_cluster;
use crate::storage::open::OpenError;
use holm_raft_core::{Index, NodeId, bug};
use holm_transport::EpochMismatch;
use holm_wal::Disk;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The time for which a member listens. A peer dials at least every 2 s: an attempt fails within
/// 1 s, and the backoff is at most 1 s.
const LISTEN_MS: u64 = 2_500;
/// The time up to which handshakes on slow links prolong the period. Anyone can begin a handshake,
/// so this needs a limit.
const LISTEN_MS_MAX: u64 = 6_000;

/// The period in which a bootstrapping member neither announces itself nor forms a cluster.
#[derive(Default)]
pub(crate) struct ListeningPeriod {
    is_active: bool,
    /// Whether a handshake was in progress at the previous tick. Its result may not be known yet.
    had_handshake: bool,
    /// Whether a peer has a cluster. That peer prevents a formation, and responds to announcements.
    has_formed_peer: bool,
    last_call: Option<Call>,
    policy: BootstrapPolicy,
    /// The unlisted caller that the marker on disk names, once `writer` is idle.
    recorded_caller: Option<NodeId>,
    writer: FileWriter,
}

/// A connection from a member of a cluster, which did not become a link.
#[derive(Clone, Copy)]
struct Call {
    from: NodeId,
    at_ms: u64,
}

impl ListeningPeriod {
    /// Loads the call that an earlier run has recorded. An explicit bootstrap disregards it.
    pub(crate) fn open(
        disk: &dyn Disk,
        start: Start,
        policy: BootstrapPolicy,
    ) -> Result<Self, OpenError> {
        let failure =
            |source| holm_wal::Error::Io { doing: "reading", name: "the storage".into(), source };
        let recorded_caller = known_cluster::load(disk).map_err(failure)?;

        let mut period = Self { policy, recorded_caller, ..Self::default() };
        let is_explicit = policy == BootstrapPolicy::AsConfigured && start == Start::Bootstrap;
        if !is_explicit {
            period.last_call = recorded_caller.map(|from| Call { from, at_ms: 0 });
        }
        Ok(period)
    }

    pub(crate) const fn is_active(&self) -> bool {
        self.is_active
    }

    /// Returns how long a starting member listens before it forms a cluster alone, if it does.
    pub(crate) fn sole_founder_delay(
        &self,
        cx: &Context,
        formation: &Formation,
    ) -> Option<Duration> {
        let [founder] = &cx.config.topology.members[..] else { return None };
        let is_new = formation.is_forming() && cx.raft.configuration().is_empty();
        let listens = is_new && founder.address.is_some() && self.must_listen(cx, formation);
        listens.then_some(Duration::from_millis(LISTEN_MS))
    }

    /// Notes the query of a cluster, unless the sender may have just formed it with this member.
    pub(crate) fn on_description(
        &mut self,
        cx: &Context,
        from: NodeId,
        cluster: &ClusterDescription,
    ) {
        let is_listed = cx.config.topology.member(from.0).is_some();
        if !is_listed || !cluster.members.contains(&cx.config.node) {
            self.last_call = Some(Call { from, at_ms: cx.uptime_ms() });
        }
    }

    /// Ends the `formation` if a cluster has called.
    pub(crate) fn advance(
        &mut self,
        cx: &Context,
        formation: &mut Formation,
        mismatches: &BTreeMap<NodeId, EpochMismatch>,
    ) -> Result<(), Stop> {
        self.is_active = false;
        self.update_marker(cx)?;
        if !formation.is_forming() || !cx.raft.configuration().is_empty() {
            return Ok(());
        }

        let now = cx.uptime_ms();
        for (&from, &mismatch) in mismatches {
            if mismatch == EpochMismatch::FormedPeer {
                self.has_formed_peer = true;
            } else {
                self.last_call = Some(Call { from, at_ms: now });
            }
        }

        bug!(FormationIgnoresStrangers => self.last_call = None);
        let Some(call) = self.last_call else {
            self.is_active =
                self.must_listen(cx, formation) && !self.has_formed_peer && self.expects_call(cx);
            return Ok(());
        };

        // The founder may have included this member in that cluster, so it must not stop.
        if !formation.may_join() && founder(cx) != Some(cx.config.node) {
            self.is_active = !self.has_formed_peer && now < call.at_ms + LISTEN_MS_MAX;
            return Ok(());
        }

        self.end_formation(cx, formation, call.from)
    }

    /// Ends the `formation` because `caller` has a cluster.
    fn end_formation(
        &mut self,
        cx: &Context,
        formation: &mut Formation,
        caller: NodeId,
    ) -> Result<(), Stop> {
        if self.recorded_caller.is_none() && cx.config.topology.member(caller.0).is_none() {
            self.recorded_caller = Some(caller);
            self.writer.request();
        }

        // The member may stop below, so the marker must be durable first.
        if !self.writer.is_idle() {
            self.is_active = true;
            return Ok(());
        }

        if let Some(recorded) = self.recorded_caller {
            tracing::warn!(
                node = cx.config.node,
                "not forming a second cluster, even after a restart: member {recorded} has called \
                 from one with this name; list the current members in the topology file, restart \
                 this member, and readmit it. If that cluster is gone, empty this member's \
                 storage, or start once with --bootstrap (`Start::Bootstrap` without \
                 `form_if_new`)"
            );
        }
        formation.on_formed_without_us(cx, caller)
    }

    /// Saves a new marker, or removes it once the member durably belongs to a cluster.
    fn update_marker(&mut self, cx: &Context) -> Result<(), Stop> {
        if self.recorded_caller.is_some()
            && !cx.raft.configuration().is_empty()
            && cx.raft.status().durable > Index(0)
        {
            self.recorded_caller = None;
            self.writer.request();
        }

        let recorded_caller = self.recorded_caller;
        self.writer.advance(cx, "cluster-exists-ID", || {
            let disk = Arc::clone(&cx.env.disk);
            Box::new(move || match recorded_caller {
                Some(caller) => known_cluster::save(&*disk, caller),
                None => known_cluster::clear(&*disk),
            })
        })
    }

    /// Whether the member may have lost its disk, and so listens before a formation.
    fn must_listen(&self, cx: &Context, formation: &Formation) -> bool {
        let is_sole_founder_on_disk =
            cx.config.topology.members.len() == 1 && cx.storage_kind() == StorageKind::Disk;
        formation.may_join() || (self.policy == BootstrapPolicy::IfNew && is_sole_founder_on_disk)
    }

    /// Returns whether the first call of a running cluster may still be to come.
    fn expects_call(&mut self, cx: &Context) -> bool {
        bug!(FormsWithoutListening => return false);
        let own_entry = cx.config.topology.member(cx.config.node);
        if own_entry.is_none_or(|entry| entry.address.is_none()) {
            return false;
        }

        let has_handshake = cx.transport.has_inbound_handshake();
        let had_handshake = std::mem::replace(&mut self.had_handshake, has_handshake);
        let period_ms = if has_handshake || had_handshake { LISTEN_MS_MAX } else { LISTEN_MS };
        cx.uptime_ms() <= period_ms
    }
}
