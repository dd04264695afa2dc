//! Generates a plan from a seed. In this *swarm* approach each seed has only some kinds of faults,
//! in random amounts: some runs have a single kind, others all at once.

mod emphasis;

use super::happening::{Class, Happening};
use super::plan::{Plan, Settings};
use super::random::Random;
use super::topology::{self, Given};
use crate::corruption;
use crate::schedule::Mode;
use emphasis::Emphasis;

/// The happenings that corruption scenarios consist of.
const CORRUPTION: [fn(u64, u64) -> Happening; 3] = [
    |member, lasting| Happening::Isolate { member, lasting },
    |member, lasting| Happening::Rot { member, lasting },
    |member, lasting| Happening::Kill { member, lasting },
];

impl Plan {
    /// The plan of this seed.
    #[must_use]
    pub fn draw(seed: u64, mode: Mode) -> Self {
        Self::draw_with(seed, mode, &Wishes::NONE)
    }

    /// The plan of this seed on a given topology.
    #[must_use]
    pub fn draw_on(seed: u64, mode: Mode, given: &Given) -> Self {
        let wishes = Wishes { topology: Some(given.clone()), ..Wishes::NONE };
        Self::draw_with(seed, mode, &wishes)
    }

    /// The plan of this seed, with the caller's overrides.
    pub(crate) fn draw_with(seed: u64, mode: Mode, wishes: &Wishes) -> Self {
        let mut random = Random::new(seed, 1);
        let random = &mut random;
        let mut settings = settings(seed & !Settings::AS_VERSION_2, random);
        if mode == Mode::BeyondDrift {
            settings.beyond = 1;
            settings.drift = 0;
        }
        let emphasis = Emphasis::draw(&mut settings, random);
        wishes.settle(&mut settings, random);
        let (islands, links) = match &wishes.topology {
            Some(given) => {
                given.settle(&mut settings, random);
                given.draw(random)
            }
            None if emphasis.is_undisturbed(&settings) => {
                topology::one_island(settings.members, random)
            }
            None => topology::draw(settings.members, settings.voters, random),
        };
        // Time-outs fit the network: an election time-out must be several round trips of the
        // slowest path, or no leader would last.
        let slowest = links.iter().map(|link| link.high).max().unwrap_or(0);
        let round_trips = 8 * slowest * (settings.members - 1) / settings.tick;
        settings.election_ticks = settings.election_ticks.max(round_trips);
        if mode == Mode::Within && Random::new(seed, 11).one_in(3) {
            settings.frozen_apart = Settings::PER_MEMBER;
        }
        let mut happenings = faults(&settings, &islands, emphasis, random);
        happenings.extend(emphasis.stories(&settings, random));
        happenings.extend(operators(&settings, emphasis, random));
        happenings.extend(clients(&settings, emphasis, random));
        if mode == Mode::Within && !emphasis.is_undisturbed(&settings) {
            let run = (seed, settings.voters, settings.faults_end);
            happenings.extend(corruption::scenarios(run, CORRUPTION));
        }
        if let Some(faults) = &wishes.faults {
            let is_wished = |class: Class| !class.is_fault() || faults.contains(&class);
            happenings.retain(|(_, happening)| is_wished(happening.class()));
        }
        happenings.sort();
        Self { settings, islands, links, happenings }
    }
}

/// The caller's overrides of the seed's choices.
#[derive(Clone, Debug)]
pub(crate) struct Wishes {
    pub(crate) topology: Option<Given>,
    /// At least 3, without a topology.
    pub(crate) members: Option<u64>,
    pub(crate) snapshot_entries: Option<u64>,
    /// When the safety phase ends, in microseconds.
    pub(crate) faults_end: Option<u64>,
    /// The classes of faults.
    pub(crate) faults: Option<Vec<Class>>,
}

impl Wishes {
    pub(crate) const NONE: Self = Self {
        topology: None,
        members: None,
        snapshot_entries: None,
        faults_end: None,
        faults: None,
    };

    fn settle(&self, settings: &mut Settings, random: &mut Random) {
        if let Some(members) = self.members {
            settings.members = members;
            settings.voters = (members - random.below(members - 2)).max(3);
        }
        settings.snapshot_entries = self.snapshot_entries.unwrap_or(settings.snapshot_entries);
        settings.faults_end = self.faults_end.unwrap_or(settings.faults_end);
        let Some(faults) = &self.faults else { return };
        if !faults.contains(&Class::Link) {
            (settings.loss, settings.repeats, settings.reorders) = (0, 0, 0);
        }
        if !faults.contains(&Class::Process) {
            settings.keep_down = 0;
        }
    }
}

