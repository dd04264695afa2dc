//! Fails the calls that members and operators make of their disks and their network, or crashes the
//! caller there. A new method can fail like all others, without a change to this module.
//!
//! The setting `call_fault` hits the call with a given number. Otherwise, the member's
//! [`disk_faults`] decide.

use super::disk_faults::{self, Effect, SYNCS};
use super::separate;
use crate::common::excuse::Excuse;
use crate::common::random::Random;
use crate::common::schedule::deviation;
use crate::node_sim::context::RunState;
use crate::node_sim::context::conditions::setting;
use crate::node_sim::context::disturbances::Disturbances;
use crate::node_sim::context::findings::{
    self, count_action, count_event, ensure, event_count, trace_note,
};
use crate::node_sim::schedule::enumeration::{HIT_NOTE, NumberedCall};
use crate::node_sim::schedule::{CallFault, streams};
use holm_wal::{Disk, SimDisk};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;

/// The keyword under which each failed call is counted.
const FAILED_CALL: &str = "fail-calls";
/// The coverage event of the plan's `call_fault`.
const HITS: &str = "faults at a numbered call";

#[derive(Default)]
struct Calls {
    /// Whether the members' calls get numbers at this stage of the run.
    is_numbering: bool,
    last_number: u64,
    /// The members whose current process has had a call fail, or is about to.
    failed: BTreeSet<u64>,
    /// How often in a row each member's current process has failed to remove each file.
    failed_removals: BTreeMap<(u64, String), u32>,
    is_sync_point_outdated: BTreeMap<u64, bool>,
    /// The member that has reached the call at which it crashes.
    crashing: Option<u64>,
    crash_notifier: Rc<Notify>,
}

impl RunState for Calls {}

/// Returns whether the plan has a `call_fault`, which takes the place of random interruptions.
pub(crate) fn are_numbered() -> bool {
    setting(|settings| settings.call_fault) != CallFault::None
}

/// Numbers the members' calls during `work`, if the plan has a `call_fault`.
pub(crate) async fn number_during(work: impl Future<Output = ()>) {
    Calls::with(|calls| calls.is_numbering = are_numbered());
    work.await;
    Calls::with(|calls| calls.is_numbering = false);
}

/// Waits until a member reaches the call at which it crashes, and returns that member. Its disk has
/// stopped by then.
pub(crate) async fn next_crash() -> u64 {
    Calls::with(|calls| Rc::clone(&calls.crash_notifier)).notified().await;
    Calls::with(|calls| calls.crashing).expect("it is set before the notification")
}

pub(super) fn record_start(member: u64, disk: &SimDisk) {
    Calls::with(|calls| calls.failed_removals.retain(|(owner, _), _| *owner != member));

    // A sync on a stopped disk does not consume its injected failure, so the next process gets it.
    let [failing_syncs, ..] = disk.pending_faults();
    if failing_syncs == 0 {
        Calls::with(|calls| calls.failed.remove(&member));
    }
}

/// Returns whether a call has failed or is about to in the member's process, which may then stop.
pub(crate) fn has_failed(member: u64) -> bool {
    Calls::with(|calls| calls.failed.contains(&member))
}

/// Returns whether a member's disk has refused the latest update of its log's sync point.
pub(crate) fn is_sync_point_outdated(member: u64) -> bool {
    Calls::with(|calls| calls.is_sync_point_outdated.get(&member) == Some(&true))
}

/// Returns whether a file may remain, because the member has tried twice to remove it.
pub(crate) fn is_unremovable(member: u64, name: &str) -> bool {
    let file = (member, name.to_owned());
    let failures = Calls::with(|calls| calls.failed_removals.get(&file).copied());
    Excuse::FailedRemoval.applies_if(failures >= Some(2))
}

/// Decides the result of a member's call of its disk.
pub(super) fn on_disk_call(
    member: u64,
    disk: &SimDisk,
    method: &'static str,
    file: &str,
) -> io::Result<()> {
    let Some(fault) = number_member_call(member, method, file) else {
        return apply_effect(member, disk, method, file);
    };

    Calls::with(|calls| {
        calls.failed.insert(member);
        if fault != CallFault::Error {
            calls.crashing = Some(member);
            calls.crash_notifier.notify_one();
        }
    });
    inject(fault, disk, method)
}

