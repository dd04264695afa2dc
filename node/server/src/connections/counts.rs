//! Counts the work of three members for common HTTP requests, in virtual time, so that a feature
//! that makes every request more expensive fails a test. `UPDATE=1` rewrites `counts.csv`.

use super::tests::Member;
use crate::http::Gate;
use holm_raft_core::{Entry, EntryId, EntryKind, Index, LogTime, Term};
use holm_runtime::handle::NodeInternals;
use holm_runtime::store::Store;
use holm_runtime::testing::Cluster;
use holm_state::usage::LimitCause;
use holm_wal::{Batch, Identity, Options, SimDisk, Wal};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, sleep};

const HEADER: &str = "case,allocations,messages,disk operations,wake-ups\n";
const REPETITIONS: u32 = 200;
const MEMBERS: u64 = 3;
/// The number of entries in a log append, and of puts in a batch.
const BATCH: usize = 64;
const RESPONSE_BYTES_MAX: usize = 4_096;

/// The mean cost of one repetition of some work.
struct Cost {
    /// One count for each numeric column of `HEADER`.
    counts: [f64; 4],
    seconds: f64,
}

/// Measures the cost of one call of `work`, after one call to warm up.
fn count(runtime: &Runtime, cluster: &Cluster<Store>, mut work: impl AsyncFnMut()) -> Cost {
    runtime.block_on(work());

    let operations = || (1..=MEMBERS).map(|id| cluster.disk(id).operations()).sum::<u64>();
    let wake_ups = || cluster.nodes().flat_map(|node| node.metrics().turns.counts).sum::<u64>();
    let wake_ups_before = wake_ups();
    let operations_before = operations();
    let messages_before = cluster.network.packets();
    let started = Instant::now();

    let allocations = count_allocations(|| runtime.block_on(work()));
    let messages = cluster.network.packets() - messages_before;
    let operations = operations() - operations_before;
    let wake_ups = wake_ups() - wake_ups_before;
    Cost {
        counts: [allocations, messages, operations, wake_ups].map(per_repetition),
        seconds: started.elapsed().as_secs_f64() / f64::from(REPETITIONS),
    }
}

/// Repeats `work`, and returns the total number of allocations.
fn count_allocations(mut work: impl FnMut()) -> u64 {
    let repeat = || {
        for _ in 0..REPETITIONS {
            work();
        }
    };
    allocation_counter::measure(repeat).count_total
}

fn per_repetition(total: u64) -> f64 {
    total as f64 / f64::from(REPETITIONS)
}

/// Counts a synced append of 64 entries.
fn count_log_append() -> [f64; 4] {
    let disk = SimDisk::new(1, SimDisk::inline_runner());
    let options = Options { segment_bytes: 1 << 20 };
    let mut wal = Wal::create(disk.attach(), options, Identity::default()).unwrap();

    let append = || {
        let entries: [Entry; BATCH] = std::array::from_fn(|position| {
            let id = EntryId::new(Term(1), Index(wal.last().index.0 + 1 + position as u64));
            Entry { id, time: LogTime(0), kind: EntryKind::Command, data: "command".into() }
        });
        wal.append(&Batch { entries: &entries, ..Batch::default() }).unwrap();
        wal.sync().unwrap();
    };

    let before = disk.operations();
    let allocations = count_allocations(append);
    let messages = 0;
    let wake_ups = 0;
    [allocations, messages, disk.operations() - before, wake_ups].map(per_repetition)
}

/// Returns the name and the counts of each row of `counts.csv`.
fn count_all() -> Vec<(&'static str, [f64; 4])> {
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let _context = runtime.enter();

    let cluster = runtime.block_on(Cluster::<Store>::start(MEMBERS));
    for node in cluster.nodes() {
        node.handle().set_store_limits(1 << 30, LimitCause::StoreBytesMax, None);
    }
    runtime.block_on(sleep(Duration::from_secs(5)));
    let leader = cluster[runtime.block_on(cluster.leader())].clone();
    let member = Member::serve(leader, Gate::default());

    let idle = count(&runtime, &cluster, async || sleep(Duration::from_millis(50)).await);
    let idle_per_second = idle.counts.map(|count| count / idle.seconds);
    let mut counts = vec![("idle second", idle_per_second), ("log append", count_log_append())];

    let puts: Vec<_> = (0..BATCH).map(|key| format!(r#""{key}":{{"text":"value"}}"#)).collect();
    for (case, line, body) in [
        ("put", "PUT /v1/kv/key", "value".into()),
        ("read", "GET /v1/kv/key", String::new()),
        ("batch of 64 puts", "POST /v1/kv", format!(r#"{{"put":{{{}}}}}"#, puts.join(","))),
    ] {
        let request =
            format!("{line} HTTP/1.1\r\nHost: h\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        let mut client = runtime.block_on(member.send(b""));
        let mut response = [0; RESPONSE_BYTES_MAX];
        let total = count(&runtime, &cluster, async || {
            client.write_all(request.as_bytes()).await.unwrap();
            let length = client.read(&mut response).await.unwrap();
            assert!(response[..length].starts_with(b"HTTP/1.1 200"), "{case}");
        });

        // The work that an idle cluster would have done meanwhile is not the request's.
        let net = |column: usize| total.counts[column] - idle_per_second[column] * total.seconds;
        counts.push((case, std::array::from_fn(net)));
    }
    counts
}

#[test]
fn counts_match_the_record() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/connections/counts.csv");
    let counts = count_all();

    let row = |(case, counts): &(&str, [f64; 4])| {
        format!("{case},{}\n", counts.map(|count| format!("{count:.1}")).join(","))
    };
    let table = HEADER.to_owned() + &counts.iter().map(row).collect::<String>();
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(path, &table).unwrap();
    }

    let record = std::fs::read_to_string(path).unwrap();
    let mut recorded = record.lines().skip(1).flat_map(|line| line.split(',').skip(1));
    for count in counts.iter().flat_map(|(_, counts)| counts) {
        let recorded: f64 = recorded.next().unwrap().parse().unwrap();
        // Timers add fractions, but one more allocation for each put or read exceeds the margin.
        let is_close = (count - recorded).abs() <= (recorded / 200.0).max(0.5);
        assert!(is_close, "recorded:\n{record}\nnow:\n{table}\nif intended, rerun with UPDATE=1");
    }
}
