//! Type-checks what the manual of a release shows against the current library: its examples, and
//! the Rust blocks of its guides and READMEs. The manual's upgrade steps are applied first.

use super::{MADSIM, Release, check_out, read, replace_in, write};
use crate::{cargo, output, remove_directory, root, run, target};
use std::path::Path;

/// The manual's upgrade steps, as a patch of the release's commit.
const PATCH: &str = "xtask/src/compat/upgrade-steps.patch";
/// The manifest of a package with the Rust blocks, and with the examples inside Holm's crates.
const GUIDES_MANIFEST: &str = include_str!("guides.toml");
/// The pages that users read, as Git's pathspecs.
const PAGES: [&str; 3] = ["*README.md", "docs/guide/*.md", "docs/reference/*.md"];

pub(super) fn check(release: &Release) -> Result<(), String> {
    // The checks change these files, so each run needs a new checkout.
    let source = target().join("documented");
    remove_directory(&source)?;
    check_out(release, &source)?;
    git(&source, &["apply", "--allow-empty", &root().join(PATCH).to_string_lossy()])?;

    let version = release.version;
    check_examples(&source).and_then(|()| check_guides(&source)).map_err(|error| {
        format!(
            "{error}\na program that follows the manual of {version} must compile; undo the \
             break, or add an upgrade step to docs/guide/upgrading.md and to {PATCH}"
        )
    })?;
    println!("the examples and guides of {version} compile with the current library");
    Ok(())
}

/// Checks the workspace `examples`.
fn check_examples(source: &Path) -> Result<(), String> {
    for manifest in git(source, &["ls-files", "examples/*/Cargo.toml"])?.lines() {
        replace_in(&source.join(manifest), "\"../../", &format!("\"{}/", root().display()))?;
    }

    // With the lock file and the profile of the current examples, `.ci/run` has already checked
    // the dependencies.
    let examples = source.join("examples");
    write(&examples.join("Cargo.lock"), &read(&root().join("examples/Cargo.lock"))?)?;
    let unoptimized = ["--config", "profile.dev.package.'*'.opt-level=0"];
    type_check(&examples, &[&unoptimized[..], &["--all-targets"]].concat())?;

    // This test is empty in other builds.
    let simulated = ["-p", "embed", "--test", "simulated"];
    type_check(&examples, &[&unoptimized[..], &MADSIM, &simulated].concat())
}

/// Turns the release's root into the package of [`GUIDES_MANIFEST`], and checks that.
fn check_guides(source: &Path) -> Result<(), String> {
    let mut modules = String::new();
    for page in git(source, &[&["ls-files"], &PAGES[..]].concat())?.lines() {
        for block in rust_blocks(&read(&source.join(page))?) {
            // A compiler's error then names the page, and the line within it.
            let file = format!("{page}.{}.rs", block.lines_before);
            write(&source.join(&file), &block.to_module())?;
            modules += &format!("const _: () = {{ #[path = {file:?}] mod block; }};\n");
        }
    }
    if modules.is_empty() {
        return Err("the release's pages have no Rust blocks".into());
    }
    write(&source.join("blocks.rs"), &modules)?;

    // With the workspace's lock file and profiles, the package shares its build scripts and most
    // of its dependencies with the other steps of `.ci/run`.
    let workspace = read(&root().join("Cargo.toml"))?;
    let profiles = workspace.find("\n[profile.").map_or("", |start| &workspace[start..]);
    let manifest = GUIDES_MANIFEST.replace("CURRENT", &root().to_string_lossy()) + profiles;
    write(&source.join("Cargo.toml"), &manifest)?;
    write(&source.join("Cargo.lock"), &read(&root().join("Cargo.lock"))?)?;

    type_check(source, &["--all-targets"])
}

/// A Rust block of a page.
struct Block<'a> {
    lines_before: usize,
    code: &'a str,
    /// Whether the block is a whole file, and not the body of a function.
    is_file: bool,
}

impl Block<'_> {
    /// Returns a module with the block's code, at the same line numbers as in the page.
    fn to_module(&self) -> String {
        let padding = "\n".repeat(self.lines_before);
        if self.is_file {
            return format!("{padding}{}", self.code);
        }

        // A closure takes its result type from the block, which may use `?`.
        format!("fn block() {{ let _ = || {{{padding}{}}}; }}", self.code)
    }
}

/// Returns the blocks that rustdoc would compile. One marked `ignore` is a fragment.
fn rust_blocks(page: &str) -> Vec<Block<'_>> {
    let mut blocks = Vec::new();
    let mut lines_before = 0;
    for (position, part) in page.split("```").enumerate() {
        let is_fenced = position % 2 == 1;
        let (attributes, code) = part.split_once('\n').unwrap_or_default();
        if is_fenced && attributes.starts_with("rust") && !attributes.contains("ignore") {
            let is_file = attributes.contains("test_harness") || code.contains("fn main(");
            blocks.push(Block { lines_before: lines_before + 1, code, is_file });
        }
        lines_before += part.matches('\n').count();
    }
    blocks
}

fn type_check(workspace: &Path, arguments: &[&str]) -> Result<(), String> {
    let mut check = cargo(&["check", "--keep-going", "--manifest-path"]);
    check.arg(workspace.join("Cargo.toml")).arg("--target-dir").arg(target()).args(arguments);
    run(check)
}

fn git(source: &Path, arguments: &[&str]) -> Result<String, String> {
    output("git", &[&["-C", &*source.to_string_lossy()], arguments].concat())
}
