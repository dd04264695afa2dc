//! Benchmarks the memory of a simulated cluster in a separate process: the benchmark runs itself
//! with the number of members in an environment variable.

use crate::{Result, csv, to_f64};
use std::process::Command;

const VARIABLE: &str = "BENCH_MEMORY_OF_MEMBERS";
const BYTES_PER_KIB: u64 = 1_024;

/// Returns the number of members, if this process was started to measure memory.
#[must_use]
pub fn requested() -> Option<u64> {
    std::env::var(VARIABLE).ok()?.parse().ok()
}

/// Prints the number of bytes by which `run` increases the peak memory of this process.
///
/// # Errors
/// If `run` fails, or the kernel does not report the memory.
pub fn print_growth<T>(run: impl FnOnce() -> Result<T>) -> Result<()> {
    let kib = |key: &str| -> Result<u64> {
        let status = std::fs::read_to_string("/proc/self/status")?;
        let line = status.lines().find(|line| line.starts_with(key)).ok_or("no such line")?;
        Ok(line.split_whitespace().nth(1).ok_or("no value")?.parse()?)
    };

    let resident_before = kib("VmRSS:")?;
    run()?;
    let resident_peak = kib("VmHWM:")?;

    println!("{}", (resident_peak - resident_before) * BYTES_PER_KIB);
    Ok(())
}

/// Measures and reports the memory per member of a cluster of this size.
///
/// # Errors
/// If the other process fails.
pub fn report(members: u64) -> Result<()> {
    let output =
        Command::new(std::env::current_exe()?).env(VARIABLE, members.to_string()).output()?;
    let bytes = String::from_utf8(output.stdout)?.trim().parse::<f64>()? / to_f64(members);

    println!("  {bytes:.0} bytes per member");
    csv::record(&format!("members/{members}"), "memory", "bytes per member", &[bytes]);
    Ok(())
}
