//! [`Budget`]: the memory for the bodies of all requests and responses in flight.
//!
//! A body reserves all of its bytes at once, so admitted work always finishes, and new work waits
//! in order of arrival. Small bodies are exempt, because the connection limit bounds their sum.

use super::Context;
use crate::limits::BODIES_BYTES_MAX;
use crate::limits::HttpLimit;
use crate::web::response::Problem;
use axum::body::{Body, Bytes, HttpBody};
use axum::response::Response;
use base64::prelude::{BASE64_STANDARD, Engine};
use holm_runtime::handle::read::{ReadOptions, ReadResult};
use holm_runtime::store::Store;
use hyper::body::{Frame, SizeHint};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::task::{self, Poll};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

/// The size up to which a body is exempt, and a value is not shared.
pub(super) const SMALL_BYTES_MAX: usize = 8 << 10;
/// The part of a response that is copied into its connection's send buffer.
const BUFFERED_BYTES_MAX: usize = 32 << 10;
/// The time for which an upload or a download waits for memory.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// The reservation of a download that is produced as the client reads it.
const DOWNLOAD_BYTES: usize = 2 << 20;
/// The estimated size of the JSON around the name of a listed item.
const ITEM_OVERHEAD_BYTES: usize = 64;
/// Before a read is repeated, it reserves an extra quarter of the size of its previous result.
const GROWTH_MARGIN_DIVISOR: usize = 4;
/// A read that waits for memory leaves a quarter of its remaining time for the next attempt.
const RETRY_TIME_DIVISOR: u32 = 4;

#[derive(Debug)]
pub(super) struct Budget {
    bytes_max: usize,
    /// One permit for each free byte.
    total: Arc<Semaphore>,
    /// The part that responses may use, so that slow readers can't block writes.
    responses: Arc<Semaphore>,
    /// The large values in flight, by address and length. All reads of one revision of a key
    /// return the store's own buffer.
    values: Mutex<BTreeMap<(usize, usize), Weak<SharedValue>>>,
}

/// Equally many permits of `responses` and `total`.
type Credit = [OwnedSemaphorePermit; 2];

/// The memory that one response occupies. The default reserves nothing.
#[derive(Clone, Debug, Default)]
pub(super) struct Reservation(Option<Arc<Credit>>);

/// A large value, which is counted and encoded once for all responses that contain it.
#[derive(Debug)]
pub(super) struct SharedValue {
    raw: Bytes,
    base64: OnceLock<Bytes>,
    _reservation: Reservation,
}

/// The contents of a response that a read has copied from the state.
#[derive(Default)]
pub(super) struct Demand {
    pub(super) bytes: usize,
    values: Vec<Bytes>,
}

/// A granted [`Demand`].
#[derive(Default)]
pub(super) struct Allocation {
    pub(super) reservation: Reservation,
    /// The large values, in the order in which they were added.
    pub(super) values: Vec<Arc<SharedValue>>,
}

impl Default for Budget {
    fn default() -> Self {
        Self::new(BODIES_BYTES_MAX)
    }
}

