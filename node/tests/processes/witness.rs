//! Two sites that only dial out and a witness, as real processes: setup, status, the witness's API,
//! membership changes, and recovery after both sites have failed in turn.

use crate::browser::Browser;
use crate::members::{Joined, holm, run_ok, wait_until};
use crate::polling::WAIT_TIMEOUT;
use holm::members::{MemberRole, Members};
use holm::server::client::{ClientRequest, Endpoint};
use holm::server::cluster::{Cluster, Plan, free_ports};
use holm::topology::Topology;
use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

fn free_address() -> String {
    format!("127.0.0.1:{}", free_ports(1).unwrap()[0])
}

async fn start(topology: Topology) -> Cluster {
    let plan = Plan { topology, listens: [].into(), settings: "segment_bytes = 8388608".into() };
    let program = Path::new(env!("CARGO_BIN_EXE_holm"));
    Cluster::start_with_plan(program, plan, WAIT_TIMEOUT).await.unwrap()
}

/// Starts the data members 1 and 2, which can't dial each other, and the witness 3.
async fn start_sites() -> Cluster {
    let sites = Topology::from_sites(&[("north", &[&free_address()]), ("south", &[])]);
    let cluster = start(sites.with_witness(&free_address())).await;
    wait_for_witness(&cluster, 1, "standby", true).await;
    cluster
}

