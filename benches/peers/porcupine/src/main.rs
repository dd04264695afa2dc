//! `holm-porcupine HISTORY` checks a history of `cargo xtask load` for linearizability with
//! porcupine-rs. It shares no code with Holm, and interprets the HTTP messages itself.
//!
//! It prints a line for each key, with the key's path, the number of its operations, and
//! `linearizable`, `violated` or `undecided`. The first violations are drawn as HTML pages beside
//! the history. The exit code is 0 if every key is linearizable, 1 if not, and 2 after an error.

mod history;
mod model;
#[cfg(test)]
mod tests;

use model::Store;
use porcupine_rs::{CheckResult, Operation};
use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// The search for one key ends undecided after this time.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(30);
const PAGES_MAX: usize = 3;
const ERROR_EXIT_CODE: u8 = 2;

fn main() -> ExitCode {
    let arguments: Vec<PathBuf> = std::env::args_os().skip(1).map(PathBuf::from).collect();
    let [file] = &arguments[..] else {
        eprintln!("usage: holm-porcupine HISTORY");
        return ExitCode::from(ERROR_EXIT_CODE);
    };

    run(file).unwrap_or_else(|error| {
        eprintln!("holm-porcupine: {}: {error}", file.display());
        ExitCode::from(ERROR_EXIT_CODE)
    })
}

fn run(file: &Path) -> Result<ExitCode, String> {
    let reader = BufReader::new(File::open(file).map_err(|error| error.to_string())?);
    let keys = history::read(reader)?;

    // Linearizability is compositional, so each key is checked alone. With its own partitioning,
    // porcupine-rs would start a thread for every key at once, and return only one verdict.
    let mut code = ExitCode::SUCCESS;
    let mut pages = 0;
    for (path, operations) in &keys {
        let result = check(operations, SEARCH_TIME_MAX);
        let verdict = match result {
            CheckResult::Ok => "linearizable",
            CheckResult::Illegal => "violated",
            CheckResult::Unknown => "undecided",
        };
        println!("{path} {} {verdict}", operations.len());

        if result != CheckResult::Ok {
            code = ExitCode::FAILURE;
        }
        if result == CheckResult::Illegal && pages < PAGES_MAX {
            pages += 1;
            let name = path.rsplit('/').next().unwrap_or(path);
            draw(operations, &file.with_file_name(format!("{name}.html")))?;
        }
    }
    Ok(code)
}

/// Searches for a linearization of one key's operations.
fn check(operations: &[Operation<Store>], timeout: Duration) -> CheckResult {
    // In porcupine-rs 0.3, `check_operations_info_timeout` reports a timeout as `Illegal`.
    porcupine_rs::check_operations_timeout(&relevant(operations), timeout)
}

/// Writes a page with the operations on a timeline, and their longest partial linearizations.
fn draw(operations: &[Operation<Store>], page: &Path) -> Result<(), String> {
    let operations = relevant(operations);
    let (_, info) = porcupine_rs::check_operations_info_timeout(&operations, SEARCH_TIME_MAX);
    porcupine_rs::visualize_path(&info, page)
        .map_err(|error| format!("writing {}: {error}", page.display()))?;

    eprintln!("holm-porcupine: drew a violation in {}", page.display());
    Ok(())
}

/// Omits the reads without a reply, which fit anywhere and would only multiply the orders to try.
fn relevant(operations: &[Operation<Store>]) -> Vec<Operation<Store>> {
    operations.iter().filter(|operation| !operation.op.is_unanswered_read()).cloned().collect()
}
