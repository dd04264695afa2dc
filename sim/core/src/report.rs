//! Reports on runs: the text of an [`Outcome`] and of its [`Coverage`], and the coverage that a
//! sweep of each simulator must reach.

use crate::common::coverage::PROBES;
use crate::common::coverage::{CORE_PAIRS, Coverage, KINDS, PAIRS, ROLES, World, index_of};
use crate::common::excuse;
use crate::common::outcome::Outcome;
use crate::common::restart_states::{NODE_STATES, STATES};
use crate::common::schedule::Class;
use crate::common::schedule::actions::AnyAction;
use crate::common::schedule::deviation::DEVIATIONS;
use crate::common::units::MILLISECOND;
use crate::core_sim::schedule::Action;
use crate::node_schedule::action::Action as NodeAction;
use crate::node_schedule::{limits, overlaps};
use crate::trace::keywords::reported_keyword;
use std::collections::BTreeSet;
use std::fmt;

/// The actions and events of the core simulator that a public plan can't cause.
const CORE_ROLLBACKS: [&str; 6] = [
    "revert-disk",
    "revert-others",
    "stale-history",
    "step Revert",
    "rollbacks detected",
    "members that diverged",
];

/// Further such actions and events, which only a very long sweep is sure to reach.
const CORE_DEGRADATIONS: [&str; 10] = [
    "drop-entries",
    "failovers across a follower",
    "failovers across a witness",
    "failovers for lost entries",
    "outages on slow disks",
    "pause-retries",
    "slow leaders that stayed",
    "slow leaders that yielded",
    "slow-disk",
    "throughput measured",
];

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "seed {}: {} commits, {} elections, {} installed, {} of {} operations answered, {}, {} \
             ms, {} events",
            self.seed,
            self.commits,
            self.elections,
            self.installed,
            self.answered,
            self.operations,
            self.coverage.fault_summary(),
            self.micros / MILLISECOND,
            self.events,
        )?;

        let count = |name| self.coverage.others.get(name).copied().unwrap_or(0);
        for (count, name) in [
            (count(PROBES), "probes by the simulator"),
            (count(DEVIATIONS), DEVIATIONS),
            (self.stale_leases, "stale lease reads"),
        ] {
            if count > 0 {
                write!(f, ", {count} {name}")?;
            }
        }

        match &self.violation {
            Some(violation) => {
                write!(f, "; {}: {violation}", crate::trace::failure_label(violation.checker))
            }
            None => Ok(()),
        }
    }
}

impl Coverage {
    /// The number of faults that took effect.
    #[must_use]
    pub fn faults(&self) -> u64 {
        let faults = self.world.keywords().into_iter().filter(|(_, class)| class.is_fault());
        faults.filter_map(|(keyword, ..)| self.happened.get(keyword)).sum()
    }

    /// Returns the action keywords and expected events that never occurred.
    #[must_use]
    pub fn missing(&self) -> BTreeSet<&'static str> {
        let keywords = self.world.keywords().into_iter().map(|(keyword, ..)| keyword);
        let keywords = keywords.filter(|keyword| !self.happened.contains_key(*keyword));
        let others = self.world.expected_events().into_iter();
        let missing = keywords.chain(others.filter(|name| !self.others.contains_key(*name)));

