//! Recovery after a majority of the voters is lost for good: [`Recovery`] makes one stopped member
//! the only voter. All entries in its log are kept, committed or not. Entries that only the lost
//! members had are lost, even if they were acknowledged. A recovery also accepts the loss of
//! entries to corruption.
//!
//! This replaces the log by a snapshot, at a far higher index (`index_jump.rs`) and in a term in
//! which nobody else can have led, and writes a file beside the log that says what was done. The
//! snapshot's configuration has a new epoch, which each handshake checks, and random incarnations
//! for the other members. So an old member that comes back is refused: it has to come back with an
//! empty storage and be readmitted ([`Readmit`](crate::members::Change)).

mod survivor;

use crate::cluster::member_info::{MemberInfo, epoch_of, next_epoch};
use crate::config::edges::Edges;
use crate::config::time::after;
use crate::config::{Config, VerifyLog};
use crate::state::replica::epoch_start::EpochStart;
use crate::storage::index_jump::next_index;
use crate::storage::links::{addresses_of_file, peers, transport_config};
use crate::storage::open::OpenError;
use crate::storage::open::corruption::describe_loss;
use crate::storage::{append, save_epoch_start};
use holm_raft_core::quorum::{Tally, tally};
use holm_raft_core::{
    Configuration, EntryId, HardState, Incarnation, Index, LogStart, Member, MemberId,
    SnapshotMeta, Standing,
};
use holm_transport::{Epoch, Inbound, Transport};
use holm_wal::{Batch, Disk};
use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::time::Duration;
use survivor::{Files, Survivor};
use tokio::time::sleep_until;

/// A recovery that was checked, but has not changed anything yet.
pub struct Recovery {
    edges: Edges,
    files: Files,
    /// The last entry that was durable, if corruption has removed it.
    lost: Option<EntryId>,
    hard_state: HardState,
    /// The end of the old log, and the state there.
    end: LogStart,
    state: EpochStart,
    /// The new configuration.
    configuration: Configuration,
    me: MemberId,
    prospect: Prospect,
}

/// What a recovery will do, and what may be lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prospect {
    /// The cluster's name.
    pub cluster: String,
    /// The member that will be the only voter.
    pub member: u64,
    /// The index of the last entry in its log. Later entries are lost.
    pub last: Index,
    /// The term of that entry.
    pub term: u64,
    /// The voters until now, ascending.
    pub voters: Vec<u64>,
    /// The voters that answered, besides this member.
    pub reached: Vec<u64>,
    /// The members that stay as learners, and have to come back with an empty storage.
    pub waits_for: Vec<u64>,
    /// The members that are removed.
    pub drops: Vec<u64>,
}

/// Why a cluster was not recovered. Unless the error says otherwise, nothing was changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecoverError {
    /// The storage can't be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The storage holds no cluster.
    #[error("the storage of member {node} holds no cluster; use that of a member that is left")]
    Empty {
        /// The member's number.
        node: u64,
    },
    /// There is no such member.
    #[error("member {node} does not exist; there are {known}")]
    NoSuchMember {
        /// The number.
        node: u64,
        /// The members that exist.
        known: Ids,
    },
    /// The member with this storage has to stay.
    #[error(
        "member {node}, on whose storage this runs, is not among the members to go on; name it"
    )]
    WithoutItself {
        /// The member's number.
        node: u64,
    },
    /// A majority is still there.
    #[error(
        "of the voters {voters} a majority is there: {there}; start this member, and nothing is \
         lost"
    )]
    Quorum {
        /// All voters.
        voters: Ids,
        /// The reachable voters, including this member.
        there: Ids,
    },
    /// Writing to the storage failed. Run the recovery again.
    #[error("writing failed ({0}); run the recovery again")]
    Write(holm_wal::Error),
    /// Revisions and fencing tokens would reach 2⁵³.
    #[error("the log index is too close to 2^53; copy the data into a new cluster")]
    IndexesExhausted,
}

/// Numbers of members. They are displayed as `1, 2, 3`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ids(pub Vec<u64>);

impl fmt::Display for Ids {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("none");
        }
        let ids: Vec<_> = self.0.iter().map(ToString::to_string).collect();
        f.write_str(&ids.join(", "))
    }
}

impl fmt::Display for Prospect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, member, last, term, .. } = self;
        writeln!(
            f,
            "cluster {cluster}: member {member} goes on as its only voter, from entry {last} of \
             term {term}."
        )?;
        writeln!(
            f,
            "LOST is whatever the others acknowledged after that entry, and this member never \
             heard of. Look at each member that is left first: go on from the one with the \
             highest term, and among those the highest entry."
        )?;
        let (voters, reached) = (Ids(self.voters.clone()), Ids(self.reached.clone()));
        writeln!(f, "Voters until now: {voters}. Others that answer: {reached}.")?;
        let (waits, drops) = (Ids(self.waits_for.clone()), Ids(self.drops.clone()));
        writeln!(f, "To come back wiped, as learners: {waits}. No members any more: {drops}.")
    }
}

