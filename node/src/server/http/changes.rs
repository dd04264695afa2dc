//! `GET /v1/kv`: lists keys, and tells what has changed since an earlier answer. With nothing to
//! tell it waits.

use super::App;
use super::input::Query;
use super::observe::diverged;
use super::since::Since;
use super::waits::Wait;
use crate::web::answer::{Problem, index_header, json_answer};
use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::response::Response;
use base64ct::{Base64, Encoding};
use holm_runtime::cluster::status::Role;
use holm_runtime::courier::Refusal;
use holm_runtime::node::reading::{Consistency, ReadOptions, Seen};
use holm_runtime::state::store::Store;
use holm_runtime::state::store::page::{Found, Page, Place, Wanted};
use serde::Serialize;
use std::time::Duration;
use tokio::time::Instant;

/// How much earlier than the time-out the leader is asked whether anything is missing: a quarter of
/// the time, and at most this.
const CONFIRM_MAX: Duration = Duration::from_secs(1);

/// The answer. The order of the fields is that of the JSON.
#[derive(Serialize)]
struct ChangesJson {
    revision: u64,
    since: String,
    reset: bool,
    more: bool,
    keys: Vec<KeyJson>,
}

/// A key with its value, or without one if it was removed.
#[derive(Serialize)]
struct KeyJson {
    key: String,
    revision: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    removed: bool,
}

/// What a request asks.
struct ChangesQuery {
    wanted: Wanted,
    consistency: Consistency,
    until: Instant,
    /// When to stop waiting, and to make sure that nothing is missing.
    confirm_at: Instant,
    /// The epoch of this member; `None` while it belongs to no cluster.
    epoch: Option<u64>,
    /// The revision that the client's previous page was read at.
    floor: u64,
    /// The courier whose keys are wanted, and their generation.
    of: Option<String>,
    generation: u64,
}

/// Why an attempt has no answer.
enum NoPage {
    Problem(Problem),
    /// The courier was reset or removed meanwhile, or this member has joined a cluster.
    Replaced,
}

impl From<Problem> for NoPage {
    fn from(problem: Problem) -> Self {
        Self::Problem(problem)
    }
}

/// A page at an index of the log; `None` if the member has not come that far.
type Looked = Seen<Option<Page>>;

pub(super) async fn changes(
    State(app): State<App>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let known = ["prefix", "key", "since", "of", "consistency", "at_least", "timeout_ms"];
    let query = Query::parse(query.as_deref(), &known)?;
    let (wanted, since) = (query.wanted()?, query.since()?);
    let ReadOptions { consistency, timeout } = query.read_options()?;
    // Changes after `since` come from the local state, without a read index.
    if consistency != Consistency::Local && app.node.status().borrow().role() == Role::Diverged {
        return Err(diverged(app.node.number()));
    }
    let (within, now) = (timeout.unwrap_or_else(|| app.node.request_timeout()), Instant::now());
    let confirm_at = now + within.saturating_sub(CONFIRM_MAX.min(within / 4));
    let (of, until, floor) = (query.of(), now + within, since.as_ref().map_or(0, |it| it.floor));
    loop {
        let epoch = app.node.system.history();
        let consistency = match &since {
            Some(since) if epoch.is_some_and(|epoch| epoch != since.epoch) => {
                consistency_of_reset(&app, since, consistency)
            }
            _ => consistency,
        };
        let (wanted, of) = (wanted.clone(), of.clone());
        let mut asked = ChangesQuery {
            wanted,
            consistency,
            until,
            confirm_at,
            epoch,
            floor,
            of,
            generation: 0,
        };
        asked.generation = asked.generation(&app).await?;
        match asked.attempt(&app, since.clone()).await {
            Ok(response) => return Ok(response),
            Err(NoPage::Problem(problem)) => return Err(problem),
            Err(NoPage::Replaced) => {}
        }
    }
}

/// How to read for a client whose `since` is from another history. Epochs are partly random, so
/// their order does not say which one is current.
fn consistency_of_reset(app: &App, since: &Since, requested: Consistency) -> Consistency {
    match requested {
        // The index is from that history too, and this log may never reach it.
        Consistency::From(_) => Consistency::Linearizable,
        // A member that a recovery has left behind has no leader, and must not reset the client.
        Consistency::Local if app.node.system.may_precede(since.epoch) => Consistency::Linearizable,
        other => other,
    }
}

/// The generation of a courier's keys; 0 for the store's own.
fn generation_of(store: &Store, of: Option<&str>) -> Result<u64, Refusal> {
    of.map_or(Ok(0), |name| Ok(store.couriers().get(name)?.generation()))
}

fn behind() -> Problem {
    let detail = "this member is behind the answer that `since` is from";
    Problem::unavailable(detail, "ask another member, or leave consistency out")
}

impl ChangesQuery {
    async fn generation(&self, app: &App) -> Result<u64, Problem> {
        let Some(of) = self.of.clone() else { return Ok(0) };
        let look = move |store: &Store| generation_of(store, Some(&of));
        let seen = app.node.read_with(self.options(self.consistency), look).await;
        Ok(seen.map_err(|error| Problem::of_read(&error))?.value?)
    }

