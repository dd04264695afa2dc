//! Derives a verdict and the current problems from a [`Survey`].
//!
//! A cluster is healthy only if every member has responded and follows the same leader. A status
//! also holds counters and errors since startup, which count only if they describe the present.

mod access;
mod certificates;
mod formation;
mod writes;

pub(super) use certificates::find_certificate_problems;

use super::survey::{Reporter, Survey, authority};
use bytesize::ByteSize;
use holm_runtime::cluster::error_cause::{ErrorCause, MemberCause};
use holm_runtime::cluster::fault_tolerance::ONE_SITE_ONLY;
use holm_runtime::cluster::members::MemberRole;
use holm_runtime::cluster::route::Route;
use holm_runtime::cluster::status::{MemberStatus, Role, Status};
use holm_runtime::store::StoreUsage;
use holm_runtime::{FaultTolerance, WitnessState, WitnessStatus};
use holm_server::http::VALUE_BYTES_MAX;
use std::collections::{BTreeMap, BTreeSet};

/// The number of entries by which a member that makes progress may be behind the leader.
const LAG_ENTRIES_MAX: u64 = 10_000;
/// The reason under which a member counts the connections of a peer's second process.
const RUNS_TWICE: &str = "runs_twice";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Healthy,
    /// The cluster commits entries, but has problems.
    Degraded,
    /// The members that responded can't commit entries.
    Unavailable,
}

pub(super) struct Problem {
    pub(super) severity: Severity,
    pub(super) description: String,
    /// What the operator should do.
    pub(super) hint: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Severity {
    /// Needs attention, but does not affect the verdict.
    Warning,
    /// Also occurs briefly in a healthy cluster, so the survey waits for it to pass.
    Transient,
    Persistent,
}

impl Severity {
    fn problem(self, description: impl Into<String>, hint: impl Into<String>) -> Problem {
        Problem { severity: self, description: description.into(), hint: hint.into() }
    }

    /// Converts a member's report of the form `problem; hint`.
    fn reported(self, text: &str) -> Problem {
        let (description, hint) = text.rsplit_once("; ").unwrap_or((text, "check its log output"));
        self.problem(description, hint)
    }
}

/// Returns whether asking the members again might change the verdict of `holm status`.
pub(super) fn is_unsettled(survey: &Survey) -> bool {
    let Some(cluster) = Cluster::new(survey) else { return false };
    let (_, problems) = cluster.diagnose();

    // A clone is a second process on a copy of a member's storage. Its refused connections are
    // counted since startup, so only a rising count shows that it still runs.
    let has_seen_clone = |status: &&Status| status.refused.contains_key(RUNS_TWICE);
    // A new leader has not announced the witness's state yet.
    let awaits_witness = cluster.latest.leader.is_some()
        && cluster.witness().is_some_and(|witness| witness.state == WitnessState::Unknown);

    problems.iter().any(|problem| problem.severity == Severity::Transient)
        || awaits_witness
        || cluster.awaits_commit()
        || (cluster.statuses.values().any(has_seen_clone) && cluster.find_clone().is_none())
}

/// Returns a member's warnings about the failures that the cluster would not survive. An older
/// version has no `tolerance`, and reports only whether both sites hold every write (`redundant`).
pub(in crate::commands) fn loss_warnings(
    tolerance: Option<&FaultTolerance>,
    witness: Option<&WitnessStatus>,
) -> Vec<String> {
    match (tolerance, witness.and_then(|witness| witness.redundant)) {
        (Some(tolerance), _) => tolerance.warnings.clone(),
        (None, Some(false)) => vec![ONE_SITE_ONLY.into()],
        (None, _) => Vec::new(),
    }
}

/// Returns a problem for each endpoint that did not return a status.
pub(super) fn find_endpoint_errors(survey: &Survey) -> Vec<Problem> {
    let hint = "check the endpoint, and that its member is running";
    let errors = survey.endpoints.iter().filter_map(|(endpoint, status)| {
        Some(format!("{endpoint} did not respond: {}", status.as_ref().err()?))
    });
    errors.map(|description| Severity::Persistent.problem(description, hint)).collect()
}

/// A survey in which at least one member has responded.
pub(super) struct Cluster<'a> {
    survey: &'a Survey,
    pub(super) statuses: BTreeMap<u64, &'a Status>,
    /// The causes of the errors in each of `statuses`.
    error_causes: BTreeMap<u64, Vec<MemberCause>>,
    /// The status that supplies the cluster-wide facts, such as the leader and the member list.
    pub(super) latest: &'a Status,
}