impl Budget {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            total: Arc::new(Semaphore::new(bytes_max)),
            responses: Arc::new(Semaphore::new(response_share(bytes_max))),
            values: Mutex::default(),
        }
    }

    /// Returns true if nothing is free, which is always the case while a body waits.
    pub(super) fn is_exhausted(&self) -> bool {
        self.total.available_permits() == 0
    }

    /// Reserves memory for a request body. Fails with 503 if none becomes free in time.
    pub(super) async fn reserve_upload(
        &self,
        bytes: usize,
    ) -> Result<OwnedSemaphorePermit, Problem> {
        let permit = Arc::clone(&self.total).acquire_many_owned(permits(bytes));
        match timeout(WAIT_MAX, permit).await {
            Ok(Ok(permit)) => Ok(permit),
            _ => Err(self.refusal()),
        }
    }

    /// Reserves memory for a streamed response. Fails with 503 if none becomes free in time.
    pub(super) async fn reserve_download(&self) -> Result<Reservation, Problem> {
        let permits = self.wait(DOWNLOAD_BYTES, WAIT_MAX).await?;
        Ok(Reservation(Some(permits.into())))
    }

    /// Reserves memory for the finished response to a read. Fails with 503 at once if too little is
    /// free, because the response would occupy its memory during a wait.
    pub(super) fn admit(&self, response: Response) -> Result<Response, Problem> {
        let bytes = usize::try_from(response.body().size_hint().lower()).unwrap_or(usize::MAX);
        let reservation = self.try_reserve(bytes, None).ok_or_else(|| self.refusal())?;
        Ok(reservation.attach(response))
    }

    /// Returns the permits that a response needs. One that exceeds the responses' whole share of
    /// the budget takes all of that share, and is thus sent alone.
    fn response_permits(&self, bytes: usize) -> u32 {
        permits(bytes.min(response_share(self.bytes_max)))
    }

    /// Waits up to `limit` for `bytes` of memory for a response, which counts against both the
    /// responses' share and the total budget.
    async fn wait(&self, bytes: usize, limit: Duration) -> Result<Credit, Problem> {
        let acquire = |from: &Arc<Semaphore>| {
            Arc::clone(from).acquire_many_owned(self.response_permits(bytes))
        };
        let both = async {
            let share = acquire(&self.responses).await.ok()?;
            let total = acquire(&self.total).await.ok()?;
            Some([share, total])
        };
        timeout(limit, both).await.ok().flatten().ok_or_else(|| self.refusal())
    }

    /// Reserves `bytes` for a response without waiting. Takes them from `credit`, the permits of an
    /// earlier wait, or else from the free memory. Releases the rest of the credit.
    fn try_reserve(&self, bytes: usize, credit: Option<Credit>) -> Option<Reservation> {
        if bytes <= SMALL_BYTES_MAX {
            return Some(Reservation::default());
        }

        let count = self.response_permits(bytes);
        let split = |[mut share, mut total]: Credit| {
            Some([share.split(count as usize)?, total.split(count as usize)?])
        };
        let acquire = |from: &Arc<Semaphore>| Arc::clone(from).try_acquire_many_owned(count).ok();
        let from_free = || Some([acquire(&self.responses)?, acquire(&self.total)?]);

        let permits = credit.and_then(split).or_else(from_free)?;
        Some(Reservation(Some(permits.into())))
    }

    /// Reserves the memory that a response demands, or returns the number of bytes to wait for.
    /// `credit` holds the permits of an earlier wait.
    fn allocate(&self, demand: Demand, credit: Option<Credit>) -> Result<Allocation, usize> {
        if demand.values.is_empty() && demand.bytes <= SMALL_BYTES_MAX {
            return Ok(Allocation::default());
        }

        // Entries outlive their values, so prune the map once it has twice as many entries as large
        // values fit in the budget.
        let mut in_flight = self.values.lock().unwrap_or_else(PoisonError::into_inner);
        if in_flight.len() > 2 * self.bytes_max / SMALL_BYTES_MAX {
            in_flight.retain(|_, value| value.strong_count() > 0);
        }

        // Each response fills a send buffer of its own, even if it shares all its values.
        let response_bytes = demand.bytes + demand.values.iter().map(Bytes::len).sum::<usize>();
        let buffered_bytes = response_bytes.min(BUFFERED_BYTES_MAX);

        // A value that another response already holds (`Ok`) needs no further memory.
        let identity = |raw: &Bytes| (raw.as_ptr().addr(), raw.len());
        let find = |raw| in_flight.get(&identity(&raw)).and_then(Weak::upgrade).ok_or(raw);
        let found: Vec<_> = demand.values.into_iter().map(find).collect();
        let new = found.iter().filter_map(|value| value.as_ref().err());
        let bytes = demand.bytes + new.map(Bytes::len).sum::<usize>();
        let bytes = bytes.max(buffered_bytes);
        let reservation = self.try_reserve(bytes, credit).ok_or(bytes)?;

        // Register the new values, so that later responses can share them.
        let mut share = |raw| {
            let base64 = OnceLock::new();
            let value = Arc::new(SharedValue { raw, base64, _reservation: reservation.clone() });
            in_flight.insert(identity(&value.raw), Arc::downgrade(&value));
            value
        };
        let values = found.into_iter().map(|value| value.unwrap_or_else(&mut share)).collect();
        Ok(Allocation { reservation, values })
    }

    /// Builds the 503 response for an exhausted budget.
    fn refusal(&self) -> Problem {
        let detail = format!(
            "the requests and responses in flight exceed http_bodies_bytes_max = {} bytes",
            self.bytes_max
        );
        Problem::unavailable(detail, "try again later; nothing was changed")
            .with_limit(HttpLimit::BodiesBytes)
    }
}

