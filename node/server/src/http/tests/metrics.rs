//! Tests of `/metrics`: conformance to the Prometheus text format 0.0.4, checked by
//! [`parse_families`], and the values of the peer metrics.

use super::*;
use holm_runtime::config::metrics::{Metrics, MetricsRecorder};
use holm_runtime::health::diagnosis::ProblemCode;
use holm_runtime::health::report::{ClusterReport, MemberReport};
use holm_runtime::health::status::{LinksStatus, MemberStatus};
use std::collections::{BTreeMap, BTreeSet};

/// Returns the status of the leader of a four-member cluster, with one peer for each kind of route.
fn status() -> Status {
    Status {
        cluster: "c\"1\\\n".into(),
        node: 1,
        role: "leader".into(),
        term: 3,
        leader: Some(1),
        commit: 10,
        applied: 9,
        last: 12,
        members: members(),
        links: [(1, vec![2]), (2, vec![1, 3])]
            .map(|(node, links)| LinksStatus { node, links })
            .into(),
        refused: [("secret".into(), 9)].into(),
        snapshot: 4,
        log_bytes: 100,
        proposals: 6,
        elections: 1,
        ..Status::default()
    }
}

fn members() -> Vec<MemberStatus> {
    let member = |node, reached: &str| MemberStatus {
        node,
        island: "south".into(),
        reached: reached.into(),
        ..MemberStatus::default()
    };
    vec![
        member(1, "self"),
        MemberStatus {
            matched: Some(7),
            trails: Some(5),
            round_trip_us: Some(417),
            sent_bytes: 1200,
            received_bytes: 3400,
            ..member(2, "inbound")
        },
        MemberStatus { round_trip_us: Some(1_200_001), received_bytes: 56, ..member(3, "via 2") },
        MemberStatus {
            lost: [("no_link".into(), 7), ("queue_full".into(), 1)].into(),
            last_error: Some("connecting failed".into()),
            ..member(4, "not connected")
        },
    ]
}

fn sample_metrics() -> Metrics {
    let recorder = MetricsRecorder::default();
    recorder.record_round_trip(2, Duration::from_micros(417));
    recorder.record_round_trip(3, Duration::from_micros(1_200_001));
    recorder.record_leader_change();
    recorder.snapshot()
}

/// A parsed metric family: its type, and its samples by name suffix (for histograms) and labels.
#[derive(Debug, Default)]
pub(super) struct Family {
    kind: String,
    samples: BTreeMap<(String, Labels), f64>,
}

type Labels = Vec<(String, String)>;

impl Family {
    /// Returns whether every series of a histogram is consistent: the bucket bounds increase, the
    /// counts never decrease, the `+Inf` bucket equals `_count`, and `_sum` is present.
    fn is_consistent(&self) -> bool {
        let value_of = |suffix: &str, labels: &Labels| {
            self.samples.get(&(suffix.to_owned(), labels.clone())).copied()
        };
        let mut series: BTreeMap<Labels, Vec<(f64, f64)>> = BTreeMap::new();
        for ((suffix, labels), count) in &self.samples {
            let (mut labels, mut bound) = (labels.clone(), None);
            labels.retain(|(name, text)| {
                let is_bound = name == "le";
                if is_bound {
                    bound = text.parse().ok();
                }
                !is_bound
            });
            let buckets = series.entry(labels).or_default();
            match (suffix.as_str(), bound) {
                ("_bucket", Some(bound)) => buckets.push((bound, *count)),
                ("_sum" | "_count", None) => {}
                _ => return false,
            }
        }
        series.iter_mut().all(|(labels, buckets)| {
            buckets.sort_by(|one, other| one.0.total_cmp(&other.0));
            let rising =
                buckets.windows(2).all(|pair| pair[0].0 < pair[1].0 && pair[0].1 <= pair[1].1);
            let all = buckets.last().filter(|(bound, _)| *bound == f64::INFINITY);
            rising
                && all.map(|(_, count)| *count) == value_of("_count", labels)
                && value_of("_sum", labels).is_some()
        })
    }
}

