//! Tests `check_durable` and `check_upgrade`: correct applications pass, and each kind of mistake
//! is detected.

mod bank;
mod counter;
#[allow(dead_code, reason = "the library's tests use the rest")]
mod gate;
mod shop;

use bank::{Bank, Mistake};
use holm::{Durable, Position, StateMachine};
use holm_sim::{
    Build, FailedRestarts, Random, Restarted, Sweep, Workload, check_durable, check_upgrade,
};
use shop::{new, old};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

fn check_bank(mistake: Option<Mistake>, seeds: u64) -> Result<Restarted, FailedRestarts> {
    let open = move |path: &Path| Bank::open(&path.join("bank"), mistake, Arc::new(|_| Ok(())));
    let workload = Workload::new(|random| (random.below(4), random.below(3))).with_invariant(
        |bank: &Durable<Bank>| match bank.balance(9) {
            0 => Ok(()),
            balance => Err(format!("an unused account has {balance}")),
        },
    );
    check_durable(open, workload, Sweep::seeds(0..seeds))
}

#[test]
fn correct_database_passes() {
    let counts = check_bank(None, 3).unwrap();
    assert!(counts.lost_commits > 0 && counts.snapshots > 0, "{counts:?}");
}

#[test]
#[ignore = "needs a long run; run `cargo xtask ignored`"]
fn database_mistakes_are_detected() {
    for (mistake, checkers) in [
        (Mistake::ReturnsNoReceipts, &["exactly once", "no member stops"][..]),
        (Mistake::KeepsOneReceipt, &["no member stops"]),
        (Mistake::ForgetsDue, &["due"]),
        (Mistake::LoadsNothing, &["no member stops"]),
        (Mistake::NeverSyncs, &["no member stops"]),
        (Mistake::LoadsWithoutClearing, &["equal states", "exactly once"]),
        (Mistake::SavesLatestState, &["equal states", "exactly once"]),
    ] {
        let Err(failed) = check_bank(Some(mistake), 20) else { panic!("{mistake:?} has passed") };
        assert!(checkers.contains(&failed.violation.checker), "{mistake:?}: {failed}");
        assert!(failed.violation.says.contains("member "), "{mistake:?}: {failed}");
        assert_eq!(holm_sim::checkers::describe::find_debug_output(&failed.violation.says), None);
    }
}

/// What a plain `StateMachine` with its total in a file does at a restart.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AtRestart {
    KeepsFile,
    SkipsOlderCommands,
    DeletesFile,
}

struct Total {
    /// `None` after `restore`, which does not know the member's directory.
    file: Option<(PathBuf, AtRestart)>,
    total: u64,
    stored_index: u64,
    index: u64,
}

impl StateMachine for Total {
    type Command = u64;
    type Reply = u64;
    type Snapshot = u64;

    fn advance(&mut self, to: Position) {
        self.index = to.index.0;
    }

    fn due(&self) -> Option<Duration> {
        None
    }

    fn apply(&mut self, amount: u64) -> u64 {
        let Some((file, at_restart)) = &self.file else {
            self.total += amount;
            return self.total;
        };
        if *at_restart != AtRestart::SkipsOlderCommands || self.index > self.stored_index {
            self.total += amount;
            std::fs::write(file, format!("{} {}", self.total, self.index)).unwrap();
        }
        self.total
    }

    fn snapshot(&self) -> u64 {
        self.total
    }

    fn restore(total: u64) -> Self {
        Self { file: None, total, stored_index: 0, index: 0 }
    }
}

fn check_total(at_restart: AtRestart) -> Result<Restarted, FailedRestarts> {
    let open = move |directory: &Path| {
        let file = directory.join("total");
        let text =
            std::fs::read_to_string(&file).ok().filter(|_| at_restart != AtRestart::DeletesFile);
        let (total, index) =
            text.as_deref().and_then(|it| it.split_once(' ')).unwrap_or(("0", "0"));
        let (total, stored_index) = (total.parse()?, index.parse()?);
        Ok(Total { file: Some((file, at_restart)), total, stored_index, index: 0 })
    };
    check_durable(open, Workload::new(|random| random.between(1, 9)), Sweep::seeds(0..20))
}

