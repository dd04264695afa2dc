//! Generates a plan from a seed. Following *swarm testing* (Groce et al. 2012), each seed disables
//! some kinds of faults, so that the remaining kinds interact more often.

mod calls;

use super::step::{StateFault, Step};
use super::topologies::Shape;
use super::{Directed, Place, Plan, Quality, Settings};
use crate::common::random::Random;
use crate::common::schedule::{Mode, has_witness};
use crate::common::{corruption, outage};
use crate::node_sim::action::{Action, Class};

impl Plan {
    /// Generates the plan of a seed: settings, topology, link qualities, faults and client
    /// requests.
    #[must_use]
    pub fn generate(seed: u64, mode: Mode) -> Self {
        if mode == Mode::Within && (has_witness(seed) || Random::new(seed, 19).one_in(7)) {
            return Self::generate_with_witness(seed, mode);
        }
        Self::generate_varied(seed, mode, |_| {})
    }

    /// Like [`generate`](Self::generate), but the plan has a witness for every seed.
    #[must_use]
    pub fn generate_with_witness(seed: u64, mode: Mode) -> Self {
        Self::generate_varied(seed, mode, Self::add_witness)
    }

    /// Generates a plan whose members and topology `vary` may change.
    fn generate_varied(seed: u64, mode: Mode, vary: fn(&mut Self)) -> Self {
        let mut random = Random::new(seed, 5);
        let random = &mut random;
        let mut shape = random.pick(&Shape::GENERATED);
        if has_spare_machine(seed, mode) && random.one_in(2) {
            shape = Shape::OneIsland;
        }
        let mut settings = random_settings(seed, random);
        settings.set_topology_shape(shape);
        settings.set_mode(mode);
        if has_spare_machine(seed, mode) {
            settings.members = 4;
        }
        let members = usize::try_from(settings.members).expect("small value");
        let (mut places, closed) = shape.generate(members, random);
        for (member, place) in (1..).zip(&mut places) {
            (place.rate, place.ahead) = random_clock(mode, member, random);
        }
        let mut plan =
            Self { settings, places, closed, qualities: Vec::new(), happenings: Vec::new() };
        let mut links = plan.linked_pairs();
        plan.qualities = random_qualities(&links, random);
        if mode == Mode::Within {
            plan.vary_membership(random);
            // Most events of a run with the default timers are idle ticks and heartbeats.
            let Settings { tick, election_ticks, heartbeat_ticks, .. } = &mut plan.settings;
            if !random.one_in(6) {
                (*tick, *election_ticks, *heartbeat_ticks) =
                    random.pick(&[(30_000, 6, 2), (40_000, 5, 2), (25_000, 8, 3)]);
            }
        }
        vary(&mut plan);
        if plan.witness().is_some() {
            links = plan.linked_pairs();
            plan.qualities = random_qualities(&links, random);
        }
        plan.happenings = random_faults(&plan, &links, mode, random);
        plan.happenings.extend(random_requests(&plan, mode, random));
        if mode == Mode::Within {
            plan.happenings.extend(service_requests(&plan));
            let run = (seed, plan.founders(), plan.settings.faults_end);
            let isolate = |member, lasting| Action::Isolate { member, lasting };
            let kill = |member, lasting| Action::Kill { member, lasting };
            plan.happenings.extend(corruption::scenarios(
                run,
                isolate,
                Action::corrupt_newest_segment,
                kill,
            ));
            plan.happenings.extend(crash_points(&plan));
            // Only corruption leaves a database ahead of its log.
            for _ in 0..if plan.uses_databases() { 2 } else { u64::from(random.one_in(4)) } {
                let member = random.between(1, plan.founders());
                let time = random.between(1_000_000, plan.settings.faults_end);
                plan.happenings.push((time, Action::corrupt_newest_segment(member)));
            }
            if let Some(witness) = plan.witness() {
                plan.add_site_failures(witness);
            }
            plan.vary_distance();
            plan.add_outages();
            plan.add_calls();
            plan.happenings.extend(state_faults(&plan));
        }
        plan.happenings.sort();
        plan
    }
}

