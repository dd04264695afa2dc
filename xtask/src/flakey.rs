//! Tests the log on a device that loses power. A child process appends entries and reports which
//! are durable; then the kernel's device mapper drops all writes. Every entry that was reported
//! before that moment must exist when the device is mounted again.

use crate::wal::not_run;
use crate::{cargo, output, root};
use std::io::{BufRead, BufReader, Lines};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, ExitCode, Stdio};

const ROUNDS: u64 = 20;
/// How many batches are acknowledged in each round before writes are dropped, and after.
const BATCHES: usize = 40;
/// The device's size, in sectors of 512 bytes: 64 MiB.
const SECTORS: u64 = 128 << 10;
const SECTOR_BYTES: u64 = 512;
const DEVICE: &str = "holm-flakey";
const TEST: &str = "processes::acknowledged_entries_survive_kills";

/// Runs the test if this is root and the kernel has dm-flakey.
pub(crate) fn flakey() -> Result<ExitCode, String> {
    if output("id", &["-u"])? != "0" {
        return Ok(not_run("flakey", "only root can create a device"));
    }
    let targets = output("dmsetup", &["targets"]).unwrap_or_default();
    if !targets.lines().any(|line| line.starts_with("flakey")) {
        return Ok(not_run("flakey", "this kernel has no dm-flakey, or there is no `dmsetup`"));
    }

    let test = test_binary()?;
    let directory = root().join("target/flakey");
    std::fs::create_dir_all(directory.join("mount")).map_err(|e| format!("target/flakey: {e}"))?;
    let image = path_text(&directory.join("image"));
    run_program("truncate", &["--size", &(SECTORS * SECTOR_BYTES).to_string(), &image])?;
    let backing = output("losetup", &["--find", "--show", &image])?;

    let result = cut_power_repeatedly(&test, &directory.join("mount"), &backing);

    // Clean up in any case, and report the first error.
    let _ = run_program("umount", &[&path_text(&directory.join("mount"))]);
    let _ = run_program("dmsetup", &["remove", DEVICE]);
    let _ = run_program("losetup", &["--detach", &backing]);
    result.map(|()| ExitCode::SUCCESS)
}

/// Simulates `ROUNDS` power cuts on a device-mapper device over the loop device `backing`. In each
/// round, the program `test` recovers the log and appends to it, until the device starts to drop
/// writes. Fails if a recovery lacks an entry that was acknowledged before the previous cut.
fn cut_power_repeatedly(test: &Path, mount: &Path, backing: &str) -> Result<(), String> {
    // Device-mapper tables: the first sector, the length, the target type, the backing device and
    // its offset.
    let healthy = format!("0 {SECTORS} linear {backing} 0");
    // Up for 0 seconds, down for 60, repeatedly: all writes are dropped.
    let dropping = format!("0 {SECTORS} flakey {backing} 0 0 60 1 drop_writes");

    let device = format!("/dev/mapper/{DEVICE}");
    let mount_text = path_text(mount);
    run_program("dmsetup", &["create", DEVICE, "--table", &healthy])?;
    run_program("mkfs.ext4", &["-q", "-F", &device])?;

    let mut acknowledged = 0;
    for round in 0..ROUNDS {
        run_program("mount", &[&device, &mount_text])?;
        let (mut child, mut lines) = start(test, &mount.join("log"))?;
        let recovered = next_number(&mut lines, "recovered ")?;
        if recovered < acknowledged {
            stop(&mut child)?;
            return Err(format!("round {round}: {acknowledged} was durable, not {recovered}"));
        }

        for _ in 0..BATCHES {
            acknowledged = next_number(&mut lines, "acknowledged ")?;
        }

        load_table(&dropping)?;
        // From now on the device acknowledges writes that it drops.
        for _ in 0..BATCHES {
            next_number(&mut lines, "acknowledged ")?;
        }

        stop(&mut child)?;
        run_program("umount", &[&mount_text])?;
        load_table(&healthy)?;
    }

    println!("{ROUNDS} power cuts: all {acknowledged} acknowledged entries were recovered");
    Ok(())
}

/// Replaces the device-mapper table without flushing outstanding writes.
fn load_table(table: &str) -> Result<(), String> {
    run_program("dmsetup", &["suspend", "--nolockfs", "--noflush", DEVICE])?;
    run_program("dmsetup", &["reload", DEVICE, "--table", table])?;
    run_program("dmsetup", &["resume", DEVICE])
}

/// Starts the child process that appends to `log`, and returns the lines of its output.
fn start(test: &Path, log: &Path) -> Result<(Child, Lines<BufReader<ChildStdout>>), String> {
    let mut command = Command::new(test);
    // The variable makes the test act as the child process, which appends to the log at `log`.
    command.args(["--exact", TEST, "--nocapture"]).env("HOLM_WAL_TEST_CHILD", log);

    let mut child = command.stdout(Stdio::piped()).spawn().map_err(|e| format!("{TEST}: {e}"))?;
    let out = child.stdout.take().ok_or("the child has no output")?;
    Ok((child, BufReader::new(out).lines()))
}

fn stop(child: &mut Child) -> Result<(), String> {
    child.kill().and_then(|()| child.wait()).map_err(|e| format!("the child: {e}")).map(|_| ())
}

/// The next number that the child process prints after `prefix`.
fn next_number(lines: &mut Lines<BufReader<ChildStdout>>, prefix: &str) -> Result<u64, String> {
    let mut numbers = lines.map_while(Result::ok);
    let parsed = numbers.find_map(|line| line.strip_prefix(prefix)?.parse().ok());
    parsed.ok_or_else(|| format!("the child exited before printing \"{prefix}\""))
}

/// Builds the log's test, and returns its path.
fn test_binary() -> Result<PathBuf, String> {
    let mut command = cargo(&["test", "-p", "holm-wal", "--test", "wal", "--no-run"]);
    let build_output = command.output().map_err(|error| format!("{command:?}: {error}"))?;

    let stderr = String::from_utf8_lossy(&build_output.stderr);
    let path = stderr
        .lines()
        .find_map(|line| line.trim().strip_prefix("Executable tests/main.rs (")?.strip_suffix(')'));
    let path = path.ok_or_else(|| format!("{command:?} built nothing:\n{stderr}"))?;
    Ok(root().join(path))
}

fn path_text(path: &Path) -> String {
    path.display().to_string()
}

fn run_program(program: &str, arguments: &[&str]) -> Result<(), String> {
    output(program, arguments).map(|_| ())
}
