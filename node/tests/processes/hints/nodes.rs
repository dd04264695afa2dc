//! An operator of three nodes in virtual time.

use super::{NodeCause, Step};
use holm::Node;
use holm::health::{Diagnosis, Verdict};
use holm::members::MemberRole;
use holm::status::Role;
use holm::store::{Command, Store};
use holm_runtime::health::diagnosis::{Survey, authority};
use holm_runtime::testing::{Cluster, Counter, TIMEOUT, key_ring, readmit, wait_until};
use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};
use tokio::time::{Instant, sleep};

/// The key that is written before the problem, and the one that fills the store.
pub(super) const EARLY_KEY: &str = "early";
pub(super) const LARGE_KEY: &str = "large";
/// The pause between two looks at the status. Progress is measured over two seconds.
const PAUSE: Duration = Duration::from_millis(500);

/// What a hint can ask for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    /// Starts the member with the right build and settings, in place of any running process.
    Start(u64),
    Stop(u64),
    StopCopy,
    /// Stops the member, and empties its storage.
    MoveAside(u64),
    Replace(u64),
    /// Recovers the cluster from the member, keeps all members, and starts it again.
    Recover(u64),
    Transfer(u64),
    CopySecrets,
    Heal,
    FreeSpace(u64),
    RepairDisk(u64),
    DeleteKeys,
}

pub(super) struct Nodes {
    pub(super) cluster: Cluster<Store>,
    /// The processes that `holm status` asks, by their members' ids.
    pub(super) endpoints: BTreeMap<u64, Node<Store>>,
    /// A process on a machine that `holm status` can't ask.
    pub(super) hidden: Option<Node<Store>>,
    /// Such a process with another state machine.
    pub(super) other_program: Option<Node<Counter>>,
    /// Whether [`EARLY_KEY`] was written.
    pub(super) has_data: bool,
}

/// Causes a problem, follows the steps, and checks the end.
pub(super) fn run(cause: NodeCause, steps: &[Step<&[Action]>]) {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().start_paused(true).build().unwrap().block_on(async {
        let mut nodes = cause().await;

        for (code, quotation, actions) in steps {
            let has_hint = |diagnosis: &Diagnosis| {
                let mut problems = diagnosis.problems.iter();
                problems.any(|problem| problem.code == *code && problem.hint.contains(quotation))
            };
            nodes.wait_for(&format!("{code}: {quotation}"), has_hint).await;

            for action in *actions {
                nodes.perform(*action).await;
            }
        }
        nodes.check_end().await;
    });
}

impl Nodes {
    /// Diagnoses the cluster like `holm status` with all endpoints.
    async fn diagnose(&self) -> Diagnosis {
        let best = self.endpoints.values().max_by_key(|node| authority(&node.status_now()));
        let cluster = best.expect("a member runs").cluster_report().await;

        let reports = self.endpoints.iter().map(|(id, node)| (id.to_string(), Ok(node.report())));
        Survey { cluster, endpoints: reports.collect(), ..Survey::default() }.diagnose(UNIX_EPOCH)
    }

    async fn wait_for(&self, expected: &str, condition: impl Fn(&Diagnosis) -> bool) {
        let deadline = Instant::now() + 2 * TIMEOUT;
        loop {
            let diagnosis = self.diagnose().await;
            if condition(&diagnosis) {
                return;
            }
            assert!(Instant::now() < deadline, "expected {expected}, but found {diagnosis:#?}");
            sleep(PAUSE).await;
        }
    }

    pub(super) async fn perform(&mut self, action: Action) {
        match action {
            Action::Start(id) => self.start(id).await,
            Action::Stop(id) => self.stop(id).await,
            Action::StopCopy => {
                self.hidden.take().expect("a copy runs").shutdown().await;
            }
            Action::MoveAside(id) => {
                self.stop(id).await;
                self.cluster.wipe(id);
            }
            Action::Replace(id) => readmit(self.leader().await, id).await,
            Action::Recover(id) => {
                self.stop(id).await;
                let recovery = self.cluster.plan_recovery(id, &[1, 2, 3]).await.unwrap();
                recovery.execute().await.unwrap();
                self.start(id).await;
            }
            Action::Transfer(to) => {
                self.leader().await.transfer(Some(to)).await.unwrap();
            }
            Action::CopySecrets => {
                for node in self.endpoints.values().chain(&self.hidden) {
                    node.change_secrets(key_ring()).await.unwrap();
                }
            }
            Action::Heal => self.cluster.heal(),
            Action::FreeSpace(id) => self.cluster.disk(id).set_capacity(u64::MAX),
            Action::RepairDisk(id) => self.cluster.disk(id).resume(),
            Action::DeleteKeys => {
                let delete = Command::Delete { key: LARGE_KEY.into(), expect: None };
                let _ = self.leader().await.propose(delete).await.unwrap();
            }
        }
    }

    pub(super) async fn start(&mut self, id: u64) {
        self.stop(id).await;
        self.endpoints.insert(id, self.cluster.open(id).await);
    }

    pub(super) async fn stop(&mut self, id: u64) {
        let hidden = self.hidden.take_if(|node| node.id() == id);
        for node in self.endpoints.remove(&id).into_iter().chain(hidden) {
            node.shutdown().await;
        }
        if let Some(node) = self.other_program.take_if(|node| node.id() == id) {
            node.shutdown().await;
        }
    }

    /// Waits for the leader of the newest term.
    async fn leader(&self) -> &Node<Store> {
        self.wait_for("a leader", |diagnosis| diagnosis.verdict != Verdict::Unavailable).await;
        let leaders = self.endpoints.values().filter(|it| it.status_now().role() == Role::Leader);
        leaders.max_by_key(|node| node.status_now().term).expect("the leader is an endpoint")
    }

    /// Checks that the cluster becomes healthy, and has its three voters and its data.
    async fn check_end(&self) {
        self.wait_for("no problem", |diagnosis| diagnosis.problems.is_empty()).await;

        // A member that has caught up is promoted a little later.
        let leader = self.leader().await;
        wait_until(async || {
            let members = leader.members().await.unwrap().members;
            let roles = members.iter().map(|member| (member.node, member.standing));
            roles.eq([1, 2, 3].map(|id| (id, MemberRole::Voter)))
        })
        .await;

        let has_data = leader.read(|store| store.get(EARLY_KEY).is_some()).await;
        assert_eq!(has_data, Ok(self.has_data));
        let _ = leader.propose(put("late", 1)).await.unwrap();
    }
}

/// Returns the command that writes a value of this size, which does not compress.
pub(super) fn put(key: &str, bytes: usize) -> Command {
    let mut state = key.bytes().map(u64::from).sum::<u64>();
    let mut next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        state.to_be_bytes()[0]
    };
    let value: Vec<u8> = (0..bytes).map(|_| next()).collect();
    Command::Put { key: key.into(), value: value.into(), expect: None }
}
