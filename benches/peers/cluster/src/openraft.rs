//! An openraft 0.10 member with a minimal log, network and state machine. Writes are durable on a
//! majority. Clients are tasks in the same process, or connect over TCP.

mod batcher;
mod log;
mod network;
mod serve;

use crate::failover::{EARLIEST_CAMPAIGN_MS, HEARTBEAT_MS};
use crate::load::{Client, Load, Workload, key};
use crate::member::{MemberArgs, Retries, report_leader, run_loads};
use ::openraft::async_runtime::WatchReceiver;
use ::openraft::entry::RaftEntry;
use ::openraft::raft::linearizable_read::LinearizerOption;
use ::openraft::storage::{EntryResponder, RaftStateMachine};
use ::openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use ::openraft::{
    BasicNode, Config, EntryPayload, OptionalSend, RaftSnapshotBuilder, SnapshotPolicy,
    StoredMembership,
};
use batcher::Batcher;
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use log::FileLog;
use network::Network;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use std::{fmt, io};

::openraft::declare_raft_types!(
    /// The type configuration for openraft. All other types are the defaults.
    pub(crate) Types: D = Request, R = Reply
);

pub(crate) use network::Framed;
pub(crate) use serve::{ClientReply, ClientRequest};

pub(crate) type Raft = ::openraft::Raft<Types, Machine>;

/// The time that the other members get to start before member 1 forms the cluster.
const INITIALIZE_DELAY: Duration = Duration::from_millis(200);

/// A command for the state machine.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    Add {
        name: String,
        by: i64,
    },
    Put {
        key: String,
        value: Bytes,
    },
    /// Puts that share an entry. The reply is the revision of the last one.
    Batch(Vec<Request>),
}

/// The new value of a counter, or the revision of a write.
pub(crate) type Reply = u64;

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

/// Starts an openraft node and its servers, reports its leader changes, and runs loads against it
/// until standard input closes.
pub(crate) async fn run(args: &MemberArgs) -> Result<(), String> {
    // A follower waits for the leader's lease, which lasts `election_timeout_max`, and then for its
    // election timeout. Its earliest campaign is thus after three times the minimum.
    let default_min = Config::default().election_timeout_min;
    let timeout_min = if args.equal_timeouts { EARLIEST_CAMPAIGN_MS / 3 } else { default_min };
    let config = Config {
        election_timeout_min: timeout_min,
        election_timeout_max: 2 * timeout_min,
        heartbeat_interval: HEARTBEAT_MS,
        snapshot_policy: SnapshotPolicy::Never,
        ..Config::default()
    };
    let config = Arc::new(config.validate().map_err(|error| error.to_string())?);

    let log = FileLog::create(&args.dir).map_err(|error| error.to_string())?;
    let machine = Machine::default();
    let raft = Raft::new(args.id, config, Network, log, machine.clone());
    let raft = raft.await.map_err(|error| error.to_string())?;

    serve::members(raft.clone(), &args.address(args.id)).await.map_err(|e| e.to_string())?;
    let client_address = format!("127.0.0.1:{}", args.clients);
    let served = serve::clients(raft.clone(), machine.clone(), &client_address).await;
    served.map_err(|error| error.to_string())?;

    if args.id == 1 {
        // The other members may not be listening yet: openraft retries.
        let node = |id| (id, BasicNode::new(args.address(id)));
        let members: BTreeMap<u64, BasicNode> = args.ids().map(node).collect();
        tokio::time::sleep(INITIALIZE_DELAY).await;
        raft.initialize(members).await.map_err(|error| error.to_string())?;
    }

    report_leader_changes(&raft);
    let batcher = (args.retries == Some(Retries::Batcher)).then(|| Batcher::start(raft.clone()));
    run_loads(|load| clients(&raft, &machine, batcher.as_ref(), load)).await
}

/// Spawns a task that reports each new leader to the parent process.
fn report_leader_changes(raft: &Raft) {
    // Unlike `metrics`, these don't change with each commit.
    let mut metrics = raft.server_metrics();
    tokio::spawn(async move {
        let mut last_leader = None;
        loop {
            let leader = metrics.borrow_watched().current_leader;
            if leader != last_leader {
                last_leader = leader;
                report_leader(leader.unwrap_or(0));
            }
            if metrics.changed().await.is_err() {
                return;
            }
        }
    });
}