fn settings(seed: u64, random: &mut Random) -> Settings {
    let members = random.pick(&[3, 3, 3, 4, 4, 5, 5, 5, 6, 7]);
    let voters = if random.one_in(3) { members } else { members - random.below(members - 2) };
    let rare = |random: &mut Random, most| if random.one_in(2) { 0 } else { random.below(most) };
    let disk_high = random.pick(&[300, 2_000, 4_000, 20_000]);
    Settings {
        seed,
        members,
        voters: voters.max(3),
        relaying: u64::from(!random.one_in(4)),
        election_ticks: random.pick(&[10, 15, 15, 30]),
        heartbeat_ticks: random.pick(&[2, 3, 3, 5]),
        pre_vote: u64::from(!random.one_in(3)),
        append_entries_max: random.pick(&[1, 3, 8, 64]),
        inflight_appends_max: random.pick(&[1, 3, 16]),
        install_log_bytes_max: random.pick(&[400, 4_096, 1 << 20]),
        snapshot_entries: random.pick(&[5, 20, 40, 200, 1_000]),
        snapshot_chunk_bytes: random.pick(&[40, 100, 4_096]),
        turn: random.pick(&[0, 0, 100, 2_000]),
        recent_entries: random.pick(&[0, 8, 64]),
        frozen_apart: random.below(2),
        segment_bytes: random.pick(&[2_048, 4_096, 16_384]),
        drift: random.pick(&[0, 50, 100, 200]),
        padding: random.pick(&[61, 61, 200, 900]),
        keys: random.pick(&[1, 2, 4, 8]),
        latency: random.below(3),
        loss: rare(random, 50_000),
        repeats: rare(random, 50_000),
        repeat_late: random.pick(&[300_000, 300_000, 3_000_000]),
        reorders: rare(random, 100_000),
        disk_low: 50,
        disk_high,
        faults_end: random.between(2_000_000, 6_000_000),
        keep_down: u64::from(random.one_in(4)),
        ..Settings::default()
    }
}

/// Draws the kinds of faults, and their frequency.
fn faults(
    settings: &Settings,
    islands: &[u64],
    emphasis: Emphasis,
    random: &mut Random,
) -> Vec<(u64, Happening)> {
    let mut happenings = Vec::new();
    let calm = random.one_in(16) || emphasis.is_undisturbed(settings);
    let classes = [Class::Link, Class::Process, Class::Disk, Class::Clock];
    for class in classes {
        let beyond = settings.beyond == 1;
        let class_on = !calm && !beyond && random.below(100) < 65;
        let words = Happening::WORDS.iter().filter(|(_, of, _)| *of == class);
        for (word, ..) in words {
            let on = class_on && random.below(100) < 45;
            // Drifting clocks and isolated leaders are what could break leases.
            let strays = beyond && ["rate", "isolate-leader"].contains(word);
            let often = emphasis.is_often(word);
            if !on && !strays && !often {
                continue;
            }
            let drawn = random.pick(&[400_000, 1_000_000, 2_500_000]);
            let gap = if often { 300_000 } else { drawn };
            let mut time = random.between(300_000, gap + 300_000);
            while time < settings.faults_end {
                let fault = Happening::build(word, |key| {
                    Ok::<_, ()>(field(key, settings, islands, random))
                });
                happenings
                    .extend(fault.and_then(Result::ok).map(|fault| (time, sane(fault, settings))));
                time += random.between(gap / 4, gap * 2);
            }
        }
    }
    happenings
}

fn field(key: &str, settings: &Settings, islands: &[u64], random: &mut Random) -> u64 {
    match key {
        "lasting" if settings.beyond == 1 => random.between(300_000, 2_000_000),
        "lasting" => {
            let most = random.pick(&[50_000, 500_000, 500_000, 2_000_000]);
            random.between(10_000, most)
        }
        "period" => random.between(20_000, 300_000),
        "operations" => {
            let most = random.pick(&[12, 60, 400]);
            random.between(1, most)
        }
        "soon" => random.below(4),
        "cuts" => random.between(1, 15),
        "times" => random.between(2, 5),
        "factor" => random.pick(&[3, 10, 50, 200]),
        "millionths" => random.pick(&[20_000, 200_000, 600_000]),
        "bytes" => random.pick(&[5, 50, 500]),
        "island" => random.pick(islands),
        "permille" if settings.beyond == 1 => random.pick(&[250, 400, 1_000, 2_500]),
        "permille" => random.between(1_000 - settings.drift, 1_000 + settings.drift),
        "millis" => random.pick(&[5, 50, 500, 5_000]),
        _ => random.between(1, settings.members),
    }
}

