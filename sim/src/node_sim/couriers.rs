//! The courier simulation: two clusters without a network link exchange bundles (encrypted files of
//! keys, requests and responses). The simulated courier drops, duplicates, reorders, truncates,
//! alters and forges the bundles. Meanwhile machines fail, even during an import, and either
//! cluster may be recovered, restored from a backup, or rolled back to a copy of its disks, or may
//! get a new key. The checkers are named after the rules in the manual's page on couriers.
//!
//! A single operator performs one step at a time, and the whole state is checked after each log
//! entry.

mod bundles;
mod edits;
mod rules;
mod side;

use super::findings::{count_event, has_violation, now, record_check};
use super::scenario::run_on_new_thread;
use crate::checkers::Check;
use crate::core_sim::random::Random;
use crate::outcome::{Outcome, Tracing};
use bundles::{ExportedBundle, Extent, Flags, ImportError, import};
use holm::courier::CourierError;
use madsim::runtime::Runtime;
use side::Side;
use std::time::Duration;
use tokio::time::sleep;
use tracing::subscriber::NoSubscriber;

/// The coverage events that a sweep must reach in order to pass.
pub const EXPECTED: &[&str] = &[
    "TTLs kept",
    "TTLs renewed",
    "bundles altered",
    "bundles cut",
    "bundles forged",
    "bundles lost",
    "bundles refused as maybe older",
    "bundles refused for a fork",
    "bundles refused for a gap",
    "bundles refused for a replaced key",
    "bundles refused for their origin",
    "bundles taken again",
    "bundles taken out of order",
    "bundles without a part",
    "couriers removed and added",
    "expects that matched",
    "keys replaced",
    "power cuts amid a take",
    "prefixes deleted",
    "recoveries",
    "requests refused one way",
    "requests retried after a restore",
    "requests that took effect",
    "resets",
    "restores",
    "rollbacks",
];

/// The time at which fault injection ends, in simulated microseconds.
const FAULTS_END: u64 = 30_000_000;

/// Runs the courier simulation for one seed.
#[must_use]
pub fn run(seed: u64, tracing: Tracing) -> Outcome {
    run_wrapped(seed, tracing, |run| run())
}

/// Simulates two air-gapped clusters (sides) that exchange files, for one seed. The simulation runs
/// inside `wrapper`, which can enable a mutation on the simulation's thread.
pub(super) fn run_wrapped(
    seed: u64,
    tracing: Tracing,
    wrapper: impl FnOnce(&mut dyn FnMut()) + Send + 'static,
) -> Outcome {
    run_on_new_thread(seed, tracing, wrapper, move || {
        // The `tracing` crate caches for the whole process whether a log line is enabled. A thread
        // without a subscriber could thus disable lines for the simulations on other threads.
        let _log = tracing::subscriber::set_default(NoSubscriber::new());
        let mut runtime = Runtime::with_seed_and_config(seed, madsim::Config::default());
        runtime.set_time_limit(Duration::from_micros(10 * FAULTS_END));
        runtime.block_on(async {
            let sides = Side::create_pair(seed);
            // 200 selects a random stream of the seed that nothing else uses.
            record_check(run_scenario(&sides, &mut Random::new(seed, 200)).await);
            sides.iter().for_each(|side| side.machines.switch_off());
            // madsim drops the tasks of killed machines only when it next polls them.
            sleep(Duration::from_millis(1)).await;
        });
    })
}

/// Runs two clusters that communicate only through bundles (exported files). Until the fault phase
/// ends, each step picks a cluster and a random operation: a write, a request to the other cluster,
/// an export, a delivery, a backup, or a disaster such as a rollback. Then delivers three bundles
/// reliably, and checks that both clusters have converged.
async fn run_scenario(sides: &[Side; 2], random: &mut Random) -> Check {
    for side in sides {
        side.set_up(random).await?;
    }
    let has_disasters = !random.one_in(3);
    // The bundles that each side has exported.
    let mut bundles: [Vec<ExportedBundle>; 2] = Default::default();
    while now() < FAULTS_END && !has_violation() {
        // The width of each range in the match below is the weight of its operation.
        let index = random.pick(&[0, 1]);
        let (side, other) = (&sides[index], &sides[1 - index]);
        match random.below(45) {
            0..7 => side.write(random).await?,
            7..9 => edits::transact(side, random).await?,
            9 => edits::renew(side, random).await?,
            10..17 => side.queue_request(random).await?,
            17..24 => {
                let extent = if random.one_in(4) { Extent::Full } else { Extent::Incremental };
                bundles[index].push(ExportedBundle::export(side, extent, random).await?);
            }
            24..36 => deliver_unreliably(&mut bundles[index], (side, other), random).await?,
            36..39 => side.back_up().await,
            39..41 if side.can_roll_back => side.take_image().await?,
            41..43 if has_disasters => {
                roll_back((side, other), &mut bundles[1 - index], random).await?
            }
            43 if has_disasters => side.replace_origin(random).await?,
            44 if other.has_checkpoints => side.replace_key(other, random).await?,
            _ => {}
        }
        sleep(Duration::from_millis(random.below(100))).await;
    }
    // The third delivery acknowledges the second, and carries the responses to its requests.
    for index in [0, 1, 0] {
        deliver_reliably(&sides[index], &sides[1 - index], random).await?;
    }
    rules::check_converged(&sides[0], &sides[1])?;
    rules::check_converged(&sides[1], &sides[0])
}