impl<'a> Cluster<'a> {
    pub(super) fn new(survey: &'a Survey) -> Option<Self> {
        let statuses = survey.statuses();
        let latest = statuses.values().copied().max_by_key(|status| authority(status))?;
        let error_causes =
            statuses.iter().map(|(id, status)| (*id, survey.causes_in(status))).collect();
        Some(Self { survey, statuses, error_causes, latest })
    }

    /// Returns the verdict and the problems, those of the whole cluster first.
    pub(super) fn diagnose(&self) -> (Verdict, Vec<Problem>) {
        let outage = self.find_outage();
        let is_unavailable = outage.is_some();
        let mut problems = Vec::from_iter(self.find_split());
        problems.extend(outage);
        problems.extend(self.find_fatal_losses());
        problems.extend(self.find_access_problems());
        for member in &self.latest.members {
            problems.extend(self.find_refusal(member.node).or_else(|| self.find_absence(member)));
        }

        for status in self.statuses.values().filter(|status| !self.is_in_other_cluster(status)) {
            problems.extend(self.find_role_problem(status).or_else(|| self.find_lag(status)));
            problems.extend(self.find_disk_problem(status));
            // The error in a member's own row is the problem of its state machine.
            if let Some(error) = last_error(status, status.node) {
                let report = format!("member {}: {error}", status.node);
                problems.push(Severity::Persistent.reported(&report));
            }
        }

        problems.extend(self.survey.store.as_ref().and_then(find_full_store));

        // A member with an older build may hold back the upgrade of the cluster's state.
        let holdbacks = self.survey.member_versions().filter_map(|it| it.holds_back.as_ref());
        problems.extend(holdbacks.map(|text| Severity::Warning.reported(text)));

        problems.extend(find_certificate_problems(self.survey));
        problems.extend(self.find_distant_leader());
        problems.extend(self.find_missing_routes());
        problems.extend(self.find_broken_links());
        problems.extend(self.find_clone());
        problems.extend(self.find_secret_mismatch());
        problems.extend(self.find_foreign_endpoints());
        problems.extend(find_endpoint_errors(self.survey));

        let verdict = if is_unavailable {
            Verdict::Unavailable
        } else if problems.iter().any(|problem| problem.severity != Severity::Warning) {
            Verdict::Degraded
        } else {
            Verdict::Healthy
        };
        (verdict, problems)
    }

