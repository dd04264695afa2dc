//! Tests of the text and JSON output of `holm status`, on constructed surveys.

use super::survey::{list_members, parse_cluster};
use super::text::{Detail, WIDTH, append_wrapped, format_report};
use holm_runtime::cluster::members::{IncarnationNumber, MemberRole};
use holm_runtime::health::diagnosis::Survey;
use holm_runtime::health::report::MemberReport;
use holm_runtime::health::status::{DiskState, DiskStatus, LinksStatus, MemberStatus, Status};
use serde_json::json;
use std::time::UNIX_EPOCH;

/// Returns the status of member `node` in a healthy cluster of `count` members that member 2 leads.
/// Each link has errors in its history.
fn status(node: u64, count: u64) -> Status {
    let member = |other| MemberStatus {
        node: other,
        island: "north".into(),
        address: (other != 3).then(|| format!("10.0.0.{other}:7600")),
        reached: if other == node { "self" } else { "direct" }.into(),
        trails: Some(0),
        owns_ppm: 333_333,
        last_error: (other != node).then(|| "Connection refused".into()),
        ..MemberStatus::default()
    };
    Status {
        cluster: "c".into(),
        node,
        formed: true,
        epoch: Some("0".repeat(16)),
        role: if node == 2 { "leader" } else { "follower" }.into(),
        term: 3,
        leader: Some(2),
        commit: 40,
        applied: 40,
        members: (1..=count).map(member).collect(),
        secrets: vec!["5f00c0ffee".into()],
        ..Status::default()
    }
}

fn parse<T: serde::de::DeserializeOwned>(value: serde_json::Value) -> T {
    serde_json::from_value(value).expect("valid")
}

/// Builders for the faults of a three-member cluster that is surveyed through member 1.
#[derive(Default)]
struct Case(Survey);

impl Case {
    fn healthy() -> Self {
        let members = [1, 2, 3].map(|id| json!({ "node": id, "status": status(id, 3) }));
        let cluster = parse(json!({ "asked": 1, "members": members }));
        Self(Survey { cluster, ..Survey::default() }).with_baseline()
    }

    fn with_baseline(mut self) -> Self {
        self.0.reset_baseline();
        self
    }

    fn report(mut self, id: usize, change: impl FnOnce(&mut MemberReport)) -> Self {
        if let Some(report) = &mut self.0.cluster.members[id - 1].report {
            change(report);
        }
        self
    }

    fn with(self, id: usize, change: impl FnOnce(&mut Status)) -> Self {
        self.report(id, |report| change(&mut report.status))
    }

    fn roles(mut self, roles: [MemberRole; 3]) -> Self {
        self.0.cluster.roles = (1..).zip(roles).collect();
        self
    }

    fn endpoint(mut self, host: &str, status: Result<Status, String>) -> Self {
        self.0.endpoints.push((format!("{host}:7680"), status.map(MemberReport::from)));
        self
    }

    fn text(&self, detail: Detail) -> String {
        format_report(&self.0, &self.0.diagnose(UNIX_EPOCH), detail)
    }

    fn route(self, one: usize, other: usize, route: &str) -> Self {
        let set = |to: usize| move |own: &mut Status| own.members[to - 1].reached = route.into();
        self.with(one, set(other)).with(other, set(one))
    }

    /// The member does not respond, but its links have not timed out.
    fn frozen(mut self, id: usize) -> Self {
        self.0.cluster.members[id - 1] =
            parse(json!({ "node": id, "error": "it did not respond within 2s" }));
        self
    }

    fn killed(self, id: usize) -> Self {
        (1..=3).fold(self.frozen(id), |survey, other| survey.route(other, id, NO_ROUTE))
    }

    /// Makes member 3 the witness.
    fn witness(self, state: &str, redundant: Option<bool>) -> Self {
        let report = json!({ "node": 3, "state": state, "redundant": redundant });
        self.report(1, |one| one.witness = parse(report))
    }