impl Plan {
    /// Adds outages, and keeps every clock within the drift that leases tolerate.
    fn add_outages(&mut self) {
        let random = &mut Random::new(self.settings.seed, 54);
        let islands: Vec<u64> = self.places.iter().map(|place| place.island).collect();
        let count = if has_few_faults(self) && !self.is_wide_area() { 3 } else { 1 };
        for _ in 0..count + u64::from(self.witness().is_some()) {
            let time = random.between(500_000, self.settings.faults_end);
            let faults = outage::generate(&islands, "hang garble", Action::from_fields, random);
            self.happenings.extend(faults.into_iter().map(|fault| (time, fault)));
        }
        let rates = || self.places.iter().map(|place| place.rate);
        let lowest = 900_000_000_u64.div_ceil(rates().fold(u64::MAX, u64::min));
        let highest = 1_100_000_000 / rates().fold(0, u64::max);
        for (_, action) in &mut self.happenings {
            if let Action::Rate { permille, .. } = action {
                *permille = (*permille).clamp(lowest, highest);
            }
        }
    }

    /// Varies the initial membership. In most runs only some members (the founders) bootstrap the
    /// cluster and the others join later, provided that the founders form a valid topology. In some
    /// runs a minority of the founders keeps its logs in memory.
    fn vary_membership(&mut self, random: &mut Random) {
        let member_count = self.settings.members;
        let has_spare = has_spare_machine(self.settings.seed, Mode::Within);
        if member_count > 3 && (has_spare || !random.one_in(3)) {
            self.settings.voters = random.between(3, member_count - 1);
            if self.validate().is_err() {
                self.settings.voters = 0;
            }
        }
        if !has_spare && random.one_in(3) {
            self.settings.in_memory = random.between(1, (self.founders() - 1) / 2);
        }
    }
}

/// Returns whether a plan has three founders and a fourth machine, all with disks. The sleeper
/// scenario can then replace every member that a sleeper knows.
fn has_spare_machine(seed: u64, mode: Mode) -> bool {
    mode == Mode::Within && Random::new(seed, 57).one_in(3)
}

/// Returns whether a plan has few random faults, so that each meets a working cluster.
const fn has_few_faults(plan: &Plan) -> bool {
    Random::new(plan.settings.seed, 55).one_in(2)
}

/// Generates the settings of a run: cluster size, encryption, relay fault rates, snapshot interval
/// and length of the fault phase.
fn random_settings(seed: u64, random: &mut Random) -> Settings {
    // Relay fault rates are in millionths of the forwarded frames.
    let mut rate = || random.pick(&[0, 0, 5_000, 30_000]);
    let [relays_lose, relays_repeat, relays_hold, relays_alter] = [rate(), rate(), rate(), rate()];
    Settings {
        seed,
        members: random.pick(&[3, 3, 3, 3, 3, 4, 5, 5, 5, 6]),
        sealed: u64::from(!random.one_in(5)),
        relays_lose,
        relays_repeat,
        relays_hold,
        relays_alter,
        snapshot_entries: random.pick(&[8, 8, 20]),
        faults_end: random.between(3_000_000, 6_000_000),
        ..Settings::default()
    }
}

/// Generates the rate (clock microseconds per simulated second) and the offset (milliseconds) of a
/// member's clock.
fn random_clock(mode: Mode, member: u64, random: &mut Random) -> (u64, u64) {
    let rate = match mode {
        Mode::Within if random.one_in(4) => random.pick(&[900_000, 1_100_000]),
        Mode::Within | Mode::BeyondDisks => random.between(950_000, 1_050_000),
        Mode::BeyondDrift if member == SLOW_MEMBER => random.between(250_000, 400_000),
        Mode::BeyondDrift => random.between(900_000, 1_500_000),
    };
    // The origin of a clock is arbitrary.
    (rate, random.pick(&[0, 500_000, (1 << 32) - 4_000, 900_000_000_000]) + random.below(2_000))
}

