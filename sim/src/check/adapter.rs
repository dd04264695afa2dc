//! Adapts an application's state machine, clients and reference model to the core simulator's
//! type-erased traits, in which that state machine is called the guest.

use super::machine::{EmbeddedMachine, Entries, Request};
use super::script::{Commands, Script};
use super::workload::{Client, Model, Workload};
use crate::checkers::{Check, Violation, ensure};
use crate::common::machine::Command;
use crate::common::outcome::{Tracing, catch_panic};
use crate::common::random::Random;
use bytes::Bytes;
use holm_runtime::{Index, StateMachine};
use holm_sim_core::core_sim;
use holm_sim_core::core_sim::Outcome;
use holm_sim_core::core_sim::guest::{Guest, GuestApplied, GuestClients, GuestFactory};
use holm_state::expiry::check_due;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// The random stream from which clients generate their commands.
const COMMAND_STREAM: u64 = 4;
/// The length at which the description of a value is truncated.
const DESCRIPTION_CHARS_MAX: usize = 200;

/// An application's state machine and workload, ready to be run on any schedule.
pub(super) struct TestSubject<M: StateMachine> {
    /// The encoded snapshot of the initial state, from which every member starts.
    initial_snapshot: Result<Bytes, Violation>,
    workload: Arc<Workload<M>>,
}

impl<M: StateMachine> TestSubject<M> {
    /// Encodes the snapshot of `machine` as the initial state. A panic or an encoding error is
    /// stored, and fails each run.
    pub(super) fn new(machine: &M, workload: Workload<M>) -> Self {
        let initial_snapshot = catch_panic(|| {
            check_due(machine).map_err(|problem| Violation::found("due", problem.to_owned()))?;
            encode(&machine.snapshot(), "the first snapshot")
        });
        Self {
            initial_snapshot: initial_snapshot.and_then(|initial_snapshot| initial_snapshot),
            workload: Arc::new(workload),
        }
    }

    /// Runs a script in the core simulator, with the application's state machine on every member.
    pub(super) fn run(&self, script: &Script, tracing: Tracing) -> Outcome {
        let guests = Guests::<M> {
            initial_snapshot: self.initial_snapshot.clone(),
            workload: Arc::clone(&self.workload),
            commands: Arc::clone(&script.commands),
            explored: Arc::default(),
        };
        core_sim::replay_with_guest(script.plan.clone(), tracing, Arc::new(guests))
    }

    /// Formats an encoded command for a failure report.
    pub(super) fn describe_command(command: &[u8]) -> String {
        describe::<M::Command>(command)
    }
}

/// Creates the state machine replicas and the clients of one run.
struct Guests<M: StateMachine> {
    initial_snapshot: Result<Bytes, Violation>,
    workload: Arc<Workload<M>>,
    commands: Arc<Commands>,
    explored: Arc<AtomicU64>,
}

impl<M: StateMachine> GuestFactory for Guests<M> {
    /// Builds a replica of the application's state machine from an encoded snapshot, or from the
    /// initial state if `snapshot_bytes` is `None`.
    fn restore(&self, snapshot_bytes: Option<&[u8]>) -> Result<Box<dyn Guest>, Violation> {
        let workload = Arc::clone(&self.workload);
        let explored = Arc::clone(&self.explored);
        Ok(Box::new(match snapshot_bytes {
            Some(bytes) => EmbeddedMachine::restore(bytes, workload, explored)?,
            None => EmbeddedMachine::new(&self.initial_snapshot.clone()?, workload, explored)?,
        }))
    }

    /// Creates the client set of one run, with a fresh reference model. Each client is created on
    /// first use.
    fn clients(&self) -> Box<dyn GuestClients> {
        Box::new(Clients::<M> {
            workload: Arc::clone(&self.workload),
            commands: Arc::clone(&self.commands),
            clients: BTreeMap::new(),
            model: self.workload.model.as_ref().map(|model| model()),
            applied: Index(0),
            entries: Entries::default(),
        })
    }
}

/// The clients of one run, and the reference model that checks their replies.
struct Clients<M: StateMachine> {
    workload: Arc<Workload<M>>,
    commands: Arc<Commands>,
    clients: BTreeMap<u64, ClientState<M>>,
    model: Option<Box<Model<M>>>,
    /// The log index of the latest command that any member has applied.
    applied: Index,
    entries: Entries,
}

/// A client with its latest command and, once the command is applied, the reply.
struct ClientState<M: StateMachine> {
    client: Box<dyn Client<M>>,
    command: Bytes,
    reply: Option<Bytes>,
}

