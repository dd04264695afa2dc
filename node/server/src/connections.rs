//! The HTTP server's connections. [`HttpServer`] performs the TLS handshake if TLS is enabled, and
//! serves each connection in its own task.
//!
//! hyper parses every request. A request head that is malformed or exceeds a limit never reaches a
//! route, so this module rejects it, with the same JSON body as all other errors.
//!
//! A response after which the member closes the connection always has `Connection: close`.

mod abort;
mod accept;
#[cfg(all(test, debug_assertions))]
mod counts;
mod request_body;
mod stream;

use crate::http::commands::CommandDispatcher;
use crate::http::{ClientInfo, Dispatcher, Gate, StartupRoutes, may_long_poll};
use crate::limits::HttpLimit;
use crate::limits::{HEAD_BYTES_MAX, HEADERS_MAX, Slot};
use crate::web::response::{LimitReached, Problem};
use abort::{Abort, mark_last};
use axum::body::{Body, Bytes, HttpBody};
use axum::http::StatusCode;
use axum::response::Response;
use hyper::body::{Frame, Incoming, SizeHint};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use request_body::RequestBody;
use rustls::ServerConfig;
use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};
use std::time::Duration;
use stream::{Activity, TimedStream, Timeouts};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

/// The time allowed for closing a connection, including sending an error response.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// The time after the drain timeout for which hyper may still send a response during shutdown.
const LAST_RESPONSE_TIMEOUT: Duration = CLOSE_TIMEOUT.saturating_mul(2);
/// The time for which a new connection waits for its first request during shutdown.
const FIRST_REQUEST_GRACE: Duration = Duration::from_millis(100);
/// The size of the buffer into which a rejected connection is drained.
const DRAIN_BUFFER_BYTES: usize = 1024;
/// The maximum number of bytes drained from a rejected connection. Draining is needed because
/// closing a socket with unread data sends a TCP reset, and the client would lose the response.
const DRAIN_BYTES_MAX: u64 = 64 * 1024;
/// The time for which the rest of a rejected request body is drained. Many clients send the whole
/// body before they read the response.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);
/// The time for which that draining may continue once the member is shutting down.
const SHUTDOWN_LINGER_TIMEOUT: Duration = Duration::from_millis(125);
/// The part of a response that TLS and the kernel each buffer outside the memory budget. A cgroup
/// counts the kernel's buffers too.
const UNSENT_BYTES_MAX: u16 = 32 * 1024;

/// The state shared by all HTTP connections of a member.
#[derive(Clone)]
pub(crate) struct HttpServer {
    pub(crate) http: Routes,
    pub(crate) gate: Arc<Gate>,
    /// The TLS settings for new connections; `None` without TLS.
    pub(crate) tls: Option<watch::Receiver<Arc<ServerConfig>>>,
    /// Becomes true when the member shuts down.
    pub(crate) stop: watch::Receiver<bool>,
    /// The time for which requests may continue after `stop`, before they are aborted.
    pub(crate) drain_timeout: Duration,
}

/// The request handler: the full API of a running member, the administrative API of an embedded
/// one, or the reduced API of a member that is not open yet.
#[derive(Clone)]
pub(crate) enum Routes {
    Member(Dispatcher),
    Admin(axum::Router),
    /// Like `Admin`, with the embedder's commands and queries.
    Commands(CommandDispatcher),
    Startup(StartupRoutes),
}

