//! Holm's core passes the black-box checkers, and each checker catches a broken protocol.

use holm_sim::core_sim::Plan;
use holm_sim::experiment::{Experiment, Subject};
use holm_sim::protocol::{self, Holm, Output, Protocol, Scope, Setup, replay, sweep, sweep_with};
use holm_sim::trace::TraceEvent;
use holm_sim::{Tracing, Violation};
use std::sync::Mutex;

#[test]
fn holm_passes_and_repeats() {
    let summary = sweep::<Holm>(0..100).unwrap_or_else(|failure| panic!("{failure}"));
    assert!(summary.commits > 1_000, "{summary}");
    assert!(summary.reads > 0 && summary.campaigns > 0, "{summary}");
    assert_eq!(sweep::<Holm>(0..10).ok(), sweep::<Holm>(0..10).ok());
}

const CORRECT: u8 = 0;
const SENDS_BEFORE_WRITING: u8 = 1;
const NEVER_RETRANSMITS: u8 = 2;
const ALTERS_COMMANDS: u8 = 3;
const EVERYBODY_LEADS: u8 = 4;
const PANICS_ON_RESTART: u8 = 5;
const READS_BEFORE_REPLAY: u8 = 6;
const COMMITS_TWICE: u8 = 7;
const FINISHES_OTHER_READ: u8 = 8;
const TRUNCATES_SNAPSHOT: u8 = 9;
const RESTORES_OLD_SNAPSHOT: u8 = 10;
const REFUSES_TO_BE_ALONE: u8 = 11;

/// A minimal protocol with a fixed leader, member 1, which commits what its disk holds.
struct Primary<const BUG: u8> {
    setup: Setup,
    log: Vec<Vec<u8>>,
}

#[derive(Clone)]
enum Message {
    /// The commands from a position on.
    Append(usize, Vec<Vec<u8>>),
    /// The sender needs the commands from this position on.
    Fetch(usize),
}

impl<const BUG: u8> Protocol for Primary<BUG> {
    const NAME: &'static str = "primary";
    type Message = Message;
    type Write = Vec<u8>;

    fn start(setup: &Setup, disk: &[Vec<u8>], out: &mut Output<Self>) -> Self {
        assert!(BUG != PANICS_ON_RESTART || disk.is_empty(), "a restart");
        assert!(BUG != REFUSES_TO_BE_ALONE || setup.members > 1, "no peer");
        let replayed = disk.iter().filter(|_| BUG != READS_BEFORE_REPLAY);
        replayed.for_each(|command| out.commit(command.clone()));
        Self { setup: setup.clone(), log: disk.to_vec() }
    }

    fn tick(&mut self, _: u64, out: &mut Output<Self>) {
        if self.setup.id != 1 && BUG != NEVER_RETRANSMITS {
            out.send(1, Message::Fetch(self.log.len()), 0);
        }
    }

    fn receive(&mut self, from: u64, message: Message, out: &mut Output<Self>) {
        match message {
            Message::Append(position, commands) if position == self.log.len() => {
                commands.iter().for_each(|command| out.commit(command.clone()));
                self.log.extend(commands);
            }
            Message::Fetch(position) if position < self.log.len() => {
                out.wait_for_disk();
                out.send(from, Message::Append(position, self.log[position..].to_vec()), 0);
            }
            _ => {}
        }
    }

    fn propose(&mut self, mut command: Vec<u8>, out: &mut Output<Self>) {
        command.extend((BUG == ALTERS_COMMANDS).then_some(0));
        out.persist(command.clone());
        if BUG != SENDS_BEFORE_WRITING {
            out.wait_for_disk();
        }
        for to in 2..=self.setup.members {
            out.send(to, Message::Append(self.log.len(), vec![command.clone()]), 0);
        }
        out.commit(command.clone());
        self.log.push(command);
    }

    fn start_read(&mut self, number: u64, _: u64, out: &mut Output<Self>) {
        // A read would reveal the other bugs before the checker that each is meant for.
        if matches!(BUG, CORRECT | READS_BEFORE_REPLAY) {
            out.finish_read(number);
        }
    }

