//! The clients of the node simulator. A [`NodeClient`] has one request in flight at a time, and
//! retries a write under its idempotency key until it gets a response. [`Observations`] collects
//! the responses to all clients for the checkers.

use super::backups::CompletedCommand;
use crate::checkers::linearizable;
use crate::checkers::linearizable::{Handle, History, OperationKind};
use crate::checkers::reads::ReadMethod;
use crate::common::excuse::Excuse;
use crate::common::random::Random;
use crate::common::schedule::Mode;
use crate::common::schedule::deviation;
use crate::node_sim::checkers::initial_version;
use crate::node_sim::checkers::log_time;
use crate::node_sim::checkers::outcomes;
use crate::node_sim::checkers::witness::PADDING_BYTE;
use crate::node_sim::context::conditions::{is_witness, setting};
use crate::node_sim::context::disturbances::{Disturbances, EXPECTED_ERRORS};
use crate::node_sim::context::findings::deviate;
use crate::node_sim::context::findings::{
    count_event, ensure, event_count, has_violation, now, report, trace_event,
};
use crate::node_sim::context::{cluster, configurations, limits, state_faults, timeline};
use crate::node_sim::schedule::call::Call;
use crate::node_sim::schedule::{Action, Plan, streams};
use crate::node_sim::world::disk_faults::was_any_full;
use crate::node_sim::world::member::Member;
use crate::node_sim::world::register::{Change, Command, Register};
use crate::node_sim::world::requests::{self, may_time_out, request};
use crate::trace::TraceEvent as Line;
use holm_raft_core::limit::Limit;
use holm_runtime::{Applied, Error, Index, Node, ProposeOptions};
use holm_sim_core::node_schedule::overlaps::{REQUESTS_PLANNED, REQUESTS_SENT};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The target of this file's log lines, which is part of each seed's trace.
const LOG_TARGET: &str = "holm_sim::node_sim::clients";

/// The histories and counters that all clients of a run share.
#[derive(Default)]
pub(crate) struct Observations {
    /// The operations that must be linearizable in every mode.
    pub(crate) history: RefCell<History>,
    /// All operations, including lease reads. Recorded only in runs where clocks drift more than
    /// leases tolerate, because those runs leave lease reads out of `history`.
    pub(crate) history_with_leases: RefCell<History>,
    /// The sum of the acknowledged increments of each counter.
    added: RefCell<BTreeMap<u64, u64>>,
    /// The number of commands whose outcome is unknown.
    uncertain: Cell<u64>,
    /// All commands that got a response, with their idempotency keys.
    pub(crate) completed: RefCell<Vec<CompletedCommand>>,
    /// The number of operations started so far.
    operations: Cell<u64>,
    /// Set when the clients should stop sending new requests.
    pub(crate) stop: Cell<bool>,
}

/// A client session, with the id of the member that it was opened on.
pub(super) type ClientSession = (u64, holm_runtime::Client<Register>);

/// A simulated client, which has one request in flight at a time.
pub(crate) struct NodeClient {
    id: u64,
    plan: Rc<Plan>,
    started: Instant,
    /// The indexes of the client's steps in the plan.
    requests: Vec<usize>,
    members: Rc<Vec<Member>>,
    observations: Rc<Observations>,
    random: RefCell<Random>,
}

/// An operation in progress.
struct PendingOperation {
    op: u64,
    /// The operation's handle in `Observations::history`.
    handle: Option<Handle>,
    /// The operation's handle in `Observations::history_with_leases`.
    lease_handle: Option<Handle>,
}

/// A scheduled request, and the member that receives the first attempt.
#[derive(Clone, Copy)]
pub(super) struct Request {
    keyword: &'static str,
    key: u64,
    value: u64,
    member_id: u64,
}

impl From<&Action> for Request {
    fn from(action: &Action) -> Self {
        let field = |name| action.field(name).unwrap_or(0);
        Self {
            keyword: action.keyword(),
            key: field("key"),
            value: field("value"),
            member_id: field("at"),
        }
    }
}