/// Parses and validates Prometheus text into metric families, or returns a description of the first
/// error.
pub(super) fn parse_families(text: &str) -> Result<BTreeMap<String, Family>, String> {
    let mut found: BTreeMap<String, Family> = BTreeMap::new();
    let mut current = String::new();
    if !text.ends_with('\n') {
        return Err("the last line has no end".into());
    }
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        if let Some(help) = line.strip_prefix("# HELP ") {
            let (name, help) = help.split_once(' ').ok_or(format!("no help: {line}"))?;
            let expected = format!("# TYPE {name} ");
            let kind = lines.next().and_then(|line| line.strip_prefix(&expected));
            let kind = kind.ok_or(format!("no type behind: {line}"))?;
            let counts = name.ends_with("_total");
            let is_valid_kind = (kind == "counter" && counts) || (kind == "gauge" && !counts);
            let is_valid_kind = is_valid_kind || (kind == "histogram" && !counts);
            if help.is_empty() || !is_name(name) || !is_valid_kind {
                return Err(format!("a family that is none: {line}, {kind}"));
            }
            let family = Family { kind: kind.into(), ..Family::default() };
            if found.insert(name.into(), family).is_some() {
                return Err(format!("twice: {line}"));
            }
            current = name.into();
            continue;
        }
        parse_sample(line, &current, &mut found)?;
    }
    let inconsistent =
        found.iter().find(|(_, family)| family.kind == "histogram" && !family.is_consistent());
    inconsistent
        .map_or(Ok(()), |(name, family)| Err(format!("{name} is not whole: {family:?}")))?;
    Ok(found)
}

/// Parses and validates one sample line, and adds the sample to the `current` family.
fn parse_sample(
    line: &str,
    current: &str,
    found: &mut BTreeMap<String, Family>,
) -> Result<(), String> {
    let (series, value) = line.rsplit_once(' ').ok_or(format!("no value: {line}"))?;
    let (name, labels) = match series.split_once('{') {
        Some((name, rest)) => (name, parse_labels(rest).ok_or(format!("no labels: {line}"))?),
        None => (series, Vec::new()),
    };
    let value: f64 = value.parse().map_err(|_| format!("no number: {line}"))?;
    let family = found.get_mut(current).ok_or(format!("behind no family: {line}"))?;
    let suffix = name.strip_prefix(current).ok_or(format!("not behind its family: {line}"))?;
    if (family.kind == "histogram") == suffix.is_empty() {
        return Err(format!("not behind its family: {line}"));
    }
    let names =
        |labels: &Labels| -> Vec<String> { labels.iter().map(|(name, _)| name.clone()).collect() };
    let distinct: BTreeSet<_> = names(&labels).into_iter().collect();
    let mut others = family.samples.keys().filter(|(other, _)| other == suffix);
    let has_same_labels = others.all(|(_, other)| names(other) == names(&labels));
    if !value.is_finite() || value < 0.0 || distinct.len() < labels.len() || !has_same_labels {
        return Err(format!("a sample that is none: {line}"));
    }
    match family.samples.insert((suffix.into(), labels), value) {
        None => Ok(()),
        Some(_) => Err(format!("twice: {line}")),
    }
}

fn is_name(text: &str) -> bool {
    let letter = |c: char| c.is_ascii_alphabetic() || c == '_';
    text.starts_with(letter) && text.chars().all(|c| letter(c) || c.is_ascii_digit())
}

/// Parses a label list that follows the opening brace, such as `a="x",b="y"}`.
fn parse_labels(mut rest: &str) -> Option<Vec<(String, String)>> {
    let mut found = Vec::new();
    loop {
        let (name, value) = rest.split_once("=\"")?;
        let (mut text, mut chars) = (String::new(), value.chars());
        loop {
            match chars.next()? {
                '"' => break,
                '\\' => text.push(match chars.next()? {
                    'n' => '\n',
                    c @ ('\\' | '"') => c,
                    _ => return None,
                }),
                c => text.push(c),
            }
        }
        found.push((is_name(name).then(|| name.to_owned())?, text));
        rest = match chars.as_str().split_at_checked(1)? {
            ("}", "") => return Some(found),
            (",", rest) => rest,
            _ => return None,
        };
    }
}

