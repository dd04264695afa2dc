//! `holm install`, into the directory `root` of a test cluster.

use crate::support::{PROGRAM, Run, TestCluster, assert_contains, command, write_file};
use rustix::process::getuid;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::{Command, Stdio};

const SOURCE: &str = "node1/holm.toml";
const INSTALLED: &str = "root/etc/holm/node1/holm.toml";
const STATE: &str = "root/var/lib/holm/node1";

fn install(cluster: &TestCluster, directory: &str) -> Command {
    cluster.holm(1, &format!("install {directory} --root root --user {}", getuid().as_raw()))
}

/// Runs a script in the cluster's directory, with the program in `$0`.
fn shell(cluster: &TestCluster, prefix: &str, script: &str) -> Command {
    let mut shell = command("env", &format!("{prefix} sh -ec"));
    shell.args([script, PROGRAM]).current_dir(cluster.directory());
    shell
}

fn check(cluster: &TestCluster, config: &str) -> Command {
    cluster.holm(1, &format!("serve --check --bootstrap-if-empty --config {config}"))
}

/// Returns a stopped member whose counter is 5.
fn used_member() -> TestCluster {
    let mut cluster = TestCluster::start(1, "");
    cluster.add(1, 5);
    cluster.kill(1);
    cluster
}

#[track_caller]
fn assert_serves_data(cluster: &TestCluster, config: &str) {
    let mut serve = cluster.holm(1, &format!("serve --bootstrap-if-empty --config {config}"));
    let _member = serve.stderr(Stdio::null()).background();
    assert_eq!(cluster.hits(1), 5);
}

fn move_file(cluster: &TestCluster, from: &str, to: &str) {
    fs::create_dir_all(cluster.path(to).parent().unwrap()).unwrap();
    fs::rename(cluster.path(from), cluster.path(to)).unwrap();
}

fn mode(cluster: &TestCluster, path: &str) -> u32 {
    cluster.path(path).metadata().unwrap().permissions().mode() & 0o777
}

#[test]
fn every_named_file_is_installed() {
    let cluster = TestCluster::new(1, "proxy = 'socks5://127.0.0.1:1'");
    for directory in ["a", "b", "node1/tls", "root/home"] {
        fs::create_dir_all(cluster.path(directory)).unwrap();
    }
    let write = |path, text| write_file(&cluster.path(path), text, 0o600);
    write("a/same", include_str!("../certificates/member.pem"));
    write("b/same", include_str!("../certificates/member.key"));
    write("root/home/ca.pem", include_str!("../certificates/authority.pem"));
    write("a/login", "me:sesame");
    symlink("../../a/login", cluster.path("node1/tls/link")).unwrap();
    move_file(&cluster, "topology.toml", "a/members.toml");
    move_file(&cluster, "node1/secrets", "node1/private/secrets");

    cluster.set(1, "topology", "../a/members.toml");
    cluster.set(1, "secrets", "private/secrets");
    cluster.set(1, "key", cluster.path("node1/member.key"));
    cluster.set(1, "tls_client_ca", cluster.path("root/home/ca.pem"));
    cluster.set(1, "proxy_credentials", "tls/link");
    cluster.set(1, "tls_key", "../b/same");
    cluster.configure(1, &format!("tls_cert = '''\n../a/same'''\n{}", cluster.config(1)));

    // A new setting that names a file must become part of this test.
    let help = cluster.holm(1, "serve --help").ok();
    let flags =
        help.lines().filter_map(|line| line.trim().strip_prefix("--")?.split_once(" <FILE>"));
    for (flag, _) in flags.filter(|(flag, _)| *flag != "config") {
        assert_contains(&cluster.config(1), &format!("{} = ", flag.replace('-', "_")));
    }

    assert_contains(&install(&cluster, "node1").ok(), "names a copy, because the unit hides");
    install(&cluster, "node1").ok();
    for directory in ["a", "b", "node1", "root/home"] {
        fs::remove_dir_all(cluster.path(directory)).unwrap();
    }
    check(&cluster, INSTALLED).ok();
}

