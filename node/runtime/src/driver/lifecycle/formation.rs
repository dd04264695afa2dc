//! Cluster formation (bootstrap), without I/O.
//!
//! Each member that is to form a cluster on empty storage announces to the others that it
//! is ready. Once the member with the lowest id has received all announcements, it writes the first
//! configuration. Only one member writes that configuration, because two members might write
//! different ones. The other members repeat their announcement until they receive the configuration
//! in response. A node that is not part of the configuration is refused. A witness never writes
//! the configuration, because it could make itself a data member.
//!
//! The first configuration is the entry at index 1 of term 1. Its writer responds once that entry
//! is durable, and the others write the same entry. From then on, the replicated configuration
//! takes precedence over the topology file.
//!
//! A member that has a configuration never announces itself. One survivor in the topology therefore
//! keeps wiped members from forming a second cluster, whether it is reachable or not.
//! `listening` covers the survivors that the topology lacks. If there is no survivor, the lack of
//! the mark (`config/mark.rs`) keeps the members from announcing themselves.
//!
//! With a staged backup, a member announces `Staged` instead of `Ready`.
//! Once the fingerprints match, the lowest id with a backup chooses the `Origin`, and the others
//! receive that in response. A witness or a member without a disk has no backup, and gets a
//! snapshot from the first leader.

use crate::cluster::member_info::{MemberInfo, epoch_of, first_epoch, mark_witness};
use crate::cluster::members::StorageKind;
use crate::cluster::topology::{self, Topology};
use crate::config::stop::Stop;
use crate::health::fault_tolerance::Layout;
use crate::messages::control::ControlMessage;
use crate::messages::origin::{Fingerprint, Origin};
use holm_raft_core::{Configuration, Member, MemberId, NodeId, bug, quorum};
use std::collections::BTreeMap;

/// The number of ticks between two `ControlMessage::Ready` announcements.
pub(super) const READY_TICKS: u64 = 5;
/// The number of ticks for which an announcement counts. A member that no longer repeats its
/// announcement may belong to a cluster by now.
const READY_VALID_TICKS: u64 = 20 * READY_TICKS;
/// The number of ticks for which a member keeps announcing itself before it refuses to form.
const REFUSAL_DELAY_TICKS: u64 = 2 * READY_TICKS;
/// The number of ticks for which a member keeps announcing itself before it stops for a mismatch,
/// so that its peers notice the mismatch too.
const MISMATCH_TICKS: u64 = 300;

/// What a member knows before it has a cluster.
pub(super) struct Setup<'a> {
    pub(super) cluster: &'a str,
    pub(super) me: MemberId,
    pub(super) storage: StorageKind,
    pub(super) topology: &'a Topology,
    pub(super) allow_memory_majority: bool,
}

impl Setup<'_> {
    /// Returns the id of the member that writes the first configuration.
    pub(super) fn founder(&self) -> Option<NodeId> {
        let data_members = self.topology.members.iter().filter(|member| !member.is_witness());
        data_members.map(|member| NodeId(member.id)).min()
    }

    /// Whether a member stores the data on a disk, and so must stage the backup.
    fn needs_backup(&self, announcement: &Announcement) -> bool {
        let witness = self.topology.witness().map(|witness| NodeId(witness.id));
        announcement.storage == StorageKind::Disk && witness != Some(announcement.member.node)
    }
}

/// A member's statement that it is ready to form the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Announcement {
    pub(super) member: MemberId,
    pub(super) storage: StorageKind,
    pub(super) backup: Option<Fingerprint>,
}

impl Announcement {
    pub(super) fn message(self) -> ControlMessage {
        self.backup.map_or(ControlMessage::Ready(self.storage), ControlMessage::Staged)
    }

    /// Whether the member has staged the backup with the fingerprint `other`.
    fn has(self, other: Fingerprint) -> bool {
        bug!(BackupsNotCompared => return self.backup.is_some());
        self.backup == Some(other)
    }

