//! A cluster of any [`Protocol`] on the core simulator's network, with a disk that stores whole
//! writes. Schedules and experiments both run on it.

mod faults;
mod lines;
mod nemesis;
pub(crate) mod observer;
mod payloads;
mod peers;
mod redelivery;
mod schedule;
mod transport;

pub(crate) use faults::generate;
pub(crate) use lines::split_off_repetitions;
pub(crate) use schedule::{explore, run};
pub(crate) use transport::Transport;

use super::{Effect, Frame, Output, Protocol, Setup};
use crate::checkers::describe::seconds;
use crate::common::active_member;
use crate::common::clock::Clock;
use crate::common::units::MILLISECOND;
use crate::common::violation::Violation;
use crate::trace::{State, Trace, TraceEvent};
use holm_sim_core::core_sim::network::{HEADER_BYTES, Network, index_of_member};
use holm_sim_core::core_sim::random::{MEMBER_STREAMS, RandomStreams};
use holm_sim_core::core_sim::schedule::{Action, Plan, Variation};
use nemesis::Sign;
use observer::Observer;
use peers::Peer;
use std::collections::{BTreeMap, VecDeque};
use transport::{Connection, Envelope, Hop};

/// The number of ticks between two reports of the reachable members.
const CONNECTED_TICKS: u64 = 8;
/// The downtime of a member that restarts at once, in microseconds.
const RESTART_MICROS: u64 = 1_000;
/// More events than this at one instant mean that the members exchange messages without end.
const INSTANT_EVENTS_MAX: u64 = 1_000_000;
/// The action number of the event that first starts a member. Real actions count from 1.
const FIRST_START: u64 = 0;

/// An event in the queue. Members are identified by their index.
enum Event<M> {
    /// The second value of the first three events is the number of the member's process.
    Tick(usize, u64),
    Synced(usize, u64),
    MetadataSynced(usize, u64),
    Deliver(Envelope<M>),
    /// A relay passes a message on.
    Forward(Envelope<M>),
    /// A connection has room for more data, or its segment with this number is due.
    Poll(Hop, Option<u64>),
    Begin(Action),
    /// The first value is the action's number in the trace, or `FIRST_START`.
    End(u64, Action),
    /// The fault with this number in `written_faults` ends.
    EndWritten(u64),
}

/// One member's machine.
struct Machine<P: Protocol> {
    process: Option<Process<P>>,
    /// The number of processes started so far.
    starts: u64,
    disk: Vec<P::Write>,
    metadata: Option<Vec<u8>>,
    /// The numbers of active faults that keep the machine down, suspend it and stall its disk.
    held_down: u32,
    paused: u32,
    stalled: u32,
    /// The number of power cuts that wait for a sync.
    planned_cuts: u64,
    clock: Clock,
    /// The time that a slow disk adds to each sync, in microseconds.
    disk_latency: u64,
    /// The events that wait for the end of a pause or a stall.
    deferred: Vec<Event<P::Message>>,
}

struct Process<P: Protocol> {
    protocol: P,
    ticks: u64,
    /// The writes that are not durable yet. The sync in flight covers the first `syncing`.
    pending: VecDeque<P::Write>,
    syncing: usize,
    /// The metadata records that are not durable yet.
    pending_metadata: VecDeque<Vec<u8>>,
    /// The peers that were reported to the protocol as connected, by their index.
    peers: Vec<Option<Peer>>,
    /// The effects that wait until the disk holds the given number of writes.
    held: VecDeque<(usize, Effect<P>)>,
    /// The latest result of [`Protocol::trace_state`].
    traced: (State, Vec<(u64, u64)>),
}

impl<P: Protocol> Process<P> {
    /// Returns whether a commit or a restore waits for the disk.
    fn holds_state_change(&self) -> bool {
        self.held.iter().any(|(_, held)| matches!(held, Effect::Commit(_) | Effect::Restore(_)))
    }

