//! Reads a database's schema.
use rusqlite::{Connection, Error, OptionalExtension};

/// A table, index, view or trigger.
pub(crate) struct Object {
    pub(crate) name: String,
    pub(crate) is_table: bool,
    /// The definition. The index of a constraint has none.
    pub(crate) sql: Option<String>,
}

/// Returns all objects in a fixed order, except for Holm's table of receipts.
pub(crate) fn objects(db: &Connection) -> Result<Vec<Object>, Error> {
    let mut select = db.prepare(
        "SELECT name, type = 'table', sql FROM sqlite_schema
         WHERE sql IS NOT replace(?, 'IF NOT EXISTS ', '') ORDER BY type, name",
    )?;
    let objects = select.query_map([crate::CREATE_RECEIPTS], |row| {
        Ok(Object { name: row.get(0)?, is_table: row.get(1)?, sql: row.get(2)? })
    })?;
    objects.collect()
}

impl Object {
    pub(crate) fn quoted_name(&self) -> String {
        format!("\"{}\"", self.name.replace('"', "\"\""))
    }

    /// Returns a name of the table's rowid that no column hides, unless it is WITHOUT ROWID (`wr`).
    pub(crate) fn rowid_name(&self, db: &Connection) -> Result<Option<String>, Error> {
        let select = "
            SELECT column1 FROM (VALUES ('rowid'), ('_rowid_'), ('oid')), pragma_table_list(?1)
            WHERE NOT wr AND column1 NOT IN (SELECT lower(name) FROM pragma_table_xinfo(?1))";
        db.query_row(select, [&self.name], |row| row.get(0)).optional()
    }
}
