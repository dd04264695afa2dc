//! The linearizability checker on 102 histories that Jepsen recorded of a real etcd, with the
//! verdict on each. The data is from github.com/ahorn/linearizability-checker, as kept by
//! github.com/anishathalye/porcupine (MIT), and not in this repository: `jepsen.tar.xz` and
//! `verdicts.txt` are taken from the folder in `HOLM_JEPSEN`, or from `shared/porcupine` next to
//! the repository. A short history is always checked.

use holm_sim::checkers::linearizable::{Call, Verdict, find_order};
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The steps that the longest search needs, several times over.
const STEPS_MAX: u64 = 20_000_000;

/// A call to a register, which begins as `nil`.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Ask {
    Read,
    Write(u64),
    CompareAndSet(u64, u64),
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Answer {
    Value(Option<u64>),
    Written,
    Matched(bool),
}

fn next(register: &Option<u64>, ask: &Ask) -> (Option<u64>, Answer) {
    match *ask {
        Ask::Read => (*register, Answer::Value(*register)),
        Ask::Write(value) => (Some(value), Answer::Written),
        Ask::CompareAndSet(from, to) if *register == Some(from) => {
            (Some(to), Answer::Matched(true))
        }
        Ask::CompareAndSet(..) => (*register, Answer::Matched(false)),
    }
}

fn number(text: &str) -> u64 {
    text.parse().unwrap_or_else(|_| panic!("`{text}` is not a number"))
}

/// Parses lines like `INFO  jepsen.util - 4 :ok :write 2`.
fn calls(log: &str) -> Vec<Call<Ask, Answer>> {
    let mut calls: Vec<Call<Ask, Answer>> = Vec::new();
    let mut open: HashMap<&str, usize> = HashMap::new();
    for (moment, line) in (1..).zip(log.lines()) {
        let Some((_, said)) = line.split_once("jepsen.util - ") else { continue };
        let words: Vec<&str> = said.split_whitespace().collect();
        let [process, event, _, ref value @ ..] = words[..] else { panic!("{line}") };
        let pair = || {
            let values = value.iter().map(|part| number(part.trim_matches(['[', ']'])));
            <[u64; 2]>::try_from(values.collect::<Vec<_>>()).expect("from and to")
        };
        if event == ":invoke" {
            let what = match words[2] {
                ":read" => Ask::Read,
                ":write" => Ask::Write(number(value[0])),
                ":cas" => Ask::CompareAndSet(pair()[0], pair()[1]),
                other => panic!("{other}"),
            };
            open.insert(process, calls.len());
            calls.push(Call { what, begun: moment, ended: None });
            continue;
        }
        let call = open.remove(process).expect("it has asked");
        let answer = match (event, calls[call].what) {
            (":ok", Ask::Read) => Answer::Value((value[0] != "nil").then(|| number(value[0]))),
            (":ok", Ask::Write(_)) => Answer::Written,
            (":ok" | ":fail", Ask::CompareAndSet(..)) => Answer::Matched(event == ":ok"),
            // A read that failed says nothing; what timed out may have taken effect.
            (":fail", Ask::Read) | (":info", _) => continue,
            _ => panic!("{line}"),
        };
        calls[call].ended = Some((moment, answer));
    }
    calls.retain(|call| call.what != Ask::Read || call.ended.is_some());
    calls
}

fn is_linearizable(log: &str) -> bool {
    match find_order(calls(log), None, next, STEPS_MAX) {
        Verdict::Possible => true,
        Verdict::Impossible { .. } => false,
        Verdict::Unknown => panic!("the search gave up"),
    }
}

#[test]
fn a_compare_and_set_needs_the_value_that_it_names() {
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

/// The folder with the data.
fn data() -> PathBuf {
    let beside = || Path::new(env!("CARGO_MANIFEST_DIR")).join("../../shared/porcupine");
    let folder = std::env::var_os("HOLM_JEPSEN").map_or_else(beside, PathBuf::from);
    let is_there = folder.join("verdicts.txt").exists();
    assert!(is_there, "NOT RUN: no verdicts.txt in {}; set HOLM_JEPSEN", folder.display());
    folder
}

#[test]
#[ignore = "needs Jepsen's histories; run `cargo xtask ignored`"]
fn the_checker_agrees_with_every_verdict_on_jepsens_histories() {
    let data = data();
    let verdicts = std::fs::read_to_string(data.join("verdicts.txt")).expect("the verdicts");
    let folder = std::env::temp_dir().join(format!("holm-jepsen-{}", std::process::id()));
    std::fs::create_dir_all(&folder).expect("a folder");
    let mut tar = Command::new("tar");
    let tar = tar.arg("-xJf").arg(data.join("jepsen.tar.xz")).arg("-C").arg(&folder);
    assert!(tar.status().expect("`tar` is there").success());
    let mut checked = 0;
    for verdict in verdicts.lines() {
        let (number, expected) = verdict.split_once(' ').expect("a number and a verdict");
        let name = format!("jepsen/etcd_{number:0>3}.log");
        let log = std::fs::read_to_string(folder.join(&name)).expect("a history");
        assert_eq!(is_linearizable(&log).to_string(), expected.trim(), "{name}");
        checked += 1;
    }
    assert_eq!(checked, 102);
    std::fs::remove_dir_all(folder).expect("it is there");
}
