use holm::join::JoinOptions;
use holm::topology::Topology;
use holm::{Client, Config, Node, NodeBuilder, StateMachine};
use serde::{Deserialize, Serialize};
use std::time::Duration;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// The replicated state.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Counter(i64);

impl StateMachine for Counter {
    type Command = i64; // The amount to add.
    type Reply = i64; // The new total.
    type Snapshot = Self;

    fn apply(&mut self, amount: i64) -> i64 {
        // An overflow must not panic, because it would panic on every member.
        self.0 = self.0.saturating_add(amount);
        self.0
    }

    /// Commands and reads are quick, so they need no blocking thread.
    fn may_block(&self, _: holm::Position) -> bool {
        false
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }
}

/// Executes one line of user input, and returns the text to print.
async fn execute(client: &Client<Counter>, line: &str) -> Result<String> {
    let node = client.node();
    Ok(match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["add", amount] => client.propose(amount.parse()?).await?.reply.to_string(),
        ["get"] => node.read(|counter| counter.0).await?.to_string(),
        ["leader"] => node.members().await?.leader.ok_or("no leader")?.to_string(),
        ["members"] => {
            let members = node.members().await?.members.into_iter();
            let roles = members.map(|member| format!("{}: {:?}", member.node, member.standing));
            roles.collect::<Vec<_>>().join(", ")
        }
        ["invite"] => node.invite(None, Duration::from_secs(600)).await?.reveal().to_string(),
        _ => "commands: add AMOUNT, get, leader, members, invite".to_owned(),
    })
}

/// Executes lines from standard input until the input ends, then shuts the member down.
async fn serve(node: Node<Counter>) -> Result<()> {
    let client = node.client();
    // This blocks only the main thread. The member runs on the runtime's worker threads.
    for line in std::io::stdin().lines() {
        match execute(&client, &line?).await {
            Ok(output) => println!("{output}"),
            Err(error) => println!("error: {error}"),
        }
    }
    node.shutdown().await;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["init", directory, ref addresses @ ..] => {
            let topology = Topology::from_addresses(addresses.iter().copied());
            Ok(Config::init(directory, "counter", topology)?)
        }
        ["run", directory] => {
            let builder = NodeBuilder::from_dir(directory)?.form_if_new(true).join_if_formed(true);
            serve(builder.open(Counter::default()).await?).await
        }
        ["join", directory, address, peer, ticket] => {
            serve(join(directory, address, peer, ticket).await?).await
        }
        _ => Err("usage: init DIR ADDRESS... | run DIR | join DIR ADDRESS PEER TICKET".into()),
    }
}

/// Opens a new member that listens at `address`, after the member at `peer` has admitted it.
async fn join(directory: &str, address: &str, peer: &str, ticket: &str) -> Result<Node<Counter>> {
    let options = JoinOptions::new([peer]).with_address(address);
    let builder = NodeBuilder::join(directory, &ticket.parse()?, options).await?;
    Ok(builder.open(Counter::default()).await?)
}