#[test]
fn readable_file_with_absolute_path_stays() {
    let cluster = TestCluster::new(1, "");
    move_file(&cluster, "node1/secrets", "vault/secrets");
    cluster.set(1, "secrets", cluster.path("vault/secrets"));

    assert_contains(&install(&cluster, "node1").ok(), "secrets stays in");
    assert_contains(&cluster.read(INSTALLED), "vault/secrets");
}

#[test]
fn invalid_member_is_installed_only_once_corrected() {
    let cluster = used_member();
    let secrets = cluster.read("node1/secrets");
    write_file(&cluster.path("node1/secrets"), "mistake", 0o600);
    install(&cluster, "node1").fails(2, "the installed member could not start");
    assert!(!cluster.path(INSTALLED).exists());

    write_file(&cluster.path("node1/secrets"), secrets, 0o600);
    assert_serves_data(&cluster, SOURCE);
    install(&cluster, "node1").ok();
    assert_serves_data(&cluster, INSTALLED);
}

#[test]
fn modes_ignore_umask() {
    for umask in ["000", "027", "077"] {
        let cluster = TestCluster::new(1, "");
        let script = format!("umask {umask}; \"$0\" install node1 --root root --user $(id -u)");
        shell(&cluster, "", &script).ok();

        let paths = ["root/etc/holm", "root/var/lib/holm", "root/etc/holm/node1", STATE, INSTALLED];
        assert_eq!(paths.map(|path| mode(&cluster, path)), [0o755, 0o755, 0o700, 0o700, 0o600]);
    }
}

#[test]
fn running_member_is_refused_unless_adapted_in_place() {
    let mut cluster = TestCluster::start(1, "");
    cluster.add(1, 5);
    install(&cluster, "node1").fails(1, "a member is running");
    cluster.kill(1);
    install(&cluster, "node1").ok();

    let mut serve = cluster.holm(1, &format!("serve --config {INSTALLED}"));
    let _member = serve.stderr(Stdio::null()).background();
    assert_eq!(cluster.hits(1), 5);
    install(&cluster, "node1").fails(1, "a member is running");
    install(&cluster, "root/etc/holm/node1").ok();
}

#[test]
fn source_names_moved_data() {
    let cluster = used_member();
    cluster.set(1, "data_dir", cluster.path("node1/data"));
    assert_contains(&install(&cluster, "node1").ok(), "moved the data from");

    assert!(!cluster.path("node1/data").exists());
    assert_serves_data(&cluster, SOURCE);
    fs::remove_dir_all(cluster.path("node1")).unwrap();
    assert_serves_data(&cluster, INSTALLED);
}

#[test]
fn data_in_callers_variable_is_not_left_behind() {
    let cluster = used_member();
    move_file(&cluster, "node1/data", "elsewhere");
    install(&cluster, "node1").env("HOLM_DATA_DIR", "elsewhere").fails(1, "into data_dir");
}

#[test]
fn second_cluster_disturbs_no_installed_member() {
    let cluster = used_member();
    install(&cluster, "node1").ok();
    cluster.holm(1, "init --members 1 --dir other").ok();
    install(&cluster, "other/node1").fails(1, "to install another member beside that one, rename");

    move_file(&cluster, "other/node1", "other/second");
    install(&cluster, "other/second").ok();
    check(&cluster, "root/etc/holm/second/holm.toml").ok();
    assert_serves_data(&cluster, INSTALLED);
}

#[test]
fn installed_member_is_not_offered_a_second_installation() {
    let cluster = TestCluster::new(1, "");
    install(&cluster, "node1").ok();
    let topology = "root/etc/holm/topology.toml";
    fs::write(cluster.path(topology), cluster.read(topology) + "# updated\n").unwrap();

    install(&cluster, "node1").fails(1, "this member is already installed");
    move_file(&cluster, "node1", "renamed");
    install(&cluster, "renamed").fails(1, "this member is already installed");
}

#[test]
fn configuration_that_was_moved_aside_is_installed_again() {
    let cluster = used_member();
    install(&cluster, "node1").ok();

    move_file(&cluster, "root/etc/holm/node1", "root/etc/holm/node1.bak");
    install(&cluster, "node1").ok();
    assert_serves_data(&cluster, INSTALLED);
}

