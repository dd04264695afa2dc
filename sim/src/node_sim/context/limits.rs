//! The lowered limits of the current run, and their hits.

use super::findings::{count_event, ensure, event_count, now, trace_note};
use super::{RunState, state_faults, usage};
use crate::common::random::Random;
use crate::common::schedule::Mode;
use crate::node_sim::schedule::limits::{GROUPS, Group, LIMITS, When};
use crate::node_sim::schedule::{Plan, streams};
use holm_raft_core::limit::{self, HOOKS, Hooks, Limit};
use holm_runtime::Config;
use std::collections::BTreeMap;
use std::time::Duration;

const RETENTION: Limit = Limit::IdempotencyRetention;
const REAL_RETENTION_MS: u64 = 600_000;

/// The limits that the workloads reach without being lowered.
const ALWAYS_REACHABLE: [Limit; 3] = [Limit::SessionKeys, Limit::InboxRequests, Limit::Backups];
/// The limits beyond which messages between members are dropped or refused.
const MESSAGE_QUEUES: [Limit; 4] =
    [Limit::QueueFrames, Limit::InboundFrames, Limit::ForwardedRequests, Limit::UncommittedBytes];

/// The limits on a number of items. One in bytes may be exceeded by the last item, a replication
/// window by a probe, and that on outgoing calls by membership requests. `forwarded_requests_max`
/// applies to proposals and to reads separately. `incoming_calls_max` is the capacity of each
/// service's channel, and does not count the calls that are being served.
const COUNTS: [Limit; 6] = [
    Limit::Claims,
    Limit::IdempotencyKeys,
    Limit::PageKeys,
    Limit::Sessions,
    Limit::Tickets,
    Limit::WaitingRequests,
];

/// The possible shares of the limits that a run lowers.
const LOWERED_PERCENTS: [u64; 3] = [15, 30, 60];
const SHORT_RUN_PERCENTS: [u64; 3] = [15, 50, 100];
/// The share of the runs with a short retention.
const LOWERED_RETENTION_PERCENT: u64 = 50;
/// The share of the groups that a run with related limits lowers.
const LOWERED_GROUPS_PERCENT: u64 = 35;
/// The highest number of steps around which the limits of a group lie.
const GROUP_STEPS_MAX: u64 = 3;

#[derive(Default)]
struct Lowered(BTreeMap<&'static str, u64>);

impl RunState for Lowered {}

#[derive(Default)]
struct Hits {
    /// The time of each limit's latest hit, in microseconds.
    latest: BTreeMap<&'static str, u64>,
    request_timeout_micros: u64,
}

impl RunState for Hits {}

/// Lowers a random subset of Holm's limits, so that a short run hits them. Runs beyond the fault
/// model keep the real ones.
pub(crate) fn choose(plan: &Plan) {
    let seed = plan.settings.seed;
    let related = draw_related(plan);

    // Some runs lower few limits and some many, as with the kinds of faults.
    let percents = if plan.settings.short { SHORT_RUN_PERCENTS } else { LOWERED_PERCENTS };
    let percent = Random::new(seed, streams::LOWERED_LIMITS).pick(&percents);
    let draw = |&(limit, when, values): &(Limit, When, &[u64])| {
        if when != When::Always && (plan.is_wide_area() || plan.has_long_ticks()) {
            return None;
        }

        let lowest = *values.iter().min()?;
        let highest = *values.iter().max()?;
        if let Some(&value) = related.get(limit.name()) {
            return Some((limit, when, value.clamp(lowest, highest)));
        }

        // Each limit has its own stream, so that a new limit leaves the others as they are.
        let mut random = Random::new(seed, crc32fast::hash(limit.name().as_bytes()).into());
        let percent = if limit == RETENTION { LOWERED_RETENTION_PERCENT } else { percent };
        (!plan.settings.exact && random.below(100) < percent)
            .then(|| (limit, when, if plan.settings.short { lowest } else { random.pick(values) }))
    };
    let mut drawn: Vec<_> = LIMITS.iter().filter_map(draw).collect();

    // A small table fills up permanently unless its entries expire during the run.
    let expires = drawn.iter().any(|(limit, ..)| *limit == RETENTION);
    drawn.retain(|(_, when, _)| {
        plan.settings.mode == Mode::Within && (expires || *when != When::Expiring)
    });

    for (limit, _, value) in &drawn {
        trace_note(|| format!("{} is {value}", limit.name()));
    }
    let values = drawn.into_iter().map(|(limit, _, value)| (limit.name(), value));
    Lowered::with(|Lowered(lowered)| lowered.extend(values));

    // The same hook tells a member whether a fault makes its applier or its save hang.
    let lowered = |name: &'static str| {
        Lowered::with(|Lowered(lowered)| lowered.get(name).copied())
            .or_else(|| (name.starts_with("hang-") && state_faults::is_active(name)).then_some(1))
    };
    HOOKS.set(Some(Hooks { lowered, on_hit: record_hit, on_usage: record_usage }));
    Hits::with(|hits| hits.request_timeout_micros = plan.settings.request_timeout);
}

