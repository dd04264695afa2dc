//! Compares the members' access rules. Every data member serves all data, so a cluster is only as
//! closed as its most open member.

use super::{Cluster, Problem, ProblemCode, Severity, name_members};
use crate::health::access::AccessSummary;
use std::collections::BTreeMap;

/// The access rules of some members, by id.
type Summaries<'a> = BTreeMap<u64, &'a AccessSummary>;

impl Cluster<'_> {
    /// Reports the differences between the access rules of the data members.
    pub(super) fn find_access_problems(&self) -> Vec<Problem> {
        // The witness serves no data, and is not trusted with tokens.
        let witness = self.witness().map(|witness| witness.node);
        let ids = self.statuses.keys().copied().filter(|id| Some(*id) != witness);
        let reported = ids.filter_map(|id| Some((id, self.reports[&id].access.as_ref()?)));
        let (secured, open): (Summaries<'_>, Summaries<'_>) =
            reported.partition(|(_, access)| access.has_authentication());

        let problems = [
            find_open_members(&open, &secured),
            find_different_rules(&secured),
            find_missing_tls(&secured),
        ];
        problems.into_iter().flatten().collect()
    }
}

/// Reports members without authentication among members with it.
fn find_open_members(open: &Summaries<'_>, secured: &Summaries<'_>) -> Option<Problem> {
    let (example, _) = secured.first_key_value()?;
    let first = *open.keys().next()?;

    let open = name_members(&Vec::from_iter(open.keys().copied()));
    Some(Severity::Persistent.problem_at(
        first,
        ProblemCode::NoAuthentication,
        format!("clients of {open} can read and change all data without authentication"),
        format!(
            "copy [[tokens]] and any tls_client_ca from the configuration of member {example}, \
             remove auth = \"off\", and restart {open}"
        ),
    ))
}

/// Lists the groups of members with equal rules, if there are several. This is only a warning,
/// because each change of a token passes through that state.
fn find_different_rules(secured: &Summaries<'_>) -> Option<Problem> {
    let mut by_digest: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for (id, access) in secured {
        by_digest.entry(&access.digest).or_default().push(*id);
    }
    if by_digest.len() <= 1 {
        return None;
    }

    let mut groups: Vec<_> = by_digest.into_values().collect();
    groups.sort();
    let groups: Vec<_> = groups.iter().map(|ids| describe_group(ids, secured[&ids[0]])).collect();
    Some(Severity::Warning.problem(
        ProblemCode::AccessDiffers,
        format!("the access rules differ between {}", groups.join(" and ")),
        "give all members the same [[tokens]] and tls_client_ca, and send them SIGHUP",
    ))
}

fn describe_group(ids: &[u64], access: &AccessSummary) -> String {
    let noun = if access.tokens == 1 { "token" } else { "tokens" };
    let certificates = if access.client_certificates { ", client certificates" } else { "" };
    format!("{} ({} {noun}{certificates})", name_members(ids), access.tokens)
}

/// Warns about members without TLS among members with it.
fn find_missing_tls(secured: &Summaries<'_>) -> Option<Problem> {
    let plain: Vec<u64> = secured.keys().copied().filter(|id| !secured[id].tls).collect();
    if plain.is_empty() || plain.len() == secured.len() {
        return None;
    }

    let first = plain[0];
    let plain = name_members(&plain);
    Some(Severity::Warning.problem_at(
        first,
        ProblemCode::NoTls,
        format!("TLS is disabled only on {plain}"),
        format!(
            "issue a certificate (`holm cert new`), set tls_cert and tls_key, and restart {plain}"
        ),
    ))
}
