//! Prepares an existing database for an import.
use crate::schema::{self, Object};
use crate::{CREATE_RECEIPTS, PAGES_PER_BACKUP_STEP, Sqlite, functions, statement};
use holm::StateResult;
use rusqlite::{Connection, Error, OpenFlags, backup::Backup};
use std::{path::Path, time::Duration};

impl Sqlite {
    /// Copies an existing database into the empty `directory`, for an import. `file` is only read.
    /// If the members could not run the database, the error lists all obstacles.
    pub fn copy_of(file: &Path, directory: &Path) -> StateResult<Self> {
        let source = Connection::open_with_flags(file, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        source.execute_batch("BEGIN")?; // The checks and the copy see the same snapshot.

        let obstacles = obstacles(&source)?;
        if !obstacles.is_empty() {
            let list = obstacles.join("\n- ");
            Err(format!("cannot import {}; README.md has the fixes:\n- {list}", file.display()))?;
        }

        let mut copy = Self::open(directory)?;
        let backup = Backup::new(&source, &mut copy.db)?;
        backup.run_to_completion(PAGES_PER_BACKUP_STEP, Duration::ZERO, None)?;
        drop(backup);

        // A member's database has receipts, which refer to the log of its old cluster.
        copy.db.execute_batch(CREATE_RECEIPTS)?;
        copy.db.execute_batch("DELETE FROM holm_receipts")?;

        make_foreign_keys_immediate(&copy.db)?;
        Ok(copy)
    }

    /// Lists what is safe to import, but may make statements fail that used to work.
    pub fn warnings(&self) -> StateResult<Vec<String>> {
        let mut warnings = Vec::new();
        for Object { name, is_table, sql } in schema::objects(&self.db)? {
            for suspect in functions::suspects(&sql.unwrap_or_default()) {
                warnings.push(format!("{name}: a write that evaluates {suspect} will be refused"));
            }

            // Unlike the members, most programs do not enforce foreign keys.
            if is_table {
                let check = "SELECT count(*) FROM pragma_foreign_key_check(?)";
                match self.db.query_row(check, [&name], |row| row.get::<_, i64>(0)) {
                    Ok(0) => {}
                    Ok(count) => warnings.push(format!("{name}: foreign key violations: {count}")),
                    Err(error) => warnings.push(format!("{name}: {error}")),
                }
            }
        }
        Ok(warnings)
    }
}

/// Lists everything that prevents the import of `db`.
fn obstacles(db: &Connection) -> Result<Vec<String>, Error> {
    let mut obstacles = Vec::new();
    if db.prepare("SELECT 1 FROM pragma_page_size WHERE page_size != 4096")?.exists([])? {
        obstacles.push("the pages must have 4096 bytes".to_owned());
    }
    if db.prepare("SELECT 1 FROM pragma_encoding WHERE encoding != 'UTF-8'")?.exists([])? {
        obstacles.push("the encoding must be UTF-8".to_owned());
    }

    // SQLite's own tables, such as the statistics, are fine.
    for object in schema::objects(db)?.iter().filter(|it| !it.name.starts_with("sqlite_")) {
        let name = &object.name;
        let sql = object.sql.as_deref().unwrap_or_default();
        for word in statement::refused_words(sql) {
            obstacles.push(format!("{name}: {word} is not allowed"));
        }

        if sql.starts_with("CREATE VIRTUAL") {
            obstacles.push(format!("{name}: VIRTUAL is not allowed"));
        } else if object.is_table
            && let Err(error) = check_table(db, object)
        {
            obstacles.push(format!("{name}: {error}"));
        }
    }
    Ok(obstacles)
}

/// Fails if reading the table needs the old program's own functions, or new rowids would be random.
fn check_table(db: &Connection, table: &Object) -> StateResult<()> {
    let select = format!("SELECT * FROM {} NOT INDEXED", table.quoted_name());
    db.prepare(&select)?;

    if let Some(rowid) = table.rowid_name(db)?
        && db.prepare(&format!("{select} WHERE {rowid} = ?"))?.exists([i64::MAX])?
    {
        Err(statement::ROWID_TOO_LARGE)?;
    }
    Ok(())
}

/// Edits the tables' definitions in place, which is safe because the stored rows stay the same.
fn make_foreign_keys_immediate(db: &Connection) -> Result<(), Error> {
    db.execute_batch("PRAGMA writable_schema = ON")?;
    for table in schema::objects(db)?.into_iter().filter(|it| it.is_table) {
        let sql = table.sql.as_deref().map(statement::with_immediate_foreign_keys);
        let update = "UPDATE sqlite_schema SET sql = ? WHERE type = 'table' AND name = ?";
        db.execute(update, (sql, table.name))?;
    }
    db.execute_batch("PRAGMA writable_schema = RESET")
}
