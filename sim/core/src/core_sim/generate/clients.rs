//! Generates the client workload of a plan: the number of clients, the mix of writes, reads and
//! lease reads, and the time of each request in microseconds.

use super::focus::Focus;
use crate::common::random::Random;
use crate::common::schedule::Mode;
use crate::common::units::MILLISECOND;
use crate::core_sim::schedule::{Action, Settings};

/// The number of requests that a client sends in one burst.
const BURST: u64 = 10;
/// The entries that may be in flight to a follower if replication counts as fast.
const FAST_WINDOW_ENTRIES_MIN: u64 = 24;
/// Put values are unique and this far apart, so that the small additions cannot make them equal.
const PUT_SPACING: u64 = 1 << 20;
/// The largest number that a request adds to a key.
const ADDITION_MAX: u64 = 7;

/// Generates the requests of all clients, each with its time.
pub(super) fn sample_requests(
    settings: &Settings,
    focus: Focus,
    random: &mut Random,
) -> Vec<(u64, Action)> {
    let workload = Workload::sample(settings, focus, random);

    let mut requests = Vec::new();
    for client in 1..=workload.sample_client_count(random) {
        workload.add_client(client, &mut requests, random);
    }
    requests
}

/// The choices that apply to all clients of a run.
struct Workload<'a> {
    settings: &'a Settings,
    focus: Focus,
    /// Whether clocks drift more than leases tolerate.
    exceeds_drift: bool,
    has_many_clients: bool,
    /// The share of the requests that are reads.
    read_percent: u64,
    /// The share of the reads that use a lease.
    lease_percent: u64,
}

impl<'a> Workload<'a> {
    /// Samples the mix of requests, and whether the run has many clients.
    fn sample(settings: &'a Settings, focus: Focus, random: &mut Random) -> Self {
        let mut read_percent = random.pick(&[10, 40, 70]);
        let mut lease_percent = random.pick(&[0, 50, 100]);

        // Runs that test leases send many lease reads, to provoke stale ones.
        let exceeds_drift = settings.mode == Mode::BeyondDrift;
        if exceeds_drift || focus == Focus::Leases {
            read_percent = 60;
            lease_percent = 100;
        }

        // Sometimes use many clients: each client has only one request in flight, so only many
        // clients can pile up writes at a leader without a quorum. Skip this if replication is so
        // slow that the clients would only retry.
        let window_entries = settings.append_entries_max * settings.inflight_appends_max;
        let has_many_clients = !exceeds_drift
            && window_entries >= FAST_WINDOW_ENTRIES_MIN
            && random.one_in(if focus.has_partitions() { 1 } else { 3 });

        Self { settings, focus, exceeds_drift, has_many_clients, read_percent, lease_percent }
    }

    /// Samples the number of clients, to suit the faults on which the run focuses.
    fn sample_client_count(&self, random: &mut Random) -> u64 {
        const HEAVY_LOAD_CLIENTS: u64 = 12;
        const LIGHT_LOAD_CLIENTS: u64 = 2;
        const MANY_CLIENTS_PER_MEMBER: u64 = 5;
        const EXTRA_CLIENTS_MAX: u64 = 3;

        // With at least one client per member, some client always reaches an isolated member.
        let members = self.settings.members;
        match self.focus {
            _ if self.exceeds_drift => members,
            Focus::PageCache => HEAVY_LOAD_CLIENTS,
            Focus::FewCommands | Focus::LateEntries => LIGHT_LOAD_CLIENTS,
            Focus::StaleMinority => members,
            _ if self.has_many_clients => members * MANY_CLIENTS_PER_MEMBER,
            _ => members + random.between(0, EXTRA_CLIENTS_MAX),
        }
    }

    /// Appends the requests of one client to `requests`.
    fn add_client(&self, client: u64, requests: &mut Vec<(u64, Action)>, random: &mut Random) {
        let Settings { members, keys, faults_end, .. } = *self.settings;
        let gap = self.sample_gap(random);
        let mut time = random.between(400 * MILLISECOND, 900 * MILLISECOND);

        // A client sends to its home member, unless the client roams among random members.
        let home = 1 + client % members;
        let roams = !self.exceeds_drift && random.one_in(4);

        // Spread the requests in bursts over the time with faults. The mean of the interval sampled
        // below, from `gap / 4` to `gap * 2`, is 9/8 of `gap`.
        let count = self.sample_request_count(random);
        let busy_micros = count * gap * 9 / 8;
        let idle_micros = faults_end.saturating_sub(time + busy_micros) / (count / BURST + 1);
        let has_pauses = !self.exceeds_drift && self.focus != Focus::LateEntries;

        for number in 1..=count {
            if time >= faults_end {
                break;
            }

            let key = random.below(keys);
            let member = if roams { random.between(1, members) } else { home };
            let serial = requests.len() as u64 + 1;
            requests.push((time, self.sample_request(client, key, member, serial, random)));

            time += random.between(gap / 4, gap * 2);
            if has_pauses && number.is_multiple_of(BURST) {
                time += random.between(idle_micros / 2, idle_micros * 3 / 2);
            }
        }
    }

    /// Samples the typical interval between two requests of one client, in microseconds.
    fn sample_gap(&self, random: &mut Random) -> u64 {
        let millis = match self.focus {
            _ if self.exceeds_drift => 20,
            _ if self.has_many_clients => 200,
            Focus::StaleMinority | Focus::LateEntries => 200,
            Focus::FewCommands => 500,
            Focus::PageCache => 5,
            _ => random.pick(&[5, 20, 100]),
        };
        millis * MILLISECOND
    }

    /// Samples the number of requests of one client.
    fn sample_request_count(&self, random: &mut Random) -> u64 {
        const COUNT_BEYOND_DRIFT: u64 = 200;

        // With excessive clock drift, many requests make a stale lease read likely.
        if self.exceeds_drift {
            return COUNT_BEYOND_DRIFT;
        }

        let count_max = match self.focus {
            Focus::LateEntries => 24,
            _ if self.has_many_clients => 12,
            _ => 56,
        };
        let count_min = count_max / 10;
        random.between(count_min, count_max)
    }

    /// Samples the kind of a request to the member `at`. `serial` is unique within the run.
    fn sample_request(
        &self,
        client: u64,
        key: u64,
        at: u64,
        serial: u64,
        random: &mut Random,
    ) -> Action {
        if random.below(100) >= self.read_percent {
            if random.one_in(2) {
                Action::Put { client, key, value: serial * PUT_SPACING, at }
            } else {
                Action::AddTo { client, key, value: 1 + serial % ADDITION_MAX, at }
            }
        } else if random.below(100) < self.lease_percent {
            Action::LeaseRead { client, key, at }
        } else {
            Action::Read { client, key, at }
        }
    }
}
