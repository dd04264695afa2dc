//! [`ClusterDescription`], by which an operator chooses among separate clusters of one name.

use crate::cluster::duration::format_duration;
use crate::cluster::member_info::recovery_count;
use holm_transport::Epoch;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

/// What an operator should do about separate clusters.
pub const SPLIT_HINT: &str = "choose the cluster to keep; back up the others and stop their \
    members, then move those members' data directories aside, and add or replace them";

/// A cluster as one of its members sees it. Members exchange it in the order of its fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClusterDescription {
    /// The internal epoch in hexadecimal digits, which differs for each formation, restore and
    /// recovery. `None` if the cluster is known only from handshakes.
    pub id: Option<String>,
    /// The ids of the members. Without `id`, only of those that have been in contact.
    pub members: BTreeSet<u64>,
    /// The address of the member that has described the cluster.
    pub address: Option<String>,
    /// The id of the leader, if one is known. Scripts search the text of a member's status for the
    /// key `leader`, so that key must not occur a second time.
    #[serde(rename = "leader_node")]
    pub leader: Option<u64>,
    /// The log time in milliseconds, which a restore continues. A witness reports none.
    pub age_ms: Option<u64>,
    /// The time since the last command, if the member was running and had a leader at that moment.
    pub since_write_ms: Option<u64>,
}

impl ClusterDescription {
    /// States the number of restores and recoveries. Each adds one to that of its source.
    fn describe_recoveries(&self) -> Option<String> {
        let epoch = Epoch(u64::from_str_radix(self.id.as_ref()?, 16).ok()?);
        Some(match recovery_count(epoch) {
            0 => "never restored or recovered".into(),
            1 => "restored or recovered once".into(),
            count => format!("restored or recovered {count} times"),
        })
    }

    /// Orders the descriptions of one cluster by how much their authors know.
    fn completeness(&self) -> impl Ord + use<> {
        (self.age_ms.is_some(), self.leader.is_some(), self.since_write_ms.is_some())
    }
}

impl fmt::Display for ClusterDescription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let noun = if self.members.len() == 1 { "member" } else { "members" };
        let ids: Vec<String> = self.members.iter().map(u64::to_string).collect();
        write!(f, "{noun} {}", ids.join(", "))?;
        if self.id.is_none() {
            return f.write_str(" and perhaps others (no details; run `holm status` there)");
        }

        let mut facts = Vec::new();
        if let Some(address) = &self.address {
            facts.push(format!("at {}", address.escape_debug()));
        }
        facts.push(self.leader.map_or("no leader".into(), |id| format!("member {id} leads")));
        facts.extend(self.describe_recoveries());
        facts.push(match self.since_write_ms {
            Some(millis) => {
                format!("last write {} ago", format_duration(Duration::from_millis(millis)))
            }
            None => "no write observed".into(),
        });

        write!(f, " ({})", facts.join(", "))
    }
}

/// Returns the most complete description of each cluster, in the order of their first mention.
pub fn distinct_clusters<'a>(
    descriptions: impl IntoIterator<Item = &'a ClusterDescription>,
) -> Vec<ClusterDescription> {
    let mut clusters: Vec<ClusterDescription> = Vec::new();
    for description in descriptions {
        match clusters.iter_mut().find(|known| known.id == description.id) {
            None => clusters.push(description.clone()),
            Some(known) if known.id.is_none() => known.members.extend(&description.members),
            Some(known) if known.completeness() < description.completeness() => {
                known.clone_from(description);
            }
            Some(_) => {}
        }
    }

    // A handshake proves a second cluster, but no third one.
    if clusters.len() > 2 {
        clusters.retain(|cluster| cluster.id.is_some());
    }
    clusters
}

/// Describes the problem if there are several of these [distinct](distinct_clusters) `clusters`.
#[must_use]
pub fn describe_split(clusters: &[ClusterDescription]) -> Option<String> {
    let count = clusters.len();
    if count <= 1 {
        return None;
    }

    let sides: Vec<String> =
        clusters.iter().map(|cluster| format!("a cluster with {cluster}")).collect();
    Some(format!(
        "{count} separate clusters have the same name, and share no writes or locks: {}",
        sides.join(", and ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_lists_best_description_of_each_cluster() {
        let caller = |node| ClusterDescription { members: [node].into(), ..Default::default() };
        let own = ClusterDescription { id: Some("a".into()), age_ms: Some(9_000), ..caller(1) };
        let witness = ClusterDescription { id: Some("000100000000000b".into()), ..caller(2) };
        let leader = ClusterDescription {
            address: Some("two\n:7600".into()),
            leader: Some(2),
            age_ms: Some(3 * 86_400_000),
            since_write_ms: Some(300_000),
            ..witness.clone()
        };
        assert_eq!(describe_split(&distinct_clusters([&own, &own])), None);

        let text = describe_split(&distinct_clusters([&own, &caller(2), &caller(3)])).unwrap();
        assert!(text.contains("a cluster with members 2, 3 and perhaps others"), "{text}");

        let clusters = distinct_clusters([&own, &caller(3), &witness, &leader, &witness]);
        assert_eq!(
            describe_split(&clusters).unwrap(),
            "2 separate clusters have the same name, and share no writes or locks: a cluster with \
             member 1 (no leader, never restored or recovered, no write observed), and a cluster \
             with member 2 (at two\\n:7600, member 2 leads, restored or recovered once, \
             last write 5m ago)"
        );
    }
}
