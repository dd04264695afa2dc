//! Runs three processes through a crash under load, a wiped member, a backup with its restore, and
//! an edited database. The `holm` binary operates an imported cluster, and is a witness.

use holm::{Config, topology::Topology};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};
use std::{fs, thread};

const COUNT: &str = ".query SELECT count(*), count(DISTINCT number) FROM events";

fn sqlite(directory: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_sqlite"));
    command.current_dir(directory);
    command
}

/// Returns free addresses. The ports are below the ephemeral range, so that no outgoing connection
/// can take the port of a member that is down. Concurrent tests need different offsets.
fn free_addresses(offset: u32) -> impl Iterator<Item = String> {
    let first = 10_000 + std::process::id() % 20_000 + offset;
    let addresses = (first..).map(|port| format!("127.0.0.1:{port}"));
    addresses.filter(|address| TcpListener::bind(address).is_ok())
}

/// Creates the members' directories in `directory/name`, and returns their HTTP addresses.
fn init(directory: &Path, name: &str, offset: u32) -> [String; 3] {
    let mut addresses = free_addresses(offset);
    let peers = addresses.by_ref().take(3);
    assert!(sqlite(directory).args(["init", name]).args(peers).status().unwrap().success());
    assign_http(&directory.join(name), addresses)
}

/// Replaces the members' default HTTP addresses, which may be in use.
fn assign_http(cluster: &Path, mut addresses: impl Iterator<Item = String>) -> [String; 3] {
    [1, 2, 3].map(|id| {
        let (path, http) = (cluster.join(format!("node{id}/holm.toml")), addresses.next().unwrap());
        let text = fs::read_to_string(&path).unwrap().replace("http = ", "# ");
        fs::write(path, format!("http = '{http}'\nsegment_bytes = '8 MiB'\n{text}")).unwrap();
        http
    })
}

/// Repeats `attempt` until it succeeds. Panics with `line` and the last error after 60 s.
fn wait_for<T>(line: &str, mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) => assert!(Instant::now() < deadline, "{line}: {error}"),
        }
        thread::sleep(Duration::from_millis(20));
    }
}

/// Repeats a command of the stock binary until it has this exit code and prints `expected`.
fn holm(directory: &Path, endpoint: &str, line: &str, (code, expected): (i32, &str)) {
    let holm = std::env::var_os("TEST_HOLM_BINARY").expect("NOT RUN: TEST_HOLM_BINARY is not set");
    let mut command = Command::new(holm);
    command.args(line.split(' ')).env("HOLM_ENDPOINT", endpoint).current_dir(directory);
    wait_for(line, || {
        let output = command.output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        let is_expected = output.status.code() == Some(code) && text.contains(expected);
        if is_expected { Ok(()) } else { Err(format!("{}: {text}", output.status)) }
    });
}

/// A member's process, which is killed with SIGKILL when this value is dropped.
struct Member(Child, BufReader<ChildStdout>);

impl Member {
    fn start(directory: &Path, verb: &str, member: &str) -> Self {
        Self::spawn(sqlite(directory).args([verb, member]))
    }

    fn spawn(command: &mut Command) -> Self {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        Self(child, output)
    }

    fn request(&mut self, line: &str) -> String {
        writeln!(self.0.stdin.as_ref().unwrap(), "{line}").unwrap();
        let mut response = String::new();
        assert!(self.1.read_line(&mut response).unwrap() > 0, "the member exited at {line}");
        response.trim_end().to_owned()
    }

    /// Repeats a request until `accept` returns true for the response, and returns that response.
    fn retry_until(&mut self, line: &str, accept: impl Fn(&str) -> bool) -> String {
        wait_for(line, || {
            let response = self.request(line);
            if accept(&response) { Ok(response) } else { Err(response) }
        })
    }

    fn retry(&mut self, line: &str) -> String {
        self.retry_until(line, |response| !response.starts_with("error"))
    }