impl Recovery {
    /// Plans to continue from the storage of a stopped member. `members` are the members to keep,
    /// of which only this one will vote. Looks for a majority for up to `patience` first.
    ///
    /// This changes nothing.
    ///
    /// # Errors
    /// See [`RecoverError`].
    pub async fn plan(
        mut config: Config,
        edges: Edges,
        members: &[u64],
        patience: Duration,
    ) -> Result<Self, RecoverError> {
        let node = config.node;
        // Every entry is read anyway, and corruption must show before that.
        config.verify_log = VerifyLog::All;
        let survivor = Survivor::read(&config, &edges)?.ok_or(RecoverError::Empty { node })?;
        let Survivor { me, configuration, term, end, state, lost, files } = survivor;
        let known = || configuration.members().map(|(member, _)| member.id.node.0);
        if let Some(stranger) = members.iter().find(|id| !known().any(|known| known == **id)) {
            let known = Ids(known().collect());
            return Err(RecoverError::NoSuchMember { node: *stranger, known });
        }
        if !members.contains(&node) {
            return Err(RecoverError::WithoutItself { node });
        }
        // A member that has lost entries may be unable to elect a leader.
        let own = lost.is_none().then_some(me);
        let mut there = BTreeSet::from_iter(own);
        let quorum = |there: &BTreeSet<MemberId>| is_quorum(&configuration, there);
        if !quorum(&there) {
            let found = reachable(&mut config, &edges, me, &configuration, patience, |found| {
                quorum(&found.iter().copied().chain(own).collect())
            });
            there.extend(found.await?);
        }
        let voters: Vec<u64> = configuration.voters().map(|member| member.id.node.0).collect();
        let is_voter = |id: &&MemberId| configuration.is_voter(**id);
        let there_vote: Vec<u64> = there.iter().filter(is_voter).map(|id| id.node.0).collect();
        if quorum(&there) {
            return Err(RecoverError::Quorum { voters: Ids(voters), there: Ids(there_vote) });
        }
        let last = end.id;
        let term = term.max(last.term).next();
        let epoch = next_epoch(epoch_of(&configuration), edges.entropy.draw());
        let next =
            recovered_configuration(&configuration, (me, epoch), members, || edges.entropy.draw());
        let others = || known().filter(|id| *id != node);
        let prospect = Prospect {
            cluster: config.cluster.clone(),
            member: node,
            last: last.index,
            term: last.term.0,
            voters,
            reached: there_vote.into_iter().filter(|id| *id != node).collect(),
            waits_for: others().filter(|id| members.contains(id)).collect(),
            drops: others().filter(|id| !members.contains(id)).collect(),
        };
        let hard_state = HardState { term, vote: Some(me) };
        Ok(Self { edges, files, lost, hard_state, end, state, configuration: next, me, prospect })
    }

    /// What the recovery will do, and what may be lost.
    #[must_use]
    pub const fn prospect(&self) -> &Prospect {
        &self.prospect
    }

    /// Says which entries the member has lost to corruption, if any. Recovery accepts the loss.
    #[must_use]
    pub fn corruption(&self) -> Option<String> {
        let loss = describe_loss(self.end.id, self.lost?);
        Some(format!(
            "The log is corrupt. {loss}. If another member has them, even one that they added to \
             the cluster, start or replace this member instead of recovering from it.\n"
        ))
    }

    /// Carries out the recovery. On return everything is durable and the member can be started.
    /// Returns the name of the file that says what was done.
    ///
    /// Log indexes, fencing tokens and revisions jump, as after a [`restore`](crate::restore).
    ///
    /// If the future is dropped, the storage's data is either unchanged or recovered.
    ///
    /// # Errors
    /// [`RecoverError::Write`], [`RecoverError::IndexesExhausted`].
    pub async fn carry_out(self) -> Result<String, RecoverError> {
        let index = next_index(self.end.id.index, self.edges.clock.wall_time());
        let id = EntryId::new(self.hard_state.term, index.ok_or(RecoverError::IndexesExhausted)?);
        let name = format!("recovery-{:016x}-{:016x}.txt", id.index.0, id.term.0);
        let said = format!("{}Written: snapshot {id}, by member {}.\n", self.prospect, self.me);
        let said = self.corruption().unwrap_or_default() + &said;
        let disk = &*self.edges.disk;
        note(disk, &name, said.as_bytes()).map_err(|source| {
            RecoverError::Write(holm_wal::Error::Io {
                doing: "writing",
                name: name.clone(),
                source,
            })
        })?;
        self.replace_log(id).await.map(|()| name).map_err(RecoverError::Write)
    }

    /// The snapshot is the commit point: after a crash, a start prefers it to the older log.
    async fn replace_log(self, last: EntryId) -> Result<(), holm_wal::Error> {
        let Self { edges, files, hard_state, end, state, configuration, .. } = self;
        let disk = &edges.disk;
        let (mut wal, snapshots) = files.open(disk)?;
        append(disk, &mut wal, &Batch { hard_state: Some(hard_state), ..Batch::default() }).await?;
        let meta =
            SnapshotMeta { last, time: end.time, configuration, configuration_index: last.index };
        let compact = Some(meta.log_start());
        save_epoch_start(disk, &snapshots, meta, state).await?;
        append(disk, &mut wal, &Batch { compact, ..Batch::default() }).await?;
        // If the new snapshot becomes corrupt, an older one would bring back the old epoch.
        snapshots.remove_older()
    }
}

