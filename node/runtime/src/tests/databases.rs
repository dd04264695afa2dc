//! Tests of a state machine whose state is in a database, with redb.

mod existing;
mod unhealthy;

use crate::testing::{Cluster, Medium, copy_directory, readmit, wait_for_links};
use crate::tests::bank::{BALANCES, Bank};
use crate::{
    Applied, BackupFile, Config, Durable, Node, OpenError, ProposeOptions, ReadOptions, Security,
    Stop, restore_from,
};
use std::fs;
use std::sync::{Arc, Mutex};
use tokio::sync::watch;

type Banks = Cluster<Durable<Bank>>;
type Member = Node<Durable<Bank>>;

/// The methods that Holm has called, the method that should fail, and the one that should hang.
#[derive(Clone, Default)]
struct Calls(Arc<Mutex<(Vec<&'static str>, &'static str)>>, watch::Sender<&'static str>);

struct Hang(Calls);

impl Drop for Hang {
    fn drop(&mut self) {
        self.0.1.send_replace("");
    }
}

impl Calls {
    fn count(&self, method: &str) -> usize {
        self.0.lock().unwrap().0.iter().filter(|name| **name == method).count()
    }

    fn fail(&self, method: &'static str) {
        self.0.lock().unwrap().1 = method;
    }

    /// Blocks all calls of `method` until the result is dropped.
    fn hang(&self, method: &'static str) -> Hang {
        self.1.send_replace(method);
        Hang(self.clone())
    }

    /// Opens a member's database. Every method calls `block_on`, which panics on an async thread.
    fn database(&self, cluster: &Banks, node: u64) -> Durable<Bank> {
        let (calls, runtime) = (self.clone(), tokio::runtime::Handle::current());
        let observer = move |method| {
            calls.0.lock().unwrap().0.push(method);
            drop(runtime.block_on(calls.1.subscribe().wait_for(|hanging| *hanging != method)));
            if calls.0.lock().unwrap().1 == method { Err("out of ink".into()) } else { Ok(()) }
        };
        Bank::open(&cluster.path(node, "bank"), None, Arc::new(observer)).unwrap()
    }

    async fn try_open(&self, cluster: &Banks, node: u64) -> Result<Member, OpenError> {
        cluster.builder(node).open(self.database(cluster, node)).await
    }

    async fn open(&self, cluster: &Banks, node: u64) -> Member {
        self.try_open(cluster, node).await.unwrap()
    }

    async fn open_three(&self, cluster: &Banks) -> [Member; 3] {
        [self.open(cluster, 1).await, self.open(cluster, 2).await, self.open(cluster, 3).await]
    }
}

async fn deposit(member: &Member, amount: u64, key: &'static str) -> Applied<u64> {
    let options = ProposeOptions { key: Some(key.into()), timeout: None };
    member.propose_with((1, amount), options).await.unwrap()
}

async fn balance(member: &Member) -> u64 {
    member.read(|bank| bank.balance(1)).await.unwrap()
}

/// Sets the first balances in the database of a member that is not running.
fn write_directly(cluster: &Banks, node: u64, balances: &[u64]) {
    let database = redb::Database::create(cluster.path(node, "bank")).unwrap();
    let transaction = database.begin_write().unwrap();
    for (account, balance) in (1..).zip(balances) {
        transaction.open_table(BALANCES).unwrap().insert(account, balance).unwrap();
    }
    transaction.commit().unwrap();
}

async fn delete_database(cluster: &Banks, member: &Member) {
    member.shutdown().await;
    fs::remove_file(cluster.path(member.id(), "bank")).unwrap();
}

async fn refusal(cluster: &Banks, node: u64) -> String {
    match Calls::default().try_open(cluster, node).await {
        Err(OpenError::State(message)) => message,
        other => panic!("member {node} was not refused: {:?}", other.err()),
    }
}

#[tokio::test(start_paused = true)]
async fn restart_applies_only_missing_commands() {
    let (cluster, calls) = (Banks::on(Medium::Files, 1), Calls::default());
    let member = calls.open(&cluster, 1).await;
    let _ = deposit(&member, 1, "before the snapshot").await;
    member.snapshot().await.unwrap();
    let first = deposit(&member, 5, "stored").await;
    let _ = deposit(&member, 7, "stored too").await;
    member.shutdown().await;
    fs::copy(cluster.path(1, "bank"), cluster.path(1, "older")).unwrap();
    let member = calls.open(&cluster, 1).await;
    assert_eq!(deposit(&member, 100, "lost").await.reply, 113);
    member.shutdown().await;
    assert_eq!((calls.count("apply"), calls.count("save")), (4, 0), "compaction copies nothing");

    // The database loses its newest commit.
    fs::rename(cluster.path(1, "older"), cluster.path(1, "bank")).unwrap();
    let member = calls.open(&cluster, 1).await;
    assert_eq!(deposit(&member, 5, "stored").await, first);
    assert_eq!((balance(&member).await, calls.count("apply")), (113, 5));
}

#[tokio::test(start_paused = true)]
async fn batch_is_one_transaction_and_survives_restart() {
    let (cluster, calls) = (Banks::on(Medium::Files, 1), Calls::default());
    let options = || ProposeOptions { key: Some("batch".into()), timeout: None };
    let member = calls.open(&cluster, 1).await;
    let _ = deposit(&member, 1, "first").await;
    let commits = calls.count("commit");
    let first = member.propose_batch_with([(1, 10); 100], options()).await.unwrap();
    assert_eq!((first.reply.last(), calls.count("commit") - commits), (Some(&1_001), 1));
    member.shutdown().await;

    let member = calls.open(&cluster, 1).await;
    assert_eq!(member.propose_batch_with([(1, 10); 100], options()).await, Ok(first));
    assert_eq!((balance(&member).await, calls.count("apply")), (1_001, 101));
}

#[tokio::test(start_paused = true)]
async fn wiped_member_loads_database_on_demand() {
    let (mut cluster, calls) = (Banks::on(Medium::Files, 3), Calls::default());
    let [first, second, third] = calls.open_three(&cluster).await;
    let applied = deposit(&first, 5, "key").await;
    // A database has no owner until its first commit.
    assert_eq!(balance(&third).await, 5);
    third.shutdown().await;
    for member in [&first, &second] {
        member.snapshot().await.unwrap();
    }
    assert_eq!(calls.count("save"), 0, "a member that is down gets no snapshot");

    cluster.wipe(3);
    let message = refusal(&cluster, 3).await;
    let incarnation = third.status_now().incarnation;
    let owner = format!("belongs to member 3 of cluster \"local\", incarnation {incarnation}");
    assert!(message.contains(&owner), "{message}");
    fs::remove_file(cluster.path(3, "bank")).unwrap();
    let third = calls.open(&cluster, 3).await;
    let mut changes = third.watch(|bank| Some(bank.balance(1)).filter(|it| *it > 0)).unwrap();
    readmit(&first, 3).await;
    assert_eq!(changes.next().await, Some(5));
    assert_eq!(deposit(&third, 5, "key").await, applied);
    assert!(first.verify().await.unwrap().all_match());

    third.shutdown().await;
    let loads = calls.count("load");
    assert_eq!(balance(&calls.open(&cluster, 3).await).await, 5);
    assert_eq!(calls.count("load"), loads, "a restart loads nothing");
}

#[tokio::test(start_paused = true)]
async fn reverted_database_or_storage_is_refused() {
    let (cluster, calls) = (Banks::on(Medium::Files, 1), Calls::default());
    let member = calls.open(&cluster, 1).await;
    let _ = deposit(&member, 5, "first").await;
    member.shutdown().await;
    copy_directory(&cluster.path(1, "log"), &cluster.path(1, "older log"));
    fs::copy(cluster.path(1, "bank"), cluster.path(1, "older bank")).unwrap();
    let member = calls.open(&cluster, 1).await;
    member.snapshot().await.unwrap();
    member.shutdown().await;

    fs::rename(cluster.path(1, "bank"), cluster.path(1, "newer bank")).unwrap();
    fs::rename(cluster.path(1, "older bank"), cluster.path(1, "bank")).unwrap();
    assert!(refusal(&cluster, 1).await.contains("it was deleted or reverted"));
    fs::rename(cluster.path(1, "newer bank"), cluster.path(1, "bank")).unwrap();
    copy_directory(&cluster.path(1, "older log"), &cluster.path(1, "log"));
    assert!(refusal(&cluster, 1).await.contains("which the log lacks"));
}

#[tokio::test(start_paused = true)]
async fn backup_file_restores_into_empty_database() {
    let (old, new, calls) =
        (Banks::on(Medium::Files, 1), Banks::on(Medium::Files, 1), Calls::default());
    let member = calls.open(&old, 1).await;
    let applied = deposit(&member, 5, "key").await;
    let file = fs::File::create(old.path(1, "backup")).unwrap();
    let (index, _) = member.backup_to(ReadOptions::default(), file).await.unwrap();
    let _ = deposit(&member, 7, "after the backup").await;
    member.shutdown().await;

    let backup = BackupFile::open(old.path(1, "backup")).unwrap();
    assert_eq!(backup.header().index(), index);
    restore_from(&backup, "local", &[(new.config(1), new.env(1))]).await.unwrap();
    fs::rename(old.path(1, "bank"), new.path(1, "bank")).unwrap();
    assert!(refusal(&new, 1).await.contains("the database belongs to member 1"));
    fs::remove_file(new.path(1, "bank")).unwrap();
    calls.fail("load");
    assert!(calls.try_open(&new, 1).await.is_err());
    calls.fail("");
    let member = calls.open(&new, 1).await;
    assert_eq!((deposit(&member, 5, "key").await, balance(&member).await), (applied, 5));
}

#[tokio::test(start_paused = true)]
async fn recovery_keeps_database_and_replies() {
    let (cluster, calls) = (Banks::on(Medium::Files, 3), Calls::default());
    let members = calls.open_three(&cluster).await;
    let _ = deposit(&members[0], 1, "before the snapshot").await;
    members[0].snapshot().await.unwrap();
    let applied = deposit(&members[0], 5, "key").await;
    for member in &members {
        member.shutdown().await;
    }
    cluster.plan_recovery(1, &[1]).await.unwrap().execute().await.unwrap();
    for _ in 0..2 {
        let member = calls.open(&cluster, 1).await;
        assert_eq!(
            (deposit(&member, 5, "key").await, balance(&member).await),
            (applied.clone(), 6)
        );
        member.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn verify_names_member_with_edited_database() {
    let (cluster, calls) = (Banks::on(Medium::Files, 3), Calls::default());
    let [first, second, third] = calls.open_three(&cluster).await;
    let _ = deposit(&second, 5, "key").await;
    second.shutdown().await;
    let verdicts = first.verify().await.unwrap();
    assert!(!verdicts.all_match() && verdicts.differing().is_empty(), "{verdicts:?}");
    write_directly(&cluster, 2, &[6]);
    let second = calls.open(&cluster, 2).await;
    wait_for_links(&second).await;
    assert_eq!(second.verify().await.unwrap().differing(), [2]);

    second.snapshot().await.unwrap();
    delete_database(&cluster, &second).await;
    let second = calls.open(&cluster, 2).await;
    assert_eq!(balance(&second).await, 5);
    wait_for_links(&third).await;
    assert!(third.verify().await.unwrap().all_match());
}

#[tokio::test(start_paused = true)]
async fn failed_commit_stops_member_without_reply() {
    let (cluster, calls) = (Banks::on(Medium::Files, 1), Calls::default());
    let member = calls.open(&cluster, 1).await;
    assert_eq!(balance(&member).await, 0);
    calls.fail("save");
    let error = member.backup(ReadOptions::default()).await.unwrap_err();
    assert!(error.to_string().contains("out of ink"), "{error}");
    calls.fail("commit");
    let error = member.propose((1, 5)).await.unwrap_err();
    assert!(matches!(&error, crate::Error::Stopped { why } if why.contains("ink")), "{error}");
    let stop = member.stopped().await;
    assert!(matches!(&stop, Stop::Disk(why) if why.contains("`commit` (out of ink)")), "{stop}");
    calls.fail("");
    let member = calls.open(&cluster, 1).await;
    assert_eq!(balance(&member).await, 5);
    calls.fail("apply");
    assert!(member.propose((1, 5)).await.unwrap_err().to_string().contains("out of ink"));
    member.stopped().await;
    assert_eq!(calls.count("rollback"), 1, "only the last transaction was still open");
}

#[tokio::test(start_paused = true)]
async fn empty_member_takes_under_2_megabytes() {
    let cluster = Banks::on(Medium::Files, 1);
    let default =
        Config::new("local", 1, cluster.topology.clone(), Security::Insecure).segment_bytes;
    let cluster = cluster.configure(move |config| config.segment_bytes = default);
    let member = Calls::default().open(&cluster, 1).await;
    let bytes = member.snapshot().await.unwrap().disk_bytes_after;
    assert!((1 << 20..2_000_000).contains(&bytes), "{bytes}");
}
