//! Tests of the text and JSON output of `holm status`, on constructed surveys.

use super::survey::{list_members, parse_cluster};
use super::text::{Detail, WIDTH, append_wrapped, format_report};
use holm_runtime::WitnessState;
use holm_runtime::cluster::members::MemberRole;
use holm_runtime::health::status::{LinksStatus, Status};
use holm_runtime::testing::survey::{Case, status};
use serde_json::json;
use std::time::UNIX_EPOCH;

fn parse<T: serde::de::DeserializeOwned>(value: serde_json::Value) -> T {
    serde_json::from_value(value).expect("valid")
}

fn report_text(survey: &Case, detail: Detail) -> String {
    format_report(&survey.0, &survey.0.diagnose(UNIX_EPOCH), detail)
}

fn summary(survey: &Case) -> String {
    report_text(survey, Detail::Summary)
}

#[test]
fn healthy_summary_omits_history() {
    let survey = Case::healthy().with(2, |two| two.refused = [("secret".into(), 12)].into());
    let expected = "\
cluster c is healthy: member 2 leads, 3 of 3 members up

MEMBER  ISLAND  ROLE      TERM  COMMIT  APPLIED  LAG  ADDRESS
1       north   follower  3     40      40       0    10.0.0.1:7600
2       north   leader    3     40      40       0    10.0.0.2:7600
3       north   follower  3     40      40       0    only dials
";
    assert_eq!(summary(&survey), expected);
    assert!(!survey.0.is_unsettled());
}

#[test]
fn verbose_report_adds_links_and_history() {
    let survey = Case::healthy().killed(3).with(1, |one| {
        let [_, two, three] = &mut one.members[..] else { panic!("three members") };
        (two.round_trip_us, two.sent_bytes, two.last_error) = (Some(417), 1_234_567, None);
        three.lost = [("no_link".into(), 3), ("queue_full".into(), 2)].into();
    });
    let survey = survey.with(2, |two| {
        two.refused = [("garbage".into(), 3), ("secret".into(), 12)].into();
        two.secrets.push("8a00c0ffee".into());
        two.links = vec![LinksStatus { node: 3, links: vec![2] }];
    });
    let expected = "\
cluster c is degraded: member 2 leads, 2 of 3 members up

MEMBER  ISLAND  ROLE         TERM  COMMIT  APPLIED  LAG  ADDRESS
1       north   follower     3     40      40       0    10.0.0.1:7600
2       north   leader       3     40      40       0    10.0.0.2:7600
3       north   unreachable  -     -       -        -    only dials

problem: member 3 is unreachable: Connection refused
hint: start it, or check its log output, its address and the network

codes for the manual's Troubleshooting page: unreachable

FROM  TO  REACHED        ROUND TRIP  SENT    RECEIVED  LOST
1     2   direct         0.41 ms     1.2 MB  0 B       0
1     3   not connected  -           0 B     0 B       5
2     1   direct         -           0 B     0 B       0
2     3   not connected  -           0 B     0 B       0

FROM\\TO  1  2  3
1        .  =  -
2        =  .  -
3        ?  =  .
= direct link, N relayed by member N, - unreachable, ? unknown (not contacted)

1 to 3 since startup: lost no_link 3, queue_full 2; last error: Connection
    refused
2 to 1 since startup: last error: Connection refused
2 to 3 since startup: last error: Connection refused
member 2 refused connections: garbage 3, secret 12
member 1: links are encrypted, secret 5f00c0ffee
member 2: links are encrypted, secret 5f00c0ffee, also 8a00c0ffee
keys owned by member 1 33.3 %, 2 33.3 %, 3 33.3 %
";
    assert_eq!(report_text(&survey, Detail::Verbose), expected);
}

#[test]
fn quorum_counts_voters_in_both_halves() {
    let with_roles = |roles| Case::healthy().killed(3).roles(roles);
    let (voter, three) = (MemberRole::Voter, "member 3 is unreachable");
    with_roles([voter, voter, MemberRole::Learner]).assert("degraded", &[three]);
    for role in [MemberRole::Learner, MemberRole::Incoming, MemberRole::Outgoing] {
        with_roles([role, voter, voter]).assert("unavailable", &["only 1 of 2 voters", three]);
    }
    let learner = Case::healthy().roles([voter, voter, MemberRole::Learner]);
    learner.assert("healthy", &[]);
    assert!(summary(&learner).contains("3       north   learner "));
}

#[test]
fn repair_at_startup_counts_no_voters() {
    let one = Status { role: "repairing".into(), leader: None, term: 9, ..status(1, 0) };
    let survey = Case::default().endpoint("a", Ok(one));
    survey.assert("unavailable", &["no member that responded has opened", "member 1 has lost"]);
    assert!(!summary(&survey).contains("0 of 0"));
    let survey = survey.endpoint("b", Ok(Status { leader: None, ..status(3, 3) }));
    assert!(summary(&survey).contains("2 of 3 members up"), "{}", summary(&survey));
}

#[test]
fn filling_store_warns_then_degrades() {
    let with_mib = |mib: u64| {
        let store =
            json!({ "keys": 1, "bytes": mib << 20, "limit_bytes": 100 << 20, "limit_node": 2 });
        Case::healthy().report(1, |one| one.store = parse(store))
    };
    assert_eq!(summary(&with_mib(79)), summary(&Case::healthy()));
    assert!(report_text(&with_mib(79), Detail::Verbose).contains("the store is 79 % full"));
    with_mib(80).assert("healthy", &[]);
    let warning = "warning: the store is 80 % full (80.0 MiB of 100.0 MiB, the limit of member 2)";
    assert!(summary(&with_mib(80)).contains(warning), "{}", summary(&with_mib(80)));
    with_mib(100).assert("degraded", &["the store is 100 % full"]);
}