/// Writes the recovery report, replacing that of an earlier attempt.
fn note(disk: &dyn Disk, name: &str, said: &[u8]) -> io::Result<()> {
    match disk.remove(name) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let file = disk.create(name, said.len() as u64)?;
    file.write(0, &[said])?;
    file.sync()?;
    disk.sync_directory()
}

/// The new configuration: only this member votes, and the others get random incarnations.
fn recovered_configuration(
    configuration: &Configuration,
    (me, epoch): (MemberId, Epoch),
    members: &[u64],
    mut draw: impl FnMut() -> u64,
) -> Configuration {
    let kept = configuration.members().filter(|(member, _)| members.contains(&member.id.node.0));
    Configuration::with_standings(kept.map(|(member, _)| {
        let node = member.id.node;
        let info = MemberInfo::decode(&member.info).unwrap_or_default();
        let info = MemberInfo { epoch: epoch.0, ..info }.encode();
        if node == me.node {
            return (Member { id: me, info }, Standing::Voter);
        }
        let nobody = MemberId::new(node, Incarnation(draw()));
        (Member { id: nobody, info }, Standing::Learner)
    }))
}

/// Whether these members could elect a leader.
fn is_quorum(configuration: &Configuration, there: &BTreeSet<MemberId>) -> bool {
    let votes = configuration.voters().map(|voter| (voter.id.node, there.contains(&voter.id)));
    tally(configuration, &votes.collect()) == Tally::Won
}

/// Connects to the other members, sends nothing, and returns which can be reached. Ends when these
/// are enough, or after `patience`.
async fn reachable(
    config: &mut Config,
    edges: &Edges,
    me: MemberId,
    configuration: &Configuration,
    patience: Duration,
    enough: impl Fn(&BTreeSet<MemberId>) -> bool,
) -> Result<BTreeSet<MemberId>, OpenError> {
    let peers = peers(config, configuration)?;
    let started = transport_config(config, edges, (me, epoch_of(configuration)), peers).await?;
    let (transport, mut inbound) = Transport::start(started)?;
    transport.also_at(addresses_of_file(config));
    let (mut reached, end) = (BTreeSet::new(), after(patience));
    while !enough(&reached) {
        let next = tokio::select! {
            biased;
            next = inbound.recv() => next,
            () = sleep_until(end) => None,
        };
        match next {
            Some(Inbound::Up { peer }) => {
                reached.insert(peer);
            }
            Some(Inbound::Down { peer }) => {
                reached.remove(&peer);
            }
            Some(_) => {}
            None => break,
        }
    }
    transport.shutdown().await;
    Ok(reached)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_raft_core::NodeId;

    fn id(node: u64) -> MemberId {
        MemberId::new(NodeId(node), Incarnation(node * 10))
    }

    fn member(node: u64) -> Member {
        Member { id: id(node), info: MemberInfo::default().encode() }
    }

    #[test]
    fn a_quorum_is_of_the_voters_in_their_own_incarnations() {
        let three = Configuration::new([1, 2, 3].map(member));
        assert!(!is_quorum(&three, &BTreeSet::from([id(1)])));
        assert!(is_quorum(&three, &BTreeSet::from([id(1), id(3)])));
        let wiped = MemberId::new(NodeId(3), Incarnation(7));
        assert!(!is_quorum(&three, &BTreeSet::from([id(1), wiped])));
        let learns = |node| (member(node), Standing::Learner);
        let votes = |node| (member(node), Standing::Voter);
        let some = Configuration::with_standings([votes(1), votes(2), learns(3)]);
        assert!(!is_quorum(&some, &BTreeSet::from([id(1), id(3)])));
        let comes = |node| (member(node), Standing::Incoming);
        let goes = |node| (member(node), Standing::Outgoing);
        let joint = Configuration::with_standings([votes(1), goes(2), goes(3), comes(4), comes(5)]);
        assert!(!is_quorum(&joint, &BTreeSet::from([id(1), id(4), id(5)])));
        assert!(is_quorum(&joint, &BTreeSet::from([id(1), id(2), id(5)])));
    }

    #[test]
    fn only_the_member_itself_keeps_its_incarnation_and_votes() {
        let five = Configuration::new([1, 2, 3, 4, 5].map(member));
        let mut drawn = 0;
        let next = recovered_configuration(&five, (id(2), Epoch(5)), &[2, 3], || {
            drawn += 1;
            drawn
        });
        assert_eq!(epoch_of(&next), Epoch(5));
        assert!(next.is_voter(id(2)));
        assert_eq!(next.members().len(), 2);
        assert_eq!(next.standing(id(3)), None);
        let stands_in = MemberId::new(NodeId(3), Incarnation(1));
        assert_eq!(next.standing(stands_in), Some(Standing::Learner));
    }
}
