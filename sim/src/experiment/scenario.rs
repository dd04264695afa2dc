//! One scenario of an experiment: its keys, their validation, and its conversion into a plan.

use super::units::{
    Bandwidth, MICROS_PER_MILLI, MICROS_PER_SECOND, Micros, Millionths, Span, Timeout,
};
use crate::common::schedule::Site as Island;
use crate::protocol::black_box::{Options, Transport};
use holm_runtime::topology::FileError;
use holm_sim_core::core_sim::schedule::{self, Action, Plan, Variation};
use serde::Deserialize;
use std::collections::BTreeMap;

const SEEDS_MAX: u64 = 100_000;
const FIRST_SEED_MAX: u64 = 1_000_000_000_000_000_000;
const READS_MAX: u64 = 10_000_000;
const MEMBERS_MAX: u64 = 64;
const ELECTION_TICKS_MAX: u64 = 100_000;
const COMMANDS_PER_SECOND_MAX: u64 = 1_000_000;
const COMMAND_BYTES_MIN: u64 = 8;
/// The size of the smallest cluster with a witness, including the witness.
const MEMBERS_WITH_WITNESS_MIN: u64 = 3;
/// The default number of heartbeats per election timeout.
const HEARTBEATS_PER_TIMEOUT: u64 = 5;
/// The limit on the memory for the logs of one run, which are never compacted.
const LOG_BYTES_MAX: u64 = 4 << 30;
/// An upper estimate of the memory that a member needs for a command besides its data.
const COMMAND_OVERHEAD_BYTES: u64 = 512;

#[derive(Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Scenario {
    /// The variant and the varied settings that distinguish this scenario.
    #[serde(skip)]
    pub(super) choices: Vec<Choice>,
    pub(super) seeds: u64,
    pub(super) first_seed: u64,
    /// The shortest time before the measurements, in which the cluster elects its first leader.
    pub(super) warmup: Micros,
    pub(super) duration: Micros,
    /// A remark that the report shows, such as a published figure.
    pub(super) note: String,
    settings: Settings,
    pub(super) sites: BTreeMap<String, Site>,
    links: BTreeMap<String, Link>,
    pub(super) workload: Workload,
    pub(super) faults: Vec<Fault>,
    /// The faults if they are schedule lines, each with its time after the warm-up.
    #[serde(skip)]
    pub(super) steps: Vec<(u64, schedule::Step)>,
}

/// One value of a varied key, or one variant.
#[derive(Clone, PartialEq)]
pub(super) struct Choice {
    /// The path of the key, or [`Choice::VARIANT`].
    pub(super) key: String,
    pub(super) value: String,
}

impl Choice {
    pub(super) const VARIANT: &str = "variant";

    /// Names a scenario after its variant and its varied settings, as in `slow, tick = 5ms`.
    pub(super) fn name(choices: &[Self]) -> String {
        let part = |Self { key, value }: &Self| match key.rsplit('.').next() {
            Some(last) if key != Self::VARIANT => format!("{last} = {value}"),
            _ => value.clone(),
        };
        choices.iter().map(part).collect::<Vec<_>>().join(", ")
    }
}

#[derive(Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Settings {
    tick: Micros,
    election_timeout: Timeout,
    heartbeat: Option<Micros>,
    pre_vote: bool,
    check_quorum: Option<bool>,
    adaptive: bool,
    relay: bool,
    lease_reads: bool,
    transport: Transport,
    disk: Span,
}

#[derive(Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Site {
    members: u64,
    witness: bool,
    delay: Span,
    bandwidth: Option<Bandwidth>,
    loss: Option<Millionths>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Link {
    between: [String; 2],
    delay: Span,
    bandwidth: Option<Bandwidth>,
    loss: Option<Millionths>,
}

