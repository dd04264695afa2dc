//! Tests the core simulator's own checks, with schedules in which even a correct core fails them.

use super::assert_violation;
use holm_sim::checkers::Check;
use holm_sim::{AnySchedule, Tracing};
use holm_sim_core::common::schedule::file::ScheduleFile;

fn run(lines: &str) -> Check {
    let schedule = AnySchedule::parse(&format!("holm-schedule 5\n{lines}")).unwrap();
    schedule.run(Tracing::Off).unwrap().violation.map_or(Ok(()), Err)
}

#[test]
fn late_benchmark_or_second_history_is_reported() {
    // In both schedules, only the last phase takes more than a second.
    for (lines, phrase) in [
        ("set members 1\nset benchmark_clients 1\nset slow_leader 2s", "the benchmark's writes"),
        ("at 1s revert-others member=1", "the reverted members commit nothing"),
    ] {
        assert_eq!(run(lines), Ok(()));
        assert_violation(run(&format!("set recovery_timeout 600ms\n{lines}")), "liveness", phrase);
    }
}

#[test]
fn needless_election_in_the_benchmark_is_reported() {
    // The slow disks prolong the benchmark, and no pre-vote protects the leader from the jitter.
    let lines = "set benchmark_clients 1
        set faults_end 1s
        set pre_vote off
        set check_quorum off
        link from=1 to=2 latency=50ms jitter=50ms
        link from=2 to=3 latency=50ms jitter=50ms
        link from=1 to=3 latency=50ms jitter=50ms
        at 0s slow-disk member=1 latency=100ms
        at 0s slow-disk member=2 latency=100ms
        at 0s slow-disk member=3 latency=100ms";
    assert_eq!(run(&format!("set heartbeat_ticks 1\n{lines}")), Ok(()));

    // The election timeout is 15 ticks, so a late heartbeat starts an election in some runs.
    let run_seed = |seed| run(&format!("set seed {seed}\nset heartbeat_ticks 14\n{lines}"));
    let check = (0..50).try_for_each(run_seed);
    assert_violation(check, "leadership moves only to a better voter", "without any fault");
}

#[test]
fn step_that_deviates_fails_only_an_exact_schedule() {
    let steps = "at 1s kill member=1 for=1s\nat 1500ms snapshot member=1";

    assert_eq!(run(&format!("set exact off\n{steps}")), Ok(()));
    assert_violation(run(steps), "schedule", "the member is down or paused");
}