    /// Fails unless the member has staged the backup that `peer` has.
    pub(super) fn check_backup(self, peer: NodeId, other: Fingerprint) -> Result<(), Stop> {
        if self.has(other) {
            return Ok(());
        }

        let own = self.backup.map_or_else(|| "none".to_owned(), |own| own.to_string());
        Err(Stop::Refused(format!(
            "the members have staged different data: member {peer} has {other}, and this member \
             has {own}; stage the same file on each (`holm restore --stage`, or the import), and \
             start them again"
        )))
    }
}

/// The first members of a cluster.
pub(super) type Founders = Vec<(MemberId, MemberInfo)>;

/// The announcements that a member has received. Times are in ticks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Formation {
    /// Each peer's last announcement, and the time of its arrival.
    received: BTreeMap<NodeId, (Announcement, u64)>,
    /// The time since which a peer has had a backup that this member lacks.
    mismatch_since: Option<u64>,
    /// The time since which a majority is known to have no disk.
    diskless_since: Option<u64>,
}

impl Formation {
    pub(super) fn record(&mut self, announcement: Announcement, now: u64) {
        self.received.insert(announcement.member.node, (announcement, now));
    }

    /// Returns the peers that may need a backup for a restore, but have announced none. Each comes
    /// with whether it has announced itself at all.
    pub(super) fn awaited_peers(&self, setup: &Setup<'_>) -> Vec<(NodeId, bool)> {
        let awaited = |node| match self.received.get(&node) {
            Some((peer, _)) => {
                (peer.backup.is_none() && setup.needs_backup(peer)).then_some((node, true))
            }
            None => (node != setup.me.node).then_some((node, false)),
        };
        let data_members = setup.topology.members.iter().filter(|member| !member.is_witness());
        data_members.filter_map(|member| awaited(NodeId(member.id))).collect()
    }

    /// Returns the founders if all are ready, and this member is the one to found the cluster.
    pub(super) fn decide(
        &mut self,
        setup: &Setup<'_>,
        own: Announcement,
        now: u64,
    ) -> Result<Option<Founders>, Stop> {
        self.check_backups(setup, own, now)?;
        let Some(ready) = self.all_ready(setup, own, now) else { return Ok(None) };

        // A peer needs this member's announcement to reach the same refusal, so that is delayed.
        if let Err(refusal) = check_disks(setup, &ready) {
            let since = *self.diskless_since.get_or_insert(now);
            return if now < since + REFUSAL_DELAY_TICKS { Ok(None) } else { Err(refusal) };
        }

        let is_founder = if own.backup.is_some() {
            founds_restored(setup, own, &ready)?
        } else {
            self.founds_empty(setup)?
        };

        let founder = |entry: &topology::Member| {
            let Announcement { member, storage, .. } = ready[&entry.id];
            (member, MemberInfo { storage, ..MemberInfo::from(entry) })
        };
        Ok(is_founder.then(|| setup.topology.members.iter().map(founder).collect()))
    }

    fn peers(&self) -> impl Iterator<Item = &Announcement> {
        self.received.values().map(|(announcement, _)| announcement)
    }

    /// Returns the announcement of each member of the topology, if all have a recent one.
    fn all_ready(
        &self,
        setup: &Setup<'_>,
        own: Announcement,
        now: u64,
    ) -> Option<BTreeMap<u64, Announcement>> {
        let recent = |id: u64| {
            if id == own.member.node.0 {
                return Some((id, own));
            }
            let (announcement, received_at) = *self.received.get(&NodeId(id))?;
            (now <= received_at + READY_VALID_TICKS).then_some((id, announcement))
        };
        setup.topology.members.iter().map(|member| recent(member.id)).collect()
    }

    /// Fails if a peer has long had a backup that this member lacks.
    pub(super) fn check_backups(
        &mut self,
        setup: &Setup<'_>,
        own: Announcement,
        now: u64,
    ) -> Result<(), Stop> {
        let mismatch =
            self.peers().find_map(|peer| own.check_backup(peer.member.node, peer.backup?).err());
        let Some(refusal) = mismatch.filter(|_| setup.needs_backup(&own)) else {
            self.mismatch_since = None;
            return Ok(());
        };

        let since = *self.mismatch_since.get_or_insert(now);
        if now < since + MISMATCH_TICKS { Ok(()) } else { Err(refusal) }
    }

