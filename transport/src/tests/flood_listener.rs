//! A listener for floods of idle connections, and for scripted peers with any source address.

use super::{RawPeer, with_timeout};
use crate::memory_network::stream;
use crate::network::{Accept, BoxFuture, Listener, Network, Stream};
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, DuplexStream, ReadBuf, duplex};
use tokio::sync::Notify;

/// An in-memory listener, for the test's members and for a flood of idle connections.
#[derive(Debug, Default)]
pub(super) struct MemoryListener {
    dialled: Mutex<VecDeque<Stream>>,
    /// The number of idle connections that wait to be accepted, and the number accepted so far.
    waiting: AtomicUsize,
    accepted: AtomicUsize,
    /// The number of idle connections that are still open.
    pub(super) live: Arc<AtomicUsize>,
    notify: Notify,
}

impl MemoryListener {
    /// Connects from the address `from`, and returns the dialler's end.
    fn dial(&self, from: &str) -> DuplexStream {
        let (local, remote) = duplex(64 << 10);
        self.dialled.lock().expect("whole").push_back(stream(remote, from));
        self.notify.notify_one();
        local
    }

    /// Returns the next connection to accept: a dialled one if any is waiting, and otherwise an
    /// idle one.
    fn next_connection(&self) -> Option<Stream> {
        if let Some(stream) = self.dialled.lock().expect("whole").pop_front() {
            return Some(stream);
        }
        let one = self
            .waiting
            .fetch_update(Ordering::SeqCst, Ordering::SeqCst, |waiting| waiting.checked_sub(1));
        one.ok()?;
        let number = self.accepted.fetch_add(1, Ordering::SeqCst);
        // Every second connection has its own address, and the others share one.
        let from =
            if number.is_multiple_of(2) { format!("10.{number}") } else { "192.0.2.1".to_owned() };
        let live = Arc::clone(&self.live);
        live.fetch_add(1, Ordering::SeqCst);
        let silent = Silent { live };
        Some(Stream { reader: Box::new(silent), writer: Box::new(tokio::io::sink()), from })
    }

    /// Opens `count` idle connections, and waits until all have been accepted.
    pub(super) async fn flood(&self, count: usize) {
        let accepted = self.accepted.load(Ordering::SeqCst) + count;
        self.waiting.fetch_add(count, Ordering::SeqCst);
        self.notify.notify_one();
        let all = async {
            while self.accepted.load(Ordering::SeqCst) < accepted {
                tokio::task::yield_now().await;
            }
        };
        with_timeout(all).await;
    }
}

/// The read half of a connection that never sends anything.
#[derive(Debug)]
struct Silent {
    live: Arc<AtomicUsize>,
}

impl AsyncRead for Silent {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        _: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        Poll::Pending
    }
}

impl Drop for Silent {
    fn drop(&mut self) {
        self.live.fetch_sub(1, Ordering::SeqCst);
    }
}

/// A shared handle to the in-memory listener, which implements `Accept` and `Network`.
#[derive(Clone, Debug, Default)]
pub(super) struct FloodListener(pub(super) Arc<MemoryListener>);

impl FloodListener {
    /// Connects a scripted peer from the address `from`.
    pub(super) fn connect(&self, from: &str) -> RawPeer {
        RawPeer::from_stream(stream(self.0.dial(from), "the listener"))
    }
}

impl Accept for FloodListener {
    fn accept(&mut self) -> BoxFuture<'_, Stream> {
        Box::pin(async move {
            loop {
                if let Some(stream) = self.0.next_connection() {
                    return Ok(stream);
                }
                self.0.notify.notified().await;
            }
        })
    }
}

impl Network for FloodListener {
    fn dial(&self, address: &str) -> BoxFuture<'_, Stream> {
        let local = stream(self.0.dial("198.51.100.1"), address);
        Box::pin(async move { Ok(local) })
    }

    fn listen(&self, _: &str) -> BoxFuture<'_, Listener> {
        let listener: Listener = Box::new(self.clone());
        Box::pin(async move { Ok(listener) })
    }
}
