//! `GET /v1/kv`: lists keys, or returns the changes since the cursor of an earlier response. If
//! there are no changes, the request long-polls until a key changes or the timeout approaches.

use super::cursor::SinceCursor;
use super::long_polls;
use super::page_body::PageBody;
use super::selection::Selection;
use crate::http::App;
use crate::http::budget::{Allocation, Demand};
use crate::http::cluster::monitoring::diverged_error;
use crate::http::input::Query;
use crate::limits::Slot;
use crate::web::access::Grant;
use crate::web::response::{Problem, index_header};
use axum::body::{Body, Bytes};
use axum::extract::{Extension, RawQuery, State};
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use holm_runtime::courier::CourierError;
use holm_runtime::handle::read::{Consistency, ReadOptions, ReadResult};
use holm_runtime::health::status::Role;
use holm_runtime::store::Store;
use holm_runtime::store::page::{Cursor, Page};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The most keys in a page that counts as small.
const SMALL_PAGE_KEYS_MAX: usize = 8;

/// A page that is not encoded yet, so that the caller can choose the thread for that.
pub(crate) struct PageResponse {
    query: ChangesQuery,
    app: App,
    read: PageRead,
}

/// The parameters of one attempt to serve a request.
struct ChangesQuery {
    selection: Selection,
    has_values: bool,
    consistency: Consistency,
    deadline: Instant,
    /// The time at which to stop long-polling and perform the final confirming read.
    final_read_at: Instant,
    /// This member's epoch, or `None` while the member belongs to no cluster.
    epoch: Option<u64>,
    /// The revision at which the client's previous page was read. The next page must not come from
    /// an older state.
    min_revision: u64,
    /// The courier whose imported keys are requested, or `None` for the cluster's own keys.
    courier: Option<String>,
    /// The generation of the courier's keys, which changes with each reset. 0 for the cluster's own
    /// keys.
    generation: u64,
    /// The client's connection, unless another member has forwarded the request.
    connection: Option<Arc<Slot>>,
}

/// The reason why an attempt produced no response.
enum AttemptError {
    Problem(Problem),
    /// The courier was reset or removed, or the member's epoch changed, during the attempt. The
    /// request must be restarted.
    HistoryChanged,
}

impl From<Problem> for AttemptError {
    fn from(problem: Problem) -> Self {
        Self::Problem(problem)
    }
}

/// A page of keys and the log index at which it was read. The page is `None` if this member is
/// behind the client's cursor.
type PageRead = ReadResult<Option<ReservedPage>>;

/// A page of keys for whose response memory is reserved.
struct ReservedPage {
    page: Page,
    expiries: Expiries,
    allocation: Allocation,
}

/// The expiry times of the keys on a page that have a TTL, in log time.
type Expiries = BTreeMap<String, Duration>;

/// Handles `GET /v1/kv`: lists keys, or long-polls for the changes after the client's cursor
/// `since`. With `of`, serves the keys imported from a remote cluster.
///
/// Revisions are comparable only within one epoch, which changes when this cluster is recovered or
/// restored, and one generation, which changes when the imported keys are replaced. If either
/// changes during the request, the attempt is restarted.
pub(crate) async fn changes(
    State(app): State<App>,
    connection: Option<Extension<Arc<Slot>>>,
    RawQuery(query): RawQuery,
    Extension(grant): Extension<Grant>,
) -> Result<PageResponse, Problem> {
    let allowed_params =
        [&["prefix", "key", "since", "of", "values"][..], &Query::READ_PARAMS].concat();
    let query = Query::parse(query.as_deref(), &allowed_params)?;
    let selection = Selection::new(&grant, query.key_filter()?)?;
    let has_values = query.get("values").is_none() || query.flag("values")?;
    let since = query.since()?.and_then(|since| selection.import_cursor(since));
    let ReadOptions { consistency, timeout } = query.read_options()?;

    // Changes after a cursor are read from local state without ReadIndex. A member whose log has
    // diverged from the leader's would serve wrong data, so reject the request here.
    if consistency != Consistency::Local && app.node.status().borrow().role() == Role::Diverged {
        return Err(diverged_error(app.node.id()));
    }

    // A long poll ends early enough to leave time for a final read at the requested consistency.
    let time_limit = timeout.unwrap_or_else(|| app.node.request_timeout());
    let now = Instant::now();
    let final_read_at = now + long_polls::wait_time(time_limit);
    let deadline = now + time_limit;

    // The next page must not come from an older state than the client's previous page.
    let min_revision = since.as_ref().map_or(0, |cursor| cursor.min_revision);

    loop {
        // `history()` returns the epoch, or `None` while this member belongs to no cluster.
        let epoch = app.node.system().history();
        let consistency = match &since {
            // The cursor is from another epoch, so the listing restarts, which may need a stronger
            // consistency level.
            Some(since) if epoch.is_some_and(|epoch| epoch != since.epoch) => {
                consistency_for_reset(&app, since, consistency)
            }
            _ => consistency,
        };

        let mut attempt_query = ChangesQuery {
            selection: selection.clone(),
            has_values,
            consistency,
            deadline,
            final_read_at,
            epoch,
            min_revision,
            courier: query.courier(),
            // A placeholder: the real generation is read next.
            generation: 0,
            connection: connection.as_deref().cloned(),
        };
        attempt_query.generation = attempt_query.read_generation(&app).await?;

        match attempt_query.attempt(&app, since.clone()).await {
            Ok(read) => return Ok(PageResponse { query: attempt_query, app, read }),
            Err(AttemptError::Problem(problem)) => return Err(problem),
            Err(AttemptError::HistoryChanged) => {}
        }
    }
}

