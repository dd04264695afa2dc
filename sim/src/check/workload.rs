//! A test's inputs besides its state machine: a [`Workload`] has the [`Client`]s, an invariant and
//! a model.

use crate::core_world::random::Random;
use holm::{Position, StateMachine};
use std::sync::Arc;

/// The clients of a state machine, its invariant, and a model of it.
pub struct Workload<M: StateMachine> {
    pub(super) clients: Box<Clients<M>>,
    pub(super) invariant: Box<Invariant<M>>,
    pub(super) model: Option<Box<Models<M>>>,
}

/// Creates the client with a number.
type Clients<M> = dyn Fn(u64) -> Box<dyn Client<M>> + Send + Sync;
type Invariant<M> = dyn Fn(&M) -> Result<(), String> + Send + Sync;
/// Creates the model of a run.
type Models<M> = dyn Fn() -> Box<Model<M>> + Send + Sync;
pub(super) type Model<M> =
    dyn FnMut(<M as StateMachine>::Command, Position) -> <M as StateMachine>::Reply + Send;

/// A client of a state machine. It has one request at a time, and repeats it at other members until
/// it is answered. The seed decides when it sends a command, and when it reads.
///
/// An error says what is wrong, and ends the run.
pub trait Client<M: StateMachine>: Send {
    /// The next command. The same calls must return the same commands for equal random streams.
    /// When a schedule is [replayed](crate::replay), its commands are used instead.
    fn next(&mut self, random: &mut Random) -> M::Command;

    /// The reply to its latest command.
    ///
    /// # Errors
    /// If the reply is wrong.
    #[allow(unused_variables, reason = "the names are for those who implement it")]
    fn replied(&mut self, command: M::Command, reply: M::Reply) -> Result<(), String> {
        Ok(())
    }

    /// Checks a read of the state, which includes all commands answered before it.
    ///
    /// # Errors
    /// If the state is wrong.
    #[allow(unused_variables, reason = "the name is for those who implement it")]
    fn sees(&mut self, state: &M) -> Result<(), String> {
        Ok(())
    }
}

impl<M: StateMachine> Workload<M> {
    /// Takes its commands from `draw`, which must return the same ones for equal random streams.
    #[must_use]
    pub fn new(draw: impl Fn(&mut Random) -> M::Command + Send + Sync + 'static) -> Self {
        let draw = Arc::new(draw);
        Self::of_clients(move |_| Drawing(Arc::clone(&draw)))
    }

    /// Takes its commands from clients, which also check their replies. `client` creates a client
    /// from its number, counted from 1.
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

    /// Adds an invariant, which is checked after each command on each member. The error says what
    /// is wrong.
    #[must_use]
    pub fn with_invariant(
        mut self,
        invariant: impl Fn(&M) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        self.invariant = Box::new(invariant);
        self
    }

    /// Adds a model of the state machine, usually a simpler one. It begins as `first`; `apply` gets
    /// each command once, in the order of the log, and returns the reply that is expected.
    #[must_use]
    pub fn with_model<S: Clone + Send + Sync + 'static>(
        mut self,
        first: S,
        apply: impl Fn(&mut S, M::Command, Position) -> M::Reply + Send + Sync + 'static,
    ) -> Self {
        let apply = Arc::new(apply);
        self.model = Some(Box::new(move || {
            let (mut state, apply) = (first.clone(), Arc::clone(&apply));
            Box::new(move |command, at| apply(&mut state, command, at))
        }));
        self
    }
}

/// A client that only draws commands.
struct Drawing<F>(Arc<F>);

impl<M: StateMachine, F: Fn(&mut Random) -> M::Command + Send + Sync> Client<M> for Drawing<F> {
    fn next(&mut self, random: &mut Random) -> M::Command {
        (self.0)(random)
    }
}
