//! The section that `holm status --verbose` adds: each member's routes to its peers, a connectivity
//! matrix, the history of link errors, the secrets in use, the key shares and the epochs.

use super::text::{UNKNOWN, WIDTH, append_line, append_table, append_wrapped};
use bytesize::ByteSize;
use holm_runtime::health::diagnosis::name_members;
use holm_runtime::health::route::Route;
use holm_runtime::health::status::{MemberStatus, Status};
use holm_runtime::health::timeouts::Timeouts;
use std::collections::{BTreeMap, BTreeSet};

const COLUMNS: [&str; 7] = ["FROM", "TO", "REACHED", "ROUND TRIP", "SENT", "RECEIVED", "LOST"];
const CORNER: &str = "FROM\\TO";
const LEGEND: &str =
    "= direct link, N relayed by member N, - unreachable, ? unknown (not contacted)";
/// The matrix cell on the diagonal, where a member meets itself.
const SELF: &str = ".";

/// Formats the section that `holm status --verbose` adds. `latest` is the best-informed status, and
/// supplies each member's share of the keys. The tables are omitted for a single-member cluster.
pub(super) fn format_details(statuses: &BTreeMap<u64, &Status>, latest: &Status) -> String {
    let mut text = String::new();
    let ids: BTreeSet<u64> = statuses
        .values()
        .flat_map(|status| status.members.iter().map(|member| member.node).chain([status.node]))
        .collect();
    if ids.len() > 1 {
        append_route_table(&mut text, statuses);
        append_matrix(&mut text, statuses, &ids);
    }

    let mut messages = Vec::new();
    for (from, member) in peer_views(statuses) {
        messages.extend(format_link_errors(from, member));
    }
    for status in statuses.values().filter(|status| !status.refused.is_empty()) {
        let reasons = format_counts(&status.refused);
        messages.push(format!("member {} refused connections: {reasons}", status.node));
    }
    messages.extend(format_secrets(statuses));
    messages.push(format_key_shares(latest));

    append_line(&mut text, "");
    for message in messages {
        append_wrapped(&mut text, &message);
    }
    append_epochs(&mut text, statuses);
    text
}

/// Formats the timeouts in effect on the member `id`, and those that its peers have announced.
pub(super) fn format_timeouts(id: u64, timeouts: &Timeouts) -> String {
    let describe = |id, effective, base, priority| {
        format!(
            "member {id}: priority {priority}, election timeout {effective} ms \
             (configured: {base} ms)"
        )
    };

    let Timeouts { election_timeout_ms, heartbeat_ms, request_timeout_ms, round_trip_ms, .. } =
        *timeouts;
    let own =
        describe(id, election_timeout_ms, timeouts.base_election_timeout_ms, timeouts.priority);
    let mode = if timeouts.adaptive { "adapted to" } else { "fixed despite" };
    let mut text = String::new();
    let own = format!(
        "{own}, heartbeat {heartbeat_ms} ms, request timeout {request_timeout_ms} ms, {mode} a \
         round trip of {round_trip_ms} ms"
    );
    append_wrapped(&mut text, &own);

    for peer in &timeouts.peers {
        if let Some(effective) = peer.election_timeout_ms
            && let Some(base) = peer.base_election_timeout_ms
            && let Some(priority) = peer.priority
        {
            append_wrapped(&mut text, &describe(peer.node, effective, base, priority));
        }
    }
    text
}

/// Iterates over each contacted member's view of each peer, as `(member id, peer status)`.
fn peer_views<'a>(
    statuses: &'a BTreeMap<u64, &'a Status>,
) -> impl Iterator<Item = (u64, &'a MemberStatus)> {
    let others = |status: &'a Status| {
        let others = status.members.iter().filter(|member| member.node != status.node);
        others.map(|member| (status.node, member))
    };
    statuses.values().copied().flat_map(others)
}

