//! Runs a user's statement, unless it would harm the batch or make the members diverge.
use crate::Value;
use rusqlite::hooks::{AuthAction::*, AuthContext, Authorization, Authorization::*};
use rusqlite::{Connection, Error, params_from_iter};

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
pub(crate) fn refused_word(sql: &str) -> Option<&str> {
    // The first three can make the whole batch fail, and the authorizer does not see them.
    let refused = ["rollback", "deferred", "autoincrement", "holm_receipts", "dbstat"];
    let mut words = sql.split(|symbol: char| !symbol.is_alphanumeric() && symbol != '_');
    words.find(|word| refused.iter().any(|refused| word.eq_ignore_ascii_case(refused)))
}