    /// Records in `trace` how the state of this process, the member `node`, has changed.
    fn trace_changes(&mut self, node: u64, now: u64, trace: &mut Trace) {
        let (state, terms) = self.protocol.trace_state();
        let (traced_state, traced_terms) = &self.traced;

        if terms != *traced_terms {
            trace.record(now, || TraceEvent::Log { node, terms: terms.clone() });
        }
        if state != *traced_state {
            trace.record(now, || TraceEvent::Member(State { node, ..state }));
        }
        self.traced = (state, terms);
    }
}

/// The settings of a run that its plan can't express.
#[derive(Default)]
pub(crate) struct Options {
    pub(crate) witness: Option<u64>,
    /// By default it follows pre-vote.
    pub(crate) check_quorum: Option<bool>,
    pub(crate) lease_reads: bool,
    pub(crate) transport: Transport,
    /// More pending events than this mean that the members' messages multiply. An experiment has
    /// no such limit, because it may overload the cluster on purpose.
    pub(crate) pending_events_max: Option<usize>,
}

/// The complete state of one run.
pub(crate) struct Cluster<P: Protocol> {
    plan: Plan,
    options: Options,
    /// The simulated time, in microseconds.
    pub(crate) now: u64,
    /// The number of events at that time so far.
    instant_events: u64,
    streams: RandomStreams,
    /// The events by their time and the order of their scheduling.
    queue: BTreeMap<(u64, u64), Event<P::Message>>,
    scheduled: u64,
    /// The number of actions that have begun.
    actions: u64,
    /// The faults from an experiment's schedule lines that are in effect, by their numbers.
    written_faults: BTreeMap<u64, Action>,
    network: Network,
    /// The TCP connections by their sender and receiver.
    connections: Vec<Vec<Connection<P::Message>>>,
    pub(crate) trace: Trace,
    machines: Vec<Machine<P>>,
    pub(crate) observer: Observer,
    /// Whether any member has started a write.
    has_persisted: bool,
    /// What the members have shown since the nemesis last looked, if the run has one.
    signs: Option<Vec<Sign>>,
    /// Each message with the time at which it was sent, if the run may redeliver some.
    sent: Option<Vec<(u64, Envelope<P::Message>)>>,
}

impl<P: Protocol> Cluster<P> {
    /// Creates the cluster, and schedules the start of its members and the plan's actions.
    pub(crate) fn new(plan: Plan, options: Options) -> Self {
        let count = plan.islands.len();
        let machine = |_| Machine {
            process: None,
            starts: 0,
            disk: Vec::new(),
            metadata: None,
            held_down: 1,
            paused: 0,
            stalled: 0,
            planned_cuts: 0,
            clock: Clock::new(0),
            disk_latency: 0,
            deferred: Vec::new(),
        };
        let connections = |_| (0..count).map(|_| Connection::new()).collect();

        let mut cluster = Self {
            options,
            now: 0,
            instant_events: 0,
            streams: RandomStreams::for_plan(&plan, MEMBER_STREAMS, count),
            queue: BTreeMap::new(),
            scheduled: 0,
            actions: 0,
            written_faults: BTreeMap::new(),
            network: Network::for_plan(&plan),
            connections: (0..count).map(connections).collect(),
            trace: Trace::default(),
            machines: (0..count).map(machine).collect(),
            observer: Observer::new(count),
            has_persisted: false,
            signs: None,
            sent: None,
            plan,
        };

        // Each machine begins as held down, so the end of a power cut starts it.
        for member in 1..=count as u64 {
            cluster.schedule(0, Event::End(FIRST_START, Action::PowerCut { member, lasting: 0 }));
        }
        for (time, step) in cluster.plan.steps.clone() {
            cluster.schedule(time, Event::Begin(step.action));
        }
        cluster
    }

    /// Processes all events up to the time `end`, in microseconds.
    fn run_until(&mut self, end: u64) -> Result<(), Violation> {
        while self.run_next(end)? {}
        Ok(())
    }