    async fn attempt(&self, app: &App, since: Option<Since>) -> Result<Response, NoPage> {
        let Some(since) = since else { return self.confirmed(app, None).await };
        if since.epoch != self.epoch.unwrap_or(0) {
            if self.epoch.is_none() && self.consistency == Consistency::Local {
                return Err(behind().into());
            }
            return self.confirmed(app, None).await;
        }
        if since.generation > self.generation && !self.asks_leader() {
            return Err(behind().into());
        }
        if since.generation != self.generation {
            return self.confirmed(app, None).await;
        }
        let mut place = since.place;
        match self.until_changed(app, &mut place).await? {
            Some(seen) => Ok(self.answer(seen)),
            None => self.confirmed(app, Some(place)).await,
        }
    }

    fn options(&self, consistency: Consistency) -> ReadOptions {
        let left = self.until.saturating_duration_since(Instant::now());
        ReadOptions { consistency, timeout: Some(left) }
    }

    /// Waits until this member has keys to tell of. `None` if there are none up to `place`, or if
    /// the leader has to be asked because the client may miss something else.
    async fn until_changed(&self, app: &App, place: &mut Place) -> Result<Option<Looked>, NoPage> {
        // A client whose copy is not complete needs an answer at once, even an empty one.
        let wait = || app.waits.register(&app.node, self.wanted.clone());
        let wait = place.is_complete().then(wait).transpose()?;
        let own = match self.consistency {
            Consistency::From(index) => Consistency::From(index),
            _ => Consistency::Local,
        };
        // A token from 0.1.1 has no floor: only a leader can confirm that this member has caught up
        // with the earlier pages.
        let may_lack_floor = !place.is_complete() && self.floor == place.revision();
        let mut consistency = if may_lack_floor { self.consistency } else { own };
        loop {
            wait.iter().for_each(Wait::looks);
            let seen = self.look(app, consistency, Some(place.clone())).await?;
            match &seen.value {
                Some(page) if page.reset => return Ok(None),
                Some(page) if !page.keys.is_empty() => return Ok(Some(seen)),
                Some(page) => (*place, consistency) = (page.next.clone(), own),
                // It is behind, and has caught up once a leader has answered.
                None if consistency == own && self.asks_leader() => {
                    consistency = self.consistency;
                    continue;
                }
                None => return Ok(None),
            }
            let Some(wait) = &wait else { return Ok(None) };
            tokio::select! {
                woken = wait.woken() => woken?,
                () = tokio::time::sleep_until(self.confirm_at) => {
                    // That is a revision of the store's own keys.
                    place.skip_to(wait.quiet_until().filter(|_| self.of.is_none()));
                    return Ok(None);
                }
            }
        }
    }

    const fn asks_leader(&self) -> bool {
        matches!(self.consistency, Consistency::Linearizable | Consistency::Lease)
    }

    /// Answers with the state that the client asked for, even if there is nothing to tell.
    async fn confirmed(&self, app: &App, place: Option<Place>) -> Result<Response, NoPage> {
        let seen = self.look(app, self.consistency, place).await?;
        if seen.value.is_some() {
            return Ok(self.answer(seen));
        }
        if self.asks_leader() {
            // The whole cluster has not come that far: `since` is from another one.
            return Ok(self.answer(self.look(app, self.consistency, None).await?));
        }
        Err(behind().into())
    }

    /// Reads the next page that has keys, or the last one.
    async fn look(
        &self,
        app: &App,
        consistency: Consistency,
        mut place: Option<Place>,
    ) -> Result<Looked, NoPage> {
        let mut reset = false;
        loop {
            let (wanted, from) = (self.wanted.clone(), place.take());
            let (of, generation) = (self.of.clone(), self.generation);
            let floor = if reset { 0 } else { self.floor };
            let look = move |store: &Store| {
                let keys = store.keys_of(of.as_deref()).ok()?;
                let is_same = generation_of(store, of.as_deref()) == Ok(generation);
                is_same.then(|| keys.page_from(&wanted, from.as_ref(), floor))
            };
            let seen = app.node.read_with(self.options(consistency), look).await;
            let Seen { value, index } = seen.map_err(|error| Problem::of_read(&error))?;
            let is_same_epoch = app.node.system.history() == self.epoch;
            let mut value = value.filter(|_| is_same_epoch).ok_or(NoPage::Replaced)?;
            if let Some(page) = &mut value {
                reset |= page.reset;
                page.reset = reset;
                if page.keys.is_empty() && page.more {
                    place = Some(page.next.clone());
                    continue;
                }
            }
            return Ok(Seen { value, index });
        }
    }

    fn answer(&self, Seen { value, index }: Looked) -> Response {
        let Page { reset, keys, more, next, revision } = value.expect("a page");
        let (epoch, generation) = (self.epoch.unwrap_or(0), self.generation);
        let since = Since { epoch, generation, place: next, floor: revision }.to_string();
        let keys = keys.into_iter().map(KeyJson::from).collect();
        let answer = ChangesJson { revision, since, reset, more, keys };
        let mut response = json_answer(StatusCode::OK, &answer);
        response.headers_mut().extend([index_header(index)]);
        response
    }
}

impl From<Found> for KeyJson {
    fn from(Found { key, revision, value }: Found) -> Self {
        let value = value.map(|value| Base64::encode_string(&value));
        Self { key, revision, removed: value.is_none(), value }
    }
}