/// Confirms leadership with a quorum (ReadIndex), so that the local state can be read linearizably.
pub(crate) async fn confirm(raft: &Raft) -> bool {
    // A maximum age of zero rules out lease reads, and `true` sends the heartbeats immediately.
    let read_index = LinearizerOption::new(Some(Duration::ZERO), true);
    raft.ensure_linearizable(read_index).await.is_ok()
}

struct Task {
    raft: Raft,
    machine: Machine,
    batcher: Option<Arc<Batcher>>,
    work: Workload,
    client: usize,
}

fn clients(
    raft: &Raft,
    machine: &Machine,
    batcher: Option<&Arc<Batcher>>,
    load: Load,
) -> Vec<Task> {
    let task = |client| Task {
        raft: raft.clone(),
        machine: machine.clone(),
        batcher: batcher.cloned(),
        work: load.work,
        client,
    };
    (0..load.clients).map(task).collect()
}

impl Client for Task {
    /// Writes or reads through the local openraft node, as the workload requires. `number` selects
    /// the key. Returns whether the request succeeded.
    async fn send_request(&mut self, number: u64) -> bool {
        let key = key(self.client, number);
        let value = self.work.value();
        let put = move |key| Request::Put { key, value: Bytes::from_static(value) };

        let request = match self.work {
            Workload::Add => Request::Add { name: "bench".into(), by: 1 },
            Workload::Put | Workload::Put16 => put(key),
            Workload::Batch16 | Workload::Batch128 | Workload::Change128 => {
                let puts = self.work.keys(self.client, number).map(put);
                let Ok(results) = self.raft.client_write_many(puts, <_>::default()).await else {
                    return false;
                };
                return results.all(|result| std::future::ready(matches!(result, Ok(Ok(_))))).await;
            }
            Workload::Read => {
                let confirmed = confirm(&self.raft).await;
                // Look up the value only to include the cost of the lookup in the measurement.
                std::hint::black_box(self.machine.value(&key));
                return confirmed;
            }
            Workload::Bounded => return false,
        };
        match &self.batcher {
            Some(batcher) => batcher.write(request).await.is_some(),
            None => self.raft.client_write(request).await.is_ok(),
        }
    }
}

/// A handle to the state machine. Clones share the same state.
#[derive(Clone, Default)]
pub(crate) struct Machine {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    counters: BTreeMap<String, u64>,
    keys: BTreeMap<String, (Bytes, u64)>,
    revision: u64,
    applied: Option<LogIdOf<Types>>,
    membership: StoredMembershipOf<Types>,
}

impl Machine {
    /// The value of a key.
    pub(crate) fn value(&self, key: &str) -> Option<Bytes> {
        self.with(|state| state.keys.get(key).map(|(value, _)| value.clone()))
    }

    fn with<T>(&self, run: impl FnOnce(&mut State) -> T) -> T {
        run(&mut self.state.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl State {
    /// Applies a command, and returns the counter's new value or the revision of the write.
    fn apply(&mut self, request: Request) -> u64 {
        match request {
            Request::Add { name, by } => {
                let counter = self.counters.entry(name).or_default();
                *counter = counter.saturating_add_signed(by);
                *counter
            }
            Request::Batch(requests) => {
                requests.into_iter().fold(0, |_, request| self.apply(request))
            }
            Request::Put { key, value } => {
                self.revision += 1;
                self.keys.insert(key, (value, self.revision));
                self.revision
            }
        }
    }
}

fn no_snapshots() -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, "this member takes no snapshots")
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<Types, ()>, io::Error> {
        Err(no_snapshots())
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = ();
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>), io::Error> {
        Ok(self.with(|state| (state.applied, state.membership.clone())))
    }

    /// Applies committed entries in order, and replies to the clients that wait for them. Entries
    /// without a command get the reply 0.
    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some(entry) = entries.next().await {
            let (entry, responder) = entry?;
            let id = entry.log_id();
            let reply = self.with(|state| {
                state.applied = Some(id);
                match entry.payload {
                    EntryPayload::Blank => 0,
                    EntryPayload::Normal(request) => state.apply(request),
                    EntryPayload::Membership(membership) => {
                        state.membership = StoredMembership::new(Some(id), membership);
                        0
                    }
                }
            });

            if let Some(responder) = responder {
                responder.send(reply);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMetaOf<Types>,
        (): (),
    ) -> Result<(), io::Error> {
        Err(no_snapshots())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf<Types, ()>>, io::Error> {
        Ok(None)
    }
}