/// Makes sure that a fault does something: for instance that the two ends of a link differ.
const fn sane(fault: Happening, settings: &Settings) -> Happening {
    match fault {
        // It matters once there is a next leader.
        Happening::IsolateLeader { lasting } if settings.beyond == 0 => {
            let time_out = settings.election_ticks * settings.tick;
            Happening::IsolateLeader { lasting: time_out + lasting % (4 * time_out) }
        }
        Happening::Part { a, b, lasting } if a == b => Happening::Isolate { member: a, lasting },
        Happening::HalfOpen { a, b, lasting } if a == b => {
            Happening::Isolate { member: a, lasting }
        }
        Happening::Flap { a, b, lasting, .. } if a == b => {
            Happening::Isolate { member: a, lasting }
        }
        other => other,
    }
}

fn operators(
    settings: &Settings,
    emphasis: Emphasis,
    random: &mut Random,
) -> Vec<(u64, Happening)> {
    let mut happenings = Vec::new();
    let class_on = random.below(100) < 60 && !emphasis.is_undisturbed(settings);
    let words = Happening::WORDS.iter().filter(|(_, of, _)| *of == Class::Operator);
    for (word, ..) in words {
        let often = emphasis.is_often(word);
        if !often && (!class_on || random.below(100) >= 50) {
            continue;
        }
        let drawn = random.pick(&[300_000, 1_000_000, 2_500_000]);
        let gap = if often { 300_000 } else { drawn };
        let mut time = random.between(500_000, gap + 500_000);
        while time < settings.faults_end {
            let step = Happening::build(word, |_| Ok::<_, ()>(random.between(1, settings.members)));
            let step = step.and_then(Result::ok);
            if let Some(Happening::Swap { member, .. }) = step {
                // A future voter must have caught up first, or most swaps would be refused.
                let before = random.between(100_000, 400_000);
                happenings.push((time - before, Happening::Learn { member }));
                let next = member % settings.members + 1;
                happenings.push((time - before / 2, Happening::Learn { member: next }));
            }
            happenings.extend(step.map(|step| (time, step)));
            time += random.between(gap / 4, gap * 2);
        }
    }
    happenings
}

/// How many operations a client asks for in quick succession.
const BURST: u64 = 10;

fn clients(settings: &Settings, emphasis: Emphasis, random: &mut Random) -> Vec<(u64, Happening)> {
    let mut happenings = Vec::new();
    let beyond = settings.beyond == 1;
    let drawn = random.pick(&[10, 40, 70]);
    let reads = if beyond || emphasis == Emphasis::Leases { 60 } else { drawn };
    let drawn = random.pick(&[0, 50, 100]);
    let leases = if beyond || emphasis == Emphasis::Leases { 100 } else { drawn };
    // With a client at each member, one always reaches the isolated member. Clients wait for their
    // answers, so it takes many to pile up writes at a leader without a majority. Skip this if
    // replication is so slow that all would just retry.
    let is_fast = settings.append_entries_max * settings.inflight_appends_max >= 24;
    let many = !beyond && is_fast && random.one_in(if emphasis.has_groups() { 1 } else { 3 });
    let mut value = 0;
    let count = match emphasis {
        _ if beyond => settings.members,
        Emphasis::Cache => 12,
        Emphasis::Quiet | Emphasis::Late => 2,
        Emphasis::Behind => settings.members,
        _ if many => settings.members * 5,
        _ => settings.members + random.below(4),
    };
    for client in 1..=count {
        let gap = match emphasis {
            _ if beyond => 20_000,
            _ if many || matches!(emphasis, Emphasis::Behind | Emphasis::Late) => 200_000,
            Emphasis::Quiet => 500_000,
            Emphasis::Cache => 5_000,
            _ => random.pick(&[5_000, 20_000, 100_000]),
        };
        let mut time = random.between(400_000, 900_000);
        let home = 1 + client % settings.members;
        let roams = !beyond && random.one_in(4);
        let most = match emphasis {
            Emphasis::Late => 24,
            _ if many => 12,
            _ => 56,
        };
        let operations = if beyond { 200 } else { random.between(most / 10, most) };
        // They come in bursts, as long as there are faults.
        let busy = operations * gap * 9 / 8;
        let rest = settings.faults_end.saturating_sub(time + busy) / (operations / BURST + 1);
        for nth in 1..=operations {
            if time >= settings.faults_end {
                break;
            }
            let key = random.below(settings.keys);
            let at = if roams { random.between(1, settings.members) } else { home };
            value += 1;
            let op = if random.below(100) >= reads {
                if random.one_in(2) {
                    Happening::Put { client, key, value: value << 20, at }
                } else {
                    Happening::AddTo { client, key, value: 1 + value % 7, at }
                }
            } else if random.below(100) < leases {
                Happening::LeaseRead { client, key, at }
            } else {
                Happening::Read { client, key, at }
            };
            happenings.push((time, op));
            time += random.between(gap / 4, gap * 2);
            if nth.is_multiple_of(BURST) && !beyond && emphasis != Emphasis::Late {
                time += random.between(rest / 2, rest * 3 / 2);
            }
        }
    }
    happenings
}
