//! Replicated SQLite. README.md lists the SQL that is refused, and the SQL that makes members
//! diverge because it is not deterministic, such as `datetime('now')`.
use holm::{DurableStateMachine, StateHasher, StateResult};
use rusqlite::backup::Backup;
use rusqlite::functions::FunctionFlags;
use rusqlite::hooks::{AuthAction::*, AuthContext, Authorization, Authorization::*};
use rusqlite::{Connection, Error, ErrorCode::*, MAIN_DB, OpenFlags, params_from_iter, types};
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

    /// Copies an existing database into the empty `directory`, for an import. `file` is only read.
    pub fn copy_of(file: &Path, directory: &Path) -> StateResult<Self> {
        let source = Connection::open_with_flags(file, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        source.execute_batch("BEGIN")?; // The checks and the copy see the same snapshot.

        let format = "SELECT page_size = 4096 AND encoding = 'UTF-8'
                      FROM pragma_page_size, pragma_encoding";
        if !source.query_row(format, [], |row| row.get(0))? {
            Err("the database must have pages of 4096 bytes, and be in UTF-8; see README.md")?;
        }

        let schema = "SELECT sql FROM sqlite_schema WHERE sql NOT NULL";
        for sql in source.prepare(schema)?.query_map([], |row| row.get(0))? {
            let sql: String = sql?;
            let is_virtual = sql.starts_with("CREATE VIRTUAL");
            if let Some(word) = refused_word(&sql).or(is_virtual.then_some("VIRTUAL")) {
                Err(format!("{word} is not allowed in `{sql}`; see README.md"))?;
            }
        }

        let mut copy = Self::open(directory)?;
        Backup::new(&source, &mut copy.0)?.run_to_completion(
            PAGES_PER_BACKUP_STEP,
            Duration::ZERO,
            None,
        )?;
        copy.0.execute_batch(CREATE_RECEIPTS)?;
        Ok(copy)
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
        hasher.declare_canonical(); // A table scan returns the rows in the order of their keys.
        match user_version(&view)? {
            0 => {} // A new database must add nothing.
            version => hasher.add(&version)?,
        }

        // `*` omits the rowid, and a column may hide any of its three names.
        let schema = "SELECT sql, (
                          SELECT format('SELECT %s* FROM \"%w\" NOT INDEXED', (
                              SELECT column1 || ', ' FROM (VALUES ('rowid'), ('_rowid_'), ('oid'))
                              WHERE NOT wr AND column1 NOT IN
                                  (SELECT lower(name) FROM pragma_table_xinfo(s.name))
                          ), s.name) FROM pragma_table_list(s.name) WHERE s.type = 'table'
                      ) FROM sqlite_schema s WHERE name != 'holm_receipts' ORDER BY type, name";
        for object in view.prepare(schema)?.query_map([], |row| row.try_into())? {
            let (definition, select): (Option<String>, Option<String>) = object?;
            hasher.add(&definition)?;

            if let Some(select) = select {
                hash_rows(&view, &select, hasher)?;
            }
        }
        Ok(())
    }
}

/// Adds the type and the content of each value that the query `select` returns.
fn hash_rows(view: &Connection, select: &str, hasher: &mut StateHasher) -> StateResult<()> {
    let mut scan = view.prepare(select)?;
    let columns = scan.column_count();

    let mut rows = scan.raw_query();
    while let Some(row) = rows.next()? {
        for value in (0..columns).map(|column| row.get_ref_unwrap(column)) {
            let bytes = value.as_bytes().ok().map(serde_bytes::Bytes::new);
            let integer = value.as_i64().ok();
            let real = value.as_f64().ok();
            hasher.add(&(value.data_type() as u8, integer, real, bytes))?;
        }
    }
    Ok(())
}

/// Runs a user's statement, and returns its rows. To query, pass a view as `db`.
pub fn run(db: &mut Connection, sql: &str, params: &[Value]) -> Result<Vec<Vec<Value>>, Error> {
    if let Some(word) = refused_word(sql) {
        return Err(Error::UserFunctionError(format!("{word} is not allowed").into()));
    }

    db.authorizer(Some(|context: AuthContext| match context.action {
        Pragma { pragma_name, .. } if pragma_name != "quick_check" => Deny, // ALTER TABLE needs it.
        Transaction { .. } | Savepoint { .. } | Attach { .. } | Analyze { .. } => Deny,
        CreateVtable { .. } => Deny,
        Insert { .. } if context.database_name == Some("temp") => Deny,
        _ => Allow,
    }))?;

    let rows = db.prepare(sql).and_then(|mut statement| {
        let columns = statement.column_count();
        let params = params.iter().map(|param| &param.0);
        let read = |row: &rusqlite::Row| (0..columns).map(|at| row.get(at).map(Value)).collect();
        statement.query_map(params_from_iter(params), read)?.collect()
    });

    // The authorizer would deny the state machine's own statements, such as COMMIT.
    db.authorizer(None::<fn(AuthContext) -> Authorization>)?;
    rows
}

/// Returns the first word of `sql` that users' statements must not contain.
fn refused_word(sql: &str) -> Option<&str> {
    // The first three can make the whole batch fail, and the authorizer does not see them.
    let refused = ["rollback", "deferred", "autoincrement", "holm_receipts", "dbstat"];
    let mut words = sql.split(|symbol: char| !symbol.is_alphanumeric() && symbol != '_');
    words.find(|word| refused.iter().any(|refused| word.eq_ignore_ascii_case(refused)))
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
