//! The member process of `holm serve`: [`serve`] opens the node and serves HTTP until a signal
//! arrives or the node stops. [`check`] only verifies that the member could start.

mod preflight;

pub use crate::admin::reload::{RELOAD_SOCKET_VARIABLE, RELOADED};
pub use preflight::check;

use crate::admin::{Admin, bind_error};
use crate::connections::{HttpServer, Routes};
use crate::file::ServeConfig;
use crate::http::{Dispatcher, StartupRoutes};
use crate::member_thread::{MemberThread, ThreadLayout};
use crate::signals::{Control, drain_timeout};
use crate::store_limit::StoreLimit;
use crate::systemd;
use holm_runtime::StatusReceiver;
use holm_runtime::cluster::topology::FileError;
use holm_runtime::config::stop::Stop;
use holm_runtime::config::{Start, Storage};
use holm_runtime::handle::{Node, NodeBuilder, NodeInternals};
use holm_runtime::storage::open::{JOIN_HINT, OpenError, WAIT_HINT};
use holm_runtime::store::Store;
use rustix::io::Errno;
use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::watch;

/// The number of election timeouts that a shutdown reserves for the leadership transfer.
const TRANSFER_ELECTION_TIMEOUTS: u32 = 2;

/// The reason why a member failed to start, or stopped without a request.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The member failed to start.
    #[error("{0}")]
    Start(String),
    /// The member's settings contradict each other, or its data.
    #[error("{0}")]
    Config(String),
    /// The member's log or snapshots are unusable.
    #[error("{0}")]
    Log(String),
    /// The running member stopped without a shutdown request.
    #[error("member {node} stopped: {}", with_cli_hint(.stop))]
    Stopped {
        /// The member's id.
        node: u64,
        /// The cause.
        stop: Stop,
    },
}

/// The condition under which a member forms a new cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bootstrap {
    /// A member with empty storage waits to be added.
    Never,
    /// `--bootstrap`: the member fails if the cluster exists.
    Always,
    /// `--bootstrap-if-empty`: the member needs the mark of a new cluster, and otherwise resumes or
    /// waits to be added.
    IfEmpty,
    /// `--dev`: the member resumes, or forms its cluster without listening for an existing one.
    Development,
}

impl Bootstrap {
    /// Makes the member of `builder` form a cluster under this condition.
    fn apply(self, builder: NodeBuilder<Store>) -> NodeBuilder<Store> {
        match self {
            Self::Never => builder,
            Self::Always => builder.configure(|config| config.start = Start::Bootstrap),
            Self::IfEmpty => builder.form_if_new(true).join_if_formed(true),
            Self::Development => builder.form_at_once_if_new(),
        }
    }
}

/// What the member reports about the data directories that its settings name.
#[derive(Debug)]
pub struct DataDirectories {
    /// If several hold its data: the one in use, followed by the others.
    pub paths: Vec<String>,
    /// The line for its log, if it ignores data or a setting.
    pub warning: Option<String>,
}

/// Opens the node and serves HTTP until shutdown is requested or the node stops. On each reload
/// signal, calls `load_config` and applies the settings that can change at run time.
// Neither generic nor `async`, so that it is compiled with this crate's optimization level.
#[inline(never)]
pub fn serve(
    runtime: &tokio::runtime::Runtime,
    config: ServeConfig,
    data_directories: DataDirectories,
    load_config: &dyn Fn() -> Result<ServeConfig, FileError>,
    bootstrap: Bootstrap,
    control: Control,
) -> Result<(), ServeError> {
    let member: std::pin::Pin<Box<dyn Future<Output = _>>> =
        Box::pin(run_member(config, data_directories, load_config, bootstrap, control));
    runtime.block_on(member)
}

