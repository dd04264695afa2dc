//! Databases that hang, fail or are lost while the log is intact. A blocked call stops virtual
//! time, so the tests with one run in real time.

use super::*;
use crate::testing::{TIMEOUT, wait_until};
use crate::{Error, StateProblem};
use std::time::Duration;

/// Opens three members. The first one leads, and is the only one that reports to `calls`.
async fn start(cluster: &Banks, calls: &Calls) -> [Member; 3] {
    let others = Calls::default();
    let members = [
        calls.open(cluster, 1).await,
        others.open(cluster, 2).await,
        others.open(cluster, 3).await,
    ];
    wait_until(async || members[0].transfer(Some(1)).await.is_ok()).await;
    let _ = deposit(&members[0], 5, "first").await;
    members
}

async fn read_problem(member: &Member) -> StateProblem {
    match member.with_request_timeout(Duration::from_secs(1)).read_local(|_| ()).await {
        Err(Error::StateUnavailable { problem, .. }) => problem,
        other => panic!("{other:?}"),
    }
}

async fn assert_whole_state_calls_fail(member: &Member, expected: StateProblem) {
    let member = member.with_request_timeout(Duration::from_millis(200));
    let snapshot = tokio::time::timeout(TIMEOUT, member.snapshot()).await.unwrap();
    let backup = member.backup(ReadOptions::default()).await;
    let verification = member.verify().await;

    for error in [snapshot.err(), backup.err(), verification.err()] {
        let Some(Error::StateUnavailable { problem, .. }) = error else { panic!("{error:?}") };
        assert_eq!(problem, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn whole_state_calls_name_database_error() {
    let cluster = Banks::on(Medium::Files, 1);
    let calls = Calls::default();
    let member = calls.open(&cluster, 1).await;
    let _ = deposit(&member, 5, "first").await;

    assert_eq!(member.verify().await.unwrap().has_database, Some(true));

    calls.fail("save");
    let backup = member.backup(ReadOptions::default()).await.unwrap_err().to_string();
    calls.fail("view");
    let verification = member.verify().await.unwrap().members.remove(0).reason.unwrap();
    calls.fail("sync");
    let snapshot = member.snapshot().await.unwrap_err().to_string();

    for message in [backup, verification, snapshot] {
        assert!(message.contains("out of ink"), "{message}");
    }
}

#[tokio::test]
async fn leader_with_hung_database_transfers_leadership() {
    let (cluster, calls) = (Banks::on(Medium::Files, 3), Calls::default());
    let [first, second, _third] = start(&cluster, &calls).await;
    let hang = calls.hang("commit");
    let _ = deposit(&second, 1, "second").await;
    wait_until(async || first.state_problem().is_some()).await;
    wait_until(async || second.status_now().leader > Some(1)).await;
    assert_eq!(read_problem(&first).await, StateProblem::Stalled);
    assert_whole_state_calls_fail(&first, StateProblem::Stalled).await;
    drop(hang);
    assert_eq!(deposit(&first, 1, "third").await.reply, 7);
    assert_eq!(first.state_problem(), None);
}

#[tokio::test(start_paused = true)]
async fn leader_that_cannot_save_transfers_leadership() {
    let (cluster, calls) = (Banks::on(Medium::Files, 3), Calls::default());
    let [first, second, third] = start(&cluster, &calls).await;
    third.shutdown().await;
    first.snapshot().await.and(second.snapshot().await).unwrap();
    calls.fail("save");
    assert_eq!(balance(&Calls::default().open(&cluster, 3).await).await, 5);
    assert!(first.status_now().members[0].last_error.as_ref().unwrap().contains("out of ink"));
    assert_eq!(deposit(&first, 1, "second").await.reply, 6);
}

#[tokio::test(start_paused = true)]
async fn failed_export_is_retried_with_backoff() {
    let (cluster, calls) = (Banks::on(Medium::Files, 3), Calls::default());
    let [first, second, third] = start(&cluster, &calls).await;
    third.shutdown().await;
    first.snapshot().await.unwrap();

    // Without the second member, no other leader can take over the export.
    calls.fail("save");
    let third = Calls::default().open(&cluster, 3).await;
    second.shutdown().await;

    // Constant pauses of 10 s would give 24 attempts.
    tokio::time::sleep(Duration::from_mins(4)).await;
    let attempts = calls.count("save");
    assert!((10..=15).contains(&attempts), "{attempts}");

    calls.fail("");
    wait_until(async || third.read(|bank| bank.balance(1)).await == Ok(5)).await;
}

/// Only the members without a database have the newest entry, so one of them must lead.
#[tokio::test(start_paused = true)]
async fn lost_databases_are_fetched_from_follower() {
    let cluster = Banks::on(Medium::Files, 3).configure(|config| config.snapshot_chunk_bytes = 7);
    let calls = Calls::default();
    let [first, second, third] = start(&cluster, &calls).await;
    first.snapshot().await.and(second.snapshot().await).unwrap();
    assert_eq!(balance(&third).await, 5);
    third.shutdown().await;
    let applied = deposit(&first, 1, "second").await;
    tokio::join!(delete_database(&cluster, &first), delete_database(&cluster, &second));

    let (first, second) = (calls.open(&cluster, 1).await, calls.open(&cluster, 2).await);
    wait_until(async || first.status_now().commit > applied.index.0).await;
    assert_eq!(read_problem(&first).await, StateProblem::DatabaseLost);
    assert_whole_state_calls_fail(&first, StateProblem::DatabaseLost).await;
    let third = calls.open(&cluster, 3).await;
    assert_eq!((deposit(&second, 1, "second").await, balance(&first).await), (applied, 6));
    assert!(third.verify().await.unwrap().all_match());
    first.shutdown().await;
    assert_eq!(calls.open(&cluster, 1).await.state_problem(), None);
}

/// The replay begins with the first entry, but the database has overwritten the first receipt.
#[tokio::test(start_paused = true)]
async fn database_is_fetched_after_loss_of_all_snapshots() {
    let cluster = Banks::on(Medium::Files, 3);
    let calls = Calls::default();
    let [first, _second, third] = start(&cluster, &calls).await;
    for key in ["second", "third", "fourth"] {
        third.snapshot().await.unwrap();
        let _ = deposit(&third, 1, key).await;
    }
    third.shutdown().await;

    for file in fs::read_dir(cluster.path(3, "log")).unwrap() {
        let file = file.unwrap();
        if file.file_name().to_string_lossy().starts_with("snapshot-") {
            fs::write(file.path(), "corrupt").unwrap();
        }
    }

    let third = calls.open(&cluster, 3).await;
    assert_eq!(deposit(&third, 5, "first").await.reply, 5);
    assert_eq!(balance(&third).await, 8);
    assert!(first.verify().await.unwrap().all_match());
}

#[tokio::test]
async fn cancelled_backup_and_verification_stop_scanning() {
    let (cluster, calls) = (Banks::on(Medium::Files, 1), Calls::default());
    let member = calls.open(&cluster, 1).await;
    let _ = member.propose_batch((1..=10).map(|account| (account, 1))).await.unwrap();
    let (hang, backup) = (calls.hang("row"), || member.backup(ReadOptions::default()));
    tokio::select! {
        result = async { tokio::join!(backup(), member.verify()) } => panic!("{result:?}"),
        () = wait_until(async || calls.count("row") == 2) => {}
    }
    assert_eq!(backup().await, Err(Error::Busy { limit: "backups_max" }));
    drop(hang);
    wait_until(async || backup().await.is_ok()).await;
    member.shutdown().await;
    assert_eq!(calls.count("row"), 2 + 10);
}
