//! The benchmark, which checks that a cluster is as fast and as stable as its links and disks
//! allow. It follows the liveness phase, so slow disks are the only faults that remain.
//!
//! Clients write through the leader in rounds, each of which waits for the previous one.
//!
//! - An election must move leadership to a faster disk or a higher priority.
//! - A leader must yield to a quorum with clearly faster disks.
//! - Throughput must reach the [capacity](super::capacity) of the leader's fastest quorum.

use super::member::STALLED_WRITE_TIMEOUTS;
use super::packet::Packet;
use super::schedule::Action;
use super::{SimEvent, Simulation};
use crate::checkers::{Check, ensure};
use crate::common::units::{MILLISECOND, SECOND};
use crate::trace::TraceEvent;
use holm_raft_core::probe::View;
use holm_raft_core::{Body, Message, Raft, Term};

const STABILITY: &str = "leadership moves only to a better voter";
const YIELDING: &str = "a slow leader yields";
const THROUGHPUT: &str = "throughput matches the quorum";

/// The id of the first client.
pub(super) const BENCHMARK_CLIENT: u64 = 61_000;
/// The syncs of each member after which its measurements no longer reflect the faults.
const WARM_UP_SYNCS: u64 = 5;
/// The time within which a slow leader must yield.
const ADAPTATION_TIME: u64 = 10 * SECOND;
/// The same in election timeouts, if that is longer. A light load waits for only part of the time.
const ADAPTATION_TIMEOUTS: u64 = 3 * STALLED_WRITE_TIMEOUTS;
/// The shortest time between two writes of a light load on slow disks.
const LIGHT_LOAD_INTERVAL: u64 = 100 * MILLISECOND;
/// The rounds over which throughput is measured.
const MEASURED_ROUNDS: u64 = 3;

/// The progress of the benchmark. Times are in microseconds.
#[derive(Default)]
pub(super) struct Benchmark {
    stage: Stage,
    stage_began_at: u64,
    /// The rounds that have begun in this stage.
    rounds: u64,
    round_began_at: u64,
    /// The time that a measured round may take, or 0 in any other. Its clients don't retry sooner,
    /// because each retry is one more entry than the bound allows for.
    pub(super) round_bound: u64,
    /// The total duration of the measured rounds of this stage.
    measured_time: u64,
    leadership: Leadership,
    /// The time within which that leader must yield if it is slow.
    yield_bound: u64,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    /// A light load, during which the faults may still cause elections.
    #[default]
    WarmUp,
    /// A light load, during which a slow leader must yield. Each election returns to this stage.
    Adaptation,
    /// All clients write.
    Measurement,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Leadership {
    member_idx: usize,
    term: Term,
}

impl Simulation {
    /// An adversarial run has no benchmark, because its driver never stops injecting faults.
    pub(super) fn has_benchmark(&self) -> bool {
        let settings = &self.plan.settings;
        settings.benchmark_clients > 0 && !settings.is_adversarial() && self.guests.is_none()
    }

    pub(super) fn begin_benchmark(&mut self) {
        self.network.order_routes();
        self.benchmark.round_began_at = self.now;
        self.enter_stage(Stage::WarmUp);
        self.poll_benchmark();
    }

    /// Advances the benchmark, once per tick.
    pub(super) fn poll_benchmark(&mut self) {
        match self.advance_benchmark() {
            Ok(()) if self.has_converged => self.end_first_history(),
            Ok(()) => self.schedule_after(self.plan.settings.tick, SimEvent::PollBenchmark),
            Err(violation) => self.record_violation(violation),
        }
    }

    fn advance_benchmark(&mut self) -> Check {
        let waited = self.now - self.benchmark.round_began_at;
        if waited > self.plan.settings.recovery_timeout {
            self.has_converged = true;
            return ensure(false.into(), "liveness", || {
                format!("the benchmark's writes have waited for {} ms", waited / MILLISECOND)
            });
        }

        let Some(leader) = self.leader() else { return Ok(()) };
        self.check_leadership(leader)?;

        let is_early = self.highest_disk_latency() > 0 && waited < LIGHT_LOAD_INTERVAL;
        if is_early || !self.clients.are_idle() {
            return Ok(());
        }

        match self.benchmark.stage {
            _ if self.benchmark.rounds == 0 => {}
            Stage::WarmUp => self.after_warm_up_round(leader),
            Stage::Adaptation => self.after_adaptation_round(leader)?,
            Stage::Measurement => self.after_measured_round(leader)?,
        }
        if !self.has_converged {
            self.begin_round(leader);
        }
        Ok(())
    }

    fn enter_stage(&mut self, stage: Stage) {
        self.benchmark.stage = stage;
        self.benchmark.stage_began_at = self.now;
        self.benchmark.rounds = 0;
        self.benchmark.measured_time = 0;
        self.benchmark.yield_bound = self.yield_bound();

        let name = match stage {
            Stage::WarmUp => "warm-up",
            Stage::Adaptation => "adaptation",
            Stage::Measurement => "measurement",
        };
        self.trace.record(self.now, || TraceEvent::Note { says: format!("benchmark: {name}") });
    }

    fn yield_bound(&self) -> u64 {
        let leader = self.benchmark.leadership.member_idx;
        let bound = ADAPTATION_TIME.max(ADAPTATION_TIMEOUTS * self.election_timeout_of(leader));
        bound * self.members[leader].handovers.backoff_factor()
    }

