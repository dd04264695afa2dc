//! The rolling upgrade scenario, which ends some runs. In a separate cluster, members stop, and
//! return with newer or older builds. The cluster settles after each step and has no other faults,
//! so `docs/reference/compatibility.md` determines the result of each request.
//!
//! Invariants:
//! - The first use of a feature succeeds exactly if no member prevents it. A refusal names one.
//! - The state is upgraded automatically exactly if all members run and support the upgrade.
//! - A member that returns with too old a build is refused, and catches up after its upgrade.

mod cluster;
mod feature;

use crate::checkers::describe;
use crate::common::random::Random;
use crate::node_sim::checkers::features::{self, REFUSED};
use crate::node_sim::context::builds::{self, Build, Release};
use crate::node_sim::context::findings::{
    count_event, ensure, report, trace_note, until_violation,
};
use crate::node_sim::context::{configurations, limits};
use crate::node_sim::schedule::streams;
use crate::node_sim::world::any_node::with_node;
use crate::node_sim::world::host::ProcessFault;
use cluster::{Cluster, LEARNER, Program, wait_for};
use feature::{Failure, Feature};
use holm_raft_core::probe;
use holm_runtime::cluster::error_cause::ErrorCause;
use holm_runtime::handle::NodeInternals;
use std::time::Duration;
use tokio::time::sleep;

const WORKS: &str = "a supported feature works";
const OUTDATED: &str = "an outdated member is refused";

const STEPS: u64 = 8;
const REQUESTS_PER_STEP: u64 = 2;
/// The time for which an outdated member runs before it confirms its build, and again afterwards.
const OUTDATED_TIME: Duration = Duration::from_secs(1);

/// Runs the scenario. The members of the run's own cluster must be switched off.
pub(crate) async fn check(seed: u64) {
    trace_note(|| "the rolling upgrade of a separate cluster begins".to_owned());
    configurations::clear();
    features::begin();
    probe::OBSERVER.set(Some(features::observe));
    limits::replace(feature::LIMITS);

    let mut random = Random::new(seed, streams::ROLLING_UPGRADE);
    let cluster = Cluster::new(&mut random);
    let mut scenario = Scenario { cluster, random, used: Vec::new() };

    until_violation(scenario.run()).await;
    scenario.cluster.switch_off().await;
}

struct Scenario {
    cluster: Cluster,
    random: Random,
    /// The features with which a request has succeeded.
    used: Vec<Feature>,
}

impl Scenario {
    async fn run(&mut self) {
        let all_features = Feature::of(self.cluster.program);
        self.cluster.form().await;
        self.settle().await;

        for _ in 0..STEPS {
            self.step().await;
            for _ in 0..REQUESTS_PER_STEP {
                let feature = self.random.pick(all_features);
                if !self.should_postpone(feature) {
                    self.request(feature).await;
                }
            }
        }

        for member in self.cluster.absent.keys().copied().collect::<Vec<_>>() {
            self.return_outdated(member).await;
        }

        for member in self.cluster.running() {
            self.cluster.stop(member, ProcessFault::Kill);
        }
        for member in self.cluster.members() {
            self.cluster.start(member, Build::CURRENT);
        }
        self.settle().await;

        for feature in all_features {
            self.request(*feature).await;
        }
        count_event("rolling upgrades");
    }

    /// Keeps most first uses for a time when a member is down. That member misses only one, which
    /// alone must then rule out its older builds.
    fn should_postpone(&mut self, feature: Feature) -> bool {
        if self.used.contains(&feature) || !self.blockers(feature).is_empty() {
            return false;
        }
        if self.cluster.absent.is_empty() {
            return !self.random.one_in(6);
        }
        self.cluster.absent.values().any(|absence| !absence.required.includes(features::required()))
    }

    /// Stops, restarts or brings back a random member. At most one voter stays down.
    async fn step(&mut self) {
        if self.random.one_in(3) {
            self.cluster.compact_logs().await;
        }

        let member = self.random.pick(&self.cluster.members());
        if self.cluster.absent.contains_key(&member) {
            self.return_outdated(member).await;
            self.start(member);
        } else if self.random.one_in(2) {
            let fault = self.random.pick(&[ProcessFault::Kill, ProcessFault::PowerCut]);
            self.cluster.stop(member, fault);
            if self.random.one_in(2) {
                self.cluster.lose_database(member);
            }
            self.start(member);
        } else if let Some(absent) = self.cluster.absent_voter().filter(|_| member != LEARNER) {
            // The two don't meet, so one must learn the other's build from the third voter.
            self.return_outdated(absent).await;
            self.cluster.stop(member, ProcessFault::Kill);
            self.cluster.wait_for_true_routes().await;
            self.start(absent);
        } else {
            self.cluster.stop(member, ProcessFault::Kill);
        }

        self.settle().await;
    }

