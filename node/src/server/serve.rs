//! `holm serve`: [`serve`] runs one member until a signal stops it or it stops by itself.

use super::connections::{HttpServer, Routes};
use super::control::{Control, requests_max};
use super::file::{HttpOptions, ServeConfig, Storage};
use super::http::{Direct, Gate, Guarded, Repairing};
use super::member_thread::{MemberThread, ThreadLayout};
use super::reload::Reload;
use holm_runtime::cluster::status::Status;
use holm_runtime::cluster::topology::FileError;
use holm_runtime::config::stop::Stop;
use holm_runtime::config::{self, Config, Listen, Start};
use holm_runtime::node::Node;
use holm_runtime::state::store::Store;
use holm_runtime::storage::open::{JOIN_INSTEAD, OpenError};
use rustix::io::Errno;
use rustls::ServerConfig;
use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::watch;

/// Why a member could not start, or stopped although nobody told it to.
#[derive(Debug, thiserror::Error)]
pub(super) enum ServeError {
    /// It could not start.
    #[error("{0}")]
    Start(String),
    /// Its log or its snapshots can't be used.
    #[error("{0}")]
    Log(String),
    /// It stopped by itself.
    #[error("member {node} has stopped by itself: {}", with_flags(.stop))]
    Stopped { node: u64, stop: Stop },
}

/// Runs the member until it is told to stop. When it is told to read its files again, it takes over
/// from `reload` what can change while it runs.
pub(super) async fn serve(
    (config, http_options): (ServeConfig, HttpOptions),
    reload: impl Fn() -> Result<ServeConfig, FileError>,
    start: Start,
    Control { stop, reread }: Control,
) -> Result<(), ServeError> {
    let number = config.node;
    let http = TcpListener::bind(&config.http).await;
    let http = http.map_err(|error| ServeError::Start(unbound("http", &config.http, &error)))?;
    let http_bound = http.local_addr().ok();
    let http_here = http_bound.is_some_and(|address| address.ip().is_loopback());
    let http_at = http.local_addr().map_or(config.http.clone(), |address| address.to_string());
    let (listen_at, secrets_at) = (config.listen.clone(), config.secrets.clone());
    let serving = config.serving.clone();
    let scheme = if serving.tls.is_some() { "https" } else { "http" };
    let address = config.topology.member(number).and_then(|member| member.address.clone());
    let page_at =
        http_bound.and_then(|bound| page_at(scheme, &config.http, bound, address.as_deref()));
    let thread = MemberThread::start();
    let thread = thread.map_err(|error| ServeError::Start(format!("no thread: {error}")))?;
    let config = config.into_config(start);
    let requests_max = requests_max(config.tick * config.election_ticks.saturating_mul(2));
    let is_open = serving.tokens.is_empty() && serving.guarded == Guarded::No;
    let gate = Gate::new(serving.tokens, serving.guarded, serving.limits);
    let layout = http_options.thread_layout;
    let gate = Arc::new(http_options.apply(gate, http_bound));
    let tls = serving.tls.map(watch::Sender::new);
    let interface = (&http, &gate, tls.as_ref().map(watch::Sender::subscribe));
    let opened = open(&thread, config, interface, stop.clone()).await?;
    let Some(node) = opened else { return Ok(()) };
    match listen_at {
        Some(address) => tracing::info!("member {number} is listening for members on {address}"),
        None => tracing::info!("member {number} only dials: it does not listen for members"),
    }
    tracing::info!("member {number} is listening for HTTP on {scheme}://{http_at}");
    if is_open && !http_here {
        tracing::warn!("HTTP needs no token here: everybody who can reach it may do everything");
    }
    if let Some(page) = page_at {
        node.system.has_page_at(page);
    }
    let http_routes = Direct::new(Arc::clone(&gate), node.clone()).with_history();
    let http_routes = match serving.points {
        Some(options) => http_routes.behind_points(node.clone(), options).await,
        None => http_routes,
    };
    let reloading = Reload {
        node: &node,
        gate: Arc::clone(&gate),
        guarded: serving.guarded,
        secrets: secrets_at,
        tls: tls.clone(),
    };
    let tls = tls.map(|tls| tls.subscribe());
    let ending = http_routes.clone();
    let server = HttpServer { http: Routes::Member(http_routes), gate, tls, stop: stop.clone() };
    let result = tokio::select! {
        served = serve_http(server, http, &thread, layout) => served,
        () = end_requests(stop, &ending, requests_max) => {
            tracing::warn!("some requests took longer than {requests_max:?}; ending them");
            Ok(())
        }
        stop = node.stopped() => Err(ServeError::Stopped { node: number, stop }),
        never = reloading.run(reload, &reread) => match never {},
    };
    node.shutdown().await;
    if result.is_ok() {
        tracing::info!("member {number} has stopped");
    }
    result
}

