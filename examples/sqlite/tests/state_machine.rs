//! Tests the state machine without processes: rejected SQL, errors, views and simulated crashes.

use holm::{Durable, DurableStateMachine};
use holm_sim::{Sweep, Workload, check_durable};
use rusqlite::types::Value::{Blob, Integer, Null, Real, Text};
use sqlite::{Sqlite, Value, run};
use std::path::Path;
use tempfile::TempDir;

type Rows = Vec<Vec<Value>>;

fn apply(db: &mut Sqlite, sql: &str) -> Result<Rows, String> {
    db.apply((sql.to_owned(), Vec::new())).unwrap_or_else(|error| panic!("{sql}: {error}"))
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
        // These would end the batch's transaction, or make its commit fail.
        "COMMIT",
        "END",
        "ROLLBACK",
        "RELEASE sp",
        "INSERT OR/**/Rollback INTO t VALUES (1)",
        "CREATE TABLE u (id UNIQUE ON CONFLICT ROLLBACK)",
        "CREATE TRIGGER r AFTER INSERT ON t BEGIN SELECT RAISE(ROLLBACK, 'no'); END",
        "CREATE TABLE u (id REFERENCES t DEFERRABLE INITIALLY DEFERRED)",
        "CREATE TABLE u (id INTEGER PRIMARY KEY AUTOINCREMENT)",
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
fn copy_refuses_what_members_cannot_run() {
    for (sql, reason) in [
        ("CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT)", "AUTOINCREMENT is not allowed"),
        ("create virtual table t USING fts5(body)", "VIRTUAL is not allowed"),
        ("PRAGMA page_size = 1024; CREATE TABLE t (id)", "4096 bytes"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("old");
        rusqlite::Connection::open(&file).unwrap().execute_batch(sql).unwrap();
        let error = Sqlite::copy_of(&file, directory.path()).err().expect(sql).to_string();
        assert!(error.contains(reason), "{error}");
    }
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