    /// Processes the next event up to the time `end`. If there is none, advances the time to `end`
    /// and returns false.
    pub(crate) fn run_next(&mut self, end: u64) -> Result<bool, Violation> {
        let Some(first) = self.queue.first_entry().filter(|first| first.key().0 <= end) else {
            self.now = end;
            self.instant_events = 0;
            return Ok(false);
        };

        let ((time, _), event) = first.remove_entry();

        // A livelock without delays would never advance the time, and so never reach `end`.
        self.instant_events = if time == self.now { self.instant_events + 1 } else { 0 };
        if self.instant_events > INSTANT_EVENTS_MAX {
            let says = format!("the members exchange messages without end at {}", seconds(time));
            return Err(self.observer.violation("liveness", &says));
        }

        // Messages that multiply would slow the run down until it never ends.
        if let Some(limit) = self.options.pending_events_max
            && self.queue.len() > limit
        {
            let says = format!("the members' messages multiply: about {limit} are in flight");
            return Err(self.observer.violation("liveness", &says));
        }

        self.now = time;
        self.dispatch(event)?;
        Ok(true)
    }

    /// Returns the id of the newest leader, unless it is down or paused, or has resigned.
    pub(crate) fn available_leader(&self) -> Option<u64> {
        self.observer.leader().filter(|id| self.machines[index_of_member(*id)].paused == 0)
    }

    /// Starts a read at a running member that claims to lead.
    pub(crate) fn read(&mut self, leader: u64) -> Result<(), Violation> {
        let member = index_of_member(leader);
        let now_millis = self.machines[member].clock.millis(self.now);
        let number = self.observer.new_read(member);
        self.step(member, |protocol, out| protocol.start_read(number, now_millis, out))
    }

    /// Gives a new command of `bytes` bytes to the member `preferred` if that member considers
    /// itself the leader, and otherwise to the newest leader, if any.
    pub(crate) fn propose(&mut self, preferred: Option<u64>, bytes: u64) -> Result<(), Violation> {
        let preferred =
            preferred.map(index_of_member).filter(|member| self.observer.is_leader(*member));
        let leader = preferred.or_else(|| self.observer.leader().map(index_of_member));
        let Some(leader) = leader.filter(|leader| self.machines[*leader].paused == 0) else {
            return Ok(());
        };

        let command = self.observer.new_command(leader, bytes);
        self.step(leader, |protocol, out| protocol.propose(command, out))
    }

    /// Offers a snapshot to a running member, and returns whether the member has taken it.
    fn compact(&mut self, member: usize) -> Result<bool, Violation> {
        let snapshot = self.observer.snapshot_of(member);
        let mut is_taken = false;
        self.step(member, |protocol, out| is_taken = protocol.compact(snapshot, out))?;
        Ok(is_taken)
    }

    fn show(&mut self, sign: Sign) {
        if let Some(signs) = &mut self.signs {
            signs.push(sign);
        }
    }

    /// Adds a line about a member to the trace.
    fn trace_line(&mut self, member: usize, says: impl FnOnce() -> String) {
        self.trace.record(self.now, || TraceEvent::Said { node: member as u64 + 1, says: says() });
    }

    /// Queues an event. The counter keeps simultaneous events in the order of their scheduling.
    fn schedule(&mut self, time: u64, event: Event<P::Message>) {
        self.scheduled += 1;
        self.queue.insert((time, self.scheduled), event);
    }

    /// Processes one event from the queue.
    fn dispatch(&mut self, event: Event<P::Message>) -> Result<(), Violation> {
        let member = match event {
            Event::Begin(action) => return self.begin(action),
            Event::End(FIRST_START, action) => return self.end(&action),
            Event::End(n, action) => {
                self.trace.record(self.now, || TraceEvent::end_of(n, &action));
                return self.end(&action);
            }
            Event::EndWritten(number) => return self.end_written(number),
            Event::Forward(envelope) => {
                self.enqueue(envelope);
                return Ok(());
            }
            Event::Poll(hop, segment) => {
                self.poll(hop, segment);
                return Ok(());
            }
            Event::Tick(member, start)
            | Event::Synced(member, start)
            | Event::MetadataSynced(member, start) => {
                // Ignore the events of an earlier process.
                if self.machines[member].starts != start {
                    return Ok(());
                }
                member
            }
            Event::Deliver(Envelope { to, .. }) => to,
        };

        self.dispatch_to(member, event)
    }

