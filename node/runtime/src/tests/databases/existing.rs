//! Databases that have data before Holm writes to them, and members that run another program.

use super::*;
use crate::store::{Command, Store};
use crate::testing::{TIMEOUT, wait_for_status, wait_until};
use crate::{import_into, stage_import};

async fn stop_reason<S: crate::StateMachine>(member: &Node<S>) -> String {
    tokio::time::timeout(TIMEOUT, member.stopped()).await.expect("it stops").to_string()
}

fn preserved(cluster: &Banks, node: u64) -> Vec<String> {
    let files = fs::read_dir(cluster.path(node, "log")).unwrap().map(|it| it.unwrap().path());
    let copies = files.filter(|path| path.to_string_lossy().contains("database-found-"));
    copies.map(|path| fs::read_to_string(path).unwrap()).collect()
}

#[tokio::test(start_paused = true)]
async fn populated_founder_is_refused_and_can_be_imported() {
    let (cluster, calls) = (Banks::on(Medium::Files, 3), Calls::default());
    write_directly(&cluster, 2, &[100]);
    let [first, second, third] = calls.open_three(&cluster).await;
    assert!(stop_reason(&second).await.contains("does not explain"));
    assert!(first.propose((1, 1)).await.is_err() && !third.status_now().formed);

    let new = Banks::on(Medium::Files, 3);
    let storages = [1, 2, 3].map(|node| (new.config(node), new.env(node)));
    import_into(calls.database(&cluster, 2), 1, &storages).await.unwrap_err();
    import_into(calls.database(&cluster, 2), 0, &storages).await.unwrap();
    drop(storages);
    assert_eq!(calls.count("commit"), 0);
    let read_identity = || fs::read(new.path(3, "log/state-machine")).unwrap();
    let imported_identity = read_identity();
    write_directly(&new, 3, &[7]);
    let members = calls.open_three(&new).await;
    assert_eq!(deposit(&members[2], 1, "key").await.reply, 101);
    assert!(members[0].verify().await.unwrap().all_match());
    assert_eq!((preserved(&new, 1).len(), preserved(&new, 3)), (0, vec!["1 7\n".into()]));

    // The replaced data has not become the initial state, so the same data is copied again.
    wait_until(async || read_identity() != imported_identity).await;
    delete_database(&new, &members[2]).await;
    write_directly(&new, 3, &[7]);
    let saves = calls.count("save");
    let _third = calls.open(&new, 3).await;
    assert_eq!(calls.count("save"), saves + 1);
}

#[tokio::test(start_paused = true)]
async fn import_on_each_machine_needs_equal_databases() {
    let old = Banks::on(Medium::Files, 2);
    write_directly(&old, 1, &[100]);
    write_directly(&old, 2, &[200]);

    let new = Banks::on(Medium::Files, 3);
    let calls = Calls::default();
    let import = async |source, node| {
        let database = calls.database(&old, source);
        stage_import(database, 0, &new.config(node), &new.env(node)).await.unwrap();
    };

    for (source, node) in [(1, 1), (1, 2), (2, 3)] {
        import(source, node).await;
    }
    for member in calls.open_three(&new).await {
        assert!(stop_reason(&member).await.contains("staged different data"));
    }

    import(1, 3).await;
    let members = calls.open_three(&new).await;
    assert_eq!(deposit(&members[2], 1, "key").await.reply, 101);
    assert!(members[0].verify().await.unwrap().all_match());
}

#[tokio::test(start_paused = true)]
async fn later_database_is_compared_with_initial_state() {
    let (mut cluster, calls) = (Banks::on(Medium::Files, 3), Calls::default());
    (1..=3).for_each(|node| write_directly(&cluster, node, &[100]));
    let [first, _second, mut third] = calls.open_three(&cluster).await;
    assert_eq!(deposit(&third, 1, "key").await.reply, 101);
    for (initial, loads) in [(&[100][..], 0), (&[], 1), (&[7], 2), (&[7, 8], 3)] {
        delete_database(&cluster, &third).await;
        cluster.wipe(3);
        write_directly(&cluster, 3, initial);
        third = calls.open(&cluster, 3).await;
        readmit(&first, 3).await;
        if initial.len() == 2 {
            assert!(stop_reason(&third).await.contains("does not explain"));
            let builder = cluster.builder(3).replace_unknown_database(true);
            third = builder.open(calls.database(&cluster, 3)).await.unwrap();
        }
        assert_eq!((balance(&third).await, calls.count("load")), (101, loads));
        assert_eq!(preserved(&cluster, 3).len(), usize::from(initial.contains(&7)));
    }
    assert_eq!(preserved(&cluster, 3), ["1 7\n2 8\n"]);

    delete_database(&cluster, &first).await;
    write_directly(&cluster, 1, &[7, 8]);
    assert!(refusal(&cluster, 1).await.contains("does not explain"));
}

