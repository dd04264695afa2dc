//! Tests of verdicts and problems, on constructed surveys.

use crate::cluster::members::{IncarnationNumber, MemberRole};
use crate::health::certificate::{CertificateStatus, PLAUSIBLE_FROM};
use crate::health::diagnosis::describe_short_lived;
use crate::health::report::MemberReport;
use crate::health::status::{DiskState, DiskStatus, Status};
use crate::health::witness::WitnessState;
use crate::testing::survey::{Case, NO_ROUTE, status};
use serde_json::json;
use std::time::{Duration, UNIX_EPOCH};

impl Case {
    /// Returns a line for each problem and for its hint.
    fn problems(&self) -> String {
        let mut text = String::new();
        for problem in self.0.diagnose(UNIX_EPOCH).problems {
            text +=
                &format!("{}: {}\nhint: {}\n", problem.severity, problem.description, problem.hint);
        }
        text
    }
}

fn parse<T: serde::de::DeserializeOwned>(value: serde_json::Value) -> T {
    serde_json::from_value(value).expect("valid")
}

fn lose_storage(status: &mut Status) {
    status.role = "waiting".into();
    status.leader = None;
    status.formed = false;
}

fn lose_leader(status: &mut Status) {
    status.role = "pre-candidate".into();
    status.leader = None;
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
    with_tokens([1, 1, 0]).witness(WitnessState::Standby, Some(true)).assert("healthy", &[]);
    for counts in [[0; 3], [2; 3]] {
        assert_eq!(with_tokens(counts).problems(), Case::healthy().problems());
    }
}

#[test]
fn different_access_rules_are_warnings() {
    let survey =
        with_tokens([2, 1, 2]).report(3, |own| own.access.as_mut().expect("set").tls = false);
    survey.assert("healthy", &[]);

    let text = survey.problems();
    assert!(text.contains("between members 1, 3 (2 tokens) and member 2 (1 token)"), "{text}");
    assert!(text.contains("TLS is disabled only on member 3"), "{text}");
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
    assert!(survey.problems().contains("warning: member 3: disk slow, 800 ms per sync"));
}

#[test]
fn distant_member_causes_a_warning_only_as_leader() {
    let problems_with_distant = |distant: u64| {
        let measure = |own: &mut Status| {
            for peer in &mut own.members {
                let is_far = own.node == distant || peer.node == distant;
                peer.round_trip_us = Some(if is_far { 2_000_000 } else { 1_000 });
            }
        };
        (1..=3).fold(Case::healthy(), |survey, id| survey.with(id, measure)).problems()
    };

    let text = problems_with_distant(2);
    assert!(text.contains("warning: the leader's round trip to a quorum is 2000 ms"), "{text}");
    assert!(text.contains("`holm transfer --to 1`"), "{text}");
    assert!(!problems_with_distant(3).contains("warning"));
}

