//! The link to one peer: `keep` is the task that dials, takes accepted connections, decides which
//! one to keep, and announces when the peer comes and goes.
//!
//! When two connections meet, both ends apply the same rule: the one dialled by the member with the
//! lower id stays; of two dialled by the same member, the newer. The other one is drained: its last
//! frame says why it is closed, and frames on their way are still received. A connection of an
//! earlier start of the peer is dead, in either direction. If two processes run as the same member
//! (`twins`), all peers keep the one with the lower start number.

use crate::config::Dial;
use crate::connection::{By, Connection, End, Mode, run};
use crate::dial::{Backoff, DialError, dial};
use crate::peer::{PeerHandle, Process};
use crate::routes::update_route;
use crate::shared::Shared;
use crate::status::Reached;
use crate::twins::Starts;
use holm_raft_core::{MemberId, NodeId};
use std::future::{Future, pending};
use std::pin::Pin;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

type Pinned<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Maintains the link to one peer, until the transport stops.
pub(crate) async fn keep(
    shared: Arc<Shared>,
    peer: Arc<PeerHandle>,
    mut accepted: mpsc::Receiver<Connection>,
) {
    let backoff = Backoff::new(shared.start ^ peer.node.0.rotate_left(32));
    let mut link = Link {
        shared,
        peer,
        current: None,
        draining: None,
        dialling: None,
        redial_at: None,
        replaced_by: None,
        up: None,
        starts: Starts::default(),
        backoff,
    };
    link.start_dialling();
    loop {
        let event = link.next(&mut accepted).await;
        link.handle(event).await;
    }
}

/// The state of the task.
struct Link {
    shared: Arc<Shared>,
    peer: Arc<PeerHandle>,
    /// The connection in use.
    current: Option<Running>,
    /// A duplicate whose last frames are still read.
    draining: Option<Running>,
    dialling: Option<Pinned<Result<Connection, DialError>>>,
    redial_at: Option<Instant>,
    /// The peer closed the current connection as a duplicate. Until this time, its other connection
    /// is awaited and the peer counts as reached.
    replaced_by: Option<Instant>,
    /// The process at the other end, while it is reached.
    up: Option<Process>,
    /// The starts of the peer seen so far.
    starts: Starts,
    backoff: Backoff,
}

/// A connection and its task.
struct Running {
    by: By,
    start: u64,
    member: MemberId,
    work: Pinned<End>,
    supersede: oneshot::Sender<()>,
}

enum LinkEvent {
    Arrived(Connection),
    Ended(End),
    Drained,
    Dialled(Result<Connection, DialError>),
    Redial,
    NotReplaced,
    /// The peer's address or key has changed.
    ConfigChanged,
}

impl Link {
    async fn next(&mut self, accepted: &mut mpsc::Receiver<Connection>) -> LinkEvent {
        let arrival = async {
            match accepted.recv().await {
                Some(connection) => connection,
                None => pending().await, // Without a listener nothing arrives.
            }
        };
        tokio::select! { biased;
            connection = arrival => LinkEvent::Arrived(connection),
            end = of(self.current.as_mut().map(|it| &mut it.work)) => LinkEvent::Ended(end),
            _ = of(self.draining.as_mut().map(|it| &mut it.work)) => LinkEvent::Drained,
            dialled = of(self.dialling.as_mut()) => LinkEvent::Dialled(dialled),
            () = at(self.redial_at) => LinkEvent::Redial,
            () = at(self.replaced_by) => LinkEvent::NotReplaced,
            () = self.peer.config_changed() => LinkEvent::ConfigChanged,
        }
    }

