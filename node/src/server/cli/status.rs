//! `holm status`: prints the status reported by each endpoint or, with `--cluster`, the status of
//! all members as collected by one endpoint. The output is JSON, or tables of the members and their
//! links.

mod links;

use super::client::fetch_json;
use super::{ClientArgs, Failure, Output};
use crate::server::client::{ClientRequest, Endpoint};
use crate::server::terminal::align_columns;
use holm_runtime::cluster::status::{DiskState, MemberStatus, Role, Status};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt::{self, Write};

pub(super) const EXAMPLES: &str = "\
Examples:
  holm status
  holm status --endpoint 10.0.0.1,10.0.0.2,10.0.0.3
  holm status --cluster --endpoint 10.0.0.1
  holm status -o json --endpoint https://north --ca ca.pem --token-file reader.token";

/// The columns of the member table. LAG is the number of log entries by which a member is behind
/// the leader.
const COLUMNS: [&str; 8] =
    ["MEMBER", "ISLAND", "ROLE", "TERM", "COMMIT", "APPLIED", "LAG", "ADDRESS"];
/// The placeholder for a value that no contacted member reported.
const UNKNOWN: &str = "-";

type StatusView = (Reporter, Result<Status, String>);

/// The source of a status report.
#[derive(Clone, Debug)]
enum Reporter {
    Endpoint(Endpoint),
    Member(u64),
}

impl fmt::Display for Reporter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Endpoint(endpoint) => endpoint.fmt(f),
            Self::Member(id) => write!(f, "member {id}"),
        }
    }
}

/// The response to `GET /v1/cluster`.
#[derive(Deserialize)]
struct ClusterStatus {
    members: Vec<MemberView>,
}

#[derive(Deserialize)]
struct MemberView {
    node: u64,
    status: Option<Status>,
    error: Option<String>,
}

/// Requests the status of every endpoint and prints the results. Fails if no endpoint responds.
pub(super) async fn run(client_args: &ClientArgs, output: Output) -> Result<(), Failure> {
    let client = client_args.client()?;
    let mut views: Vec<StatusView> = Vec::new();
    for endpoint in &client_args.endpoint {
        let response =
            client.send(endpoint, &ClientRequest::get("/v1/status"), client_args.timeout).await;
        let status = response.map_err(|error| error.problem).and_then(|response| {
            response
                .json()
                .ok_or_else(|| format!("{}: not a Holm status response", response.status))
        });
        views.push((Reporter::Endpoint(endpoint.clone()), status));
    }
    print_views(&views, output)
}

/// Runs `holm status --cluster`: gets the status of all members from the first endpoint that
/// responds.
pub(super) async fn run_for_cluster(
    client_args: &ClientArgs,
    output: Output,
) -> Result<(), Failure> {
    let cluster: ClusterStatus =
        fetch_json(client_args, &ClientRequest::get("/v1/cluster")).await?;
    let view = |MemberView { node, status, error }| {
        (Reporter::Member(node), status.ok_or_else(|| error.unwrap_or_default()))
    };
    let views: Vec<StatusView> = cluster.members.into_iter().map(view).collect();
    print_views(&views, output)
}

/// Prints the status reports. Fails if all of them are errors.
fn print_views(views: &[StatusView], output: Output) -> Result<(), Failure> {
    super::print_output(output, &to_json(views), || format_table(views))?;
    if views.iter().any(|(_, status)| status.is_ok()) {
        return Ok(());
    }
    Err("no member responded; specify other members with --endpoint".into())
}

/// Converts the status reports into a JSON array, with a `status` or an `error` for each source.
fn to_json(views: &[StatusView]) -> Value {
    let view = |(reporter, status): &StatusView| {
        let mut view = match reporter {
            Reporter::Endpoint(endpoint) => json!({ "endpoint": endpoint.to_string() }),
            Reporter::Member(id) => json!({ "member": id }),
        };
        match status {
            Ok(status) => view["status"] = json!(status),
            Err(error) => view["error"] = json!(error),
        }
        view
    };
    views.iter().map(view).collect()
}

