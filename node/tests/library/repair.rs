//! A member with a damaged log gets the damaged entries from the others before it takes part again.

use holm::{Config, Node, Security, Start, StateMachine, Storage};
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::time::Duration;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Words(Vec<String>);

impl StateMachine for Words {
    type Command = String;
    type Reply = u64;
    type Snapshot = Self;

    fn apply(&mut self, word: String) -> u64 {
        self.0.push(word);
        self.0.len() as u64
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }
}

/// Damages a word wherever it is in the log files.
fn rot(folder: &Path, word: &str) {
    let mut rotted = 0;
    for file in std::fs::read_dir(folder).unwrap() {
        let path = file.unwrap().path();
        let mut bytes = std::fs::read(&path).unwrap();
        let places = bytes.windows(word.len()).enumerate();
        let found = places.filter(|(_, part)| *part == word.as_bytes()).map(|(at, _)| at);
        let found: Vec<usize> = found.collect();
        found.iter().for_each(|at| bytes[*at] ^= 1);
        if !found.is_empty() {
            rotted += found.len();
            std::fs::write(&path, bytes).unwrap();
        }
    }
    assert_eq!(rotted, 1, "the word stands in the log once");
}

/// Three members on their disks, at new addresses; the third only dials. The listeners stay bound,
/// so that no other test takes their ports.
async fn on_disks(folder: &Path, start: Start) -> Vec<Config> {
    let mut configs = Config::local_cluster(3).await.unwrap();
    configs[2].listen = None;
    let on_disk = |Config { node, listen, mut topology, .. }| {
        topology.members[2].address = None;
        Config {
            storage: Storage::Disk(folder.join(node.to_string())),
            listen,
            start,
            request_timeout: Duration::from_secs(30),
            segment_bytes: 1 << 20,
            command_bytes_max: 1 << 10,
            ..Config::new("local", node, topology, Security::Insecure)
        }
    };
    configs.into_iter().map(on_disk).collect()
}

#[tokio::test]
async fn a_member_whose_log_has_rotted_fetches_the_damaged_entries_from_the_others() {
    let folder = tempfile::tempdir().unwrap();
    let before = on_disks(folder.path(), Start::Bootstrap).await;
    let now = on_disks(folder.path(), Start::Join).await;
    let mut nodes = Vec::new();
    for config in before {
        nodes.push(Node::open(config, Words::default()).await.unwrap());
    }
    for number in 0..60 {
        nodes[0].propose(format!("word-{number:03}")).await.unwrap();
    }
    nodes[2].status().wait_for(|status| status.applied >= 60).await.unwrap();
    for node in nodes.drain(..) {
        node.shutdown().await;
    }
    rot(&folder.path().join("3"), "word-030");
    rot(&folder.path().join("3"), "word-031");
    rot(&folder.path().join("3"), "word-045");

    // All members have new addresses, which are only in the topology file, before and after the
    // repair.
    for config in now {
        nodes.push(Node::open(config, Words::default()).await.unwrap());
    }
    nodes[0].propose("one more".to_owned()).await.unwrap();
    let words = nodes[2].read(|words| words.0.clone()).await.unwrap();
    let expected: Vec<String> = (0..60).map(|number| format!("word-{number:03}")).collect();
    assert_eq!(words[..60], expected[..]);
    assert_eq!(words[60..], ["one more"]);
}
