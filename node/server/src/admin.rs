//! [`Admin`]: the address, authentication, TLS and limits of a member's HTTP API. Programs that
//! embed Holm serve the administrative routes with it, and `holm serve` adds those of the store.

mod commands;
pub(crate) mod reload;
mod run;
mod startup;

pub use crate::http::commands::Caller;
pub use commands::CommandApi;
pub use run::Stopping;

use crate::connections::{HttpServer, Routes};
use crate::file::{secrets, serving};
use crate::http::{self, Gate, Guarded, KnownHosts};
use crate::memory;
use crate::tls::expiry;
use axum::Router;
use axum::extract::Request;
use holm_runtime::cluster::topology::{FileError, Topology};
use holm_runtime::config::settings::{Off, Settings, with_default_port};
use holm_runtime::config::setup::HTTP_PORT;
use holm_runtime::handle::{Handle, NodeInternals};
use holm_runtime::health::certificate::CertificateStatus;
use holm_runtime::store::Store;
use holm_runtime::{Node, StateMachine, Stop};
use holm_transport::listen;
use rustls::ServerConfig;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tower::ServiceExt;

/// The time for which requests may continue after [`Admin::serve`] has stopped accepting.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
const NO_AUTHENTICATION: &str = "HTTP authentication is disabled: anyone who can reach this \
                                 address has full access; configure tokens (`holm token new`)";

/// The administrative HTTP API of a member with any state machine: status, membership, snapshots,
/// verification, backups, claims, session keys, metrics, health checks and the web page.
///
/// The settings and their defaults are those of `holm serve`, so clients must authenticate
/// unless `auth = "off"` is set, and tokens require TLS except on loopback. Clones share their
/// settings.
///
/// ```no_run
/// # use {holm_runtime::{Node, StateMachine, StateResult}, holm_server::admin::Admin};
/// # async fn run(node: Node<impl StateMachine>) -> StateResult<()> {
/// let reason = Admin::from_dir("cluster/node1")?.serve(&node).await?;
/// eprintln!("the member has stopped: {reason}");
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Admin {
    pub(crate) http: String,
    /// The address at which the other members dial this one.
    pub(crate) peer_address: Option<String>,
    pub(crate) gate: Arc<Gate>,
    /// Whether clients must present a certificate.
    guarded: Guarded,
    pub(crate) is_auth_off: bool,
    pub(crate) tls: Option<watch::Sender<Arc<ServerConfig>>>,
    /// The certificates that `tls` was built from.
    pub(crate) certificates: watch::Sender<Vec<CertificateStatus>>,
    /// The secrets file, or `None` if peer links are insecure.
    secrets: Option<PathBuf>,
    /// The directory of the settings, unless they came from a string or the command line.
    directory: Option<PathBuf>,
}

/// Returns the node's metrics in the Prometheus text format, for a program that has its own
/// `/metrics` route. They are the metrics that [`Admin`] serves, without its HTTP requests.
///
/// The call asks no other member, so the [diagnosis](Node::diagnose) has only this member's own
/// problems, and those that its connections show. Scrape every member.
#[must_use]
pub fn metrics<S: StateMachine>(node: &Node<S>) -> String {
    http::node_metrics(node.handle())
}

impl Admin {
    /// Reads the HTTP settings from the `holm.toml` in a member's directory. The default of `http`
    /// is `127.0.0.1:7680`. The keys `hosts_domain`, `hosts_redirect` and `thread_layout` have no
    /// effect.
    ///
    /// # Errors
    /// Names the first invalid or unsafe setting.
    pub fn from_dir(directory: impl AsRef<Path>) -> Result<Self, FileError> {
        let admin = Settings::load_dir(directory.as_ref(), Self::from_settings)?;
        Ok(Self { directory: Some(directory.as_ref().into()), ..admin })
    }

