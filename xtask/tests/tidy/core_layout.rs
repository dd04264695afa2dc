//! The rules for the parts of `raft-core`, which `raft-core/src/lib.rs` lists. They are not plain
//! layers, because the protocol and its extensions call each other.

use super::{first_name, first_names, leaves_through_super, shipped, sources};

/// The parts with import rules, and the other parts that each may import.
const PARTS: [(&str, &[&str]); 4] = [
    ("vocabulary", &[]),
    ("protocol", &["vocabulary", "extensions"]),
    ("extensions", &["vocabulary", "protocol"]),
    ("interface", &["vocabulary", "protocol", "extensions"]),
];
/// The modules that may import anything.
const UNRESTRICTED: [&str; 2] = ["lib", "support"];
/// The simulator's hooks, which any part may import.
const HOOKS: [&str; 3] = ["limit", "mutation", "probe"];

/// Returns the shipped code of each file below `directory`, with the path from there.
fn code_in(directory: &str) -> Vec<(String, String)> {
    let mut files = Vec::new();
    for (name, text) in sources() {
        if let Some(path) = name.strip_prefix(directory)
            && !path.contains("/tests")
        {
            // Imports for links in the documentation are not shipped either.
            let code = shipped(&text.replace("#[cfg(doc)]", "#[cfg(test)]"));
            files.push((path.to_owned(), code));
        }
    }

    assert!(!files.is_empty(), "{directory} has no code");
    files
}

#[test]
fn parts_import_only_what_they_may() {
    for (path, code) in code_in("raft-core/src/") {
        let part = first_name(&path);
        if UNRESTRICTED.contains(&part) {
            continue;
        }
        let Some((_, allowed)) = PARTS.iter().find(|(name, _)| *name == part) else {
            panic!("{path} is in no part of the core");
        };

        for item in code.split("crate::").skip(1).flat_map(first_names) {
            let is_allowed = item == part || allowed.contains(&item) || HOOKS.contains(&item);
            assert!(is_allowed, "{path} imports crate::{item}, but may only use {allowed:?}");
        }
        assert!(!leaves_through_super(&path, &code), "{path}: write crate:: for super::");
    }
}

#[test]
fn extensions_own_their_state() {
    for (path, code) in code_in("raft-core/src/extensions/") {
        for item in code.split("crate::extensions::").skip(1).flat_map(first_names) {
            assert!(item == "peers", "{path} imports {item} from another extension");
        }
        assert!(!leaves_through_super(&path, &code), "{path}: write crate:: for super::");

        // In a submodule, `pub(super)` stays within the extension.
        let is_submodule = path.contains('/');
        for line in code.lines() {
            let Some((visibility, rest)) = line.trim_start().split_once(' ') else { continue };
            let is_field = rest[first_name(rest).len()..].starts_with(": ");
            let is_shared =
                visibility == "pub(crate)" || (visibility == "pub(super)" && !is_submodule);
            assert!(!(is_field && is_shared), "{path}: make this field private: {rest}");
        }
    }
}
