//! Clients of the simulated cluster: a `NodeClient` sends one request at a time, and retries an
//! unanswered write under its key until it is answered. `Observed` has the answers to all clients,
//! for the checkers.

use super::backups::Answered;
use super::findings::{any_broken, broken, happened, record, takes_effect};
use super::happening::Happening;
use super::machine::{Change, Command, Register};
use super::member::Member;
use super::plan::Plan;
use super::services;
use crate::checkers::linearizable::{Handle, History, What};
use crate::core_world::random::Random;
use crate::trace::What as Line;
use holm::{Error, Index, ProposeOptions};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// The answers to all clients, and what else clients share.
pub(super) struct Observed {
    /// Operations that must be linearizable in every mode.
    pub(super) history: RefCell<History>,
    /// The same with lease reads, in the mode in which clocks drift too much.
    pub(super) with_leases: RefCell<History>,
    /// The sum of what was added to each counter.
    added: RefCell<BTreeMap<u64, u64>>,
    /// The number of unanswered commands that may have taken effect.
    uncertain: Cell<u64>,
    /// All answered commands, with their keys.
    pub(super) answers: RefCell<Vec<Answered>>,
    /// The number of operations begun.
    operations: Cell<u64>,
    /// Tells clients to stop.
    pub(super) stop: Cell<bool>,
}

/// A session, and its member.
type ClientSession = (u64, holm::Client<Register>);

/// A client, which sends one request at a time.
pub(super) struct NodeClient {
    id: u64,
    plan: Rc<Plan>,
    started: Instant,
    requests: Vec<(u64, Happening)>,
    members: Rc<Vec<Member>>,
    observed: Rc<Observed>,
    random: RefCell<Random>,
    /// The highest index at which it has seen the state.
    seen: Cell<u64>,
}

/// An operation in progress.
struct PendingOperation {
    op: u64,
    /// Its handles in the histories.
    handles: [Option<Handle>; 2],
}

/// A request, and the member to ask first.
struct Request {
    what: &'static str,
    key: u64,
    value: u64,
    at: u64,
}

impl Observed {
    pub(super) fn new() -> Rc<Self> {
        Rc::new(Self {
            history: RefCell::default(),
            with_leases: RefCell::default(),
            added: RefCell::default(),
            uncertain: Cell::new(0),
            answers: RefCell::default(),
            operations: Cell::new(0),
            stop: Cell::new(false),
        })
    }

    fn record_answer(&self, answered: Answered) {
        self.answers.borrow_mut().push(answered);
    }

    /// The number of answered commands.
    pub(super) fn commands(&self) -> u64 {
        self.answers.borrow().len() as u64
    }

    /// The number of unanswered commands that may have taken effect.
    pub(super) fn uncertain(&self) -> u64 {
        self.uncertain.get()
    }

    /// The expected value of each counter when nothing is in progress.
    pub(super) fn sums(&self) -> BTreeMap<u64, u64> {
        self.added.borrow().clone()
    }
}

impl NodeClient {
    /// All clients of a plan.
    pub(super) fn all(
        plan: &Plan,
        members: &Rc<Vec<Member>>,
        observed: &Rc<Observed>,
        started: Instant,
    ) -> Vec<Self> {
        let plan = Rc::new(plan.clone());
        let client = |id: u64| {
            let own = |(_, request): &&(u64, Happening)| request.field("client") == Some(id);
            Self {
                id,
                plan: Rc::clone(&plan),
                started,
                requests: plan.happenings.iter().filter(own).cloned().collect(),
                members: Rc::clone(members),
                observed: Rc::clone(observed),
                random: RefCell::new(Random::new(plan.settings.seed, 1_000_000 + id)),
                seen: Cell::new(0),
            }
        };
        plan.clients().into_iter().map(client).collect()
    }

    /// Sends all its requests, unless the run ends first.
    pub(super) async fn run(self) {
        let mut session = None;
        for (number, (at, happening)) in (0..).zip(&self.requests) {
            sleep_until(self.started + Duration::from_micros(*at)).await;
            if self.observed.stop.get() || any_broken() {
                return;
            }
            takes_effect(happening.word());
            if services::request(&self, number, happening).await {
                continue;
            }
            let field = |key| happening.field(key).unwrap_or(0);
            let request = Request {
                what: happening.word(),
                key: field("key"),
                value: field("value"),
                at: field("at"),
            };
            match happening {
                Happening::Put { value, .. } => {
                    self.change(number, request, Change::Put(*value)).await
                }
                Happening::AddTo { value, .. } => {
                    self.change(number, request, Change::Add(*value)).await;
                }
                Happening::PutInSession { .. } => {
                    session = self.put_in_session(number, request, session).await;
                }
                Happening::ReadOn { .. } => self.read_on(request.at).await,
                _ => self.read(request).await,
            }
        }
    }

    pub(super) const fn id(&self) -> u64 {
        self.id
    }

    pub(super) fn should_continue(&self) -> bool {
        !self.observed.stop.get() && !any_broken()
    }

    /// Waits a little, and picks a random member for the next attempt.
    pub(super) async fn pick_another(&self) -> u64 {
        let pause = self.random.borrow_mut().between(1_000, 100_000);
        sleep(Duration::from_micros(pause)).await;
        self.random.borrow_mut().between(1, self.members.len() as u64)
    }

    pub(super) fn observed(&self) -> &Observed {
        &self.observed
    }

    /// A random number.
    pub(super) fn draw(&self) -> u64 {
        self.random.borrow_mut().next()
    }

    /// Records in the trace that an operation begins. It is not in the histories.
    pub(super) fn begin(&self, what: &'static str, key: u64, value: u64, at: u64) -> u64 {
        let op = self.observed.operations.get() + 1;
        self.observed.operations.set(op);
        self.record_request(op, &Request { what, key, value, at }, 0);
        op
    }

