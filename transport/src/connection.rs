//! A connection whose two ends have identified each other: `run` reads and writes it until it ends.
//! It answers pings, delivers what arrives, and notices when the other end has gone silent.

use crate::frame::{Flags, FrameKind, Head, LENGTH_BYTES};
use crate::hello::Hello;
use crate::incoming::Incoming;
use crate::outgoing::Outgoing;
use crate::peer::PeerHandle;
use crate::pieces::Assembly;
use crate::receive::receive;
use crate::scheduler::Scheduler;
use crate::shared::Shared;
use crate::status::Lost;
use bytes::BufMut;
use holm_raft_core::MemberId;
use std::fmt;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// A write buffer that long frames have grown beyond this many batches is freed.
const BUFFER_BATCHES_MAX: usize = 4;
/// After delivering this many bytes, the reader yields: the tasks that consume them must run, or
/// their queues would fill as long as there is more to read.
const TURN_BYTES: usize = 256 << 10;
/// The slowest rate at which a frame may arrive once it has begun, in bytes. Its length may have
/// been altered in transit: without this limit the reader would wait for bytes that never come, and
/// take the following frames for them.
const FRAME_BYTES_PER_SECOND_MIN: u32 = 16 << 10;
/// The reason in a close frame: another connection between the two members is in use.
pub(crate) const CLOSE_DUPLICATE: u8 = 1;

/// A connection whose other end has identified itself.
pub(crate) struct Connection {
    pub(crate) reader: Box<dyn AsyncRead + Send + Unpin>,
    pub(crate) writer: Box<dyn AsyncWrite + Send + Unpin>,
    /// Holds what was read beyond the handshake.
    pub(crate) incoming: Incoming,
    pub(crate) outgoing: Outgoing,
    /// The member at the other end.
    pub(crate) member: MemberId,
    /// The number of its start.
    pub(crate) start: u64,
    /// Who dialled. If the peer did, it still needs its welcome.
    pub(crate) by: By,
    /// When the handshake began: the peer has answered since then.
    pub(crate) since: Instant,
}

/// Who dialled a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum By {
    Me,
    Peer,
}

/// A connection's job.
#[derive(Debug)]
pub(crate) enum Mode {
    /// Carry frames, until it is superseded.
    Live(oneshot::Receiver<()>),
    /// Tell the other end why it is closed, and read until that has arrived.
    Draining,
}

/// How a connection ended.
#[derive(Debug)]
pub(crate) enum End {
    /// The peer closed it, because another connection is in use.
    Duplicate,
    /// It was superseded, and has been drained.
    Drained,
    /// Its key has sealed nearly as much as it may: a new connection brings a new key.
    KeyUsedUp,
    /// It broke, or the peer has gone.
    Failed(String),
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Duplicate => write!(f, "the peer closed it as a duplicate"),
            Self::Drained => write!(f, "another connection replaced it"),
            Self::KeyUsedUp => write!(f, "its key must be renewed"),
            Self::Failed(why) => write!(f, "{why}"),
        }
    }
}

/// Reads and writes a connection until it ends.
pub(crate) async fn run(
    connection: Connection,
    shared: Arc<Shared>,
    peer: Arc<PeerHandle>,
    mode: Mode,
) -> End {
    let Connection { mut reader, mut writer, mut incoming, mut outgoing, member, by, .. } =
        connection;
    incoming.allow(shared.limits.frame_bytes_max);
    let ends = Io { shared: &shared, peer: &peer, member };
    tokio::select! { biased;
        end = ends.read(&mut reader, &mut incoming) => end,
        end = ends.write(&mut writer, &mut outgoing, by, mode) => end,
    }
}

/// What reading and writing share.
#[derive(Clone, Copy)]
struct Io<'a> {
    shared: &'a Shared,
    peer: &'a Arc<PeerHandle>,
    member: MemberId,
}

