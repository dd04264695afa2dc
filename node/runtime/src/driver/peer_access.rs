//! Which members may connect: those of the replicated configuration, by their keys in it. A member
//! that was away for long may not know the newest ones yet, and if it refused them, they could not
//! bring it up to date. So members send each other the newest configuration that they know to be
//! committed. If that is newer than what this log has, its members may connect too; it counts for
//! nothing else. The sender has proved its own key.
//!
//! If no known member is left to do that, an unknown one proves its membership (`introductions`),
//! with endorsements that it obtained earlier (`endorsing`).

mod endorsing;
mod introductions;

use super::Driver;
use crate::cluster::error::Error;
use crate::cluster::member_info::{MemberInfo, epoch_of};
use crate::cluster::note::Note;
use crate::cluster::placement::Placement;
use crate::config::security::Security;
use crate::config::stop::Stop;
use crate::storage::links::peers;
use endorsing::Endorsements;
use holm_raft_core::{Configuration, Index, MemberId, NodeId, bug};
use holm_transport::{KeyRing, Peer, PublicKey};
use introductions::Introductions;
use std::collections::BTreeMap;

/// For how many ticks a removed member may still connect, so that it learns of its removal.
const FORMER_TICKS: u64 = 100;

/// The configurations whose members may connect.
#[derive(Debug, Default)]
pub(crate) struct PeerAccess {
    /// The newest one in this log, committed or not.
    newest: Configuration,
    /// The newest one committed in this log, and its index.
    committed: (Index, Configuration),
    /// The committed one before that, until this tick.
    former: Option<(u64, Configuration)>,
    /// The index of the last configuration in this log with this member.
    member_at: Option<Index>,
    /// A newer one that another member vouches for, and its index.
    vouched: Option<(Index, Configuration)>,
    /// The newest one of this epoch that is known to be committed, by this log or by vouching.
    confirmed: (Index, Configuration),
    endorsements: Endorsements,
    introductions: Introductions,
    /// Whether the topology file was compared with a current configuration since the start.
    is_file_checked: bool,
}

/// What to make of a configuration that another member vouches for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Vouched {
    /// It is newer than what is known.
    Newer,
    Known,
    /// It gives this member another key than this log does.
    Forged(MemberId),
}

impl PeerAccess {
    /// For a transport that was started with this configuration.
    pub(crate) fn of(newest: Configuration) -> Self {
        Self { newest, ..Self::default() }
    }

    /// Takes the newest configuration of this log, and the newest committed one. Returns whether
    /// that changes who may connect.
    fn follow(&mut self, newest: &Configuration, committed: (Index, &Configuration)) -> bool {
        let caught_up = self.vouched.take_if(|(vouched, _)| *vouched <= committed.0).is_some();
        let changed = self.newest != *newest;
        if changed {
            self.newest.clone_from(newest);
        }
        if committed.0 > self.committed.0 {
            self.committed = (committed.0, committed.1.clone());
        }
        changed || caught_up
    }

    /// The members of the committed configuration may connect until this tick, even if they are
    /// removed.
    fn keep_former(&mut self, until: u64) {
        self.former = Some((until, self.committed.1.clone()));
    }

    /// Another member says that this configuration is committed at this index. It replaces one that
    /// is not committed here, whatever the index of that.
    fn vouch(&mut self, index: Index, configuration: Configuration) -> Vouched {
        let newest = self.vouched.as_ref().map_or(self.committed.0, |(index, _)| *index);
        if index <= newest || self.newest == configuration {
            return Vouched::Known;
        }
        // No member can give another one a different key.
        for (member, _) in self.newest.members() {
            let vouched =
                configuration.member(member.id.node).filter(|vouched| vouched.id == member.id);
            if vouched.is_some_and(|vouched| key(&vouched.info) != key(&member.info)) {
                return Vouched::Forged(member.id);
            }
        }
        self.vouched = Some((index, configuration));
        // The configuration names the admitted members, unless they were removed.
        self.introductions.admitted.clear();
        Vouched::Newer
    }

    /// The highest index at which a configuration is known to be committed.
    fn committed_index(&self) -> Index {
        self.vouched.as_ref().map_or(Index(0), |(index, _)| *index).max(self.confirmed.0)
    }

    /// Retires the keys that the newest configuration lacks.
    fn retire(&mut self, mut retired: Vec<PublicKey>) {
        let current = keys(&self.newest);
        retired.retain(|key| !current.contains(key));
        self.endorsements.retire(retired.into_iter());
    }

    /// Whether this is a member's key in one of the configurations. With insecure links there is
    /// none to compare.
    pub(super) fn knows(&self, node: NodeId, shown: Option<PublicKey>) -> bool {
        let known = self.configurations().filter_map(|members| members.member(node));
        known.map(|member| key(&member.info)).any(|known| shown.is_none_or(|_| shown == known))
    }

