//! The round-trip time of a small control message. [`measure`] interleaves the routes.

use crate::members::{self, Endpoint, Links};
use bytes::Bytes;
use holm_benches::harness::{Harness, Subject};
use holm_benches::{Result, csv, median, percentile};
use holm_raft_core::NodeId;
use holm_transport::Relaying;
use std::cell::RefCell;
use std::time::Instant;
use tokio::runtime::Runtime;

const ROUND_TRIPS: usize = 500;
const MESSAGE: Bytes = Bytes::from_static(&[7; 128]);
const MICROS_PER_SECOND: f64 = 1e6;
const P99_PERMILLE: usize = 990;

/// The route between members 1 and 3 of a three-member cluster.
#[derive(Clone, Copy)]
enum Route {
    RelayingOff,
    RelayingOn,
    Relayed,
}

impl Route {
    const ALL: [Self; 3] = [Self::RelayingOff, Self::RelayingOn, Self::Relayed];

    const fn name(self) -> &'static str {
        match self {
            Self::RelayingOff => "direct, relaying off",
            Self::RelayingOn => "direct, relaying on",
            Self::Relayed => "relayed",
        }
    }

    async fn open(self, links: Links) -> [Endpoint; 3] {
        match self {
            Self::RelayingOff => {
                members::start_members(links, Relaying::Off, members::full_mesh).await
            }
            Self::RelayingOn => {
                members::start_members(links, Relaying::On, members::full_mesh).await
            }
            Self::Relayed => members::start_members(links, Relaying::On, members::chain).await,
        }
    }
}

/// The state that the rounds on one route share.
struct Measurement {
    route: Route,
    /// The members, which the first round starts.
    members: RefCell<Option<[Endpoint; 3]>>,
    round_trip_micros: RefCell<Vec<f64>>,
}

impl Measurement {
    fn new(route: Route) -> Self {
        Self { route, members: RefCell::default(), round_trip_micros: RefCell::default() }
    }

    /// Runs one round, and returns the round trips per second at its median time.
    fn add_round(&self, runtime: &Runtime, links: Links) -> Result<f64> {
        let members =
            self.members.take().unwrap_or_else(|| runtime.block_on(self.route.open(links)));

        // On a worker thread, where a node would run.
        let (members, times) = runtime.block_on(runtime.spawn(run_round(members)))?;
        self.members.replace(Some(members));

        self.round_trip_micros.borrow_mut().extend_from_slice(&times);
        Ok(MICROS_PER_SECOND / median(times))
    }

    /// Prints and records the p50 and p99 of all round trips.
    fn report(&self, case: &str) {
        // `median` sorts the times, as `percentile` requires.
        let mut times = self.round_trip_micros.take();
        let p50 = median(&mut times);
        let p99 = percentile(&times, P99_PERMILLE);

        let name = self.route.name();
        println!("  {name:<32}p50 {p50:.1} us, p99 {p99:.1} us");
        csv::record(case, name, "p50, us", &[p50]);
        csv::record(case, name, "p99, us", &[p99]);
    }
}

/// Measures the round trips per second of each route, and reports their p50 and p99 times.
pub(crate) fn measure(harness: &mut Harness, runtime: &Runtime, links: Links) -> Result<()> {
    let measurements = Route::ALL.map(Measurement::new);
    let runs = measurements.each_ref().map(|measurement| {
        (measurement.route.name(), move || measurement.add_round(runtime, links))
    });

    let case = format!("round_trip/{}", links.name());
    let subjects = runs.each_ref().map(|(name, run)| -> Subject<'_> { (name, run) });
    if harness.compare(&case, "round trips per second", subjects)?.is_some() {
        for measurement in &measurements {
            measurement.report(&case);
        }
    }

    // The members' tasks need the runtime to stop.
    let _context = runtime.enter();
    for measurement in &measurements {
        measurement.members.take();
    }
    Ok(())
}

/// Returns the members, and the times of their round trips in microseconds.
async fn run_round(mut members: [Endpoint; 3]) -> ([Endpoint; 3], Vec<f64>) {
    let [one, _, three] = &mut members;
    let mut times = Vec::new();
    for _ in 0..ROUND_TRIPS {
        times.push(round_trip_micros(one, three).await);
    }
    (members, times)
}

async fn round_trip_micros(one: &mut Endpoint, three: &mut Endpoint) -> f64 {
    let start_time = Instant::now();
    one.transport.send_control(NodeId(3), MESSAGE).expect("a route exists");
    three.next_message().await;
    three.transport.send_control(NodeId(1), MESSAGE).expect("a route exists");
    one.next_message().await;
    start_time.elapsed().as_secs_f64() * MICROS_PER_SECOND
}