/// Starts the member and its HTTP server, and shuts both down on request or when the node stops.
async fn run_member(
    config: ServeConfig,
    data_directories: DataDirectories,
    load_config: impl Fn() -> Result<ServeConfig, FileError>,
    bootstrap: Bootstrap,
    control: Control,
) -> Result<(), ServeError> {
    if let Some(warning) = &data_directories.warning {
        tracing::warn!("{warning}");
    }

    let ServeConfig { mut member, admin, routing, thread_layout, store_bytes_max } = config;
    let stop = &control.stop;
    let listener = admin.bind().await.map_err(|error| ServeError::Start(error.to_string()))?;
    let thread = MemberThread::start();
    let thread = thread
        .map_err(|error| ServeError::Start(format!("can't start the member thread: {error}")))?;

    let only_dials = member.listen.is_none();
    let storage = member.storage.clone();

    // During a shutdown, the requests in flight must leave time for the leadership transfer.
    let transfer_ticks = member.election_ticks.saturating_mul(TRANSFER_ELECTION_TIMEOUTS);
    let drain_timeout = drain_timeout(member.tick * transfer_ticks);

    admin.gate.limits().allow_for_long_polls(&mut member);
    let store_limit = StoreLimit::new(store_bytes_max, &member, admin.tls.is_some());

    let builder = bootstrap.apply(Node::builder(member)).store_bytes_max(store_limit.bytes_max);
    let node_or_stopped = open(&thread, builder, &storage, &listener, &admin, stop.clone()).await?;
    let Some(node) = node_or_stopped else { return Ok(()) };
    node.handle().update_report(|report| report.data_directories = data_directories.paths);
    if node.is_witness() {
        tracing::info!(
            "member {} is the witness: it relays and votes, and holds no data",
            node.id()
        );
    }
    if only_dials {
        tracing::info!("member {} only dials: it does not listen for members", node.id());
    }
    admin.announce(node.handle(), &listener);

    // `with_history` starts recording samples for the charts on the web page.
    let http_routes = Dispatcher::new(Arc::clone(&admin.gate), node.clone()).with_history();
    let http_routes = match routing.filter(|_| !node.is_witness()) {
        Some(options) => http_routes.with_forwarding(node.clone(), options).await,
        None => http_routes,
    };
    let server = admin.server(Routes::Member(http_routes.clone()), stop.clone(), drain_timeout);

    let serving = async {
        tokio::select! {
            stop = node.stopped() => Err(ServeError::Stopped { node: node.id(), stop }),
            served = serve_http(server, listener, &thread, thread_layout) => served,
            never = end_long_polls(&control, &http_routes) => match never {},
            never = store_limit.enforce(&node, admin.gate.slots()) => match never {},
        }
    };
    let load = || Some(load_config().map(|config| config.admin));
    admin.supervise(node.handle(), &control, drain_timeout, serving, load).await
}

/// Opens the node, or returns `None` if shutdown is requested first. A member with a corrupt log
/// may wait here until its peers repair the log, and serves health and status requests meanwhile.
async fn open(
    thread: &MemberThread,
    builder: NodeBuilder<Store>,
    storage: &Storage,
    http: &TcpListener,
    admin: &Admin,
    mut stop: watch::Receiver<bool>,
) -> Result<Option<Node<Store>>, ServeError> {
    let status = builder.startup_status();
    let open = builder.open(Store::default());
    let node = tokio::select! {
        node = thread.run(open) => node,
        _ = stop.wait_for(|stop| *stop) => return Ok(None),
        // This branch is disabled if no repair is needed or the listener can't be cloned. Otherwise
        // it never completes.
        Some(never) = serve_during_repair(http, admin, status.clone()) => match never {},
    };

    // If startup failed because of corruption, the status has the reason, which takes precedence
    // over the returned error.
    let corruption = status.borrow().stopped.map(OpenError::Corrupt);
    node.map(Some)
        .map_err(|error| ServeError::from_open_error(corruption.unwrap_or(error), storage))
}

