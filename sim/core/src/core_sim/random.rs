//! Random streams that stay stable when a schedule is edited.
//!
//! Each link and each member has its own stream, whose values depend on the simulated time and not
//! on earlier samples. If one action is removed from a schedule, all latencies and durations stay
//! the same except for those that the action affected. Shrinking relies on this.

use super::schedule::Plan;

pub use crate::common::random::Random;

/// The length of a time slice, in microseconds. Within one slice, a stream's values also depend on
/// the order of sampling.
const SLICE_MICROS: u64 = 10_000;

// The purposes of a run's streams, which make them independent of other uses of the seed.
pub(crate) const LINK_STREAMS: u64 = 2;
#[doc(hidden)]
pub const MEMBER_STREAMS: u64 = 3;

/// One random number stream for each link, or for each member.
#[doc(hidden)]
pub struct RandomStreams {
    seed: u64,
    purpose: u64,
    random: Random,
    /// For each stream, its latest time slice and the number of samples taken in that slice. Empty
    /// for simplified runs, in which all streams share one generator.
    positions: Vec<(u64, u64)>,
}

impl RandomStreams {
    /// Creates `stream_count` streams from the plan's seed. Each `purpose` gives independent
    /// streams. In a simplified run (a version 2 schedule), all streams share one generator.
    #[doc(hidden)]
    pub fn for_plan(plan: &Plan, purpose: u64, stream_count: usize) -> Self {
        let seed = plan.settings.seed;
        let positions = vec![(0, 0); if plan.settings.is_simplified() { 0 } else { stream_count }];
        Self { seed, purpose, random: Random::new(seed, purpose), positions }
    }

    /// Returns the generator for the stream with the index `stream` at the simulated time `now`.
    pub fn stream(&mut self, stream: usize, now: u64) -> &mut Random {
        const STREAM_OFFSET_BITS: u32 = 48;
        const SLICE_OFFSET_BITS: u32 = 16;
        const KEY_MULTIPLIER: u64 = 0x9e6c_63d0_876a_3f6b;

        if let Some((last_slice, count)) = self.positions.get_mut(stream) {
            let slice = now / SLICE_MICROS;
            *count = if *last_slice == slice { *count + 1 } else { 0 };
            *last_slice = slice;

            // Reseed from the stream, the time slice and the number of calls in that slice, so that
            // samples in earlier slices have no influence.
            let key = (stream as u64).rotate_left(STREAM_OFFSET_BITS)
                ^ slice.rotate_left(SLICE_OFFSET_BITS)
                ^ *count;
            let seed = self.seed ^ key.wrapping_mul(KEY_MULTIPLIER);
            self.random = Random::new(seed, self.purpose);
        }
        &mut self.random
    }
}
