//! The connector's command line. README.md has a walkthrough.

use connector::{Command, Policies, audit, demo, web};
use holm::{NodeBuilder, Remote, StateResult, admin::Admin, join::JoinOptions};

const USAGE: &str = "usage: [serve DIR WEB | join DIR WEB PEER TICKET | send JSON]";

#[tokio::main]
async fn main() -> StateResult<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();

    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => demo::run().await,
        ["serve", dir, web] => {
            let builder = NodeBuilder::from_dir(dir)?.form_if_new(true).join_if_formed(true);
            serve(builder, dir, web).await
        }
        ["join", dir, web, peer, ticket] => {
            let builder =
                NodeBuilder::join(dir, &ticket.parse()?, JoinOptions::new([peer])).await?;
            serve(builder, dir, web).await
        }
        ["send", json] => {
            let remote = Remote::<Policies>::from_env()?;
            Ok(remote.propose(serde_json::from_str(json)?).await?.reply?)
        }
        _ => Err(USAGE.into()),
    }
}

async fn serve(builder: NodeBuilder<Policies>, dir: &str, web: &str) -> StateResult<()> {
    let listener = tokio::net::TcpListener::bind(web).await?;
    let admin = Admin::from_dir(dir)?;
    let node = admin.open(builder, Policies::default()).await?;
    tokio::spawn(node.deliver(Policies::audit, Command::Delivered, audit::print));

    let api = admin.with_commands().with_caller_filter(audit::admit);
    api.run(&node, |stopping| web::serve(&node, listener, stopping)).await
}
