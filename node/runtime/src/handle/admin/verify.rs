//! [`Node::verify`](crate::Node::verify), which compares the members' states at one log index.
//!
//! The caller tells all members a random marker, and then proposes a clock entry with the marker as
//! its idempotency key. Each member hashes its state when it applies that entry. The marker is
//! only in memory, so a restart hashes nothing again.

use super::maintenance::{Request, explain};
use crate::cluster::error::Error;
use crate::handle::member::deadline::Deadline;
use crate::handle::{Handle, Write};
use crate::state::envelope::{Body, Dedup};
use crate::state::replica::system_idempotency_key;
use crate::state::system::Command;
use crate::state::views::Views;
use bytes::Bytes;
use holm_raft_core::bug;
use holm_state::hash::StateHash;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The longest wait for another member's hash. The wait ends earlier if the link fails.
const HASH_TIMEOUT: Duration = Duration::from_secs(3_600);

/// The result of [`Node::verify`](crate::Node::verify).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Verification {
    /// The log index at which the members hashed their states, or 0 if none did.
    pub index: u64,
    /// The result for each member except the witness, in the order of their ids.
    pub members: Vec<MemberVerdict>,
    /// Whether the state is in a [database](crate::DurableStateMachine), which determines how to
    /// repair a member that differs.
    pub has_database: Option<bool>,
}

/// One member's part of a [`Verification`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberVerdict {
    /// The member's id.
    pub node: u64,
    /// How the member's state compares with the others.
    pub verdict: StateComparison,
    /// The hash as 16 hexadecimal digits, if the member has computed one.
    pub hash: Option<String>,
    /// The reason why the state is not comparable or unavailable.
    pub reason: Option<String>,
}

/// How one member's state compares with those of the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum StateComparison {
    /// The member has the most common state.
    Matches,
    /// The state has diverged from one that at least as many members have. If there is no
    /// majority, both sides differ.
    Differs,
    /// The hash proves nothing, because of a different build or the order of the state's parts.
    /// Two builds are different if they differ in `STATE_VERSION`, in their version of Holm, or in
    /// the fields of a struct.
    NotComparable,
    /// The member has provided no hash.
    Unavailable,
}

impl Verification {
    /// Returns whether all members have the same state.
    #[must_use]
    pub fn all_match(&self) -> bool {
        self.members.iter().all(|member| member.verdict == StateComparison::Matches)
    }

    /// Returns the ids of the members whose state has diverged.
    #[must_use]
    pub fn differing(&self) -> Vec<u64> {
        let differing =
            self.members.iter().filter(|member| member.verdict == StateComparison::Differs);
        differing.map(|member| member.node).collect()
    }
}

/// The index at which a member has hashed its state and the hash, or a message for operators.
type Hashed = Result<(u64, StateHash), String>;

/// The other members, grouped by their response to the announcement of a marker.
#[derive(Default)]
struct Peers {
    /// The members that will hash their state.
    prepared: Vec<u64>,
    /// The error of each remaining member.
    failed: BTreeMap<u64, Hashed>,
    /// The members in `failed` whose version does not support verification.
    outdated: Vec<u64>,
}

impl Handle {
    /// Implements [`Node::verify`](crate::Node::verify).
    pub async fn verify(&self) -> Result<Verification, Error> {
        let members = self.unless_blocked(self.default_timeout(), Box::pin(self.members())).await?;
        let members = members.without_witness().members;
        let ids = members.iter().map(|member| member.node).filter(|node| *node != self.id());
        let ids: Vec<u64> = ids.collect();

        // A random marker identifies the log entry at which to hash. Members must know the marker
        // before they apply that entry.
        let marker = self.random();
        self.prepare_hash(marker);
        let _request = EndOnDrop { views: &self.system.views, marker };
        let peers = self.announce_marker(marker, ids).await;

        // One log entry makes all members hash the same state.
        self.commit_marker(marker).await?;

        let mut hashes = peers.failed;
        self.collect_hashes(marker, peers.prepared, &mut hashes).await;

        let mut verification = compare(hashes);
        verification.has_database = Some(self.system.has_database.load(Ordering::Relaxed));
        for member in &mut verification.members {
            if peers.outdated.contains(&member.node) {
                member.verdict = StateComparison::NotComparable;
            }
        }
        Ok(verification)
    }

