//! The life of a member's process from its readiness to its shutdown, for `holm serve` and for
//! [`Admin::run`].

use super::Admin;
use super::Settings;
use super::reload::Reloader;
use crate::connections::Routes;
use crate::signals::{ABORT_TIMEOUT, Control, drain_timeout};
use crate::tls::expiry;
use crate::{http, systemd};
use futures_util::FutureExt;
use holm_runtime::cluster::topology::FileError;
use holm_runtime::handle::{Handle, NodeInternals};
use holm_runtime::{Error, Node, StateMachine, StateResult, Stop};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

/// The part of an embedded member's shutdown that is reserved for the leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

/// Completes when the service of [`Admin::run`] should finish its requests, and accept no more.
pub type Stopping = Pin<Box<dyn Future<Output = ()> + Send>>;

impl Admin {
    /// Serves the API and your own `service` until a signal stops the process, as `holm serve`
    /// does. Without a service, pass `async |_| Ok(())`.
    ///
    /// - Once the API listens, it tells systemd that a unit with `Type=notify` is ready.
    /// - SIGHUP and `holm reload` [reload](Self::reload) the files. After
    ///   [`from_toml`](Self::from_toml), they reload only the secrets.
    /// - After SIGTERM or Ctrl-C, the requests of the API and of `service` get about 3 s to finish.
    ///   Then the member transfers its leadership, and stops. The call returns after 5 s at the
    ///   latest, or at a second signal.
    /// - If the member stops first, as after its removal or [`Node::shutdown`], `service` gets the
    ///   same notice and the same time.
    ///
    /// The signal handlers stay installed. Dropping the future leaves the member running.
    ///
    /// # Errors
    /// If the address can't be bound, `service` fails, or the member stops with another [`Stop`]
    /// than `Shutdown`.
    pub async fn run<S: StateMachine, F: Future<Output = StateResult<()>>>(
        &self,
        node: &Node<S>,
        service: impl FnOnce(Stopping) -> F,
    ) -> StateResult<()> {
        let routes = Routes::Admin(http::admin_router(Arc::clone(&self.gate), node.handle()));
        self.run_routes(node.handle(), routes, service).await
    }

    pub(super) async fn run_routes<F: Future<Output = StateResult<()>>>(
        &self,
        node: &Handle,
        routes: Routes,
        service: impl FnOnce(Stopping) -> F,
    ) -> StateResult<()> {
        let (control, signals) = Control::with_handler(node.stopped().map(drop))?;
        let listener = self.bind().await?;
        self.announce(node, &listener);

        let drain_timeout = drain_timeout(TRANSFER_TIMEOUT);
        let api = async {
            self.server(routes, control.stop.clone(), drain_timeout).serve(listener).await;
            Ok(())
        };

        // A request of the service fails once the member has stopped, which is no second failure.
        let has_stopped = || node.stopped().now_or_never().is_some();
        let service = service(Box::pin(control.stopping())).map(|result| match result {
            Err(error) if has_stopped() && is_stopped_error(&*error) => Ok(()),
            result => result,
        });
        let serving = async { tokio::try_join!(api, service).map(drop) };

        let load = || {
            let directory = self.directory.as_ref()?;
            Some(Settings::load_dir(directory, |settings| self.read_again(settings)))
        };
        let result = tokio::select! {
            result = self.supervise(node, &control, drain_timeout, serving, load) => result,
            () = signals => Ok(()),
        };

        // The member's stop is the cause of any failure of the service after it.
        match node.stopped().now_or_never() {
            None | Some(Stop::Shutdown) => result,
            Some(stop) => Err(stop.into()),
        }
    }

    /// Reports readiness, and handles reloads with the settings from `load`, if they have a file.
    /// Shuts the member down once `serving` has ended, which may take `drain_timeout` after a stop
    /// signal.
    pub(crate) async fn supervise<E>(
        &self,
        node: &Handle,
        control: &Control,
        drain_timeout: Duration,
        serving: impl Future<Output = Result<(), E>>,
        load: impl Fn() -> Option<Result<Self, FileError>>,
    ) -> Result<(), E> {
        let reloader = Reloader { admin: self, node, load };
        let reload_socket = reloader.serve_socket();
        systemd::notify_ready();

        // The connections also need time to send the errors of the requests that they abort.
        let overdue = async {
            control.stopping().await;
            tokio::time::sleep(drain_timeout + ABORT_TIMEOUT).await;
            tracing::warn!("some requests did not finish within {drain_timeout:?}; aborting them");
        };
        let result = tokio::select! {
            served = serving => served,
            () = overdue => Ok(()),
            never = expiry::monitor(node, &self.certificates) => match never {},
            never = reloader.serve_signal(&control.reload) => match never {},
            never = reload_socket => match never {},
        };

        node.shutdown().await;
        if result.is_ok() {
            tracing::info!("member {} has stopped", node.id());
        }
        result
    }
}

/// Whether `error` or one of its causes is [`Error::Stopped`].
fn is_stopped_error(error: &(dyn std::error::Error + 'static)) -> bool {
    let mut causes = std::iter::successors(Some(error), |error| error.source());
    causes.any(|cause| matches!(cause.downcast_ref(), Some(Error::Stopped { .. })))
}