    /// Passes a message, a finished sync or a tick to a member. The event is lost if the member is
    /// down, and deferred during a pause or, for a sync, during a disk stall.
    fn dispatch_to(&mut self, member: usize, event: Event<P::Message>) -> Result<(), Violation> {
        let machine = &mut self.machines[member];
        if machine.process.is_none() {
            if let Event::Deliver(envelope) = event {
                self.trace_loss(&envelope, "the receiver is down");
            }
            return Ok(());
        }

        let is_sync = matches!(event, Event::Synced(..) | Event::MetadataSynced(..));
        if machine.paused > 0 || (machine.stalled > 0 && is_sync) {
            machine.deferred.push(event);
            return Ok(());
        }

        match event {
            Event::Deliver(envelope) => self.deliver(envelope),
            Event::Synced(..) => self.finish_sync(member),
            Event::MetadataSynced(..) => self.finish_metadata_sync(member),
            _ => self.tick(member),
        }
    }

    /// Passes a message to its receiver, which is running.
    fn deliver(&mut self, envelope: Envelope<P::Message>) -> Result<(), Violation> {
        let Envelope { line, from, to, frame, .. } = envelope;

        // The sender may have restarted since the receiver's last tick.
        self.report_connection(to, from)?;

        self.connections[from][to].delivered_at = self.now;
        self.trace.set_delivery_time(line, self.now);
        self.trace.record(self.now, || TraceEvent::Delivered { id: line as u64 });

        let sender = from as u64 + 1;
        self.step(to, |protocol, out| match frame {
            Frame::Message(message) => protocol.receive(sender, message, out),
            Frame::Control(data) => protocol.receive_control(sender, data, out),
        })
    }

    /// Starts a process from the disk of the machine with the index `member`, whose id is one more.
    fn start(&mut self, member: usize) -> Result<(), Violation> {
        let _scope = active_member::enter(member);

        let settings = &self.plan.settings;
        let ticks = |ticks: u64| u32::try_from(ticks).expect("bounded by the settings");
        let random = self.streams.stream(member, self.now);
        let setup = Setup {
            id: member as u64 + 1,
            members: self.machines.len() as u64,
            witness: self.options.witness,
            seed: random.next(),
            tick_millis: settings.tick / MILLISECOND,
            election_ticks: ticks(settings.election_ticks),
            heartbeat_ticks: ticks(settings.heartbeat_ticks),
            election_ticks_max: ticks(
                settings.election_ticks_max.unwrap_or(2 * settings.election_ticks),
            ),
            append_entries_max: settings.append_entries_max,
            pre_vote: settings.pre_vote,
            check_quorum: self.options.check_quorum.unwrap_or(settings.pre_vote),
            adaptive: settings.variation >= Variation::Adaptive,
            lease_reads: self.options.lease_reads,
            metadata: self.machines[member].metadata.clone(),
        };

        // A random phase keeps the members from ticking in lockstep.
        let first_tick = self.now + random.between(1, settings.tick);

        let peers = vec![None; self.machines.len()];
        let machine = &mut self.machines[member];
        let mut out = Output(Vec::new());
        machine.process = Some(Process {
            protocol: P::start(&setup, &machine.disk, &mut out),
            ticks: 0,
            pending: VecDeque::new(),
            syncing: 0,
            pending_metadata: VecDeque::new(),
            peers,
            held: VecDeque::new(),
            traced: Default::default(),
        });
        machine.starts += 1;
        let tick = Event::Tick(member, machine.starts);
        self.schedule(first_tick, tick);

        self.network.up[member] = true;
        self.network.invalidate_routes();

        if self.now > 0 {
            self.show(Sign::Restarted(member));
        }

        // The effects of the start are executed like those of any other call.
        self.step(member, |_, output| *output = out)
    }

