//! Runs the benchmark program as a user does.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

fn run(directory: &Path, arguments: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_holm-log-benches"));
    command.current_dir(directory).args(["--out", "out"]).args(arguments.split(' '));
    command.output().unwrap()
}

#[test]
fn run_reports_all_cases_and_keeps_other_files() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let read = |path| fs::read_to_string(root.join(path)).unwrap();

    let other_files = ["data/baseline", "out/log-1/results.csv"];
    for path in other_files.map(|path| root.join(path)) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "mine").unwrap();
    }

    let output = run(root, "--dir data --size 1KiB --batch 2 --writers 1,3 --seconds 0.0001");
    assert!(output.status.success(), "{output:?}");
    assert_eq!(other_files.map(read), ["mine", "mine"]);
    assert_eq!(fs::read_dir(root.join("data")).unwrap().count(), 1);

    let text = read("out/log-2/results.txt");
    assert_eq!(text.as_bytes(), output.stdout);
    assert!(text.contains("file system:"), "{text}");

    let csv = read("out/log-2/results.csv");
    for subject in ["holm-wal", "pwrite"] {
        let row = |writers| format!(r#""writers {writers}, batch 2, size 1024 B","{subject}","#);
        assert!(csv.contains(&(row(1) + r#""records per sync",2,0.0,5"#)), "{csv}");
        assert!(csv.contains(&(row(3) + r#""p99 us per sync""#)), "{csv}");
        assert!(read("out/log-2/throughput.svg").contains(subject));
    }
}

#[test]
fn bad_input_fails_with_its_cause() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("file"), "").unwrap();

    for (arguments, cause) in [
        ("--size 15", "from 16 bytes"),
        ("--size 128,big", "expected a size"),
        ("--batch 0", "'0' for '--batch"),
        ("--writers 5000", "'5000' for '--writers"),
        ("--seconds -1", "positive number"),
        ("--seconds nan", "positive number"),
        ("--size 1MiB --writers 64", "in flight exceed"),
        ("--dir file", "--dir file: not a directory"),
    ] {
        let output = run(directory.path(), arguments);
        assert!(!output.status.success(), "{arguments}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(cause), "{output:?}");
    }
    assert!(!directory.path().join("out").exists());
}
