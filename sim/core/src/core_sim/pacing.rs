//! Scenarios that check the rates and times of write pacing, from above and from below. The core's
//! `witness/catch_up.rs` and `witness/backlog.rs` document those. The scenarios observe only
//! commits, as a client would.
//!
//! A schedule has too little data for a backlog, and too many faults for a predictable rate. The
//! scenarios therefore have a cluster of their own, and depend only on the seed. Rates are in bytes
//! per second, and times in milliseconds.

mod sites;

use crate::checkers::{Check, Violation, ensure};
use crate::common::random::Random;
use sites::{ENTRY_BYTES_MAX, SECOND, Sites, TICK};
use std::ops::RangeInclusive;

const NAME: &str = "pacing follows the backlog";
const RANDOM_STREAM: u64 = 0x7061_6365;
/// One in this many runs with a witness ends with a scenario.
const SHARE: u64 = 4;

// The documented values.
const BACKLOG_BYTES: u64 = 2 << 20;
const SLOW_DISK_BACKLOG_BYTES: u64 = 16 << 20;
const INITIAL_RATE_MIN: u64 = 125_000;
const RATE_MIN: u64 = 4_000;
const GRACE: u64 = 8 * SECOND;
const LARGE_VALUE_DELAY: u64 = SECOND;

const TOLERANCE_PERCENT: u64 = 15;
/// The time over which a rate is averaged.
const WINDOW: u64 = 5 * SECOND;
/// The time for an election or an activation.
const SETUP_TIMEOUT: u64 = 60 * SECOND;

/// Runs the scenario that the seed selects, if any.
pub(super) fn check(seed: u64) -> Check {
    let mut random = Random::new(seed, RANDOM_STREAM);
    if !random.one_in(SHARE) {
        return Ok(());
    }

    let scenarios: [fn(&mut Scenario) -> Check; 6] = [
        Scenario::lost_site,
        Scenario::large_values,
        Scenario::slow_disk,
        Scenario::stalled_disk,
        Scenario::thin_link,
        Scenario::thin_link_and_slow_disk,
    ];
    let run = random.pick(&scenarios);
    run(&mut Scenario::new(random)?)
}

struct Scenario {
    sites: Sites,
    random: Random,
    /// The position of a follower without which the data voters are no quorum.
    remote: usize,
}

impl Scenario {
    fn new(mut random: Random) -> Result<Self, Violation> {
        let sites = Sites::new(random.pick(&[2, 2, 4]), random.next());
        let mut scenario = Self { sites, random, remote: 0 };
        scenario.expect_redundancy(0, SETUP_TIMEOUT)?;

        // Of two members at the remote site, one is lost, and must not affect the rates.
        let data_voters = scenario.sites.machines.len() - 1;
        let leader = scenario.sites.leader;
        scenario.remote = (leader + 1) % data_voters;
        if data_voters > 2 {
            scenario.sites.machines[(leader + 2) % data_voters].is_stopped = true;
        }
        Ok(scenario)
    }

    /// Either site fails. Writes keep their earlier rate from the backlog to the end of the grace.
    fn lost_site(&mut self) -> Check {
        let earlier = self.random.pick(&[0, 400_000, 800_000]);
        self.sites.offer(earlier, 2 * WINDOW);
        let lost = self.random.pick(&[self.remote, self.sites.leader]);
        self.sites.machines[lost].is_stopped = true;
        let outage = self.await_activation()?;

        // The earlier rate is an average, which fades during a long election.
        let faded = if outage <= SECOND { earlier / 2 } else { 0 };
        let allowed = faded.max(INITIAL_RATE_MIN)..=earlier.max(INITIAL_RATE_MIN);
        self.expect_grace(BACKLOG_BYTES, allowed)
    }

    /// A disk stalls, which permits a larger lag.
    fn stalled_disk(&mut self) -> Check {
        self.sites.machines[self.remote].sync_millis = SETUP_TIMEOUT;
        self.await_activation()?;
        self.expect_grace(SLOW_DISK_BACKLOG_BYTES, INITIAL_RATE_MIN..=INITIAL_RATE_MIN)
    }

    /// Checks the time after an activation, in which the remote site makes no progress.
    fn expect_grace(&mut self, backlog_bytes: u64, allowed: RangeInclusive<u64>) -> Check {
        const LOAD: u64 = 1_500_000;
        const MARGIN: u64 = 5 * TICK;

        self.expect_unpaced(backlog_bytes, SECOND, "before a backlog")?;
        self.sites.offer(LOAD, SECOND);
        self.expect_rate(LOAD, GRACE - 2 * SECOND - MARGIN, allowed, "beside a silent site")?;
        self.sites.offer(LOAD, 2 * MARGIN);
        self.expect_unpaced(LOAD, SECOND, "beside a lost site")
    }

    /// A site fails, and a client writes values that each take the whole grace at the initial rate.
    fn large_values(&mut self) -> Check {
        const VALUES: u64 = 8;

        self.sites.machines[self.remote].is_stopped = true;
        self.await_activation()?;

        for written in 0..VALUES {
            self.sites.propose(ENTRY_BYTES_MAX);
            let waited = self.wait_until(|sites| sites.waiting_entries() == 0)?;

            // The first value beyond the threshold is the first to delay its successor.
            let is_delayed = written * ENTRY_BYTES_MAX > BACKLOG_BYTES + ENTRY_BYTES_MAX;
            let expected = if is_delayed { LARGE_VALUE_DELAY } else { 0 };
            ensure((waited.abs_diff(expected) <= 2 * TICK).into(), NAME, || {
                format!("after {written} large values, a write waits {waited} ms, not {expected}")
            })?;
        }
        Ok(())
    }

