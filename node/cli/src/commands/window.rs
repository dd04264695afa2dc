//! [`Window`]: decides how many requests of a bulk transfer are in flight.
//!
//! A long link needs many, to stay busy. On a thin link they would only wait in a queue, where they
//! time out and delay other clients. So the window starts with one request, and grows only for as
//! long as that does not make the responses much slower.

use super::Failure;
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

/// Each request in flight has a connection of its own.
pub(super) const REQUESTS_MAX: usize = 32;
/// No request starts while this much is in flight. If the link then slows down to 256 kbit/s, the
/// bodies still arrive within a member's default `http_body_timeout_ms`.
pub(super) const BYTES_MAX: usize = 640 << 10;
/// The wait in a queue that is allowed even on the shortest link.
const QUEUE_TIME_MIN: Duration = Duration::from_millis(20);
/// Half of the time after which a request is repeated at another member.
const TARGET_LATENCY_MAX: Duration = Duration::from_millis(1_500);

#[derive(Default)]
pub(super) struct Window {
    /// Makes the requests start in the order of their arrival.
    turn: Mutex<()>,
    state: watch::Sender<State>,
}

#[derive(Default)]
struct State {
    requests: usize,
    bytes: usize,
    bytes_limit: usize,
    /// The total size of the requests that have ended.
    delivered_bytes: u64,
    latency_min: Option<Duration>,
    failure: Option<Failure>,
}

impl Window {
    /// Waits for space, and then makes a request of this size. Once a request has failed, those
    /// that have not started fail in the same way.
    pub(super) async fn send<T>(
        &self,
        bytes: usize,
        request: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let delivered_before = self.enter(bytes).await?;
        let start = Instant::now();
        let result = request.await;

        self.state.send_modify(|state| {
            state.requests -= 1;
            state.bytes -= bytes;
            state.delivered_bytes += bytes as u64;
            state.adapt(bytes, state.delivered_bytes - delivered_before, start.elapsed());

            if let Err(failure) = &result {
                state.failure.get_or_insert_with(|| failure.clone());
            }
        });
        result
    }

    /// Fails the requests that have not started.
    pub(super) fn close(&self) {
        self.state.send_modify(|state| {
            state.failure.get_or_insert_with(|| "the transfer has ended".into());
        });
    }

    /// Takes space for a request, and returns the bytes that were delivered so far.
    async fn enter(&self, bytes: usize) -> Result<u64, Failure> {
        let _turn = self.turn.lock().await;
        let mut changes = self.state.subscribe();
        let is_decided = |state: &State| state.failure.is_some() || state.has_space();
        if let Some(failure) = &changes.wait_for(is_decided).await?.failure {
            return Err(failure.clone());
        }

        self.state.send_modify(|state| {
            state.requests += 1;
            state.bytes += bytes;
        });
        Ok(self.state.borrow().delivered_bytes)
    }
}

impl State {
    const fn has_space(&self) -> bool {
        self.requests == 0 || self.requests < REQUESTS_MAX && self.bytes < self.bytes_limit
    }

    /// Sets the limit after a request of this size, during whose `latency` the link has delivered
    /// `delivered_bytes`.
    fn adapt(&mut self, bytes: usize, delivered_bytes: u64, latency: Duration) {
        let latency_min = self.latency_min.map_or(latency, |earlier| earlier.min(latency));
        self.latency_min = Some(latency_min);

        // At its current rate, the link delivers this much within the target.
        let target = (2 * latency_min + QUEUE_TIME_MIN).min(TARGET_LATENCY_MAX);
        let capacity =
            u128::from(delivered_bytes) * target.as_micros() / latency.as_micros().max(1);

        // A rate limiter lets a first burst pass at full speed, so the limit grows step by step.
        let capacity = usize::try_from(capacity).unwrap_or(usize::MAX);
        self.bytes_limit = capacity.min(self.bytes_limit + bytes).min(BYTES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;
    use std::cell::Cell;
    use tokio::time::sleep;

    const THIN_LINK_BYTES_PER_SECOND: u64 = 32_000;

    /// Sends 1,000 requests over a simulated link. Returns the total and the longest latency.
    async fn transfer(bytes: usize, round_trip_ms: u64, bytes_per_second: u64) -> [Duration; 2] {
        let transmission = Duration::from_micros(bytes as u64 * 1_000_000 / bytes_per_second);
        let (window, link, start) = (Window::default(), Mutex::new(()), Instant::now());

        let request = async || {
            let start = Instant::now();
            let link = link.lock().await;
            sleep(transmission).await;
            drop(link);
            sleep(Duration::from_millis(round_trip_ms)).await;
            Ok(start.elapsed())
        };
        let latencies = join_all((0..1_000).map(|_| window.send(bytes, request()))).await;
        [start.elapsed(), latencies.into_iter().flatten().max().unwrap()]
    }

    #[tokio::test(start_paused = true)]
    async fn long_link_has_many_requests_in_flight() {
        for round_trip_ms in [50, 1_200] {
            let [total, _] = transfer(20_000, round_trip_ms, 20_000_000).await;
            let round_trips = total.as_millis() / u128::from(round_trip_ms);
            assert!((1_000 / REQUESTS_MAX as u128..50).contains(&round_trips), "{round_trips}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn thin_link_has_a_short_queue() {
        for bytes in [2_000, 20_000, 40_000, 60_000, 130_000, 1_000_000] {
            let [_, latency] = transfer(bytes, 50, THIN_LINK_BYTES_PER_SECOND).await;
            let alone =
                Duration::from_millis(52 + bytes as u64 * 1_000 / THIN_LINK_BYTES_PER_SECOND);
            assert!(latency <= alone.max(2 * TARGET_LATENCY_MAX), "{bytes} bytes: {latency:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn no_request_starts_after_a_failure() {
        let (window, started) = (Window::default(), Cell::new(0));
        let request = async || {
            started.set(started.get() + 1);
            Err::<(), _>(Failure::from("refused"))
        };

        let results = join_all((0..3).map(|_| window.send(1, request()))).await;
        assert!(results.iter().all(|it| it.as_ref().is_err_and(|it| it.message == "refused")));
        assert_eq!(started.get(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn closing_spares_only_the_request_in_flight() {
        let window = Window::default();
        let request = async || {
            sleep(Duration::from_secs(1)).await;
            window.close();
            Ok(())
        };

        let results = join_all((0..2).map(|_| window.send(1, request()))).await;
        assert!(matches!(results[..], [Ok(()), Err(_)]));
    }
}
