//! [`Member`], a cluster of one member for tests of its HTTP port, and raw connections to that
//! port.

use crate::support::{RUNTIME, TestCluster, WAIT_TIMEOUT, poll, write_file};
use holm::config::Start;
use holm::server::access::Token;
use holm::server::client::{Access, Client, ClientRequest};
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::ops::Deref;

/// Member 1, with in-memory storage, insecure links and the log level `trace`.
pub(crate) struct Member {
    cluster: TestCluster,
    /// The member's HTTP address.
    pub(crate) address: String,
}

impl Member {
    pub(crate) fn start(settings: &str) -> Self {
        Self::bootstrap(TestCluster::new(1, settings))
    }

    /// Starts the member, and waits until it leads. Sends no request, which might need a token and
    /// would count towards the limits.
    pub(crate) fn bootstrap(mut cluster: TestCluster) -> Self {
        let files = "secrets = \"secrets\"\nkey = \"member.key\"\ndata_dir = \"data\"";
        let settings = "insecure = true\nstorage = 'memory'\nallow_memory_majority = true\n\
                        election_timeout_ms = 20\nheartbeat_ms = 10";
        cluster.configure(1, &cluster.config(1).replace(files, settings));
        cluster.prelude = "export HOLM_LOG=trace".into();
        cluster.launch_all(Start::Bootstrap);
        cluster.wait_for_log(1, "member 1 leads");
        cluster.wait_for_log(1, "accepting HTTP");
        Self { address: cluster.endpoint(1).to_string(), cluster }
    }

    /// Returns the member's peak memory use in bytes, or its current use on systems other than
    /// Linux.
    pub(crate) fn peak_memory(&self) -> u64 {
        if !cfg!(target_os = "linux") {
            return self.own_memory_of(1).unwrap();
        }
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child(1).id()));
        let parse = |line: &str| line.strip_prefix("VmHWM:")?.replace("kB", "").trim().parse().ok();
        status.unwrap().lines().find_map(parse).map(|kib: u64| kib * 1024).unwrap()
    }

    /// Writes a file in the directory in which commands run.
    pub(crate) fn write_file(&self, name: &str, text: &str, mode: u32) {
        write_file(&self.path(name), text, mode);
    }

    /// Sends a request with a token, and returns the response's status and body.
    pub(crate) fn send_as(&self, token: &Token, request: &ClientRequest) -> (u16, String) {
        let client = Client::with(Access { token: Some(token.clone()), tls: None });
        let endpoints = self.endpoints();
        let response = client.send_with_retries(&endpoints, request, WAIT_TIMEOUT);
        let response = RUNTIME.block_on(response).unwrap();
        (response.status.as_u16(), String::from_utf8(response.body.into()).unwrap())
    }

    /// Sends bytes, and reads until the member closes the connection.
    pub(crate) fn exchange(&self, bytes: &[u8]) -> String {
        let mut stream = connect(self);
        // The member may close the connection before everything is sent.
        let _ = stream.write_all(bytes);
        read_until_closed(&stream)
    }
}

impl Deref for Member {
    type Target = TestCluster;

    fn deref(&self) -> &TestCluster {
        &self.cluster
    }
}

/// Connects to the HTTP port of member 1.
pub(crate) fn connect(cluster: &TestCluster) -> TcpStream {
    let stream = TcpStream::connect(cluster.endpoint(1).to_string()).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream
}

/// Reads from a connection until it is closed or reset.
pub(crate) fn read_until_closed(mut stream: &TcpStream) -> String {
    let mut bytes = Vec::new();
    let error = stream.read_to_end(&mut bytes).err().map(|error| error.kind());
    assert_ne!(error, Some(ErrorKind::WouldBlock), "the connection stays open");
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Sends a GET request on an open connection, and reads one response with a JSON body. `headers`
/// are complete lines.
pub(crate) fn get(stream: &TcpStream, path: &str, headers: &str) -> String {
    exchange(stream, &format!("GET {path} HTTP/1.1\r\nhost: a\r\n{headers}\r\n"))
}

/// Sends a whole request on an open connection, and reads one response with a JSON body.
pub(crate) fn exchange(mut stream: &TcpStream, request: &str) -> String {
    stream.write_all(request.as_bytes()).unwrap();
    let (mut response, mut byte) = (String::new(), [0]);
    while !response.ends_with("}\n") {
        stream.read_exact(&mut byte).expect(&response);
        response.push(byte[0].into());
    }
    response
}

/// Waits for a response on any of these connections, and reads until that connection is closed.
pub(crate) fn first_response(streams: &[TcpStream]) -> String {
    streams.iter().for_each(|stream| stream.set_nonblocking(true).unwrap());
    let find = || streams.iter().find(|stream| matches!(stream.peek(&mut [0]), Ok(1)));
    let stream = poll(find, Option::is_some).unwrap();
    stream.set_nonblocking(false).unwrap();
    read_until_closed(stream)
}

/// Opens one idle connection more than `limit`. Returns the first rejection, and the connections.
pub(crate) fn exceed_connection_limit(
    cluster: &TestCluster,
    limit: usize,
) -> (String, Vec<TcpStream>) {
    let streams: Vec<_> = (0..=limit).map(|_| connect(cluster)).collect();
    (first_response(&streams), streams)
}