impl HttpServer {
    /// Performs the TLS handshake, if TLS is enabled, and then serves the connection.
    ///
    /// A future is as large as its largest state, and this one lives as long as the connection.
    /// The large states are boxed, so that an idle watcher holds no memory for those it has left.
    async fn handshake(mut self, stream: TcpStream, caller: ClientInfo, slot: Arc<Slot>) {
        let Some(tls) = &self.tls else { return self.serve_connection(stream, caller, slot).await };

        let acceptor = TlsAcceptor::from(Arc::clone(&tls.borrow()));
        let handshake =
            Box::pin(async move { acceptor.accept(stream).into_fallible().await.map(Box::new) });
        let handshake = tokio::time::timeout(self.gate.limits().header_timeout, handshake);
        let accepted = tokio::select! {
            accepted = handshake => accepted,
            _ = self.stop.wait_for(|stop| *stop) => return,
        };

        match accepted {
            Ok(Ok(mut stream)) => {
                let (_, session) = stream.get_mut();
                session.set_buffer_limit(Some(UNSENT_BYTES_MAX.into()));
                self.serve_connection(stream, caller, slot).await;
            }
            Ok(Err((error, mut stream))) => {
                tracing::debug!(from = %caller.address, "http: TLS handshake failed: {error}");

                // The client may be sending its request, and a reset would lose the alert.
                close(&mut stream, None).await;
                self.linger(&mut stream).await;
            }
            Err(_) => self.gate.count_rejection(HttpLimit::HeaderTimeout),
        }
    }
}

/// Completes when the server is told to stop, or its owner is dropped.
async fn stopping(stop: &mut watch::Receiver<bool>) {
    let _ = stop.wait_for(|stop| *stop).await;
}

/// Returns whether [`stopping`] has completed or would complete.
fn is_stopping(stop: &watch::Receiver<bool>) -> bool {
    *stop.borrow() || stop.has_changed().is_err()
}

/// Closes a connection. If `rejection` is set, first sends that error response and drains the
/// client's remaining input.
async fn close<I: AsyncRead + AsyncWrite + Unpin>(mut io: I, rejection: Option<Problem>) {
    let closing = async {
        if let Some(problem) = &rejection {
            io.write_all(&problem.to_raw_response()).await?;
        }
        io.shutdown().await?;

        // Closing a socket with unread data sends a TCP reset, which would lose the response.
        if rejection.is_some() {
            let mut buffer = vec![0; DRAIN_BUFFER_BYTES];
            let mut io = io.take(DRAIN_BYTES_MAX);
            while io.read(&mut buffer).await? > 0 {}
        }
        std::io::Result::Ok(())
    };

    // Errors are ignored, because the client may already have disconnected.
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, closing).await;
}

impl HttpServer {
    /// Serves one connection until it closes, and counts any limit that the connection exceeded.
    /// `slot` is the connection's permit under the connection limits.
    async fn serve_connection<I>(mut self, io: I, caller: ClientInfo, slot: Arc<Slot>)
    where
        I: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let limits = self.gate.limits().clone();
        let state = Arc::new(Activity::default());
        let timeouts = Timeouts {
            head: limits.header_timeout,
            idle: self.gate.idle_timeout(),
            write: limits.body_timeout,
        };
        let stream = TimedStream::new(io, Arc::clone(&state), timeouts);
        let (mut stream, error) = Box::pin(self.serve_requests(stream, caller, &slot)).await;

        let problem = state.closing_error(error.as_ref());
        if let Some(limit) = problem.as_ref().and_then(Problem::limit) {
            self.gate.count_rejection(limit);
        }
        if state.write_timed_out.load(Relaxed) {
            self.gate.count_rejection(HttpLimit::BodyTimeout);
        }

