//! A simulated member, without async tasks. A [`Member`] has an identity, a disk, a clock and
//! possibly a running process. The module `running` drives the Raft core and the log as the
//! production driver does, and `recovery` performs crash recovery.

mod handovers;
mod image;
mod metadata;
mod observed;
mod power;
mod recovery;
mod running;
mod stale_history;

use super::connections::Connections;
use super::guest::{GuestApplied, GuestFactory};
use super::network;
use super::schedule::{Plan, Settings};
use crate::checkers::log_model::LogModel;
use crate::checkers::{Checkers, Violation};
use crate::common::clock::Clock;
use crate::common::machine::Command;
use crate::common::units::SECOND;
use crate::trace::arrivals::Arrivals;
use bytes::Bytes;
use handovers::Handovers;
use holm_raft_core as raft;
use holm_raft_core::{
    Configuration, EntryId, Incarnation, Index, Input, MemberId, Message, NodeId, ProposalOutcome,
    RequestNumber,
};
use holm_wal::{Identity, Options, SimDisk, Wal};
pub(super) use image::Image;
use metadata::MetadataFile;
pub(super) use power::Power;
use power::PowerCuts;
use recovery::MemberSettings;
pub(super) use recovery::{RepairOffer, STALLED_WRITE_TIMEOUTS};
pub(super) use running::{Compaction, Running, SavedSnapshot};
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::{Arc, Mutex};

/// A member's first incarnation number is its node id times this. Each wipe increments the number.
pub(super) const INCARNATIONS_PER_NODE: u64 = 1_000;
/// Each member's clock starts at a different offset, below this one.
const CLOCK_OFFSET_LIMIT: u64 = 100 * SECOND;
/// An arbitrary id, which all members share.
const CLUSTER_ID: [u8; 16] = [7; 16];

/// A disk operation, which runs when the simulator schedules it.
pub(super) type Job = Box<dyn FnOnce() + Send>;

/// A simulated member. Its identity, disk and clock outlive its processes.
pub(super) struct Member {
    pub(super) me: MemberId,
    pub(super) is_witness: bool,
    pub(super) boots: u64,
    pub(super) own_settings: MemberSettings,
    /// The number of the latest request to the current process.
    requests: u64,
    pub(super) disk: SimDisk,
    /// The time that a slow disk adds to each job, in microseconds.
    pub(super) disk_latency: u64,
    metadata: Rc<RefCell<MetadataFile>>,
    jobs: Arc<Mutex<Vec<Job>>>,
    /// The connections of the current process.
    pub(super) connections: Connections,
    pub(super) arrivals: Rc<RefCell<Arrivals>>,
    pub(super) handovers: Handovers,
    /// The time at which the disk was reverted to an older copy, until it is replaced.
    pub(super) reverted_at: Option<u64>,
    pub(super) running: Option<Box<Running>>,
    /// The checkers' model of this member's log.
    pub(super) log_model: LogModel,
    /// Whether the disk may be corrupt. The member counts as unavailable until a restart has
    /// verified the disk.
    pub(super) may_be_corrupt: bool,
    /// Whether the disk was ever corrupted.
    was_corrupted: bool,
    /// Whether salvaging the corrupted log must succeed, and whether the log was salvaged. Both
    /// flags are reset at the next successful start.
    must_salvage: bool,
    is_salvaged: bool,
    /// The sync count after which the corruption is distinguishable from a torn write.
    proven_after: u64,
    /// Whether batched inputs are waiting for an iteration that is already scheduled.
    pub(super) has_input: bool,
    /// The planned power cuts, if any.
    power_cuts: Option<PowerCuts>,
    /// Whether the member has lost power since its last start.
    lost_power: bool,
    /// The number of ticks that the core has received since the last start.
    pub(super) ticks: u64,
    /// The delay of the next tick, in microseconds.
    pub(super) tick_lateness: u64,
    /// The number of repair attempts in which no other member had the missing entries.
    pub(super) failed_repairs: u32,
    /// The numbers of overlapping faults that pause the process, prevent it from starting, and
    /// stall its disk.
    pub(super) paused: u32,
    pub(super) held_down: u32,
    pub(super) stalls: u32,
    pub(super) clock: Clock,
    guests: Option<Arc<dyn GuestFactory>>,
}

/// The reason why a member stopped or failed to start.
#[derive(Debug)]
pub(super) enum StopReason {
    /// A disk operation failed. A supervisor would restart the process.
    Disk(String),
    /// The log is corrupt, as detected when it was opened or when an entry was read.
    CorruptAtOpen(String),
    CorruptAtRead(String),
    /// The disk holds no usable state.
    Lost(String),
    /// An invariant was violated.
    Violation(Violation),
}

