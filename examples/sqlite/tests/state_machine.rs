//! Tests the state machine without processes: rejected SQL, errors, views and simulated crashes.

use holm::{Durable, DurableStateMachine, StateResult};
use holm_sim::{Sweep, Workload, check_durable};
use rusqlite::types::Value::{Blob, Integer, Null, Real, Text};
use sqlite::{Rows, Sqlite, Value, run};
use std::{io, path::Path};
use tempfile::TempDir;

fn apply(db: &mut Sqlite, sql: &str) -> Result<Rows, String> {
    db.apply((sql.to_owned(), Vec::new())).unwrap_or_else(|error| panic!("{sql}: {error}"))
}

fn assert_rejected(db: &mut Sqlite, sql: &str, expected: &str) {
    let reason = apply(db, sql).expect_err(sql);
    assert!(reason.contains(expected), "{sql}: {reason}");
}

/// Opens a new database, and commits one batch.
fn database(statements: &[&str]) -> (TempDir, Sqlite) {
    let directory = tempfile::tempdir().unwrap();
    let mut db = Sqlite::open(directory.path()).unwrap();
    db.begin().unwrap();
    for sql in statements {
        apply(&mut db, sql).unwrap_or_else(|reason| panic!("{sql}: {reason}"));
    }
    db.commit(0, b"receipt").unwrap();
    (directory, db)
}

fn select_all(mut view: rusqlite::Connection) -> Rows {
    run(&mut view, "SELECT * FROM t", &[]).unwrap()
}

#[test]
fn rejected_statement_changes_nothing() {
    let (_directory, mut db) = database(&[
        "CREATE TABLE t (id INTEGER PRIMARY KEY)",
        "CREATE TABLE stamped (id, at DEFAULT CURRENT_TIMESTAMP)",
    ]);
    db.begin().unwrap();
    apply(&mut db, "INSERT INTO t VALUES (1)").unwrap();
    for sql in [
        "",
        "nonsense",
        "SELECT ?",
        "SELECT zeroblob(2000000000)",
        "INSERT INTO t VALUES ('text')",
        "INSERT OR FAIL INTO t VALUES (2), (1)",
        "INSERT INTO t VALUES (2); INSERT INTO t VALUES (3)",
        "INSERT INTO t VALUES (2) RETURNING CAST(x'ff' AS TEXT)",
        // These would end the batch's transaction.
        "COMMIT",
        "END",
        "ROLLBACK",
        "RELEASE sp",
        "INSERT OR/**/Rollback INTO t VALUES (1)",
        "CREATE TABLE u (id UNIQUE ON CONFLICT ROLLBACK)",
        "CREATE TRIGGER r AFTER INSERT ON t BEGIN SELECT RAISE(ROLLBACK, 'no'); END",
        // These reach beyond the replicated state.
        "ATTACH ':memory:' AS other",
        "VACUUM",
        "ANALYZE",
        "PRAGMA defer_foreign_keys = ON",
        "SELECT * FROM pragma_page_count",
        "SELECT * FROM dbstat",
        "DELETE FROM \"HOLM_receipts\"",
        "UPDATE sqlite_schema SET sql = ''",
        "CREATE VIRTUAL TABLE u USING fts5(body)",
        "CREATE TEMP TABLE u (id)",
        "CREATE VIEW temp.u AS SELECT 1",
        "CREATE TEMP TRIGGER r AFTER INSERT ON t BEGIN SELECT 1; END",
        "CREATE TRIGGER temp.r AFTER INSERT ON t BEGIN SELECT 1; END",
        // These are not deterministic.
        "INSERT INTO t VALUES (RANDOM())",
        "INSERT INTO t VALUES (last_insert_rowid() + 1)",
        "CREATE TABLE u (x CHECK (x < random(10)))",
        "SELECT randomblob(1)",
        "SELECT sqlite_compileoption_get(0)",
        "INSERT INTO t VALUES (9223372036854775807), (NULL)",
        "UPDATE t SET id = 9223372036854775807",
        "INSERT INTO stamped (id) VALUES (1)",
    ] {
        assert!(apply(&mut db, sql).is_err(), "{sql}");
    }
    assert!(select_all(db.view().unwrap()).is_empty(), "the transaction is still open");
    db.commit(1, b"second").unwrap();
    assert_eq!(select_all(db.view().unwrap()), [[Value(Integer(1))]]);
    assert_eq!(db.receipts().unwrap(), [&b"receipt"[..], b"second"]);
}