    fn summary(&self) -> String {
        self.text(Detail::Summary)
    }

    /// Asserts the verdict, and the start of each problem.
    #[track_caller]
    fn assert(&self, verdict: &str, expected: &[&str]) {
        let text = self.summary().replace("\n    ", " ");
        assert!(text.starts_with(&format!("cluster c is {verdict}: ")), "{text}");
        let problems: Vec<_> =
            text.lines().filter_map(|line| line.strip_prefix("problem: ")).collect();
        assert_eq!(problems.len(), expected.len(), "{text}");
        assert!(problems.iter().zip(expected).all(|(one, start)| one.starts_with(start)), "{text}");
    }
}

const NO_ROUTE: &str = "not connected";

fn lose_leader(status: &mut Status) {
    (status.role, status.leader) = ("pre-candidate".into(), None);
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
    assert_eq!(survey.summary(), expected);
    assert!(!survey.0.is_unsettled());
}

/// Returns a survey in which the members have these numbers of tokens.
fn with_tokens(counts: [u64; 3]) -> Case {
    let summary = |count: u64| {
        let summary = json!({ "tokens": count, "client_certificates": false, "tls": true,
            "digest": count.to_string() });
        serde_json::from_value(summary).expect("a summary")
    };
    (1..).zip(counts).fold(Case::healthy(), |survey, (id, count)| {
        survey.report(id, |own| own.access = summary(count))
    })
}

#[test]
fn open_data_member_among_secured_ones_is_a_problem() {
    with_tokens([1, 1, 0]).assert("degraded", &["clients of member 3 can read and change all"]);
    with_tokens([1, 1, 0]).witness("standby", Some(true)).assert("healthy", &[]);
    for counts in [[0; 3], [2; 3]] {
        assert_eq!(with_tokens(counts).summary(), Case::healthy().summary());
    }
}

#[test]
fn different_access_rules_are_warnings() {
    let survey =
        with_tokens([2, 1, 2]).report(3, |own| own.access.as_mut().expect("set").tls = false);
    survey.assert("healthy", &[]);

    let text = survey.summary().replace("\n    ", " ");
    assert!(text.contains("between members 1, 3 (2 tokens) and member 2 (1 token)"), "{text}");
    assert!(text.contains("TLS is disabled only on member 3"), "{text}");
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
    assert_eq!(survey.text(Detail::Verbose), expected);
}

#[test]
fn lost_quorum_or_leader_is_unavailable() {
    let (two, three) = ("member 2 is unreachable", "member 3 is unreachable");
    // Member 1 still believes in its leader.
    let cut_off = Case::healthy().frozen(2).frozen(3);
    cut_off.assert("unavailable", &["only 1 of 3 voters can be reached", two, three]);
    let no_leader = "a quorum of the voters is running, but has no leader";
    Case::healthy().killed(2).assert("unavailable", &[no_leader, two]);
    let electing = (1..=3).fold(Case::healthy(), |survey, id| survey.with(id, lose_leader));
    electing.assert("unavailable", &[no_leader]);
    assert!(electing.0.is_unsettled());
    let full = |one: &mut Status| one.disk = DiskStatus { state: DiskState::Full, for_ms: 1500 };
    let problems = ["only 1 of 3 voters accept", three, "member 1: disk full for 1500 ms"];
    Case::healthy().killed(3).with(1, full).assert("unavailable", &problems);
    let forming = Case::healthy().killed(2).killed(3).with(1, |one| {
        (one.formed, one.role, one.leader) = (false, "forming".into(), None);
    });
    forming.assert("unavailable", &["no member that responded belongs to a formed", two, three]);
}

#[test]
fn stalled_majority_is_unavailable_unless_the_stall_is_short() {
    let stalled_for = |for_ms| {
        let stall = |own: &mut Status| own.disk = DiskStatus { state: DiskState::Stalled, for_ms };
        Case::healthy().with(1, stall).with(3, stall)
    };

    let problems = ["only 1 of 3 voters accept", "member 1: disk stalled", "member 3: disk"];
    stalled_for(4_000).assert("unavailable", &problems);
    stalled_for(900).assert("degraded", &problems[1..]);
}

