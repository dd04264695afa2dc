//! Two builds of a state machine, for the tests of the library and of the simulator. The second
//! build adds a command, and a field in each row.

use holm_state::StateMachine;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;

pub(crate) mod old {
    use super::*;

    #[derive(Clone, Default, Serialize, Deserialize)]
    pub(crate) struct Shop(pub(crate) HashMap<u64, Item>);

    #[derive(Clone, Default, Serialize, Deserialize)]
    pub(crate) struct Item {
        pub(crate) stock: u64,
    }

    #[derive(Serialize, Deserialize)]
    pub(crate) enum Command {
        Restock(u64),
    }

    impl StateMachine for Shop {
        type Command = Command;
        type Reply = u64;
        type Snapshot = Self;

        fn apply(&mut self, Command::Restock(item): Command) -> u64 {
            let item = self.0.entry(item).or_default();
            item.stock += 1;
            item.stock
        }

        fn snapshot(&self) -> Self {
            self.clone()
        }

        fn restore(snapshot: Self) -> Self {
            snapshot
        }
    }
}

pub(crate) mod new {
    use super::*;

    /// The new field is in snapshots from the version `FIELD`, the new command needs the version
    /// `COMMAND`, and the field is initialized at the version `RESET`. All three should be 1.
    #[derive(Clone, Default, Serialize, Deserialize)]
    pub(crate) struct Shop<const FIELD: u32 = 1, const COMMAND: u32 = 1, const RESET: u32 = 1>(
        pub(crate) HashMap<u64, Item<FIELD>>,
    );

    #[derive(Clone, Default, Serialize, Deserialize)]
    pub(crate) struct Item<const FIELD: u32> {
        pub(crate) stock: u64,
        #[serde(with = "holm_state::Since::<FIELD>")]
        pub(crate) deliveries: u64,
    }

    #[derive(Serialize, Deserialize)]
    pub(crate) enum Command {
        Restock(u64),
        CountDeliveries(u64),
    }

    impl<const FIELD: u32, const COMMAND: u32, const RESET: u32> StateMachine
        for Shop<FIELD, COMMAND, RESET>
    {
        type Command = Command;
        type Reply = u64;
        type Snapshot = Self;

        const STATE_VERSION: u32 = 1;

        fn required_version(command: &Command) -> u32 {
            match command {
                Command::Restock(_) => 0,
                Command::CountDeliveries(_) => COMMAND,
            }
        }

        fn on_upgrade(&mut self, version: u32) {
            if version == RESET {
                self.0.values_mut().for_each(|item| item.deliveries = 0);
            }
        }

        fn apply(&mut self, command: Command) -> u64 {
            match command {
                Command::Restock(item) => {
                    let item = self.0.entry(item).or_default();
                    (item.stock, item.deliveries) = (item.stock + 1, item.deliveries + 1);
                    item.stock
                }
                Command::CountDeliveries(item) => self.0.get(&item).map_or(0, |it| it.deliveries),
            }
        }

        fn snapshot(&self) -> Self {
            self.clone()
        }

        fn restore(snapshot: Self) -> Self {
            snapshot
        }
    }
}