    /// Like [`from_dir`](Self::from_dir), for a member that is configured in code. `text` needs
    /// only the HTTP settings, with `[[tokens]]`, `tls_client_ca` or `auth = "off"`. Its paths are
    /// relative to the working directory.
    ///
    /// # Errors
    /// Names the first invalid or unsafe setting.
    pub fn from_toml(text: &str) -> Result<Self, FileError> {
        Self::from_settings(&Settings::parse(text, "".as_ref(), &<_>::default())?)
    }

    /// Serves the API on the address `http` until the member stops, and returns the reason.
    ///
    /// Dropping the future closes the listener at once, and all connections within about two
    /// seconds. The member keeps running.
    ///
    /// # Errors
    /// If the address cannot be bound.
    pub async fn serve<S: StateMachine>(&self, node: &Node<S>) -> io::Result<Stop> {
        let listener = self.bind().await?;
        let routes = Routes::Admin(http::admin_router(Arc::clone(&self.gate), node.handle()));
        Ok(self.serve_routes(node.handle(), listener, routes).await)
    }

    async fn serve_routes(&self, node: &Handle, listener: TcpListener, routes: Routes) -> Stop {
        self.announce(node, &listener);

        let (stop_sender, stop) = watch::channel(false);
        let stopped = async {
            let reason = tokio::select! {
                reason = node.stopped() => reason,
                never = expiry::monitor(node, &self.certificates) => match never {},
            };
            stop_sender.send_replace(true);
            reason
        };
        let server = self.server(routes, stop, DRAIN_TIMEOUT);
        let (reason, ()) = tokio::join!(stopped, server.serve(listener));
        reason
    }

    /// Returns the routes for your own axum server. Mount them with
    /// `Router::nest_service("/holm", routes)`, or with `Router::merge` if your router has no
    /// fallback. They check tokens and limit request bodies. TLS, and the limits on connections and
    /// request rates, are up to your server. Call this method within a tokio runtime.
    ///
    /// The web page that these routes serve has no links to other members, because Holm does not
    /// know their URLs.
    ///
    /// # Errors
    /// If the settings have `tls_client_ca`, which the routes can't enforce.
    pub fn router<S: StateMachine>(&self, node: &Node<S>) -> Result<Router, FileError> {
        self.mountable(|| http::admin_router(Arc::clone(&self.gate), node.handle()))
    }

    /// Like [`router`](Self::router), with the routes for the keys, counters and couriers of the
    /// built-in store, which `holm serve` has.
    ///
    /// # Errors
    /// As for `router`.
    pub fn store_router(&self, node: &Node<Store>) -> Result<Router, FileError> {
        self.mountable(|| http::router_behind(Arc::clone(&self.gate), node.clone()))
    }

    /// Builds `routes` for another server, unless the settings would be unsafe there.
    fn mountable(&self, routes: impl FnOnce() -> Router) -> Result<Router, FileError> {
        if self.guarded != Guarded::No {
            let hint = "use `Admin::serve`, or remove it and check the certificates in your server";
            return Err(FileError::new("tls_client_ca", "a router can't enforce it", hint));
        }

        Ok(Router::new().fallback_service(routes().map_request(|mut request: Request| {
            // axum would add the outer router's prefix to the route that selects the role.
            request.extensions_mut().clear();
            request
        })))
    }

    /// Reloads the cluster secrets, and the tokens and certificates of the `holm.toml` in
    /// `directory`, as `holm serve` does on SIGHUP. If the future is dropped, a part of the change
    /// may take effect.
    ///
    /// # Errors
    /// If a file is invalid, or the change requires a restart. The settings that the error
    /// concerns stay as they were.
    pub async fn reload<S: StateMachine>(
        &self,
        node: &Node<S>,
        directory: impl AsRef<Path>,
    ) -> Result<(), FileError> {
        let serving_result = Settings::load_dir(directory.as_ref(), |settings| {
            self.reload_serving(&self.read_again(settings)?)
        });

        // The secrets are reloaded even if the HTTP settings are invalid.
        let secrets_result = self.reload_secrets(node.handle()).await;
        record_reload(node.handle(), &secrets_result, &serving_result);
        serving_result.and(secrets_result)
    }

