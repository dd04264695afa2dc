//! Test data that uses every feature of 0.1.0. [`fill`] writes the same data with any build, and
//! [`check`] verifies the data on each member.

use crate::support::{TestCluster, request};
use holm::server::client::{ClientRequest, random_key};

const KEYS: u64 = 25;
/// The number of times that each key is written.
const ROUNDS: u64 = 4;
const VISITS: i64 = 50;
/// The member that holds the claim.
const HOLDER: u64 = 2;

/// Returns the request for visit `number`, which adds `number` to a counter.
fn visit(number: i64) -> ClientRequest {
    ClientRequest::add("visits", number, Some(format!("visit-{number}")))
}

/// Writes keys, counters, a claim and session keys through all three members in turn.
pub(super) fn fill(cluster: &TestCluster) {
    let puts = (0..KEYS * ROUNDS).map(|number| {
        let value = format!("value {number} ü");
        ClientRequest::put(&format!("key/{}", number % KEYS), value, Some(format!("put-{number}")))
    });
    let removal = ClientRequest::delete("key/7", Some("gone".into()));
    let writes = puts.chain([removal]).chain((1..=VISITS).map(visit));
    for (write, id) in writes.zip((1..=3).cycle()) {
        cluster.json(id, &write);
    }
    // Log time stops while there is no leader, so a claim for a day survives years on a disk.
    let claim = request("PUT /v1/claims/door?time_ms=86400000");
    cluster.json(HOLDER, &ClientRequest { key: Some(random_key()), ..claim });
    for line in ["POST /v1/session-keys", "POST /v1/session-keys", "DELETE /v1/session-keys/1"] {
        cluster.json(HOLDER, &request(line));
    }
}

/// Checks that each member has the data that [`fill`] wrote, and that a retry gets its first
/// response.
pub(super) fn check(cluster: &TestCluster) {
    for id in cluster.ids() {
        check_keys(cluster, id);
        let visits = cluster.json(id, &request("GET /v1/counters/visits"));
        assert_eq!(visits["value"], VISITS * (VISITS + 1) / 2, "member {id}");
        let door = cluster.json(id, &request("GET /v1/rendezvous/door"));
        assert_eq!(door["holder"]["member"], HOLDER, "member {id}");
        let keys = cluster.json(id, &request("GET /v1/session-keys"));
        let keys = keys["keys"].as_array().unwrap();
        let states: Vec<_> = keys.iter().map(|key| key["state"].as_str().unwrap()).collect();
        assert_eq!((states[0], states[states.len() - 1]), ("revoked", "active"), "member {id}");
    }
    for number in [1, VISITS] {
        let retried = cluster.json(1, &visit(number));
        assert_eq!(retried["value"], number * (number + 1) / 2, "the first response");
    }
    let reused = ClientRequest::add("visits", 2, Some("visit-1".into()));
    assert_eq!(cluster.send(1, &reused).status, 422);
}

fn check_keys(cluster: &TestCluster, id: u64) {
    for key in 0..KEYS {
        let found = cluster.get(id, &format!("key%2F{key}"));
        if key == 7 {
            assert_eq!(found.status, 404, "{found:?}");
            continue;
        }
        let number = KEYS * (ROUNDS - 1) + key;
        let value = format!("value {number} ü");
        let expected = (200, Some(number + 1), value.as_bytes());
        assert_eq!(
            (found.status.as_u16(), found.revision, &found.body[..]),
            expected,
            "member {id}"
        );
    }
}
