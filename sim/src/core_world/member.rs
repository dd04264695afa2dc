//! A member without async: `Member` has its identity, its disk and its running process. `running`
//! connects core and log as the node's driver does, `starting` recovers from a crash.

mod own_settings;
mod power;
mod running;
mod salvaging;
mod starting;

use super::guest::{GuestApplied, GuestFactory};
use super::machine::Command;
use super::plan::Settings;
use super::wire;
use crate::checkers::contact::{Contact, MayCampaign, Said};
use crate::checkers::shadow::Shadow;
use crate::checkers::{Check, Checkers, Violation};
use bytes::Bytes;
use holm_raft_core as raft;
use holm_raft_core::{
    Body, Configuration, EntryId, Event, Fate, Incarnation, Index, MemberId, Message, NodeId,
    RequestNumber,
};
use holm_wal::{Identity, Options, SimDisk, Wal};
use own_settings::OwnSettings;
pub(super) use power::Power;
use power::PowerCuts;
pub(super) use running::Running;
pub(super) use starting::Offer;
use std::sync::{Arc, Mutex};

/// A disk operation, performed when the simulation decides.
pub(super) type Job = Box<dyn FnOnce() + Send>;

/// A member, running or not.
pub(super) struct Member {
    pub(super) me: MemberId,
    pub(super) boots: u64,
    pub(super) own: OwnSettings,
    /// The number of the latest request of its process.
    requests: u64,
    pub(super) disk: SimDisk,
    jobs: Arc<Mutex<Vec<Job>>>,
    pub(super) running: Option<Box<Running>>,
    /// The model of its log.
    pub(super) shadow: Shadow,
    /// Its disk may be damaged: it counts as gone until it was restarted.
    pub(super) doubtful: bool,
    /// Whether its disk was ever damaged.
    was_damaged: bool,
    /// Whether the corruption of its log must be repairable, and whether the log was rebuilt. Both
    /// hold until its next start.
    must_salvage: bool,
    is_salvaged: bool,
    /// The number of syncs after which the damage can be told from a torn write.
    proven_after: u64,
    /// Whether inputs wait for its next turn.
    pub(super) has_input: bool,
    /// When its power is cut next, if at all.
    power_cuts: Option<PowerCuts>,
    /// Whether it has lost power since its last start.
    lost_power: bool,
    /// The ticks that its core has received since it started.
    pub(super) ticks: u64,
    contact: Contact,
    /// How often no other member had the entries to repair its log.
    pub(super) unrepaired: u32,
    /// Nested faults that prevent it from starting, or pause it.
    pub(super) paused: u32,
    pub(super) held_down: u32,
    pub(super) stalls: u32,
    pub(super) clock: Clock,
    guests: Option<Arc<dyn GuestFactory>>,
}

/// Why a member stopped or did not start.
#[derive(Debug)]
pub(super) enum Stop {
    /// Its disk failed: a supervisor would restart it.
    Disk(String),
    /// Its log is damaged, as found when it was opened or read.
    Damaged(String),
    Rotten(String),
    /// Its disk holds no usable state.
    Lost(String),
    /// An invariant is broken.
    Broken(Violation),
}

impl Stop {
    /// Classifies a disk error. An error that only means a forbidden request is a broken invariant.
    fn of_disk(error: &holm_wal::Error) -> Self {
        let source = std::error::Error::source(error);
        let io = source.and_then(|source| source.downcast_ref::<std::io::Error>());
        let says = error.to_string();
        match io.map(std::io::Error::kind) {
            Some(std::io::ErrorKind::InvalidInput) => {
                Self::Broken(Violation { checker: "bytes that are held stay", says })
            }
            _ => Self::Disk(says),
        }
    }
}

impl From<Violation> for Stop {
    fn from(violation: Violation) -> Self {
        Self::Broken(violation)
    }
}

