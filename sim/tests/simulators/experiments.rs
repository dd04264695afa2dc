//! Experiments give the figures that their scenarios imply, and refuse invalid files. The shipped
//! experiment on partial partitions also serves as the test of Holm's recovery from them.

use crate::scratch;
use holm_sim::experiment::{Experiment, Report, Subject, Summary};
use holm_sim::protocol::Holm;
use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

const PARTITIONS: &str = include_str!("../../experiments/partial-partitions.toml");

fn run(text: &str, seeds: u64) -> Report {
    let experiment = Experiment::parse(text).unwrap_or_else(|error| panic!("{error}"));
    experiment
        .with_seeds_max(seeds)
        .run(&[Subject::of::<Holm>()])
        .expect("no invariant is violated")
}

fn row(report: &Report, metric: &str, series: &str) -> Summary {
    report.summary(metric).find(|row| row.series == series).expect(series)
}

#[test]
fn reference_file_runs() {
    let report = run(include_str!("../../experiments/reference.toml"), 1);
    assert_eq!(report.summary("failover").count(), 4);
}

#[test]
fn latency_and_bytes_follow_the_link() {
    let report = run(
        r#"
        duration = "2s"
        settings.disk = "0ms"
        sites = { north = {}, south = {} }
        links.only = { between = ["north", "south"], delay = "20ms" }
        workload = { rate = 10, bytes = 10000 }
        variants = [{ name = "fast" }, { name = "thin", links.only.bandwidth = "8Mbit/s" }]
        "#,
        2,
    );
    let latency = |series| row(&report, "commit latency", series);
    assert_eq!((latency("fast").count, latency("fast").percentiles), (40, [40.0; 5]));
    // The command takes 10 ms, and each header 0.064 ms.
    assert_eq!(latency("thin").percentiles[0], 50.13);
    assert!((200.0..215.0).contains(&row(&report, "bytes sent", "fast").mean));
    assert_eq!(row(&report, "elections", "fast").mean, 0.0);
    assert_eq!(row(&report, "time without a leader", "fast").mean, 0.0);
}

#[test]
fn outages_raise_the_latency() {
    let text = r#"
        duration = "2s"
        sites.a.members = 3
        workload.timeout = "1s"
        variants = [
            { name = "stall", faults = [{ kind = "stall", target = "leader", at = "1.9s" }] },
            { name = "down", faults = [{ kind = "crash", target = "a", at = "0.5s" }] },
        ]"#;
    let report = run(text, 2);
    // The leader transfers its leadership after 600 ms, which is after the measured time.
    let stall = row(&report, "commit latency", "stall");
    assert!((stall.count, stall.failed) == (400, 0) && stall.percentiles[4] > 590.0, "{stall:?}");
    let down = row(&report, "commit latency", "down");
    assert_eq!((down.count, down.failed, down.percentiles[1]), (400, 300, 1_000.0));
    assert_eq!(row(&report, "failed commands", "down").mean, 75.0);
    let text = report.to_string().split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(text.contains("≥1000 ≥1000 400 100 300 25 "), "{report}");
}

#[test]
fn tcp_turns_loss_into_delay_and_keeps_the_leader() {
    let text = r#"
        duration = "3s"
        sites.a = { members = 3, delay = "10ms", bandwidth = "2Mbit/s", loss = "1%" }
        workload = { rate = 100, bytes = 2300, timeout = "1s" }
        variants = [
            { name = "tcp" },
            { name = "datagram", settings.transport = "datagram", sites.a.loss = "5%" },
            { name = "overload", workload.rate = 300 },
            { name = "pair", sites.a.members = 2, workload.bytes = 8 },
            { name = "dead", sites.a.loss = "100%" },
        ]"#;
    let report = run(text, 2);
    let mean = |metric, series| row(&report, metric, series).mean;
    assert!(mean("elections", "datagram") > 0.0);
    assert_eq!(["tcp", "overload"].map(|it| mean("elections", it)), [0.0; 2]);
    assert_eq!(["tcp", "dead"].map(|it| mean("failed commands", it)), [0.0, 100.0]);
    // The link carries 108 commands per second, without headers and retransmissions.
    assert!((100.0..108.0).contains(&mean("throughput", "overload")), "{report}");
    // A retransmission takes more than a round trip, and much less than a timeout.
    let [_, p50, _, p99, _] = row(&report, "commit latency", "pair").percentiles;
    assert!(p50 < 23.0 && (45.0..100.0).contains(&p99), "{report}");
}