/// Rolls the cluster `side` back to its saved disk image, if it has one.
///
/// In half of the cases, also provokes a stale response. Before the rollback, `side` sends a
/// request that `other` serves. The rollback makes `side` forget that request, and `side` reuses
/// the request number for a new request. Only then does `other` export the response to the
/// forgotten request.
async fn roll_back(
    (side, other): (&Side, &Side),
    bundles_of_other: &mut Vec<ExportedBundle>,
    random: &mut Random,
) -> Check {
    if side.image.borrow().is_none() || random.one_in(2) {
        return side.roll_back().await;
    }
    side.queue_request(random).await?;
    deliver_reliably(side, other, random).await?;
    let last_number = || side.model().requests.keys().last().copied();
    let (number, revision) = (last_number(), side.model().store.revision());
    side.roll_back().await?;
    while last_number() < number {
        side.queue_request(random).await?;
    }
    // Write until the store is back at its revision from before the rollback; each
    // `write_history_key` raises the revision. The attempts are bounded, because a restore from a
    // backup since the image was taken may have raised the old revision out of reach.
    for _ in 0..20 {
        if side.model().store.revision() < revision {
            side.write_history_key().await?;
        }
    }
    bundles_of_other.push(ExportedBundle::export(other, Extent::Full, random).await?);
    deliver_unreliably(bundles_of_other, (other, side), random).await
}

/// Picks one of the bundles (export files) of the cluster `from`, usually a recent one, and loses
/// it, corrupts it, or imports it into the cluster `to`. Some imports are interrupted by a power
/// cut.
async fn deliver_unreliably(
    bundles: &mut Vec<ExportedBundle>,
    (from, to): (&Side, &Side),
    random: &mut Random,
) -> Check {
    let Some(newest) = bundles.len().checked_sub(1) else { return Ok(()) };
    let index = newest.saturating_sub(random.pick(&[0, 0, 0, 1, 2, 5, 20]));
    if random.one_in(8) {
        count_event("bundles lost");
        bundles.remove(index);
        return Ok(());
    }
    if bundles[index].keys != (from.public_key(), to.public_key()) {
        return bundles::import_with_replaced_key(&bundles.remove(index), to).await;
    }
    if random.one_in(4) {
        return bundles::import_corrupted(&bundles[index], to, random).await;
    }
    if std::mem::replace(&mut bundles[index].was_imported, true) {
        count_event("bundles taken again");
    } else if bundles[index + 1..].iter().any(|bundle| bundle.was_imported) {
        count_event("bundles taken out of order");
    }
    // Choose flags that a careful operator could pass. After a restore or a rollback, the sender
    // has a new history, and `--reset` lets the receiver switch histories. A bundle of the sender's
    // current history is safe with any flag. A bundle of an abandoned history is safe with
    // `--reset` only if the receiver can tell that it is older, from checkpoints and the sender's
    // clock.
    let flags = match (bundles[index].history == from.model().history, random.below(4)) {
        (true, 0) => Flags::Force,
        (true, 1) => Flags::Reset,
        (false, 0 | 1) if from.has_clock && to.has_checkpoints => Flags::Reset,
        _ => Flags::None,
    };
    // `u64::MAX` means no power cut.
    let power_cut_at_piece = if random.one_in(5) { random.between(1, 6) } else { u64::MAX };
    import(&bundles[index], (from, to), flags, power_cut_at_piece).await.map(drop)
}

/// Exports a new bundle (a set of files) from one cluster, and imports it into the other without
/// faults, with `--reset` so that the receiver may switch to a new history of the sender. Reacts to
/// a refusal as an operator would: forces the import if the bundle may be older than the receiver's
/// replica, and sends a full bundle instead of an incremental one if changes are missing (`Gap`) or
/// the sender was rolled back (`Forked`).
async fn deliver_reliably(from: &Side, to: &Side, random: &mut Random) -> Check {
    let mut result = Ok(());
    for extent in [Extent::Incremental, Extent::Full] {
        let bundle = ExportedBundle::export(from, extent, random).await?;
        // `u64::MAX` means no power cut during the import.
        result = import(&bundle, (from, to), Flags::Reset, u64::MAX).await?;
        if let Err(ImportError::Refused(CourierError::MaybeOlder { .. })) = result {
            result = import(&bundle, (from, to), Flags::Force, u64::MAX).await?;
        }
        if !matches!(
            result,
            Err(ImportError::Refused(CourierError::Gap { .. } | CourierError::Forked { .. }))
        ) {
            break;
        }
    }
    rules::ensure(result.is_ok(), rules::LOSS_RECOVERY, || format!("in the end: {result:?}"))
}