/// Records the usage of a resource, and checks that a number of items is within its limit.
fn record_usage(name: &'static str, amount: u64) {
    usage::record(name, amount);

    if COUNTS.iter().any(|limit| limit.name() == name)
        && let Some(value) = Lowered::with(|Lowered(lowered)| lowered.get(name).copied())
    {
        ensure(amount <= value, "a limit is never exceeded", || {
            format!("`{name}` is {value}, but {amount} are in use")
        });
    }
}

fn record_hit(name: &'static str) {
    count_event(name);
    Hits::with(|hits| hits.latest.insert(name, now()));
}

/// Returns whether a member has hit a limit during a request that ends now.
pub(crate) fn was_hit(limit: impl Into<&'static str>) -> bool {
    Hits::with(|hits| {
        // A refused request may spend the rest of its timeout on an attempt to make room.
        let window_micros = 2 * hits.request_timeout_micros;
        hits.latest.get(limit.into()).is_some_and(|hit_at| now() <= hit_at + window_micros)
    })
}

/// Like [`was_hit`], but also requires that the workloads can reach the limit's value in this run.
pub(crate) fn was_reached(limit: impl Into<&'static str>) -> bool {
    let name = limit.into();
    let is_reachable = is_lowered(name) || ALWAYS_REACHABLE.map(Limit::name).contains(&name);
    is_reachable && was_hit(name)
}

/// Returns whether a queue between members was full during a request that ends now.
pub(crate) fn was_message_queue_full() -> bool {
    MESSAGE_QUEUES.into_iter().any(was_reached)
}

/// Returns the groups of related limits that a run lowers.
fn lowered_groups(plan: &Plan) -> impl Iterator<Item = &'static Group> {
    let mut random = Random::new(plan.settings.seed, streams::RELATED_LIMITS);
    let groups = if plan.settings.related_limits { GROUPS } else { &[] };
    groups.iter().filter(move |_| random.below(100) < LOWERED_GROUPS_PERCENT)
}

/// Draws the limits of each lowered group at a common number of steps, or one step beside it.
fn draw_related(plan: &Plan) -> BTreeMap<&'static str, u64> {
    let mut values = BTreeMap::new();
    for group in lowered_groups(plan) {
        let stream = crc32fast::hash(group.event.as_bytes()).into();
        let mut random = Random::new(plan.settings.seed, stream);

        let common = random.between(1, GROUP_STEPS_MAX);
        for (limit, step) in group.steps {
            values.insert(limit.name(), step * random.between(common - 1, common + 1));
        }
    }
    values
}

/// Counts each lowered group of which the run has hit several limits.
pub(crate) fn count_groups(plan: &Plan) {
    for group in lowered_groups(plan) {
        let hits = group.steps.iter().filter(|(limit, _)| event_count(limit.name()) > 0);
        if hits.count() > 1 {
            count_event(group.event);
        }
    }
}

/// Makes all members lose the responses to their queries for capabilities, for this long.
pub(crate) async fn lose_confirmations(duration: Duration) {
    const FAULT: &str = "lose-confirmations";

    Lowered::with(|Lowered(lowered)| lowered.insert(FAULT, 1));
    tokio::time::sleep(duration).await;
    Lowered::with(|Lowered(lowered)| lowered.remove(FAULT));
}

/// Returns whether this run lowers a [`Limit`], or the limit that an error names.
pub(crate) fn is_lowered(limit: impl Into<&'static str>) -> bool {
    Lowered::with(|Lowered(lowered)| lowered.contains_key(limit.into()))
}

/// Returns how often any member had no capacity for another request.
pub(crate) fn overload_count() -> u64 {
    event_count(Limit::InboxRequests.name()) + event_count(Limit::WaitingRequests.name())
}

/// Returns the shortest time for which a member of this run retains an idempotency key.
pub(crate) fn retention() -> Duration {
    Duration::from_millis(limit::value(RETENTION, REAL_RETENTION_MS))
}

/// Lowers the limits that are part of a member's configuration.
pub(crate) fn lower_config(config: Config) -> Config {
    const INBOX_REQUESTS_MAX: usize = 128;

    Config {
        idempotency_retention: retention(),
        frame_bytes_max: limit::value(Limit::FrameBytes, config.frame_bytes_max),
        // Clients fill the inbox repeatedly, which at its real size would dominate a run.
        inbox_requests_max: limit::value(Limit::InboxRequests, INBOX_REQUESTS_MAX),
        snapshot_log_bytes: limit::value(Limit::SnapshotLogBytes, config.snapshot_log_bytes),
        waiting_bytes_max: limit::value(Limit::WaitingBytes, config.waiting_bytes_max),
        waiting_requests_max: limit::value(Limit::WaitingRequests, config.waiting_requests_max),
        ..config
    }
}

/// Returns whether a full idempotency cache keeps the replies that consist of one number.
pub(crate) fn retains_small_replies() -> bool {
    let bytes = size_of::<u64>();
    limit::value(Limit::RetainedReplyBytes, bytes) >= bytes
}
