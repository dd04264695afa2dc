//! The phases after the faults, in which the cluster must show that it works.

use super::Run;
use crate::checkers::describe;
use crate::common::schedule::value::Unit;
use crate::common::violation::Violation;
use crate::protocol::Protocol;
use crate::protocol::summary::EventName;
use crate::trace::TraceEvent;
use holm_sim_core::core_sim::network::index_of_member;
use holm_sim_core::core_sim::schedule::Minority;

/// The pause between two requests, and between two looks at an idle cluster, in microseconds.
const PROBE_MICROS: u64 = 100_000;
/// The most leaders that an idle cluster may elect. Late messages may still depose a few.
const IDLE_LEADERS_MAX: usize = 20;
/// The client of the reads that test a majority.
const READER: u64 = 2;

impl<P: Protocol> Run<P> {
    /// Ends the faults, and runs the phases that the plan asks for.
    pub(super) fn check_liveness(&mut self) -> Result<(), Violation> {
        let has_idle_phase = self.plan.settings.idle > 0;
        self.cluster.signs = None;
        self.cluster.sent = None;
        self.begin_phase(if has_idle_phase { "idle" } else { "liveness" });
        self.cluster.end_faults()?;

        // This comes first, because a new command would repair whatever a member has missed.
        if has_idle_phase {
            self.check_idle_cluster(&[])?;
            self.begin_phase("liveness");
        }
        self.check_progress(&[])?;

        let minority = self.choose_minority();
        if minority.is_empty() {
            return Ok(());
        }

        self.begin_phase("minority");
        self.coverage.count_event(EventName::MINORITY);
        let says = || format!("the simulator kills {} for good", describe::members(&minority));
        self.cluster.trace.record(self.cluster.now, || TraceEvent::Note { says: says() });
        for member in &minority {
            self.cluster.crash(index_of_member(*member), u64::MAX);
        }
        self.check_progress(&minority)?;

        if has_idle_phase {
            self.begin_phase("idle");
            self.check_idle_cluster(&minority)?;
        }
        Ok(())
    }

    fn begin_phase(&mut self, phase: &'static str) {
        self.cluster.trace.record(self.cluster.now, || TraceEvent::Phase { phase });
    }

    fn run_until_next_probe(&mut self) -> Result<(), Violation> {
        let next_probe = self.cluster.now + PROBE_MICROS;
        while self.cluster.run_next(next_probe)? {
            self.record_responses();
        }
        Ok(())
    }

    /// Waits without any request until a leader has lasted, and all members but those that are
    /// `down` have caught up with it.
    fn check_idle_cluster(&mut self, down: &[u64]) -> Result<(), Violation> {
        let start = self.cluster.now;
        let patience = self.plan.settings.recovery_timeout + self.plan.settings.idle;
        let earlier_leaders = self.cluster.observer.elections.len();
        self.coverage.count_event(EventName::IDLE);

        while let Some(problem) = self.find_idle_problem(start, down) {
            let observer = &self.cluster.observer;
            let leaders = observer.elections.len() - earlier_leaders;
            let waited = self.cluster.now - start;

            let problem = match () {
                () if leaders > IDLE_LEADERS_MAX => format!("{leaders} leaders have been elected"),
                () if waited > patience => problem,
                () => {
                    self.run_until_next_probe()?;
                    continue;
                }
            };
            let says = format!("{problem} after an idle {}{}", duration(waited), without(down));
            return Err(observer.violation("liveness", &says));
        }
        Ok(())
    }

    /// Returns what a cluster that has been idle since `start` still lacks.
    ///
    /// The measure is what the leader's process has committed. A leader that appends no entry of
    /// its own learns of earlier commits only with its first command (§5.4.2).
    fn find_idle_problem(&self, start: u64, down: &[u64]) -> Option<String> {
        let observer = &self.cluster.observer;
        let Some(leader) = observer.leader() else { return Some("no member leads".to_owned()) };

        let idle = self.plan.settings.idle;
        let (_, (_, elected_at)) = observer.elections.last_key_value().expect("a member leads");
        if self.cluster.now < start.max(*elected_at) + idle {
            return Some(format!("no leader has lasted for {}", duration(idle)));
        }

        if let Some(deposed) = observer.claimants().into_iter().find(|member| *member != leader) {
            return Some(format!("member {deposed} still claims to lead"));
        }

        let position = |member| observer.position(index_of_member(member));
        let goal = observer.commit_position(index_of_member(leader));
        let lagging = self.members_but(down).find(|member| position(*member) < goal)?;
        let own = position(lagging);
        Some(format!("member {lagging} has committed only {own} of its leader's {goal} commands"))
    }

    /// Proposes commands until all members but those that are `down` have committed a new one.
    /// Fails if that takes longer than the plan's `recovery_timeout`.
    fn check_progress(&mut self, down: &[u64]) -> Result<(), Violation> {
        let start = self.cluster.now;
        let timeout = self.plan.settings.recovery_timeout;
        let commits_before = self.cluster.observer.commits();
        let reads_before = self.served_reads();

        // Reads are optional. A protocol that has served one must need only a majority for that.
        let tests_reads = !down.is_empty() && reads_before > 0;

        let mut commands = 0;
        loop {
            let observer = &self.cluster.observer;
            let position = |member| observer.position(index_of_member(member)) as u64;
            let stuck = self.members_but(down).find(|member| position(*member) <= commits_before);
            let problem = match stuck {
                Some(member) => format!("member {member} has committed no new command"),
                None if tests_reads && self.served_reads() == reads_before => {
                    "no read has been served".to_owned()
                }
                None => return Ok(()),
            };

            if self.cluster.now - start > timeout {
                let says = format!("{problem} in {}{}", duration(timeout), without(down));
                let context = format!("leaders have been given {commands} commands in that time");
                return Err(observer.violation("liveness", &says).with_context(context));
            }

            if let Some(leader) = observer.leader().filter(|_| tests_reads) {
                self.request("read", READER, leader)?;
            }

            // A command of the minimum size, for whichever member leads.
            commands += u64::from(self.cluster.available_leader().is_some());
            self.cluster.propose(None, 0)?;
            self.run_until_next_probe()?;
        }
    }

    /// Returns the largest minority that begins with the latest leader, or with the next member.
    fn choose_minority(&self) -> Vec<u64> {
        let skipped = match self.plan.settings.minority {
            Minority::None => return Vec::new(),
            Minority::Leader => 0,
            Minority::Followers => 1,
        };

        let latest_election = self.cluster.observer.elections.last_key_value();
        let leader_index = latest_election.map_or(0, |(_, (member, _))| *member);
        let size = (self.cluster.machines.len() - 1) / 2;
        (1..=self.plan.settings.members).cycle().skip(leader_index + skipped).take(size).collect()
    }

    fn members_but(&self, down: &[u64]) -> impl Iterator<Item = u64> {
        (1..=self.plan.settings.members).filter(|member| !down.contains(member))
    }

    fn served_reads(&self) -> u64 {
        self.coverage.others.get(EventName::READS).copied().unwrap_or(0)
    }
}

/// Returns the end of a message about a cluster whose members are `down`, if any are.
fn without(down: &[u64]) -> String {
    if down.is_empty() {
        return String::new();
    }
    format!(" without {}, a minority", describe::members(down))
}

fn duration(micros: u64) -> String {
    Unit::Micros.format(micros)
}