    fn leadership(&self) -> Option<u64> {
        (self.setup.id == 1 || BUG == EVERYBODY_LEADS).then_some(1)
    }
}

fn primary_scope() -> Scope {
    Scope::default().without_permanent_failures()
}

/// Asserts that `checker` catches `P`, and returns the number of actions in the shrunk schedule.
fn caught_by<P: Protocol>(checker: &str) -> usize {
    let failure = sweep_with::<P>(0..100, primary_scope()).expect_err(checker);
    assert_eq!(failure.violation.checker, checker, "{failure}");
    let context = if checker == "own assertions" { " panics at " } else { "; the voters are 1" };
    assert!(failure.violation.says.contains(context), "{failure}");

    let report = failure.to_string();
    let start = report.find("holm-schedule 5\n").expect("the report has a current schedule");
    let printed =
        Plan::parse_for_any_protocol(&report[start..]).expect("the schedule can be parsed");
    assert_eq!(printed, failure.plan);
    assert!(printed.settings.members > 1, "a sole member may fail for another reason");
    assert_eq!(replay::<P>(&printed), Err(failure.violation));
    printed.steps.len()
}

#[test]
fn summary_names_what_a_protocol_lacks() {
    let summary = sweep_with::<Primary<REFUSES_TO_BE_ALONE>>(0..60, primary_scope());
    let text = summary.unwrap_or_else(|failure| panic!("{failure}")).to_string();
    let untested =
        text.lines().filter_map(|line| line.strip_prefix("not tested: ")?.split(',').next());
    let expected = [
        "reads",
        "snapshots",
        "campaigns at a chosen time",
        "progress without a minority",
        "a sole member",
    ];
    assert_eq!(untested.collect::<Vec<_>>(), expected);

    // The refusal fails a sweep that asks for a sole member.
    let failure = sweep_with::<Primary<REFUSES_TO_BE_ALONE>>(0..1, primary_scope().with_members(1));
    assert_eq!(failure.unwrap_err().violation.checker, "own assertions");
}

#[test]
fn each_checker_catches_a_broken_protocol() {
    let actions = [
        caught_by::<Primary<SENDS_BEFORE_WRITING>>("agreement"),
        caught_by::<Primary<NEVER_RETRANSMITS>>("liveness"),
        caught_by::<Primary<ALTERS_COMMANDS>>("validity"),
        caught_by::<Primary<EVERYBODY_LEADS>>("election safety"),
        caught_by::<Primary<PANICS_ON_RESTART>>("own assertions"),
    ];
    assert!(actions.iter().all(|count| *count <= 5), "{actions:?}");
}

/// A protocol for a single member without a disk, which restores each snapshot that it takes.
struct Sole<const BUG: u8> {
    snapshot: Option<Vec<u8>>,
}

impl<const BUG: u8> Protocol for Sole<BUG> {
    const NAME: &'static str = "sole";
    type Message = ();
    type Write = ();

    fn start(_: &Setup, _: &[()], _: &mut Output<Self>) -> Self {
        Self { snapshot: None }
    }

    fn propose(&mut self, command: Vec<u8>, out: &mut Output<Self>) {
        out.commit(command.clone());
        match (BUG, &self.snapshot) {
            (COMMITS_TWICE, _) => out.commit(command),
            (RESTORES_OLD_SNAPSHOT, Some(snapshot)) => out.restore(snapshot.clone()),
            _ => {}
        }
    }

    fn start_read(&mut self, number: u64, _: u64, out: &mut Output<Self>) {
        out.finish_read(if BUG == FINISHES_OTHER_READ { number + 1 } else { number });
    }

    fn compact(&mut self, mut snapshot: Vec<u8>, out: &mut Output<Self>) -> bool {
        if BUG == TRUNCATES_SNAPSHOT {
            snapshot.pop();
        }
        out.restore(snapshot.clone());
        self.snapshot = Some(snapshot);
        true
    }

    fn leadership(&self) -> Option<u64> {
        Some(1)
    }

    fn tick(&mut self, _: u64, _: &mut Output<Self>) {}
    fn receive(&mut self, _: u64, (): (), _: &mut Output<Self>) {}
}