        let is_private = |name: &&str| {
            ["campaign", "redeliver"].contains(name)
                || CORE_ROLLBACKS.contains(name)
                || CORE_DEGRADATIONS.contains(name)
        };
        missing.filter(|name| self.world != World::Core || !is_private(name)).collect()
    }

    /// Returns what a sweep of the command line must also reach: the core's reverted disks.
    #[doc(hidden)]
    #[must_use]
    pub fn missing_rollbacks(&self) -> BTreeSet<&'static str> {
        self.missing_in_core(&CORE_ROLLBACKS)
    }

    /// Returns what a very long sweep of the command line must also reach.
    #[cfg(feature = "cli")]
    pub(crate) fn missing_degradations(&self) -> BTreeSet<&'static str> {
        self.missing_in_core(&CORE_DEGRADATIONS)
    }

    fn missing_in_core(&self, names: &[&'static str]) -> BTreeSet<&'static str> {
        let is_missing =
            |name: &&str| !self.happened.contains_key(*name) && !self.others.contains_key(*name);
        names.iter().copied().filter(|_| self.world == World::Core).filter(is_missing).collect()
    }

    /// Returns the rare events that a very long sweep should reach but that never occurred.
    #[must_use]
    pub fn missing_rare_events(&self) -> BTreeSet<&'static str> {
        let states = STATES.iter().map(|(name, _)| *name);
        let pairs = PAIRS[..CORE_PAIRS].iter().map(|(name, _)| name.as_str());
        let rare_events = self.world.rare_events().iter().copied().chain(states).chain(pairs);
        rare_events.filter(|name| !self.others.contains_key(*name)).collect()
    }

    /// Returns the expected role and message combinations, and the role transitions, that never
    /// occurred. Always empty for the node simulator, whose sweeps are too short to reach them all.
    #[must_use]
    pub fn missing_role_coverage(&self) -> BTreeSet<String> {
        if self.world == World::Node {
            return BTreeSet::new();
        }

        let reached = |table: &[Vec<u64>], row: usize, column: usize| {
            table.get(row).and_then(|row| row.get(column)).is_some_and(|count| *count > 0)
        };

        let missing_messages = KINDS.iter().enumerate().flat_map(|(column, kind)| {
            let has_received = |role: &&str| reached(&self.taken, index_of(ROLES, role), column);
            let listed_roles =
                RECEIVED_BY_ROLES.iter().find(|(entry, _)| entry == kind).map(|(_, roles)| *roles);
            let expected_roles =
                listed_roles.or_else(|| RECEIVED_BY_ALL_ROLES.contains(kind).then_some(ROLES));

            match expected_roles {
                Some(roles) => {
                    let missing = roles.iter().filter(|role| !has_received(role));
                    missing.map(|role| format!("a {role} receives {kind}")).collect()
                }
                None if ROLES.iter().any(has_received) => Vec::new(),
                None => vec![format!("any role receives {kind}")],
            }
        });

        let missing_transitions = ROLE_TRANSITIONS.iter().filter(|(from, to)| {
            !reached(&self.became, index_of(ROLES, from), index_of(ROLES, to))
        });
        missing_messages
            .chain(missing_transitions.map(|(from, to)| format!("a {from} becomes {to}")))
            .collect()
    }

    /// Summarizes the faults that took effect, such as `3 faults (cut 2, kill 1)`.
    #[must_use]
    pub fn fault_summary(&self) -> String {
        let faults = self.world.keywords().into_iter().filter(|(_, class)| class.is_fault());
        let counted =
            faults.filter_map(|(keyword, ..)| Some((keyword, self.happened.get(keyword)?)));
        let counted: Vec<String> =
            counted.map(|(keyword, count)| format!("{keyword} {count}")).collect();

        let breakdown =
            if counted.is_empty() { String::new() } else { format!(" ({})", counted.join(", ")) };
        format!("{} faults{breakdown}", self.faults())
    }

    /// Formats text tables: the counts of actions and other events, the received messages by kind
    /// and role (`taken`), the role transitions (`became`), and any calls during faults.
    #[must_use]
    pub fn table(&self) -> String {
        let mut out = String::from("event                          count\n");
        for (keyword, ..) in self.world.keywords() {
            let count = self.happened.get(keyword).copied().unwrap_or(0);
            out.push_str(&format!("{keyword:<28} {count:>7}\n"));
        }

        // The uses of documented limits of the guarantees (excuses) are listed last.
        let others = self.others.iter().filter(|(name, _)| !name.starts_with(overlaps::PREFIX));
        let (excuses, events): (Vec<_>, Vec<_>) =
            others.partition(|(name, _)| name.starts_with(excuse::PREFIX));
        for (name, count) in events.into_iter().chain(excuses) {
            out.push_str(&format!("{name:<28} {count:>7}\n"));
        }

        let roles: String = ROLES.iter().map(|role| format!("{role:>14}")).collect();
        out.push_str("\nmessage        ");
        out.push_str(&roles);
        for (index, kind) in KINDS.iter().enumerate() {
            let count = |role: usize| self.taken.get(role).and_then(|row| row.get(index)).copied();
            let row: String =
                (0..ROLES.len()).map(|role| format!("{:>14}", count(role).unwrap_or(0))).collect();
            out.push_str(&format!("\n{kind:<15}{row}"));
        }

        out.push_str("\n\nfrom \\ to      ");
        out.push_str(&roles);
        for (index, role) in ROLES.iter().enumerate() {
            let count = |to: usize| self.became.get(index).and_then(|row| row.get(to)).copied();
            let row: String =
                (0..ROLES.len()).map(|to| format!("{:>14}", count(to).unwrap_or(0))).collect();
            out.push_str(&format!("\n{role:<15}{row}"));
        }

        out + "\n" + &self.overlap_table()
    }
}

