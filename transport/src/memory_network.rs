//! An in-memory network with latency, limited bandwidth and partitions, for tests in virtual time.
//! Its buffers are unlimited, like those of a proxy.

use crate::network::{Accept, BoxFuture, Listener, Network, Stream};
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf, duplex, split};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

const PACKET_BYTES_MAX: usize = 64 << 10;
/// Packets are so small that each takes at most 10 ms to transmit.
const PACKETS_PER_SECOND_MIN: usize = 100;

/// A network of numbered hosts, each of which may listen on any address. Clones share the network.
#[derive(Clone, Debug, Default)]
pub struct MemoryNetwork {
    state: Arc<Mutex<State>>,
    faults: watch::Sender<Faults>,
}

#[derive(Debug, Default)]
struct State {
    listeners: BTreeMap<String, (Process, UnboundedSender<Stream>)>,
    shapes: BTreeMap<u64, Shape>,
    received_bytes: BTreeMap<u64, u64>,
    packets: u64,
}

#[derive(Debug, Default)]
struct Faults {
    /// The pairs of hosts that cannot reach each other, in both orders.
    cuts: BTreeSet<(u64, u64)>,
    /// The cuts that also close connections.
    resets: BTreeSet<(u64, u64)>,
    kills: BTreeMap<u64, u64>,
}

/// A host between two kills.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Process {
    host: u64,
    earlier_kills: u64,
}

/// The properties of all connections that one host dials.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// The round-trip time. Tokio rounds each direction up to a millisecond.
    pub round_trip: Duration,
    /// The bandwidth of each direction of each connection.
    pub bytes_per_second: u32,
    /// The duration of a name lookup.
    pub lookup: Duration,
}

impl Shape {
    /// The default.
    pub const LAN: Self = Self {
        round_trip: Duration::from_millis(1),
        bytes_per_second: 100_000_000,
        lookup: Duration::ZERO,
    };
}

impl MemoryNetwork {
    /// Returns the interface of `host`, which works until the next [`kill`](Self::kill).
    #[must_use]
    pub fn attach(&self, host: u64) -> Arc<dyn Network> {
        Arc::new(Interface { network: self.clone(), process: self.faults.borrow().process(host) })
    }

    /// Closes the connections and listeners of `host`, and disables its existing interfaces.
    pub fn kill(&self, host: u64) {
        self.state().listeners.retain(|_, (process, _)| process.host != host);
        self.faults.send_modify(|faults| *faults.kills.entry(host).or_default() += 1);
    }

    /// Holds back all packets between two hosts until [`heal`](Self::heal). As with TCP, the hosts
    /// notice only through their timeouts.
    pub fn cut(&self, one: u64, other: u64) {
        self.faults.send_modify(|faults| faults.cuts.extend([(one, other), (other, one)]));
    }

    /// Like [`cut`](Self::cut), but also closes the connections, so the hosts notice at once.
    pub fn reset(&self, one: u64, other: u64) {
        self.cut(one, other);
        self.faults.send_modify(|faults| faults.resets.extend([(one, other), (other, one)]));
    }

    /// Ends all cuts.
    pub fn heal(&self) {
        self.faults.send_modify(|faults| {
            faults.cuts.clear();
            faults.resets.clear();
        });
    }

    /// Makes the current listener at `address` reachable at `alias` too.
    pub fn add_alias(&self, alias: &str, address: &str) {
        let listeners = &mut self.state().listeners;
        listeners.insert(alias.into(), listeners[address].clone());
    }

    /// Shapes the existing and future connections that `host` dials.
    pub fn set_shape(&self, host: u64, shape: Shape) {
        self.state().shapes.insert(host, shape);
    }

    /// Returns the number of bytes that have been delivered to `host`.
    #[must_use]
    pub fn received_bytes(&self, host: u64) -> u64 {
        self.state().received_bytes.get(&host).copied().unwrap_or(0)
    }

    /// Returns the number of packets that have been delivered to all hosts.
    #[must_use]
    pub fn packets(&self) -> u64 {
        self.state().packets
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn wait_for(&self, condition: impl FnMut(&Faults) -> bool) {
        let _ = self.faults.subscribe().wait_for(condition).await;
    }
}

impl Faults {
    /// Returns the current run of `host`. Each kill begins a new run.
    fn process(&self, host: u64) -> Process {
        Process { host, earlier_kills: self.kills.get(&host).copied().unwrap_or(0) }
    }

    fn is_killed(&self, process: Process) -> bool {
        self.process(process.host) != process
    }
}

#[derive(Clone, Debug)]
struct Interface {
    network: MemoryNetwork,
    process: Process,
}

impl Interface {
    fn shape(&self) -> Shape {
        self.network.state().shapes.get(&self.process.host).copied().unwrap_or(Shape::LAN)
    }

