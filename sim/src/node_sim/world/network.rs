//! The simulated network between members. [`Net`] carries their connections and injects failures. A
//! [`Port`] is one member's view of the network and implements `holm::env::Network`.
//!
//! It replaces madsim's network, which is more forgiving than a real one. Here a stream can stall
//! forever, break at one end only, be slow or apply backpressure; a dial through a cut link hangs;
//! and a machine that loses power does not notify its peers. Only dials that the topology allows
//! succeed.

mod pipe;
pub(crate) mod proxy;
mod relays;

use super::calls;
use crate::common::random::Random;
use crate::node_sim::context::disturbances::Disturbances;
use crate::node_sim::context::findings::count_event;
use crate::node_sim::schedule::{Quality, streams};
use holm_runtime::topology::Topology;
use holm_runtime::{Accept, BoxFuture, Listener, Network, RelayedFrame, Stream};
pub(crate) use pipe::ConnectionFailure;
use pipe::{Connection, split_end};
use relays::Relays;
pub(crate) use relays::{LinkSecurity, RelayFaults};
use std::collections::{BTreeMap, VecDeque};
use std::future::{pending, poll_fn};
use std::io::{Error, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use std::{fmt, io};
use tokio::time::{Instant, sleep};

/// The interval at which a connection attempt without a response is repeated, like a TCP SYN.
const SYN_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The buffer of the streams that need a flush.
const WRITE_BUFFER_BYTES: usize = 256;
/// The factor by which the latency of a slow write is higher.
const SLOW_WRITE_FACTOR: u64 = 10;

/// The network between all members.
#[derive(Clone)]
pub(crate) struct Net(Arc<Inner>);

struct Inner {
    topology: Topology,
    state: Mutex<NetworkState>,
    relays: Relays,
}

/// The mutable state of the network: hosts, links and open connections.
struct NetworkState {
    random: Random,
    hosts: BTreeMap<u64, Host>,
    links: BTreeMap<(u64, u64), Link>,
    connections: BTreeMap<u64, Connection>,
    /// The id of the next connection.
    next_connection_id: u64,
    /// The time that each dial spends on resolving its address.
    lookup_time: Duration,
    /// Whether streams may buffer until a flush, and dials and accepts may fail.
    is_adversarial: bool,
    disturbances: Disturbances,
}

/// One member's view of the network.
pub(crate) struct Port {
    net: Net,
    host: u64,
}

/// A member's listener.
struct MemberListener {
    net: Net,
    host: u64,
    boot: u64,
}

impl Net {
    /// Creates a network between the members of a topology, with the given link qualities and relay
    /// fault rates.
    pub(crate) fn new(
        topology: &Topology,
        quality: impl Fn(u64, u64) -> Quality,
        security: LinkSecurity,
        faults: RelayFaults,
        seed: u64,
    ) -> Self {
        let ids = || topology.members.iter().map(|member| member.id);
        let pairs = ids().flat_map(|from| ids().map(move |to| (from, to)));
        let qualities = pairs.map(|(from, to)| ((from, to), Link::new(quality(from, to))));
        let state = NetworkState {
            random: Random::new(seed, streams::NETWORK),
            hosts: topology.members.iter().map(|member| (member.id, Host::new())).collect(),
            links: qualities.collect(),
            connections: BTreeMap::new(),
            next_connection_id: 0,
            lookup_time: Duration::ZERO,
            is_adversarial: false,
            disturbances: Disturbances::default(),
        };

        let random = Random::new(seed, streams::RELAY_FAULTS);
        let relays = Relays::new(security, faults, random, state.disturbances.clone());
        let topology = topology.clone();
        let state = Mutex::new(state);
        Self(Arc::new(Inner { topology, state, relays }))
    }

    /// Returns a member's view of the network.
    pub(crate) fn port(&self, host: u64) -> Arc<dyn Network> {
        Arc::new(Port { net: self.clone(), host })
    }

    /// Makes all further name lookups take this long.
    pub(crate) fn set_lookup_time(&self, time: Duration) {
        self.state().lookup_time = time;
    }

    /// Lets streams buffer until a flush, and lets dials and accepts fail at random.
    pub(crate) fn make_adversarial(&self) {
        self.state().is_adversarial = true;
    }

    /// Returns the record of the cluster that uses this network.
    pub(crate) fn disturbances(&self) -> Disturbances {
        self.state().disturbances.clone()
    }

    pub(crate) fn relays(&self) -> &Relays {
        &self.0.relays
    }

    fn state(&self) -> MutexGuard<'_, NetworkState> {
        self.0.state.lock().expect("lock is not poisoned")
    }

    /// Samples the latency of the next transmission from one member to another.
    fn latency(&self, from: u64, to: u64) -> Duration {
        let state = &mut *self.state();
        state.links[&(from, to)].latency(&mut state.random)
    }

    /// Connects `from` to the member at `address`. Hangs while the link is cut or the target is
    /// off, and forever if the topology forbids the dial.
    async fn dial(&self, from: u64, address: &str) -> std::io::Result<Stream> {
        let lookup_time = self.state().lookup_time;
        if !lookup_time.is_zero() {
            count_event("slow name lookups");
            sleep(lookup_time).await;
        }

        let Some(to) = self.host_at(address) else {
            return Err(Error::new(ErrorKind::NotFound, format!("no host at {address}")));
        };
        if !self.0.topology.may_dial(from, to) {
            // Like a firewall that drops packets, never respond to the dialler.
            pending::<()>().await;
        }

        loop {
            sleep(self.latency(from, to)).await;
            if self.state().can_respond(from, to) {
                break;
            }
            if self.state().misbehaves_one_in(4) {
                return Err(ErrorKind::HostUnreachable.into());
            }
            count_event("connection attempts that nobody answered");
            sleep(SYN_RETRY_INTERVAL).await;
        }

        let result = self.connect(from, to);
        sleep(self.latency(to, from)).await;
        result
    }

    /// Creates a connection, queues one end at the listener of `to`, and returns the other end.
    /// Fails if `to` is not listening.
    fn connect(&self, from: u64, to: u64) -> std::io::Result<Stream> {
        let mut state = self.state();
        // A boot number identifies a host's current process, so that a later restart is detectable.
        let Some(boot) = state.hosts[&to].listening() else {
            return Err(ErrorKind::ConnectionRefused.into());
        };

        let connection_id = state.next_connection_id;
        state.next_connection_id += 1;
        let boots = [state.hosts[&from].boot, boot];
        state.connections.insert(connection_id, Connection::new([from, to], boots, Instant::now()));

        // A buffered stream delivers small writes only when the node flushes them.
        let buffer_bytes = if state.misbehaves_one_in(4) { WRITE_BUFFER_BYTES } else { 0 };

        // End 0 of a connection is the dialler, and end 1 the listener.
        let make_stream = |side, peer: u64| {
            let (reader, writer) = split_end(self.clone(), connection_id, side);
            let writer = tokio::io::BufWriter::with_capacity(buffer_bytes, writer);
            Stream { reader: Box::new(reader), writer: Box::new(writer), from: ip(peer) }
        };
        state.hosts.get_mut(&to).expect("the host exists").enqueue(make_stream(1, from));
        Ok(make_stream(0, to))
    }

    /// Returns the host with the IP address in `address`. A host is reachable on every port.
    fn host_at(&self, address: &str) -> Option<u64> {
        let (target, _port) = address.split_once(':')?;
        let listening = self.0.topology.members.iter().filter(|member| member.address.is_some());
        listening.map(|member| member.id).find(|id| ip(*id) == target)
    }
}

