//! Couriers with a custom state machine. A depot shares its stock levels with a ship across an air
//! gap, and the ship's orders take effect exactly once. Run with `cargo run --example air_gap`.

use holm::config::KeyPair;
use holm::courier::{
    self, CourierError, Couriers, Directory, NewOrigin, Outcome, Policy, Step, StepReply, Writer,
};
use holm::{Config, Node, StateMachine, Table};
use serde::{Deserialize, Serialize};
use std::time::SystemTime;

type Error = Box<dyn std::error::Error>;

/// An order from the ship: a part and a quantity. The reply is whether the quantity was in stock.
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
    type Reply = Result<StepReply, CourierError>;
    type Snapshot = Self;

    fn apply(&mut self, command: Command) -> Self::Reply {
        match command {
            Command::Count(part, count) => {
                self.stock.insert(part, count);
                Ok(StepReply::Changed)
            }
            Command::Courier(step) => {
                let revision = self.stock.revision();
                self.couriers.apply_checked(*step, revision, |terms, (part, quantity), _| {
                    let in_stock = self.stock.get(&part).filter(|_| terms.accepts(&part));
                    let remaining = in_stock
                        .and_then(|in_stock| in_stock.checked_sub(quantity))
                        .ok_or(false)?;
                    self.stock.insert(part, remaining);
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

/// One side of the air gap: a single-member cluster, and the key pair that encrypts and decrypts
/// its bundles.
struct Side {
    node: Node<Warehouse>,
    key: KeyPair,
}

impl Side {
    async fn start() -> Result<Self, Error> {
        let config = Config::local_cluster(1).await?.remove(0);
        Ok(Self { node: Node::open(config, Warehouse::default()).await?, key: KeyPair::random() })
    }

    /// Proposes a change of the couriers' state, and returns its reply.
    async fn step(&self, step: Step<u32, Order, bool>) -> Result<StepReply, Error> {
        Ok(self.node.propose(Command::Courier(Box::new(step))).await?.reply?)
    }

    /// Adds a courier to the other side. `terms` states which keys it shares and accepts.
    async fn add(&self, name: &str, terms: Policy) -> Result<StepReply, Error> {
        let random = self.node.random();
        self.step(Step::Add { name: name.into(), terms, drawn: random, replace: false }).await
    }

    /// Writes a bundle for the courier `name` to `medium`, after committing a checkpoint for the
    /// bundle.
    async fn export_bundle(&self, name: &'static str, medium: &mut Directory) -> Result<(), Error> {
        let epoch = self.node.epoch().await?;
        let contents = self
            .node
            .read(move |warehouse| warehouse.couriers.contents(name, &warehouse.stock, epoch));
        let mut contents = contents.await??;

        self.step(contents.checkpoint(self.node.random())).await?;
        Writer::new(medium, name, &self.key).write_all(contents.chunks(SystemTime::now())?)?;
        Ok(())
    }

    /// Imports all bundles on `medium` that are addressed to this side, by proposing their
    /// contents.
    async fn import_bundles(&self, medium: &Directory) -> Result<(), Error> {
        let epoch = self.node.epoch().await?;
        let now_ms = u64::try_from(SystemTime::UNIX_EPOCH.elapsed()?.as_millis())?;
        let propose = |delivery, history| async move {
            let step = Step::TakeChecked { epoch, delivery, history, force: false, now_ms };
            match self.step(step).await? {
                StepReply::Taken(taken) => Ok(taken),
                other => Err(Error::from(format!("unexpected: {other:?}"))),
            }
        };

        let (bundles, errors) = courier::find(medium)?;
        for error in &errors {
            eprintln!("{error}");
        }
        for bundle in bundles.iter().filter(|bundle| bundle.label().to == self.key.public()) {
            bundle.import_checked(&self.key, NewOrigin::Refuse, propose).await?;
        }
        Ok(())
    }
}

/// Runs the example. Returns the ship's final view: the number of pumps in the depot, and the
/// outcomes of both orders.
async fn run() -> Result<(Option<u32>, [Outcome<bool>; 2]), Error> {
    let depot = Side::start().await?;
    let ship = Side::start().await?;
    let directory = tempfile::tempdir()?;
    let mut medium = Directory(directory.path().to_owned());

    let gives = vec!["parts/".into()];
    let accepts = vec!["parts/".into()];
    depot.add("ship", Policy { gives, accepts, ..Policy::new(ship.key.public()) }).await?;
    ship.add("depot", Policy::new(depot.key.public())).await?;
    let _ = depot.node.propose(Command::Count("parts/pump".into(), 10)).await?;

    for quantity in [3, 99] {
        let epoch = ship.node.epoch().await?;
        let request = ("parts/pump".into(), quantity);
        let id = ship.node.random();
        ship.step(Step::RequestWithId { name: "depot".into(), epoch, id, request }).await?;

        // The first order is in both bundles, and the first bundle is imported twice.
        ship.export_bundle("depot", &mut medium).await?;
        depot.import_bundles(&medium).await?;
    }

    depot.export_bundle("ship", &mut medium).await?;
    ship.import_bundles(&medium).await?;

    let courier = ship.node.read(|warehouse| warehouse.couriers.get("depot").cloned()).await??;
    Ok((
        courier.imported_keys().get("parts/pump").copied(),
        [courier.outcome(1), courier.outcome(2)],
    ))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let (pumps, outcomes) = run().await?;
    println!("pumps in the depot: {pumps:?}; the orders of 3 and 99: {outcomes:?}");
    Ok(())
}

#[tokio::test]
async fn duplicated_order_takes_effect_once() {
    use holm::courier::Outcome::Answered;
    assert_eq!(run().await.unwrap(), (Some(7), [Answered(true), Answered(false)]));
}
