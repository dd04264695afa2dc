//! Tests of a state machine whose state is in a database, with redb.

use crate::bank::{BALANCES, Bank};
use crate::support::{Site, await_links, readmit};
use holm::backup::{BackupFile, Recovery, restore_from};
use holm::env::Environment;
use holm::{Applied, Config, Durable, Node, OpenError, ProposeOptions, ReadOptions, Stop};
use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

type Member = Node<Durable<Bank>>;

/// The methods that Holm has called, and the method that should fail.
#[derive(Clone, Default)]
struct Calls(Arc<Mutex<(Vec<&'static str>, &'static str)>>);

impl Calls {
    fn count(&self, method: &str) -> usize {
        self.0.lock().unwrap().0.iter().filter(|name| **name == method).count()
    }

    fn fail(&self, method: &'static str) {
        self.0.lock().unwrap().1 = method;
    }

    /// Opens a member's database. Every method calls `block_on`, which panics on an async thread.
    fn database(&self, site: &Site, node: u64) -> Durable<Bank> {
        let (calls, runtime) = (self.clone(), tokio::runtime::Handle::current());
        let observer = move |method| {
            runtime.block_on(async {});
            let (called, failing) = &mut *calls.0.lock().unwrap();
            called.push(method);
            if *failing == method { Err("out of ink".into()) } else { Ok(()) }
        };
        Bank::open(&site.path(node, "bank"), None, Arc::new(observer)).unwrap()
    }

    async fn try_open(&self, site: &Site, node: u64) -> Result<Member, OpenError> {
        Node::open_or_form(site.config(node), self.database(site, node)).await
    }

    async fn open(&self, site: &Site, node: u64) -> Member {
        self.try_open(site, node).await.unwrap()
    }

    async fn open_three(&self, site: &Site) -> [Member; 3] {
        [self.open(site, 1).await, self.open(site, 2).await, self.open(site, 3).await]
    }
}

async fn deposit(member: &Member, amount: u64, key: &'static str) -> Applied<u64> {
    let options = ProposeOptions { key: Some(key.into()), timeout: None };
    member.propose_with((1, amount), options).await.unwrap()
}

async fn balance(member: &Member) -> u64 {
    member.read(|bank| bank.balance(1)).await.unwrap()
}

async fn refusal(site: &Site, node: u64) -> String {
    match Calls::default().try_open(site, node).await {
        Err(OpenError::State(message)) => message,
        other => panic!("member {node} was not refused: {:?}", other.err()),
    }
}

fn copy_directory(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
}

#[tokio::test]
async fn restart_applies_only_missing_commands() {
    let (site, calls) = (Site::new(1).await, Calls::default());
    let member = calls.open(&site, 1).await;
    deposit(&member, 1, "before the snapshot").await;
    member.snapshot().await.unwrap();
    let first = deposit(&member, 5, "stored").await;
    deposit(&member, 7, "stored too").await;
    member.shutdown().await;
    fs::copy(site.path(1, "bank"), site.path(1, "older")).unwrap();
    let member = calls.open(&site, 1).await;
    assert_eq!(deposit(&member, 100, "lost").await.reply, 113);
    member.shutdown().await;
    assert_eq!((calls.count("apply"), calls.count("save")), (4, 0), "compaction copies nothing");

    // The database loses its newest commit.
    fs::rename(site.path(1, "older"), site.path(1, "bank")).unwrap();
    let member = calls.open(&site, 1).await;
    assert_eq!(deposit(&member, 5, "stored").await, first);
    assert_eq!((balance(&member).await, calls.count("apply")), (113, 5));
}

#[tokio::test]
async fn batch_is_one_transaction_and_survives_restart() {
    let (site, calls) = (Site::new(1).await, Calls::default());
    let options = || ProposeOptions { key: Some("batch".into()), timeout: None };
    let member = calls.open(&site, 1).await;
    deposit(&member, 1, "first").await;
    let commits = calls.count("commit");
    let first = member.propose_batch_with([(1, 10); 100], options()).await.unwrap();
    assert_eq!((first.reply.last(), calls.count("commit") - commits), (Some(&1_001), 1));
    member.shutdown().await;

    let member = calls.open(&site, 1).await;
    assert_eq!(member.propose_batch_with([(1, 10); 100], options()).await, Ok(first));
    assert_eq!((balance(&member).await, calls.count("apply")), (1_001, 101));
}

#[tokio::test]
async fn wiped_member_loads_database_on_demand() {
    let (site, calls) = (Site::new(3).await, Calls::default());
    let [first, second, third] = calls.open_three(&site).await;
    let applied = deposit(&first, 5, "key").await;
    // A database has no owner until its first commit.
    assert_eq!(balance(&third).await, 5);
    third.shutdown().await;
    for member in [&first, &second] {
        member.snapshot().await.unwrap();
    }
    assert_eq!(calls.count("save"), 0, "a member that is down gets no snapshot");

    fs::remove_dir_all(site.path(3, "log")).unwrap();
    let message = refusal(&site, 3).await;
    let incarnation = third.status_now().incarnation;
    let owner = format!("belongs to member 3 of cluster \"local\", incarnation {incarnation}");
    assert!(message.contains(&owner), "{message}");
    fs::remove_file(site.path(3, "bank")).unwrap();
    let third = Node::open(site.config(3), calls.database(&site, 3)).await.unwrap();
    let mut changes = third.watch(|bank| Some(bank.balance(1)).filter(|it| *it > 0)).unwrap();
    readmit(&first, 3).await;
    assert_eq!(changes.next().await, Some(5));
    assert_eq!(deposit(&third, 5, "key").await, applied);
    assert!(first.verify().await.unwrap().all_match());

    third.shutdown().await;
    let loads = calls.count("load");
    assert_eq!(balance(&calls.open(&site, 3).await).await, 5);
    assert_eq!(calls.count("load"), loads, "a restart loads nothing");
}

