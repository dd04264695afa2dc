//! The network transport of a Holm cluster: it carries Raft messages between members over TCP,
//! directly or through relays.
//!
//! Start a [`Transport`] from a [`Config`]. Send with [`Transport::send`], receive [`Inbound`]
//! events from the channel that [`Transport::start`] returns, and inspect the links with
//! [`Transport::peers`].
//!
//! # Links and relays
//!
//! Two members share one connection for both directions, regardless of which member dialled. If two
//! members have no direct link, other members relay their frames along the shortest live route.
//!
//! The transport measures each path with pings, and adapts its timeouts and the data in flight, so
//! that urgent messages do not wait behind data on a slow link. See [`Transport::path_estimate`].
//!
//! # Delivery guarantees
//!
//! Delivery is best effort, and sending never blocks. A message that has no route, or whose queue
//! is full, is dropped and counted by its [`DropReason`]. Messages may also be duplicated, delayed
//! or reordered. Raft tolerates all of these.
//!
//! # Security
//!
//! With [`Security::Sealed`], a Noise handshake proves that both ends know the cluster secret and
//! hold their members' private keys. Frames are encrypted end to end, so neither the network nor a
//! relay can read, alter or replay them. The handshake is this crate's own implementation of Noise
//! and has not been audited. With [`Security::Insecure`], frames carry only a checksum.
//!
//! `docs/internals/wire-format.md` in Holm's repository specifies the bytes on the wire.
#![forbid(unsafe_code)]

#[cfg(madsim)]
extern crate madsim_tokio as tokio;

mod config;
mod epoch;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzz;
mod keys;
mod link;
#[doc(hidden)]
pub mod listen;
#[cfg(all(any(test, feature = "testing"), not(madsim)))]
#[doc(hidden)]
pub mod memory_network;
#[cfg_attr(not(feature = "mutations"), allow(unreachable_pub))]
mod mutation;
mod network;
mod non_member;
mod path;
mod peer;
mod proxy;
mod relay;
mod secure;
mod shared;
mod status;
#[cfg(test)]
mod tests;
mod transport;
mod wake_filter;
mod wire;

pub use config::{Config, Dial, Error, Limits, Peer, Relaying, Security, Timing};
pub use epoch::{Epoch, EpochMismatch};
#[cfg(any(test, feature = "fuzzing"))]
pub use fuzz::{fuzz_frames, fuzz_handshake, fuzz_records, fuzz_session};
pub use keys::{KEY_BYTES, KeyError, KeyKind, KeyPair, KeyRing, PrivateKey, PublicKey};
pub use keys::{RingError, Secret, SecretId};
#[cfg(feature = "mutations")]
pub use mutation::{Mutation, on as mutation_is_on, with as with_mutation};
#[doc(hidden)]
pub use network::cloning::clone_listener;
#[cfg(not(madsim))]
#[doc(hidden)]
pub use network::lookup::lookup;
pub use network::{Accept, BoxFuture, Listener, Network, RelayedFrame, Stream, Tcp};
pub use non_member::{
    Caller, NON_MEMBER_REQUEST_BYTES_MAX, NON_MEMBER_RESPONSE_BYTES_MAX, NonMemberError,
    NonMemberRequest, NonMemberResponse, request_as_non_member,
};
pub use path::{Adaptation, PathEstimate};
#[cfg(any(test, feature = "fuzzing"))]
pub use proxy::fuzz::{fuzz_proxy_http, fuzz_proxy_socks};
pub use proxy::{Proxy, ProxyError};
pub use status::{DropReason, Neighbours, PeerStatus, Reachability, RefusalReason, Traffic};
pub use transport::{Inbound, Transport};
#[doc(hidden)]
pub use wake_filter::WakeFilter;

/// Compiles and runs the README's example as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
pub struct Readme;