/// Message kinds that a long sweep must deliver to every role.
const RECEIVED_BY_ALL_ROLES: [&str; 13] = [
    "pre-vote",
    "pre-voted",
    "vote",
    "voted",
    "append",
    "appended",
    "committed",
    "heartbeat",
    "heartbeat-ack",
    "propose",
    "proposed",
    "read",
    "read-at",
];

/// Message kinds that a long sweep must deliver only to the listed roles. Other roles receive them
/// rarely: as late responses, or from one leader during another leader's term or election. A kind
/// that is in neither list must reach at least one role.
const RECEIVED_BY_ROLES: [(&str, &[&str]); 4] = [
    ("rejected", &["follower", "leader"]),
    ("timeout-now", &["follower"]),
    ("snapshot", &["follower"]),
    ("received", &["leader"]),
];

/// The possible role transitions (Raft paper, figure 4, plus pre-vote from the thesis, §9.6).
const ROLE_TRANSITIONS: [(&str, &str); 8] = [
    ("follower", "pre-candidate"),
    ("follower", "candidate"),
    ("pre-candidate", "follower"),
    ("pre-candidate", "candidate"),
    ("candidate", "follower"),
    ("candidate", "pre-candidate"),
    ("candidate", "leader"),
    ("leader", "follower"),
];

impl World {
    /// Returns the keywords under which this simulator counts its actions, each with its class.
    pub(crate) fn keywords(self) -> Vec<(&'static str, Class)> {
        // The node simulator counts its other scripted actions as events, or with a random kind.
        let disk_faults = ["limit-disk", "flaky-disk", "slow-disk"];
        let kinds: Vec<_> = match self {
            Self::Core => Action::KINDS.iter().collect(),
            Self::Node => {
                let kinds = NodeAction::KINDS.iter();
                let scripted = kinds.filter(|kind| disk_faults.contains(&kind.keyword));
                NodeAction::random_kinds().chain(scripted).collect()
            }
        };

        let mut keywords: Vec<_> =
            kinds.iter().map(|kind| (reported_keyword(kind.keyword), kind.class)).collect();
        keywords.dedup();
        keywords
    }

    /// Returns the rare events that a very long sweep must reach, in addition to the action
    /// keywords.
    const fn rare_events(self) -> &'static [&'static str] {
        match self {
            Self::Core => &[
                "change taken",
                "damage found",
                "damage given up",
                "damage repaired",
                "disk counted as lost",
                "joint configuration",
                "led without a vote",
                "log salvaged with a loss",
                "log salvaged without a loss",
                "outages with progress",
                "power cut in a mixed batch",
                "relayed",
                "site lost while redundant",
                "stranger made a voter",
                "witness activated",
                "witness added",
                "witness on standby",
            ],
            Self::Node => &[],
        }
    }

    /// Returns the events that a sweep must reach in order to pass.
    fn expected_events(self) -> Vec<&'static str> {
        let pairs = PAIRS.iter().map(|(name, _)| name.as_str());

        match self {
            Self::Core => holm_spec::Action::NAMES.to_vec(),
            Self::Node => {
                let states = STATES.iter().chain(NODE_STATES).map(|(name, _)| *name);
                NODE_EVENTS
                    .iter()
                    .copied()
                    .chain(limits::names())
                    .chain(holm_spec::Action::NAMES.iter().copied())
                    .chain(states)
                    .chain(pairs)
                    .collect()
            }
        }
    }
}

