//! The results of a benchmark as CSV, with one line per figure. A process writes one file, so that
//! every part of a benchmark can add to it.

use crate::{Result, Summary, vacate_result_path};
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::OnceLock;

const HEADER: &str = "case,subject,unit,median,spread_percent,rounds\n";

static FILE: OnceLock<File> = OnceLock::new();

/// Creates `target/bench/NAME.csv`, and prints its path.
///
/// # Errors
/// If the file can't be written, or this process has already created one.
pub fn create(name: &str) -> Result<()> {
    create_at(&vacate_result_path(name, "csv")?)
}

/// Like [`create`], but at any path that does not exist yet.
///
/// # Errors
/// As for [`create`].
pub fn create_at(path: &Path) -> Result<()> {
    let mut file = File::create_new(path)?;
    file.write_all(HEADER.as_bytes())?;

    eprintln!("writing the results to {}", path.display());
    FILE.set(file).map_err(|_| "a process writes one CSV file".into())
}

/// Adds the median and the spread of the `rounds` of one measurement, unless there are none.
///
/// # Panics
/// If the file was not created or can't be written.
pub fn record(case: &str, subject: &str, unit: &str, rounds: &[f64]) {
    let mut file = FILE.get().expect("the file was created");
    let line = line([case, subject, unit], rounds).unwrap_or_default();
    file.write_all(line.as_bytes()).expect("the results can be written");
}

/// Formats a line with the quoted `labels` and a summary of `rounds`, unless there are no rounds.
fn line(labels: [&str; 3], rounds: &[f64]) -> Option<String> {
    let Summary { median, spread } = Summary::of(rounds.to_vec())?;
    let labels = labels.map(|label| format!("\"{}\"", label.replace('"', "\"\""))).join(",");

    // A single round has no spread.
    let spread = if rounds.len() > 1 { format!("{spread:.1}") } else { String::new() };
    Some(format!("{labels},{median},{spread},{}\n", rounds.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_quotes_labels() {
        let labels = ["a, b", "say \"c\"", "ms"];
        let text = line(labels, &[5.0, 1.0, 2.0, 4.0, 3.0]).unwrap();
        assert_eq!(text, "\"a, b\",\"say \"\"c\"\"\",\"ms\",3,66.7,5\n");
        assert!(line(labels, &[0.5]).unwrap().ends_with(",0.5,,1\n"));
        assert_eq!(line(labels, &[]), None);
    }
}
