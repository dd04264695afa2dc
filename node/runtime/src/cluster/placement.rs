//! The assignment of keys to members: the owner of each key, and the members to try next if the
//! owner is unreachable.

//!
//! Scores use only XXH64 and integer arithmetic, so they are identical on every machine and in
//! every language.

use crate::cluster::member_info::{MemberInfo, MemberKind};
use holm_raft_core::{Configuration, Index, bug};
use std::cmp::{Ordering, Reverse};
use std::sync::Arc;
use xxhash_rust::xxh64::xxh64;

/// Assigns keys to the members of a committed configuration by weighted rendezvous hashing (highest
/// random weight; Thaler and Ravishankar, 1998). All callers with the same configuration compute
/// the same owner without communication. When the configuration changes, only the minimum number of
/// keys move.
///
/// The owner is the member that *should* serve a key. Two members may use different configurations
/// at the same moment, and then compute different owners. If a key must never have two owners, its
/// owner must also take a claim, which is an exclusive lease through the log (`Node::claim`).
///
/// Placement depends on a member's id, not on its incarnation, so a member keeps its keys after
/// losing its disk.
///
/// # Computing owners in other languages
///
/// The owner depends only on the key and the membership, so a client can compute it, and save a
/// forwarded request.
///
/// 1. For each voter with a nonzero weight, compute `hash`: the XXH64, with seed 0, of the key
///    followed by the voter's id as 8 little-endian bytes.
/// 2. Compute `cost` with the Python function below.
/// 3. Sort by ascending `cost / weight`, comparing `cost_a × weight_b` with `cost_b × weight_a`.
///    Break ties by descending `hash`, then by ascending id. With equal weights, these two rules
///    suffice.
///
/// ```text
/// def cost(hash):
///     hash = max(hash, 1)
///     log = hash.bit_length() - 1              # the integer part of log2(hash)
///     mantissa = hash << (63 - log)            # a value in [1, 2), scaled by 2^63
///     for _ in range(32):                      # 32 fractional bits
///         square = mantissa * mantissa
///         digit = square >> 127
///         log = log << 1 | digit
///         mantissa = square >> (63 + digit)
///     return (64 << 32) - log
/// ```
///
/// These are test vectors, with `hash` and `cost` in hexadecimal:
///
/// | key | member id | `hash` | `cost` |
/// |---|---|---|---|
/// | (empty) | 1 | `9f29cb17a2a49995` | `af85dfa9` |
/// | `host-1` | 1 | `f42e3d3401c73ed3` | `11753bee` |
/// | `host-1` | 2 | `47501f68d982ab5b` | `1d80a4dd9` |
///
/// | key | order, 5 members of weight 1 | order, weights 1, 2, 3, 4, 5 |
/// |---|---|---|
/// | (empty) | 2 1 5 3 4 | 2 5 3 4 1 |
/// | `host-1` | 1 3 5 4 2 | 1 3 5 4 2 |
/// | `host-2` | 3 4 5 2 1 | 3 5 4 2 1 |
/// | `approval/7f3a` | 5 4 3 2 1 | 5 4 3 2 1 |
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    index: Index,
    members: Arc<[WeightedMember]>,
    balance: Balance,
}

/// Whether all members have the same weight, which allows a faster owner lookup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Balance {
    #[default]
    Even,
    Weighted,
}

/// A member that can own keys, with the properties that affect placement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WeightedMember {
    /// The member's id.
    pub id: u64,
    /// The name of the member's island.
    pub island: String,
    /// The member's share of the keys, relative to the other members' weights. A member with weight
    /// 0 owns no keys.
    pub weight: u16,
}

/// A caller's preference for some members as the owners of keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Affinity<'a> {
    /// No preference. All callers compute the same owner.
    #[default]
    None,
    /// Prefers the members on this island, if it has any. Callers on different islands then compute
    /// different owners for the same key.
    Island(&'a str),
}

/// The owner of a key, and the fallback members in order of preference.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owners {
    /// The log index of the configuration from which the order was computed. A higher index is
    /// newer.
    pub index: Index,
    /// The member ids, starting with the owner. Empty if no configuration is committed locally yet,
    /// or if all weights are 0.
    pub order: Vec<u64>,
}

impl Owners {
    /// The id of the owner, if the key has one.
    #[must_use]
    pub fn owner(&self) -> Option<u64> {
        self.order.first().copied()
    }
}