fn ip(host: u64) -> String {
    format!("10.0.0.{host}")
}

impl fmt::Debug for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Port({})", self.host)
    }
}

impl fmt::Debug for MemberListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MemberListener({})", self.host)
    }
}

impl Network for Port {
    fn dial(&self, address: &str) -> BoxFuture<'_, Stream> {
        let address = address.to_owned();
        Box::pin(async move {
            calls::on_network_call(self.host, "dial")?;
            self.net.dial(self.host, &address).await
        })
    }

    /// Starts listening on the member's own address. Fails if the member already listens.
    fn listen(&self, address: &str) -> BoxFuture<'_, Listener> {
        assert_eq!(
            self.net.host_at(address),
            Some(self.host),
            "a member listens on its own address"
        );

        let net = self.net.clone();
        let host = self.host;
        let listen = |()| net.state().hosts.get_mut(&host).expect("the host is a member").listen();
        let result = calls::on_network_call(host, "listen").and_then(listen);
        Box::pin(async move {
            let boot = result?;
            let listener: Listener = Box::new(MemberListener { net, host, boot });
            Ok(listener)
        })
    }

    /// Forwards a frame that this member relays for other members, possibly with an injected fault.
    fn pass_on(&self, frame: RelayedFrame, forward: &mut dyn FnMut(RelayedFrame)) {
        self.net.0.relays.pass_on(self.host, frame, forward);
    }
}