    /// Waits until all three members provide a hash, and returns their verdicts.
    fn verdicts(&mut self) -> Vec<String> {
        let is_complete = |it: &str| it.matches("hash: Some").count() == 3;
        let response = self.retry_until(".verify", is_complete);
        let verdicts = response.split("verdict: ").skip(1);
        verdicts.map(|rest| rest.split(',').next().unwrap().to_owned()).collect()
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // Killing fails if the process has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn insert(number: u64) -> String {
    format!("@key{number} INSERT INTO events (number) VALUES ({number}) RETURNING id")
}

/// The response to [`COUNT`] if each of `rows` inserts was applied exactly once.
fn counted(rows: u64) -> String {
    format!("[[Value(Integer({rows})), Value(Integer({rows}))]]")
}

/// Kills and restarts `victim` while `writer` inserts rows, starting with the row number `next`.
fn crash_under_load(writer: &mut Member, next: &AtomicU64, victim: impl FnOnce(&dyn Fn())) {
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let load = scope.spawn(|| {
            while !is_done.load(SeqCst) {
                writer.retry(&insert(next.load(SeqCst)));
                next.fetch_add(1, SeqCst);
            }
        });
        victim(&|| {
            let target = next.load(SeqCst) + 20;
            while next.load(SeqCst) < target && !load.is_finished() {
                thread::sleep(Duration::from_millis(1));
            }
        });
        is_done.store(true, SeqCst);
    });
}

#[test]
fn cluster_survives_kill_wipe_and_restore() {
    let temporary = tempfile::tempdir().unwrap();
    let directory = temporary.path();
    let start = |cluster: &str, id| Member::start(directory, "run", &format!("{cluster}/node{id}"));
    init(directory, "old", 0);
    let mut members = Vec::from([1, 2, 3].map(|id| start("old", id)));
    members[0].retry("@schema CREATE TABLE events (id INTEGER PRIMARY KEY, number INTEGER)");
    let first_reply = members[0].retry(&insert(0));
    assert_eq!(first_reply, "[[Value(Integer(1))]]");

    // Each member is killed once, so one of the kills hits the leader.
    let next = AtomicU64::new(1);
    for id in 1..=3 {
        let (victim, mut restarted) = (members.remove(0), None);
        crash_under_load(&mut members[0], &next, |wait_for_writes| {
            wait_for_writes();
            drop(victim);
            wait_for_writes();
            restarted = Some(start("old", id));
            wait_for_writes();
        });
        members.extend(restarted);
        assert_eq!(members[2].retry(&insert(0)), first_reply);
        assert_eq!(members[2].retry(COUNT), counted(next.load(SeqCst)));
    }
    let rows = counted(next.load(SeqCst));

    // A new storage refuses the old database.
    members.pop();
    fs::remove_dir_all(directory.join("old/node3/data")).unwrap();
    let refused = sqlite(directory).args(["join", "old/node3"]).output().unwrap();
    let error = String::from_utf8(refused.stderr).unwrap();
    assert!(!refused.status.success() && error.contains("belongs to member 3 of"), "{error}");

    // After the compaction, only a full snapshot can bring the wiped member up to date.
    for name in ["db.sqlite", "db.sqlite-wal", "db.sqlite-shm"] {
        _ = fs::remove_file(directory.join("old/node3").join(name));
    }
    for member in &mut members {
        member.retry_until(".compact", |report| report.contains("complete: true"));
    }
    members.push(Member::start(directory, "join", "old/node3"));
    members[0].retry(".readmit 3");
    assert_eq!(members[2].retry(COUNT), rows);
    assert_eq!(members[2].retry(&insert(0)), first_reply);
    assert_eq!(members[0].verdicts(), ["Matches"; 3]);

    members[1].request(".backup backup").parse::<u64>().expect("the backup's index");
    members[1].retry("DELETE FROM events");
    members.clear();
    init(directory, "new", 0);
    for member in ["new/node1", "new/node2", "new/node3"] {
        assert!(sqlite(directory).args(["restore", "backup", member]).status().unwrap().success());
    }
    let mut members = [1, 2, 3].map(|id| start("new", id));
    for member in &mut members {
        assert_eq!(member.retry(COUNT), rows);
    }

    let edited = rusqlite::Connection::open(directory.join("new/node2/db.sqlite")).unwrap();
    assert_eq!(edited.execute("UPDATE events SET number = -1 WHERE id = 7", []), Ok(1));
    assert_eq!(members[0].verdicts(), ["Matches", "Differs", "Matches"]);
}

