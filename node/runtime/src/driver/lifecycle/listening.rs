//! Keeps a member with empty storage from forming a cluster beside an existing one.
//!
//! A formation waits only for the members of the topology file, which lacks those that joined
//! later. Those keep dialling this member's address, and their handshakes show that they have a
//! cluster. A member that may have lost its disk therefore listens before it takes part in a
//! formation. `split_detector` reports a cluster that calls too late.
//!
//! The call of an unlisted member is recorded on disk, because it may not recur after a restart.
//! A listed member needs no record, since no cluster forms without its announcement.

use holm_raft_core::{NodeId, bug};

/// The time for which a member listens. A peer dials at least every 2 s: an attempt fails within
/// 1 s, and the backoff is at most 1 s. If its dials were refused, `split_detector` calls as often.
pub(super) const LISTEN_MS: u64 = 2_500;
/// The time up to which handshakes on slow links prolong the period. Anyone can begin a handshake,
/// so this needs a limit.
const LISTEN_MS_MAX: u64 = 6_000;

/// The signs of an existing cluster. Times are uptimes in milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Listener {
    /// Whether a handshake was in progress at the previous tick. Its result may not be known yet.
    had_handshake: bool,
    /// Whether a peer has a cluster. That peer prevents a formation, and responds to announcements.
    has_formed_peer: bool,
    /// The latest connection from a member of a cluster that did not become a link, and its time.
    last_call: Option<(NodeId, u64)>,
}

impl Listener {
    pub(super) fn on_call(&mut self, from: NodeId, now_ms: u64) {
        bug!(FormationIgnoresStrangers => return);
        self.last_call = Some((from, now_ms));
    }

    pub(super) const fn on_formed_peer(&mut self) {
        self.has_formed_peer = true;
    }

    pub(super) const fn has_formed_peer(&self) -> bool {
        self.has_formed_peer
    }

    pub(super) fn caller(&self) -> Option<NodeId> {
        self.last_call.map(|(from, _)| from)
    }

    /// Returns whether a call of a running cluster may still be to come.
    pub(super) fn expects_call(&mut self, now_ms: u64, has_handshake: bool) -> bool {
        if self.has_formed_peer {
            return false;
        }
        if let Some((_, at_ms)) = self.last_call {
            return now_ms < at_ms + LISTEN_MS_MAX;
        }

        bug!(FormsWithoutListening => return false);
        let had_handshake = std::mem::replace(&mut self.had_handshake, has_handshake);
        now_ms <= if has_handshake || had_handshake { LISTEN_MS_MAX } else { LISTEN_MS }
    }
}
