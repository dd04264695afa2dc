//! A benchmark member that embeds the Holm library. The clients are tasks in the same process, and
//! send their requests to this member whether or not it is the leader.

use bytes::Bytes;
use holm::config::{KeyPair, KeyRing, Listen, Secret, Security, Start, Storage};
use holm::store::{Command, Store};
use holm::topology::{Island, Member, Topology};
use holm::{Config, Node};
use holm_bench_member::load::{Client, Load, Workload, key};
use holm_bench_member::member::{MemberArgs, report_leader_changes, run_loads};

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

    let node = Node::open(config, Store::default()).await.map_err(|error| error.to_string())?;
    report_leader_changes(node.status());

    let stopped = node.clone();
    tokio::select! {
        done = run_loads(|load| clients(&node, load)) => done,
        stop = stopped.stopped() => Err(format!("the member stopped: {stop}")),
    }
}

/// Returns a deterministic key pair that all members can compute. For benchmarks only.
fn pair(id: u64) -> KeyPair {
    KeyPair::generate(&mut |bytes| bytes.fill(u8::try_from(id).unwrap_or(0)))
}

struct Task {
    node: Node<Store>,
    work: Workload,
    client: usize,
}

fn clients(node: &Node<Store>, load: Load) -> Vec<Task> {
    (0..load.clients).map(|client| Task { node: node.clone(), work: load.work, client }).collect()
}

impl Client for Task {
    /// Proposes or reads through the local node, as the workload requires. `number` selects the
    /// key. Returns whether the request succeeded.
    async fn send_request(&mut self, number: u64) -> bool {
        let key = key(self.client, number);
        let value = self.work.value();
        let put = move |key| Command::Put { key, value: Bytes::from_static(value), expect: None };

        match self.work {
            Workload::Add => {
                let command = Command::Add { name: "bench".into(), by: 1 };
                self.node.propose(command).await.is_ok()
            }
            Workload::Put | Workload::Put16 => self.node.propose(put(key)).await.is_ok(),
            Workload::Batch16 | Workload::Batch128 | Workload::Change128 => {
                let puts = self.work.keys(self.client, number).map(put);
                self.node.propose_batch(puts).await.is_ok()
            }
            Workload::Read => {
                let read = self.node.read(move |store| store.get(&key).map(|found| found.value));
                read.await.is_ok()
            }
        }
    }
}