/// Formats the status reports as text: the member table, key ownership, links, epochs, and any disk
/// or connection problems.
fn format_table(views: &[StatusView]) -> String {
    let statuses: BTreeMap<u64, &Status> = views
        .iter()
        .filter_map(|(_, status)| status.as_ref().ok().map(|status| (status.node, status)))
        .collect();
    // The status with the highest term supplies the cluster-wide facts, such as the leader.
    let latest = statuses.values().max_by_key(|status| status.term);
    let leader = latest.and_then(|status| status.leader);
    let mut text = String::new();
    if let Some(status) = latest {
        let mut rows = vec![COLUMNS.map(str::to_owned).to_vec()];
        for (id, member) in merge_members(&statuses) {
            rows.push(row(id, member, statuses.get(&id).copied(), leader));
        }
        let leader_text =
            leader.map_or("no leader is known".into(), |id| format!("member {id} leads"));
        append_line(
            &mut text,
            &format!("cluster {}, term {}: {leader_text}", status.cluster, status.term),
        );
        for row in align_columns(&rows) {
            append_line(&mut text, &row);
        }
        // `trails` is a member's replication lag. If no status has all lags, suggest asking the
        // leader.
        let has_lag = |status: &Status| status.members.iter().all(|member| member.trails.is_some());
        let is_lag_unknown = !statuses.values().any(|status| has_lag(status));
        if let Some(id) = leader.filter(|id| is_lag_unknown && !statuses.contains_key(id)) {
            let hint = "add its --endpoint to see the replication lag";
            append_line(&mut text, &format!("member {id} leads: {hint}"));
        }
    }
    if let Some(status) = latest {
        links::append_wrapped(&mut text, &format_key_shares(status));
    }
    text.push_str(&links::format_links(&statuses));
    append_epochs(&mut text, &statuses);
    for status in statuses.values().filter(|status| status.disk.state != DiskState::Ok) {
        append_line(&mut text, &format!("member {}: disk {}", status.node, status.disk));
    }
    for status in statuses.values() {
        let state = match status.role() {
            Role::Repairing => {
                "has lost entries to corruption, and is waiting for the other members to repair \
             its log"
            }
            Role::Diverged => {
                "has diverged: its log contradicts the leader's, so it refuses reads and writes; \
                 empty its data_dir and run `holm members replace` for it"
            }
            _ => continue,
        };
        links::append_wrapped(&mut text, &format!("member {} {state}", status.node));
    }
    for (reporter, status) in views {
        if let Err(error) = status {
            append_line(&mut text, &format!("{reporter} did not respond: {error}"));
        }
    }
    text
}

/// Appends one line per cluster epoch, listing the members in that epoch. A disaster recovery
/// changes the epoch, so the lines reveal members left over from before a recovery. Appends nothing
/// if all epochs are zero, which means that the cluster was never recovered.
fn append_epochs(text: &mut String, statuses: &BTreeMap<u64, &Status>) {
    let mut members = BTreeMap::<&str, Vec<String>>::new();
    for status in statuses.values() {
        if let Some(epoch) = &status.epoch {
            members.entry(epoch).or_default().push(status.node.to_string());
        }
    }
    // An epoch is reported as a string of digits.
    let was_recovered = members.keys().any(|epoch| epoch.bytes().any(|digit| digit != b'0'));
    for (epoch, members) in members.iter().filter(|_| was_recovered) {
        let noun = if members.len() == 1 { "member" } else { "members" };
        links::append_wrapped(text, &format!("epoch {epoch}: {noun} {}", members.join(", ")));
    }
}

