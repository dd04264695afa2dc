//! Tests the schedules of the node simulator, which every build can parse: errors name the line,
//! the key and the fix.

use holm_sim::AnySchedule;
use holm_sim_core::common::schedule::file::ScheduleFile;
use std::process::Command;

/// Returns a valid schedule of four lines, with two members.
fn two_member_schedule() -> String {
    let member = |number: u64| {
        format!("member number={number} island=1 listens=1 relays=1 rate=1000000 ahead=0\n")
    };
    format!("holm-node-schedule 1\nset members 2\n{}{}", member(1), member(2))
}

#[test]
fn schedule_errors_name_line_key_and_hint() {
    let complete = two_member_schedule();
    assert!(AnySchedule::parse(&complete).is_ok(), "{:?}", AnySchedule::parse(&complete));
    for (extra_lines, expected) in [
        ("set members\n", "line 5: `set` takes a key and a value"),
        ("set nodes 3\n", "line 5: `nodes` is not a setting; expected one of seed, members"),
        ("set members x\n", "line 5: `members` is `x`; write a whole number"),
        ("set members 65\n", "line 5: `members` is 65; write a number from 1 to 64"),
        ("set members 3\n", "`members` is 3, but the schedule lists 2; write one line per"),
        ("set heartbeat_ticks 15\n", "`heartbeat_ticks` is 15; write less than `election_ticks`"),
        ("set segment_bytes 5000\n", "`segment_bytes` is 5000; write a multiple of 512"),
        ("set voters 65\n", "line 5: `voters` is 65; write a number from 0 to 64"),
        (
            "set in_memory 1\n",
            "`in_memory` is 1; write less than half the number of founding members",
        ),
        ("set disk_low 9999\n", "`disk_low` is above `disk_high`"),
        ("member number=5\n", "line 5: `island` is missing; write `island=NUMBER`"),
        (
            "member number=5 island=1 listens=1 relays=1 rate=1000000 ahead=0\n",
            "line 5: `number` is 5; members must be listed in order, write 3",
        ),
        (
            "member number=3 island=1 listens=2 relays=1 rate=1000000 ahead=0\n",
            "line 5: `listens` is 2; write at most 1",
        ),
        (
            "member number=3 island=1 listens=1 relays=1 rate=0 ahead=0\n",
            "line 5: `rate` is 0; write the microseconds",
        ),
        ("closed from=1\n", "line 5: `to` is missing; write `to=NUMBER`"),
        (
            "link from=1 to=2 latency=1 jitter=1 slow=0 lost=0 bandwidth=0 window=1\n",
            "line 5: `bandwidth` is 0; write a number of bytes",
        ),
        (
            "link from=1 to=3 latency=1 jitter=1 slow=0 lost=0 bandwidth=1 window=1\n",
            "a link from 1 to 3; members are 1 to 2",
        ),
        ("at 5 explode member=1\n", "line 5: unknown action `explode`; expected one of cut, part"),
        ("at 5 kill member=1\n", "line 5: `lasting` is missing; write `lasting=NUMBER`"),
        ("at 5 kill member=1 lasting=2 at=3\n", "line 5: `kill` has no key `at`; remove it"),
        ("at 5 kill member=3 lasting=2\n", "line 5: `kill` has member=3; members are 1 to 2"),
        (
            "at 5 hang a=1 b=1\n",
            "line 5: `hang` names the same member twice; use two different members",
        ),
        ("at 5 rate member=1 permille=0 lasting=1\n", "line 5: `clock-rate` would stop"),
        ("at 5 read client=1 key=9 at=1\n", "no key=9; write a key from 0 to 3"),
        (
            "at 5 reset a=1 b=2\nat 4 reset a=1 b=2\n",
            "line 6: `at` is 4, before the line above; write the lines in order",
        ),
        ("at 5 propose client=1 key=9 value=1 at=1\n", "no key=9; write a key from 0 to 3"),
        ("at 5 put client=1 key=4294967296 value=1 at=1\n", "write at most 4294967295"),
        ("at 5 store-put client=1 key=9 value=1 at=3\n", "`store-put` has at=3; members are 1 to"),
        ("at 5 pipeline client=1 key=0 value=1001 at=1\n", "line 5: `pipeline` repeats too often"),
        (
            "at 5 store-put client=1 key=9 value=1 at=1\nat 6 read client=1 key=0 at=1\n",
            "line 6: `read` can't run on the store; remove it",
        ),
        (
            "at 5 browse client=1 at=1\nat 6 revoke-key client=2 key=0 value=0 at=1\n",
            "line 6: `revoke-key` would end the sessions of `update-session`",
        ),
        ("wait 5\n", "line 5: `wait` can't begin a line; write `set`, `member`, `closed`"),
    ] {
        let text = format!("{complete}{extra_lines}");
        let error = AnySchedule::parse(&text).expect_err(extra_lines).to_string();
        assert!(error.contains(expected), "{extra_lines}: {error}");
    }
}

#[test]
fn bad_topology_or_header_is_rejected() {
    let complete = two_member_schedule();
    let apart = complete.replace("number=2 island=1 listens=1", "number=2 island=2 listens=1");
    let closed = format!("{apart}closed from=1 to=2\nclosed from=2 to=1\n");
    let error = AnySchedule::parse(&closed).expect_err("the members are disconnected").to_string();
    assert!(error.contains("the members and islands do not form a valid topology: "), "{error}");
    for (text, expected) in [
        (
            "holm-node-schedule\n",
            "line 1: a schedule begins with `holm-node-schedule 3`; write that",
        ),
        ("holm-node-schedule 9\n", "line 1: this schedule has version 9, but this build supports"),
    ] {
        assert!(AnySchedule::parse(text).expect_err(text).to_string().starts_with(expected));
    }
}

#[test]
fn node_sweep_without_madsim_gives_hint() {
    let run = ["sweep", "--world", "node", "--seeds", "0..1"];
    let output = Command::new(env!("CARGO_BIN_EXE_holm-sim")).args(run).output().expect("built");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success() && stderr.contains("run it with `cargo sim`"), "{stderr}");
}
