//! A rolling upgrade under load: the members are upgraded one by one, and each goes back to the
//! release once while another still runs it.

use super::{RELEASES, Release, TODAY, extended, used};
use crate::backups::{asked, increments};
use crate::looking::STUCK;
use axum::http::StatusCode;
use holm::server::client::Ask;
use holm::server::cluster::Cluster;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::watch;

const CLIENTS: u64 = 3;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binaries; run `cargo xtask compat`"]
async fn members_are_upgraded_one_by_one_under_load_and_nothing_is_lost() {
    for release in &RELEASES {
        println!("release {}", release.0);
        let binary = release.binary().expect("NOT RUN: `cargo xtask compat` builds the releases");
        upgrade(&binary, release).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_restart_of_this_build_under_load_loses_nothing() {
    upgrade(Path::new(TODAY), &Release("unreleased")).await;
}

/// Upgrades a cluster from `old`, the binary of this release, to this build.
async fn upgrade(old: &Path, release: &Release) {
    let new = Path::new(TODAY);
    // Members run the program that this link names when they start.
    let folder = tempfile::tempdir().unwrap();
    let (program, files) = (folder.path().join("holm"), folder.path().join("courier"));
    symlink(old, &program).unwrap();
    let settings = "snapshot_entries = 150\nsegment_bytes = 8388608";
    let mut cluster = Cluster::start(&program, 3, settings, STUCK).await.unwrap();

    let stops = Arc::new(AtomicBool::new(false));
    let answered = Arc::new(watch::Sender::new(0));
    let mut progress = answered.subscribe();
    let start =
        |name| tokio::spawn(increments(cluster.endpoints(), name, stops.clone(), answered.clone()));
    let clients: Vec<_> = (0..CLIENTS).map(start).collect();
    let steps = [(1, new), (1, old), (1, new), (2, new), (2, old), (2, new), (3, new)];
    for (step, (id, build)) in steps.into_iter().enumerate() {
        cluster.kill(id).unwrap();
        fs::remove_file(&program).unwrap();
        symlink(build, &program).unwrap();
        cluster.restart(id).unwrap();
        let leader = cluster.leader(STUCK).await.unwrap();
        let commit = cluster.status(leader).await.map_or(1, |status| status.commit);
        cluster.caught_up(id, commit, STUCK).await.unwrap();
        let before = *progress.borrow();
        progress.wait_for(|answered| *answered >= before + 50).await.unwrap();
        if step == 2 {
            // With one new and two old members, all must apply commands in the same way.
            used::fill(cluster.client(), &cluster.endpoints()).await;
        }
        if step == 3 && release.is_extended() {
            // Member 3 still runs the release, and member 2 goes back to it next.
            extended::fill(old, &files, cluster.client(), &cluster.endpoints()).await;
        } else if step == 3 {
            // Member 3 would stop at such a command.
            let refused = cluster.ask(1, &extended::change_of_two_keys(), STUCK).await.unwrap();
            let why = String::from_utf8_lossy(&refused.body).into_owned();
            assert_eq!(refused.status, StatusCode::SERVICE_UNAVAILABLE, "{why}");
            assert!(why.contains("member 3 has not said that it knows this"), "{why}");
        }
    }
    stops.store(true, Ordering::Relaxed);
    for client in clients {
        client.await.unwrap();
    }
    used::check(cluster.client(), &cluster.endpoints()).await;
    let expected = *progress.borrow();
    assert_eq!(asked(&cluster, &Ask::get("/v1/counters/hits")).await, expected);
    let all = cluster.endpoints();
    if !release.is_extended() {
        extended::fill(new, &files, cluster.client(), &all).await;
    }
    extended::check(&files, &all);
}