impl Observations {
    fn record_completed(&self, command: Command, key: Option<String>, applied: Applied<u64>) {
        if let Change::Add(value) = command.change {
            *self.added.borrow_mut().entry(command.register).or_default() += value;
        }
        self.completed.borrow_mut().push(CompletedCommand { command, key, applied });
    }

    /// Returns the number of commands that got a response.
    pub(crate) fn completed_count(&self) -> u64 {
        self.completed.borrow().len() as u64
    }

    /// Returns the number of commands whose outcome is unknown.
    pub(crate) fn uncertain(&self) -> u64 {
        self.uncertain.get()
    }

    /// Returns the expected value of each counter once no request is in flight.
    pub(crate) fn expected_sums(&self) -> BTreeMap<u64, u64> {
        self.added.borrow().clone()
    }
}

impl NodeClient {
    /// Creates all clients of a plan.
    pub(crate) fn all(
        plan: &Plan,
        members: &Rc<Vec<Member>>,
        observations: &Rc<Observations>,
        started: Instant,
    ) -> Vec<Self> {
        let plan = Rc::new(plan.clone());
        let client = |id: u64| Self {
            id,
            plan: Rc::clone(&plan),
            started,
            requests: (0..plan.steps.len())
                .filter(|index| plan.steps[*index].1.action.field("client") == Some(id))
                .collect(),
            members: Rc::clone(members),
            observations: Rc::clone(observations),
            random: RefCell::new(Random::new(plan.settings.seed, streams::CLIENT_BASE + id)),
        };
        plan.clients().into_iter().map(client).collect()
    }

    /// Sends the client's scheduled requests in order, until they are exhausted or the run ends.
    pub(crate) async fn run(self) {
        for _ in &self.requests {
            count_event(REQUESTS_PLANNED);
        }

        let mut session = None;
        for (number, &index) in (0..).zip(&self.requests) {
            let (time, mut step) = self.plan.steps[index].clone();
            let is_late = number > 0 && Instant::now() > timeline::due(self.started, time);
            timeline::wait_until_due(self.started, time).await;
            if !self.should_continue() {
                return self.report_requests_from(index);
            }

            let position = index as u64 + 1;
            if !cluster::resolve_roles(position, time, &mut step) {
                continue;
            }
            if is_late && self.plan.settings.exact {
                deviate(position, &step, deviation::CLIENT_IS_BUSY);
                continue;
            }
            if !self.plan.settings.exact {
                step.action = self.redirect(step.action).await;
            }
            match self.find_obstacle(index, &step.action) {
                Some(reason) => deviate(position, &step, reason),
                None => count_event(REQUESTS_SENT),
            }

            match Call::of(&step.action) {
                Some(call) => self.perform_call(number, call).await,
                None => self.perform(number, &step.action, &mut session).await,
            }
        }
    }

    /// Reports the requests that the run does not reach, from the plan's step `first` on.
    fn report_requests_from(&self, first: usize) {
        for &index in self.requests.iter().filter(|index| **index >= first) {
            let (time, step) = &self.plan.steps[index];
            let is_too_late = *time > self.plan.settings.faults_end;
            let reason =
                if is_too_late { deviation::AFTER_FAULTS_END } else { deviation::CLIENT_IS_BUSY };
            deviate(index as u64 + 1, step, reason);
        }
    }

    /// Moves a request to the next member that can serve it. Waits while there is none.
    async fn redirect(&self, action: Action) -> Action {
        let Some(at) = action.field("at") else { return action };
        while self.should_continue() {
            let mut candidates = self.members_from(at, 0);
            if let Some(member) = candidates.find(|member| can_serve(member, &action)) {
                return action.with("at", member.node);
            }
            self.back_off().await;
        }
        action
    }

    /// Returns the reason why the request in the plan's step `index` will not be sent.
    fn find_obstacle(&self, index: usize, action: &Action) -> Option<&'static str> {
        let at = action.field("at")?;
        let other = self.member_after(at, action.field("offset").unwrap_or(0));
        let mut earlier = self.plan.steps[..index].iter();

