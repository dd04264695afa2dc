//! A member that runs the state machine of `examples/sqlite` under a heap limit. It responds to
//! each line of its standard input with one line.

use super::{HEAP_BYTES_MAX, Outcome, Writer, Writes};
use crate::cluster::memory;
use crate::load::{Client, Load, drive};
use crate::member::{input_lines, report_leader_changes};
use clap::{Args, ValueEnum};
use holm::backup::{BackupFile, restore_from};
use holm::env::Environment;
use holm::members::Change;
use holm::{Config, Durable, DurableStateMachine, Node, ReadOptions};
use rustix::process::{Resource, Rlimit, setrlimit};
use sqlite::{Sqlite, Value};
use std::fs::File;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The longest wait of a query for the member to catch up.
const QUERY_TIMEOUT: Duration = Duration::from_millis(200);
const MEMORY_SAMPLE_INTERVAL: Duration = Duration::from_millis(10);

/// The largest private writable memory and resident anonymous memory since the last report.
static PEAKS: [(&str, AtomicU64); 2] =
    [("VmData:", AtomicU64::new(0)), ("RssAnon:", AtomicU64::new(0))];

/// The arguments of an SQLite member's process.
#[derive(Args, Clone, Debug)]
pub(crate) struct SqliteArgs {
    /// The member's directory
    dir: PathBuf,
    /// Wait to be readmitted, instead of forming a cluster
    #[arg(long)]
    join: bool,
    /// First restore this backup, for all three members
    #[arg(long)]
    restore: Option<PathBuf>,
}

/// Runs a member until its standard input closes.
pub(crate) fn run(args: &SqliteArgs) -> Outcome<()> {
    let limit = Some(HEAP_BYTES_MAX);
    setrlimit(Resource::Data, Rlimit { current: limit, maximum: limit })?;

    std::thread::spawn(|| {
        loop {
            for (name, peak) in &PEAKS {
                peak.fetch_max(memory(std::process::id(), name), Ordering::Relaxed);
            }
            std::thread::sleep(MEMORY_SAMPLE_INTERVAL);
        }
    });

    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.worker_threads(1).enable_all().build()?.block_on(async {
        if let Some(file) = &args.restore {
            let mut members = Vec::new();
            for dir in ["node1", "node2", "node3"].map(|name| args.dir.with_file_name(name)) {
                let storage = Environment::in_directory(&dir.join("data"))?;
                members.push((Config::from_dir(dir)?, storage));
            }
            restore_from(&BackupFile::open(file)?, "bench", &members).await?;
        }

        let builder = Node::builder(Config::from_dir(&args.dir)?).form_if_new(!args.join);
        let node = builder.open(Durable::new(Sqlite::open(&args.dir)?)).await?;
        report_leader_changes(node.status());

        for line in input_lines() {
            let response = respond(&node, &line).await;
            println!("{}", response.unwrap_or_else(|error| format!("error: {error}")));
        }
        Ok(())
    })
}

/// Executes one line from the parent process, and returns the response.
async fn respond(node: &Node<Durable<Sqlite>>, line: &str) -> Outcome<String> {
    let (command, argument) = line.split_once(' ').unwrap_or((line, ""));

    Ok(match command {
        "peaks" => {
            let peaks = PEAKS.each_ref().map(|(_, peak)| peak.swap(0, Ordering::Relaxed));
            format!("{} {}", peaks[0], peaks[1])
        }
        "execute" => format!("{:?}", node.propose((argument.into(), Vec::new())).await?.reply?),
        "query" => {
            let mut view = node.with_request_timeout(QUERY_TIMEOUT).read(|db| db.view()).await??;
            format!("{:?}", sqlite::run(&mut view, argument, &[])?)
        }
        "compact" => node.snapshot().await?.index.to_string(),
        "readmit" => {
            let change = Change::Readmit { node: argument.parse()? };
            node.change_members(change, None).await?.to_string()
        }
        "backup" => {
            let (_, file) = node.backup_to(ReadOptions::default(), File::create(argument)?).await?;
            file.sync_all()?;
            file.metadata()?.len().to_string()
        }
        "verify" => match node.verify().await? {
            verification if verification.all_match() => String::new(),
            verification => return Err(format!("{verification:?}").into()),
        },
        // The line is the kind of the writes, followed by a `Load`.
        _ => {
            let writes = Writes::from_str(command, true)?;
            let load = argument.parse::<Load>()?;
            let task = |_| Ok(Task { node: node.clone(), writer: Writer::new(writes)? });
            let clients = (0..load.clients).map(task).collect::<Outcome<_>>()?;
            drive(clients, load).await.to_string()
        }
    })
}

struct Task {
    node: Node<Durable<Sqlite>>,
    writer: Writer,
}

impl Client for Task {
    async fn send_request(&mut self, _: u64) -> bool {
        let (sql, params) = self.writer.next_statement();
        let command = (sql.to_owned(), params.into_iter().map(Value).collect());
        self.node.propose(command).await.is_ok_and(|applied| applied.reply.is_ok())
    }
}
