//! Tests of user sessions that need access to keys and token internals.

mod cut_off;
mod outages;

use super::key_cache::Lookup;
use super::*;
use crate::Clock;
use crate::cluster::error::Error;
use crate::handle::read::ReadOptions;
use crate::handle::{Node, ProposeOptions};
use crate::state::retries::IDEMPOTENCY_KEYS_MAX;
use crate::storage::member_files::MemberFiles;
use crate::testing::{Cluster, Medium, key_ring, wait_until};
use holm_raft_core::{Incarnation, Index, MemberId, NodeId};
use holm_state::digest::digest;
use holm_store::store::{Command, Store};
use holm_wal::{CommitHint, Identity};
use std::io::{Read, Write};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::task::{Context, Waker};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_mins(1);
const HOUR: Duration = Duration::from_hours(1);

async fn start(members: u64) -> Cluster<Store> {
    Cluster::start_with(members, |config| config.session_secrets = Some(key_ring())).await
}

async fn sessions(node: &Node<Store>) -> Sessions<Store> {
    node.sessions(SessionOptions::new("app")).await.unwrap()
}

fn seal(sessions: &Sessions<Store>, user: &str) -> String {
    sessions.sealer().seal_for(user.as_bytes(), &()).unwrap()
}

fn opens(sessions: &Sessions<Store>, token: &str) -> bool {
    sessions.opener().open_local::<()>(token).is_ok()
}

/// Waits until the files of all members have their local time, and the current commit index.
async fn wait_until_saved(cluster: &Cluster<Store>) {
    let applied = |node: &Node<Store>| node.handle.system.with_state(|_, position| position.index);
    let committed = cluster.nodes().map(applied).max().unwrap();

    for node in cluster.nodes() {
        let disk = cluster.disk(node.id()).attach();
        let incarnation = Incarnation(node.status_now().incarnation.0);
        let member = MemberId::new(NodeId(node.id()), incarnation);
        let identity = Identity { cluster: digest(node.handle.system.name().as_bytes()), member };

        // Without a leader, a restarted member applies its log only up to the commit hint.
        let has_hint = || {
            let hint = CommitHint::open(Arc::clone(&disk), identity);
            hint.committed_entries().iter().any(|entry| entry.index >= committed)
        };
        wait_until(async || applied(node) >= committed && has_hint()).await;

        let file = || MemberFiles::load(&*disk, member).unwrap().isolation;
        wait_until(async || node.handle.system.is_local_time_saved(&file())).await;
    }
}

/// Kills members, and starts them again with wall clocks that show a later time.
async fn restart_after<const COUNT: usize>(
    cluster: &mut Cluster<Store>,
    ids: [u64; COUNT],
    duration: Duration,
) {
    ids.into_iter().for_each(|id| cluster.kill(id));
    for id in ids {
        cluster.clock(id).set_wall_time(cluster.clock(id).wall_time() + duration);
        cluster.restart(id).await;
    }
}

async fn single_member() -> (Node<Store>, Sessions<Store>) {
    let node = Cluster::new(1).encrypted().open(1).await;
    let sessions = node.sessions(SessionOptions::new("app")).await.unwrap();
    (node, sessions)
}

#[tokio::test(start_paused = true)]
async fn timeout_after_committed_rotation_is_unknown() {
    let (node, _sessions) = single_member().await;
    let node = node.with_request_timeout(Duration::from_millis(200));
    // The command is committed, but no key with a higher number ever becomes active.
    let error = node.session_keys().rotate_after(u32::MAX).await.unwrap_err();
    assert!(matches!(error, SessionError::Node(Error::Unknown { .. })), "{error}");
}

