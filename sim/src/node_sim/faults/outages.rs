//! Executes the [outages](crate::common::outage) of a plan, and requires progress during each.
//!
//! With a witness, also checks that any majority has an up-to-date data voter if the leader has
//! just reported redundancy.

use super::crash_points::append_entries;
use super::{Nemesis, Planned};
use crate::checkers::describe;
use crate::common::excuse::Excuse;
use crate::common::outage::{DURATION_TIMEOUTS, FAILOVER_TIMEOUTS, Survivor, find_excuse};
use crate::common::schedule::deviation;
use crate::node_sim::checkers::protocol;
use crate::node_sim::checkers::reachability::Route;
use crate::node_sim::context::conditions::{is_witness, uses_databases};
use crate::node_sim::context::findings::{count_event, has_violation, now, report};
use crate::node_sim::context::timeline;
use crate::node_sim::context::{cluster, configurations, wait_until};
use crate::node_sim::schedule::Class;
use crate::node_sim::world::any_node::with_node;
use crate::node_sim::world::disk_faults::{has_fault, was_full};
use crate::node_sim::world::member::{Member, configured};
use crate::node_sim::world::requests::{propose_no_op, request};
use holm_runtime::Role;
use holm_runtime::handle::NodeInternals;
use madsim::task::{JoinHandle, spawn_local};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::sleep;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The time in which members find a new route, in microseconds: 2 s to detect a silent link, 1 s of
/// backoff, 5 s for its advertisement to expire, and 2 s for a new relayed session.
pub(super) const RECONNECT_MICROS: u64 = 10_000_000;
/// The syncs that a failover may take on slow disks: four for each of three elections, and two each
/// for the new leader's first entry and for a write.
const FAILOVER_SYNCS: u64 = 16;
/// Longer than any bound, so that only Holm's own retries can replace a lost request.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3_600);

/// The time for which an outage waits for a cluster with a witness to become redundant.
const REDUNDANCY_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of bursts of entries that use up the free space in a log.
const FILL_BURSTS: u64 = 10;

/// The reason why a cluster has made no progress.
pub(crate) enum NoProgress {
    Excused(Excuse),
    Violation(String),
}

impl Nemesis {
    /// Runs an outage: injects `faults` together, and ends them only once the cluster has made
    /// progress despite them.
    pub(super) async fn run_outage(&self, mut faults: Vec<Planned>) {
        self.report_if_late(&faults);

        // Another fault could end the redundancy that the leader reports, so wait for all to end.
        wait_until(PROBE_TIMEOUT, POLL_INTERVAL, || self.transient_faults.get() == 0).await;
        let is_redundant = self.plan.witness().is_some()
            && !self.plan.settings.exact
            && wait_until(REDUNDANCY_TIMEOUT, POLL_INTERVAL / 10, || self.is_redundant()).await
            && self.transient_faults.get() == 0;

        timeline::wait_while_frozen().await;
        self.is_in_outage.set(true);

        // The plan can't know which member leads at this time.
        faults
            .retain_mut(|fault| cluster::resolve_roles(fault.number, fault.time, &mut fault.step));
        let names = describe::list(faults.iter().map(|fault| fault.step.text()));
        let affects_links = faults
            .iter()
            .any(|fault| matches!(fault.step.action.class(), Class::Link | Class::Process));

        for fault in &faults {
            fault.is_persisting.set(true);
        }
        let mut tasks: Vec<_> =
            faults.iter().map(|fault| spawn_local(self.clone().inject(fault.clone()))).collect();
        if let Some(fault) = faults.first().filter(|_| self.plan.settings.retry_period > 0) {
            tasks.push(spawn_local(self.clone().retry_during(fault.clone())));
        }

        // The pause lets the tasks inject their faults.
        sleep(Duration::from_millis(1)).await;
        if is_redundant {
            count_event("outages while redundant");
            if self.survey().err() == Some(Excuse::OnlyWitnessUpToDate) {
                report!(
                    "redundancy",
                    "only the witness of a redundant cluster is up to date after {names}"
                );
            }
        }

        if affects_links {
            self.disturbed_at.set(now());
        }
        match self.wait_for_lasting_progress().await {
            Ok(()) => count_event("outages with progress"),
            Err(NoProgress::Excused(excuse)) => {
                excuse.count();
                for fault in &faults {
                    fault.deviate(deviation::NO_PROGRESS);
                }
            }
            Err(NoProgress::Violation(message)) => report!("liveness", "during {names}, {message}"),
        }

        for fault in &faults {
            fault.is_persisting.set(false);
        }
        for task in tasks {
            task.await.expect("no fault panics");
        }
        self.is_in_outage.set(false);
        if affects_links {
            self.disturbed_at.set(now());
        }
    }

