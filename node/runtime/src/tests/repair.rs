//! Tests that a member with a corrupt log fetches the corrupt entries from its peers before it
//! rejoins the protocol.

use crate::store::{Command, Store};
use crate::testing::{Cluster, Medium};
use std::path::Path;

/// Flips a bit in the only occurrence of `word` in the log files.
fn corrupt(directory: &Path, word: &str) {
    let mut corrupted = 0;
    for file in std::fs::read_dir(directory).unwrap() {
        let path = file.unwrap().path();
        let mut bytes = std::fs::read(&path).unwrap();
        let windows = bytes.windows(word.len()).enumerate();
        let found = windows.filter(|(_, part)| *part == word.as_bytes()).map(|(offset, _)| offset);
        let found: Vec<usize> = found.collect();
        found.iter().for_each(|offset| bytes[*offset] ^= 1);
        if !found.is_empty() {
            corrupted += found.len();
            std::fs::write(&path, bytes).unwrap();
        }
    }
    assert_eq!(corrupted, 1, "the word occurs once in the log");
}

#[tokio::test(start_paused = true)]
async fn corrupt_entries_are_repaired_from_peers() {
    let mut cluster = Cluster::<Store>::on(Medium::Files, 3)
        .configure(|it| (it.segment_bytes, it.command_bytes_max) = (1 << 20, 1 << 10));
    cluster.member(3).address = None;
    cluster.open_all().await;
    let word = |number: u64| format!("word-{number:03}");
    let put = |number| Command::Put { key: word(number), value: "".into(), expect: None };
    for number in 1..=60 {
        let _ = cluster[3].propose(put(number)).await.unwrap();
    }
    cluster.stop(1..=3).await;
    for number in [30, 31, 45] {
        corrupt(&cluster.path(3, "log"), &word(number));
    }

    // The peers restart with new addresses, which only the topology lists, both during and after
    // the repair.
    (1..=2).for_each(|id| cluster.member(id).address = Some(format!("moved-{id}.test:7600")));
    cluster.open_all().await;
    let _ = cluster[1].propose(put(61)).await.unwrap();
    for number in 1..=61 {
        let revision = cluster[3].read(move |store| Some(store.get(&word(number))?.revision));
        assert_eq!(revision.await, Ok(Some(number)));
    }
}
