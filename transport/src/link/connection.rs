//! An established connection, after its handshake. [`run`] reads and writes the connection until it
//! ends: it delivers received frames, writes queued frames, sends keepalive pings and detects a
//! silent peer.

use crate::config::Limits;
use crate::link::receive::handle_frame;
use crate::link::scheduler::Scheduler;
use crate::path::{Path, PathKind};
use crate::peer::{PeerHandle, ProcessId};
use crate::shared::Shared;
use crate::status::DropReason;
use crate::wake_filter::when_woken;
use crate::wire::decoder::FrameDecoder;
use crate::wire::encoder::FrameEncoder;
use crate::wire::fragment::Reassembler;
use crate::wire::frame::{Flags, FrameKind, Header, LENGTH_BYTES};
use crate::wire::hello::Hello;
use bytes::BufMut;
use holm_raft_core::probe::{self, Periodic, Probe};
use holm_raft_core::{MemberId, bug};
use std::convert::Infallible;
use std::fmt;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, sleep_until};

/// After a write, the write buffer is freed if its capacity exceeds this many write batches.
const BUFFER_BATCHES_MAX: usize = 4;
/// The reader yields to the runtime after delivering this many bytes. Otherwise the consuming tasks
/// could not run while more data is readable, and their queues would overflow.
const YIELD_BYTES: usize = 256 << 10;
/// The minimum rate, in bytes per second, at which the rest of a partly received frame must arrive.
///
/// A frame's length field may have been corrupted in transit. Without this limit, the reader would
/// keep waiting for the missing bytes and consume the following frames in their place.
const FRAME_BYTES_PER_SECOND_MIN: u32 = 16 << 10;
/// The reason code in a close frame that means: the two members use another connection.
pub(crate) const CLOSE_DUPLICATE: u8 = 1;

/// A connection that has completed its handshake, so that the peer's identity is known.
pub(crate) struct Connection {
    pub(crate) reader: Box<dyn AsyncRead + Send + Unpin>,
    pub(crate) writer: Box<dyn AsyncWrite + Send + Unpin>,
    /// The frame decoder. It may already hold bytes that were read past the end of the handshake.
    pub(crate) decoder: FrameDecoder,
    pub(crate) encoder: FrameEncoder,
    /// The process at the other end.
    pub(crate) process: ProcessId,
    /// The side that dialled. If the peer dialled, it is still waiting for the welcome frame.
    pub(crate) dialler: Dialler,
    /// The time at which the handshake began. The peer is known to have been alive after this time.
    pub(crate) handshake_started_at: Instant,
    /// The round-trip time that the handshake has measured.
    pub(crate) round_trip: Option<Duration>,
}

/// The side that dialled a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dialler {
    Local,
    Peer,
}

/// The way in which [`run`] uses a connection.
#[derive(Debug)]
pub(crate) enum Mode {
    /// Carry frames until the receiver signals that another connection has superseded this one.
    Live(oneshot::Receiver<()>),
    /// The connection is a duplicate: send a close frame, and keep reading frames that are in
    /// flight.
    Draining,
}

/// The reason why a connection ended.
#[derive(Debug)]
pub(crate) enum CloseReason {
    /// The peer closed the connection as a duplicate of another one.
    Duplicate,
    /// Another connection superseded this one, and draining has finished.
    Drained,
    /// The encryption key is nearly exhausted. Reconnecting negotiates a new key.
    KeyExhausted,
    /// An I/O or protocol error occurred, the peer closed the connection, or a read timed out.
    Failed(String),
}

impl fmt::Display for CloseReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Duplicate => write!(f, "the peer closed the connection as a duplicate"),
            Self::Drained => write!(f, "replaced by another connection"),
            Self::KeyExhausted => write!(f, "the connection's key must be renewed"),
            Self::Failed(reason) => write!(f, "{reason}"),
        }
    }
}

/// Reads and writes `connection` concurrently until it ends, and returns the reason.
pub(crate) async fn run(
    connection: Connection,
    shared: Arc<Shared>,
    peer: Arc<PeerHandle>,
    mode: Mode,
) -> CloseReason {
    let Connection { mut reader, mut writer, mut decoder, mut encoder, process, dialler, .. } =
        connection;

    // The source of a frame may not know this member's limit yet, or run a version that ignores it.
    decoder.set_frame_limit(Limits::FRAME_BYTES_MOST);
    bug!(FrameLimitsMustMatch => decoder.set_frame_limit(shared.limits.frame_bytes_max));

    let io = ConnectionIo { shared: &shared, peer: &peer, member: process.member };
    tokio::select! { biased;
        reason = when_woken(io.read(&mut reader, &mut decoder)) => reason,
        reason = when_woken(io.write(&mut writer, &mut encoder, dialler, mode)) => reason,
    }
}