        match *action {
            // These move on to another member.
            Action::Put { .. } | Action::AddTo { .. } => None,
            Action::PresentTicket { ticket, .. }
                if !earlier.any(|(_, step)| step.action.field("ticket") == Some(ticket)) =>
            {
                Some("no earlier step issues this ticket")
            }
            _ if can_serve(self.member(at), action) && can_serve(other, action) => None,
            Action::ShutDown { .. } => Some("the member is down, or has a fault or no disk"),
            _ => Some("a member is down, or is the witness"),
        }
    }

    pub(crate) const fn id(&self) -> u64 {
        self.id
    }

    pub(crate) fn plan(&self) -> &Plan {
        &self.plan
    }

    pub(crate) fn should_continue(&self) -> bool {
        !self.observations.stop.get() && !has_violation()
    }

    pub(super) async fn back_off(&self) {
        let pause = random_pause(&mut self.random.borrow_mut());
        sleep(pause).await;
        timeline::wait_while_frozen().await;
    }

    /// Backs off, and returns the id of a random data member of the committed configuration for the
    /// next attempt.
    pub(crate) async fn back_off_and_pick_member(&self) -> u64 {
        self.back_off().await;

        let members = configurations::latest_committed().members.into_iter();
        let serving: Vec<u64> =
            members.map(|member| member.node).filter(|node| !is_witness(*node)).collect();
        // On slow links, the first configuration may not be committed yet.
        self.random.borrow_mut().pick(if serving.is_empty() { &[1] } else { &serving })
    }

    pub(crate) fn observations(&self) -> &Observations {
        &self.observations
    }

    /// Returns the next value of the client's random stream.
    pub(crate) fn next_random(&self) -> u64 {
        self.random.borrow_mut().next()
    }

    /// Records the start of an operation in the trace only, without adding it to the
    /// linearizability histories. Returns the operation's number.
    pub(crate) fn trace_request(
        &self,
        keyword: &'static str,
        key: u64,
        value: u64,
        member_id: u64,
    ) -> u64 {
        let op = self.observations.operations.get() + 1;
        self.observations.operations.set(op);
        self.record_request(op, &Request { keyword, key, value, member_id }, 0);
        op
    }

    /// Like [`trace_request`](Self::trace_request), for a call.
    pub(crate) fn trace_call(&self, call: Call) -> u64 {
        let (key, value) = call.key_and_value();
        self.trace_request(call.kind.keyword(), key, value, call.at)
    }

    /// Records the response to an operation that was started with `trace_request`.
    pub(crate) fn trace_response(&self, op: u64, value: u64) {
        trace_event(|| Line::Answered { op, client: self.id, value });
    }

    /// Returns a member's node, if it runs, with the timeout for the client's next request.
    pub(super) fn connect(&self, member_id: u64) -> Option<Node<Register>> {
        self.member(member_id).running().map(requests::connect)
    }

    /// Builds this client's command with the sequence number `number`. A random amount of padding
    /// (arbitrary bytes) makes the log grow faster.
    fn command(&self, number: u64, register: u64, change: Change) -> Command {
        let padding = self.random.borrow_mut().below(self.plan.settings.padding + 1);
        let padding_bytes =
            vec![PADDING_BYTE; usize::try_from(padding).expect("bounded by the settings")];
        Command { client: self.id, number, register, change, padding: padding_bytes }
    }

    /// Proposes a write under an idempotency key, and retries it at random members until it is
    /// acknowledged.
    pub(super) async fn write_with_retries(&self, number: u64, request: Request, change: Change) {
        let command = self.command(number, request.key, change);
        let key = format!("client {} command {number}", self.id);
        let operation = self.begin_operation(&request, change.operation(), None);

        let mut member_id = request.member_id;
        let mut attempt = 0;
        while !has_violation() {
            let member = self.member(member_id);
            if let Some(node) = self.connect(member.node) {
                let options = ProposeOptions { key: Some(key.clone().into()), timeout: None };
                match request!(idempotent node.propose_with(command.clone(), options.clone())).await
                {
                    Ok(applied) => {
                        self.end_operation(operation, member.node, applied.reply);
                        check_acknowledged(&node, &command, &applied).await;
                        self.observations.record_completed(command, Some(key), applied);
                        return;
                    }
                    Err(error) => self.check_error(member.node, &error),
                }
            }

            member_id = self.back_off_and_pick_member().await;
            attempt += 1;
            self.record_request(operation.op, &Request { member_id, ..request }, attempt);
        }
    }

    /// Sets a register with a plain proposal, which has no idempotency key and is never retried.
    pub(super) async fn propose_once(&self, number: u64, Call { kind, key, value, at, .. }: Call) {
        let Some(node) = self.connect(at) else { return };
        let command = self.command(number, key, Change::Put(value));
        let request = Request { keyword: kind.keyword(), key, value, member_id: at };
        let operation = self.begin_operation(&request, command.change.operation(), None);

        match outcomes::track(at, command.id(), request!(once node.propose(command))).await {
            Ok(applied) => {
                count_event("plain proposals");
                self.end_operation(operation, at, applied.reply);
            }
            Err(error) => self.check_error(at, &error),
        }
    }

    /// Proposes one write through a client session: a member's id and a client handle of that
    /// member. An existing `session` overrides the member in `request`; otherwise a session is
    /// opened there. Returns the session for reuse, or `None` if that member is down or the write
    /// failed.
    pub(super) async fn put_in_session(
        &self,
        number: u64,
        request: Request,
        session: Option<ClientSession>,
    ) -> Option<ClientSession> {
        let change = Change::Put(request.value);
        let command = self.command(number, request.key, change);
        let (member, client) = match session {
            Some(session) => session,
            None => (request.member_id, self.connect(request.member_id)?.client()),
        };

        let operation = self.begin_operation(
            &Request { member_id: member, ..request },
            change.operation(),
            None,
        );
        let result = request!(once client.node(), client.propose(command.clone())).await;
        outcomes::check_result(member, command.id(), &result);

        match result {
            Ok(applied) => {
                count_event("commands in sessions");
                self.end_operation(operation, member, applied.reply);
                self.observations.record_completed(command, None, applied);
                Some((member, client))
            }
            Err(error) => {
                // A session keeps its handle, however long ago that process has ended.
                let has_stopped = matches!(error, Error::Stopped { .. })
                    && !self.member(member).is_running(client.node());
                if !Excuse::MemberStopped.applies_if(has_stopped) {
                    self.check_error(member, &error);
                }

                // After these errors, the command may or may not have been applied.
                if matches!(error, Error::Unknown { .. } | Error::Stopped { .. }) {
                    self.observations.uncertain.set(self.observations.uncertain.get() + 1);
                }
                None
            }
        }
    }

    /// Reads a member's local state with `read_from`, and checks that the state is at least as new
    /// as the latest commit, and is the state at the reported index.
    pub(super) async fn read_from_last_index(&self, member_id: u64) {
        let member = self.member(member_id);
        let Some(node) = self.connect(member.node) else { return };

        let min_index = log_time::last_index();
        match request!(idempotent node.read_from(Index(min_index), Register::applied)).await {
            Ok(result) if result.index.0 < min_index => {
                let client = self.id;
                let member = member.node;
                let index = result.index;
                report!(
                    "reads from an index",
                    "client {client} reads from index {min_index}, but member {member} serves the \
                     state at index {index}"
                );
            }
            Ok(result) => {
                count_event("reads from an index");
                let index = result.index.0;
                let actual = result.value;
                let expected = outcomes::count_up_to(index);
                ensure(actual == expected, "reads from an index", || {
                    format!("member {member_id} has {actual} of {expected} commands at {index}")
                });
            }
            Err(error) => self.check_error(member.node, &error),
        }
    }

    /// Performs one linearizable read or lease read, and records the result in the histories.
    pub(super) async fn read(&self, request: Request, method: ReadMethod) {
        let member = self.member(request.member_id);
        let Some(node) = self.connect(member.node) else { return };
        let is_lease_read = method == ReadMethod::Lease;
        let operation = self.begin_operation(&request, OperationKind::Read, Some(method));

        let register_id = request.key;
        let query = move |register: &Register| {
            initial_version::check_read(register.version());
            (register.value(register_id), register.applied())
        };
        let read = async {
            if is_lease_read {
                request!(idempotent node.read_lease(query)).await
            } else {
                request!(idempotent node.read(query)).await
            }
        };

        // The history reveals a stale read only if a missing write concerns the same register, so
        // also count the commands. A read without a handle in the history may be stale.
        let required = if operation.handle.is_some() { outcomes::count_up_to(u64::MAX) } else { 0 };
        match read.await {
            Ok((value, applied)) => {
                ensure(applied >= required, "linearizability", || {
                    format!("member {} reads {applied} of {required} earlier commands", node.id())
                });
                if is_lease_read {
                    count_event("reads by lease");
                }
                self.end_operation(operation, member.node, value);
            }
            Err(error) => self.check_error(member.node, &error),
        }
    }

    /// Records the start of an operation in the trace and in the linearizability history.
    /// `method` is `None` for a write.
    fn begin_operation(
        &self,
        request: &Request,
        kind: OperationKind,
        method: Option<ReadMethod>,
    ) -> PendingOperation {
        let op = self.trace_request(request.keyword, request.key, request.value, request.member_id);

        // A lease read may be stale if clocks drift beyond the bound.
        let is_beyond_drift = self.plan.settings.mode == Mode::BeyondDrift;
        let is_excluded = is_beyond_drift && method == Some(ReadMethod::Lease);

        let client = self.id;
        let keyword = request.keyword;
        let member = request.member_id;
        let details = linearizable::Request { number: op, client, keyword, member, micros: now() };
        let begin = |history: &RefCell<History>| {
            history.borrow_mut().begin_request(request.key, kind, details)
        };

        let handle = (!is_excluded).then(|| begin(&self.observations.history));
        let lease_handle = is_beyond_drift.then(|| begin(&self.observations.history_with_leases));
        PendingOperation { op, handle, lease_handle }
    }

    /// Records an attempt of the operation numbered `op` in the trace. `attempt` is 0 for the first
    /// attempt, and counts the retries.
    fn record_request(&self, op: u64, request: &Request, attempt: u64) {
        let client = self.id;
        let Request { keyword: what, key, value, member_id: at } = *request;
        trace_event(|| Line::Asks { op, client, what, key, value, at, again: attempt });
    }

    /// Records the response to an operation in the trace and in the histories.
    fn end_operation(&self, operation: PendingOperation, member: u64, value: u64) {
        let PendingOperation { op, handle, lease_handle } = operation;
        trace_event(|| Line::Answered { op, client: self.id, value });

        let histories = [&self.observations.history, &self.observations.history_with_leases];
        for (history, handle) in histories.into_iter().zip([handle, lease_handle]) {
            if let Some(handle) = handle {
                history.borrow_mut().end_request(handle, value, member, now());
            }
        }
    }

    /// Returns the member with this id (starting at 1), or the last member if the id is too high.
    pub(crate) fn member(&self, member_id: u64) -> &Member {
        let index = usize::try_from(member_id - 1).expect("small value");
        &self.members[index.min(self.members.len() - 1)]
    }

    /// Returns all members, from the one whose id is `offset` higher than `member_id`.
    fn members_from(&self, member_id: u64, offset: u64) -> impl Iterator<Item = &Member> {
        let count = self.members.len() as u64;
        (offset..offset + count)
            .map(move |offset| self.member((member_id - 1 + offset) % count + 1))
    }

    /// Returns the member whose id is `offset` higher than `member_id`, wrapping around. An inexact
    /// plan passes over the members that serve no requests.
    pub(crate) fn member_after(&self, member_id: u64, offset: u64) -> &Member {
        let is_eligible =
            |member: &&Member| self.plan.settings.exact || member.any_node().is_some();
        self.members_from(member_id, offset).find(is_eligible).unwrap_or(self.member(member_id))
    }

    pub(crate) fn check_error(&self, member: u64, error: &Error) {
        check_error(self.id, member, error);
    }
}

