//! Rotation of the cluster secret on running members, which reload the file on SIGHUP.

use crate::support::{Clients, Run, TestCluster, route, write_file};
use holm::status::Status;
use std::fs;

/// Generates a secret with `holm keygen`. Returns its id and the text of its file.
fn generate_secret(cluster: &TestCluster) -> (String, String) {
    (cluster.holm(1, "keygen --secret --out new").ok(), cluster.read("new"))
}

fn set_secrets(cluster: &TestCluster, id: u64, secrets: &[&(String, String)]) {
    let (ids, text): (Vec<_>, String) = secrets.iter().copied().cloned().unzip();
    write_file(&cluster.secrets_of(id), &text, 0o600);
    cluster.reread_secrets(id).unwrap();
    cluster.wait_for_status(id, |status| status.secrets == ids);
}

#[test]
fn secret_rotation_fails_no_request() {
    let mut cluster = TestCluster::new(3, "").bootstrap_with_stable_leader();
    let before = cluster.status(1);
    let old = (before.secrets[0].clone(), cluster.read("node1/secrets"));
    let new = generate_secret(&cluster);
    let clients = Clients::start(&cluster);
    for secrets in [&[&old, &new][..], &[&new, &old], &[&new]] {
        for id in 1..=3 {
            set_secrets(&cluster, id, secrets);
            clients.wait_for_progress();
        }
    }
    assert_eq!(clients.failed_attempts(), 0);
    let (sum, after) = (clients.stop(), cluster.status(1));
    assert_eq!((after.term, after.leader), (before.term, before.leader), "the leader is unchanged");

    // A member that only knows the old secret is refused, even with the right key.
    cluster.kill(3);
    write_file(&cluster.secrets_of(3), &old.1, 0o600);
    cluster.restart(3);
    let has_refused = |status: &Status| status.refused.contains_key("secret");
    let [.., excluded] = [1, 2, 3].map(|id| cluster.wait_for_status(id, has_refused));
    let reaches = |status: &Status| [1, 2].map(|peer| route(status, peer) != "not connected");
    assert_eq!((reaches(&excluded), excluded.leader), ([false; 2], None));

    set_secrets(&cluster, 3, &[&new]);
    cluster.wait_for_status(3, |status| reaches(status) == [true; 2]);
    assert_eq!(cluster.hits(3), sum);
}

#[test]
fn invalid_secrets_file_changes_nothing() {
    let cluster = TestCluster::start(1, "");
    let (path, before) = (cluster.secrets_of(1), cluster.status(1).secrets);
    let new = generate_secret(&cluster);
    let assert_unchanged = || {
        cluster.reload(1, "the secrets were not reloaded, the previous ones stay in effect");
        assert_eq!(cluster.status(1).secrets, before);
    };
    write_file(&path, "holm-secret-nonsense", 0o600);
    assert_unchanged();
    write_file(&path, &new.1, 0o644);
    assert_unchanged();
    fs::remove_file(&path).unwrap();
    assert_unchanged();
    set_secrets(&cluster, 1, &[&new]);
}