/// Returns the consistency level for a client whose cursor is from another epoch (cluster history),
/// and whose listing must therefore restart.
///
/// Each recovery or restore starts a new epoch. Epochs are partly random, so this member can't be
/// sure whether the cursor or its own state is the outdated one.
fn consistency_for_reset(app: &App, since: &SinceCursor, requested: Consistency) -> Consistency {
    match requested {
        // The `at_least` index belongs to the other epoch too, and this log may never reach it.
        Consistency::From(_) => Consistency::Linearizable,
        // A recent confirmation may precede the recovery.
        Consistency::Bounded(_) => Consistency::Linearizable,
        // This member may be left over from before a recovery. A read through a leader prevents it
        // from replacing the client's newer data with stale data.
        Consistency::Local if app.node.system().may_precede(since.epoch) => {
            Consistency::Linearizable
        }
        other => other,
    }
}

/// Returns the generation of the keys that `courier` has imported from a remote cluster, or 0 if no
/// courier is given. The generation increases each time a reset replaces those keys.
fn courier_generation(store: &Store, courier: Option<&str>) -> Result<u64, CourierError> {
    courier.map_or(Ok(0), |name| Ok(store.couriers().get(name)?.generation()))
}

fn member_behind_error() -> Problem {
    let detail = "this member is behind the response that `since` came from";
    Problem::unavailable(detail, "try another member, or omit consistency")
}

impl ChangesQuery {
    /// Reads the generation of the requested keys: the number that increases each time the keys
    /// imported from a remote cluster are replaced. Returns 0 for the cluster's own keys.
    async fn read_generation(&self, app: &App) -> Result<u64, Problem> {
        let Some(courier) = self.courier.clone() else { return Ok(0) };
        let read = move |store: &Store| courier_generation(store, Some(&courier));
        Ok(app.read(self.options(self.consistency), read).await?.value?)
    }

    /// Serves the request from the client's cursor `since`, long-polling if nothing has changed.
    ///
    /// Lists the keys from the beginning if there is no cursor, or if the cursor's revisions are
    /// obsolete: the cluster was recovered or restored (another epoch), or the imported keys were
    /// replaced (another generation). Returns 503 if a local read finds that this member is behind
    /// the cursor.
    async fn attempt(
        &self,
        app: &App,
        since: Option<SinceCursor>,
    ) -> Result<PageRead, AttemptError> {
        let Some(since) = since else { return self.read_final_page(app, None).await };

        // `self.epoch` is `None` while this member belongs to no cluster. A cursor records that as
        // 0.
        if since.epoch != self.epoch.unwrap_or(0) {
            if self.epoch.is_none() && self.consistency == Consistency::Local {
                return Err(member_behind_error().into());
            }
            return self.read_final_page(app, None).await;
        }

        // The cursor is from a later generation. Unless the read went through the leader, this
        // member may merely not have applied the latest replacement yet.
        if since.generation > self.generation && !self.reads_through_leader() {
            return Err(member_behind_error().into());
        }
        if since.generation != self.generation {
            return self.read_final_page(app, None).await;
        }

        let mut cursor = since.position;
        match self.wait_for_changes(app, &mut cursor).await? {
            Some(read_result) => Ok(read_result),
            None => self.read_final_page(app, Some(cursor)).await,
        }
    }

