//! Starts some clusters as if they had run for years: with a large log time, and with large log
//! indexes, revisions and fencing tokens. The founders are restored from the backup of a cluster
//! whose clock has jumped ahead. Other clusters import a state that has data.

use crate::common::excuse::Excuse;
use crate::common::random::Random;
use crate::common::schedule::Mode;
use crate::node_sim::checkers::initial_version;
use crate::node_sim::context::findings::{count_event, ensure, event_count, report};
use crate::node_sim::schedule::{Plan, streams};
use crate::node_sim::workloads::backups::{WallClock, restore_env, single_member_config};
use crate::node_sim::world::database::Files;
use crate::node_sim::world::host::{ProcessFault, SkewedClock};
use crate::node_sim::world::member::Member;
use crate::node_sim::world::register::{EXISTING_REGISTER, IMPORTED, Register};
use holm_runtime::handle::NodeInternals;
use holm_runtime::store::Store;
use holm_runtime::{Config, Environment, Node, ReadOptions, Start, StateMachine};
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

/// The initial log times, in milliseconds. A run crosses 2³¹ and 2³², and the last is 20 years.
const LOG_TIMES: [u64; 3] = [(1 << 31) - 3_000, (1 << 32) - 3_000, 630_000_000_000];
/// The wall clocks of the restore, in microseconds since 1970, which become log indexes. The first
/// lets a run cross a multiple of 2³², and the second is the year 2027.
const WALL_MICROS: [u64; 2] = [(1 << 32) - 100, 1_800_000_000_000_000];

/// In a third of the runs, fills the founding members' storage from a backup or an import before
/// they first start. The run then has the large log indexes of a cluster that is years old.
pub(crate) async fn prepare(plan: &Plan, members: &[Member]) {
    let random = &mut Random::new(plan.settings.seed, streams::OLD_CLUSTER);
    if !random.one_in(3)
        || plan.settings.mode != Mode::Within
        || Excuse::LogInMemory.applies_if(plan.settings.in_memory != 0)
    {
        return;
    }

    let founders = &members[..usize::try_from(plan.founders()).expect("small value")];
    for founder in founders {
        founder.host.inject(ProcessFault::Kill);
    }

    let wall_clock = FixedWallClock(Duration::from_micros(random.pick(&WALL_MICROS)));
    let log_millis = random.pick(&LOG_TIMES);
    let storage = |founder: &Member| {
        let env = Environment { clock: Arc::new(wall_clock), ..founder.host.state.env() };
        (founder.founding_config(), env)
    };
    let storages: Vec<_> = founders.iter().map(storage).collect();

    let result = if plan.uses_store() {
        restore(plan, &storages, log_millis, Store::default()).await
    } else if random.one_in(3) {
        count_event("states imported");
        let state = Files::default().open().populated(IMPORTED);
        initial_version::record_data(state.version());
        holm_runtime::import_into(state, 1, &storages).await.map(drop).map_err(Into::into)
    } else {
        restore(plan, &storages, log_millis, Files::default().open()).await
    };
    match result {
        Ok(()) => count_event("clusters with an old log"),
        Err(error) => {
            report!("backup matches its index", "no old cluster: {error}")
        }
    }

    for founder in founders {
        founder.host.restart();
    }
}

/// Checks that a member's state has the imported data exactly if the run began with an import.
pub(crate) fn check_import(member: u64, state: &Register) {
    let expected = event_count("states imported") * IMPORTED;
    ensure(state.value(EXISTING_REGISTER) == expected, "an import keeps its data", || {
        format!("member {member} has other initial data than the cluster")
    });
}

/// Restores `storages` from the backup of a temporary cluster whose log time is at least
/// `log_millis`.
async fn restore(
    plan: &Plan,
    storages: &[(Config, Environment)],
    log_millis: u64,
    state: impl StateMachine,
) -> Result<(), Box<dyn Error>> {
    let clock = Arc::new(SkewedClock::new(&plan.places[0]));
    let env = restore_env(plan.settings.seed, WallClock::from_random(0));
    let env = Environment { clock: Arc::<SkewedClock>::clone(&clock), ..env };
    let config = Config { start: Start::Bootstrap, ..single_member_config() };

    // A backup at version 0 leaves the upgrades to the run, and older builds can load it.
    let is_upgraded = !plan.settings.older_builds && plan.settings.seed.is_multiple_of(2);
    let builder = Node::builder(config).environment(env).upgrade_automatically(is_upgraded);
    let node = builder.open(state).await?;

    // Log time follows the leader's clock, so the second entry carries the jump into the log.
    node.handle().propose_no_op().await?;
    clock.jump(log_millis * 1_000);
    node.handle().propose_no_op().await?;
    assert!(node.handle().system().now().0 >= log_millis, "log time follows the clock");

    initial_version::record_data(node.version().await?);
    let backup = node.backup(ReadOptions::default()).await?;
    node.shutdown().await;
    holm_runtime::restore(&backup, backup.cluster(), storages).await?;
    Ok(())
}

/// A wall clock that stands still.
#[derive(Clone, Copy)]
struct FixedWallClock(Duration);

impl holm_runtime::Clock for FixedWallClock {
    fn now(&self) -> u64 {
        0
    }

    fn wall_time(&self) -> Duration {
        self.0
    }
}