impl StopReason {
    /// Classifies a disk error. The simulated disk returns `InvalidInput` only for an operation
    /// that the log must never attempt, so that error is an invariant violation.
    fn from_disk_error(error: &holm_wal::Error) -> Self {
        let source = std::error::Error::source(error);
        let io = source.and_then(|source| source.downcast_ref::<std::io::Error>());
        let message = error.to_string();
        match io.map(std::io::Error::kind) {
            Some(std::io::ErrorKind::InvalidInput) => {
                Self::Violation(Violation::found("held buffers are immutable", message))
            }
            _ => Self::Disk(message),
        }
    }
}

impl From<Violation> for StopReason {
    fn from(violation: Violation) -> Self {
        Self::Violation(violation)
    }
}

/// The outputs of one iteration of a member, for the simulator to process.
#[derive(Default)]
pub(super) struct Effects {
    /// Messages to send.
    pub(super) messages: Vec<Message>,
    /// Control messages to send, each with its recipient.
    pub(super) control: Vec<(MemberId, Bytes)>,
    /// The responses to client requests.
    pub(super) responses: Vec<(RequestNumber, ClientResponse)>,
    /// Applied commands, each with its reply.
    pub(super) applied: Vec<(Command, u64)>,
    /// The commands applied to the guest.
    pub(super) guests: Vec<GuestApplied>,
    /// Applied configurations.
    pub(super) configurations: Vec<(Index, Configuration)>,
    /// The names of rare events that occurred, for the coverage table.
    pub(super) coverage_events: Vec<&'static str>,
    /// The results of membership change requests.
    pub(super) changes: Vec<Result<EntryId, raft::ChangeError>>,
    /// The snapshot of the member's own state that has become durable.
    pub(super) saved_snapshot: Option<SavedSnapshot>,
}

/// The response to a client request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientResponse {
    /// The read may be served now, because its read index `index` has been applied.
    Read { index: Index },
    /// The outcome of a proposal.
    Proposed(ProposalOutcome),
    /// The read was refused, so the client should try another member.
    Refused,
}

impl Member {
    /// Creates the stopped member with the index `member_idx`, and formats its disk. `guests`
    /// creates replicas of the application's state machine, if the run tests one.
    pub(super) fn new(
        member_idx: usize,
        plan: &Plan,
        seed: u64,
        guests: Option<Arc<dyn GuestFactory>>,
    ) -> Self {
        // The incarnation identifies the member's disk.
        let node = member_idx as u64 + 1;
        let me = MemberId::new(NodeId(node), Incarnation(node * INCARNATIONS_PER_NODE));

        let jobs = Arc::new(Mutex::new(Vec::new()));
        let mut member = Self {
            me,
            is_witness: plan.witness() == Some(node),
            boots: 0,
            own_settings: MemberSettings::default(),
            requests: 0,
            disk: SimDisk::new(seed, queueing_runner(&jobs)),
            disk_latency: 0,
            metadata: Rc::default(),
            jobs,
            connections: Connections::default(),
            arrivals: Rc::default(),
            handovers: Handovers::default(),
            reverted_at: None,
            running: None,
            log_model: LogModel::default(),
            may_be_corrupt: false,
            was_corrupted: false,
            must_salvage: false,
            is_salvaged: false,
            proven_after: 0,
            has_input: false,
            power_cuts: None,
            lost_power: false,
            ticks: 0,
            tick_lateness: 0,
            failed_repairs: 0,
            paused: 0,
            held_down: 0,
            stalls: 0,
            clock: Clock::new(seed % CLOCK_OFFSET_LIMIT),
            guests,
        };

        member.format(&plan.settings);
        member
    }

    /// Creates an empty log on the member's disk.
    fn format(&mut self, settings: &Settings) {
        let identity = Identity { cluster: CLUSTER_ID, member: self.me };
        Wal::create(self.disk.attach(), options(settings), identity).expect("an empty disk");
        if settings.is_adversarial() {
            self.disk.make_adversarial();
        }
    }

    /// Replaces the member's disk with an empty one. The member returns as a new incarnation, which
    /// is not in the cluster's configuration.
    pub(super) fn wipe(&mut self, settings: &Settings, seed: u64) {
        self.drop_process();
        self.disk.power_cut();

        self.me.incarnation.0 += 1;
        raft::bug!(raft::WipedDiskVotesAgain => self.me.incarnation.0 -= 1);
        self.disk = SimDisk::new(seed, queueing_runner(&self.jobs));
        self.metadata = Rc::default();
        self.reverted_at = None;

        // Reset the checkers' model of the log, and all records of corruption and power loss.
        self.log_model = LogModel::default();
        self.clear_disk_faults();

        self.format(settings);
    }

    /// Forgets past corruption and power loss, once the disk is verified or replaced.
    const fn clear_disk_faults(&mut self) {
        self.may_be_corrupt = false;
        self.failed_repairs = 0;
        self.proven_after = 0;
        self.lost_power = false;
        self.must_salvage = false;
        self.is_salvaged = false;
    }

    /// Returns this member as it appears in a Raft configuration.
    pub(super) fn as_raft_member(&self) -> raft::Member {
        raft::Member { id: self.me, info: Bytes::new() }
    }

