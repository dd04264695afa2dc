//! [`Inventory`]: what a member holds, and what it reports, in a form that a restart must preserve.

use crate::node_sim::context::cluster::knows_failed_disk;
use crate::node_sim::world::any_node::with_node;
use crate::node_sim::world::files::is_temporary;
use crate::node_sim::world::member::Member;
use holm_runtime::handle::NodeInternals;
use holm_runtime::{Node, StateMachine, WitnessState};
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct Inventory {
    member: u64,
    segments: usize,
    /// The number of tasks, and of the other files of each kind.
    counts: BTreeMap<String, usize>,
    /// The member's statements about itself and its peers.
    view: Vec<String>,
}

impl Inventory {
    pub(super) fn take(member: &Member) -> Self {
        let mut counts = count_files(member);

        // The log grows and shrinks with the entries that a restart causes.
        counts.retain(|kind, _| !kind.ends_with("wal files") && !kind.starts_with("snapshot"));

        counts.extend(count_tasks(member.node));

        let view = member.host.state.handle().map(|node| with_node!(node, node => describe(node)));
        Self {
            member: member.node,
            segments: count_segments(member),
            counts,
            view: view.unwrap_or_default(),
        }
    }

    /// Discounts the tasks that had not begun at an `earlier` time, such as a periodic query.
    pub(super) fn without_new_tasks(mut self, earlier: &Self) -> Self {
        for (kind, count) in self.counts.iter_mut().filter(|(kind, _)| kind.starts_with("tasks")) {
            *count = earlier.counts.get(kind).copied().unwrap_or(0).min(*count);
        }
        self
    }

    /// Describes segments of the log that only the member's restart has removed.
    pub(super) fn find_excess_segments(&self, restarted: &Member) -> Option<String> {
        let Self { member, segments: before, .. } = *self;
        let after = count_segments(restarted);
        (before > after)
            .then(|| format!("member {member} has {before} segments, but {after} after a restart"))
    }

    /// Describes something that the member held or reported only before it was `restarted`.
    pub(super) fn find_excess(&self, restarted: &Self) -> Option<String> {
        let member = self.member;
        for (kind, before) in &self.counts {
            let after = restarted.counts.get(kind).unwrap_or(&0);
            if before > after {
                return Some(format!(
                    "member {member} has {before} {kind}, but {after} after a restart"
                ));
            }
        }

        let statement = self.view.iter().find(|statement| !restarted.view.contains(statement))?;
        Some(format!("only until its restart, member {member} reports {statement}"))
    }
}

/// Describes a problem or a file that a member may keep only for a while after a fault.
pub(super) fn find_leftover(member: &Member) -> Option<String> {
    let id = member.node;
    if let Some(problem) = member.state_problem() {
        return Some(format!("member {id} reports: {problem}"));
    }

    let node = member.host.state.handle()?;
    if with_node!(node, node => node.handle().cluster_count() > 1) {
        return Some(format!("member {id} reports a separate cluster"));
    }
    if with_node!(node, node => node.report().witness)
        .is_some_and(|witness| witness.state == WitnessState::Active)
    {
        return Some(format!("member {id} reports an active witness"));
    }

    let name = member.kept_file_names().into_iter().find(|name| is_temporary(name))?;
    Some(format!("member {id} has the file `{name}`"))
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

fn count_segments(member: &Member) -> usize {
    count_files(member).remove("segment-wal files").unwrap_or(0)
}

/// Counts the files on a member's disk by their names without the numbers.
fn count_files(member: &Member) -> BTreeMap<String, usize> {
    let is_word = |part: &&str| !part.contains(|character: char| character.is_ascii_digit());

    // After an interrupted save, `NAME.new` is the newer copy of a record, and a restart keeps it.
    let files = member.kept_file_names();
    let names = files.iter().map(|name| match name.split_once('.') {
        Some((record, "new")) => record,
        _ => name,
    });

    let mut counts = BTreeMap::new();
    for name in names.collect::<BTreeSet<_>>() {
        let kind: String = name.split_inclusive(['-', '.']).filter(is_word).collect();
        *counts.entry(format!("{kind} files")).or_default() += 1;
    }
    counts
}

/// Lists what a node reports, except counters, measurements and what depends on who leads.
fn describe<S: StateMachine>(node: &Node<S>) -> Vec<String> {
    let report = node.report();
    let status = &report.status;
    let timeouts = &report.timeouts;

    let mut view = vec![
        format!("incarnation {}", status.incarnation.0),
        format!("epoch {}", status.epoch.as_deref().unwrap_or("none")),
        format!("{} members", status.members.len()),
        format!("{} causes of errors", report.error_causes.as_ref().map_or(0, Vec::len)),
        format!("a disk that is {:?}", status.disk.state).to_lowercase(),
        format!("a base election timeout of {} ms", timeouts.base_election_timeout_ms),
    ];
    if let Some(writes) = report.writes {
        view.push(format!("disk_slow as {}", writes.disk_slow));
        view.push(format!("commit_stalled as {}", writes.commit_stalled));
    }

    for peer in &status.members {
        let id = peer.node;
        let address = peer.address.as_deref().unwrap_or("no address");
        view.push(format!("member {id} at {address} on {}", peer.island));
        view.push(format!("member {id} with {} ppm of the keys", peer.owns_ppm));
        view.push(format!("a direct link to member {id} as {}", peer.route().is_direct()));
        view.push(format!("a failed disk of member {id} as {}", knows_failed_disk(node.id(), id)));
    }
    view
}
