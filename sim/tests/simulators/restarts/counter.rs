//! Tests the checks of `check_durable` that need no database, with a counter in memory.

use holm::StateMachine;
use holm_sim::{Client, Random, Sweep, Workload, check_durable};
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::time::Duration;

/// A mistake that an application might make.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Mistake {
    RepliesBeforeCounting,
    CountsTwice,
    StateDependsOnProcess,
    DueDependsOnProcess,
}

/// Counts its commands, and replies with the new count.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Counter {
    mistake: Option<Mistake>,
    count: u64,
    /// A part of the state that no reply reveals.
    hidden: u64,
    /// Whether this process has applied a command since it has started or restored a snapshot.
    #[serde(skip)]
    has_applied: bool,
}

impl StateMachine for Counter {
    type Command = ();
    type Reply = u64;
    type Snapshot = Self;

    fn apply(&mut self, (): ()) -> u64 {
        self.count += 1;
        let is_first = !std::mem::replace(&mut self.has_applied, true);

        match self.mistake {
            Some(Mistake::RepliesBeforeCounting) => return self.count - 1,
            Some(Mistake::CountsTwice) => self.count += 1,
            Some(Mistake::StateDependsOnProcess) if is_first => self.hidden += 1,
            _ => {}
        }
        self.count
    }

    fn due(&self) -> Option<Duration> {
        let has_deadline = self.mistake == Some(Mistake::DueDependsOnProcess) && self.has_applied;
        has_deadline.then_some(Duration::MAX)
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        Self { has_applied: false, ..snapshot }
    }
}

/// A client that expects its own command to be counted in the reply.
struct Caller;

impl Client<Counter> for Caller {
    fn next(&mut self, _: &mut Random) {}

    fn replied(&mut self, (): (), count: u64) -> Result<(), String> {
        if count > 0 { Ok(()) } else { Err("the command is not counted".to_owned()) }
    }
}

fn plain() -> Workload<Counter> {
    Workload::new(|_| ())
}

fn with_clients() -> Workload<Counter> {
    Workload::of_clients(|_| Caller)
}

fn with_model() -> Workload<Counter> {
    plain().with_model(0, |count, (), _| {
        *count += 1;
        *count
    })
}

fn with_invariant() -> Workload<Counter> {
    plain().with_invariant(|counter| match counter.hidden {
        0 => Ok(()),
        hidden => Err(format!("the hidden part is {hidden}")),
    })
}

#[test]
fn each_checker_detects_its_mistake() {
    let check = |mistake, workload, seeds| {
        let open = move |_: &Path| Ok(Counter { mistake, ..Counter::default() });
        check_durable(open, workload, Sweep::seeds(0..seeds))
    };

    for (checker, mistake, workload) in [
        ("client", Mistake::RepliesBeforeCounting, with_clients as fn() -> _),
        ("model", Mistake::CountsTwice, with_model),
        ("invariant", Mistake::StateDependsOnProcess, with_invariant),
        ("equal states", Mistake::StateDependsOnProcess, plain),
        ("due", Mistake::DueDependsOnProcess, plain),
    ] {
        check(None, workload(), 1).unwrap();

        let failed = check(Some(mistake), workload(), 20).expect_err(checker);
        assert_eq!(failed.violation.checker, checker, "{mistake:?}: {failed}");
    }
}
