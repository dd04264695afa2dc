//! Simulated TCP connections. A [`Connection`] has one pipe per direction. Bytes arrive in order or
//! not at all, and may be split differently than they were written.

use super::{Net, NetworkState};
use crate::common::random::Random;
use crate::node_sim::context::activity::{self, Activity};
use std::collections::{BTreeSet, VecDeque};
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

/// A connection between two members. End 0 is the dialler.
pub(super) struct Connection {
    ends: [u64; 2],
    /// The number of the process at each end when the connection was made.
    boots: [u64; 2],
    states: [EndState; 2],
    /// The pipe that each end writes to.
    pipes: [Pipe; 2],
}

/// The state of a connection at one end.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EndState {
    Open,
    /// This end has been notified that the connection is broken.
    Reset,
    /// This end has closed the connection, or no longer exists.
    Closed,
}

/// The way in which a connection fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionFailure {
    /// Both ends see a reset immediately.
    Reset,
    /// One end sees a reset; the other end is never notified.
    HalfOpen,
    /// Neither end is notified, but no more data arrives.
    Hang,
}

/// One direction of a connection.
struct Pipe {
    segments: VecDeque<Segment>,
    unread: usize,
    /// The time at which all earlier writes will have been transmitted.
    idle_at: Instant,
    /// The latest arrival time so far. Later data must not overtake it.
    last_arrival: Instant,
    /// The time at which the end of the stream arrives, once the writer has closed.
    eof_at: Option<Instant>,
    delivery: Delivery,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

/// The unread bytes of one write.
struct Segment {
    /// The end of the transmission. The latency follows.
    sent_at: Instant,
    arrival: Instant,
    bytes: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Delivery {
    Normal,
    Dropped,
}

impl Pipe {
    const fn new(now: Instant) -> Self {
        Self {
            segments: VecDeque::new(),
            unread: 0,
            idle_at: now,
            last_arrival: now,
            eof_at: None,
            delivery: Delivery::Normal,
            reader: None,
            writer: None,
        }
    }

    fn wake(&mut self) {
        let both = [self.reader.take(), self.writer.take()];
        for waker in both.into_iter().flatten() {
            waker.wake();
        }
    }
}

impl Connection {
    pub(super) const fn new(ends: [u64; 2], boots: [u64; 2], now: Instant) -> Self {
        let pipes = [Pipe::new(now), Pipe::new(now)];
        Self { ends, boots, states: [EndState::Open; 2], pipes }
    }

    /// Postpones the arrival of all data in flight from `from` to `to` until at least `time`.
    pub(super) fn delay(&mut self, from: u64, to: u64, time: Instant) {
        for side in [0, 1] {
            if (self.ends[side], self.ends[1 - side]) != (from, to) {
                continue;
            }

            let pipe = &mut self.pipes[side];
            for segment in &mut pipe.segments {
                segment.arrival = segment.arrival.max(time);
            }
            pipe.last_arrival = pipe.last_arrival.max(time);
            pipe.eof_at = pipe.eof_at.map(|eof_at| eof_at.max(time));
            pipe.wake();
        }
    }

    fn connects(&self, one: u64, other: u64) -> bool {
        self.ends == [one, other] || self.ends == [other, one]
    }

    /// Returns whether both ends are open and neither direction drops data.
    fn is_working(&self) -> bool {
        self.states == [EndState::Open; 2]
            && self.pipes.iter().all(|pipe| pipe.delivery == Delivery::Normal)
    }

    /// Marks one end as reset, and wakes all waiting readers and writers.
    fn reset(&mut self, side: usize) {
        if self.states[side] == EndState::Open {
            self.states[side] = EndState::Reset;
        }
        self.wake();
    }

    fn wake(&mut self) {
        for pipe in &mut self.pipes {
            pipe.wake();
        }
    }

    /// Makes both directions drop all data, without notifying either end.
    fn silence(&mut self) {
        for pipe in &mut self.pipes {
            pipe.delivery = Delivery::Dropped;
        }
    }

