//! [`Member`]: the [`Protocol`] that passes each call to a process of the program.

use super::format::{self, Effect, Extension, Request, Response};
use super::output::excerpt;
use super::pool::Pool;
use super::process::{ExchangeError, Process};
use super::transcript::{self, Difference};
use crate::protocol::{Output, Protocol, Setup};
use crate::trace::State;
use serde_json::Value;
use std::cell::RefCell;
use std::panic::resume_unwind;
use std::rc::Rc;

/// The most standard error that a member adds to a trace between two starts.
const LOGGED_BYTES_MAX: usize = 4 << 20;
/// The most lines of standard error that an error shows.
const ERROR_LINES_MAX: usize = 40;
/// What a transcript has in place of the response of a program that has crashed.
const EXITED: &[u8] = b"(the program exits)";

/// A running member. Its calls can't return errors, so they unwind, which ends the run.
pub struct Member<const NEEDS_ORDERED_LINKS: bool> {
    id: u64,
    members: u64,
    /// `None` after a failure.
    process: RefCell<Option<Process>>,
    /// Whether the process returns to the pool. Those of repetitions would let it grow.
    is_pooled: bool,
    extensions: Vec<Extension>,
    leading: Option<u64>,
    logged_bytes: usize,
}

/// The last output of a member whose program has exited.
pub(super) struct Crash {
    pub(super) member: u64,
    pub(super) stderr: Vec<String>,
}

thread_local! {
    static CRASH: RefCell<Option<Crash>> = const { RefCell::new(None) };
}

/// Returns the crash that has ended this thread's latest run, if one has.
pub(super) fn take_crash() -> Option<Crash> {
    CRASH.take()
}

/// Starts a member outside any run, and returns the options of the program.
pub(super) fn probe(pool: &Pool, members: u64) -> Result<Vec<Extension>, String> {
    let setup = Setup {
        id: 1,
        members,
        witness: None,
        seed: 0,
        tick_millis: 10,
        election_ticks: 10,
        election_ticks_max: 20,
        heartbeat_ticks: 1,
        append_entries_max: 1,
        pre_vote: false,
        check_quorum: false,
        adaptive: false,
        lease_reads: false,
        metadata: None,
    };
    let mut process = pool.spawn()?;
    let mut exchange = |request: &Request<'_>| {
        let line = request.line();
        let result = match process.exchange(&line) {
            Ok(()) => parse_response(&process, request, setup.members),
            Err(error) => Err(error.to_string()),
        };
        result.map_err(|problem| report("the program", &problem, &line, &mut process))
    };
    let response = exchange(&Request::start(&setup, &[]))?;

    // Only a trace needs this request, so a mistake in it would surface only with a failure.
    exchange(&Request::Describe)?;

    // This output belongs to no trace.
    process.stderr_tail.take_lines();
    pool.put_back(process);
    Ok(response.options.unwrap_or_default())
}

impl<const ORDERED: bool> Member<ORDERED> {
    /// Sends a request, outputs its standard error and its effects, and returns the rest.
    fn call(&mut self, request: &Request<'_>, out: &mut Output<Self>) -> Response {
        let mut response = self.exchange(request);
        self.leading = response.leading;
        self.log_stderr(out);

        for effect in response.effects.take().into_iter().flatten() {
            match effect {
                Effect::Send { to, message, bytes } => {
                    out.send(to, Rc::new(message), bytes.unwrap_or(0) as usize);
                }
                Effect::Persist { write } => out.persist(write),
                Effect::WaitForDisk {} => out.wait_for_disk(),
                Effect::Commit { command } => out.commit(command.into_bytes()),
                Effect::FinishRead { number } => out.finish_read(number),
                Effect::Restore { snapshot } => out.restore(snapshot.into_bytes()),
            }
        }
        response
    }

    fn call_if_wanted(&mut self, by: Extension, request: &Request<'_>, out: &mut Output<Self>) {
        if self.extensions.contains(&by) {
            self.call(request, out);
        }
    }

    fn log_stderr(&mut self, out: &mut Output<Self>) {
        let process = self.process.get_mut().as_mut().expect("the program has responded");
        for line in process.stderr_tail.take_lines() {
            if self.logged_bytes > LOGGED_BYTES_MAX {
                return;
            }

            // A line takes memory beyond its text.
            self.logged_bytes += line.len() + size_of::<crate::trace::Line>();
            out.log(line);
            if self.logged_bytes > LOGGED_BYTES_MAX {
                out.log("(further standard error is omitted until the member restarts)");
            }
        }
    }

    fn exchange(&self, request: &Request<'_>) -> Response {
        // Unwinding drops the process, so that no other member gets it.
        let mut process = self.process.take().expect("a failure ends the run");
        let line = request.line();

        let result = match process.exchange(&line) {
            Ok(()) => {
                self.check_determinism(&line, process.response.bytes());
                parse_response(&process, request, self.members)
            }
            Err(exit @ ExchangeError::Exited(_)) => {
                self.check_determinism(&line, EXITED);
                self.crash(&exit, &line, process.stderr_tail.take_lines())
            }
            Err(error) => Err(error.to_string()),
        };
        let response = result.unwrap_or_else(|problem| {
            abandon(report(&format!("member {}", self.id), &problem, &line, &mut process))
        });

        self.process.replace(Some(process));
        response
    }

