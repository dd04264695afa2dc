//! Compares `Remote` with HTTP puts to `holm serve`, in interleaved rounds.
//!
//! Both subjects are three processes with the built-in store and their logs in `TMPDIR`, and get
//! the same puts through their leader. This program is also the member that serves `Remote`.

use bytes::Bytes;
use clap::Parser;
use holm::admin::Admin;
use holm::server::client::{Client, ClientRequest, Endpoint};
use holm::store::{Command, Store};
use holm::{NodeBuilder, Remote, StateResult};
use holm_cli::cluster::Cluster;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// The allocator of `holm serve`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const MEMBERS: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(30);
const VALUE: &[u8] = &[b'v'; 128];

/// Compares Remote with HTTP puts to `holm serve`
#[derive(Parser)]
struct Args {
    /// The `holm` binary
    program: PathBuf,
    /// The number of tasks, each with one put in flight
    #[arg(long, default_value_t = 64)]
    tasks: u32,
    /// The number of puts of each task in each round
    #[arg(long, default_value_t = 500)]
    puts: u32,
    /// The number of measured rounds
    #[arg(long, default_value_t = 11, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
}

#[derive(Clone)]
enum Subject {
    Http(Box<Client>, Endpoint),
    Remote(Remote<Store>),
}

impl Subject {
    async fn put(&self, key: String) {
        let value = Bytes::from_static(VALUE);
        match self {
            Self::Http(client, endpoint) => {
                let request = ClientRequest::put(&key, value, None);
                let response = client.send(endpoint, &request, TIMEOUT).await.expect("a response");
                assert!(response.status.is_success(), "{response:?}");
            }
            Self::Remote(remote) => {
                let _ = remote
                    .propose(Command::Put { key, value, expect: None })
                    .await
                    .expect("a reply");
            }
        }
    }

    /// Runs one round, and returns its puts per second.
    async fn measure(&self, args: &Args) -> f64 {
        let started = Instant::now();
        let mut tasks = JoinSet::new();
        for task in 0..args.tasks {
            let subject = self.clone();
            let puts = args.puts;
            tasks.spawn(async move {
                for put in 0..puts {
                    subject.put(format!("key-{task}-{put}")).await;
                }
            });
        }

        tasks.join_all().await;
        f64::from(args.tasks) * f64::from(args.puts) / started.elapsed().as_secs_f64()
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> StateResult<()> {
    // `Cluster` starts a member with `serve --config FILE`.
    let words: Vec<_> = std::env::args_os().collect();
    match &words[..] {
        [_, command, _, config, ..] if command == "serve" => serve(Path::new(config)).await,
        _ => compare(&Args::parse()).await,
    }
}

/// Runs a member until the benchmark closes its standard input.
async fn serve(config: &Path) -> StateResult<()> {
    std::thread::spawn(|| {
        let _ = std::io::stdin().read_line(&mut String::new());
        std::process::exit(0);
    });

    let directory = config.parent().expect("the file is in the member's directory");
    let node = NodeBuilder::from_dir(directory)?.form_if_new(true).open(Store::default()).await?;
    Admin::from_dir(directory)?.with_commands_only().serve(&node).await?;
    Ok(())
}

async fn compare(args: &Args) -> StateResult<()> {
    let mut stock = Cluster::start(&args.program, MEMBERS, "", TIMEOUT).await?;
    let leader = stock.leader(TIMEOUT).await?;
    let http = Subject::Http(Box::new(stock.client().clone()), stock.endpoint(leader).clone());

    let mut embedded = Cluster::start(&std::env::current_exe()?, MEMBERS, "", TIMEOUT).await?;
    let leader = embedded.leader(TIMEOUT).await?;
    let token = embedded.access().token.as_ref().expect("a started cluster has a token");
    let remote = Remote::new([embedded.endpoint(leader).to_string()]).token(token.reveal());
    let remote = Subject::Remote(remote);

    // An unmeasured round opens the connections and creates the keys.
    http.measure(args).await;
    remote.measure(args).await;

    // The subjects take turns at going first, so that a drift of the machine affects both alike.
    let mut http_rates = Vec::new();
    let mut remote_rates = Vec::new();
    for round in 0..args.rounds {
        if round.is_multiple_of(2) {
            http_rates.push(http.measure(args).await);
            remote_rates.push(remote.measure(args).await);
        } else {
            remote_rates.push(remote.measure(args).await);
            http_rates.push(http.measure(args).await);
        }
    }

    let ratios = remote_rates.iter().zip(&http_rates).map(|(remote, http)| remote / http).collect();
    report("HTTP puts/s", http_rates);
    report("Remote puts/s", remote_rates);
    report("ratio", ratios);
    Ok(())
}

fn report(name: &str, mut samples: Vec<f64>) {
    samples.sort_by(f64::total_cmp);
    let [lower, median, upper] = [1, 2, 3].map(|quartile| samples[samples.len() * quartile / 4]);
    println!("{name:<14} median {median:.2}, quartiles {lower:.2} to {upper:.2}");
}