#[derive(Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Workload {
    /// Commands per second.
    pub(super) rate: u64,
    pub(super) bytes: u64,
    /// Reads per second.
    pub(super) read_rate: u64,
    /// The time after which a request without a response has failed.
    pub(super) timeout: Micros,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Fault {
    pub(super) kind: FaultKind,
    #[serde(default)]
    pub(super) target: Names,
    /// The other side of a cut. By default, all members that are not targets.
    #[serde(default)]
    pub(super) from: Names,
    pub(super) at: Option<Span>,
    /// The time since the previous fault, whose leader and followers the names then refer to.
    pub(super) after: Option<Span>,
    pub(super) duration: Option<Span>,
    /// Whether the report includes the time from this fault to the next commit. Default: true.
    pub(super) measure: Option<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum FaultKind {
    Crash,
    Kill,
    Pause,
    Stall,
    Cut,
    NoRelay,
}

/// One name or a list of names of members: ids, sites and roles.
#[derive(Default, Deserialize)]
#[serde(try_from = "toml::Value")]
pub(super) struct Names(pub(super) Vec<String>);

impl TryFrom<toml::Value> for Names {
    type Error = &'static str;

    fn try_from(value: toml::Value) -> Result<Self, Self::Error> {
        let name = |value: &toml::Value| match value {
            toml::Value::String(name) => Ok(name.clone()),
            toml::Value::Integer(id) => Ok(id.to_string()),
            _ => Err("expected a member's id, a site, a role, or a list of these"),
        };
        let values = value.as_array().map_or(std::slice::from_ref(&value), Vec::as_slice);
        values.iter().map(name).collect::<Result<_, _>>().map(Self)
    }
}

impl Default for Scenario {
    fn default() -> Self {
        Self {
            choices: Vec::new(),
            seeds: 100,
            first_seed: 0,
            warmup: Micros(2_000_000),
            duration: Micros(10_000_000),
            note: String::new(),
            settings: Settings::default(),
            sites: BTreeMap::new(),
            links: BTreeMap::new(),
            workload: Workload::default(),
            faults: Vec::new(),
            steps: Vec::new(),
        }
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            tick: Micros(10_000),
            election_timeout: Timeout { min: 150_000, max: None },
            check_quorum: None,
            heartbeat: None,
            pre_vote: true,
            adaptive: true,
            relay: true,
            lease_reads: false,
            transport: Transport::Tcp,
            disk: Span { low: 500, high: 1_500 },
        }
    }
}

impl Default for Site {
    fn default() -> Self {
        let delay = Span { low: 100, high: 300 };
        Self { members: 1, witness: false, delay, bandwidth: None, loss: None }
    }
}

impl Default for Workload {
    fn default() -> Self {
        Self { rate: 100, bytes: 128, read_rate: 0, timeout: Micros(5_000_000) }
    }
}

/// Removes and returns the key `faults` if it holds schedule lines, as one text or as a list.
fn take_fault_lines(table: &mut toml::Table) -> Option<String> {
    let faults = table.get("faults")?;
    let values = faults.as_array().map_or(std::slice::from_ref(faults), Vec::as_slice);
    let text = values.iter().map(toml::Value::as_str).collect::<Option<Vec<_>>>()?.join("\n");

    table.remove("faults");
    Some(text)
}

fn require(holds: impl Into<bool>, key: &str, problem: &str) -> Result<(), FileError> {
    if holds.into() { Ok(()) } else { Err(FileError::new(key, problem, "")) }
}

impl Scenario {
    /// Converts and validates the keys of a scenario.
    pub(super) fn from_table(mut table: toml::Table) -> Result<Self, FileError> {
        let lines = take_fault_lines(&mut table).unwrap_or_default();
        let mut scenario: Self = table.try_into().map_err(|error: toml::de::Error| {
            // The path of the key follows the message.
            let text = error.to_string();
            let key = text.trim_end().rsplit_once("\nin `").map_or("", |(_, key)| key);
            FileError::new(key.trim_end_matches('`'), error.message(), "")
        })?;

        scenario.check_sites()?;
        scenario.check_settings()?;
        scenario.check_workload()?;
        scenario.check_faults()?;

        let members = scenario.member_sites().len() as u64;
        let steps =
            super::lines::parse(&lines, members, scenario.duration.0, scenario.settings.transport);
        scenario.steps = steps.map_err(|error| FileError::new("faults", error.to_string(), ""))?;
        Ok(scenario)
    }

