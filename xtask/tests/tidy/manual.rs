//! Checks the links of all Markdown files, the table of contents, and the code in the guides.

use super::{CRATES, root, sources};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns the tracked Markdown files, without symbolic links.
fn pages() -> Vec<PathBuf> {
    let files = Command::new("git").args(["ls-files", "*.md"]).current_dir(root()).output();
    let files = String::from_utf8(files.unwrap().stdout).unwrap();
    let pages: Vec<_> =
        files.lines().map(|it| root().join(it)).filter(|it| !it.is_symlink()).collect();
    assert!(pages.len() > 40, "{} pages were found", pages.len());
    pages
}

/// Returns a page's text without its code blocks.
fn prose(page: &Path) -> String {
    std::fs::read_to_string(page).unwrap().split("```").step_by(2).collect()
}

/// Returns the targets of a page's links.
fn links(page: &Path) -> Vec<String> {
    let text: String = prose(page).split('`').step_by(2).collect();
    text.split("](").skip(1).map(|rest| rest.split(')').next().unwrap().to_owned()).collect()
}

/// Returns the anchors that GitHub and mdBook derive from a page's headings.
fn anchors(page: &Path) -> BTreeSet<String> {
    let text = prose(page).to_lowercase();
    let headings = text.lines().filter(|line| line.starts_with('#'));
    let anchor = |heading: &str| {
        let words = heading.trim_start_matches(['#', ' ']).replace(' ', "-");
        words.replace(|it: char| !it.is_alphanumeric() && !"-_".contains(it), "")
    };
    headings.map(anchor).collect()
}

#[test]
fn links_name_existing_files_and_headings() {
    let mut broken = Vec::new();
    for page in pages() {
        for link in links(&page).into_iter().filter(|link| !link.contains("://")) {
            let (file, anchor) = link.split_once('#').unwrap_or((&link, ""));
            let target = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            if !target.exists() || !anchor.is_empty() && !anchors(&target).contains(anchor) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

/// Anyone can register the name of an unpublished crate, and would then own its pages.
#[test]
fn no_link_points_to_an_unpublished_crate() {
    let pattern = r"(docs\.rs|crates\.io)/(crates?/)?holm";
    let search = Command::new("git").args(["grep", "-nE", pattern]).current_dir(root()).output();
    let search = search.unwrap();
    assert_eq!(String::from_utf8_lossy(&search.stdout), "");
    assert_eq!(search.status.code(), Some(1), "git reports that nothing matches");
}

/// A registry resolves a relative link through the repository's address, which no crate names.
#[test]
fn readmes_of_published_crates_have_no_relative_link() {
    for (directory, _) in CRATES {
        let manifest = std::fs::read_to_string(root().join(directory).join("Cargo.toml")).unwrap();
        if manifest.contains("publish = false") {
            continue;
        }

        for link in links(&root().join(directory).join("README.md")) {
            assert!(link.starts_with("https://"), "{directory}/README.md: {link}");
        }
    }
}

#[test]
fn summary_lists_every_page() {
    let (docs, summary) = (root().join("docs"), root().join("docs/SUMMARY.md"));
    let listed: BTreeSet<_> = links(&summary).iter().map(|link| docs.join(link)).collect();
    let pages = pages().into_iter().filter(|page| page.starts_with(&docs) && *page != summary);
    assert_eq!(&listed ^ &pages.collect(), BTreeSet::new());
}

/// The published book has only the files in `docs`.
#[test]
fn links_stay_within_the_book() {
    let docs = root().join("docs");
    let book = docs.canonicalize().unwrap();

    let mut outside = Vec::new();
    for page in pages().into_iter().filter(|page| page.starts_with(&docs)) {
        for link in links(&page) {
            let file = link.split('#').next().unwrap();
            if file.is_empty() || file.contains("://") {
                continue;
            }

            let target = page.with_file_name(file).canonicalize();
            if !target.is_ok_and(|target| target.starts_with(&book) && target.is_file()) {
                outside.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(outside.is_empty(), "the book lacks these files:\n{}", outside.join("\n"));
}

/// Trims each line, so that an excerpt matches its source at any depth.
fn without_indentation(code: &str) -> String {
    code.trim().lines().map(str::trim).collect::<Vec<_>>().join("\n")
}

#[test]
fn rust_blocks_in_guides_are_compiled() {
    let guides = root().join("docs/guide");
    let sources: Vec<_> = sources().values().map(|text| without_indentation(text)).collect();
    let lines = sources.iter().flat_map(|text| text.lines());
    let includes: Vec<_> = lines.filter(|line| line.starts_with("#[doc = include_str!(")).collect();

    let mut problems = Vec::new();
    for page in pages().into_iter().filter(|page| page.starts_with(&guides)) {
        let name = format!("docs/guide/{}", page.file_name().unwrap().display());
        let is_doctest = includes.iter().any(|line| line.contains(&name));

        let text = std::fs::read_to_string(&page).unwrap();
        let blocks = text.split("```").skip(1).step_by(2);
        for block in blocks.filter(|block| block.starts_with("rust")) {
            let (attributes, code) = block.split_once('\n').unwrap();
            if is_doctest && !attributes.contains("ignore") {
                continue;
            }

            let excerpt = without_indentation(code);
            if !sources.iter().any(|source| source.contains(&excerpt)) {
                problems.push(format!("{name}: {}", code.lines().next().unwrap()));
            }
        }
    }
    assert!(problems.is_empty(), "neither a doctest nor an excerpt:\n{}", problems.join("\n"));
}

/// Only rustdoc and the book hide a line that begins with `#`. A repository's viewer shows it.
#[test]
fn rust_blocks_in_guides_hide_nothing_and_use_public_crates() {
    let guides = root().join("docs/guide");
    for page in pages().into_iter().filter(|page| page.starts_with(&guides)) {
        let text = std::fs::read_to_string(&page).unwrap();
        let blocks = text.split("```").skip(1).step_by(2);
        for line in blocks.filter(|block| block.starts_with("rust")).flat_map(str::lines) {
            let is_internal = line.replace("holm_sim::", "").contains("holm_");
            assert!(!line.starts_with("# ") && !is_internal, "{}: {line}", page.display());
        }
    }
}
