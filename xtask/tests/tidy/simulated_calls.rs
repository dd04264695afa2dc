//! The node simulator calls every public method of a node's handles. A method that no simulated
//! client calls can have any bug without a sweep noticing.

use super::sources;
use std::collections::BTreeSet;

/// The handle types, each with the endings of the expressions on which the simulator calls their
/// methods. The receivers tell methods of the same name apart.
const RECEIVERS: [(&str, &[&str]); 11] = [
    ("Node", &["node.", "issuer.", "Node::"]),
    ("Client", &["session."]),
    ("Leadership", &["leadership."]),
    ("Watch", &["watch."]),
    ("Claim", &["claim."]),
    ("Tickets", &["tickets.", "tickets_of(&node)."]),
    ("Sessions", &["sessions."]),
    ("Keys", &["keys."]),
    ("Sealer", &["sealer.", "sealer()."]),
    ("Opener", &["opener."]),
    ("Store", &["store."]),
];

/// The methods that the simulator does not call, each with the reason.
const NOT_CALLED: [(&str, &str); 3] = [
    ("Node::open", "`Node::builder` with the real disk, clock and network"),
    ("Node::open_or_form", "like `Node::open`"),
    ("Node::versions", "a report for operators, on which no guarantee depends"),
];

/// Returns the type and the name of each public, documented method in a file.
fn public_methods(text: &str) -> Vec<(&str, &str)> {
    let is_separator = |c: char| !c.is_alphanumeric() && c != '_';
    let (mut methods, mut owner, mut previous) = (Vec::new(), "", "");
    for line in text.lines() {
        if let Some(header) = line.strip_prefix("impl") {
            let header = header.split_once("> ").filter(|_| header.starts_with('<'));
            let name = header.map_or(&line["impl ".len()..], |(_, name)| name);
            owner = name.split(is_separator).next().unwrap_or_default();
        } else if line == "}" {
            owner = "";
        } else if line.starts_with("    pub ") && previous != "    #[doc(hidden)]" {
            let name = line.split_once("fn ").and_then(|(_, rest)| rest.split(is_separator).next());
            methods.extend(name.map(|name| (owner, name)));
        }
        if line.trim() != "#[must_use]" {
            previous = line;
        }
    }
    methods
}

#[test]
fn simulator_calls_every_public_method() {
    let sources = sources();
    let files = |directory: &'static str| {
        let files = sources.iter().filter(move |(name, _)| name.starts_with(directory));
        files.filter(|(name, _)| !name.ends_with("compat.rs")).map(|(_, text)| text)
    };
    // Without comments and white space, because rustfmt breaks chains of calls.
    let lines = files("sim/src/node_sim").flat_map(|text| text.lines().map(str::trim));
    let simulator: String = lines.filter(|line| !line.starts_with("//")).collect();
    let library = ["node/runtime/src", "node/store/src"].into_iter().flat_map(files);
    let methods: Vec<_> = library.flat_map(|text| public_methods(text)).collect();
    let mut uncalled = BTreeSet::new();
    for (owner, receivers) in RECEIVERS {
        let names: Vec<_> = methods.iter().filter(|method| method.0 == owner).collect();
        assert!(!names.is_empty(), "no method of `{owner}` was found");
        for (_, name) in names {
            let calls =
                receivers.iter().flat_map(|it| [format!("{it}{name}("), format!("{it}{name}::<")]);
            if !{ calls }.any(|call| simulator.contains(&call)) {
                uncalled.insert(format!("{owner}::{name}"));
            }
        }
    }
    let listed: BTreeSet<String> = NOT_CALLED.iter().map(|(name, _)| (*name).to_owned()).collect();
    assert_eq!(uncalled, listed, "call each method in sim/src/node_sim, or give a reason here");
}