    /// Delivers a tick to a running member, preceded by any changes of its connections, and
    /// sometimes by measurements of its links.
    fn tick(&mut self, member: usize) -> Result<(), Violation> {
        let _scope = active_member::enter(member);
        let now = self.now;
        let next = Event::Tick(member, self.machines[member].starts);
        let clock = self.machines[member].clock;
        self.schedule(now + clock.to_simulated(self.plan.settings.tick), next);

        for peer in 0..self.machines.len() {
            self.report_connection(member, peer)?;
        }

        let process = self.machines[member].process.as_mut().expect("the member is running");
        let is_measurement_due = process.ticks.is_multiple_of(CONNECTED_TICKS);
        process.ticks += 1;
        let links: Option<Vec<_>> = is_measurement_due.then(|| {
            let peers = (0..self.machines.len()).filter(|peer| *peer != member);
            peers.filter_map(|peer| Some((peer as u64 + 1, self.measure(member, peer)?))).collect()
        });

        self.step(member, |protocol, out| {
            if let Some(links) = links {
                protocol.links_measured(&links);
            }
            protocol.tick(clock.millis(now), out);
        })
    }

    /// Runs `call` on a running member's protocol, checks election safety, and executes the effects
    /// that need not wait for the disk.
    fn step(
        &mut self,
        member: usize,
        call: impl FnOnce(&mut P, &mut Output<P>),
    ) -> Result<(), Violation> {
        let _scope = active_member::enter(member);
        let machine = &mut self.machines[member];
        let process = machine.process.as_mut().expect("the member is running");

        let mut out = Output(Vec::new());
        call(&mut process.protocol, &mut out);
        if self.trace.is_recording() {
            process.trace_changes(member as u64 + 1, self.now, &mut self.trace);
        }
        let leadership = process.protocol.leadership();

        // The effects after a `WaitForDisk` are held until the writes before it are durable.
        let mut immediate = Vec::new();
        let mut awaited_writes = 0;
        for effect in out.0 {
            let writes = machine.disk.len() + process.pending.len();
            match effect {
                Effect::Persist(write) => process.pending.push_back(write),
                Effect::SaveMetadata(_) | Effect::Log(_) => immediate.push(effect),
                Effect::WaitForDisk => awaited_writes = writes,
                _ if awaited_writes > machine.disk.len() => {
                    process.held.push_back((awaited_writes, effect));
                }
                // Commits keep their order, and reads follow them. These effects await no
                // write (0), only their turn.
                Effect::Commit(_) | Effect::Restore(_) | Effect::FinishRead(_)
                    if process.holds_state_change() =>
                {
                    process.held.push_back((0, effect));
                }
                _ => immediate.push(effect),
            }
        }

        // The member's own log lines often explain a violation, so they precede every check.
        for effect in immediate.extract_if(.., |effect| matches!(effect, Effect::Log(_))) {
            self.execute(member, effect)?;
        }
        if self.observer.on_leadership(self.now, member, leadership)? {
            self.show(Sign::Won(member));
        }

        self.start_sync(member);
        for effect in immediate {
            self.execute(member, effect)?;
        }
        Ok(())
    }

