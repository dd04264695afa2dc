//! `holm demo --witness`: two sites reach each other only through a witness. Each site fails in
//! turn while clients write. The demo then verifies that no write was lost, and searches the files
//! of all members for the data.

use super::{
    CLIENTS, Clients, Display, STEP_TIMEOUT, format_millis, format_seconds, run_with_timeout,
    verify_counter,
};
use crate::client::{ClientRequest, Endpoint, random_key};
use crate::cluster::{Cluster, Plan, free_ports};
use crate::commands::Failure;
use axum::http::StatusCode;
use bytesize::ByteSize;
use holm_runtime::cluster::topology::Topology;
use holm_runtime::{WitnessState, WitnessStatus};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

/// A site with its only member.
#[derive(Clone, Copy)]
struct Site {
    id: u64,
    name: &'static str,
}

const NORTH: Site = Site { id: 1, name: "north" };
const SOUTH: Site = Site { id: 2, name: "south" };
/// The sites of the data members.
const SITES: [Site; 2] = [NORTH, SOUTH];
const WITNESS: u64 = 3;
/// The timeout of the whole demo.
const DEMO_TIMEOUT: Duration = Duration::from_secs(28);
/// The time for which the clients run in each state of the cluster.
const RUN_TIME: Duration = Duration::from_millis(1000);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The smallest log segments keep the search short.
const SETTINGS: &str = "segment_bytes = 8388608";

/// Runs the demo. All processes and temporary files are cleaned up on return, even after a failure
/// or signal.
pub(crate) async fn run() -> Result<(), Failure> {
    run_with_timeout(DEMO_TIMEOUT, run_steps).await
}

/// Fails and restores each site in turn while clients write. Then verifies that no write was lost,
/// and that the witness has stored none of the data.
async fn run_steps(display: &Display) -> Result<(), Failure> {
    let start = Instant::now();
    display.print_line("starting member 1 (north), member 2 (south) and member 3 (the witness)");
    let mut cluster = start_cluster().await?;
    wait_for_witness(&cluster, NORTH.id, WitnessState::Standby).await?;

    // South is the second member in north's status, and `reached` describes the route to it.
    let south = cluster.status(NORTH.id).await.and_then(|status| status.members.into_iter().nth(1));
    let route = south.ok_or("member 1 does not respond")?.reached;
    display.print_line(&format!("neither site accepts connections: north reaches south {route}"));
    display.print_line("the witness is on standby: each write is stored at both sites");

    // Every name and value contains this marker, so that a search of the files finds any of them.
    let marker = format!("secret-{}", random_key());
    let endpoints = SITES.map(|site| cluster.endpoint(site.id).clone());
    display.print_line(&format!("{CLIENTS} clients increment the counter {marker}"));
    let clients = Clients::start(cluster.access(), &endpoints, CLIENTS, &marker);

    for (site, survivor) in [(NORTH, SOUTH), (SOUTH, NORTH)] {
        display.show_count(RUN_TIME, &clients).await;
        display.print_line("");
        fail_site(&mut cluster, site, survivor, &clients, display).await?;

        let key = format!("{marker}/{}", site.name);
        put(&cluster, &endpoints, &key, &marker).await?;
        display.show_count(RUN_TIME, &clients).await;

        restore_site(&mut cluster, site, &clients, display).await?;
        check_value(&cluster, site.id, &key, &marker).await?;
        display
            .print_line(&format!("{} has the key that was written while it was down", site.name));
    }

    let totals = clients.finish(STEP_TIMEOUT).await?;
    display.finish();

    let ids = SITES.map(|site| site.id);
    verify_counter(&mut cluster, &marker, &ids, totals.acknowledged, display).await?;
    search_files(&mut cluster, &marker, display).await?;
    display.print_line(&format!("done after {}", format_seconds(start.elapsed())));
    Ok(())
}

async fn start_cluster() -> Result<Cluster, Failure> {
    // Without addresses, the members of the sites don't listen for connections.
    let sites = Topology::from_sites(&SITES.map(|site| (site.name, &[][..])));
    let topology = sites.with_witness(&format!("127.0.0.1:{}", free_ports(1)?[0]));
    let plan = Plan { topology, listens: BTreeMap::new(), settings: SETTINGS.into() };
    Ok(Cluster::start_with_plan(&std::env::current_exe()?, plan, STEP_TIMEOUT).await?)
}

/// Kills the member at one site, and waits until writes continue at the other.
async fn fail_site(
    cluster: &mut Cluster,
    Site { id, name: site }: Site,
    survivor: Site,
    clients: &Clients,
    display: &Display,
) -> Result<(), Failure> {
    let role = if cluster.leader(STEP_TIMEOUT).await? == id { "the leader" } else { "a follower" };
    let count = clients.acknowledged();
    cluster.kill(id)?;
    let killed_at = Instant::now();
    display.print_line(&format!(
        "{site} fails: killed member {id}, {role} (SIGKILL), after {count} increments"
    ));

    let pause = format_millis(clients.time_to_next_ack(killed_at, STEP_TIMEOUT).await?);
    wait_for_witness(cluster, survivor.id, WitnessState::Active).await?;
    display.print_line(&format!("writes continue at {} after {pause}", survivor.name));
    display.print_line("the witness is active: new writes exist at one site only");
    Ok(())
}

