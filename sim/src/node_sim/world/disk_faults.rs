//! The faults of the members' disks. Any number of them may overlap, and together they decide the
//! [`Effect`] on each call.
//!
//! A simulated disk runs a job in an instant. The delays of the job's calls add up, and postpone
//! its completion.

use crate::common::random::Random;
use crate::node_sim::context::RunState;
use crate::node_sim::context::disturbances::Disturbances;
use crate::node_sim::context::findings::{count_event, trace_note};
use crate::node_sim::schedule::enumeration::NumberedCall;
use holm_wal::{Disk, SimDisk, intercept_jobs};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The rate of a fault that hits every call, in millionths.
const ALWAYS: u64 = 1_000_000;

pub(crate) const READS: &[&str] = &["read", "copy_to"];
pub(crate) const SYNCS: &[&str] = &["sync", "sync_directory"];

pub(crate) enum DiskFault {
    /// The disk holds back its jobs. A crash of the member ends the stall.
    Stall,
    /// The files may have this many bytes in total.
    Capacity(u64),
    /// Some calls have this effect.
    Calls(Selection, Frequency, Effect),
    /// A step crashes the member or destroys its data, and restarts the member by its own rules.
    /// Such a step waits for, or yields to, another one.
    Procedure,
    /// The disk loses data, and only later writes will reveal that. A restart would exceed the
    /// fault model meanwhile, so no call fails.
    HiddenLoss,
}

/// What happens to a call, unless it simply succeeds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    Error,
    NoSpace,
    Delay(Duration),
}

/// The calls that a fault may hit.
#[derive(Clone, Copy)]
pub(crate) enum Selection {
    Methods(&'static [&'static str]),
    /// One in `one_in` kinds of calls, which `seed` chooses. A kind is a method with a kind of
    /// file. With all of them, a frequent kind would stop the member before any rare one.
    Kinds {
        seed: u64,
        one_in: u64,
    },
}

#[derive(Clone, Copy)]
pub(crate) enum Frequency {
    Once,
    /// This also applies to the calls of the member's network.
    OncePerKind,
    Millionths(u64),
}

impl DiskFault {
    /// On a copy-on-write file system, a full disk has no space for a sync either.
    pub(crate) const FULL_SYNCS: Self = Self::always(&["sync"], Effect::NoSpace);

    pub(crate) const fn always(methods: &'static [&'static str], effect: Effect) -> Self {
        Self::Calls(Selection::Methods(methods), Frequency::Millionths(ALWAYS), effect)
    }

    const fn is_flaky(&self) -> bool {
        matches!(self, Self::Calls(Selection::Kinds { .. }, Frequency::Millionths(_), _))
    }

    /// Begins the fault on a member's current disk.
    pub(crate) fn begin(self, member: u64) -> Begun {
        let is_scarcity = matches!(self, Self::Capacity(_));
        if matches!(self, Self::Calls(_, _, Effect::Delay(_))) {
            Disturbances::of_run().record_fault();
        }

        let number = with_disk(member, |disk| {
            disk.was_full |= is_scarcity;
            disk.last_number += 1;
            disk.faults.insert(disk.last_number, Active { fault: self, hits: BTreeSet::new() });
            disk.last_number
        });
        configure_device(member);
        Begun { member, number }
    }
}

/// A fault in progress.
#[must_use = "the fault lasts until `end` is called"]
pub(crate) struct Begun {
    member: u64,
    number: u64,
}

impl Begun {
    /// Ends the fault, and returns whether it has hit a call.
    pub(crate) fn end(self) -> bool {
        let ended = with_disk(self.member, |disk| disk.faults.remove(&self.number));
        configure_device(self.member);
        ended.is_some_and(|active| !active.hits.is_empty())
    }
}

#[derive(Default)]
struct Disks {
    by_member: BTreeMap<u64, MemberDisk>,
    /// The delays since the latest job began. Jobs never interleave.
    job_delay: Duration,
}

