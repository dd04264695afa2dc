//! The stored cluster and the backup of each release, in `golden/released`. A stored cluster is the
//! directories of three members as the released `holm init` and `holm serve` left them, with large
//! files compressed.

use super::{RELEASES, Release, check_still_supported, extended, used};
use crate::backups::ALL_CONFIGS;
use crate::support::{PROGRAM, Run, TestCluster, command, free_address, write_file};
use holm::config::Start;
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

/// The addresses in the stored logs. Only the recording of a release listens on them.
const ADDRESSES: [&str; 3] = ["127.83.17.1:17601", "127.83.17.2:17601", "127.83.17.3:17601"];
/// The size of the largest file that is stored uncompressed, in bytes.
const PLAIN_BYTES_MAX: u64 = 64 * 1024;

/// A file's name and contents.
type NamedFile = (String, Vec<u8>);

/// Recursively copies a directory, passing each file through `convert`.
fn copy(from: &Path, to: &Path, convert: &dyn Fn(&str, Vec<u8>) -> NamedFile) {
    DirBuilder::new().recursive(true).mode(0o700).create(to).expect("made");
    for entry in fs::read_dir(from).expect("readable") {
        let path = entry.expect("readable").path();
        let name = path.file_name().and_then(|name| name.to_str()).expect("text");
        if path.is_dir() {
            copy(&path, &to.join(name), convert);
        } else {
            let (name, bytes) = convert(name, fs::read(&path).expect("readable"));
            write_file(&to.join(name), bytes, 0o600);
        }
    }
}

fn compress(name: &str, bytes: Vec<u8>) -> NamedFile {
    if bytes.len() as u64 <= PLAIN_BYTES_MAX {
        return (name.into(), bytes);
    }
    (format!("{name}.zst"), zstd::encode_all(&bytes[..], 19).expect("packed"))
}

fn decompress(name: &str, bytes: Vec<u8>) -> NamedFile {
    match name.strip_suffix(".zst") {
        Some(name) => (name.into(), zstd::decode_all(&bytes[..]).expect("whole")),
        None => (name.into(), bytes),
    }
}

/// Returns a stopped cluster with a copy of the files in `directory`, and with free HTTP ports.
fn load(directory: &Path) -> TestCluster {
    let mut cluster = TestCluster::new(ADDRESSES.len(), "");
    copy(directory, cluster.directory(), &decompress);
    cluster.prelude = "export HOLM_SEGMENT_BYTES=8388608 HOLM_SNAPSHOT_ENTRIES=100".into();
    cluster.ids().for_each(|id| cluster.set(id, "http", cluster.endpoint(id).to_string()));
    cluster
}

/// Loads a stored cluster, and moves its members to free addresses. A member that does not respond
/// at its address in the log is dialed at its address in the topology file.
fn load_release(release: &Release) -> TestCluster {
    println!("release {}", release.0);
    let cluster = load(&release.golden("cluster"));
    let mut topology = cluster.read("topology.toml");
    for (id, stored) in (1..).zip(ADDRESSES) {
        let address = free_address();
        topology = topology.replace(stored, &address);
        cluster.set(id, "listen", address);
    }
    fs::write(cluster.path("topology.toml"), topology).unwrap();
    cluster
}

fn shut_down(cluster: &mut TestCluster) {
    (1..=3).for_each(|id| cluster.stop(id).unwrap());
    assert_eq!([1, 2, 3].map(|id| cluster.wait_for_exit(id)), [Some(0); 3]);
}

/// Records the stored cluster with the release's binary, or with this build if it is the release.
fn record(release: &Release) {
    let (program, dir) = (release.binary().unwrap_or(PROGRAM.into()), tempfile::tempdir().unwrap());
    let addresses = ADDRESSES.map(|address| format!("--address={address}"));
    command(&program, "init --cluster kept --dir").arg(dir.path()).args(addresses).ok();
    let mut cluster = load(dir.path());
    cluster.program = program;
    let mut cluster = cluster.bootstrap();
    used::fill(&cluster);
    if release.is_extended() {
        extended::fill(&cluster);
    }
    let backup = dir.path().join("backup");
    cluster.holm(1, "backup").arg(&backup).ok();
    shut_down(&mut cluster);
    for path in cluster.ids().flat_map(|id| [cluster.data_of(id).join("lock"), cluster.log_of(id)])
    {
        fs::remove_file(path).unwrap();
    }
    let _ = fs::remove_dir_all(release.golden("cluster"));
    copy(cluster.directory(), &release.golden("cluster"), &compress);
    fs::copy(backup, release.golden("cluster.backup")).unwrap();
}

/// Starts the members, and checks that they have all the data that the release stored.
fn start_and_check(cluster: &mut TestCluster, release: &Release) {
    cluster.launch_all(Start::Join);
    used::check(cluster);
    if release.is_extended() {
        extended::check(cluster);
    }
}

#[test]
fn released_cluster_opens_with_all_data() {
    let mut names = BTreeSet::new();
    for release in &RELEASES {
        if release.is_being_recorded() {
            record(release);
        }
        let mut cluster = load_release(release);
        start_and_check(&mut cluster, release);
        // Some metrics exist only once a feature is used.
        let metrics = cluster.metrics(1);
        let types = metrics.lines().filter_map(|line| line.strip_prefix("# TYPE "));
        names.extend(types.filter_map(|line| line.split(' ').next()).map(String::from));
        shut_down(&mut cluster);
    }
    check_still_supported("metrics.txt", &names);
}

fn rewind_to_end(cluster: &TestCluster) {
    let listing = cluster.holm(1, "inspect log node1/data -o json").ok();
    let header: serde_json::Value = serde_json::from_str(listing.lines().next().unwrap()).unwrap();
    cluster.holm(1, &format!("backup rewound --data-dir node1/data --at {}", header["last"])).ok();
}

#[test]
fn released_directory_rewinds_with_all_data() {
    for release in &RELEASES {
        let mut cluster = load_release(release);
        rewind_to_end(&cluster);

        // 0.1.0 has no commit hint, so only its snapshot is known to be committed.
        if !release.is_extended() {
            assert_eq!(cluster.holm(1, "kv get key/0 --backup rewound").ok(), "value 75 ü");
            continue;
        }

        (1..=3).for_each(|id| cluster.wipe(id));
        cluster.holm(1, &format!("restore rewound {ALL_CONFIGS}")).ok();
        start_and_check(&mut cluster, release);
        shut_down(&mut cluster);
    }
}

#[test]
fn released_backup_restores_all_data() {
    for release in &RELEASES {
        let mut cluster = load_release(release);
        (1..=3).for_each(|id| cluster.wipe(id));
        let mut restore = cluster.holm(1, &format!("restore {ALL_CONFIGS}"));
        restore.arg(release.golden("cluster.backup")).ok();
        start_and_check(&mut cluster, release);
        shut_down(&mut cluster);
    }
}
