//! `holm join` and `holm members` add, remove and replace real processes while clients write. Each
//! acknowledged write applies once, few attempts fail, and a removed member exits with code 4.

use crate::security::tls::CERTIFICATES;
use crate::support::{Clients, Run, TestCluster, assert_contains, free_address};
use holm::members::{Member, MemberRole, StorageKind};
use std::fs;

/// The number of attempts that may fail per stopped member: each client's attempt in flight on that
/// member, and one on another member that is about to stop.
const FAILED_MAX: usize = 2 * Clients::COUNT;

fn is_voter(member: &Member) -> bool {
    member.standing == MemberRole::Voter
}

pub(crate) fn has_new_incarnation(member: &Member) -> bool {
    member.reached == "in another incarnation"
}

fn start() -> TestCluster {
    // Frequent snapshots, so that new members are sent one.
    TestCluster::new(3, "snapshot_entries = 10").bootstrap_with_stable_leader()
}

#[test]
#[ignore = "needs a long run; run `cargo xtask ignored`"]
fn all_members_are_replaced_under_load() {
    let mut cluster = start();
    let clients = Clients::start(&cluster);
    for (old, new) in [(1, 4), (2, 5), (3, 6)] {
        // Each new member joins through the member that is removed next, at first the leader.
        let (ticket, flags) = (cluster.holm(old, "members invite").ok(), cluster.register(new));
        let (sponsor, address) = (cluster.peer_address(old), free_address());
        let join = format!("join --ticket {ticket} --member {sponsor} --address {address} {flags}");
        cluster.holm(new, &join).ok();
        // Member 4 leads until the end, when the other two have to elect a successor.
        let timeout_ms = if new == 4 { TestCluster::LONG_ELECTION_TIMEOUT_MS } else { 1_000 };
        cluster.set(new, "election_timeout_ms", timeout_ms);
        cluster.restart(new);
        cluster.wait_for_member(new, new, is_voter);
        cluster.transfer_to(4);
        clients.move_to(&cluster, old + 1..=new);
        cluster.holm(new, &format!("members remove {old}")).ok();
        assert_eq!(cluster.wait_for_exit(old), Some(4));
        clients.wait_for_progress();
    }
    assert!(cluster.members(4).members.iter().map(|member| member.node).eq([4, 5, 6]));
    // The leader is removed while it serves a client.
    cluster.holm(5, "members remove 4").ok();
    assert_eq!(cluster.wait_for_exit(4), Some(4));
    clients.move_to(&cluster, [5, 6]);
    assert!(clients.failed_attempts() <= 4 * FAILED_MAX, "{}", clients.failed_attempts());
    assert_eq!(clients.stop(), cluster.hits(5));
}

#[test]
fn memory_flag_is_refused_for_majority() {
    let mut cluster = start();
    let replace = |cluster: &mut TestCluster, id| {
        cluster.kill(id);
        cluster.configure(id, &cluster.config(id).replace("data_dir =", "storage = 'memory' #"));
        cluster.restart(id);
        let incarnation = cluster.status(id).incarnation;
        cluster.holm(1, &format!("members replace {id} --memory --incarnation {incarnation}"))
    };
    replace(&mut cluster, 2).ok();
    cluster.wait_for_member(1, 2, |it| is_voter(it) && it.storage == StorageKind::Memory);
    replace(&mut cluster, 3).fails(1, "make 2 of 3 voters keep nothing over a restart; give");
}

#[test]
fn replaced_or_removed_member_exits_with_code_4() {
    let mut cluster = start();
    let clients = Clients::start(&cluster);
    // Another incarnation replaces the member while its original data directory is moved aside.
    cluster.kill(3);
    clients.move_to(&cluster, [1, 2]);
    fs::rename(cluster.data_of(3), cluster.path("original")).unwrap();
    cluster.restart(3);
    cluster.wait_for_member(1, 3, has_new_incarnation);
    assert_contains(&cluster.holm(2, "members replace 3").ok(), "member 3 was readmitted; the");
    cluster.wait_for_member(3, 3, is_voter);
    assert_eq!(cluster.members(3).members.len(), 3);
    assert!(clients.failed_attempts() <= FAILED_MAX, "{}", clients.failed_attempts());
    assert_eq!(clients.stop(), cluster.hits(3));

    cluster.kill(3);
    cluster.set(3, "data_dir", "../original");
    cluster.restart(3);
    assert_eq!(cluster.wait_for_exit(3), Some(4));
    assert_contains(&cluster.log(3), "has replaced it; this storage is no longer usable");

    cluster.holm(1, "members remove 3").ok();
    cluster.set(3, "data_dir", "data");
    cluster.restart(3);
    assert_eq!(cluster.wait_for_exit(3), Some(4));
    assert_contains(&cluster.log(3), "member 3 was removed from the cluster: it is not among");
}

#[test]
fn log_of_invited_member_reports_no_surprise() {
    let mut cluster = TestCluster::start(1, "");
    let ticket = cluster.holm(1, "members invite --learner").ok();
    let flags = format!("--member {} {}", cluster.peer_address(1), cluster.register(2));
    cluster.holm(1, &format!("join --ticket {ticket} {flags}")).ok();
    cluster.restart(2);
    cluster.put(2, "key", "value");

    cluster.holm(1, "members remove 2").ok();
    assert_eq!(cluster.wait_for_exit(2), Some(4));
    assert_contains(&cluster.log(2), "waiting for this member's cluster");
    assert_contains(&cluster.log(2), "member 2 stopped: ");
}

#[test]
fn wrong_port_names_the_other_port() {
    let cluster = TestCluster::start(1, "");
    let ca = format!("{CERTIFICATES}/authority.pem");
    for scheme in ["http", "https"] {
        let get = format!("kv get a --endpoint {scheme}://{}", cluster.peer_address(1));
        cluster.holm(1, &get).args(["--ca", &ca]).fails(1, "specify the HTTP port");
    }

    let ticket = cluster.holm(1, "members invite").ok();
    let flags = "--secret-file node1/secrets --dir new --timeout 1ms";
    let join = format!("join --ticket {ticket} --member {} {flags}", cluster.endpoint(1));
    cluster.holm(1, &join).fails(6, "its peer port");
}
