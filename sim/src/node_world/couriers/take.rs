//! Takes a stick as `holm courier take` does, and checks what is held after each piece.

use super::rules::{self, ensure};
use super::side::Side;
use super::stick::Stick;
use crate::checkers::{Check, Violation};
use crate::core_world::random::Random;
use crate::node_world::findings::{happened, note};
use holm::courier::{BundleError, Done, InMemory, NewOrigin, Outcome, Refusal, Step, Taken, find};

#[derive(Debug)]
pub(super) enum NotTaken {
    Flawed(BundleError),
    Refused(Refusal),
    PowerCut,
    Broken(Violation),
}

/// The flags of `holm courier take`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Flags {
    None,
    Reset,
    /// With a reset.
    Force,
}

impl From<BundleError> for NotTaken {
    fn from(error: BundleError) -> Self {
        Self::Flawed(error)
    }
}

/// Takes an intact stick. The power fails before piece number `pieces`.
pub(super) async fn take(
    stick: &Stick,
    (from, side): (&Side, &Side),
    flags: Flags,
    pieces: u64,
) -> Result<Result<(), NotTaken>, Violation> {
    let before = side.known().held();
    let result = deliver(stick, &stick.files, side, flags, pieces).await?;
    let after = side.known().held();
    let says = || format!("{} held {before:?}, and after {result:?} holds {after:?}", side.name);
    let is_other_life = before.life().is_some_and(|life| life != stick.life);
    let is_same_origin = |life| from.known().have_same_origin([life, stick.life]);
    let is_other_origin = before.life().is_some_and(|life| !is_same_origin(life));
    match &result {
        Ok(taken) => {
            ensure(!is_other_origin || flags != Flags::None, rules::ORIGINS, says)?;
            ensure(after.life().is_some_and(is_same_origin), rules::ORIGINS, says)?;
            let is_held = after == stick.given
                || after == before && from.known().leads_to(&stick.given, &after);
            let checker = if is_other_life { rules::FORKS } else { rules::HELD_AS_GIVEN };
            ensure(is_held, checker, says)?;
            let continues = !is_other_life || from.known().leads_to(&before, &after);
            ensure(continues || taken.reset && flags != Flags::None, rules::FORKS, says)?;
            let known = side.known();
            if let (Some(receipt), 1) = (stick.manifest.receipt, known.life) {
                let is_open = known.courier().outcome(receipt.served) == Outcome::Open;
                ensure(!is_open, rules::MADE_UP_FOR, || "an answer was not taken".into())?;
            }
            happened(if taken.reset { "resets" } else { "bundles taken" });
            (0..taken.requests).for_each(|_| happened("requests that took effect"));
        }
        Err(NotTaken::PowerCut) => {
            happened("power cuts amid a take");
            side.power_cut().await;
        }
        Err(NotTaken::Refused(Refusal::Gap { .. })) => {
            happened("bundles refused for a gap");
            // Otherwise it holds what it has confirmed.
            let may_lack = side.terms.one_way || side.known().life > 1 || is_other_life;
            ensure(may_lack, rules::MADE_UP_FOR, says)?;
        }
        Err(NotTaken::Refused(Refusal::OtherOrigin { .. } | Refusal::OldOrigin { .. })) => {
            happened("bundles refused for their origin");
            ensure(is_other_life, rules::ORIGINS, says)?;
        }
        Err(NotTaken::Refused(Refusal::Forked { .. })) => {
            happened("bundles refused for a fork");
            ensure(is_other_life && !is_other_origin, rules::FORKS, says)?;
        }
        Err(NotTaken::Refused(Refusal::MaybeOlder { .. })) => {
            happened("bundles refused as maybe older");
            ensure(is_other_life && flags != Flags::Force, rules::NEWER_STAYS, says)?;
        }
        Err(_) => ensure(false, rules::MADE_UP_FOR, says)?,
    }
    ensure(is_other_life || after.revision >= before.revision, rules::NEVER_BACK, says)?;
    ensure(after.life() >= before.life(), rules::NEWER_STAYS, says)?;
    Ok(result.map(drop))
}

/// Spoils a stick, and tries to take it.
pub(super) async fn spoiled(stick: &Stick, side: &Side, random: &mut Random) -> Check {
    let (files, words) = stick.spoiled(random);
    let why = match deliver(stick, &files, side, Flags::None, u64::MAX).await? {
        Err(NotTaken::Flawed(error)) => error.to_string(),
        Err(NotTaken::Refused(refusal)) => refusal.to_string(),
        other => format!("{other:?}"),
    };
    let is_named = words.iter().any(|word| why.contains(word));
    ensure(is_named, rules::SPOILED, || format!("`{why}` instead of {words:?}"))
}

async fn deliver(
    stick: &Stick,
    files: &InMemory,
    side: &Side,
    flags: Flags,
    pieces: u64,
) -> Result<Result<Taken, NotTaken>, Violation> {
    let before = side.known().store.clone();
    let propose = |delivery: holm::store::remote::Delivery, history| async move {
        if delivery.number >= pieces {
            return Err(NotTaken::PowerCut);
        }
        let (epoch, force) = (side.known().epoch, flags == Flags::Force);
        let before = side.known().held();
        // As if the answer to some pieces had been lost.
        let is_repeated = (delivery.bundle ^ delivery.number).is_multiple_of(5);
        let step = if side.has_checks {
            Step::TakeChecked { epoch, delivery, history, force }
        } else {
            Step::Take { epoch, delivery }
        };
        if is_repeated {
            _ = side.step(step.clone()).await.map_err(NotTaken::Broken)?;
        }
        let done = side.step(step).await.map_err(NotTaken::Broken)?;
        let held = side.known().held();
        let says = || format!("{} holds {held:?}, not {:?}", side.name, stick.given);
        ensure(held == before || held == stick.given, rules::HELD_AS_GIVEN, says)
            .map_err(NotTaken::Broken)?;
        match done.map_err(NotTaken::Refused)? {
            Done::Taken(taken) => Ok(taken),
            other => unreachable!("{other:?} answers another step"),
        }
    };
    let (bundles, mut flawed) = find(files).expect("it is in memory");
    let new_origin = if flags == Flags::None { NewOrigin::Refuse } else { NewOrigin::Reset };
    let result = match flawed.pop() {
        Some(error) => Err(error.into()),
        None => bundles[0].take_checked(&side.key, new_origin, propose).await,
    };
    let (life, revision) = (stick.life, stick.given.revision);
    note(|| format!("{} takes revision {revision} of life {life}: {result:?}", side.name));
    match result {
        Err(NotTaken::Broken(violation)) => return Err(violation),
        Err(NotTaken::Flawed(_) | NotTaken::Refused(_)) => {
            let after = &side.known().store;
            let is_same =
                (after.couriers(), after.revision()) == (before.couriers(), before.revision());
            ensure(is_same, rules::SPOILED, || format!("{result:?}, but the state has changed"))?;
        }
        _ => {}
    }
    Ok(result)
}