impl Accept for MemberListener {
    /// Waits for the next connection in the host's backlog.
    fn accept(&mut self) -> BoxFuture<'_, Stream> {
        const ACCEPTS_PER_FAILURE: u64 = 200;

        let accept = poll_fn(|context| {
            let mut state = self.net.state();
            match state.hosts.get_mut(&self.host).expect("the host is a member").accept(context) {
                Some(stream) => Poll::Ready(Ok(stream)),
                None => Poll::Pending,
            }
        });

        if let Err(error) = calls::on_network_call(self.host, "accept") {
            return Box::pin(async { Err(error) });
        }
        if self.net.state().misbehaves_one_in(ACCEPTS_PER_FAILURE) {
            return Box::pin(async { Err(ErrorKind::ConnectionAborted.into()) });
        }
        Box::pin(accept)
    }
}

impl Drop for MemberListener {
    fn drop(&mut self) {
        let unaccepted = {
            let mut state = self.net.state();
            state.hosts.get_mut(&self.host).expect("the host is a member").stop_listening(self.boot)
        };
        // Dropping the unaccepted streams closes their connections, which takes the lock, so
        // release it first.
        drop(unaccepted);
    }
}

/// The network state of one machine.
struct Host {
    power: Power,
    /// The number of the current process, which increases with every kill and power cut.
    boot: u64,
    listening: Option<Backlog>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Power {
    On,
    Off,
}

/// The connections that a listener has not accepted yet.
#[derive(Default)]
struct Backlog {
    waiting: VecDeque<Stream>,
    waker: Option<Waker>,
}

impl Host {
    const fn new() -> Self {
        Self { power: Power::On, boot: 0, listening: None }
    }

    /// Returns the number of the listening process, if there is one.
    fn listening(&self) -> Option<u64> {
        self.listening.as_ref().map(|_| self.boot)
    }

    /// Returns whether the machine responds to packets at all, even if only with a refusal.
    fn is_on(&self) -> bool {
        self.power == Power::On
    }

    /// Starts listening, and returns the number of the current process.
    fn listen(&mut self) -> io::Result<u64> {
        if self.listening.is_some() {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        self.listening = Some(Backlog::default());
        Ok(self.boot)
    }

    fn enqueue(&mut self, stream: Stream) {
        if let Some(backlog) = &mut self.listening {
            backlog.waiting.push_back(stream);
            if let Some(waker) = backlog.waker.take() {
                waker.wake();
            }
        }
    }

    /// Pops the next connection from the backlog, or registers the task to be woken when one
    /// arrives.
    fn accept(&mut self, context: &Context<'_>) -> Option<Stream> {
        let backlog = self.listening.as_mut()?;
        let stream = backlog.waiting.pop_front();
        if stream.is_none() {
            backlog.waker = Some(context.waker().clone());
        }
        stream
    }

    /// Closes the listener if it belongs to the process numbered `boot`. Returns the connections
    /// that were never accepted.
    fn stop_listening(&mut self, boot: u64) -> VecDeque<Stream> {
        let is_current = self.boot == boot;
        let backlog = self.listening.take_if(|_| is_current);
        backlog.map(|backlog| backlog.waiting).unwrap_or_default()
    }

    /// Ends the current process and sets the power state. Returns the connections that were never
    /// accepted.
    fn end_process(&mut self, power: Power) -> VecDeque<Stream> {
        let waiting = self.stop_listening(self.boot);
        self.boot += 1;
        self.power = power;
        waiting
    }
}

impl NetworkState {
    /// Returns true with a probability of `1 / count`, but only on an adversarial network.
    const fn misbehaves_one_in(&mut self, count: u64) -> bool {
        self.is_adversarial && self.random.one_in(count)
    }