    /// Validates the numbers of members and witnesses, and the links between the sites.
    fn check_sites(&self) -> Result<(), FileError> {
        let members = self.sites.values().fold(0_u64, |sum, site| sum.saturating_add(site.members));
        let problem = format!("there are {members} members; list sites with 1 to {MEMBERS_MAX}");
        require((1..=MEMBERS_MAX).contains(&members), "sites", &problem)?;

        let witnesses: u64 =
            self.sites.values().filter(|site| site.witness).map(|site| site.members).sum();
        let problem = "a cluster has at most one witness, beside at least two other members";
        let is_valid = witnesses == 0 || (witnesses == 1 && members >= MEMBERS_WITH_WITNESS_MIN);
        require(is_valid, "sites", problem)?;

        for (name, link) in &self.links {
            let key = format!("links.{name}.between");
            for site in &link.between {
                require(
                    self.sites.contains_key(site),
                    &key,
                    &format!("there is no site {site:?}"),
                )?;
            }
            let problem = "a link joins two sites; set the delay within a site in the site's table";
            require(link.between[0] != link.between[1], &key, problem)?;
        }

        for (name, site) in &self.sites {
            let has_link = self.links.values().any(|link| link.between.contains(name));
            // A site needs no link if it is empty, or holds the whole cluster.
            let needs_link = site.members > 0 && site.members < members;
            let problem = "has no link to another site; add one under [links]";
            require(has_link || !needs_link, &format!("sites.{name}"), problem)?;
        }
        Ok(())
    }

    /// Validates the seeds, the duration and the timers, which must be whole numbers of ticks.
    fn check_settings(&self) -> Result<(), FileError> {
        let problem = format!("expected 1 to {SEEDS_MAX}");
        require((1..=SEEDS_MAX).contains(&self.seeds), "seeds", &problem)?;
        require(self.first_seed <= FIRST_SEED_MAX, "first_seed", "expected at most 10^18")?;
        require(self.duration.0 > 0, "duration", "expected more than 0s")?;

        let Settings { tick: Micros(tick), election_timeout, heartbeat, .. } = self.settings;
        let is_whole_millis = tick > 0 && tick % MICROS_PER_MILLI == 0;
        require(is_whole_millis, "settings.tick", "expected whole milliseconds")?;
        for (key, Micros(value)) in [
            ("election_timeout", Micros(election_timeout.min)),
            ("election_timeout", Micros(election_timeout.max.unwrap_or(tick))),
            ("heartbeat", heartbeat.unwrap_or(Micros(tick))),
        ] {
            let is_valid = value % tick == 0 && (1..=ELECTION_TICKS_MAX).contains(&(value / tick));
            let problem = format!(
                "expected 1 to {ELECTION_TICKS_MAX} times settings.tick, which is {} ms",
                tick / MICROS_PER_MILLI
            );
            require(is_valid, &format!("settings.{key}"), &problem)?;
        }

        let lacks_lease = self.settings.lease_reads && self.settings.check_quorum == Some(false);
        let problem = "a leader has no lease without check_quorum";
        require(!lacks_lease, "settings.lease_reads", problem)?;

        let (election_ticks, heartbeat_ticks) = self.ticks();
        let problem = "must be longer than the heartbeat interval, which is at least one tick";
        require(heartbeat_ticks < election_ticks, "settings.election_timeout", problem)
    }

    /// Validates the workload, and rejects one whose run would need too much memory.
    fn check_workload(&self) -> Result<(), FileError> {
        let Workload { rate, bytes, read_rate, timeout } = self.workload;
        require(timeout.0 > 0, "workload.timeout", "expected more than 0s")?;
        let problem = "expected at most 1000000 commands a second";
        require(rate <= COMMANDS_PER_SECOND_MAX, "workload.rate", problem)?;

        // The first bytes of a command hold its number, by which the checkers identify it.
        require(bytes >= COMMAND_BYTES_MIN, "workload.bytes", "a command has at least 8 bytes")?;

        let seconds = (self.warmup.0 + self.duration.0).div_ceil(MICROS_PER_SECOND);
        let problem = format!("one run would exceed {READS_MAX} reads; lower the rate or duration");
        require(read_rate.saturating_mul(seconds) <= READS_MAX, "workload.read_rate", &problem)?;

        // Each member keeps every command, because the logs are never compacted.
        let copies = rate * seconds * self.member_sites().len() as u64;
        let log_bytes = copies.max(1).saturating_mul(bytes.saturating_add(COMMAND_OVERHEAD_BYTES));
        let problem = "the logs of one run would exceed 4 GiB; lower the rate, size or duration";
        require(log_bytes <= LOG_BYTES_MAX, "workload", problem)
    }