/// Formats the percentage of the key space that rendezvous hashing assigns to each member, rounded
/// from parts per million to one decimal.
fn format_key_shares(status: &Status) -> String {
    let share = |member: &MemberStatus| {
        let tenths = (member.owns_ppm + 500) / 1_000;
        format!("{} {}.{} %", member.node, tenths / 10, tenths % 10)
    };
    let shares: Vec<String> = status.members.iter().map(share).collect();
    format!("keys owned by member {}", shares.join(", "))
}

/// Merges the member lists of all statuses by member id. Prefers a description that includes the
/// member's replication lag (`trails`). The value is `None` for a member that responded but is in
/// no member list.
fn merge_members<'a>(
    statuses: &BTreeMap<u64, &'a Status>,
) -> BTreeMap<u64, Option<&'a MemberStatus>> {
    let mut merged: BTreeMap<u64, Option<&MemberStatus>> =
        statuses.keys().map(|id| (*id, None)).collect();
    for status in statuses.values() {
        for member in &status.members {
            let entry = merged.entry(member.node).or_default();
            if entry.is_none_or(|entry| entry.trails.is_none()) {
                *entry = Some(member);
            }
        }
    }
    merged
}

/// Builds a member's table row. `member` is the description from the member list, and `own_status`
/// is the member's own report, if it responded.
fn row(
    id: u64,
    member: Option<&MemberStatus>,
    own_status: Option<&Status>,
    leader: Option<u64>,
) -> Vec<String> {
    let unknown = || UNKNOWN.to_owned();
    let number = |number: Option<u64>| number.map_or_else(unknown, |number| number.to_string());
    let role = match own_status {
        Some(status) => status.role.clone(),
        None if leader == Some(id) => "leader".into(),
        None => unknown(),
    };
    let address = member.map(|member| member.address.as_deref().unwrap_or("only dials"));
    vec![
        id.to_string(),
        member.map_or_else(unknown, |member| member.island.clone()),
        role,
        number(own_status.map(|status| status.term)),
        number(own_status.map(|status| status.commit)),
        number(own_status.map(|status| status.applied)),
        // The LAG column: the number of log entries by which the member is behind the leader.
        number(member.and_then(|member| member.trails)),
        address.unwrap_or(UNKNOWN).to_owned(),
    ]
}