    async fn handle(&mut self, event: LinkEvent) {
        match event {
            LinkEvent::Arrived(connection) => self.choose(connection).await,
            LinkEvent::Ended(End::Duplicate) => {
                self.current = None;
                self.peer.duplicate();
                self.replaced_by = Some(Instant::now() + self.shared.timing.hello_timeout);
            }
            LinkEvent::Ended(end) => {
                self.current = None;
                self.down(&end.to_string()).await;
                self.redial_later();
            }
            LinkEvent::Drained => self.draining = None,
            LinkEvent::Dialled(Ok(connection)) => {
                self.dialling = None;
                self.choose(connection).await;
            }
            LinkEvent::Dialled(Err(error)) => {
                self.dialling = None;
                self.dial_failed(&error);
                if self.current.is_none() {
                    self.redial_later();
                }
            }
            LinkEvent::Redial => self.start_dialling(),
            LinkEvent::ConfigChanged => {
                (self.current, self.dialling, self.replaced_by) = (None, None, None);
                self.down("the member's address or key has changed").await;
                self.backoff.reset();
                self.start_dialling();
            }
            LinkEvent::NotReplaced => {
                self.replaced_by = None;
                self.down("the peer closed it as a duplicate, and no other followed").await;
                self.redial_later();
            }
        }
    }

    /// Decides what to do with a connection that has finished its handshake.
    async fn choose(&mut self, new: Connection) {
        if self.is_refused_twin(&new) {
            return;
        }
        let preferred = preferred(self.shared.me.node, self.peer.node);
        let standing = self.current.as_ref().map(|old| (old.member, old.start, old.by));
        match decide(standing, (new.member, new.start, new.by), preferred) {
            Decision::Use => self.install(new).await,
            Decision::Replace => {
                if let Some(old) = self.current.take() {
                    // Fails only if the old one has just ended.
                    let _ = old.supersede.send(());
                    self.draining = Some(Running { supersede: oneshot::channel().0, ..old });
                    self.peer.duplicate();
                }
                self.install(new).await;
            }
            Decision::ReplaceDead => {
                self.current = None;
                self.install(new).await;
            }
            Decision::Drain => {
                self.peer.duplicate();
                self.draining = Some(self.running(new, |_| Mode::Draining));
            }
        }
    }

    /// Refuses a second process of the same member. All peers keep the same one of the two:
    /// otherwise both could vote.
    fn is_refused_twin(&mut self, new: &Connection) -> bool {
        self.starts.heard((new.member, new.start), new.since);
        let Some(old) = &self.current else { return false };
        let twins = self.starts.are_twins((old.member, old.start), (new.member, new.start));
        if twins {
            self.shared.refuse_twin(&self.peer, new.member);
        }
        twins && old.start < new.start
    }

    async fn install(&mut self, new: Connection) {
        let process = (new.member, new.start);
        let reached = match new.by {
            By::Me => Reached::Direct,
            By::Peer => Reached::Inbound,
        };
        if self.up != Some(process) {
            self.down("the peer has restarted").await;
        }
        self.peer.set_link(process, reached);
        self.peer.announce().await;
        if self.up != Some(process) {
            self.up = Some(process);
            self.shared.link_up(process);
        }
        self.current = Some(self.running(new, Mode::Live));
        self.redial_at = None;
        self.replaced_by = None;
        self.backoff.reset();
    }

    fn running(&self, new: Connection, mode: fn(oneshot::Receiver<()>) -> Mode) -> Running {
        let (by, start, member) = (new.by, new.start, new.member);
        let (supersede, superseded) = oneshot::channel();
        let (shared, peer) = (Arc::clone(&self.shared), Arc::clone(&self.peer));
        let work = Box::pin(run(new, shared, peer, mode(superseded)));
        Running { by, start, member, work, supersede }
    }

    /// The direct link is down, if it was up. There may be a route through relays at once.
    async fn down(&mut self, why: &str) {
        let Some((member, _)) = self.up.take() else { return };
        tracing::debug!(peer = %member, "link down: {why}");
        self.shared.link_down(&self.peer, why);
        update_route(&self.shared, &self.peer).await;
    }

