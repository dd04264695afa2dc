//! `holm-sim` tests programs in any language: tiny ones in `sh`, and the example in Python.
#![cfg(unix)]

use crate::{browser, scratch};
use std::collections::BTreeSet;
use std::io::read_to_string;
use std::process::{Command, Stdio};

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/raft.py");
const LESSONS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/lessons");
/// Sets `out` to the response of a member that does nothing.
const IDLE: &str = r#"out='{"version":1,"leading":null}'"#;
/// A schedule that ends soon, even for a program that never commits.
const SHORT: &str = "holm-schedule 5\nset faults_end 100ms\nset recovery_timeout 1s\n";

struct Finished {
    code: Option<i32>,
    /// The standard output, followed by the standard error.
    text: String,
}

impl Finished {
    #[track_caller]
    fn assert(&self, code: i32, parts: &[&str]) {
        assert_eq!(self.code, Some(code), "{}", self.text);
        for part in parts {
            assert!(self.text.contains(part), "`{part}` is missing in:\n{}", self.text);
        }
    }
}

fn command(arguments: &str, program: &[&str]) -> Command {
    std::fs::write(scratch::directory().join("short.schedule"), SHORT).unwrap();

    let mut command = Command::new(env!("CARGO_BIN_EXE_holm-sim"));
    command.current_dir(scratch::directory()).args(arguments.split(' '));
    command.args((!program.is_empty()).then_some("--")).args(program);
    command
}

fn run(arguments: &str, program: &[&str]) -> Finished {
    let output = command(arguments, program).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    Finished { code: output.status.code(), text }
}

/// Returns a script that runs `action` for each request that contains `pattern`, and responds with
/// the variable `out`.
fn script(pattern: &str, action: &str) -> String {
    format!(
        "while read -r line; do {IDLE}; case $line in *'{pattern}'*) {action};; esac; \
         printf '%s\\n' \"$out\"; done"
    )
}

fn run_script(arguments: &str, pattern: &str, action: &str) -> Finished {
    run(arguments, &["sh", "-c", &script(pattern, action)])
}

fn read_file(name: &str) -> String {
    std::fs::read_to_string(scratch::directory().join(name)).unwrap()
}

#[test]
fn check_without_program_tests_holm() {
    run("check --seeds 0..2", &[]).assert(0, &["2 seeds pass"]);
    run("replay --seed 1 --black-box", &[]).assert(0, &["protocol"]);
}

#[test]
fn empty_command_is_a_usage_error() {
    for arguments in ["check --", "replay short.schedule --"] {
        run(arguments, &[]).assert(2, &["no program follows `--`"]);
    }
}

#[test]
fn failure_that_a_trace_changes_is_an_error() {
    let action = "case $line in *start*) shown=;; *describe*) shown=1;; \
                  *tick*) [ -n \"$shown\" ] || exit 3;; esac";
    run_script("check --tries 1", "type", action).assert(1, &["`describe`; that request must"]);
    assert!(!scratch::directory().join("failures/own-assertions-0.html").exists());
}

#[test]
fn experiment_refuses_settings_that_holm_lacks() {
    let text = "sites.a.members = 3\nsettings.check_quorum = false";
    std::fs::write(scratch::directory().join("unchecked.toml"), text).unwrap();
    run("experiment unchecked.toml --view 0", &[]).assert(1, &["pre-vote needs it"]);
}

#[test]
fn check_reports_invalid_description_before_any_seed() {
    let checked = run_script("check", "describe", "out=nonsense");
    checked.assert(1, &["invalid response", "describe"]);
    assert!(!checked.text.contains("fails the check"), "{}", checked.text);
}

