//! Runs three members as processes on this machine, with their data in a temporary directory.

use crate::{Command, Policies};
use holm::topology::{Member, Topology};
use holm::{Config, Remote, StateResult};
use std::fs::File;
use std::path::Path;
use tokio::process::Child;

/// Runs until Ctrl-C.
pub async fn run() -> StateResult<()> {
    let root = tempfile::tempdir()?;
    let cluster = root.path().join("cluster");

    // Member 3 has no address: like an appliance behind NAT, it only dials the others.
    let mut topology = Topology::from_addresses(["127.0.0.1:7601", "127.0.0.1:7602"]);
    topology.members.push(Member::new(3, &topology.members[0].island, None));
    Config::init(&cluster, "connector", topology)?;

    let mut members = Vec::new();
    for id in 1..=3 {
        members.push(start_member(&cluster, id)?);
    }

    let token_file = cluster.join("node1/admin.token");
    let remote =
        Remote::<Policies>::new(["127.0.0.1:7681"]).token(std::fs::read_to_string(&token_file)?);
    let policy = Command::Allow { user: "ada".into(), app: "wiki".into(), by: None };
    if let Err(error) = remote.propose(policy).await {
        return Err(format!("{error}; the logs are in {}", root.keep().display()).into());
    }

    println!("In another terminal: export HOLM_TOKEN_FILE={}", token_file.display());
    println!("Log in as ada. The logs are in {}. Stop with Ctrl-C.", cluster.display());
    Ok(tokio::signal::ctrl_c().await?)
}

fn start_member(cluster: &Path, id: u64) -> StateResult<Child> {
    let port = 8000 + id;
    let child = tokio::process::Command::new(std::env::current_exe()?)
        .arg("serve")
        .arg(cluster.join(format!("node{id}")))
        .arg(format!("127.0.0.1:{port}"))
        .stderr(File::create(cluster.join(format!("node{id}.log")))?)
        .kill_on_drop(true)
        .spawn()?;

    println!("member {id}: http://localhost:{port}, process {}", child.id().unwrap_or_default());
    Ok(child)
}