    /// Reads the settings for a reload, which can't change the address.
    fn read_again(&self, settings: &Settings) -> Result<Self, FileError> {
        Self::new(settings, self.http.clone(), None)
    }

    fn from_settings(settings: &Settings) -> Result<Self, FileError> {
        let http = with_default_port("http", settings.http.as_deref(), HTTP_PORT)?;
        let http = http.unwrap_or_else(|| format!("127.0.0.1:{HTTP_PORT}"));

        // The topology only supplies a host name, and opening the member reports its errors.
        Self::new(settings, http, settings.read_topology().ok().as_ref())
    }

    /// Builds the settings of an API on the address `http`. A browser may reach the API under the
    /// host names of that address, the member's peer address, `hosts_domain` and `http_origins`.
    pub(crate) fn new(
        settings: &Settings,
        http: String,
        topology: Option<&Topology>,
    ) -> Result<Self, FileError> {
        let tokens = serving::tokens(settings, &http)?;
        let (tls, certificates) = match serving::tls_config(settings)? {
            Some(loaded) => (Some(Arc::new(loaded.config)), loaded.certificates),
            None => (None, Vec::new()),
        };
        let needs_certificate = settings.tls_client_ca.is_some();
        let guarded = if needs_certificate { Guarded::ByCertificates } else { Guarded::No };

        let peer_address =
            topology.and_then(|topology| topology.member(settings.node?)?.address.clone());
        let addresses = peer_address.iter().chain([&http]);
        let known_hosts = KnownHosts {
            configured: addresses.map(|address| host(address).into()).collect(),
            hosts: serving::routing(settings)?.and_then(|routing| routing.hosts),
            origins: serving::origins(settings)?,
        };

        let mut gate = Gate::new(tokens, guarded, serving::limits(settings));
        if let Some(timeout_ms) = settings.http_idle_timeout_ms {
            gate = gate.with_idle_timeout(Duration::from_millis(timeout_ms));
        }

        let gate = gate.with_known_hosts(known_hosts);
        let gate = Arc::new(gate.with_bodies_bytes_max(memory::bodies_bytes_max()));

        let client_cas = serving::client_cas(settings)?;
        gate.rules.update(|rules| {
            rules.client_cas = client_cas;
            rules.has_tls = tls.is_some();
        });

        Ok(Self {
            http,
            peer_address,
            gate,
            guarded,
            is_auth_off: settings.auth == Some(Off::Off),
            tls: tls.map(watch::Sender::new),
            certificates: watch::Sender::new(certificates),
            secrets: settings.secrets.clone(),
            directory: None,
        })
    }

    pub(crate) async fn bind(&self) -> io::Result<TcpListener> {
        let listener = self.listen().await;
        listener
            .map_err(|error| io::Error::new(error.kind(), bind_error("http", &self.http, &error)))
    }

    async fn listen(&self) -> io::Result<TcpListener> {
        // With a host name, only `auth = "off"` permits an API without authentication.
        if self.is_auth_off || !listen::is_own_name(&self.http, self.peer_address.as_deref()) {
            return listen::bind(&self.http).await;
        }
        listen::bind(&listen::widen_debian_name(&self.http).await?).await
    }

    /// Logs the listener's address, and advertises the web page to the other members.
    pub(crate) fn announce(&self, node: &Handle, listener: &TcpListener) {
        let Ok(bound) = listener.local_addr() else { return };
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        tracing::info!("member {} is listening for HTTP on {scheme}://{bound}", node.id());
        if self.is_auth_off && !bound.ip().is_loopback() {
            tracing::warn!("{NO_AUTHENTICATION}");
        }

        // A listener on all interfaces has no host that a browser could use.
        let http_address = Some(&self.http).filter(|_| !bound.ip().is_unspecified());
        if let Some(address) = http_address.or(self.peer_address.as_ref()) {
            let url = format!("{scheme}://{}:{}", host(address), bound.port());
            node.update_report(|report| report.page_url = url);
        }
    }

