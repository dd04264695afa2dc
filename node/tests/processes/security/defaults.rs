//! The access of a user who changes no setting: every member needs a token, the command finds the
//! one from `holm init`, and no token leaves the machine in plaintext.

use super::member::{Member, connect, exchange};
use super::{entry, new_token};
use crate::support::{
    PROGRAM, RUNTIME, Run, TestCluster, admit, assert_contains, command, free_address, holm,
};
use holm::{Error, Remote};
use holm_runtime::testing::Counter;
use std::fs;
use std::process::Stdio;

const NO_TOKEN: &str = "the request has no token";
/// Holm takes this spelling of 127.0.0.1 for the name of another machine.
const NAME: &str = "0x7f.0.0.1";

#[test]
fn only_the_owner_of_the_files_of_init_has_access() {
    admit();
    let root = tempfile::tempdir().unwrap();
    holm(&format!("init --dir c --address {}", free_address())).current_dir(&root).ok();

    let http = free_address();
    for path in ["c/node1/holm.toml", "c/client/env.sh"].map(|name| root.path().join(name)) {
        let text = fs::read_to_string(&path).unwrap();
        fs::write(path, text.replace("127.0.0.1:7680", &http)).unwrap();
    }
    let mut serve = holm("serve --bootstrap-if-empty --config c/node1/holm.toml");
    let _member = serve.current_dir(&root).stderr(Stdio::null()).background();

    let put = format!("kv put a b --timeout 60s --endpoint {http}");
    holm(&put).current_dir(&root).ok();

    let elsewhere = tempfile::tempdir().unwrap();
    holm(&put).current_dir(&elsewhere).fails(1, NO_TOKEN);

    let mut shell = command("sh", "-c");
    shell.args([". \"$1\"/c/client/env.sh; \"$0\" kv get a", PROGRAM]).arg(root.path());
    assert_eq!(shell.current_dir(&elsewhere).ok(), "b");
}

#[test]
fn member_without_a_token_starts_only_after_the_step_in_its_error() {
    let mut cluster = TestCluster::new(1, "");
    let old_config = cluster.config(1).replace("auth = ", "# ");
    cluster.configure(1, &old_config);

    let step = "token new --name admin --role admin --out admin.token";
    for flag in ["--check", "--bootstrap"] {
        cluster.holm(1, &format!("serve --config node1/holm.toml {flag}")).fails(2, step);
    }

    // The timer's backup serves nothing, and lacks the variables of the member's unit.
    let rotate = "backup daily --rotate --config node1/holm.toml";
    let stderr = cluster.holm(1, rotate).run().stderr;
    assert!(stderr.contains("node1") && !stderr.contains(step), "{stderr}");

    let mut check_open = cluster.holm(1, "serve --config node1/holm.toml --check");
    check_open.env("HOLM_AUTH", "off").ok();

    let entry = holm(step).current_dir(cluster.path("node1")).ok();
    cluster.configure(1, &(old_config + &entry));
    check_open.fails(2, "contradicts [[tokens]]");
    cluster.launch_all(holm::config::Start::Bootstrap);
    cluster.holm(1, "kv put a b").ok();
}

#[test]
fn init_turns_authentication_off_only_on_request() {
    let root = tempfile::tempdir().unwrap();
    let init = |flags: &str, auth: &str| {
        let mut init = holm(&format!("init --members 1 {flags}"));
        init.current_dir(&root).env("HOLM_AUTH", auth);
        init
    };
    let config = |dir| fs::read_to_string(root.path().join(dir).join("node1/holm.toml")).unwrap();

    init("--dir open", "off").ok();
    assert_contains(&config("open"), "auth = \"off\"");
    assert!(!root.path().join("open/node1/admin.token").exists());
    holm("serve --check --config open/node1/holm.toml").current_dir(&root).ok();

    init("--dir tls --tls", "off").ok();
    assert_contains(&config("tls"), "[[tokens]]");
    init("--dir typo", "on").fails(2, "HOLM_AUTH");
    init("--dir unset", "").env("HOLM_NODE", "holm-0").ok();
    assert!(root.path().join("unset/node1/admin.token").exists());
}

#[test]
fn member_that_joins_an_open_cluster_needs_a_token() {
    let mut cluster = TestCluster::start(1, "");
    let ticket = cluster.holm(1, "members invite --learner").ok();
    let flags = cluster.register(2);
    let join = format!("join --ticket {ticket} --member {} {flags}", cluster.peer_address(1));
    let joined = cluster.holm(1, &join).env_remove("HOLM_AUTH").ok();
    assert_contains(&joined, "node2/admin.token");
    assert_contains(&joined, "the other members serve everyone");

    cluster.restart(2);
    cluster.holm(2, "kv put a b").ok();
    cluster.holm(2, "kv put a b").current_dir(cluster.path("node1")).fails(1, NO_TOKEN);
}

#[test]
fn witness_with_its_own_token_ends_no_failover() {
    let mut cluster = crate::witness::sites();
    let step = "token new --name witness --role admin --out admin.token";
    let entry = holm(step).current_dir(cluster.path("node3")).ok();
    cluster.configure(3, &(cluster.config(3).replace("auth = ", "# ") + &entry));
    cluster.launch_all(holm::config::Start::Bootstrap);

    let elsewhere = tempfile::tempdir().unwrap();
    cluster.holm(3, "members list").current_dir(&elsewhere).fails(1, NO_TOKEN);
    let both = format!("kv put a b --endpoint={},{}", cluster.endpoint(3), cluster.endpoint(1));
    cluster.holm(3, &both).current_dir(&elsewhere).ok();
}

#[test]
fn auth_off_refuses_an_unknown_host() {
    let member = Member::start("");
    let stream = connect(&member);
    for (host, status) in [("localhost", "200"), ("site.example", "403")] {
        let response =
            exchange(&stream, &format!("GET /v1/status HTTP/1.1\r\nhost: {host}\r\n\r\n"));
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{response}");
    }
}

#[test]
fn clients_send_a_token_in_plaintext_only_on_request() {
    let token = new_token();
    let member = Member::start(&entry("admin", "admin", &token));
    let endpoint = member.address.replace("127.0.0.1", NAME);
    let run = |line: String| {
        let mut holm = member.holm(1, &line);
        holm.env("HOLM_TOKEN", token.reveal());
        holm
    };

    run(format!("kv put a b --endpoint http://{endpoint}")).ok();
    for line in ["kv get a", "status", "status --ready", "verify", "locks", "members invite"] {
        run(format!("{line} --endpoint {},{endpoint}", member.address)).fails(1, "unencrypted");
    }

    let remote = Remote::<Counter>::new([endpoint]).token(token.reveal());
    let error = RUNTIME.block_on(remote.propose(1)).unwrap_err();
    assert!(matches!(&error, Error::Rejected { code, .. } if code == "invalid setting"), "{error}");
    assert_contains(&error.to_string(), "unencrypted; specify a CA file with `Remote::tls`");
}