/// Generates a random quality for both directions of each link, around a base latency chosen per
/// run.
fn random_qualities(links: &[(u64, u64)], random: &mut Random) -> Vec<Directed> {
    let base_latency = random.pick(&[100, 500, 3_000]);
    let mut quality = || Quality {
        latency: random.between(base_latency / 2, base_latency * 2),
        jitter: random.pick(&[base_latency / 10, base_latency, base_latency * 4]),
        slow: random.pick(&[0, 0, 2_000]),
        lost: random.pick(&[0, 0, 500]),
        bandwidth: random.pick(&[1_000_000, 10_000_000, 100_000_000]),
        window: random.pick(&[1 << 10, 16 << 10, 128 << 10]),
        garbled: 0,
    };
    let directions = links.iter().flat_map(|(one, other)| [(*one, *other), (*other, *one)]);
    directions.map(|(from, to)| Directed { from, to, quality: quality() }).collect()
}

/// Returns the keywords of all actions of a class.
fn keywords(class: Class) -> impl Iterator<Item = &'static str> {
    let actions = Action::KEYWORDS.iter();
    actions.filter(move |(_, action_class, _)| *action_class == class).map(|(keyword, ..)| *keyword)
}

/// Generates the faults and operator actions of a run, with their times, from a random subset of
/// the action kinds.
fn random_faults(
    plan: &Plan,
    links: &[(u64, u64)],
    mode: Mode,
    random: &mut Random,
) -> Vec<(u64, Action)> {
    match mode {
        Mode::Within => {}
        Mode::BeyondDrift => return clock_drift_faults(plan, random),
        Mode::BeyondDisks => return majority_disk_faults(plan, random),
    }
    let end = plan.settings.faults_end;
    let classes = [Class::Link, Class::Process, Class::Disk, Class::Clock];
    let enabled: Vec<Vec<&str>> = classes
        .into_iter()
        .map(|class| keywords(class).filter(|_| random.one_in(2)).collect())
        .filter(|enabled: &Vec<&str>| !enabled.is_empty())
        .collect();
    let mut actions = Vec::new();
    let operators: Vec<&str> = keywords(Class::Operator).filter(|_| random.one_in(2)).collect();
    if random.one_in(2) && !operators.is_empty() {
        for _ in 0..random.between(2, 10) {
            let step = random_action(random.pick(&operators), plan, links, random);
            actions.push((random.below(end), step));
        }
    }
    // If some machines are outside the initial cluster, schedule up to three attempts to add one.
    for _ in 0..if plan.founders() < plan.settings.members { random.between(0, 3) } else { 0 } {
        let keyword = random.pick(&["add", "join", "join", "learn"]);
        actions.push((random.below(end), random_action(keyword, plan, links, random)));
    }
    for _ in 0..if has_few_faults(plan) { random.between(1, 4) } else { random.between(4, 14) } {
        if enabled.is_empty() {
            break;
        }
        // Prefer the first enabled class, which is link faults if any of those are enabled.
        let class_index = if random.one_in(2) { 0 } else { random.below(enabled.len() as u64) };
        let keyword = random.pick(&enabled[usize::try_from(class_index).expect("small value")]);
        let fault = random_action(keyword, plan, links, random);
        actions.push((random.below(end), fault));
    }
    actions
}

/// Generates crashes between the steps of disk operations. Mostly the member
/// is first made the leader.
fn crash_points(plan: &Plan) -> Actions {
    let random = &mut Random::new(plan.settings.seed, 52);
    let mut actions = Actions::new();
    // Overlapping scenarios would leave no quorum, and so nothing to write.
    for start in (300_000..plan.settings.faults_end - 700_000).step_by(1_500_000) {
        if random.one_in(3) {
            continue;
        }
        let (member, time) = (random.between(1, plan.founders()), start + random.below(500_000));
        if !random.one_in(4) {
            actions.push((time, Action::Transfer { member }));
        }
        actions.push((time + 150_001, Step::CrashPoint { member }.encode()));
    }
    actions
}

