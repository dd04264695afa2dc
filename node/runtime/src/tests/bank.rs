//! A durable state machine on redb, for the tests of the library and of the simulator.

use holm_state::{Durable, DurableStateMachine, StateHasher, StateResult};
use redb::{
    Database, Durability, ReadTransaction, ReadableDatabase, ReadableTable, TableDefinition,
    WriteTransaction,
};
use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

pub(crate) const BALANCES: TableDefinition<u64, u64> = TableDefinition::new("balances");
const RECEIPTS: TableDefinition<u32, &[u8]> = TableDefinition::new("receipts");

/// Is called with the name of each method that Holm calls, and can make the method fail.
pub(crate) type Observer = Arc<dyn Fn(&'static str) -> StateResult<()> + Send + Sync>;

/// A mistake that an application might make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(dead_code, reason = "only the simulator's tests use the mistakes")]
pub(crate) enum Mistake {
    ReturnsNoReceipts,
    KeepsOneReceipt,
    NeverSyncs,
    LoadsWithoutClearing,
    SavesLatestState,
    ForgetsDue,
    LoadsNothing,
}

/// Balances by account. A command adds an amount to an account, or closes it if the amount is 0.
pub(crate) struct Bank {
    database: Arc<Database>,
    transaction: Option<WriteTransaction>,
    mistake: Option<Mistake>,
    due: Option<Duration>,
    observer: Observer,
}

pub(crate) struct View {
    transaction: ReadTransaction,
    latest: Option<Arc<Database>>,
    observer: Observer,
}

impl Bank {
    pub(crate) fn open(
        path: &Path,
        mistake: Option<Mistake>,
        observer: Observer,
    ) -> StateResult<Durable<Self>> {
        let database = Arc::new(Database::create(path)?);
        let transaction = database.begin_write()?;
        drop((transaction.open_table(BALANCES)?, transaction.open_table(RECEIPTS)?));
        transaction.commit()?;
        Ok(Durable::new(Self { database, transaction: None, mistake, due: None, observer }))
    }

    pub(crate) fn balance(&self, account: u64) -> u64 {
        let table = self.database.begin_read().unwrap().open_table(BALANCES).unwrap();
        table.get(account).unwrap().map_or(0, |balance| balance.value())
    }

    fn begin_unsynced(&self) -> StateResult<WriteTransaction> {
        let mut transaction = self.database.begin_write()?;
        transaction.set_durability(Durability::None)?;
        Ok(transaction)
    }
}

impl View {
    fn for_each(self, mut visit: impl FnMut((u64, u64)) -> StateResult<()>) -> StateResult<()> {
        let transaction = self.latest.as_ref().map(|it| it.begin_read()).transpose()?;
        for row in transaction.unwrap_or(self.transaction).open_table(BALANCES)?.iter()? {
            visit(row.map(|(account, balance)| (account.value(), balance.value()))?)?;
        }
        Ok(())
    }
}

impl DurableStateMachine for Bank {
    type Command = (u64, u64);
    type Reply = u64;
    type View = View;

    fn receipts(&mut self) -> StateResult<Vec<Vec<u8>>> {
        (self.observer)("receipts")?;
        let table = self.database.begin_read()?.open_table(RECEIPTS)?;
        let rows = table.iter()?.filter(|_| self.mistake != Some(Mistake::ReturnsNoReceipts));
        rows.map(|row| Ok(row?.1.value().to_vec())).collect()
    }

    fn begin(&mut self) -> StateResult<()> {
        self.transaction = Some(self.begin_unsynced()?);
        (self.observer)("begin")
    }

    fn apply(&mut self, (account, amount): (u64, u64)) -> StateResult<u64> {
        (self.observer)("apply")?;
        self.due = (self.mistake == Some(Mistake::ForgetsDue)).then_some(Duration::MAX);
        let mut table = self.transaction.as_ref().ok_or("no transaction")?.open_table(BALANCES)?;
        let balance = table.remove(account)?.map_or(0, |balance| balance.value()) + amount;
        if amount > 0 {
            table.insert(account, balance)?;
        }
        Ok(balance)
    }

    fn commit(&mut self, key: u32, receipt: &[u8]) -> StateResult<()> {
        (self.observer)("commit")?;
        let key = if self.mistake == Some(Mistake::KeepsOneReceipt) { 0 } else { key };
        let transaction = self.transaction.take().ok_or("no transaction")?;
        transaction.open_table(RECEIPTS)?.insert(key, receipt)?;
        Ok(transaction.commit()?)
    }

    fn rollback(&mut self) {
        self.transaction = None;
        let _ = (self.observer)("rollback");
    }

    fn due(&self) -> StateResult<Option<Duration>> {
        Ok(self.due)
    }

    fn sync(&mut self) -> StateResult<()> {
        if self.mistake != Some(Mistake::NeverSyncs) {
            self.database.begin_write()?.commit()?;
        }
        (self.observer)("sync")
    }

    fn view(&self) -> StateResult<View> {
        (self.observer)("view")?;
        let latest =
            (self.mistake == Some(Mistake::SavesLatestState)).then(|| self.database.clone());
        let (transaction, observer) = (self.database.begin_read()?, self.observer.clone());
        Ok(View { transaction, latest, observer })
    }

    fn save(view: View, to: &mut dyn Write) -> StateResult<()> {
        (view.observer)("save")?;
        let observer = Arc::clone(&view.observer);
        view.for_each(|(account, balance)| {
            writeln!(to, "{account} {balance}")?;
            observer("row")
        })
    }

    fn load(&mut self, from: &mut dyn Read) -> StateResult<()> {
        (self.observer)("load")?;
        let transaction = self.begin_unsynced()?;
        if self.mistake != Some(Mistake::LoadsWithoutClearing) {
            transaction.delete_table(BALANCES)?;
        }
        let mut table = transaction.open_table(BALANCES)?;
        let limit = if self.mistake == Some(Mistake::LoadsNothing) { 0 } else { u64::MAX };
        for line in BufReader::new(from.take(limit)).lines() {
            let line = line?;
            let (account, balance) = line.split_once(' ').ok_or("a line is malformed")?;
            table.insert(account.parse::<u64>()?, balance.parse::<u64>()?)?;
        }
        drop(table);
        Ok(transaction.commit()?)
    }

    fn hash_state(view: View, hasher: &mut StateHasher) -> StateResult<()> {
        (view.observer)("hash_state")?;
        let observer = Arc::clone(&view.observer);
        view.for_each(|row| hasher.add(&row).and_then(|()| observer("row")))
    }
}