#[tokio::test(start_paused = true)]
async fn other_program_is_refused_by_peers_and_storage() {
    let (cluster, calls) = (Banks::on(Medium::Files, 3), Calls::default());
    let members = [calls.open(&cluster, 1).await, calls.open(&cluster, 2).await];
    let server = cluster.builder(3).open(Store::default()).await.unwrap();
    server.propose(Command::Add { name: "visits".into(), by: 1 }).await.unwrap_err();
    assert!(stop_reason(&server).await.contains("but this program runs the key-value store"));
    assert_eq!((deposit(&members[0], 5, "key").await.reply, balance(&members[1]).await), (5, 5));
    assert_eq!(calls.count("apply"), 2);

    let third = calls.open(&cluster, 3).await;
    third.snapshot().await.unwrap();
    third.shutdown().await;
    let error = cluster.builder(3).open(Store::default()).await.err().unwrap().to_string();
    assert!(error.contains("belongs to an unnamed state machine in a database"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn founder_beside_witness_keeps_its_program_before_first_election() {
    let cluster = Banks::on(Medium::Files, 3).with_witness(3);
    let cluster = cluster.configure(|config| config.election_ticks = 1_000);
    let calls = Calls::default();
    let (founder, _second) = (calls.open(&cluster, 1).await, calls.open(&cluster, 2).await);
    let _witness = cluster.builder(3).open(Store::default()).await.unwrap();
    assert_eq!(wait_for_status(&founder, |status| status.formed).await.leader, None);
    founder.shutdown().await;
    let error = cluster.builder(1).open(Store::default()).await.err().unwrap().to_string();
    assert!(error.contains("belongs to an unnamed state machine in a database"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn witness_forms_no_cluster_of_two_programs() {
    let (cluster, calls) = (Banks::on(Medium::Files, 3).with_witness(3), Calls::default());
    let stock = async |node| cluster.builder(node).open(Store::default()).await.unwrap();
    // The databases differ as the timestamps in a table of migrations would.
    (1..=2).for_each(|node| write_directly(&cluster, node, &[0, node]));
    let (server, second, _witness) =
        (stock(1).await, calls.open(&cluster, 2).await, stock(3).await);
    assert!(second.propose((1, 1)).await.is_err() && !server.status_now().formed);
    server.shutdown().await;
    let first = calls.open(&cluster, 1).await;
    assert_eq!((deposit(&first, 5, "key").await.reply, balance(&second).await), (5, 5));
    assert!(first.verify().await.unwrap().all_match());
}

#[tokio::test(start_paused = true)]
async fn database_exchanged_before_first_election_is_refused() {
    let cluster = Banks::on(Medium::Files, 3).configure(|config| config.election_ticks = 500);
    let [first, _second, _third] = Calls::default().open_three(&cluster).await;
    wait_for_links(&first).await;
    first.shutdown().await;
    assert!(first.status_now().commit <= 1);
    write_directly(&cluster, 1, &[7]);
    assert!(refusal(&cluster, 1).await.contains("does not explain"));
}

#[tokio::test(start_paused = true)]
async fn lost_record_of_initial_state_is_learned_from_peers() {
    let (cluster, calls) = (Banks::on(Medium::Files, 3), Calls::default());
    (1..=3).for_each(|node| write_directly(&cluster, node, &[100]));
    let [_first, _second, third] = calls.open_three(&cluster).await;
    let _ = deposit(&third, 1, "key").await;
    third.snapshot().await.unwrap();
    third.shutdown().await;

    let path = cluster.path(3, "log/state-machine");
    let record = fs::read(&path).unwrap();
    fs::remove_file(&path).unwrap();
    let _third = calls.open(&cluster, 3).await;
    wait_until(async || fs::read(&path).is_ok_and(|learned| learned == record)).await;
}