/// The result of a turn.
#[derive(Default)]
pub(super) struct Effects {
    /// Messages to send.
    pub(super) messages: Vec<Message>,
    /// Reads that may be served as soon as this member has applied their index.
    pub(super) confirmed: Vec<RequestNumber>,
    /// The results of clients' requests.
    pub(super) answers: Vec<(RequestNumber, Answer)>,
    /// Applied commands, each with its reply.
    pub(super) applied: Vec<(Command, u64)>,
    /// The guest's part of them.
    pub(super) guests: Vec<GuestApplied>,
    /// Applied configurations.
    pub(super) configurations: Vec<(Index, Configuration)>,
    /// Rare events, for the coverage.
    pub(super) reached: Vec<&'static str>,
    /// The results of operators' requests.
    pub(super) changes: Vec<Result<EntryId, raft::ChangeError>>,
}

/// The answer to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// The read may be served at this index, which is applied.
    Read { index: Index },
    /// A proposal's outcome.
    Proposed(Fate),
    /// Ask another member.
    Refused,
}

/// A member's own clock. It has its own rate, and never goes back.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    /// In thousandths.
    rate: u64,
    /// Simulated and local time when it was last set, in microseconds.
    set: (u64, u64),
}

impl Clock {
    const fn new(offset: u64) -> Self {
        Self { rate: 1_000, set: (0, offset) }
    }

    /// Its own microseconds.
    pub(super) const fn micros(&self, now: u64) -> u64 {
        self.set.1 + (now - self.set.0) * self.rate / 1_000
    }

    /// Its own milliseconds.
    pub(super) const fn millis(&self, now: u64) -> u64 {
        self.micros(now) / 1_000
    }

    /// Converts a duration on this clock to simulated microseconds.
    pub(super) const fn takes(&self, micros: u64) -> u64 {
        micros * 1_000 / self.rate
    }

    pub(super) const fn set_rate(&mut self, now: u64, permille: u64) {
        self.set = (now, self.micros(now));
        self.rate = if permille == 0 { 1 } else { permille };
    }

    pub(super) const fn jump(&mut self, now: u64, millis: u64) {
        self.set = (now, self.micros(now) + millis * 1_000);
    }
}

impl Member {
    pub(super) fn new(
        at: usize,
        settings: &Settings,
        seed: u64,
        guests: Option<Arc<dyn GuestFactory>>,
    ) -> Self {
        let node = at as u64 + 1;
        let me = MemberId::new(NodeId(node), Incarnation(node * 1_000));
        let jobs = Arc::new(Mutex::new(Vec::new()));
        let mut member = Self {
            me,
            boots: 0,
            own: OwnSettings::default(),
            requests: 0,
            disk: SimDisk::new(seed, runner(&jobs)),
            jobs,
            running: None,
            shadow: Shadow::default(),
            doubtful: false,
            was_damaged: false,
            must_salvage: false,
            is_salvaged: false,
            proven_after: 0,
            has_input: false,
            power_cuts: None,
            lost_power: false,
            ticks: 0,
            contact: Contact::default(),
            unrepaired: 0,
            paused: 0,
            held_down: 0,
            stalls: 0,
            clock: Clock::new(seed % 100_000_000),
            guests,
        };
        member.format(settings);
        member
    }

    fn format(&mut self, settings: &Settings) {
        let identity = Identity { cluster: [7; 16], member: self.me };
        Wal::create(self.disk.attach(), options(settings), identity).expect("an empty disk");
    }

    /// Wipes its disk: it comes back as another incarnation, and a stranger.
    pub(super) fn wipe(&mut self, settings: &Settings, seed: u64) {
        self.switch_off();
        self.disk.power_cut();
        self.me.incarnation.0 += 1;
        raft::bug!(raft::WipedDiskVotesAgain => self.me.incarnation.0 -= 1);
        self.disk = SimDisk::new(seed, runner(&self.jobs));
        self.shadow = Shadow::default();
        (self.doubtful, self.unrepaired, self.proven_after) = (false, 0, 0);
        (self.lost_power, self.must_salvage, self.is_salvaged) = (false, false, false);
        self.format(settings);
    }

    pub(super) fn configured(&self) -> raft::Member {
        raft::Member { id: self.me, info: Bytes::new() }
    }

    /// Kills the process. Unsynced writes are still in the page cache.
    pub(super) fn kill(&mut self) {
        self.switch_off();
        self.disk.kill();
    }

    /// The machine loses its power.
    pub(super) fn power_cut(&mut self) {
        self.switch_off();
        self.tear();
        self.disk.power_cut();
        self.lost_power = true;
    }

