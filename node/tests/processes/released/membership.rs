//! Changes of the membership: a learner, a replaced member and an unused join ticket. [`fill`] uses
//! a release's binary, and [`check`] this build.

use super::fixture::ADDRESSES;
use super::{Release, V0_1_2};
use crate::support::{Run, TestCluster, command, poll, request};
use serde_json::Value;
use std::fs;
use std::process::Command;

/// The member that loses its disk.
const REPLACED: u64 = 2;
/// Keeps the ids of unused tickets apart from those of the learners.
const UNUSED_ID_OFFSET: usize = 10;
/// The fields of `GET /v1/members` that come from the stored configuration.
const STORED_FIELDS: [&str; 7] =
    ["node", "incarnation", "standing", "island", "key", "weight", "witness"];

/// Adds a learner that never starts, and replaces a member. Leaves a ticket in `PART.ticket`.
pub(super) fn fill(cluster: &mut TestCluster, release: Release, part: &str) {
    let learner = if release >= V0_1_2 { "--learner" } else { "" };
    let invite = |id| cluster.holm(1, &format!("members invite --id {id} --ttl 1d {learner}")).ok();
    let id = list(cluster).len() + 1;
    join(cluster, &invite(id), ADDRESSES[0], "learner").ok();
    fs::remove_dir_all(cluster.path("learner")).unwrap();
    if release < V0_1_2 {
        cluster.holm(1, &format!("members demote {id}")).ok();
    }

    let ticket = invite(id + UNUSED_ID_OFFSET);
    fs::write(cluster.path(&format!("{part}.ticket")), ticket).unwrap();

    // The commands fail until the members concerned are connected.
    let repeat = |cluster: &TestCluster, line: &str| {
        poll(|| cluster.holm(1, line).run(), |outcome| outcome.code == 0);
    };
    repeat(cluster, "transfer --to 1");
    cluster.wipe(REPLACED);
    cluster.restart(REPLACED);
    repeat(cluster, &format!("members replace {REPLACED}"));

    let is_readmitted =
        |member: &Value| member["node"] == REPLACED && member["standing"] == "voter";
    poll(|| list(cluster), |members| members.iter().any(is_readmitted));
    cluster.hits(REPLACED);
}

/// Saves the members as the release lists them.
pub(super) fn save_list(cluster: &TestCluster) {
    let lines: String = list(cluster).iter().map(|member| format!("{member}\n")).collect();
    fs::write(cluster.path("members.jsonl"), lines).unwrap();
}

/// Checks that the members are those of [`save_list`], and that each ticket admits one more.
pub(super) fn check(cluster: &TestCluster, release: Release, parts: &[&str]) {
    let saved = cluster.read("members.jsonl");
    let saved: Vec<Value> = saved.lines().map(|line| line.parse().unwrap()).collect();
    assert_eq!(list(cluster), saved);

    let standings: Vec<_> =
        saved.iter().map(|member| member["standing"].as_str().unwrap()).collect();
    assert_eq!(standings, ["voter", "voter", "voter", "learner", "learner"]);
    assert_eq!(saved[2]["witness"] == true, release >= V0_1_2);

    for part in parts {
        let ticket = cluster.read(&format!("{part}.ticket"));
        let before = list(cluster).len();
        join(cluster, &ticket, &cluster.peer_address(1), &format!("{part}.joined")).ok();
        assert_eq!(list(cluster).len(), before + 1, "the ticket of {part}");
    }
}

/// Builds the command without `TestCluster::holm`, because 0.1.0 has no `--timeout` here.
fn join(cluster: &TestCluster, ticket: &str, sponsor: &str, directory: &str) -> Command {
    let flags = format!("--member {sponsor} --secret-file node1/secrets --dir {directory}");
    let mut join = command(&cluster.program, &format!("join --ticket {ticket} {flags}"));
    join.current_dir(cluster.directory());
    join
}

/// Returns the stored fields of each member.
fn list(cluster: &TestCluster) -> Vec<Value> {
    let response = cluster.json(1, &request("GET /v1/members"));
    let stored_fields = |member: &Value| -> Value {
        STORED_FIELDS.into_iter().map(|field| (field, member[field].clone())).collect()
    };
    response["members"].as_array().unwrap().iter().map(stored_fields).collect()
}