impl Io<'_> {
    async fn read(self, reader: &mut (impl AsyncRead + Unpin), incoming: &mut Incoming) -> End {
        let silence = self.shared.timing.keepalive_timeout;
        let mut deadline = ReadDeadline { silence, begun: None };
        let limits = &self.shared.limits;
        let mut assembly = Assembly::new(limits.message_bytes_max.max(limits.note_bytes_max));
        let mut budget =
            YieldBudget { frames: 0, frames_max: limits.inbound_frames_max / 2, bytes: 0 };
        loop {
            match incoming.next() {
                Ok(Some(frame)) => {
                    deadline.begun = None;
                    let bytes = LENGTH_BYTES + Head::BYTES + frame.body.len();
                    self.peer.received(1, bytes);
                    let received =
                        receive(self.shared, self.peer, self.member, &mut assembly, frame);
                    if let ControlFlow::Break(end) = received {
                        return end;
                    }
                    budget.spend(bytes).await;
                    continue;
                }
                Ok(None) => (),
                Err(error) => {
                    self.peer.lost(Lost::of(&error), 1);
                    return End::Failed(format!("the peer sent {error}"));
                }
            }
            let (wait, missing) = deadline.lasts(incoming.begun(), Instant::now());
            match timeout(wait, reader.read_buf(incoming.buffer())).await {
                Ok(Ok(0)) => return End::Failed("the peer closed the connection".into()),
                Ok(Ok(_)) => (),
                Ok(Err(error)) => return End::Failed(format!("reading failed: {error}")),
                Err(_) => return End::Failed(deadline.is_over(missing)),
            }
        }
    }

    async fn write(
        self,
        writer: &mut (impl AsyncWrite + Unpin),
        out: &mut Outgoing,
        by: By,
        mode: Mode,
    ) -> End {
        let Mode::Live(mut superseded) = mode else { return self.close(writer, out).await };
        let Shared { limits, timing, .. } = self.shared;
        let mut scheduler = Scheduler::new(self.shared, self.peer);
        let mut ping_at = Instant::now();
        if by == By::Peer {
            self.put_welcome(out);
        }
        loop {
            tokio::select! { biased;
                _ = &mut superseded => {
                    if let Err(error) = self.finish(writer, out, &mut scheduler).await {
                        return End::Failed(format!("writing failed: {error}"));
                    }
                    return self.close(writer, out).await;
                }
                () = scheduler.waits() => (),
                () = sleep_until(ping_at) => (),
            }
            if Instant::now() >= ping_at {
                scheduler.put_signal(out, None, FrameKind::Ping, self.peer.stamp());
                ping_at = Instant::now() + timing.keepalive_interval;
            }
            scheduler.fill(out);
            if let Err(error) = write_out(writer, out).await {
                return End::Failed(format!("writing failed: {error}"));
            }
            self.peer.sent(scheduler.written(), out.bytes());
            out.clear(limits.write_batch_bytes.saturating_mul(BUFFER_BATCHES_MAX));
            if out.needs_new_key() {
                return End::KeyUsedUp;
            }
        }
    }

    /// Writes the remaining pieces of an item that is partly written. Everything else in the queue
    /// is left to the connection that replaces this one.
    async fn finish(
        self,
        writer: &mut (impl AsyncWrite + Unpin),
        out: &mut Outgoing,
        scheduler: &mut Scheduler<'_>,
    ) -> std::io::Result<()> {
        while scheduler.put_rest(out) {
            write_out(writer, out).await?;
            self.peer.sent(scheduler.written(), out.bytes());
            out.clear(0);
        }
        Ok(())
    }

    fn put_welcome(self, out: &mut Outgoing) {
        let head = Head::new(FrameKind::Welcome, self.shared.me.node, self.member.node);
        if out.is_sealed() {
            return out.put(head, |_| ());
        }
        let hello = Hello::of(self.shared);
        out.put(head, |sink| hello.put(sink.fields()));
    }

    /// Says why the connection is closed, and gives the other end time to finish.
    async fn close(self, writer: &mut (impl AsyncWrite + Unpin), out: &mut Outgoing) -> End {
        let head = Head::new(FrameKind::Close, self.shared.me.node, self.member.node);
        out.clear(0);
        out.put(head.with(Flags::NONE), |sink| sink.fields().put_u8(CLOSE_DUPLICATE));
        if write_out(writer, out).await.is_ok() {
            self.peer.sent(1, out.bytes());
            sleep(self.shared.timing.hello_timeout).await;
        }
        End::Drained
    }
}

/// How long the reader waits for more bytes.
struct ReadDeadline {
    /// The limit without any bytes.
    silence: Duration,
    /// When the first bytes of an unfinished frame were seen.
    begun: Option<Instant>,
}

/// What the reader waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Missing {
    Anything,
    /// The rest of a frame of this length in bytes.
    Rest(usize),
}

