//! Prepares an existing database for an import.
use crate::{CREATE_RECEIPTS, PAGES_PER_BACKUP_STEP, Sqlite, statement::refused_word};
use holm::StateResult;
use rusqlite::{Connection, OpenFlags, backup::Backup};
use std::{path::Path, time::Duration};

impl Sqlite {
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