#[test]
fn faulty_member_degrades_the_cluster() {
    type Fault = fn(&mut Status);
    let faults: [(Fault, &str); 9] = [
        (|own| own.role = "diverged".into(), "member 3 has diverged"),
        (|own| own.role = "starting".into(), "member 3 is starting"),
        (|own| own.role = "repairing".into(), "member 3 has lost entries to corruption"),
        (|own| own.role = "stopped".into(), "member 3 has stopped"),
        (|own| (own.role, own.formed) = ("waiting".into(), false), "member 3 has empty storage"),
        (|own| own.epoch = Some("1".repeat(16)), "member 3 and member 2 are in different epochs"),
        (|own| (own.term, own.leader) = (9, None), "member 3 does not follow the leader"),
        (|own| own.disk.state = DiskState::Stalled, "member 3: disk stalled"),
        (|own| own.secrets.insert(0, "8a".into()), "the secret that member 3 uses is unknown"),
    ];
    for (fault, problem) in faults {
        Case::healthy().with(3, fault).assert("degraded", &[problem]);
    }
    let problem = "member 3 is unreachable: it did not respond";
    Case::healthy().frozen(3).assert("degraded", &[problem]);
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
    let says = |survey: &Case, text| survey.problems().contains(text);

    let survey = Case::healthy().with(3, wipe);
    assert!(says(&survey, "holm members replace 3"));

    let survey = survey.with(2, wipe).with(1, lose_leader);
    assert!(says(&survey, "holm recover") && !says(&survey, "holm members replace"));

    let survey = survey.with(1, wipe).with(1, |own| own.role = "forming".into());
    assert!(
        says(&survey, "replace members 2, 3") && says(&survey, "never run, run `holm mark-new`")
    );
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
fn refusal_under_its_id_hides_no_stopped_member() {
    let survey = |cause| {
        let causes = parse(json!([{ "node": 3, "cause": cause }]));
        let survey = Case::healthy().killed(3).report(1, |one| one.error_causes = causes);
        survey.with(1, |one| one.members[2].last_error = Some("a stray was refused".into()))
    };

    for cause in ["other_secret", "handshake"] {
        let problem = "member 3 is unreachable: member 1 reports that a stray was refused";
        survey(cause).assert("degraded", &[problem]);
    }
    survey("rolled_back").assert("degraded", &["member 3 has lost", "member 3 is unreachable"]);
}

#[test]
fn short_lived_certificate_is_shown_until_it_is_a_problem() {
    let hour = Duration::from_hours(1);
    let issued_at = UNIX_EPOCH + PLAUSIBLE_FROM;
    let lines = |lifetime: Duration, age: Duration| {
        let certificate = CertificateStatus {
            not_before_s: PLAUSIBLE_FROM.as_secs(),
            not_after_s: (PLAUSIBLE_FROM + lifetime).as_secs(),
            ..CertificateStatus::default()
        };
        let survey = Case::healthy().report(1, |one| one.certificates = vec![certificate]);
        describe_short_lived(&survey.0, issued_at + age).len()
    };

    assert_eq!(lines(24 * hour, hour), 1);
    assert_eq!(lines(24 * hour, 23 * hour), 0);
    assert_eq!(lines(1_000 * hour, hour), 0);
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
fn fatal_loss_degrades_only_cluster_with_witness() {
    let report = json!({ "losses": [], "warnings": ["a site is too large; balance the sites"] });
    let survey = Case::healthy().report(1, |one| one.fault_tolerance = parse(report));
    survey.assert("healthy", &[]);
    assert!(survey.problems().contains("warning: a site is too large"));
    survey
        .witness(WitnessState::Standby, Some(true))
        .assert("degraded", &["not every site may fail"]);
}

#[test]
fn emptied_member_is_no_part_of_quorum() {
    let survey = Case::healthy().killed(2).with(1, lose_leader).with(3, lose_storage);
    survey.assert("unavailable", &["only 1 of 3 voters", "member 2 is unreach", "member 3"]);
}

#[test]
fn empty_collector_takes_roles_from_leader() {
    use MemberRole::{Learner, Voter};

    let survey = Case::healthy().with(1, lose_storage).with(3, lose_storage);
    let roles = [(1, Learner), (2, Voter), (3, Learner)].into();
    let survey = survey.report(2, |leader| leader.roles = roles);
    survey.assert("degraded", &["member 1 has empty storage", "member 3 has empty storage"]);
}

#[test]
fn reverted_witness_is_not_restored() {
    let causes = parse(json!([{ "node": 3, "cause": "rolled_back" }]));
    let survey = Case::healthy().report(1, |one| one.error_causes = causes);
    assert!(survey.problems().contains("hint: start it on the newest copy"));
    assert!(
        survey
            .witness(WitnessState::Unknown, None)
            .problems()
            .contains("hint: never restore a witness")
    );
}

#[test]
fn witness_ahead_explains_missing_leader() {
    let survey = |last| {
        let survey =
            Case::healthy().witness(WitnessState::Unknown, None).killed(2).with(1, lose_leader);
        survey.with(3, |witness| (witness.leader, witness.last) = (None, last))
    };
    survey(9).assert("unavailable", &["the running members lack log", "member 2 is unreach"]);
    survey(0).assert("unavailable", &["a quorum of the voters is", "member 2 is unreachable"]);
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
    reworded("runs_twice").assert("degraded", &["member 3 runs twice"]);

    survey("a proxy has lost data that it acknowledged", json!([])).assert("healthy", &[]);
}

#[test]
fn member_whose_readmission_was_lost_needs_another() {
    let listing = |incarnation| {
        let survey = Case::healthy().report(3, |own| {
            lose_leader(&mut own.status);
            own.status.incarnation = IncarnationNumber(7);
        });
        survey.report(2, |own| own.incarnations = [(3, IncarnationNumber(incarnation))].into())
    };

    assert!(listing(6).problems().contains("run `holm members replace 3`"));
    assert!(listing(7).problems().contains("member 3 does not follow the leader"));
}
