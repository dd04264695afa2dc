//! Two clusters without a link, and a courier that loses, repeats, reorders, cuts, alters and
//! forges bundles. Meanwhile machines fail, also amid a take, and either cluster may be recovered,
//! restored, or rolled back to a copy of its disks. Checkers are named after the rules in
//! docs/couriers.md.
//!
//! One operator does one thing after another, and the whole state is checked after each entry.

mod image;
mod rules;
mod side;
mod stick;
mod take;

use super::findings::{any_broken, happened, judge, now};
use super::scenario::on_own_thread;
use crate::checkers::Check;
use crate::core_world::random::Random;
use crate::outcome::{Outcome, Tracing};
use holm::courier::Refusal;
use madsim::runtime::Runtime;
use side::Side;
use std::time::Duration;
use stick::{Extent, Stick};
use take::{Flags, NotTaken, take};
use tokio::time::sleep;
use tracing::subscriber::NoSubscriber;

/// Events that a sweep must reach to pass.
pub const EXPECTED: &[&str] = &[
    "bundles altered",
    "bundles cut",
    "bundles forged",
    "bundles lost",
    "bundles refused as maybe older",
    "bundles refused for a fork",
    "bundles refused for a gap",
    "bundles refused for their origin",
    "bundles taken again",
    "bundles taken out of order",
    "bundles without a part",
    "couriers removed and added",
    "expects that matched",
    "power cuts amid a take",
    "recoveries",
    "requests refused one way",
    "requests retried after a restore",
    "requests that took effect",
    "resets",
    "restores",
    "rollbacks",
];

/// When the faults end, in simulated microseconds.
const FAULTS_END: u64 = 30_000_000;

/// Runs a seed.
#[must_use]
pub fn run(seed: u64, tracing: Tracing) -> Outcome {
    run_by(seed, tracing, |run| run())
}

/// The same inside another function.
pub(super) fn run_by(
    seed: u64,
    tracing: Tracing,
    around: impl FnOnce(&mut dyn FnMut()) + Send + 'static,
) -> Outcome {
    on_own_thread(seed, tracing, around, move || {
        // A thread without a subscriber could switch off lines that runs on other threads need.
        let _log = tracing::subscriber::set_default(NoSubscriber::new());
        let mut runtime = Runtime::with_seed_and_config(seed, madsim::Config::default());
        runtime.set_time_limit(Duration::from_micros(10 * FAULTS_END));
        runtime.block_on(async {
            let sides = Side::both(seed);
            judge(story(&sides, &mut Random::new(seed, 200)).await);
            sides.iter().for_each(|side| side.machines.switch_off());
            // The tasks are dropped when they are next polled.
            sleep(Duration::from_millis(1)).await;
        });
    })
}

async fn story(sides: &[Side; 2], random: &mut Random) -> Check {
    for side in sides {
        side.begin(random).await?;
    }
    let has_disasters = !random.one_in(3);
    // Each side's packed bundles.
    let mut sticks: [Vec<Stick>; 2] = Default::default();
    while now() < FAULTS_END && !any_broken() {
        let at = random.pick(&[0, 1]);
        let (side, other) = (&sides[at], &sides[1 - at]);
        match random.below(44) {
            0..10 => side.write(random).await?,
            10..17 => side.ask(random).await?,
            17..24 => {
                let extent = if random.one_in(4) { Extent::Whole } else { Extent::Usual };
                sticks[at].push(Stick::pack(side, extent, random).await?);
            }
            24..36 => carry(&mut sticks[at], (side, other), random).await?,
            36..39 => side.back_up().await,
            39..41 if side.can_roll_back => side.take_image().await?,
            41..43 if has_disasters => {
                roll_back((side, other), &mut sticks[1 - at], random).await?
            }
            43 if has_disasters => side.disaster(random).await?,
            _ => {}
        }
        sleep(Duration::from_millis(random.below(100))).await;
    }
    for at in [0, 1, 0] {
        carry_well(&sides[at], &sides[1 - at], random).await?;
    }
    rules::settled(&sides[0], &sides[1])?;
    rules::settled(&sides[1], &sides[0])
}

/// Rolls a side back. In half of the cases the other side has just served a request that the
/// rollback loses, and its answer arrives after that number was reused.
async fn roll_back(
    (side, other): (&Side, &Side),
    sticks_of_other: &mut Vec<Stick>,
    random: &mut Random,
) -> Check {
    if side.image.borrow().is_none() || random.one_in(2) {
        return side.roll_back().await;
    }
    side.ask(random).await?;
    carry_well(side, other, random).await?;
    let last_number = || side.known().asked.keys().last().copied();
    let (number, revision) = (last_number(), side.known().store.revision());
    side.roll_back().await?;
    while last_number() < number {
        side.ask(random).await?;
    }
    // A restore since the copy may have moved the revision out of reach.
    for _ in 0..20 {
        if side.known().store.revision() < revision {
            side.write_life().await?;
        }
    }
    sticks_of_other.push(Stick::pack(other, Extent::Whole, random).await?);
    carry(sticks_of_other, (other, side), random).await
}

/// Loses, damages or delivers a random stick.
async fn carry(sticks: &mut Vec<Stick>, (from, to): (&Side, &Side), random: &mut Random) -> Check {
    let Some(newest) = sticks.len().checked_sub(1) else { return Ok(()) };
    let at = newest.saturating_sub(random.pick(&[0, 0, 0, 1, 2, 5, 20]));
    if random.one_in(8) {
        happened("bundles lost");
        sticks.remove(at);
        return Ok(());
    }
    if random.one_in(4) {
        return take::spoiled(&sticks[at], to, random).await;
    }
    if std::mem::replace(&mut sticks[at].was_taken, true) {
        happened("bundles taken again");
    } else if sticks[at + 1..].iter().any(|stick| stick.was_taken) {
        happened("bundles taken out of order");
    }
    // Where the checks can order two histories, the operator resets for any bundle. Elsewhere, and
    // with force, only for a bundle that the other side vouches for.
    let flags = match (sticks[at].life == from.known().life, random.below(4)) {
        (true, 0) => Flags::Force,
        (true, 1) => Flags::Reset,
        (false, 0 | 1) if from.has_clock && to.has_checks => Flags::Reset,
        _ => Flags::None,
    };
    let pieces = if random.one_in(5) { random.between(1, 6) } else { u64::MAX };
    take(&sticks[at], (from, to), flags, pieces).await.map(drop)
}

/// Carries a new bundle, and does what a refusal advises.
async fn carry_well(from: &Side, to: &Side, random: &mut Random) -> Check {
    let mut taken = Ok(());
    for extent in [Extent::Usual, Extent::Whole] {
        let stick = Stick::pack(from, extent, random).await?;
        taken = take(&stick, (from, to), Flags::Reset, u64::MAX).await?;
        if let Err(NotTaken::Refused(Refusal::MaybeOlder { .. })) = taken {
            taken = take(&stick, (from, to), Flags::Force, u64::MAX).await?;
        }
        if !matches!(taken, Err(NotTaken::Refused(Refusal::Gap { .. } | Refusal::Forked { .. }))) {
            break;
        }
    }
    rules::ensure(taken.is_ok(), rules::MADE_UP_FOR, || format!("in the end: {taken:?}"))
}