fn can_serve(member: &Member, action: &Action) -> bool {
    let may_stop = || member.is_formed() && !member.host.is_reserved() && !member.is_in_memory();
    member.any_node().is_some() && (!matches!(action, Action::ShutDown { .. }) || may_stop())
}

/// Returns a pause between two attempts. Pauses grow during a run, which keeps long faults cheap.
pub(super) fn random_pause(random: &mut Random) -> Duration {
    const USUAL_MICROS: RangeInclusive<u64> = 1_000..=100_000;
    const GROWTH_START_MICROS: u64 = 10_000_000;
    const GROWTH_DIVISOR: u64 = 4;

    let remaining = setting(|settings| settings.faults_end).saturating_sub(now());
    let longest = remaining.min(now().saturating_sub(GROWTH_START_MICROS) / GROWTH_DIVISOR);
    Duration::from_micros(random.in_range(USUAL_MICROS).max(random.below(longest)))
}

/// Checks the reply to a write, and that a local read on its member includes the write.
async fn check_acknowledged(node: &Node<Register>, command: &Command, applied: &Applied<u64>) {
    let id = command.id();
    if !command.was_retried_late() {
        outcomes::check_result(node.id(), id, &Ok::<_, Error>(applied.clone()));
    }

    let read =
        request!(idempotent node.read_local(move |state| state.has_applied(id.client, id.number)))
            .await;
    ensure(tolerate(node.id(), read).is_none_or(|read| read.value), "read your writes", || {
        format!("member {} lacks entry {}, which it has acknowledged", node.id(), applied.index)
    });
}