/// Where browsers on other machines find this member: the host that it is told to listen on, or
/// that of its `address` for members if it listens on all.
fn page_at(scheme: &str, http: &str, bound: SocketAddr, address: Option<&str>) -> Option<String> {
    let host = |address: &str| address.rsplit_once(':').map(|(host, _)| host.to_owned());
    let host = host(if bound.ip().is_unspecified() { address? } else { http })?;
    Some(format!("{scheme}://{host}:{}", bound.port()))
}

/// The HTTP listener, the gate and the TLS settings.
type Interface<'a> = (&'a TcpListener, &'a Arc<Gate>, Option<watch::Receiver<Arc<ServerConfig>>>);

/// Opens the member, or returns nothing if it is told to stop meanwhile. A member with a corrupt
/// log may wait here for its peers.
async fn open(
    thread: &MemberThread,
    config: Config,
    interface: Interface<'_>,
    mut stop: watch::Receiver<bool>,
) -> Result<Option<Node<Store>>, ServeError> {
    let storage = config.storage.clone();
    let (progress, status) = watch::channel(Status::default());
    let node = tokio::select! {
        node = thread.run(Node::open_reporting(config, Store::default(), progress)) => node,
        _ = stop.wait_for(|stop| *stop) => return Ok(None),
        // This arm ends only if the member does not wait, or the listener can't be shared.
        Some(never) = serve_during_repair(interface, status.clone()) => match never {},
    };
    let refusal = status.borrow().stopped.clone().map(OpenError::Corrupt);
    node.map(Some).map_err(|error| ServeError::of(refusal.unwrap_or(error), &storage))
}

/// Serves health and status once the member waits for a repair. Dropping the future closes the
/// connections, so that their clients reconnect to the running member.
async fn serve_during_repair(
    (http, gate, tls): Interface<'_>,
    mut status: watch::Receiver<Status>,
) -> Option<Infallible> {
    status.changed().await.ok()?;
    let listener = socket2::SockRef::from(http).try_clone().ok()?;
    let listener = TcpListener::from_std(listener.into()).ok()?;
    let http = Routes::Repairing(Repairing { gate: Arc::clone(gate), status });
    let (_serving, stop) = watch::channel(false);
    HttpServer { http, gate: Arc::clone(gate), tls, stop }.serve(listener).await;
    None
}

impl ServeError {
    /// Names the path or the address, what went wrong, and what to do.
    pub(super) fn of(error: OpenError, storage: &config::Storage) -> Self {
        match (error, storage) {
            (OpenError::Log(error), config::Storage::Disk(path)) => {
                let mend = match &error {
                    holm_wal::Error::Io { source, .. } => mend(source),
                    _ => "",
                };
                Self::Log(format!("data_dir {}: {error}{mend}", path.display()))
            }
            (OpenError::Corrupt(why), config::Storage::Disk(path)) => {
                Self::Log(format!("data_dir {}: {why}", path.display()))
            }
            (OpenError::Storage(why), config::Storage::Disk(path)) => {
                Self::Start(format!("data_dir {}: {}", path.display(), with_flags(why)))
            }
            (OpenError::Log(error), config::Storage::Memory) => Self::Log(error.to_string()),
            (OpenError::Listen { address, source }, _) => {
                Self::Start(unbound("listen", &address, &source))
            }
            (error, _) => Self::Start(error.to_string()),
        }
    }

    /// Nothing can be created in the data directory.
    pub(super) fn unusable(path: &Path, error: &io::Error) -> Self {
        Self::Log(format!("data_dir {}: {error}{}", path.display(), mend(error)))
    }
}

/// An error of the library, which names its own calls, with the flag of `holm serve` instead.
fn with_flags(why: impl ToString) -> String {
    why.to_string().replace(JOIN_INSTEAD, "start without --bootstrap")
}