#[test]
#[ignore = "needs the path of holm in TEST_HOLM_BINARY; run `cargo test -- --ignored`"]
fn stock_binary_operates_imported_database() {
    let temporary = tempfile::tempdir().unwrap();
    let directory = temporary.path();
    let open = |file: &str| rusqlite::Connection::open(directory.join(file)).unwrap();
    let populate = "PRAGMA user_version = 7; CREATE TABLE events (id INTEGER PRIMARY KEY, number);
        WITH n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n LIMIT 5000)
        INSERT INTO events SELECT i, i FROM n;
        CREATE TABLE notes AS SELECT 'x' AS RowId; CREATE TABLE tags (t PRIMARY KEY) WITHOUT ROWID";
    open("shop.db").execute_batch(populate).unwrap();
    let original = fs::read(directory.join("shop.db")).unwrap();
    let [http, ..] = init(directory, "old", 1000);
    for member in ["old/node1", "old/node2", "old/node3"] {
        assert!(sqlite(directory).args(["import", "shop.db", member]).status().unwrap().success());
    }
    assert!(fs::read(directory.join("shop.db")).unwrap() == original, "the source was modified");
    let start = |cluster: &str, id| Member::start(directory, "run", &format!("{cluster}/node{id}"));
    let mut members = Vec::from([1, 2, 3].map(|id| start("old", id)));
    assert_eq!(members[1].retry(&insert(0)), "[[Value(Integer(5001))]]");
    let holm = |line, expected| holm(directory, &http, line, expected);
    holm("status", (0, "members 1, 2, 3: sqlite 0.1.0 (holm "));
    holm("kv put a b", (1, "serves no keys"));
    holm("compact", (0, ""));

    members.pop();
    holm("serve --check --config old/node3/holm.toml", (0, "its files are intact"));
    fs::remove_dir_all(directory.join("old/node3/data")).unwrap();
    for name in ["db.sqlite", "db.sqlite-wal", "db.sqlite-shm"] {
        _ = fs::remove_file(directory.join("old/node3").join(name));
    }
    members.push(Member::start(directory, "join", "old/node3"));
    holm("members replace 3", (0, ""));
    assert_eq!(members[2].retry(COUNT), counted(5001));
    holm("transfer --to 3", (0, ""));
    holm("status", (0, "is healthy"));
    holm("verify", (0, ""));
    holm("backup saved", (0, "cluster sqlite"));
    open("old/node2/db.sqlite").execute_batch("UPDATE notes SET oid = 9").unwrap();
    assert_eq!(members[0].verdicts(), ["Matches", "Differs", "Matches"]);
    holm("members remove 2", (0, ""));
    assert!(members[1].1.fill_buf().unwrap().is_empty(), "a stopped member exits");
    assert_eq!(members[1].0.wait().unwrap().code(), Some(1));

    members.clear();
    init(directory, "new", 1000);
    let restore = "restore saved --config new/node1/holm.toml --config new/node2/holm.toml \
                   --config new/node3/holm.toml";
    holm(restore, (0, "restored"));
    members.extend([1, 2, 3].map(|id| start("new", id)));
    assert_eq!(members[0].retry(COUNT), counted(5001));
    let restored = open("new/node1/db.sqlite");
    assert_eq!(restored.pragma_query_value(None, "user_version", |row| row.get(0)), Ok(7));
}