    fn switch_off(&mut self) {
        self.running = None;
        self.requests = 0;
        self.jobs.lock().expect("nobody panicked").clear();
    }

    /// The number for the next request of its process.
    pub(super) const fn next_request(&mut self) -> RequestNumber {
        self.requests += 1;
        RequestNumber(self.requests)
    }

    /// Gives the core an event.
    pub(super) fn handle(&mut self, event: Event) {
        if let Some(running) = &mut self.running {
            running.raft.handle(event);
        }
    }

    /// Gives the core a message.
    pub(super) fn take(&mut self, message: Message) {
        let Some(running) = &mut self.running else { return };
        let said = Said::by(&message);
        let before = running.raft.glance().last;
        let replaces = wire::replaces(&message, before);
        running.raft.handle(Event::Message(message));
        let after = running.raft.glance();
        running.truncations += u32::from(replaces && after.last != before);
        self.contact.takes(said, &after, self.ticks);
    }

    /// A message leaves it.
    pub(super) const fn sends(&mut self, message: &Message) {
        if matches!(message.body, Body::PreVote { .. } | Body::Vote { .. }) {
            self.contact.campaigns(self.ticks);
        }
    }

    /// Gives the core a tick.
    pub(super) fn tick(&mut self, now: u64) {
        let Some(running) = &mut self.running else { return };
        self.ticks += 1;
        running.raft.handle(Event::Tick { now });
        self.own.tick(&running.raft);
    }

    /// Checks after a tick whether it has heard from others in time.
    pub(super) fn check_contact(&mut self) -> Check {
        let Some(running) = self.running.as_ref().filter(|_| Contact::is_due(self.ticks)) else {
            return Ok(());
        };
        let glance = running.raft.glance();
        let configuration = running.raft.configuration_at(glance.last.index);
        let raft = &running.raft;
        let abstains = raft.is_full() || raft.keeps_earlier_promise() || raft.is_repairing();
        let may_campaign = if abstains { MayCampaign::No } else { MayCampaign::Yes };
        let (is_now, election_ticks) = ((self.me, self.ticks), self.own.settings.election_ticks);
        self.contact.ticks(is_now, election_ticks, &glance, configuration, may_campaign)
    }

    /// Whether a turn would do anything. Schedules of version 2 have a turn after each tick.
    pub(super) fn has_work(&self) -> bool {
        self.running.as_ref().is_none_or(|running| running.has_work())
    }

    /// Carries out everything that the core asks for.
    pub(super) fn act(
        &mut self,
        effects: &mut Effects,
        checkers: &mut Checkers,
    ) -> Result<(), Stop> {
        let Some(running) = &mut self.running else { return Ok(()) };
        let done = running.act(&mut self.shadow, effects, checkers);
        self.check_log();
        done
    }

    /// Collects new disk jobs.
    pub(super) fn jobs(&mut self, into: &mut Vec<Job>) {
        into.append(&mut *self.jobs.lock().expect("nobody panicked"));
    }

    /// Marks its disk as possibly damaged, until this many further syncs prove that earlier writes
    /// were complete.
    pub(super) fn doubt(&mut self, syncs_needed: u64) {
        (self.doubtful, self.was_damaged) = (true, true);
        let syncs = self.running.as_ref().map_or(0, |running| running.syncs);
        self.proven_after = self.proven_after.max(syncs + syncs_needed);
    }

    /// Whether later writes don't prove yet that the damaged ones were complete.
    pub(super) fn is_unproven(&self) -> bool {
        let waits = self.proven_after > 0;
        self.running.as_ref().filter(|_| waits).is_some_and(|running| {
            running.syncs < self.proven_after || running.wal.durable().0 < running.writes
        })
    }

    /// Whether it is running and not paused.
    pub(super) fn is_up(&self) -> bool {
        self.running.is_some() && self.paused == 0
    }
}

fn runner(jobs: &Arc<Mutex<Vec<Job>>>) -> holm_wal::Runner {
    let queue = Arc::clone(jobs);
    Arc::new(move |job| queue.lock().expect("nobody panicked").push(job))
}

const fn options(settings: &Settings) -> Options {
    Options { segment_bytes: settings.segment_bytes }
}
