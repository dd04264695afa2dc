//! [`Admin::open`], which serves the health checks and the status of a member that is starting.

use super::Admin;
use crate::connections::Routes;
use crate::http::StartupRoutes;
use holm_runtime::storage::open::OpenError;
use holm_runtime::{Node, NodeBuilder, StateMachine};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

impl Admin {
    /// Like [`NodeBuilder::open`], but serves the health checks and the status on the address
    /// `http` meanwhile. Loading a large database or repairing a log can take longer than a
    /// liveness probe would wait. The member is live but not ready, and other routes return 503.
    ///
    /// The address is free again on return, for [`serve`](Self::serve) or your own server. Dropping
    /// the future closes the listener too.
    ///
    /// # Errors
    /// [`OpenError::Listen`] if the address cannot be bound, or as for [`NodeBuilder::open`].
    pub async fn open<S: StateMachine>(
        &self,
        builder: NodeBuilder<S>,
        state: S,
    ) -> Result<Node<S>, OpenError> {
        let bind_error = |source| OpenError::Listen { address: self.http.clone(), source };
        let listener = self.listen().await.map_err(bind_error)?;
        let status = builder.announce_start();
        let routes = Routes::Startup(StartupRoutes { gate: Arc::clone(&self.gate), status });

        // Stopping closes the connections, so that clients reconnect to the running member.
        let (stop_sender, stop) = watch::channel(false);
        let open = async {
            let result = builder.open(state).await;
            stop_sender.send_replace(true);
            result
        };
        let server = self.server(routes, stop, Duration::ZERO);
        let (result, ()) = tokio::join!(open, server.serve(listener));
        result
    }
}