#[test]
fn waiting_leader_is_unavailable_only_without_progress() {
    let survey =
        Case::healthy().report(2, |two| two.writes.get_or_insert_default().commit_wait_ms = 9_000);
    survey.assert("healthy", &[]);
    assert!(survey.0.is_unsettled());

    let survey = survey.report(2, |two| two.writes.get_or_insert_default().commit_stalled = true);
    survey.assert("unavailable", &["no entry has committed for 9000 ms"]);
}

#[test]
fn slow_disk_is_a_warning_with_its_sync_time() {
    let survey = Case::healthy().report(3, |three| {
        let writes = three.writes.get_or_insert_default();
        writes.sync_ms = 800;
        writes.disk_slow = true;
    });

    survey.assert("healthy", &[]);
    assert!(survey.summary().contains("warning: member 3: disk slow, 800 ms per sync"));
}

#[test]
fn distant_member_causes_a_warning_only_as_leader() {
    let summary_with_distant = |distant: u64| {
        let measure = |own: &mut Status| {
            for peer in &mut own.members {
                let is_far = own.node == distant || peer.node == distant;
                peer.round_trip_us = Some(if is_far { 2_000_000 } else { 1_000 });
            }
        };
        (1..=3).fold(Case::healthy(), |survey, id| survey.with(id, measure)).summary()
    };

    let text = summary_with_distant(2);
    assert!(text.contains("warning: the leader's round trip to a quorum is 2000 ms"), "{text}");
    assert!(text.contains("`holm transfer --to 1`"), "{text}");
    assert!(!summary_with_distant(3).contains("warning"));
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
    assert!(learner.summary().contains("3       north   learner "));
}

#[test]
fn faulty_member_degrades_the_cluster() {
    type Fault = fn(&mut Status);
    let faults: [(Fault, &str); 11] = [
        (|own| own.role = "diverged".into(), "member 3 has diverged"),
        (|own| own.role = "starting".into(), "member 3 is starting"),
        (|own| own.role = "repairing".into(), "member 3 has lost entries to corruption"),
        (|own| own.role = "stopped".into(), "member 3 has stopped"),
        (|own| (own.role, own.formed) = ("waiting".into(), false), "member 3 has empty storage"),
        (|own| own.epoch = Some("1".repeat(16)), "member 3 and member 2 are in different epochs"),
        (|own| (own.term, own.leader) = (9, None), "member 3 does not follow the leader"),
        (|own| own.disk.state = DiskState::Stalled, "member 3: disk stalled"),
        (|own| own.secrets.insert(0, "8a".into()), "the secret that member 3 uses is unknown"),
        (
            |own| own.members[0].last_error = Some("has lost data that it acknowledged".into()),
            "member 1 has lost data",
        ),
        (
            |own| {
                own.members[0].last_error =
                    Some("its binary is too old for the cluster's state; upgrade it".into())
            },
            "member 1 is refused: its binary is too old",
        ),
    ];
    for (fault, problem) in faults {
        Case::healthy().with(3, fault).assert("degraded", &[problem]);
    }
    let problem = "member 3 is unreachable: it did not respond";
    Case::healthy().frozen(3).assert("degraded", &[problem]);
}

#[test]
fn repair_at_startup_counts_no_voters() {
    let one = Status { role: "repairing".into(), leader: None, term: 9, ..status(1, 0) };
    let survey = Case::default().endpoint("a", Ok(one));
    survey.assert("unavailable", &["no member that responded has opened", "member 1 has lost"]);
    assert!(!survey.summary().contains("0 of 0"));
    let survey = survey.endpoint("b", Ok(Status { leader: None, ..status(3, 3) }));
    assert!(survey.summary().contains("2 of 3 members up"), "{}", survey.summary());
}

