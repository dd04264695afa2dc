//! Tests of the endpoints that get a token which the client has found by itself.

use super::*;
use crate::client::{Client, ClientRequest};
use holm_runtime::Config;
use holm_runtime::cluster::topology::Topology;
use std::fs::Permissions;
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use tempfile::TempDir;

const FIRST: &str = "127.0.0.1:7681";
const WITNESS: &str = "127.0.0.1:7683";

/// Returns a directory whose subdirectory `a` has two data members and a witness.
fn machine() -> TempDir {
    let root = tempfile::tempdir().unwrap();
    init(&root.path().join("a"));
    root
}

fn init(directory: &Path) {
    let sites = Topology::from_sites(&[("north", &[]), ("south", &[])]);
    Config::init(directory, "a", sites.with_witness("127.0.0.1:7603")).unwrap();
}

fn stored(member: &Path) -> Option<String> {
    Some(fs::read_to_string(member.join(ADMIN_TOKEN)).unwrap().trim().into())
}

/// Returns the token in a request to `endpoint`, of a client that also has the endpoint `FIRST`.
fn sent(endpoint: &str, working_directory: &Path, installed: &Path) -> Option<String> {
    let endpoints = [endpoint, FIRST].map(|text| Endpoint::parse(text).unwrap());
    let local_tokens = find(&endpoints, working_directory, installed).into();
    let client = Client { local_tokens, has_tls: true, ..Client::new() };

    let request = client.build_request(&endpoints[0], &ClientRequest::get("/"), None).unwrap();
    let header = request.headers().get("authorization")?;
    Some(header.to_str().unwrap().replace("Bearer ", ""))
}

fn sent_from(working_directory: &Path, endpoint: &str) -> Option<String> {
    sent(endpoint, working_directory, &working_directory.join("nothing"))
}

#[test]
fn token_is_found_near_the_working_directory_and_when_installed() {
    let root = machine();
    let member = root.path().join("a/node1");
    for directory in ["", "a", "a/node1"] {
        assert_eq!(sent_from(&root.path().join(directory), FIRST), stored(&member), "{directory}");
    }

    let elsewhere = tempfile::tempdir().unwrap();
    assert_eq!(sent_from(elsewhere.path(), FIRST), None);
    assert_eq!(sent(FIRST, elsewhere.path(), &root.path().join("a")), stored(&member));
}

#[test]
fn token_goes_only_to_its_own_endpoint() {
    let root = machine();
    for endpoint in [
        "127.0.0.1:7680",
        "127.0.0.2:7681",
        "localhost:7681",
        "127.0.0.1:7681/other",
        "https://127.0.0.1:7681",
        "http://north:7681",
    ] {
        assert_eq!(sent_from(root.path(), endpoint), None, "{endpoint}");
    }

    assert_eq!(sent_from(root.path(), WITNESS), stored(&root.path().join("a/node3")));
    assert_ne!(sent_from(root.path(), WITNESS), sent_from(root.path(), FIRST));
}

#[test]
fn endpoint_of_two_clusters_gets_no_token() {
    let root = machine();
    init(&root.path().join("b"));
    assert_eq!(sent_from(root.path(), FIRST), None);
    assert_eq!(sent(FIRST, &root.path().join("a"), &root.path().join("b")), None);
    assert_eq!(sent_from(&root.path().join("b"), FIRST), stored(&root.path().join("b/node1")));
}

#[test]
fn files_that_others_can_change_are_ignored() {
    for (name, mode) in [("", 0o707), ("", 0o770), (CONFIG, 0o602), (ADMIN_TOKEN, 0o620)] {
        let root = machine();
        let path = root.path().join("a/node1").join(name);
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
        assert_eq!(sent_from(root.path(), FIRST), None, "{name} {mode:o}");
    }
}

#[test]
fn linked_token_is_ignored() {
    let root = machine();
    let link = root.path().join("a/node3").join(ADMIN_TOKEN);
    fs::remove_file(&link).unwrap();
    symlink("../node1/admin.token", link).unwrap();
    assert_eq!(sent_from(root.path(), WITNESS), None);
}

#[test]
#[ignore = "needs root; run `cargo xtask ignored`"]
fn directory_of_another_user_counts_only_when_installed() {
    const OTHER_USER: Option<u32> = Some(65534);
    let root = machine();
    let installed = root.path().join("a");
    let member = installed.join("node1");

    chown(&member, OTHER_USER, None).expect("NOT RUN: only root can change an owner");
    assert_eq!(sent_from(root.path(), FIRST), None);
    assert_eq!(sent(FIRST, root.path(), &installed), stored(&member));

    fs::hard_link(member.join(ADMIN_TOKEN), root.path().join("original")).unwrap();
    assert_eq!(sent(FIRST, root.path(), &installed), None);
}
