//! The accept loop. It spawns a task for each connection up to the configured limits. A connection
//! over a limit is closed, after a 503 response if possible.

use super::{HttpServer, close};
use crate::http::ClientInfo;
use crate::limits::HttpLimit;
use crate::limits::{self, Descriptor, Slot, Slots, accounting_address};
use crate::web::response::Problem;
use axum::http::StatusCode;
use std::convert::Infallible;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};

/// The delay after a failed `accept`, for example when file descriptors are exhausted.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// The maximum number of over-limit connections that are being sent a 503 response at a time.
/// Further ones are closed without a response.
const REJECTIONS_MAX: usize = 64;
/// The longest time for which a rejection waits for the client's request.
const REQUEST_WAIT: Duration = Duration::from_millis(250);
/// The maximum number of connections that wait to be accepted. A further client must retransmit its
/// SYN, which takes a second.
const BACKLOG_MAX: u16 = 1024;

/// The state of the accept loop.
struct Acceptor {
    server: HttpServer,
    slots: Arc<Slots>,
    rejections: Arc<Semaphore>,
    /// Each connection task holds a clone, so the channel closes after the last connection.
    open_guard: mpsc::Sender<Infallible>,
    lowest_descriptor: usize,
}

impl HttpServer {
    /// Accepts and serves connections until shutdown begins, then waits for the open connections to
    /// close. Without the box, each embedder's crate would compile the whole server again.
    pub(crate) fn serve(
        self,
        listener: TcpListener,
    ) -> Pin<Box<dyn Future<Output = ()> + Send + Sync>> {
        Box::pin(self.accept_until_stopped(listener))
    }

    async fn accept_until_stopped(self, listener: TcpListener) {
        let thread = std::thread::current();
        tracing::debug!("accepting HTTP on thread {}", thread.name().unwrap_or_default());

        // The server works without either setting, so errors are ignored. Accepted connections
        // inherit the limit on unsent bytes.
        let _ = socket2::SockRef::from(&listener).listen(BACKLOG_MAX.into());
        #[cfg(target_os = "linux")]
        let _ =
            socket2::SockRef::from(&listener).set_tcp_notsent_lowat(super::UNSENT_BYTES_MAX.into());

        let (open_guard, mut all_closed) = mpsc::channel(1);
        let mut acceptor = Acceptor {
            slots: Arc::clone(self.gate.slots()),
            server: self,
            rejections: Arc::new(Semaphore::new(REJECTIONS_MAX)),
            open_guard,
            lowest_descriptor: usize::MAX,
        };
        acceptor.accept_until_shutdown(&listener).await;
        acceptor.admit_queued(listener);

        // The acceptor holds a sender too, which would keep the channel open.
        drop(acceptor);
        all_closed.recv().await;
    }
}