    /// Closes one end. The other end sees the end of the stream at `time`, or after the data in
    /// flight if that is later.
    fn close(&mut self, side: usize, time: Instant) {
        if self.states[side] != EndState::Closed {
            self.states[side] = EndState::Closed;
            self.pipes[side].eof_at = Some(time.max(self.pipes[side].last_arrival));
            self.wake();
        }
    }
}

impl NetworkState {
    /// Transmits the data that is queued from `from` to `to` at the link's current bandwidth.
    pub(super) fn reschedule(&mut self, from: u64, to: u64) {
        let link = &self.links[&(from, to)];
        let now = Instant::now();
        for connection in self.connections.values_mut().filter(|it| it.connects(from, to)) {
            let pipe = &mut connection.pipes[usize::from(connection.ends[0] != from)];
            let is_eof_behind_data = pipe.eof_at == Some(pipe.last_arrival);
            pipe.idle_at = now;
            pipe.last_arrival = now;

            for segment in &mut pipe.segments {
                if segment.sent_at > now {
                    let latency = segment.arrival - segment.sent_at;
                    pipe.idle_at += link.transmission_time(segment.bytes.len());
                    segment.sent_at = pipe.idle_at;
                    segment.arrival = pipe.last_arrival.max(pipe.idle_at + latency);
                }
                pipe.last_arrival = segment.arrival;
            }

            if is_eof_behind_data {
                pipe.eof_at = Some(pipe.last_arrival);
            }
            pipe.wake();
        }
    }

    /// Applies a failure to every working connection between two members, and returns the number of
    /// those connections.
    pub(super) fn fail(&mut self, one: u64, other: u64, failure: ConnectionFailure) -> u64 {
        let mut failed = 0;
        for connection in self.connections.values_mut() {
            if !connection.connects(one, other) || !connection.is_working() {
                continue;
            }

            failed += 1;
            self.disturbances.record_fault();
            match failure {
                ConnectionFailure::Reset => {
                    connection.reset(0);
                    connection.reset(1);
                }
                ConnectionFailure::Hang => connection.silence(),
                ConnectionFailure::HalfOpen => {
                    connection.silence();
                    connection.reset(usize::from(self.random.one_in(2)));
                }
            }
        }
        failed
    }

    /// Closes all connection ends of a host whose process was killed. Each peer is notified after
    /// the link's latency.
    pub(super) fn close_all(&mut self, host: u64, now: Instant) {
        let Self { connections, links, random, .. } = self;
        for connection in connections.values_mut() {
            for side in [0, 1] {
                let from = connection.ends[side];
                let to = connection.ends[1 - side];
                if from == host {
                    connection.close(side, now + links[&(from, to)].latency(random));
                }
            }
        }

        self.remove_closed();
    }

    /// Drops all connection ends of a host that lost power, without notifying its peers.
    pub(super) fn abandon_all(&mut self, host: u64) {
        for connection in self.connections.values_mut() {
            for side in [0, 1] {
                if connection.ends[side] == host {
                    connection.states[side] = EndState::Closed;
                }
            }
        }

        self.remove_closed();
    }

    fn remove_closed(&mut self) {
        self.connections.retain(|_, connection| connection.states != [EndState::Closed; 2]);
    }

