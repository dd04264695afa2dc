//! The bodies of the fuzz targets for the store, for snapshots and backups, and for the smaller
//! formats. Each body returns whether its input was accepted, and panics if a check fails.

mod formats;
mod snapshots;
mod store;

pub use formats::fuzz_formats;
pub use snapshots::fuzz_snapshots;
pub use store::fuzz_store;

/// Separates the parts of an input. Unlike length prefixes, a separator stays valid when the fuzzer
/// inserts or removes bytes.
const SEPARATOR: &[u8] = b"\n--\n";

/// Splits `data` at each [`SEPARATOR`]. Returns the first part, and the other parts.
fn split_parts(mut data: &[u8]) -> (&[u8], Vec<&[u8]>) {
    let mut parts = Vec::new();
    while let Some(end) = data.windows(SEPARATOR.len()).position(|bytes| bytes == SEPARATOR) {
        parts.push(&data[..end]);
        data = &data[end + SEPARATOR.len()..];
    }
    parts.push(data);
    (parts.remove(0), parts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    /// Asserts that `body` accepts exactly the seeds whose names don't start with `bad-`.
    fn replay(target: &str, body: fn(&[u8]) -> bool) {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join(target);
        let files: Vec<_> = directory.read_dir().unwrap().map(Result::unwrap).collect();
        assert!(files.len() >= 10, "{target} has {} seeds", files.len());
        let is_misjudged = |file: &&std::fs::DirEntry| {
            let is_bad = file.file_name().to_string_lossy().starts_with("bad-");
            body(&std::fs::read(file.path()).unwrap()) == is_bad
        };
        let misjudged: Vec<_> = files.iter().filter(is_misjudged).collect();
        assert!(misjudged.is_empty(), "{misjudged:#?}");
    }

    #[test]
    fn store_seeds_pass_checks() {
        replay("node_store", fuzz_store);
    }

    #[test]
    fn snapshot_seeds_pass_checks() {
        replay("node_snapshots", fuzz_snapshots);
    }

    #[test]
    fn format_seeds_pass_checks() {
        replay("node_formats", fuzz_formats);
    }
}
