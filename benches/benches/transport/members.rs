//! Transports in one process, connected over loopback. [`Endpoint`] is a transport with its
//! receiver.

use bytes::Bytes;
use holm_raft_core::{Incarnation, MemberId, NodeId};
use holm_transport::{Config, Dial, Inbound, KeyPair, Peer, Relaying, Secret, Security, Transport};
use std::collections::BTreeSet;
use tokio::net::TcpListener;
use tokio::sync::mpsc::Receiver;

/// Whether links are encrypted.
#[derive(Clone, Copy)]
pub(crate) enum Links {
    Insecure,
    Sealed,
}

impl Links {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Insecure => "insecure",
            Self::Sealed => "sealed",
        }
    }

    fn security(self, me: u8) -> Security {
        match self {
            Self::Insecure => Security::Insecure,
            Self::Sealed => {
                let secret = Secret::generate(&mut |bytes| bytes.fill(77));
                let ring = secret.reveal().parse().expect("one secret");
                Security::Sealed { pair: key_pair(me), ring }
            }
        }
    }
}

/// The transport of one member, with its inbound channel.
pub(crate) struct Endpoint {
    pub(crate) transport: Transport,
    pub(crate) inbound: Receiver<Inbound>,
}

impl Endpoint {
    /// Waits for the next control message.
    pub(crate) async fn next_message(&mut self) -> Bytes {
        loop {
            if let Inbound::Note { note, .. } = self.inbound.recv().await.expect("it runs") {
                return note;
            }
        }
    }

    async fn wait_until_up(&mut self, mut missing: BTreeSet<MemberId>) {
        while !missing.is_empty() {
            if let Inbound::Up { peer } = self.inbound.recv().await.expect("it runs") {
                missing.remove(&peer);
            }
        }
    }
}

/// Starts members 1 to `N`, and waits until all are connected. `dial_policy` decides which member
/// of a pair dials.
pub(crate) async fn start_members<const N: usize>(
    links: Links,
    relaying: Relaying,
    dial_policy: fn(u8, u8) -> Dial,
) -> [Endpoint; N] {
    let numbers = (1..).take(N);

    // Bind all listeners first, because each member needs the addresses of the others.
    let mut ports = Vec::new();
    for _ in 0..N {
        ports.push(TcpListener::bind("127.0.0.1:0").await.expect("a free port"));
    }
    let addresses: Vec<String> =
        ports.iter().map(|port| port.local_addr().expect("bound").to_string()).collect();

    let mut endpoints = Vec::new();
    for (me, port) in numbers.clone().zip(ports) {
        let peer = |other: u8| Peer {
            node: NodeId(other.into()),
            address: Some(addresses[usize::from(other) - 1].clone()),
            dial: dial_policy(me, other),
            key: Some(key_pair(other).public()),
        };
        let config = Config {
            listener: Some(Box::new(port)),
            peers: numbers.clone().filter(|other| *other != me).map(peer).collect(),
            relaying,
            ..Config::new("bench", member(me), [me; 32], links.security(me))
        };
        let (transport, inbound) = Transport::start(config).expect("a valid configuration");
        endpoints.push(Endpoint { transport, inbound });
    }

    for (me, endpoint) in numbers.clone().zip(&mut endpoints) {
        endpoint
            .wait_until_up(numbers.clone().filter(|other| *other != me).map(member).collect())
            .await;
    }
    endpoints.try_into().unwrap_or_else(|_| panic!("{N} members"))
}

/// A dial policy in which each member dials all members with higher IDs.
pub(crate) fn full_mesh(me: u8, other: u8) -> Dial {
    if me < other { Dial::Dial } else { Dial::Wait }
}

/// A dial policy in which each member dials only the next member.
pub(crate) fn chain(me: u8, other: u8) -> Dial {
    if me + 1 == other { Dial::Dial } else { Dial::Wait }
}

fn member(node: u8) -> MemberId {
    MemberId::new(NodeId(node.into()), Incarnation(1))
}

fn key_pair(node: u8) -> KeyPair {
    KeyPair::generate(&mut |bytes| bytes.fill(node))
}
