//! The log's integration tests, and their shared helpers.

#[expect(dead_code, unreachable_pub, reason = "the file is shared with the tests of the node")]
mod admission;
mod corpus;
mod corruption;
mod crash;
mod faults;
mod golden;
#[path = "disks/inline_jobs.rs"]
mod inline_jobs;
mod inspect;
mod processes;
mod real;
mod receive;
mod repair;
mod shared;
mod snapshots;
mod space;
mod standalone;

use holm_raft_core::{
    Configuration, Entry, EntryId, EntryKind, Incarnation, Index, LogTime, Member, MemberId,
    NodeId, SnapshotMeta, Term,
};
use holm_wal::{Batch, Disk, Error, Options, Snapshot, Wal, random_bytes};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc;

const OPTIONS: Options = Options { segment_bytes: 1024 };
/// The environment variable that passes the log's directory to a test's child process.
const CHILD: &str = "HOLM_WAL_TEST_CHILD";

fn command(index: u64, length: usize) -> Entry {
    let id = EntryId::new(Term(1), Index(index));
    let data = vec![u8::try_from(index % 251).expect("small"); length].into();
    Entry { id, time: LogTime(index), kind: EntryKind::Command, data }
}

fn snapshot(index: u64, length: usize) -> Snapshot {
    let id = MemberId::new(NodeId(1), Incarnation(9));
    let configuration = Configuration::new([Member { id, info: "here".into() }]);
    let last = EntryId::new(Term(2), Index(index));
    let meta =
        SnapshotMeta { last, time: LogTime(5), configuration, configuration_index: Index(1) };
    Snapshot::new(meta, random_bytes(index, length).into())
}

fn append_durably(wal: &mut Wal, entries: &[Entry]) {
    write_durably(wal, &Batch { entries, ..Batch::default() });
}

fn write_durably(wal: &mut Wal, batch: &Batch<'_>) {
    let number = wal.append(batch).expect("written");
    assert_eq!(wal.sync().expect("synced"), number);
}

/// Syncs the log on the disk's threads until all writes are durable.
fn sync(disk: &dyn Disk, wal: &mut Wal) -> Result<(), Error> {
    while let Some(job) = wal.begin_sync() {
        let (done, finished) = mpsc::channel();
        disk.run(job.into_job(), Box::new(move |result| done.send(result).expect("awaited")));
        wal.finish_sync(finished.recv().expect("the job completes"))?;
    }
    Ok(())
}

fn contents(disk: &dyn Disk, name: &str) -> Vec<u8> {
    let file = disk.open(name).expect("exists");
    file.copy(0, usize::try_from(file.len()).expect("small")).expect("read").to_vec()
}

/// Returns the path of a test's directory, which does not exist yet.
fn directory(name: &str) -> PathBuf {
    // Each open directory holds about 20 descriptors, most of them as its reserve.
    admission::admit();

    thread_local! {
        /// Each test has a thread of its own, so its directory is removed when the test ends.
        static DIRECTORY: tempfile::TempDir =
            tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary directory");
    }

    DIRECTORY.with(|directory| directory.path().join(name))
}

/// Returns a command that runs the current test again in a child process. The child is started by
/// the command line `wrapper`, if there is one.
fn child(wrapper: &[&str], path: &Path) -> Command {
    let (binary, thread) = (std::env::current_exe().expect("this test"), std::thread::current());
    let mut words = wrapper.iter().map(OsStr::new).chain([binary.as_os_str()]);
    let mut command = Command::new(words.next().expect("a program"));
    command.args(words).args(["--exact", thread.name().expect("the test's name")]);
    command.args(["--nocapture", "--include-ignored"]).env(CHILD, path);
    command
}

fn assert_passes(mut child: Command) {
    let output = child.output().expect("the child starts");
    let [text, errors] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    assert!(output.status.success() && text.contains(" 1 passed"), "{text}{errors}");
}
