//! `holm status`: each endpoint's own status, or with `--cluster` one member's view of all, as JSON
//! or as tables of the members and their links.

mod links;

use super::client::request_json;
use super::{ClientArgs, Failure, Output};
use crate::server::client::{Ask, Endpoint};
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

/// TRAILS: how many entries it is behind the leader.
const COLUMNS: [&str; 8] =
    ["MEMBER", "ISLAND", "ROLE", "TERM", "COMMIT", "APPLIED", "TRAILS", "ADDRESS"];
/// Shown where no asked member knows the value.
const UNKNOWN: &str = "-";

type StatusView = (Reporter, Result<Status, String>);

/// Whose status it is.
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

/// The answer of `/v1/cluster`.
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

/// Asks every endpoint for its own status; fails if none answers.
pub(super) async fn run(at: &ClientArgs, output: Output) -> Result<(), Failure> {
    let client = at.client()?;
    let mut views: Vec<StatusView> = Vec::new();
    for endpoint in &at.endpoint {
        let answer = client.ask(endpoint, &Ask::get("/v1/status"), at.timeout).await;
        let status = answer.map_err(|error| error.problem).and_then(|answer| {
            answer.json().ok_or_else(|| format!("{}: not the status of a member", answer.status))
        });
        views.push((Reporter::Endpoint(endpoint.clone()), status));
    }
    show(&views, output)
}

/// Asks the first endpoint that answers for the status of all members.
pub(super) async fn of_cluster(at: &ClientArgs, output: Output) -> Result<(), Failure> {
    let cluster: ClusterStatus = request_json(at, &Ask::get("/v1/cluster")).await?;
    let view = |MemberView { node, status, error }| {
        (Reporter::Member(node), status.ok_or_else(|| error.unwrap_or_default()))
    };
    let views: Vec<StatusView> = cluster.members.into_iter().map(view).collect();
    show(&views, output)
}

fn show(views: &[StatusView], output: Output) -> Result<(), Failure> {
    super::show(output, &as_json(views), || as_table(views))?;
    if views.iter().any(|(_, status)| status.is_ok()) {
        return Ok(());
    }
    Err("no member answered; name others with --endpoint".into())
}

fn as_json(views: &[StatusView]) -> Value {
    let view = |(who, status): &StatusView| {
        let mut view = match who {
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

fn as_table(views: &[StatusView]) -> String {
    let statuses: BTreeMap<u64, &Status> = views
        .iter()
        .filter_map(|(_, status)| status.as_ref().ok().map(|status| (status.node, status)))
        .collect();
    let latest = statuses.values().max_by_key(|status| status.term);
    let leader = latest.and_then(|status| status.leader);
    let mut text = String::new();
    if let Some(status) = latest {
        let mut rows = vec![COLUMNS.map(str::to_owned).to_vec()];
        for (id, member) in members(&statuses) {
            rows.push(row(id, member, statuses.get(&id).copied(), leader));
        }
        let leads = leader.map_or("no leader is known".into(), |id| format!("member {id} leads"));
        line(&mut text, &format!("cluster {}, term {}: {leads}", status.cluster, status.term));
        for row in aligned(&rows) {
            line(&mut text, &row);
        }
        let trails_known = |status: &Status| status.members.iter().all(|one| one.trails.is_some());
        let unknown = !statuses.values().any(|status| trails_known(status));
        if let Some(id) = leader.filter(|id| unknown && !statuses.contains_key(id)) {
            let hint = "add its --endpoint to see how far the others trail it";
            line(&mut text, &format!("member {id} leads: {hint}"));
        }
    }
    if let Some(status) = latest {
        links::wrapped(&mut text, &shares(status));
    }
    text.push_str(&links::text(&statuses));
    epochs(&mut text, &statuses);
    for status in statuses.values().filter(|status| status.disk.state != DiskState::Ok) {
        line(&mut text, &format!("member {}: disk {}", status.node, status.disk));
    }
    for status in statuses.values() {
        let state = match status.role() {
            Role::Repairing => "has lost entries to corruption, and waits for the other members",
            Role::Diverged => {
                "has diverged: its log contradicts the leader's, so it refuses reads and writes; \
                 empty its data_dir and run `holm members replace` for it"
            }
            _ => continue,
        };
        links::wrapped(&mut text, &format!("member {} {state}", status.node));
    }
    for (who, status) in views {
        if let Err(error) = status {
            line(&mut text, &format!("{who} did not answer: {error}"));
        }
    }
    text
}

/// The members' epochs, if the cluster was ever recovered.
fn epochs(text: &mut String, statuses: &BTreeMap<u64, &Status>) {
    let mut members = BTreeMap::<&str, Vec<String>>::new();
    for status in statuses.values() {
        if let Some(epoch) = &status.epoch {
            members.entry(epoch).or_default().push(status.node.to_string());
        }
    }
    let recovered = members.keys().any(|epoch| epoch.bytes().any(|digit| digit != b'0'));
    for (epoch, members) in members.iter().filter(|_| recovered) {
        let of = if members.len() == 1 { "member" } else { "members" };
        links::wrapped(text, &format!("epoch {epoch}: {of} {}", members.join(", ")));
    }
}

/// The share of keys that each member owns (docs/rendezvous.md).
fn shares(status: &Status) -> String {
    let share = |member: &MemberStatus| {
        let tenths = (member.owns_ppm + 500) / 1_000;
        format!("{} {}.{} %", member.node, tenths / 10, tenths % 10)
    };
    let all: Vec<String> = status.members.iter().map(share).collect();
    format!("keys owned by member {}", all.join(", "))
}

/// Every known member, as the leader sees it if the leader was asked.
fn members<'a>(statuses: &BTreeMap<u64, &'a Status>) -> BTreeMap<u64, Option<&'a MemberStatus>> {
    let mut found: BTreeMap<u64, Option<&MemberStatus>> =
        statuses.keys().map(|id| (*id, None)).collect();
    for status in statuses.values() {
        for member in &status.members {
            let known = found.entry(member.node).or_default();
            if known.is_none_or(|known| known.trails.is_none()) {
                *known = Some(member);
            }
        }
    }
    found
}

fn row(
    id: u64,
    member: Option<&MemberStatus>,
    own: Option<&Status>,
    leader: Option<u64>,
) -> Vec<String> {
    let unknown = || UNKNOWN.to_owned();
    let number = |number: Option<u64>| number.map_or_else(unknown, |number| number.to_string());
    let role = match own {
        Some(status) => status.role.clone(),
        None if leader == Some(id) => "leader".into(),
        None => unknown(),
    };
    let address = member.map(|member| member.address.as_deref().unwrap_or("only dials"));
    vec![
        id.to_string(),
        member.map_or_else(unknown, |member| member.island.clone()),
        role,
        number(own.map(|status| status.term)),
        number(own.map(|status| status.commit)),
        number(own.map(|status| status.applied)),
        number(member.and_then(|member| member.trails)),
        address.unwrap_or(UNKNOWN).to_owned(),
    ]
}

pub(super) fn aligned(rows: &[Vec<String>]) -> Vec<String> {
    let columns = rows.first().map_or(0, Vec::len);
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max();
    let widths: Vec<usize> = (0..columns).map(|column| width(column).unwrap_or(0)).collect();
    let cells = |row: &Vec<String>| {
        let padded: Vec<String> =
            row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        padded.join("  ").trim_end().to_owned()
    };
    rows.iter().map(cells).collect()
}

fn line(text: &mut String, line: &str) {
    writeln!(text, "{line}").expect("writing to a String can't fail");
}

#[cfg(test)]
mod tests;
