//! The inputs of a state machine test: a [`Workload`] consists of [`Client`]s, an invariant and an
//! optional reference model.

use crate::common::random::Random;
use holm_runtime::{Position, StateMachine};
use std::sync::Arc;

/// The clients that drive a state machine in [`check`](crate::check()), with an optional invariant
/// and reference model.
///
/// Create a workload with [`new`](Self::new) for random commands, or with
/// [`of_clients`](Self::of_clients) for stateful clients that validate their replies.
pub struct Workload<M: StateMachine> {
    pub(crate) clients: Box<ClientFactory<M>>,
    pub(crate) invariant: Box<Invariant<M>>,
    pub(crate) model: Option<Box<ModelFactory<M>>>,
}

/// Creates a client from its number.
type ClientFactory<M> = dyn Fn(u64) -> Box<dyn Client<M>> + Send + Sync;
type Invariant<M> = dyn Fn(&M) -> Result<(), String> + Send + Sync;
/// Creates a fresh reference model for each run.
type ModelFactory<M> = dyn Fn() -> Box<Model<M>> + Send + Sync;
pub(crate) type Model<M> =
    dyn FnMut(<M as StateMachine>::Command, Position) -> <M as StateMachine>::Reply + Send;

/// A simulated client of a state machine.
///
/// A client has one request in flight at a time, and retries it at other members until it gets a
/// reply. The seed determines when the client sends a command and when it reads. An error from any
/// method describes the problem and fails the run.
pub trait Client<M: StateMachine>: Send {
    /// Generates the next command. The result must depend only on `random` and on the earlier calls
    /// to this client. When a schedule is [replayed](crate::replay), its recorded commands are used
    /// instead.
    fn next(&mut self, random: &mut Random) -> M::Command;

    /// Checks the reply to the client's latest command.
    ///
    /// # Errors
    /// Returns a description of the problem if the reply is wrong.
    #[allow(unused_variables, reason = "the names document the trait")]
    fn replied(&mut self, command: M::Command, reply: M::Reply) -> Result<(), String> {
        Ok(())
    }

    /// Checks the state that a read observed. The state includes every command that completed
    /// before the read.
    ///
    /// # Errors
    /// Returns a description of the problem if the state is wrong.
    #[allow(unused_variables, reason = "the name documents the trait")]
    fn sees(&mut self, state: &M) -> Result<(), String> {
        Ok(())
    }
}

impl<M: StateMachine> Workload<M> {
    /// Creates a workload whose commands come from `generate`, which must depend only on the random
    /// generator that it is given.
    #[must_use]
    pub fn new(generate: impl Fn(&mut Random) -> M::Command + Send + Sync + 'static) -> Self {
        let generate = Arc::new(generate);
        Self::of_clients(move |_| RandomClient(Arc::clone(&generate)))
    }

    /// Creates a workload of stateful clients, which can also check their replies and reads.
    /// `client` creates a client from its number, starting at 1.
    #[must_use]
    pub fn of_clients<C: Client<M> + 'static>(
        client: impl Fn(u64) -> C + Send + Sync + 'static,
    ) -> Self {
        Self {
            clients: Box::new(move |number| Box::new(client(number))),
            invariant: Box::new(|_| Ok(())),
            model: None,
        }
    }

    /// Adds an invariant, which is checked on every member after every command. The error describes
    /// the violation.
    #[must_use]
    pub fn with_invariant(
        mut self,
        invariant: impl Fn(&M) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        self.invariant = Box::new(invariant);
        self
    }

    /// Adds a reference model, usually a simpler implementation of the state machine. The model
    /// starts as `initial`. `apply` receives each command once, in log order, and returns the
    /// expected reply.
    #[must_use]
    pub fn with_model<S: Clone + Send + Sync + 'static>(
        mut self,
        initial: S,
        apply: impl Fn(&mut S, M::Command, Position) -> M::Reply + Send + Sync + 'static,
    ) -> Self {
        let apply = Arc::new(apply);
        self.model = Some(Box::new(move || {
            let mut state = initial.clone();
            let apply = Arc::clone(&apply);
            Box::new(move |command, position| apply(&mut state, command, position))
        }));
        self
    }
}

/// A stateless client that generates commands and checks nothing.
struct RandomClient<F>(Arc<F>);

impl<M: StateMachine, F: Fn(&mut Random) -> M::Command + Send + Sync> Client<M>
    for RandomClient<F>
{
    fn next(&mut self, random: &mut Random) -> M::Command {
        (self.0)(random)
    }
}
