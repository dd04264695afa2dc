//! The experiment with two sites that accept no connections and meet at a witness. It cuts every
//! combination of the four directions between the sites and the witness, and kills each site, while
//! all data members receive writes. It checks that no acknowledged write is lost and that no
//! isolated site acknowledges one, and measures the time until writes resume.

use super::cluster::{Cluster, Machine, Testbed};
use super::experiments::{Figures, Setup, figure, percentile};
use super::forwarder::Shape;
use super::http::Connection;
use crate::lab::map::Cut;
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The indexes of the islands. The leader is at the first site before each fault.
const SITES: [usize; 2] = [0, 1];
const WITNESS: usize = 2;
/// The interval between writes at each member: the precision of the results.
const WRITE_INTERVAL: Duration = Duration::from_millis(25);
const WRITE_TIMEOUT_MS: u64 = 2_000;
/// The time for which writes are sent before a fault, and after they have resumed.
const MARGIN: Duration = Duration::from_millis(500);
/// The time for which writes are sent if no site has a quorum, and at most if one site has.
const OUTAGE_TIME: Duration = Duration::from_secs(2);
const RESUME_TIMEOUT: Duration = Duration::from_secs(30);
/// The time in which the timeouts recover from a fault, before a measured fault.
const SETTLE_TIME: Duration = Duration::from_secs(5);

#[derive(Debug)]
enum Fault {
    Cut(Cut),
    /// Kills all members of a site.
    Kill(usize),
}

/// An acknowledged write.
struct Write {
    key: String,
    site: usize,
    sent_at: Instant,
    acknowledged_at: Instant,
}

/// The cluster, and the keys that it must keep.
struct Trials<'a> {
    testbed: &'a Testbed,
    cluster: Cluster<'a>,
    /// The ids of each site's members.
    sites: [Vec<u64>; 2],
    acknowledged: BTreeSet<String>,
}

/// Runs all faults on two sites with `per_site` members each.
pub(super) fn run(setup: &Setup<'_>, per_site: u8, shape: Shape) -> Figures {
    let site = |island| vec![Machine::Firewalled(island); per_site.into()];
    let machines = [site(1), site(2), vec![Machine::Witness(3)]].concat();
    let testbed = Testbed::new(setup.prefix, &machines, shape)?;
    let cluster = Cluster::start(&testbed, setup.holm(), setup.directory, machines.len())?;

    let count = u64::from(per_site);
    let sites = [(1..=count).collect(), (count + 1..=2 * count).collect()];
    let mut trials = Trials { testbed: &testbed, cluster, sites, acknowledged: BTreeSet::new() };

    let faults = faults();
    let mut outages = [Vec::new(), Vec::new()];
    for (number, fault) in faults.iter().enumerate() {
        let outage = trials.run(number, fault).map_err(|error| format!("{fault:?}: {error}"))?;
        if let Some((survivor, timeouts)) = fault.survivor().zip(outage) {
            outages[survivor].push(timeouts);
        }
    }

    let lost = trials.lost_writes()?;
    let name = format!("writes lost in {} faults", faults.len());
    let result = format!("{lost} of {}", trials.acknowledged.len());
    let mut figures = vec![figure(&name, result, Some(("0", lost == 0)))];

    for (site, timeouts) in ["the other site", "the leader's site"].into_iter().zip(outages) {
        let median = percentile(&timeouts, 50);
        let max = percentile(&timeouts, 100);
        let name = format!("from the loss of {site} to a write, {} times", timeouts.len());
        let result = format!("median {median:.1}, max {max:.1} election timeouts");
        figures.push(figure(&name, result, Some(("6", max <= 6.0))));
    }
    Ok(figures)
}

/// Returns the 15 cuts and the two kills.
fn faults() -> Vec<Fault> {
    let directions = SITES.map(|site| [(site, WITNESS), (WITNESS, site)]).concat();

    // Each bit of a mask cuts one direction.
    let cut = |mask: usize| {
        let selected = directions.iter().enumerate().filter(|(bit, _)| mask >> bit & 1 == 1);
        Fault::Cut(selected.map(|(_, direction)| *direction).collect())
    };
    (1..1 << directions.len()).map(cut).chain(SITES.map(Fault::Kill)).collect()
}

impl Fault {
    /// Returns the site that still reaches the witness.
    fn survivor(&self) -> Option<usize> {
        SITES.into_iter().find(|site| match self {
            Self::Cut(cut) => cut.iter().all(|(from, to)| from != site && to != site),
            Self::Kill(victim) => victim != site,
        })
    }
}

