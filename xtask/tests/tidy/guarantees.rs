//! Keeps the manual and the simulators consistent.

use super::{root, sources};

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
