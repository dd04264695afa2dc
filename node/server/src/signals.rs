//! The signals that a member handles: SIGINT (Ctrl-C), SIGTERM and SIGHUP on Unix, and the console
//! control events on Windows.
//!
//! For a running member, [`Control`] handles signals on a dedicated thread, and exits the process
//! if a graceful shutdown takes too long or a second stop signal arrives.

use crate::log::{FLUSH_TIMEOUT, Log};
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};
use tokio::runtime::Builder;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};
#[cfg(unix)]
use unix::Signals;
#[cfg(windows)]
use windows::Signals;

/// The action that a signal requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Signal {
    /// Shut down gracefully.
    Stop,
    /// Reload the secrets, tokens and certificates.
    #[cfg_attr(windows, allow(dead_code, reason = "Windows has no SIGHUP"))]
    Reload,
}

#[cfg(unix)]
mod unix {
    use super::Signal;
    use std::io::{self, IsTerminal};
    use tokio::signal::unix::{Signal as Stream, SignalKind, signal};

    /// The signal listeners. After `listen`, these signals no longer terminate the process.
    pub(super) struct Signals {
        interrupt: Stream,
        terminate: Stream,
        hang_up: Stream,
        /// Only for process 1, which can't die of SIGQUIT. Some images name it as the stop signal.
        quit: Option<Stream>,
        /// Whether standard error was a terminal when `listen` was called.
        on_terminal: bool,
    }

    impl Signals {
        /// Installs the handlers.
        pub(super) fn listen() -> io::Result<Self> {
            let is_process_1 = std::process::id() == 1;
            Ok(Self {
                interrupt: signal(SignalKind::interrupt())?,
                terminate: signal(SignalKind::terminate())?,
                hang_up: signal(SignalKind::hangup())?,
                quit: if is_process_1 { Some(signal(SignalKind::quit())?) } else { None },
                on_terminal: io::stderr().is_terminal(),
            })
        }

        /// Waits for the next signal. SIGHUP normally requests a reload, but requests a stop if the
        /// terminal that the process was started in has closed.
        pub(super) async fn next(&mut self) -> Signal {
            let quit = async { self.quit.as_mut()?.recv().await };
            tokio::select! {
                Some(()) = quit => Signal::Stop,
                _ = self.interrupt.recv() => Signal::Stop,
                _ = self.terminate.recv() => Signal::Stop,
                _ = self.hang_up.recv() => match (self.on_terminal, io::stderr().is_terminal()) {
                    (true, false) => Signal::Stop,
                    _ => Signal::Reload,
                },
            }
        }
    }
}

#[cfg(windows)]
mod windows {
    use super::Signal;
    use std::io;
    use tokio::signal::windows::{
        CtrlBreak, CtrlC, CtrlClose, CtrlShutdown, ctrl_break, ctrl_c, ctrl_close, ctrl_shutdown,
    };

    /// The console event listeners. After `listen`, Ctrl-C no longer terminates the process.
    pub(super) struct Signals {
        interrupt: CtrlC,
        interrupt_group: CtrlBreak,
        close: CtrlClose,
        shut_down: CtrlShutdown,
    }

    impl Signals {
        /// Installs the handlers.
        pub(super) fn listen() -> io::Result<Self> {
            Ok(Self {
                interrupt: ctrl_c()?,
                interrupt_group: ctrl_break()?,
                close: ctrl_close()?,
                shut_down: ctrl_shutdown()?,
            })
        }

        /// Waits for the next event.
        pub(super) async fn next(&mut self) -> Signal {
            tokio::select! {
                _ = self.interrupt.recv() => Signal::Stop,
                _ = self.interrupt_group.recv() => Signal::Stop,
                _ = self.close.recv() => Signal::Stop,
                _ = self.shut_down.recv() => Signal::Stop,
            }
        }
    }
}

