//! `holm install`, into the directory `root` of a test cluster.

use crate::support::{PROGRAM, Run, TestCluster, assert_contains, command, write_file};
use rustix::process::getuid;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::process::{Command, Stdio};

const SOURCE: &str = "node1/holm.toml";
const RETIRED: &str = "node1/holm.toml.retired";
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

/// Returns the name, owner and mode of everything in `directory`, and all checksums.
fn fingerprint(cluster: &TestCluster, directory: &str) -> String {
    let list = format!("find {directory} -exec ls -dln {{}} + -type f -exec cksum {{}} + | sort");
    shell(cluster, "", &list).ok()
}

#[test]
fn every_named_file_is_installed() {
    let cluster = TestCluster::new(1, "proxy = 'socks5://127.0.0.1:1'");
    for (key, text) in [
        ("tls_cert", include_str!("../certificates/member.pem")),
        ("tls_key", include_str!("../certificates/member.key")),
        ("tls_client_ca", include_str!("../certificates/authority.pem")),
        ("proxy_credentials", "me:sesame"),
    ] {
        write_file(&cluster.path("node1").join(key), text, 0o600);
        cluster.set(1, key, key);
    }

    // A new setting that names a file must become part of this test.
    let help = cluster.holm(1, "serve --help").ok();
    let flags =
        help.lines().filter_map(|line| line.trim().strip_prefix("--")?.split_once(" <FILE>"));
    let config = cluster.config(1);
    for (flag, _) in flags.filter(|(flag, _)| *flag != "config") {
        let key = flag.replace('-', "_");
        let line = config.lines().find(|line| line.starts_with(&format!("{key} = "))).unwrap();
        cluster.configure(1, &config.replace(line, &format!("{key} = '../elsewhere'")));
        install(&cluster, "node1").fails(1, &format!("{key}: ../elsewhere can't be installed"));
    }

    cluster.configure(1, &config);
    install(&cluster, "node1").ok();
    fs::remove_dir_all(cluster.path("node1")).unwrap();
    fs::remove_file(cluster.path("topology.toml")).unwrap();
    check(&cluster, INSTALLED).ok();
}

#[test]
fn other_layouts_are_refused_without_a_change() {
    let cluster = used_member();
    let set = |key: &str, value: &str| {
        format!("sed \"s|^{key} = .*|{key} = '{value}'|\" ../{SOURCE} >{SOURCE}")
    };
    let cases = [
        ("mv node1/data disk; ln -s ../disk node1/data".into(), "data is a symbolic link"),
        ("ln -s ../secrets node1/data/link".into(), "link is a symbolic link"),
        ("mv node1/secrets .; ln -s ../secrets node1".into(), "secrets is a symbolic link"),
        ("mv topology.toml a; ln -s a topology.toml".into(), "topology.toml is a symbolic link"),
        ("mv node1 other; ln -s other node1".into(), "node1 is a symbolic link"),
        (format!("mkdir disk; ln -s \"$PWD/disk\" {STATE}"), "node1 is a symbolic link"),
        ("mkdir node1/data/backups".into(), "backups is not a regular file"),
        ("mkdir node1/private".into(), "private is not a regular file"),
        (set("data_dir", "log"), "data_dir can't be installed"),
        (set("data_dir", "$PWD/node1/data"), "data_dir can't be installed"),
        (set("data_dir", "$PWD/root/var/lib/holm/node1"), "is not the data_dir"),
        (set("key", "$PWD/node1/member.key"), "member.key can't be installed"),
        (set("key", "$PWD/root/home/key"), "the unit hides"),
        (format!("mkdir {STATE}; touch {STATE}/other"), "have files"),
        ("mkdir -p root/etc/holm/node1; touch root/etc/holm/node1/secrets".into(), "differs"),
        (format!("mv {SOURCE} {RETIRED}"), "is outdated"),
    ];

    for (change, error) in cases {
        let script = format!(
            "rm -rf case; mkdir -p case/root/var/lib/holm; cp -Rp node1 topology.toml case
            cd case; {change}"
        );
        shell(&cluster, "", &script).ok();

        let before = fingerprint(&cluster, "case");
        install(&cluster, "node1/").current_dir(cluster.path("case")).fails(1, error);
        assert_eq!(fingerprint(&cluster, "case"), before, "{change}");
    }
}

#[test]
fn readable_file_with_absolute_path_stays() {
    let cluster = TestCluster::new(1, "");
    move_file(&cluster, "node1/secrets", "vault/secrets");
    cluster.set(1, "secrets", cluster.path("vault/secrets"));

    install(&cluster, "node1").ok();
    assert_contains(&cluster.read(INSTALLED), "vault/secrets");
}

#[test]
fn invalid_member_is_installed_only_once_corrected() {
    let cluster = used_member();
    let secrets = cluster.read("node1/secrets");
    write_file(&cluster.path("node1/secrets"), "mistake", 0o600);
    install(&cluster, "node1").fails(2, "the installed member could not start");
    assert!(!cluster.path("root/etc").exists());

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
    install(&cluster, "root/etc/holm/node1").ok();
}

#[test]
fn member_starts_its_backup_timer() {
    let cluster = TestCluster::new(1, "");
    install(&cluster, "node1").ok();

    let link = "root/etc/systemd/system/holm@node1.service.wants/holm-backup@node1.timer";
    let target = cluster.path(link).read_link().unwrap();
    assert_eq!(target.to_str(), Some("/usr/lib/systemd/system/holm-backup@.timer"));
}

