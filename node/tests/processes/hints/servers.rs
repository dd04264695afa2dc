//! An operator of two `holm serve` processes, with the problems that only a server can have.

use super::Step;
use crate::security::tls::copy_certificates;
use crate::security::{entry, new_token};
use crate::support::{Run, TestCluster, free_address, poll};
use holm::server::access::Token;
use serde_json::Value;
use std::fs;

const RELOADED: &str = "tokens and certificates for HTTP were reloaded";

pub(super) struct Servers {
    cluster: TestCluster,
    token: Token,
    /// The entries for tokens that member 1 has, but member 2 lacks.
    new_tokens: String,
    /// The flags with which the commands reach member 1.
    flags: String,
}

/// Causes a problem, follows the step, and checks the end.
pub(super) fn run(cause: fn(&mut Servers), (code, quotation, remedy): Step<fn(&mut Servers)>) {
    let cluster = TestCluster::start(2, "store_bytes_max = '8MiB'");
    copy_certificates(&cluster);
    let mut servers =
        Servers { cluster, token: new_token(), new_tokens: String::new(), flags: String::new() };
    cause(&mut servers);

    let has_hint = |problem: &Value| {
        let hint = problem["hint"].as_str().unwrap();
        problem["code"] == code.to_string() && hint.contains(quotation)
    };
    poll(
        || servers.problems(),
        |problems| problems.as_ref().is_some_and(|all| all.iter().any(has_hint)),
    );
    remedy(&mut servers);

    // A busy machine may have slow or full disks, whatever the operator does.
    let is_of_machine = |problem: &Value| problem["code"].as_str().unwrap().starts_with("disk_");
    poll(
        || servers.problems(),
        |problems| problems.as_ref().is_some_and(|all| all.iter().all(is_of_machine)),
    );

    let list = servers.ask("members list").unwrap();
    let roles = list["members"].as_array().unwrap().iter().map(|member| &member["standing"]);
    assert_eq!(Vec::from_iter(roles), ["voter", "voter"]);
}

impl Servers {
    /// Returns the JSON output of a command, if it succeeds.
    fn ask(&self, command: &str) -> Option<Value> {
        let mut holm = self.cluster.holm(1, &format!("{command} -o json {}", self.flags));
        let outcome = holm.env("HOLM_TOKEN", self.token.reveal()).run();
        (outcome.code == 0).then(|| serde_json::from_str(&outcome.stdout).unwrap())
    }

    fn problems(&self) -> Option<Vec<Value>> {
        self.ask("status")?[0]["problems"].as_array().cloned()
    }

    fn append(&self, id: u64, text: &str) {
        self.cluster.configure(id, &(self.cluster.config(id) + text));
    }

    fn restart(&mut self, id: u64) {
        self.cluster.kill(id);
        self.cluster.restart(id);
    }

    /// Reloads a member's files, once it handles the signal.
    fn reload(&self, id: u64, message: &str) {
        poll(
            || self.problems(),
            |problems| {
                problems
                    .as_ref()
                    .is_some_and(|all| all.iter().all(|it| it["code"] != "unreachable"))
            },
        );
        self.cluster.reload(id, message);
    }

    pub(super) fn protect_first(&mut self) {
        self.new_tokens = entry("operator", "admin", &self.token);
        self.append(1, &self.new_tokens);
        self.restart(1);
    }

    pub(super) fn copy_tokens_and_restart(&mut self) {
        self.append(2, &self.new_tokens);
        self.restart(2);
    }

    fn protect_both(&mut self) {
        self.protect_first();
        self.copy_tokens_and_restart();
    }

    pub(super) fn add_token_to_first(&mut self) {
        self.protect_both();
        self.new_tokens = entry("reader", "read", &new_token());
        self.append(1, &self.new_tokens);
        self.restart(1);
    }

    pub(super) fn copy_tokens_and_reload(&mut self) {
        self.append(2, &self.new_tokens);
        self.reload(2, RELOADED);
    }

    pub(super) fn reload_broken_file(&mut self) {
        self.append(2, "\nmistake");
        self.reload(2, "holm.toml");
    }

    pub(super) fn repair_file(&mut self) {
        self.cluster.configure(2, &self.cluster.config(2).replace("mistake", ""));
        self.reload(2, RELOADED);
    }

    fn enable_tls(&mut self, id: u64, certificate: &str) {
        self.cluster.set(id, "tls_cert", certificate);
        self.cluster.set(id, "tls_key", "../member.key");
        self.restart(id);
    }

    pub(super) fn enable_tls_on_second(&mut self) {
        self.protect_both();
        self.enable_tls(2, "../member.pem");
    }

    pub(super) fn enable_tls_on_first(&mut self) {
        self.enable_tls(1, "../member.pem");
        self.flags = "--ca authority.pem".into();
    }

    pub(super) fn install_expired_certificate(&mut self) {
        let chain = self.cluster.read("member.pem") + &self.cluster.read("expired.pem");
        fs::write(self.cluster.path("chain.pem"), chain).unwrap();
        self.enable_tls(2, "../chain.pem");
    }

    pub(super) fn renew_certificate(&mut self) {
        fs::copy(self.cluster.path("member.pem"), self.cluster.path("chain.pem")).unwrap();
        self.restart(2);
    }

    pub(super) fn add_wrong_endpoint(&mut self) {
        self.flags = format!("--endpoint {},{}", self.cluster.endpoint(1), free_address());
    }

    pub(super) fn remove_wrong_endpoint(&mut self) {
        self.flags.clear();
    }

    pub(super) fn override_copied_data(&mut self) {
        self.cluster.kill(2);
        self.cluster.prelude = "[ -d state ] || cp -R node2/data state\n\
                                export HOLM_STATE_DIR=$PWD/state"
            .into();
        self.cluster.restart(2);
    }

    pub(super) fn move_data_aside(&mut self) {
        fs::rename(self.cluster.data_of(2), self.cluster.path("aside")).unwrap();
        self.restart(2);
    }
}