/// Appends a table with the route, round-trip time and traffic from each contacted member to each
/// peer.
fn append_route_table(text: &mut String, statuses: &BTreeMap<u64, &Status>) {
    let mut rows = vec![COLUMNS.map(str::to_owned).to_vec()];
    for (from, member) in peer_views(statuses) {
        rows.push(vec![
            from.to_string(),
            member.node.to_string(),
            // `reached` describes the route, such as `direct` or `via 2`.
            member.reached.clone(),
            member.round_trip_us.map_or_else(|| UNKNOWN.into(), format_micros),
            format_bytes(member.sent_bytes),
            format_bytes(member.received_bytes),
            // `lost` counts the lost frames by reason.
            member.lost.values().sum::<u64>().to_string(),
        ]);
    }
    append_table(text, &rows);
}

/// Appends the connectivity matrix, split into groups of columns that fit the line width.
fn append_matrix(text: &mut String, statuses: &BTreeMap<u64, &Status>, ids: &BTreeSet<u64>) {
    // Each column is as wide as the largest id, plus two spaces between columns.
    let digits = ids.last().map_or(1, |id| id.to_string().len());
    let columns_per_band = (WIDTH - CORNER.len()) / (digits + 2);

    let columns: Vec<u64> = ids.iter().copied().collect();
    for column_ids in columns.chunks(columns_per_band.max(1)) {
        let names = column_ids.iter().map(u64::to_string);
        let mut rows = vec![[CORNER.to_owned()].into_iter().chain(names).collect::<Vec<_>>()];
        for from in ids {
            let cells = column_ids.iter().map(|to| matrix_cell(statuses, *from, *to));
            rows.push([from.to_string()].into_iter().chain(cells).collect());
        }
        append_table(text, &rows);
    }
    append_line(text, LEGEND);
}

/// Returns the connectivity matrix symbol for the route from member `from` to member `to`: `=` for
/// a direct link, the relaying member's id, `-` for unreachable, or `?` for unknown. Uses the
/// status of `from` if available, and otherwise the links that `from` has advertised to other
/// members.
fn matrix_cell(statuses: &BTreeMap<u64, &Status>, from: u64, to: u64) -> String {
    if from == to {
        return SELF.into();
    }

    if let Some(status) = statuses.get(&from) {
        let peer = status.members.iter().find(|member| member.node == to);
        return match peer.map(|member| member.route()) {
            Some(Route::Outbound | Route::Inbound) => "=".into(),
            Some(Route::None) => "-".into(),
            Some(Route::Via(next)) => next.to_string(),
            _ => "?".into(),
        };
    }

    // `from` was not contacted. Each row of `status.links` lists the direct links that one member
    // has advertised.
    let mut rows = statuses.values().flat_map(|status| &status.links);
    let is_linked = rows.any(|row| row.node == from && row.links.contains(&to));
    if is_linked { "=" } else { "?" }.into()
}

/// Describes the lost frames and the last error on the link from member `from` to `member`, if
/// there are any.
fn format_link_errors(from: u64, member: &MemberStatus) -> Option<String> {
    let lost = (!member.lost.is_empty()).then(|| format!("lost {}", format_counts(&member.lost)));
    let error = member.last_error.as_ref().map(|error| format!("last error: {error}"));
    let parts: Vec<_> = lost.into_iter().chain(error).collect();
    if parts.is_empty() {
        return None;
    }
    Some(format!("{from} to {} since startup: {}", member.node, parts.join("; ")))
}

fn format_counts(by_reason: &BTreeMap<String, u64>) -> String {
    let counts: Vec<_> =
        by_reason.iter().map(|(reason, count)| format!("{reason} {count}")).collect();
    counts.join(", ")
}