    /// Executes an effect of the member `from` that no longer waits for the disk.
    fn execute(&mut self, from: usize, effect: Effect<P>) -> Result<(), Violation> {
        match effect {
            Effect::Commit(command) => {
                let position = self.observer.position(from) + 1;
                self.trace_line(from, || {
                    format!("commits {} at position {position}", payloads::describe(&command))
                });
                if position as u64 > self.observer.commits() {
                    self.show(Sign::Committed(from));
                }
                self.observer.on_commit(from, &command)?;
            }
            Effect::Restore(snapshot) => {
                self.trace_line(from, || format!("restores {}", payloads::describe(&snapshot)));
                self.show(Sign::Restored(from));
                self.observer.on_restore(from, &snapshot)?;
            }
            Effect::FinishRead(number) => self.observer.on_read(from, number)?,
            Effect::Log(line) => self.trace_line(from, || line),
            Effect::SaveMetadata(record) => self.start_metadata_sync(from, record),
            Effect::Send { to, frame, payload_bytes, priority } => {
                assert!((1..=self.machines.len() as u64).contains(&to), "there is no member {to}");
                let to = index_of_member(to);
                let bytes = HEADER_BYTES + payload_bytes;
                self.observer.bytes_to[to] += bytes;
                self.show(Sign::Sent { from, to });

                // The message's id is the index that its `Sent` event gets in the trace.
                let line = self.trace.lines().len();
                let envelope =
                    Envelope { line, from, to, frame, bytes, priority, route: Vec::new() };
                if let Some(sent) = &mut self.sent {
                    sent.push((self.now, envelope.clone()));
                }
                self.send(envelope);
            }
            Effect::Persist(_) | Effect::WaitForDisk => unreachable!("`step` has handled these"),
        }
        Ok(())
    }

    /// Starts one sync for all pending writes, unless a sync is in flight.
    fn start_sync(&mut self, member: usize) {
        let machine = &mut self.machines[member];
        let Some(process) = machine.process.as_mut() else { return };
        if process.syncing > 0 || process.pending.is_empty() {
            return;
        }

        self.has_persisted = true;
        process.syncing = process.pending.len();
        let event = Event::Synced(member, machine.starts);
        self.show(Sign::Wrote(member));
        self.schedule_sync(member, event);
    }

    /// Schedules `event` for the end of a sync that begins now.
    fn schedule_sync(&mut self, member: usize, event: Event<P::Message>) {
        let settings = &self.plan.settings;
        let random = self.streams.stream(member, self.now);
        let duration = random.between(settings.disk_low, settings.disk_high);
        self.schedule(self.now + duration + self.machines[member].disk_latency, event);
    }

    /// Makes the writes of a sync durable, and releases the effects that waited for them. A planned
    /// power cut interrupts the sync instead.
    fn finish_sync(&mut self, member: usize) -> Result<(), Violation> {
        let machine = &mut self.machines[member];
        if machine.planned_cuts > 0 {
            machine.planned_cuts -= 1;
            return self
                .begin(Action::PowerCut { member: member as u64 + 1, lasting: RESTART_MICROS });
        }

        let process = machine.process.as_mut().expect("the member is running");
        let count = std::mem::take(&mut process.syncing);
        machine.disk.extend(process.pending.drain(..count));

        let is_released = |(awaited, _): &&(usize, Effect<P>)| *awaited <= machine.disk.len();
        let released = process.held.iter().take_while(is_released).count();
        for (_, effect) in process.held.drain(..released).collect::<Vec<_>>() {
            self.execute(member, effect)?;
        }

        for _ in 0..count {
            self.step(member, P::persisted)?;
        }
        Ok(())
    }

    /// Starts to store a metadata record, concurrently with the member's other writes.
    fn start_metadata_sync(&mut self, member: usize, record: Vec<u8>) {
        let machine = &mut self.machines[member];
        let process = machine.process.as_mut().expect("the member is running");
        process.pending_metadata.push_back(record);

        let event = Event::MetadataSynced(member, machine.starts);
        self.schedule_sync(member, event);
    }

    /// Makes the oldest pending metadata record durable.
    fn finish_metadata_sync(&mut self, member: usize) -> Result<(), Violation> {
        let machine = &mut self.machines[member];
        let process = machine.process.as_mut().expect("the member is running");
        machine.metadata = process.pending_metadata.pop_front();

        self.step(member, P::metadata_saved)
    }
}