        close(&mut stream.io, problem).await;
        if state.has_unread_body.load(Relaxed) {
            self.linger(&mut stream.io).await;
        }
    }

    /// Discards the rest of a rejected request's body for a limited time, because many clients send
    /// the whole body before they read the response.
    async fn linger(&mut self, io: &mut (impl AsyncRead + Unpin)) {
        let mut sink = tokio::io::sink();
        let drain = tokio::io::copy(io, &mut sink);
        let shutdown = async {
            stopping(&mut self.stop).await;
            tokio::time::sleep(SHUTDOWN_LINGER_TIMEOUT).await;
        };

        tokio::select! {
            _ = tokio::time::timeout(LINGER_TIMEOUT, drain) => {}
            () = shutdown => {}
        }
    }

    /// Serves the requests of a connection. Returns the stream and hyper's error, if any, so that
    /// the caller can send an error response.
    async fn serve_requests<I>(
        &self,
        stream: TimedStream<I>,
        caller: ClientInfo,
        slot: &Arc<Slot>,
    ) -> (TimedStream<I>, Option<hyper::Error>)
    where
        I: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let state = Arc::clone(&stream.state);
        let service = service_fn(|request| Box::pin(self.respond(request, caller, slot, &state)));
        let mut connection = hyper_builder().serve_connection(TokioIo::new(stream), service);

        // A request in flight gets a deadline once shutdown begins or the client closes its side.
        let mut drain = self.stop.clone();
        let input_closed = async {
            state.input_closed.notified().await;
            slot.close_input();
        };
        let mut abort = pin!(Abort::wait(stopping(&mut drain), self.drain_timeout, input_closed));

        // The `async` block delays the timer's start until its first poll, when draining begins.
        let grace = self.drain_timeout + LAST_RESPONSE_TIMEOUT;
        let mut overdue = pin!(async { tokio::time::sleep(grace).await });

        // Clients retry if a reused connection closes, but not if a new one does.
        let mut stop = self.stop.clone();
        let mut closing = pin!(async {
            stopping(&mut stop).await;
            if state.requests.load(Relaxed) == 0 {
                tokio::time::sleep(FIRST_REQUEST_GRACE).await;
            }
        });

        let mut is_draining = false;
        let result = loop {
            tokio::select! {
                biased;
                result = poll_fn(|cx| connection.poll_without_shutdown(cx)) => break result,
                // On shutdown, let hyper finish the current request and then close the connection.
                () = &mut closing, if !is_draining => {
                    is_draining = true;
                    Pin::new(&mut connection).graceful_shutdown();
                    // If hyper has not seen a request yet, its graceful shutdown would wait for
                    // one.
                    if state.requests.load(Relaxed) == 0 {
                        break Ok(());
                    }
                }
                // A download would otherwise continue for as long as its client reads.
                () = &mut overdue, if is_draining => break Ok(()),
                // The next poll of the connection makes the pending request respond.
                abort = &mut abort, if state.abort.get().is_none() => {
                    state.abort.get_or_init(|| abort);
                }
            }
        };

        (connection.into_parts().io.into_inner(), result.err())
    }

    /// Handles one request for hyper, and marks the response as the last if the connection can't
    /// be reused.
    fn respond(
        &self,
        request: hyper::Request<Incoming>,
        caller: ClientInfo,
        slot: &Arc<Slot>,
        state: &Arc<Activity>,
    ) -> impl Future<Output = Result<Response<ResponseBody>, Infallible>> + use<> {
        state.start_request();
        let (mut request, body) = RequestBody::share(request);
        request.extensions_mut().insert(caller);

        // Long polls may use only a share of the connections, so their handler needs `slot`, the
        // connection's permit.
        if may_long_poll(&request) {
            request.extensions_mut().insert(Arc::clone(slot));
        }

        let method = request.method().clone();
        let state = Arc::clone(state);
        let stop = self.stop.clone();
        let mut handler = match &self.http {
            Routes::Member(http) => http.dispatch(request),
            Routes::Commands(commands) => commands.dispatch(request),
            Routes::Admin(router) => {
                let response = tower::ServiceExt::oneshot(router.clone(), request);
                Box::pin(async move { response.await.unwrap_or_else(|never| match never {}) })
            }
            Routes::Startup(http) => Box::pin(std::future::ready(http.respond(&request))),
        };

        async move {
            // The connection's loop sets `state.abort` when the request has missed its deadline.
            let mut response = poll_fn(|cx| match (handler.as_mut().poll(cx), state.abort.get()) {
                (Poll::Pending, Some(abort)) => Poll::Ready(abort.response(&method)),
                (response, _) => response,
            })
            .await;
            drop(handler);

            // The connection can be reused only after the request's whole body has been read.
            let is_body_read = match body {
                Some(body) => body.finish().await,
                None => true,
            };
            state.has_unread_body.store(!is_body_read, Relaxed);

            // A rejected long poll must not keep one of the connections that are left for writes.
            let is_excess_long_poll = matches!(
                response.extensions().get(),
                Some(LimitReached(HttpLimit::WaitingRequests))
            );
            let is_too_slow = response.status() == StatusCode::REQUEST_TIMEOUT;
            if !is_body_read || is_excess_long_poll || is_too_slow || is_stopping(&stop) {
                mark_last(&mut response);
            }
            Ok(response.map(|inner| ResponseBody { inner, state }))
        }
    }
}

