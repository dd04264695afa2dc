//! The HTTP server's connections: [`HttpServer`] accepts them up to the limits, does the TLS
//! handshake if there is TLS, and serves each. A connection over a limit is told so and closed.

mod connection;
mod simple;
mod slots;
mod stream;
#[cfg(test)]
mod tests;

use super::descriptors;
use super::http::{Caller, Direct, Gate, Repairing};
use super::limits::counted;
use crate::web::answer::Problem;
use axum::http::StatusCode;
use rustls::ServerConfig;
use slots::Slots;
use std::convert::Infallible;
use std::hash::{BuildHasher, RandomState};
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio_rustls::TlsAcceptor;

/// The pause after accepting a connection failed, perhaps for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// How many connections over a limit are told so at a time; further ones are closed silently.
const REFUSALS_MAX: usize = 64;
/// How long a refused connection may take to read why.
const CLOSING_MAX: Duration = Duration::from_millis(500);
/// How many bytes a refused connection may still send. They are read, because closing a socket with
/// unread bytes resets it, and the client would lose the answer.
const CLOSING_BYTES_MAX: u64 = 64 * 1024;

/// What all connections share.
#[derive(Clone)]
pub(super) struct HttpServer {
    pub(super) http: Routes,
    pub(super) gate: Arc<Gate>,
    /// The TLS settings for new connections; `None` without TLS.
    pub(super) tls: Option<watch::Receiver<Arc<ServerConfig>>>,
    /// True once the member has to stop.
    pub(super) stop: watch::Receiver<bool>,
}

/// What answers the requests.
#[derive(Clone)]
pub(super) enum Routes {
    Member(Direct),
    Repairing(Repairing),
}

impl HttpServer {
    /// Serves until the member has to stop, and then until all open requests are answered.
    pub(super) async fn serve(self, listener: TcpListener) {
        let thread = std::thread::current();
        tracing::debug!("accepting HTTP on thread {}", thread.name().unwrap_or_default());
        let slots = Slots::new(self.gate.limits());
        let refusals = Arc::new(Semaphore::new(REFUSALS_MAX));
        let mut failures = 0_u64;
        // Each connection holds a sender: once all are dropped, receiving ends.
        let (open, mut all_closed) = mpsc::channel::<Infallible>(1);
        let mut stop = self.stop.clone();
        let (mut count, numbers) = (0_u64, RandomState::new());
        loop {
            let accepted = tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => break,
                accepted = listener.accept() => accepted,
            };
            let (stream, peer) = match accepted {
                Ok(accepted) => accepted,
                Err(error) if error.kind() == ErrorKind::ConnectionAborted => continue,
                Err(error) => {
                    failures += 1;
                    if failures.is_power_of_two() {
                        tracing::warn!(failures, "http: connections can't be accepted: {error}");
                    }
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            // An answer is one small write; without this it may wait for an acknowledgement. This
            // fails only on a broken connection, and then the first read fails as well.
            let _ = stream.set_nodelay(true);
            let slot = if descriptors::is_for_http(&stream) {
                slots.take(counted(peer.ip())).map_err(|limit| (limit, limit_reached(limit)))
            } else {
                Err(("http_connections_max", no_descriptor()))
            };
            match slot {
                Ok(slot) => {
                    let (server, open) = (self.clone(), open.clone());
                    count += 1;
                    // Random, because other members and earlier processes number theirs as well.
                    let connection = numbers.hash_one(count);
                    let caller = Caller { address: peer.ip(), connection };
                    tokio::task::spawn(async move {
                        server.handshake(stream, caller).await;
                        drop((slot, open));
                    });
                }
                Err((limit, problem)) => {
                    self.gate.count(limit);
                    let permit = Arc::clone(&refusals).try_acquire_owned();
                    // With TLS a client understands nothing before the handshake.
                    if let (Ok(permit), None) = (permit, &self.tls) {
                        tokio::task::spawn(async move {
                            close(stream, Some(problem)).await;
                            drop(permit);
                        });
                    }
                }
            }
        }
        drop((listener, open));
        all_closed.recv().await;
    }

    async fn handshake(mut self, stream: TcpStream, caller: Caller) {
        let Some(tls) = &self.tls else { return self.serve_one(stream, caller).await };
        let acceptor = TlsAcceptor::from(Arc::clone(&tls.borrow()));
        let handshake =
            tokio::time::timeout(self.gate.limits().header_timeout, acceptor.accept(stream));
        let accepted = tokio::select! {
            accepted = handshake => accepted,
            _ = self.stop.wait_for(|stop| *stop) => return,
        };
        match accepted {
            Ok(Ok(stream)) => self.serve_one(stream, caller).await,
            Ok(Err(error)) => {
                tracing::debug!(from = %caller.address, "http: no handshake: {error}")
            }
            Err(_) => self.gate.count("http_header_timeout_ms"),
        }
    }
}

/// Closes a connection, after telling the client why if there is a reason.
async fn close<I: AsyncRead + AsyncWrite + Unpin>(mut io: I, why: Option<Problem>) {
    let closing = async {
        if let Some(problem) = &why {
            io.write_all(&problem.bytes()).await?;
        }
        io.shutdown().await?;
        if why.is_some() {
            let mut rest = [0; 1024];
            let mut io = io.take(CLOSING_BYTES_MAX);
            while io.read(&mut rest).await? > 0 {}
        }
        std::io::Result::Ok(())
    };
    // It does not matter if the client has gone.
    let _ = tokio::time::timeout(CLOSING_MAX, closing).await;
}

/// The last descriptors are kept for the log and the other members.
fn no_descriptor() -> Problem {
    let detail = "the member has no file descriptor to spare for another connection";
    let mend = "close other connections, try again later, or raise the member's limit of open \
                files (ulimit -n, or LimitNOFILE= of a systemd unit)";
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", detail, mend)
        .of_limit("http_connections_max")
}

fn limit_reached(limit: &'static str) -> Problem {
    let detail = format!("there are as many connections as {limit} allows");
    let mend = format!("close other connections, try again later, or raise {limit}");
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", detail, mend).of_limit(limit)
}