#[test]
fn source_keeps_its_data_and_is_retired() {
    let cluster = used_member();
    let before = fingerprint(&cluster, "node1/data");
    assert_contains(&install(&cluster, "node1").ok(), "copied the data to");

    assert_eq!(fingerprint(&cluster, "node1/data"), before);
    assert!(!cluster.path(SOURCE).exists());
    assert_serves_data(&cluster, INSTALLED);

    // The member has voted since, so the original must not return.
    fs::remove_dir_all(cluster.path(STATE)).unwrap();
    install(&cluster, "node1").ok();
    assert!(!cluster.path(STATE).exists());
}

#[test]
fn mark_is_moved_and_never_created() {
    for data_dir in [STATE, "disk"] {
        let cluster = TestCluster::new(1, "");
        if data_dir != STATE {
            cluster.set(1, "data_dir", cluster.path(data_dir));
        }
        let marks = || shell(&cluster, "", "find . -name 'new-cluster*'").ok();

        install(&cluster, "node1").ok();
        assert_eq!(marks(), format!("./{data_dir}/new-cluster"));

        // A restore begins like this.
        fs::remove_dir_all(cluster.path(data_dir)).unwrap();
        install(&cluster, "root/etc/holm/node1").ok();
        assert_eq!(marks(), "");
    }
}

#[test]
fn data_beside_installed_configuration_is_copied() {
    let cluster = used_member();
    move_file(&cluster, "node1", "root/etc/holm/node1");
    move_file(&cluster, "topology.toml", "root/etc/holm/topology.toml");
    install(&cluster, "root/etc/holm/node1").ok();

    fs::remove_dir_all(cluster.path("root/etc/holm/node1/data")).unwrap();
    install(&cluster, "root/etc/holm/node1").ok();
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
    install(&cluster, "other/second").fails(1, "and set topology to its name");

    move_file(&cluster, "other/topology.toml", "other/second/topology.toml");
    let config = cluster.read("other/second/holm.toml").replace("../topology", "topology");
    write_file(&cluster.path("other/second/holm.toml"), config, 0o600);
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

    install(&cluster, "node1").fails(1, "a member is already installed");
    move_file(&cluster, RETIRED, SOURCE);
    move_file(&cluster, "node1", "renamed");
    install(&cluster, "renamed").fails(1, "this member is already installed");
}

#[test]
#[ignore = "needs strace; run `cargo xtask ignored`"]
fn killed_installation_is_completed_by_second_run() {
    let cluster = used_member();
    let probe = shell(&cluster, "", "strace -o trace true").run();
    assert_eq!(probe.code, 0, "NOT RUN: no strace: {probe:?}");
    let checksums = |directory: &str| {
        shell(&cluster, "", &format!("cd {directory}; cksum $(ls | grep -vx lock)")).ok()
    };
    let data = checksums("node1/data");

    // A sync precedes or follows each step.
    for fatal_call in 1.. {
        let script = format!(
            "strace -o trace -e inject=fsync:signal=KILL:when={fatal_call} \
                \"$0\" install node1 --root root --user $(id -u) >/dev/null || echo $?"
        );
        let code = shell(&cluster, "", &script).ok();

        let is_installed = cluster.path(INSTALLED).exists();
        assert!(!(is_installed && cluster.path(SOURCE).exists()), "a twin at {fatal_call}");
        if is_installed || fs::read_dir(cluster.path(STATE)).is_ok_and(|it| it.count() > 0) {
            assert_eq!(checksums(STATE), data, "a partial copy at {fatal_call}");
        }

        install(&cluster, "node1").ok();
        assert_eq!([checksums(STATE), checksums("node1/data")], [data.as_str(); 2]);
        if code != "137" {
            assert!(fatal_call > 10, "only {fatal_call} runs");
            break;
        }
        fs::remove_dir_all(cluster.path("root")).unwrap();
        move_file(&cluster, RETIRED, SOURCE);
    }
    assert_serves_data(&cluster, INSTALLED);
}

#[test]
#[ignore = "needs user namespaces; run `cargo xtask ignored`"]
fn data_is_copied_to_another_file_system_once_it_fits() {
    let cluster = used_member();
    let unshare = |script| shell(&cluster, "unshare --map-root-user --mount", script);
    let probe = unshare("mkdir -p root/var; mount -t tmpfs none root/var").run();
    assert_eq!(probe.code, 0, "NOT RUN: no mounts: {probe:?}");

    let script = r#"mount -t tmpfs -o size=1m none root/var
        "$0" install node1 --root root --user 0 2>&1 | grep 'os error 28'
        test -e node1/holm.toml
        test -z "$(find root/var -type f)"
        mount -t tmpfs none root/var/lib/holm/node1
        "$0" install node1 --root root --user 0 2>&1 | grep 'is a mount point'
        umount root/var/lib/holm/node1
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
    set_mode("disk", 0o711).unwrap();

    // What an absolute path names keeps its owner.
    let mut install = cluster.holm(1, "install node1 --root root --user 65534");
    for (key, path) in [("secrets", "vault"), ("data_dir", "disk/data")] {
        install.fails(1, &format!("{key}: the member can't use"));
        shell(&cluster, "", &format!("chown -R 65534 {path}")).ok();
    }
    install.ok();

    // So does a file of which the member's directory has only a link.
    let mut in_place = cluster.holm(1, "install root/etc/holm/node1 --root root --user 65534");
    shell(&cluster, "", "touch foreign; ln foreign root/etc/holm/node1/link").ok();
    in_place.fails(1, "link is a hard link");
    shell(&cluster, "", "ln -sf \"$PWD/foreign\" root/etc/holm/node1/link").ok();
    in_place.ok();
    assert_eq!(cluster.path("foreign").metadata().unwrap().uid(), 0);

    let script = format!(
        "install -m 755 \"$0\" holm
        setpriv --reuid 65534 --regid 65534 --clear-groups \
            ./holm serve --check --config {INSTALLED}"
    );
    assert_contains(&shell(&cluster, "", &script).ok(), "up to entry");
}
