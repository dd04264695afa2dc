//! Passes the transport's measurements of each link to the Raft core, which derives its timeouts
//! from them. Also announces this member's timeouts and priority to its peers, and publishes the
//! timeouts in effect to the node's handles.

use super::repetition::Repetition;
use crate::config::Config;
use crate::config::time::millis;
use crate::driver::context::Context;
use crate::driver::context::schedule::RateLimit;
use crate::driver::context::voter_health::learners_to_inform;
use crate::driver::requests::commit_notifications::CallerMonitor;
use crate::health::timeouts::{PeerTimeouts, Timeouts};
use crate::messages::control::{Callers, ControlMessage};
use holm_raft_core::probe::{self, Periodic, Probe};
use holm_raft_core::{Announcement, Input, NodeId, PeerLink, Switch, bug};
use holm_transport::{Adaptation, PathEstimate};
use std::collections::{BTreeMap, BTreeSet};

/// The number of ticks between two updates of the published timeouts.
const PUBLISH_TICKS: u64 = 10;
/// The shortest timeout of one attempt of a read or a membership request, in milliseconds.
const ATTEMPT_MS_MIN: u64 = 500;
/// The number of attempts for which the default request timeout leaves time.
const ATTEMPTS_PER_REQUEST: u64 = 3;
/// A change of the heartbeat interval by at most the interval divided by this is not announced.
const HEARTBEAT_TOLERANCE_DIVISOR: u64 = 8;
/// A change of a sync time is announced only if it exceeds both this fraction and this many ticks.
const SYNC_TOLERANCE_DIVISOR: u64 = 4;
const SYNC_TOLERANCE_TICKS: u64 = 2;
/// Sync times cause at most this many announcements per election timeout.
const SYNC_UPDATES_PER_TIMEOUT: u64 = 2;

/// The measurements of the connected peers, and the announcements that were sent to them.
#[derive(Default)]
pub(crate) struct LinkMonitor {
    links: BTreeMap<NodeId, PeerLink>,
    sent: BTreeMap<NodeId, SentAnnouncement>,
    repetition: Repetition,
    had_leader: bool,
    /// The peers that this member has ever told of a problem, or as a voter of its slow disk.
    alarmed: BTreeSet<NodeId>,
    /// The latest tick at which data was in transit to or from a responsive peer.
    transmitted_at: Option<u64>,
    /// The target of the transfer by priority that was last logged.
    logged_transfer: Option<NodeId>,
    publication: RateLimit,
    callers: CallerMonitor,
}

struct SentAnnouncement {
    announcement: Announcement,
    callers: Callers,
    /// The tick at which the announcement was sent.
    sent_at: u64,
}

impl SentAnnouncement {
    /// Whether the peer needs no update.
    fn is_current(&self, cx: &Context, current: Announcement, callers: Callers) -> bool {
        is_similar(self.announcement, current)
            && self.callers == callers
            && !self.needs_new_sync_times(cx, current)
    }

    /// Whether the sync times are due for an update. On a busy disk, they change at every tick.
    fn needs_new_sync_times(&self, cx: &Context, current: Announcement) -> bool {
        let tick_ms = millis(cx.config.tick);
        let differs = |sent: Option<u64>, current: Option<u64>| {
            let sent = sent.unwrap_or(0);
            let tolerance_ms = (sent / SYNC_TOLERANCE_DIVISOR).max(SYNC_TOLERANCE_TICKS * tick_ms);
            sent.abs_diff(current.unwrap_or(0)) > tolerance_ms
        };
        let has_changed = differs(self.announcement.sync_millis, current.sync_millis)
            || differs(self.announcement.quorum_sync_millis, current.quorum_sync_millis);

        let pause_ms = current.effective_timeout_millis / SYNC_UPDATES_PER_TIMEOUT;
        has_changed && cx.schedule.has_reached(self.sent_at + pause_ms.div_ceil(tick_ms))
    }
}

impl LinkMonitor {
    /// Configures the Raft core and the transport, and publishes the first timeouts.
    pub(crate) fn start(cx: &mut Context) -> Self {
        Self::apply_config(cx);

        let monitor = Self::default();
        monitor.publish(cx);
        monitor
    }

    /// Passes the priority, the idle interval and the choice of adaptive timeouts to a new Raft
    /// core.
    pub(crate) fn apply_config(cx: &mut Context) {
        cx.raft.step(Input::SetPriority(cx.config.priority));
        bug!(PriorityNotApplied => cx.raft.step(Input::SetPriority(0)));

        let ticks = cx.config.idle_heartbeat.as_nanos() / cx.config.tick.as_nanos();
        cx.raft.step(Input::SetIdleHeartbeat { ticks: u32::try_from(ticks).unwrap_or(u32::MAX) });

        if cx.config.adaptive_timeouts {
            cx.raft.step(Input::AdaptToLinks(Switch::On));
        } else {
            cx.transport.set_adaptation(Adaptation::Off);
        }
    }

