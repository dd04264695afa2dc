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

/// Measures the round trips per second of each route, and reports their p50 and p99 times.
pub(crate) fn measure(harness: &mut Harness, runtime: &Runtime, links: Links) -> Result<()> {
    let routes = Route::ALL.map(|route| (route, RefCell::new(None), RefCell::new(Vec::new())));
    let runs = routes.each_ref().map(|(route, members, times)| {
        (route.name(), move || {
            let opened = members.take().unwrap_or_else(|| runtime.block_on(route.open(links)));
            // On a worker thread, where a node would run.
            let (opened, round) = runtime.block_on(runtime.spawn(run_round(opened)))?;
            members.replace(Some(opened));
            times.borrow_mut().extend_from_slice(&round);
            Ok(1e6 / median(round))
        })
    });
    let case = format!("round_trip/{}", links.name());
    let subjects = runs.each_ref().map(|(name, run)| -> Subject<'_> { (name, run) });
    if harness.compare(&case, "round trips per second", subjects)?.is_some() {
        for (route, _, times) in &routes {
            let mut times = times.take();
            let (p50, p99) = (median(&mut times), percentile(&times, 990));
            println!("  {:<32}p50 {p50:.1} us, p99 {p99:.1} us", route.name());
            csv::record(&case, route.name(), "p50, us", &[p50]);
            csv::record(&case, route.name(), "p99, us", &[p99]);
        }
    }
    // The members' tasks need the runtime to stop.
    let _context = runtime.enter();
    routes.iter().for_each(|(_, members, _)| drop(members.take()));
    Ok(())
}

/// Returns the members, and the times of their round trips in microseconds.
async fn run_round(mut members: [Endpoint; 3]) -> ([Endpoint; 3], Vec<f64>) {
    let ([one, _, three], mut times) = (&mut members, Vec::new());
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
    start_time.elapsed().as_secs_f64() * 1e6
}