/// The context that the reader and the writer of a connection share.
#[derive(Clone, Copy)]
struct ConnectionIo<'a> {
    shared: &'a Shared,
    peer: &'a Arc<PeerHandle>,
    member: MemberId,
}

impl<'a> ConnectionIo<'a> {
    fn path(self) -> MutexGuard<'a, Path> {
        self.peer.path(PathKind::Direct)
    }

    /// The read loop: decodes frames and handles each, until the connection fails, times out or is
    /// closed.
    async fn read(
        self,
        reader: &mut (impl AsyncRead + Unpin),
        decoder: &mut FrameDecoder,
    ) -> CloseReason {
        let mut frame_deadline = FrameDeadline::default();
        let limits = &self.shared.limits;
        // Fragments may belong to a Raft message or to a control message (note).
        let mut reassembler = Reassembler::new(limits.message_bytes_max.max(limits.note_bytes_max));
        // Yield to the runtime after half an inbound channel of frames, so that the application can
        // drain it.
        let mut budget =
            YieldBudget { frames: 0, frames_max: limits.inbound_frames_max / 2, bytes: 0 };
        let mut timer = pin!(sleep_until(self.shared.started_at));

        loop {
            match decoder.next_frame() {
                Ok(Some(frame)) => {
                    frame_deadline = FrameDeadline::default();
                    let bytes = LENGTH_BYTES + Header::BYTES + frame.body.len();
                    self.peer.record_received(1, bytes);

                    let received =
                        handle_frame(self.shared, self.peer, self.member, &mut reassembler, frame);
                    if let ControlFlow::Break(reason) = received {
                        return reason;
                    }

                    budget.spend(bytes).await;
                    continue;
                }
                Ok(None) => (),
                Err(error) => {
                    self.peer.record_dropped(DropReason::from_frame_error(&error), 1);
                    return CloseReason::Failed(format!("the peer sent {error}"));
                }
            }

            // More bytes are needed. Two deadlines limit the wait: one for any byte, and one for
            // the rest of a partly received frame.
            let length = decoder.partial_frame_length();
            let now = self.shared.now();
            let (idle_timeout, silent_at) = {
                let mut path = self.path();
                let policy = self.shared.keepalive_policy();
                path.is_receiving = length > 0 || reassembler.is_incomplete();
                (path.keepalive.timeout(&policy), path.keepalive.deadline(&policy))
            };

            // The length may be corrupt, so only received bytes extend the deadline, and only up to
            // the size of an ordinary frame.
            let ordinary_bytes = limits.frame_bytes_max.max(Limits::FRAME_BYTES_DEFAULT);
            let received = decoder.buffer().len().min(ordinary_bytes);
            let incomplete_at = frame_deadline.get(received, idle_timeout, now);

            // While the reader waits, a send can bring `silent_at` forward, but to no less than
            // `idle_timeout` after that send. Waking that often therefore misses no deadline.
            let wait = silent_at.min(incomplete_at).saturating_sub(now).min(idle_timeout);

            // A timer that is too early only repeats this iteration, so most reads leave it alone.
            let instant = self.shared.started_at + now;
            let wake_at = instant + wait;
            if timer.deadline() <= instant || timer.deadline() > wake_at {
                timer.as_mut().reset(wake_at);
            }

            let read = tokio::select! { biased;
                read = reader.read_buf(decoder.buffer()) => Some(read),
                () = &mut timer => None,
            };
            match read {
                Some(Ok(0)) => return CloseReason::Failed("the peer closed the connection".into()),
                Some(Ok(_)) => self.path().keepalive.on_received(self.shared.now()),
                Some(Err(error)) => return CloseReason::Failed(format!("reading failed: {error}")),
                None if now >= silent_at => {
                    return CloseReason::Failed(format!("nothing received for {idle_timeout:.0?}"));
                }
                None if now >= incomplete_at => {
                    return CloseReason::Failed(slow_frame_message(length, idle_timeout));
                }
                // `now` precedes the wait. The next iteration checks the current deadlines.
                None => (),
            }
        }
    }

    /// The write loop: writes batches of queued frames and periodic keepalive pings, until a write
    /// fails, the key is nearly exhausted, or another connection supersedes this one.
    async fn write(
        self,
        writer: &mut (impl AsyncWrite + Unpin),
        out: &mut FrameEncoder,
        dialler: Dialler,
        mode: Mode,
    ) -> CloseReason {
        // Any other mode marks a duplicate connection, which only sends a close frame.
        let Mode::Live(mut superseded) = mode else { return self.close(writer, out).await };

        let Shared { limits, started_at, .. } = self.shared;
        let mut scheduler = Scheduler::new(self.shared, self.peer);
        if dialler == Dialler::Peer {
            // A peer that dialled is still waiting for the confirmation of its connection.
            self.encode_welcome(out);
        }

        let mut ping_timer = pin!(sleep_until(*started_at));
        let ping_due_at = || self.path().keepalive.ping_due_at(&self.shared.keepalive_policy());
        loop {
            // A timer that is too early only repeats this iteration, so most writes leave it alone.
            let ping_at = *started_at + ping_due_at();
            if ping_timer.is_elapsed() || ping_timer.deadline() > ping_at {
                ping_timer.as_mut().reset(ping_at);
            }

            tokio::select! { biased;
                _ = &mut superseded => {
                    if let Err(error) = self.finish_fragmented(writer, out, &mut scheduler).await {
                        return CloseReason::Failed(format!("writing failed: {error}"));
                    }
                    return self.close(writer, out).await;
                }
                () = scheduler.wait_for_work() => (),
                () = &mut ping_timer => (),
            }

            let now = self.shared.now();
            if now >= ping_due_at() {
                probe::emit(|| Probe::Periodic(Periodic::Ping(self.peer.node)));
                let timestamp = self.path().ping(now);
                // `None` addresses the ping to the direct peer, not to a member behind a relay.
                scheduler.encode_signal(out, None, FrameKind::Ping, timestamp);
            }

            scheduler.fill_batch(out);
            if out.pending_bytes() == 0 {
                continue;
            }

            let written = tokio::select! { biased;
                written = write_and_flush(writer, out) => written,
                never = self.watch_blocked_write() => match never {},
            };
            if let Err(error) = written {
                return CloseReason::Failed(format!("writing failed: {error}"));
            }
            self.peer.record_sent(scheduler.take_frame_count(), out.pending_bytes());

            // Empty the buffer, and free it if it has grown beyond this many bytes.
            out.clear(limits.write_batch_bytes.saturating_mul(BUFFER_BATCHES_MAX));
            if out.needs_new_key() {
                return CloseReason::KeyExhausted;
            }
        }
    }

    /// Requires signs of life from the peer for as long as a write is blocked, because no ping can
    /// be sent meanwhile.
    async fn watch_blocked_write(self) -> Infallible {
        let timing = &self.shared.timing;
        loop {
            sleep(timing.keepalive_interval).await;
            self.path().keepalive.expect_response(self.shared.now(), timing);
        }
    }

    /// Writes the remaining fragments of a partly sent message. All other queued messages are left
    /// for the connection that replaces this one.
    async fn finish_fragmented(
        self,
        writer: &mut (impl AsyncWrite + Unpin),
        out: &mut FrameEncoder,
        scheduler: &mut Scheduler<'_>,
    ) -> std::io::Result<()> {
        while scheduler.encode_next_fragment(out) {
            write_and_flush(writer, out).await?;
            self.peer.record_sent(scheduler.take_frame_count(), out.pending_bytes());
            // Empty the buffer and free it (keep 0 bytes of capacity).
            out.clear(0);
        }
        Ok(())
    }

    /// Encodes the welcome frame, which confirms to the dialling peer that its connection was
    /// accepted. On an insecure link, the frame also identifies this member.
    fn encode_welcome(self, out: &mut FrameEncoder) {
        let header = Header::new(FrameKind::Welcome, self.shared.me.node, self.member.node);
        if out.is_encrypted() {
            return out.encode_frame(header, |_| ());
        }

        let hello = Hello::local(self.shared);
        out.encode_frame(header, |sink| hello.encode(sink.fields()));
    }

    /// Sends a close frame that marks this connection as a duplicate, then waits so that the
    /// peer's frames in flight can still be read.
    async fn close(
        self,
        writer: &mut (impl AsyncWrite + Unpin),
        out: &mut FrameEncoder,
    ) -> CloseReason {
        let header = Header::new(FrameKind::Close, self.shared.me.node, self.member.node);
        // Discard any buffered frames, so that only the close frame is written.
        out.clear(0);
        out.encode_frame(header.with_flags(Flags::NONE), |sink| {
            sink.fields().put_u8(CLOSE_DUPLICATE)
        });

        if write_and_flush(writer, out).await.is_ok() {
            self.peer.record_sent(1, out.pending_bytes());
            sleep(self.shared.drain_timeout(self.peer)).await;
        }
        CloseReason::Drained
    }
}

