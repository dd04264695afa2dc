//! A database in one JSON file. The releases record it, and this build opens it.

use holm::{DurableStateMachine, StateHasher, StateResult};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::path::PathBuf;

/// A list of items. A command appends one, and its reply is the new length.
pub(crate) struct Ledger {
    path: PathBuf,
    pub(crate) tables: Tables,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Tables {
    pub(crate) items: Vec<String>,
    receipts: BTreeMap<u32, Vec<u8>>,
}

impl Ledger {
    pub(crate) fn open(path: PathBuf) -> StateResult<Self> {
        let mut tables = Tables::default();
        if path.exists() {
            tables = serde_json::from_slice(&fs::read(&path)?)?;
        }
        Ok(Self { path, tables })
    }
}

impl DurableStateMachine for Ledger {
    type Command = String;
    type Reply = usize;
    type View = Vec<String>;

    /// From 0.1.4 on, a new cluster stores this as its initial version.
    const STATE_VERSION: u32 = 1;

    fn apply(&mut self, item: String) -> StateResult<usize> {
        self.tables.items.push(item);
        Ok(self.tables.items.len())
    }

    fn commit(&mut self, key: u32, receipt: &[u8]) -> StateResult<()> {
        self.tables.receipts.insert(key, receipt.to_vec());
        Ok(fs::write(&self.path, serde_json::to_vec(&self.tables)?)?)
    }

    fn receipts(&mut self) -> StateResult<Vec<Vec<u8>>> {
        Ok(self.tables.receipts.values().cloned().collect())
    }

    fn sync(&mut self) -> StateResult<()> {
        Ok(())
    }

    fn view(&self) -> StateResult<Vec<String>> {
        Ok(self.tables.items.clone())
    }

    fn save(items: Vec<String>, to: &mut dyn Write) -> StateResult<()> {
        Ok(serde_json::to_writer(to, &items)?)
    }

    fn load(&mut self, from: &mut dyn Read) -> StateResult<()> {
        self.tables.items = serde_json::from_reader(from)?;
        Ok(())
    }

    fn hash_state(items: Vec<String>, hasher: &mut StateHasher) -> StateResult<()> {
        hasher.add(&items)
    }
}
