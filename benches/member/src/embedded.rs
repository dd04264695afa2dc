//! A benchmark member that embeds the Holm library. The clients are tasks in the same process, and
//! send their requests to this member whether or not it is the leader.

use crate::machines::{KeyValue, MAY_BLOCK, Map};
use bytes::Bytes;
use holm::config::{KeyPair, KeyRing, Listen, Secret, Security, Start, Storage};
use holm::store::Store;
use holm::topology::{Island, Member, Topology};
use holm::{Config, Node, ProposeOptions};
use holm_bench_member::load::{Client, Load, STALENESS_MAX, Workload, key};
use holm_bench_member::member::{MemberArgs, Retries, report_leader_changes, run_loads};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// With the default retention, a load would fill the table of idempotency keys within seconds.
const KEY_RETENTION: Duration = Duration::from_secs(2);

/// Opens a Holm node as `args` specifies, reports its leader changes, and runs loads against it
/// until standard input closes.
pub(crate) async fn run(args: &MemberArgs) -> Result<(), String> {
    let mut topology = Topology::default();
    topology.islands.push(Island { name: "loopback".into() });
    for id in args.ids() {
        let mut member = Member::new(id, "loopback", Some(args.address(id)));
        member.key = args.sealed.then(|| pair(id).public());
        topology.members.push(member);
    }

    // `sealed` selects encrypted links. All members derive the same secret from fixed bytes.
    let security = if args.sealed {
        let secret = Secret::generate(&mut |bytes| bytes.fill(7));
        Security::Sealed { pair: pair(args.id), ring: KeyRing::from_secret(secret) }
    } else {
        Security::Insecure
    };

    let mut config = Config::new("bench", args.id, topology, security);
    config.listen = Some(Listen::Address(args.address(args.id)));
    config.start = if args.restarted { Start::Join } else { Start::Bootstrap };
    config.allow_memory_majority = args.memory;
    if !args.memory {
        config.storage = Storage::Disk(args.dir.join("data"));
    }
    if args.no_snapshots {
        // Thresholds that are never reached disable snapshots.
        config.snapshot_entries = u64::MAX;
        config.snapshot_log_bytes = u64::MAX;
    }

    if args.retries == Some(Retries::Key) {
        config.idempotency_retention = KEY_RETENTION;
        config.request_timeout = KEY_RETENTION / 2;
    }

    MAY_BLOCK.store(!args.non_blocking, Ordering::Relaxed);
    if args.own_state {
        serve::<Map>(config, args).await
    } else {
        serve::<Store>(config, args).await
    }
}

async fn serve<S: KeyValue>(config: Config, args: &MemberArgs) -> Result<(), String> {
    let node = Node::open(config, S::default()).await.map_err(|error| error.to_string())?;
    report_leader_changes(node.status());

    let stopped = node.clone();
    tokio::select! {
        done = run_loads(|load| clients(&node, load, args.retries)) => done,
        stop = stopped.stopped() => Err(format!("the member stopped: {stop}")),
    }
}

/// Returns a deterministic key pair that all members can compute. For benchmarks only.
fn pair(id: u64) -> KeyPair {
    KeyPair::generate(&mut |bytes| bytes.fill(u8::try_from(id).unwrap_or(0)))
}

struct Task<S: KeyValue> {
    node: Node<S>,
    session: holm::Client<S>,
    batcher: Arc<holm::Batcher<S>>,
    retries: Option<Retries>,
    last_key: u128,
    work: Workload,
    client: usize,
}

fn clients<S: KeyValue>(node: &Node<S>, load: Load, retries: Option<Retries>) -> Vec<Task<S>> {
    let batcher = Arc::new(node.batcher());
    let task = |client| Task {
        node: node.clone(),
        session: node.client(),
        batcher: Arc::clone(&batcher),
        retries,
        last_key: node.random().into(),
        work: load.work,
        client,
    };
    (0..load.clients).map(task).collect()
}

impl<S: KeyValue> Task<S> {
    async fn propose(&mut self, command: S::Command) -> bool {
        match self.retries {
            None => self.node.propose(command).await.is_ok(),
            Some(Retries::Session) => self.session.propose(command).await.is_ok(),
            Some(Retries::Batcher) => self.batcher.propose(command).await.is_ok(),
            Some(Retries::Key) => {
                let options = ProposeOptions::with_key(self.next_key());
                self.node.propose_with(command, options).await.is_ok()
            }
        }
    }

    /// Advances a linear congruential generator, whose keys are scattered like random UUIDs.
    const fn next_key(&mut self) -> [u8; 16] {
        const MULTIPLIER: u128 = 0x9e37_79b9_7f4a_7c15;
        self.last_key = self.last_key.wrapping_mul(MULTIPLIER).wrapping_add(1);
        self.last_key.to_be_bytes()
    }
}

impl<S: KeyValue> Client for Task<S> {
    /// Proposes or reads through the local node, as the workload requires. `number` selects the
    /// key. Returns whether the request succeeded.
    async fn send_request(&mut self, number: u64) -> bool {
        let key = key(self.client, number);
        let value = self.work.value();
        let put = move |key| S::put(key, Bytes::from_static(value));

        match self.work {
            Workload::Add => self.propose(S::increment("bench".into())).await,
            Workload::Put | Workload::Put16 => self.propose(put(key)).await,
            Workload::Batch16 | Workload::Batch128 | Workload::Change128 => {
                let puts = self.work.keys(self.client, number).map(put);
                self.node.propose_batch(puts).await.is_ok()
            }
            Workload::Read => self.node.read(move |state| state.value(&key)).await.is_ok(),
            Workload::Bounded => {
                self.node.read_bounded(STALENESS_MAX, move |state| state.value(&key)).await.is_ok()
            }
        }
    }
}
