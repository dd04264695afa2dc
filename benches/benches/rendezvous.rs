//! Throughput of rendezvous hashing: owners and complete failover orders computed per second on one
//! core, for 3, 51 and 1,001 members, with equal and with mixed weights.
//! Keys have 32 bytes.
#![forbid(unsafe_code)]

use holm::Index;
use holm::rendezvous::{Affinity, Placement, WeightedMember};
use holm_benches::harness::Harness;
use holm_benches::{Result, to_f64};
use std::hint::black_box;
use std::time::Instant;

const MEMBERS: [u16; 3] = [3, 51, 1_001];
const KEYS: usize = 4_096;
/// The number of hashes per round. Each lookup computes one hash per member.
const HASHES_PER_ROUND: usize = 4_000_000;

type Lookup = fn(&Placement, &[u8]) -> Option<u64>;

const LOOKUPS: [(&str, Lookup); 2] = [
    ("owner", |placement, key| placement.owner(key)),
    ("order", |placement, key| placement.order(key, Affinity::None).owner()),
];

fn main() -> Result<()> {
    let keys: Vec<String> = (0..KEYS).map(|number| format!("{number:032x}")).collect();
    let mut harness = Harness::new("rendezvous");

    for (name, lookup) in LOOKUPS {
        for (weights, weight_count) in [("equal", 1), ("mixed", 7)] {
            for members in MEMBERS {
                let place = |id: u16| {
                    let weight = 1 + id % weight_count;
                    WeightedMember { id: id.into(), island: String::new(), weight }
                };
                let placement = Placement::new(Index(1), (1..=members).map(place));

                let run = || Ok(rate(&placement, lookup, &keys));
                let case = format!("{name}/{weights}/{members}");
                harness.compare(&case, "lookups per second", [("holm", &run)])?;
            }
        }
    }
    Ok(())
}

/// Returns the lookups per second of one round.
fn rate(placement: &Placement, lookup: Lookup, keys: &[String]) -> f64 {
    let lookup_count = (HASHES_PER_ROUND / placement.members().len()).max(KEYS);

    let start_time = Instant::now();
    for key in keys.iter().cycle().take(lookup_count) {
        black_box(lookup(placement, black_box(key.as_bytes())));
    }
    to_f64(lookup_count as u64) / start_time.elapsed().as_secs_f64()
}