#[test]
fn schema_changes_and_parameters_work() {
    let (_directory, mut db) = database(&[
        "CREATE TABLE u (a, b, c, rollback_count, dropped)",
        "ALTER TABLE u ADD COLUMN changes CHECK (changes != 'x')",
        "ALTER TABLE u DROP COLUMN dropped",
        "ALTER TABLE u RENAME TO t",
        "CREATE INDEX i ON t (a)",
        "SELECT * FROM json_each('[1]')",
    ]);
    let row = [Null, Integer(1), Real(0.5), Text("rollback".into()), Blob(vec![0])].map(Value);
    db.begin().unwrap();
    let sql = "INSERT INTO t VALUES (?, ?, ?, ?, ?) RETURNING *";
    assert_eq!(db.apply((sql.into(), row.to_vec())).unwrap().unwrap(), [row]);
}

#[test]
fn corrupt_file_is_an_error_not_a_reply() {
    let (directory, db) = database(&["CREATE TABLE t (id)"]);
    drop(db);
    let path = directory.path().join("db.sqlite");
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[2 * 4096..].fill(0xff); // The third page is the root of `t`.
    std::fs::write(path, bytes).unwrap();
    let mut db = Sqlite::open(directory.path()).unwrap();
    db.begin().unwrap();
    let error = db.apply(("INSERT INTO t VALUES (1)".into(), Vec::new())).unwrap_err();
    assert!(error.to_string().contains("malformed"), "{error}");
}

#[test]
fn query_cannot_write() {
    let (directory, db) = database(&["CREATE TABLE t (id)"]);
    let copy = directory.path().join("copy");
    let vacuum = format!("VACUUM INTO '{}'", copy.display());
    for sql in ["INSERT INTO t VALUES (1)", "DROP TABLE t", "CREATE TEMP TABLE u (id)", &vacuum] {
        assert!(run(&mut db.view().unwrap(), sql, &[]).is_err(), "{sql}");
    }
    assert!(!copy.exists());
}

#[test]
fn view_is_unchanged_by_commit_and_load() {
    let (_source, mut source) = database(&["CREATE TABLE t AS SELECT 1"]);
    let (view, mut image) = (source.view().unwrap(), Vec::new());
    source.begin().unwrap();
    apply(&mut source, "DELETE FROM t").unwrap();
    source.commit(0, b"later").unwrap();
    source.sync().unwrap();
    Sqlite::save(view, &mut image).unwrap();

    let (_target, mut target) = database(&["CREATE TABLE t AS SELECT 2"]);
    let old_view = target.view().unwrap();
    target.load(&mut &image[..]).unwrap();
    assert_eq!(select_all(target.view().unwrap()), [[Value(Integer(1))]]);
    assert_eq!(select_all(old_view), [[Value(Integer(2))]]);
}

#[test]
fn save_reports_progress_before_its_first_write() {
    struct Cancelled;

    impl io::Write for Cancelled {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(io::Error::other("write"))
        }

        fn flush(&mut self) -> io::Result<()> {
            Err(io::Error::other("flush"))
        }
    }

    let (_directory, db) = database(&["CREATE TABLE t AS SELECT zeroblob(5000000)"]);
    assert_eq!(Sqlite::save(db.view().unwrap(), &mut Cancelled).unwrap_err().to_string(), "flush");
}

