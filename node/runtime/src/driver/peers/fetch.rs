//! Fetches a full snapshot for a member that has lost its database, but has its log.
//!
//! The transfer runs outside the Raft protocol, so the member keeps acknowledging entries and can
//! even lead. Any member with a database can be the source.
//!
//! The Raft core's own transfer would not do. It suspends replication, and its source must lead,
//! although the members without a database may have the only electable logs.
//!
//! The member applies nothing meanwhile. The fetched snapshot must reach at least the index of the
//! member's newest snapshot. Once its own log has committed the fetched snapshot's last entry, the
//! member saves that snapshot, compacts its log up to it, and loads it.

use crate::config::blocking::run_blocking;
use crate::config::environment::Environment;
use crate::config::time::millis;
use crate::driver::context::{Context, DiskEvent};
use crate::driver::machine::export::FETCH_PAUSE_MS_MAX;
use crate::driver::requests::request::DriverRequest;
use crate::health::status::Status;
use crate::messages::control::{Call, CallError, FetchRequest};
use crate::state::system::SharedState;
use crate::storage::export::{CHUNK_BYTES_MAX, checksum, decode_chunk};
use bytes::Bytes;
use holm_raft_core::{Backoff, NodeId, SnapshotId, bug};
use holm_state::durable::spool::Spool;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The maximum number of chunks in flight.
const WINDOW_CHUNKS_MAX: u64 = 64;
/// Chunks share a queue with log entries, so the window shrinks if it takes longer than this.
const WINDOW_TIME_MAX: Duration = Duration::from_secs(1);
/// The bounds on the wait for a response, which adapts to the link.
const TIMEOUT_MIN: Duration = Duration::from_millis(200);
const TIMEOUT_MAX: Duration = Duration::from_secs(10);
/// The wait for a response, as a multiple of the latest response time.
const TIMEOUT_FACTOR: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The shortest time without data after which another source is tried.
const PAUSE_MIN: Duration = Duration::from_secs(4);
/// The shortest pause after a failure of the local disk, which wastes a whole download.
const DISK_PAUSE: Duration = Duration::from_secs(10);
const MICROS_PER_SECOND: u64 = 1_000_000;

/// Starts and stops the task that fetches the snapshot.
pub(crate) struct Fetcher {
    /// The driver's own inbox, through which the task calls other members.
    requests: Option<mpsc::WeakSender<DriverRequest>>,
    /// Dropping the sender ends the task after its current write.
    running: Option<oneshot::Sender<()>>,
    task: Option<JoinHandle<()>>,
}

impl Fetcher {
    pub(crate) const fn new(requests: mpsc::WeakSender<DriverRequest>) -> Self {
        Self { requests: Some(requests), running: None, task: None }
    }

    /// Starts the task that downloads another member's database, unless it has run before. The copy
    /// must reach the log index `index_min`. `status` supplies the members to try.
    pub(crate) fn start(&mut self, cx: &Context, status: watch::Receiver<Status>, index_min: u64) {
        bug!(LostDatabaseNotFetched => return);
        let Some(requests) = self.requests.take() else { return };

        let (running, cancelled) = oneshot::channel();
        let fetch = Fetch {
            chunk_bytes: cx.config.snapshot_chunk_bytes.min(CHUNK_BYTES_MAX),
            bytes_per_second: cx.config.snapshot_bytes_per_second.unwrap_or(u64::MAX),
            env: cx.env.clone(),
            system: Arc::clone(&cx.system),
            requests,
            index_min,
            timeout: WINDOW_TIME_MAX,
            cancelled: Some(cancelled),
        };

        self.task = Some(tokio::task::spawn(fetch.run(status, cx.disk_events.clone())));
        self.running = Some(running);
    }

    pub(crate) fn cancel(&mut self) {
        self.running = None;
    }

    /// Waits until the task no longer holds the storage open.
    pub(crate) async fn stop(mut self) {
        self.cancel();
        if let Some(task) = self.task {
            // The panic hook has already reported any panic.
            let _ = task.await;
        }
    }
}

struct Fetch {
    chunk_bytes: u64,
    bytes_per_second: u64,
    env: Environment,
    system: Arc<SharedState>,
    requests: mpsc::WeakSender<DriverRequest>,
    index_min: u64,
    timeout: Duration,
    /// `None` once the task is cancelled.
    cancelled: Option<oneshot::Receiver<()>>,
}

