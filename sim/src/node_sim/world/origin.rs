//! Starts some clusters as if they had run for years: with a large log time, and with large log
//! indexes, revisions and fencing tokens. The founders are restored from the backup of a cluster
//! whose clock has jumped ahead. Other clusters import a state that has data.

use super::{calls, staging};
use crate::common::excuse::Excuse;
use crate::common::random::Random;
use crate::common::schedule::Mode;
use crate::node_sim::checkers::events::History;
use crate::node_sim::checkers::initial_version;
use crate::node_sim::context::RunState;
use crate::node_sim::context::conditions::uses_store;
use crate::node_sim::context::findings::{count_event, ensure, event_count, report};
use crate::node_sim::schedule::{Plan, StagedFile, streams};
use crate::node_sim::world::database::Files;
use crate::node_sim::world::host::{ProcessFault, SkewedClock};
use crate::node_sim::world::member::Member;
use crate::node_sim::world::register::{Change, Command, EXISTING_REGISTER, IMPORTED, Register};
use crate::node_sim::world::single_member::{WallClock, restore_env, single_member_config};
use holm_runtime::handle::NodeInternals;
use holm_runtime::store::{self, Store};
use holm_runtime::{
    Backup, Config, Environment, Node, ReadOptions, RestoreError, Staged, Start, StateMachine,
    stage_import,
};
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

/// The initial log times, in milliseconds. A run crosses 2³¹ and 2³², and the last is 20 years.
const LOG_TIMES: [u64; 3] = [(1 << 31) - 3_000, (1 << 32) - 3_000, 630_000_000_000];
/// The wall clocks of the restore, in microseconds since 1970, which become log indexes. The first
/// lets a run cross a multiple of 2³², and the second is the year 2027.
const WALL_MICROS: [u64; 2] = [(1 << 32) - 100, 1_800_000_000_000_000];

const IMPORTED_VERSION: u32 = 1;

/// The data from which a cluster is created.
pub(super) enum Origin {
    Backup(Box<Backup>),
    Import,
}

/// Fills the founders' storage before they first start: machine by machine if the plan has a
/// `restore`, and all at once in a quarter of the other runs.
pub(crate) async fn prepare(plan: &Plan, members: &[Member]) {
    let random = &mut Random::new(plan.settings.seed, streams::OLD_CLUSTER);
    let is_old = plan.has_action("restore")
        || random.one_in(4)
            && !plan.settings.exact
            && plan.settings.mode == Mode::Within
            && !Excuse::LogInMemory.applies_if(plan.settings.in_memory != 0);
    if !is_old {
        return;
    }

    let founders = &members[..usize::try_from(plan.founders()).expect("small value")];
    for founder in founders {
        founder.host.inject(ProcessFault::Kill);
    }

    count_event("clusters with an old log");
    if let Err(error) = fill(plan, founders, random).await {
        report!("backup matches its index", "the founders' storage can't be filled: {error}");
    }

    for founder in founders {
        founder.host.restart();
    }
}

async fn fill(plan: &Plan, founders: &[Member], random: &mut Random) -> Result<(), Box<dyn Error>> {
    let wall_clock = FixedWallClock(Duration::from_micros(random.pick(&WALL_MICROS)));
    let log_millis = random.pick(&LOG_TIMES);
    let staged = plan.restores().next();
    let is_import = staged
        .map_or_else(|| !uses_store() && random.one_in(3), |(file, _)| file == StagedFile::Import);

    let origin = if is_import { Origin::Import } else { back_up(plan, log_millis).await? };
    if is_import && !uses_store() {
        count_event("states imported");
        initial_version::record_data(IMPORTED_VERSION);
    }
    if let Some((_, mistake)) = staged {
        return Ok(staging::stage_all(origin, founders, mistake).await?);
    }

    let command = calls::Command::default();
    let mut result = origin.restore(founders, wall_clock, &command).await;

    // After an interruption, the operator must begin again with empty storage.
    if command.end_if_hit() && result.is_err() {
        for founder in founders {
            founder.host.state.replace_disk();
        }
        result = origin.restore(founders, wall_clock, &command).await;
    }
    Ok(result?)
}

