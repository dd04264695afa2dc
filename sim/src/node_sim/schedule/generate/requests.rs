//! Generates the clients' requests to the registers and to Holm's built-in services.

use super::{Actions, SLOW_MEMBER};
use crate::common::random::Random;
use crate::common::schedule::Mode;
use crate::node_sim::schedule::{Action, Plan, Settings, streams};
use std::ops::RangeInclusive;

/// The client that uses client sessions. The other clients give each write an idempotency key.
const SESSION_CLIENT: u64 = 4;

/// Generates the clients' reads and writes, with their times in microseconds. Clients add to the
/// first half of the registers and set the second half. In [`Mode::BeyondDrift`], each member has
/// its own client, which mostly sends lease reads.
pub(super) fn random_requests(plan: &Plan, mode: Mode, random: &mut Random) -> Vec<(u64, Action)> {
    const GAPS_MICROS: [u64; 3] = [30_000, 60_000, 120_000];
    const DRIFT_GAP_MICROS: u64 = 30_000;

    let Settings { members, faults_end, .. } = plan.settings;
    let is_beyond_drift = mode == Mode::BeyondDrift;

    // The mean time between two requests of a client.
    let gap = if is_beyond_drift { DRIFT_GAP_MICROS } else { random.pick(&GAPS_MICROS) };
    let max_requests = if is_beyond_drift { 250 } else { 60 };
    let clients = if is_beyond_drift { members } else { SESSION_CLIENT };

    let mut actions = Vec::new();
    for client in 1..=clients {
        let mut time = random.below(gap * 2);
        for _ in 0..max_requests {
            time += random.below(gap * 2);
            if time >= faults_end {
                break;
            }
            actions.push((time, random_request(&plan.settings, mode, client, random)));
        }
    }
    actions
}

/// Generates one read or write of a register.
fn random_request(settings: &Settings, mode: Mode, client: u64, random: &mut Random) -> Action {
    let Settings { members, keys, .. } = *settings;
    let is_beyond_drift = mode == Mode::BeyondDrift;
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
    match random.below(100) {
        // A fifth of the reads are local reads (`MonotonicRead`); the others are linearizable
        // reads or lease reads. All remaining rolls are writes.
        roll if roll < read_percent / 5 => Action::MonotonicRead { client, at },
        roll if roll < read_percent * 3 / 5 && !is_beyond_drift => Action::Read { client, key, at },
        roll if roll < read_percent => Action::LeaseRead { client, key, at },
        _ if client == SESSION_CLIENT && !is_beyond_drift => {
            let key = half + random.below(keys - half);
            Action::PutInSession { client, key, value, at }
        }
        _ if key < half => Action::AddTo { client, key, value, at },
        _ => Action::Put { client, key, value, at },
    }
}

/// Generates the client requests to Holm's built-in services: one-time tickets, claims on keys,
/// session tokens and backups. Each service is exercised in about half of the plans.
pub(super) fn service_requests(plan: &Plan) -> Actions {
    let mut random = Random::new(plan.settings.seed, streams::SERVICE_REQUESTS);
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
pub(super) fn tickets(plan: &Plan, random: &mut Random) -> Actions {
    const TICKETS: RangeInclusive<u64> = 2..=8;
    const TTLS_MS: [u64; 4] = [1_000, 1_000, 2_000, 60_000];
    const SPREADS_MICROS: [u64; 3] = [1_000, 50_000, 1_000_000];

    let end = plan.settings.faults_end;
    let mut actions = Actions::new();
    for ticket in 1..=random.in_range(TICKETS) {
        // No ticket is issued in the last quarter, which leaves time to present it.
        let issued_at = random.below(end * 3 / 4);
        let at = random.between(1, plan.settings.members);
        let millis = random.pick(&TTLS_MS);
        actions.push((issued_at, Action::IssueTicket { client: ISSUER, ticket, millis, at }));

        // 900 microseconds per millisecond of TTL is 90% of the TTL.
        let race_start = issued_at + random.pick(&[10_000, 100_000, 500_000, millis * 900]);
        for client in ISSUER + 1..=ISSUER + random.between(2, CONSUMERS) {
            let spread = random.pick(&SPREADS_MICROS);
            let time = race_start + random.below(spread);
            let at = random.between(1, plan.settings.members);
            if time < end {
                actions.push((time, Action::PresentTicket { client, ticket, at }));
            }
        }
    }
    actions
}

/// The clients that claim keys.
const CLAIMANTS: RangeInclusive<u64> = 20..=22;

/// Generates consecutive claims for each claimant, on only one or two keys so that the claimants
/// compete. Times are in microseconds.
pub(super) fn claims(plan: &Plan, random: &mut Random) -> Actions {
    const START_SPREAD_MICROS: u64 = 500_000;
    const TTLS_MS: [u64; 4] = [100, 200, 400, 1_000];
    const HOLD_MICROS: RangeInclusive<u64> = 100_000..=1_500_000;
    const GAP_MICROS_MAX: u64 = 200_000;

    let end = plan.settings.faults_end;
    let keys = random.between(1, 2).min(plan.settings.keys);
    let mut actions = Actions::new();

    for client in CLAIMANTS {
        let mut time = random.below(START_SPREAD_MICROS);
        while time < end {
            let key = random.below(keys);
            let millis = random.pick(&TTLS_MS);
            let at = random.between(1, plan.settings.members);
            let duration = random.in_range(HOLD_MICROS);
            actions.push((time, Action::Claim { client, key, millis, at, lasting: duration }));
            time += duration + random.below(GAP_MICROS_MAX);
        }
    }
    actions
}

/// The clients that use sealed session tokens.
const USERS: RangeInclusive<u64> = 30..=32;
/// The client that rotates session keys.
const KEY_ROTATOR: u64 = 33;

/// Generates the requests of the session token workload, with their times in microseconds: session
/// updates (`UpdateSession`), logouts and key rotations.
pub(super) fn sessions(plan: &Plan, random: &mut Random) -> Actions {
    const START_SPREAD_MICROS: u64 = 300_000;
    const GAP_MICROS: RangeInclusive<u64> = 10_000..=400_000;
    const ROTATIONS: RangeInclusive<u64> = 1..=8;

    let end = plan.settings.faults_end;
    let members = plan.settings.members;
    let mut actions = Actions::new();

    for client in USERS {
        let mut time = random.below(START_SPREAD_MICROS);
        while time < end {
            let at = random.between(1, members);
            let action = if random.one_in(8) {
                Action::LogOut { client, at }
            } else {
                Action::UpdateSession { client, at }
            };
            actions.push((time, action));
            time += random.in_range(GAP_MICROS);
        }
    }

    for _ in 0..random.in_range(ROTATIONS) {
        let at = random.between(1, members);
        actions.push((random.below(end), Action::RotateKeys { client: KEY_ROTATOR, at }));
    }
    actions
}

/// The client that makes backups.
const BACKUP_CLIENT: u64 = 40;

/// Generates two to six backups at random times and members.
pub(super) fn backups(plan: &Plan, random: &mut Random) -> Actions {
    let Settings { faults_end, members, .. } = plan.settings;
    let backup = |random: &mut Random| {
        let at = random.between(1, members);
        (random.below(faults_end), Action::BackUp { client: BACKUP_CLIENT, at })
    };
    (0..random.between(2, 6)).map(|_| backup(random)).collect()
}