    /// Returns whether a connection attempt gets any response: the target is on, and neither
    /// direction of the link is cut.
    fn can_respond(&self, from: u64, to: u64) -> bool {
        let is_cut = |from, to| self.links[&(from, to)].is_cut();
        self.hosts[&to].is_on() && !is_cut(from, to) && !is_cut(to, from)
    }
}

impl Net {
    /// Ends a machine's process. Only a machine that keeps its power closes its connections.
    pub(crate) fn end_process(&self, host: u64, power: Power) {
        let mut state = self.state();
        match power {
            Power::On => state.close_all(host, Instant::now()),
            Power::Off => state.abandon_all(host),
        }

        let waiting = state.hosts.get_mut(&host).expect("the host is a member").end_process(power);
        // Dropping the unaccepted streams takes the lock, so release the lock first.
        drop(state);
        drop(waiting);

        self.0.relays.forget(host);
    }

    /// Marks a member's machine as powered on.
    pub(crate) fn power_on(&self, host: u64) {
        self.state().hosts.get_mut(&host).expect("the host is a member").power = Power::On;
    }
}

/// The initial retransmission timeout for a lost packet. As in TCP, it doubles with each further
/// loss.
const RETRANSMIT: Duration = Duration::from_millis(200);
/// A packet whose retransmissions have taken this long is not lost again.
const LOSS_DELAY_LIMIT: Duration = RETRANSMIT.saturating_mul(8);
/// The maximum delay between the end of a cut and TCP's next retransmission.
const MAX_RETRANSMIT_DELAY_MS: u64 = 2_000;

/// One direction of a link.
struct Link {
    quality: Quality,
    /// The time at which the link was cut, if it is cut.
    cut_since: Option<Instant>,
    /// The number of overlapping faults that currently cut the link.
    cuts: u32,
}

impl Link {
    const fn new(quality: Quality) -> Self {
        Self { quality, cut_since: None, cuts: 0 }
    }

    const fn is_cut(&self) -> bool {
        self.cut_since.is_some()
    }

    /// Samples the latency of the next transmission, including jitter and any retransmissions.
    fn latency(&self, random: &mut Random) -> Duration {
        let Quality { latency, jitter, slow, lost, .. } = self.quality;
        let mut micros = latency + random.below(jitter + 1);
        if random.happens(slow) {
            micros *= SLOW_WRITE_FACTOR;
        }

        let mut backoff = RETRANSMIT;
        let mut delay = Duration::ZERO;
        while random.happens(lost) && delay < LOSS_DELAY_LIMIT {
            count_event("packets lost and sent again");
            delay += backoff;
            backoff *= 2;
        }

        Duration::from_micros(micros) + delay
    }

    /// Returns the highest latency of a transmission that is neither lost nor held up.
    const fn usual_latency_max(&self) -> Duration {
        Duration::from_micros(self.quality.latency + self.quality.jitter)
    }

    fn window(&self) -> usize {
        usize::try_from(self.quality.window).unwrap_or(usize::MAX)
    }

    /// Decides at random whether a bit of the next write flips.
    fn flips_bit(&self, random: &mut Random) -> bool {
        random.happens(self.quality.garbled)
    }

    /// Returns the time needed to transmit this many bytes at the link's bandwidth.
    fn transmission_time(&self, bytes: usize) -> Duration {
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        Duration::from_micros(bytes.saturating_mul(1_000_000) / self.quality.bandwidth.max(1))
    }
}

impl Net {
    /// Cuts the direction from one member to another. Cuts nest: each needs its own `heal`.
    pub(crate) fn cut(&self, from: u64, to: u64) {
        let state = &mut *self.state();
        let link = state.links.get_mut(&(from, to)).expect("both hosts are members");
        link.cuts += 1;
        link.cut_since.get_or_insert_with(Instant::now);
        state.disturbances.record_fault();
    }