    /// Passes the current measurements to the Raft core. Called before each tick that may have an
    /// effect.
    pub(crate) fn measure(&mut self, cx: &mut Context) {
        let link = |(node, estimate): (NodeId, PathEstimate)| {
            let mut link = PeerLink::default();
            link.round_trip_millis = millis(estimate.round_trip);
            link.silence_millis = millis(estimate.silence);
            link.bytes_per_second = estimate.bytes_per_second;
            link.window_bytes = estimate.window_bytes as u64;
            link.is_relayed = estimate.is_relayed;
            link.is_sending = estimate.is_sending;
            link.is_receiving = estimate.is_receiving;
            link.is_congested = estimate.is_congested;
            (node, link)
        };
        self.links = cx.transport.path_estimates().into_iter().map(link).collect();
        cx.raft.step(Input::Links(self.links.clone()));

        // Note when data was last in transit on a responsive link, which `publish` reports.
        let timeout_ms = cx.election_timeout_ms();
        let is_transmitting = |link: &PeerLink| {
            (link.is_sending || link.is_receiving) && link.silence_millis < timeout_ms
        };
        if cx.config.adaptive_timeouts && self.links.values().any(is_transmitting) {
            self.transmitted_at = Some(cx.ticks());
        }
    }

    /// Returns the measurements of the path to the leader, if this member is a connected follower.
    pub(crate) fn to_leader(&self, cx: &Context) -> Option<&PeerLink> {
        self.links.get(&cx.raft.leader()?.node)
    }

    /// Records a proposal, a read or a waiting watch. The first one is announced at once, because
    /// it may wait for a commit notification that the leader holds back.
    pub(crate) fn on_caller(&mut self, cx: &Context) {
        let is_first = self.callers.announced(cx) == Callers::Absent;
        self.callers.on_caller(cx);
        if is_first {
            self.announce(cx);
        }
    }

    pub(crate) fn callers(&self, cx: &Context) -> Callers {
        self.callers.callers(cx)
    }

    /// Announces and publishes the timeouts.
    pub(crate) fn report(&mut self, cx: &Context) {
        self.announce(cx);

        let transfer = cx.raft.priority_transfer();
        if let Some(to) = transfer.filter(|_| transfer != self.logged_transfer) {
            let node = cx.config.node;
            tracing::info!(
                node,
                "transferring leadership to member {to}, whose priority is higher"
            );
        }
        self.logged_transfer = transfer;

        if self.publication.take_turn(&cx.schedule, PUBLISH_TICKS) {
            self.publish(cx);
        }
    }

    /// Forgets the announcements from and to a peer, which may return with other settings.
    pub(crate) fn on_disconnect(&mut self, cx: &mut Context, peer: NodeId) {
        // The peer may not have noticed the interruption, and then still needs every update.
        if let Some(sent) = self.sent.get_mut(&peer) {
            sent.announcement = Announcement::default();
        }

        cx.raft.step(Input::Announcement { from: peer, announcement: None });
    }

    /// Sends this member's timeouts, priority and health (its announcement) to the leader, and to
    /// the voters, one of which may be the next leader. To keep idle links quiet, a learner that
    /// has a leader tells only the leader.
    fn announce(&mut self, cx: &Context) {
        bug!(AnnouncedOnEveryTick => self.sent.clear());
        bug!(FollowersAnnounceNothing => if !cx.is_leader() { return });
        let announcement = cx.announcement();
        let callers = self.callers.announced(cx);
        let configuration = cx.raft.configuration();
        let leader = cx.raft.leader();
        let tells_voters = leader.is_none() || configuration.is_voter(cx.me);
        let voters = configuration.voters().map(|member| member.id).filter(|_| tells_voters);
        let learners = learners_to_inform(cx);

        // A learner or a removed member may campaign too, and must allow for the voters' disks.
        let is_slow_voter = announcement.sync_millis > Some(millis(cx.config.tick))
            && configuration.is_voter(cx.me);
        let delays_election = leader.is_none() && is_slow_voter;
        let candidates = self.links.keys().copied().filter(|_| delays_election);

        // A peer that has heard of a problem must hear of its end, even after a change of roles.
        let alarmed = self.alarmed.clone();
        let members = voters.chain(leader).map(|member| member.node);
        let recipients = members.chain(learners).chain(candidates).chain(alarmed);

        // A member that can't campaign would send nothing, and so not notice a dead link.
        let now_ms = cx.uptime_ms();
        if std::mem::replace(&mut self.had_leader, leader.is_some()) && leader.is_none() {
            self.repetition.restart(now_ms);
        }

        let repeats = self.repetition.take_turn(cx.transport.link_changes(), now_ms);
        let recipients: BTreeSet<_> =
            recipients.filter(|node| self.links.contains_key(node)).collect();

        for node in recipients {
            if !self.sent.get(&node).is_some_and(|sent| sent.is_current(cx, announcement, callers))
            {
                self.repetition.restart(now_ms);
            } else if !repeats {
                continue;
            }

            let message = ControlMessage::Announcement(announcement, callers).encode();
            if cx.transport.send_urgent_control(node, message).is_err() {
                cx.schedule.wake_next_tick();
                continue;
            }

            if !announcement.can_follow || is_slow_voter {
                self.alarmed.insert(node);
            }

            probe::emit(|| Probe::Periodic(Periodic::Announcement(node)));
            self.sent.insert(node, SentAnnouncement { announcement, callers, sent_at: cx.ticks() });
        }
    }