    /// Returns the options for a read that must finish by the request's deadline.
    fn options(&self, consistency: Consistency) -> ReadOptions {
        let remaining = self.deadline.saturating_duration_since(Instant::now());
        ReadOptions { consistency, timeout: Some(remaining) }
    }

    /// Long-polls this member's state, and returns the first page of matching keys that changed
    /// after `cursor`. Advances `cursor` past changes to other keys.
    ///
    /// Returns `None` if the wait timed out, the listing must restart, or this member is behind the
    /// cursor. The caller must then do a final read at the requested consistency level.
    async fn wait_for_changes(
        &self,
        app: &App,
        cursor: &mut Cursor,
    ) -> Result<Option<PageRead>, AttemptError> {
        // Register for wake-ups only if the cursor is complete, meaning that the client has seen
        // all changes up to its revision. A client that is still paging through the keys needs an
        // immediate response, even an empty one.
        let connection = self.connection.as_ref();
        let register =
            || app.long_polls.register(app.store(), self.selection.filters.clone(), connection);
        let watcher = cursor.is_complete().then(register).transpose()?;

        // While polling, read local state. `From` is already a local read, with a minimum index.
        let local_consistency = match self.consistency {
            Consistency::From(index) => Consistency::From(index),
            _ => Consistency::Local,
        };

        // In the middle of a listing, this member must be at least as current as the client's
        // previous page. A cursor issued by an older version does not record that page's revision,
        // so the first read uses the requested consistency level instead of a local read.
        let may_lack_min_revision = !cursor.is_complete() && self.min_revision == cursor.revision();
        let mut consistency =
            if may_lack_min_revision { self.consistency } else { local_consistency };

        loop {
            if let Some(watcher) = &watcher {
                watcher.clear_changed();
            }

            let read_result = self.read_page(app, consistency, Some(cursor.clone())).await?;
            match read_result.value.as_ref().map(|reserved| &reserved.page) {
                // `page.reset` means that the listing must restart.
                Some(page) if page.reset => return Ok(None),
                Some(page) if !page.keys.is_empty() => return Ok(Some(read_result)),
                Some(page) => {
                    *cursor = page.next.clone();
                    consistency = local_consistency;
                }
                // This member is behind the cursor. A read through the leader makes it catch up.
                None if consistency == local_consistency && self.reads_through_leader() => {
                    consistency = self.consistency;
                    continue;
                }
                None => return Ok(None),
            }

            let Some(watcher) = &watcher else { return Ok(None) };
            tokio::select! {
                woken = watcher.wait_for_change() => woken?,
                () = tokio::time::sleep_until(self.final_read_at) => {
                    // The watcher's revision refers to the cluster's own keys, so it does not apply
                    // to the keys that a courier has imported from a remote cluster.
                    cursor.skip_to(watcher.unchanged_until().filter(|_| self.courier.is_none()));
                    return Ok(None);
                }
            }
        }
    }

    const fn reads_through_leader(&self) -> bool {
        matches!(self.consistency, Consistency::Linearizable | Consistency::Lease)
    }

    /// Reads the page after `cursor` at the requested consistency level, and returns it even if it
    /// is empty.
    async fn read_final_page(
        &self,
        app: &App,
        cursor: Option<Cursor>,
    ) -> Result<PageRead, AttemptError> {
        let is_bounded = matches!(self.consistency, Consistency::Bounded(_));
        let mut read_result = self.read_page(app, self.consistency, cursor.clone()).await?;

        // The cursor may come from a member that is more current than the bound requires.
        if is_bounded && read_result.value.is_none() {
            read_result = self.read_page(app, Consistency::Linearizable, cursor).await?;
        }
        if read_result.value.is_some() {
            return Ok(read_result);
        }

        if is_bounded || self.reads_through_leader() {
            // Even the leader is behind the cursor, so the cursor is from another cluster. Restart
            // the listing.
            return self.read_page(app, self.consistency, None).await;
        }
        Err(member_behind_error().into())
    }