    /// Ends one cut of a direction. After the last cut, pending data is delivered with a random
    /// retransmission delay.
    pub(crate) fn heal(&self, from: u64, to: u64) {
        let state = &mut *self.state();
        let link = state.links.get_mut(&(from, to)).expect("both hosts are members");
        link.cuts = link.cuts.saturating_sub(1);
        if link.cuts > 0 {
            return;
        }
        let Some(since) = link.cut_since.take() else { return };

        // Like TCP's backoff, the delay grows with the length of the cut, up to a limit.
        let now = Instant::now();
        let max_delay = Duration::from_millis(MAX_RETRANSMIT_DELAY_MS);
        let max_delay_micros = u64::try_from((now - since).min(max_delay).as_micros()).unwrap_or(0);
        let time = now + Duration::from_micros(state.random.below(max_delay_micros + 1));
        state.delay(from, to, time);
    }

    /// Cuts both directions between two members.
    pub(crate) fn cut_link(&self, one: u64, other: u64) {
        self.cut(one, other);
        self.cut(other, one);
    }

    pub(crate) fn heal_link(&self, one: u64, other: u64) {
        self.heal(one, other);
        self.heal(other, one);
    }

    pub(crate) fn has_cut(&self) -> bool {
        self.state().links.values().any(Link::is_cut)
    }

    /// Returns whether both directions between two members are open.
    pub(crate) fn is_open(&self, one: u64, other: u64) -> bool {
        let state = self.state();
        !state.links[&(one, other)].is_cut() && !state.links[&(other, one)].is_cut()
    }

    /// Returns whether a link corrupts bytes, which ends its connections again and again.
    pub(crate) fn is_garbling(&self, one: u64, other: u64) -> bool {
        [(one, other), (other, one)]
            .iter()
            .any(|direction| self.state().links[direction].quality.garbled > 0)
    }

    /// Sets the quality of one direction, and returns the previous quality.
    pub(crate) fn set_quality(&self, from: u64, to: u64, quality: Quality) -> Quality {
        let state = &mut *self.state();
        state.disturbances.record_fault();

        let link = state.links.get_mut(&(from, to)).expect("both hosts are members");
        std::mem::replace(&mut link.quality, quality)
    }

    /// Applies a link's current bandwidth to the data that is already queued.
    pub(crate) fn reschedule(&self, from: u64, to: u64) {
        self.state().reschedule(from, to);
    }

    /// Makes the working connections between two members fail, and returns their number.
    pub(crate) fn fail(&self, one: u64, other: u64, failure: ConnectionFailure) -> u64 {
        self.state().fail(one, other, failure)
    }
}

impl NetworkState {
    /// Delays all data in flight from one member to another until at least `time`.
    fn delay(&mut self, from: u64, to: u64, time: Instant) {
        for connection in self.connections.values_mut() {
            connection.delay(from, to, time);
        }
    }
}

#[cfg(test)]
mod tests {
    //! Tests each fault of the simulated network.

    use super::*;
    use crate::node_sim::schedule::topologies::Shape;
    use crate::node_sim::schedule::{Plan, address};
    use madsim::runtime::Runtime;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    const GOOD: Quality = Quality {
        latency: 1_000,
        jitter: 0,
        slow: 0,
        lost: 0,
        bandwidth: 1_000_000,
        window: 4_096,
        garbled: 0,
    };

    fn topology(shape: Shape) -> Topology {
        let (places, closed) = shape.generate(3, &mut Random::new(1, 0));
        Plan { places, closed, ..Plan::default() }.layout()
    }

    /// Runs a test on a network of three members that may all dial each other.
    fn with_network<F: Future<Output = ()>>(test: impl FnOnce(Net) -> F) {
        let topology = topology(Shape::OneIsland);
        let faults = RelayFaults::default();
        Runtime::with_seed_and_config(1, madsim::Config::default()).block_on(async {
            test(Net::new(&topology, |_, _| GOOD, LinkSecurity::Insecure, faults, 1)).await
        });
    }