    fn dial_failed(&self, error: &DialError) {
        if let DialError::Duplicate = error {
            return self.peer.duplicate();
        }
        let address = self.shared.address_of(&self.peer);
        self.peer.dial_failed(error.to_string());
        if let Some((why, detail)) = error.refusal() {
            self.shared.refuse(&address, why, detail);
        }
        let failures = self.backoff.failures() + 1;
        if failures.is_power_of_two() {
            tracing::info!(peer = self.peer.node.0, failures, "dial failed: {error}");
        }
    }

    fn redial_later(&mut self) {
        if self.peer.config().dial == Dial::Dial && self.dialling.is_none() {
            self.redial_at = Some(Instant::now() + self.backoff.next(&self.shared.timing));
        }
    }

    fn start_dialling(&mut self) {
        self.redial_at = None;
        if self.peer.config().dial == Dial::Dial {
            let dialled = dial(Arc::clone(&self.shared), Arc::clone(&self.peer));
            self.dialling = Some(Box::pin(dialled));
        }
    }
}

/// What to do with a new connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Decision {
    /// Use it: there is no other.
    Use,
    /// Use it, and drain the old one.
    Replace,
    /// Use it, and drop the old one, which belongs to an earlier start of the peer.
    ReplaceDead,
    /// Drain it, and keep the old one.
    Drain,
}

/// Which side's connection stays if both have dialled.
fn preferred(me: NodeId, peer: NodeId) -> By {
    if me < peer { By::Me } else { By::Peer }
}

fn decide(
    standing: Option<(MemberId, u64, By)>,
    (member, start, by): (MemberId, u64, By),
    preferred: By,
) -> Decision {
    match standing {
        None => Decision::Use,
        Some((old_member, old_start, _)) if (old_member, old_start) != (member, start) => {
            Decision::ReplaceDead
        }
        Some((_, _, old_by)) if old_by == by || by == preferred => Decision::Replace,
        Some(_) => Decision::Drain,
    }
}

/// The future in this slot; waits forever if the slot is empty.
async fn of<F: Future + Unpin>(slot: Option<&mut F>) -> F::Output {
    match slot {
        Some(future) => future.await,
        None => pending().await,
    }
}

/// Waits until this time; forever if there is none.
pub(crate) async fn at(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_raft_core::Incarnation;

    #[test]
    fn both_ends_keep_the_connection_dialled_by_the_lower_and_the_newer_of_two_alike() {
        let (low, high) = (NodeId(1), NodeId(2));
        let choose = |me, peer, old, new| {
            let member = MemberId::new(peer, Incarnation(1));
            decide(Some((member, 7, old)), (member, 7, new), preferred(me, peer))
        };
        // The lower's dial meets the higher's, in either order, at either end.
        assert_eq!(choose(low, high, By::Peer, By::Me), Decision::Replace);
        assert_eq!(choose(high, low, By::Me, By::Peer), Decision::Replace);
        assert_eq!(choose(low, high, By::Me, By::Peer), Decision::Drain);
        assert_eq!(choose(high, low, By::Peer, By::Me), Decision::Drain);
        for by in [By::Me, By::Peer] {
            assert_eq!(choose(low, high, by, by), Decision::Replace);
            assert_eq!(choose(high, low, by, by), Decision::Replace);
        }
    }

    #[test]
    fn a_connection_of_another_start_or_incarnation_buries_the_one_before() {
        let old = MemberId::new(NodeId(2), Incarnation(1));
        let new = MemberId::new(NodeId(2), Incarnation(2));
        for by in [By::Me, By::Peer] {
            let standing = Some((old, 7, By::Me));
            assert_eq!(decide(None, (old, 7, by), By::Me), Decision::Use);
            assert_eq!(decide(standing, (old, 8, by), By::Me), Decision::ReplaceDead);
            assert_eq!(decide(standing, (new, 7, by), By::Me), Decision::ReplaceDead);
        }
    }
}
