//! The version that the `holm` binary prints, with its commit: [`version!`].
//!
//! This is a macro because a build script would make cargo rebuild the library `holm` after each
//! commit. A macro that only the binary uses rebuilds only the binary.
#![forbid(unsafe_code)]

use proc_macro::TokenStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// Names the commit where the source has no history, as in a container build.
const VARIABLE: &str = "HOLM_BUILD_COMMIT";
/// Where the package `holm` is in Holm's repository.
const PACKAGE_PATH: &str = "node";
const HASH_DIGITS: usize = 12;

/// Expands to the calling package's version as a `&'static str`: `1.2.3`, `1.2.3 (0123456789ab)`,
/// or `1.2.3 (0123456789ab, modified)` if tracked files have uncommitted changes.
#[proc_macro]
pub fn version(_: TokenStream) -> TokenStream {
    let package = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default());
    let named = env::var(VARIABLE).ok().filter(|hash| !hash.is_empty());
    let commit = match named {
        Some(hash) => Some(Commit { hash, is_modified: false, sources: Vec::new() }),
        None => Commit::of(&package),
    };
    // These make the compiler report the inputs to cargo. They add nothing to the binary.
    let mut code = format!("const _: Option<&str> = option_env!({VARIABLE:?});");
    for path in commit.iter().flat_map(|commit| &commit.sources).filter_map(|path| path.to_str()) {
        code += &format!("const _: &[u8] = include_bytes!({path:?});");
    }
    let suffix = commit.map(|commit| commit.suffix()).unwrap_or_default();
    let code = format!("{{ {code} concat!(env!(\"CARGO_PKG_VERSION\"), {suffix:?}) }}");
    code.parse().expect("the code is valid")
}

struct Commit {
    hash: String,
    is_modified: bool,
    /// Files of which at least one changes when the commit does.
    sources: Vec<PathBuf>,
}

impl Commit {
    /// The commit of Holm that the package in this folder is from. The commit of a repository that
    /// only contains a copy of Holm is not one.
    fn of(package: &Path) -> Option<Self> {
        match fs::read_to_string(package.join(".cargo_vcs_info.json")) {
            Ok(info) => Self::of_published(&info),
            Err(_) => Self::of_checkout(package),
        }
    }

    /// Reads the file that `cargo package` adds.
    fn of_published(info: &str) -> Option<Self> {
        let info: String = info.split_whitespace().collect();
        let field = |name| info.split_once(&format!("\"{name}\":\""))?.1.split('"').next();
        let hash = field("sha1").filter(|_| field("path_in_vcs") == Some(PACKAGE_PATH))?.to_owned();
        Some(Self { hash, is_modified: info.contains("\"dirty\":true"), sources: Vec::new() })
    }

    fn of_checkout(package: &Path) -> Option<Self> {
        let git = |arguments: &[&str]| git(package, arguments);
        let manifest = git(&["ls-files", "--full-name", "Cargo.toml"])?;
        if manifest != format!("{PACKAGE_PATH}/Cargo.toml") {
            return None;
        }
        let hash = git(&["rev-parse", "--verify", "HEAD"])?;
        let is_modified = !git(&["status", "--porcelain", "--untracked-files=no"])?.is_empty();
        let file = |name: &str| {
            Some(package.join(git(&["rev-parse", "--git-path", name])?)).filter(|it| it.is_file())
        };
        // A packed branch has no file until the next commit, which also changes the reflog and the
        // index. The index is the last choice, because `git status` changes it too.
        let branch = git(&["symbolic-ref", "--quiet", "HEAD"]).map(|branch| {
            [&branch, "reftable/tables.list", "logs/HEAD", "index"].into_iter().find_map(file)
        });
        let sources = file("HEAD").into_iter().chain(branch.flatten()).collect();
        Some(Self { hash, is_modified, sources })
    }

    fn suffix(&self) -> String {
        let hash: String = self.hash.chars().take(HASH_DIGITS).collect();
        format!(" ({hash}{})", if self.is_modified { ", modified" } else { "" })
    }
}

/// The output of a git command; `None` if it fails, or git is not installed.
fn git(folder: &Path, arguments: &[&str]) -> Option<String> {
    let mut git = Command::new("git");
    // In a hook these name the repository that runs the hook.
    for name in ["GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_COMMON_DIR"] {
        git.env_remove(name);
    }
    let output =
        git.arg("--no-optional-locks").args(arguments).current_dir(folder).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim_end().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tempfile::TempDir;

    /// A repository with one commit, and the folder of a package in it.
    fn repository(package: &str) -> (TempDir, PathBuf) {
        let root = tempfile::tempdir().unwrap();
        let package = root.path().join(package);
        fs::create_dir_all(&package).unwrap();
        fs::write(package.join("Cargo.toml"), "").unwrap();
        git(root.path(), &["init"]).expect("git is installed");
        git(root.path(), &["add", "."]).unwrap();
        commit(&package);
        (root, package)
    }

    fn commit(folder: &Path) {
        let user = ["-c", "user.name=a", "-c", "user.email=a@example.com"];
        let commit = ["commit", "--all", "--allow-empty", "--no-gpg-sign", "--message=a"];
        git(folder, &[&user[..], &commit].concat()).unwrap();
    }

    fn suffix(package: &Path) -> Option<String> {
        Commit::of(package).map(|commit| commit.suffix())
    }

    #[test]
    fn commit_in_a_checkout_is_head_and_shows_modifications() {
        let (_root, package) = repository("node");
        let head = &git(&package, &["rev-parse", "HEAD"]).unwrap()[..12];
        assert_eq!(suffix(&package), Some(format!(" ({head})")));
        fs::write(package.join("Cargo.toml"), "changed").unwrap();
        assert_eq!(suffix(&package), Some(format!(" ({head}, modified)")));
    }

    #[test]
    fn sources_after_a_commit_have_changed_on_any_kind_of_head() {
        let (_root, package) = repository("node");
        for prepare in [&["status"][..], &["pack-refs", "--all"], &["checkout", "--detach"]] {
            git(&package, prepare).unwrap();
            let sources = Commit::of(&package).unwrap().sources;
            let read = || sources.iter().map(|path| fs::read(path).unwrap()).collect::<Vec<_>>();
            let before = read();
            commit(&package);
            assert_ne!(read(), before, "{prepare:?}");
        }
    }

    #[test]
    fn commit_of_a_copy_in_another_repository_is_unknown() {
        let (root, tracked) = repository("vendor/holm/node");
        assert_eq!(suffix(&tracked), None);
        let untracked = root.path().join("node");
        fs::create_dir(&untracked).unwrap();
        fs::write(untracked.join("Cargo.toml"), "").unwrap();
        assert_eq!(suffix(&untracked), None);
    }

    #[test]
    fn commit_of_a_published_package_is_the_one_that_cargo_recorded() {
        let (_root, package) = repository("node");
        for (dirty, path, expected) in [
            ("", "node", Some(" (0123456789ab)")),
            (",\n \"dirty\": true", "node", Some(" (0123456789ab, modified)")),
            ("", "vendor/holm/node", None),
        ] {
            let git = format!("{{\n \"sha1\": \"0123456789abcdef\"{dirty}\n }}");
            let info = format!("{{\n \"git\": {git},\n \"path_in_vcs\": \"{path}\"\n}}");
            fs::write(package.join(".cargo_vcs_info.json"), info).unwrap();
            assert_eq!(suffix(&package).as_deref(), expected);
        }
    }
}