/// Timing would be flaky, so the test counts the bytes that are decrypted.
#[tokio::test(start_paused = true)]
async fn unknown_key_costs_same_as_altered_token() {
    let (node, sessions) = single_member().await;
    let sealed = sessions.sealer().seal(&[7_u8; 300].to_vec()).unwrap();
    node.session_keys().rotate().await.unwrap();
    let revoked = sessions.sealer().seal(&[7_u8; 300].to_vec()).unwrap();
    node.session_keys().revoke(2).await.unwrap();
    // Key number 0 is never used.
    let unknown = token::with_key_number(&sealed, 0);
    let (body, last) = sealed.split_at(sealed.len() - 4);
    let altered = format!("{body}{}", if last == "AAAA" { "BBBB" } else { "AAAA" });
    let opener = sessions.opener();
    for token in [&altered, &unknown, &revoked] {
        let decrypted_bytes = token::measure_decrypted(|| {
            assert_eq!(opener.open_local::<Vec<u8>>(token), Err(Refused));
        });
        assert_eq!(decrypted_bytes, token::ciphertext_len(token));
    }
    assert_eq!(node.metrics().refused["session"], 3);
}

/// Simulates a member that replaces a token before it has applied the revocation.
#[tokio::test(start_paused = true)]
async fn replacement_of_revoked_token_is_refused() {
    let (node, sessions) = single_member().await;
    let sealed = sessions.sealer().seal_for(b"ada", &1_u8).unwrap();
    let opened = sessions.opener().open::<u8>(&sealed).await.unwrap();
    node.revoke_sessions(b"ada").await.unwrap();
    let subject = opened.origin.metadata.subject;
    for metadata in [opened.origin.metadata, sessions.shared().new_metadata(subject)] {
        let resealed = sessions.sealer().seal_with(metadata, &2_u8).unwrap();
        assert_eq!(sessions.opener().open::<u8>(&resealed).await, Err(Refused));
    }
}

#[tokio::test(start_paused = true)]
async fn revocation_works_with_idempotency_keys_full() {
    let (node, sessions) = single_member().await;
    let sealed = sessions.sealer().seal_for(b"ada", &1_u8).unwrap();
    let now = node.handle.system.now();
    for number in 0..IDEMPOTENCY_KEYS_MAX {
        let key = node.handle.idempotency_key(number.to_string().into(), b"").unwrap();
        node.handle.system.retries().insert(&key, now, Vec::new(), Index(1));
    }
    let add = Command::Add { name: "hits".into(), by: 1 };
    let options = ProposeOptions { key: Some("key".into()), timeout: None };
    let full = Error::KeysFull { limit: "idempotency_keys_max" };
    assert_eq!(node.propose_with(add, options).await, Err(full));
    node.revoke_sessions(b"ada").await.unwrap();
    assert_eq!(sessions.opener().open::<u8>(&sealed).await, Err(Refused));
}

#[tokio::test(start_paused = true)]
async fn forged_key_numbers_share_one_catch_up() {
    let (_node, sessions) = single_member().await;
    let sealed = sessions.sealer().seal(&7_u8).unwrap();
    let forged = token::with_key_number(&sealed, 99);
    let opener = sessions.opener();
    let open = || {
        let (opener, forged) = (opener.clone(), forged.clone());
        Box::pin(async move { opener.open::<u8>(&forged).await })
    };
    let mut futures: Vec<_> = (0..200).map(|_| open()).collect();
    // The first future starts a catch-up, and all others arrive while that catch-up is in flight.
    let mut context = Context::from_waker(Waker::noop());
    for future in &mut futures {
        assert!(future.as_mut().poll(&mut context).is_pending());
    }
    for future in futures {
        assert_eq!(future.await, Err(Refused));
    }
    assert_eq!(opener.catch_up_count(), 2);
    assert_eq!(opener.open::<u8>(&sealed).await.map(|opened| opened.state), Ok(7));
}

/// Collects the log output of a member.
#[derive(Clone, Default)]
struct LogBuffer(Arc<Mutex<Vec<u8>>>);