fn render_sample() -> String {
    let metrics = HttpMetrics::default();
    metrics.record("/v1/counters/{name}", &Method::POST, StatusCode::OK, Duration::from_millis(1));
    let node_metrics = sample_metrics();
    let courier = json!({ "name": "plant", "terms": { "key": holm_runtime::PublicKey([7; 32]) },
        "held_keys": 3, "held_revision": 9, "packed_at_ms": 1, "given_revision": 0, "answered": 0,
        "open_requests": 2, "unconfirmed_answers": 1, "imported_at_ms": 2 });
    let couriers = [serde_json::from_value(courier).expect("a summary")];
    let refused = Gate::default().rejections();
    let store = json!({ "keys": 2, "bytes": 900, "limit_bytes": 1_024, "limit_node": 1 });
    let certificate = json!({ "setting": "tls_cert", "position": 2, "subject": "a",
        "not_before_s": 5, "not_after_s": 7 });
    let state = json!({ "state_version": 1, "supported_state_version": 2 });
    let mut timeouts = holm_runtime::Timeouts::default();
    (timeouts.base_election_timeout_ms, timeouts.election_timeout_ms) = (150, 2_400);
    let witness = json!({ "node": 3, "state": "active", "redundant": false });
    let witness = serde_json::from_value(witness).expect("a status");
    let loss = json!({ "site": "a", "members": [1], "keeps_quorum": false, "keeps_writes": true });
    let writes = json!({ "sync_ms": 800, "disk_slow": true, "commit_wait_ms": 1_500,
        "commit_stalled": false });

    let mut report = MemberReport::from(status());
    report.writes = serde_json::from_value(writes).expect("a report");
    report.timeouts = timeouts;
    report.witness = Some(witness);
    report.clusters = vec![<_>::default(); 3];
    report.fault_tolerance.get_or_insert_default().losses =
        vec![serde_json::from_value(loss).expect("a loss")];
    report.state = serde_json::from_value(state).expect("a state");
    report.store = serde_json::from_value(store).expect("a usage");
    report.certificates = vec![serde_json::from_value(certificate).expect("a certificate")];

    metrics.render(&crate::http::metrics::MemberMetrics {
        report: &report,
        diagnosis: Some(&ClusterReport::from(report.clone()).diagnose(std::time::UNIX_EPOCH)),
        node_metrics: &node_metrics,
        proposal_latency: &node_metrics.turns,
        rejections: &refused,
        couriers: &couriers,
    })
}

#[test]
fn metrics_are_valid_prometheus_text() {
    let text = render_sample();
    let found = parse_families(&text).unwrap_or_else(|error| panic!("{error} in:\n{text}"));
    let empty: Vec<_> = found.iter().filter(|(_, family)| family.samples.is_empty()).collect();
    assert!(empty.is_empty(), "{empty:?}");
    let (_, labels) = found["holm_info"].samples.keys().next().expect("one");
    let name = &labels[0];
    assert_eq!(name, &("cluster".into(), "c\"1\\\n".into()), "what was escaped comes back");
    for (name, family) in &found {
        assert_eq!(family.kind == "counter", name.ends_with("_total"), "{name}");
    }
}

#[test]
fn slow_disk_is_named_with_its_sync_time() {
    let families = parse_families(&render_sample()).expect("valid text");
    for (name, expected) in [
        ("holm_disk_slow", 1.0),
        ("holm_disk_sync_seconds", 0.8),
        ("holm_commit_wait_seconds", 1.5),
        ("holm_commit_stalled", 0.0),
        ("holm_other_clusters", 2.0),
    ] {
        assert_eq!(families[name].samples.values().next(), Some(&expected), "{name}");
    }
}