impl Fetch {
    /// Tries to download the database from each other member in turn, beginning with the leader,
    /// until one succeeds or the task is cancelled. Sends the snapshot to the driver on `events`.
    async fn run(
        mut self,
        status: watch::Receiver<Status>,
        events: mpsc::UnboundedSender<DiskEvent>,
    ) {
        let mut backoff = Backoff::NEW;
        while self.wait(sleep(backoff.next_pause(RETRY_PAUSE))).await.is_some() {
            let Status { node, leader, mut members, .. } = status.borrow().clone();
            members.sort_by_key(|member| Some(member.node) != leader);

            let sources = members.iter().filter(|member| member.node != node);
            for source in sources.map(|member| NodeId(member.node)) {
                match self.download(source).await {
                    Some(Ok(event)) => {
                        // Sending fails only if the driver has stopped.
                        let _ = events.send(event);
                        return;
                    }
                    Some(Err(error)) => {
                        tracing::warn!(node, "the copy of the database can't be stored: {error}");
                        self.wait(sleep(backoff.next_pause(DISK_PAUSE))).await;
                    }
                    None => {}
                }
            }
        }
    }

    /// Downloads the snapshot of the member `source` into temporary files (a spool). Returns `None`
    /// if `source` fails to provide it or the task is cancelled, and an error if the disk fails.
    async fn download(&mut self, source: NodeId) -> Option<io::Result<DiskEvent>> {
        let id = self.wait_for_export(source).await?;

        let mut spool = Spool::new(Arc::clone(&self.env.disk), self.system.views.next_number());
        let download_started_at = Instant::now();
        let mut received_at = download_started_at;
        let mut offset = 0;
        let mut window = 1;
        while offset < id.length {
            let requested_at = Instant::now();
            let data = self.read_window(source, id, offset, window).await?;
            let bytes = data.len() as u64;
            window = self.next_window(window, bytes, requested_at);

            // The pause enforces the rate limit.
            let mut pause =
                Duration::from_micros(bytes * MICROS_PER_SECOND / self.bytes_per_second);

            // Another source must start again, so wait for this one as long as that would take.
            let idle_timeout = (received_at - download_started_at)
                .clamp(PAUSE_MIN, Duration::from_millis(FETCH_PAUSE_MS_MAX));
            if bytes > 0 {
                offset += bytes;
                received_at = Instant::now();
            } else if requested_at - received_at < idle_timeout {
                pause = RETRY_PAUSE;
            } else {
                return None;
            }

            spool = match run_blocking(move || spool.write_all(&data).map(|()| spool)).await {
                Ok(spool) => spool,
                Err(error) => return Some(Err(error)),
            };
            self.wait(sleep_until(requested_at + pause)).await?;
        }

        let verify = move |parts: Vec<Bytes>| {
            (checksum(&parts) == id.checksum).then_some(DiskEvent::Fetched(id.last, parts))
        };
        run_blocking(move || spool.finish().map(verify).transpose()).await
    }

    /// Returns the number of chunks to request at once, after a request for `window` chunks has
    /// yielded `bytes`. The number doubles if all chunks arrived in time, and halves otherwise.
    fn next_window(&self, window: u64, bytes: u64, requested_at: Instant) -> u64 {
        let is_quick =
            bytes == window * self.chunk_bytes && requested_at.elapsed() < WINDOW_TIME_MAX;
        let adapted = if is_quick { window * 2 } else { window / 2 };

        // One burst must not exceed what the rate limit allows in a second.
        let chunks_per_second = self.bytes_per_second / CHUNK_BYTES_MAX;
        adapted.clamp(1, WINDOW_CHUNKS_MAX).min(chunks_per_second)
    }

    /// Polls `source` with requests for zero bytes until it has saved its database, and returns the
    /// id of that snapshot. Returns `None` on a failure, or if the task is cancelled.
    async fn wait_for_export(&mut self, source: NodeId) -> Option<SnapshotId> {
        loop {
            let sent_at = Instant::now();
            match self.response(self.request(source, 0, 0), sent_at).await? {
                Err(CallError::Busy) => self.wait(sleep(RETRY_PAUSE)).await?,
                response => return decode_chunk(&response.ok()?).map(|(id, _)| id),
            }
        }
    }

    /// Requests `window` chunks at once, and returns the bytes before the first lost one. Returns
    /// `None` if `source` no longer has the snapshot `id`.
    async fn read_window(
        &mut self,
        source: NodeId,
        id: SnapshotId,
        offset: u64,
        window: u64,
    ) -> Option<Vec<u8>> {
        let bytes = self.chunk_bytes;
        let offsets =
            (0..window).map(|chunk| offset + chunk * bytes).filter(|start| *start < id.length);
        let calls: Vec<_> = offsets.map(|offset| self.request(source, offset, bytes)).collect();
        let sent_at = Instant::now();

        let mut data = Vec::new();
        for call in calls {
            match self.response(call, sent_at).await? {
                Ok(response) => {
                    let (snapshot, chunk) = decode_chunk(&response)?;
                    if snapshot != id {
                        return None;
                    }
                    data.extend(chunk);
                }
                Err(CallError::Unserved) => return None,
                _ => break,
            }
        }
        Some(data)
    }

