//! [`Ledger`], a small state machine of which the scenario has four builds.

use holm_runtime::{Error, Node, StateMachine, StateProblem};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::marker::PhantomData;
use std::pin::Pin;

/// The deposit that a defective member counts twice.
pub(super) const FATAL_AMOUNT: u32 = 13;

/// What differs between the builds.
pub(super) trait Build: Serialize + DeserializeOwned + Send + Sync + 'static {
    const FEE: u64 = 1;

    fn deposit(account: u8, amount: u32) -> Self;
    /// Returns the account and the amount of a deposit. No client sends another command.
    fn parts(self) -> (u8, u64);
}

/// Declares a build, whose type is also its command.
macro_rules! build {
    ($(#[$doc:meta])* $name:ident { $($variants:tt)* }, $deposit:ident $(, $fee:literal)?) => {
        $(#[$doc])*
        #[derive(Serialize, Deserialize)]
        pub(super) enum $name { $($variants)* }

        impl Build for $name {
            $(const FEE: u64 = $fee;)?

            fn deposit(account: u8, amount: u32) -> Self {
                Self::$deposit(account, amount.into())
            }

            fn parts(self) -> (u8, u64) {
                let Self::$deposit(account, amount) = self else { return (0, 0) };
                (account, amount.into())
            }
        }
    };
}

build!(Original { Deposit(u8, u32), Withdraw(u8, u32) }, Deposit);
build! {
    /// Renames a variant, widens an integer and appends a variant.
    Harmless { #[serde(alias = "Deposit")] Credit(u8, u64), Withdraw(u8, u64), Close }, Credit
}
build!(Swapped { Withdraw(u8, u32), Deposit(u8, u32) }, Deposit);
build!(HigherFee { Deposit(u8, u32), Withdraw(u8, u32) }, Deposit, 2);

pub(super) struct Ledger<B> {
    balances: HashMap<u8, u64>,
    /// Stands for an input that is not in the log, such as a clock.
    is_defective: bool,
    build: PhantomData<B>,
}

impl<B> Ledger<B> {
    pub(super) fn new(is_defective: bool) -> Self {
        Self { balances: HashMap::new(), is_defective, build: PhantomData }
    }
}

impl<B: Build> StateMachine for Ledger<B> {
    type Command = B;
    type Reply = ();
    /// The order of this list differs between equal states.
    type Snapshot = Vec<(u8, u64)>;

    fn apply(&mut self, command: B) {
        let (account, amount) = command.parts();
        let factor = if self.is_defective && amount == u64::from(FATAL_AMOUNT) { 2 } else { 1 };
        *self.balances.entry(account).or_default() += factor * amount - B::FEE;
    }

    fn snapshot(&self) -> Self::Snapshot {
        self.balances.clone().into_iter().collect()
    }

    fn restore(snapshot: Self::Snapshot) -> Self {
        Self { balances: snapshot.into_iter().collect(), ..Self::new(false) }
    }
}

type Request<'a, T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send + 'a>>;

/// A member of any build.
pub(super) trait AnyLedger: Send + Sync {
    fn deposit(&self, account: u8, amount: u32) -> Request<'_, ()>;
    /// Reads the sum of all balances from the local state.
    fn total(&self) -> Request<'_, u64>;
    fn problem(&self) -> Option<StateProblem>;
}

impl<B: Build> AnyLedger for Node<Ledger<B>> {
    fn deposit(&self, account: u8, amount: u32) -> Request<'_, ()> {
        Box::pin(async move { self.propose(B::deposit(account, amount)).await.map(drop) })
    }

    fn total(&self) -> Request<'_, u64> {
        let read = self.read_local(|ledger| ledger.balances.values().sum());
        Box::pin(async move { Ok(read.await?.value) })
    }

    fn problem(&self) -> Option<StateProblem> {
        self.state_problem()
    }
}
