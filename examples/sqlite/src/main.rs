//! Runs one member, which reads SQL and dot commands from standard input. See README.md.
use holm::{Config, Durable, DurableStateMachine, Node, NodeBuilder, ProposeOptions, StateResult};
use holm::{admin::Admin, backup, env::Environment, members::Change::Readmit, topology::Topology};
use sqlite::{Sqlite, run};
use std::{fs::File, io::stdin, path::Path, process::ExitCode};

#[tokio::main]
async fn main() -> ExitCode {
    tracing_subscriber::fmt().with_ansi(false).with_writer(std::io::stderr).init();

    // Returning the error would print it with `Debug`, which escapes line breaks.
    if let Err(error) = run_command_line().await {
        eprintln!("error: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

async fn run_command_line() -> StateResult<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["init", dir, _, ..] => Config::init(dir, "sqlite", Topology::from_addresses(&args[2..]))?,
        ["restore", file, _, ..] => restore(file, &args[2..]).await?,
        ["import", file, dir] => import(file, dir).await?,
        [verb @ ("run" | "join"), dir] => run_member(verb, dir).await?,
        _ => Err("usage: init DIR ADDRESS... | import FILE DIR | run DIR | join DIR | \
                  restore FILE DIR...")?,
    }
    Ok(())
}

/// Stages a backup in each member's directory. The members restore it at their next start.
async fn restore(file: &str, dirs: &[String]) -> StateResult<()> {
    let file = backup::BackupFile::open(file)?;
    for dir in dirs {
        let config = Config::from_dir(dir)?;
        let env = Environment::in_directory(&Path::new(dir).join("data"))?;
        println!("{dir}: {:?}", backup::stage_from(&file, "sqlite", &config, &env).await?);
    }
    Ok(())
}

/// Makes an existing database the state of the new cluster in `dir`.
async fn import(file: &str, dir: &str) -> StateResult<()> {
    let scratch = tempfile::tempdir_in(dir)?;
    let existing = Sqlite::copy_of(file.as_ref(), scratch.path())?;
    for warning in existing.warnings()? {
        eprintln!("warning: {warning}");
    }

    backup::import(Durable::new(existing), Sqlite::STATE_VERSION, Path::new(dir)).await?;
    Ok(())
}

/// Runs a member until its input ends. Only the verb `run` may form a new cluster.
async fn run_member(verb: &str, dir: &str) -> StateResult<()> {
    let admin = Admin::from_dir(dir)?;
    let database = || Sqlite::open(dir.as_ref()).map(Durable::new);
    let builder = || -> StateResult<NodeBuilder<Durable<Sqlite>>> {
        let builder = NodeBuilder::from_dir(dir)?.form_if_new(verb == "run");
        Ok(builder.build_name(concat!("sqlite ", env!("CARGO_PKG_VERSION"))))
    };

    // Loading an import can take long, so `admin` serves health checks meanwhile. If its address
    // is in use, the member runs without the API.
    let node = match admin.open(builder()?, database()?).await {
        Err(holm::OpenError::Listen { .. }) => builder()?.open(database()?).await?,
        result => result?,
    };

    let handle = node.clone();
    tokio::spawn(async move {
        if let Err(error) = admin.serve(&handle).await {
            eprintln!("{error}");
        }
    });

    tokio::select! {
        reason = node.stopped() => Err(format!("the member has stopped: {reason}"))?,
        result = serve_input(&node) => result?,
    }
    node.shutdown().await;
    Ok(())
}

/// Responds to each line of standard input. A thread reads it, because a read can't be cancelled.
async fn serve_input(node: &Node<Durable<Sqlite>>) -> StateResult<()> {
    let (sender, mut lines) = tokio::sync::mpsc::channel(1);
    std::thread::spawn(move || {
        for line in stdin().lines() {
            if sender.blocking_send(line).is_err() {
                return;
            }
        }
    });

    while let Some(line) = lines.recv().await {
        let response = respond(node, &line?).await;
        println!("{}", response.unwrap_or_else(|error| format!("error: {error}")));
    }
    Ok(())
}

/// Executes a dot command, or proposes the line as an SQL statement. Returns the text to print.
async fn respond(node: &Node<Durable<Sqlite>>, line: &str) -> StateResult<String> {
    let (first, rest) = line.split_once(' ').unwrap_or((line, ""));
    Ok(match first {
        ".query" => format!("{:?}", run(&mut node.read(|db| db.view()).await??, rest, &[])?),
        ".verify" => format!("{:?}", node.verify().await?),
        ".compact" => format!("{:?}", node.snapshot().await?),
        ".readmit" => node.change_members(Readmit { node: rest.parse()? }, None).await?.to_string(),
        ".backup" => {
            let (index, file) = node.backup_to(<_>::default(), File::create_new(rest)?).await?;
            file.sync_all()?;
            index.to_string()
        }
        _ => {
            // A leading `@KEY` is the statement's idempotency key.
            let (sql, options) = match first.strip_prefix('@') {
                Some(key) => (rest, ProposeOptions::with_key(key)),
                None => (line, ProposeOptions::default()),
            };
            format!("{:?}", node.propose_with((sql.to_owned(), Vec::new()), options).await?.reply?)
        }
    })
}