fn run_sole<const BUG: u8>() -> Option<Violation> {
    let schedule = "holm-schedule 5
        set members 1
        at 100ms snapshot member=1
        at 200ms put value=1 via=1
        at 300ms read via=1";
    protocol::run::<Sole<BUG>>(schedule, Tracing::Off).unwrap().violation
}

#[test]
fn wrong_commits_reads_and_restores_are_reported() {
    assert_eq!(run_sole::<CORRECT>(), None);

    for (violation, checker, phrase) in [
        (run_sole::<COMMITS_TWICE>(), "validity", "it is already at position 1"),
        (run_sole::<FINISHES_OTHER_READ>(), "validity", "which no client has started"),
        (run_sole::<TRUNCATES_SNAPSHOT>(), "snapshots", "which is no member's snapshot"),
        (run_sole::<RESTORES_OLD_SNAPSHOT>(), "snapshots", "although it has committed 1"),
    ] {
        let violation = violation.expect(phrase);
        assert_eq!(violation.checker, checker, "{violation}");
        assert!(violation.says.contains(phrase), "{violation}");
    }
}

#[test]
fn stale_read_fails_an_experiment_and_ends_its_trace() {
    let text = r#"
        seeds = 1
        sites.a.members = 1
        workload = { rate = 1, read_rate = 10 }
        faults = [{ kind = "kill", target = 1, at = "0.5s", duration = "1ms" }]"#;
    let experiment = Experiment::parse(text).unwrap();
    assert!(experiment.run(&[Subject::of::<Primary<CORRECT>>()]).is_ok());
    let stale = Subject::of::<Primary<READS_BEFORE_REPLAY>>();
    assert_eq!(experiment.run(&[stale]).err().unwrap().violation.checker, "linearizability");
    assert!(experiment.trace(stale, 0, 0).unwrap().text().contains("reads 0 of 3 acknowledged"));
}

#[test]
fn only_holm_refuses_pre_vote_without_check_quorum() {
    let text = "seeds = 1\nduration = \"1s\"\nsites.a.members = 3\nsettings.check_quorum = false";
    let experiment = Experiment::parse(text).unwrap();
    assert!(experiment.run(&[Subject::of::<Primary<CORRECT>>()]).is_ok());

    let refusal = experiment.run(&[Subject::of::<Holm>()]).err().unwrap().violation;
    assert!(refusal.says.contains("pre-vote needs `check_quorum`"), "{refusal}");
}

#[test]
fn holm_sends_control_messages_first_after_a_restart() {
    let text = r#"
        duration = "1s"
        sites.a.members = 3
        faults = [{ kind = "kill", target = "follower-1", at = "0.5s", duration = "1ms" }]"#;
    let experiment = Experiment::parse(text).unwrap();
    let trace = experiment.trace(Subject::of::<Holm>(), 0, 0).unwrap();

    let mut restarted = None;
    let mut kinds = Vec::new();
    for line in trace.lines() {
        match line.what {
            TraceEvent::Down { node, .. } => restarted = Some(node),
            TraceEvent::Sent { from, kind, .. } if restarted == Some(from) => kinds.push(kind),
            _ => {}
        }
    }

    assert_eq!(kinds.first(), Some(&"control"));
    assert!(kinds.contains(&"appended"), "{kinds:?}");
}

/// What member 1 of [`StartCounter`] has observed.
static OBSERVED: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// A protocol that counts its starts in its metadata. Member 2 sends each saved count to member 1.
struct StartCounter {
    id: u64,
    starts: u8,
}

impl StartCounter {
    fn observe(&self, event: String) {
        if self.id == 1 {
            OBSERVED.lock().unwrap().push(event);
        }
    }
}

impl Protocol for StartCounter {
    const NAME: &'static str = "start counter";
    type Message = ();
    type Write = ();

    fn start(setup: &Setup, _: &[()], out: &mut Output<Self>) -> Self {
        let starts = setup.metadata.as_ref().map_or(0, |record| record[0]) + 1;
        out.save_metadata(vec![starts]);
        Self { id: setup.id, starts }
    }

    fn metadata_saved(&mut self, out: &mut Output<Self>) {
        if self.id == 2 {
            out.send_control(1, vec![self.starts]);
        }
    }

