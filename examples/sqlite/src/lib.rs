//! Replicated SQLite. This file has the state machine, and is all that concerns Holm. Most modules
//! make arbitrary SQL safe to replicate; README.md lists their rules.
mod functions;
mod hash;
mod import;
mod schema;
mod statement;
mod tokens;

pub use statement::run;

use holm::{DurableStateMachine, StateHasher, StateResult};
use rusqlite::backup::{Backup, StepResult};
use rusqlite::{Connection, Error, ErrorCode::DiskFull, MAIN_DB, OpenFlags, types};
use std::{fs, io, path::Path};

const CREATE_RECEIPTS: &str =
    "CREATE TABLE IF NOT EXISTS holm_receipts (key INTEGER PRIMARY KEY, receipt BLOB)";
const PAGES_PER_BACKUP_STEP: i32 = 1_000;

/// With `synchronous = NORMAL`, a power failure loses the newest commits. OFF corrupts the file.
const STORAGE_PRAGMAS: &str = "
    PRAGMA page_size = 4096;
    PRAGMA encoding = 'UTF-8';
    PRAGMA journal_mode = WAL;
    PRAGMA journal_size_limit = 67108864;
    PRAGMA synchronous = NORMAL;
    PRAGMA fullfsync = ON";

/// The pragmas that affect results, whose defaults may depend on SQLite's build options. Setting
/// `case_sensitive_like`, even to OFF, would make a schema with LIKE in an index unreadable.
const RESULT_PRAGMAS: &str = "
    PRAGMA automatic_index = ON;
    PRAGMA defer_foreign_keys = OFF;
    PRAGMA foreign_keys = ON;
    PRAGMA ignore_check_constraints = OFF;
    PRAGMA legacy_alter_table = OFF;
    PRAGMA recursive_triggers = OFF;
    PRAGMA reverse_unordered_selects = OFF;
    PRAGMA threads = 0;
    PRAGMA trusted_schema = ON";

/// One statement and its parameters.
pub type Command = (String, Vec<Value>);

/// The rows that a statement returns.
pub type Rows = Vec<Vec<Value>>;