    /// Reads the bytes that have arrived at one end of a connection, or reports when to try again.
    fn read(
        &mut self,
        connection_id: u64,
        side: usize,
        context: &Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> ReadResult {
        let Some(connection) = self.connections.get_mut(&connection_id) else {
            return ReadResult::Reset;
        };
        if connection.states[side] != EndState::Open {
            return ReadResult::Reset;
        }

        // Each end (`side` 0 or 1) reads from the pipe that the other end writes to.
        let from = connection.ends[1 - side];
        let to = connection.ends[side];
        let is_cut = self.links[&(from, to)].is_cut();
        let pipe = &mut connection.pipes[1 - side];
        pipe.reader = Some(context.waker().clone());
        if pipe.delivery == Delivery::Dropped || is_cut {
            return ReadResult::Nothing;
        }

        // One read may return the bytes of several writes.
        let now = Instant::now();
        while self.is_adversarial
            && pipe.segments.get(1).is_some_and(|next| next.arrival <= now)
            && let Some(next) = pipe.segments.remove(1)
        {
            pipe.segments[0].bytes.extend(next.bytes);
        }

        let Some(Segment { arrival, bytes, .. }) = pipe.segments.front_mut() else {
            return match pipe.eof_at {
                None => ReadResult::Nothing,
                Some(time) if time > now => ReadResult::Later(time),
                // `Done` with no bytes in the buffer signals the end of the stream.
                Some(_) => ReadResult::Done,
            };
        };
        if *arrival > now {
            return ReadResult::Later(*arrival);
        }

        let count = partial_len(bytes.len().min(buffer.remaining()), &mut self.random);
        buffer.put_slice(&bytes[..count]);
        bytes.drain(..count);
        if bytes.is_empty() {
            pipe.segments.pop_front();
        }

        // The read has freed a part of the window, for which the writer may be waiting.
        pipe.unread -= count;
        if let Some(writer) = pipe.writer.take() {
            writer.wake();
        }
        ReadResult::Done
    }

    /// Queues bytes at one end of a connection, with an arrival time given by the link's bandwidth
    /// and latency. May accept only part of the bytes, and blocks while the window is full.
    fn write(
        &mut self,
        connection_id: u64,
        side: usize,
        context: &Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Self { connections, links, random, hosts, disturbances, .. } = self;
        let Some(connection) = connections.get_mut(&connection_id) else {
            return connection_reset();
        };
        if connection.states[side] != EndState::Open {
            return connection_reset();
        }

        let from = connection.ends[side];
        let to = connection.ends[1 - side];
        let host = &hosts[&to];
        let is_delivering = connection.pipes[side].delivery == Delivery::Normal;
        if is_delivering && host.is_on() && host.boot != connection.boots[1 - side] {
            // The peer has restarted and does not know the connection, so it responds with a reset.
            super::count_event("writes to a machine that was started anew");
            connection.reset(side);
            return connection_reset();
        }

        let pipe = &mut connection.pipes[side];
        let link = &links[&(from, to)];
        let free_space = link.window().saturating_sub(pipe.unread);
        if free_space == 0 {
            super::count_event("writes that had to wait");
            pipe.writer = Some(context.waker().clone());
            return Poll::Pending;
        }

        // The bytes are sent after all earlier writes, and never arrive before those writes.
        let count = partial_len(bytes.len().min(free_space), random);
        let now = Instant::now();
        let latency = link.latency(random);
        pipe.idle_at = pipe.idle_at.max(now) + link.transmission_time(count);
        pipe.last_arrival = pipe.last_arrival.max(pipe.idle_at + latency);

        // A lost packet may cause an election, which takes longer than the retransmission.
        disturbances.record_delay(pipe.last_arrival - now);
        if latency > link.usual_latency_max() {
            disturbances.record_fault();
        }

        activity::record_many(from, Activity::Byte, count as u64);
        let mut written = bytes[..count].to_vec();
        if count > 0 && link.flips_bit(random) {
            super::count_event("bits that flipped on a link");
            disturbances.record_fault();
            let offset = random.below(u64::try_from(count).expect("usize fits in u64"));
            written[usize::try_from(offset).expect("the index is below a length")] ^=
                1 << random.below(8);
        }

        pipe.segments.push_back(Segment {
            sent_at: pipe.idle_at,
            arrival: pipe.last_arrival,
            bytes: written,
        });
        pipe.unread += count;
        if let Some(reader) = pipe.reader.take() {
            reader.wake();
        }
        Poll::Ready(Ok(count))
    }
}

impl Net {
    /// Returns whether `members` have all connections that the topology allows, and no broken one.
    pub(crate) fn is_fully_connected(&self, members: &BTreeSet<u64>) -> bool {
        let state = self.state();
        let is_connected = |from: u64, to: u64| {
            let connections = state.connections.values();
            let mut between =
                connections.filter(|connection| connection.connects(from, to)).peekable();
            between.peek().is_some() && between.all(Connection::is_working)
        };

        let pairs = members.iter().flat_map(|from| members.iter().map(move |to| (*from, *to)));
        let mut links =
            pairs.filter(|&(from, to)| from != to && self.0.topology.may_dial(from, to));
        links.all(|(from, to)| is_connected(from, to))
    }