/// Returns one line per distinct set of shared secrets, listing the members that use the set.
/// Normally all members use the same set.
fn format_secrets(statuses: &BTreeMap<u64, &Status>) -> Vec<String> {
    let mut groups: Vec<(&[String], Vec<u64>)> = Vec::new();
    for status in statuses.values() {
        let node = status.node;
        match groups.iter_mut().find(|(secrets, _)| *secrets == status.secrets) {
            Some((_, members)) => members.push(node),
            None => groups.push((&status.secrets, vec![node])),
        }
    }

    let format_group = |secrets: &[String], members: &[u64]| {
        let members = name_members(members);
        match secrets {
            [] => format!("{members}: links are insecure"),
            [secret] => format!("{members}: links are encrypted, secret {secret}"),
            // `secrets` holds only the ids of the secrets. There are several during a rotation.
            [first, others @ ..] => {
                let others = others.join(", ");
                format!("{members}: links are encrypted, secret {first}, also {others}")
            }
        }
    };
    groups.iter().map(|(secrets, members)| format_group(secrets, members)).collect()
}

/// Formats a byte count with a decimal unit, such as `1.2 MB`.
fn format_bytes(bytes: u64) -> String {
    ByteSize(bytes).display().si().to_string()
}

/// Formats microseconds with two decimals below 10 ms, as whole milliseconds below 10 s, and
/// otherwise as whole seconds.
fn format_micros(us: u64) -> String {
    match us {
        0..10_000 => format!("{}.{:02} ms", us / 1000, us % 1000 / 10),
        10_000..10_000_000 => format!("{} ms", us / 1000),
        _ => format!("{} s", us / 1_000_000),
    }
}

/// Appends one line per cluster epoch, listing the members in that epoch. A disaster recovery
/// changes the epoch, so the lines reveal members left over from before a recovery. Appends nothing
/// if all epochs are zero, which means that the cluster was never recovered.
fn append_epochs(text: &mut String, statuses: &BTreeMap<u64, &Status>) {
    let mut members = BTreeMap::<&str, Vec<u64>>::new();
    for status in statuses.values() {
        if let Some(epoch) = &status.epoch {
            members.entry(epoch).or_default().push(status.node);
        }
    }

    // An epoch is reported as a string of digits.
    let was_recovered = members.keys().any(|epoch| epoch.bytes().any(|digit| digit != b'0'));
    if !was_recovered {
        return;
    }

    for (epoch, members) in &members {
        append_wrapped(text, &format!("epoch {epoch}: {}", name_members(members)));
    }
}

/// Formats the percentage of the key space that rendezvous hashing assigns to each member, rounded
/// from parts per million to one decimal.
fn format_key_shares(status: &Status) -> String {
    const PPM_PER_TENTH_PERCENT: u32 = 1_000;

    let share = |member: &MemberStatus| {
        let tenths = (member.owns_ppm + PPM_PER_TENTH_PERCENT / 2) / PPM_PER_TENTH_PERCENT;
        format!("{} {}.{} %", member.node, tenths / 10, tenths % 10)
    };
    let shares: Vec<String> = status.members.iter().map(share).collect();
    format!("keys owned by member {}", shares.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_list_announcing_peers() {
        let timeouts = serde_json::json!({ "adaptive": true, "round_trip_ms": 600, "priority": 50,
            "base_election_timeout_ms": 150, "election_timeout_ms": 2400, "heartbeat_ms": 480,
            "attempt_timeout_ms": 2400, "request_timeout_ms": 7200, "peers": [
                { "node": 2, "round_trip_ms": 600 },
                { "node": 3, "round_trip_ms": 9, "base_election_timeout_ms": 300,
                  "election_timeout_ms": 2500, "priority": 80 }] });
        let text = format_timeouts(1, &serde_json::from_value(timeouts).expect("valid"));
        assert_eq!(
            text.split_whitespace().collect::<Vec<_>>().join(" "),
            "member 1: priority 50, election timeout 2400 ms (configured: 150 ms), heartbeat 480 \
             ms, request timeout 7200 ms, adapted to a round trip of 600 ms member 3: priority 80, \
             election timeout 2500 ms (configured: 300 ms)"
        );
    }

    #[test]
    fn times_are_abbreviated() {
        for (us, expected) in [
            (0, "0.00 ms"),
            (417, "0.41 ms"),
            (9_999, "9.99 ms"),
            (10_000, "10 ms"),
            (9_999_999, "9999 ms"),
            (10_000_000, "10 s"),
        ] {
            assert_eq!(format_micros(us), expected);
        }
    }
}
