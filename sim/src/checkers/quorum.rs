//! A committed entry is on the disks of a quorum (paper §5.3, §5.4.2; TLA+ `QuorumLogInv`,
//! `CommittedIsDurableInv`): when a leader commits an entry, a majority (of each half in a joint
//! configuration) holds it durably, and the last committed entry is of the leader's own term.

use super::shadow::{Chain, Shadow};
use super::{Check, ensure};
use holm_raft_core::{Configuration, Index, MemberId, Standing, Term};
use std::collections::BTreeSet;

const NAME: &str = "committed on a quorum's disks";

/// A leader's commit.
pub struct Commit<'a> {
    /// The leader.
    pub me: MemberId,
    /// Its term.
    pub term: Term,
    /// The new commit index.
    pub index: Index,
    /// The leader's log.
    pub log: &'a Shadow,
    /// The configuration that decides.
    pub configuration: &'a Configuration,
}

/// Checks a commit against the logs of all members.
///
/// # Errors
/// If too few members hold it durably, or the entry is of another term.
pub fn commits<'a>(
    commit: &Commit<'_>,
    logs: impl Iterator<Item = (MemberId, &'a Shadow)>,
) -> Check {
    let Commit { me, term, index, log, configuration } = *commit;
    let of = log.entry(index).map(|entry| entry.id.term);
    ensure((of.is_none_or(|of| of == term)).into(), NAME, || {
        format!("{me} commits {index} by itself in term {term}, an entry of term {of:?} (figure 8)")
    })?;
    let chain = log.known(index);
    let holders: BTreeSet<MemberId> =
        logs.filter(|(_, log)| durable(log, index, chain)).map(|(member, _)| member).collect();
    ensure(decide(configuration, |member| holders.contains(&member)).into(), NAME, || {
        let holders: Vec<String> = holders.iter().map(ToString::to_string).collect();
        format!("{me} commits {index} in term {term}, which only {holders:?} hold durably")
    })
}

/// Whether the members for which `holds` is true are a majority of each half. Counted here, because
/// the core's own count may be wrong.
pub fn decide(configuration: &Configuration, holds: impl Fn(MemberId) -> bool) -> bool {
    // For each half: its voters, and how many satisfy `holds`.
    let (mut old, mut new) = ((0, 0), (0, 0));
    for (member, standing) in configuration.members() {
        let (in_old, in_new) = match standing {
            Standing::Voter => (true, true),
            Standing::Outgoing | Standing::Demoted => (true, false),
            Standing::Incoming => (false, true),
            Standing::Learner | Standing::Joining => (false, false),
        };
        if in_old || in_new {
            let holds = u64::from(holds(member.id));
            for (of, half) in [(in_old, &mut old), (in_new, &mut new)] {
                if of {
                    *half = (half.0 + 1, half.1 + holds);
                }
            }
        }
    }
    [old, new].iter().all(|(count, held)| held * 2 > *count)
}

/// The voters of the old and the new half; they are equal unless the configuration is joint.
#[must_use]
pub fn halves(configuration: &Configuration) -> [BTreeSet<MemberId>; 2] {
    let of = |voting: &[Standing]| {
        let members = configuration.members().filter(|(_, standing)| voting.contains(standing));
        members.map(|(member, _)| member.id).collect()
    };
    [
        of(&[Standing::Voter, Standing::Outgoing, Standing::Demoted]),
        of(&[Standing::Voter, Standing::Incoming]),
    ]
}

fn durable(log: &Shadow, index: Index, chain: Option<Chain>) -> bool {
    let compacted = log.acked.start.index >= index;
    // The model forgets an entry when its compaction is written, the disk when that is durable.
    let is_being_compacted = log.start.index > index;
    let held = log.floor() >= index && (is_being_compacted || log.chain(index) == chain);
    compacted || held
}