#[test]
fn clock_and_time_zone_are_refused_on_every_path() {
    let (_directory, mut db) = database(&[
        "CREATE TABLE t (at DEFAULT (datetime('now')), day AS (date(at)) STORED)",
        "CREATE INDEX i ON t (unixepoch(at))",
        "CREATE TABLE checked (at CHECK (julianday(at) > 0))",
        "CREATE VIEW clock AS SELECT time()",
        "CREATE TRIGGER r AFTER DELETE ON t BEGIN SELECT strftime('%s'); END",
        "INSERT INTO t VALUES (datetime(0, 'unixepoch', 'subsec'))",
    ]);
    db.begin().unwrap();
    for sql in [
        "INSERT INTO t DEFAULT VALUES",
        "INSERT INTO t VALUES ('NOW')",
        "INSERT INTO checked VALUES ('now')",
        "SELECT * FROM clock",
        "DELETE FROM t",
        "SELECT date(x'6e6f770021')",
        "SELECT unixepoch('subsec')",
        "SELECT timediff('2000-01-01', 'now')",
        "SELECT datetime('2000-01-01', '+1 day', 'localtime')",
        "SELECT strftime('%H', '2000-01-01', 'utc')",
    ] {
        assert_rejected(&mut db, sql, "the clock or the time zone");
    }

    let row = ["1970-01-01 00:00:00.000", "1970-01-01"].map(|it| Value(Text(it.into())));
    assert_eq!(select_all(db.view().unwrap()), [row]);
    run(&mut db.view().unwrap(), "SELECT * FROM clock", &[]).expect("a query may read the clock");
}

#[test]
fn deferred_foreign_key_fails_its_command_in_any_spelling() {
    let (_directory, mut db) = database(&["CREATE TABLE t (id INTEGER PRIMARY KEY)"]);
    db.begin().unwrap();
    for column in ["a", "[it's]", "\"it's\"", "`--`", "a DEFAULT 'it''s /*'", "ä -- it's\n"] {
        for gap in [" ", "/*/ ' */", "--\n", " \u{feff}"] {
            let key = format!("REFERENCES t DEFERRABLE Initially{gap}Deferred");
            apply(&mut db, &format!("CREATE TABLE child ({column} {key})")).unwrap();
            assert_rejected(&mut db, "INSERT INTO child VALUES (1)", "FOREIGN KEY");
            apply(&mut db, "DROP TABLE child").unwrap();
        }
    }

    let literal = apply(&mut db, "SELECT 'initially deferred'").unwrap();
    assert_eq!(literal, [[Value(Text("initially deferred".into()))]]);
    db.commit(0, b"").unwrap();
}

#[test]
fn autoincrement_overflow_keeps_the_batch() {
    let (_directory, mut db) = database(&["CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT)"]);
    db.begin().unwrap();
    apply(&mut db, "INSERT INTO t VALUES (NULL)").unwrap();
    assert_rejected(&mut db, "INSERT INTO t VALUES (9223372036854775807), (NULL)", "a rowid");
    apply(&mut db, "UPDATE sqlite_sequence SET seq = 9223372036854775807").unwrap();
    assert_rejected(&mut db, "INSERT INTO t VALUES (NULL)", "a rowid");

    db.commit(0, b"").unwrap();
    assert_eq!(select_all(db.view().unwrap()), [[Value(Integer(1))]]);
}

#[test]
fn drop_table_never_cascades() {
    for action in ["CASCADE", "SET NULL"] {
        let (_directory, mut db) = database(&[
            "CREATE TABLE parent (id PRIMARY KEY, up REFERENCES parent ON DELETE CASCADE)",
            &format!("CREATE TABLE t (id REFERENCES parent ON DELETE {action})"),
            "INSERT INTO parent VALUES (1, 1)",
            "INSERT INTO t VALUES (1)",
        ]);
        db.begin().unwrap();
        assert_rejected(&mut db, "DROP TABLE Parent", "ON DELETE");
        assert_eq!(apply(&mut db, "SELECT * FROM t").unwrap(), [[Value(Integer(1))]]);

        apply(&mut db, "DROP TABLE t").unwrap();
        apply(&mut db, "DROP TABLE Parent").unwrap();
    }
}

#[test]
fn rules_change_with_the_state_version() {
    let (_directory, mut db) = database(&[]);
    let create = "CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT)";
    db.set_state_version(0);
    db.begin().unwrap();
    assert_rejected(&mut db, create, "AUTOINCREMENT is not allowed");
    apply(&mut db, "SELECT date()").unwrap();

    db.set_state_version(1);
    apply(&mut db, create).unwrap();
    assert_rejected(&mut db, "SELECT date()", "the clock");
}