#[test]
fn separate_clusters_are_the_first_problem() {
    let clusters =
        |ids: &[&str]| parse(ids.iter().map(|id| json!({ "id": id, "members": [1] })).collect());
    let in_first = |own: &mut MemberReport| own.clusters = clusters(&["a"]);
    let mut survey = Case::healthy().report(1, in_first).report(2, in_first);
    survey.assert("healthy", &[]);

    // Only the endpoints show the split.
    let mut four = MemberReport::from(status(4, 4));
    four.clusters = clusters(&["b"]);
    survey.0.endpoints.push(("b".into(), Ok(four)));
    survey.assert("degraded", &["2 separate clusters"]);

    // Only a member that is no endpoint knows of it.
    let survey = Case::healthy().frozen(3).report(2, |two| two.clusters = clusters(&["a", "b"]));
    survey.assert("degraded", &["2 separate clusters", "member 3 is unreachable"]);
}

#[test]
fn hints_for_wiped_members_need_no_quorum() {
    let wipe = |own: &mut Status| {
        own.role = "waiting".into();
        own.formed = false;
        own.leader = None;
    };
    let says = |survey: &Case, text| survey.summary().replace("\n    ", " ").contains(text);

    let survey = Case::healthy().with(3, wipe);
    assert!(says(&survey, "holm members replace 3"));

    let survey = survey.with(2, wipe).with(1, lose_leader);
    assert!(says(&survey, "holm recover") && !says(&survey, "holm members replace"));

    let survey = survey.with(1, wipe).with(1, |own| own.role = "forming".into());
    assert!(says(&survey, "restart members 2, 3 with --bootstrap-if-empty"));
}

#[test]
fn first_epoch_of_old_member_is_healthy() {
    let survey = Case::healthy().with(3, |old| old.epoch = Some("00003fa2c1d05b7e".into()));
    survey.assert("healthy", &[]);
}

#[test]
fn lag_counts_if_large_or_stuck() {
    let earlier = Case::healthy().with(3, |three| three.applied = 20).with_baseline();
    let survey = earlier.with(3, |three| three.applied = 30);
    survey.assert("healthy", &[]);
    let survey = survey.with_baseline();
    survey.assert("degraded", &["member 3 is 10 entries behind, and applied none during"]);
    let survey = Case::healthy().with(1, |one| one.applied = 20_000);
    let survey = survey.with(2, |two| (two.commit, two.applied) = (20_040, 20_040));
    survey.assert("degraded", &["member 3 is 20000 entries behind"]);
}

#[test]
fn filling_store_warns_then_degrades() {
    let with_mib = |mib: u64| {
        let store =
            json!({ "keys": 1, "bytes": mib << 20, "limit_bytes": 100 << 20, "limit_node": 2 });
        Case::healthy().report(1, |one| one.store = parse(store))
    };
    assert_eq!(with_mib(79).summary(), Case::healthy().summary());
    assert!(with_mib(79).text(Detail::Verbose).contains("the store is 79 % full"));
    with_mib(80).assert("healthy", &[]);
    let warning = "warning: the store is 80 % full (80.0 MiB of 100.0 MiB, the limit of member 2)";
    assert!(with_mib(80).summary().contains(warning), "{}", with_mib(80).summary());
    with_mib(100).assert("degraded", &["the store is 100 % full"]);
}

#[test]
fn relays_are_normal_only_between_islands() {
    let relayed = || Case::healthy().route(1, 3, "via 2");
    relayed().assert("degraded", &["member 3 reaches member 1 only via 2"]);
    let move_three = |own: &mut Status| own.members[2].island = "south".into();
    (1..=3).fold(relayed(), |survey, id| survey.with(id, move_three)).assert("healthy", &[]);
    let problems = ["member 3 is connected, but", "member 1 has no route to member 3"];
    Case::healthy().route(1, 3, NO_ROUTE).frozen(3).assert("degraded", &problems);
}