    /// Returns whether the first member has dialled a connection to the second that still works.
    pub(crate) fn has_dialled(&self, one: u64, other: u64) -> bool {
        let state = self.state();
        state
            .connections
            .values()
            .any(|connection| connection.ends == [one, other] && connection.is_working())
    }
}

/// The result of a read.
enum ReadResult {
    /// The read returned bytes, or the end of the stream.
    Done,
    /// The next data arrives at this time.
    Later(Instant),
    /// No data will arrive until the reader is woken.
    Nothing,
    Reset,
}

/// Returns the length of a possibly partial read or write: usually `count`, sometimes less.
fn partial_len(count: usize, random: &mut Random) -> usize {
    if count == 0 || !random.one_in(6) {
        return count;
    }

    let max = u64::try_from(count).expect("usize fits in u64");
    usize::try_from(random.between(1, max)).expect("at most a usize")
}

fn connection_reset() -> Poll<io::Result<usize>> {
    Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()))
}

/// One end of a connection, shared by its reader and writer. Dropping both closes the end.
struct End {
    net: Net,
    connection_id: u64,
    side: usize,
}

impl Drop for End {
    /// Closes this end. The peer sees the end of the stream after the link's latency.
    fn drop(&mut self) {
        let mut state = self.net.state();
        let NetworkState { connections, links, random, .. } = &mut *state;
        if let Some(connection) = connections.get_mut(&self.connection_id) {
            let from = connection.ends[self.side];
            let to = connection.ends[1 - self.side];
            connection.close(self.side, Instant::now() + links[&(from, to)].latency(random));
        }

        state.remove_closed();
    }
}

/// The reading half of an end.
pub(super) struct Reader {
    end: Arc<End>,
    /// The arrival time for which the reader waits, and its timer.
    timer: Option<(Instant, Pin<Box<Sleep>>)>,
}

/// The writing half of an end.
pub(super) struct Writer {
    end: Arc<End>,
}

/// Creates the reader and the writer for one end of a connection.
pub(super) fn split_end(net: Net, connection_id: u64, side: usize) -> (Reader, Writer) {
    let end = Arc::new(End { net, connection_id, side });
    (Reader { end: Arc::clone(&end), timer: None }, Writer { end })
}

impl AsyncRead for Reader {
    /// Reads from the connection, sleeping until the arrival time if the next data is still in
    /// flight.
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { end, timer } = self.get_mut();
        loop {
            let read = end.net.state().read(end.connection_id, end.side, context, buffer);
            match read {
                ReadResult::Done => return Poll::Ready(Ok(())),
                ReadResult::Reset => {
                    return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
                }
                ReadResult::Nothing => return Poll::Pending,
                ReadResult::Later(time) => {
                    // madsim never cancels a timer, and runs each for at least a millisecond. With
                    // a new timer on each poll, the wake-ups would multiply on a shorter link.
                    timer.take_if(|(arrival, _)| *arrival != time);

                    let (_, sleep) =
                        timer.get_or_insert_with(|| (time, Box::pin(sleep_until(time))));
                    if sleep.as_mut().poll(context).is_pending() {
                        return Poll::Pending;
                    }
                }
            }
        }
    }
}

impl AsyncWrite for Writer {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Self { end } = self.get_mut();
        end.net.state().write(end.connection_id, end.side, context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
