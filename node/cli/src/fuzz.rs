//! Adds the command line's parsers to the server's fuzz targets.

use crate::client::Endpoint;
use crate::{client, commands};
use holm_server::fuzz::{self as server, header_map, round_trip};

/// Parses the input in the format that its first byte selects, and returns whether it is valid.
pub fn fuzz_inputs(input: &[u8]) -> bool {
    let Some((kind, data)) = input.split_first() else { return false };
    let text = &*String::from_utf8_lossy(data);
    match kind {
        b'r' => client::fuzz_retry_after(&header_map(data)),
        b'C' => commands::fuzz_arguments(text),
        b'E' => round_trip(text, |text| Endpoint::parse(text).ok()),
        b'X' => commands::fuzz_export(data),
        _ => server::fuzz_inputs(input),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    /// Returns the seeds on which `body` disagrees with the name: `bad-` marks a rejected input.
    fn misjudged_seeds(target: &str, body: fn(&[u8]) -> bool) -> Vec<String> {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join(target);
        let name = |file: std::io::Result<std::fs::DirEntry>| file.unwrap().file_name();
        let names = directory.read_dir().unwrap().map(|file| name(file).into_string().unwrap());
        let mut names: Vec<_> = names.collect();
        assert!(names.len() >= 10, "{names:?}");
        let is_accepted = |name: &str| body(&std::fs::read(directory.join(name)).unwrap());
        names.retain(|name| is_accepted(name) == name.starts_with("bad-"));
        names
    }

    #[test]
    fn input_seeds_pass_checks() {
        assert_eq!(misjudged_seeds("server_inputs", fuzz_inputs), [""; 0]);
    }
}