    /// Connects member 1, which dials, to member 2. Returns both ends, and the listener of member
    /// 2.
    async fn connect_pair(net: &Net) -> (Stream, Stream, Listener) {
        let mut listener = net.port(2).listen(&address(2)).await.expect("the address is free");
        let port = net.port(1);
        let dialled = port.dial(&address(2)).await.expect("member 2 listens");
        let accepted = listener.accept().await.expect("member 1 has dialled");
        (dialled, accepted, listener)
    }

    /// Reads one byte. Returns `None` if nothing arrives within a minute.
    async fn read_byte(stream: &mut Stream) -> Option<std::io::Result<usize>> {
        let read = async { stream.reader.read(&mut [0; 1]).await };
        tokio::time::timeout(Duration::from_secs(60), read).await.ok()
    }

    async fn write_byte(stream: &mut Stream) -> std::io::Result<()> {
        stream.writer.write_all(b"x").await
    }

    #[test]
    fn stream_split_randomly_arrives_in_order() {
        with_network(|net| async move {
            let (mut dialler, mut acceptor, _listener) = connect_pair(&net).await;
            let sent: Vec<u8> = (0..=u8::MAX).cycle().take(100_000).collect();
            let expected = sent.clone();
            let writing = madsim::task::spawn(async move {
                dialler.writer.write_all(&sent).await.expect("it is read");
                drop(dialler);
            });
            let (mut read, mut partial_reads) = (Vec::new(), 0);
            let mut part = vec![0; 2 * usize::try_from(GOOD.window).expect("small")];
            while let Ok(count @ 1..) = acceptor.reader.read(&mut part).await {
                read.extend_from_slice(&part[..count]);
                partial_reads += usize::from(count as u64 != GOOD.window);
            }
            writing.await.expect("it ends");
            assert!(read == expected, "the bytes differ");
            // Without random splitting, all parts but the last would be whole windows.
            assert!(partial_reads > 5, "{partial_reads} reads were shorter than the window");
        });
    }

    #[test]
    fn window_and_bandwidth_limit_writer() {
        with_network(|net| async move {
            let (mut dialler, mut acceptor, mut listener) = connect_pair(&net).await;
            let start = Instant::now();
            let writing = madsim::task::spawn(async move {
                dialler.writer.write_all(&[0; 3 * 4_096]).await.expect("it is read");
                drop(dialler);
                Instant::now()
            });
            sleep(Duration::from_secs(5)).await;
            assert!(!writing.is_finished(), "the reader has not started");
            let mut read = Vec::new();
            acceptor.reader.read_to_end(&mut read).await.expect("all of it");
            assert!(writing.await.expect("it ends") - start >= Duration::from_secs(5));
            net.set_quality(1, 2, Quality { bandwidth: 100, ..GOOD });
            let port = net.port(1);
            let mut dialler = port.dial(&address(2)).await.expect("member 2 listens");
            let mut acceptor = listener.accept().await.expect("member 1 has dialled");
            let start = Instant::now();
            dialler.writer.write_all(&[0; 1_000]).await.expect("the window has space");
            let mut read = [0; 1_000];
            acceptor.reader.read_exact(&mut read).await.expect("all of it");
            assert!(start.elapsed() >= Duration::from_secs(10), "1,000 bytes at 100 a second");
        });
    }

    #[test]
    fn end_of_throttle_speeds_up_queued_data_and_close() {
        with_network(|net| async move {
            let (mut dialler, mut acceptor, _listener) = connect_pair(&net).await;
            net.set_quality(1, 2, Quality { bandwidth: 1, ..GOOD });
            dialler.writer.write_all(&[0; 1_000]).await.expect("the window has space");
            drop(dialler);

            net.set_quality(1, 2, GOOD);
            net.reschedule(1, 2);

            let mut read = Vec::new();
            let reading = acceptor.reader.read_to_end(&mut read);
            let length = tokio::time::timeout(Duration::from_secs(1), reading).await;
            assert_eq!(length.expect("the stream has ended").expect("no reset"), 1_000);
        });
    }

