//! Four Raft groups on three machines, with one port on each machine.
//!
//! Each group is a cluster of its own. A connection begins with one byte that names its group, and
//! the machine passes the connection on to that group's member. Run with
//! `cargo run --example groups`.

use holm::config::{Listen, Security};
use holm::env::{Accept, BoxFuture, Environment, Listener, Network, Stream, Tcp};
use holm::store::{Command, Store};
use holm::topology::Topology;
use holm::{Config, Node};
use std::error::Error;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, mpsc};

const MACHINES: usize = 3;
const GROUPS: u8 = 4;
/// The limits on connections that have not named their group yet.
const UNNAMED_MAX: usize = 256;
const NAMING_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of connections that may wait for one group's member to accept them.
const QUEUED_CONNECTIONS_MAX: usize = 16;
const ACCEPT_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The network of one group, which names the group at the start of each connection.
#[derive(Debug)]
struct GroupNetwork(u8);

impl Network for GroupNetwork {
    fn dial(&self, address: &str) -> BoxFuture<'_, Stream> {
        let dial = Tcp.dial(address);
        Box::pin(async move {
            let mut stream = dial.await?;
            stream.writer.write_u8(self.0).await?;
            Ok(stream)
        })
    }

    fn listen(&self, _: &str) -> BoxFuture<'_, Listener> {
        // Each member is given its listener in `Config::listen`.
        Box::pin(async { Err(ErrorKind::Unsupported.into()) })
    }
}

/// The incoming connections of one group.
#[derive(Debug)]
struct GroupListener(mpsc::Receiver<Stream>);

impl Accept for GroupListener {
    fn accept(&mut self) -> BoxFuture<'_, Stream> {
        Box::pin(async { self.0.recv().await.ok_or_else(|| ErrorKind::BrokenPipe.into()) })
    }
}

/// Splits a port into one listener for each group.
fn share(mut port: Listener) -> Vec<GroupListener> {
    let channels = (0..GROUPS).map(|_| mpsc::channel(QUEUED_CONNECTIONS_MAX));
    let (senders, receivers): (Vec<_>, Vec<_>) = channels.unzip();
    let senders = Arc::new(senders);
    let unnamed = Arc::new(Semaphore::new(UNNAMED_MAX));

    tokio::spawn(async move {
        while let Ok(permit) = Arc::clone(&unnamed).acquire_owned().await {
            let Ok(mut stream) = port.accept().await else {
                // The process may be out of file descriptors.
                tokio::time::sleep(ACCEPT_RETRY_PAUSE).await;
                continue;
            };

            // A task of its own keeps a silent connection from delaying the others.
            let senders = Arc::clone(&senders);
            tokio::spawn(async move {
                let group = tokio::time::timeout(NAMING_TIMEOUT, stream.reader.read_u8()).await;
                drop(permit);
                if let Ok(Ok(group)) = group
                    && let Some(sender) = senders.get(usize::from(group))
                {
                    // If the queue is full, the connection is closed, and its member dials again.
                    let _ = sender.try_send(stream);
                }
            });
        }
    });

    receivers.into_iter().map(GroupListener).collect()
}

/// Starts the member `id` of each group, all behind one port.
async fn start_machine(
    id: u64,
    port: TcpListener,
    topology: &Topology,
) -> Result<Vec<Node<Store>>, Box<dyn Error>> {
    let mut members = Vec::new();
    for (group, listener) in (0..).zip(share(Box::new(port))) {
        // A real member has a directory of its own, and `Security::Sealed`.
        let config = Config {
            listen: Some(Listen::Bound(Box::new(listener))),
            allow_memory_majority: true,
            request_timeout: Duration::from_secs(60),
            ..Config::new(format!("group-{group}"), id, topology.clone(), Security::Insecure)
        };
        let env =
            Environment { network: Arc::new(GroupNetwork(group)), ..Environment::in_memory() };

        let builder = Node::builder(config).environment(env).form_if_new(true);
        members.push(builder.open(Store::default()).await?);
    }
    Ok(members)
}

/// Adds another amount to a counter in each group, and returns the counters.
async fn run() -> Result<Vec<i64>, Box<dyn Error>> {
    let mut ports = Vec::new();
    let mut addresses = Vec::new();
    for _ in 0..MACHINES {
        let port = TcpListener::bind("127.0.0.1:0").await?;
        addresses.push(port.local_addr()?.to_string());
        ports.push(port);
    }
    let topology = Topology::from_addresses(addresses);

    let mut machines = Vec::new();
    for (id, port) in (1..).zip(ports) {
        machines.push(start_machine(id, port, &topology).await?);
    }

    let mut counters = Vec::new();
    for (by, (writer, reader)) in (10..).step_by(10).zip(machines[0].iter().zip(&machines[2])) {
        let _ = writer.propose(Command::Add { name: "visits".into(), by }).await?;
        counters.push(reader.read(|store| store.counter("visits")).await?);
    }
    Ok(counters)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    println!("the counters of the groups: {:?}", run().await?);
    Ok(())
}

#[tokio::test]
async fn groups_share_one_port_but_no_state() {
    assert_eq!(run().await.unwrap(), [10, 20, 30, 40]);
}