impl Activity {
    /// Returns the error response to send before closing the connection, if the request head was
    /// too large, too slow or malformed. `hyper_error_status` is the status of hyper's own error
    /// response, which was suppressed, or 0 if there was none.
    fn closing_error(&self, error: Option<&hyper::Error>) -> Option<Problem> {
        const NO_RESPONSE: u16 = 0;
        const HEADERS_TOO_LARGE: u16 = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE.as_u16();
        const URI_TOO_LONG: u16 = StatusCode::URI_TOO_LONG.as_u16();

        match self.hyper_error_status.load(Relaxed) {
            HEADERS_TOO_LARGE | URI_TOO_LONG => Some(head_too_large()),
            NO_RESPONSE if self.head_timed_out.load(Relaxed) => Some(head_too_slow()),
            NO_RESPONSE if !error.is_some_and(hyper::Error::is_parse) => None,
            _ => Some(malformed(error)),
        }
    }
}

fn head_too_large() -> Problem {
    let detail = format!(
        "the request line and headers exceed http_head_bytes_max = {HEAD_BYTES_MAX} bytes or \
         {HEADERS_MAX} headers"
    );
    let status = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
    Problem::new(status, "too large", detail, "send fewer or shorter headers")
        .with_limit(HttpLimit::HeadBytes)
}

fn head_too_slow() -> Problem {
    let detail = "the request line and headers took longer than http_header_timeout_ms";
    let hint = "send them without delay, or raise http_header_timeout_ms";
    Problem::new(StatusCode::REQUEST_TIMEOUT, "too slow", detail, hint)
        .with_limit(HttpLimit::HeaderTimeout)
}

fn malformed(error: Option<&hyper::Error>) -> Problem {
    let reason = error.map_or_else(String::new, |error| format!(": {error}"));
    Problem::bad_request(format!("malformed HTTP request{reason}"), "send HTTP/1.1")
}

/// A response body that marks the response as complete in the connection's [`Activity`] when
/// dropped.
struct ResponseBody {
    inner: Body,
    state: Arc<Activity>,
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        self.state.finish_response();
    }
}

impl HttpBody for ResponseBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.inner).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

