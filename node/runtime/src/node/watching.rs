//! [`Watch`] streams the results of a closure as a member's state changes.
//!
//! [`Watch::next`] sends the closure to the task that owns the state, which returns it with its
//! result. So it runs only after a result was requested.

use crate::StateMachine;
use crate::cluster::error::Error;
use crate::driver::DriverRequest;
use crate::driver::room::Reservation;
use crate::node::Node;
use crate::node::reading::{catch_panic, or_resume_panic};
use crate::state::answer::Watcher;
use holm_raft_core::Index;
use std::any::Any;
use tokio::sync::{mpsc, oneshot};

/// The most [`Watch`]es of one member at a time.
pub(crate) const WATCHES_MAX: usize = 256;

/// A stream of a closure's results on a member's state; made by [`Node::watch`].
pub struct Watch<S: StateMachine, R> {
    /// Does not keep the member running.
    requests: mpsc::WeakSender<DriverRequest>,
    /// Here unless it is on its way.
    closure: Option<Closure<S, R>>,
    on_its_way: Option<oneshot::Receiver<Finding<S, R>>>,
    _place: Reservation,
}

type WatchClosure<S, R> = Box<dyn FnMut(&S) -> Option<R> + Send>;

/// The caller's closure.
struct Closure<S, R> {
    look: WatchClosure<S, R>,
    /// The index of the state that it has seen last.
    seen: Option<Index>,
}

/// The result and the closure itself, or the closure's panic.
type Finding<S, R> = std::thread::Result<(R, Closure<S, R>)>;
type Tell<S, R> = oneshot::Sender<Finding<S, R>>;

/// The closure while the state's task holds it.
struct Looking<S, R>(Option<(Closure<S, R>, Tell<S, R>)>);

impl<S: StateMachine> Node<S> {
    /// Streams the results of `look` on this member's state. The closure runs at once, and then
    /// after each applied batch of commands and each installed snapshot, until it returns `Some`.
    /// It runs again when the next result is requested, if the state has changed since. So a slow
    /// reader misses intermediate states, but never the newest one.
    ///
    /// Commands wait while the closure runs, so it should be quick. If the closure panics,
    /// [`Watch::next`] resumes the panic and the stream ends; the member keeps running.
    ///
    /// The state may be older than that of other members. Dropping the stream ends it, and it does
    /// not keep the member running.
    ///
    /// ```
    /// # extern crate holm_runtime as holm;
    /// use holm::{Config, Node, StateMachine, Table};
    ///
    /// /// Where a proxy sends requests, by path.
    /// #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
    /// struct Routes(Table<String, String>);
    ///
    /// impl StateMachine for Routes {
    ///     type Command = (String, String);
    ///     type Reply = u64;
    ///     type Snapshot = Self;
    ///     fn apply(&mut self, (path, target): (String, String)) -> u64 {
    ///         self.0.insert(path, target)
    ///     }
    ///     fn snapshot(&self) -> Self {
    ///         self.clone()
    ///     }
    ///     fn restore(snapshot: Self) -> Self {
    ///         snapshot
    ///     }
    /// }
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let mut nodes = Vec::new();
    /// for config in Config::local_cluster(3).await? {
    ///     nodes.push(Node::open(config, Routes::default()).await?);
    /// }
    /// // The third member hears of what is written through the first.
    /// let mut target = nodes[2].watch(|routes: &Routes| routes.0.get("/").cloned())?;
    /// nodes[0].propose(("/".into(), "10.0.0.7".into())).await?;
    /// assert_eq!(target.next().await.as_deref(), Some("10.0.0.7"));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::Busy`] if this member has 256 such streams already.
    pub fn watch<R: Send + 'static>(
        &self,
        look: impl FnMut(&S) -> Option<R> + Send + 'static,
    ) -> Result<Watch<S, R>, Error> {
        let place = self.watches.take(1).ok_or(Error::Busy { limit: "watches_max" })?;
        let closure = Some(Closure { look: Box::new(look), seen: None });
        let requests = self.requests.downgrade();
        Ok(Watch { requests, closure, on_its_way: None, _place: place })
    }
}

impl<S: StateMachine, R: Send + 'static> Watch<S, R> {
    /// Waits until the closure finds something. `None` once the member has stopped. If this future
    /// is dropped, the next call gets the result.
    ///
    /// # Panics
    /// If the closure panics. Later calls return `None`.
    pub async fn next(&mut self) -> Option<R> {
        if self.on_its_way.is_none() {
            let requests = self.requests.upgrade()?;
            let permit = requests.reserve().await.ok()?;
            // From here on nothing waits, so the closure can't be lost.
            let (tell, on_its_way) = oneshot::channel();
            let looking = Looking(Some((self.closure.take()?, tell)));
            permit.send(DriverRequest::Watch(Box::new(looking)));
            self.on_its_way = Some(on_its_way);
        }
        let found = self.on_its_way.as_mut()?.await;
        self.on_its_way = None;
        let (value, closure) = or_resume_panic(found.ok()?);
        self.closure = Some(closure);
        Some(value)
    }
}

impl<S: StateMachine, R: Send + 'static> Watcher for Looking<S, R> {
    fn look(&mut self, state: &dyn Any, index: Index) -> bool {
        let Some((closure, tell)) = &mut self.0 else { return false };
        if tell.is_closed() {
            return false;
        }
        if closure.seen.replace(index) == Some(index) {
            return true;
        }
        let state = state.downcast_ref().expect("a node has one state machine");
        let Some(found) = catch_panic(|| (closure.look)(state)).transpose() else { return true };
        if let Some((closure, tell)) = self.0.take() {
            // The stream may just have been dropped.
            let _ = tell.send(found.map(|value| (value, closure)));
        }
        false
    }
}
