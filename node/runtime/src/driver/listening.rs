//! Keeps a member with empty storage from forming a cluster beside an existing one.
//!
//! A formation waits only for the members of the topology file, which lacks those that joined
//! later. Those keep dialling this member's address, and their handshakes show that they have a
//! cluster. A member that may have lost its disk therefore listens before it takes part in a
//! formation. `split_detector` reports a cluster that calls too late.

use super::context::Context;
use super::formation::{Formation, founder};
use crate::cluster::description::ClusterDescription;
use crate::config::stop::Stop;
use holm_raft_core::{NodeId, bug};
use holm_transport::EpochMismatch;
use std::collections::BTreeMap;

/// The time for which a member listens. A peer dials at least every 2 s: an attempt fails within
/// 1 s, and the backoff is at most 1 s.
const LISTEN_MS: u64 = 2_500;
/// The time up to which handshakes on slow links prolong the period. Anyone can begin a handshake,
/// so this needs a limit.
const LISTEN_MS_MAX: u64 = 6_000;

/// The period in which a bootstrapping member neither announces itself nor forms a cluster.
#[derive(Default)]
pub(super) struct ListeningPeriod {
    is_active: bool,
    /// Whether a handshake was in progress at the previous tick. Its result may not be known yet.
    had_handshake: bool,
    /// Whether a peer has a cluster. That peer prevents a formation, and responds to announcements.
    has_formed_peer: bool,
    last_call: Option<Call>,
}

/// A connection from a member of a cluster, which did not become a link.
#[derive(Clone, Copy)]
struct Call {
    from: NodeId,
    at_ms: u64,
}

impl ListeningPeriod {
    pub(super) const fn is_active(&self) -> bool {
        self.is_active
    }

    /// Notes the query of a cluster, unless the sender may have just formed it with this member.
    pub(super) fn on_description(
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

    /// Ends the `formation` if a cluster has called. Called on each tick.
    pub(super) fn advance(
        &mut self,
        cx: &Context,
        formation: &mut Formation,
        mismatches: &BTreeMap<NodeId, EpochMismatch>,
    ) -> Result<(), Stop> {
        self.is_active = false;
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
        let should_listen = match self.last_call {
            None => formation.may_join() && self.expects_call(cx),
            Some(Call { from, .. })
                if formation.may_join() || founder(cx) == Some(cx.config.node) =>
            {
                warn_if_unlisted(cx, from);
                return formation.on_formed_without_us(cx, from);
            }
            // The founder may have included this member in that cluster, so it must not stop.
            Some(Call { at_ms, .. }) => now < at_ms + LISTEN_MS_MAX,
        };
        self.is_active = should_listen && !self.has_formed_peer;
        Ok(())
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

/// Tells the operator that this member can't be readmitted with its topology file.
fn warn_if_unlisted(cx: &Context, caller: NodeId) {
    if cx.config.topology.member(caller.0).is_none() {
        tracing::warn!(
            node = cx.config.node,
            "not forming a second cluster: member {caller} belongs to one with this name, but the \
             topology file lacks it; add the current members to that file, restart this member, \
             and readmit it"
        );
    }
}
