//! What the schedules of the core and node simulators say alike about their cluster: the keys of
//! members and links, and the checks of values that depend on each other.

use super::Site;
use super::text::{Item, Pairs, Problem};
use super::value::{Notation, Unit};

pub const ID: Notation = Notation::of::<u64>("id");
pub const ISLAND: Notation = Notation::of::<Site>("island");
pub const FROM: Notation = Notation::of::<u64>("from");
pub const TO: Notation = Notation::of::<u64>("to");

pub const DELAY_MICROS_MAX: u64 = 1_000_000_000;
pub const LATENCY: Notation =
    Notation::number("latency", Unit::Micros).within(0..=DELAY_MICROS_MAX);
pub const JITTER: Notation = LATENCY.written("jitter", Unit::Micros);

/// The highest id of a client. Higher ids are reserved for the simulators' own probe clients.
const CLIENT_MAX: u64 = 60_000;

/// Checks the id of a `member` line, which follows `listed` others, and returns its island.
pub fn parse_island(pairs: &Pairs<'_>, listed: usize) -> Result<Site, String> {
    let id: u64 = pairs.get(&ID)?;
    let next = listed as u64 + 1;
    if id != next {
        return Err(format!("`id` is {id}; members must be listed in order, write {next}"));
    }

    match pairs.get(&ISLAND)? {
        Site::Data(number) if number == Site::Witness.island() => Err(format!(
            "`island` is {number}, which traces use for the witness; write `witness` or another \
             number"
        )),
        island => Ok(island),
    }
}

pub fn check_member_count(listed: usize, members: u64) -> Result<(), Problem> {
    if listed as u64 == members {
        return Ok(());
    }
    Err(Item::Setting("members").problem(format!(
        "`members` is {members}, but the schedule lists {listed}; write one line per member, \
         or `set members {listed}`"
    )))
}

pub fn check_timers(heartbeat_ticks: u64, election_ticks: u64) -> Result<(), Problem> {
    if heartbeat_ticks < election_ticks {
        return Ok(());
    }
    Err(Item::Setting("heartbeat_ticks").problem(format!(
        "`heartbeat_ticks` is {heartbeat_ticks}; write less than `election_ticks`, {election_ticks}"
    )))
}

/// Checks that each link connects two different members.
pub fn check_links(links: impl Iterator<Item = (u64, u64)>, members: u64) -> Result<(), Problem> {
    let exists = |member| (1..=members).contains(&member);
    for (index, (from, to)) in links.enumerate() {
        if !exists(from) || !exists(to) || from == to {
            let what = format!("a link from {from} to {to}; members are 1 to {members}");
            return Err(Item::Link(index).problem(what));
        }
    }
    Ok(())
}

/// Checks the client of a step and its register, of which there are `keys`.
pub fn check_request(client: Option<u64>, key: Option<u64>, keys: u64) -> Result<(), String> {
    if let Some(key) = key.filter(|key| *key >= keys) {
        return Err(format!("there is no key={key}; write a key from 0 to {}", keys - 1));
    }
    if client > Some(CLIENT_MAX) {
        return Err(format!("`client` is too high; write at most {CLIENT_MAX}"));
    }
    Ok(())
}