    /// Asks the members `ids` to hash their state when they apply the log entry with this marker.
    async fn announce_marker(&self, marker: u64, ids: Vec<u64>) -> Peers {
        let timeout = self.default_timeout();
        let responses = self.call_members::<()>(&ids, Request::PrepareHash(marker), timeout).await;

        let mut peers = Peers::default();
        for (node, response) in ids.into_iter().zip(responses) {
            // A member that is too old for the request responds without a value.
            if response == Ok(None) {
                peers.outdated.push(node);
            }
            match explain(response) {
                Ok(()) => peers.prepared.push(node),
                Err(reason) => {
                    peers.failed.insert(node, Err(reason));
                }
            }
        }
        peers
    }

    /// Commits a no-op entry whose idempotency key contains the marker.
    async fn commit_marker(&self, marker: u64) -> Result<(), Error> {
        let command = Command::AdvanceClock.encode();
        let key = system_idempotency_key(marker_key(marker), &command, self.retention_ms());

        let deadline = Deadline::new(self.default_timeout());
        match self.submit(Write::new(Body::System(command), Dedup::Keyed(key), deadline)).await {
            // A rejected key marks its entry too.
            Ok(_) | Err(Error::KeysFull { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Adds to `hashes` the state hashes of this member and of `peers`, taken at the log entry with
    /// this marker.
    async fn collect_hashes(
        &self,
        marker: u64,
        peers: Vec<u64>,
        hashes: &mut BTreeMap<u64, Hashed>,
    ) {
        let responses = self.call_members::<Hashed>(&peers, Request::Hash(marker), HASH_TIMEOUT);
        let (responses, own) = tokio::join!(responses, self.collect_hash(marker));

        hashes.insert(self.id(), own);
        let responses = responses.into_iter().map(|response| explain(response)?);
        hashes.extend(peers.into_iter().zip(responses));
    }

    /// Makes this member hash its state when it applies the log entry with this marker.
    pub(crate) fn prepare_hash(&self, marker: u64) {
        self.system.views.request_hash(marker_key(marker));
    }

    /// Waits for this member's hash at the entry with this marker, which is already committed.
    pub(crate) async fn collect_hash(&self, marker: u64) -> Hashed {
        let _request = EndOnDrop { views: &self.system.views, marker };

        // After a linearizable read, this member has applied the entry, which starts the hashing.
        let read = Box::pin(self.read_after_slow_step());
        let caught_up = self.unless_blocked(self.default_timeout(), read).await;
        let receiver = self.system.views.take_hash(&marker_key(marker));
        caught_up.map_err(|error| format!("the member has not caught up: {error}"))?;

        // Dropping the guard would cancel the hashing.
        let (receiver, _guard) = receiver.ok_or(MISSED)?;
        let (index, hash) = receiver.await.map_err(|_| MISSED)??;
        Ok((index.0, hash))
    }
}

/// Ends the request for the hash with this marker.
struct EndOnDrop<'a> {
    views: &'a Views,
    marker: u64,
}

impl Drop for EndOnDrop<'_> {
    fn drop(&mut self) {
        self.views.take_hash(&marker_key(self.marker));
    }
}

const MISSED: &str = "the member missed the entry, because of a restart, a snapshot or concurrent \
                      verifications; try again";

/// Returns the idempotency key of the log entry at which the members hash their states.
fn marker_key(marker: u64) -> Bytes {
    format!("holm verify {marker:016x}").into()
}

/// Gives each member its verdict, from the log index and state hash that each has reported.
fn compare(mut hashes: BTreeMap<u64, Hashed>) -> Verification {
    // A retried proposal can appear twice, and a member may have seen only the second entry.
    let index = hashes.values().flatten().map(|(index, _)| *index).min().unwrap_or(0);
    for hashed in hashes.values_mut() {
        if hashed.as_ref().is_ok_and(|(hashed_at, _)| *hashed_at != index) {
            *hashed = Err(MISSED.to_owned());
        }
    }

    let all: Vec<&StateHash> = hashes.values().flatten().map(|(_, hash)| hash).collect();
    let members = hashes.iter().map(|(node, hashed)| {
        let (mut verdict, reason) = match hashed {
            Ok((_, hash)) => judge(hash, &all),
            Err(reason) => (StateComparison::Unavailable, Some(reason.as_str())),
        };
        bug!(VerifyRaisesFalseAlarm => if hashed.is_err() { verdict = StateComparison::Differs });
        let hash = hashed.as_ref().ok().map(|(_, hash)| format!("{:016x}", hash.exact()));
        MemberVerdict { node: *node, verdict, hash, reason: reason.map(str::to_owned) }
    });
    Verification { index, members: members.collect(), has_database: None }
}

/// Compares one member's state hash with `all` hashes, which include that hash. Also returns the
/// reason if the states are not comparable.
fn judge(own: &StateHash, all: &[&StateHash]) -> (StateComparison, Option<&'static str>) {
    // The hashes that differ from `own` in this digest, and are at least as common.
    let rivals = |digest: fn(&StateHash) -> u64| {
        let count = move |hash| all.iter().filter(|other| digest(other) == digest(hash)).count();
        all.iter().filter(move |other| digest(other) != digest(own) && count(other) >= count(own))
    };

    // A difference is a divergence only if neither the order of parts nor the build explains it.
    if rivals(StateHash::unordered).any(|other| own.has_same_build(other)) {
        return (StateComparison::Differs, None);
    }

    let reason = match rivals(StateHash::exact).next() {
        None => return (StateComparison::Matches, None),
        Some(other) if !own.has_same_build(other) => "the members run different builds",
        Some(_) => {
            "the state has no canonical order or encoding; implement `hash_state` to give it one"
        }
    };
    (StateComparison::NotComparable, Some(reason))
}

#[cfg(test)]
mod tests {
    use super::StateComparison::{Differs, Matches, NotComparable, Unavailable};
    use super::*;

    fn hash(state: &Vec<u32>, version: u32) -> StateHash {
        let mut hasher = crate::StateHasher::new(Default::default());
        hasher.add_snapshot(state).unwrap();
        hasher.finish(&(), version).unwrap()
    }

    #[test]
    fn verdicts_name_only_proven_divergence() {
        let at = |index, state: [u32; 2], version| Ok((index, hash(&state.to_vec(), version)));
        let (a, reordered, b) = (at(7, [1, 2], 0), at(7, [2, 1], 0), at(7, [1, 3], 0));
        let (new_a, new_b, down) = (at(7, [1, 2], 1), at(7, [1, 3], 1), Err("down".to_owned()));
        for (hashes, expected) in [
            ([&a, &a, &new_a], [Matches, Matches, Matches]),
            ([&a, &b, &a], [Matches, Differs, Matches]),
            ([&a, &b, &down], [Differs, Differs, Unavailable]),
            ([&a, &a, &new_b], [Matches, Matches, NotComparable]),
            ([&a, &a, &reordered], [Matches, Matches, NotComparable]),
            ([&a, &reordered, &b], [NotComparable, NotComparable, Differs]),
            ([&a, &a, &at(9, [1, 3], 0)], [Matches, Matches, Unavailable]),
        ] {
            let verification = compare((1..).zip(hashes.map(Clone::clone)).collect());
            let verdicts: Vec<_> = verification.members.iter().map(|it| it.verdict).collect();
            assert_eq!((verification.index, &verdicts[..]), (7, &expected[..]));
        }
    }
}
