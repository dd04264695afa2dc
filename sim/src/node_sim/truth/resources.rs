//! The rules for a member's tasks, and for the resources that have a `Limit`.

use super::{NAME, Truth, Verdict, require};
use crate::node_sim::context::activity::RemoteSnapshots;
use crate::node_sim::context::findings::{count_event, ensure, has_violation, report};
use crate::node_sim::context::usage;
use crate::node_sim::workloads::clients::tolerate;
use crate::node_sim::world::any_node::with_node;
use crate::node_sim::world::member::{Member, configured};
use crate::node_sim::world::requests::{propose_no_op, request};
use holm_raft_core::limit::Limit;
use holm_runtime::{Node, ReadOptions, StateMachine};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The limits whose usage says nothing about leaks. That of any other limit is compared.
const UNCOMPARED: [Limit; 20] = [
    // Caches.
    Limit::CacheBytes,
    Limit::CacheEntries,
    Limit::SizeSamples,
    // Replicated state.
    Limit::CachedKeys,
    Limit::Claims,
    Limit::IdempotencyBytes,
    Limit::IdempotencyKeys,
    Limit::JournalRunBytes,
    Limit::SessionBytes,
    Limit::SessionReplies,
    Limit::Sessions,
    Limit::Tickets,
    Limit::TombstoneBytes,
    Limit::Tombstones,
    // The size of one operation.
    Limit::BatchProposals,
    Limit::CoalescedBytes,
    Limit::ForwardedBytes,
    Limit::LogReadBytes,
    Limit::QuickWorkMs,
    Limit::RetainedReplyBytes,
];

/// The queries to a silent machine that overlap, because each waits for longer than their interval.
const QUERIES_MAX: usize = 10;

impl Truth<'_> {
    /// Each line of Holm has one task that still runs, or else a few for each machine, or one for
    /// each caller that waits.
    pub(super) fn compare_tasks(&self, member: &Member) -> Verdict {
        let machines = usize::try_from(self.plan.settings.members).expect("small value");
        for (place, count) in count_tasks(member.node) {
            let count_max = match () {
                () if place.contains("queries") => machines * QUERIES_MAX,
                () if place.contains("transport") => machines,
                () if place.contains("maintenance") => RemoteSnapshots::count(member.node).max(1),
                () => 1,
            };
            require(count <= count_max, || format!("there are {count} {place}"))?;
        }
        Ok(())
    }

    /// Checks that the idle members hold nothing, after the time for their periodic cleanup.
    pub(crate) async fn check_usage(&self) {
        let limit = Duration::from_micros(self.plan.settings.recovery_timeout);
        let deadline = Instant::now() + limit;

        while !has_violation() {
            let usage = usage::measure(self.use_members(limit)).await;
            let is_held = |((name, _), amount): &(&(&str, u64), &u64)| {
                **amount > 0 && !UNCOMPARED.map(Limit::name).contains(name)
            };
            let Some(((name, member), amount)) = usage.iter().find(is_held) else {
                return count_event("idle members that held nothing");
            };

            if Instant::now() > deadline {
                return report!(NAME, "the idle member {member} holds {amount} of `{name}`");
            }
            sleep(limit / 6).await;
        }
    }

    /// Makes each member check its limits, with one request at a time.
    async fn use_members(&self, limit: Duration) {
        for member in configured(self.members) {
            let Some(node) = member.any_node() else { continue };
            let requests =
                member.host.spawn(async move { with_node!(node, node => use_node(node).await) });
            ensure(timeout(limit, requests).await.is_ok(), NAME, || {
                format!("a request to the idle member {} does not end", member.node)
            });
        }
    }
}

async fn use_node<S: StateMachine>(node: &Node<S>) {
    let id = node.id();
    tolerate(id, propose_no_op(node).await);
    tolerate(id, request!(patient node.read(|_| ())).await);
    tolerate(id, node.watch(|_| Some(())));
    tolerate(id, request!(patient node.backup(ReadOptions::default())).await);

    // A verification calls all members, so one member's is enough.
    if node.status_now().leader == Some(id) {
        tolerate(id, request!(patient node.verify()).await);
    }
}

/// Counts a member's tasks by the line of Holm that has spawned them.
fn count_tasks(member: u64) -> Vec<(String, usize)> {
    // madsim offers these numbers only as text, with one line for each machine and each place.
    let text = madsim::runtime::Handle::current().metrics().num_tasks_by_node_by_spawn();
    let (_, rest) = text.split_once(&format!("\"member {member}\": {{")).expect("it is a machine");

    let lines = rest.lines().take_while(|line| !line.contains('}'));
    let counts = lines.filter_map(|line| line.trim_matches([' ', '"', ',']).split_once("\": "));
    let of_holm = counts.filter(|(place, _)| !place.contains("node_sim"));
    of_holm
        .map(|(place, count)| (format!("tasks from {place}"), count.parse().expect("a number")))
        .collect()
}
