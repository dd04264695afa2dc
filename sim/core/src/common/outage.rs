//! Outages: faults that persist until the cluster has made progress despite them.
//!
//! Invariant, while a majority of the voters is running and connected:
//! - A leader serves a write and a linearizable read within the time of a failover.
//! - So does each healthy member that is connected to that leader, within `recovery_timeout`.
//!
//! The persistent faults with the same time form one outage. The core simulator delays it until all
//! other faults have ended, and the node simulator does not, so a schedule must put it after them.
//! No pause precedes it in which members could catch up.

use super::excuse::Excuse;
use super::random::Random;
use super::schedule::Site;
use super::schedule::actions::AnyAction;
use super::schedule::step::{LEADER, Naming, Step};
use super::schedule::value::FieldType;

/// The election timeouts that a failover may take: five until a leader with a stalled disk steps
/// down, two to activate the witness, and two for each of nine elections, because votes can split.
pub const FAILOVER_TIMEOUTS: u64 = 25;
/// The election timeouts for which progress must continue, because a faulty member disrupts the
/// others only once its own timer has expired.
pub const DURATION_TIMEOUTS: u64 = 3;

/// The faults that can persist in the core and node simulators. Repetitions are weights.
const KINDS: &str = "kill power-cut pause isolate slow-start stall stall stall fill-disk fill-disk \
                     clock-rate cut cut cut partition half-open lossy slow throttle isolate-island";

// The parameters of persistent faults.
const CLOCK_RATES_PERMILLE: [u64; 2] = [900, 1_100];
const REPEAT_OR_REORDER_MILLIONTHS: u64 = 300_000;
const LOSS_MILLIONTHS: u64 = 20_000;
const DELAY_MICROS: u64 = 20_000;
const BYTES_PER_SECOND: u64 = 20_000;
const SLOWDOWN_FACTOR: u64 = 2;
const PERIOD_MICROS: u64 = 150_000;

/// Generates the faults of one outage, which persist until the cluster has made progress.
/// `islands` holds each member's network. `own_kinds` lists, separated by spaces, the keywords of
/// further link faults that only the calling simulator has.
pub fn generate<A: AnyAction>(
    islands: &[Site],
    own_kinds: &str,

    random: &mut Random,
) -> Vec<Step<A>> {
    let kinds: Vec<_> = KINDS.split(' ').chain(own_kinds.split(' ')).collect();
    let members = islands.len() as u64;

    let naming = random.pick(&[Naming::ById, Naming::ByRole]);
    let mut member = if naming == Naming::ByRole { LEADER } else { random.between(1, members) };
    let island = random.pick(islands);
    let permille = random.pick(&CLOCK_RATES_PERMILLE);

    // Adds a fault of the link from `from` to `to`, or of the member `from` if `to` is 0.
    let mut faults = Vec::new();
    let mut add = |kind, from, to| {
        let number = |name| match name {
            "to" | "b" => to,
            "permille" => permille,
            "millionths" if ["duplicate", "reorder"].contains(&kind) => {
                REPEAT_OR_REORDER_MILLIONTHS
            }
            "millionths" => LOSS_MILLIONTHS,
            "micros" => DELAY_MICROS,
            "bytes" => BYTES_PER_SECOND,
            "factor" => SLOWDOWN_FACTOR,
            "period" => PERIOD_MICROS,
            _ => from,
        };
        let value = |name| if name == "island" { island.value() } else { number(name).value() };
        faults.push(Step::persistent(A::build(kind, value), naming));
    };

    let minority = (members - 1) / 2;
    for _ in 0..random.between(1, minority) {
        // A random member other than `member`, which is also the target of the next fault.
        let other = 1 + (member + random.below(members - 1)) % members;
        let hits_all_links = random.one_in(2);
        let is_outbound = random.one_in(2);

        match random.pick(&kinds) {
            // A whole island loses power.
            "power-cut" if naming == Naming::ById => {
                for (member, member_island) in (1..).zip(islands) {
                    if *member_island == island {
                        add("power-cut", member, 0);
                    }
                }
            }
            kind @ ("kill" | "power-cut" | "pause" | "isolate" | "slow-start" | "stall"
            | "fill-disk" | "clock-rate" | "isolate-island") => add(kind, member, 0),
            kind => {
                let is_hit = |peer: &u64| *peer == other || hits_all_links && *peer != member;
                for peer in (1..=members).filter(is_hit) {
                    if is_outbound { add(kind, member, peer) } else { add(kind, peer, member) }
                }

                // These faults have no duration. Recorded seeds depend on the added one.
                if ["hang", "half-open"].contains(&kind) {
                    add("clock-rate", other, 0);
                }
            }
        }
        member = other;
    }
    faults
}

/// A running member of the cluster whose disk works. Entries are pairs of term and index.
#[derive(Clone, Copy)]
pub struct Survivor {
    pub node: u64,
    pub is_witness: bool,
    /// Whether the member votes in every configuration that may be in force.
    pub is_voter: bool,
    pub last: (u64, u64),
    /// The last entry that the member has lost to corruption.
    pub lost: (u64, u64),
}

/// Returns the documented limit of the guarantees under which `survivors`, the healthy running
/// members, need not make progress. Returns `None` if a connected quorum can elect a leader.
pub fn find_excuse(
    survivors: &[Survivor],
    are_connected: impl Fn(u64, u64) -> bool,
    is_quorum: impl Fn(&[Survivor]) -> bool,
) -> Option<Excuse> {
    let mut excuse = Excuse::NoMajority;
    for first in survivors {
        // Greedily build a group in which all members are connected to each other.
        let mut group = vec![*first];
        for next in survivors.iter().filter(|next| next.node != first.node) {
            if group.iter().all(|member| are_connected(member.node, next.node)) {
                group.push(*next);
            }
        }
        if !is_quorum(&group) {
            continue;
        }

        // A member can lead only if it stores commands, and misses no entry lost to corruption.
        let candidates = group
            .iter()
            .filter(|member| member.is_voter && !member.is_witness && member.last >= member.lost);
        let newest = candidates.map(|candidate| candidate.last).max().unwrap_or_default();

        // A member refuses its vote if it has lost entries that the best candidate lacks.
        group.retain(|member| member.lost <= newest);
        excuse = if is_quorum(&group) { Excuse::OnlyWitnessUpToDate } else { Excuse::LostEntries };

        // So does a witness that is ahead of that candidate.
        group.retain(|member| !member.is_witness || member.last <= newest);
        if is_quorum(&group) {
            return None;
        }
    }
    Some(excuse)
}
