//! Clients: each sends one request at a time, and retries it under the same number at another
//! member if it is refused or not answered.

use super::guest::{GuestApplied, GuestClients};
use super::happening::Happening;
use super::machine::{Command, Write};
use super::member::Answer;
use super::network::index;
use super::{Due, Simulation};
use crate::checkers::Check;
use crate::checkers::fresh_reads::By;
use crate::checkers::linearizable::{Handle, What as Does};
use crate::trace::What;
use bytes::Bytes;
use holm_raft_core::{Event, Fate, Index, RequestNumber};
use std::collections::{BTreeMap, VecDeque};

/// How long a client waits for an answer, and before a retry, in microseconds.
const PATIENCE: u64 = 500_000;
const BACKOFF: u64 = 30_000;

/// All clients.
#[derive(Default)]
pub(super) struct Clients {
    clients: BTreeMap<u64, CoreClient>,
    operations: u64,
    /// The number of the latest attempt, of any client.
    attempts: u64,
    /// The requests to each member's process, which numbers them from 1: number, client, attempt.
    requests: Vec<Vec<(RequestNumber, u64, u64)>>,
    /// When a client was last answered.
    pub(super) answered: u64,
    /// The guest's clients, if there is a guest.
    of_guest: Option<Box<dyn GuestClients>>,
}

#[derive(Default)]
struct CoreClient {
    waiting: VecDeque<Happening>,
    current: Option<Current>,
    /// The member that answered when others did not.
    preferred: Option<usize>,
    /// The number of its latest command.
    commands: u64,
    /// The guest's part of it.
    says: Option<Bytes>,
}

/// The request that a client waits for.
#[derive(Clone, Copy)]
struct Current {
    operation: u64,
    handle: Handle,
    kind: Request,
    key: u64,
    at: usize,
    /// Identifies this attempt.
    attempt: u64,
    /// Its number at the member, and the member's start.
    number: RequestNumber,
    boot: u64,
    /// The index that a read must see.
    asked: Index,
    /// The number of the event in which it was sent, and the member's clock.
    moment: u64,
    clock: u64,
    again: u64,
}

#[derive(Clone, Copy)]
enum Request {
    Write(Command),
    Read(By),
}

impl Clients {
    pub(super) fn new(of_guest: Option<Box<dyn GuestClients>>) -> Self {
        Self { of_guest, ..Self::default() }
    }

    /// Whether no client waits for an answer.
    pub(super) fn are_idle(&self) -> bool {
        self.clients.values().all(|client| client.current.is_none() && client.waiting.is_empty())
    }

    /// The waiting clients, in words.
    pub(super) fn waiting(&self) -> String {
        let waits = |(client, state): (&u64, &CoreClient)| {
            let current = state.current?;
            Some(format!("client {client} for operation {}", current.operation))
        };
        self.clients.iter().filter_map(waits).collect::<Vec<_>>().join(", ")
    }
}

impl Simulation {
    /// Adds a request to a client's queue.
    pub(super) fn enqueue(&mut self, client: u64, happening: Happening) {
        self.clients.clients.entry(client).or_default().waiting.push_back(happening);
        self.send_next(client);
    }

    fn send_next(&mut self, client: u64) {
        let clients = &mut self.clients;
        let Some(state) = clients.clients.get_mut(&client) else { return };
        if state.current.is_some() {
            return;
        }
        let Some(happening) = state.waiting.pop_front() else { return };
        let mut write = |what, key, value| {
            state.commands += 1;
            let number = state.commands;
            Request::Write(Command { client, number, what, key, value })
        };
        let (kind, key, at, does) = match happening {
            Happening::Put { key, value, at, .. } => {
                (write(Write::Put, key, value), key, at, Does::Put(value))
            }
            Happening::AddTo { key, value, at, .. } => {
                (write(Write::Add, key, value), key, at, Does::Add(value))
            }
            Happening::Read { key, at, .. } => (Request::Read(By::Round), key, at, Does::Read),
            Happening::LeaseRead { key, at, .. } => (Request::Read(By::Lease), key, at, Does::Read),
            _ => return,
        };
        if let (Request::Write(command), Some(of_guest)) = (&kind, &mut clients.of_guest) {
            match of_guest.asks(command) {
                Ok(says) => state.says = Some(says),
                Err(violation) => return self.broken(violation),
            }
            let says = || format!("client {client} {}", of_guest.latest(client));
            self.trace.say(self.now, || What::Said { node: 0, says: says() });
        }
        let at = state.preferred.filter(|_| self.calm).unwrap_or_else(|| index(at));
        clients.operations += 1;
        state.current = Some(Current {
            operation: clients.operations,
            handle: self.checkers.history.begin(key, does),
            kind,
            key,
            at,
            attempt: 0,
            number: RequestNumber(0),
            boot: 0,
            asked: Index(0),
            moment: 0,
            clock: 0,
            again: 0,
        });
        self.send_request(client);
    }

