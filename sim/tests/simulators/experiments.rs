//! Experiments give the figures that their scenarios imply, and refuse invalid files. The shipped
//! experiment on partial partitions also serves as the test of Holm's recovery from them.

use holm_sim::experiment::{Experiment, Report, Subject, Summary};
use holm_sim::protocol::Holm;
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
fn witness_is_sent_no_commands() {
    let report = run(include_str!("../../experiments/witness.toml"), 4);
    let to_cloud = |series| row(&report, "bytes sent to cloud", series).percentiles[4];
    assert!(to_cloud("no fault, witness") < 200.0, "the commands alone have 1,200 kB");
    let latency = row(&report, "commit latency", "north fails, witness");
    assert!(latency.percentiles[4] < 1_000.0, "the replay after a restart is no response");
    let failover = row(&report, "failover", "north fails, witness");
    assert_eq!((failover.count, failover.unrecovered), (4, 0));
}

#[test]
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
        ("title = ", "line 2"),
    ] {
        let error = Experiment::parse(&format!("sites.a.members = 3\n{line}")).err().expect(line);
        assert!(error.to_string().contains(expected), "{line}: {error}");
    }
    for file in ["election-timeout", "failover-by-delay"] {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("experiments/{file}.toml"));
        assert_eq!(Experiment::read(&path).err(), None);
    }
}

#[test]
fn equal_files_give_equal_bytes_and_text_stays_text() {
    let text = "title = \"<b>\\u001b\"\nseeds = 70\nwarmup = \"0s\"\nduration = \"0.6s\"\n\
                sites.a.members = 3\nvariants = [{ name = \"=1,<i>\" }]\n";
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join("experiment");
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