    fn begin_round(&mut self, leader: usize) {
        self.benchmark.rounds += 1;
        self.benchmark.round_began_at = self.now;

        let is_measured = self.benchmark.stage == Stage::Measurement;
        let clients = if is_measured { self.plan.settings.benchmark_clients } else { 1 };
        let bound = if is_measured { self.time_for_writes(leader, clients) } else { None };
        self.benchmark.round_bound = bound.unwrap_or(0);

        for client in BENCHMARK_CLIENT..BENCHMARK_CLIENT + clients {
            let key = client % self.plan.settings.keys;
            self.enqueue(client, Action::AddTo { client, key, value: 1, at: leader as u64 + 1 });
        }
    }

    /// Ends the warm-up once the faults have no more effects, and applies `slow_leader`.
    fn after_warm_up_round(&mut self, leader: usize) {
        let ends_at = self.benchmark.stage_began_at + WARM_UP_SYNCS * self.highest_disk_latency();
        if self.benchmark.rounds < WARM_UP_SYNCS || self.now < ends_at || self.is_transferring() {
            return;
        }

        let member = &mut self.members[leader];
        member.disk_latency = member.disk_latency.max(self.plan.settings.slow_leader);
        self.enter_stage(Stage::Adaptation);
    }

    /// Returns whether a leadership transfer is in progress, or a delayed message may complete one.
    fn is_transferring(&self) -> bool {
        let mut processes = self.members.iter().flat_map(|member| &member.running);
        processes.any(|running| View(&running.raft).transfer_target().is_some())
            || self.in_transit.iter().any(|sent| {
                matches!(sent.packet, Packet::Message(Message { body: Body::TimeoutNow, .. }))
            })
    }

    /// Checks that a slow leader yields in time, and begins the measurement under any other.
    fn after_adaptation_round(&mut self, leader: usize) -> Check {
        let elapsed = self.now - self.benchmark.stage_began_at;
        if self.has_faster_quorum(leader) {
            let bound = self.benchmark.yield_bound;
            self.has_converged = elapsed > bound;
            return ensure((elapsed <= bound).into(), YIELDING, || {
                format!(
                    "{} still leads after {} ms of writes, although a quorum has far faster disks",
                    self.describe_disk(leader),
                    elapsed / MILLISECOND
                )
            });
        }

        // A leader whose writes wait for slow disks gets the time to yield by mistake.
        let round_time = self.clients.last_completed_at - self.benchmark.round_began_at;
        let is_slow = self.highest_disk_latency() > 0 && round_time >= LIGHT_LOAD_INTERVAL;
        if !is_slow || elapsed >= ADAPTATION_TIME {
            self.enter_stage(Stage::Measurement);
        }
        Ok(())
    }

    /// After the last round, checks the throughput and ends the benchmark.
    fn after_measured_round(&mut self, leader: usize) -> Check {
        let benchmark = &mut self.benchmark;
        benchmark.measured_time += self.clients.last_completed_at - benchmark.round_began_at;
        if benchmark.rounds < MEASURED_ROUNDS {
            return Ok(());
        }
        let mean = benchmark.measured_time / MEASURED_ROUNDS;

        self.has_converged = true;
        self.coverage.count_event("throughput measured");
        if self.members[leader].disk_latency > 0 {
            self.coverage.count_event("slow leaders that stayed");
        }

        let writes = self.plan.settings.benchmark_clients;
        let bound = self.time_for_writes(leader, writes).expect("a quorum has stored the writes");
        ensure((mean <= bound).into(), THROUGHPUT, || {
            format!(
                "{} takes {mean} µs for {writes} simultaneous writes, but the links and disks of \
                 its fastest quorum need at most {bound} µs",
                self.describe_disk(leader)
            )
        })
    }

    /// Checks that an election since the last poll has improved on the previous leader.
    fn check_leadership(&mut self, leader: usize) -> Check {
        let term = self.summaries[leader].map(|summary| summary.term).unwrap_or_default();
        let current = Leadership { member_idx: leader, term };
        let previous = std::mem::replace(&mut self.benchmark.leadership, current);
        if current == previous || self.benchmark.stage == Stage::WarmUp {
            return Ok(());
        }
        self.enter_stage(Stage::Adaptation);

        let old = &self.members[previous.member_idx];
        let new = &self.members[leader];
        if new.disk_latency < old.disk_latency {
            self.coverage.count_event("slow leaders that yielded");
            return Ok(());
        }

        // A preferred voter that would have to yield again is no improvement.
        let is_preferred = new.own_settings.priority.unwrap_or(Raft::DEFAULT_PRIORITY)
            > old.own_settings.priority.unwrap_or(Raft::DEFAULT_PRIORITY);
        let is_better = is_preferred && !self.has_faster_quorum(leader);
        ensure(is_better.into(), STABILITY, || {
            format!(
                "without any fault, {} succeeds {} in term {term}",
                self.describe_disk(leader),
                self.describe_disk(previous.member_idx)
            )
        })
    }

    fn describe_disk(&self, member_idx: usize) -> String {
        let member = &self.members[member_idx];
        let millis = member.disk_latency / MILLISECOND;
        format!("member {} (disk slowed by {millis} ms)", member.me.node)
    }
}
