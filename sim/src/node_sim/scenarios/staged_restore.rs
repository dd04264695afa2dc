//! The staged restore scenario, which ends some runs. On separate machines, an operator restores or
//! imports one file twice, machine by machine. Machines crash at random disk operations of the
//! staging and of the formation, and one may at first have another file, or none.
//!
//! Invariants:
//! - The same file on each machine gives one cluster with the file's data.
//! - A member with another file, with none, or with a part of one stops, and no cluster forms.
//! - The second restore shares no epoch, incarnation or index with the first.
//! - A repetition of the command before a start succeeds, and loses no write.

mod cluster;

use crate::common::random::Random;
use crate::node_sim::context::findings::{
    count_event, ensure, report, trace_note, until_violation,
};
use crate::node_sim::context::{limits, wait_until};
use crate::node_sim::schedule::streams;
use crate::node_sim::world::database::has_file;
use crate::node_sim::world::host::ProcessFault;
use cluster::{COUNTER, Cluster, File};
use holm_raft_core::probe;
use holm_runtime::members::Change;
use holm_runtime::store::{Command, Reply};
use holm_runtime::{ProposeOptions, Role, Status};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const ONE_CLUSTER: &str = "one file gives one cluster";
const REFUSED: &str = "unequal files form no cluster";
const FRESH: &str = "each restore is a new cluster";
const REPEATABLE: &str = "staging can be repeated";

const RESTORES: usize = 2;
/// The counter's value in the right file and in the wrong one.
const VALUE: i64 = 100;
const OTHER_VALUE: i64 = 200;

/// Parts of the names of the files after whose creation a forming member may crash.
const FORMATION_FILES: [&str; 3] = ["origin", "snap", "restored-"];
/// The greatest number of disk operations between such an event and the crash.
const OPERATIONS_MAX: u64 = 10;
/// The time for which forming members crash.
const CRASH_TIME: Duration = Duration::from_secs(4);
/// The number of data members with which a cluster can replace one.
const REPLACEMENT_MEMBERS_MIN: usize = 3;

const TIMEOUT: Duration = Duration::from_secs(40);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs the scenario. The members of the run's own cluster must be switched off.
pub(crate) async fn check(seed: u64) {
    trace_note(|| "the staged restore of a separate cluster begins".to_owned());
    probe::OBSERVER.set(None);
    limits::replace(&[]);

    let mut random = Random::new(seed, streams::STAGED_RESTORE);
    let Ok(files) = File::create(VALUE, random.next()).await else {
        return report!(ONE_CLUSTER, "the file can't be created");
    };
    let Ok(other_files) = File::create(OTHER_VALUE, random.next()).await else {
        return report!(ONE_CLUSTER, "the other file can't be created");
    };

    let kind = usize::from(random.one_in(3));
    let mut scenario = Scenario {
        cluster: Cluster::new(&mut random),
        random,
        file: &files[kind],
        other_file: &other_files[kind],
        value: VALUE,
        earlier: Vec::new(),
    };
    until_violation(scenario.run()).await;
    scenario.cluster.switch_off().await;
}

struct Scenario<'a> {
    cluster: Cluster,
    random: Random,
    file: &'a File,
    other_file: &'a File,
    /// The value that the cluster's counter must have.
    value: i64,
    /// The last status of each member of the previous restore.
    earlier: Vec<Status>,
}

