//! One direction between two members: a `Link` has a `Quality` (latency, bandwidth, losses, flipped
//! bits), and may be cut.

use super::pipe::Ending;
use super::{Net, NetworkState};
use crate::core_world::random::Random;
use crate::node_world::plan::Quality;
use std::time::Duration;
use tokio::time::Instant;

/// A lost packet is retransmitted after this time, and after twice as long if it is lost again, as
/// in TCP.
const RETRANSMIT: Duration = Duration::from_millis(200);
/// The longest delay after a cut until TCP retransmits.
const AFTER_A_CUT_MS: u64 = 2_000;

/// One direction of a link.
pub(super) struct Link {
    quality: Quality,
    /// When it was cut.
    cut: Option<Instant>,
    /// The number of faults that cut it.
    cuts: u32,
}

impl Link {
    pub(super) const fn new(quality: Quality) -> Self {
        Self { quality, cut: None, cuts: 0 }
    }

    pub(super) const fn is_cut(&self) -> bool {
        self.cut.is_some()
    }

    /// The latency of the next bytes.
    pub(super) fn latency(&self, random: &mut Random) -> Duration {
        let Quality { latency, jitter, slow, lost, .. } = self.quality;
        let mut micros = latency + random.below(jitter + 1);
        if random.happens(slow) {
            micros *= 10;
        }
        let (mut again, mut wait) = (RETRANSMIT, Duration::ZERO);
        while random.happens(lost) && wait < 8 * RETRANSMIT {
            super::happened("packets lost and sent again");
            wait += again;
            again *= 2;
        }
        Duration::from_micros(micros) + wait
    }

    pub(super) fn window(&self) -> usize {
        usize::try_from(self.quality.window).unwrap_or(usize::MAX)
    }

    /// Whether a bit of the next write flips.
    pub(super) fn garbles(&self, random: &mut Random) -> bool {
        random.happens(self.quality.garbled)
    }

    /// How long the transmission of this many bytes takes.
    pub(super) fn occupied(&self, bytes: usize) -> Duration {
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        Duration::from_micros(bytes.saturating_mul(1_000_000) / self.quality.bandwidth.max(1))
    }
}

impl Net {
    /// Cuts this direction.
    pub(in super::super) fn cut(&self, from: u64, to: u64) {
        let state = &mut *self.state();
        let link = state.links.get_mut(&(from, to)).expect("members");
        link.cuts += 1;
        link.cut.get_or_insert_with(Instant::now);
    }

    /// Ends one cut. After the last one, waiting data goes on with a delay.
    pub(in super::super) fn heal(&self, from: u64, to: u64) {
        let state = &mut *self.state();
        let link = state.links.get_mut(&(from, to)).expect("members");
        link.cuts = link.cuts.saturating_sub(1);
        if link.cuts > 0 {
            return;
        }
        let Some(since) = link.cut.take() else { return };
        let (now, most) = (Instant::now(), Duration::from_millis(AFTER_A_CUT_MS));
        let long = u64::try_from((now - since).min(most).as_micros()).unwrap_or(0);
        let at = now + Duration::from_micros(state.random.below(long + 1));
        state.delay(from, to, at);
    }

    /// Whether both directions are open.
    pub(in super::super) fn is_open(&self, one: u64, other: u64) -> bool {
        let state = self.state();
        !state.links[&(one, other)].is_cut() && !state.links[&(other, one)].is_cut()
    }

    /// Changes the quality of a direction; returns the old one.
    pub(in super::super) fn change(&self, from: u64, to: u64, quality: Quality) -> Quality {
        let state = &mut *self.state();
        let link = state.links.get_mut(&(from, to)).expect("members");
        std::mem::replace(&mut link.quality, quality)
    }

    /// Makes the connections between two members fail; returns how many there were.
    pub(in super::super) fn fail(&self, one: u64, other: u64, ending: Ending) -> u64 {
        self.state().fail(one, other, ending)
    }
}

impl NetworkState {
    /// Delays everything in transit in this direction until at least this time.
    fn delay(&mut self, from: u64, to: u64, at: Instant) {
        for connection in self.connections.values_mut() {
            connection.delay(from, to, at);
        }
    }
}