impl RunState for Disks {}

struct MemberDisk {
    device: SimDisk,
    random: Random,
    faults: BTreeMap<u64, Active>,
    last_number: u64,
    /// The time that a sync takes without a fault.
    sync_time: Duration,
    was_full: bool,
}

struct Active {
    fault: DiskFault,
    /// The kinds of calls that the fault has hit.
    hits: BTreeSet<String>,
}

fn with_disk<T>(member: u64, access: impl FnOnce(&mut MemberDisk) -> T) -> T {
    Disks::with(|disks| access(disks.by_member.get_mut(&member).expect("the member has a disk")))
}

fn has(member: u64, test: impl Fn(&DiskFault) -> bool) -> bool {
    with_disk(member, |disk| disk.faults.values().any(|active| test(&active.fault)))
}

/// Registers the first disk of a member. `random` decides the effects of its calls.
pub(super) fn install(member: u64, device: SimDisk, random: Random) {
    let faults = BTreeMap::new();
    let sync_time = Duration::ZERO;
    let disk = MemberDisk { device, random, faults, last_number: 0, sync_time, was_full: false };
    Disks::with(|disks| disks.by_member.insert(member, disk));
}

/// Gives a member a new disk. It is as flaky as the old one, and lacks its other faults.
pub(super) fn replace(member: u64, device: SimDisk) {
    with_disk(member, |disk| {
        disk.device = device;
        disk.faults.retain(|_, active| {
            matches!(active.fault, DiskFault::Procedure) || active.fault.is_flaky()
        });
    });
}

/// Records that a member's process has ended, and with it the jobs that the disk held back.
pub(super) fn record_crash(member: u64) {
    let is_stall = |active: &Active| matches!(active.fault, DiskFault::Stall);
    with_disk(member, |disk| disk.faults.retain(|_, active| !is_stall(active)));
}

/// Passes the faults on that the device simulates itself.
fn configure_device(member: u64) {
    let (device, capacity) = with_disk(member, |disk| {
        let capacities = disk.faults.values().filter_map(|active| match active.fault {
            DiskFault::Capacity(bytes) => Some(bytes),
            _ => None,
        });
        (disk.device.clone(), capacities.min())
    });

    device.set_capacity(capacity.unwrap_or(u64::MAX));
    if has(member, |fault| matches!(fault, DiskFault::Stall)) {
        device.stall();
    } else {
        device.resume();
    }
}

pub(crate) fn has_fault(member: u64) -> bool {
    has(member, |_| true)
}

/// Returns whether the member's disk has a reduced capacity, and no other fault.
pub(crate) fn only_lacks_space(member: u64) -> bool {
    has_fault(member) && !has(member, |fault| !matches!(fault, DiskFault::Capacity(_)))
}

pub(crate) fn has_procedure(member: u64) -> bool {
    has(member, |fault| matches!(fault, DiskFault::Procedure))
}

/// Returns whether any call of the member's disk may fail or be late at random.
pub(crate) fn is_flaky(member: u64) -> bool {
    has(member, DiskFault::is_flaky)
}

/// Returns whether any disk of the member has ever lacked space.
pub(crate) fn was_full(member: u64) -> bool {
    with_disk(member, |disk| disk.was_full)
}

/// Returns whether any disk of the run has ever lacked space.
pub(crate) fn was_any_full() -> bool {
    Disks::with(|disks| disks.by_member.values().any(|disk| disk.was_full))
}

/// Makes a member's disk slow for the rest of the run. That does not count as a fault of the disk.
pub(crate) fn set_sync_time(member: u64, time: Duration) {
    trace_note(|| format!("each sync of member {member} takes {time:?}"));
    Disturbances::of_run().record_fault();
    with_disk(member, |disk| disk.sync_time = time);
}