impl Placement {
    /// The maximum length of a key, in bytes.
    pub const KEY_BYTES_MAX: usize = 256;
    /// The maximum weight of a member.
    pub const WEIGHT_MAX: u16 = holm_topology::WEIGHT_MAX;

    /// Creates the placement for the given members of the configuration at `index`. If two members
    /// have the same id, the later one is used.
    pub fn new(index: Index, members: impl IntoIterator<Item = WeightedMember>) -> Self {
        let mut members: Vec<WeightedMember> = members.into_iter().collect();

        // The sort is stable, so after reversing, the later of two duplicates comes first and is
        // kept.
        members.reverse();
        members.sort_by_key(|member| member.id);
        members.dedup_by_key(|member| member.id);

        // A member with weight 0 owns no keys.
        members.retain(|member| member.weight > 0);

        let is_even = members.windows(2).all(|pair| pair[0].weight == pair[1].weight);
        let balance = if is_even { Balance::Even } else { Balance::Weighted };
        Self { index, members: members.into(), balance }
    }

    /// Creates the placement for the voters of a configuration, or for the new voters of a joint
    /// configuration. Learners own no keys, because their state may be stale, and a witness has no
    /// state.
    pub(crate) fn from_configuration(index: Index, configuration: &Configuration) -> Self {
        let voters = configuration.members().filter(|(_, role)| role.is_new_voter());
        let voters = voters.filter(|(member, _)| !configuration.is_witness(member.id));

        let to_weighted = |(member, _): &(holm_raft_core::Member, _)| {
            let info = MemberInfo::decode(&member.info).unwrap_or_default();
            let MemberKind::Data { weight } = info.kind else { return None };
            Some(WeightedMember { id: member.id.node.0, island: info.island, weight })
        };
        Self::new(index, voters.filter_map(to_weighted))
    }

    /// The log index of the configuration, or 0 if none is committed locally yet.
    #[must_use]
    pub const fn index(&self) -> Index {
        self.index
    }

    /// The members that own keys, ordered by id.
    #[must_use]
    pub fn members(&self) -> &[WeightedMember] {
        &self.members
    }

    /// Returns the owner of a key, which is the same for all callers. This is faster than
    /// [`order`](Self::order).
    #[must_use]
    pub fn owner(&self, key: &[u8]) -> Option<u64> {
        let mut hasher = Hasher::new(key);
        let hashes = self.members.iter().map(|member| (member, hasher.hash(member.id)));

        let best = match self.balance {
            // With equal weights, the highest hash wins. A tie goes to the lowest id.
            Balance::Even => hashes.min_by_key(|(_, hash)| Reverse(*hash)),
            Balance::Weighted => {
                // `compare` orders the better score first, so `is_lt` means that `next` wins.
                let score =
                    |(member, hash): (&'_ WeightedMember, u64)| Score::new(hash, member.weight);
                hashes.reduce(|best_so_far, next| {
                    if score(next).compare(&score(best_so_far)).is_lt() {
                        next
                    } else {
                        best_so_far
                    }
                })
            }
        };
        bug!(OwnerIsPosition => return best.map(|(_, hash)| hash % self.members.len() as u64));
        best.map(|(member, _)| member.id)
    }

    /// Returns the owner of a key, followed by the members to try if the owner is unreachable.
    /// Members are ranked by their rendezvous hashing score for the key. With `Affinity::Island`,
    /// the members on that island (network) come before all others.
    #[must_use]
    pub fn order(&self, key: &[u8], affinity: Affinity<'_>) -> Owners {
        let mut hasher = Hasher::new(key);
        let mut scored: Vec<_> = (self.members.iter())
            .map(|member| (member, Score::new(hasher.hash(member.id), member.weight)))
            .collect();

        let is_remote = |member: &WeightedMember| match affinity {
            Affinity::None => false,
            Affinity::Island(island) => member.island != island,
        };
        // The sort is stable, so a tie goes to the lowest id.
        scored.sort_by(|(left, left_score), (right, right_score)| {
            is_remote(left).cmp(&is_remote(right)).then_with(|| left_score.compare(right_score))
        });

        Owners {
            index: self.index,
            order: scored.into_iter().map(|(member, _)| member.id).collect(),
        }
    }

    /// Returns the expected share of the keys that a member owns, in parts per million.
    #[must_use]
    pub fn share_ppm(&self, id: u64) -> u32 {
        let total_weight: u64 = self.members.iter().map(|member| u64::from(member.weight)).sum();
        let weight =
            self.members.iter().find(|member| member.id == id).map_or(0, |member| member.weight);
        let share = (u64::from(weight) * 1_000_000).checked_div(total_weight).unwrap_or(0);
        u32::try_from(share).expect("at most a million")
    }
}

/// The number of fractional bits in a fixed-point logarithm.
const FRACTION_BITS: u32 = 32;

/// Hashes one key with different member ids. The buffer holds the key, followed by space for an id.
struct Hasher {
    bytes: Vec<u8>,
}

impl Hasher {
    /// Creates a hasher for `key`, with space for a member id after the key.
    fn new(key: &[u8]) -> Self {
        let mut bytes = Vec::with_capacity(key.len() + size_of::<u64>());
        bytes.extend_from_slice(key);
        bytes.extend_from_slice(&[0; size_of::<u64>()]);
        Self { bytes }
    }