/// Returns whether a file directly in `directory` contains `text`.
fn contains(directory: &Path, text: &str) -> bool {
    let files = fs::read_dir(directory).unwrap().map(|entry| fs::read(entry.unwrap().path()));
    files.into_iter().any(|bytes| String::from_utf8_lossy(&bytes.unwrap()).contains(text))
}

#[test]
#[ignore = "needs the path of holm in TEST_HOLM_BINARY; run `cargo test -- --ignored`"]
fn stock_binary_is_the_witness() {
    let holm = std::env::var_os("TEST_HOLM_BINARY").expect("NOT RUN: TEST_HOLM_BINARY is not set");
    let temporary = tempfile::tempdir().unwrap();
    let directory = temporary.path();
    let sites = Topology::from_sites(&[("north", &[]), ("south", &[])]);
    let mut addresses = free_addresses(500);
    let address = addresses.next().unwrap();
    Config::init(directory.join("db"), "sqlite", sites.with_witness(&address)).unwrap();
    let [.., http] = assign_http(&directory.join("db"), addresses);
    let wait_for_standby = || {
        let deadline = Instant::now() + Duration::from_secs(60);
        loop {
            let mut status = Command::new(&holm);
            let output =
                status.args(["status", "--endpoint", &http]).current_dir(directory).output();
            let text = String::from_utf8(output.unwrap().stdout).unwrap();
            if text.contains("is healthy") && text.contains(" witness  ") {
                return;
            }
            assert!(Instant::now() < deadline, "{text}");
        }
    };
    let start_witness = |flags: &[&str]| {
        let mut command = Command::new(&holm);
        command.args(["serve", "--config", "db/node3/holm.toml"]);
        Member::spawn(command.args(flags).current_dir(directory))
    };
    let start = |id| Member::start(directory, "run", &format!("db/node{id}"));
    let witness = start_witness(&["--bootstrap"]);
    let mut members = Vec::from([1, 2].map(start));
    members[0].retry("@schema CREATE TABLE events (id INTEGER PRIMARY KEY, number INTEGER)");

    // After the compaction, the wiped witness can catch up only from a snapshot.
    for member in &mut members {
        member.retry_until(".compact", |report| report.contains("complete: true"));
    }
    drop(witness);
    fs::remove_dir_all(directory.join("db/node3/data")).unwrap();
    let witness = start_witness(&[]);
    members[0].retry(".readmit 3");
    for id in 1..=2 {
        wait_for_standby();
        drop(members.remove(0));
        members[0].retry(&insert(id));
        members.push(start(id));
        assert_eq!(members[1].retry(COUNT), counted(id));
    }
    members[0].retry_until(".verify", |it| it.matches("verdict: Matches").count() == 2);
    drop((members, witness));
    self::holm(directory, &http, "serve --check --config db/node3/holm.toml", (0, "can start"));
    assert!(contains(&directory.join("db/node1/data"), "INSERT INTO events"));
    assert!(!contains(&directory.join("db/node3/data"), "events"));
}

#[test]
fn import_for_all_members_needs_no_formation() {
    let temporary = tempfile::tempdir().unwrap();
    let directory = temporary.path();
    let populate = "CREATE TABLE events (number); INSERT INTO events VALUES (1), (2)";
    rusqlite::Connection::open(directory.join("shop.db")).unwrap().execute_batch(populate).unwrap();

    init(directory, "db", 1500);
    assert!(sqlite(directory).args(["import", "shop.db", "db"]).status().unwrap().success());

    // A staged import would wait for member 3.
    let mut members = ["db/node1", "db/node2"].map(|dir| Member::start(directory, "run", dir));
    for member in &mut members {
        assert_eq!(member.retry(COUNT), counted(2));
    }
}
