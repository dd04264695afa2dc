//! The scenario that ends a wide-area run with a witness: one site's thin link stalls once
//! under full load.
//!
//! Invariants:
//! - The cluster becomes redundant again while the load continues, and writes never stop.
//! - A transfer that advances does not activate the witness.

use crate::node_sim::context::findings::{count_event, ensure};
use crate::node_sim::context::{configurations, wait_until};
use crate::node_sim::faults::Nemesis;
use crate::node_sim::schedule::Quality;
use madsim::task::{JoinHandle, spawn_local};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

const NAME: &str = "a thin link keeps redundancy";
/// Client numbers that no other client uses.
const CLIENTS: std::ops::Range<u64> = 54..62;
const THIN_BYTES_PER_SECOND: u64 = 32_000;
const FAST_BYTES_PER_SECOND: u64 = 12_500_000;
const STALL_TIME: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The size of a command's padding.
const LARGE_COMMAND_BYTES: usize = 60_000;

/// The padding of each command of the load.
const LOAD_COMMAND_BYTES: usize = 4_000;
const LOAD_INTERVAL: Duration = Duration::from_millis(200);
/// The number of election timeouts for which the scenario waits for the witness's activation.
const ACTIVATION_TIMEOUTS: u64 = 3;

impl Nemesis {
    /// Limits the bandwidth of a site that the leader's quorum does not need, and cuts that site
    /// off briefly under load. The site must catch up while the load continues, so that commits no
    /// longer depend on the witness.
    pub(crate) async fn stall_thin_link(&self) {
        let Some(site) = self.remote_site() else { return };
        let uplinks = self.narrow_uplinks(&site);

        let timeout = self.recovery_timeout();
        let is_loaded = Rc::new(Cell::new(true));
        let clients = CLIENTS.map(|id| spawn_local(self.clone().load(id, Rc::clone(&is_loaded))));
        let clients: Vec<_> = clients.collect();

        for (from, to) in &uplinks {
            self.net.cut(*from, *to);
        }
        let activation_time = Duration::from_micros(ACTIVATION_TIMEOUTS * self.election_timeout());
        let lost_redundancy =
            wait_until(activation_time, POLL_INTERVAL, || !self.is_redundant()).await;
        sleep(STALL_TIME).await;

        for (from, to) in &uplinks {
            self.net.heal(*from, *to);
        }
        ensure(wait_until(timeout, POLL_INTERVAL, || self.is_redundant()).await, NAME, || {
            format!("the cluster is not redundant {timeout:?} after a stall")
        });

        is_loaded.set(false);
        wait_until(timeout, POLL_INTERVAL, || clients.iter().all(JoinHandle::is_finished)).await;
        if lost_redundancy {
            count_event("stalls of a thin link");
            self.check_long_transfer().await;
        }

        // Another scenario may follow.
        for link in &self.plan.qualities {
            self.net.set_quality(link.from, link.to, link.quality);
        }
    }

    /// Returns followers without which the leader has a quorum, but only with the witness. They act
    /// as one site, because few topologies have an island of exactly that size.
    fn remote_site(&self) -> Option<Vec<u64>> {
        let leader = self.leader()?.node;
        let witness = self.plan.witness()?;
        let voters = configurations::latest_committed().voters();
        let minority = (voters.len() - 1) / 2;

        let mut site = Vec::new();
        for voter in voters.into_iter().filter(|voter| ![leader, witness].contains(voter)) {
            site.push(voter);
            if !self.has_quorum_after(&site) {
                site.pop();
            }
        }
        (site.len() == minority).then_some(site)
    }

    /// Gives the links to and from a site a low bandwidth, and all others a high one. Returns the
    /// directions with the low bandwidth.
    fn narrow_uplinks(&self, site: &[u64]) -> Vec<(u64, u64)> {
        let mut uplinks = Vec::new();
        for link in &self.plan.qualities {
            let is_uplink = site.contains(&link.from) != site.contains(&link.to);
            let bandwidth = if is_uplink { THIN_BYTES_PER_SECOND } else { FAST_BYTES_PER_SECOND };
            self.net.set_quality(
                link.from,
                link.to,
                Quality { bandwidth, lost: 0, ..link.quality },
            );
            if is_uplink {
                uplinks.push((link.from, link.to));
            }
        }
        uplinks
    }

    /// Writes for as long as `is_loaded` is set. Only a change of leader may make a write fail.
    async fn load(self, client: u64, is_loaded: Rc<Cell<bool>>) {
        for number in (1..).take_while(|_| is_loaded.get()) {
            let leader = self.leader().map(|leader| leader.node);
            let is_written = self.write(client, number, &[0; LOAD_COMMAND_BYTES]).await;
            ensure(is_written || leader != self.leader().map(|leader| leader.node), NAME, || {
                "a write times out while a site catches up".to_owned()
            });

            // Even with this pause, the clients can write five times what the link carries.
            sleep(LOAD_INTERVAL).await;
        }
    }

    /// Proposes commands whose append needs 15 s on the slow link, and checks that the leader does
    /// not activate the witness while that transfer advances.
    async fn check_long_transfer(&self) {
        self.wait_for_redundancy().await;

        let write = |client| {
            let nemesis = self.clone();
            let padding = vec![0; LARGE_COMMAND_BYTES];
            spawn_local(async move { nemesis.write(client, 0, &padding).await })
        };
        let writes: Vec<_> = CLIENTS.map(write).collect();

        let is_over = || !self.is_redundant() || writes.iter().all(JoinHandle::is_finished);
        wait_until(self.recovery_timeout(), POLL_INTERVAL, is_over).await;
        ensure(self.is_redundant(), NAME, || "a transfer activates the witness".to_owned());
    }
}