    /// Sends a client's current request, for the first time or again.
    fn send_request(&mut self, client: u64) {
        let fresh = self.checkers.fresh_reads.now();
        let clients = &mut self.clients;
        let Some(state) = clients.clients.get_mut(&client) else { return };
        let (says, Some(current)) = (state.says.clone(), &mut state.current) else { return };
        clients.attempts += 1;
        let member = &mut self.members[current.at];
        (current.attempt, current.asked) = (clients.attempts, fresh);
        (current.number, current.boot) = (member.next_request(), member.boots);
        if self.plan.settings.is_version_2() {
            current.number = RequestNumber(clients.attempts);
        }
        (current.moment, current.clock) = (self.events, member.clock.millis(self.now));
        if clients.requests.len() <= current.at {
            clients.requests.resize_with(current.at + 1, Vec::new);
        }
        clients.requests[current.at].push((current.number, client, current.attempt));
        let Current { operation, kind, key, at, attempt, number, clock, again, .. } = *current;
        current.again += 1;
        let (what, value) = match kind {
            Request::Write(command) if command.what == Write::Put => ("put", command.value),
            Request::Write(command) => ("add", command.value),
            Request::Read(By::Round) => ("read", 0),
            Request::Read(By::Lease) => ("lease-read", 0),
        };
        let node = at as u64 + 1;
        self.trace.say(self.now, || What::Asks {
            op: operation,
            client,
            what,
            key,
            value,
            at: node,
            again,
        });
        self.schedule_after(PATIENCE, Due::TimeOut(client, attempt));
        if !self.members[at].is_up() {
            return;
        }
        let event = match kind {
            Request::Write(command) => {
                if !self.plan.settings.is_version_2() {
                    self.members[at].handle(Event::Clock { now: clock });
                }
                let padding = self.plan.settings.padding;
                let plain = || command.encode_attempt(padding, attempt);
                let data = says.map_or_else(plain, |says| command.encode_with(&says));
                Event::Propose { number, data }
            }
            Request::Read(By::Round) => Event::Read { number },
            Request::Read(By::Lease) => Event::ReadByLease { number, now: clock },
        };
        self.handle(at, event);
    }

    pub(super) fn time_out(&mut self, client: u64, attempt: u64) {
        let Some(&mut Current { at, number, boot, .. }) = self.current(client, attempt) else {
            return;
        };
        let is_old = self.plan.settings.is_version_2();
        if self.members[at].is_up() && (is_old || self.members[at].boots == boot) {
            self.handle(at, Event::Forget { number });
        }
        self.retry(client, attempt);
    }

    /// Sends a client's request to the next member.
    pub(super) fn retry(&mut self, client: u64, attempt: u64) {
        let count = self.members.len();
        let Some(current) = self.current(client, attempt) else { return };
        current.at = (current.at + 1) % count;
        self.send_request(client);
    }

    /// A member's process has ended, and nobody will answer its callers.
    pub(super) fn forget_requests(&mut self, at: usize) {
        self.clients.requests.get_mut(at).map(Vec::clear);
    }

    /// The client and attempt that have this number at a member.
    fn request(&self, at: usize, number: RequestNumber) -> Option<(u64, u64)> {
        let requests = self.clients.requests.get(at)?;
        let found = requests.binary_search_by_key(&number, |(number, ..)| *number).ok()?;
        Some((requests[found].1, requests[found].2))
    }

    /// The attempt of a client that has this number at a member, if the client still waits for it.
    fn attempt(&mut self, at: usize, number: RequestNumber) -> Option<(u64, Current)> {
        let (client, attempt) = self.request(at, number)?;
        Some((client, *self.current(client, attempt)?))
    }

    fn current(&mut self, client: u64, attempt: u64) -> Option<&mut Current> {
        let current = self.clients.clients.get_mut(&client)?.current.as_mut()?;
        (current.attempt == attempt).then_some(current)
    }

    /// A member has applied a command: its client gets the answer if it waits at that member.
    pub(super) fn command_applied(&mut self, at: usize, command: &Command, reply: u64) {
        let Some(client) = self.clients.clients.get(&command.client) else { return };
        let Some(current) = client.current else { return };
        let Request::Write(asked) = current.kind else { return };
        if current.at != at || asked.number != command.number {
            return;
        }
        if let Err(violation) = self.checkers.exactly_once.acknowledged(command, reply) {
            self.broken(violation);
        }
        self.finish_request(command.client, current, reply);
    }