/// Creates a database with plain SQLite, and copies it for an import.
fn import(sql: &str) -> StateResult<(TempDir, Sqlite)> {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("old");
    rusqlite::Connection::open(&file).unwrap().execute_batch(sql).unwrap();
    let db = Sqlite::copy_of(&file, directory.path())?;
    Ok((directory, db))
}

#[test]
fn import_keeps_counters_and_foreign_keys() {
    let sql = "
        CREATE TABLE t (
            id INTEGER PRIMARY KEY AUTOINCREMENT, up REFERENCES t DEFERRABLE INITIALLY DEFERRED);
        INSERT INTO t VALUES (7, 7); DELETE FROM t; ANALYZE";
    let (_directory, mut db) = import(sql).unwrap();
    assert!(db.warnings().unwrap().is_empty());

    db.begin().unwrap();
    assert_rejected(&mut db, "INSERT INTO t (up) VALUES (7)", "FOREIGN KEY");
    assert_rejected(&mut db, "DELETE FROM sqlite_stat1", "not allowed");
    let ids = apply(&mut db, "INSERT INTO t (up) VALUES (9), (8) RETURNING id").unwrap();
    assert_eq!(ids, [[Value(Integer(8))], [Value(Integer(9))]]);
    db.commit(0, b"").unwrap();
}

#[test]
fn import_of_a_member_drops_its_receipts() {
    let (member, _db) = database(&["CREATE TABLE t AS SELECT 1"]);
    let directory = tempfile::tempdir().unwrap();
    let mut copy = Sqlite::copy_of(&member.path().join("db.sqlite"), directory.path()).unwrap();
    assert!(copy.receipts().unwrap().is_empty());
    assert_eq!(select_all(copy.view().unwrap()), [[Value(Integer(1))]]);
}

#[test]
fn import_lists_all_obstacles() {
    let sql = "
        PRAGMA page_size = 1024; PRAGMA encoding = 'UTF-16';
        create virtual table a USING fts5(body);
        CREATE TABLE b (id INTEGER PRIMARY KEY ON CONFLICT ROLLBACK);
        INSERT INTO b VALUES (9223372036854775807);
        CREATE TABLE holm_receipts (amount)";
    let error = import(sql).err().unwrap().to_string();
    for obstacle in ["4096", "UTF-8", "a: VIRTUAL", "b: ROLLBACK", "b: a rowid", "holm_receipts"] {
        assert!(error.contains(obstacle), "{error}");
    }
}

#[test]
fn import_warns_about_writes_that_will_fail() {
    let sql = "
        PRAGMA foreign_keys = OFF;
        CREATE TABLE t (id PRIMARY KEY, changes REFERENCES t, at DEFAULT (datetime('NOW')));
        INSERT INTO t VALUES (1, 2, 3)";
    let (_directory, db) = import(sql).unwrap();
    let clock = "t: a write that evaluates 'now' will be refused";
    assert_eq!(db.warnings().unwrap(), [clock, "t: foreign key violations: 1"]);
}

#[test]
fn members_agree_under_crashes() {
    let workload = Workload::new(|random| {
        let sql = match random.below(10) {
            0 => "DELETE FROM t WHERE id % 3 = ? % 3",
            1 | 2 => "CREATE TABLE t (id, visits)",
            3 => "CREATE UNIQUE INDEX i ON t (id)",
            4..7 => "INSERT OR FAIL INTO t VALUES (?1, 0), (?1 * 2, 0)",
            _ => "UPDATE t SET visits = visits + 1 WHERE id <= ? RETURNING visits",
        };
        let parameter = Value(Integer(random.below(20).cast_signed()));
        (sql.to_owned(), Vec::from_iter(sql.contains('?').then_some(parameter)))
    });
    let open = |directory: &Path| Ok(Durable::new(Sqlite::open(directory)?));
    let counts = check_durable(open, workload, Sweep::seeds(0..3).jobs(2)).unwrap();
    assert!(counts.lost_commits > 0 && counts.snapshots > 0, "{counts:?}");
}
