//! What this member knows of all members: how it reaches them, and how far their logs are. The
//! leader knows the latter and tells the others now and then, so that a client that reaches only
//! one member sees the whole cluster.

use super::Driver;
use crate::cluster::member_info::MemberInfo;
use crate::cluster::members::{IncarnationNumber, Member, Members};
use crate::cluster::note::{Note, Overview};
use crate::cluster::status::{LinksStatus, MemberStatus};
use crate::cluster::topology;
use crate::config::security::Security;
use crate::config::stop::Stop;
use crate::config::time::millis;
use holm_raft_core as raft;
use holm_raft_core::{Index, MemberId, NodeId, Standing};
use holm_transport::{PeerStatus, Reached};
use std::collections::BTreeMap;
use std::time::Duration;

/// How many ticks pass between two overviews.
const OVERVIEW_TICKS: u64 = 10;

/// What is known of the other members at one moment.
struct PeerView {
    peers: Vec<PeerStatus>,
    overview: Option<Overview>,
}

impl PeerView {
    fn peer(&self, node: NodeId) -> Option<&PeerStatus> {
        self.peers.iter().find(|peer| peer.node == node)
    }

    /// The highest index known to be durable on a member, and how far that is behind the leader.
    fn progress(&self, node: NodeId) -> (Option<u64>, Option<u64>) {
        let known = self.overview.as_ref();
        let known = known.and_then(|overview| Some((overview.last, *overview.matched.get(&node)?)));
        known.map(|(last, matched)| (matched, last.saturating_sub(matched))).unzip()
    }
}

impl Driver {
    fn view(&self, core: &raft::Status) -> PeerView {
        PeerView { peers: self.transport.peers(), overview: self.overview(core) }
    }

    /// The members as `Node::members` shows them.
    pub(super) fn members(&self) -> Members {
        let core = self.raft.status();
        let (index, current) = self.raft.configuration_at(Index(u64::MAX));
        let view = self.view(&core);
        let member = |(member, standing): &(raft::Member, Standing)| {
            let MemberId { node, incarnation } = member.id;
            let info = MemberInfo::decode(&member.info).unwrap_or_default();
            let (matched, trails) = view.progress(node);
            let (reached, reached_for_ms) = match view.peer(node) {
                _ if member.id == self.me => {
                    ("self".into(), millis(self.config.tick).saturating_mul(self.ticks))
                }
                // Its disk was wiped or replaced.
                Some(peer) if peer.member.is_some_and(|found| found != member.id) => {
                    ("in another incarnation".into(), millis(peer.held))
                }
                Some(peer) => (reached(peer), millis(peer.held)),
                None => ("not connected".into(), 0),
            };
            Member {
                node: node.0,
                incarnation: IncarnationNumber(incarnation.0),
                standing: (*standing).into(),
                island: info.island,
                address: info.address,
                relay: info.relay,
                weight: info.weight,
                storage: info.storage,
                key: info.key,
                matched,
                trails,
                reached,
                reached_for_ms,
            }
        };
        Members {
            index: index.0,
            leader: core.leader.map(|leader| leader.node.0),
            members: current.members().map(member).collect(),
        }
    }

    /// The members as the status shows them: those of the replicated configuration or, until there
    /// is one, of the topology.
    pub(super) fn member_statuses(&self, core: &raft::Status) -> Vec<MemberStatus> {
        let view = self.view(core);
        for peer in &view.peers {
            if let Some(took) = peer.round_trip {
                self.measures.round_trip(peer.node.0, took);
            }
        }
        let configuration = self.raft.configuration();
        if configuration.is_empty() {
            let status = |member: &topology::Member| {
                self.member_status(NodeId(member.id), member.into(), &view)
            };
            return self.config.topology.members.iter().map(status).collect();
        }
        let status = |(member, _): &(raft::Member, Standing)| {
            let info = MemberInfo::decode(&member.info).unwrap_or_default();
            let status = self.member_status(member.id.node, info, &view);
            let rolled_back = self.rollbacks.of(member.id).cloned();
            MemberStatus { last_error: rolled_back.or(status.last_error), ..status }
        };
        configuration.members().map(status).collect()
    }