    /// Records the answer to such an operation.
    pub(super) fn end(&self, op: u64, value: u64) {
        record(|| Line::Answered { op, client: self.id, value });
    }

    fn command(&self, number: u64, name: u64, change: Change) -> Command {
        let padding = self.random.borrow_mut().below(self.plan.settings.padding + 1);
        let ballast = vec![7; usize::try_from(padding).expect("bounded by the settings")];
        Command { client: self.id, number, name, change, ballast }
    }

    async fn change(&self, number: u64, request: Request, change: Change) {
        let command = self.command(number, request.key, change);
        let key = format!("client {} command {number}", self.id);
        let operation = self.begin_operation(&request, change.what());
        let mut at = request.at;
        let mut again = 0;
        while !any_broken() {
            let member = self.member(at);
            if let Some(node) = member.running() {
                let options = ProposeOptions { key: Some(key.clone().into()), timeout: None };
                match node.propose_with(command.clone(), options).await {
                    Ok(applied) => {
                        self.end_operation(operation, applied.reply);
                        self.observed.record_answer(Answered { command, key: Some(key), applied });
                        if let Change::Add(value) = change {
                            *self.observed.added.borrow_mut().entry(request.key).or_default() +=
                                value;
                        }
                        return;
                    }
                    Err(error) => self.check_error(member.node, &error),
                }
            }
            at = self.pick_another().await;
            again += 1;
            self.record_request(operation.op, &Request { at, ..request }, again);
        }
    }

    /// Sets a number once in a session. The session is used until an answer is missing.
    async fn put_in_session(
        &self,
        number: u64,
        request: Request,
        session: Option<ClientSession>,
    ) -> Option<ClientSession> {
        let change = Change::Put(request.value);
        let command = self.command(number, request.key, change);
        let (member, client) = match session {
            Some(session) => session,
            None => {
                let member = self.member(request.at);
                (member.node, member.running()?.client())
            }
        };
        let operation = self.begin_operation(&Request { at: member, ..request }, change.what());
        match client.propose(command.clone()).await {
            Ok(applied) => {
                happened("commands in sessions");
                self.end_operation(operation, applied.reply);
                self.observed.record_answer(Answered { command, key: None, applied });
                Some((member, client))
            }
            Err(error) => {
                self.check_error(member, &error);
                if matches!(error, Error::Unknown { .. } | Error::Stopped { .. }) {
                    self.observed.uncertain.set(self.observed.uncertain.get() + 1);
                }
                None
            }
        }
    }

    /// Reads the local state of any member, from the highest index that the client has seen.
    async fn read_on(&self, at: u64) {
        let member = self.member(at);
        let Some(node) = member.running() else { return };
        let from = self.seen.get();
        match node.read_from(Index(from), Register::applied).await {
            Ok(seen) if seen.index.0 < from => {
                let says = format!("a read from {from} saw the state at {}", seen.index);
                broken("reads from an index", says);
            }
            Ok(seen) => {
                happened("reads from an index");
                self.seen.set(seen.index.0);
            }
            Err(error) => self.check_error(member.node, &error),
        }
    }

    async fn read(&self, request: Request) {
        let member = self.member(request.at);
        let Some(node) = member.running() else { return };
        let by_lease = request.what == "lease-read";
        let operation = self.begin_operation(&request, What::Read);
        let name = request.key;
        let look = move |register: &Register| register.number(name);
        let read = if by_lease { node.read_lease(look).await } else { node.read(look).await };
        match read {
            Ok(value) => {
                if by_lease {
                    happened("reads by lease");
                }
                self.end_operation(operation, value);
            }
            Err(error) => self.check_error(member.node, &error),
        }
    }

    /// Adds an operation to the histories. If clocks drift too much for leases, lease reads only
    /// count in the history for leases.
    fn begin_operation(&self, request: &Request, what: What) -> PendingOperation {
        let op = self.observed.operations.get() + 1;
        self.observed.operations.set(op);
        self.record_request(op, request, 0);
        let beyond = self.plan.settings.beyond == 1;
        let apart = beyond && request.what == "lease-read";
        let begin = |history: &RefCell<History>| history.borrow_mut().begin(request.key, what);
        let plain = (!apart).then(|| begin(&self.observed.history));
        let other = beyond.then(|| begin(&self.observed.with_leases));
        PendingOperation { op, handles: [plain, other] }
    }

    fn record_request(&self, op: u64, request: &Request, again: u64) {
        let client = self.id;
        let Request { what, key, value, at } = *request;
        record(|| Line::Asks { op, client, what, key, value, at, again });
    }

    fn end_operation(&self, operation: PendingOperation, value: u64) {
        let PendingOperation { op, handles } = operation;
        record(|| Line::Answered { op, client: self.id, value });
        let histories = [&self.observed.history, &self.observed.with_leases];
        for (history, handle) in histories.into_iter().zip(handles) {
            if let Some(handle) = handle {
                history.borrow_mut().end(handle, value);
            }
        }
    }

    pub(super) fn member(&self, at: u64) -> &Member {
        let at = usize::try_from(at - 1).expect("a few");
        &self.members[at.min(self.members.len() - 1)]
    }

    pub(super) fn check_error(&self, member: u64, error: &Error) {
        check_error(self.id, member, error);
    }
}

/// Checks that a member may give this error to a client.
pub(super) fn check_error(client: u64, member: u64, error: &Error) {
    match error {
        Error::Unavailable { .. }
        | Error::Unknown { .. }
        | Error::Stopped { .. }
        | Error::Busy { .. }
        | Error::DiskFull => tracing::debug!(client, member, %error, "not answered"),
        other => broken("expected errors", format!("member {member} answered with {other}")),
    }
}
