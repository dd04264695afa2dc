//! A state in memory that has grown with the releases. `../embedded.rs` has its newest version.

use holm::StateMachine;
use serde::{Deserialize, Serialize};

/// A list of items. A command appends one, and its reply is the new length.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Shop {
    items: Vec<String>,
    #[cfg(feature = "v0_1_2")]
    #[serde(with = "holm::Since::<1>")]
    upgrades: Vec<u32>,
    #[cfg(feature = "v0_1_4")]
    #[serde(with = "holm::Since::<2>")]
    outbox: holm::Outbox<String>,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Order {
    pub item: String,
    #[cfg(feature = "v0_1_2")]
    #[serde(with = "holm::Since::<1>")]
    pub suffix: String,
    #[cfg(feature = "v0_1_2")]
    #[serde(with = "holm::Since::<2>")]
    pub delivered: u64,
    #[cfg(feature = "v0_1_4")]
    #[serde(with = "holm::Since::<3>")]
    pub is_urgent: bool,
}

impl Order {
    /// Returns an order of the item `last` that sets each field which the cluster has.
    pub fn last() -> Self {
        let mut order = Self::from("last".to_owned());
        #[cfg(feature = "v0_1_2")]
        {
            order.suffix = order.item.split_off(2);
        }
        #[cfg(feature = "v0_1_4")]
        {
            order.delivered = 2;
        }
        order
    }
}

impl From<String> for Order {
    fn from(item: String) -> Self {
        Self { item, ..Self::default() }
    }
}

/// The state in a session token.
#[derive(Serialize)]
pub struct Login {
    pub user: String,
    #[cfg(feature = "v0_1_2")]
    #[serde(with = "holm::Since::<1>")]
    pub is_admin: bool,
}

impl StateMachine for Shop {
    type Command = Order;
    type Reply = usize;
    type Snapshot = Self;

    #[cfg(feature = "v0_1_2")]
    const STATE_VERSION: u32 = if cfg!(feature = "v0_1_4") { 3 } else { 2 };
    #[cfg(feature = "v0_1_4")]
    const STATE_NAME: &'static str = "shop";

    fn apply(&mut self, order: Order) -> usize {
        let item = order.item;
        #[cfg(feature = "v0_1_2")]
        let item = item + &order.suffix;

        #[cfg(feature = "v0_1_4")]
        {
            self.outbox.acknowledge(order.delivered);
            self.outbox.push(item.clone());
        }

        self.items.push(item);
        self.items.len()
    }

    #[cfg(feature = "v0_1_2")]
    fn on_upgrade(&mut self, version: u32) {
        self.upgrades.push(version);
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }
}