impl Scenario<'_> {
    async fn run(&mut self) {
        for _ in 0..RESTORES {
            self.value = VALUE;
            for member in self.cluster.members() {
                self.wipe(member);
            }

            if self.cluster.members().len() > 1 && self.random.one_in(3) {
                self.start_with_mistake().await;
            }
            for member in self.cluster.data_members() {
                self.stage_with_crash(member).await;
            }

            self.form_with_crashes().await;
            self.write_on_each_member().await;
            self.check_identity().await;

            self.repeat_command().await;
            self.earlier = self.statuses();
            count_event("staged restores");
        }
    }

    /// Starts all members while one has another file or none, and stops them again.
    async fn start_with_mistake(&mut self) {
        let mistaken = self.random.pick(&self.cluster.data_members());
        for member in self.cluster.members() {
            if member != mistaken {
                self.stage(member, self.file).await;
            } else if self.random.one_in(2) {
                self.stage(member, self.other_file).await;
            }
            self.cluster.host(member).restart();
        }

        self.expect_refusal(mistaken, "staged different data").await;
        count_event("unequal files refused");
        for member in self.cluster.members() {
            self.crash(member);
        }
    }

    /// Stages the file, after a first attempt that a crash may interrupt.
    async fn stage_with_crash(&mut self, member: u64) {
        let disk = self.cluster.disk(member);
        let pattern = self.random.pick(&["", "staged"]);
        disk.stop_after_changes_of(pattern, 1, self.random.below(OPERATIONS_MAX));
        let result = self.cluster.stage(member, self.file).await;
        self.crash(member);
        if result.is_ok() {
            return;
        }

        count_event("crashes while staging");
        if has_file(&disk, "staged.new") {
            self.cluster.host(member).restart();
            self.expect_refusal(member, "stage it again").await;
            self.crash(member);
        }

        self.stage(member, self.file).await;
        self.crash(member);
    }

    /// Starts all members. Some crash at a disk operation of the formation, and start again.
    async fn form_with_crashes(&mut self) {
        let mut doomed = self.cluster.members();
        doomed.retain(|_| self.random.one_in(2));
        for member in &doomed {
            let pattern = self.random.pick(&FORMATION_FILES);
            let operations = self.random.below(OPERATIONS_MAX);
            self.cluster.disk(*member).stop_after_changes_of(pattern, 1, operations);
        }
        for member in self.cluster.members() {
            self.cluster.host(member).restart();
        }

        let deadline = Instant::now() + CRASH_TIME;
        while !doomed.is_empty() {
            sleep(POLL_INTERVAL).await;
            let has_failed = |member: &u64| self.cluster.disk(*member).stopped_at().is_some();
            let member = match doomed.iter().position(has_failed) {
                Some(position) => {
                    count_event("crashes while forming from a backup");
                    doomed.remove(position)
                }
                None if Instant::now() > deadline => doomed.remove(0),
                None => continue,
            };

            self.crash(member);
            if self.random.one_in(2) {
                self.stage(member, self.file).await;
            }
            self.cluster.host(member).restart();
        }
    }

    /// Increments the counter through each data member, which must see all earlier increments.
    async fn write_on_each_member(&mut self) {
        for member in self.cluster.data_members() {
            wait_for(|| self.cluster.status(member).leader.is_some()).await;
            let Some(node) = self.cluster.node(member) else {
                let error = self.cluster.error(member).unwrap_or_default();
                return report!(ONE_CLUSTER, "member {member} does not start: {error}");
            };

            self.value += 1;
            let key = Some(self.value.to_string().into());
            let options = ProposeOptions { key, timeout: Some(TIMEOUT) };
            match node.propose_with(Command::Add { name: COUNTER.into(), by: 1 }, options).await {
                Ok(applied) => {
                    ensure(
                        applied.reply == Reply::Added { value: self.value },
                        ONE_CLUSTER,
                        || format!("the counter of member {member} does not reach {}", self.value),
                    );
                    let index = applied.index.0;
                    ensure(self.earlier.iter().all(|old| old.last < index), FRESH, || {
                        format!("the second restore issues index {index} again")
                    });
                }
                Err(error) => report!(ONE_CLUSTER, "member {member} takes no write: {error}"),
            }
        }
    }

    /// Checks that all members, including a witness, share an epoch that no earlier member had.
    async fn check_identity(&self) {
        let share_epoch = || {
            let statuses = self.statuses();
            statuses.iter().all(|status| status.formed && status.epoch == statuses[0].epoch)
        };
        ensure(wait_for(share_epoch).await, ONE_CLUSTER, || {
            "the members share no epoch".to_owned()
        });

        for (new, old) in self.statuses().iter().zip(&self.earlier) {
            ensure(new.epoch != old.epoch && new.incarnation != old.incarnation, FRESH, || {
                format!("member {} has the epoch or the incarnation of the first restore", new.node)
            });
        }
    }

    /// Acts as an init container, which stages the file before each start, even on a new disk.
    async fn repeat_command(&mut self) {
        for member in self.cluster.members() {
            self.crash(member);
            self.stage(member, self.file).await;
            self.cluster.host(member).restart();
        }
        self.write_on_each_member().await;

        let mut members = self.cluster.data_members();
        if members.len() < REPLACEMENT_MEMBERS_MIN {
            return;
        }
        let lost = self.random.pick(&members);
        members.retain(|member| *member != lost);

        self.wipe(lost);
        self.stage(lost, self.file).await;
        self.cluster.host(lost).restart();
        let is_waiting = wait_for(|| self.cluster.status(lost).role() == Role::Waiting).await;
        ensure(is_waiting, REPEATABLE, || format!("the wiped member {lost} does not wait"));

        self.readmit(lost, members[0]).await;
        self.write_on_each_member().await;
    }

    async fn readmit(&self, member: u64, through: u64) {
        let Some(node) = self.cluster.node(through) else { return };
        let deadline = Instant::now() + TIMEOUT;

        // An attempt fails until a leader is connected to the member, and may then take effect.
        while !self.cluster.status(member).formed
            && let Err(error) = node.change_members(Change::Readmit { node: member }, None).await
        {
            if Instant::now() > deadline {
                return report!(REPEATABLE, "member {member} can't be readmitted: {error}");
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Checks that a member stops with an error that contains `text`, and that no cluster forms.
    async fn expect_refusal(&self, member: u64, text: &str) {
        let is_formed = || self.statuses().iter().any(|status| status.formed);
        wait_for(|| self.cluster.error(member).is_some() || is_formed()).await;
        ensure(!is_formed(), REFUSED, || format!("a cluster forms without member {member}'s file"));

        let error = self.cluster.error(member).unwrap_or_else(|| "no error".to_owned());
        ensure(error.contains(text), REFUSED, || {
            format!("member {member} lacks the file: {error}")
        });
    }

    async fn stage(&self, member: u64, file: &File) {
        if let Err(error) = self.cluster.stage(member, file).await {
            report!(REPEATABLE, "member {member} can't stage the file: {error}");
        }
    }

    fn crash(&mut self, member: u64) {
        trace_note(|| format!("member {member} crashes"));
        let fault = self.random.pick(&[ProcessFault::Kill, ProcessFault::PowerCut]);
        self.cluster.host(member).inject(fault);
    }

    fn wipe(&mut self, member: u64) {
        self.crash(member);
        self.cluster.host(member).state.replace_disk();
    }

    fn statuses(&self) -> Vec<Status> {
        self.cluster.members().into_iter().map(|member| self.cluster.status(member)).collect()
    }
}

/// Returns whether `condition` comes to hold in time.
async fn wait_for(condition: impl FnMut() -> bool) -> bool {
    wait_until(TIMEOUT, POLL_INTERVAL, condition).await
}