    /// Carries a connection that this host has dialled, until it is closed or a host is killed.
    /// `near` is the pipe to this host's socket, and `far` the pipe to the socket of `peer`.
    async fn run_connection(self, near: DuplexStream, far: DuplexStream, peer: Process) {
        let me = self.process;
        let (near_reader, near_writer) = split(near);
        let (far_reader, far_writer) = split(far);
        let outbound = self.carry(near_reader, far_writer, me.host, peer.host);
        let inbound = self.carry(far_reader, near_writer, peer.host, me.host);

        let is_killed = |faults: &Faults| faults.is_killed(me) || faults.is_killed(peer);
        tokio::select! {
            biased;
            () = self.network.wait_for(is_killed) => {}
            () = self.network.wait_for(|faults| faults.resets.contains(&(me.host, peer.host))) => {}
            _ = async { tokio::join!(outbound, inbound) } => {}
        }
    }

    /// Carries one direction of a connection, from the host `from` to the host `to`.
    async fn carry(
        &self,
        mut source: ReadHalf<DuplexStream>,
        mut sink: WriteHalf<DuplexStream>,
        from: u64,
        to: u64,
    ) {
        let (sender, mut in_flight) = unbounded_channel();

        let send = async move {
            let mut idle_at = Instant::now();
            let mut buffer = vec![0; PACKET_BYTES_MAX];
            loop {
                let packet_bytes = self.shape().bytes_per_second as usize / PACKETS_PER_SECOND_MIN;
                let packet_bytes = packet_bytes.min(buffer.len());
                let bytes = source.read(&mut buffer[..packet_bytes]).await.unwrap_or(0);

                // Packets are transmitted one after another, and then take half a round trip.
                let Shape { round_trip, bytes_per_second: rate, .. } = self.shape();
                idle_at = idle_at.max(Instant::now()) + Duration::from_secs(bytes as u64) / rate;
                let _ = sender.send((idle_at + round_trip / 2, buffer[..bytes].to_vec()));

                // The empty packet delays the end of the stream like any data.
                if bytes == 0 {
                    break;
                }
            }
        };

        let deliver = async {
            while let Some((arrival, packet)) = in_flight.recv().await {
                sleep_until(arrival).await;
                self.network.wait_for(|faults| !faults.cuts.contains(&(from, to))).await;

                *self.network.state().received_bytes.entry(to).or_default() += packet.len() as u64;
                self.network.state().packets += 1;
                let _ = sink.write_all(&packet).await;
            }
            let _ = sink.shutdown().await;
        };

        tokio::join!(send, deliver);
    }
}

impl Network for Interface {
    fn dial(&self, address: &str) -> BoxFuture<'_, Stream> {
        let address = address.to_owned();
        let host = self.process.host;

        Box::pin(async move {
            sleep(self.shape().lookup + self.shape().round_trip).await;

            let listener = self.network.state().listeners.get(&address).cloned();
            let (peer, listener) = listener.ok_or(ErrorKind::ConnectionRefused)?;
            self.network.wait_for(|faults| !faults.cuts.contains(&(host, peer.host))).await;

            let (local, near) = duplex(PACKET_BYTES_MAX);
            let (remote, far) = duplex(PACKET_BYTES_MAX);
            let accepted = listener.send(stream(remote, &format!("host-{host}")));
            accepted.map_err(|_| ErrorKind::ConnectionRefused)?;

            tokio::task::spawn(self.clone().run_connection(near, far, peer));
            Ok(stream(local, &format!("host-{}", peer.host)))
        })
    }

    fn listen(&self, address: &str) -> BoxFuture<'_, Listener> {
        let address = address.to_owned();
        Box::pin(async move {
            let listeners = &mut self.network.state().listeners;
            if listeners.get(&address).is_some_and(|(_, listener)| !listener.is_closed()) {
                return Err(ErrorKind::AddrInUse.into());
            }

            let (sender, backlog) = unbounded_channel();
            listeners.insert(address, (self.process, sender));
            Ok(Box::new(Backlog(backlog)) as Listener)
        })
    }
}

/// The connections that a listener has not accepted yet.
#[derive(Debug)]
struct Backlog(UnboundedReceiver<Stream>);

impl Accept for Backlog {
    fn accept(&mut self) -> BoxFuture<'_, Stream> {
        Box::pin(async { self.0.recv().await.ok_or(ErrorKind::NetworkDown.into()) })
    }
}

pub(crate) fn stream(both: DuplexStream, from: &str) -> Stream {
    let (reader, writer) = split(both);
    Stream { reader: Box::new(reader), writer: Box::new(writer), from: from.to_owned() }
}