/// Returns hyper's settings for a client's connection.
fn hyper_builder() -> http1::Builder {
    let mut builder = http1::Builder::new();
    // `HEADERS_MAX` equals hyper's default. Setting the limit explicitly would slow down every
    // request.
    builder
        // hyper's timeout can't distinguish a slow request head from an idle connection, so
        // `TimedStream` enforces both timeouts.
        .header_read_timeout(None)
        // `TimedStream` notices a half-closed connection, and `Abort` limits its lifetime.
        .half_close(true)
        .max_buf_size(HEAD_BYTES_MAX);
    builder
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::Guarded;
    use crate::limits::{Descriptor, Limits, Slots};

    use holm_runtime::handle::Node;
    use holm_runtime::store::Store;
    use holm_runtime::testing::Cluster;
    use holm_runtime::testing::wait_for_status;
    use std::net::{IpAddr, Ipv4Addr};
    use tokio::io::{DuplexStream, duplex};

    const CALLER: ClientInfo = ClientInfo { address: IpAddr::V4(Ipv4Addr::LOCALHOST) };
    const PUT: &str = "PUT /v1/kv/a?expect=0 HTTP/1.1\r\nHost: h\r\nContent-Length: 5\r\n\r\nvalue";
    const LIVE: &str = "GET /health/live HTTP/1.1\r\nhost: h\r\n\r\n";
    const LAST: &str = "GET /health/live HTTP/1.1\r\nhost: h\r\nconnection: close\r\n\r\n";

    fn slot() -> Arc<Slot> {
        Slots::new(&Limits::default()).acquire(CALLER.address, Descriptor::Plentiful).expect("free")
    }

    #[test]
    fn connection_task_is_small() {
        fn future_bytes<F>(_: fn(HttpServer, TcpStream, ClientInfo, Arc<Slot>) -> F) -> usize {
            size_of::<F>()
        }

        let bytes = future_bytes(HttpServer::handshake);
        assert!(bytes <= 2048, "each connection's task takes {bytes} bytes");
    }

    pub(super) struct Member {
        server: HttpServer,
        node: Node<Store>,
        stop: watch::Sender<bool>,
    }

    impl Member {
        async fn open(gate: Gate) -> Self {
            let builder = Cluster::<Store>::new(1).builder(1);
            let node = builder.open(Store::default()).await.expect("it opens");
            Self::serve(node, gate)
        }

        pub(super) fn serve(node: Node<Store>, gate: Gate) -> Self {
            let (gate, stop) = (Arc::new(gate), watch::Sender::new(false));
            let http = Dispatcher::new(Arc::clone(&gate), node.clone());
            let http = super::Routes::Member(http);
            Self {
                server: HttpServer {
                    http,
                    gate,
                    tls: None,
                    stop: stop.subscribe(),
                    drain_timeout: Duration::from_millis(50),
                },
                node,
                stop,
            }
        }

        async fn open_leader() -> Self {
            Self::open(Gate::default()).await
        }

        /// Sends bytes on a new connection.
        pub(super) async fn send(&self, bytes: &[u8]) -> DuplexStream {
            let (mut client, io) = duplex(1 << 20);
            client.write_all(bytes).await.expect("there is space");
            tokio::spawn(self.server.clone().serve_connection(io, CALLER, slot()));
            client
        }

        async fn wait_for_proposal(&self) {
            self.node.status().wait_for(|status| status.proposals > 0).await.expect("it runs");
        }
    }

    /// Reads all responses until the connection closes.
    async fn read_responses(mut client: DuplexStream) -> String {
        let mut bytes = Vec::new();
        client.read_to_end(&mut bytes).await.expect("in memory");
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Returns the last of the responses on a connection.
    async fn last_response(client: DuplexStream) -> String {
        let responses = read_responses(client).await;
        responses.rsplit("HTTP/1.1 ").next().unwrap_or_default().to_owned()
    }

    fn assert_last(response: &str, status: &str) {
        assert!(response.starts_with(status), "{response}");
        assert!(response.contains("\r\nconnection: close\r\n"), "{response}");
    }

    #[tokio::test(start_paused = true)]
    async fn half_closed_client_gets_response() {
        let member = Member::open_leader().await;
        let mut client = member.send(b"POST /v1/counters/n HTTP/1.1\r\nhost: h\r\n\r\n").await;
        client.shutdown().await.expect("in memory");
        let response = last_response(client).await;
        assert!(response.starts_with("200") && response.contains("value"), "{response}");
    }

    #[tokio::test(start_paused = true)]
    async fn shutdown_waits_for_first_request() {
        let member = Member::open_leader().await;
        let mut client = member.send(b"").await;
        member.stop.send_replace(true);
        tokio::time::sleep(FIRST_REQUEST_GRACE / 4).await;
        client.write_all(LIVE.as_bytes()).await.expect("the connection is open");
        assert_last(&last_response(client).await, "200");
    }

    #[tokio::test(start_paused = true)]
    async fn half_close_ends_long_poll() {
        let member = Member::open_leader().await;
        let list = LAST.replace("/health/live", "/v1/kv");
        let list = last_response(member.send(list.as_bytes()).await).await;
        let since = list.split("\"since\":\"").nth(1).and_then(|rest| rest.split('"').next());
        let path = format!("/v1/kv?timeout_ms=60000&since={}", since.expect(&list));
        let mut client = member.send(LIVE.replace("/health/live", &path).as_bytes()).await;
        client.shutdown().await.expect("in memory");
        let response = last_response(client).await;
        assert!(response.starts_with("503") && response.contains("long poll"), "{response}");
    }

    #[tokio::test(start_paused = true)]
    async fn shutdown_responds_to_waiting_requests() {
        // Without a quorum, requests block.
        let cluster = Cluster::<Store>::start(2).await;
        wait_for_status(&cluster[1], |status| status.commit > 0).await;
        cluster.stop([2]).await;
        wait_for_status(&cluster[1], |status| status.leader.is_none()).await;
        let member = Member::serve(cluster[1].clone(), Gate::default());

        let mut waiting = Vec::new();
        for (line, status) in [
            ("PUT /v1/kv/a", "504"),
            ("GET /v1/kv/a", "503"),
            ("DELETE /v1/kv/a", "504"),
            ("PUT /v1/claims/a", "504"),
            ("GET /v1/members", "503"),
        ] {
            let request = format!("{line}?timeout_ms=60000 HTTP/1.1\r\nhost: h\r\n\r\n");
            waiting.push((member.send(request.repeat(2).as_bytes()).await, status));
        }
        waiting.push((member.send(&PUT.as_bytes()[..PUT.len() - 1]).await, "504"));
        let idle = member.send(b"").await;
        member.wait_for_proposal().await;
        member.stop.send_replace(true);
        assert_eq!(read_responses(idle).await, "");
        for (client, status) in waiting {
            let response = read_responses(client).await;
            assert_eq!(response.matches("HTTP/1.1 ").count(), 1, "{response}");
            assert_last(&response, &format!("HTTP/1.1 {status}"));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn dropped_server_ends_download() {
        let mut member = Member::open_leader().await;
        member.server.http = Routes::Admin(axum::Router::new().fallback(async || vec![0; 2 << 20]));
        let mut client = member.send(LIVE.as_bytes()).await;
        client.read_u8().await.expect("a response");
        drop(member);
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert!(client.read_to_end(&mut Vec::new()).await.expect("in memory") < 2 << 20);
    }

    #[tokio::test(start_paused = true)]
    async fn rejected_body_is_drained_or_closes() {
        let member = Member::open_leader().await;
        let head = |headers: &str| format!("PUT /v1/kv/a HTTP/1.1\r\nhost: h\r\n{headers}\r\n\r\n");
        for (headers, status) in [
            ("origin: http://elsewhere\r\ncontent-length: 5", "403"),
            ("expect: 100-continue\r\ncontent-length: 2000000000", "413"),
            ("transfer-encoding: gzip, chunked", "501"),
        ] {
            let response = read_responses(member.send(head(headers).as_bytes()).await).await;
            assert_last(&response, &format!("HTTP/1.1 {status}"));
        }
        // The client reads only after it has sent more than the connection can buffer.
        let mut client = member.send(head("content-length: 4000000").as_bytes()).await;
        client.write_all(&vec![0; 4_000_000]).await.expect("the member drains the body");
        assert_last(&last_response(client).await, "413");

        let compressed = head("content-encoding: gzip\r\ncontent-length: 1");
        let client = member.send(format!("{compressed}x{LAST}").as_bytes()).await;
        let responses = read_responses(client).await;
        let (_, rest) = responses.split_once("HTTP/1.1 415").expect(&responses);
        assert!(rest.contains("HTTP/1.1 200"), "{responses}");
    }

    #[tokio::test(start_paused = true)]
    async fn timeouts_apply_after_first_request() {
        let short = Duration::from_millis(50);
        let member = Member::open(Gate::default().with_idle_timeout(short)).await;
        let idle = read_responses(member.send(PUT.as_bytes()).await).await;
        assert_eq!(idle.matches("HTTP/1.1 ").count(), 1, "{idle}");
        let limits = Limits { header_timeout: short, ..Limits::default() };
        let member = Member::open(Gate::new(<_>::default(), Guarded::No, limits)).await;
        let mut client = member.send(PUT.as_bytes()).await;
        client.read_u8().await.expect("an answer");
        client.write_all(&PUT.as_bytes()[..20]).await.expect("there is space");
        assert!(read_responses(client).await.contains("http_header_timeout_ms"));
    }
}