async fn wait_for_witness(cluster: &Cluster, id: u64, state: &str, is_redundant: bool) {
    let expected = json!({ "node": 3, "state": state, "redundant": is_redundant });
    let start = Instant::now();
    loop {
        let response = cluster.send(id, &ClientRequest::get("/v1/status"), WAIT_TIMEOUT).await;
        let status: Value = response.ok().and_then(|response| response.json()).unwrap_or_default();
        if status["witness"] == expected {
            return;
        }
        assert!(start.elapsed() < WAIT_TIMEOUT, "{status:#}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Runs a command against member `id`, and returns its output.
fn run(cluster: &Cluster, id: u64, line: &str) -> String {
    run_ok(cluster.endpoint(id), &line.split(' ').collect::<Vec<_>>())
}

/// Runs a command that must fail, and returns its error.
fn run_failing(line: &str) -> String {
    let output = holm(&line.split(' ').collect::<Vec<_>>());
    assert_eq!(output.status.code(), Some(1), "{line}: {output:?}");
    String::from_utf8(output.stderr).unwrap()
}

fn is_voting_witness(members: &Members, id: u64) -> bool {
    let member = members.members.iter().find(|member| member.node == id);
    member.is_some_and(|member| member.is_witness() && member.standing == MemberRole::Voter)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn witness_serves_only_monitoring() {
    let cluster = start_sites().await;
    let both = format!("{},{}", cluster.endpoint(3), cluster.endpoint(1));
    assert!(holm(&["kv", "put", "key", "value", "--endpoint", &both]).status.success());
    for path in ["kv/key", "kv?consistency=local", "couriers", "backup", "claims/a", "members"] {
        let request = ClientRequest::get(format!("/v1/{path}"));
        let response = cluster.send(3, &request, WAIT_TIMEOUT).await.unwrap();
        let body: Value = response.json().unwrap();
        assert_eq!((response.status.as_u16(), &body["error"]), (503, &json!("witness")), "{path}");
    }
    for path in ["/health/ready", "/metrics", "/v1/members?consistency=local"] {
        // During an election, no member is ready.
        let (witness, request) = ([cluster.endpoint(3).clone()], ClientRequest::get(path));
        let response = cluster.client().send_with_retries(&witness, &request, WAIT_TIMEOUT).await;
        assert_eq!(response.unwrap().status, 200, "{path}");
    }
    for id in [1, 3] {
        let start = Instant::now();
        loop {
            let text = run(&cluster, id, "status");
            if text.contains(" healthy: ") && text.contains("witness, and is on standby") {
                break;
            }
            assert!(start.elapsed() < WAIT_TIMEOUT, "{text}");
        }
    }
    assert!(run(&cluster, 1, "members list").contains("voter (witness)"));
    assert!(run(&cluster, 1, "verify").contains("all members have the same state"));
    assert_eq!(run(&cluster, 1, "snapshot").lines().count(), 2, "the data members");
    for line in ["transfer --to 3", "members invite --witness", "members replace 2 --witness"] {
        let error = run_failing(&format!("{line} --endpoint {}", cluster.endpoint(1)));
        assert!(error.contains("witness"), "{line}: {error}");
    }
    let views = cluster.send(1, &ClientRequest::get("/v1/cluster"), WAIT_TIMEOUT).await.unwrap();
    let views: Value = views.json().unwrap();
    assert_eq!(views["members"][2]["page"], Value::Null, "browsers must not fail over to it");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsafe_joins_are_refused() {
    let cluster = start_sites().await;
    let topology = fs::read_to_string(cluster.directory().join("topology.toml")).unwrap();
    let topology = Topology::parse(&topology).unwrap();
    let address = |id| topology.member(id).unwrap().address.clone().unwrap();
    let witness_first = format!("{},{}", address(3), address(1));
    for (invite, member, expected) in [
        ("members invite", address(3), "must not be sent tickets"),
        ("members invite --witness --id 3", witness_first, "a join can't change its key"),
    ] {
        let ticket = run(&cluster, 1, invite);
        let (secrets, dir) = (cluster.secrets_of(1), cluster.directory().join(&member));
        let files = format!("--secret-file {} --dir {}", secrets.display(), dir.display());
        let error = run_failing(&format!("join --ticket {ticket} --member {member} {files}"));
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sites_failing_in_turn_need_recovery() {
    let mut cluster = start_sites().await;
    run(&cluster, 1, "kv put early both-sites");
    cluster.kill(2).unwrap();
    run(&cluster, 1, "kv put late one-site");
    wait_for_witness(&cluster, 1, "active", false).await;
    let text = run(&cluster, 1, "status");
    assert!(text.contains("warning: recent writes exist at one site only"), "{text}");

    cluster.kill(1).unwrap();
    let config = cluster.directory().join("node2/holm.toml");
    let line = format!("recover --config {} --members 1,2,3 --wait 300ms --yes", config.display());
    let output = holm(&line.split(' ').collect::<Vec<_>>());
    assert!(output.status.success(), "{output:?}");
    cluster.kill(3).unwrap();
    cluster.restart(2).unwrap();
    for id in [3, 1] {
        fs::remove_dir_all(cluster.data_of(id)).unwrap();
        cluster.restart(id).unwrap();
        let is_back = |members: &Members| {
            let mut members = members.members.iter();
            members.any(|member| member.node == id && member.reached == "in another incarnation")
        };
        wait_until(cluster.endpoint(2), is_back).await;
    }
    for id in [1, 3] {
        run(&cluster, 2, &format!("members replace {id}"));
        let is_current = |members: &Members| {
            members.members.iter().any(|member| member.node == id && member.trails == Some(0))
        };
        wait_until(cluster.endpoint(2), is_current).await;
        run(&cluster, 2, &format!("members promote {id}"));
    }
    wait_until(cluster.endpoint(2), |members| is_voting_witness(members, 3)).await;
    wait_for_witness(&cluster, 1, "standby", true).await;
    assert_eq!(run(&cluster, 1, "kv get early"), "both-sites");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ticket_admits_witness_until_removal() {
    let [first, second, address, http] = [(); 4].map(|()| free_address());
    let cluster = start(Topology::from_addresses([&first, &second])).await;
    let dir = cluster.directory().join("witness");
    let join = |ticket: &str| {
        let (secrets, dir) = (cluster.secrets_of(1), dir.display());
        let files = format!("--secret-file {} --dir {dir}", secrets.display());
        format!("join --ticket {ticket} --member {first} {files} --address {address} --http {http}")
    };
    let data_ticket = run(&cluster, 1, "members invite --id 3");
    let error = run_failing(&format!("{} --witness", join(&data_ticket)));
    assert!(error.contains("the ticket is for a member that holds data"), "{error}");

    let line = join(&run(&cluster, 1, "members invite --witness --id 3"));
    let output = holm(&line.split(' ').collect::<Vec<_>>());
    assert!(String::from_utf8_lossy(&output.stdout).contains("as the witness"), "{output:?}");
    let mut witness = Joined::serve(&dir, Endpoint::parse(&http).unwrap());
    wait_until(cluster.endpoint(1), |members| is_voting_witness(members, 3)).await;
    run(&cluster, 1, "members remove 3");
    assert_eq!(witness.wait_for_exit().await, Some(4));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn witness_replaces_cloud_data_member() {
    let [cloud, address, http] = [(); 3].map(|()| free_address());
    let mut topology =
        Topology::from_sites(&[("north", &[]), ("south", &[]), ("cloud", &[&cloud])]);
    topology.links.retain(|link| link.to != "cloud");
    let cluster = start(topology).await;
    let dir = cluster.directory().join("witness");
    fs::create_dir(&dir).unwrap();
    let key = holm(&["keygen", "--out", dir.join("member.key").to_str().unwrap()]).stdout;
    let key = String::from_utf8(key).unwrap().trim().to_owned();
    let entry = format!("id = 4\nisland = 'cloud'\naddress = '{address}'\nkey = '{key}'");
    let topology = fs::read_to_string(cluster.directory().join("topology.toml")).unwrap();
    let config = format!(
        "cluster = 'local'\nnode = 4\nsecrets = '../node3/secrets'\nkey = 'member.key'\n\
         data_dir = 'data'\nlisten = '{address}'\nhttp = '{http}'\n\
         {topology}\n[[members]]\n{entry}\nwitness = true\n"
    );
    fs::write(dir.join("holm.toml"), config).unwrap();
    let _witness = Joined::serve(&dir, Endpoint::parse(&http).unwrap());

    let add = format!("members add 4 --witness --island cloud --address {address} --key {key}");
    run(&cluster, 1, &add);
    wait_until(cluster.endpoint(1), |members| is_voting_witness(members, 4)).await;
    run(&cluster, 1, "members remove 3");
    wait_until(cluster.endpoint(2), |members| members.members.len() == 3).await;
    run(&cluster, 2, "kv put key value");
    assert_eq!(run(&cluster, 1, "kv get key"), "value");
}

#[test]
fn witness_demo_finds_no_data() {
    let output = holm(&["demo", "--witness"]);
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && text.contains("contain none of the data"), "{output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium; run `cargo xtask ignored`"]
async fn page_shows_witness_and_warning() {
    let mut cluster = start_sites().await;
    let mut browser = Browser::open(&cluster.endpoint(3).to_string());
    browser.wait_for_text("#members tr[data-member='3']", "witness (standby)");
    assert!(!browser.text("#members tr[data-member='3']").contains("Make leader"));
    browser.wait_until("document.getElementById('data').offsetParent === null");
    cluster.kill(2).unwrap();
    run(&cluster, 1, "kv put key value");
    browser.wait_for_text("#troubles", "one site only");
    browser.wait_for_text("#members tr[data-member='3']", "witness (active)");
    assert!(browser.errors().is_empty(), "{:?}", browser.errors());
}