#[test]
fn parser_rejects_invalid_text() {
    let valid = "# HELP a_total A.\n# TYPE a_total counter\na_total{b=\"c\"} 1\n";
    assert!(parse_families(valid).is_ok());
    for (from, to) in [
        ("# HELP a_total A.\n", ""),
        ("# TYPE a_total counter\n", ""),
        ("# TYPE a_total counter", "# TYPE a_total gauge"),
        ("a_total{b=\"c\"} 1\n", "a_total{b=\"c\"} 1"),
        ("a_total{b=\"c\"} 1", "b_total{b=\"c\"} 1"),
        ("a_total{b=\"c\"} 1", "a_total{b=\"c\"} x"),
        ("a_total{b=\"c\"} 1", "a_total{b=\"c\"} NaN"),
        ("a_total{b=\"c\"} 1", "a_total{b=\"c\"}"),
        ("a_total{b=\"c\"} 1", "a_total{b=\"c\"} 1\na_total{b=\"c\"} 2"),
        ("a_total{b=\"c\"} 1", "a_total{b=\"c\"} 1\na_total{d=\"c\"} 2"),
        ("a_total{b=\"c\"} 1", "a_total{b=\"c\",b=\"d\"} 1"),
        ("{b=\"c\"}", "{b=\"c\",}"),
        ("{b=\"c\"}", "{b=\"c}"),
        ("{b=\"c\"}", "{b=\"\\t\"}"),
        ("{b=\"c\"}", "{2=\"c\"}"),
        ("A.", ""),
    ] {
        assert!(valid.contains(from), "{from}");
        let invalid = valid.replace(from, to);
        assert!(parse_families(&invalid).is_err(), "{invalid}");
    }
    let histogram = "# HELP a A.\n# TYPE a histogram\na_bucket{le=\"1\"} 2\n\
        a_bucket{le=\"+Inf\"} 3\na_sum 4.5\na_count 3\n";
    parse_families(histogram).expect("sound");
    for (from, to) in [
        ("a_bucket{le=\"+Inf\"} 3\n", ""),
        ("a_bucket{le=\"1\"} 2", "a_bucket{le=\"1\"} 4"),
        ("a_bucket{le=\"1\"} 2", "a_bucket 2"),
        ("a_sum 4.5\n", ""),
        ("a_count 3\n", ""),
        ("a_count 3", "a_count 2"),
        ("a_count 3", "a 3"),
        ("a_count 3", "a_counts 3"),
    ] {
        assert!(histogram.contains(from), "{from}");
        let invalid = histogram.replace(from, to);
        assert!(parse_families(&invalid).is_err(), "{invalid}");
    }
    let twice = valid.repeat(2);
    assert!(parse_families(&twice).is_err(), "{twice}");
}

#[test]
fn each_documented_refusal_reason_starts_at_zero() {
    let manual = include_str!("../../../docs/guide/troubleshooting.md");
    let section = manual.split("### Refused connections").nth(1).unwrap();
    let rows = section.split("\n#").next().unwrap().lines();
    let first_cells = rows.filter_map(|row| row.split('|').nth(1));
    let reasons = first_cells.flat_map(|cell| cell.split('`').skip(1).step_by(2));

    let mut expected = BTreeSet::new();
    for reason in reasons {
        let count = if reason == "secret" { 9 } else { 0 };
        expected.insert(format!("holm_connections_refused_total{{reason=\"{reason}\"}} {count}"));
    }

    let text = render_sample();
    let found = text.lines().filter(|line| line.starts_with("holm_connections_refused_total"));
    assert_eq!(found.map(String::from).collect::<BTreeSet<_>>(), expected);
}

#[test]
fn each_problem_code_has_a_troubleshooting_section() {
    // The enum has no list of its variants, but serde's error for an unknown one quotes them all.
    let error = serde_json::from_value::<ProblemCode>(json!("?")).unwrap_err().to_string();
    let (_, expected) = error.split_once("expected one of").expect("a list of the variants");
    let codes: BTreeSet<_> = expected.split('`').skip(1).step_by(2).collect();
    assert!(codes.contains("no_quorum"), "{error}");

    // The headings of other sections begin with a capital letter.
    let manual = include_str!("../../../docs/guide/troubleshooting.md");
    let headings = manual.lines().filter_map(|line| line.strip_prefix("### "));
    let code_headings = headings.filter(|heading| heading.starts_with(char::is_lowercase));
    assert_eq!(code_headings.collect::<BTreeSet<_>>(), codes);
}