impl ReadDeadline {
    /// How long to wait, and for what; `length` is that of the unfinished frame, or 0 if there is
    /// none.
    fn lasts(&mut self, length: usize, now: Instant) -> (Duration, Missing) {
        let anything = (self.silence, Missing::Anything);
        if length == 0 {
            self.begun = None;
            return anything;
        }
        let bytes = u32::try_from(length).unwrap_or(u32::MAX);
        let flows = Duration::from_secs(bytes.into()) / FRAME_BYTES_PER_SECOND_MIN;
        let whole = *self.begun.get_or_insert(now) + self.silence + flows;
        let rest = whole.saturating_duration_since(now);
        if rest < self.silence { (rest, Missing::Rest(length)) } else { anything }
    }

    /// Why the connection ends when the wait is over.
    fn is_over(&self, missing: Missing) -> String {
        let silence = self.silence;
        match missing {
            Missing::Anything => format!("nothing arrived for {silence:?}"),
            Missing::Rest(length) => format!(
                "a frame of {length} bytes took longer than {silence:?} plus a second for each \
                 {FRAME_BYTES_PER_SECOND_MIN} bytes; give a slow link a smaller frame_bytes_max"
            ),
        }
    }
}

/// What the reader has delivered since it last yielded.
struct YieldBudget {
    frames: usize,
    /// Low enough that the inbound channel does not overflow if its receiver runs then.
    frames_max: usize,
    bytes: usize,
}

impl YieldBudget {
    /// Counts a delivered frame, and yields if the budget is used up.
    async fn spend(&mut self, bytes: usize) {
        (self.frames, self.bytes) = (self.frames + 1, self.bytes + bytes);
        if self.frames >= self.frames_max || self.bytes >= TURN_BYTES {
            (self.frames, self.bytes) = (0, 0);
            yield_now().await;
        }
    }
}

/// Writes everything, and flushes: a simulated socket sends nothing before that.
pub(crate) async fn write_out(
    writer: &mut (impl AsyncWrite + Unpin),
    out: &Outgoing,
) -> std::io::Result<()> {
    writer.write_all_buf(&mut out.unwritten()).await?;
    writer.flush().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};

    /// How often another task of the same thread has run after each of these frames.
    async fn ran_after(frames: &[usize]) -> Vec<usize> {
        let ran = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&ran);
        let other = tokio::task::spawn(async move {
            loop {
                counted.fetch_add(1, Ordering::Relaxed);
                yield_now().await;
            }
        });
        let (mut budget, mut after) =
            (YieldBudget { frames: 0, frames_max: 3, bytes: 0 }, Vec::new());
        for bytes in frames {
            budget.spend(*bytes).await;
            after.push(ran.load(Ordering::Relaxed));
        }
        other.abort();
        after
    }

    #[tokio::test]
    async fn a_frame_that_has_begun_has_a_time_in_which_it_has_to_be_whole() {
        let (silence, second) = (Duration::from_secs(2), Duration::from_secs(1));
        let mut deadline = ReadDeadline { silence, begun: None };
        let start = Instant::now();
        let length = 2 * usize::try_from(FRAME_BYTES_PER_SECOND_MIN).unwrap();
        let anything = (silence, Missing::Anything);
        // Only the start of its length is there, then the whole length.
        assert_eq!(deadline.lasts(4, start), anything);
        assert_eq!(deadline.lasts(length, start + second), anything);
        assert_eq!(deadline.lasts(length, start + 2 * second), anything);
        let rest = (second, Missing::Rest(length));
        assert_eq!(deadline.lasts(length, start + 3 * second), rest, "though bytes come");
        deadline.begun = None;
        assert_eq!(deadline.lasts(length, start + 3 * second), anything, "another one");
        assert_eq!(deadline.lasts(0, start + 4 * second), anything);
        assert_eq!(deadline.begun, None, "none has begun");
    }

    #[tokio::test]
    async fn others_run_after_so_many_frames_and_after_so_many_bytes() {
        assert_eq!(ran_after(&[1; 7]).await, [0, 0, 1, 1, 1, 2, 2]);
        let half = TURN_BYTES / 2;
        assert_eq!(ran_after(&[half; 5]).await, [0, 1, 1, 2, 2]);
        assert_eq!(ran_after(&[half - 1, half, 1, 1]).await, [0, 0, 1, 1]);
    }
}
