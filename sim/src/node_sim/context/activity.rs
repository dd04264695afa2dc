//! Counts what members do on their own initiative, for the checks of rates and warnings.

use super::RunState;
use super::disturbances::run_time;
use holm_runtime::Config;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Something that a member does. A number is the id of the peer concerned.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Activity {
    Heartbeat(u64),
    /// A proposal or a read that reaches the Raft core.
    Request,
    Overview(u64),
    Announcement(u64),
    Ping(u64),
    Dial(u64),
    LinkStateRecord,
    Snapshot,
    Start,
    /// A byte that the member writes to a connection.
    Byte,
    /// Any log line at the level INFO or above.
    LogLine,
    /// Any log line at the level WARN or above.
    Warning,
    MissingPeerWarning(u64),
    MissingLeaderWarning,
}

/// The settings from which a process derives its intervals.
#[derive(Clone, Copy)]
pub(crate) struct Intervals {
    pub(crate) tick: Duration,
    pub(crate) idle_heartbeat: Duration,
    pub(crate) election_timeout: Duration,
    pub(crate) snapshot_entries: u64,
}

#[derive(Default)]
struct Activities {
    counts: BTreeMap<(u64, Activity), Occurrences>,
    intervals: BTreeMap<u64, Intervals>,
}

impl RunState for Activities {}

struct Occurrences {
    count: u64,
    latest_at: Duration,
    longest_pause: Duration,
}

pub(crate) fn record(member: u64, activity: Activity) {
    record_many(member, activity, 1);
}

pub(crate) fn record_many(member: u64, activity: Activity, count: u64) {
    Activities::with(|activities| {
        let now = run_time();
        let none = Occurrences { count: 0, latest_at: now, longest_pause: Duration::ZERO };
        let occurrences = activities.counts.entry((member, activity)).or_insert(none);

        occurrences.count += count;
        occurrences.longest_pause = occurrences.longest_pause.max(now - occurrences.latest_at);
        occurrences.latest_at = now;
    });
}

/// Records that a process starts with `config`.
pub(crate) fn record_start(config: &Config) {
    record(config.node, Activity::Start);

    let intervals = Intervals {
        tick: config.tick,
        idle_heartbeat: config.idle_heartbeat,
        election_timeout: config.tick * config.election_ticks,
        snapshot_entries: config.snapshot_entries,
    };
    Activities::with(|activities| activities.intervals.insert(config.node, intervals));
}

/// Returns the settings of a member's latest process.
pub(crate) fn intervals(member: u64) -> Intervals {
    Activities::with(|activities| activities.intervals[&member])
}

/// Returns how often a member has done something since the last [`reset_counts`].
pub(crate) fn count(member: u64, activity: Activity) -> u64 {
    Activities::with(|activities| {
        activities.counts.get(&(member, activity)).map_or(0, |occurrences| occurrences.count)
    })
}

/// Returns the same for all members together.
pub(crate) fn total(activity: Activity) -> u64 {
    Activities::with(|activities| {
        let counts = activities.counts.iter().filter(|((_, kind), _)| *kind == activity);
        counts.map(|(_, occurrences)| occurrences.count).sum()
    })
}

/// Returns the longest pause after any of the counted occurrences, including the current pause.
pub(crate) fn longest_pause(member: u64, activity: Activity) -> Option<Duration> {
    Activities::with(|activities| {
        let occurrences = activities.counts.get(&(member, activity))?;
        Some(occurrences.longest_pause.max(run_time() - occurrences.latest_at))
    })
}

/// Returns whether a member's latest process has done something.
pub(crate) fn has_occurred_since_start(member: u64, activity: Activity) -> bool {
    Activities::with(|activities| {
        let latest =
            |activity| activities.counts.get(&(member, activity)).map(|count| count.latest_at);
        latest(activity) > latest(Activity::Start)
    })
}

pub(crate) fn reset_counts() {
    Activities::with(|activities| activities.counts.clear());
}

impl fmt::Display for Activity {
    /// Writes the plural.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Heartbeat(peer) => write!(f, "heartbeats to member {peer}"),
            Self::Request => write!(f, "requests"),
            Self::Overview(peer) => write!(f, "overviews to member {peer}"),
            Self::Announcement(peer) => write!(f, "announcements to member {peer}"),
            Self::Ping(peer) => write!(f, "pings to member {peer}"),
            Self::Dial(peer) => write!(f, "dials to member {peer}"),
            Self::LinkStateRecord => write!(f, "link-state records"),
            Self::Snapshot => write!(f, "snapshots"),
            Self::Start => write!(f, "starts"),
            Self::Byte => write!(f, "bytes"),
            Self::LogLine => write!(f, "log lines"),
            Self::Warning => write!(f, "warnings"),
            Self::MissingPeerWarning(peer) => write!(f, "warnings that member {peer} is missing"),
            Self::MissingLeaderWarning => write!(f, "warnings that there is no leader"),
        }
    }
}

/// The callers that wait for a snapshot on each member.
#[derive(Default)]
pub(crate) struct RemoteSnapshots(BTreeMap<u64, Arc<()>>);

impl RunState for RemoteSnapshots {}

impl RemoteSnapshots {
    /// Counts a caller until the result is dropped.
    pub(crate) fn begin(member: u64) -> Arc<()> {
        Self::with(|waiting| Arc::clone(waiting.0.entry(member).or_default()))
    }

    pub(crate) fn count(member: u64) -> usize {
        Self::with(|waiting| waiting.0.get(&member).map_or(0, |it| Arc::strong_count(it) - 1))
    }
}