    /// Waits for progress at the start of an outage, and again after several election timeouts.
    async fn wait_for_lasting_progress(&self) -> Result<(), NoProgress> {
        let last_round_at = now() + DURATION_TIMEOUTS * self.election_timeout();
        self.wait_for_progress().await?;

        // Use up the space in a full disk's log, and leave absent members behind a snapshot.
        if self.one_in(3)
            && !self.plan.settings.exact
            && let Some(leader) = self.leader()
        {
            append_entries(leader, FILL_BURSTS).await;
            self.compact_log().await;
        }

        sleep(Duration::from_micros(last_round_at.saturating_sub(now()))).await;
        self.wait_for_progress().await
    }

    /// Like [`wait_for_progress`](Self::wait_for_progress), but reports a failure. Its message
    /// begins with `occasion`.
    pub(crate) async fn require_progress(&self, occasion: &str) {
        match self.wait_for_progress().await {
            Ok(()) => {}
            Err(NoProgress::Excused(excuse)) => excuse.count(),
            Err(NoProgress::Violation(message)) => report!("liveness", "{occasion}, {message}"),
        }
    }

    /// Waits until the leader and the healthy members that are connected to it have each served a
    /// write and a read. Fails if that takes too long, or if no progress is guaranteed.
    pub(crate) async fn wait_for_progress(&self) -> Result<(), NoProgress> {
        let settings = &self.plan.settings;
        let mut began_at = now();
        let mut election_timeout = 0;

        // Retransmissions and snapshot transfers have no bound in election timeouts.
        let relays_lose_frames = settings.relays_lose + settings.relays_alter > 0;
        let mut has_more_time = relays_lose_frames && !self.plan.is_full_mesh();

        let mut probes: BTreeMap<u64, JoinHandle<()>> = BTreeMap::new();
        let result = loop {
            let mut waiting = match self.survey() {
                Ok(members) => members,
                Err(excuse) => break Err(NoProgress::Excused(excuse)),
            };

            // A member with a `source` has lost its database, and must first fetch a copy.
            let leader = cluster::leader();
            has_more_time |= waiting.iter().any(|member| cluster::needs_snapshot(*member));
            has_more_time |= configured(&self.members).any(|member| member.source.get().is_some());

            waiting.retain(|&node| {
                let probe =
                    probes.entry(node).or_insert_with(|| spawn_local(self.clone().probe(node)));
                !probe.is_finished()
            });
            if leader.is_some() && waiting.is_empty() || has_violation() {
                break Ok(());
            }
            has_more_time |= leader.is_some_and(|leader| !waiting.contains(&leader));

            // The time for a failover counts only once the transient faults have ended, and the
            // members have found new routes.
            election_timeout = election_timeout.max(self.election_timeout());
            if self.transient_faults.get() > 0 {
                began_at = now();
            }
            let reconnected_at = match self.disturbed_at.get() {
                0 => 0,
                disturbed_at => disturbed_at + RECONNECT_MICROS,
            };
            let extra_time = if has_more_time { settings.recovery_timeout } else { 0 };
            let start = reconnected_at.max(began_at + extra_time);
            let sync_time = FAILOVER_SYNCS * settings.slow_sync;
            if now() > start + FAILOVER_TIMEOUTS * election_timeout + sync_time {
                break Err(self.explain_timeout(leader, waiting, began_at));
            }

            sleep(POLL_INTERVAL.max(Duration::from_micros(election_timeout / 4))).await;
        };

        for probe in probes.values() {
            probe.abort();
        }
        result
    }

    /// Decides whether a documented limit explains why the members in `waiting` have served no
    /// request since `began_at`, in microseconds.
    fn explain_timeout(
        &self,
        leader: Option<u64>,
        waiting: BTreeSet<u64>,
        began_at: u64,
    ) -> NoProgress {
        // A leader needs disk space to save its database for a follower.
        let is_leader_full =
            self.leader().is_some_and(|leader| was_full(leader.node) && has_fault(leader.node));
        if uses_databases()
            && is_leader_full
            && !self.has_healthy_successor()
            && waiting.iter().any(|member| cluster::needs_snapshot(*member))
        {
            return NoProgress::Excused(Excuse::TransferNeedsSpace);
        }

        // A link that corrupts bytes ends its connections again and again.
        let stable = self.survey_without(|from, to| self.net.is_garbling(from, to));
        if !stable.is_ok_and(|stable| leader.is_none() || !stable.is_disjoint(&waiting)) {
            return NoProgress::Excused(Excuse::UnstableConnections);
        }

        NoProgress::Violation(format!(
            "a majority is connected, but after {} ms requests wait at {}",
            (now() - began_at) / 1_000,
            describe::members(waiting)
        ))
    }