    /// Asks the member `to`, through the driver, for `bytes` bytes of its snapshot at `offset`. The
    /// returned channel is closed if the driver's inbox is full or the task is cancelled.
    fn request(
        &self,
        to: NodeId,
        offset: u64,
        bytes: u64,
    ) -> oneshot::Receiver<Result<Bytes, CallError>> {
        let (reply, response) = oneshot::channel();
        let call = Call::Fetch(FetchRequest { index_min: self.index_min, offset, bytes });
        let deadline = self.env.clock.now() + millis(TIMEOUT_MAX);

        // `cancelled` is `None` once the task is cancelled.
        if let Some(requests) = self.requests.upgrade().filter(|_| self.cancelled.is_some()) {
            let _ = requests.try_send(DriverRequest::Call { to, call, deadline, reply });
        }
        response
    }

    /// Waits for the response to a call, or returns `None` if the task is cancelled. The wait has a
    /// timeout, because a relay can drop a message without breaking the connection.
    async fn response(
        &mut self,
        call: oneshot::Receiver<Result<Bytes, CallError>>,
        sent_at: Instant,
    ) -> Option<Result<Bytes, CallError>> {
        let response = self.wait(timeout(self.timeout, call)).await?;

        // The timeout follows the response time, and doubles whenever it has expired.
        let next_timeout = match response {
            Ok(Ok(Ok(_))) => TIMEOUT_FACTOR * sent_at.elapsed(),
            Ok(_) => self.timeout,
            Err(_) => 2 * self.timeout,
        };
        self.timeout = next_timeout.clamp(TIMEOUT_MIN, TIMEOUT_MAX);

        Some(response.ok().and_then(Result::ok).unwrap_or(Err(CallError::Broken)))
    }

    /// Runs `future`, unless the task is cancelled first.
    async fn wait<T>(&mut self, future: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            _ = self.cancelled.as_mut()? => {
                // A receiver must not be polled again after it has completed.
                self.cancelled = None;
                None
            }
            output = future => Some(output),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::status::MemberStatus;
    use crate::testing::{Cluster, Counter};
    use crate::tests::backoff::Attempts;

    /// Starts a fetch whose only source always sends `response`, and counts the downloads that
    /// begin. The fetch runs until the returned sender is dropped.
    fn start(
        env: Environment,
        response: Result<Bytes, CallError>,
    ) -> (Attempts, oneshot::Sender<()>) {
        let (requests, mut inbox) = mpsc::channel(1);
        let (running, cancelled) = oneshot::channel();
        let fetch = Fetch {
            chunk_bytes: CHUNK_BYTES_MAX,
            bytes_per_second: u64::MAX,
            env,
            system: SharedState::for_test(),
            requests: requests.downgrade(),
            index_min: 0,
            timeout: WINDOW_TIME_MAX,
            cancelled: Some(cancelled),
        };
        let members = vec![MemberStatus { node: 2, ..MemberStatus::default() }];
        let (_, status) = watch::channel(Status { node: 1, members, ..Status::default() });
        tokio::spawn(fetch.run(status, mpsc::unbounded_channel().0));

        let attempts = Attempts::default();
        let recorder = attempts.clone();
        tokio::spawn(async move {
            // The fetch has only a weak sender, which does not keep the inbox open.
            let _requests = requests;
            while let Some(DriverRequest::Call { call, reply, .. }) = inbox.recv().await {
                if matches!(call, Call::Fetch(FetchRequest { bytes: 0, .. })) {
                    recorder.record();
                }
                reply.send(response.clone()).unwrap();
            }
        });
        (attempts, running)
    }

    #[tokio::test(start_paused = true)]
    async fn fetch_backs_off_without_a_source() {
        let (attempts, _running) = start(Environment::in_memory(), Err(CallError::Unreachable));
        attempts.assert_backoff(RETRY_PAUSE).await;
    }

    #[tokio::test(start_paused = true)]
    async fn fetch_pauses_longer_on_a_full_disk() {
        let cluster = Cluster::<Counter>::new(1);
        cluster.disk(1).set_capacity(0);

        // The snapshot's term, index, length and checksum, and its only byte.
        let chunk = Bytes::from_static(&[1, 1, 1, 0, 7]);
        let (attempts, _running) = start(cluster.env(1), Ok(chunk));

        assert_eq!(attempts.count_during(DISK_PAUSE).await, 1);
        assert_eq!(attempts.count_during(DISK_PAUSE).await, 1);
    }
}