/// Lets the faults of a member's disk decide the result of a call.
fn apply_effect(member: u64, disk: &SimDisk, method: &'static str, file: &str) -> io::Result<()> {
    // The checks of a separate cluster allow for no fault.
    if separate::is_separate(member) {
        return Ok(());
    }
    let effect = disk_faults::decide(member, method, file);

    if method == "remove" {
        let file = (member, file.to_owned());
        Calls::with(|calls| match effect {
            Some(_) => *calls.failed_removals.entry(file).or_default() += 1,
            None => _ = calls.failed_removals.remove(&file),
        });
    }
    if file == "committed" && (method == "write" || effect.is_some()) {
        Calls::with(|calls| calls.is_sync_point_outdated.insert(member, effect.is_some()));
    }
    let Some(effect) = effect else { return Ok(()) };

    // A member must outlast these on any file system. Only the device knows if they need space.
    if effect == Effect::NoSpace && ["create", "sync"].contains(&method) {
        trace_note(|| format!("a call of {method}({file}) finds no space on member {member}"));
        disk.lack_space_once();
        return Ok(());
    }

    trace_note(|| format!("a call of {method}({file}) fails on member {member}"));
    record_fault();

    // These calls can't report an error, so they explain no stop.
    if !["free_bytes", "will_overwrite"].contains(&method) {
        Calls::with(|calls| calls.failed.insert(member));
    }

    if effect == Effect::NoSpace {
        return Err(io::ErrorKind::StorageFull.into());
    }
    inject(CallFault::Error, disk, method)
}

/// Decides the result of a member's call of its network.
pub(super) fn on_network_call(member: u64, method: &'static str) -> io::Result<()> {
    if disk_faults::fails_network_call(member, method) {
        trace_note(|| format!("a call of {method} fails on member {member}"));
        record_fault();
    } else if number_member_call(member, method, "").is_none() {
        return Ok(());
    }

    // A member outlasts a failed connection, but can't run without its listener.
    if method == "listen" {
        Calls::with(|calls| calls.failed.insert(member));
    }
    Err(failure())
}

fn number_member_call(member: u64, method: &str, file: &str) -> Option<CallFault> {
    if !Calls::with(|calls| calls.is_numbering) {
        return None;
    }
    number_call(&format!("member {member}"), method, file)
}

/// Gives a call the next number. Returns the plan's fault if it hits that call.
fn number_call(caller: &str, method: &str, file: &str) -> Option<CallFault> {
    let number = Calls::with(|calls| {
        calls.last_number += 1;
        calls.last_number
    });
    trace_note(|| NumberedCall { number, caller, method, file }.to_string());
    if number != setting(|settings| settings.faulty_call) {
        return None;
    }

    trace_note(|| format!("{} {HIT_NOTE}", NumberedCall { number, caller, method, file }));
    count_event(HITS);
    record_fault();

    // The fault may keep any later step from running as written.
    findings::allow_deviations();
    Some(setting(|settings| settings.call_fault))
}

/// Fails a run that has had too few calls for its fault, and so has tested nothing.
pub(crate) fn check_fault_occurred() {
    let planned = setting(|settings| settings.faulty_call);
    let last = Calls::with(|calls| calls.last_number);
    ensure(!are_numbered() || planned == 0 || event_count(HITS) > 0, deviation::CHECKER, || {
        format!("`faulty_call` is {planned}, but the run has {last} calls; run `enumerate` on it")
    });
}

fn record_fault() {
    count_action(FAILED_CALL);
    Disturbances::of_run().record_fault();
}

/// Makes the call that `disk` is about to perform fail. For a crash, all later changes fail too.
fn inject(fault: CallFault, disk: &SimDisk, method: &str) -> io::Result<()> {
    if fault != CallFault::Error {
        // Each repetition would otherwise lose the same share of the unsynced data.
        let call = setting(|settings| settings.faulty_call);
        disk.reseed(Random::new(call, streams::FAILING_CALLS).next());

        // A creation has steps of its own, so its crash may leave a short file.
        let is_within = method == "create" && fault != CallFault::Kill;
        disk.stop_after(disk.operations() + u64::from(is_within));
        return Ok(());
    }

    // A failed sync also loses its data, which only the disk can simulate.
    if SYNCS.contains(&method) {
        disk.fail_syncs(1);
        return Ok(());
    }
    Err(failure())
}

fn failure() -> io::Error {
    io::Error::other("a simulated failure")
}

/// One run of an operator's command on stopped machines, which the plan's `call_fault` may hit.
#[derive(Default)]
pub(crate) struct Command {
    hit_disk: Arc<Mutex<Option<SimDisk>>>,
}

impl Command {
    /// Returns the command's handle to a disk.
    pub(crate) fn attach(&self, disk: &SimDisk) -> Arc<dyn Disk> {
        if !are_numbered() {
            return disk.attach();
        }

        let hit_disk = Arc::clone(&self.hit_disk);
        let device = disk.clone();
        disk.attach_with(move |method, file| {
            let Some(fault) = number_call("the operator", method, file) else { return Ok(()) };
            *hit_disk.lock().expect("lock is not poisoned") = Some(device.clone());
            inject(fault, &device, method)
        })
    }

    /// If the fault has hit the command, ends its process in that way, and returns `true`.
    pub(crate) fn end_if_hit(&self) -> bool {
        let Some(disk) = self.hit_disk.lock().expect("lock is not poisoned").take() else {
            return false;
        };

        match setting(|settings| settings.call_fault) {
            CallFault::PowerCut => disk.power_cut(),
            _ => disk.kill(),
        }
        true
    }
}
