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