/// Generates faults of state machines. Each begins at a member that was just made the leader.
fn state_faults(plan: &Plan) -> Actions {
    let (random, founders) = (&mut Random::new(plan.settings.seed, 80), plan.founders());
    let (has_database, mut actions) = (plan.uses_databases() && !plan.uses_store(), Actions::new());
    for fault in StateFault::ALL {
        let (member, time) = (random.between(1, founders), random.below(plan.settings.faults_end));
        let after = |offset| (member + offset - 1) % founders + 1;
        let count = match fault {
            StateFault::HangApplier => u64::from(random.one_in(6)),
            _ if !has_database => 0,
            StateFault::LoseDatabase => random.pick(&[0, 1, founders, founders]),
            _ if !random.one_in(3) => 0,
            _ => {
                // This follower will need a snapshot, whichever member leads.
                actions.push((time, Action::Kill { member: after(1), lasting: 1_000_000 }));
                founders
            }
        };
        if count > 0 && !plan.is_wide_area() {
            actions.push((time, Action::Transfer { member }));
        }
        let step = |offset| Step::StateFault { fault, member: after(offset) }.encode();
        actions.extend((0..count).map(|offset| (time + 150_000, step(offset))));
    }
    actions
}

/// The member that has the slow clock in [`Mode::BeyondDrift`].
const SLOW_MEMBER: u64 = 1;

/// Generates the faults of [`Mode::BeyondDrift`]: repeatedly makes the member with the slow clock
/// the leader, isolates it and slows its clock further, so that it overestimates its lease.
fn clock_drift_faults(plan: &Plan, random: &mut Random) -> Vec<(u64, Action)> {
    let mut actions = Vec::new();
    let mut time = random.between(500_000, 1_500_000);
    while time < plan.settings.faults_end {
        let duration = random.between(300_000, 2_000_000);
        actions.push((time, Action::Transfer { member: SLOW_MEMBER }));
        actions.push((time + 1_000_000, Action::IsolateLeader { lasting: duration }));
        let slow_down = Action::Rate { member: SLOW_MEMBER, permille: 100, lasting: duration };
        actions.push((time + 1_000_000, slow_down));
        time += random.between(3_500_000, 5_000_000);
    }
    actions
}

/// Generates the faults of [`Mode::BeyondDisks`]: the disks of a majority are wiped, ignore syncs
/// or become corrupt, all at the same time.
fn majority_disk_faults(plan: &Plan, random: &mut Random) -> Vec<(u64, Action)> {
    let Settings { members, faults_end, .. } = plan.settings;
    let time = random.between(faults_end / 4, faults_end / 2);
    let duration = random.between(300_000, 1_000_000);
    let (first, kind) = (random.below(members), random.below(5));
    let majority = (0..=members / 2).map(|offset| 1 + (first + offset) % members);
    let fault = |member| match kind {
        0 | 1 => Action::Wipe { member, lasting: duration },
        2 | 3 => Action::Lie { member, lasting: duration },
        _ => Action::Rot { member, lasting: duration },
    };
    majority.map(|member| (time, fault(member))).collect()
}

