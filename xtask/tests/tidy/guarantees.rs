//! Keeps the manual and the simulators consistent.

use super::{root, sources};
use std::collections::BTreeSet;

const TABLE: &str = "docs/internals/invariants.md";
/// The modules of `sim/src` that check Holm. The others check applications.
const CHECKING_MODULES: [&str; 3] = ["checkers", "core_sim", "node_sim"];
/// The public checkers whose rules the simulators check by trace validation instead.
const SUPERSEDED: [&str; 13] = [
    "one vote per term",
    "a majority elects the leader",
    "election restriction",
    "leader completeness",
    "leader append-only",
    "configuration safety",
    "reads wait for a round",
    "lease is confirmed by a quorum",
    "no lease after a leadership transfer",
    "transfer target is up to date",
    "committed on a quorum's disks",
    "responses wait for durability",
    "applied entries are durable",
];
/// The strings that look like checkers of Holm, but are data or checkers of applications.
const NOT_CHECKERS: [&str; 11] = [
    "a simulated crash",
    "brief",
    "client",
    "deterministic",
    "graceful shutdowns",
    "stops after a rollback",
    "other",
    "restored as it was",
    "service",
    "simulated",
    "snapshots are readable",
];

fn read(file: &str) -> String {
    std::fs::read_to_string(root().join(file)).unwrap_or_else(|error| panic!("{file}: {error}"))
}

/// Removes line breaks, with the comment markers and string continuations around them.
fn unwrap_lines(text: &str) -> String {
    let words = text.split_whitespace().filter(|word| !["///", "//!", "\\"].contains(word));
    words.collect::<Vec<_>>().join(" ")
}

#[test]
fn every_excuse_is_used_and_quotes_the_manual() {
    let (sources, list) = (sources(), read("sim/src/common/excuse.rs"));
    let list = list.split_once("\nexcuses! {").unwrap().1.split_once("\n}").unwrap().0;
    for entry in list.split_terminator("\";") {
        let [name, file, _, quotation] = entry.split('"').collect::<Vec<_>>()[..] else {
            panic!("malformed excuse: {entry}");
        };
        let name = name.split_whitespace().last().unwrap().trim_end_matches(':');
        assert!(!file.contains("sim"), "{name} quotes the simulator's own documentation");
        let quotation = unwrap_lines(quotation);
        assert!(unwrap_lines(&read(file)).contains(&quotation), "{file} lacks: {quotation}");
        let path = format!("Excuse::{name}");
        assert!(sources.values().any(|text| text.contains(&path)), "{name} is unused");
    }
}

/// Returns the spans of `text` that are in code font.
fn code_spans(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// Returns the names in a column of the table. Each row must have one.
fn column(position: usize) -> BTreeSet<String> {
    let page = read(TABLE);
    let rows = page.lines().skip_while(|line| !line.starts_with("|---")).skip(1);
    let rows = rows.take_while(|line| !line.is_empty()).filter(|line| !line.starts_with("| **"));
    rows.flat_map(|row| {
        let cell = row.split('|').nth(position).unwrap();
        assert!(cell.contains('`'), "incomplete row: {row}");
        code_spans(cell).map(str::to_owned)
    })
    .collect()
}

#[test]
fn table_lists_exactly_the_mutations() {
    let lists = sources().into_iter().filter(|(name, _)| name.ends_with("/mutation.rs"));
    let text: String = lists.map(|(_, text)| text).collect();
    let names = text.lines().filter_map(|line| line.strip_prefix("    ")?.strip_suffix(','));
    let names = names.filter(|name| name.chars().all(char::is_alphanumeric)).map(str::to_owned);
    assert_eq!(&column(3) ^ &names.collect(), BTreeSet::new(), "only in the code or in {TABLE}");
}

#[test]
fn table_lists_exactly_the_checkers() {
    let (listed, mut literals, mut declared) = (column(2), BTreeSet::new(), BTreeSet::new());
    for (name, text) in sources() {
        let Some(module) = name.strip_prefix("sim/src/") else { continue };
        // The validator passes rules of the specification where others pass a checker.
        let has_rules = module.starts_with("checkers/protocol/");
        let text = unwrap_lines(text.split("\nmod tests {").next().unwrap());
        for parts in text.split('"').collect::<Vec<_>>().windows(3) {
            let [before, literal, after] = [parts[0].trim_end(), parts[1], parts[2]];
            let uses = [": &str =", "report!(", "report_violation(", "checker:"];
            if (uses.iter().any(|start| before.ends_with(start))
                || (after.starts_with(", ||") && !has_rules))
                && literal.chars().all(|c| c.is_alphabetic() || " '-".contains(c))
                && !(literal.starts_with("holm-") || NOT_CHECKERS.contains(&literal))
                && !SUPERSEDED.contains(&literal)
                && CHECKING_MODULES.iter().any(|prefix| module.starts_with(prefix))
            {
                declared.insert(literal.to_owned());
            }
            literals.insert(literal.to_owned());
        }
    }
    let (missing, unknown) = (&declared - &listed, &listed - &literals);
    assert!(
        missing.is_empty() && unknown.is_empty(),
        "{TABLE}: add {missing:?}, remove {unknown:?}"
    );
}

#[test]
fn table_covers_the_guarantees_and_names_existing_files() {
    let (page, guarantees) = (read(TABLE), read("docs/guide/guarantees.md"));
    for heading in guarantees.lines().filter(|line| line.starts_with("##")) {
        let anchor = heading.trim_start_matches(['#', ' ']).to_lowercase().replace(' ', "-");
        assert!(page.contains(&format!("guarantees.md#{anchor})")), "{TABLE} lacks {heading}");
    }
    for file in code_spans(&page).filter(|span| span.contains('/')) {
        assert!(root().join(file).exists(), "{TABLE} names the missing {file}");
    }
}
