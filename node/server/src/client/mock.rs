//! [`MockServer`]: a scripted member or proxy, for tests of retries.

use super::Endpoint;
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// The reaction to one request.
#[derive(Clone, Copy, Debug)]
pub enum Reaction {
    /// A member's response with this status.
    Member(u16),
    /// A member's 200 response with this body.
    Json(&'static str),
    /// A proxy's HTML response with this status.
    Proxy(u16),
    /// A member's 429 response with this `Retry-After`.
    RetryAfter(&'static str),
    /// A member's response to a write whose `expect` has failed.
    Conflict,
    /// A witness's response to a request for data.
    Witness,
    /// The response of a member that could not save its database.
    SaveFailed,
    /// Closes the connection without a response.
    Disconnect,
    /// Closes the connection in the middle of a 200 response's body.
    Truncate,
    /// Closes the connection after the head of a 200 response that announces this many bytes.
    Announce(usize),
    /// Never responds.
    Freeze,
}

/// The body of a member's responses.
pub const BODY: &str = r#"{"error":"e","detail":"d","hint":"m"}"#;

/// A server that follows a script of reactions, repeats the last one, and records the requests.
pub struct MockServer {
    /// The server's address.
    pub endpoint: Endpoint,
    heads: Arc<Mutex<Vec<String>>>,
}

impl MockServer {
    /// Starts a server on a free loopback port.
    pub async fn start(script: &[Reaction]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let endpoint = Endpoint::parse(&listener.local_addr().expect("bound").to_string());
        let mock = Self { endpoint: endpoint.expect("valid"), heads: Arc::default() };

        let heads = Arc::clone(&mock.heads);
        let script = script.to_vec();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(react(stream, Arc::clone(&heads), script.clone()));
            }
        });
        mock
    }

    /// Returns the heads of the requests so far.
    pub fn heads(&self) -> Vec<String> {
        self.heads.lock().expect("not poisoned").clone()
    }

    /// Returns the idempotency keys of the requests so far.
    pub fn keys(&self) -> Vec<String> {
        let heads = self.heads().concat();
        let keys = heads.lines().filter_map(|line| line.strip_prefix("idempotency-key: "));
        keys.map(str::to_owned).collect()
    }
}

/// Serves one request without a body.
async fn react(stream: TcpStream, heads: Arc<Mutex<Vec<String>>>, script: Vec<Reaction>) {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        let Ok(1..) = stream.read_line(&mut head).await else { return };
    }

    let reaction = {
        let mut heads = heads.lock().expect("not poisoned");
        heads.push(head);
        script[heads.len().min(script.len()) - 1]
    };

    let response = |status: u16, headers: &str, body: &str| {
        let headers = format!("{headers}connection: close\r\ncontent-length: {}", body.len());
        format!("HTTP/1.1 {status} X\r\n{headers}\r\n\r\n{body}")
    };
    let text = match reaction {
        Reaction::Member(status) => response(status, "", BODY),
        Reaction::Json(body) => response(200, "", body),
        Reaction::Proxy(status) => response(status, "", "<html>"),
        Reaction::RetryAfter(delay) => response(429, &format!("retry-after: {delay}\r\n"), BODY),
        Reaction::Conflict => {
            response(409, "", &BODY.replace(r#""e""#, r#""conflict","revision":1"#))
        }
        Reaction::Witness => response(503, "", &BODY.replace(r#""e""#, r#""witness""#)),
        Reaction::SaveFailed => response(503, "", &BODY.replace(r#""e""#, r#""save failed""#)),
        Reaction::Disconnect => String::new(),
        Reaction::Truncate => response(200, "", BODY).trim_end_matches('}').to_owned(),
        Reaction::Announce(bytes) => format!("HTTP/1.1 200 X\r\ncontent-length: {bytes}\r\n\r\n"),
        Reaction::Freeze => std::future::pending().await,
    };

    // The client may have abandoned the attempt.
    let _ = stream.write_all(text.as_bytes()).await;
}

/// Returns an endpoint that refuses connections: its port is bound but not listening.
pub fn closed_endpoint() -> (TcpSocket, Endpoint) {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind("127.0.0.1:0".parse().expect("an address")).expect("a port");
    let address = socket.local_addr().expect("bound").to_string();
    (socket, Endpoint::parse(&address).expect("valid"))
}