    /// Builds the server for the routes `http`. Once `stop` becomes true, the requests in flight
    /// have `drain_timeout` to finish.
    pub(crate) fn server(
        &self,
        http: Routes,
        stop: watch::Receiver<bool>,
        drain_timeout: Duration,
    ) -> HttpServer {
        let tls = self.tls.as_ref().map(watch::Sender::subscribe);
        HttpServer { http, gate: Arc::clone(&self.gate), tls, stop, drain_timeout }
    }

    /// Reads the secrets file again, and passes the secrets to the node.
    pub(crate) async fn reload_secrets(&self, node: &Handle) -> Result<(), FileError> {
        let Some(path) = &self.secrets else {
            tracing::info!("no secrets to reload, because no file of secrets is configured");
            return Ok(());
        };

        let ring = secrets::load_key_ring(path)?;
        let ids: Vec<_> = ring.ids().map(|id| id.to_string()).collect();
        node.change_secrets(ring)
            .await
            .map_err(|error| FileError::new("", error.to_string(), ""))?;
        tracing::info!(ids = ids.join(" "), "the secrets were reloaded");
        Ok(())
    }

    /// Replaces the tokens and certificates together, or neither if the TLS mode has changed or a
    /// removal would widen permissions. New tokens apply at once, and new certificates from the
    /// next handshake. Open connections stay open, unless a client CA was removed.
    pub(crate) fn reload_serving(&self, new: &Self) -> Result<(), FileError> {
        if new.guarded != self.guarded || new.tls.is_some() != self.tls.is_some() {
            let problem = "enabling or disabling TLS or client certificates requires a restart";
            return Err(FileError::new("", problem, "restart the member, or revert the change"));
        }

        let previous_cas = self.gate.rules.get().client_cas;
        self.gate.reload_rules(&new.gate).map_err(|problem| FileError::new("", problem, ""))?;
        if let Some(current) = &self.tls
            && let Some(tls) = &new.tls
        {
            current.send_replace(Arc::clone(&tls.borrow()));
            self.certificates.send_replace(new.certificates.borrow().clone());
        }

        // Only a handshake checks a client's certificate.
        if !previous_cas.is_subset(&new.gate.rules.get().client_cas) {
            self.gate.slots().close_all.notify_waiters();
            tracing::info!("closing all HTTP connections, because a client CA was removed");
        }

        tracing::info!("tokens and certificates for HTTP were reloaded");
        Ok(())
    }
}

/// Returns the host of a `HOST:PORT` address.
fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Formats the error for a failure to bind `address`, with a hint. `key` names the setting.
pub(crate) fn bind_error(key: &str, address: &str, error: &io::Error) -> String {
    let hint = match error.kind() {
        ErrorKind::AddrInUse => "stop the process that uses the port, or choose another port",
        ErrorKind::AddrNotAvailable | ErrorKind::NotFound => {
            "use an address of this machine, or the host `*` for all interfaces"
        }
        ErrorKind::PermissionDenied => {
            "choose a port of 1024 or above, or grant permission to bind this one"
        }
        _ => "choose another address",
    };
    format!("{key}: can't listen on {address}: {error}; {hint}")
}

/// Makes a rejected reload a problem of the cluster, until one succeeds. The errors may quote the
/// files, so the report, which any client can read, only names what was rejected.
pub(crate) fn record_reload(
    node: &Handle,
    secrets: &Result<(), FileError>,
    serving: &Result<(), FileError>,
) {
    let rejected = match (secrets, serving) {
        (Ok(()), Ok(())) => None,
        (Err(_), Ok(())) => Some("secrets"),
        (Ok(()), Err(_)) => Some("tokens and certificates"),
        (Err(_), Err(_)) => Some("secrets, tokens and certificates"),
    };
    let error = rejected.map(|settings| format!("the previous {settings} stay in effect"));
    node.update_report(|report| report.reload_error = error);
}
