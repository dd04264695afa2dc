//! Cluster formation (bootstrap).
//!
//! Each member that starts with `Start::Bootstrap` on empty storage announces to the others that it
//! is ready. Once the member with the lowest id has received all announcements, it writes the first
//! configuration. Only one member writes that configuration, because two members might write
//! different ones. The other members repeat their announcement until they receive the configuration
//! in response. A node that is not part of the configuration is refused. A witness never writes
//! the configuration, because it could make itself a data member.
//!
//! A member that has a configuration never announces itself. One survivor in the topology therefore
//! keeps wiped members from forming a second cluster, whether it is reachable or not.
//! `listening` covers the survivors that the topology lacks.

use super::restoration::Restoration;
use crate::cluster::control::ControlMessage;
use crate::cluster::fault_tolerance::Layout;
use crate::cluster::member_info::{MemberInfo, first_epoch, mark_witness};
use crate::cluster::members::{IncarnationNumber, StorageKind};
use crate::config::Start;
use crate::config::stop::Stop;
use crate::driver::context::Context;
use crate::storage::open::JOIN_HINT;
use holm_raft_core::{Configuration, Index, Input, Member, MemberId, NodeId};
use std::collections::BTreeMap;

/// The number of ticks between two `ControlMessage::Ready` announcements.
const READY_TICKS: u64 = 5;
/// The number of ticks for which an announcement counts. A member that no longer repeats its
/// announcement may belong to a cluster by now.
const READY_VALID_TICKS: u64 = 20 * READY_TICKS;
/// The number of ticks for which a member keeps announcing itself before it refuses to form.
const REFUSAL_DELAY_TICKS: u64 = 2 * READY_TICKS;

#[derive(Debug)]
pub(crate) struct Announcement {
    member: MemberId,
    storage: StorageKind,
    /// The tick at which the announcement last arrived.
    received_at: u64,
}

/// The progress of a member towards its first configuration.
#[derive(Debug)]
pub(crate) enum Formation {
    /// The member has a configuration.
    Done,
    /// The member waits to be added to an existing cluster.
    Waiting,
    /// The member is bootstrapping a cluster. `ready` holds the members that have announced
    /// themselves, and `all_ready_since` is the tick at which the last announcement arrived.
    Forming {
        ready: BTreeMap<NodeId, Announcement>,
        all_ready_since: Option<u64>,
        /// Whether the member waits to be added, instead of stopping, if the cluster exists.
        may_join: bool,
    },
}

/// Returns the id of the member that writes the first configuration.
pub(crate) fn founder(cx: &Context) -> Option<u64> {
    let data_members = cx.config.topology.members.iter().filter(|member| !member.is_witness());
    data_members.map(|member| member.id).min()
}

impl Formation {
    /// Returns the initial state for a member whose log has this configuration, possibly empty.
    pub(crate) fn new(start: Start, configuration: &Configuration) -> Self {
        match start {
            _ if !configuration.is_empty() => Self::Done,
            Start::Join => Self::Waiting,
            Start::Bootstrap => {
                Self::Forming { ready: BTreeMap::new(), all_ready_since: None, may_join: false }
            }
        }
    }

    /// Makes a bootstrapping member wait to be added if the cluster turns out to exist.
    pub(crate) const fn allow_joining(&mut self) {
        if let Self::Forming { may_join, .. } = self {
            *may_join = true;
        }
    }