    fn check_determinism(&self, request: &str, response: &[u8]) {
        let Err(Difference { first, second }) = transcript::observe(response) else { return };
        abandon(format!(
            "the program is not deterministic: member {} responds differently in a repeated run; \
             reset all state at `start`, take random numbers only from its `seed`, read no clock, \
             and don't iterate over hash tables\n  request:    {}\n  first run:  {first}\n  \
             second run: {second}",
            self.id,
            excerpt(request.trim_end().as_bytes()),
        ))
    }

    /// Ends the run with a violation.
    fn crash(&self, exit: &ExchangeError, request: &str, stderr: Vec<String>) -> ! {
        let request = excerpt(request.trim_end().as_bytes());
        let mut says = format!("member {} {exit} at the request {request}", self.id);
        if let Some(last) = stderr.last() {
            says += &format!("; its standard error ends with: {last}");
        }

        CRASH.set(Some(Crash { member: self.id, stderr }));

        // Unlike `panic!`, this adds no location in Holm's source, which would mislead.
        resume_unwind(Box::new(says))
    }
}

impl<const ORDERED: bool> Protocol for Member<ORDERED> {
    const NAME: &'static str = "program";
    const NEEDS_ORDERED_LINKS: bool = ORDERED;
    type Message = Rc<Value>;
    type Write = Value;

    fn start(setup: &Setup, disk: &[Value], out: &mut Output<Self>) -> Self {
        // A shrinker or an experiment must not wait for a hanging program in each further run.
        let pool = Pool::get();
        if let Some(error) = pool.error() {
            abandon(error.to_owned());
        }
        CRASH.set(None);

        let is_pooled = !transcript::claim_new_process();
        let process = if is_pooled { pool.take() } else { pool.spawn() };
        let mut member = Self {
            id: setup.id,
            members: setup.members,
            process: RefCell::new(Some(process.unwrap_or_else(|error| abandon(error)))),
            is_pooled,
            extensions: Vec::new(),
            leading: None,
            logged_bytes: 0,
        };

        let response = member.call(&Request::start(setup, disk), out);
        member.extensions = response.options.unwrap_or_default();
        member
    }

    fn tick(&mut self, now_millis: u64, out: &mut Output<Self>) {
        self.call(&Request::Tick { now_millis }, out);
    }

    fn receive(&mut self, from: u64, message: Rc<Value>, out: &mut Output<Self>) {
        self.call(&Request::Receive { from, message: &message }, out);
    }

    fn propose(&mut self, command: Vec<u8>, out: &mut Output<Self>) {
        self.call(&Request::Propose { command: &String::from_utf8_lossy(&command) }, out);
    }

    fn start_read(&mut self, number: u64, now_millis: u64, out: &mut Output<Self>) {
        self.call(&Request::Read { number, now_millis }, out);
    }

    fn compact(&mut self, snapshot: Vec<u8>, out: &mut Output<Self>) -> bool {
        let request = Request::Compact { snapshot: &String::from_utf8_lossy(&snapshot) };
        self.call(&request, out).accepted == Some(true)
    }

    fn expire_election_timer(&mut self, out: &mut Output<Self>) -> bool {
        self.call(&Request::Campaign, out).accepted == Some(true)
    }

    fn persisted(&mut self, out: &mut Output<Self>) {
        self.call_if_wanted(Extension::Persisted, &Request::Persisted, out);
    }

    fn connection_opened(&mut self, peer: u64, out: &mut Output<Self>) {
        self.call_if_wanted(Extension::Connections, &Request::ConnectionOpened { peer }, out);
    }

    fn connection_closed(&mut self, peer: u64, out: &mut Output<Self>) {
        self.call_if_wanted(Extension::Connections, &Request::ConnectionClosed { peer }, out);
    }

    fn leadership(&self) -> Option<u64> {
        self.leading
    }

    fn trace_message(message: &Rc<Value>) -> (&'static str, u64, String) {
        format::describe_message(message)
    }

    fn trace_state(&self) -> (State, Vec<(u64, u64)>) {
        if let Some(description) = self.exchange(&Request::Describe).state {
            return description.into_trace_state();
        }

        let (role, term) = self.leading.map_or(("follower", 0), |term| ("leader", term));
        (State { role, term, ..State::default() }, Vec::new())
    }
}

impl<const ORDERED: bool> Drop for Member<ORDERED> {
    fn drop(&mut self) {
        if let Some(mut process) = self.process.take()
            && self.is_pooled
        {
            process.stderr_tail.take_lines();
            Pool::get().put_back(process);
        }
    }
}

/// Parses the latest response. An error continues a sentence whose subject is the program.
fn parse_response(
    process: &Process,
    request: &Request<'_>,
    members: u64,
) -> Result<Response, String> {
    Response::parse(process.response.bytes(), request, members)
        .map_err(|problem| format!("prints an invalid response: {problem}"))
}

/// Describes a problem, followed by the last exchange.
fn report(subject: &str, problem: &str, request: &str, process: &mut Process) -> String {
    let request = excerpt(request.trim_end().as_bytes());
    let response = match process.response.bytes() {
        [] => "(nothing)".to_owned(),
        bytes => excerpt(bytes),
    };
    let mut text = format!("{subject} {problem}\n  request:  {request}\n  response: {response}");

    let stderr = process.stderr_tail.take_lines();
    for line in &stderr[stderr.len().saturating_sub(ERROR_LINES_MAX)..] {
        text += &format!("\n  stderr:   {line}");
    }
    text
}

/// Ends this run and all later ones with an error.
fn abandon(error: String) -> ! {
    Pool::get().set_error(error.clone());
    resume_unwind(Box::new(error))
}
