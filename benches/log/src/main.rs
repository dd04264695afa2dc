//! Measures durable appends to the log on a disk of the user's choice, beside `pwrite` and a memory
//! map. `benches/README.md` describes the method.
#![forbid(unsafe_code)]

mod appender;
mod arguments;
mod measure;
mod report;

use arguments::Arguments;
use clap::Parser;
use holm_benches::{Result, data_directory, disk, output_directory};
use report::Report;
use std::path::Path;
use std::process::ExitCode;
use std::{fs, io};
use tempfile::TempDir;

fn main() -> ExitCode {
    match run(Arguments::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: Arguments) -> Result<()> {
    let cases = arguments.cases()?;
    let directory = arguments.dir.map_or_else(data_directory, Ok)?;
    let scratch = scratch_directory(&directory)
        .map_err(|error| format!("can't write to --dir {}: {error}", directory.display()))?;

    let out = arguments.out.map_or_else(output_directory, Ok)?;
    let mut report = Report::create(&out)
        .map_err(|error| format!("can't write to --out {}: {error}", out.display()))?;
    report.introduce(&disk::describe(&directory))?;

    for case in cases {
        let measurements = measure::compare(scratch.path(), case, arguments.seconds)
            .map_err(|error| format!("{case}: {error}"))?;
        report.add(case, &measurements)?;
    }
    report.plot()
}

/// Creates a subdirectory for all data files, so that the user's files are never touched.
fn scratch_directory(directory: &Path) -> io::Result<TempDir> {
    if directory.is_file() {
        return Err(io::ErrorKind::NotADirectory.into());
    }

    fs::create_dir_all(directory)?;
    TempDir::with_prefix_in("holm-bench-", directory)
}