/// The deadline for the rest of a partly received frame.
#[derive(Default)]
struct FrameDeadline {
    /// The time at which the first bytes of the frame were seen.
    started_at: Option<Duration>,
}

impl FrameDeadline {
    /// Returns the time by which more than the `received` bytes of a frame must have arrived: after
    /// `idle_timeout` plus their transfer time at `FRAME_BYTES_PER_SECOND_MIN`.
    fn get(&mut self, received: usize, idle_timeout: Duration, now: Duration) -> Duration {
        if received == 0 {
            return Duration::MAX;
        }

        let bytes = u32::try_from(received).unwrap_or(u32::MAX);
        let transfer_time = Duration::from_secs(bytes.into()) / FRAME_BYTES_PER_SECOND_MIN;
        (*self.started_at.get_or_insert(now) + transfer_time).saturating_add(idle_timeout)
    }
}

/// Returns the error message for a frame that has missed its deadline.
fn slow_frame_message(length: usize, idle_timeout: Duration) -> String {
    format!(
        "a frame of {length} bytes took longer than {idle_timeout:.0?} plus a second for each \
         {FRAME_BYTES_PER_SECOND_MIN} bytes; give a slow link a smaller frame_bytes_max"
    )
}

/// Counts the frames and bytes that the reader has delivered since it last yielded to the runtime.
struct YieldBudget {
    frames: usize,
    /// The number of frames after which the reader yields: half the capacity of the inbound
    /// channel. The channel therefore does not overflow if the application drains it at each yield.
    frames_max: usize,
    bytes: usize,
}