    /// All configurations whose members may connect. If two name the same member or key, the first
    /// counts.
    fn configurations(&self) -> impl Iterator<Item = &Configuration> {
        let vouched = self.vouched.as_ref().map(|(_, configuration)| configuration);
        let former = self.former.as_ref().map(|(_, configuration)| configuration);
        let committed = [&self.confirmed.1, &self.committed.1];
        let committed = committed.into_iter().filter(|committed| !committed.is_empty());
        vouched.into_iter().chain([&self.newest]).chain(committed).chain(former)
    }
}

fn key(info: &[u8]) -> Option<PublicKey> {
    MemberInfo::decode(info).ok().and_then(|info| info.key)
}

fn keys(configuration: &Configuration) -> Vec<PublicKey> {
    configuration.members().filter_map(|(member, _)| key(&member.info)).collect()
}

impl Driver {
    /// On each tick: tells the transport who may connect, and the others which configuration is
    /// committed if that is new.
    pub(super) fn follow_configuration(&mut self) -> Result<(), Stop> {
        if self.ticks == 1 {
            self.load_endorsements()?;
        }
        let committed = self.raft.configuration_at(self.raft.glance().committed);
        let is_new = committed.0 > self.access.committed.0;
        // Several configurations may be committed between two ticks.
        let before =
            is_new.then(|| [&self.access.committed.1, &self.access.newest].map(keys).concat());
        if is_new && !self.access.committed.1.is_empty() {
            self.access.keep_former(self.ticks + FORMER_TICKS);
        }
        let over = self.access.former.take_if(|(until, _)| *until < self.ticks).is_some();
        let changed = self.access.follow(self.raft.configuration(), committed);
        let is_newly_confirmed = self.confirm();
        if changed || over || is_newly_confirmed {
            self.update_peers();
        }
        self.check_own_removal();
        if let Some(before) = before {
            self.access.retire(before);
            let (index, configuration) = &self.access.committed;
            self.placement.send_replace(Placement::of(*index, configuration));
        }
        if is_newly_confirmed {
            // Some may be connected to no other member that could tell them.
            for peer in self.transport.peers() {
                self.send_members(peer.node);
            }
        }
        self.check_file();
        self.introduce();
        self.maintain_endorsements()
    }

    /// Updates the confirmed configuration. Returns whether it has changed.
    fn confirm(&mut self) -> bool {
        let (last, newest) = self.raft.configuration_at(Index(u64::MAX));
        // A leader appends a configuration only after the previous one is committed. A power cut
        // can lose the commit index, but not this knowledge.
        let previous = self.raft.configuration_at(Index(last.0.saturating_sub(1)));
        let committed = self.raft.configuration_at(self.raft.glance().committed);
        let vouched = self.access.vouched.as_ref().map(|(index, vouched)| (*index, vouched));
        let known = [previous, committed].into_iter().chain(vouched);
        // A recovery appends its configuration whatever is committed, but begins a new epoch.
        let is_of_this_epoch = |other: &Configuration| {
            epoch_of(other) == epoch_of(newest) || newest.is_empty() && other.contains(self.me)
        };
        let newer = known.filter(|(at, it)| *at > self.access.confirmed.0 && is_of_this_epoch(it));
        let Some((index, configuration)) = newer.max_by_key(|(index, _)| *index) else {
            return false;
        };
        let confirmed = (index, configuration.clone());
        let (_, before) = std::mem::replace(&mut self.access.confirmed, confirmed);
        self.update_recipients(&before);
        true
    }

    /// Once this member is up to date, retires the keys that only its topology file lists. So the
    /// file admits only keys that are added to it later.
    fn check_file(&mut self) {
        let access = &mut self.access;
        let is_current = self.raft.leader().is_some()
            && access.committed.1.contains(self.me)
            && access.vouched.is_none()
            && access.introductions.admitted.is_empty();
        if is_current && !std::mem::replace(&mut access.is_file_checked, true) {
            access.retire(self.config.topology.members.iter().filter_map(|it| it.key).collect());
        }
    }

    /// Stops a member whose own log says that it was removed, such as a leader.
    fn check_own_removal(&mut self) {
        let (newest, configuration) = self.raft.configuration_at(Index(u64::MAX));
        if configuration.contains(self.me) {
            self.access.member_at = Some(newest);
        } else if self.access.member_at.is_some_and(|index| index < self.access.committed.0)
            && !self.access.committed.1.contains(self.me)
        {
            let (index, committed) = &self.access.committed;
            let stop = removed(self.me, holder(committed, self.me), *index);
            self.begin_shutdown(stop);
        }
    }

