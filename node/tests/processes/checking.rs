//! `holm serve --check`: it reports what a start would find, without starting or changing anything,
//! even while the member runs.

use holm::server::client::Ask;
use holm::server::cluster::Cluster;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// How long to wait for something that has to happen.
const STUCK: Duration = Duration::from_secs(60);

/// The exit code and the whole output.
pub(crate) fn check(config: &Path, more: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_holm"));
    command.args(["serve", "--check", "--config"]).arg(config).args(more);
    let output = command.stdin(Stdio::null()).output().expect("it ran");
    let text = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8_lossy(&text).into_owned())
}

/// All files of a folder with their content.
fn held(folder: &Path) -> BTreeMap<String, Vec<u8>> {
    let file = |entry: std::io::Result<fs::DirEntry>| {
        let entry = entry.expect("readable");
        let bytes = fs::read(entry.path()).expect("a file");
        (entry.file_name().into_string().expect("text"), bytes)
    };
    fs::read_dir(folder).expect("a folder").map(file).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_check_reports_what_a_start_would_and_changes_nothing() {
    let program = Path::new(env!("CARGO_BIN_EXE_holm"));
    let settings = "segment_bytes = 8388608\nsnapshot_entries = 5";
    let mut cluster = Cluster::start(program, 1, settings, STUCK).await.expect("started");
    let config = cluster.folder().join("node1/holm.toml");
    let data = cluster.folder().join("node1/data");
    for _ in 0..20 {
        let add = Ask::add("hits", 1, None);
        assert!(cluster.ask(1, &add, STUCK).await.expect("an answer").status.is_success());
    }
    let (code, told) = check(&config, &[]);
    assert!(code == Some(0) && told.contains("can start"), "while it runs: {told}");

    cluster.kill(1).expect("killed");
    let before = held(&data);
    let (code, told) = check(&config, &[]);
    assert!(code == Some(0) && told.contains("up to entry"), "{told}");
    for (more, code_expected, expected) in [
        (&["--bootstrap"][..], 1, "/node1/data: this storage holds member 1 of"),
        (&["--cluster", "other"], 1, "belongs to another cluster than other; correct cluster"),
        (&["--data-dir", "/dev/null/data"], 3, "data_dir /dev/null/data: not a directory; "),
        (&["--key", "/none"], 2, "key: /none can't be read: No such file"),
    ] {
        let (code, told) = check(&config, more);
        assert!(code == Some(code_expected) && told.contains(expected), "{more:?}: {told}");
    }
    assert_eq!(held(&data).keys().collect::<Vec<_>>(), before.keys().collect::<Vec<_>>());
    assert!(held(&data) == before, "a file was changed");

    let segment = before.keys().find(|name| name.starts_with("segment-")).expect("a log");
    let segment = fs::File::options().write(true).open(data.join(segment)).expect("there");
    segment.write_all_at(&[1; 512], 0).expect("written");
    let (code, told) = check(&config, &[]);
    assert!(code == Some(3) && told.contains("segment-"), "{told}");
}

#[test]
fn a_check_makes_no_directory() {
    let folder = tempfile::tempdir().expect("a folder");
    let dir = folder.path().join("c");
    let init = Command::new(env!("CARGO_BIN_EXE_holm"))
        .args(["init", "--members", "1", "--dir"])
        .arg(&dir)
        .output();
    assert!(init.expect("it ran").status.success());
    let (code, told) = check(&dir.join("node1/holm.toml"), &["--bootstrap"]);
    assert!(code == Some(0) && told.contains("no log yet"), "{told}");
    assert!(!dir.join("node1/data").exists());
}