#[test]
fn failed_move_is_undone() {
    let cluster = used_member();
    symlink("nowhere", cluster.path("node1/data/unreadable")).unwrap();
    install(&cluster, "node1").fails(1, "unreadable");
    assert_eq!(fs::read_dir(cluster.path(STATE)).unwrap().count(), 0);

    fs::remove_file(cluster.path("node1/data/unreadable")).unwrap();
    assert_serves_data(&cluster, SOURCE);
    install(&cluster, "node1").ok();
    assert_serves_data(&cluster, INSTALLED);
}

/// The command calls `chown` before the move, and between its commit and its end.
#[test]
fn killed_installation_is_completed_by_second_run() {
    for fatal_call in 1..=4 {
        let cluster = used_member();
        let script = format!(
            "mkdir bin; echo 'echo >>calls; [ $(wc -l <calls) -lt {fatal_call} ] || kill -9 $PPID' \
             >body; echo '#!/bin/sh' | cat - body >bin/chown; chmod 700 bin/chown
            PATH=$PWD/bin:$PATH \"$0\" install node1 --root root --user $(id -u) || echo $?"
        );
        assert_eq!(shell(&cluster, "", &script).ok(), "137");

        assert!(!cluster.path(INSTALLED).exists());
        assert_serves_data(&cluster, SOURCE);
        install(&cluster, "node1").ok();
        assert!(!cluster.path("node1/data").exists());
        assert_serves_data(&cluster, INSTALLED);
    }
}

#[test]
fn partial_copy_is_replaced_by_second_run() {
    let cluster = used_member();

    // This is the state after an interruption of the copy.
    move_file(&cluster, SOURCE, "node1/holm.toml.moving");
    for path in [format!("{INSTALLED}.installing"), format!("{STATE}/identity")] {
        fs::create_dir_all(cluster.path(&path).parent().unwrap()).unwrap();
        write_file(&cluster.path(&path), "partial", 0o600);
    }

    install(&cluster, "node1").ok();
    assert_serves_data(&cluster, INSTALLED);
}

#[test]
#[ignore = "needs user namespaces; run `cargo xtask ignored`"]
fn data_moves_to_another_file_system_once_it_fits() {
    let cluster = used_member();
    let unshare = |script| shell(&cluster, "unshare --map-root-user --mount", script);
    let probe = unshare("mkdir -p root/var; mount -t tmpfs none root/var").run();
    assert_eq!(probe.code, 0, "NOT RUN: no mounts: {probe:?}");

    let script = r#"mount -t tmpfs -o size=1m none root/var
        "$0" install node1 --root root --user 0 2>&1 | grep 'os error 28'
        mount -o remount,size=64m root/var
        "$0" install node1 --root root --user 0
        cp -R root/var kept"#;
    unshare(script).ok();

    move_file(&cluster, "kept", "root/var");
    assert_serves_data(&cluster, INSTALLED);
}

#[test]
#[ignore = "needs root; run `cargo xtask ignored`"]
fn other_user_must_reach_data_and_files() {
    assert!(getuid().is_root(), "NOT RUN: only root can act as another user");
    let cluster = used_member();
    let set_mode =
        |path, mode| fs::set_permissions(cluster.path(path), Permissions::from_mode(mode));
    move_file(&cluster, "node1/data", "disk/data");
    move_file(&cluster, "node1/secrets", "vault/secrets");
    cluster.set(1, "data_dir", cluster.path("disk/data"));
    cluster.set(1, "secrets", cluster.path("vault/secrets"));
    set_mode("", 0o755).unwrap();
    set_mode("disk", 0o700).unwrap();

    let mut install = cluster.holm(1, "install node1 --root root --user 65534");
    install.fails(1, "`65534` can't enter");
    set_mode("disk", 0o711).unwrap();
    assert_contains(&install.ok(), "secrets now names a copy");

    let script = format!(
        "install -m 755 \"$0\" holm
        setpriv --reuid 65534 --regid 65534 --clear-groups \
            ./holm serve --check --config {INSTALLED}"
    );
    assert_contains(&shell(&cluster, "", &script).ok(), "up to entry");
}
