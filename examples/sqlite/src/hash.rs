//! Hashes a database's content, regardless of the layout of its file.
use crate::{schema, user_version};
use holm::{StateHasher, StateResult};
use rusqlite::Connection;

/// Adds the schema and all rows, except for the receipts.
pub(crate) fn hash_database(view: &Connection, hasher: &mut StateHasher) -> StateResult<()> {
    hasher.declare_canonical(); // A table scan returns the rows in the order of their keys.
    match user_version(view)? {
        0 => {} // A new database must add nothing.
        version => hasher.add(&version)?,
    }

    for object in schema::objects(view)? {
        hasher.add(&object.sql)?;

        if object.is_table {
            // `*` omits the rowid.
            let rowid = object.rowid_name(view)?.map_or(String::new(), |name| name + ",");
            let select = format!("SELECT {rowid} * FROM {} NOT INDEXED", object.quoted_name());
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