/// Returns the time that every sync adds to a disk job of this member.
pub(crate) fn sync_time(member: u64) -> Duration {
    let delay = |active: &Active| match active.fault {
        DiskFault::Calls(Selection::Methods(SYNCS), _, Effect::Delay(time)) => time,
        _ => Duration::ZERO,
    };
    with_disk(member, |disk| disk.sync_time + disk.faults.values().map(delay).sum::<Duration>())
}

/// Decides the effect of a call of a member's disk. Returns its failure, and records its delays.
pub(super) fn decide(member: u64, method: &'static str, file: &str) -> Option<Effect> {
    let (effects, mut delay) = with_disk(member, |disk| {
        let delay = if SYNCS.contains(&method) { disk.sync_time } else { Duration::ZERO };
        (disk.draw_effects(method, file, |_| true), delay)
    });
    if effects.len() > 1 {
        count_event("disk calls with several faults");
    }

    let mut failure = None;
    for effect in effects {
        match effect {
            Effect::Delay(time) => delay += time,
            Effect::Error | Effect::NoSpace => failure = failure.or(Some(effect)),
        }
    }

    if !delay.is_zero() {
        trace_note(|| format!("a call of {method}({file}) takes {delay:?} on member {member}"));
        Disks::with(|disks| disks.job_delay += delay);
    }
    failure
}

/// Returns whether a call of a member's network fails.
pub(super) fn fails_network_call(member: u64, method: &'static str) -> bool {
    let applies = |frequency| matches!(frequency, Frequency::OncePerKind);
    Disks::with(|disks| {
        // The services of `check_node` share the network, but have no entry here.
        let disk = disks.by_member.get_mut(&member);
        disk.is_some_and(|disk| !disk.draw_effects(method, "", applies).is_empty())
    })
}

impl MemberDisk {
    /// Returns the effects of the faults that hit a call, among those whose frequency `applies`.
    fn draw_effects(
        &mut self,
        method: &str,
        file: &str,
        applies: fn(Frequency) -> bool,
    ) -> Vec<Effect> {
        let mut effects = Vec::new();
        if self.faults.is_empty() {
            return effects;
        }

        let kind = NumberedCall { number: 0, caller: "", method, file }.kind();
        let hides_loss = self.faults.values().any(|it| matches!(it.fault, DiskFault::HiddenLoss));
        for Active { fault, hits } in self.faults.values_mut() {
            let DiskFault::Calls(selection, frequency, effect) = *fault else { continue };
            let is_withheld = hides_loss && !matches!(effect, Effect::Delay(_));
            if is_withheld || !applies(frequency) || !selection.includes(method, &kind) {
                continue;
            }

            let is_hit = match frequency {
                Frequency::Once => hits.is_empty(),
                Frequency::OncePerKind => !hits.contains(&kind),
                Frequency::Millionths(rate) => self.random.below(ALWAYS) < rate,
            };
            if is_hit {
                self.was_full |= effect == Effect::NoSpace;
                hits.insert(kind.clone());
                effects.push(effect);
            }
        }
        effects
    }
}

impl Selection {
    fn includes(self, method: &str, kind: &str) -> bool {
        match self {
            Self::Methods(methods) => methods.contains(&method),
            Self::Kinds { seed, one_in } => {
                Random::new(seed, crc32fast::hash(kind.as_bytes()).into()).one_in(one_in)
            }
        }
    }
}

/// Returns `disk`, with jobs that complete only after the delays of their calls.
pub(super) fn with_delays(disk: Arc<dyn Disk>) -> Arc<dyn Disk> {
    let take_delay = || Disks::with(|disks| std::mem::take(&mut disks.job_delay));

    intercept_jobs(disk, move |disk, job, done| {
        let timed_job = move || {
            take_delay();
            job()
        };

        let complete_later = move |result| {
            let delay = take_delay();
            if delay.is_zero() {
                return done(result);
            }

            Disturbances::of_run().record_delay(delay);
            tokio::task::spawn(async move {
                sleep(delay).await;
                done(result);
            });
        };

        disk.run(Box::new(timed_job), Box::new(complete_later));
    })
}