    pub(super) fn member(&self, id: u64) -> Option<&'a MemberStatus> {
        peer(self.latest, id)
    }

    /// Returns the newest report on the witness, if the cluster has one.
    pub(super) fn witness(&self) -> Option<&'a WitnessStatus> {
        self.survey.witness_seen_by(self.survey.collector.unwrap_or(self.latest.node))
    }

    /// Returns a member's role in the configuration. An unknown role counts as that of a voter.
    pub(super) fn role(&self, id: u64) -> MemberRole {
        self.survey.roles.get(&id).copied().unwrap_or(MemberRole::Voter)
    }

    /// Returns whether a member has responded, or could not be asked but has a route to the leader.
    pub(super) fn is_up(&self, id: u64) -> bool {
        // The collector is the member that has requested the statuses of all peers it can reach.
        let collector = self.survey.collector.and_then(|id| self.statuses.get(&id));
        let was_asked = collector.is_some_and(|collector| has_route(collector, id));
        self.statuses.contains_key(&id)
            || (!was_asked && self.latest.leader.is_some() && has_route(self.latest, id))
    }

    fn follows_leader(&self, status: &Status) -> bool {
        matches!(status.role(), Role::Leader | Role::Follower)
            && (status.term, status.leader) == (self.latest.term, self.latest.leader)
            && recovered_epoch(status) == recovered_epoch(self.latest)
    }

    /// Checks that the voters that satisfy `counts` are a quorum, in both halves of a joint
    /// configuration. The error is the number of such voters and of all voters in a half.
    fn check_quorum(&self, counts: impl Fn(u64) -> bool) -> Result<(), (usize, usize)> {
        use MemberRole::{Demoted, Incoming, Outgoing, Voter};
        for half in [&[Voter, Incoming][..], &[Voter, Outgoing, Demoted]] {
            let ids = self.latest.members.iter().map(|member| member.node);
            let voters: Vec<u64> = ids.filter(|id| half.contains(&self.role(*id))).collect();
            let count = voters.iter().filter(|id| counts(**id)).count();
            if count <= voters.len() / 2 {
                return Err((count, voters.len()));
            }
        }
        Ok(())
    }

    /// Returns the reason why the cluster can't commit entries, if there is one.
    fn find_outage(&self) -> Option<Problem> {
        if let Some(problem) = self.find_unformed() {
            return Some(problem);
        }
        if self.latest.members.is_empty() {
            return Some(Severity::Persistent.problem(
                "no member that responded has opened its log, so the other members are unknown",
                "ask another member with --endpoint",
            ));
        }

        if let Some(problem) = self.find_wiped_quorum() {
            return Some(problem);
        }
        if let Err((up, voters)) = self.check_running_quorum() {
            return Some(Severity::Persistent.problem(
                format!("only {up} of {voters} voters can be reached, which is no quorum"),
                "start the other members; if they are running, check the network, and ask them \
                 with --endpoint; if they are permanently lost, see `holm recover --help`",
            ));
        }

        if !self.latest.leader.is_some_and(|leader| self.is_up(leader)) {
            return self.find_missing_writes().or_else(|| {
                Some(Severity::Transient.problem(
                    "a quorum of the voters is running, but has no leader",
                    "fix any other problems, and wait for an election; if the term keeps rising, \
                 raise election_timeout_ms",
                ))
            });
        }

        self.find_failed_quorum().or_else(|| self.find_stalled_commit())
    }

    /// Reports a witness that refuses its vote, because its log is ahead of all data members that
    /// have responded.
    fn find_missing_writes(&self) -> Option<Problem> {
        let witness = self.statuses.get(&self.witness()?.node)?;
        let others = self.statuses.values().filter(|status| status.node != witness.node);
        (others.map(|status| status.last).max()? < witness.last).then(|| {
            Severity::Transient.problem(
                "the running members lack log entries that the witness has acknowledged, so none \
                 of them can lead",
                "start the site that failed last; if it is permanently lost, keep the witness \
                 running and see `holm recover --help`, which discards any writes in those entries",
            )
        })
    }

    /// Warns about the losses that the cluster would not survive. A cluster with a witness is
    /// healthy only if either site may fail.
    fn find_fatal_losses(&self) -> Vec<Problem> {
        let warnings = loss_warnings(self.survey.fault_tolerance.as_ref(), self.witness());

        // With all members up, they only need to catch up, so the problem should pass by itself.
        let all_up = self.latest.members.iter().all(|member| self.is_up(member.node));
        let severity = if all_up { Severity::Transient } else { Severity::Persistent };
        let problem = self.witness().and_then(|witness| match witness.state {
            WitnessState::Active => Some(severity.problem(
                "too few data voters are up to date, so the cluster depends on the witness",
                "start the data voters that are down, and wait until they have caught up",
            )),
            _ if warnings.is_empty() => None,
            _ => Some(severity.problem("not every site may fail", "see the warnings")),
        });

        let warnings = warnings.iter().map(|warning| Severity::Warning.reported(warning));
        problem.into_iter().chain(warnings).collect()
    }

    /// Returns whether the member with this `status` refuses the member `id` for `cause`.
    fn refuses(&self, status: &Status, id: u64, cause: ErrorCause) -> bool {
        self.error_causes[&status.node].iter().any(|error| error.node == id && error.cause == cause)
    }

    /// Reports the member `id` if its peers refuse it. Unlike a connection error, these refusals
    /// are in a status only while they last.
    fn find_refusal(&self, id: u64) -> Option<Problem> {
        let find_refuser =
            |cause| self.statuses.values().copied().find(|status| self.refuses(status, id, cause));

        if find_refuser(ErrorCause::RolledBack).is_some() {
            let hint = if self.witness().is_some_and(|witness| witness.node == id) {
                "never restore a witness from a copy;"
            } else {
                "start it on the newest copy of its storage, or"
            };
            return Some(Severity::Persistent.problem(
                format!("member {id} has lost data that it acknowledged, and is ignored"),
                format!("{hint} {}", replace_hint(id)),
            ));
        }

        // Members with different programs refuse each other, so only the best-informed one counts.
        let refuser = if self.refuses(self.latest, id, ErrorCause::OtherStateMachine) {
            self.latest
        } else {
            find_refuser(ErrorCause::Outdated).or_else(|| find_refuser(ErrorCause::Unknown))?
        };
        let error = last_error(refuser, id)?;
        Some(Severity::Persistent.reported(&format!("member {id} is refused: {error}")))
    }

    /// Reports a member that did not respond.
    fn find_absence(&self, member: &MemberStatus) -> Option<Problem> {
        let id = member.node;
        if self.statuses.contains_key(&id) {
            return None;
        }
        if self.is_up(id) {
            return Some(Severity::Persistent.problem(
                format!("member {id} is connected, but its status could not be requested"),
                "ask that member or the leader with --endpoint",
            ));
        }

        let is_member = |reporter: &Reporter| matches!(reporter, Reporter::Member(n) if *n == id);
        let view = self.survey.members.iter().find(|(reporter, _)| is_member(reporter));
        let call_error = view.and_then(|(_, status)| status.as_ref().err());
        // While a route exists, the last error belongs to an earlier connection.
        let link_error = member.last_error.as_ref().filter(|_| !has_route(self.latest, id));
        let error = link_error.or(call_error).map_or("it is not connected", String::as_str);
        Some(Severity::Persistent.problem(
            format!("member {id} is unreachable: {error}"),
            "start it, or check its log output, its address and the network",
        ))
    }

    /// Reports a responding member that does not take part in the cluster.
    fn find_role_problem(&self, status: &Status) -> Option<Problem> {
        use Severity::{Persistent, Transient};
        let id = status.node;
        let latest = self.latest;

        let (severity, state, hint): (_, String, String) = match status.role() {
            Role::Diverged => (
                Persistent,
                "has diverged: its log contradicts the leader's, so it refuses reads and writes"
                    .into(),
                format!(
                    "it may have the only copy of some writes; recover from it, or {}",
                    replace_hint(id)
                ),
            ),
            Role::Repairing => (
                Persistent,
                "has lost entries to corruption, and waits for a repair".into(),
                "start all members, since one of them has the lost entries".into(),
            ),
            Role::Starting => (
                Transient,
                "is starting, and loads its log and its state".into(),
                "wait; a restart would repeat the load".into(),
            ),
            Role::Stopped => (
                Persistent,
                format!("has stopped: {}", status.stopped.as_deref().unwrap_or_default()),
                "check its log output, fix the cause and restart it".into(),
            ),
            // A cluster that has not formed is reported once, not for each member.
            _ if !latest.formed => return None,
            _ if status.formed && recovered_epoch(status) != recovered_epoch(latest) => (
                Persistent,
                format!("and member {} are in different epochs", latest.node),
                "one of them missed a recovery or restore; move its data_dir aside and readmit it"
                    .into(),
            ),
            _ if self.member(id).is_none() => (
                Persistent,
                "is not in the cluster".into(),
                "add it (see `holm members add --help`), or stop it".into(),
            ),
            Role::Waiting | Role::Forming => (
                Transient,
                "has empty storage, and does not vote".into(),
                self.empty_storage_hint(id),
            ),
            _ if latest.leader.is_some() && !self.follows_leader(status) => (
                Transient,
                "does not follow the leader".into(),
                "check its log output, and its route to the leader".into(),
            ),
            _ => return None,
        };
        Some(severity.problem(format!("member {id} {state}"), hint))
    }

    /// Reports a member that is far behind the leader, or that is behind and applies nothing.
    fn find_lag(&self, status: &Status) -> Option<Problem> {
        // Without a leader, there is no commit index to compare with.
        self.latest.leader?;

        let id = status.node;
        let lag = self.latest.commit.saturating_sub(status.applied);

        // Under load, the statuses differ merely because they are from different moments. So a
        // member is stuck only if it was behind at the first poll, and has applied nothing since.
        let first_status = |id| self.survey.baseline.get(&id);
        let first_statuses = first_status(id).zip(first_status(self.latest.node));
        let is_stuck = first_statuses.is_some_and(|(own, leader)| {
            own.applied < leader.commit && own.applied == status.applied
        });

        // The survey is too short to tell a stalled member from one that receives a large entry.
        let progress = if is_stuck { ", and applied none during this check" } else { "" };
        let noun = if lag == 1 { "entry" } else { "entries" };
        (is_stuck || lag > LAG_ENTRIES_MAX).then(|| {
            Severity::Transient.problem(
                format!("member {id} is {lag} {noun} behind{progress}"),
                "a large entry or a snapshot takes time on a slow link; if APPLIED stays the same, \
                 check its log output, its disk and its link",
            )
        })
    }

    /// Reports the pairs of running members that have no route to each other. The members with the
    /// most missing routes come first, so that an isolated member is a single problem.
    fn find_missing_routes(&self) -> Vec<Problem> {
        let missing = |status: &&'a Status| {
            let peers = self.latest.members.iter().map(|member| member.node);
            let is_cut = |id: &u64| self.is_up(*id) && peer(status, *id).is_some_and(is_unrouted);
            (status.node, peers.filter(is_cut).collect::<Vec<_>>())
        };

        let members = self.statuses.values().filter(|status| self.member(status.node).is_some());
        let members =
            members.filter(|status| !matches!(status.role(), Role::Repairing | Role::Starting));
        let mut cuts: Vec<_> = members.map(missing).collect();
        cuts.sort_by_key(|(_, peers)| std::cmp::Reverse(peers.len()));

        // Both ends report a missing route, but each pair is listed once.
        let mut reported = BTreeSet::new();
        let mut problems = Vec::new();
        for (id, mut peers) in cuts {
            peers.retain(|other| reported.insert((id.min(*other), id.max(*other))));
            if !peers.is_empty() {
                problems.push(Severity::Transient.problem(
                    format!("member {id} has no route to {}", name_members(&peers)),
                    "check the network and the firewall; --verbose shows each link's last error",
                ));
            }
        }
        problems
    }

    /// Reports relayed routes within an island, whose members should all be linked directly.
    /// Between islands, relays are normal.
    fn find_broken_links(&self) -> Vec<Problem> {
        let mut reported = BTreeSet::new();
        let mut problems = Vec::new();

        for (&id, status) in &self.statuses {
            let island = peer(status, id).map(|own| &own.island);
            for other in &status.members {
                if Some(&other.island) == island
                    && other.address.is_some()
                    && matches!(other.route(), Route::Via(_))
                    && self.is_up(other.node)
                    && reported.insert((id.min(other.node), id.max(other.node)))
                {
                    let to = other.node;
                    let route = &other.reached;
                    let error = other.last_error.as_deref().unwrap_or("the direct link is down");
                    problems.push(Severity::Transient.problem(
                        format!("member {id} reaches member {to} only {route}: {error}"),
                        "check the addresses and the firewall, since both are on one island",
                    ));
                }
            }
        }
        problems
    }

    /// Reports a member that runs twice, on copies of one data directory. A peer's count of refused
    /// connections must have risen since the first poll, because the count includes past incidents.
    fn find_clone(&self) -> Option<Problem> {
        let observer = self.statuses.values().find(|status| {
            let first_status = self.survey.baseline.get(&status.node);
            first_status
                .is_some_and(|old| old.refused.get(RUNS_TWICE) < status.refused.get(RUNS_TWICE))
        })?;

        let runs_twice = |id: &u64| self.refuses(observer, *id, ErrorCause::RunsTwice);
        let clone = observer.members.iter().map(|member| member.node).find(runs_twice);
        let member = clone.map_or("a member".into(), |id| format!("member {id}"));
        Some(Severity::Persistent.problem(
            format!("{member} runs twice, on two copies of the same storage"),
            "stop one of the two processes permanently",
        ))
    }

    /// Reports a secret that one member uses and another does not accept. Their link stays open,
    /// but can't be renewed from that side.
    fn find_secret_mismatch(&self) -> Option<Problem> {
        // A member that repairs its log at startup reports no secrets.
        let statuses = || self.statuses.values().filter(|status| !status.secrets.is_empty());
        statuses().find_map(|user| {
            // A member uses its first secret, and accepts all of its secrets.
            let refusers = statuses().filter(|other| !other.secrets.contains(&user.secrets[0]));
            let refusers: Vec<u64> = refusers.map(|status| status.node).collect();
            (!refusers.is_empty()).then(|| {
                let id = user.node;
                let refusers = name_members(&refusers);
                Severity::Persistent.problem(
                    format!("the secret that member {id} uses is unknown to {refusers}"),
                    "give all members the same secrets file, and send them SIGHUP",
                )
            })
        })
    }

    /// Reports the endpoints whose status is not part of the member table.
    fn find_foreign_endpoints(&self) -> impl Iterator<Item = Problem> {
        self.survey.endpoints.iter().filter_map(|(endpoint, status)| {
            let status = status.as_ref().ok()?;
            let listed = self.statuses.get(&status.node);
            let is_listed = listed.is_some_and(|listed| {
                (&listed.cluster, listed.incarnation) == (&status.cluster, status.incarnation)
            });

            let id = status.node;
            let name = &status.cluster;
            let description = format!("{endpoint} is member {id} of another cluster, named {name}");
            (!is_listed).then(|| Severity::Persistent.problem(description, "correct --endpoint"))
        })
    }
}

