//! Simulates rolling upgrades and downgrades: the released version and the current version run in
//! one cluster on the machines of `check_node`. At each restart after a kill or a power cut, a
//! machine may switch to the other version on the same disk, until all run the current one.
//!
//! Clients write one key through members of both versions, and retry under the same idempotency
//! key. Every write must take effect exactly once, every read must be linearizable, no member may
//! stop, and all members must agree at the end.

mod env;
mod member;

use holm::topology::Topology;
use holm_sim::{FailedService, Machine, Machines, Sweep, check_node};
use member::{Member, Version, WriteKind, public_key};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const FAULTS: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(10);

/// The number of times that each event occurred, over all seeds.
static COUNTS: Mutex<BTreeMap<&str, u64>> = Mutex::new(BTreeMap::new());

fn count(what: &'static str, times: u64) {
    *COUNTS.lock().expect("lock is not poisoned").entry(what).or_default() += times;
}

/// Runs the range of seeds in the first argument, and prints how often each event occurred.
fn main() -> Result<(), Box<dyn std::error::Error>> {
    let seeds = std::env::args().nth(1).unwrap_or_default();
    let (first, end) = seeds.split_once("..").ok_or("name the seeds, as in 0..300")?;
    for seed in first.parse::<u64>()?..end.parse()? {
        run(seed)?;
    }

    for (what, times) in COUNTS.lock()?.iter() {
        println!("{times:>9}  {what}");
    }
    println!("seeds {seeds}; 0 failing");
    Ok(())
}

/// Runs one seed of the mixed-version simulation. At each start, a machine randomly runs the
/// released or the current version (`Today`). Two clients write and read, and finally all members
/// must agree.
fn run(seed: u64) -> Result<(), FailedService> {
    let text = topology(seed);
    let topology = Topology::parse(&text).expect("a sound topology");
    let sweep = Sweep::seeds(seed..seed + 1).fault_duration(FAULTS).topology(&topology);

    // In every fifth run, machine 2 always runs the released version.
    let has_pinned_member = seed.is_multiple_of(5);
    let members = topology.members.len();
    let versions = Arc::new(Mutex::new(BTreeMap::new()));
    let service = move |machine: Machine| {
        // The first write after the last upgrade ends the way back.
        let mut versions = versions.lock().expect("lock is not poisoned");
        let is_upgraded = versions.values().filter(|it| **it == Version::Today).count() == members;

        // `edges` is the machine's simulated environment.
        let is_old =
            machine.edges.entropy.draw().is_multiple_of(2) || has_pinned_member && machine.id == 2;
        let is_old = is_old && !is_upgraded;
        let version = if is_old { Version::Released } else { Version::Today };

        let before = versions.insert(machine.id, version);
        if before.is_some_and(|before| before != version) {
            count(if is_old { "downgrades" } else { "upgrades" }, 1);
        }

        let text = text.clone();
        async move { Member::open(machine, version, &text).await }
    };

    let clients = move |machines: Machines<Member>| async move {
        let history = RefCell::default();
        tokio::try_join!(biased; client("a", &machines, &history), client("b", &machines, &history))?;
        check_agreement(&machines, &history.into_inner()).await
    };

    check_node(sweep.expect("the simulator supports it"), service, clients)
}

/// Returns a topology file with three or five members. For odd seeds, all members except the first
/// only dial, so the first has to relay.
fn topology(seed: u64) -> String {
    let members = if seed.is_multiple_of(3) { 5 } else { 3 };

    let mut text = "[[islands]]\nname = 'here'\n".to_owned();
    for id in 1..=members {
        text += &format!("[[members]]\nid = {id}\nisland = 'here'\nkey = '{}'\n", public_key(id));
        if id == 1 || seed.is_multiple_of(2) {
            text += &format!("address = '10.0.0.{id}:7600'\n");
        }
    }
    text
}

/// The revisions returned to clients.
#[derive(Default)]
struct History {
    written: BTreeSet<u64>,
    highest: u64,
}

/// Alternates writes, retries and reads of one key during the fault phase, and checks that
/// revisions are unique, stable under retry and never stale.
async fn client(
    name: &str,
    machines: &Machines<Member>,
    history: &RefCell<History>,
) -> Result<(), String> {
    let start = Instant::now();
    let kinds = [WriteKind::Single, WriteKind::Batch, WriteKind::Change].into_iter().cycle();
    for (number, kind) in kinds.enumerate().take_while(|_| start.elapsed() < FAULTS) {
        let name = format!("{name}{number}");
        let before = history.borrow().highest;
        let written =
            retry_until_some(async || machines.any().await.write(&name, kind).await).await;
        if written <= before || !history.borrow_mut().written.insert(written) {
            return Err(format!("write {name} got revision {written}, after {before} was known"));
        }

        // `name` is the idempotency key, so this is a retry.
        if machines.any().await.write(&name, kind).await.is_some_and(|again| again != written) {
            return Err(format!("a retry of write {name} got another revision than {written}"));
        }

        let before = history.borrow().highest.max(written);
        let read = retry_until_some(async || machines.any().await.read().await).await;
        if read < before {
            return Err(format!("revision {read} was read after {before} was known"));
        }

        let highest = &mut history.borrow_mut().highest;
        *highest = read.max(*highest);
        count("writes", 1);
    }
    Ok(())
}

/// Repeats a request until it returns a value.
async fn retry_until_some(request: impl AsyncFn() -> Option<u64>) -> u64 {
    loop {
        sleep(PAUSE).await;
        if let Some(response) = request().await {
            return response;
        }
    }
}

/// Checks that every member's revision equals the number of acknowledged writes, and counts the
/// installed snapshots.
async fn check_agreement(machines: &Machines<Member>, history: &History) -> Result<(), String> {
    let writes = history.written.len() as u64;
    for id in 1..=machines.count() {
        let revision = retry_until_some(async || machines.handle(id)?.read().await).await;
        if revision != writes {
            return Err(format!("member {id} has revision {revision} after {writes} writes"));
        }

        match machines.handle(id) {
            Some(member @ Member::Today(_)) => {
                count("snapshots installed by today's code", member.installed())
            }
            Some(member) => count("snapshots installed by the release", member.installed()),
            None => {}
        }
    }
    Ok(())
}