/// Builds the action with the given keyword, with random but plausible values for its fields.
/// `Action::build` asks for each field's value by name. Durations are in microseconds, except for
/// `millis`.
fn random_action(keyword: &str, plan: &Plan, links: &[(u64, u64)], random: &mut Random) -> Action {
    let (one, other) = random.pick(links);
    let (from, to) = if random.one_in(2) { (one, other) } else { (other, one) };
    let max_duration = random.pick(&[50_000, 300_000, 1_000_000, 3_000_000]);
    let islands: Vec<u64> = plan.places.iter().map(|place| place.island).collect();
    let (founders, members) = (plan.founders(), plan.settings.members);
    let action = Action::build(keyword, |key| {
        Ok::<_, std::convert::Infallible>(match key {
            "from" | "a" => from,
            "to" | "b" => to,
            "lasting" => random.between(max_duration / 2, max_duration),
            "times" => random.between(2, 6),
            "period" => random.between(20_000, 400_000),
            "island" => random.pick(&islands),
            "micros" => random.pick(&[20_000, 80_000]),
            "bytes" => random.pick(&[20_000, 100_000]),
            "millionths" => random.pick(&[20_000, 100_000, 300_000]),
            "permille" => random.between(900, 1_100),
            "millis" => random.pick(&[25, 300, 3_000]),
            // Actions that add a member usually pick a machine outside the initial cluster.
            "member"
                if ADD_KEYWORDS.contains(&keyword) && founders < members && !random.one_in(4) =>
            {
                random.between(founders + 1, members)
            }
            // Any remaining field is a member id.
            _ => random.between(1, members),
        })
    });
    let Ok(action) = action.expect("the keyword is known");
    action
}

/// The keywords of the actions that add a member.
const ADD_KEYWORDS: [&str; 3] = ["add", "join", "learn"];

/// The client that uses client sessions. The other clients give each write an idempotency key.
const SESSION_CLIENT: u64 = 4;

/// Generates the clients' reads and writes, with their times in microseconds. Clients add to the
/// first half of the registers and set the second half. In [`Mode::BeyondDrift`], each member has
/// its own client, which mostly sends lease reads.
fn random_requests(plan: &Plan, mode: Mode, random: &mut Random) -> Vec<(u64, Action)> {
    let Settings { members, keys, faults_end, .. } = plan.settings;
    let is_beyond_drift = mode == Mode::BeyondDrift;
    let mut actions = Vec::new();
    // The mean time between two requests of a client.
    let gap = if is_beyond_drift { 30_000 } else { random.pick(&[30_000, 60_000, 120_000]) };
    let max_requests = if is_beyond_drift { 250 } else { 60 };
    for client in 1..=if is_beyond_drift { members } else { SESSION_CLIENT } {
        let mut time = random.below(gap * 2);
        for _ in 0..max_requests {
            time += random.below(gap * 2);
            if time >= faults_end {
                break;
            }
            let at = if is_beyond_drift { client } else { random.between(1, members) };
            let key = random.below(keys);
            let value = random.between(1, 99);
            let read_percent = match mode {
                // A write would block this client for as long as its member is isolated.
                Mode::BeyondDrift if client == SLOW_MEMBER => 100,
                Mode::BeyondDrift => 70,
                Mode::Within | Mode::BeyondDisks => 30,
            };
            let half = keys / 2;
            actions.push((
                time,
                match random.below(100) {
                    // A fifth of the reads are local reads (`ReadOn`); the others are linearizable
                    // reads or lease reads. All remaining rolls are writes.
                    roll if roll < read_percent / 5 => Action::ReadOn { client, at },
                    roll if roll < read_percent * 3 / 5 && !is_beyond_drift => {
                        Action::Read { client, key, at }
                    }
                    roll if roll < read_percent => Action::LeaseRead { client, key, at },
                    _ if client == SESSION_CLIENT && !is_beyond_drift => {
                        let key = half + random.below(keys - half);
                        Action::PutInSession { client, key, value, at }
                    }
                    _ if key < half => Action::AddTo { client, key, value, at },
                    _ => Action::Put { client, key, value, at },
                },
            ));
        }
    }
    actions
}

impl Place {
    /// Converts a duration in microseconds on this member's clock to simulated microseconds.
    #[must_use]
    pub const fn to_simulated_micros(&self, micros: u64) -> u64 {
        micros * 1_000_000 / self.rate
    }
}

type Actions = Vec<(u64, Action)>;