#[test]
fn check_with_crashing_program_saves_shrunk_failure_with_stderr() {
    // The process id differs between runs, as a time would.
    let crash = "echo first >&2; echo last $$ >&2; exit 3";
    let checked = run_script("check --tries 20", "now_millis", crash);
    checked.assert(1, &["own assertions", "exits (exit status: 3)", ": first\n", " replay fail"]);
    let page = read_file("failures/own-assertions-0.html");
    assert!(page.contains(r#""says":"first""#));
    assert!(
        page.contains("<h1>holm-sim, check of sh -c while") && page.contains("from seed 0</h1>")
    );
    assert!(read_file("failures/own-assertions-0.schedule").contains("set relaying off"));

    let replayed = run_script("replay failures/own-assertions-0.schedule", "now_millis", crash);
    replayed.assert(1, &["first\n", "ends with: last"]);
    run("replay failures/own-assertions-0.schedule", &[]).assert(0, &["this runs Holm's core"]);
    run_script("shrink --seed 0 --tries 5", "now_millis", crash).assert(0, &["holm-schedule"]);
}

#[test]
fn program_that_cannot_start_is_an_error() {
    run("check", &["./missing"]).assert(1, &["starting `./missing` failed"]);
    run("view --seed 0", &["sh", "-c", "echo syntax >&2; exit 2"]).assert(
        1,
        &["the program exits (exit status: 2)", r#""type":"start""#, "stderr:   syntax"],
    );
}

#[test]
fn invalid_response_is_an_error_with_the_exchange() {
    for (response, problem) in [
        (r#""$(printf 'hello\033')""#, r"response: hello\u{1b}"),
        ("'[null]'", "not a JSON object"),
        ("'{}'", "missing field `leading`"),
        (r#"'{"leading":null,"efects":[]}'"#, "unknown field `efects`"),
        (r#"'{"leading":1,"effects":[{"type":"send","to":0,"message":1}]}'"#, "it sends to 0"),
    ] {
        run_script("check", "now_millis", &format!("out={response}"))
            .assert(1, &["prints an invalid response", r#"request:  {"type":"tick""#, problem]);
    }

    run_script("check", "start", r#"out='{"version":2,"leading":null}'"#)
        .assert(1, &[r#"needs `"version":1`"#]);
    run_script("check", "start", r"printf 'a\nb\n'").assert(1, &["more than one line"]);
}

#[test]
fn endless_line_is_an_error() {
    run_script("check", "now_millis", "cat /dev/zero").assert(1, &["more than 16 MiB"]);
}

#[test]
fn nondeterministic_program_is_an_error() {
    let response = r#"out='{"leading":null,"effects":[{"type":"persist","write":'$$'}]}'"#;
    run_script("replay short.schedule", "now_millis", response)
        .assert(1, &["not deterministic", "first run:", "second run:"]);
}

#[test]
fn state_that_survives_start_is_an_error() {
    let response = r#"'{"version":1,"leading":null,"effects":[{"type":"persist","write":'$n'}]}'"#;
    let count = format!("n=$((n + 1)); out={response}");
    run_script("replay short.schedule", "start", &count)
        .assert(1, &["not deterministic", r#""write":2"#, r#""write":1"#]);
}

#[test]
fn stderr_appears_in_order_escaped_and_bounded() {
    let log = r"printf 'one\ntwo\033\n' >&2";
    let traced = run_script("trace short.schedule --json", r#""id":2"#, log);
    let lines: Vec<_> = traced.text.lines().filter(|line| line.contains(r#""said""#)).collect();
    assert_eq!(
        lines,
        [
            r#"{"t":0,"e":"said","node":2,"says":"one"}"#,
            r#"{"t":0,"e":"said","node":2,"says":"two\\u{1b}"}"#
        ]
    );

    run_script("trace short.schedule", r#""id":2"#, "head -c 1065536 /dev/zero >&2")
        .assert(0, &["(1000000 bytes of standard error are omitted)"]);
}

#[test]
fn optional_requests_arrive_only_if_wanted() {
    let trace = |options: &str| {
        let start = format!(
            r#"{{"version":1,"leading":null,"options":[{options}],
            "effects":[{{"type":"persist","write":0}}]}}"#
        );
        let start = start.replace('\n', "");
        let action = format!(r#"echo "$line" >&2; case $line in *start*) out='{start}';; esac"#);
        run_script("trace short.schedule", "type", &action).text
    };

    let plain = trace("");
    let extended = trace(r#""persisted","connections","ordered_links""#);
    for request in [r#"{"type":"persisted"}"#, r#"{"type":"connection_opened","peer":2}"#] {
        assert!(!plain.contains(request));
        assert!(extended.contains(request), "{extended}");
    }
}

#[test]
fn snapshot_reaches_the_program_and_its_restore_is_checked() {
    let schedule = format!("{SHORT}at 50ms snapshot member=1\n");
    std::fs::write(scratch::directory().join("snapshot.schedule"), schedule).unwrap();

    let restore = r#"[{"type":"restore","snapshot":"altered"}]"#;
    let action = format!(r#"out='{{"leading":null,"accepted":true,"effects":{restore}}}'"#);
    run_script("replay snapshot.schedule", r#""compact","snapshot":"snapshot-0"#, &action)
        .assert(1, &["member 1 restores `altered`, which is no member's snapshot"]);
}

#[test]
fn kinds_beyond_the_limit_have_no_name() {
    let send = r#"{"type":"send","to":1,"message":{"kind":"at'${now%?}'"}}"#;
    let action = format!(r#"now=${{line##*:}}; out='{{"leading":null,"effects":[{send}]}}'"#);
    let traced = run_script("trace short.schedule --json", "now_millis", &action);

    let kinds = traced.text.split(r#""kind":""#).skip(1).map(|rest| rest.split('"').next());
    let kinds: BTreeSet<_> = kinds.flatten().collect();
    assert!(kinds.contains("message"));
    assert_eq!(kinds.len(), 64 + 1);
}

#[test]
fn options_of_own_simulators_are_refused() {
    for option in ["--witness", "--world core", "--beyond-drift", "--guarantees-only"] {
        run(&format!("replay --seed 0 {option}"), &["true"]).assert(2, &["cannot be used with"]);
    }
    run("sweep --seeds 0..1", &["true"]).assert(1, &["takes neither a program"]);
}

/// Creates the named pipe `alive`, and returns a program whose child holds it open and hangs.
fn hanging_program() -> String {
    let created = Command::new("mkfifo").arg(scratch::directory().join("alive")).status().unwrap();
    assert!(created.success());
    script("now_millis", "{ sleep 60; echo survived; } >alive & wait")
}

/// Returns once a child has opened the pipe `alive`. The pipe ends when that child does.
fn wait_for_child() -> std::fs::File {
    std::fs::File::open(scratch::directory().join("alive")).unwrap()
}

#[test]
fn hanging_program_is_an_error_and_leaves_no_process() {
    let mut command = command("check --response-timeout 2s", &["sh", "-c", &hanging_program()]);
    let simulator = command.stderr(Stdio::piped()).spawn().unwrap();
    assert_eq!(read_to_string(wait_for_child()).unwrap(), "");

    let output = simulator.wait_with_output().unwrap();
    Finished { code: output.status.code(), text: String::from_utf8(output.stderr).unwrap() }
        .assert(1, &["does not respond within 2s", r#"request:  {"type":"tick""#]);
}

/// The kernel sends this signal to the group of a program that reads from the terminal.
#[test]
fn stopped_process_group_is_an_error() {
    let finished = run_script("check --response-timeout 2s", "now_millis", "kill -s TTIN 0");
    finished.assert(1, &["does not respond within 2s", "password prompt"]);
}

/// No handler can run for `SIGKILL`, so this also covers Ctrl-C.
#[test]
fn killed_simulator_leaves_no_process() {
    let mut command = command("check --response-timeout 1h", &["sh", "-c", &hanging_program()]);
    let mut simulator = command.stderr(Stdio::null()).spawn().unwrap();
    let alive = wait_for_child();

    simulator.kill().unwrap();
    simulator.wait().unwrap();
    assert_eq!(read_to_string(alive).unwrap(), "");
}

/// Writes the example with one replacement, and returns the command that runs it.
fn edit_example(old: &str, new: &str) -> [&'static str; 2] {
    let version = Command::new("python3").arg("--version").output();
    assert!(version.is_ok(), "NOT RUN: Python is not installed");

    let source = std::fs::read_to_string(EXAMPLE).unwrap();
    assert!(source.contains(old));
    std::fs::write(scratch::directory().join("raft.py"), source.replace(old, new)).unwrap();
    ["python3", "raft.py"]
}

const SINGLE_VOTE: &str = " and self.vote in (None, candidate)";

#[test]
#[ignore = "needs Python; run `cargo xtask ignored`"]
fn python_example_passes_seeds_lessons_and_an_experiment() {
    let example = edit_example("", "");
    run("check --seeds 0..5", &example).assert(0, &["5 seeds pass", "not tested: snapshots"]);

    for lesson in
        ["single-vote", "persisted-vote", "election-restriction", "figure-8", "read-index"]
    {
        let copy = scratch::directory().join(lesson);
        std::fs::copy(format!("{LESSONS}/{lesson}.schedule"), copy).unwrap();
        run(&format!("replay {lesson}"), &example).assert(0, &["leader"]);
    }

    let experiment = "seeds = 2\nduration = '1s'\nsites.here = { members = 3, delay = '1ms' }";
    std::fs::write(scratch::directory().join("small.toml"), experiment).unwrap();
    run("experiment small.toml", &example).assert(0, &["report.html"]);
}

#[test]
#[ignore = "needs Python; run `cargo xtask ignored`"]
fn python_example_with_mistake_fails() {
    run("check --tries 50", &edit_example(SINGLE_VOTE, "")).assert(1, &["election safety"]);
}

#[test]
#[ignore = "needs Python; run `cargo xtask ignored`"]
fn python_example_with_own_entropy_is_an_error_on_a_passing_seed() {
    // Random timeouts have so few values that two runs may be equal by chance.
    let example = edit_example(r#"{"kind": kind,"#, r#"{"kind": kind, "noise": random.random(),"#);
    run("check --seeds 0..1", &example).assert(1, &["not deterministic"]);
}

#[test]
#[ignore = "needs Chromium and Python; run `cargo xtask ignored`"]
fn page_of_program_shows_only_what_it_reveals() {
    let example = edit_example("", "");
    std::fs::copy(format!("{LESSONS}/read-index.schedule"), scratch::directory().join("lesson"))
        .unwrap();
    run("view lesson", &example).assert(0, &[]);

    let page = browser::render(&scratch::directory().join("lesson.html"), "");
    let (shown, _) = page.split_once("<script").unwrap();
    assert!(
        shown.contains("voters 1 2 3") && shown.contains("leader, term 3, log (0, "),
        "{shown}"
    );
    assert!(!shown.contains("durable 0") && !shown.contains("data-error"), "{shown}");
}

#[test]
#[ignore = "needs Chromium and Python; run `cargo xtask ignored`"]
fn page_of_failure_shows_the_lost_entries() {
    let example = edit_example("if is_up_to_date and ", "if ");
    let lesson = format!("{LESSONS}/election-restriction.schedule");
    std::fs::copy(lesson, scratch::directory().join("lesson")).unwrap();
    run("view lesson", &example).assert(0, &[]);

    let page = browser::render(&scratch::directory().join("lesson.html"), "");
    let (shown, _) = page.split_once("<script").unwrap();
    for part in
        ["check of python3 raft.py", "Log entry 3, of term 2, is lost", "was committed with term 2"]
    {
        assert!(shown.contains(part), "{part}: {shown}");
    }
    assert_eq!(shown.matches("class=\"cell lost\"").count(), 1, "{shown}");
}

#[test]
#[ignore = "needs Chromium; run `cargo xtask ignored`"]
fn page_of_failure_lists_what_led_to_it() {
    let schedule = "holm-schedule 5\nat 10ms power-cut member=2 for=0us\nat 20ms campaign member=1";
    std::fs::write(scratch::directory().join("crash"), schedule).unwrap();
    run_script("view crash", "campaign", "exit 3").assert(0, &[]);

    let page = browser::render(&scratch::directory().join("crash.html"), "");
    let (shown, _) = page.split_once("<script").unwrap();
    let (_, summary) = shown.split_once(r#"<section id="summary">"#).unwrap();
    assert!(summary.contains("power-cut") && summary.contains("BROKEN"), "{summary}");
}