/// Warns about a store that is nearly full. Once a value of the maximum size no longer fits, writes
/// may fail, which is a problem.
fn find_full_store(store: &StoreUsage) -> Option<Problem> {
    let free_bytes = store.limit_bytes?.saturating_sub(store.bytes);
    let is_full = free_bytes < VALUE_BYTES_MAX as u64;
    let severity = if is_full { Severity::Persistent } else { Severity::Warning };
    let hint = format!("{}; writes beyond the limit are rejected", store.limit_cause.hint());
    store.is_nearly_full().then(|| severity.problem(describe_store(store), hint))
}

/// Describes the size of the store, and its limit.
pub(super) fn describe_store(store: &StoreUsage) -> String {
    let size = ByteSize(store.bytes);
    match (store.percent(), store.limit_bytes.map(ByteSize), store.limit_node) {
        (Some(percent), Some(limit), Some(id)) => {
            format!("the store is {percent} % full ({size} of {limit}, the limit of member {id})")
        }
        _ => format!("the store holds {size}, and has no limit"),
    }
}

fn peer(status: &Status, id: u64) -> Option<&MemberStatus> {
    status.members.iter().find(|member| member.node == id)
}

fn is_unrouted(member: &MemberStatus) -> bool {
    !member.route().is_connected()
}

/// Returns the member's epoch, or `None` before the first recovery or restore. Until then the first
/// four digits are 0, and older versions report random digits after them.
fn recovered_epoch(status: &Status) -> Option<&str> {
    status.epoch.as_deref().filter(|epoch| !epoch.starts_with("0000"))
}

fn has_route(status: &Status, id: u64) -> bool {
    peer(status, id).is_some_and(|member| !is_unrouted(member))
}

fn last_error(status: &Status, id: u64) -> Option<&str> {
    peer(status, id)?.last_error.as_deref()
}

fn replace_hint(id: u64) -> String {
    format!("move its data_dir aside, start it, and run `holm members replace {id}`")
}

/// Formats ids as `member 1` or `members 1, 2`.
pub(super) fn name_members(ids: &[u64]) -> String {
    let noun = if ids.len() == 1 { "member" } else { "members" };
    format!("{noun} {}", ids.iter().map(u64::to_string).collect::<Vec<_>>().join(", "))
}
