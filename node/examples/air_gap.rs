//! Couriers for a state machine of your own: a depot shows its stock to a ship without any link,
//! and the ship's orders take effect exactly once. `cargo run --example air_gap`

use holm::courier::{
    self, Couriers, Done, Folder, NewOrigin, Outcome, Refusal, Step, Terms, Writer,
};
use holm::{Config, KeyPair, Node, StateMachine, Table};
use serde::{Deserialize, Serialize};
use std::time::SystemTime;

type Error = Box<dyn std::error::Error>;

/// A request: a part, and how many of it. The answer says whether they were in stock.
type Order = (String, u32);

#[derive(Clone, Default, Serialize, Deserialize)]
struct Warehouse {
    stock: Table<String, u32>,
    couriers: Couriers<u32, Order, bool>,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Count(String, u32),
    Courier(Box<Step<u32, Order, bool>>),
}

impl StateMachine for Warehouse {
    type Command = Command;
    type Reply = Result<Done, Refusal>;
    type Snapshot = Self;

    fn apply(&mut self, command: Command) -> Self::Reply {
        match command {
            Command::Count(part, count) => {
                self.stock.insert(part, count);
                Ok(Done::Changed)
            }
            Command::Courier(step) => {
                let revision = self.stock.revision();
                self.couriers.apply_checked(*step, revision, |terms, (part, wanted), _| {
                    let there = self.stock.get(&part).filter(|_| terms.accepts(&part));
                    let left = there.and_then(|there| there.checked_sub(wanted)).ok_or(false)?;
                    self.stock.insert(part, left);
                    Ok(true)
                })
            }
        }
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }
}

/// A cluster of one member, and the key with which its bundles are sealed and opened.
struct Side {
    node: Node<Warehouse>,
    key: KeyPair,
}

impl Side {
    async fn start() -> Result<Self, Error> {
        let config = Config::local_cluster(1).await?.remove(0);
        Ok(Self { node: Node::open(config, Warehouse::default()).await?, key: KeyPair::random() })
    }

    async fn step(&self, step: Step<u32, Order, bool>) -> Result<Done, Error> {
        Ok(self.node.propose(Command::Courier(Box::new(step))).await?.reply?)
    }

    async fn add(&self, name: &str, terms: Terms) -> Result<Done, Error> {
        let drawn = self.node.random();
        self.step(Step::Add { name: name.into(), terms, drawn, replace: false }).await
    }

    async fn pack(&self, name: &'static str, stick: &mut Folder) -> Result<(), Error> {
        let epoch = self.node.epoch().await?;
        let contents = self.node.read(move |it| it.couriers.contents(name, &it.stock, epoch));
        let mut contents = contents.await??;
        self.step(contents.checkpoint(self.node.random())).await?;
        Writer::new(stick, name, &self.key).write_all(contents.pieces(SystemTime::now())?)?;
        Ok(())
    }

    async fn take(&self, stick: &Folder) -> Result<(), Error> {
        let epoch = self.node.epoch().await?;
        let propose = |delivery, history| async move {
            match self.step(Step::TakeChecked { epoch, delivery, history, force: false }).await? {
                Done::Taken(taken) => Ok(taken),
                other => Err(Error::from(format!("unexpected: {other:?}"))),
            }
        };
        let (bundles, flawed) = courier::find(stick)?;
        flawed.iter().for_each(|error| eprintln!("{error}"));
        for bundle in bundles.iter().filter(|bundle| bundle.label().to == self.key.public()) {
            bundle.take_checked(&self.key, NewOrigin::Refuse, propose).await?;
        }
        Ok(())
    }
}

/// Returns what the ship knows in the end: the depot's pumps, and the answers to its orders.
pub(crate) async fn run() -> Result<(Option<u32>, [Outcome<bool>; 2]), Error> {
    let (depot, ship, folder) = (Side::start().await?, Side::start().await?, tempfile::tempdir()?);
    let mut stick = Folder(folder.path().to_owned());
    let (gives, accepts) = (vec!["parts/".into()], vec!["parts/".into()]);
    depot.add("ship", Terms { gives, accepts, ..Terms::new(ship.key.public()) }).await?;
    ship.add("depot", Terms::new(depot.key.public())).await?;
    depot.node.propose(Command::Count("parts/pump".into(), 10)).await?;

    for wanted in [3, 99] {
        let (epoch, request) = (ship.node.epoch().await?, ("parts/pump".into(), wanted));
        let id = ship.node.random();
        ship.step(Step::RequestWithId { name: "depot".into(), epoch, id, request }).await?;
        // The first order is in both bundles, and the first bundle is taken twice.
        ship.pack("depot", &mut stick).await?;
        depot.take(&stick).await?;
    }
    depot.pack("ship", &mut stick).await?;
    ship.take(&stick).await?;

    let known = ship.node.read(|it| it.couriers.get("depot").cloned()).await??;
    Ok((known.held().get("parts/pump").copied(), [known.outcome(1), known.outcome(2)]))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let (pumps, answers) = run().await?;
    println!("pumps in the depot: {pumps:?}; the orders of 3 and 99: {answers:?}");
    Ok(())
}