/// What to do about an unusable data directory.
fn mend(error: &io::Error) -> &'static str {
    if error.raw_os_error() == Some(Errno::MFILE.raw_os_error()) {
        return "; raise the limit of open files (ulimit -n, or LimitNOFILE= of a systemd unit)";
    }
    match error.kind() {
        ErrorKind::PermissionDenied => {
            "; let the user that runs holm write there, or choose another data_dir"
        }
        ErrorKind::ReadOnlyFilesystem => {
            "; mount that file system for writing, or choose another data_dir"
        }
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => "; make room there",
        ErrorKind::NotFound | ErrorKind::AlreadyExists | ErrorKind::NotADirectory => {
            "; choose a data_dir that is a directory, or can be made"
        }
        _ => "; look at the disk, and at what the kernel says of it (dmesg)",
    }
}

/// Why the address that `key` names can't be listened on, and what to do.
fn unbound(key: &str, address: &str, error: &io::Error) -> String {
    let mend = match error.kind() {
        ErrorKind::AddrInUse => "stop what listens there, or choose another port",
        ErrorKind::AddrNotAvailable => {
            "name an address of this machine, such as 0.0.0.0 for all of them"
        }
        ErrorKind::PermissionDenied => "choose a port from 1024 on, or allow this one",
        _ => "choose another address",
    };
    format!("{key}: can't listen on {address}: {error}; {mend}")
}

/// Serves HTTP until the member stops.
///
/// In the shared layout this runs on the member's own thread: a common request takes some
/// microseconds there, less than waking another thread and being woken by it. TLS handshakes and
/// rare requests may take long, so they stay here.
async fn serve_http(
    server: HttpServer,
    http: TcpListener,
    thread: &MemberThread,
    layout: ThreadLayout,
) -> Result<(), ServeError> {
    if server.tls.is_some() || !layout.is_shared() {
        server.serve(http).await;
        return Ok(());
    }
    let mut server = server;
    if let Routes::Member(routes) = server.http {
        server.http = Routes::Member(routes.with_slow_runtime(Handle::current()));
    }
    let moved = async move {
        let http = TcpListener::from_std(http.into_std()?)?;
        server.serve(http).await;
        Ok(())
    };
    thread.run(moved).await.map_err(|error: std::io::Error| {
        ServeError::Start(format!("http: the listener can't be moved: {error}; report this"))
    })
}

impl ServeConfig {
    /// The library's configuration: the one place that knows both.
    pub(super) fn into_config(self, start: Start) -> Config {
        let mut config = Config::new(self.cluster, self.node, self.topology, self.security);
        config.start = start;
        config.listen = self.listen.map(Listen::Address);
        config.storage = match self.storage {
            Storage::Memory => config::Storage::Memory,
            Storage::Directory(path) => config::Storage::Disk(path),
        };
        config.allow_memory_majority = self.allow_memory_majority;
        let tick_ms = config.tick.as_millis().max(1);
        let ticks = |duration: Duration| {
            let ticks = duration.as_millis().div_ceil(tick_ms).max(1);
            u32::try_from(ticks).unwrap_or(u32::MAX)
        };
        config.election_ticks = self.election_timeout.map_or(config.election_ticks, ticks);
        config.heartbeat_ticks = self.heartbeat.map_or(config.heartbeat_ticks, ticks);
        config.request_timeout = self.request_timeout.unwrap_or(config.request_timeout);
        config.idempotency_retention =
            self.idempotency_retention.unwrap_or(config.idempotency_retention);
        config.snapshot_entries = self.snapshot_entries.unwrap_or(config.snapshot_entries);
        config.snapshot_log_bytes = self.snapshot_log_bytes.unwrap_or(config.snapshot_log_bytes);
        config.snapshot_bytes_per_second = self.snapshot_bytes_per_second;
        config.relay_bytes_per_second =
            self.relay_bytes_per_second.unwrap_or(config.relay_bytes_per_second);
        config.relay_queue_bytes_max =
            self.relay_queue_bytes.unwrap_or(config.relay_queue_bytes_max);
        config.frame_bytes_max = self.frame_bytes_max.unwrap_or(config.frame_bytes_max);
        config.segment_bytes = self.segment_bytes.unwrap_or(config.segment_bytes);
        config.verify_log = self.verify_log;
        config
    }
}

/// Once the member is told to stop, ends requests that wait for a change, and gives the others so
/// long.
async fn end_requests(mut stop: watch::Receiver<bool>, http: &Direct, within: Duration) {
    let _ = stop.wait_for(|stop| *stop).await;
    http.end_waits();
    tokio::time::sleep(within).await;
}
