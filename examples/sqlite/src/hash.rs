//! Hashes a database's content, regardless of the layout of its file.
use crate::user_version;
use holm::{StateHasher, StateResult};
use rusqlite::Connection;

/// Adds the schema and all rows, except for the receipts.
pub(crate) fn hash_database(view: &Connection, hasher: &mut StateHasher) -> StateResult<()> {
    hasher.declare_canonical(); // A table scan returns the rows in the order of their keys.
    match user_version(view)? {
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
            hash_rows(view, &select, hasher)?;
        }
    }
    Ok(())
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