#[tokio::test]
async fn reverted_database_or_storage_is_refused() {
    let (site, calls) = (Site::new(1).await, Calls::default());
    let member = calls.open(&site, 1).await;
    deposit(&member, 5, "first").await;
    member.shutdown().await;
    copy_directory(&site.path(1, "log"), &site.path(1, "older log"));
    fs::copy(site.path(1, "bank"), site.path(1, "older bank")).unwrap();
    let member = calls.open(&site, 1).await;
    member.snapshot().await.unwrap();
    member.shutdown().await;

    fs::rename(site.path(1, "bank"), site.path(1, "newer bank")).unwrap();
    fs::rename(site.path(1, "older bank"), site.path(1, "bank")).unwrap();
    assert!(refusal(&site, 1).await.contains("it was deleted or reverted"));
    fs::rename(site.path(1, "newer bank"), site.path(1, "bank")).unwrap();
    copy_directory(&site.path(1, "older log"), &site.path(1, "log"));
    assert!(refusal(&site, 1).await.contains("which the log lacks"));
}

#[tokio::test]
async fn backup_file_restores_into_empty_database() {
    let (old, new, calls) = (Site::new(1).await, Site::new(1).await, Calls::default());
    let member = calls.open(&old, 1).await;
    let applied = deposit(&member, 5, "key").await;
    let file = fs::File::create(old.path(1, "backup")).unwrap();
    let (index, _) = member.backup_to(ReadOptions::default(), file).await.unwrap();
    deposit(&member, 7, "after the backup").await;
    member.shutdown().await;

    let backup = BackupFile::open(old.path(1, "backup")).unwrap();
    assert_eq!(backup.header().index(), index);
    let env = Environment::in_directory(&new.path(1, "log")).unwrap();
    restore_from(&backup, "local", &[(new.config(1), env)]).await.unwrap();
    fs::rename(old.path(1, "bank"), new.path(1, "bank")).unwrap();
    assert!(refusal(&new, 1).await.contains("the database belongs to member 1"));
    fs::remove_file(new.path(1, "bank")).unwrap();
    calls.fail("load");
    assert!(calls.try_open(&new, 1).await.is_err());
    calls.fail("");
    let member = calls.open(&new, 1).await;
    assert_eq!((deposit(&member, 5, "key").await, balance(&member).await), (applied, 5));
}

#[tokio::test]
async fn recovery_keeps_database_and_replies() {
    let (site, calls) = (Site::new(3).await, Calls::default());
    let members = calls.open_three(&site).await;
    deposit(&members[0], 1, "before the snapshot").await;
    members[0].snapshot().await.unwrap();
    let applied = deposit(&members[0], 5, "key").await;
    for member in &members {
        member.shutdown().await;
    }
    let env = Environment::in_directory(&site.path(1, "log")).unwrap();
    let recovery = Recovery::plan(site.config(1), env, &[1], Duration::from_millis(1)).await;
    recovery.unwrap().execute().await.unwrap();
    for _ in 0..2 {
        let member = calls.open(&site, 1).await;
        assert_eq!(
            (deposit(&member, 5, "key").await, balance(&member).await),
            (applied.clone(), 6)
        );
        member.shutdown().await;
    }
}

#[tokio::test]
async fn verify_names_member_with_edited_database() {
    let (site, calls) = (Site::new(3).await, Calls::default());
    let [first, second, third] = calls.open_three(&site).await;
    deposit(&second, 5, "key").await;
    second.shutdown().await;
    let verdicts = first.verify().await.unwrap();
    assert!(!verdicts.all_match() && verdicts.differing().is_empty(), "{verdicts:?}");
    let database = redb::Database::open(site.path(2, "bank")).unwrap();
    let transaction = database.begin_write().unwrap();
    transaction.open_table(BALANCES).unwrap().insert(1, 6).unwrap();
    transaction.commit().unwrap();
    drop(database);
    let second = calls.open(&site, 2).await;
    await_links(&second, 3).await;
    assert_eq!(second.verify().await.unwrap().differing(), [2]);
    drop(third);
}

#[tokio::test]
async fn failed_commit_stops_member_without_reply() {
    let (site, calls) = (Site::new(1).await, Calls::default());
    let member = calls.open(&site, 1).await;
    assert_eq!(balance(&member).await, 0);
    calls.fail("save");
    let error = member.backup(ReadOptions::default()).await.unwrap_err();
    assert!(error.to_string().contains("out of ink"), "{error}");
    calls.fail("commit");
    assert!(matches!(member.propose((1, 5)).await, Err(holm::Error::Stopped { .. })));
    let stop = member.stopped().await;
    assert!(matches!(&stop, Stop::Disk(why) if why.contains("`commit` (out of ink)")), "{stop}");
    calls.fail("");
    let member = calls.open(&site, 1).await;
    assert_eq!(balance(&member).await, 5);
    calls.fail("apply");
    member.propose((1, 5)).await.unwrap_err();
    member.stopped().await;
    assert_eq!(calls.count("rollback"), 1, "only the last transaction was still open");
}

#[tokio::test]
async fn empty_member_takes_under_16_megabytes() {
    let site = Site::new(1).await;
    let defaults = Config::local_cluster(1).await.unwrap().remove(0);
    let config = Config { segment_bytes: defaults.segment_bytes, ..site.config(1) };
    let member = Node::open_or_form(config, Calls::default().database(&site, 1)).await.unwrap();
    let bytes = member.snapshot().await.unwrap().disk_bytes_after;
    assert!((12 << 20..16_000_000).contains(&bytes), "{bytes}");
}
