//! Tests of values that don't survive their encoding. Holm rejects or reports them early, and no
//! member stops.

use crate::health::diagnosis::{ProblemCode, Verdict};
use crate::session::SessionOptions;
use crate::testing::{Cluster, wait_until};
use crate::{Error, OpenError, ProposeOptions, StateMachine};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::sleep;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Value {
    Number(u64),
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Notes {
    sum: u64,
    kept: Vec<Value>,
}

#[derive(Clone, Serialize, Deserialize)]
enum Command {
    Add(u64),
    AddValue(Value),
    AnswerWithValue,
    KeepValue,
    ForgetValues,
    AnswerWithJob,
    Run(Job),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Job {
    #[serde(skip_serializing_if = "Option::is_none")]
    queue: Option<u8>,
    is_urgent: bool,
    payload: Vec<u8>,
}

/// Returns a job whose encoding is that of another job.
fn misread_job() -> Job {
    Job { queue: None, is_urgent: true, payload: vec![0, 0] }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Reply {
    Sum(u64),
    Value(Value),
    Job(Job),
}

impl StateMachine for Notes {
    type Command = Command;
    type Reply = Reply;
    type Snapshot = Self;

    fn apply(&mut self, command: Command) -> Reply {
        match command {
            Command::Add(add) | Command::AddValue(Value::Number(add)) => self.sum += add,
            Command::AnswerWithValue => {
                self.sum += 1;
                return Reply::Value(Value::Number(self.sum));
            }
            Command::KeepValue => self.kept.push(Value::Number(self.sum)),
            Command::ForgetValues => self.kept.clear(),
            Command::AnswerWithJob => return Reply::Job(misread_job()),
            Command::Run(_) => self.sum += 1,
        }
        Reply::Sum(self.sum)
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }
}

#[tokio::test(start_paused = true)]
async fn undecodable_command_is_rejected() {
    let cluster = Cluster::<Notes>::start(3).await;
    let undecodable = || Command::AddValue(Value::Number(1));
    let key = Some("key".into());
    let keyed = cluster[1].propose_with(undecodable(), ProposeOptions { key, timeout: None }).await;
    for refused in [
        cluster[1].propose(undecodable()).await,
        keyed,
        cluster[2].client().propose(undecodable()).await,
    ] {
        let Err(Error::Encode(why)) = refused else { panic!("{refused:?}") };
        assert!(why.contains("undecodable::Command can't be decoded"), "{why}");
        assert!(why.contains("`untagged`") && why.contains("give Holm a plain type"), "{why}");
    }
    for (node, sum) in cluster.nodes().zip(1..) {
        assert_eq!(node.propose(Command::Add(1)).await.unwrap().reply, Reply::Sum(sum));
    }
}

#[tokio::test(start_paused = true)]
async fn undecodable_reply_retry_stops_no_member() {
    let cluster = Cluster::<Notes>::start(3).await;
    let options = || ProposeOptions { key: Some("key".into()), timeout: None };
    let first = cluster[1].propose_with(Command::AnswerWithValue, options()).await.unwrap();
    assert_eq!(first.reply, Reply::Value(Value::Number(1)));
    for node in cluster.nodes() {
        let again = node.propose_with(Command::AnswerWithValue, options()).await;
        assert!(matches!(again, Err(Error::ReplyLost)), "{again:?}");
    }
    for node in cluster.nodes() {
        assert_eq!(node.read(|notes| notes.sum).await.unwrap(), 1, "it took effect once");
    }
}

#[tokio::test(start_paused = true)]
async fn undecodable_snapshot_never_replaces_log() {
    let mut cluster = Cluster::<Notes>::new(1).configure(|config| config.snapshot_entries = 5);
    let node = cluster.open(1).await;
    let _ = node.propose(Command::KeepValue).await.unwrap();
    for _ in 0..30 {
        let _ = node.propose(Command::Add(1)).await.unwrap();
    }
    node.shutdown().await;
    assert_eq!(node.status().borrow().snapshot, 0);
    let again = cluster.open(1).await;
    let read = again.read(|notes| (notes.sum, notes.kept.clone())).await.unwrap();
    assert_eq!(read, (30, vec![Value::Number(0)]));
    again.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn undecodable_initial_state_fails_open() {
    let builder = Cluster::<Notes>::new(1).builder(1);
    let state = Notes { sum: 0, kept: vec![Value::Number(1)] };
    let Err(OpenError::State(why)) = builder.open(state).await else { panic!("it opened") };
    assert!(why.contains("undecodable::Notes can't be decoded"), "{why}");
}

#[tokio::test(start_paused = true)]
async fn misread_value_is_no_command_reply_or_cookie() {
    let cluster = Cluster::<Notes>::new(1).encrypted().started().await;
    let node = &cluster[1];
    let single = node.propose(Command::Run(misread_job())).await.unwrap_err();
    let batch = node.propose_batch([Command::Run(misread_job())]).await.unwrap_err();
    let sessions = node.sessions(SessionOptions::new("app")).await.unwrap();
    let cookie = sessions.sealer().seal(&misread_job()).unwrap_err();
    for error in [single.to_string(), batch.to_string(), cookie.to_string()] {
        assert!(error.contains("`Job::queue`"), "{error}");
    }

    let ask =
        async || node.propose_with(Command::AnswerWithJob, ProposeOptions::with_key("a")).await;
    assert_eq!(ask().await.unwrap().reply, Reply::Job(misread_job()));
    assert_eq!(ask().await, Err(Error::ReplyLost));
}

#[tokio::test(start_paused = true)]
async fn failing_snapshot_is_a_problem_until_one_succeeds() {
    let cluster = Cluster::<Notes>::start(3).await;
    let [leader, follower, _] = cluster.leader_and_followers().await;
    let node = &cluster[leader];
    let _ = node.propose(Command::KeepValue).await.unwrap();
    node.snapshot().await.unwrap_err();

    wait_until(async || cluster[follower].diagnose().await.verdict == Verdict::Degraded).await;
    let [problem] = &cluster[follower].diagnose().await.problems[..] else { panic!("one problem") };
    assert_eq!((problem.code, problem.node), (ProblemCode::StateMachine, Some(leader)));
    assert!(problem.hint.contains("`Notes::kept`"), "{problem:?}");

    let _ = node.propose(Command::ForgetValues).await.unwrap();
    sleep(Duration::from_secs(62)).await;
    assert_eq!(node.diagnose().await.problems, []);
    assert_eq!(cluster.leader().await, leader);
}

/// Its command sets a field of version 1, also in the build that has forgotten to declare it.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Quota<const VERSION: u32> {
    #[serde(with = "crate::Since::<1>")]
    limit: u64,
}

impl<const VERSION: u32> StateMachine for Quota<VERSION> {
    type Command = u64;
    type Reply = ();
    type Snapshot = Self;
    const STATE_VERSION: u32 = VERSION;

    fn apply(&mut self, limit: u64) {
        self.limit = limit;
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }

    fn is_always_readable() -> bool {
        true
    }
}

#[tokio::test(start_paused = true)]
async fn raising_a_forgotten_version_keeps_the_field() {
    let cluster = Cluster::<Quota<0>>::start(1).await;
    let _ = cluster[1].propose(500).await.unwrap();
    let error = cluster[1].snapshot().await.unwrap_err();
    assert!(error.to_string().contains("raise `STATE_VERSION` to 1"), "{error}");
    cluster.stop([1]).await;

    let open = async || cluster.builder(1).open(Quota::<1>::default()).await.unwrap();
    let node = open().await;
    wait_until(async || node.version().await == Ok(1)).await;
    node.snapshot().await.unwrap();

    node.shutdown().await;
    assert_eq!(open().await.read(|quota| quota.limit).await, Ok(500));
}

/// Its decoder skips a field, which `restore` computes again.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Sum {
    terms: Vec<u64>,
    #[serde(skip_deserializing)]
    total: u64,
}

impl StateMachine for Sum {
    type Command = u64;
    type Reply = ();
    type Snapshot = Self;

    fn apply(&mut self, term: u64) {
        self.terms.push(term);
        self.total += term;
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        Self { total: snapshot.terms.iter().sum(), ..snapshot }
    }
}

#[tokio::test(start_paused = true)]
async fn field_that_restore_computes_survives() {
    let mut cluster = crate::testing::public::Cluster::start(1, Sum::default).await;
    let _ = cluster.node(1).propose(5).await.unwrap();
    cluster.node(1).snapshot().await.unwrap();
    assert_eq!(cluster.restart(1).await.read(|sum| sum.total).await, Ok(5));
}
