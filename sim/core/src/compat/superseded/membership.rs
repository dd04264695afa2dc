//! The superseded checkers of `checkers::membership`.
//!
//! Configuration safety (paper §6; thesis §4.1 and §4.3, with the 2015 correction to single-server
//! changes; TLA+ `QuorumLogInv` across reconfigurations). A leader appends a configuration only
//! after the previous configuration and an entry of the leader's own term are committed. The
//! majorities of consecutive configurations overlap.

use crate::checkers::log_model::LogModel;
use crate::checkers::replication::voter_halves;
use crate::checkers::{Check, describe, ensure};
use holm_raft_core::{Configuration, Entry, Index, MemberId, SnapshotMeta, StatusSummary};
use std::collections::BTreeSet;

const CONFIGURATION: &str = "configuration safety";

/// Checks a configuration entry that a leader appends. `previous` is the configuration in effect,
/// and `entry_index` is the index of its entry.
///
/// # Errors
/// Fails if the previous configuration is uncommitted, the leader has committed no entry of its
/// term, or the quorums may not overlap.
pub fn check_append(
    status: &StatusSummary,
    log: &LogModel,
    (entry_index, previous): (Index, &Configuration),
    entry: &Entry,
) -> Check {
    let Ok(next) = Configuration::decode(entry.data.clone()) else {
        return ensure(false.into(), CONFIGURATION, || {
            format!("entry {} is not a configuration", entry.id)
        });
    };

    let appends = || {
        let old = describe::voters(previous);
        let new = describe::voters(&next);
        format!("the leader appends entry {}, from the voters {old} to {new}", entry.id)
    };

    ensure((entry_index <= status.committed).into(), CONFIGURATION, || {
        format!("{}, before the configuration at {entry_index} is committed", appends())
    })?;

    // A committed entry that is no longer in the log (compacted) cannot be checked.
    let has_committed_in_term =
        log.entry(status.committed).is_none_or(|entry| entry.id.term == status.term);
    ensure(has_committed_in_term.into(), CONFIGURATION, || {
        format!("{}, before an entry of its own term is committed", appends())
    })?;

    ensure(quorums_overlap(previous, &next).into(), CONFIGURATION, || {
        format!("{}, whose majorities may not overlap", appends())
    })
}

/// Checks the configuration of a member that has just installed a snapshot.
///
/// # Errors
/// Fails if the member's configuration differs from the snapshot's configuration.
pub fn check_install(
    me: MemberId,
    meta: &SnapshotMeta,
    (entry_index, configuration): (Index, &Configuration),
) -> Check {
    let is_same = entry_index == meta.configuration_index && *configuration == meta.configuration;
    ensure(is_same.into(), CONFIGURATION, || {
        let last = meta.last;
        let voters = describe::voters(&meta.configuration);
        format!(
            "member {me} installs snapshot {last} without its configuration (voters {voters})",
            me = me.node
        )
    })
}

/// Whether every quorum of `previous` overlaps every quorum of `next`. Voters are compared by
/// incarnation, because a wiped member has forgotten its votes and acknowledgements.
fn quorums_overlap(previous: &Configuration, next: &Configuration) -> bool {
    // A half is one of the two voter sets of a joint configuration; otherwise both halves are
    // equal. Majorities of two sets overlap if the sets are equal or differ by one voter.
    voter_halves(previous).iter().any(|old| voter_halves(next).iter().any(|new| old == new))
        || voter_halves(previous)
            .iter()
            .all(|old| voter_halves(next).iter().any(|new| differ_by_at_most_one(old, new)))
}

fn differ_by_at_most_one(old: &BTreeSet<MemberId>, new: &BTreeSet<MemberId>) -> bool {
    old.symmetric_difference(new).count() <= 1
}
