//! The command line of the job queue. README.md has a walkthrough.

mod server;
mod worker;

use holm::{Config, Remote, StateResult, topology::Topology};
use jobs::{Command, Queue, Reply};
use std::process::ExitCode;
use std::time::Duration;

const USAGE: &str = "usage:
  jobs init DIRECTORY PEER_ADDRESS,...
  jobs serve MEMBER_DIRECTORY
  jobs work HTTP_ADDRESS,...
  jobs enqueue HTTP_ADDRESS,... PAYLOAD";

/// How long a client keeps trying the members before it gives up.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::main]
async fn main() -> ExitCode {
    tracing_subscriber::fmt().with_ansi(false).with_writer(std::io::stderr).init();

    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    if let Err(error) = run(&args).await {
        eprintln!("{error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

async fn run(args: &[&str]) -> StateResult<()> {
    match *args {
        ["init", directory, addresses] => init(directory, addresses),
        ["serve", directory] => server::serve(directory).await,
        ["work", endpoints] => worker::work(&connect(endpoints)?).await,
        ["enqueue", endpoints, payload] => enqueue(&connect(endpoints)?, payload).await,
        _ => Err(USAGE.into()),
    }
}

/// Writes the keys and the settings of a new cluster, with one subdirectory for each member.
fn init(directory: &str, addresses: &str) -> StateResult<()> {
    let topology = Topology::from_addresses(addresses.split(','));
    Config::init(directory, "jobs", topology)?;
    Ok(())
}

/// Returns a client that fails over between the members, and never applies a command twice.
fn connect(endpoints: &str) -> StateResult<Remote<Queue>> {
    let mut queue = Remote::<Queue>::new(endpoints.split(',')).timeout(REQUEST_TIMEOUT);
    if let Ok(token) = std::env::var("HOLM_TOKEN") {
        queue = queue.token(token);
    }
    if let Some(ca) = std::env::var_os("HOLM_CA") {
        queue = queue.tls(ca)?;
    }
    Ok(queue)
}

async fn enqueue(queue: &Remote<Queue>, payload: &str) -> StateResult<()> {
    let reply = queue.propose(Command::Enqueue { payload: payload.to_owned() }).await?.reply;
    let Reply::Enqueued(id) = reply else {
        return Err(format!("the job was rejected: {reply:?}").into());
    };

    println!("enqueued job {id}");
    Ok(())
}
