//! Runs one member, which reads SQL and dot commands from standard input. See README.md.
use holm::{Config, Durable, DurableStateMachine, Node, ProposeOptions, StateResult};
use holm::{backup, env::Environment, members::Change::Readmit, topology::Topology};
use sqlite::{Sqlite, run};
use std::{fs::File, io::stdin, path::Path};

#[tokio::main]
async fn main() -> StateResult<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["init", dir, _, ..] => Config::init(dir, "sqlite", Topology::from_addresses(&args[2..]))?,
        ["restore", file, _, ..] => {
            let storage = |dir| Environment::in_directory(&Path::new(dir).join("data"));
            let members = args[2..].iter().map(|dir| Ok((Config::from_dir(dir)?, storage(dir)?)));
            let members = members.collect::<StateResult<Vec<_>>>()?;
            backup::restore_from(&backup::BackupFile::open(file)?, "sqlite", &members).await?;
        }
        [verb @ ("run" | "join"), dir] => {
            let builder = Node::builder(Config::from_dir(dir)?).form_if_new(verb == "run");
            let node = builder.open(Durable::new(Sqlite::open(dir.as_ref())?)).await?;
            for line in stdin().lines() {
                let response = respond(&node, &line?).await;
                println!("{}", response.unwrap_or_else(|error| format!("error: {error}")));
            }
            node.shutdown().await;
        }
        _ => Err("usage: init DIR ADDRESS... | run DIR | join DIR | restore FILE DIR...")?,
    }
    Ok(())
}

async fn respond(node: &Node<Durable<Sqlite>>, line: &str) -> StateResult<String> {
    let (first, rest) = line.split_once(' ').unwrap_or((line, ""));
    Ok(match first {
        ".query" => format!("{:?}", run(&mut node.read(|db| db.view()).await??, rest, &[])?),
        ".verify" => format!("{:?}", node.verify().await?),
        ".compact" => format!("{:?}", node.snapshot().await?),
        ".readmit" => node.change_members(Readmit { node: rest.parse()? }, None).await?.to_string(),
        ".backup" => {
            let (index, file) = node.backup_to(<_>::default(), File::create_new(rest)?).await?;
            file.sync_all().map(|()| index.to_string())?
        }
        _ => {
            let key = first.strip_prefix('@').map(|key| key.to_owned().into()); // Idempotency key
            let sql = if key.is_some() { rest } else { line }.to_owned();
            let options = ProposeOptions { key, timeout: None };
            format!("{:?}", node.propose_with((sql, Vec::new()), options).await?.reply?)
        }
    })
}