/// Returns the value of a request, or `None` after an error that [`check_error`] accepts.
pub(crate) fn tolerate<T>(member: u64, result: Result<T, Error>) -> Option<T> {
    result.inspect_err(|error| check_error(0, member, error)).ok()
}

/// Reports a violation unless the error's documented cause is present. Call it as soon as the
/// request has failed.
pub(crate) fn check_error(client: u64, member: u64, error: &Error) {
    check_error_in(&Disturbances::of_run(), client, member, error);
}

/// Like [`check_error`], for the cluster that has these `disturbances`.
pub(crate) fn check_error_in(disturbances: &Disturbances, client: u64, member: u64, error: &Error) {
    let is_expected = match error {
        Error::Unavailable { waited } | Error::Unknown { waited } => {
            may_time_out(disturbances, member, *waited)
        }
        Error::Stopped { .. }
            if Excuse::MemberStopped.applies_if(disturbances.has_stopped(member)) =>
        {
            true
        }
        // The error may precede the end of the process.
        Error::Stopped { .. } => return disturbances.expect_stop(member),
        Error::DiskFull => Excuse::DiskFull.applies_if(was_any_full()),
        Error::Busy { limit } | Error::KeysFull { limit } | Error::SessionsFull { limit } => {
            Excuse::LimitReached.applies_if(limits::was_reached(*limit))
        }
        Error::StateUnavailable { problem, .. } => {
            state_faults::check_problem(member, problem);
            problem.blocks_requests()
        }
        Error::ReplyLost => {
            Excuse::ReplyEvicted.applies_if(event_count(Limit::RetainedReplyBytes.name()) > 0)
        }
        Error::SessionExpired => {
            Excuse::RetentionOver.applies_if(limits::is_lowered(Limit::IdempotencyRetention))
        }
        _ => false,
    };

    tracing::debug!(target: LOG_TARGET, client, member, %error, "not answered");
    ensure(is_expected, EXPECTED_ERRORS, || {
        format!("member {member} responded to client {client}, without a cause: {error}")
    });
}
