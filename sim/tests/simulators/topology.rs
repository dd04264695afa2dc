//! Tests runs on a user-supplied topology file, and the errors for invalid files.

use crate::scratch;
use holm::topology::Topology;
use holm_sim::core_sim::{self, FixedTopology, Mode, Plan, Tracing};
use holm_sim_core::common::schedule::Site;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// A hub that accepts connections, and spokes on their own islands that only dial it.
const HUB: &str = r#"
[[islands]]
name = "hub"
[[islands]]
name = "east"
[[islands]]
name = "west"
[[members]]
id = 1
island = "hub"
address = "10.0.0.1"
[[members]]
id = 2
island = "east"
[[members]]
id = 3
island = "west"
"#;

fn parse_topology(text: &str) -> FixedTopology {
    let topology = Topology::parse(text).expect("a topology");
    FixedTopology::from_topology(&topology).expect("one for this world")
}

#[test]
fn plan_follows_topology_and_passes() {
    let topology = parse_topology(HUB);
    let mut latencies = std::collections::BTreeSet::new();
    for seed in 0..40 {
        let plan = Plan::generate_on(seed, Mode::Within, &topology);
        assert_eq!((plan.settings.members, plan.settings.relaying), (3, true));
        assert_eq!(plan.islands, [1, 2, 3].map(Site::Data));
        let links: Vec<_> = plan.links.iter().map(|link| (link.from, link.to)).collect();
        assert_eq!(links, [(2, 1), (3, 1)], "members without an address dial");
        latencies.extend(plan.links.iter().map(|link| link.high));
        let outcome = core_sim::run_plan(plan, Tracing::Off);
        assert_eq!(outcome.violation, None, "seed {seed}");
        assert!(outcome.commits > 1, "seed {seed}");
    }
    assert!(latencies.len() > 5, "link latencies vary by seed");
}

fn file(name: &str, text: &str) -> PathBuf {
    let path = scratch::directory().join(name);
    std::fs::write(&path, text).expect("written");
    path
}

fn sim(arguments: &[&str], topology: &Path) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_holm-sim"));
    command.args(arguments).arg("--topology").arg(topology).output().expect("the binary runs")
}

fn error_output(output: &Output) -> String {
    assert!(!output.status.success(), "it is refused");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn topology_errors_name_file_line_and_key() {
    let run = ["run", "--world", "core", "--seed", "1"];
    let (two, _) = HUB.rsplit_once("[[members]]").expect("there are three");
    let two = two.replace("[[islands]]\nname = \"west\"\n", "");
    for (nth, (text, expected)) in [
        (HUB.replace("id = 3", "id = \"x\""), ":16: id: invalid type"),
        (HUB.replace("id = 3", "id = 3\nspeed = 1"), ":17: speed: unknown field `speed`"),
        (HUB.replace("id = 3", "id = 4"), "id: none of the 3 members has the id 3; number them"),
        (
            HUB.replace("id = 3", "id = 3\nrelay = false"),
            "relay: 2 of 3 members relay; the core simulator needs relaying on all members or none",
        ),
        (two, "members: there are 2; give 3 to 64"),
    ]
    .into_iter()
    .enumerate()
    {
        let path = file(&format!("wrong-{nth}.toml"), &text);
        let message = error_output(&sim(&run, &path));
        let name = path.display().to_string();
        assert!(message.contains(&name) && message.contains(expected), "{expected}: {message}");
    }
    let missing = scratch::directory().join("no-such.toml");
    assert!(error_output(&sim(&run, &missing)).contains("name a topology"));
}

#[test]
fn topology_flag_rejected_where_unused() {
    let hub = file("hub.toml", HUB);
    assert!(sim(&["run", "--world", "core", "--seed", "1"], &hub).status.success());
    let node = error_output(&sim(&["run", "--world", "node", "--seed", "1"], &hub));
    assert!(node.contains("the node simulator generates its own topologies"), "{node}");
    let schedule = file("own.schedule", &Plan::generate(1, Mode::Within).text());
    let schedule = schedule.display().to_string();
    let replay = error_output(&sim(&["replay", "--world", "core", &schedule], &hub));
    assert!(replay.contains("a schedule has its own islands and links"), "{replay}");
}
