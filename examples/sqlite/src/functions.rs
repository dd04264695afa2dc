//! Replaces the SQL functions whose results differ between members. Unlike a check of a statement,
//! this also covers defaults, triggers, views, and a `'now'` that comes from a parameter or a row.
use crate::{statement::rejection, tokens};
use rusqlite::functions::FunctionFlags;
use rusqlite::types::{Value, ValueRef};
use rusqlite::{Connection, Error, params_from_iter};

const VARIADIC: i32 = -1;

/// Names and arities. Another arity than SQLite's would admit a schema that readers can't parse.
const REFUSED: &[(&str, i32)] = &[
    ("changes", 0),
    ("current_date", 0),
    ("current_time", 0),
    ("current_timestamp", 0),
    ("last_insert_rowid", 0),
    ("random", 0),
    ("randomblob", 1),
    ("sqlite_source_id", 0),
    ("sqlite_version", 0),
    ("total_changes", 0),
];

const REFUSED_FROM_VERSION_1: &[(&str, i32)] = &[
    ("fts3_tokenizer", 1),
    ("fts3_tokenizer", 2),
    ("fts5_locale", 2),
    ("sqlite_compileoption_get", 1),
    ("sqlite_compileoption_used", 1),
];

/// These are refused only if they would read the clock or the time zone.
const DATE_FUNCTIONS: &[(&str, i32)] = &[
    ("date", VARIADIC),
    ("datetime", VARIADIC),
    ("julianday", VARIADIC),
    ("strftime", VARIADIC),
    ("time", VARIADIC),
    ("timediff", 2),
    ("unixepoch", VARIADIC),
];

/// The time values that mean the current time.
const NOW: &[&str] = &["now", "subsec", "subsecond"];
/// The modifiers that read the time zone.
const ZONE_MODIFIERS: &[&str] = &["localtime", "utc"];

/// Replaces the functions that every state version refuses.
pub(crate) fn restrict(db: &Connection) -> Result<(), Error> {
    refuse(db, REFUSED)
}

/// Replaces the further functions that state version 1 restricts.
pub(crate) fn restrict_version_1(db: &Connection) -> Result<(), Error> {
    refuse(db, REFUSED_FROM_VERSION_1)?;

    // Indexes and generated columns accept only functions with this flag.
    let flags = FunctionFlags::default() | FunctionFlags::SQLITE_DETERMINISTIC;
    for &(name, arity) in DATE_FUNCTIONS {
        // Only another connection still has SQLite's own function.
        let original = Connection::open_in_memory()?;
        db.create_scalar_function(name, arity, flags, move |call| {
            let args: Vec<_> = (0..call.len()).map(|at| call.get_raw(at)).collect();
            if reads_clock_or_zone(name, &args) {
                let reason = "may not read the clock or the time zone; pass the time as a value";
                return Err(rejection(format!("{name} {reason}")));
            }

            let select = format!("SELECT {name}({})", vec!["?"; args.len()].join(", "));
            original.query_row(&select, params_from_iter(args), |row| row.get::<_, Value>(0))
        })?;
    }
    Ok(())
}

fn refuse(db: &Connection, functions: &[(&'static str, i32)]) -> Result<(), Error> {
    for &(name, arity) in functions {
        db.create_scalar_function(name, arity, FunctionFlags::default(), move |_| {
            Err::<Value, _>(rejection(format!("{name} is not allowed")))
        })?;
    }
    Ok(())
}

fn reads_clock_or_zone(function: &str, args: &[ValueRef]) -> bool {
    match (function, args) {
        ("timediff", times) => times.iter().any(|time| is_one_of(time, NOW)),
        ("strftime", [_format, rest @ ..]) => reads_clock_or_zone("datetime", rest),
        (_, []) => true,
        (_, [time, modifiers @ ..]) => {
            is_one_of(time, NOW) || modifiers.iter().any(|it| is_one_of(it, ZONE_MODIFIERS))
        }
    }
}

/// Compares as SQLite does: a blob counts as text, and text ends at a zero byte.
fn is_one_of(value: &ValueRef, words: &[&str]) -> bool {
    let bytes = value.as_bytes().unwrap_or_default();
    let text = bytes.split(|byte| *byte == 0).next().unwrap_or_default();
    words.iter().any(|word| text.eq_ignore_ascii_case(word.as_bytes()))
}

/// Returns the parts of `sql` that look like refused calls. This guess serves only for warnings.
pub(crate) fn suspects(sql: &str) -> Vec<String> {
    let sql = sql.to_ascii_lowercase();
    let tokens: Vec<_> = tokens::split(&sql).filter(|it| !tokens::is_blank(it)).collect();
    let has = |list: &[(&str, i32)], name: &str| list.iter().any(|entry| entry.0 == name);

    let mut suspects = Vec::new();
    for at in 0..tokens.len() {
        let is_suspect = match tokens[at..] {
            ["current_date" | "current_time" | "current_timestamp", ..] => true,
            ["'now'" | "'localtime'" | "'utc'", ")" | ",", ..] => true,
            ["strftime", "(", _, ")", ..] => true,
            [name, "(", ")" | "'subsec'", ..] if has(DATE_FUNCTIONS, name) => true,
            [name, "(", ..] => has(REFUSED, name) || has(REFUSED_FROM_VERSION_1, name),
            _ => false,
        };
        if is_suspect {
            suspects.push(tokens[at].to_owned());
        }
    }
    suspects
}
