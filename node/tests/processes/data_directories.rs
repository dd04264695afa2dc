//! A member whose settings name several data directories, or one that is not its own.

use crate::support::{Run, TestCluster, assert_contains, command};
use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

const CHECK: &str = "serve --check --config node1/holm.toml";

/// Returns a stopped member, and the command that checks it as its systemd unit would start it.
fn member_with_state_directory() -> (TestCluster, Command) {
    let mut cluster = TestCluster::start(1, "");
    cluster.holm(1, "backup file").ok();
    cluster.kill(1);

    let mut check = cluster.holm(1, CHECK);
    check.env("HOLM_STATE_DIR", cluster.path("state"));
    (cluster, check)
}

fn copy_data_to_state(cluster: &TestCluster) {
    command("cp", "-R node1/data state").current_dir(cluster.directory()).ok();
}

fn unwrapped(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

#[test]
fn data_in_two_directories_is_named_by_check_and_log() {
    let (mut cluster, mut check) = member_with_state_directory();
    copy_data_to_state(&cluster);

    let names_both = |text: &str| {
        let text = unwrapped(text);
        assert_contains(&text, "/state, and ignores its data in ");
        assert_contains(&text, "/node1/data; move the unused directory aside");
    };
    names_both(&check.ok());

    cluster.prelude = "export HOLM_STATE_DIR=$PWD/state".into();
    cluster.restart(1);
    names_both(&cluster.wait_for_log(1, "WARN data_dir"));
}

#[test]
fn two_paths_of_one_directory_cause_no_warning() {
    let (cluster, mut check) = member_with_state_directory();
    symlink("node1/data", cluster.path("state")).unwrap();
    cluster.set(1, "data_dir", cluster.data_of(1));

    let output = check.ok();
    assert!(!output.contains("warning: data_dir"), "{output}");
}

#[test]
fn overridden_absolute_data_dir_causes_warning() {
    let (cluster, mut check) = member_with_state_directory();
    copy_data_to_state(&cluster);
    cluster.set(1, "data_dir", cluster.path("elsewhere"));

    assert_contains(&unwrapped(&check.ok()), "warning: data_dir: the file chooses another storage");
}

#[test]
fn overridden_staged_backup_refuses_start() {
    let (cluster, mut check) = member_with_state_directory();
    fs::rename(cluster.data_of(1), cluster.path("state")).unwrap();
    cluster.holm(1, "restore file --stage --config node1/holm.toml").ok();
    fs::create_dir_all(cluster.path("state.old/earlier")).unwrap();

    let error = check.fails(2, "node1/data holds a staged backup").stderr;

    // The hint's command makes the member start from the backup.
    command("sh", "-ec").arg(error.split('`').nth(1).unwrap()).ok();
    assert_contains(&check.ok(), "it has no log yet");
    assert!(cluster.path("state.old2").exists() && !cluster.data_of(1).exists());
}

#[test]
fn empty_directory_is_not_called_the_one_with_the_data() {
    let (cluster, _) = member_with_state_directory();
    let output = unwrapped(&cluster.holm(1, CHECK).arg("--data-dir=empty").ok());
    assert_contains(&output, "node1/data holds this member's files, but the member would start in");
}

#[test]
fn data_of_earlier_cluster_is_named_and_not_retried() {
    let (earlier, _) = member_with_state_directory();
    let cluster = TestCluster::new(1, "");

    let mut serve = cluster.holm(1, "serve --bootstrap-if-empty --config node1/holm.toml");
    let data = earlier.data_of(1).display().to_string();
    serve.args(["--data-dir", &data]).fails(2, &format!("data_dir {data} does not match"));
}

#[test]
fn mark_new_refuses_any_trace_of_a_cluster() {
    let (cluster, _) = member_with_state_directory();
    let mark_new = || cluster.holm(1, "mark-new --config node1/holm.toml");
    mark_new().fails(1, "holds this member's data");
    mark_new().arg("--data-dir=empty").fails(2, "holds this member's files");

    for trace in ["joined", "cluster-exists-2", "rescued-1.backup"] {
        fs::remove_dir_all(cluster.data_of(1)).unwrap();
        fs::create_dir(cluster.data_of(1)).unwrap();
        fs::write(cluster.data_of(1).join(trace), "").unwrap();
        mark_new().fails(1, "has recorded that the cluster exists");
    }

    cluster.holm(1, "restore file --stage --config node1/holm.toml").ok();
    mark_new().fails(1, "holds a staged backup");
    assert!(!cluster.data_of(1).join("new-cluster").exists());
}

#[test]
fn mark_new_leaves_no_second_mark() {
    let cluster = TestCluster::new(1, "");
    cluster.holm(1, "mark-new --config node1/holm.toml --data-dir volume").ok();

    assert!(cluster.path("volume/new-cluster").exists());
    assert!(!cluster.path("node1/mark").exists());
}