    /// Returns once a member has served a write and a linearizable read.
    async fn probe(self, member: u64) {
        loop {
            if let Some(node) = self.member(member).and_then(Member::any_node)
                && with_node!(node, node => {
                    let node = node.with_request_timeout(PROBE_TIMEOUT);
                    propose_no_op(&node).await.is_ok()
                        && request!(patient node.read(|_| ())).await.is_ok()
                })
            {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the members that must serve requests now, or the documented limit of Holm's
    /// guarantees under which none must.
    pub(crate) fn survey(&self) -> Result<BTreeSet<u64>, Excuse> {
        self.survey_without(|_, _| false)
    }

    /// Returns the members that must serve requests if the links that match `is_cut` are ignored:
    /// the leader, and the healthy data members that reach it. The error is the documented limit
    /// under which none must.
    fn survey_without(&self, is_cut: impl Fn(u64, u64) -> bool) -> Result<BTreeSet<u64>, Excuse> {
        let topology = self.plan.layout();
        let committed = configurations::latest_committed();
        let is_current = |member: &&Member| {
            committed
                .member(member.node)
                .is_some_and(|listed| listed.incarnation == member.incarnation())
        };
        let running =
            self.members.iter().filter(is_current).filter(|member| !member.host.is_reserved());
        let statuses: BTreeMap<_, _> =
            running.filter_map(|member| Some((member.node, member.status()?))).collect();

        // A member that has missed a change can't dial the members that have joined since.
        let dials = |from, to| {
            topology.may_dial(from, to)
                && !is_cut(from, to)
                && statuses
                    .get(&from)
                    .is_some_and(|status| status.members.iter().any(|peer| peer.node == to))
        };
        let graph = self.reachability_with(dials, |node| statuses.contains_key(&node));
        let are_connected = |a, b| graph.contains(b) && graph.route(a, b) != Route::None;

        // Progress needs a connected quorum of healthy members in every possible configuration.
        let survivor = |member: &Member| {
            let node = member.node;
            let status = statuses.get(&member.node)?;
            let is_healthy = status.formed && status.role() != Role::Diverged && !has_fault(node);
            let last = cluster::last_entry(node).filter(|_| is_healthy)?;
            let lost = protocol::last_lost(node);
            let is_voter = configurations::is_voter_in_force(node);
            Some(Survivor { node, is_witness: is_witness(node), is_voter, last, lost })
        };
        let survivors: Vec<_> = self.members.iter().filter_map(survivor).collect();

        let is_quorum = |group: &[Survivor]| {
            committed.index > 0
                && configurations::in_force().iter().all(|configuration| {
                    configuration.has_quorum(|member| {
                        group.iter().any(|survivor| survivor.node == member.node)
                    })
                })
        };
        if let Some(excuse) = find_excuse(&survivors, are_connected, is_quorum) {
            return Err(excuse);
        }

        // A member that has lost its database must be able to fetch a recent one.
        for member in statuses.keys().filter_map(|node| self.member(*node)) {
            let is_available = |source| {
                survivors.iter().any(|survivor| survivor.node == source)
                    && are_connected(member.node, source)
            };
            if self.lacks_source(member, is_available) {
                return Err(Excuse::NoRecentDatabase);
            }
        }

        let leader = cluster::leader();
        let followers =
            survivors.iter().filter(|survivor| !survivor.is_witness).map(|survivor| survivor.node);
        Ok(followers
            .filter(|node| leader.is_some_and(|to| are_connected(*node, to)))
            .chain(leader)
            .collect())
    }

    /// Returns the longest election timeout in effect among the voters, in microseconds.
    pub(crate) fn election_timeout(&self) -> u64 {
        let voters = configurations::latest_committed().voters();
        let nodes = configured(&self.members)
            .filter(|member| voters.contains(&member.node))
            .filter_map(|member| member.host.state.handle());

        let millis = nodes
            .map(|node| with_node!(node, node => node.handle().timeouts().election_timeout_ms));
        1_000 * millis.max().unwrap_or(0)
    }
}
