//! A state machine whose state is in a database: a bank that keeps its balances in redb 4. Run with
//! `cargo run --example bank`.
//!
//! Each run deposits 100 and prints the balance: first 100, then 200. The cluster has one member,
//! whose files are in `bank-cluster` in the working directory. For more members, start them as in
//! `docs/guide/tutorial.md`.

use holm::topology::Topology;
use holm::{Config, Durable, DurableStateMachine, NodeBuilder, StateHasher, StateResult};
use redb::{Database, Durability, ReadTransaction, TableDefinition, WriteTransaction};
use redb::{ReadableDatabase, ReadableTable};
use serde::{Deserialize, Serialize};
use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;

const BALANCES: TableDefinition<u64, u64> = TableDefinition::new("balances");
const RECEIPTS: TableDefinition<u32, &[u8]> = TableDefinition::new("receipts");

#[derive(Serialize, Deserialize)]
struct Deposit {
    account: u64,
    amount: u64,
}

struct Bank {
    database: Database,
    /// The current batch's transaction, from `begin` until `commit`.
    transaction: Option<WriteTransaction>,
}

impl Bank {
    fn open(path: impl AsRef<Path>) -> StateResult<Self> {
        let database = Database::create(path)?;

        // A read transaction can't open a table that does not exist yet.
        let transaction = database.begin_write()?;
        transaction.open_table(BALANCES)?;
        transaction.open_table(RECEIPTS)?;
        transaction.commit()?;

        Ok(Self { database, transaction: None })
    }

    fn balance(&self, account: u64) -> StateResult<u64> {
        let balances = self.database.begin_read()?.open_table(BALANCES)?;
        Ok(balances.get(account)?.map_or(0, |balance| balance.value()))
    }
}

impl DurableStateMachine for Bank {
    type Command = Deposit;
    type Reply = u64;
    type View = ReadTransaction;

    /// Members with different names refuse each other.
    const STATE_NAME: &'static str = "bank";

    fn begin(&mut self) -> StateResult<()> {
        // Holm's log is durable, so a commit that a crash loses is applied again.
        let mut transaction = self.database.begin_write()?;
        transaction.set_durability(Durability::None)?;
        self.transaction = Some(transaction);
        Ok(())
    }

    fn apply(&mut self, deposit: Deposit) -> StateResult<u64> {
        let transaction = self.transaction.as_ref().ok_or("no transaction")?;
        let mut balances = transaction.open_table(BALANCES)?;

        let old = balances.get(deposit.account)?.map_or(0, |balance| balance.value());
        let new = old.saturating_add(deposit.amount);
        balances.insert(deposit.account, new)?;
        Ok(new)
    }

    fn commit(&mut self, key: u32, receipt: &[u8]) -> StateResult<()> {
        let transaction = self.transaction.take().ok_or("no transaction")?;
        transaction.open_table(RECEIPTS)?.insert(key, receipt)?;
        Ok(transaction.commit()?)
    }

    fn rollback(&mut self) {
        self.transaction = None;
    }

    /// Tells Holm at a start where the database has stopped.
    fn receipts(&mut self) -> StateResult<Vec<Vec<u8>>> {
        let receipts = self.database.begin_read()?.open_table(RECEIPTS)?;
        receipts.iter()?.map(|row| Ok(row?.1.value().to_vec())).collect()
    }

    /// Runs before Holm discards log entries. A durable commit also syncs all earlier ones.
    fn sync(&mut self) -> StateResult<()> {
        Ok(self.database.begin_write()?.commit()?)
    }

    /// Freezes the state, so that `save` and `hash_state` can read it while commands continue.
    fn view(&self) -> StateResult<ReadTransaction> {
        Ok(self.database.begin_read()?)
    }

    /// Copies the data for a backup or another member, in a format of your choice.
    fn save(view: ReadTransaction, to: &mut dyn Write) -> StateResult<()> {
        for row in view.open_table(BALANCES)?.iter()? {
            let (account, balance) = row?;
            writeln!(to, "{} {}", account.value(), balance.value())?;
        }
        Ok(())
    }

    /// Replaces all data with what `save` has written.
    fn load(&mut self, from: &mut dyn Read) -> StateResult<()> {
        let transaction = self.database.begin_write()?;
        transaction.delete_table(BALANCES)?;

        let mut balances = transaction.open_table(BALANCES)?;
        for line in BufReader::new(from).lines() {
            let line = line?;
            let (account, balance) = line.split_once(' ').ok_or("malformed row")?;
            balances.insert(account.parse::<u64>()?, balance.parse::<u64>()?)?;
        }
        drop(balances);

        Ok(transaction.commit()?)
    }

    /// Lets members compare their data. Receipts differ between members, so they are left out.
    fn hash_state(view: ReadTransaction, hasher: &mut StateHasher) -> StateResult<()> {
        for row in view.open_table(BALANCES)?.iter()? {
            let (account, balance) = row?;
            hasher.add(&[account.value(), balance.value()])?;
        }
        Ok(())
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> StateResult<()> {
    const ACCOUNT: u64 = 7;

    if !Path::new("bank-cluster").exists() {
        Config::init("bank-cluster", "bank", Topology::from_addresses(["127.0.0.1:7601"]))?;
    }

    let bank = Bank::open("bank-cluster/node1/bank.db")?;
    let builder = NodeBuilder::from_dir("bank-cluster/node1")?;
    let node = builder.form_if_new(true).join_if_formed(true).open(Durable::new(bank)).await?;

    let _ = node.propose(Deposit { account: ACCOUNT, amount: 100 }).await?;
    println!("{}", node.read(|bank| bank.balance(ACCOUNT)).await??);

    node.shutdown().await;
    Ok(())
}