/// Serves the health and status routes while the member waits for a log repair. Dropping the future
/// closes the connections, so that clients reconnect to the running member.
async fn serve_during_repair(
    http: &TcpListener,
    admin: &Admin,
    mut status: StatusReceiver,
) -> Option<Infallible> {
    // A startup status is published only if the log is corrupt, so wait for the first one.
    status.changed().await.ok()?;

    let listener = socket2::SockRef::from(http).try_clone().ok()?;
    let listener = TcpListener::from_std(listener.into()).ok()?;
    let http = Routes::Startup(StartupRoutes { gate: Arc::clone(&admin.gate), status });

    // Report readiness now: the repair needs peers, which an operator may start only after
    // `systemctl start` has returned for this member.
    systemd::notify_ready();

    // This server is never told to stop: the caller drops the future instead.
    let (_stop_sender, stop) = watch::channel(false);
    admin.server(http, stop, Duration::ZERO).serve(listener).await;
    None
}

impl ServeError {
    /// Converts an error from opening the node into a message that names the path or address, the
    /// problem and a hint.
    pub(crate) fn from_open_error(error: OpenError, storage: &Storage) -> Self {
        match (error, storage) {
            (OpenError::Log(error), Storage::Disk(path)) => {
                let hint = match &error {
                    holm_wal::Error::Io { source, .. } => data_dir_hint(source),
                    _ => "",
                };
                Self::Log(format!("data_dir {}: {error}{hint}", path.display()))
            }
            (OpenError::Corrupt(reason), Storage::Disk(path)) => {
                Self::Log(format!("data_dir {}: {reason}", path.display()))
            }
            (OpenError::Storage(reason), Storage::Disk(path)) => {
                Self::Start(format!("data_dir {}: {}", path.display(), with_cli_hint(reason)))
            }
            (OpenError::Log(error), Storage::Memory) => Self::Log(error.to_string()),
            (OpenError::Listen { address, source }, _) => {
                Self::Start(bind_error("listen", &address, &source))
            }
            (OpenError::Config(reason), _) => Self::Config(reason),
            (error, _) => Self::Start(error.to_string()),
        }
    }

    /// Builds the error for a data directory in which files can't be created.
    pub(crate) fn unusable_data_dir(path: &Path, error: &io::Error) -> Self {
        Self::Log(format!("data_dir {}: {error}{}", path.display(), data_dir_hint(error)))
    }
}

/// Formats a library error, replacing its advice about library calls with the equivalent
/// `holm serve` flag.
fn with_cli_hint(reason: impl ToString) -> String {
    let hint = "start without --bootstrap";
    reason.to_string().replace(WAIT_HINT, hint).replace(JOIN_HINT, hint)
}

/// Returns the hint for an I/O error in the data directory, with a leading `"; "`.
fn data_dir_hint(error: &io::Error) -> &'static str {
    if error.raw_os_error() == Some(Errno::MFILE.raw_os_error()) {
        return "; raise the limit of open files (ulimit -n, or LimitNOFILE= of a systemd unit)";
    }

    match error.kind() {
        ErrorKind::PermissionDenied => {
            "; give the user that runs holm write permission for the directory and its files \
             (chown -R USER DIRECTORY)"
        }
        ErrorKind::ReadOnlyFilesystem => {
            "; mount that file system read-write, or choose another data_dir"
        }
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => "; free disk space",
        ErrorKind::NotFound | ErrorKind::AlreadyExists | ErrorKind::NotADirectory => {
            "; choose a data_dir that is a directory, or can be created"
        }
        _ => "; check the disk and the kernel log (dmesg)",
    }
}

/// Serves HTTP until the member shuts down.
///
/// In the shared thread layout, connections are served on the member's thread: a typical request
/// takes a few microseconds, less than two cross-thread wake-ups. TLS connections and uncommon
/// requests may be slow, so they stay on the calling runtime.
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

    // Converting the listener registers it with the runtime of the member's thread.
    let serve_future = async move {
        let http = TcpListener::from_std(http.into_std()?)?;
        server.serve(http).await;
        Ok(())
    };
    thread.run(serve_future).await.map_err(|error: std::io::Error| {
        ServeError::Start(format!(
            "http: can't move the listener to the member thread: {error}; \
                                   please report this as a bug"
        ))
    })
}

/// Ends all long polls when the shutdown begins, so that they don't delay it.
async fn end_long_polls(control: &Control, http: &Dispatcher) -> Infallible {
    control.stopping().await;
    http.end_long_polls();
    std::future::pending().await
}