    /// Publishes the timeouts of this member and of its peers to the node's handles.
    fn publish(&self, cx: &Context) {
        let mut own = cx.raft.announcement();
        bug!(TimeoutReportedInTicks => own.effective_timeout_millis /= millis(cx.config.tick));
        let peer = |(node, link): (&NodeId, &PeerLink)| {
            let announced = cx.raft.announcement_of(*node);
            PeerTimeouts {
                node: node.0,
                round_trip_ms: link.round_trip_millis,
                bytes_per_second: link.bytes_per_second,
                base_election_timeout_ms: announced.map(|peer| peer.base_timeout_millis),
                election_timeout_ms: announced.map(|peer| peer.effective_timeout_millis),
                priority: announced.map(|peer| peer.priority),
            }
        };

        // Only the default request timeout grows on slow links and disks. A configured one is kept.
        let adaptive = cx.config.adaptive_timeouts;
        let exchange_ms = cx.exchange_ms();
        let mut request_timeout_ms = millis(cx.config.request_timeout);
        if adaptive && cx.config.request_timeout == Config::DEFAULT_REQUEST_TIMEOUT {
            request_timeout_ms = request_timeout_ms.max(exchange_ms * ATTEMPTS_PER_REQUEST);
        }

        // After its transmission, a command still needs the time of any other request.
        let is_recent = |tick| (cx.ticks() - tick) * millis(cx.config.tick) < request_timeout_ms;
        cx.report.write().timeouts = Timeouts {
            is_transmitting: self.transmitted_at.is_some_and(is_recent),
            transfer_syncs_ms: cx.transfer_syncs_ms(),
            adaptive,
            round_trip_ms: cx.raft.quorum_round_trip_millis(),
            base_election_timeout_ms: own.base_timeout_millis,
            election_timeout_ms: own.effective_timeout_millis,
            heartbeat_ms: own.heartbeat_millis,
            attempt_timeout_ms: exchange_ms.max(ATTEMPT_MS_MIN),
            request_timeout_ms,
            priority: own.priority,
            peers: self.links.iter().map(peer).collect(),
        };
    }
}

/// Whether the announcement `sent` is still accurate enough, apart from its sync times. Every
/// measurement changes the timeouts a little.
fn is_similar(mut sent: Announcement, current: Announcement) -> bool {
    let tolerance_ms = sent.heartbeat_millis / HEARTBEAT_TOLERANCE_DIVISOR;
    let is_close = sent.heartbeat_millis.abs_diff(current.heartbeat_millis) <= tolerance_ms;

    // Apart from the measured values, all fields must be equal.
    sent.heartbeat_millis = current.heartbeat_millis;
    sent.effective_timeout_millis = current.effective_timeout_millis;
    sent.sync_millis = current.sync_millis;
    sent.quorum_sync_millis = current.quorum_sync_millis;
    is_close && sent == current
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_material_changes_are_announced() {
        let announcement = |heartbeat_millis, priority| {
            let mut announcement = Announcement::default();
            (announcement.heartbeat_millis, announcement.priority) = (heartbeat_millis, priority);
            announcement.effective_timeout_millis = 5 * heartbeat_millis;
            announcement
        };
        let changes = [(430, 50), (530, 50), (410, 50), (550, 50), (480, 51)];
        let is_announced = |(heartbeat, priority)| {
            !is_similar(announcement(480, 50), announcement(heartbeat, priority))
        };
        assert_eq!(changes.map(is_announced), [false, false, true, true, true]);
    }
}