    /// Kills the process. Unsynced writes survive in the page cache.
    pub(super) fn kill(&mut self) {
        self.drop_process();
        self.disk.kill();

        // In an adversarial run, a kill also loses buffered writes, which can tear the log as a
        // power cut does.
        self.lost_power |= self.own_settings.settings.is_adversarial();
    }

    /// Cuts the machine's power, so that unsynced writes may be lost or torn.
    pub(super) fn power_cut(&mut self) {
        self.drop_process();
        self.tear_last_batch();
        self.disk.power_cut();
        self.lost_power = true;
    }

    fn drop_process(&mut self) {
        self.running = None;
        self.metadata.borrow_mut().crash();
        self.connections = Connections::default();
        self.handovers = Handovers::default();
        self.requests = 0;
        self.jobs.lock().expect("the lock is not poisoned").clear();
    }

    /// Allocates the next request number of the current process.
    pub(super) const fn next_request(&mut self) -> RequestNumber {
        self.requests += 1;
        RequestNumber(self.requests)
    }

    /// Passes `input` to the core, if the process is running.
    pub(super) fn handle(&mut self, input: Input) {
        if let Some(running) = &mut self.running {
            running.raft.step(input);
        }
    }

    /// Passes a received message to the core, and counts any log truncation that it causes.
    pub(super) fn receive(&mut self, message: Message) {
        let Some(running) = &mut self.running else { return };
        let before = running.raft.status_summary().last;
        let replaces_entries = network::replaces(&message, before);

        running.raft.step(Input::Message(message));
        let after = running.raft.status_summary();
        running.truncations += u32::from(replaces_entries && after.last != before);
    }

    /// Passes a tick to the core, with the local time `now` in milliseconds.
    pub(super) fn tick(&mut self, now: u64) {
        let Some(running) = &mut self.running else { return };
        self.ticks += 1;
        running.raft.step(Input::Tick { now });
        self.handovers.tick(&running.raft);
    }

    /// Returns whether an iteration would do anything. Always true for simplified runs (version 2
    /// schedules), which run an iteration after each tick.
    pub(super) fn has_work(&self) -> bool {
        self.running.as_ref().is_none_or(|running| running.has_work())
    }

    /// Runs one iteration of the process: processes all pending output of the core, and adds the
    /// results to `effects`. Then checks whether the iteration's writes trigger a planned power
    /// cut.
    pub(super) fn run_iteration(
        &mut self,
        effects: &mut Effects,
        checkers: &mut Checkers,
    ) -> Result<(), StopReason> {
        let Some(running) = &mut self.running else { return Ok(()) };
        let result = running.run_iteration(&mut self.log_model, effects, checkers);
        self.check_power_cut_trigger();
        result
    }

    /// Moves the disk jobs submitted since the last call to `into`.
    pub(super) fn take_jobs(&mut self, into: &mut Vec<Job>) {
        into.append(&mut *self.jobs.lock().expect("the lock is not poisoned"));
    }

    /// Marks the disk as possibly corrupt. Recovery can distinguish the corruption from a torn
    /// write only after `syncs_needed` further syncs; `proven_after` stores the resulting sync
    /// count.
    pub(super) fn mark_possibly_corrupt(&mut self, syncs_needed: u64) {
        self.may_be_corrupt = true;
        self.was_corrupted = true;

        let syncs = self.running.as_ref().map_or(0, |running| running.syncs);
        self.proven_after = self.proven_after.max(syncs + syncs_needed);
    }

    /// Returns whether the corrupted writes are still indistinguishable from a torn write, because
    /// too few later writes are durable.
    pub(super) fn is_unproven(&self) -> bool {
        // `proven_after` is the sync count that must be reached, or 0 if nothing was corrupted. In
        // addition, all writes so far must be durable.
        let awaits_proof = self.proven_after > 0;
        self.running.as_ref().filter(|_| awaits_proof).is_some_and(|running| {
            running.syncs < self.proven_after || running.wal.durable().0 < running.writes
        })
    }

    /// Returns whether the member has durably recorded a rollback or a divergence.
    pub(super) fn has_stored_alarm(&self) -> bool {
        let metadata = self.metadata.borrow().load();
        metadata.has_diverged || metadata.rollback.is_some()
    }

    /// Returns whether the member has ever lost or discarded the record of a leadership.
    pub(super) fn has_lost_history(&self) -> bool {
        self.metadata.borrow().has_lost_history
    }

    /// Returns whether the process is running and not paused.
    pub(super) fn is_up(&self) -> bool {
        self.running.is_some() && self.paused == 0
    }
}

/// Returns a job runner for the simulated disk that only queues each job in `jobs`.
fn queueing_runner(jobs: &Arc<Mutex<Vec<Job>>>) -> holm_wal::Runner {
    let queue = Arc::clone(jobs);
    Arc::new(move |job| queue.lock().expect("the lock is not poisoned").push(job))
}

const fn options(settings: &Settings) -> Options {
    Options { segment_bytes: settings.segment_bytes }
}