/// Generates the client requests to Holm's built-in services: one-time tickets, claims on keys,
/// session tokens and backups. Each service is exercised in about half of the plans.
fn service_requests(plan: &Plan) -> Actions {
    let mut random = Random::new(plan.settings.seed, 8);
    let random = &mut random;
    let mut actions = Actions::new();
    for generate in [tickets, claims, sessions, backups] {
        if random.one_in(2) {
            actions.extend(generate(plan, random));
        }
    }
    actions
}

/// The client that issues tickets. The next `CONSUMERS` client numbers present them.
const ISSUER: u64 = 10;
const CONSUMERS: u64 = 3;

/// Generates actions that issue one-time tickets. Each is followed by several clients that race to
/// present the ticket, sometimes at 90% of its TTL. Times are in microseconds.
fn tickets(plan: &Plan, random: &mut Random) -> Actions {
    let end = plan.settings.faults_end;
    let mut actions = Actions::new();
    for ticket in 1..=random.between(2, 8) {
        let time = random.below(end * 3 / 4);
        let at = random.between(1, plan.settings.members);
        let millis = random.pick(&[1_000, 1_000, 2_000, 60_000]);
        actions.push((time, Action::Issue { client: ISSUER, ticket, millis, at }));
        // 900 microseconds per millisecond of TTL is 90% of the TTL.
        let time = time + random.pick(&[10_000, 100_000, 500_000, millis * 900]);
        for client in ISSUER + 1..=ISSUER + random.between(2, CONSUMERS) {
            let spread = random.pick(&[1_000, 50_000, 1_000_000]);
            let time = time + random.below(spread);
            let at = random.between(1, plan.settings.members);
            if time < end {
                actions.push((time, Action::Present { client, ticket, at }));
            }
        }
    }
    actions
}

/// The clients that claim keys.
const CLAIMANTS: std::ops::RangeInclusive<u64> = 20..=22;

/// Generates consecutive claims for each claimant, on only one or two keys so that the claimants
/// compete. Times are in microseconds.
fn claims(plan: &Plan, random: &mut Random) -> Actions {
    let end = plan.settings.faults_end;
    let keys = random.between(1, 2).min(plan.settings.keys);
    let mut actions = Actions::new();
    for client in CLAIMANTS {
        let mut time = random.below(500_000);
        while time < end {
            let key = random.below(keys);
            let millis = random.pick(&[100, 200, 400, 1_000]);
            let at = random.between(1, plan.settings.members);
            let duration = random.between(100_000, 1_500_000);
            actions.push((time, Action::Claim { client, key, millis, at, lasting: duration }));
            time += duration + random.below(200_000);
        }
    }
    actions
}

/// The clients that use sealed session tokens.
const USERS: std::ops::RangeInclusive<u64> = 30..=32;
/// The client that rotates session keys.
const KEY_ROTATOR: u64 = 33;

/// Generates the requests of the session token workload, with their times in microseconds: session
/// updates (`Browse`), logouts and key rotations.
fn sessions(plan: &Plan, random: &mut Random) -> Actions {
    let end = plan.settings.faults_end;
    let members = plan.settings.members;
    let mut actions = Actions::new();
    for client in USERS {
        let mut time = random.below(300_000);
        while time < end {
            let at = random.between(1, members);
            actions.push((
                time,
                match random.below(8) {
                    0 => Action::LogOut { client, at },
                    _ => Action::Browse { client, at },
                },
            ));
            time += random.between(10_000, 400_000);
        }
    }
    for _ in 0..random.between(1, 8) {
        let at = random.between(1, members);
        actions.push((random.below(end), Action::RotateKeys { client: KEY_ROTATOR, at }));
    }
    actions
}

/// The client that makes backups.
const BACKUP_CLIENT: u64 = 40;

/// Generates two to six backups at random times and members.
fn backups(plan: &Plan, random: &mut Random) -> Actions {
    let Settings { faults_end, members, .. } = plan.settings;
    let backup = |random: &mut Random| {
        let at = random.between(1, members);
        (random.below(faults_end), Action::BackUp { client: BACKUP_CLIENT, at })
    };
    (0..random.between(2, 6)).map(|_| backup(random)).collect()
}