    /// A site lags only by its syncs, which must cost nothing.
    fn slow_disk(&mut self) -> Check {
        const WINDOWS: u64 = 5;

        self.sites.machines[self.remote].sync_millis = self.random.between(SECOND, 4 * SECOND);
        self.await_activation()?;

        let load = self.random.between(50_000, 800_000);
        (0..WINDOWS).try_for_each(|_| self.expect_unpaced(load, WINDOW, "beside a slow disk"))
    }

    /// A site returns behind a thin link, and catches up under twice the link's capacity.
    fn thin_link(&mut self) -> Check {
        let capacity = self.random.pick(&[6_000, 16_000, 40_000, 250_000, 2_000_000]);
        let catch_up_time = self.return_with_backlog(capacity)?;
        self.expect_redundancy(2 * capacity, plus_tolerance(catch_up_time) + WINDOW)
    }

    /// A slow disk keeps the witness active after the backlog. The rate must hold, and pacing end.
    fn thin_link_and_slow_disk(&mut self) -> Check {
        let capacity = self.random.pick(&[250_000, 1_000_000]);
        let catch_up_time = self.return_with_backlog(capacity)?;
        let load = capacity * 4 / 5;

        // The site's rate dips during its first slow syncs.
        self.sites.machines[self.remote].sync_millis = SECOND * 4 / 5;
        self.sites.offer(load, WINDOW);

        for _ in 0..=(plus_tolerance(catch_up_time) + 2 * GRACE) / WINDOW {
            self.expect_rate(load, WINDOW, capacity / 2..=load, "while a backlog clears")?;
        }
        self.expect_unpaced(load, WINDOW, "after a backlog")
    }

    /// Lets the remote site miss some writes, and checks their rate once it receives `capacity`.
    /// Returns the time that the remaining backlog should take.
    fn return_with_backlog(&mut self, capacity: u64) -> Result<u64, Violation> {
        /// The data from which the leader must have learned the site's rate.
        const MEASURED_BYTES: u64 = 128 << 10;

        let load = 2 * capacity;
        self.sites.machines[self.remote].is_stopped = true;
        self.await_activation()?;
        self.sites.offer(load, 2 * GRACE);

        // A transport reports too much if the bottleneck is behind it.
        let remote = &mut self.sites.machines[self.remote];
        remote.is_stopped = false;
        remote.link_rate = Some(capacity);
        remote.reported_rate = Some(capacity * self.random.pick(&[1, 10]));
        self.sites.offer(load, WINDOW + MEASURED_BYTES * SECOND / capacity);

        let share = (capacity / 2).max(RATE_MIN);
        self.expect_rate(load, WINDOW, share..=share, "while a site catches up")?;
        Ok(self.sites.lag(self.remote) * SECOND / (capacity - share))
    }

    /// Returns the time until an entry has committed with the witness.
    fn await_activation(&mut self) -> Result<u64, Violation> {
        self.sites.propose(0);
        self.wait_until(|sites| {
            sites.witness().is_some_and(|witness| witness.is_active) && sites.waiting_entries() == 0
        })
    }

    /// Runs without load until a write `has_committed`, and returns the time taken.
    fn wait_until(&mut self, has_committed: fn(&Sites) -> bool) -> Result<u64, Violation> {
        let mut waited = 0;
        while !has_committed(&self.sites) && waited < SETUP_TIMEOUT {
            self.sites.tick();
            waited += TICK;
        }

        ensure(has_committed(&self.sites).into(), NAME, || {
            format!("a write does not commit with the witness within {waited} ms")
        })?;
        Ok(waited)
    }

    fn expect_redundancy(&mut self, load: u64, timeout: u64) -> Check {
        let is_redundant = (0..timeout / TICK).any(|_| {
            self.sites.offer(load, TICK);
            self.sites.witness().is_some_and(|witness| witness.is_redundant)
        });
        ensure(is_redundant.into(), NAME, || {
            format!("under {load} bytes per second, a site does not catch up within {timeout} ms")
        })
    }

    fn expect_unpaced(&mut self, load: u64, millis: u64, when: &str) -> Check {
        self.expect_rate(load, millis, load..=load, when)
    }

    fn expect_rate(
        &mut self,
        load: u64,
        millis: u64,
        expected: RangeInclusive<u64>,
        when: &str,
    ) -> Check {
        let rate = self.sites.offer(load, millis);
        let (lowest, highest) = expected.into_inner();

        let is_expected = plus_tolerance(rate) >= lowest && rate <= plus_tolerance(highest);
        ensure(is_expected.into(), NAME, || {
            format!("{when}, {rate} of {load} bytes per second commit, not {lowest} to {highest}")
        })
    }
}

const fn plus_tolerance(value: u64) -> u64 {
    value + value * TOLERANCE_PERCENT / 100
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn site_that_does_not_catch_up_is_reported() {
        let mut scenario = Scenario::new(Random::new(0, RANDOM_STREAM)).unwrap();
        scenario.sites.machines[scenario.remote].is_stopped = true;
        scenario.await_activation().unwrap();
        assert_eq!(scenario.expect_redundancy(0, WINDOW).unwrap_err().checker, NAME);

        scenario.sites.machines[scenario.remote].is_stopped = false;
        assert_eq!(scenario.expect_redundancy(0, WINDOW), Ok(()));
    }
}
