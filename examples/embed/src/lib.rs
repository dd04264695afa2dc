//! [`Ledger`], an example state machine for account balances. The example shows commands that can
//! be rejected, and a custom snapshot format ([`Statement`]). `tests/three_members.rs` runs a
//! cluster of three members.
#![forbid(unsafe_code)]

mod statement;

pub use statement::Statement;

use holm::StateMachine;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Account balances. Only deposits change the total; transfers preserve it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ledger {
    // Copy-on-write: snapshots in progress share the map, and the first change after a snapshot
    // copies it.
    accounts: Arc<BTreeMap<String, u64>>,
}

/// A command for the ledger.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Deposits money into an account, and creates the account if necessary.
    Deposit {
        /// The account's name.
        account: String,
        /// The amount, in cents.
        cents: u64,
    },
    /// Moves money from one account to another.
    Transfer {
        /// The payer's account.
        from: String,
        /// The payee's account.
        to: String,
        /// The amount, in cents.
        cents: u64,
    },
}

/// The reply to a command. A rejection is an ordinary reply and changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The command succeeded.
    Done {
        /// The new balance of the payer or of the deposit's account, in cents.
        balance: u64,
    },
    /// Rejected: an account does not exist.
    NoSuchAccount,
    /// Rejected: the payer's balance is too low.
    NotEnough {
        /// The payer's balance, in cents.
        balance: u64,
    },
    /// Rejected: the new balance would overflow a `u64`.
    TooMuch,
}

impl Ledger {
    /// Returns the balance of an account in cents, or `None` if the account does not exist.
    #[must_use]
    pub fn balance(&self, account: &str) -> Option<u64> {
        self.accounts.get(account).copied()
    }

    /// Returns the sum of all balances, in cents.
    #[must_use]
    pub fn total(&self) -> u128 {
        self.accounts.values().copied().map(u128::from).sum()
    }

    fn deposit(&mut self, account: String, cents: u64) -> Reply {
        let balance = self.balance(&account).unwrap_or(0);
        let Some(balance) = balance.checked_add(cents) else { return Reply::TooMuch };
        Arc::make_mut(&mut self.accounts).insert(account, balance);
        Reply::Done { balance }
    }

    /// Moves `cents` from the account `from` to the account `to`. A rejected transfer changes
    /// nothing.
    fn transfer(&mut self, from: &str, to: String, cents: u64) -> Reply {
        let Some(payer) = self.balance(from) else { return Reply::NoSuchAccount };
        let Some(payee) = self.balance(&to) else { return Reply::NoSuchAccount };

        let Some(payer_balance) = payer.checked_sub(cents) else {
            return Reply::NotEnough { balance: payer };
        };
        if from == to {
            return Reply::Done { balance: payer };
        }
        let Some(payee_balance) = payee.checked_add(cents) else { return Reply::TooMuch };

        let accounts = Arc::make_mut(&mut self.accounts);
        accounts.insert(from.to_owned(), payer_balance);
        accounts.insert(to, payee_balance);
        Reply::Done { balance: payer_balance }
    }
}

impl StateMachine for Ledger {
    type Command = Command;
    type Reply = Reply;
    type Snapshot = Statement;

    fn apply(&mut self, command: Command) -> Reply {
        match command {
            Command::Deposit { account, cents } => self.deposit(account, cents),
            Command::Transfer { from, to, cents } => self.transfer(&from, to, cents),
        }
    }

    fn snapshot(&self) -> Statement {
        Statement::of(&self.accounts)
    }

    fn restore(statement: Statement) -> Self {
        Self { accounts: statement.into_accounts() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deposit(account: &str, cents: u64) -> Command {
        Command::Deposit { account: account.into(), cents }
    }

    fn transfer(from: &str, to: &str, cents: u64) -> Command {
        Command::Transfer { from: from.into(), to: to.into(), cents }
    }

    #[test]
    fn rejected_command_changes_nothing() {
        let mut ledger = Ledger::default();
        assert_eq!(ledger.apply(deposit("ann", 50)), Reply::Done { balance: 50 });
        assert_eq!(ledger.apply(deposit("bob", u64::MAX)), Reply::Done { balance: u64::MAX });
        let before = ledger.clone();
        for (refused, expected) in [
            (transfer("ann", "bob", 51), Reply::NotEnough { balance: 50 }),
            (transfer("ann", "bob", 50), Reply::TooMuch),
            (transfer("ann", "eve", 1), Reply::NoSuchAccount),
            (deposit("bob", 1), Reply::TooMuch),
        ] {
            assert_eq!(ledger.apply(refused.clone()), expected, "{refused:?}");
            assert_eq!(ledger, before, "{refused:?}");
        }
        assert_eq!(ledger.apply(transfer("ann", "ann", 50)), Reply::Done { balance: 50 });
        assert_eq!(ledger, before);
    }

    #[test]
    fn snapshot_is_isolated_from_later_commands() {
        let mut ledger = Ledger::default();
        ledger.apply(deposit("ann", 50));
        let statement = ledger.snapshot();
        ledger.apply(deposit("ann", 1));
        assert_eq!(Ledger::restore(statement).balance("ann"), Some(50));
    }
}