    #[test]
    fn cut_link_delays_data_and_hangs_dials() {
        with_network(|net| async move {
            let (mut dialler, mut acceptor, _listener) = connect_pair(&net).await;
            net.cut(1, 2);
            write_byte(&mut dialler).await.expect("the window has space");
            assert!(read_byte(&mut acceptor).await.is_none(), "it is cut");
            let port = net.port(1);
            let dial = tokio::time::timeout(Duration::from_secs(60), port.dial(&address(2))).await;
            assert!(dial.is_err(), "the dial gets no response");
            write_byte(&mut acceptor).await.expect("the window has space");
            assert_eq!(
                read_byte(&mut dialler).await.expect("it is cut one way").expect("a byte"),
                1
            );
            net.heal(1, 2);
            assert_eq!(read_byte(&mut acceptor).await.expect("it is healed").expect("a byte"), 1);
        });
    }

    #[test]
    fn connection_failures_notify_right_ends() {
        with_network(|net| async move {
            for (failure, notified) in [
                (ConnectionFailure::HalfOpen, 1),
                (ConnectionFailure::Hang, 0),
                (ConnectionFailure::Reset, 2),
            ] {
                let (mut dialler, mut acceptor, listener) = connect_pair(&net).await;
                assert_eq!(net.fail(1, 2, failure), 1);
                let mut ends = 0;
                for end in [&mut dialler, &mut acceptor] {
                    // An end that does not know about the failure can still write.
                    ends += usize::from(write_byte(end).await.is_err());
                    assert_eq!(
                        read_byte(end).await.is_none(),
                        write_byte(end).await.is_ok(),
                        "{failure:?}"
                    );
                }
                assert_eq!(ends, notified, "{failure:?}");
                assert_eq!(
                    net.fail(1, 2, ConnectionFailure::Reset),
                    0,
                    "no working connection is left"
                );
                drop(listener);
            }
        });
    }

    #[test]
    fn kill_notifies_peer_power_cut_does_not() {
        with_network(|net| async move {
            let (mut dialler, _two, listener) = connect_pair(&net).await;
            net.end_process(2, Power::On);
            assert_eq!(
                read_byte(&mut dialler).await.expect("the peer is notified").expect("an end"),
                0
            );
            drop((listener, dialler));
            let (mut dialler, _two, _listener) = connect_pair(&net).await;
            net.end_process(2, Power::Off);
            assert!(read_byte(&mut dialler).await.is_none(), "the peer is not notified");
            write_byte(&mut dialler).await.expect("the peer is not notified");
            net.power_on(2);
            assert!(
                write_byte(&mut dialler).await.is_err(),
                "the restarted host resets the connection"
            );
            assert!(net.port(1).dial(&address(2)).await.is_err(), "the host is not listening yet");
        });
    }

    #[test]
    fn dial_forbidden_by_topology_hangs() {
        let topology = topology(Shape::Chain);
        assert!(!topology.may_dial(1, 3));
        Runtime::with_seed_and_config(1, madsim::Config::default()).block_on(async {
            let faults = RelayFaults::default();
            let net = Net::new(&topology, |_, _| GOOD, LinkSecurity::Insecure, faults, 1);
            let _listener = net.port(3).listen(&address(3)).await.expect("the address is free");
            let port = net.port(1);
            let dial = tokio::time::timeout(Duration::from_secs(60), port.dial(&address(3))).await;
            assert!(dial.is_err(), "the dial is dropped silently");
        });
    }

    #[test]
    fn garbling_link_flips_bits_keeps_length() {
        with_network(|net| async move {
            let (mut dialler, mut acceptor, _listener) = connect_pair(&net).await;
            net.set_quality(1, 2, Quality { garbled: 1_000_000, ..GOOD });
            dialler.writer.write_all(&[0; 4_000]).await.expect("the window has space");
            drop(dialler);
            let mut read = Vec::new();
            acceptor.reader.read_to_end(&mut read).await.expect("it ends");
            assert_eq!(read.len(), 4_000);
            assert!(read.iter().any(|byte| *byte != 0));
        });
    }
}