    /// Starts a member with any build that can apply the log.
    fn start(&mut self, member: u64) {
        let build = self.cluster.program.draw_build(&mut self.random);
        if !build.includes(self.cluster.absent[&member].build) {
            count_event("downgrades");
        }
        self.cluster.start(member, build);
    }

    /// If an absent member has missed the first use of a feature, runs it for a while with a build
    /// that lacks the feature.
    async fn return_outdated(&mut self, member: u64) {
        let required = features::required();
        let oldest = self.cluster.absent[&member].required;
        let candidates = [oldest.or_newer(&mut self.random), oldest];
        let Some(build) = candidates.into_iter().find(|build| !build.includes(required)) else {
            return;
        };

        // The member must get no data while its build is unknown either.
        self.cluster.start(member, build);
        limits::lose_confirmations(OUTDATED_TIME).await;

        let is_refused = wait_for(|| self.is_refused(member)).await;
        ensure(is_refused, OUTDATED, || {
            format!("member {member} has {build} and the log needs {required}, without a refusal")
        });

        sleep(OUTDATED_TIME).await;
        count_event("outdated members refused");
        self.cluster.stop(member, ProcessFault::Kill);
    }

    /// Returns whether a member has stopped at the state's version, or a peer reports its build.
    fn is_refused(&self, member: u64) -> bool {
        if self.cluster.program == Program::Store {
            return self.cluster.nodes().any(|node| {
                let cause =
                    with_node!(node, node => node.handle().status_with_causes().cause(member));
                cause == Some(ErrorCause::Outdated)
            });
        }
        self.cluster.node(member).is_some_and(|node| node.status().borrow().stopped.is_some())
    }

    /// Waits until the cluster is idle, and checks how far it has upgraded its state by itself.
    async fn settle(&self) {
        let expected = self.automatic_upgrade();
        self.cluster.settle().await;

        wait_for(|| features::required().includes(expected)).await;
        let actual = features::required();
        let checker = if actual.includes(expected) { REFUSED } else { WORKS };
        ensure(actual == expected, checker, || {
            format!("without a request, the log needs {actual} instead of {expected}")
        });
    }

    /// Returns the build that the log must need once the leader has made the upgrades that are due.
    fn automatic_upgrade(&self) -> Build {
        let required = features::required();
        let is_common = |build: &Build| {
            self.cluster.absent.is_empty()
                && self.cluster.members().iter().all(|id| builds::of(*id).includes(*build))
        };

        let upgrade = match self.cluster.program {
            Program::Store if required.release == Release::V0_1_1 => {
                Some(Release::V0_1_2.build()).filter(is_common)
            }
            Program::Registers { upgrades_automatically: true } => {
                (1..=Build::CURRENT.state_version).map(Build::with_state_version).rfind(is_common)
            }
            _ => None,
        };
        required.union(upgrade.unwrap_or_default())
    }

    /// Returns the members that prevent the first use of a feature.
    fn blockers(&self, feature: Feature) -> Vec<u64> {
        let members = self.cluster.members();
        let permits = |member: u64| {
            let has_feature = builds::of(member).includes(feature.needs());
            let mut other_voters = members.iter().filter(|id| ![member, LEARNER].contains(id));

            if !self.cluster.absent.contains_key(&member) {
                has_feature
            } else if member == LEARNER {
                other_voters.all(|id| builds::of(*id).release >= Release::V0_1_2)
            } else {
                has_feature && other_voters.all(|id| builds::of(*id).release >= Release::V0_1_3)
            }
        };
        members.iter().copied().filter(|member| !permits(*member)).collect()
    }

    /// Uses a feature through a random member, and checks the result.
    async fn request(&mut self, feature: Feature) {
        // Another feature of the same release may have ruled out the older builds already.
        let blockers = self.blockers(feature);
        let must_work = blockers.is_empty() || self.used.contains(&feature);
        let may_work = must_work || features::required().includes(feature.needs());
        if feature == Feature::Witness && may_work {
            return;
        }

        // A learner may have missed the last build of an absent voter. If the other voters have
        // restarted since, their confirmations are no newer than the learner's.
        let mut members = self.cluster.running();
        members.retain(|member| *member != LEARNER || self.cluster.absent.is_empty());
        let member = self.random.pick(&members);
        let Some(node) = self.cluster.node(member) else { return };

        let request = format!("{} at member {member}", feature.name());
        trace_note(|| request.clone());
        match feature.request(&node).await {
            Ok(()) => {
                ensure(may_work, REFUSED, || {
                    format!("{request} succeeds despite {}", describe::members(&blockers))
                });
                self.used.push(feature);
            }
            Err(Failure::Refused(named)) => {
                let is_right = !must_work && named.is_none_or(|named| blockers.contains(&named));
                ensure(is_right, WORKS, || {
                    format!("{request} is wrongly refused, and names {}", describe::members(named))
                });
                count_event("features refused as documented");
            }
            Err(Failure::Other(error)) => report!(WORKS, "{request} fails: {error}"),
        }

        self.cluster.catch_up().await;
    }
}