#[test]
fn peer_metrics_show_route_and_losses() {
    let text = render_sample();
    let expected = "\
holm_peer_reached{peer=\"2\",how=\"inbound\"} 1
holm_peer_reached{peer=\"3\",how=\"via\"} 1
holm_peer_reached{peer=\"4\",how=\"not\"} 0
holm_peer_round_trip_time_seconds_sum{peer=\"2\"} 0.000417
holm_peer_round_trip_time_seconds_count{peer=\"2\"} 1
holm_peer_round_trip_time_seconds_sum{peer=\"3\"} 1.200001
holm_peer_round_trip_time_seconds_count{peer=\"3\"} 1
holm_peer_sent_bytes_total{peer=\"2\"} 1200
holm_peer_sent_bytes_total{peer=\"3\"} 0
holm_peer_sent_bytes_total{peer=\"4\"} 0
holm_peer_received_bytes_total{peer=\"2\"} 3400
holm_peer_received_bytes_total{peer=\"3\"} 56
holm_peer_received_bytes_total{peer=\"4\"} 0
holm_peer_frames_lost_total{peer=\"4\",reason=\"no_link\"} 7
holm_peer_frames_lost_total{peer=\"4\",reason=\"queue_full\"} 1
holm_link{from=\"1\",to=\"2\"} 1
holm_link{from=\"2\",to=\"1\"} 1
holm_link{from=\"2\",to=\"3\"} 1
";
    let of_peers = ["holm_peer_", "holm_link"];
    let found: Vec<_> = text
        .lines()
        .filter(|line| of_peers.iter().any(|prefix| line.starts_with(prefix)))
        .filter(|line| !line.contains("_bucket"))
        .collect();
    assert_eq!(found.join("\n"), expected.trim_end());
}

/// Returns all words in `text` that start with `holm_`.
fn names(text: &str) -> BTreeSet<&str> {
    let part = |c: char| c.is_ascii_alphanumeric() || c == '_';
    text.split(|c| !part(c)).filter(|word| word.starts_with("holm_")).collect()
}

#[test]
fn dashboard_and_docs_match_metrics() {
    let text = render_sample();
    let found = parse_families(&text).expect("sound");
    let families: BTreeSet<_> = found.keys().map(String::as_str).collect();
    let dashboard = include_str!("../../../docs/grafana.json");
    serde_json::from_str::<Value>(dashboard).expect("JSON");
    let queried = names(dashboard);
    assert!(queried.len() > 25, "{queried:?}");
    for name in queried {
        let of_histogram = name.strip_suffix("_bucket").and_then(|family| found.get(family));
        let exists = families.contains(name)
            || of_histogram.is_some_and(|family| family.kind == "histogram");
        assert!(exists, "the dashboard asks for {name}");
    }
    let document = include_str!("../../../docs/reference/metrics.md");
    assert_eq!(names(document), families, "docs/reference/metrics.md and what is there");
}

/// Returns the unit in which Grafana should display a PromQL expression.
fn unit(expression: &str) -> &'static str {
    let rate = ["rate(", "deriv("].iter().any(|prefix| expression.contains(prefix));
    let quantile = expression.starts_with("histogram_quantile(");
    match (quantile || !rate, rate && !quantile) {
        (true, _) if expression.contains("_seconds") => "s",
        (true, _) if expression.contains("_bytes") => "bytes",
        (_, true) if expression.contains("_bytes") => "Bps",
        (_, true) if expression.contains("_http_answers") => "reqps",
        (_, true) => "ops",
        _ => "none",
    }
}

#[test]
fn dashboard_series_have_correct_units() {
    let dashboard = include_str!("../../../docs/grafana.json");
    let dashboard: Value = serde_json::from_str(dashboard).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("panels");
    let mut count = 0;
    for panel in panels.iter().filter(|panel| panel["type"] != "row") {
        let fields = &panel["fieldConfig"];
        for target in panel["targets"].as_array().expect("targets") {
            let overrides = fields["overrides"].as_array().expect("overrides");
            let own = overrides.iter().find(|entry| entry["matcher"]["options"] == target["refId"]);
            let actual_unit =
                own.map_or(&fields["defaults"]["unit"], |own| &own["properties"][0]["value"]);
            let expression = target["expr"].as_str().expect("an expression");
            assert_eq!(actual_unit, unit(expression), "{}: {expression}", panel["title"]);
            count += 1;
        }
    }
    assert!(count > 25, "{count}");
}

#[test]
fn indexes_are_gauges_with_legacy_names() {
    let text = render_sample();
    for line in [
        concat!(
            "holm_info{cluster=\"c\\\"1\\\\\\n\",node=\"1\",version=\"",
            env!("CARGO_PKG_VERSION"),
            "\"} 1"
        ),
        "holm_certificate_expiry_timestamp_seconds\
         {setting=\"tls_cert\",position=\"2\",subject=\"a\"} 7",
        "holm_term 3",
        "holm_is_witness 0",
        "holm_witness 3",
        "holm_witness_active 1",
        "holm_witness_redundant 0",
        "holm_loss_keeps_quorum{site=\"a\"} 0",
        "holm_loss_keeps_writes{site=\"a\"} 1",
        "holm_election_timeout_seconds 2.4",
        "holm_trails_entries{node=\"2\"} 5",
        "# TYPE holm_commit_index gauge",
        "# TYPE holm_applied_index gauge",
        "holm_commit_index 10",
        "holm_applied_index 9",
        "holm_proposals_committed_total 10",
        "holm_proposals_applied_total 9",
    ] {
        assert!(text.lines().any(|found| found == line), "no `{line}` in:\n{text}");
    }
}