/// The coverage events that a node sweep must reach in order to pass, in addition to all action
/// keywords. The names appear in the JSON output of sweeps.
const NODE_EVENTS: &[&str] = &[
    "idle periods without a fault",
    "isolations with timely warnings",
    "light loads without a fault",
    "members cut off with a revoked session",
    "outages that outlasted credentials",
    "access tokens revoked",
    "answers in a claim's name",
    "backups taken",
    "batches",
    "batches of forwarded messages",
    "batches retried",
    "bits that flipped on a link",
    "calls between members",
    "calls cancelled",
    "calls refused",
    "calls repeated",
    "changes followed",
    "changes of the members",
    "changes refused for a failed disk",
    "claims granted",
    "claims kept until they ended",
    "claims refused",
    "claims released",
    "claims renewed",
    "clusters with an old log",
    "commands asked for again of a backup",
    "commands in sessions",
    "commands of deposed leaders refused",
    "commands of later versions",
    "commands of leaders' jobs",
    "commands refused for their version",
    "committed prefixes checked",
    "tunnels through a proxy",
    "remote statuses",
    "remote snapshots",
    "records written",
    "complete listings",
    "connection attempts that nobody answered",
    "crashes before a loaded database was synced",
    "crashes during a recovery",
    "crashes while loading a database",
    "databases loaded",
    "databases lost on a majority",
    "databases repaired",
    "databases refused",
    "crashes while fetching a database",
    "hang-applier",
    "hang-save",
    "fail-save",
    "starts of another program",
    "states imported",
    "staged restores",
    "crashes after a disk operation",
    "members that a failed call stopped",
    "retries during an outage",
    "disks checked for a power cut",
    "first uses while a voter is down",
    "comparisons with the truth",
    "diagnoses with problems",
    "idle members that held nothing",
    "idle periods within their bounds",
    "gaps of full outboxes",
    "events delivered again",
    "unequal files refused",
    "crashes while staging",
    "databases synced",
    "disaster recoveries compared",
    "disaster recoveries interrupted",
    "disks that were lost",
    "downgrades",
    "rewinds compared",
    "rewinds from a snapshot",
    "rewinds after an install",
    "rewinds after a restore",
    "rewinds after an upgrade",
    "features refused amid faults",
    "outdated members refused",
    "starts of older builds",
    "separate clusters reported",
    "effects despite a timeout",
    "effects in a claim's name",
    "effects of late owners refused",
    "late renewals refused",
    "frames passed on for others",
    "frames that a relay altered",
    "frames that a relay held back",
    "frames that a relay lost",
    "frames that a relay repeated",
    "graceful shutdowns",
    "joins amid a power cut",
    "leaders that died",
    "links insecure",
    "links left cut",
    "links sealed",
    "markers found on data members",
    "members in memory let in again",
    "members in memory that restarted",
    "members inspected",
    "members let in again",
    "disk calls with several faults",
    "members that joined by a ticket",
    "members that left",
    "outages while redundant",
    "outages with progress",
    "overlapping commands in sessions",
    "commands through a batcher",
    "owners that found their claim over",
    "packets lost and sent again",
    "payloads searched at the witness",
    "pages refused by a member that is behind",
    "pages with a successor",
    "plain proposals",
    "power cuts after a failed sync",
    "proposals that must have no effect",
    "proposals whose future was dropped",
    "reads by lease",
    "reads from an index",
    "relayed frames taken",
    "relays that died",
    "remote commands",
    "removals followed",
    "restart: corrupt log",
    "revoked sessions refused",
    "runs on slow disks",
    "secrets changed",
    "session keys revoked",
    "session keys rotated",
    "sessions opened",
    "sessions opened at the end",
    "sessions renewed",
    "sessions revoked",
    "sessions sealed",
    "sessions through others",
    "silences confirmed",
    "sleepers among new members",
    "snapshots installed",
    "snapshots on request",
    "snapshots taken",
    "stalls of a thin link",
    "starts on a disk that was damaged",
    "starts with own settings",
    "states verified",
    "store TTLs kept",
    "store TTLs renewed",
    "store changes followed",
    "store conflicts",
    "store keys that expired while idle",
    "store keys that expired",
    "store prefixes deleted",
    "store transactions",
    "store writes fenced off",
    "store writes over the limit",
    "store writes",
    "stores compared with the model",
    "stores restored from a backup",
    "throughputs within their bound",
    "tickets consumed",
    "tickets made",
    "tickets presented again",
    "tickets refused",
    "tickets that expired",
    "tickets tried a second time",
    "tickets withdrawn",
    "topology: any",
    "topology: chain",
    "topology: hub and spokes",
    "topology: one island",
    "topology: one way",
    "topology: ring",
    "topology: two islands and a bridge",
    "topology: two sites and a witness",
    "transfers on slow disks",
    "watch calls cancelled",
    "ways changed",
    "writes that had to wait",
    "writes to a machine that was started anew",
];
