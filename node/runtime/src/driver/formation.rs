//! How a cluster is formed: each member that is started with `Start::Bootstrap` on an empty storage
//! tells the others that it is ready. Once the member with the lowest id has heard from all of
//! them, it writes the first configuration. Only one member writes it, as two might write different
//! ones. The others ask until they get it as an answer. A node that is not in it is refused.

use super::Driver;
use crate::cluster::member_info::{MemberInfo, epoch_of, first_epoch};
use crate::cluster::members::StorageKind;
use crate::cluster::note::Note;
use crate::cluster::topology;
use crate::config::Start;
use crate::config::stop::Stop;
use crate::storage::open::JOIN_INSTEAD;
use holm_raft_core::{Configuration, Event, Index, Member, MemberId, NodeId};
use std::collections::BTreeMap;

/// How many ticks pass between two `Note::Ready`.
const READY_TICKS: u64 = 5;

/// What a member does until it has a configuration.
#[derive(Debug)]
pub(crate) enum Formation {
    /// It has a configuration, or had one.
    Done,
    /// It waits to be added.
    Waiting,
    /// It forms the cluster with the others. `ready` are those it has heard from; `all_since` is
    /// the tick at which there were all of them.
    Forming { ready: BTreeMap<NodeId, (MemberId, StorageKind)>, all_since: Option<u64> },
}

impl Formation {
    pub(crate) fn new(start: Start, configuration: &Configuration) -> Self {
        match start {
            _ if !configuration.is_empty() => Self::Done,
            Start::Join => Self::Waiting,
            Start::Bootstrap => Self::Forming { ready: BTreeMap::new(), all_since: None },
        }
    }

    pub(crate) const fn name(&self) -> &'static str {
        match self {
            Self::Done | Self::Waiting => "waiting",
            Self::Forming { .. } => "forming",
        }
    }
}

impl Driver {
    /// What this member keeps over a restart.
    fn storage(&self) -> StorageKind {
        self.edges.disk.lasts().into()
    }

    /// On each tick: says that this member is ready, and forms the cluster once all are.
    pub(super) fn form(&mut self) -> Result<(), Stop> {
        let Formation::Forming { ready, all_since } = &self.formation else { return Ok(()) };
        if !self.raft.configuration().is_empty() {
            self.formation = Formation::Done;
            return Ok(());
        }
        let members = &self.config.topology.members;
        let others =
            || members.iter().map(|member| NodeId(member.id)).filter(|id| *id != self.me.node);
        if self.ticks % READY_TICKS == 1 {
            for other in others() {
                self.tell(other, &Note::Ready(self.storage()));
            }
        }
        if !others().all(|other| ready.contains_key(&other)) {
            return Ok(());
        }
        let since = all_since.unwrap_or(self.ticks);
        let own = (self.me, self.storage());
        let known = |node| ready.get(&node).copied().unwrap_or(own);
        let in_memory =
            |member: &&topology::Member| known(NodeId(member.id)).1 == StorageKind::Memory;
        let memory = members.iter().filter(in_memory).count();
        if memory > members.len() / 2 && !self.config.allow_memory_majority {
            if self.ticks < since + 2 * READY_TICKS {
                // The others may not have heard from this member yet. Without it they would never
                // see the same problem, and wait forever.
                if let Formation::Forming { all_since, .. } = &mut self.formation {
                    *all_since = Some(since);
                }
                return Ok(());
            }
            return Err(Stop::Refused(format!(
                "{memory} of {} voters keep nothing over a restart, so all data is lost when most \
                 restart; give one of them a data directory, or set allow_memory_majority",
                members.len()
            )));
        }
        if members.iter().all(|member| member.id >= self.me.node.0) {
            let epoch = first_epoch(members.iter().map(|member| known(NodeId(member.id)).0)).0;
            let configuration = Configuration::new(members.iter().map(|member| {
                let (id, storage) = known(NodeId(member.id));
                let info = MemberInfo { storage, epoch, ..MemberInfo::from(member) };
                Member { id, info: info.encode() }
            }));
            tracing::info!(node = self.config.node, members = members.len(), "forming the cluster");
            self.raft.handle(Event::Form(configuration));
        }
        Ok(())
    }

    /// Publishes the epoch of this member's first configuration before any entry is applied, so
    /// that no reader sees a state without its epoch.
    pub(super) fn learn_epoch(&self) {
        let system = &self.clock_marks.system;
        if system.history().is_none() {
            system.belongs_to(epoch_of(self.raft.configuration()));
        }
    }

    /// Another member has an empty storage, and is to form the cluster.
    pub(super) fn on_ready(&mut self, from: MemberId, storage: StorageKind) {
        if let Formation::Forming { ready, .. } = &mut self.formation {
            ready.insert(from.node, (from, storage));
            return;
        }
        // The configuration must be durable here before others rely on it.
        let status = self.raft.status();
        let configuration = self.raft.configuration();
        if configuration.is_empty() || status.durable < Index(1) {
            return;
        }
        if !configuration.is_voter(from) {
            self.tell(from.node, &Note::FormedWithoutYou);
        } else if self.raft.configuration_at(Index(u64::MAX)).0 == Index(1) {
            self.tell(from.node, &Note::Formed(configuration.clone()));
        }
    }

    pub(super) fn on_formed(&mut self, configuration: Configuration) {
        let forms = matches!(self.formation, Formation::Forming { .. });
        if forms && configuration.is_voter(self.me) {
            self.raft.handle(Event::Form(configuration));
        }
    }

    pub(super) fn on_formed_without_this(&self, from: MemberId) -> Result<(), Stop> {
        if !matches!(self.formation, Formation::Forming { .. }) {
            return Ok(());
        }
        Err(Stop::Refused(format!(
            "cluster {} was formed already, as member {} says, and this storage is not part of it; \
             {JOIN_INSTEAD}, and add this member to the cluster",
            self.config.cluster, from.node
        )))
    }
}