#[test]
fn partitioned_endpoint_is_reported() {
    let mut three = status(3, 3);
    lose_leader(&mut three);
    three.members[..2].iter_mut().for_each(|member| member.reached = NO_ROUTE.into());
    let survey = Case::healthy().endpoint("c", Ok(three));
    let problems = ["member 3 does not follow", "member 3 has no route to members 1, 2"];
    survey.killed(3).assert("degraded", &problems);
}

#[test]
fn second_process_counts_while_refused() {
    let survey = Case::healthy().with(1, |one| {
        one.refused = [("runs_twice".into(), 5)].into();
        one.members[2].last_error = Some("member 3 runs twice".into());
    });
    survey.assert("degraded", &["member 3 runs twice"]);
    let survey = survey.with_baseline();
    survey.assert("healthy", &[]);
    assert!(survey.0.is_unsettled(), "the count may rise");
}

#[test]
fn wrong_endpoints_are_reported() {
    let survey = Case::healthy()
        .endpoint("a", Ok(Status { incarnation: IncarnationNumber(7), ..status(1, 3) }))
        .endpoint("b", Ok(Status { cluster: "other".into(), term: 9, ..status(2, 3) }))
        .endpoint("c", Err("gone".into()))
        .endpoint("d", Ok(Status { leader: None, ..status(4, 3) }));
    let problems = [
        "member 4 is not in the cluster",
        "a:7680 is member 1 of another cluster",
        "b:7680 is member 2 of another cluster, named other",
        "c:7680 did not respond: gone",
    ];
    survey.assert("degraded", &problems);
    // Without the members' statuses, one endpoint proves nothing about the others.
    let alone = Case::default().endpoint("b", Ok(status(2, 3)));
    alone.assert("degraded", &["member 1 is connected, but", "member 3 is connected, but"]);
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
    let report = survey.text(Detail::Verbose);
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
    let report = survey.text(Detail::Verbose);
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
    assert_eq!(survey.text(Detail::Verbose), survey.summary() + details);
}