impl Acceptor {
    /// Accepts connections until shutdown begins, and retries after a failed `accept`.
    async fn accept_until_shutdown(&mut self, listener: &TcpListener) {
        let mut stop = self.server.stop.clone();
        let mut failures = 0_u64;
        let mut has_warned = false;
        loop {
            let accepted = tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => return,
                accepted = listener.accept() => accepted,
            };

            match accepted {
                Ok((stream, peer)) => {
                    if has_warned {
                        has_warned = false;
                        tracing::info!("accepting HTTP connections again");
                    }
                    self.admit(stream, peer.ip().to_canonical());
                }
                Err(error) if error.kind() == ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    // Successes and failures may alternate, so the warnings back off exponentially.
                    failures += 1;
                    if !has_warned && failures.is_power_of_two() {
                        has_warned = true;
                        tracing::warn!(
                            "can't accept HTTP connections: {error}; check the limit of open files"
                        );
                    }
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    /// Admits the connections in the listener's backlog, and then closes the listener. Closing it
    /// first would reset those connections, whose requests are already sent.
    fn admit_queued(&mut self, listener: TcpListener) {
        let Ok(listener) = listener.into_std() else { return };
        for _ in 0..BACKLOG_MAX {
            let Ok((stream, peer)) = listener.accept() else { return };
            if stream.set_nonblocking(true).is_ok()
                && let Ok(stream) = TcpStream::from_std(stream)
            {
                self.admit(stream, peer.ip().to_canonical());
            }
        }
    }

    /// Serves a new connection in its own task, or rejects the connection if a limit is reached.
    fn admit(&mut self, stream: TcpStream, address: IpAddr) {
        // Disable Nagle's algorithm, which could delay a small response until an ACK arrives.
        // The call fails only on a broken connection, where the first read fails as well.
        let _ = stream.set_nodelay(true);

        // When file descriptors run low, close a connection whose client has probably departed.
        let descriptor = limits::classify_descriptor(&stream, &mut self.lowest_descriptor);
        if descriptor != Descriptor::Plentiful {
            self.slots.evict(None);
        }

        if descriptor == Descriptor::Reserved {
            self.reject(stream, HttpLimit::Connections, descriptors_exhausted());
            return;
        }

        match self.slots.acquire(accounting_address(address), descriptor) {
            Ok(slot) => self.spawn_connection(stream, address, &slot),
            Err(limit) => self.reject(stream, limit, limit_reached(limit)),
        }
    }

    /// Serves a connection in a new task. `slot` is its permit under the connection limits.
    fn spawn_connection(&self, stream: TcpStream, address: IpAddr, slot: &Arc<Slot>) {
        let server = self.server.clone();
        let open_guard = self.open_guard.clone();
        let own_slot = Arc::clone(slot);
        let slots = Arc::clone(&self.slots);
        let task = tokio::task::spawn(async move {
            // The wait begins before the handshake reads the TLS settings, so that no connection
            // can use a client CA and miss its removal.
            tokio::select! {
                biased;
                () = slots.close_all.notified() => {}
                () = server.handshake(stream, ClientInfo { address }, own_slot) => {}
            }
            drop(open_guard);
        });

        // Evicting the connection aborts its task.
        slot.task.get_or_init(|| task.abort_handle());
    }

    /// Closes a connection that exceeds the named `limit`, after sending `problem` if possible.
    fn reject(&self, stream: TcpStream, limit: HttpLimit, problem: Problem) {
        self.server.gate.count_rejection(limit);

        // A TLS client could not read a plaintext response, so its connection is just closed.
        if let Ok(permit) = Arc::clone(&self.rejections).try_acquire_owned()
            && self.server.tls.is_none()
        {
            tokio::task::spawn(async move {
                respond_and_close(stream, problem).await;
                drop(permit);
            });
        }
    }
}

/// Sends `problem` as the response to a new connection's first request, and closes the connection.
async fn respond_and_close<I: AsyncRead + AsyncWrite + Unpin>(mut io: I, problem: Problem) {
    // HTTP libraries discard a response that precedes their request, and report a protocol error.
    let _ = tokio::time::timeout(REQUEST_WAIT, io.read_u8()).await;

    close(io, Some(problem)).await;
}

/// Builds the 503 response for a connection that would use one of the file descriptors reserved for
/// the log and peer links.
fn descriptors_exhausted() -> Problem {
    let detail = "the member has no file descriptor available for another connection";
    let hint = "close other connections, try again later, or raise the member's limit of open \
                files (ulimit -n, or LimitNOFILE= of a systemd unit)";
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", detail, hint)
        .with_limit(HttpLimit::Connections)
}

fn limit_reached(limit: HttpLimit) -> Problem {
    let detail = format!("the connection limit {limit} is reached");
    let hint = format!("close other connections, try again later, or raise {limit}");
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", detail, hint).with_limit(limit)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt;

    #[tokio::test(start_paused = true)]
    async fn rejection_follows_the_request() {
        let (mut client, server) = tokio::io::duplex(1024);
        tokio::spawn(respond_and_close(server, descriptors_exhausted()));

        let early = tokio::time::timeout(REQUEST_WAIT / 2, client.read_u8()).await;
        assert!(early.is_err(), "the response came before the request");

        let mut response = String::new();
        client.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
        client.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 503 "), "{response}");
    }
}