    /// Whether this member founds an empty cluster. Any peer's backup rules that out.
    fn founds_empty(&self, setup: &Setup<'_>) -> Result<bool, Stop> {
        let Some(founder) = setup.founder() else {
            return Err(Stop::Refused(
                "a witness can't form a cluster alone; list all members".into(),
            ));
        };

        bug!(EmptyFounderIgnoresBackups => return Ok(founder == setup.me.node));
        Ok(founder == setup.me.node && self.peers().all(|peer| peer.backup.is_none()))
    }
}

/// Whether this member founds a restored cluster, for which all that need its backup must have it.
fn founds_restored(
    setup: &Setup<'_>,
    own: Announcement,
    ready: &BTreeMap<u64, Announcement>,
) -> Result<bool, Stop> {
    let holders: Vec<_> = ready.values().filter(|member| setup.needs_backup(member)).collect();
    let all_match = holders.iter().all(|holder| holder.backup.is_some_and(|other| own.has(other)));
    if holders.first() != Some(&&own) || !all_match {
        return Ok(false);
    }

    // The others can vote only after a leader has sent them its snapshot.
    if holders.len() < quorum::majority(ready.len()) {
        return Err(Stop::Refused(
            "a restore needs a majority of members that store the data on disk; leave those \
             without a disk out of the topology, and add them afterwards"
                .into(),
        ));
    }
    Ok(true)
}

/// Fails if a majority of the voters store their log only in memory, unless that is allowed.
fn check_disks(setup: &Setup<'_>, ready: &BTreeMap<u64, Announcement>) -> Result<(), Stop> {
    let layout = Layout::of_topology(setup.topology, |id| ready[&id].storage);
    if !layout.has_diskless_quorum() || setup.allow_memory_majority {
        return Ok(());
    }

    let (diskless, voters) = layout.diskless_voters();
    let witness = setup.topology.witness().map_or("", |_| " (counting the witness)");
    Err(Stop::Refused(format!(
        "{diskless} of {voters} voters keep nothing over a restart{witness}, so all data is lost \
         if a majority restarts; give one of them a data directory, or set allow_memory_majority"
    )))
}

/// Returns the first configuration of an empty cluster.
pub(super) fn first_configuration(founders: Founders) -> Configuration {
    // The epoch, which identifies the cluster's history, is derived from the random incarnations.
    let epoch = first_epoch(founders.iter().map(|(id, _)| *id)).0;
    let member = |(id, info)| Member { id, info: MemberInfo { epoch, ..info }.encode() };
    mark_witness(Configuration::new(founders.into_iter().map(member)))
}

/// Returns the response to `announcement` of a member whose newest configuration is
/// `configuration`. `first` is the one at index 1, unless a snapshot has replaced that.
/// `origin` is the beginning of its cluster, if that was restored from a staged backup.
pub(super) fn respond(
    announcement: Announcement,
    configuration: &Configuration,
    first: Option<&Configuration>,
    origin: Option<&Origin>,
) -> Option<ControlMessage> {
    // Only the founders may start from the backup, and only until the next disaster recovery.
    let applies = |origin: &&Origin| {
        let founders = &origin.meta.configuration;
        founders.contains(announcement.member) && epoch_of(founders) == epoch_of(configuration)
    };

    match (announcement.backup, origin.filter(applies)) {
        (Some(_), Some(origin)) => Some(ControlMessage::Restored(Box::new(origin.clone()))),
        // A founder votes only once it has a configuration, and a leader may need that vote.
        (None, _) if configuration.is_voter(announcement.member) => {
            first.cloned().map(ControlMessage::Formed)
        }
        _ => Some(ControlMessage::FormedWithoutYou),
    }
}
