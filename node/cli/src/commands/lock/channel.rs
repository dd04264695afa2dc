//! [`Channel`]: the connection between `holm lock` and its watchdog.
//!
//! The socket has a name, because the watchdog's standard streams belong to the command, and safe
//! Rust can't adopt any other inherited descriptor.

use rustix::event::{PollFd, PollFlags, poll};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;

/// Carries lines of JSON. It never blocks, because the other process may be stopped.
pub(super) struct Channel {
    stream: BufReader<UnixStream>,
    partial_line: String,
    pub(super) is_closed: bool,
}

impl Channel {
    pub(super) fn connect(name: &Path) -> io::Result<Self> {
        Self::new(UnixStream::connect_addr(&address(name)?)?)
    }

    fn new(stream: UnixStream) -> io::Result<Self> {
        stream.set_nonblocking(true)?;
        Ok(Self { stream: BufReader::new(stream), partial_line: String::new(), is_closed: false })
    }

    pub(super) fn send(&mut self, message: &impl Serialize) {
        let line = serde_json::to_string(message).expect("messages are plain data") + "\n";
        // If the other process is gone or stuck, this one enforces the deadline alone.
        let _ = self.stream.get_mut().write_all(line.as_bytes());
    }

    /// Returns the next message, if one has arrived.
    pub(super) fn receive<T: DeserializeOwned>(&mut self) -> Option<T> {
        match self.stream.read_line(&mut self.partial_line) {
            Ok(1..) => serde_json::from_str(&std::mem::take(&mut self.partial_line)).ok(),
            Err(error) if error.kind() == ErrorKind::WouldBlock => None,
            Ok(0) | Err(_) => {
                self.is_closed = true;
                None
            }
        }
    }

    /// Blocks until a message or a signal arrives, or for `timeout`.
    pub(super) fn wait(&self, timeout: Duration) {
        let timeout = timeout.try_into().unwrap_or_default();
        // An interruption, as by SIGCHLD, is a reason to return.
        let _ = poll(&mut [PollFd::new(self.stream.get_ref(), PollFlags::IN)], Some(&timeout));
    }
}

/// A socket with a random name, to which the watchdog connects.
pub(super) struct Listener {
    pub(super) name: PathBuf,
    socket: tokio::net::UnixListener,
    _directory: Option<TempDir>,
}

impl Listener {
    pub(super) fn bind() -> io::Result<Self> {
        let directory = if cfg!(target_os = "linux") { None } else { Some(TempDir::new()?) };
        let name = match &directory {
            Some(directory) => directory.path().join("lock"),
            None => crate::client::random_key().into(),
        };

        let socket = UnixListener::bind_addr(&address(&name)?)?;
        socket.set_nonblocking(true)?;
        Ok(Self { name, socket: socket.try_into()?, _directory: directory })
    }

    /// Waits for a connection from a process of the same user.
    pub(super) async fn accept(&self) -> io::Result<Channel> {
        loop {
            let (stream, _) = self.socket.accept().await?;
            if stream.peer_cred()?.uid() == rustix::process::geteuid().as_raw() {
                return Channel::new(stream.into_std()?);
            }
        }
    }
}

/// An abstract address needs no writable directory, which a container may lack.
#[cfg(target_os = "linux")]
fn address(name: &Path) -> io::Result<SocketAddr> {
    use std::os::linux::net::SocketAddrExt;
    SocketAddr::from_abstract_name(name.as_os_str().as_encoded_bytes())
}

#[cfg(not(target_os = "linux"))]
fn address(name: &Path) -> io::Result<SocketAddr> {
    SocketAddr::from_pathname(name)
}
