//! How a member is controlled from outside: [`Control`] handles signals on a thread of its own. It
//! ends the process if the member does not stop in time, or is told to stop a second time.

use super::log::{FLUSH_MAX, Log};
use super::signals::{Signal, Signals};
use std::io;
use std::sync::Arc;
use std::thread;
use std::time::Duration;
use tokio::runtime::Builder;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

/// How long a member may take to stop and write its last log lines.
const STOP_MAX: Duration = Duration::from_secs(5);
/// Signals that follow the first one within this time count as the same one: a wrapper such as
/// `timeout` sends it both to the process and to its group.
const SAME_SIGNAL: Duration = Duration::from_millis(200);

/// What a member is told from outside.
pub(super) struct Control {
    /// Turns true when the member has to stop.
    pub(super) stop: watch::Receiver<bool>,
    /// Notified when the member has to read its secrets, tokens and certificates again.
    pub(super) reread: Arc<Notify>,
}

/// How long open requests may take after a signal, if handing over leadership may take `hand_over`.
pub(super) fn requests_max(hand_over: Duration) -> Duration {
    let left = STOP_MAX - FLUSH_MAX * 2;
    left.saturating_sub(hand_over).max(left / 2)
}

impl Control {
    /// Handles signals from now on. The end of `until` also stops the member.
    pub(super) fn listen(
        until: impl Future<Output = ()> + Send + 'static,
        log: Log,
    ) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let signals = {
            let _inside = runtime.enter();
            Signals::listen()?
        };
        let (stopping, stop) = watch::channel(false);
        let reread = Arc::new(Notify::new());
        let asked = Arc::clone(&reread);
        thread::Builder::new().name("holm-signals".into()).spawn(move || {
            runtime.block_on(handle(signals, until, &stopping, &asked));
            log.is_flushed_soon();
            // As with a kill, nothing that was acknowledged is lost.
            std::process::exit(0);
        })?;
        Ok(Self { stop, reread })
    }
}

/// Returns when the process has to end, whether the member has stopped or not.
async fn handle(
    mut signals: Signals,
    until: impl Future<Output = ()>,
    stopping: &watch::Sender<bool>,
    reread: &Notify,
) {
    let requested = async {
        while signals.next().await == Signal::Reread {
            reread.notify_one();
        }
    };
    tokio::select! {
        () = requested => {}
        () = until => {}
    }
    tracing::info!("stopping");
    stopping.send_replace(true);
    let start = Instant::now();
    let again =
        async { while signals.next().await == Signal::Reread || start.elapsed() < SAME_SIGNAL {} };
    match timeout(STOP_MAX - FLUSH_MAX, again).await {
        Ok(()) => tracing::warn!("told to stop again: ending at once"),
        Err(_) => tracing::warn!("stopping takes too long: ending at once"),
    }
}
