//! [`CommandApi`]: the administrative API together with an embedder's commands and queries.

use super::{Admin, Stopping};
use crate::connections::Routes;
use crate::http::commands::{self, Caller, CommandDispatcher, CommandRoutes, Filter, Route};
use axum::Router;
use holm_runtime::cluster::topology::FileError;
use holm_runtime::handle::NodeInternals;
use holm_runtime::{Node, StateMachine, StateResult, Stop};
use holm_state::Queryable;
use std::sync::Arc;
use std::{fmt, io};

/// An [`Admin`] that also serves the state machine to `Remote` and to JSON clients. Created by
/// [`Admin::with_commands`]. It shares that `Admin`'s settings, so [`Admin::reload`] applies to it.
pub struct CommandApi<S: StateMachine> {
    admin: Admin,
    routes: fn(&Node<S>, Filter<S>) -> Vec<Route>,
    filter: Filter<S>,
}

impl Admin {
    /// Adds routes for the state machine's commands and queries, with the same tokens, TLS and
    /// limits. The role `write` can propose **any** command unless you set a
    /// [filter](CommandApi::with_filter), and the role `read` can send any query.
    /// Tokens with prefixes and couriers are refused.
    ///
    /// A member decodes each command before it proposes it, and refuses trailing bytes and more
    /// than 128 levels of nesting.
    #[must_use]
    pub fn with_commands<S: StateMachine + Queryable>(&self) -> CommandApi<S> {
        CommandApi { admin: self.clone(), routes: commands::with_queries::<S>, filter: None }
    }

    /// Like [`with_commands`](Self::with_commands), without queries.
    #[must_use]
    pub fn with_commands_only<S: StateMachine>(&self) -> CommandApi<S> {
        CommandApi { admin: self.clone(), routes: commands::without_queries::<S>, filter: None }
    }
}

impl<S: StateMachine> CommandApi<S> {
    /// Refuses the commands for which `is_allowed` returns false, with `403 forbidden` for every
    /// role. Use it for commands that only members may propose, such as the acknowledgement of
    /// [`Node::deliver`]. It replaces any earlier filter.
    #[must_use]
    pub fn with_filter(self, is_allowed: fn(&S::Command) -> bool) -> Self {
        self.with_caller_filter(move |_, command| is_allowed(command))
    }

    /// Like [`with_filter`](Self::with_filter), but `is_allowed` also sees the caller, and may
    /// change the command, for example to name the caller in an audit trail. It runs again for each
    /// retry, and must then make the same change. In particular, it must not write the time into
    /// the command, because a retry with an idempotency key would then get `422`. Use log time in
    /// `apply` instead.
    #[must_use]
    pub fn with_caller_filter(
        self,
        is_allowed: impl Fn(&Caller, &mut S::Command) -> bool + Send + Sync + 'static,
    ) -> Self {
        Self { filter: Some(Arc::new(is_allowed)), ..self }
    }

    /// Like [`Admin::serve`].
    ///
    /// # Errors
    /// If the address cannot be bound.
    pub async fn serve(&self, node: &Node<S>) -> io::Result<Stop> {
        let listener = self.admin.bind().await?;
        Ok(self.admin.serve_routes(node.handle(), listener, self.connection_routes(node)).await)
    }

    /// Like [`Admin::run`].
    ///
    /// # Errors
    /// As for [`Admin::run`].
    pub async fn run<F: Future<Output = StateResult<()>>>(
        &self,
        node: &Node<S>,
        service: impl FnOnce(Stopping) -> F,
    ) -> StateResult<()> {
        self.admin.run_routes(node.handle(), self.connection_routes(node), service).await
    }

    /// Like [`Admin::router`].
    ///
    /// # Errors
    /// As for [`Admin::router`].
    pub fn router(&self, node: &Node<S>) -> Result<Router, FileError> {
        self.admin.mountable(|| self.routes_of(node).router())
    }

    fn connection_routes(&self, node: &Node<S>) -> Routes {
        Routes::Commands(CommandDispatcher::new(self.routes_of(node)))
    }

    fn routes_of(&self, node: &Node<S>) -> CommandRoutes {
        CommandRoutes::new(
            Arc::clone(&self.admin.gate),
            node.handle(),
            (self.routes)(node, self.filter.clone()),
        )
    }
}

impl<S: StateMachine> Clone for CommandApi<S> {
    fn clone(&self) -> Self {
        Self { admin: self.admin.clone(), routes: self.routes, filter: self.filter.clone() }
    }
}

impl<S: StateMachine> fmt::Debug for CommandApi<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CommandApi").field("admin", &self.admin).finish_non_exhaustive()
    }
}
