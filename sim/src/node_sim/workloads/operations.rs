//! The workload for the calls with which an application monitors and operates a member.
//!
//! Invariants:
//! - A member reports its own settings, and no corruption unless a disk fault was injected.
//! - The member list and the version are linearizable, and the placement lists only members.
//! - A membership change that expects an outdated configuration is refused.
//! - A member reports the secrets that it was given.
//! - A member that was shut down says so, and accepts no further request.

use super::clients::{NodeClient, tolerate};
use super::server_calls::{check_record, check_remote_calls};
use crate::common::excuse::Excuse;
use crate::common::random::Random;
use crate::node_sim::context::conditions::is_witness;
use crate::node_sim::context::configurations;
use crate::node_sim::context::findings::may_be_corrupt;
use crate::node_sim::context::findings::{action_count, count_event, ensure, event_count, report};
use crate::node_sim::schedule::call::Call;
use crate::node_sim::schedule::streams;
use crate::node_sim::world::any_node::with_node;
use crate::node_sim::world::calls;
use crate::node_sim::world::member::{Member, configured};
use crate::node_sim::world::process::SHUTDOWNS;
use crate::node_sim::world::register::Register;
use crate::node_sim::world::requests::request;
use holm_raft_core::MemberRole;
use holm_runtime::handle::NodeInternals;
use holm_runtime::health::diagnosis::Verdict;
use holm_runtime::members::{Change, ChangeOptions, Members};
use holm_runtime::rendezvous::Affinity;
use holm_runtime::{
    Consistency, Error, Index, KeyRing, Node, ReadOptions, Secret, Security, StateMachine, Stop,
};
use std::fmt::Display;

const NAME: &str = "a member describes itself correctly";
const SECRETS_SENT: &str = "secrets sent";
const SECRETS_ANSWERED: &str = "secrets answered";
const SHUTDOWN: &str = "a shutdown stops the member";

fn check_equal<T: PartialEq + Display>(member: u64, subject: &str, actual: T, expected: T) {
    ensure(actual == expected, NAME, || {
        format!("member {member} reports {subject} as {actual} instead of {expected}")
    });
}

