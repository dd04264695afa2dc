//! Tests the HTML trace viewer: the page contains the whole trace, works offline, escapes text and
//! renders correctly in a browser. Invalid traces are rejected.

use crate::browser::render;
use crate::scratch;
use holm_sim::AnySchedule;
use holm_sim::core_sim::{self, Mode, Plan, Tracing};
use holm_sim::trace::check;
use holm_sim::view::page;
use holm_sim_core::common::schedule::file::ScheduleFile;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;

fn trace(seed: u64) -> String {
    AnySchedule::core(seed, Mode::Within).run(Tracing::Kept).expect("a core schedule").trace.json()
}

/// Returns a plan that leaves no time for recovery and therefore violates liveness.
fn failing_plan() -> Plan {
    let mut plan = Plan::generate(51, Mode::Within);
    plan.settings.recovery_timeout = 0;
    plan
}

fn failing_trace() -> String {
    core_sim::run_plan(failing_plan(), Tracing::Kept).trace.json()
}

fn values(json_lines: &str) -> Vec<Value> {
    json_lines.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

/// Extracts the trace that is embedded in a page.
fn embedded_trace(page: &str) -> Vec<Value> {
    let begin = "<script type=\"application/json\" id=\"trace\">\n";
    let (_, rest) = page.split_once(begin).expect("the trace's place");
    let (trace, _) = rest.split_once("</script>").expect("its end");
    values(trace)
}

#[test]
fn page_embeds_trace_and_works_offline() {
    for trace in [trace(7), failing_trace()] {
        let page = page(&trace).expect("a trace");
        assert_eq!(embedded_trace(&page), values(&trace));
        for outside in ["http://", "https://", "src=", "href=", "url(", "@import", "fetch("] {
            assert!(!page.contains(outside), "{outside}");
        }
        assert!(page.contains("content=\"default-src 'none';"), "it forbids itself the network");
    }
}

#[test]
fn reverted_disks_are_disk_faults() {
    let page = page(&trace(7)).expect("a trace");
    for keyword in ["revert-disk", "revert-others"] {
        assert!(page.contains(&format!(r#""{keyword}":"disk""#)), "{keyword}");
    }
}

#[test]
fn trace_text_is_escaped() {
    let evil = "</script><script>alert(1)</script><!-- {{style}} <script> \\u003c";
    let message = serde_json::to_string(evil).expect("a text");
    let trace = format!(
        "{{\"t\":0,\"e\":\"holm\",\"version\":3,\"world\":\"<b>\",\"seed\":18446744073709551615,\
         \"members\":[],\"links\":[],\"faults_end\":0}}\n{{\"t\":1,\"e\":\"note\",\"says\":{message}}}\n"
    );
    let page = page(&trace).expect("a trace");
    assert_eq!(embedded_trace(&page), values(&trace));
    assert_eq!(embedded_trace(&page)[1]["says"], evil);
    let plain = self::page(&self::trace(7)).expect("a trace");
    for mark in ["<script", "</script", "<!--", "<b>"] {
        assert_eq!(page.matches(mark).count(), plain.matches(mark).count(), "{mark}");
    }
    let title = "<title>holm-sim, &lt;b&gt; simulator</title>";
    assert!(page.contains(title));
}

#[test]
#[ignore = "needs a long run; run `cargo xtask ignored`"]
fn traces_validate_and_cover_all_events() {
    let mut kinds = BTreeSet::new();
    for trace in (0..12).map(trace).chain([failing_trace()]) {
        check(&trace).expect("a trace");
        kinds.extend(values(&trace).iter().map(|line| line["e"].as_str().map(str::to_owned)));
    }
    assert_eq!(kinds.len(), 15, "{kinds:?}");
}

#[test]
fn violation_is_last_trace_line() {
    let lines = values(&failing_trace());
    let first = lines.iter().position(|line| line["e"] == "violation");
    assert_eq!(first, Some(lines.len() - 1));
}

#[test]
fn trace_errors_name_line_key_and_hint() {
    let first = "{\"t\":5,\"e\":\"holm\",\"version\":3,\"world\":\"core\",\"seed\":1,\
                 \"members\":[{\"node\":1,\"island\":1}],\"links\":[],\"faults_end\":0}\n";
    check(first).expect("it is whole");
    for (extra_lines, expected) in [
        ("{\"t\":5,\"e\":\"del", "line 2: invalid JSON from column 15 on; is the file truncated?"),
        ("[]\n", "line 2: not a JSON object; write one object per line"),
        (first, "line 2: a second line of kind `holm`; pass one trace at a time"),
        (
            "{\"t\":5,\"e\":\"stray\"}\n",
            "line 2: `e` is `stray`; expected one of holm, sent, delivered",
        ),
        ("{\"e\":\"note\",\"says\":\"\"}\n", "line 2: `t` is missing; write whole microseconds"),
        ("{\"t\":4,\"e\":\"note\",\"says\":\"\"}\n", "line 2: `t` is 4, before the line above"),
        ("{\"t\":5,\"e\":\"delivered\"}\n", "line 2: `id` is missing; add it"),
        ("{\"t\":5,\"e\":\"delivered\",\"id\":-1}\n", "line 2: `id` is -1; write a whole number"),
        ("{\"t\":5,\"e\":\"note\",\"says\":1}\n", "line 2: `says` is 1; write a string"),
        (
            "{\"t\":5,\"e\":\"down\",\"node\":2,\"why\":\"\"}\n",
            "line 2: `node` is 2; write one of the first line's members",
        ),
        (
            "{\"t\":5,\"e\":\"log\",\"node\":1,\"terms\":[[1]]}\n",
            "line 2: `terms` is [[1]]; write a list of pairs of whole numbers",
        ),
        (
            "{\"t\":5,\"e\":\"note\",\"says\":\"\",\"more\":1}\n",
            "line 2: `note` has no key `more`; remove it",
        ),
        (
            "{\"t\":5,\"e\":\"violation\",\"checker\":\"\",\"says\":\"\"}\n\
             {\"t\":5,\"e\":\"delivered\",\"id\":1}\n",
            "line 3: a line follows the violation, which must be last; remove it",
        ),
    ] {
        let error = check(&format!("{first}{extra_lines}")).expect_err(extra_lines).to_string();
        assert!(error.starts_with(expected), "{extra_lines}: {error}");
    }
    for (text, expected) in [
        ("", "line 1: a trace begins with a line of kind `holm`; pass the output"),
        ("holm\n", "line 1: a trace begins with a line of kind `holm`; pass the output"),
        (&first.replace("version\":3", "version\":1"), "line 1: `version` is 1, and this build"),
        (&first.replace("\"island\":1", "\"at\":1"), "line 1: `members` is [{\"at\":1"),
        (&first.replace("[],", "[[1,2]],"), "line 1: `links` is [[1,2]]; write a list of pairs"),
    ] {
        let error = check(text).expect_err(text).to_string();
        assert!(error.starts_with(expected), "{text}: {error}");
    }
}

fn sim(arguments: &[&str]) -> std::process::Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_holm-sim"));
    command.args(arguments).current_dir(scratch::directory()).output().expect("the binary runs")
}

#[test]
fn seed_schedule_and_trace_give_same_page() {
    let json = String::from_utf8(sim(&["trace", "--json", "--seed", "3"]).stdout).expect("a text");
    let expected = page(&json).expect("a trace");
    let schedule = holm_sim::AnySchedule::core(3, Mode::Within).text();
    std::fs::write(scratch::directory().join("three.schedule"), schedule).expect("written");
    std::fs::write(scratch::directory().join("three.jsonl"), json).expect("written");
    for (arguments, out) in [
        (vec!["view", "--world", "core", "--seed", "3"], "seed-3.html"),
        (vec!["view", "--world", "core", "three.schedule"], "three.html"),
        (vec!["view", "--world", "core", "three.jsonl", "--out", "given.html"], "given.html"),
    ] {
        let done = sim(&arguments);
        assert!(done.status.success(), "{done:?}");
        let written =
            std::fs::read_to_string(scratch::directory().join(out)).expect("the item exists");

        // Only the page of a seed names it, because a file may have been edited.
        assert_eq!(written.contains(", seed 3</h1>"), out == "seed-3.html");
        assert!(written.replace("simulator, seed 3<", "simulator<") == expected, "{out}");
    }
    let complete = trace(3);
    let half = &complete[..700];
    std::fs::write(scratch::directory().join("half.jsonl"), half).expect("written");
    let refused = sim(&["view", "--world", "core", "half.jsonl"]);
    assert!(!refused.status.success());
    let message = String::from_utf8_lossy(&refused.stderr).into_owned();
    let place = format!("half.jsonl, line {}: ", half.lines().count());
    assert!(message.starts_with(&place) && message.contains("is the file truncated?"), "{message}");
}

#[test]
#[ignore = "needs Chromium; run `cargo xtask ignored`"]
fn browser_shows_members_and_violation() {
    let path: PathBuf = scratch::directory().join("broken.html");
    let trace = failing_trace();
    let lines = values(&trace);
    std::fs::write(&path, page(&trace).expect("a trace")).expect("written");
    let last = render(&path, "");
    let count = lines.len();
    let body = format!("<body data-line=\"{count}\" data-ready=\"{count}\">");
    assert!(last.contains(&body), "it opens at the violation, without an error");
    let (document, _) = last.split_once("id=\"trace\"").expect("the trace's place");
    let violation = lines[count - 1]["says"].as_str().expect("a text");
    assert!(document.contains(&format!("BROKEN: liveness: {violation}")));
    for member in 1..=3 {
        assert!(document.contains(&format!("id=\"member-{member}\"")));
        assert!(document.contains(&format!("id=\"log-{member}\"")));
    }
    assert!(document.contains("commit-line"));
    assert!(document.contains("Timeline: leader, member 1, "));
    // Only the visible lines are in the document.
    assert!(document.matches("<li").count() < 20);
    let sent = lines.iter().position(|line| line["e"] == "sent").expect("a message is sent");
    let early = render(&path, &format!("#line={}", sent + 1));
    assert!(early.contains(&format!("<body data-line=\"{}\"", sent + 1)));
    assert_eq!(early.matches("class=\"message\"").count(), 1, "one message is in flight");
    let arrives = lines[sent]["due"].as_u64().expect("a time");
    let between = render(&path, &format!("#t={}", arrives - 1));
    assert!(!between.contains("data-error") && between.contains("class=\"message\""));
}

#[test]
#[ignore = "needs Chromium; run `cargo xtask ignored`"]
fn browser_shows_joint_config() {
    let members = |node: u64| format!("{{\"node\":{node},\"island\":1}}");
    let trace = format!(
        "{{\"t\":0,\"e\":\"holm\",\"version\":3,\"world\":\"core\",\"seed\":1,\"members\":[{},{},{},{}],\
         \"links\":[[1,2]],\"faults_end\":9}}\n\
         {{\"t\":1,\"e\":\"configured\",\"index\":7,\"voters\":[1,2],\"outgoing\":[1,3],\"learners\":[4]}}\n\
         {{\"t\":2,\"e\":\"sent\",\"id\":1,\"kind\":\"vote\",\"from\":1,\"to\":2,\"term\":3,\"due\":5,\
         \"says\":\"last=0\"}}\n\
         {{\"t\":5,\"e\":\"delivered\",\"id\":1}}\n\
         {{\"t\":5,\"e\":\"violation\",\"checker\":\"one vote per term\",\"says\":\"no\"}}\n",
        members(1),
        members(2),
        members(3),
        members(4)
    );
    let path = scratch::directory().join("joint.html");
    std::fs::write(&path, page(&trace).expect("a trace")).expect("written");
    let shown = render(&path, "");
    let (document, _) = shown.split_once("id=\"trace\"").expect("the trace's place");
    for message in [
        "joint, old half 1 3, new half 1 2; learners 4 (entry 7)",
        "down, both halves<",
        "down, new half<",
        "down, old half<",
        "down, learner<",
    ] {
        assert!(document.contains(message), "{message}: {document}");
    }
}