    /// Validates the time and the targets of each fault. A fault is due either `at` a time since
    /// the warm-up, or `after` a delay since the previous fault.
    fn check_faults(&self) -> Result<(), FileError> {
        // The latest time at which the current fault can be due.
        let mut latest = 0;
        for (number, fault) in (1..).zip(&self.faults) {
            let key = format!("faults {number}");
            let has_valid_time = match (fault.at, fault.after) {
                (Some(_), None) => true,
                (None, Some(_)) => number > 1,
                _ => false,
            };
            require(has_valid_time, &key, "needs `at`, or `after` an earlier fault")?;

            latest = fault.at.map_or(latest + fault.after.unwrap_or_default().high, |at| at.high);
            require(latest < self.duration.0, &key, "may begin after the end; raise `duration`")?;

            let needs_target = fault.kind != FaultKind::NoRelay;
            let problem = "every kind except no-relay needs a `target`";
            require(fault.target.0.is_empty() != needs_target, &key, problem)?;
            let problem = "only a cut has `from`";
            require(fault.from.0.is_empty() || fault.kind == FaultKind::Cut, &key, problem)?;

            for name in fault.target.0.iter().chain(&fault.from.0) {
                // Whether a name resolves does not depend on who leads, so assume any data member.
                let leader = (1..).find(|id| Some(*id) != self.witness()).unwrap_or(1);
                let problem = format!(
                    "{name:?} is no member; write an id, a site, \"leader\", \"leader-site\" or \
                     \"follower-1\""
                );
                require(!self.members_named(name, leader).is_empty(), &key, &problem)?;
            }
        }
        Ok(())
    }

    /// Returns the election timeout and the heartbeat interval in ticks.
    fn ticks(&self) -> (u64, u64) {
        let Settings { tick, election_timeout, heartbeat, .. } = self.settings;
        let heartbeat = heartbeat
            .map_or(election_timeout.min / HEARTBEATS_PER_TIMEOUT, |heartbeat| heartbeat.0);
        (election_timeout.min / tick.0, (heartbeat / tick.0).max(1))
    }

    /// Returns the longest election timeout, in microseconds.
    pub(super) fn election_timeout_max(&self) -> u64 {
        let Timeout { min, max } = self.settings.election_timeout;
        max.unwrap_or(2 * min)
    }

    /// Returns the site of each member. Ids follow the alphabetical order of the sites.
    pub(super) fn member_sites(&self) -> Vec<&str> {
        let sites = self.sites.iter();
        sites.flat_map(|(name, site)| (0..site.members).map(move |_| name.as_str())).collect()
    }

    pub(super) fn has_pre_vote_without_check_quorum(&self) -> bool {
        self.settings.pre_vote && self.settings.check_quorum == Some(false)
    }

    pub(super) fn options(&self) -> Options {
        let Settings { check_quorum, lease_reads, transport, .. } = self.settings;
        let witness = self.witness();
        Options { witness, check_quorum, lease_reads, transport, pending_events_max: None }
    }

    /// Returns the simulator's island (network location) for a site with members.
    /// Islands of data members have the site's position in alphabetical order, from 1.
    pub(super) fn island(&self, site: &str) -> Island {
        let earlier =
            self.sites.iter().filter(|(name, other)| name.as_str() < site && other.members > 0);
        let data = Island::Data(earlier.count() as u64 + 1);
        if self.sites[site].witness { Island::Witness } else { data }
    }

    fn witness(&self) -> Option<u64> {
        let mut members = (1..).zip(self.member_sites());
        members.find(|(_, site)| self.sites[*site].witness).map(|(id, _)| id)
    }

