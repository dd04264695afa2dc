//! Lists the public API of the library crates, one fact (`path: signature`) per line: [`listing`].
//! The source is rustdoc's HTML, because its JSON output needs a nightly compiler.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

const CRATES: [&str; 5] = ["holm", "holm_raft_core", "holm_sim", "holm_transport", "holm_wal"];
/// The crates whose items `holm` and `holm_sim` re-export.
const INTERNAL_CRATES: [&str; 7] = [
    "holm_cli",
    "holm_runtime",
    "holm_server",
    "holm_sim_core",
    "holm_state",
    "holm_store",
    "holm_topology",
];

/// Lists every path that a program can name, with its signature. Names of parameters and values of
/// constants are left out, because they may change. A type that users can construct or match
/// exhaustively is one line, so that a new field or variant counts as a change.
pub(super) fn listing(pages: &Path) -> Result<BTreeSet<String>, String> {
    let mut lister = Lister::default();
    for name in INTERNAL_CRATES {
        lister.add_internal_pages(&pages.join(name))?;
    }
    for name in CRATES {
        lister.add_module(&pages.join(name), name)?;
    }
    Ok(lister.facts)
}

/// Collects facts while it walks the pages of modules.
#[derive(Default)]
struct Lister {
    /// The rustdoc pages of the items of internal crates, keyed by source location. `holm`
    /// re-exports these items, but rustdoc abbreviates signatures differently in a re-exporting
    /// crate, so the original pages are read too.
    internal_pages: BTreeMap<String, Vec<String>>,
    /// The modules from the crate's root to the current one. Re-exports can form cycles.
    ancestors: Vec<PathBuf>,
    facts: BTreeSet<String>,
}

impl Lister {
    /// Reads the page of each item below `directory` into `internal_pages`.
    fn add_internal_pages(&mut self, directory: &Path) -> Result<(), String> {
        let entries = std::fs::read_dir(directory);
        let entries = entries.map_err(|error| format!("{}: {error}", directory.display()))?;
        for path in entries.flatten().map(|entry| entry.path()) {
            if path.is_dir() {
                self.add_internal_pages(&path)?;
            } else if !path.ends_with("index.html") {
                let page = read(&path)?;
                if let Some(source) = internal_source(&page) {
                    self.internal_pages.entry(source.to_owned()).or_default().push(page);
                }
            }
        }
        Ok(())
    }

    /// Adds the items of the module whose pages are in `directory`, under the Rust path `path`.
    fn add_module(&mut self, directory: &Path, path: &str) -> Result<(), String> {
        let directory = directory.canonicalize().unwrap_or_else(|_| directory.to_owned());
        if self.ancestors.contains(&directory) {
            return Ok(());
        }

        let index = read(&directory.join("index.html"))?;
        self.ancestors.push(directory.clone());
        for entry in between(&index, "<dt", "</dt>") {
            // The last link of `pub use a::b as c;` leads to the item.
            let target = between(entry, "href=\"", "\"").last().filter(|href| !href.contains(':'));
            let Some(href) = target else { continue };
            let item = match entry_name(entry) {
                Some(name) => format!("{path}::{name}"),
                None => path.to_owned(),
            };
            match href.strip_suffix("index.html") {
                Some(module) => self.add_module(&directory.join(module), &item)?,
                None => self.add_item(&directory.join(href), &item)?,
            }
        }
        self.ancestors.pop();
        Ok(())
    }

    /// Adds the signatures on the rustdoc page `file` to `facts`, under the Rust path `item`. If
    /// the item is defined in an internal crate, also adds the signatures on its original page.
    fn add_item(&mut self, file: &Path, item: &str) -> Result<(), String> {
        let page = read(file)?;
        item_facts(item, &page, &mut self.facts);
        let originals = internal_source(&page).and_then(|source| self.internal_pages.get(source));
        for original in originals.into_iter().flatten() {
            item_facts(item, original, &mut self.facts);
        }
        Ok(())
    }
}

/// The name under which an entry of a module's index is exported; `None` for a glob import.
fn entry_name(entry: &str) -> Option<String> {
    let text = plain(entry.split_once('>')?.1);
    let name = match text.split_once("pub use ") {
        Some((_, import)) => import.split(';').next()?.rsplit([' ', ':']).next()?,
        None => text.split(|char: char| !is_identifier_char(char)).next()?,
    };
    (name != "*").then(|| name.to_owned())
}

pub(super) fn is_identifier_char(char: char) -> bool {
    char.is_alphanumeric() || char == '_'
}

/// Returns the source file and first line of the item on a rustdoc page, taken from the page's
/// source link. Returns `None` unless the item is defined in an internal crate.
fn internal_source(page: &str) -> Option<&str> {
    let source = between(page, "src/", "\"").next()?.split('-').next()?;
    INTERNAL_CRATES.contains(&source.split_once('/')?.0).then_some(source)
}