    /// Returns the XXH64 hash (seed 0) of the key followed by the member id as 8 little-endian
    /// bytes.
    fn hash(&mut self, member: u64) -> u64 {
        let id_offset = self.bytes.len() - size_of::<u64>();
        self.bytes[id_offset..].copy_from_slice(&member.to_le_bytes());
        xxh64(&self.bytes, 0)
    }
}

/// The score of a member for a key. The lowest `cost / weight` wins, then the highest hash.
#[derive(Clone, Copy, Debug)]
struct Score {
    cost: u64,
    weight: u64,
    hash: u64,
}

impl Score {
    fn new(hash: u64, weight: u16) -> Self {
        Self { cost: cost(hash), weight: weight.into(), hash }
    }

    /// Orders scores so that the better one comes first. The cross products cannot overflow,
    /// because costs are below 2^39 and weights are below 2^16.
    fn compare(&self, other: &Self) -> Ordering {
        let own_cost = self.cost * other.weight;
        let other_cost = other.cost * self.weight;
        own_cost.cmp(&other_cost).then(other.hash.cmp(&self.hash))
    }
}

/// Computes `-log2(hash / 2^64)` as a fixed-point number with 32 fractional bits, one bit at a time
/// by repeated squaring. The result ranges from 1 to 2^38, and decreases as the hash increases.
fn cost(hash: u64) -> u64 {
    /// The position of the bit that represents 1 in the mantissa.
    const ONE_BIT: u32 = u64::BITS - 1;

    // The logarithm of 0 is undefined.
    let hash = hash.max(1);
    let shift = hash.leading_zeros();
    let integer_part = u64::from(ONE_BIT - shift);

    // The mantissa is in [2^63, 2^64), which represents [1, 2).
    let mut mantissa = hash << shift;
    let mut log = integer_part;
    for _ in 0..FRACTION_BITS {
        // Squaring doubles the logarithm. If the square is at least 2, the next bit of the
        // logarithm is 1, and the square is halved to bring it back into [1, 2).
        let square = u128::from(mantissa) * u128::from(mantissa);
        let is_at_least_two = square >> (u128::BITS - 1) == 1;
        log = log << 1 | u64::from(is_at_least_two);
        let scaled = square >> (ONE_BIT + u32::from(is_at_least_two));
        mantissa = u64::try_from(scaled).expect("the shift keeps the mantissa below 2^64");
    }

    // -log2(hash / 2^64) = 64 - log2(hash).
    (64 << FRACTION_BITS) - log
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::topology::Member as Named;
    use holm_raft_core::{Incarnation, Member, MemberId, MemberRole, NodeId};
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    const KEYS: u32 = 100_000;

    fn weighted_member(id: u64, weight: u16) -> WeightedMember {
        WeightedMember { id, island: format!("island-{}", id % 2), weight }
    }

    fn even(members: u64) -> Placement {
        Placement::new(Index(1), (1..=members).map(|id| weighted_member(id, 1)))
    }

    fn weighted(weights: &[u16]) -> Placement {
        Placement::new(
            Index(1),
            (1..).zip(weights).map(|(id, weight)| weighted_member(id, *weight)),
        )
    }

    fn key(number: u32) -> String {
        format!("host-{number}")
    }

    fn owners(placement: &Placement) -> Vec<u64> {
        (0..KEYS).map(|number| placement.owner(key(number).as_bytes()).expect("members")).collect()
    }

    /// Asserts that each member's number of keys is within four standard deviations of the binomial
    /// expectation.
    fn assert_shares(placement: &Placement, owners: &[u64]) {
        let mut counts = BTreeMap::<u64, f64>::new();
        for owner in owners {
            *counts.entry(*owner).or_default() += 1.0;
        }
        let total_weight: f64 =
            placement.members().iter().map(|member| f64::from(member.weight)).sum();
        for member in placement.members() {
            let share = f64::from(member.weight) / total_weight;
            let expected = f64::from(KEYS) * share;
            let sigma = (expected * (1.0 - share)).sqrt();
            let count = counts.get(&member.id).copied().unwrap_or(0.0);
            assert!(
                (count - expected).abs() <= 4.0 * sigma,
                "{member:?}: {count} of {expected} ± {sigma}"
            );
        }
    }

    #[test]
    fn equal_weights_spread_keys_evenly() {
        for members in [3, 5, 7, 51] {
            let placement = even(members);
            assert_shares(&placement, &owners(&placement));
        }
    }

    #[test]
    fn weights_spread_keys_proportionally() {
        for weights in [&[1, 2, 3][..], &[1, 1, 8], &[1000, 1, 500, 250], &[7, 0, 7, 3]] {
            let placement = weighted(weights);
            assert_shares(&placement, &owners(&placement));
        }
    }

    #[test]
    fn removal_moves_only_removed_members_keys() {
        for weights in [&[1; 5][..], &[1, 2, 3, 4, 5]] {
            let before = weighted(weights);
            for removed in 1..=5 {
                let remaining =
                    before.members().iter().filter(|member| member.id != removed).cloned();
                let after = Placement::new(Index(2), remaining);
                for number in 0..10_000 {
                    let key = key(number);
                    let order = before.order(key.as_bytes(), Affinity::None).order;
                    let successor = order.into_iter().find(|id| *id != removed);
                    assert_eq!(after.owner(key.as_bytes()), successor, "{key} without {removed}");
                }
            }
        }
    }

    #[test]
    fn addition_moves_keys_only_to_new_member() {
        for (before, after) in [(even(4), even(5)), (weighted(&[2, 3, 4]), weighted(&[2, 3, 4, 5]))]
        {
            let new = after.members().last().expect("one was added").id;
            let (old_owners, new_owners) = (owners(&before), owners(&after));
            assert_shares(&after, &new_owners);
            for (old, now) in old_owners.iter().zip(&new_owners) {
                assert!(old == now || *now == new, "a key moved from {old} to {now}");
            }
        }
    }

    #[test]
    fn higher_weight_only_gains_keys() {
        let (before, after) = (weighted(&[2, 2, 2]), weighted(&[2, 3, 2]));
        let (old_owners, new_owners) = (owners(&before), owners(&after));
        assert_ne!(old_owners, new_owners);
        for (old, now) in old_owners.iter().zip(&new_owners) {
            assert!(old == now || *now == 2, "a key moved from {old} to {now}");
        }
    }

    proptest! {
        #[test]
        fn order_is_permutation_led_by_owner(
            weights in proptest::collection::vec(0_u16..4, 0..12),
            key in proptest::collection::vec(any::<u8>(), 0..80),
        ) {
            let placement = weighted(&weights);
            let owners = placement.order(&key, Affinity::None);
            prop_assert_eq!(placement.owner(&key), owners.owner());
            let mut sorted = owners.order.clone();
            sorted.sort_unstable();
            let member_ids: Vec<u64> = placement.members().iter().map(|member| member.id).collect();
            prop_assert_eq!(sorted, member_ids);
            let local_first = placement.order(&key, Affinity::Island("island-1")).order;
            let (mut odd, even): (Vec<u64>, Vec<u64>) =
                owners.order.iter().partition(|id| **id % 2 == 1);
            odd.extend(even);
            prop_assert_eq!(local_first, odd, "each part keeps its order");
        }
    }

    #[test]
    fn owners_match_golden_values() {
        // Other implementations must compute the same owners, which `Placement` documents.
        let (plain, heavy) = (even(5), weighted(&[1, 2, 3, 4, 5]));
        for (key, of_plain, of_heavy) in [
            ("host-1", [1, 3, 5, 4, 2], [1, 3, 5, 4, 2]),
            ("host-2", [3, 4, 5, 2, 1], [3, 5, 4, 2, 1]),
            ("approval/7f3a", [5, 4, 3, 2, 1], [5, 4, 3, 2, 1]),
            ("", [2, 1, 5, 3, 4], [2, 5, 3, 4, 1]),
        ] {
            let order =
                |placement: &Placement| placement.order(key.as_bytes(), Affinity::None).order;
            assert_eq!(
                (order(&plain), order(&heavy)),
                (of_plain.to_vec(), of_heavy.to_vec()),
                "{key}"
            );
        }
    }

    #[test]
    fn only_voters_own_keys() {
        let member = |node: u64, weight| {
            let entry = Named { weight, ..Named::new(node, format!("i{node}"), None) };
            let id = MemberId::new(NodeId(node), Incarnation(1));
            Member { id, info: MemberInfo::from(&entry).encode() }
        };
        let configuration = Configuration::with_roles([
            (member(1, 1), MemberRole::Voter),
            (member(2, 5), MemberRole::Incoming),
            (member(3, 1), MemberRole::Outgoing),
            (member(4, 1), MemberRole::Demoted),
            (member(5, 1), MemberRole::Learner),
            (member(6, 1), MemberRole::Joining),
        ]);
        let placement = Placement::from_configuration(Index(9), &configuration);
        let actual: Vec<_> =
            placement.members().iter().map(|p| (p.id, p.island.as_str(), p.weight)).collect();
        assert_eq!(actual, [(1, "i1", 1), (2, "i2", 5)]);
        assert_eq!(placement.order(b"k", Affinity::None).index, Index(9));
        let shares: Vec<_> = (1..=3).map(|id| placement.share_ppm(id)).collect();
        assert_eq!(shares, [166_666, 833_333, 0]);
        assert_eq!(Placement::default().owner(b"k"), None);
    }

    #[test]
    fn xxh64_matches_published_vectors() {
        assert_eq!(xxh64(b"", 0), 0xef46_db37_51d8_e999);
        assert_eq!(xxh64(b"abc", 0), 0x44bc_2cf5_ad77_0999);
    }

    #[test]
    fn hash_matches_xxh64_of_key_and_id() {
        // The expected values come from `printf 'KEY\x01\0\0\0\0\0\0\0' | xxhsum -H1`.
        for (key, member, expected) in [
            (&b""[..], 1, 0x9f29_cb17_a2a4_9995),
            (b"host-1", 1, 0xf42e_3d34_01c7_3ed3),
            (b"host-1", 2, 0x4750_1f68_d982_ab5b),
            (
                b"a key that is longer than the thirty-two bytes of a lane",
                258,
                0xa210_d842_5bb4_2a34,
            ),
        ] {
            assert_eq!(Hasher::new(key).hash(member), expected, "{key:?} at {member}");
        }
    }

    #[test]
    fn cost_matches_known_logarithms() {
        for (hash, expected) in [
            (0, 64 << 32),
            (1, 64 << 32),
            (2, 63 << 32),
            (1 << 63, 1 << 32),
            (3 << 62, 0x6a3f_e5c7),
            (u64::MAX, 1),
            (0x0123_4567_89ab_cdef, 0x7_d053_f6d3),
        ] {
            assert_eq!(cost(hash), expected, "of {hash:#x}");
        }
    }

    proptest! {
        #[test]
        fn cost_never_rises_with_hash(one: u64, other: u64) {
            prop_assert!(cost(one.max(other)) <= cost(one.min(other)));
        }

        #[test]
        fn cost_approximates_logarithm(hash in 1_u64..) {
            #[expect(clippy::cast_precision_loss, reason = "the test only compares roughly")]
            let exact = 64.0 - (hash as f64).log2();
            let computed = cost(hash) as f64 / 2_f64.powi(32);
            prop_assert!((exact - computed).abs() < 1e-6, "{exact} and {computed}");
        }

        #[test]
        fn equal_weights_order_by_hash(one: u64, other: u64, weight in 1_u16..) {
            let order = Score::new(one, weight).compare(&Score::new(other, weight));
            prop_assert_eq!(order, other.cmp(&one));
        }
    }
}
