//! Claims with real processes: a holder is paused with SIGSTOP, another member takes over the
//! claim, and the first holder's writes are rejected after it resumes.

use crate::support::{Run, TestCluster, poll, request};
use holm::server::client::{ClientRequest, random_key};
use serde_json::{Value, json};

const CLAIM: &str = "/v1/claims/approval";

/// Writes the member's id under a fencing token, and returns the response's status.
fn write_fenced(cluster: &TestCluster, member: u64, token: u64) -> u16 {
    let put = request(&format!("PUT /v1/kv/outcome?claim=approval&token={token}"));
    cluster.send(member, &ClientRequest { body: member.to_string().into(), ..put }).status.as_u16()
}

/// Makes `member` claim the key as soon as member 1 has lost it, and write under that claim.
/// Returns the claim's fencing token.
fn claim_and_write(cluster: &TestCluster, member: u64, time_ms: u64) -> u64 {
    let attempt = || {
        let claim = request(&format!("PUT {CLAIM}?time_ms={time_ms}"));
        let response = cluster.send(member, &ClientRequest { key: Some(random_key()), ..claim });
        let body: Value = response.json().unwrap();
        assert_eq!(body["member"], if response.status == 409 { 1 } else { member }, "{body}");
        let token = body["token"].as_u64().filter(|_| response.status == 200)?;
        // A short claim may expire before the write.
        let status = write_fenced(cluster, member, token);
        assert!(matches!(status, 200 | 412), "{status}");
        (status == 200).then_some(token)
    };
    poll(attempt, Option::is_some).unwrap()
}

#[test]
fn paused_holder_is_fenced_after_resume() {
    let cluster = TestCluster::start(3, "");
    let first_token = claim_and_write(&cluster, 1, 1_000);
    cluster.pause(1).unwrap();
    let token = claim_and_write(&cluster, 2, 300_000);
    assert!(token > first_token);

    cluster.resume(1).unwrap();
    let status = |member, line: &str| cluster.send(member, &request(line)).status;
    assert_eq!(cluster.json(1, &request(&format!("GET {CLAIM}")))["token"], token);
    for member in 1..=3 {
        assert_eq!(write_fenced(&cluster, member, first_token), 412);
        assert_eq!(cluster.get(member, "outcome").body, "2");
        let placement = cluster.json(member, &request("GET /v1/rendezvous/approval"));
        assert_eq!(placement["configuration"], 1, "{placement}");
    }
    assert_eq!(status(1, "PUT /v1/kv/outcome?claim=approval"), 400, "the token is missing");
    // The holder can renew the claim for any time with its token.
    for time in [600_000, 2_000, 30_000] {
        cluster.json(2, &request(&format!("PUT {CLAIM}?time_ms={time}&token={token}")));
        let claim = cluster.json(2, &request(&format!("GET {CLAIM}")));
        assert!(claim["member"] == 2 && claim["left_ms"].as_u64() > Some(300_000), "{claim}");
    }
    assert_eq!(status(2, &format!("DELETE {CLAIM}?token={token}")), 200);
    assert_eq!(status(2, &format!("GET {CLAIM}")), 412);
}

#[test]
fn members_agree_on_key_placement() {
    let cluster = TestCluster::start(3, "");
    for member in 1..=3 {
        let text = cluster.holm(member, "rendezvous where host-1 -o json").ok();
        assert_eq!(text.parse::<Value>().unwrap()["order"], json!([1, 3, 2]), "at {member}");
        let status = cluster.status(member);
        assert!(status.members.iter().all(|known| known.owns_ppm == 333_333), "{status:?}");
    }
}