    /// The core has confirmed a read, which is served now or when more is applied. It is checked
    /// now, because the configuration may change before it is served.
    pub(super) fn read_confirmed(&mut self, at: usize, number: RequestNumber) {
        let Some((_, current)) = self.attempt(at, number) else { return };
        let Some(running) = &self.members[at].running else { return };
        let (glance, me) = (running.raft.glance(), self.members[at].me);
        let rounds = &self.checkers.rounds;
        if glance.role != "leader" || rounds.told(me, number) {
            return;
        }
        let (leads, asked) = ((me, glance.term), current.moment);
        let (set_at, configuration) = running.raft.configuration_at(glance.last.index);
        let by_round = || {
            // Within one turn the core may have confirmed the read before it changed the
            // configuration.
            let before = running.raft.configuration_at(set_at.prev()).1;
            let has_input = self.plan.settings.turn > 0;
            let by_the_latest = rounds.served(leads, asked, configuration);
            let by_the_last = || rounds.served(leads, asked, before);
            by_the_latest.or_else(|error| if has_input { by_the_last() } else { Err(error) })
        };
        let by_lease = || {
            let lease = self.members[at].own.settings.lease_millis();
            rounds.leased(leads, (current.clock, lease), configuration)
        };
        let kept = match current.kind {
            Request::Read(By::Lease) if asked == self.events => {
                by_lease().and_then(|()| self.checkers.leases.served_at_once(me, &glance))
            }
            // It may have waited for its turn.
            Request::Read(By::Lease) => by_lease().or_else(|error| by_round().map_err(|_| error)),
            _ => by_round(),
        };
        if let Err(violation) = kept {
            self.broken(violation);
        }
    }

    pub(super) fn request_answered(&mut self, at: usize, number: RequestNumber, answer: Answer) {
        if let (Answer::Proposed(fate), Some((_, attempt))) = (answer, self.request(at, number))
            && let Err(violation) = self.checkers.exactly_once.told(attempt, fate)
        {
            return self.broken(violation);
        }
        let Some((client, current)) = self.attempt(at, number) else { return };
        let (Answer::Read { index }, Request::Read(by)) = (answer, current.kind) else {
            if matches!(answer, Answer::Refused | Answer::Proposed(Fate::Refused)) {
                self.schedule_after(BACKOFF, Due::Retry(client, current.attempt));
            }
            return;
        };
        let Some(running) = &self.members[at].running else { return };
        let value = running.state.machine.read(current.key);
        if let Err(violation) = self.checkers.fresh_reads.served(by, current.asked, index) {
            if by == By::Lease && self.plan.settings.beyond == 1 {
                // This mode exists to show stale reads. The client does not get the answer, so that
                // the other checkers ignore it.
                self.checkers.fresh_reads.stale_leases += 1;
                self.coverage.other("stale lease read");
                self.clients.clients.entry(client).or_default().current = None;
                self.send_next(client);
                return;
            }
            self.broken(violation);
        }
        self.finish_request(client, current, value);
    }

    /// A member has applied a guest's command.
    pub(super) fn guest_applied(&mut self, applied: &GuestApplied) {
        if let Some(of_guest) = &mut self.clients.of_guest
            && let Err(violation) = of_guest.applied(applied)
        {
            self.broken(violation);
        }
    }

    /// Passes a guest's client its reply, or the state that it reads.
    fn tell_guests_client(&mut self, client: u64, current: &Current) -> Check {
        let Some(of_guest) = &mut self.clients.of_guest else { return Ok(()) };
        let Request::Write(_) = current.kind else {
            let running = self.members[current.at].running.as_ref();
            let guest = running.and_then(|running| running.state.seen());
            return guest.map_or(Ok(()), |guest| of_guest.sees(client, guest));
        };
        let told = of_guest.replied(client);
        let says = || format!("client {client} {}", of_guest.latest(client));
        self.trace.say(self.now, || What::Said { node: 0, says: says() });
        told
    }

    fn finish_request(&mut self, client: u64, current: Current, value: u64) {
        self.checkers.history.end(current.handle, value);
        self.clients.answered = self.now;
        if let Err(violation) = self.tell_guests_client(client, &current) {
            self.broken(violation);
        }
        let op = current.operation;
        self.trace.say(self.now, || What::Answered { op, client, value });
        if let Some(state) = self.clients.clients.get_mut(&client) {
            state.current = None;
            let probes = client == super::liveness::PROBE;
            state.preferred =
                (current.again > 1 && !probes).then_some(current.at).or(state.preferred);
        }
        self.send_next(client);
    }
}