    /// Returns the ids of the members that `name` stands for while `leader` leads: a site,
    /// `leader`, `leader-site`, `follower-N` (from 1, skipping the witness) or an id. The result is
    /// empty for an unknown name.
    pub(super) fn members_named(&self, name: &str, leader: u64) -> Vec<u64> {
        let sites: BTreeMap<u64, &str> = (1..).zip(self.member_sites()).collect();
        let at_site =
            |wanted| sites.iter().filter(|(_, site)| **site == wanted).map(|(id, _)| *id).collect();
        let mut followers =
            sites.keys().filter(|id| ![Some(leader), self.witness()].contains(&Some(**id)));

        match name.to_lowercase().as_str() {
            _ if self.sites.contains_key(name) => at_site(name),
            "leader" => vec![leader],
            "leader-site" => at_site(sites[&leader]),
            other => match other.strip_prefix("follower-").map(str::parse::<usize>) {
                Some(Ok(number @ 1..)) => followers.nth(number - 1).copied().into_iter().collect(),
                _ => other.parse().into_iter().filter(|id| sites.contains_key(id)).collect(),
            },
        }
    }

    /// Returns the simulator's settings and links for a seed. Faults and requests are added while
    /// it runs, because they depend on the leader.
    pub(super) fn plan(&self, seed: u64) -> Plan {
        let sites = self.member_sites();
        let mut plan = Plan {
            settings: self.plan_settings(seed, sites.len() as u64),
            islands: sites.iter().map(|site| self.island(site)).collect(),
            links: Vec::new(),
            steps: Vec::new(),
            expectations: Vec::new(),
        };

        for (a, site_a) in (1..).zip(&sites) {
            for (b, site_b) in (1..a).zip(&sites) {
                self.connect(&mut plan, a, site_a, b, site_b);
            }
        }
        plan
    }

    /// Returns whether the members of two sites, or of one, reach each other without a relay.
    pub(super) fn are_linked(&self, site_a: &str, site_b: &str) -> bool {
        site_a == site_b || self.link_between(site_a, site_b).is_some()
    }

    fn link_between(&self, site_a: &str, site_b: &str) -> Option<&Link> {
        let mut links = self.links.values();
        links.find(|link| link.between == [site_a, site_b] || link.between == [site_b, site_a])
    }

    /// Adds the link between members `a` and `b` to the plan, unless their sites have no link.
    fn connect(&self, plan: &mut Plan, a: u64, site_a: &str, b: u64, site_b: &str) {
        let (delay, bandwidth, loss) = if site_a == site_b {
            let site = &self.sites[site_a];
            (site.delay, site.bandwidth, site.loss)
        } else {
            let Some(link) = self.link_between(site_a, site_b) else { return };
            (link.delay, link.bandwidth, link.loss)
        };
        plan.links.push(schedule::Link { from: a, to: b, low: delay.low, high: delay.high });

        // A plan's links have only delays, so the other properties are faults that never end.
        let lasting = u64::MAX;
        for (from, to) in [(a, b), (b, a)] {
            if let Some(Bandwidth(bytes)) = bandwidth {
                plan.add(0, Action::Throttle { from, to, bytes, lasting });
            }
            if let Some(Millionths(millionths)) = loss {
                plan.add(0, Action::Lossy { from, to, millionths, lasting });
            }
        }
    }

    /// Converts the scenario's settings into those of the simulator.
    fn plan_settings(&self, seed: u64, members: u64) -> schedule::Settings {
        let settings = &self.settings;
        let (election_ticks, heartbeat_ticks) = self.ticks();
        let variation = if settings.adaptive { Variation::Adaptive } else { Variation::None };

        schedule::Settings {
            seed,
            members,
            voters: members,
            relaying: settings.relay,
            tick: settings.tick.0,
            election_ticks,
            heartbeat_ticks,
            election_ticks_max: settings.election_timeout.max.map(|max| max / settings.tick.0),
            pre_vote: settings.pre_vote,
            variation,
            disk_low: settings.disk.low,
            disk_high: settings.disk.high,
            ..schedule::Settings::default()
        }
    }
}