/// Restarts the member at a site, and waits until the cluster can lose a site again.
async fn restore_site(
    cluster: &mut Cluster,
    Site { id, name: site }: Site,
    clients: &Clients,
    display: &Display,
) -> Result<(), Failure> {
    cluster.restart(id)?;
    let restarted_at = Instant::now();
    display.print_line(&format!("{site} returns after {} increments", clients.acknowledged()));

    wait_for_witness(cluster, id, WitnessState::Standby).await?;
    let elapsed = format_millis(restarted_at.elapsed());
    display.print_line(&format!("the witness is on standby again after {elapsed}"));
    Ok(())
}

/// Waits until member `id` reports that the witness is in `state`. On standby, the member must also
/// report that both sites hold every write (`redundant`), and otherwise that they do not.
async fn wait_for_witness(cluster: &Cluster, id: u64, state: WitnessState) -> Result<(), Failure> {
    #[derive(serde::Deserialize)]
    struct Report {
        witness: WitnessStatus,
    }

    let expected = (state, Some(state == WitnessState::Standby));
    let start = Instant::now();
    while start.elapsed() < STEP_TIMEOUT {
        let response = cluster.send(id, &ClientRequest::get("/v1/status"), STEP_TIMEOUT).await;
        let report = response.ok().and_then(|response| response.json::<Report>());
        if report.is_some_and(|Report { witness }| (witness.state, witness.redundant) == expected) {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(format!("the witness did not reach the state {state:?} within {STEP_TIMEOUT:?}").into())
}

async fn put(cluster: &Cluster, to: &[Endpoint], key: &str, value: &str) -> Result<(), Failure> {
    let request = ClientRequest::put(key, value.to_owned(), Some(key.into()));
    match cluster.client().send_with_retries(to, &request, STEP_TIMEOUT).await?.status {
        StatusCode::OK => Ok(()),
        status => Err(format!("a write failed with {status}").into()),
    }
}

/// Fails unless the state of member `id` has this value.
async fn check_value(cluster: &Cluster, id: u64, key: &str, value: &str) -> Result<(), Failure> {
    let request = ClientRequest::get(format!("/v1/kv/{key}"));
    let endpoints = std::slice::from_ref(cluster.endpoint(id));
    let response = cluster.client().send_with_retries(endpoints, &request, STEP_TIMEOUT).await?;
    if response.body == value.as_bytes() {
        return Ok(());
    }
    Err(format!("member {id} has lost a key: it responded with {}", response.status).into())
}

/// Counts the marker in the files of each member. Fails unless the marker is found on both data
/// members, which proves that the search works, and nowhere on the witness.
async fn search_files(
    cluster: &mut Cluster,
    marker: &str,
    display: &Display,
) -> Result<(), Failure> {
    let commit = cluster.status(NORTH.id).await.ok_or("member 1 does not respond")?.commit;
    let last = cluster.caught_up(WITNESS, commit, STEP_TIMEOUT).await?.last;
    display.print_line(&format!("the witness's log has {last} entries"));

    display.print_line(&format!("searching each member's files for {marker}"));
    let sites = [NORTH, SOUTH, Site { id: WITNESS, name: "witness" }];
    for site in sites {
        cluster.kill(site.id)?;
    }

    for Site { id, name } in sites {
        let mut found = Matches::default();
        for path in [format!("node{id}"), format!("node{id}.log")] {
            found.search(&cluster.directory().join(path), marker)?;
        }

        let Matches { count, files, bytes } = found;
        let member = format!("member {id} ({name})");
        let size = ByteSize(bytes);
        display.print_line(&format!("{member:<26}{count:>8} matches in {files} files ({size})"));
        if (count == 0) != (id == WITNESS) {
            return Err(format!("{member} has {count} matches; please report this as a bug").into());
        }
    }

    display.print_line("the witness's files contain none of the data");
    display.print_line("");
    Ok(())
}

/// The totals of a search.
#[derive(Default)]
struct Matches {
    count: usize,
    files: usize,
    bytes: u64,
}

impl Matches {
    /// Searches a file, or all files below a directory.
    fn search(&mut self, path: &Path, marker: &str) -> std::io::Result<()> {
        if path.is_dir() {
            for entry in path.read_dir()? {
                self.search(&entry?.path(), marker)?;
            }
            return Ok(());
        }

        let content = std::fs::read(path)?;
        self.count += String::from_utf8_lossy(&content).matches(marker).count();
        self.files += 1;
        self.bytes += content.len() as u64;
        Ok(())
    }
}