    /// Reads pages starting at `cursor`, skipping empty ones, and returns the first page with keys
    /// or the last page. The page is `None` if this member is behind the cursor. Fails with
    /// `HistoryChanged` if the cluster's epoch or the generation of the imported keys has changed,
    /// because the cursor's revisions are then obsolete.
    async fn read_page(
        &self,
        app: &App,
        consistency: Consistency,
        mut cursor: Option<Cursor>,
    ) -> Result<PageRead, AttemptError> {
        let has_values = self.has_values;
        let generation = self.generation;
        let mut reset = false;
        loop {
            let filters = self.selection.filters.clone();
            let start = cursor.take();
            let courier = self.courier.clone();

            // `reset` means that the listing has restarted, so the revision of the client's
            // previous page is no longer a lower bound.
            let min_revision = if reset { 0 } else { self.min_revision };

            // The read returns `None` if the imported keys were removed or replaced, and
            // `Some(None)` if this member is behind the cursor.
            let read = move |store: &Store, demand: &mut Demand| {
                let keys = store.keys_of(courier.as_deref()).ok()?;
                if courier_generation(store, courier.as_deref()) != Ok(generation) {
                    return None;
                }

                let mut page = keys.page_from(&filters, start.as_ref(), min_revision);

                // Count the memory that the response needs. If the client wants no values, they
                // become empty instead of `None`, which marks a deleted key.
                for entry in page.iter_mut().flat_map(|page| &mut page.keys) {
                    demand.add_name(&entry.key);
                    match &mut entry.value {
                        Some(value) if has_values => demand.add_value(value),
                        Some(value) => *value = Bytes::new(),
                        None => {}
                    }
                }
                Some(page.map(|page| with_expiries(store, courier.as_deref(), page)))
            };

            let (ReadResult { value, index }, allocation) =
                app.read_within_budget(self.options(consistency), read).await?;

            // `history()` returns the cluster's current epoch.
            let is_same_epoch = app.node.system().history() == self.epoch;
            let mut value = value.filter(|_| is_same_epoch).ok_or(AttemptError::HistoryChanged)?;

            // If an empty page is skipped, the client must still learn of its reset.
            if let Some((page, _)) = &mut value {
                reset |= page.reset;
                page.reset = reset;
                if page.keys.is_empty() && page.more {
                    cursor = Some(page.next.clone());
                    continue;
                }
            }

            let value = value.map(|(page, expiries)| ReservedPage { page, expiries, allocation });
            return Ok(ReadResult { value, index });
        }
    }
}

impl PageResponse {
    /// Whether encoding the page takes less time than passing it to another thread.
    pub(crate) fn is_small(&self) -> bool {
        self.read.value.as_ref().is_none_or(|ReservedPage { page, allocation, .. }| {
            page.keys.len() <= SMALL_PAGE_KEYS_MAX && allocation.values.is_empty()
        })
    }
}

impl IntoResponse for PageResponse {
    /// Encodes the page as JSON, with the cursor for the client's next request.
    fn into_response(self) -> Response {
        let Self { query, app, read: ReadResult { value, index } } = self;

        // The page is `None` only if this member is behind the cursor, and `attempt` turns that
        // case into an error or a new listing.
        let ReservedPage { page, expiries, allocation } = value.expect("a page");
        let Allocation { reservation, values } = allocation;

        let since = SinceCursor {
            // Epoch 0 stands for a member that belongs to no cluster yet.
            epoch: query.epoch.unwrap_or(0),
            generation: query.generation,
            position: page.next.clone(),
            min_revision: page.revision,
        };
        let since = query.selection.export_cursor(since, &page.keys).to_string();

        let ttl_ms = |key: &str| expiries.get(key).map(|expiry| app.ttl_ms(*expiry));
        let body =
            Body::new(PageBody::new(&page, &since, query.has_values.then_some(values), ttl_ms));
        let content_type = [(CONTENT_TYPE, "application/json")];
        reservation.attach((content_type, [index_header(index)], body).into_response())
    }
}

/// Pairs a page with the expiry times of its keys. If `courier` is set, the keys were imported from
/// that remote cluster, and never expire.
fn with_expiries(store: &Store, courier: Option<&str>, page: Page) -> (Page, Expiries) {
    let own_keys = page.keys.iter().filter(|_| courier.is_none()).map(|entry| &entry.key);
    let expiries = own_keys.filter_map(|key| store.expires_at(key).map(|at| (key.clone(), at)));
    let expiries = expiries.collect();
    (page, expiries)
}