fn join(items: impl Iterator<Item = impl ToString>) -> String {
    items.map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

impl NodeClient {
    /// Queries everything that a member reports about itself and the cluster.
    pub(crate) async fn inspect(&self, call: Call) {
        let member = self.member(call.at);
        let Some(node) = member.running() else { return };
        let id = member.node;
        let operation = self.trace_call(call);

        self.check_own_description(member, &node);

        let mut result = inspect_cluster(&node).await;
        if result.is_ok() {
            check_stale_change(&node).await;
            let other = self.member_after(call.at, 1).node;
            if other != id {
                check_remote_calls(&node, other).await;
            }
            result = check_record(&node, operation).await;
        }

        self.trace_response(operation, u64::from(result.is_ok()));
        match result {
            Ok(()) => count_event("members inspected"),
            Err(error) => self.check_error(id, &error),
        }
    }

    /// Checks what a member reports without a request to the cluster.
    fn check_own_description(&self, member: &Member, node: &Node<Register>) {
        let id = member.node;
        check_equal(id, "its id", node.id(), id);
        check_equal(id, "being a witness", node.is_witness(), false);
        let actual = node.handle().request_timeout();
        let expected = member.request_timeout();
        check_equal(id, "its timeout in ms", actual.as_millis(), expected.as_millis());
        ensure(node.random() != node.random(), NAME, || {
            format!("member {id} draws the same random number twice")
        });

        let report = node.report();
        let effective = report.timeouts.election_timeout_ms;
        let base = report.timeouts.base_election_timeout_ms;
        ensure(effective >= base, NAME, || {
            format!("member {id} has an election timeout of {effective} ms, below its own {base}")
        });

        if let Some(witness) = report.witness {
            check_equal(id, "the witness", witness.node, self.plan().witness().unwrap_or(0));
        }

        // A file that can't be read counts as corrupt too.
        if !may_be_corrupt() && !calls::has_failed(id) {
            for (file, count) in node.metrics().corruptions {
                check_equal(id, &format!("the number of corrupt {file} files"), count, 0);
            }
        }
    }

    /// Gives a member a second cluster secret, as the first step of a rotation does.
    pub(crate) async fn change_secrets(&self, call: Call) {
        let member = self.member(call.at);
        let Some(node) = member.running() else { return };
        let operation = self.trace_call(call);

        let mut random = Random::new(call.seed, streams::ADDED_SECRET);
        let added = Secret::generate(&mut |bytes| random.fill(bytes));
        let config = member.founding_config();
        let is_encrypted = matches!(config.security, Security::Sealed { .. });
        let secrets = config.session_secrets.expect("every member has the cluster secret");
        let current = secrets.first().reveal().to_string();
        let ring: KeyRing =
            format!("{current}\n{}", *added.reveal()).parse().expect("valid secrets");
        let expected = join(ring.ids().filter(|_| is_encrypted));

        let earlier = event_count(SECRETS_ANSWERED);
        count_event(SECRETS_SENT);
        let result = request!(once node.change_secrets(ring)).await;
        count_event(SECRETS_ANSWERED);

        self.trace_response(operation, u64::from(result.is_ok()));
        match result {
            // An overlapping change may have replaced this one.
            Ok(()) if event_count(SECRETS_SENT) > earlier + 1 => {}
            Ok(()) => {
                count_event("secrets changed");
                let actual = join(node.status_now().secrets.iter());
                check_equal(member.node, "its secrets", actual, expected);
            }
            Err(error) => self.check_error(member.node, &error),
        }
    }

    /// Shuts a member down, unless it would lose its log or its identity, or has a process fault.
    pub(crate) async fn shut_down(&self, call: Call) {
        let member = self.member(call.at);
        let Some(any_node) = member.any_node() else { return };
        let is_formed = any_node.status().borrow().formed;
        if member.is_in_memory() || !is_formed || !member.host.try_reserve() {
            return;
        }

        count_event(SHUTDOWNS);
        let operation = self.trace_call(call);
        with_node!(any_node, node => check_shutdown(node).await);
        self.trace_response(operation, 0);
        member.host.release();
    }
}

/// Inspects the cluster at the end of a run, and checks that the witness refuses a read.
pub(super) async fn check_at_end(members: &[Member]) {
    if let Some(node) = configured(members).find_map(Member::running) {
        tolerate(node.id(), inspect_cluster(&node).await);
    }

    let witness = members.iter().find(|member| is_witness(member.node));
    if let Some(node) = witness.and_then(|member| member.host.state.handle()) {
        let error =
            with_node!(node, node => request!(idempotent node.read_local(|_| ())).await.err());
        ensure(error == Some(Error::Witness), "a witness serves no data", || {
            "the witness does not refuse a read".to_owned()
        });
    }
}

/// Checks that the member list, the key placement, the epoch and the state version that a node
/// reports are current.
async fn inspect_cluster(node: &Node<Register>) -> Result<(), Error> {
    let id = node.id();
    let min_index = configurations::latest_committed().index;
    let check_members = |method: &str, Members { index, members, .. }: Members| {
        ensure(index >= min_index, NAME, || {
            format!("`{method}` on member {id} has configuration {index}; {min_index} is committed")
        });
        let committed = configurations::latest_committed();
        if index == committed.index {
            let expected = join(committed.members.iter().map(|member| member.node));
            check_equal(
                id,
                "the members",
                join(members.iter().map(|member| member.node)),
                expected,
            );
        }
    };

    let lease = ReadOptions { consistency: Consistency::Lease, timeout: None };
    match node.random() % 2 {
        0 => check_members("members", request!(idempotent node.members()).await?),
        _ => check_members("members_with", request!(idempotent node.members_with(lease)).await?),
    }
    let local = ReadOptions { consistency: Consistency::Local, timeout: None };
    check_members("members_with", request!(idempotent node.members_with(local)).await?);

    check_placement(node);

    // Only a cluster that began with a restore or an import has left epoch 0.
    let is_restored = event_count("clusters with an old log") > 0;
    check_equal(
        id,
        "having a new epoch",
        request!(idempotent node.epoch()).await? != 0,
        is_restored,
    );

    check_collections(node).await?;

    // The version may rise at any time, so two reads of the state give its bounds.
    let before = request!(idempotent node.read(Register::version)).await?;
    let version = request!(idempotent node.version()).await?;
    let after = request!(idempotent node.read(Register::version)).await?;
    ensure((before..=after).contains(&version), NAME, || {
        format!("member {id} reports version {version} while its state has {before} to {after}")
    });
    Ok(())
}

/// Checks that the calls that ask all members include the caller, and attribute each response.
async fn check_collections(node: &Node<Register>) -> Result<(), Error> {
    let id = node.id();
    let cluster = request!(patient node.cluster_report()).await;
    check_equal(id, "having its own report", cluster.member(id).is_some(), true);
    for response in &cluster.members {
        let sender = response.report.as_ref().map_or(response.node, |report| report.status.node);
        check_equal(id, "the sender of a report", sender, response.node);
    }

    let diagnosis = request!(patient node.diagnose()).await;
    let is_explained = diagnosis.verdict == Verdict::Healthy || !diagnosis.problems.is_empty();
    check_equal(id, "having a reason for its verdict", is_explained, true);

    let versions = request!(idempotent node.versions()).await?;
    let own = versions.members.iter().find(|member| member.node == id);
    check_equal(id, "knowing its build", own.is_none_or(|own| own.build.is_some()), true);
    Ok(())
}

/// Checks a random key's placement, if the member has the latest committed configuration.
fn check_placement(node: &Node<Register>) {
    let id = node.id();
    let placement = node.placement();
    let committed = configurations::latest_committed();
    if placement.index().0 != committed.index {
        return;
    }

    let key = node.random().to_le_bytes();
    let owner = placement.owner(&key).unwrap_or(0);
    let owners = placement.order(&key, Affinity::None);

    check_equal(id, "a key's first member", owners.owner().unwrap_or(0), owner);
    check_equal(id, "the number of owners", owners.order.len(), placement.members().len());
    ensure(committed.member(owner).is_some(), NAME, || {
        format!("member {id} places a key on {owner}, outside configuration {}", committed.index)
    });
}

/// Asks a voter to demote itself under an outdated configuration index, which must be refused.
async fn check_stale_change(node: &Node<Register>) {
    let id = node.id();
    let committed = configurations::latest_committed();
    let is_voter = committed.member(id).is_some_and(|member| member.role == MemberRole::Voter);
    let Some(stale) = committed.index.checked_sub(1).filter(|_| is_voter) else { return };

    let options = ChangeOptions { expect: Some(Index(stale)), ..ChangeOptions::default() };
    let result =
        request!(once node.change_members_with(Change::Demote { node: id }, options)).await;

    // The request also succeeds if an operator has made the same change meanwhile.
    let holds = result.is_err() || Excuse::SameChange.applies_if(action_count("demote") > 0);
    ensure(holds, "a stale change is refused", || {
        let current = committed.index;
        format!("member {id} was demoted under configuration {stale}, although {current} is newer")
    });
}

/// Shuts a node down, and checks that it reports its stop and refuses a read.
async fn check_shutdown<S: StateMachine>(node: &Node<S>) {
    let id = node.id();
    let stop = request!(patient node.shutdown()).await;
    ensure(node.status_now().stopped.is_some(), SHUTDOWN, || {
        format!("member {id} is still running after its shutdown")
    });

    // The read comes first, because `stopped` would wait for a member that is still running.
    match request!(idempotent node.read_local(|_| ())).await {
        Err(Error::Stopped { .. }) => {}
        Err(error) => report!(SHUTDOWN, "member {id} responds with \"{error}\""),
        Ok(_) => report!(SHUTDOWN, "member {id} serves a read after stopping"),
    }

    // A removal or a disk fault may stop the member first, and `process` checks the reason.
    let reported: Stop = request!(patient node.stopped()).await;
    ensure(reported.to_string() == stop.to_string(), SHUTDOWN, || {
        format!("member {id} stopped with \"{stop}\", but then reports \"{reported}\"")
    });
}
