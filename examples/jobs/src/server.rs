//! One member of the cluster. It serves the queue over HTTP, and delivers events while it leads.

use holm::{NodeBuilder, StateResult, admin::Admin, events::Batch};
use jobs::{Command, Event, Queue};
use tokio::io::AsyncWriteExt;

/// Runs the member in `directory` until it fails or a signal stops it.
pub async fn serve(directory: &str) -> StateResult<()> {
    let admin = Admin::from_dir(directory)?;
    let builder = NodeBuilder::from_dir(directory)?
        .build_name(concat!("jobs ", env!("CARGO_PKG_VERSION")))
        .form_if_new(true)
        .join_if_formed(true);
    let node = admin.open(builder, Queue::default()).await?;

    tokio::spawn(node.deliver(Queue::outbox, Command::Delivered, print_events));

    // A client that could acknowledge events would make the delivery skip them.
    let is_for_clients = |command: &Command| !matches!(command, Command::Delivered(_));
    let api = admin.with_commands::<Queue>().with_filter(is_for_clients);

    api.run(&node, async |_| Ok(())).await
}

/// Prints each event as a line of JSON, where a real service might call a webhook. An error or a
/// failover repeats the batch, and the receiver recognizes duplicates by their positions.
async fn print_events(batch: Batch<Event>) -> StateResult<()> {
    let mut lines = Vec::new();
    for event in batch.events {
        serde_json::to_writer(&mut lines, &event)?;
        lines.push(b'\n');
    }

    // Returning `Ok` acknowledges the events, so they must have left the process by then.
    let mut stdout = tokio::io::stdout();
    stdout.write_all(&lines).await?;
    stdout.flush().await?;
    Ok(())
}