impl Trials<'_> {
    /// Injects one fault under load, and repairs it. Returns the time until the surviving site has
    /// acknowledged a new write, in that site's election timeouts from before the fault.
    fn run(&mut self, number: usize, fault: &Fault) -> Result<Option<f64>, String> {
        let survivor = fault.survivor();
        self.prepare(if survivor.is_some() { SETTLE_TIME } else { Duration::ZERO })?;
        let timeout_ms =
            |id: &u64| self.cluster.status(*id)["timeouts"]["election_timeout_ms"].as_u64();
        let timeout_ms =
            survivor.and_then(|site| self.sites[site].iter().filter_map(timeout_ms).min());

        let (failed_at, writes) = self.write_during(number, fault)?;
        let later = writes.iter().filter(|write| write.sent_at >= failed_at);
        if let Some(write) = later.clone().find(|write| Some(write.site) != survivor) {
            return Err(format!("an isolated site acknowledged the key {}", write.key));
        }

        let resumed_at = later.map(|write| write.acknowledged_at).min();
        if survivor.is_some() && resumed_at.is_none() {
            return Err(format!(
                "no write within {RESUME_TIMEOUT:?}\n{}",
                self.cluster.members.logs()
            ));
        }
        self.acknowledged.extend(writes.into_iter().map(|write| write.key));

        match fault {
            Fault::Cut(_) => self.testbed.cut(&Cut::new())?,
            Fault::Kill(site) => {
                for id in &self.sites[*site] {
                    self.cluster.restart(*id)?;
                }
            }
        }

        let timeout = timeout_ms.map(Duration::from_millis);
        Ok(resumed_at.zip(timeout).map(|(at, timeout)| (at - failed_at).div_duration_f64(timeout)))
    }

    /// Makes member 1 the leader, and waits until both sites hold all writes.
    fn prepare(&self, settle_time: Duration) -> Result<(), String> {
        let cluster = &self.cluster;
        let is_ready = || {
            let status = cluster.status(1);
            let witness = &status["witness"];
            status["leader"] == 1 && witness["state"] == "standby" && witness["redundant"] == true
        };

        cluster.wait_for("a redundant cluster that member 1 leads", || {
            if cluster.leader().ok()? != 1 {
                cluster.request(1, "POST /v1/transfer?to=1", b"").ok()?;
            }
            if !is_ready() {
                return None;
            }

            sleep(settle_time);
            is_ready().then_some(())
        })
    }

    /// Sends writes to all data members, and injects `fault` meanwhile. Returns the time of the
    /// fault and the acknowledged writes, once no request is in flight.
    fn write_during(
        &mut self,
        number: usize,
        fault: &Fault,
    ) -> Result<(Instant, Vec<Write>), String> {
        let Self { testbed, cluster, sites, .. } = self;
        let writes = Mutex::new(Vec::new());
        let start = Instant::now();
        let mut failed_at = None;

        let is_done = |failed_at: Instant| {
            let has_resumed = |write: &Write| {
                write.sent_at >= failed_at && write.acknowledged_at.elapsed() >= MARGIN
            };
            let limit = if fault.survivor().is_some() { RESUME_TIMEOUT } else { OUTAGE_TIME };
            failed_at.elapsed() >= limit || writes.lock().expect("no panic").iter().any(has_resumed)
        };

        std::thread::scope(|scope| {
            for round in 0.. {
                if failed_at.is_none() && start.elapsed() >= MARGIN {
                    match fault {
                        Fault::Cut(cut) => testbed.cut(cut)?,
                        Fault::Kill(site) => {
                            for id in &sites[*site] {
                                cluster.members.kill(*id);
                            }
                        }
                    }
                    failed_at = Some(Instant::now());
                } else if failed_at.is_some_and(is_done) {
                    break;
                }

                for site in SITES {
                    for id in &sites[site] {
                        // A member that was killed refuses the connection.
                        let Ok(connection) = cluster.connect(*id) else { continue };
                        let key = format!("{number}-{round}-{id}");
                        let writes = &writes;
                        scope.spawn(move || send_write(connection, key, site, writes));
                    }
                }

                sleep(WRITE_INTERVAL);
            }
            Ok::<_, String>(())
        })?;

        let failed_at = failed_at.expect("the loop ends after the fault");
        Ok((failed_at, writes.into_inner().expect("no panic")))
    }

    /// Returns the number of acknowledged keys that any data member lacks.
    fn lost_writes(&self) -> Result<usize, String> {
        self.prepare(Duration::ZERO)?;

        let mut lost = BTreeSet::new();
        for id in self.sites.concat() {
            let keys = self.list_keys(id)?;
            lost.extend(self.acknowledged.difference(&keys).cloned());
        }
        Ok(lost.len())
    }

    /// Returns all keys at member `id`, which lists them page by page.
    fn list_keys(&self, id: u64) -> Result<BTreeSet<String>, String> {
        let mut keys = BTreeSet::new();
        let mut request = "GET /v1/kv".to_owned();

        loop {
            let page = self.cluster.request(id, &request, b"")?;
            let entries = page["keys"].as_array().into_iter().flatten();
            keys.extend(entries.filter_map(|entry| entry["key"].as_str().map(str::to_owned)));

            let Some(since) = page["since"].as_str().filter(|_| page["more"] == true) else {
                return Ok(keys);
            };
            request = format!("GET /v1/kv?since={since}");
        }
    }
}

/// Writes `key` at a member of `site`, and adds the write to `writes` if it is acknowledged.
fn send_write(mut connection: Connection, key: String, site: usize, writes: &Mutex<Vec<Write>>) {
    let request = format!("PUT /v1/kv/{key}?timeout_ms={WRITE_TIMEOUT_MS}");
    let sent_at = Instant::now();
    if connection.request(&request, b"value").is_ok() {
        let write = Write { key, site, sent_at, acknowledged_at: Instant::now() };
        writes.lock().expect("no panic").push(write);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_spare_each_site_four_times() {
        let count = |site| faults().iter().filter(|fault| fault.survivor() == site).count();
        assert_eq!([Some(0), Some(1), None].map(count), [4, 4, 9]);
    }
}