/// A parameter of a statement, or a column of a row.
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct Value(#[serde(with = "ValueDef")] pub types::Value);

#[derive(serde::Serialize, serde::Deserialize)]
#[serde(remote = "types::Value")]
enum ValueDef {
    Null,
    Integer(i64),
    Real(f64),
    Text(String),
    Blob(#[serde(with = "serde_bytes")] Vec<u8>),
}

/// A member's database.
pub struct Sqlite {
    /// The only connection that writes.
    db: Connection,
    /// The cluster's state version, which selects the rules for statements.
    version: u32,
    /// Whether the functions that version 1 restricts have been replaced.
    has_version_1_functions: bool,
    /// The successful commands of the open transaction.
    batch: Vec<Command>,
}

impl Sqlite {
    /// Opens or creates `db.sqlite` in `directory`.
    pub fn open(directory: &Path) -> StateResult<Self> {
        _ = fs::remove_dir_all(directory.join("tmp")); // A crash may have left files behind.

        let db = Connection::open(directory.join("db.sqlite"))?;
        db.execute_batch(STORAGE_PRAGMAS)?;
        db.execute_batch(RESULT_PRAGMAS)?;
        db.execute_batch(CREATE_RECEIPTS)?;
        functions::restrict(&db)?;

        let version = Self::STATE_VERSION;
        Ok(Self { db, version, has_version_1_functions: false, batch: Vec::new() })
    }

    /// Executes a command by the rules of the cluster's version, so that members agree during an
    /// upgrade, and an old log keeps its meaning.
    fn execute(&mut self, command: &Command) -> Result<Rows, Error> {
        let (sql, params) = command;
        if self.version == 0 {
            return statement::write_version_0(&mut self.db, sql, params);
        }

        if !self.has_version_1_functions {
            functions::restrict_version_1(&self.db)?;
            self.has_version_1_functions = true;
        }
        statement::write(&mut self.db, sql, params)
    }

    /// Returns whether `command` has exhausted an AUTOINCREMENT counter, which SQLite reports as a
    /// full disk. Only that error recurs while nothing is written to the disk. Undoes the command.
    fn is_overflow(&mut self, command: &Command) -> StateResult<bool> {
        self.repeat_batch("PRAGMA cache_spill = OFF; PRAGMA temp_store = MEMORY")?;
        let recurs = self.execute(command).is_err_and(|error| is_full(&error));

        self.repeat_batch("PRAGMA cache_spill = ON; PRAGMA temp_store = DEFAULT")?;
        Ok(recurs)
    }

    /// Executes the batch again with `pragmas`. SQLite may already have rolled it back.
    fn repeat_batch(&mut self, pragmas: &str) -> StateResult<()> {
        if !self.db.is_autocommit() {
            self.db.execute_batch("ROLLBACK")?;
        }
        self.db.execute_batch(pragmas)?;

        self.begin()?;
        for command in self.batch.clone() {
            self.execute(&command)?;
        }
        Ok(())
    }
}

impl DurableStateMachine for Sqlite {
    const STATE_NAME: &str = "sqlite";
    const STATE_VERSION: u32 = 1;
    type Command = Command;
    type Reply = Result<Rows, String>; // The error is the reason for a rejection.
    type View = Connection; // A read-only connection with an open transaction.

    fn set_state_version(&mut self, version: u32) {
        self.version = version;
    }

    fn receipts(&mut self) -> StateResult<Vec<Vec<u8>>> {
        let mut select = self.db.prepare("SELECT receipt FROM holm_receipts")?;
        Ok(select.query_map([], |row| row.get(0))?.collect::<Result<_, _>>()?)
    }

    fn begin(&mut self) -> StateResult<()> {
        Ok(self.db.execute_batch("BEGIN IMMEDIATE")?)
    }

    fn apply(&mut self, command: Self::Command) -> StateResult<Self::Reply> {
        // A failed statement must not undo the other statements of the transaction.
        self.db.execute_batch("SAVEPOINT sp")?;

        match self.execute(&command) {
            Ok(rows) => {
                self.db.execute_batch("RELEASE sp")?;
                self.batch.push(command);
                Ok(Ok(rows))
            }
            Err(error) if statement::is_rejection(&error) => {
                self.db.execute_batch("ROLLBACK TO sp; RELEASE sp")?;
                Ok(Err(error.to_string()))
            }
            Err(error) if is_full(&error) && self.is_overflow(&command)? => {
                Ok(Err(statement::ROWID_TOO_LARGE.to_owned()))
            }
            // Only this member has failed, so it must stop.
            Err(error) => Err(error.into()),
        }
    }

    fn commit(&mut self, key: u32, receipt: &[u8]) -> StateResult<()> {
        self.batch.clear();
        self.db.execute("REPLACE INTO holm_receipts VALUES (?, ?)", (key, receipt))?;
        Ok(self.db.execute_batch("COMMIT")?)
    }

    /// A write with FULL syncs the whole WAL. A checkpoint may sync nothing while a view is open.
    fn sync(&mut self) -> StateResult<()> {
        self.db.execute_batch("PRAGMA synchronous = FULL")?;
        self.db.pragma_update(None, "user_version", user_version(&self.db)?)?;
        Ok(self.db.execute_batch("PRAGMA synchronous = NORMAL")?)
    }

    fn view(&self) -> StateResult<Connection> {
        let path = self.db.path().ok_or("the path is not UTF-8")?;
        let view = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        view.execute_batch(RESULT_PRAGMAS)?;
        view.execute_batch("BEGIN; SELECT 1 FROM holm_receipts")?; // The read fixes the snapshot.
        Ok(view)
    }

    fn save(view: Connection, to: &mut dyn io::Write) -> StateResult<()> {
        let mut file = temporary_file(&view)?;
        let mut copy = Connection::open(&file)?;
        copy.execute_batch("PRAGMA synchronous = OFF")?; // A huge sync would delay Holm's log.

        // The copy is readable only when it is complete. Until then, a flush tells Holm that `save`
        // is making progress, and fails if nobody waits for the result any more.
        let backup = Backup::new(&view, &mut copy)?;
        while backup.step(PAGES_PER_BACKUP_STEP)? != StepResult::Done {
            to.flush()?;
        }
        drop(backup);

        // The WAL grows while a view is open.
        drop(view);
        drop(copy);

        io::copy(&mut file, to)?;
        Ok(())
    }

    /// Restores in one transaction, which open views do not see.
    fn load(&mut self, from: &mut dyn io::Read) -> StateResult<()> {
        let mut file = temporary_file(&self.db)?;
        io::copy(from, &mut file)?;
        Ok(self.db.restore(MAIN_DB, &file, None::<fn(_)>)?)
    }

    fn hash_state(view: Connection, hasher: &mut StateHasher) -> StateResult<()> {
        hash::hash_database(&view, hasher)
    }
}

fn is_full(error: &Error) -> bool {
    error.sqlite_error_code() == Some(DiskFull)
}

fn user_version(db: &Connection) -> Result<i32, Error> {
    db.pragma_query_value(None, "user_version", |row| row.get(0))
}

/// Creates a file next to the database, because the system's temporary directory may be in memory.
fn temporary_file(db: &Connection) -> io::Result<tempfile::NamedTempFile> {
    let directory = Path::new(db.path().unwrap_or_default()).with_file_name("tmp");
    fs::create_dir_all(&directory)?;
    tempfile::NamedTempFile::new_in(&directory)
}
