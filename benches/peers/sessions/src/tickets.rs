//! Benchmarks the throughput of tickets (single-use tokens) on three members in one process, with
//! their logs in memory.

use holm::config::{KeyRing, Secret};
use holm::store::Store;
use holm::{Config, Node};
use std::time::{Duration, Instant};

/// The number of tickets that are issued and consumed.
const TICKETS: usize = 20_000;
/// The number of concurrent clients, spread over the members.
const CLIENTS: usize = 192;
const TICKET_TTL: Duration = Duration::from_secs(600);

/// Starts three in-memory members in this process, which share a fixed session secret.
pub(crate) async fn open() -> Vec<Node<Store>> {
    let secret = Secret::generate(&mut |out| out.fill(7));
    let mut nodes = Vec::new();
    for mut config in Config::local_cluster(3).await.expect("ports") {
        config.session_secrets = Some(KeyRing::from_secret(secret.clone()));
        nodes.push(Node::open(config, Store::default()).await.expect("the node opens"));
    }
    nodes
}

/// Issues tickets (single-use tokens) from concurrent clients, then consumes all the tickets.
/// Returns the number issued per second, and the number consumed per second.
pub(crate) async fn measure(nodes: &[Node<Store>]) -> (f64, f64) {
    let started_at = Instant::now();
    let texts = issue_all(nodes).await;
    let issued = rate(&started_at);

    let started_at = Instant::now();
    consume_all(nodes, texts).await;
    (issued, rate(&started_at))
}

/// Issues tickets from concurrent clients, and returns the texts of each client's tickets.
async fn issue_all(nodes: &[Node<Store>]) -> Vec<Vec<String>> {
    let issue = |client: usize| {
        let tickets = nodes[client % nodes.len()].tickets("bench");
        tokio::spawn(async move {
            let mut texts = Vec::new();
            for _ in 0..TICKETS / CLIENTS {
                let ticket = tickets.issue(TICKET_TTL, b"").await;
                texts.push(ticket.expect("the ticket is issued").reveal().to_string());
            }
            texts
        })
    };
    let issuing: Vec<_> = (0..CLIENTS).map(issue).collect();

    let mut texts = Vec::new();
    for issued in issuing {
        texts.push(issued.await.expect("no panic"));
    }
    texts
}

/// Consumes the tickets in `texts`, which has one list for each concurrent client.
async fn consume_all(nodes: &[Node<Store>], texts: Vec<Vec<String>>) {
    let mut consuming = Vec::with_capacity(texts.len());
    for (client, texts) in texts.into_iter().enumerate() {
        // Consume each ticket on a different member than the one that issued it.
        let tickets = nodes[(client + 1) % nodes.len()].tickets("bench");
        consuming.push(tokio::spawn(async move {
            for text in texts {
                // The second argument identifies the consumer.
                tickets.consume(&text, b"bench").await.expect("a valid ticket");
            }
        }));
    }

    for consumed in consuming {
        consumed.await.expect("no panic");
    }
}

/// Returns the tickets per second since `started_at`. The ticket count is rounded down to a
/// multiple of `CLIENTS`, because all clients handle equally many.
fn rate(started_at: &Instant) -> f64 {
    holm_benches::to_f64((TICKETS / CLIENTS * CLIENTS) as u64) / started_at.elapsed().as_secs_f64()
}