    fn receive_control(&mut self, from: u64, data: Vec<u8>, _: &mut Output<Self>) {
        self.observe(format!("start {} of {from}", data[0]));
    }

    fn connection_opened(&mut self, peer: u64, _: &mut Output<Self>) {
        self.observe(format!("opened {peer}"));
    }

    fn connection_closed(&mut self, peer: u64, _: &mut Output<Self>) {
        self.observe(format!("closed {peer}"));
    }

    fn leadership(&self) -> Option<u64> {
        (self.id == 1).then_some(1)
    }

    fn tick(&mut self, _: u64, _: &mut Output<Self>) {}
    fn receive(&mut self, _: u64, (): (), _: &mut Output<Self>) {}
    fn propose(&mut self, _: Vec<u8>, _: &mut Output<Self>) {}
}

#[test]
fn restarts_and_cuts_renew_connections_and_keep_saved_metadata() {
    let text = r#"
        seeds = 1
        sites.a.members = 2
        settings = { tick = "100ms", election_timeout = "1s" }
        faults = [
            { kind = "kill", target = 2, at = "1s", duration = "1ms" },
            { kind = "cut", target = 2, at = "2s", duration = "1s" },
            { kind = "stall", target = 2, at = "4s", duration = "3s" },
            { kind = "crash", target = 2, at = "5s", duration = "1ms" },
            { kind = "crash", target = 2, at = "6s", duration = "1ms" },
        ]"#;
    let experiment = Experiment::parse(text).unwrap();
    assert!(experiment.run(&[Subject::of::<StartCounter>()]).is_ok());

    let expected = [
        "opened 2, start 1 of 2",
        // The restart takes less than a tick.
        "closed 2, opened 2, start 2 of 2",
        // The cut.
        "closed 2, opened 2",
        // The disk is stalled, so the next crash loses the count of this start.
        "closed 2, opened 2",
        "closed 2, opened 2, start 3 of 2",
    ];
    assert_eq!(OBSERVED.lock().unwrap().join(", "), expected.join(", "));
}

/// A protocol whose member 1 sends increasing numbers, and whose member 2 asserts their order.
struct Counter {
    id: u64,
    latest: u64,
}

impl Protocol for Counter {
    const NAME: &'static str = "counter";
    const NEEDS_ORDERED_LINKS: bool = true;
    type Message = u64;
    type Write = ();

    fn start(setup: &Setup, _: &[()], _: &mut Output<Self>) -> Self {
        Self { id: setup.id, latest: 0 }
    }

    fn propose(&mut self, _: Vec<u8>, out: &mut Output<Self>) {
        self.latest += 1;
        out.send(2, self.latest, 0);
    }

    fn receive(&mut self, _: u64, number: u64, out: &mut Output<Self>) {
        self.latest += 1;
        assert_eq!(number, self.latest);
        out.log(format!("number {number}"));
    }

    fn leadership(&self) -> Option<u64> {
        (self.id == 1).then_some(1)
    }

    fn tick(&mut self, _: u64, _: &mut Output<Self>) {}
}

#[test]
fn message_at_the_end_of_a_pause_follows_the_deferred_ones() {
    let schedule = "holm-schedule 5
        set exact off
        set members 2
        set recovery_timeout 0s
        link from=1 to=2 latency=2ms jitter=0us
        at 100ms pause member=2 for=100ms
        at 150ms put value=1 via=1
        at 198ms put value=2 via=1";
    let outcome = protocol::run::<Counter>(schedule, Tracing::Kept).unwrap();
    assert!(outcome.trace.text().contains("number 2"), "{:?}", outcome.violation);
}

#[test]
fn failure_after_a_restart_without_any_write_has_a_hint() {
    let has_hint = |steps: &str| {
        let schedule = format!("holm-schedule 5\nset members 2\nset recovery_timeout 0s\n{steps}");
        let outcome = protocol::run::<Counter>(&schedule, Tracing::Off).unwrap();
        outcome.violation.unwrap().says.contains("--no-restarts")
    };
    assert_eq!([has_hint(""), has_hint("at 1s kill member=2 for=1ms")], [false, true]);
}