    /// The role that the status reports while the member has no configuration.
    pub(crate) const fn role_name(&self) -> &'static str {
        match self {
            Self::Done | Self::Waiting => "waiting",
            Self::Forming { .. } => "forming",
        }
    }

    /// Whether the member is bootstrapping a new cluster.
    pub(crate) const fn is_forming(&self) -> bool {
        matches!(self, Self::Forming { .. })
    }

    /// Whether the member started with empty storage, and may join an existing cluster.
    pub(crate) const fn may_join(&self) -> bool {
        matches!(self, Self::Waiting | Self::Forming { may_join: true, .. })
    }

    /// Names the tick of the next announcement as a deadline, until the cluster is formed.
    pub(crate) fn name_deadline(&self, cx: &Context) {
        if self.is_forming() {
            cx.schedule.wake_at(cx.ticks().next_multiple_of(READY_TICKS) + 1);
        }
    }

    /// Advances the bootstrap of a new cluster.
    ///
    /// Announces that this member is ready. Once all members of the topology are ready, the member
    /// with the lowest id writes the first configuration. Fails if a majority of the voters store
    /// their log only in memory, unless `allow_memory_majority` is set.
    pub(crate) fn advance(
        &mut self,
        cx: &mut Context,
        restoration: &mut Restoration,
    ) -> Result<(), Stop> {
        let Self::Forming { ready, all_ready_since, .. } = &*self else { return Ok(()) };
        if !cx.raft.configuration().is_empty() {
            *self = Self::Done;
            return Ok(());
        }

        // A member that already knows its cluster must not help to form another one.
        if restoration.is_installing() {
            return Ok(());
        }
        restoration.check_peers(cx)?;

        let members = &cx.config.topology.members;
        let other_nodes =
            || members.iter().map(|member| NodeId(member.id)).filter(|id| *id != cx.me.node);
        // Ticks count from 1, so the first tick sends an announcement.
        if cx.ticks() % READY_TICKS == 1 {
            for other in other_nodes() {
                cx.send_control(other, &restoration.announcement(cx));
            }
        }

        let is_valid = |announcement: &Announcement| {
            cx.ticks() <= announcement.received_at + READY_VALID_TICKS
        };
        if !other_nodes().all(|other| ready.get(&other).is_some_and(is_valid)) {
            return Ok(());
        }
        let ready_since = all_ready_since.unwrap_or(cx.ticks());

        // Only this member is missing from `ready`.
        let own =
            Announcement { member: cx.me, storage: cx.storage_kind(), received_at: cx.ticks() };
        let announcement_of = |node: u64| ready.get(&NodeId(node)).unwrap_or(&own);

        let layout = Layout::of_topology(&cx.config.topology, |node| announcement_of(node).storage);
        if layout.has_diskless_quorum() && !cx.config.allow_memory_majority {
            if cx.ticks() < ready_since + REFUSAL_DELAY_TICKS {
                // Before refusing to form a cluster with an in-memory majority, keep announcing
                // this member for a few more ticks. A peer needs all announcements to reach the
                // same refusal, and would otherwise wait forever.
                if let Self::Forming { all_ready_since, .. } = self {
                    *all_ready_since = Some(ready_since);
                }
                return Ok(());
            }

            let (diskless, voters) = layout.diskless_voters();
            let witness = cx.config.topology.witness().map_or("", |_| " (counting the witness)");
            return Err(Stop::Refused(format!(
                "{diskless} of {voters} voters keep nothing over a restart{witness}, so all data \
                 is lost if a majority restarts; give one of them a data directory, or set \
                 allow_memory_majority"
            )));
        }

        if restoration.is_requested() {
            let founders = members.iter().map(|member| {
                let Announcement { member: id, storage, .. } = *announcement_of(member.id);
                (id, MemberInfo { storage, ..MemberInfo::from(member) })
            });
            return restoration.on_all_ready(cx, founders.collect());
        }
        Self::form_if_founder(cx, announcement_of)
    }

    /// Writes the first configuration if this member is the founder: the member with the lowest id
    /// that is not a witness. Two founders might write different configurations, and a witness is
    /// not trusted to write one. `announcement_of` returns each member's announcement by its id.
    fn form_if_founder<'a>(
        cx: &mut Context,
        announcement_of: impl Fn(u64) -> &'a Announcement,
    ) -> Result<(), Stop> {
        let members = &cx.config.topology.members;
        let Some(founder) = founder(cx) else {
            return Err(Stop::Refused(
                "a witness can't form a cluster alone; list all members".into(),
            ));
        };
        if founder != cx.me.node.0 {
            return Ok(());
        }

        // The epoch, a number that identifies the cluster's history, is derived from the members'
        // random incarnations.
        let epoch = first_epoch(members.iter().map(|member| announcement_of(member.id).member)).0;
        let configuration = Configuration::new(members.iter().map(|member| {
            let Announcement { member: id, storage, .. } = *announcement_of(member.id);
            let info = MemberInfo { storage, epoch, ..MemberInfo::from(member) };
            Member { id, info: info.encode() }
        }));

        tracing::info!(node = cx.config.node, members = members.len(), "forming the cluster");
        cx.raft.step(Input::Form(mark_witness(configuration)));
        Ok(())
    }

    /// Handles the announcement of a member that has empty storage and wants to bootstrap the
    /// cluster. While this member is bootstrapping too, it records the announcement. Once the
    /// cluster exists, a sender that is not a voter is refused, and a voter receives the first
    /// configuration (log index 1) if that is still the newest one.
    pub(crate) fn on_member_ready(&mut self, cx: &Context, from: MemberId, storage: StorageKind) {
        if let Self::Forming { ready, .. } = self {
            ready
                .insert(from.node, Announcement { member: from, storage, received_at: cx.ticks() });
            return;
        }

        // The configuration must be durable on this member before other members rely on it.
        let status = cx.raft.status();
        let configuration = cx.raft.configuration();
        if configuration.is_empty() || status.durable < Index(1) {
            return;
        }

        let (configuration_index, _) = cx.newest_configuration();
        if !configuration.is_voter(from) {
            cx.send_control(from.node, &ControlMessage::FormedWithoutYou);
        } else if configuration_index == Index(1) {
            cx.send_control(from.node, &ControlMessage::Formed(configuration.clone()));
        }
    }

    /// Adopts the first configuration that another member sent, if this member is still
    /// bootstrapping and is a voter in it.
    pub(crate) fn on_formed(&self, cx: &mut Context, configuration: Configuration) {
        if self.is_forming() && configuration.is_voter(cx.me) {
            cx.raft.step(Input::Form(configuration));
        }
    }

    /// Handles the report that the cluster was formed without this member. A member that is still
    /// bootstrapping stops, unless it may join.
    pub(crate) fn on_formed_without_us(&mut self, cx: &Context, from: NodeId) -> Result<(), Stop> {
        if !self.is_forming() {
            return Ok(());
        }

        if self.may_join() {
            let node = cx.config.node;
            let incarnation = IncarnationNumber(cx.me.incarnation.0);
            tracing::info!(node, %incarnation, "the cluster exists; waiting to be added to it");
            *self = Self::Waiting;
            return Ok(());
        }

        Err(Stop::Refused(format!(
            "cluster {} was formed already, according to member {}, and this storage is not \
             part of it; {JOIN_HINT}, and add this member to the cluster",
            cx.config.cluster, from
        )))
    }
}