/// The time allowed for a graceful shutdown, including flushing the log.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// The time allowed for sending the error responses of the requests that a shutdown aborts.
pub(crate) const ABORT_TIMEOUT: Duration = Duration::from_millis(500);
/// Stop signals within this time of the first count as duplicates, because a wrapper such as
/// `timeout` signals both the process and its process group.
const DUPLICATE_SIGNAL_WINDOW: Duration = Duration::from_millis(200);

/// The shutdown and reload requests that signals deliver to a running member.
pub struct Control {
    /// Becomes true when the member must shut down.
    pub(crate) stop: watch::Receiver<bool>,
    /// Notified when the member must reload its secrets, tokens and certificates.
    pub(crate) reload: Arc<Notify>,
}

/// Returns the time allowed for in-flight requests during a graceful shutdown. The shutdown budget
/// is the shutdown timeout minus the time for aborting requests and flushing log output. Requests
/// get the budget minus `transfer_timeout`, the time for the leadership transfer, but at least half
/// of the budget.
pub(crate) fn drain_timeout(transfer_timeout: Duration) -> Duration {
    // The log output may be flushed twice: at the end of a graceful shutdown, and before the signal
    // thread forces the exit.
    let budget = SHUTDOWN_TIMEOUT - FLUSH_TIMEOUT * 2 - ABORT_TIMEOUT;
    budget.saturating_sub(transfer_timeout).max(budget / 2)
}

impl Control {
    /// Starts the signal thread. The completion of `stop_trigger` shuts the member down, like a
    /// stop signal.
    pub fn listen(
        stop_trigger: impl Future<Output = ()> + Send + 'static,
        log: Log,
    ) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (control, handler) = {
            let _runtime_guard = runtime.enter();
            Self::with_handler(stop_trigger)?
        };

        thread::Builder::new().name("holm-signals".into()).spawn(move || {
            runtime.block_on(handler);
            log.flush_with_timeout();

            // Exiting here is as safe as a crash: no acknowledged write is lost.
            std::process::exit(0);
        })?;
        Ok(control)
    }

    /// Installs the signal handlers. The returned future forwards the signals, and completes when
    /// the process must exit immediately.
    pub(crate) fn with_handler(
        stop_trigger: impl Future<Output = ()>,
    ) -> io::Result<(Self, impl Future<Output = ()>)> {
        let signals = Signals::listen()?;
        let (stop_sender, stop) = watch::channel(false);
        let reload = Arc::new(Notify::new());

        let control = Self { stop, reload: Arc::clone(&reload) };
        let handler =
            async move { handle_signals(signals, stop_trigger, &stop_sender, &reload).await };
        Ok((control, handler))
    }

    /// Completes when the member must shut down.
    pub(crate) fn stopping(&self) -> impl Future<Output = ()> + use<> {
        let mut stop = self.stop.clone();
        async move {
            // Without its sender, the process is about to exit.
            let _ = stop.wait_for(|stop| *stop).await;
        }
    }
}

/// Forwards reload signals until shutdown is requested, then announces the shutdown. Returns when
/// the process must exit immediately: after a second stop signal or the shutdown timeout.
async fn handle_signals(
    mut signals: Signals,
    stop_trigger: impl Future<Output = ()>,
    stop_sender: &watch::Sender<bool>,
    reload: &Notify,
) {
    let stop_signal = async {
        while signals.next().await == Signal::Reload {
            reload.notify_one();
        }
    };
    tokio::select! {
        () = stop_signal => {}
        () = stop_trigger => {}
    }

    tracing::info!("stopping");
    stop_sender.send_replace(true);

    let start = Instant::now();
    let second_signal = async {
        // Ignore reload signals, and duplicates of the first stop signal.
        while signals.next().await == Signal::Reload || start.elapsed() < DUPLICATE_SIGNAL_WINDOW {}
    };

    // The caller needs the rest of the shutdown timeout to flush the log output.
    match timeout(SHUTDOWN_TIMEOUT - FLUSH_TIMEOUT, second_signal).await {
        Ok(()) => tracing::warn!("received a second stop signal: exiting immediately"),
        Err(_) => tracing::warn!("shutdown timed out: exiting immediately"),
    }
}
