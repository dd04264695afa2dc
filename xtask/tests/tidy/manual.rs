//! Checks the links of all Markdown files, and the table of contents.

use super::root;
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

#[test]
fn summary_lists_every_page() {
    let (docs, summary) = (root().join("docs"), root().join("docs/SUMMARY.md"));
    let listed: BTreeSet<_> = links(&summary).iter().map(|link| docs.join(link)).collect();
    let pages = pages().into_iter().filter(|page| page.starts_with(&docs) && *page != summary);
    assert_eq!(&listed ^ &pages.collect(), BTreeSet::new());
}