    fn member_status(&self, node: NodeId, info: MemberInfo, view: &PeerView) -> MemberStatus {
        let (matched, trails) = view.progress(node);
        let status = MemberStatus {
            node: node.0,
            island: info.island,
            address: info.address,
            owns_ppm: self.placement.borrow().share_ppm(node.0),
            matched,
            trails,
            reached: if node == self.me.node { "self" } else { "not connected" }.into(),
            ..MemberStatus::default()
        };
        let Some(peer) = view.peer(node) else { return status };
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let lost = peer.lost.iter().map(|(reason, count)| (reason.name().to_owned(), *count));
        MemberStatus {
            reached: reached(peer),
            round_trip_us: peer.round_trip.map(micros),
            sent_bytes: peer.sent.bytes,
            received_bytes: peer.received.bytes,
            lost: lost.collect(),
            last_error: peer.last_error.clone(),
            ..status
        }
    }

    /// Who has links to whom.
    pub(super) fn links(&self) -> Vec<LinksStatus> {
        let rows = self.transport.matrix().into_iter();
        let row = |row: holm_transport::Neighbours| LinksStatus {
            node: row.node.0,
            links: row.links.into_iter().map(|node| node.0).collect(),
        };
        rows.map(row).collect()
    }

    /// The ids of the secrets, in their order.
    pub(super) fn secrets(&self) -> Vec<String> {
        match &self.config.security {
            Security::Insecure => Vec::new(),
            Security::Sealed { ring, .. } => ring.ids().map(|id| id.to_string()).collect(),
        }
    }

    /// Connections refused, by reason.
    pub(super) fn refused(&self) -> BTreeMap<String, u64> {
        let refused = self.transport.refused().into_iter();
        let refused = refused.map(|(why, count)| (why.name(), count));
        let twins = self.transport.twins().into_values().sum();
        let others = [("older_copy", self.rollbacks.total()), ("runs_twice", twins)];
        let others = others.into_iter().filter(|(_, count)| *count > 0);
        refused.chain(others).map(|(why, count)| (why.to_owned(), count)).collect()
    }

    /// On each tick: a leader now and then tells the others how far all logs are.
    pub(super) fn tell_overview(&mut self) -> Result<(), Stop> {
        if !self.ticks.is_multiple_of(OVERVIEW_TICKS) || self.raft.glance().role != "leader" {
            return Ok(());
        }
        let core = self.raft.status();
        let overview = overview_of_leader(&core);
        self.learn_of(self.me.node, &overview)?;
        for node in core.followers.keys() {
            self.tell(*node, &Note::Overview(self.overview_for(*node, overview.clone())));
        }
        Ok(())
    }

    pub(super) fn on_overview(&mut self, from: MemberId, overview: Overview) -> Result<(), Stop> {
        self.learn_of(from.node, &overview)?;
        self.overview = (from.node, overview);
        Ok(())
    }

    /// How far all logs are: as this leader knows, or as the present leader said last.
    pub(super) fn overview(&self, core: &raft::Status) -> Option<Overview> {
        if core.role == "leader" {
            return Some(overview_of_leader(core));
        }
        let (from, overview) = &self.overview;
        let is_current =
            core.leader.is_some_and(|leader| leader.node == *from) && core.term.0 == overview.term;
        is_current.then(|| overview.clone())
    }
}

fn overview_of_leader(core: &raft::Status) -> Overview {
    let followers = core.followers.iter().map(|(node, known)| (*node, known.matched.0));
    let own = (core.me.node, core.durable.0);
    let matched = followers.chain([own]).collect();
    Overview { term: core.term.0, last: core.last.index.0, matched }
}

/// How a peer is reached, in words.
fn reached(peer: &PeerStatus) -> String {
    match peer.reached {
        Reached::Direct => "direct".into(),
        Reached::Inbound => "inbound".into(),
        Reached::Via(next) => format!("via {next}"),
        Reached::Not => "not connected".into(),
    }
}