    /// Tells a member the newest configuration that is known to be committed.
    pub(super) fn send_members(&self, peer: NodeId) {
        let (index, configuration) = &self.access.confirmed;
        if !configuration.is_empty() {
            self.tell(peer, &Note::Members(*index, configuration.clone()));
        }
    }

    pub(super) fn on_members(
        &mut self,
        from: MemberId,
        index: Index,
        configuration: Configuration,
    ) -> Result<(), Stop> {
        let node = self.config.node;
        // A link from the time when one end had an empty log may join two epochs.
        if !epoch_of(self.raft.configuration()).meets(epoch_of(&configuration)) {
            return Ok(());
        }
        self.check_removal_by(index, &configuration)?;
        match self.access.vouch(index, configuration) {
            Vouched::Known => {}
            Vouched::Forged(whose) => tracing::warn!(
                node,
                %from,
                %whose,
                "a message with another key for a known member was ignored"
            ),
            Vouched::Newer => {
                tracing::info!(
                    node,
                    %from,
                    index = index.0,
                    "members that this log does not know yet may connect"
                );
                self.update_peers();
            }
        }
        Ok(())
    }

    /// A removed member gets no more entries, so it learns of its removal from the others: by a
    /// configuration without it that is committed after the last one with it.
    fn check_removal_by(&self, index: Index, committed: &Configuration) -> Result<(), Stop> {
        let mut outdated = self.access.member_at.is_some_and(|member_at| member_at < index);
        bug!(OlderRosterBelieved => outdated = self.access.member_at.is_some());
        if outdated && !committed.contains(self.me) {
            return Err(removed(self.me, holder(committed, self.me), index));
        }
        Ok(())
    }

    /// From now on a member must know one of these secrets to connect.
    pub(super) fn change_secrets(&mut self, new: KeyRing) -> Result<(), Error> {
        if matches!(self.config.security, Security::Insecure)
            && self.clock_marks.system.secrets().is_some()
        {
            // Links use none, but session keys do.
            self.clock_marks.system.use_secrets(new);
            return Ok(());
        }
        let Security::Sealed { ring, .. } = &mut self.config.security else {
            return Err(Error::Insecure);
        };
        ring.clone_from(&new);
        self.clock_marks.system.use_secrets(new.clone());
        self.transport.change_ring(new).map_err(|_| Error::Insecure)?;
        self.publish(None);
        Ok(())
    }

    /// Tells the transport who may connect.
    fn update_peers(&self) {
        let epoch = epoch_of(self.raft.configuration());
        self.transport.change_epoch(epoch);
        self.clock_marks.system.belongs_to(epoch);
        if let Err(error) = self.transport.know(self.allowed_peers()) {
            tracing::warn!(node = self.config.node, "the members contradict each other: {error}");
        }
    }

    /// Who may connect. Of two peers with the same id or key, the one from the newer source counts.
    fn allowed_peers(&self) -> Vec<Peer> {
        let mut all: BTreeMap<_, Peer> = BTreeMap::new();
        let mut add = |peer: Peer| {
            let is_taken = |key| all.values().any(|other| other.key == Some(key));
            if !peer.key.is_some_and(is_taken) {
                all.entry(peer.node).or_insert(peer);
            }
        };
        self.access.introductions.admitted.values().for_each(|(_, peer)| add(peer.clone()));
        // Before its log has a configuration with this member, it needs the peers of its file.
        let is_member = self.access.newest.contains(self.me);
        let file = Some(Configuration::default()).filter(|_| !is_member);
        for configuration in self.access.configurations().chain(&file) {
            match peers(&self.config, configuration) {
                Ok(found) => found.into_iter().for_each(&mut add),
                Err(error) => {
                    tracing::warn!(node = self.config.node, "a configuration is unusable: {error}");
                }
            }
        }
        all.into_values().collect()
    }
}

/// The member that now has this one's number, if there is one.
fn holder(committed: &Configuration, me: MemberId) -> Option<MemberId> {
    committed.member(me.node).map(|member| member.id)
}

/// The reason to stop, by the configuration that was committed at this index.
pub(super) fn removed(me: MemberId, holder: Option<MemberId>, index: Index) -> Stop {
    let (node, index) = (me.node, index.0);
    Stop::Removed(match holder {
        Some(other) => format!(
            "this is member {me}, and by the members set at index {index} {other} has its place; \
             this storage is of no use any more: remove it"
        ),
        None => format!(
            "member {node} was removed from the cluster: it is not among the members set at index \
             {index}; to have it back, empty its storage and have it added"
        ),
    })
}

#[cfg(test)]
mod tests;