impl Write for LogBuffer {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().unwrap().extend(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

fn read_all(directory: &Path, files: &mut Vec<Vec<u8>>) {
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            read_all(&path, files);
        } else {
            // Log segments consist mostly of zeros, which would be slow to search.
            let bytes = std::fs::read(path).unwrap();
            let non_empty_pages =
                bytes.chunks(4096).filter(|page| page.iter().any(|byte| *byte != 0));
            files.push(non_empty_pages.flatten().copied().collect());
        }
    }
}

/// Decompresses the first zstd frame in `bytes`.
fn decompress(bytes: &[u8]) -> Vec<u8> {
    let magic = [0x28, 0xb5, 0x2f, 0xfd];
    let offset = bytes.windows(magic.len()).position(|window| window == magic);
    let mut reader = &bytes[offset.expect("zstd's magic number")..];
    let mut decoder = zstd::stream::read::Decoder::new(&mut reader).unwrap().single_frame();
    let mut plain = Vec::new();
    decoder.read_to_end(&mut plain).unwrap();
    plain
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

#[tokio::test(start_paused = true)]
async fn plaintext_keys_never_reach_disk_or_trace() {
    let log = LogBuffer::default();
    let writer = log.clone();
    let tracing = tracing_subscriber::fmt()
        .with_max_level(tracing::Level::TRACE)
        .with_ansi(false)
        .with_writer(move || writer.clone())
        .finish();
    let _tracing = crate::capture_log(tracing);
    let cluster = Cluster::<Store>::on(Medium::Files, 3).encrypted();
    let cluster = cluster.configure(|config| config.snapshot_entries = 10).started().await;
    let sessions = cluster[1].sessions(SessionOptions::new("app")).await.unwrap();
    for _ in 0..2 {
        cluster[2].session_keys().rotate().await.unwrap();
    }
    // Write enough for two snapshots, so that the log is compacted.
    for _ in 0..30 {
        let _ = cluster[3].propose(Command::Add { name: "hits".into(), by: 1 }).await.unwrap();
    }
    assert_eq!(cluster[1].session_keys().list().await.unwrap().len(), 3, "member 1 has all keys");
    let mut keys = Vec::new();
    for number in 1..=3 {
        let Lookup::Key(key, _) = sessions.shared().key_cache.find(number) else {
            panic!("{number}")
        };
        keys.push(key.unprotected_as_ref().to_vec());
    }
    let mut artifacts: Vec<Vec<u8>> = Vec::new();
    for node in cluster.nodes() {
        // Search the decompressed backup too.
        let backup = node.backup(ReadOptions::default()).await.unwrap();
        artifacts.extend([decompress(backup.file()), backup.file().to_vec()]);
    }
    for node in cluster.nodes() {
        // Snapshots are compressed, so search the uncompressed system state too.
        artifacts.push(postcard::to_stdvec(&node.handle.system.freeze()).unwrap());
        node.shutdown().await;
    }
    assert!(cluster[1].status().borrow().snapshot > 0, "there are snapshots");
    (1..=3).for_each(|id| read_all(&cluster.path(id, "log"), &mut artifacts));
    artifacts.push(log.0.lock().unwrap().clone());
    let log = String::from_utf8_lossy(artifacts.last().unwrap()).into_owned();
    assert!(log.contains("took a snapshot"), "the trace was captured");
    let wrapped = key_ring().first().id().0;
    assert!(
        artifacts.iter().filter(|artifact| contains(artifact, &wrapped)).count() >= 9,
        "wrapped keys were found"
    );
    for key in keys {
        let hex: String = key.iter().map(|byte| format!("{byte:02x}")).collect();
        let debug_text = format!("{key:?}");
        for artifact in &artifacts {
            assert!(!contains(artifact, &key) && !contains(artifact, &key[..16]));
            assert!(
                !contains(artifact, hex.as_bytes()) && !contains(artifact, debug_text.as_bytes())
            );
        }
    }
}
