//! Keeps the node simulator's calls of a member inside `request!`, which times and cancels them.

use super::sources;
use std::collections::BTreeSet;

const LIST: &str = "sim/core/src/node_schedule/overlaps.rs";

/// The files that call only clusters of their own, which have no faults or faults of their own.
const OTHER_CLUSTERS: [&str; 8] = [
    "couriers",
    "check.rs",
    "scenarios/edits",
    "workloads/formation.rs",
    "workloads/lifetimes.rs",
    "workloads/recoveries.rs",
    "world/origin.rs",
    "world/process.rs",
];

/// Returns the methods of `Node` that the simulator's matrix of calls and faults has.
fn listed_methods() -> BTreeSet<String> {
    let text = &sources()[LIST];
    let words = text.split(|character: char| character.is_whitespace() || character == '"');
    words.filter_map(|word| word.strip_prefix("Node::")).map(str::to_owned).collect()
}

#[test]
fn matrix_has_every_async_method_of_node() {
    let sources = sources();
    let files = ["node/runtime/src/node.rs", "node/runtime/src/node/store.rs"];
    let lines = files.iter().flat_map(|file| sources[*file].lines());
    let names = lines.filter_map(|line| line.trim_start().strip_prefix("pub async fn "));
    let names = names.filter_map(|rest| rest.split(['(', '<']).next());

    // A member opens before any fault, and the couriers have a simulation of their own.
    // `rotate_backups` needs a real directory, so the simulator calls what it wraps.
    let exempt = ["open", "open_with", "courier", "rotate_backups"];
    let names = names.filter(|name| !exempt.contains(name));
    let names: BTreeSet<_> = names.map(str::to_owned).collect();
    assert_eq!(&names ^ &listed_methods(), BTreeSet::new(), "only in `Node` or in {LIST}");
}

#[test]
fn members_are_called_only_through_the_wrapper() {
    // Waiting for a member's end is no request.
    let mut methods = listed_methods();
    methods.remove("stopped");
    let mut bare_calls = Vec::new();

    for (name, text) in sources() {
        let Some(file) = name.strip_prefix("sim/src/node_sim/") else { continue };
        if OTHER_CLUSTERS.iter().any(|other| file.starts_with(other)) {
            continue;
        }

        // rustfmt breaks a long call before its dot, and never inside the macro.
        let code = text.lines().map(str::trim).filter(|line| !line.starts_with("//"));
        let code = code.collect::<Vec<_>>().join(" ").replace(" .", ".");
        for method in &methods {
            for (position, _) in code.match_indices(&format!("node.{method}(")) {
                let mode = code[..position].trim_end().rsplit('(').next().unwrap_or_default();
                if !["patient", "once", "idempotent"].contains(&mode) {
                    bare_calls.push(format!("{file}: {method}"));
                }
            }
        }
    }
    assert_eq!(bare_calls, [""; 0], "wrap these calls in `request!`");
}