impl YieldBudget {
    /// Counts one delivered frame of `bytes` bytes, and yields to the runtime if the budget is
    /// exhausted.
    async fn spend(&mut self, bytes: usize) {
        self.frames += 1;
        self.bytes += bytes;

        if self.frames >= self.frames_max || self.bytes >= YIELD_BYTES {
            self.frames = 0;
            self.bytes = 0;
            yield_now().await;
        }
    }
}

/// Writes all encoded frames and flushes the writer. A simulated socket sends nothing until it is
/// flushed.
pub(crate) async fn write_and_flush(
    writer: &mut (impl AsyncWrite + Unpin),
    out: &FrameEncoder,
) -> std::io::Result<()> {
    writer.write_all_buf(&mut out.unwritten()).await?;
    writer.flush().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};

    /// Delivers frames of the given sizes. Returns, for each frame, how many times another task on
    /// the same thread had run by then.
    async fn yields_after(frames: &[usize]) -> Vec<usize> {
        let run_count = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&run_count);
        let other = tokio::task::spawn(async move {
            loop {
                counter.fetch_add(1, Ordering::Relaxed);
                yield_now().await;
            }
        });
        let (mut budget, mut after) =
            (YieldBudget { frames: 0, frames_max: 3, bytes: 0 }, Vec::new());
        for bytes in frames {
            budget.spend(*bytes).await;
            after.push(run_count.load(Ordering::Relaxed));
        }
        other.abort();
        after
    }

    #[test]
    fn partial_frame_has_completion_deadline() {
        let (idle_timeout, second) = (Duration::from_secs(2), Duration::from_secs(1));
        let mut deadline = FrameDeadline::default();
        let length = 2 * usize::try_from(FRAME_BYTES_PER_SECOND_MIN).unwrap();
        assert_eq!(deadline.get(0, idle_timeout, Duration::ZERO), Duration::MAX);
        // First only part of the length field has arrived, then two seconds' worth of bytes.
        assert!(deadline.get(4, idle_timeout, second) < 4 * second);
        for now in [2 * second, 4 * second] {
            assert_eq!(deadline.get(length, idle_timeout, now), 5 * second);
        }
    }

    #[tokio::test]
    async fn reader_yields_after_frame_or_byte_budget() {
        assert_eq!(yields_after(&[1; 7]).await, [0, 0, 1, 1, 1, 2, 2]);
        let half = YIELD_BYTES / 2;
        assert_eq!(yields_after(&[half; 5]).await, [0, 1, 1, 2, 2]);
        assert_eq!(yields_after(&[half - 1, half, 1, 1]).await, [0, 0, 1, 1]);
    }
}