impl<M: StateMachine> Clients<M> {
    /// Returns the state of the client with this number, creating the client on first use.
    fn client(&mut self, number: u64) -> &mut ClientState<M> {
        let new_client = || ClientState {
            client: (self.workload.clients)(number),
            command: Bytes::new(),
            reply: None,
        };
        self.clients.entry(number).or_insert_with(new_client)
    }
}

impl<M: StateMachine> GuestClients for Clients<M> {
    /// Returns the encoded application command for a scheduled request: the recorded command if
    /// there is one, otherwise a new command from the client, which is then recorded. `request` is
    /// a placeholder: its `client`, `key` and `value` only identify the command.
    fn next_command(&mut self, request: &Command) -> Result<Bytes, Violation> {
        let commands = Arc::clone(&self.commands);
        let state = self.client(request.client);
        let request_id = [request.client, request.key, request.value];

        let recorded = commands.lock().expect("lock is not poisoned").get(&request_id).cloned();
        let command = if let Some(recorded) = recorded {
            recorded
        } else {
            // Seed the generator from the request's identity, so that equal requests draw equal
            // numbers.
            let seed = request.key.rotate_left(32) ^ request.value.rotate_left(8) ^ request.client;
            let next = state.client.next(&mut Random::new(seed, COMMAND_STREAM));
            encode(&next, "a command")?
        };

        commands.lock().expect("lock is not poisoned").insert(request_id, command.clone());
        state.command = command.clone();
        state.reply = None;
        encode(&Request { sent_after: self.applied.0, command: &command }, "a command")
    }

    /// Records the reply to an applied command and compares it with the reference model's reply.
    /// Only the first member to apply an index is considered.
    fn on_applied(&mut self, applied: &GuestApplied) -> Check {
        let GuestApplied { client, index, time, command, reply } = applied;
        if *index <= self.applied {
            return Ok(());
        }

        let request = Request::decode(command);
        let position = self.entries.place(*index, *time, &request);
        let command = request.command;
        self.applied = *index;
        self.client(*client).reply = Some(reply.clone());

        let Some(model) = &mut self.model else { return Ok(()) };
        let expected =
            encode(&model(decode(command, "a command")?, position), "the model's reply")?;
        ensure((expected == *reply).into(), "model", || {
            format!(
                "command {} of client {client} at index {}: the state machine replied {}, but the \
                 model replied {}",
                describe::<M::Command>(command),
                position.index,
                describe::<M::Reply>(reply),
                describe::<M::Reply>(&expected)
            )
        })
    }

    /// Lets `client` check the reply to its latest command, if that command has been applied.
    fn on_reply(&mut self, client: u64) -> Check {
        let state = self.client(client);
        let Some(reply) = &state.reply else { return Ok(()) };

        let command = decode(&state.command, "a command")?;
        let reply = decode(reply, "a reply")?;
        state.client.replied(command, reply).map_err(|message| client_violation(client, &message))
    }

    /// Lets `client` check the state that its read observed. `guest` is the type-erased replica of
    /// the application's state machine that served the read.
    fn on_read(&mut self, client: u64, guest: &dyn Guest) -> Check {
        let machine = guest
            .as_any()
            .downcast_ref::<M>()
            .expect("all members run the same state machine type");
        self.client(client)
            .client
            .sees(machine)
            .map_err(|message| client_violation(client, &message))
    }

    fn describe_latest(&self, client: u64) -> String {
        let Some(state) = self.clients.get(&client) else { return String::new() };
        let command = describe::<M::Command>(&state.command);
        match &state.reply {
            None => format!("sends {command}"),
            Some(reply) => format!("receives {} for {command}", describe::<M::Reply>(reply)),
        }
    }
}

fn client_violation(client: u64, message: &str) -> Violation {
    Violation::found("client", format!("client {client}: {message}"))
}

pub(crate) fn encode<T: Serialize>(value: &T, description: &str) -> Result<Bytes, Violation> {
    postcard::to_stdvec(value).map(Bytes::from).map_err(|error| {
        Violation::found(
            "encoding",
            format!("{description} can't be encoded with postcard ({error}); fix its `Serialize`"),
        )
    })
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8], description: &str) -> Result<T, Violation> {
    postcard::from_bytes(bytes).map_err(|error| Violation::found("encoding", format!(
            "{description} can't be decoded from its own {} bytes ({error}); fix its `Deserialize`",
            bytes.len()
        )))
}

/// Decodes a value and formats it like `Debug`, truncated if it is long.
pub(crate) fn describe<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> String {
    let Ok(value) = postcard::from_bytes::<T>(bytes) else {
        return format!("{} bytes that can't be decoded", bytes.len());
    };

    let text = format!("{:?}", serde_fmt::to_debug(&value));
    match text.char_indices().nth(DESCRIPTION_CHARS_MAX) {
        Some((end, _)) => format!("{} …", &text[..end]),
        None => text,
    }
}
