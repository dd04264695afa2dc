//! `cargo xtask fuzz`: runs the fuzz targets with cargo-fuzz.

use crate::{cargo, install, root, run};

/// Fuzzes every target, or `only` one, for `seconds` each.
pub(crate) fn fuzz(only: Option<&str>, seconds: u64) -> Result<(), String> {
    let mut targets = targets()?;
    if let Some(name) = only {
        if !targets.iter().any(|target| target == name) {
            return Err(format!("no target {name}; there are {}", targets.join(", ")));
        }
        targets = vec![name.to_owned()];
    }

    install("fuzz")?;

    // Without this variable, rustup would download a missing toolchain.
    let nightly = cargo(&["+nightly", "--version"]).env("RUSTUP_AUTO_INSTALL", "0").output();
    let command: &[&str] = if nightly.is_ok_and(|output| output.status.success()) {
        &["+nightly", "fuzz", "run"]
    } else {
        eprintln!("xtask: there is no nightly toolchain, so fuzzing runs without AddressSanitizer");
        &["fuzz", "run", "--sanitizer", "none"]
    };

    let limit = format!("-max_total_time={seconds}");
    for target in &targets {
        run(cargo(&[command, &[target, "--", &limit]].concat()))?;
    }
    Ok(())
}

/// Returns the sorted names of the targets, each of which has a directory of seeds.
fn targets() -> Result<Vec<String>, String> {
    let entries = root().join("fuzz/corpus").read_dir();
    let entries = entries.map_err(|error| format!("fuzz/corpus: {error}"))?.flatten();

    let directories = entries.filter(|entry| entry.path().join("seeds").is_dir());
    let mut names: Vec<_> = directories.flat_map(|entry| entry.file_name().into_string()).collect();
    names.sort();
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_target_is_seeded_and_listed() {
        let fuzz = root().join("fuzz");
        let members = fuzz.read_dir().unwrap().map(|entry| entry.unwrap().path().join("src/bin"));
        let files = members.flat_map(|directory| directory.read_dir()).flatten();
        let mut paths: Vec<_> = files.map(|file| file.unwrap().path()).collect();
        paths.sort_by_key(|path| path.file_name().map(ToOwned::to_owned));
        let names: Vec<_> = paths.iter().flat_map(|path| path.file_stem()?.to_str()).collect();
        assert_eq!(names, targets().unwrap());
        let read = |name| std::fs::read_to_string(fuzz.join(name)).unwrap();
        let (manifest, readme) = (read("Cargo.toml"), read("README.md"));
        for name in names {
            assert!(manifest.contains(&format!("name = \"{name}\"")), "Cargo.toml lacks {name}");
            assert!(readme.contains(&format!("| `{name}` |")), "README.md lacks {name}");
        }
    }
}
