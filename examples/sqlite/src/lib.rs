//! Replicated SQLite. README.md lists the SQL that is refused, and the SQL that makes members
//! diverge because it is not deterministic, such as `datetime('now')`.
mod hash;
mod import;
mod statement;

pub use statement::run;

use holm::{DurableStateMachine, StateHasher, StateResult};
use rusqlite::backup::Backup;
use rusqlite::functions::FunctionFlags;
use rusqlite::{Connection, Error, ErrorCode::*, MAIN_DB, OpenFlags, types};
use std::{fs, io, path::Path, time::Duration};

const CREATE_RECEIPTS: &str =
    "CREATE TABLE IF NOT EXISTS holm_receipts (key INTEGER PRIMARY KEY, receipt BLOB)";
const PAGES_PER_BACKUP_STEP: i32 = 1_000;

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

/// The only connection that writes to the database.
pub struct Sqlite(Connection);

impl Sqlite {
    /// Opens or creates `db.sqlite` in `directory`.
    pub fn open(directory: &Path) -> StateResult<Self> {
        _ = fs::remove_dir_all(directory.join("tmp")); // A crash may have left files behind.

        let db = Connection::open(directory.join("db.sqlite"))?;
        // With NORMAL, a power failure loses the newest commits. With OFF, it corrupts the file.
        db.execute_batch(
            "PRAGMA journal_mode = WAL; PRAGMA journal_size_limit = 67108864;
             PRAGMA synchronous = NORMAL; PRAGMA fullfsync = ON",
        )?;
        db.execute_batch(CREATE_RECEIPTS)?;

        // Unlike the authorizer, overriding a function also covers a column's DEFAULT.
        let names = "random randomblob current_date current_time current_timestamp changes \
                     total_changes last_insert_rowid sqlite_version sqlite_source_id";
        for name in names.split(' ') {
            let error = move || Error::UserFunctionError(format!("{name} is not allowed").into());
            // Any other arity would admit a schema that a new connection can't parse.
            let arity = i32::from(name == "randomblob");
            let flags = FunctionFlags::default();
            db.create_scalar_function(name, arity, flags, move |_| Err::<i64, _>(error()))?;
        }
        Ok(Self(db))
    }
}

impl DurableStateMachine for Sqlite {
    const STATE_NAME: &str = "sqlite";
    type Command = (String, Vec<Value>); // One statement and its parameters.
    type Reply = Result<Vec<Vec<Value>>, String>; // Its rows, or the reason for its rejection.
    type View = Connection; // A read-only connection with an open transaction.

    fn receipts(&mut self) -> StateResult<Vec<Vec<u8>>> {
        let mut select = self.0.prepare("SELECT receipt FROM holm_receipts")?;
        Ok(select.query_map([], |row| row.get(0))?.collect::<Result<_, _>>()?)
    }

    fn begin(&mut self) -> StateResult<()> {
        Ok(self.0.execute_batch("BEGIN IMMEDIATE")?)
    }

    fn apply(&mut self, command: Self::Command) -> StateResult<Self::Reply> {
        let (sql, params) = command;

        // A failed statement must not undo the other statements of the transaction.
        self.0.execute_batch("SAVEPOINT sp")?;
        let result = run(&mut self.0, &sql, &params);

        // These codes occur on all members alike. Others, such as a full disk, stop this member.
        match result.as_ref().map_err(|error| error.sqlite_error_code().unwrap_or(Unknown)) {
            Ok(_) => self.0.execute_batch("RELEASE sp")?,
            Err(Unknown | ConstraintViolation | TypeMismatch | TooBig | ApiMisuse)
            | Err(AuthorizationForStatementDenied) => {
                self.0.execute_batch("ROLLBACK TO sp; RELEASE sp")?
            }
            Err(_) => return Err(result.unwrap_err().into()),
        }
        Ok(result.map_err(|error| error.to_string()))
    }

    fn commit(&mut self, key: u32, receipt: &[u8]) -> StateResult<()> {
        self.0.execute("REPLACE INTO holm_receipts VALUES (?, ?)", (key, receipt))?;
        Ok(self.0.execute_batch("COMMIT")?)
    }

    /// A write with FULL syncs the whole WAL. A checkpoint may sync nothing while a view is open.
    fn sync(&mut self) -> StateResult<()> {
        self.0.execute_batch("PRAGMA synchronous = FULL")?;
        self.0.pragma_update(None, "user_version", user_version(&self.0)?)?;
        Ok(self.0.execute_batch("PRAGMA synchronous = NORMAL")?)
    }

    fn view(&self) -> StateResult<Connection> {
        let path = self.0.path().ok_or("the path is not UTF-8")?;
        let view = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        view.execute_batch("BEGIN; SELECT 1 FROM holm_receipts")?; // The read fixes the snapshot.
        Ok(view)
    }

    fn save(view: Connection, to: &mut dyn io::Write) -> StateResult<()> {
        let mut file = temporary_file(&view)?;
        let mut copy = Connection::open(&file)?;
        copy.execute_batch("PRAGMA synchronous = OFF")?; // A huge sync would delay Holm's log.
        Backup::new(&view, &mut copy)?.run_to_completion(
            PAGES_PER_BACKUP_STEP,
            Duration::ZERO,
            None,
        )?;

        // The WAL grows while a view is open.
        drop(view);
        drop(copy);

        io::copy(&mut file, to)?;
        Ok(())
    }

    /// Restores in one transaction, which open views do not see.
    fn load(&mut self, from: &mut dyn io::Read) -> StateResult<()> {
        let mut file = temporary_file(&self.0)?;
        io::copy(from, &mut file)?;
        Ok(self.0.restore(MAIN_DB, &file, None::<fn(_)>)?)
    }

    fn hash_state(view: Connection, hasher: &mut StateHasher) -> StateResult<()> {
        hash::hash_database(&view, hasher)
    }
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
