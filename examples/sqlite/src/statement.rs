//! Runs a user's statement, unless it would harm the batch or make the members diverge.
use crate::{Rows, Value, tokens};
use rusqlite::hooks::{Action, AuthAction, AuthContext, Authorization};
use rusqlite::{Connection, Error, ErrorCode::*, params_from_iter};
use std::sync::{Arc, OnceLock};

/// The authorizer does not see ON CONFLICT ROLLBACK, which would end the batch's transaction.
const REFUSED_WORDS: &[&str] = &["rollback", "holm_receipts", "dbstat"];

/// A member would notice a change of the planner's statistics only at its next start.
const STATISTICS_TABLES: &[&str] = &["sqlite_stat1", "sqlite_stat4"];

pub(crate) const ROWID_TOO_LARGE: &str = "a rowid must be less than 9223372036854775807";
const DROP_CASCADES: &str = "DROP TABLE would change other tables through a foreign key's ON \
                             DELETE action; drop those tables first";

/// Runs a query on a view, and returns its rows.
pub fn run(view: &mut Connection, sql: &str, params: &[Value]) -> Result<Rows, Error> {
    run_observed(view, sql, params, |_| {})
}

/// Runs a command's statement. After an error, the caller must undo its changes.
pub(crate) fn write(db: &mut Connection, sql: &str, params: &[Value]) -> Result<Rows, Error> {
    refuse_words(sql, STATISTICS_TABLES)?;
    let violation: Arc<OnceLock<&'static str>> = Arc::default();

    // Once a table has the largest rowid, SQLite picks the next ones at random.
    let found = violation.clone();
    db.update_hook(Some(move |action: Action, _: &str, _: &str, rowid: i64| {
        if rowid == i64::MAX && action != Action::SQLITE_DELETE {
            _ = found.set(ROWID_TOO_LARGE);
        }
    }))?;

    // DROP TABLE first deletes the rows, so rebuilding a parent table would empty its children.
    let found = violation.clone();
    let mut dropped: Option<String> = None;
    let sql = with_immediate_foreign_keys(sql);
    let result = run_observed(db, &sql, params, move |action| match action {
        AuthAction::DropTable { table_name } => dropped = Some(table_name.to_owned()),
        AuthAction::Delete { table_name } | AuthAction::Update { table_name, .. } => {
            let is_side_effect = dropped.as_deref().is_some_and(|dropped| dropped != table_name);
            if is_side_effect && !table_name.starts_with("sqlite_") {
                _ = found.set(DROP_CASCADES);
            }
        }
        _ => {}
    });

    match (result, violation.get()) {
        (Err(error), _) if !is_rejection(&error) => Err(error),
        (_, Some(reason)) => Err(rejection(reason.to_string())),
        (result, None) => result,
    }
}

/// Like [`write()`], with the rules of state version 0.
pub(crate) fn write_version_0(
    db: &mut Connection,
    sql: &str,
    params: &[Value],
) -> Result<Rows, Error> {
    refuse_words(sql, &[REFUSED_WORDS, &["deferred", "autoincrement"][..]].concat())?;
    run(db, sql, params)
}

/// Runs a statement, and passes `observe` each action that SQLite compiles into it.
fn run_observed(
    db: &mut Connection,
    sql: &str,
    params: &[Value],
    mut observe: impl FnMut(AuthAction) + Send + 'static,
) -> Result<Rows, Error> {
    refuse_words(sql, REFUSED_WORDS)?;
    db.authorizer(Some(move |context: AuthContext| {
        observe(context.action);
        authorize(context)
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

/// Denies what would end the batch's transaction, or use state outside the replicated rows.
fn authorize(context: AuthContext) -> Authorization {
    use AuthAction::{Analyze, Attach, CreateVtable, Insert, Pragma, Savepoint, Transaction};
    use Authorization::{Allow, Deny};

    match context.action {
        Pragma { pragma_name, .. } if pragma_name != "quick_check" => Deny, // ALTER TABLE needs it.
        Transaction { .. } | Savepoint { .. } | Attach { .. } | Analyze { .. } => Deny,
        CreateVtable { .. } => Deny,
        Insert { .. } if context.database_name == Some("temp") => Deny,
        _ => Allow,
    }
}

/// Replaces INITIALLY DEFERRED. SQLite checks such a key at the batch's commit, whose failure would
/// stop every member. It checks an immediate key at the end of the command's statement.
pub(crate) fn with_immediate_foreign_keys(sql: &str) -> String {
    let mut rewritten = String::with_capacity(sql.len());
    let mut follows_initially = false;
    for token in tokens::split(sql) {
        let is_deferred = follows_initially && token.eq_ignore_ascii_case("deferred");
        rewritten.push_str(if is_deferred { "IMMEDIATE" } else { token });

        if !tokens::is_blank(token) {
            follows_initially = token.eq_ignore_ascii_case("initially");
        }
    }
    rewritten
}

/// Returns the words of `sql` that no command may contain.
pub(crate) fn refused_words(sql: &str) -> impl Iterator<Item = &str> {
    find_words(sql, REFUSED_WORDS).chain(find_words(sql, STATISTICS_TABLES))
}

fn refuse_words(sql: &str, refused: &[&str]) -> Result<(), Error> {
    match find_words(sql, refused).next() {
        Some(word) => Err(rejection(format!("{word} is not allowed"))),
        None => Ok(()),
    }
}

/// Searches literals too, because SQLite accepts a string as the name of a table.
fn find_words<'a>(sql: &'a str, wanted: &[&str]) -> impl Iterator<Item = &'a str> {
    let words = sql.split(|symbol: char| !symbol.is_alphanumeric() && symbol != '_');
    words.filter(move |word| wanted.iter().any(|wanted| word.eq_ignore_ascii_case(wanted)))
}

pub(crate) fn rejection(reason: String) -> Error {
    Error::UserFunctionError(reason.into())
}

/// Returns whether `error` occurs on all members alike, unlike an I/O error or a corrupt file.
pub(crate) fn is_rejection(error: &Error) -> bool {
    let code = error.sqlite_error_code().unwrap_or(Unknown);
    matches!(code, Unknown | ConstraintViolation | TypeMismatch | TooBig | ApiMisuse)
        || code == AuthorizationForStatementDenied
}
