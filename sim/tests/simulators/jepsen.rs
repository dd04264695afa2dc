//! Runs the linearizability checker on 102 histories that Jepsen recorded from a real etcd, and
//! compares the verdicts. The data comes from github.com/ahorn/linearizability-checker, as kept by
//! github.com/anishathalye/porcupine (MIT), and is not in this repository: `jepsen.tar.xz` and
//! `verdicts.txt` are read from the directory in `HOLM_JEPSEN`. One short history is always
//! checked.

use holm_sim::checkers::linearizable::{Call, Verdict, find_order};
use std::collections::HashMap;
use std::path::PathBuf;
use std::process::Command;

/// The step limit: several times what the longest search needs.
const STEPS_MAX: u64 = 20_000_000;

/// An operation on a register, whose initial value is `nil`.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Request {
    Read,
    Write(u64),
    CompareAndSet(u64, u64),
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Response {
    Value(Option<u64>),
    Written,
    Matched(bool),
}

fn apply(register: &Option<u64>, request: &Request) -> (Option<u64>, Response) {
    match *request {
        Request::Read => (*register, Response::Value(*register)),
        Request::Write(value) => (Some(value), Response::Written),
        Request::CompareAndSet(from, to) if *register == Some(from) => {
            (Some(to), Response::Matched(true))
        }
        Request::CompareAndSet(..) => (*register, Response::Matched(false)),
    }
}

fn number(text: &str) -> u64 {
    text.parse().unwrap_or_else(|_| panic!("`{text}` is not a number"))
}

/// Parses lines like `INFO  jepsen.util - 4 :ok :write 2`.
fn calls(log: &str) -> Vec<Call<Request, Response>> {
    let mut calls: Vec<Call<Request, Response>> = Vec::new();
    let mut pending: HashMap<&str, usize> = HashMap::new();
    for (time, line) in (1..).zip(log.lines()) {
        let Some((_, message)) = line.split_once("jepsen.util - ") else { continue };
        let words: Vec<&str> = message.split_whitespace().collect();
        let [process, event, _, ref value @ ..] = words[..] else { panic!("{line}") };
        let pair = || {
            let values = value.iter().map(|part| number(part.trim_matches(['[', ']'])));
            <[u64; 2]>::try_from(values.collect::<Vec<_>>()).expect("from and to")
        };
        if event == ":invoke" {
            let what = match words[2] {
                ":read" => Request::Read,
                ":write" => Request::Write(number(value[0])),
                ":cas" => Request::CompareAndSet(pair()[0], pair()[1]),
                other => panic!("{other}"),
            };
            pending.insert(process, calls.len());
            calls.push(Call { what, begun: time, ended: None });
            continue;
        }
        let call = pending.remove(process).expect("the operation was invoked");
        let response = match (event, calls[call].what) {
            (":ok", Request::Read) => {
                Response::Value((value[0] != "nil").then(|| number(value[0])))
            }
            (":ok", Request::Write(_)) => Response::Written,
            (":ok" | ":fail", Request::CompareAndSet(..)) => Response::Matched(event == ":ok"),
            // A failed read has no effect, and an operation that timed out may have taken effect.
            (":fail", Request::Read) | (":info", _) => continue,
            _ => panic!("{line}"),
        };
        calls[call].ended = Some((time, response));
    }
    calls.retain(|call| call.what != Request::Read || call.ended.is_some());
    calls
}

fn is_linearizable(log: &str) -> bool {
    match find_order(calls(log), None, apply, STEPS_MAX) {
        Verdict::Possible => true,
        Verdict::Impossible { .. } => false,
        Verdict::Unknown => panic!("the search exceeded its step limit"),
    }
}

#[test]
fn compare_and_set_needs_expected_value() {
    let history = |last: &str| {
        let events = [
            "0 :invoke :write 1",
            "0 :ok :write 1",
            "1 :invoke :cas [1 2]",
            "2 :invoke :cas [1 3]",
            "1 :ok :cas [1 2]",
            "2 :fail :cas [1 3]",
            "3 :invoke :cas [2 4]",
            "3 :info :cas :timed-out",
            "4 :invoke :read nil",
            last,
        ];
        events.map(|event| format!("INFO  jepsen.util - {event}\n")).concat()
    };
    assert!(is_linearizable(&history("4 :ok :read 2")));
    assert!(is_linearizable(&history("4 :ok :read 4")), "it may have taken effect");
    assert!(!is_linearizable(&history("4 :ok :read 3")));
    assert!(!is_linearizable(&history("4 :ok :read nil")));
}

/// Returns the directory with the Jepsen data.
fn data() -> PathBuf {
    let directory = std::env::var_os("HOLM_JEPSEN").map(PathBuf::from);
    directory.expect("NOT RUN: set HOLM_JEPSEN to the directory with Jepsen's histories")
}

#[test]
#[ignore = "needs Jepsen's histories; run `cargo xtask ignored`"]
fn checker_matches_jepsen_verdicts() {
    let data = data();
    let verdicts = std::fs::read_to_string(data.join("verdicts.txt")).expect("the verdicts");
    let directory = std::env::temp_dir().join(format!("holm-jepsen-{}", std::process::id()));
    std::fs::create_dir_all(&directory).expect("created");
    let mut tar = Command::new("tar");
    let tar = tar.arg("-xJf").arg(data.join("jepsen.tar.xz")).arg("-C").arg(&directory);
    assert!(tar.status().expect("`tar` is installed").success());
    let mut checked = 0;
    for verdict in verdicts.lines() {
        let (number, expected) = verdict.split_once(' ').expect("a number and a verdict");
        let name = format!("jepsen/etcd_{number:0>3}.log");
        let log = std::fs::read_to_string(directory.join(&name)).expect("a history");
        assert_eq!(is_linearizable(&log).to_string(), expected.trim(), "{name}");
        checked += 1;
    }
    assert_eq!(checked, 102);
    std::fs::remove_dir_all(directory).expect("it is there");
}