/// Parses the rustdoc `page` of `item`, and adds its declaration, methods and trait implementations
/// to `facts`, each as a line `item: signature`. A type that is non-exhaustive or has private
/// fields gets one line per public field or variant, so that adding one is not a change.
fn item_facts(item: &str, page: &str, facts: &mut BTreeSet<String>) {
    let mut add = |fact: &str| {
        facts.insert(format!("{item}: {}", without_names(fact)));
        // Also record a `const fn` without `const`. A function may then become `const` without
        // failing the check, but may not stop being `const`.
        if fact.contains("const fn ") {
            facts.insert(format!("{item}: {}", without_names(&fact.replace("const fn ", "fn "))));
        }
    };

    let declared = between(page, "<pre class=\"rust item-decl\">", "</pre>").next();
    let declared = plain(declared.unwrap_or_default());
    let (head, body) = declared.split_once('{').unwrap_or((&declared, ""));
    let is_extensible = declared.contains("#[non_exhaustive]") || declared.contains("/* private");
    if head.contains("const ") && !head.contains("fn ") {
        add(head.split(" = ").next().unwrap_or_default());
    } else if head.contains("trait ") {
        // New provided methods don't break implementors, new required ones do.
        let required = declared.split("// Provided").next().unwrap_or_default();
        let has_default = |item: &&str| item.contains(" const ") && item.contains(" = ");
        let required: Vec<&str> = required.split(';').filter(|item| !has_default(item)).collect();
        add(required.join(";").trim_end_matches(['}', ' ']));
    } else if is_extensible {
        add(head);
        members(body).iter().for_each(|member| add(member));
    } else {
        add(&declared);
    }

    // Blanket implementations are not part of the crate.
    let own = page.split("id=\"blanket-implementations\"").next().unwrap_or_default();
    let mut implemented = String::new();
    for section in own.split("<section id=\"").skip(1) {
        let class = between(section, "class=\"", "\"").next().unwrap_or_default();
        let Some(header) = between(section, "class=\"code-header\">", "</h").next() else {
            continue;
        };
        let header = plain(header);
        match class {
            "impl" => {
                let ignored = ["!", "Freeze", "Unpin", "UnsafeUnpin", "UnwindSafe", "Structural"];
                let is_ignored = ignored.iter().any(|name| header.contains(name));
                if header.contains(" for ") && !is_ignored {
                    add(&header);
                }
                implemented = header;
            }
            "method" | "associatedtype" => add(&header),
            "associatedconstant" => add(header.split(" = ").next().unwrap_or_default()),
            "associatedtype trait-impl" => add(&format!("{implemented} {{ {header} }}")),
            _ => {}
        }
    }
}

/// Splits the body of a struct or enum declaration at its top-level commas, and returns the public
/// fields or the variants. `body` starts after the opening brace.
pub(super) fn members(body: &str) -> Vec<String> {
    let mut members = vec![String::new()];
    let mut depth = 0;
    for (at, char) in body.char_indices() {
        match char {
            '{' | '(' | '<' | '[' => depth += 1,
            '>' if body[..at].ends_with('-') => {}
            '}' if depth == 0 => break,
            '}' | ')' | '>' | ']' => depth -= 1,
            ',' if depth == 0 => {
                members.push(String::new());
                continue;
            }
            _ => {}
        }
        members.last_mut().expect("one at least").push(char);
    }

    let members = members.into_iter().map(|member| member.trim().to_owned());
    members.filter(|member| !member.is_empty() && !member.contains("/* private")).collect()
}

/// A signature without the names of its parameters.
fn without_names(fact: &str) -> String {
    let mut kept = String::new();
    let mut open = Vec::new();
    let mut rest = fact;
    while let Some(char) = rest.chars().next() {
        let is_parameter = open.last() == Some(&'(') && kept.ends_with(['(', ' ']);
        let end = rest.find(|char| !is_identifier_char(char)).unwrap_or(0);
        if is_parameter && end > 0 && rest[end..].starts_with(": ") {
            rest = &rest[end + 2..];
            continue;
        }

        match char {
            '(' | '{' | '<' | '[' => open.push(char),
            ')' | '}' | ']' => {
                open.pop();
            }
            '>' if !kept.ends_with(['-', '=']) => {
                open.pop();
            }
            _ => {}
        }
        kept.push(char);
        rest = &rest[char.len_utf8()..];
    }
    kept
}

/// The texts between each `open` and the `close` that follows it.
fn between<'a>(text: &'a str, open: &'a str, close: &'a str) -> impl Iterator<Item = &'a str> {
    text.split(open).skip(1).filter_map(move |text| text.split(close).next())
}

/// The visible text of a page, on one line.
fn plain(html: &str) -> String {
    let mut text = String::new();
    // A summary is a button: "Show 14 fields".
    let shown = html.split("<summary").enumerate().map(|(at, part)| match at {
        0 => part,
        _ => part.split_once("</summary>").map_or("", |(_, after)| after),
    });
    for part in shown.flat_map(|part| part.split('<').enumerate()) {
        match part {
            (0, part) => text += part,
            (_, tag) => text += tag.split_once('>').map_or("", |(_, after)| after),
        }
    }

    for (entity, char) in [("&lt;", "<"), ("&gt;", ">"), ("&#39;", "'"), ("&quot;", "\"")] {
        text = text.replace(entity, char);
    }
    let text = text.replace("&amp;", "&").replace("&nbsp;", " ").replace('ⓘ', "");
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    // Line breaks depend on the length of names.
    text.replace("( ", "(").replace(", )", ")").replace(", >", ">").replace(", }", " }")
}

fn read(path: &Path) -> Result<String, String> {
    std::fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))
}
