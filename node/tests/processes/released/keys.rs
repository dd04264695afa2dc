//! The kinds of writes to keys and counters. [`fill`] makes those that a release has, and [`check`]
//! verifies their effect with this build. `PART` stands for a name that keeps several uses apart.

use super::{Release, V0_1_0, V0_1_1, V0_1_2, V0_1_3};
use crate::support::{TestCluster, request};
use holm::server::client::ClientRequest;
use serde_json::Value;

const DAY_MS: u64 = 86_400_000;

struct Feature {
    since: Release,
    /// Requests, as a method, a path and any body.
    writes: &'static [&'static str],
    /// The prefix of the keys, or of the counters, that the requests change.
    prefix: &'static str,
    /// What remains under that prefix, as [`list`] describes it.
    expected: &'static [&'static str],
}

/// Log time stops while there is no leader, so a TTL of days survives years on a disk.
const FEATURES: [Feature; 8] = [
    Feature {
        since: V0_1_0,
        writes: &["PUT /v1/kv/PART.put.a 1", "PUT /v1/kv/PART.put.b 2", "DELETE /v1/kv/PART.put.a"],
        prefix: "PART.put.",
        expected: &["b = 2"],
    },
    Feature {
        since: V0_1_0,
        writes: &["POST /v1/counters/PART.add.a?add=5", "POST /v1/counters/PART.add.a?add=-2"],
        prefix: "PART.add.",
        expected: &["a counts 3"],
    },
    Feature {
        since: V0_1_1,
        writes: &[
            "PUT /v1/kv/PART.change.a 1",
            r#"POST /v1/kv {"put":{"PART.change.b":{"text":"2"}},"delete":["PART.change.a"]}"#,
        ],
        prefix: "PART.change.",
        expected: &["b = 2"],
    },
    Feature {
        since: V0_1_1,
        writes: &["PUT /v1/kv/PART.ttl.a?ttl_ms=172800000 1"],
        prefix: "PART.ttl.",
        expected: &["a = 1 for 2 days"],
    },
    Feature {
        since: V0_1_2,
        writes: &[
            "PUT /v1/kv/PART.prefix.old.a 1",
            "PUT /v1/kv/PART.prefix.old.b 2",
            "PUT /v1/kv/PART.prefix.other 3",
            "DELETE /v1/kv?prefix=PART.prefix.old.",
        ],
        prefix: "PART.prefix.",
        expected: &["other = 3"],
    },
    Feature {
        since: V0_1_2,
        writes: &[
            "PUT /v1/kv/PART.renew.a?ttl_ms=172800000 1",
            "PATCH /v1/kv/PART.renew.a?ttl_ms=432000000",
        ],
        prefix: "PART.renew.",
        expected: &["a = 1 for 5 days"],
    },
    Feature {
        since: V0_1_2,
        writes: &[
            "PUT /v1/kv/PART.keep.a?ttl_ms=172800000 1",
            "PUT /v1/kv/PART.keep.a?keep_ttl=true 2",
        ],
        prefix: "PART.keep.",
        expected: &["a = 2 for 2 days"],
    },
    Feature {
        since: V0_1_3,
        writes: &[
            "POST /v1/counters/PART.delete.a",
            "POST /v1/counters/PART.delete.b",
            "DELETE /v1/counters/PART.delete.a",
        ],
        prefix: "PART.delete.",
        expected: &["b counts 1"],
    },
];

pub(super) fn fill(cluster: &TestCluster, release: Release, part: &str) {
    for write in writes(release, part) {
        cluster.json(1, &write);
    }
}

/// Checks that member `id` has what [`fill`] wrote.
pub(super) fn check(cluster: &TestCluster, id: u64, release: Release, part: &str) {
    for feature in FEATURES.iter().filter(|feature| release >= feature.since) {
        let prefix = feature.prefix.replace("PART", part);
        assert_eq!(list(cluster, id, &prefix), feature.expected, "{prefix} on member {id}");
    }
}

/// Checks that a retry of each write gets the response of its first attempt.
pub(super) fn check_retries(cluster: &TestCluster, release: Release, part: &str) {
    let index = |write: &ClientRequest| cluster.json(1, write)["index"].as_u64().unwrap();
    let now = index(&ClientRequest::put("now", part.to_owned(), Some(format!("now-{part}"))));
    for write in writes(release, part) {
        assert!(index(&write) < now, "{} was applied again", write.path);
    }
}

/// Returns the requests that the release supports, each with an idempotency key.
fn writes(release: Release, part: &str) -> Vec<ClientRequest> {
    let features = FEATURES.iter().filter(|feature| release >= feature.since);

    let mut writes = Vec::new();
    for feature in features {
        for (number, line) in feature.writes.iter().enumerate() {
            let line = line.replace("PART", part);
            let words: Vec<_> = line.split(' ').collect();
            let body = words[2..].concat().into();
            let key = Some(format!("{}{number}", feature.prefix.replace("PART", part)));
            writes.push(ClientRequest { body, key, ..request(&words[..2].join(" ")) });
        }
    }
    writes
}

/// Describes the keys and counters under `prefix`, without that prefix.
fn list(cluster: &TestCluster, id: u64, prefix: &str) -> Vec<String> {
    let rows = |route: &str, field: &str| {
        let page = cluster.json(id, &request(&format!("GET /v1/{route}?prefix={prefix}")));
        page[field].as_array().unwrap().clone()
    };
    let name = |name: &Value| name.as_str().unwrap()[prefix.len()..].to_owned();

    let mut lines = Vec::new();
    for key in rows("kv", "keys") {
        let value = cluster.get(id, key["key"].as_str().unwrap()).body;
        let mut line = format!("{} = {}", name(&key["key"]), String::from_utf8_lossy(&value));
        if let Some(ttl_ms) = key["ttl_ms"].as_u64() {
            line += &format!(" for {} days", ttl_ms.div_ceil(DAY_MS));
        }
        lines.push(line);
    }

    for counter in rows("counters", "counters") {
        lines.push(format!("{} counts {}", name(&counter["name"]), counter["value"]));
    }
    lines
}