impl Origin {
    /// Runs the command that fills the storage of all founders at once.
    async fn restore(
        &self,
        founders: &[Member],
        wall_clock: FixedWallClock,
        command: &calls::Command,
    ) -> Result<(), RestoreError> {
        let storage = |founder: &Member| {
            let disk = command.attach(&founder.disk());
            let env = Environment { disk, clock: Arc::new(wall_clock), ..founder.host.state.env() };
            (founder.founding_config(), env)
        };

        let storages: Vec<_> = founders.iter().map(storage).collect();
        match self {
            Self::Backup(backup) => {
                holm_runtime::restore(backup, backup.cluster(), &storages).await?
            }
            Self::Import => {
                holm_runtime::import_into(imported_state(), IMPORTED_VERSION, &storages).await?
            }
        };
        Ok(())
    }

    /// Runs the staging command on a stopped machine.
    pub(super) async fn stage(
        &self,
        config: &Config,
        env: &Environment,
    ) -> Result<Staged, RestoreError> {
        match self {
            Self::Backup(backup) => {
                holm_runtime::stage(backup, backup.cluster(), config, env).await
            }
            Self::Import if uses_store() => stage_import(Store::default(), 0, config, env).await,
            Self::Import => stage_import(imported_state(), IMPORTED_VERSION, config, env).await,
        }
    }
}

/// Stages data of the run's state machine that differs from every [`Origin`].
pub(super) async fn stage_other_data(
    config: &Config,
    env: &Environment,
) -> Result<Staged, RestoreError> {
    if !uses_store() {
        return stage_import(Files::default().open(), 0, config, env).await;
    }

    let mut other = Store::default();
    other.apply(store::Command::Add { name: "other".into(), by: 1 });
    stage_import(other, 0, config, env).await
}

fn imported_state() -> Register {
    Files::default().open().populated(IMPORTED)
}

/// Checks that a member's state has the imported data exactly if the run began with an import.
pub(crate) fn check_import(member: u64, state: &Register) {
    let expected = event_count("states imported") * IMPORTED;
    ensure(state.value(EXISTING_REGISTER) == expected, "an import keeps its data", || {
        format!("member {member} has other initial data than the cluster")
    });
}

/// Backs up a temporary cluster whose log time is at least `log_millis`.
async fn back_up(plan: &Plan, log_millis: u64) -> Result<Origin, Box<dyn Error>> {
    if uses_store() {
        let node = open_source(plan, log_millis, Store::default()).await?;
        let backup = node.backup(ReadOptions::default()).await?;
        node.shutdown().await;
        return Ok(Origin::Backup(Box::new(backup)));
    }

    // The subscribers have seen an event that the backup lacks.
    let node = open_source(plan, log_millis, Files::default().open()).await?;
    let count = plan.has_action("publish").into();
    let publish = || node.propose(Command::new(0, 0, 0, Change::Publish(count)));
    let restored = publish().await?.reply;
    let backup = node.backup(ReadOptions::default()).await?;
    let _ = publish().await?;
    History::with(|history| history.record_restore(restored));

    node.shutdown().await;
    Ok(Origin::Backup(Box::new(backup)))
}

/// Opens a temporary cluster whose log time is at least `log_millis`.
async fn open_source<S: StateMachine>(
    plan: &Plan,
    log_millis: u64,
    state: S,
) -> Result<Node<S>, Box<dyn Error>> {
    let clock = Arc::new(SkewedClock::new(&plan.places[0]));
    let env = restore_env(plan.settings.seed, WallClock::from_random(0));
    let env = Environment { clock: Arc::<SkewedClock>::clone(&clock), ..env };
    let config = Config { start: Start::Bootstrap, ..single_member_config() };

    // A backup at version 0 leaves the upgrades to the run, and older builds can load it.
    let has_older_builds = plan.settings.older_builds || plan.has_action("upgrade");
    let is_upgraded = !has_older_builds && plan.settings.seed.is_multiple_of(2);
    let builder = Node::builder(config).environment(env).upgrade_automatically(is_upgraded);
    let node = builder.open(state).await?;

    // Log time follows the leader's clock, so the second entry carries the jump into the log.
    node.handle().propose_no_op().await?;
    clock.jump(log_millis * 1_000);
    node.handle().propose_no_op().await?;
    assert!(node.handle().system().now().0 >= log_millis, "log time follows the clock");

    initial_version::record_data(node.version().await?);
    Ok(node)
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