#[test]
fn redelivery_brings_the_messages_of_its_period_even_if_they_were_lost() {
    let run = |period| {
        let schedule = format!(
            "holm-schedule 5
            set members 2
            set recovery_timeout 0s
            at 0s partition a=1 b=2 for=1s
            at 100ms put value=1 via=1
            at 200ms put value=2 via=1
            at 300ms put value=3 via=1
            at 500ms redeliver from=1 to=2 {period}"
        );
        protocol::run::<Counter>(&schedule, Tracing::Kept).unwrap().trace.text()
    };

    let trace = run("age=400ms period=200ms");
    assert!(trace.contains("number 2") && !trace.contains("number 3"), "{trace}");

    let trace = run("age=399ms period=99ms");
    assert!(trace.contains("UNEXPECTED schedule: line 8: `redeliver"), "{trace}");
}

/// A protocol whose members count their messages, and send `RESPONSES` responses to each.
struct Echo<const RESPONSES: usize>(u64);

impl<const RESPONSES: usize> Protocol for Echo<RESPONSES> {
    const NAME: &'static str = "echo";
    type Message = ();
    type Write = ();

    fn start(setup: &Setup, _: &[()], out: &mut Output<Self>) -> Self {
        out.send(3 - setup.id, (), 0);
        Self(0)
    }

    fn receive(&mut self, from: u64, (): (), out: &mut Output<Self>) {
        self.0 += 1;
        assert!(self.0 < 1_000_000, "the simulator has not ended the exchange");
        for _ in 0..RESPONSES {
            out.send(from, (), 0);
        }
    }

    fn leadership(&self) -> Option<u64> {
        None
    }

    fn tick(&mut self, _: u64, _: &mut Output<Self>) {}
    fn propose(&mut self, _: Vec<u8>, _: &mut Output<Self>) {}
}

#[test]
fn duplicates_of_an_endless_exchange_stay_bounded() {
    let schedule = "holm-schedule 5
        set members 2
        set duplicates 50%
        set duplicate_delay 1ms
        set faults_end 100ms
        set recovery_timeout 0s
        link from=1 to=2 latency=2ms jitter=0us";
    let violation = protocol::run::<Echo<1>>(schedule, Tracing::Off).unwrap().violation.unwrap();
    assert!(violation.says.contains("has committed no new command"), "{violation}");
}

#[test]
fn endless_exchange_without_delay_violates_liveness() {
    let schedule = "holm-schedule 5\nset members 2\nlink from=1 to=2 latency=0us jitter=0us";
    let violation = protocol::run::<Echo<1>>(schedule, Tracing::Off).unwrap().violation.unwrap();
    assert_eq!(violation.checker, "liveness", "{violation}");
    assert!(violation.says.contains("exchange messages without end"), "{violation}");
}

#[test]
fn messages_that_multiply_violate_liveness() {
    let schedule = "holm-schedule 5\nset members 2";
    let violation = protocol::run::<Echo<2>>(schedule, Tracing::Off).unwrap().violation.unwrap();
    assert_eq!(violation.checker, "liveness", "{violation}");
    assert!(violation.says.contains("messages multiply"), "{violation}");
}

#[test]
fn events_that_faults_cause_do_not_count_as_multiplying() {
    let long_pause = "holm-schedule 5
        set tick 1ms
        set heartbeat_ticks 1
        set election_timeout 100ms
        at 100ms campaign member=1
        at 1s pause member=2 for=25s";
    let flap = "at 1s flap a=1 b=2 period=10ms for=20s\n";
    let many_flaps =
        format!("holm-schedule 5\nset exact off\nset faults_end 2s\n{}", flap.repeat(21));

    for schedule in [long_pause, &many_flaps] {
        let outcome = protocol::run::<Holm>(schedule, Tracing::Off).unwrap();
        assert!(outcome.violation.is_none(), "{:?}", outcome.violation);
    }
}

#[test]
fn schedule_with_learners_is_refused() {
    let schedule = "holm-schedule 5\nset members 5\nset voters 3";
    let violation = protocol::run::<Holm>(schedule, Tracing::Off).unwrap().violation.unwrap();
    assert!(violation.says.contains("`set voters` does not run as written"), "{violation}");
}