#[test]
fn reads_take_a_round_trip_without_a_lease() {
    let text = r#"
        duration = "1s"
        sites.a = { members = 3, delay = "10ms" }
        workload = { rate = 10, read_rate = 20 }
        vary.settings.lease_reads = [false, true]"#;
    let report = run(text, 1);
    let reads = report.summary("read latency").map(|row| (row.count, row.percentiles[1]));
    assert_eq!(reads.collect::<Vec<_>>(), [(20, 20.0), (20, 0.0)]);
}

#[test]
fn viewed_run_is_the_reported_run() {
    let text = r#"
        first_seed = 70
        seeds = 2
        duration = "1s"
        sites.a.members = 3
        faults = [{ kind = "crash", target = "leader", at = "0.1s" }]
        vary.workload.rate = [10, 20]"#;
    let directory = scratch::directory().join("viewed-experiment");
    run(text, 2).write(&directory).unwrap();
    std::fs::write(directory.join("a.toml"), text).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_holm-sim"));
    command.args(["experiment", "a.toml", "--view", "71"]).current_dir(&directory);
    assert!(command.output().unwrap().stderr.ends_with(b"2  rate = 20\n"));
    assert!(command.args(["--scenario", "rate = 20"]).output().unwrap().status.success());
    let read = |name| std::fs::read_to_string(directory.join(name)).unwrap();
    let trace = read("a/scenario-2-seed-71.jsonl");
    let mut after_crash = trace.lines().skip_while(|line| !line.contains(r#""down""#));
    let response = after_crash.find(|line| line.contains("answered")).unwrap();
    let time = serde_json::from_str::<serde_json::Value>(response).unwrap()["t"].as_f64().unwrap();
    let runs = read("runs.csv");
    let row = runs.lines().find(|line| line.starts_with("rate = 20,Holm,71,")).unwrap();
    assert_eq!(row.split(',').nth(6).unwrap().parse(), Ok((time - 2.1e6) / 1e3));
    let html = read("report.html");
    for text in ["(ms) against workload.rate", "(1/s) against time", env!("CARGO_PKG_VERSION")] {
        assert!(html.contains(text), "{text}");
    }
}

#[test]
fn longest_pause_shows_the_outage_that_check_quorum_prevents() {
    let text = r#"
        duration = "2s"
        sites.a.members = 3
        settings = { relay = false, pre_vote = false }
        faults = "at 0.5s partition a=leader b=follower-1 for=1min"
        vary.settings.check_quorum = [false, true]"#;
    let report = run(text, 2);
    let pause = |series| row(&report, "longest pause", series).mean;
    assert!(
        pause("check_quorum = false") > 100.0 && pause("check_quorum = true") < 20.0,
        "{report}"
    );

    let directory = scratch::directory().join("columns");
    report.write(&directory).unwrap();
    for name in ["summary.csv", "runs.csv", "timeline.csv"] {
        let table = std::fs::read_to_string(directory.join(name)).unwrap();
        assert!(table.contains(",commit,mutation,settings.check_quorum\n"), "{name}");
        assert!(table.ends_with(",unknown,none,true\n"), "{name}");
    }
}

#[test]
fn election_waits_within_the_range_of_the_timeout() {
    let text = r#"
        warmup = "0s"
        duration = "2s"
        sites.a.members = 1
        vary.settings.election_timeout = ["500ms..500ms", "500ms..2s"]"#;
    let report = run(text, 10);
    let longest: Vec<_> =
        report.summary("time without a leader").map(|row| row.percentiles[4]).collect();
    assert!(longest[0] < 520.0 && longest[1] > 1_000.0, "{report}");
}

#[test]
fn first_election_outlasts_the_warm_up_and_is_not_measured() {
    let text = r#"
        duration = "1s"
        sites.a.members = 3
        settings = { tick = "100ms", election_timeout = "3s" }
        workload = { rate = 20, timeout = "100ms" }
        variants = [
            { name = "default" },
            { name = "explicit", warmup = "0.5s" },
            { name = "minutes", settings = { tick = "10s", election_timeout = "2min" } },
            { name = "reads", workload = { rate = 0, read_rate = 20 } },
            { name = "idle", workload.rate = 0 },
        ]"#;
    let report = run(text, 2);

    for metric in ["time without a leader", "elections", "failed commands", "failed reads"] {
        assert!(report.summary(metric).all(|row| row.mean == 0.0), "{metric}: {report}");
    }
    for series in ["default", "explicit", "minutes"] {
        assert!(row(&report, "longest pause", series).percentiles[4] < 60.0, "{report}");
        assert_eq!(row(&report, "commit latency", series).count, 40);
    }
    assert!(report.to_string().contains("explicit: in 2 of 2 runs, the warm-up was extended"));
}

#[test]
fn cluster_that_never_starts_is_measured_as_down_with_a_remark() {
    let report = run("duration = \"1s\"\nsites.a = { members = 2, loss = \"100%\" }", 1);
    let leaderless = row(&report, "time without a leader", "Holm");
    assert_eq!((leaderless.mean, leaderless.unrecovered), (1_000.0, 1));
    assert!(report.to_string().contains("in 1 of 1 runs, the cluster had not started"));
}

#[test]
fn outage_that_outlasts_the_run_is_a_lower_bound_for_any_client_timeout() {
    let text = r#"
        duration = "1s"
        sites.a.members = 3
        variants = [
            { name = "late", faults = "at 0.95s kill member=leader for=1h" },
            { name = "endless", faults = "at 0.5s kill member=1,2 for=1h" },
        ]
        vary.workload.timeout = ["50ms", "20s"]"#;
    let report = run(text, 2);

    for metric in ["longest pause", "failover"] {
        let rows: Vec<_> = report.summary(metric).collect();
        let counts: Vec<_> = rows.iter().map(|row| (row.count, row.unrecovered)).collect();
        assert_eq!(counts, [(2, 0), (2, 0), (2, 2), (2, 2)], "{report}");
        assert!((100.0..400.0).contains(&rows[0].mean), "{report}");
        assert!(rows[2].mean >= 5_500.0 && rows[2].mean == rows[3].mean, "{report}");
        assert!(report.plot(metric).unwrap().contains("≥, 2 of 2 ongoing"));
    }

    let words = report.to_string().split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(words.contains(&format!("20s {}2 2 ", "≥5500 ".repeat(6))), "{report}");
    let plot = plots(&report, "bounds", "mean failover (ms) against workload.timeout").remove(0);
    assert_eq!(plot.matches(">≥<").count(), 2, "{plot}");
}

#[test]
fn tables_meet_the_obstacles_of_lines() {
    let text = r#"
        duration = "1s"
        sites = { a = {}, b = {}, c = {} }
        links.ab = { between = ["a", "b"], delay = "5ms" }
        links.bc = { between = ["b", "c"], delay = "5ms" }
        vary.faults = [
            [{ kind = "cut", target = "a", at = "0.5s" }],
            [{ kind = "cut", target = "a", from = "c", at = "0.5s" }],
            [{ kind = "cut", target = ["a", "b", "c"], at = "0.5s" }],
            [{ kind = "kill", target = 1, at = "0s" }, { kind = "kill", target = 1, at = "0.9s" }],
            [{ kind = "kill", target = 1, at = "0s" }, { kind = "pause", target = 1, at = "0.9s" }],
        ]"#;
    let report = run(text, 1);

    let skipped: Vec<_> = report.summary("skipped faults").map(|row| row.mean).collect();
    let failovers: Vec<_> = report.summary("failover").map(|row| row.count).collect();
    assert_eq!((skipped, failovers), (vec![0.0, 1.0, 1.0, 0.0, 1.0], vec![1, 2, 1]));
}

/// Returns the plots in the report's page whose title ends with `title`.
fn plots(report: &Report, directory: &str, title: &str) -> Vec<String> {
    let directory = scratch::directory().join(directory);
    report.write(&directory).unwrap();

    let page = std::fs::read_to_string(directory.join("report.html")).unwrap();
    let all = page.split("<svg").map(|rest| rest.split("</svg>").next().unwrap().to_owned());
    all.filter(|plot| plot.contains(&format!("{title}</title>"))).collect()
}

#[test]
fn plots_have_a_style_for_each_setting_and_end_at_100_percent() {
    let text = r#"
        duration = "1s"
        sites.a.members = 3
        faults = [{ kind = "kill", target = [1, 2], at = "0s..0.9s" }]
        vary.workload = { bytes = [8, 16, 32, 64], timeout = ["10ms", "20ms"] }"#;
    let report = run(text, 3);
    let plots = plots(&report, "styles", "failed commands (%) against time after the warm-up (s)");
    let [plot] = &plots[..] else { panic!("{} plots", plots.len()) };

    let values = |attribute: &str| -> BTreeSet<_> {
        let lines = plot.split("<path").filter(|path| path.contains('L'));
        lines.filter_map(|path| path.split(attribute).nth(1)?.split('\'').next()).collect()
    };
    assert_eq!([values(" stroke='").len(), values(" stroke-dasharray='").len()], [4, 2]);

    let labels = plot.split("text-anchor='end'>").skip(1);
    let ticks: Vec<_> = labels.filter_map(|rest| rest.split('<').next()).collect();
    assert_eq!(ticks, ["0", "20", "40", "60", "80", "100"]);
}

#[test]
#[cfg(feature = "mutations")]
fn mutation_applies_to_every_run_and_is_named() {
    let text = "seeds = 8\nduration = \"1s\"\nsites.a.members = 3";
    let mutated = |name| Experiment::parse(text).unwrap().with_mutation(name);
    let holm = Subject::of::<Holm>();

    let experiment = mutated("commitwaitsforheartbeat").unwrap();
    let report = experiment.run(&[holm]).unwrap();
    let [.., most_bytes] = row(&report, "bytes sent", "Holm").percentiles;
    assert!(most_bytes < row(&run(text, 8), "bytes sent", "Holm").percentiles[0]);
    assert!(report.to_string().contains("mutation CommitWaitsForHeartbeat\n"));
    assert!(!report.to_string().contains("had no effect"));

    let trace = experiment.trace(holm, 0, 0).unwrap().json();
    assert!(trace.contains("CommitWaitsForHeartbeat") && !trace.contains(r#""committed""#));

    let unreached = mutated("TransferIgnored").unwrap().run(&[holm]).unwrap();
    assert!(unreached.to_string().contains("TransferIgnored had no effect"));
    assert!(mutated("Unknown").is_err());
}

#[test]
fn guarantees_only_needs_no_mutation() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_holm-sim"));
    let output = command.args(["run", "--seed", "1", "--guarantees-only"]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn witness_is_sent_no_commands() {
    let report = run(include_str!("../../experiments/witness.toml"), 4);
    let to_cloud = |series| row(&report, "bytes sent to cloud", series).percentiles[4];
    assert!(to_cloud("no fault, witness") < 200.0, "the commands alone have 1,200 kB");
    let latency = row(&report, "commit latency", "north fails, witness");
    assert!((300.0..1_000.0).contains(&latency.percentiles[4]), "{latency:?}");
    let failover = row(&report, "failover", "north fails, witness");
    assert_eq!((failover.count, failover.unrecovered), (4, 0));
}

#[test]
#[ignore = "needs a long run; run `cargo xtask ignored`"]
fn partial_partitions_end_within_bounds() {
    let report = run(PARTITIONS, 10);
    // The longest time to the next commit in ms, and the most elections. The leader of the star
    // needs up to two timeouts to step down, and the center up to two more to campaign.
    for (series, millis_max, elections_max) in [
        ("quorum loss, relay = false", 650.0, 1.0),
        ("quorum loss, relay = true", 20.0, 0.0),
        ("constrained election, relay = true", 650.0, 1.0),
        ("chained, relay = false", 20.0, 0.0),
        ("chained, relay = true", 20.0, 0.0),
        ("bridge, relay = false", 20.0, 0.0),
        ("bridge, relay = true", 20.0, 0.0),
    ] {
        let failover = row(&report, "failover", series);
        assert!(failover.count == 10 && failover.percentiles[4] <= millis_max, "{failover:?}");
        assert_eq!(row(&report, "elections", series).percentiles[4], elections_max, "{series}");
    }
    // Raft alone can't resolve this scenario (paper §5.4.1).
    assert_eq!(row(&report, "failover", "constrained election, relay = false").unrecovered, 10);
}

#[test]
#[ignore = "needs a long run; run `cargo xtask ignored`"]
fn partial_partitions_without_pre_vote_or_routes() {
    let varied = |line| run(&PARTITIONS.replace("settings.relay = [false, true]", line), 5);
    let report = varied("settings = { relay = [false], pre_vote = [false] }");
    let elections = row(&report, "elections", "chained, pre_vote = false, relay = false");
    assert!(elections.percentiles[0] >= 1.0, "a working leader is deposed");

    // The transport needs 2 s to detect a silent link.
    let late = "[[variants.faults]]\nkind = \"no-relay\"\nafter = \"0ms\"\nduration = \"2s\"\n";
    let report = run(&PARTITIONS.replace("# Of three members", &format!("{late}#")), 5);
    let failover = row(&report, "failover", "constrained election, relay = true");
    let [min, .., max] = failover.percentiles;
    assert!(failover.count == 5 && min >= 2_000.0 && max <= 2_650.0, "{failover:?}");
}

#[test]
fn invalid_files_name_the_cause() {
    for (line, expected) in [
        ("seeds = 0", "seeds: expected 1 to 100000"),
        ("first_seed = 9000000000000000000", "first_seed: expected at most"),
        ("workload.timeout = \"0s\"", "workload.timeout: expected more than 0s"),
        ("workload.read_rate = 9000000000000000000", "would exceed 10000000 reads"),
        ("sede = 1", "unknown field `sede`"),
        ("duration = 10", "duration: expected a quoted value with a unit"),
        ("settings.election_timeout = \"12ms\"", "times settings.tick, which is 10 ms"),
        ("vary.settings.tick = [\"1ms\", \"0.5ms\"]", "(in the scenario `tick = 0.5ms`)"),
        ("vary.seeds = 5", "vary.seeds: has no values"),
        ("sites.b.members = 62", "there are 65 members"),
        ("sites.b.members = 1", "sites.a: has no link"),
        ("workload.bytes = 9000000000000000000", "would exceed 4 GiB"),
        ("faults = [{ kind = \"kill\", target = 4, at = \"1s\" }]", "faults 1: \"4\" is no member"),
        ("faults = [{ kind = \"kill\", target = 1, after = \"1s\" }]", "needs `at`"),
        ("faults = [{ kind = \"kill\", target = 1, at = \"1m\" }]", "may begin after the end"),
        ("faults = \"at 1s wipe member=1 for=1s\"", "line 1: `wipe` needs"),
        ("settings = { pre_vote = false, check_quorum = false, lease_reads = true }", "no lease"),
        ("title = ", "line 2"),
    ] {
        let error = Experiment::parse(&format!("sites.a.members = 3\n{line}")).err().expect(line);
        assert!(error.to_string().contains(expected), "{line}: {error}");
    }
    for file in [
        "election-timeout",
        "failover-by-delay",
        "loss",
        "wan-elections",
        "cloudflare-2020",
        "timeout-randomness",
    ] {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("experiments/{file}.toml"));
        assert_eq!(Experiment::read(&path).err(), None);
    }
}

#[test]
fn equal_files_give_equal_bytes_and_text_stays_text() {
    let text = "title = \"<b>\\u001b\"\nseeds = 70\nwarmup = \"0s\"\nduration = \"0.6s\"\n\
                sites.a.members = 3\nvariants = [{ name = \"=1,<i>\" }]\n";
    let directory = scratch::directory().join("experiment");
    std::fs::create_dir_all(&directory).unwrap();
    let outputs =
        [text.to_owned(), format!("\u{feff}{}", text.replace('\n', "\r\n"))].map(|text| {
            std::fs::write(directory.join("test.toml"), text).unwrap();
            let mut command = Command::new(env!("CARGO_BIN_EXE_holm-sim"));
            let output = command.args(["experiment", "test.toml"]).current_dir(&directory).output();
            assert!(output.as_ref().unwrap().status.success(), "{output:?}");
            assert!(!output.unwrap().stdout.contains(&0x1b));
            let read = |name| std::fs::read_to_string(directory.join("test").join(name)).unwrap();
            ["report.html", "summary.csv", "runs.csv"].map(read)
        });
    assert!(outputs[0] == outputs[1]);
    let [html, _, runs] = &outputs[0];
    assert!(html.contains("&lt;i&gt;") && !html.contains("<b>") && !html.contains("<i>"));
    assert_eq!(runs.lines().filter(|line| line.starts_with("\"'=1,<i>\",Holm,")).count(), 70);
}