#[test]
fn names_from_the_cluster_are_escaped() {
    let text = || "a\nforged\x1b[2J\u{9b}\u{202e}".to_owned();
    let mut own = Status { cluster: text(), role: text(), epoch: Some(text()), ..status(1, 3) };
    (own.secrets, own.refused) = (vec![text()], [(text(), 1)].into());
    for member in &mut own.members {
        (member.island, member.address) = (text(), Some(text()));
        (member.last_error, member.reached) = (Some(text()), format!("via {}", text()));
    }
    let survey = Case::default().endpoint("a", Ok(own)).endpoint("b", Err(text()));
    let report = report_text(&survey, Detail::Verbose);
    assert!(report.contains("forged") && report.is_ascii(), "{report}");
    assert!(!report.contains("\nforged") && !report.contains('\x1b'), "{report}");
}

#[test]
fn large_cluster_fits_80_columns() {
    let mut one = Status { role: "pre-candidate".into(), ..status(1, 60) };
    for member in &mut one.members {
        member.reached = format!("via {}", member.node % 60 + 1);
        member.last_error = Some("a reason of some length, ".repeat(12));
        (member.sent_bytes, member.round_trip_us) = (u64::MAX, Some(9_999_999));
    }
    one.secrets = (0..8).map(|number| format!("{number:016x}")).collect();
    let survey = Case::default().endpoint("a", Ok(one));
    let report = report_text(&survey, Detail::Verbose);
    let long: Vec<_> = report.lines().filter(|line| line.chars().count() > WIDTH).collect();
    assert!(long.is_empty(), "{long:#?}");
    let heads: Vec<_> = report.lines().filter(|line| line.starts_with("FROM\\TO")).collect();
    let columns: Vec<_> = heads.iter().flat_map(|head| head.split_whitespace().skip(1)).collect();
    assert!(heads.len() > 1);
    assert_eq!(columns, (1..=60).map(|id| id.to_string()).collect::<Vec<_>>());
}

#[test]
fn single_member_has_no_link_table() {
    let own = Status { role: "leader".into(), leader: Some(1), secrets: vec![], ..status(1, 1) };
    let survey = Case::default().endpoint("a", Ok(own));
    let details = "\nmember 1: links are insecure\nkeys owned by member 1 33.3 %\n";
    assert_eq!(report_text(&survey, Detail::Verbose), summary(&survey) + details);
}

#[test]
fn epochs_are_shown_after_recovery() {
    let survey = Case::healthy().with(2, |two| two.epoch = Some("0001c0ffee000000".into()));
    let report = report_text(&survey, Detail::Verbose);
    let expected = "epoch 0000000000000000: members 1, 3\nepoch 0001c0ffee000000: member 2\n";
    assert!(report.ends_with(expected), "{report}");
}

#[test]
fn wrapping_keeps_words_and_commands() {
    let words: Vec<String> = (0..60).map(|number| format!("`holm word{number}`")).collect();
    let mut text = String::new();
    append_wrapped(&mut text, &words.join(" "));
    assert!(text.lines().count() > 1 && text.lines().all(|line| line.len() <= WIDTH), "{text}");
    assert!(text.lines().skip(1).all(|line| line.starts_with("    `holm")), "{text}");
    assert_eq!(text.replace("\n    ", " "), words.join(" ") + "\n");
}

#[test]
fn each_responding_member_lists_the_witness() {
    let witness = json!({ "node": 3, "state": "standby", "redundant": true });
    let members = json!([{ "node": 1, "status": status(1, 3) }, { "node": 2, "error": "gone" }]);
    let body = json!({ "asked": 1, "members": members, "witness": witness });

    let cluster = parse_cluster(&body).expect("valid");

    let mut one = json!(status(1, 3));
    one["witness"] = witness;
    let expected = [json!({ "member": 1, "status": one }), json!({ "member": 2, "error": "gone" })];
    assert_eq!(list_members(&body, &cluster), expected);
}

#[test]
fn active_witness_degrades_and_warns() {
    let standby = Case::healthy().witness(WitnessState::Standby, Some(true));
    standby.assert("healthy", &[]);
    let text = summary(&standby);
    assert!(text.contains("\nmember 3 is the witness, and is on standby\n"), "{text}");
    assert!(text.contains("north   witness ") && !text.contains("warning"), "{text}");
    let catching_up = Case::healthy().witness(WitnessState::Active, Some(false));
    catching_up.assert("degraded", &["too few data voters"]);
    assert!(catching_up.0.is_unsettled() && !standby.0.is_unsettled());
    assert!(Case::healthy().witness(WitnessState::Unknown, None).0.is_unsettled());
    assert!(summary(&catching_up).contains("warning: recent writes exist at one site only"));
}

#[test]
fn other_program_degrades_but_held_upgrade_warns() {
    let error = "it runs a, not b; run the same program on all data members".to_owned();
    let survey = Case::healthy().with(2, |two| two.members[2].last_error = Some(error));
    let causes = parse(json!([{ "node": 3, "cause": "other_state_machine" }]));
    let survey = survey.report(2, |two| two.error_causes = causes);
    survey.assert("degraded", &["member 3 is refused: it runs a, not b"]);
    let versions = json!({ "state_version": 4, "members": [{ "node": 3, "holds_back": "a; b" }] });
    let mut survey = Case::healthy();
    survey.0.cluster.versions = parse(versions);
    survey.assert("healthy", &[]);

    let end = "4\nmember 3: unknown build\n\nwarning: a\nhint: b\n\n\
               codes for the manual's Troubleshooting page: upgrade_held_back\n";
    assert!(summary(&survey).ends_with(end));
}
