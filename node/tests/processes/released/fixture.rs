//! Loads and saves fixtures. A fixture is the directories of a cluster's members as the commands of
//! a release left them, with large files compressed.

use super::Release;
use crate::support::{TestCluster, free_address, write_file};
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

/// The addresses in the stored logs. Only the recording of a release listens on them.
pub(super) const ADDRESSES: [&str; 3] =
    ["127.83.17.1:17601", "127.83.17.2:17601", "127.83.17.3:17601"];
/// The size of the largest file that is stored uncompressed, in bytes.
const PLAIN_BYTES_MAX: u64 = 64 * 1024;

/// A file's name and contents.
type NamedFile = (String, Vec<u8>);

/// Loads a fixture as a stopped cluster, and moves its members to free addresses. A member that
/// does not respond at its address in the log is dialed at its address in the topology file.
pub(super) fn load(release: Release, name: &str) -> TestCluster {
    let cluster = load_directory(&release.golden(name));
    let mut topology = cluster.read("topology.toml");
    for (id, stored) in cluster.ids().zip(ADDRESSES) {
        let address = free_address();
        topology = topology.replace(stored, &address);
        cluster.set(id, "listen", address);
    }
    fs::write(cluster.path("topology.toml"), topology).unwrap();
    cluster
}

/// Returns a stopped cluster with a copy of the files in `directory`, and with free HTTP ports.
pub(super) fn load_directory(directory: &Path) -> TestCluster {
    let members = (1..).take_while(|id| directory.join(format!("node{id}")).exists()).count();
    let mut cluster = TestCluster::new(members, "");
    unpack(directory, cluster.directory());
    cluster.prelude = "export HOLM_SEGMENT_BYTES=8388608 HOLM_SNAPSHOT_ENTRIES=100".into();
    for id in cluster.ids() {
        cluster.set(id, "http", cluster.endpoint(id).to_string());
        cluster.configure_open(id, &cluster.config(id));
    }
    cluster
}

/// Stops all members, and asserts that they exit cleanly.
pub(super) fn shut_down(cluster: &mut TestCluster) {
    let ids: Vec<_> = cluster.ids().collect();
    ids.iter().for_each(|id| cluster.stop(*id).unwrap());
    for id in ids {
        assert_eq!(cluster.wait_for_exit(id), Some(0), "member {id}");
    }
}

/// Saves the files of a stopped cluster as a fixture, without its locks and diagnostic output.
pub(super) fn save(cluster: &TestCluster, release: Release, name: &str) {
    for id in cluster.ids() {
        // A member that has never run may lack these files.
        let _ = fs::remove_file(cluster.data_of(id).join("lock"));
        let _ = fs::remove_file(cluster.log_of(id));
    }
    copy(cluster.directory(), &release.golden(name), &compress);
}

/// Recursively copies a directory, and decompresses its files.
pub(super) fn unpack(from: &Path, to: &Path) {
    copy(from, to, &decompress);
}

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
