//! Tests of one-time tickets, which can be issued and consumed on any member.

use crate::session::TicketError;
use crate::store::Store;
use crate::testing::Cluster;
use std::time::Duration;

const HOUR: Duration = Duration::from_secs(3600);

#[tokio::test(start_paused = true)]
async fn ticket_is_consumed_once_across_members() {
    let cluster = Cluster::<Store>::start(3).await;
    let ticket = cluster[1].tickets("login").issue(HOUR, b"ada").await.unwrap();
    let text = ticket.reveal();
    assert_eq!(cluster[3].tickets("login").count_valid().await, Ok(1));
    let refused = Err(TicketError::Refused);
    assert_eq!(cluster[2].tickets("mail").consume(&text, b"x").await, refused, "another purpose");
    assert_eq!(cluster[2].tickets("login").consume(&text, b"").await, Err(TicketError::NoConsumer));
    assert_eq!(cluster[2].tickets("login").consume(&text[..30], b"x").await, refused);
    assert_eq!(cluster[2].tickets("login").consume(&text, b"x").await, Ok(b"ada".to_vec()));
    assert_eq!(
        cluster[3].tickets("login").consume(&text, b"x").await,
        Ok(b"ada".to_vec()),
        "again"
    );
    assert_eq!(cluster[3].tickets("login").consume(&text, b"y").await, refused);
    assert_eq!(cluster[1].tickets("login").withdraw(&text).await, Err(TicketError::Refused));
    assert_eq!(cluster[3].tickets("login").count_valid().await, Ok(0));
    let refused: Vec<_> = cluster.nodes().map(|node| node.metrics().refused["ticket"]).collect();
    assert_eq!(refused, [1, 2, 1], "each member counts its own refusals");
}

#[tokio::test(start_paused = true)]
async fn ticket_over_limit_is_rejected() {
    let cluster = Cluster::<Store>::start(1).await;
    let tickets = cluster[1].tickets("login");
    let message = |error: TicketError| error.to_string();
    let error = tickets.issue(HOUR, &[0; 1025]).await.unwrap_err();
    assert_eq!(
        message(error),
        "a ticket's payload of 1025 bytes is over the limit of 1024; send less"
    );
    let error = tickets.issue(Duration::from_millis(999), b"").await.unwrap_err();
    assert_eq!(message(error), "invalid ticket TTL 999ms; choose 1 s to 400 days");
    let error = cluster[1].tickets(&"p".repeat(65)).issue(HOUR, b"").await.unwrap_err();
    assert_eq!(message(error), "a ticket's purpose of 65 bytes is over the limit of 64; send less");
    assert_eq!(tickets.count_valid().await, Ok(0));
}

#[tokio::test(start_paused = true)]
async fn steps_of_a_consumption_or_a_key_rotation_share_one_timeout() {
    const TIMEOUT: Duration = Duration::from_secs(20);

    let mut cluster = Cluster::<Store>::new(3).encrypted().started().await;
    let [leader, follower, other] = cluster.leader_and_followers().await;
    let text = cluster[leader].tickets("login").issue(HOUR, b"").await.unwrap().reveal();

    // A restarted member first catches up with the leader, and only then proposes.
    cluster.isolate(follower);
    let node = cluster.restart(follower).await.with_request_timeout(TIMEOUT);
    let (tickets, keys) = (node.tickets("login"), node.session_keys());
    let heal_without_disks = async {
        tokio::time::sleep(TIMEOUT / 4).await;
        cluster.disk(leader).stall();
        cluster.disk(other).stall();
        cluster.heal();
    };

    let started_at = tokio::time::Instant::now();
    let (consumed, rotated, ()) =
        tokio::join!(tickets.consume(&text, b"x"), keys.rotate(), heal_without_disks);

    let unknown = crate::Error::Unknown { waited: TIMEOUT };
    assert_eq!((consumed, rotated), (Err(unknown.clone().into()), Err(unknown.into())));
    assert_eq!(started_at.elapsed(), TIMEOUT);
}