/// Returns the three quarters of the budget that responses may use.
const fn response_share(bytes_max: usize) -> usize {
    bytes_max / 4 * 3
}

/// Converts a size into semaphore permits, one per byte.
fn permits(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

impl Context {
    /// Reads data for a response, and reserves its memory. `read` adds the size of its result to
    /// the `Demand`.
    ///
    /// The state machine's task runs many reads in a row, so a result that exceeds the budget is
    /// dropped right there. The read is repeated with `credit`, the memory reserved by waiting.
    pub(super) async fn read_within_budget<R: Send + 'static>(
        &self,
        mut options: ReadOptions,
        mut read: impl Fn(&Store, &mut Demand) -> R + Send + 'static,
    ) -> Result<(ReadResult<R>, Allocation), Problem> {
        let mut credit = None;
        loop {
            let budget = Arc::clone(&self.gate.budget);
            let started = Instant::now();
            let attempt = move |state: &Store| {
                let mut demand = Demand::default();
                let value = read(state, &mut demand);
                match budget.allocate(demand, credit) {
                    Ok(allocation) => Ok((value, allocation)),
                    // The attempt owns `read`, so it hands the function back for the next attempt.
                    Err(bytes) => Err((bytes, read)),
                }
            };

            let ReadResult { value, index } = self.read(options, attempt).await?;
            let bytes = match value {
                Ok((value, allocation)) => return Ok((ReadResult { value, index }, allocation)),
                Err((bytes, returned_read)) => {
                    read = returned_read;
                    bytes
                }
            };

            // Leave time for the next read, and room for its result, which may have grown by then.
            let limit = options.timeout.unwrap_or_else(|| self.node.request_timeout());
            let remaining = || limit.saturating_sub(started.elapsed());
            let bytes_with_margin = bytes + bytes / GROWTH_MARGIN_DIVISOR;
            let wait_limit = remaining() / RETRY_TIME_DIVISOR * (RETRY_TIME_DIVISOR - 1);
            let wait = self.gate.budget.wait(bytes_with_margin, wait_limit);
            credit = Some(Box::pin(wait).await?);
            options.timeout = Some(remaining());
        }
    }
}

impl Demand {
    /// Adds a value. A large one is listed separately, so that responses can share its memory.
    pub(super) fn add_value(&mut self, value: &Bytes) {
        if value.len() > SMALL_BYTES_MAX {
            self.values.push(value.clone());
        } else {
            self.bytes += value.len();
        }
    }

    /// Adds the name of a listed item, with its share of the JSON around it.
    pub(super) const fn add_name(&mut self, name: &str) {
        self.bytes += name.len() + ITEM_OVERHEAD_BYTES;
    }
}

impl Reservation {
    /// Keeps the reservation until the last byte of the response is sent.
    pub(super) fn attach(self, response: Response) -> Response {
        if self.0.is_none() {
            return response;
        }
        response.map(|body| Body::new(ReservedBody { body, reservation: self }))
    }
}

/// A response body whose frames keep its memory reserved.
struct ReservedBody {
    body: Body,
    reservation: Reservation,
}

impl HttpBody for ReservedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = Pin::new(&mut self.body).poll_frame(cx);

        // The connection drops the body before it has sent the last frame.
        frame.map_ok(|frame| frame.map_data(|bytes| with_guard(bytes, self.reservation.clone())))
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Allocation {
    /// Returns the first large value, if any. The memory stays reserved while the result lives.
    pub(super) fn into_value(self) -> Option<Bytes> {
        let raw = self.values.first()?.raw.clone();
        Some(with_guard(raw, self))
    }
}

impl SharedValue {
    /// Returns the value in base64, which is encoded on first use. The value's memory stays
    /// reserved while the result lives.
    pub(super) fn base64(self: Arc<Self>) -> Bytes {
        let encoded = self.base64.get_or_init(|| BASE64_STANDARD.encode(&self.raw).into());
        with_guard(encoded.clone(), self)
    }
}

/// Returns the same bytes, which now keep `guard` alive.
fn with_guard(bytes: Bytes, guard: impl Send + 'static) -> Bytes {
    struct Guarded<G> {
        bytes: Bytes,
        _guard: G,
    }

    impl<G> AsRef<[u8]> for Guarded<G> {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }

    Bytes::from_owner(Guarded { bytes, _guard: guard })
}