#[test]
fn plain_state_machine_with_file_is_detected() {
    for at_restart in [AtRestart::KeepsFile, AtRestart::SkipsOlderCommands] {
        let failed = check_total(at_restart).unwrap_err();
        assert_eq!(failed.violation.checker, "exactly once", "{failed}");
        assert!(failed.steps.len() < 12, "the steps are shrunk: {failed}");
    }
    check_total(AtRestart::DeletesFile).unwrap();
}

fn check_shop<S>() -> Result<Restarted, FailedRestarts>
where
    S: StateMachine<Command = new::Command> + Default,
{
    let old_command = |random: &mut Random| old::Command::Restock(random.below(3));
    let new_command = |random: &mut Random| match random.below(6) {
        item @ 0..3 => new::Command::Restock(item),
        item => new::Command::CountDeliveries(item - 3),
    };
    check_upgrade(
        Build::in_memory(old::Shop::default, Workload::new(old_command)),
        Build::in_memory(S::default, Workload::new(new_command)),
        Sweep::seeds(0..20).jobs(2),
    )
}

#[test]
fn only_safe_upgrade_passes() {
    assert!(check_shop::<new::Shop>().unwrap().new_commands > 0);
    let unmarked_field = check_shop::<new::Shop<0, 1, 1>>().unwrap_err();
    assert!(
        unmarked_field.violation.says.contains("would misread the stored data"),
        "{unmarked_field}"
    );
    let undeclared_command = check_shop::<new::Shop<1, 0, 1>>().unwrap_err();
    assert!(undeclared_command.violation.says.contains("the command at"), "{undeclared_command}");
    let uninitialized_field = check_shop::<new::Shop<1, 1, 0>>().unwrap_err();
    let says = &uninitialized_field.violation.says;
    assert!(says.contains("would lose `Item::deliveries`"), "{uninitialized_field}");
}

/// Its replies do not reveal its fee.
#[derive(Default)]
struct Till<const FEE: u64, const VERSION: u32>(u64);

impl<const FEE: u64, const VERSION: u32> StateMachine for Till<FEE, VERSION> {
    type Command = u64;
    type Reply = ();
    type Snapshot = u64;

    const STATE_VERSION: u32 = VERSION;

    fn apply(&mut self, amount: u64) {
        self.0 += amount + FEE;
    }

    fn snapshot(&self) -> u64 {
        self.0
    }

    fn restore(total: u64) -> Self {
        Self(total)
    }
}

/// Returns the violation of an upgrade that raises the fee for all entries.
fn raise_fee<const VERSION: u32>() -> String {
    let amount = |random: &mut Random| random.between(1, 9);
    let result = check_upgrade(
        Build::in_memory(Till::<1, 0>::default, Workload::new(amount)),
        Build::in_memory(Till::<2, VERSION>::default, Workload::new(amount)),
        Sweep::seeds(0..20),
    );
    result.unwrap_err().violation.says
}

#[test]
fn upgrade_that_computes_another_state_fails() {
    let same_version = raise_fee::<0>();
    assert!(same_version.contains("`apply` was edited"), "{same_version}");

    let next_version = raise_fee::<1>();
    assert!(next_version.contains("this build computes another state"), "{next_version}");
}

#[test]
fn new_field_in_command_and_edited_initial_state_pass() {
    use gate::{new, old};

    let old_command = |_: &mut Random| old::Request::Put(old::rule(&[22]));
    let new_command = |random: &mut Random| {
        new::Request::Put(new::Rule { hours: random.pick(&[0, 8]), ports: vec![80] })
    };
    let counts = check_upgrade(
        Build::in_memory(old::Gate::default, Workload::new(old_command)),
        Build::in_memory(new::Gate::default, Workload::new(new_command)),
        Sweep::seeds(0..20).jobs(2),
    );
    assert!(counts.unwrap().commands > 0);
}
