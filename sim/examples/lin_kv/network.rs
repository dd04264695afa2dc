//! The network: every message is delayed. Those between nodes can also be lost, by chance or
//! because a partition cuts them off.

use crate::{Agenda, Due};
use holm_sim::Random;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

/// How long the network is whole, or parted.
const PHASE: Duration = Duration::from_secs(3);

pub(crate) struct Network {
    nodes: u64,
    /// Of 1,000 messages.
    loss: u64,
    random: Random,
    /// The cut directions.
    cut: BTreeSet<(String, String)>,
    is_over: bool,
    sent: u64,
    lost: u64,
    partitions: u64,
}

impl Network {
    pub(crate) const fn new(nodes: u64, loss: u64, random: Random) -> Self {
        let (sent, lost, partitions) = (0, 0, 0);
        Self { nodes, loss, random, cut: BTreeSet::new(), is_over: false, sent, lost, partitions }
    }

    /// Sends a message, which arrives later or never.
    pub(crate) fn send(&mut self, message: &Value, agenda: &mut Agenda) {
        let [from, to] = ["src", "dest"].map(|key| message[key].as_str().unwrap_or_default());
        if to == "c0" {
            // The answer to `init`.
            return;
        }
        if from.starts_with('n') && to.starts_with('n') {
            self.sent += 1;
            let is_cut = self.cut.contains(&(from.to_owned(), to.to_owned()));
            if is_cut || self.random.below(1_000) < self.loss {
                self.lost += 1;
                return;
            }
        }
        // Most are quick, some are not.
        let most = self.random.pick(&[500, 2_000, 2_000, 20_000]);
        let delay = Duration::from_micros(self.random.between(100, most));
        agenda.add(delay, Due::Arrival(to.to_owned(), message.to_string()));
    }

    /// Parts the network, or heals it.
    pub(crate) fn change(&mut self, agenda: &mut Agenda) {
        if self.is_over {
            return;
        }
        agenda.add(PHASE, Due::Partition);
        if !self.cut.is_empty() {
            self.cut.clear();
            return;
        }
        self.partitions += 1;
        let side: Vec<bool> = (0..self.nodes).map(|_| self.random.one_in(2)).collect();
        let is_ring = self.random.one_in(3);
        let is_one_way = self.random.one_in(3);
        for from in 0..self.nodes {
            for to in (0..self.nodes).filter(|to| *to != from) {
                let [a, b] = [from, to].map(|node| usize::try_from(node).expect("a few"));
                let apart = (from + self.nodes - to) % self.nodes;
                // In a ring each node hears a majority, but no two hear the same.
                let is_far = 4 * apart.min(self.nodes - apart) > self.nodes;
                let is_cut =
                    if is_ring { is_far } else { side[a] != side[b] && (!is_one_way || side[a]) };
                if is_cut {
                    self.cut.insert((format!("n{}", from + 1), format!("n{}", to + 1)));
                }
            }
        }
    }

    pub(crate) fn heal_for_good(&mut self) {
        (self.is_over, self.loss) = (true, 0);
        self.cut.clear();
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { sent, lost, partitions, .. } = self;
        write!(f, "{sent} messages between nodes, {lost} of them lost; {partitions} partitions")
    }
}