#[test]
fn epochs_are_shown_after_recovery() {
    let survey = Case::healthy().with(2, |two| two.epoch = Some("0001c0ffee000000".into()));
    let report = survey.text(Detail::Verbose);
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
fn response_of_older_collector_is_completed() {
    let witness = json!({ "node": 3, "state": "standby", "redundant": true });
    let members = json!([{ "node": 1, "status": status(1, 3) }, { "node": 2, "error": "gone" }]);
    let mut body = json!({ "asked": 1, "members": members, "witness": witness });

    let cluster = parse_cluster(&mut body).expect("valid");
    assert_eq!(json!(cluster.member(1).expect("it has responded").witness), witness);

    let mut one = json!(status(1, 3));
    one["witness"] = witness;
    one["error_causes"] = json!([]);
    let expected = [json!({ "member": 1, "status": one }), json!({ "member": 2, "error": "gone" })];
    assert_eq!(list_members(&body, &cluster), expected);
}

#[test]
fn problems_have_codes_and_members() {
    let codes = |survey: Case| {
        let diagnosis = survey.0.diagnose(UNIX_EPOCH);
        let codes: Vec<_> =
            diagnosis.problems.iter().map(|problem| (problem.code, problem.node)).collect();
        json!([diagnosis.verdict, codes])
    };

    let survey = Case::healthy().killed(3).report(2, |two| two.reload_error = Some("x".into()));
    assert_eq!(codes(survey), json!(["degraded", [["unreachable", 3], ["reload_rejected", 2]]]));

    let survey = Case::default().endpoint("a", Err("gone".into()));
    assert_eq!(codes(survey), json!(["unavailable", [["endpoint", null]]]));
}

#[test]
fn active_witness_degrades_and_warns() {
    let standby = Case::healthy().witness("standby", Some(true));
    standby.assert("healthy", &[]);
    let text = standby.summary();
    assert!(text.contains("\nmember 3 is the witness, and is on standby\n"), "{text}");
    assert!(text.contains("north   witness ") && !text.contains("warning"), "{text}");
    let catching_up = Case::healthy().witness("active", Some(false));
    catching_up.assert("degraded", &["too few data voters"]);
    assert!(catching_up.0.is_unsettled() && !standby.0.is_unsettled());
    assert!(Case::healthy().witness("unknown", None).0.is_unsettled());
    assert!(catching_up.summary().contains("warning: recent writes exist at one site only"));
}

#[test]
fn fatal_loss_degrades_only_cluster_with_witness() {
    let report = json!({ "losses": [], "warnings": ["a site is too large; balance the sites"] });
    let survey = Case::healthy().report(1, |one| one.fault_tolerance = parse(report));
    survey.assert("healthy", &[]);
    assert!(survey.summary().contains("warning: a site is too large"));
    survey.witness("standby", Some(true)).assert("degraded", &["not every site may fail"]);
}

#[test]
fn emptied_member_is_no_part_of_quorum() {
    let empty = |it: &mut Status| (it.role, it.leader, it.formed) = ("waiting".into(), None, false);
    let survey = Case::healthy().killed(2).with(1, lose_leader).with(3, empty);
    survey.assert("unavailable", &["only 1 of 3 voters", "member 2 is unreach", "member 3"]);
}

#[test]
fn reverted_witness_is_not_restored() {
    let error = Some("has lost data that it acknowledged".into());
    let survey = Case::healthy().with(1, |one| one.members[2].last_error = error);
    assert!(survey.summary().contains("hint: start it on the newest copy"));
    assert!(survey.witness("unknown", None).summary().contains("hint: never restore a witness"));
}

#[test]
fn witness_ahead_explains_missing_leader() {
    let survey = |last| {
        let survey = Case::healthy().witness("unknown", None).killed(2).with(1, lose_leader);
        survey.with(3, |witness| (witness.leader, witness.last) = (None, last))
    };
    survey(9).assert("unavailable", &["the running members lack log", "member 2 is unreach"]);
    survey(0).assert("unavailable", &["a quorum of the voters is", "member 2 is unreachable"]);
}

#[test]
fn other_program_degrades_but_held_upgrade_warns() {
    let error = "it runs a, not b; run the same program on all data members".to_owned();
    let survey = Case::healthy().with(2, |two| two.members[2].last_error = Some(error));
    survey.assert("degraded", &["member 3 is refused: it runs a, not b"]);
    let versions = json!({ "state_version": 4, "members": [{ "node": 3, "holds_back": "a; b" }] });
    let mut survey = Case::healthy();
    survey.0.cluster.versions = parse(versions);
    survey.assert("healthy", &[]);
    assert!(survey.summary().ends_with("4\nmember 3: unknown build\n\nwarning: a\nhint: b\n"));
}

#[test]
fn reported_causes_override_the_wording() {
    let survey = |error: &str, causes| {
        let survey =
            Case::healthy().with(2, |leader| leader.members[2].last_error = Some(error.into()));
        survey.report(2, |leader| leader.error_causes = parse(causes))
    };
    let reworded = |cause| survey("new words; a hint", json!([{ "node": 3, "cause": cause }]));

    reworded("rolled_back").assert("degraded", &["member 3 has lost data"]);
    reworded("outdated").assert("degraded", &["member 3 is refused: new words"]);
    reworded("other_state_machine").assert("degraded", &["member 3 is refused: new words"]);
    reworded("of_a_later_version").assert("degraded", &["member 3 is refused: new words"]);

    let count_clone = |leader: &mut Status| leader.refused = [("runs_twice".into(), 1)].into();
    let cloned = reworded("runs_twice").with(2, count_clone);
    cloned.assert("degraded", &["member 3 runs twice"]);

    survey("a proxy has lost data that it acknowledged", json!([])).assert("healthy", &[]);
}