fn append_line(text: &mut String, content: &str) {
    writeln!(text, "{content}").expect("writing to a String can't fail");
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_runtime::cluster::status::{DiskStatus, LinksStatus};

    /// Builds the status of member `node`. `reached` lists its routes to members 1, 2, and so on.
    fn status(node: u64, role: &str, reached: &[&str]) -> Status {
        let member = |(other, reached): (u64, &&str)| MemberStatus {
            node: other,
            island: "north".into(),
            address: (other == 1).then(|| "10.0.0.1:7600".into()),
            reached: (*reached).into(),
            owns_ppm: 333_333,
            ..MemberStatus::default()
        };
        Status {
            cluster: "c".into(),
            node,
            role: role.into(),
            term: 3,
            leader: Some(2),
            commit: 40,
            applied: 38 + node,
            last: 40,
            members: (1..).zip(reached).map(member).collect(),
            secrets: vec!["5f00c0ffee".into()],
            ..Status::default()
        }
    }

    fn with_lag(mut status: Status, lags: &[u64]) -> Status {
        for (member, lags) in status.members.iter_mut().zip(lags) {
            (member.trails, member.matched) = (Some(*lags), Some(40 - lags));
        }
        status
    }

    fn endpoint(text: &str) -> Reporter {
        Reporter::Endpoint(Endpoint::parse(text).expect("sound"))
    }

    /// Returns the reports of a three-member cluster in which member 3 does not respond.
    fn sample_views() -> Vec<StatusView> {
        let mut one = status(1, "follower", &["self", "direct", "via 2"]);
        let [_, two, three] = &mut one.members[..] else { panic!("three") };
        (two.round_trip_us, two.sent_bytes, two.received_bytes) = (Some(417), 1_234_567, 890_123);
        (three.round_trip_us, three.received_bytes) = (Some(12_345), 999);
        three.lost = [("no_link".into(), 3), ("queue_full".into(), 2)].into();
        three.last_error = Some("connecting to 10.0.0.3:7600 failed: Connection refused".into());
        let mut two = status(2, "leader", &["inbound", "self", "inbound"]);
        two.refused = [("garbage".into(), 3), ("secret".into(), 12)].into();
        two.secrets.insert(0, "8a00c0ffee".into());
        two.links = [(1, vec![2]), (2, vec![1, 3]), (3, vec![2])]
            .map(|(node, links)| LinksStatus { node, links })
            .into();
        vec![
            (endpoint("a"), Ok(one)),
            (endpoint("b"), Ok(with_lag(two, &[7, 0, 2]))),
            (endpoint("c"), Err("no response within 1s".into())),
        ]
    }

    #[test]
    fn tables_merge_endpoint_reports() {
        let expected = "\
cluster c, term 3: member 2 leads
MEMBER  ISLAND  ROLE      TERM  COMMIT  APPLIED  LAG  ADDRESS
1       north   follower  3     40      39       7    10.0.0.1:7600
2       north   leader    3     40      40       0    only dials
3       north   -         -     -       -        2    only dials
keys owned by member 1 33.3 %, 2 33.3 %, 3 33.3 %

FROM  TO  REACHED  ROUND TRIP  SENT    RECEIVED  LOST
1     2   direct   0.41 ms     1.2 MB  890 kB    0
1     3   via 2    12 ms       0 B     999 B     5
2     1   inbound  -           0 B     0 B       0
2     3   inbound  -           0 B     0 B       0

FROM\\TO  1  2  3
1        .  =  2
2        =  .  =
3        ?  =  .
= direct link, N relayed by member N, - unreachable, ? unknown (not contacted)

1 to 3: lost no_link 3, queue_full 2; last error: connecting to 10.0.0.3:7600
    failed: Connection refused
member 2 refused connections: garbage 3, secret 12
member 1: links are encrypted, secret 5f00c0ffee
member 2: links are encrypted, secret 8a00c0ffee, also 5f00c0ffee
c:7680 did not respond: no response within 1s
";
        assert_eq!(format_table(&sample_views()), expected);
    }

    #[test]
    fn large_cluster_fits_80_columns() {
        let reached: Vec<String> = (1..=60).map(|id| format!("via {}", id % 60 + 1)).collect();
        let reached: Vec<&str> = reached.iter().map(String::as_str).collect();
        let mut one = status(1, "pre-candidate", &reached);
        for member in &mut one.members {
            member.last_error = Some("a reason of some length, ".repeat(12));
            (member.sent_bytes, member.round_trip_us) = (u64::MAX, Some(9_999_999));
        }
        one.secrets = (0..8).map(|number| format!("{number:016x}")).collect();
        let table = format_table(&[(endpoint("a"), Ok(one))]);
        let long: Vec<_> =
            table.lines().filter(|line| line.chars().count() > links::WIDTH).collect();
        assert!(long.is_empty(), "{long:#?}");
        let heads: Vec<_> = table.lines().filter(|line| line.starts_with("FROM\\TO")).collect();
        let columns: Vec<_> =
            heads.iter().flat_map(|head| head.split_whitespace().skip(1)).collect();
        assert!(heads.len() > 1);
        assert_eq!(columns, (1..=60).map(|id| id.to_string()).collect::<Vec<_>>());
    }

    #[test]
    fn tables_show_missing_and_insecure_links() {
        let mut one = status(1, "follower", &["self", "not connected"]);
        one.secrets.clear();
        let table = format_table(&[(endpoint("a"), Ok(one))]);
        for expected in [
            "1     2   not connected  -           0 B   0 B       0",
            "1        .  -",
            "2        ?  .",
            "member 1: links are insecure",
        ] {
            assert!(table.lines().any(|line| line == expected), "no {expected:?} in:\n{table}");
        }
    }

    #[test]
    fn single_member_has_no_link_table() {
        let single = Status { leader: Some(1), ..with_lag(status(1, "leader", &["self"]), &[0]) };
        let table = format_table(&[(endpoint("a"), Ok(single))]);
        let expected = "\
cluster c, term 3: member 1 leads
MEMBER  ISLAND  ROLE    TERM  COMMIT  APPLIED  LAG  ADDRESS
1       north   leader  3     40      39       0    10.0.0.1:7600
keys owned by member 1 33.3 %

member 1: links are encrypted, secret 5f00c0ffee
";
        assert_eq!(table, expected);
    }

    #[test]
    fn follower_table_hints_at_leader() {
        let follower = status(1, "follower", &["self", "direct"]);
        let hint = "member 2 leads: add its --endpoint to see the replication lag";
        let table = format_table(&[(endpoint("a"), Ok(follower.clone()))]);
        let row = "2       north   leader    -     -       -        -    only dials";
        assert!(table.lines().any(|line| line == row), "{table}");
        assert!(table.lines().any(|line| line == hint), "{table}");
        let table = format_table(&[(endpoint("a"), Ok(with_lag(follower, &[7, 0])))]);
        assert!(!table.contains(hint), "the lag is known: {table}");
    }

    #[test]
    fn table_shows_full_and_stalled_disks() {
        let full = Status {
            disk: DiskStatus { state: DiskState::Full, for_ms: 1500 },
            ..status(1, "follower", &["self"])
        };
        let stalled = Status {
            disk: DiskStatus { state: DiskState::Stalled, for_ms: 700 },
            ..status(2, "leader", &["direct", "self"])
        };
        let table = format_table(&[(endpoint("a"), Ok(full)), (endpoint("b"), Ok(stalled))]);
        let expected = "member 1: disk full for 1500 ms\nmember 2: disk stalled for 700 ms\n";
        assert!(table.ends_with(expected), "{table}");
    }

    #[test]
    fn json_includes_every_endpoint() {
        let views = vec![
            (endpoint("a"), Ok(status(2, "follower", &["direct", "self"]))),
            (endpoint("b"), Err("gone".into())),
        ];
        let json = to_json(&views);
        assert_eq!(json[0]["status"]["node"], json!(2));
        assert_eq!(json[0]["status"]["members"][0]["reached"], json!("direct"));
        assert_eq!(json[1], json!({ "endpoint": "b:7680", "error": "gone" }));
    }

    #[test]
    fn cluster_views_are_named_by_member() {
        let views = vec![
            (Reporter::Member(1), Ok(status(1, "leader", &["self", "not connected"]))),
            (Reporter::Member(2), Err("it is not connected".into())),
        ];
        let table = format_table(&views);
        assert!(table.ends_with("member 2 did not respond: it is not connected\n"), "{table}");
        let json = to_json(&views);
        assert_eq!(json[0]["member"], json!(1));
        assert_eq!(json[0]["status"]["node"], json!(1));
        assert_eq!(json[1], json!({ "member": 2, "error": "it is not connected" }));
    }

    #[test]
    fn epochs_are_shown_after_recovery() {
        let view = |node, epoch: &str| {
            let own = status(node, "follower", &["direct", "direct", "direct"]);
            (Reporter::Member(node), Ok(Status { epoch: Some(epoch.into()), ..own }))
        };
        let (first, second) = ("0000000000000000", "0001c0ffee000000");
        let table = format_table(&[view(1, first), view(2, first)]);
        assert!(!table.contains("epoch"), "{table}");
        let table = format_table(&[view(1, second), view(2, first), view(3, second)]);
        let expected = "epoch 0000000000000000: member 2\nepoch 0001c0ffee000000: members 1, 3\n";
        assert!(table.ends_with(expected), "{table}");
    }
}
