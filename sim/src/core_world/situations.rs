//! A run's coverage for the [search](super::search): a bit for each pair of consecutive situations
//! in which a member received a message. A situation is coarse: the member's role, the kind of
//! message, how the two compare, and what the member was busy with.

use super::member::Member;
use holm_raft_core::{Body, Glance, Message};
use std::cmp::Ordering;

/// The number of bits. Different pairs may share one.
const BITS: usize = 1 << 16;

/// The situations of one run, or of many.
#[derive(Clone)]
pub(super) struct Situations {
    reached: Vec<u64>,
    /// The last situation of each member.
    last: Vec<u64>,
}

impl Situations {
    pub(super) fn new(members: usize) -> Self {
        Self { reached: vec![0; BITS / 64], last: vec![0; members] }
    }

    /// Adds those of another run; returns how many were new.
    pub(super) fn add(&mut self, other: &Self) -> u32 {
        let pairs = self.reached.iter_mut().zip(&other.reached);
        pairs.fold(0, |new, (known, other)| {
            let more = other & !*known;
            *known |= other;
            new + more.count_ones()
        })
    }

    /// A member is about to take a message.
    pub(super) fn takes(&mut self, at: usize, member: &Member, message: &Message) {
        let Some(running) = &member.running else { return };
        let glance = running.raft.glance();
        let kind = message.body.name();
        let mut situation = kind.bytes().fold(0, |hash, byte| mixed(hash ^ u64::from(byte)));
        let compared = [message.term.cmp(&glance.term), logs(message, &glance)];
        for part in [
            u64::from(glance.role.as_bytes()[0]) + glance.role.len() as u64,
            compared.iter().fold(0, |sum, order| {
                sum * 3 + u64::from(order.is_gt()) + 2 * u64::from(order.is_lt())
            }),
            (glance.last.index.0 - glance.committed.0).min(3),
            (glance.last.index.0 - glance.durable.0).min(2),
            u64::from(running.raft.configuration().is_joint()),
            u64::from(member.stalls > 0) * 2 + u64::from(running.raft.is_full()),
            u64::from(running.truncations.min(2)),
        ] {
            situation = mixed(situation ^ part);
        }
        let pair = mixed(self.last[at].rotate_left(1) ^ situation);
        let bit = usize::try_from(pair % BITS as u64).expect("a few bits");
        self.reached[bit / 64] |= 1 << (bit % 64);
        self.last[at] = situation;
    }
}

/// Compares the log position in a message with the receiver's log.
fn logs(message: &Message, glance: &Glance) -> Ordering {
    match &message.body {
        Body::PreVote { last } | Body::Vote { last, .. } => last.cmp(&glance.last),
        Body::Append { prev, .. } => prev.cmp(&glance.last),
        Body::Snapshot(chunk) => chunk.meta.last.index.cmp(&glance.last.index),
        Body::Appended { matched } => matched.cmp(&glance.last.index),
        _ => Ordering::Equal,
    }
}

const fn mixed(word: u64) -> u64 {
    let word = (word ^ 0x2545_f491_4f6c_dd1d).wrapping_mul(0x9fb2_1c65_1e98_df25);
    word ^ (word >> 32)
}
