//! The workload of the runs whose members replicate the built-in [`Store`], as the binary does.
//!
//! The members report each entry that reaches their store, which feeds a [`Model`]. This module
//! sends the writes; `reads` and `pages` compare what readers see.
//!
//! Invariants:
//! - All members apply the same commands at the same log indexes and log times.
//! - A write is applied at most once, and never after an error that rules out an effect.
//! - A reply equals the model's reply at its index, which lies after all earlier commits.
//! - A write under a released claim is rejected, and so is a new key beyond the size limit.
//! - A key expires in an idle cluster, and not before its TTL.

mod generate;
mod model;
mod pages;
mod reads;
mod write;

pub(super) use reads::{check_copy, check_restored};

use super::claims::check_validity;
use super::clients::{NodeClient, check_error, tolerate};
use crate::common::excuse::Excuse;
use crate::common::random::Random;
use crate::node_sim::checkers::log_time;
use crate::node_sim::checkers::outcomes::{NO_EFFECT, ProposalError, REPLY_MATCHES};
use crate::node_sim::context::conditions::store_bytes_max;
use crate::node_sim::context::findings::{
    Findings, OperationCounts, count_event, ensure, has_violation, report, report_violation,
};
use crate::node_sim::context::{RunState, limits};
use crate::node_sim::schedule::call::{Call, CallKind};
use crate::node_sim::world::member::{Member, configured};
use crate::node_sim::world::requests::{self, request};
use holm_runtime::handle::NodeInternals;
use holm_runtime::rendezvous::{ClaimError, Fence};
use holm_runtime::store::{Command, Put, Store, Transaction};
use holm_runtime::{Applied, Error, Node, ProposeOptions};
use model::{Model, Point};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use write::{Quoted, Response, Write};

const SAME_ENTRIES: &str = "state machine safety";
const SIZE_LIMIT: &str = "the store's size limit holds";
const EXPIRY: &str = "store keys expire on time";

/// The number of attempts of a write with an idempotency key.
const ATTEMPTS_MAX: u32 = 4;
/// The TTL of the key in the final check.
const PROBE_TTL: Duration = Duration::from_secs(1);

/// The TTL of the claim of a fenced write.
const CLAIM_TTL: Duration = Duration::from_millis(300);

/// The checker's state in a run that uses the store.
#[derive(Default)]
struct Checker {
    model: Model,
    /// The history of each distinct write, by its encoding.
    writes: BTreeMap<Vec<u8>, WriteCounts>,
    requests: OperationCounts,
}

/// The history of equal writes, which several clients may have sent.
#[derive(Default)]
struct WriteCounts {
    /// The number of requests that may take effect.
    allowed: usize,
    effects: Vec<Effect>,
    has_idempotency_key: bool,
}

/// The log entry at which a write took effect.
struct Effect {
    index: u64,
    time_ms: u64,
}

impl RunState for Checker {}

fn with_model<T>(read: impl FnOnce(&Model) -> T) -> T {
    Checker::with(|checker| read(&checker.model))
}

pub(crate) fn record_epoch(floor: u64) {
    Checker::with(|checker| checker.model.start_epoch(floor));
}

/// Passes an entry that a member is about to apply to the model, or compares it with the entry that
/// another member has applied.
pub(crate) fn record_entry(index: u64, time_ms: u64, command: &[u8]) {
    Checker::with(|checker| match Write::decode(command) {
        Ok(write) if index > checker.model.last_index() => {
            if let Some(write) = &write {
                checker.update(write, |counts| counts.effects.push(Effect { index, time_ms }));
            }
            checker.model.apply(index, time_ms, write);
        }
        Ok(write) => checker.check_repeated_entry(index, time_ms, write.as_ref()),
        Err(error) => report!(SAME_ENTRIES, "entry {index} is corrupt: {error}"),
    });
}

impl Checker {
    /// Changes the counts of a write, and checks that it has no more effects than requests.
    fn update(&mut self, write: &Write, change: impl FnOnce(&mut WriteCounts)) {
        let encoded = postcard::to_stdvec(write).expect("commands are serializable");
        let counts = self.writes.entry(encoded).or_default();
        change(counts);

        // A retry may take effect again once its idempotency key has expired.
        let Some(first) = counts.effects.first() else { return };
        let last = counts.effects.last().unwrap_or(first);
        let is_late = Duration::from_millis(last.time_ms - first.time_ms) >= limits::retention();
        let may_repeat = counts.has_idempotency_key && is_late;

        let effects = counts.effects.len();
        let allowed = counts.allowed;
        let checker = if allowed == 0 { NO_EFFECT } else { "exactly once" };
        ensure(effects <= allowed || Excuse::RetentionOver.applies_if(may_repeat), checker, || {
            format!(
                "{write} has {effects} effects, the last at index {}, but only {allowed} such \
                 requests may take effect",
                last.index
            )
        });
    }

    /// Checks that a member applies the entry `index` as the first member did.
    fn check_repeated_entry(&self, index: u64, time_ms: u64, write: Option<&Write>) {
        let first = self.model.entries.get(&index);
        let first =
            first.map(|entry| (entry.time_ms, entry.write.as_ref().map(|(write, _)| write)));

        let describe = |(time_ms, write): (u64, Option<&Write>)| {
            let write = write.map_or("no command".to_owned(), Write::to_string);
            format!("{write} at log time {time_ms} ms")
        };
        ensure(first == Some((time_ms, write)), SAME_ENTRIES, || {
            let this = describe((time_ms, write));
            let first = first.map(describe);
            let first = first.unwrap_or_else(|| "skipped it".to_owned());
            format!("a member applies entry {index} as {this}; the first member: {first}")
        });
    }
}

/// Checks a reply against the model. `min_index` is the latest commit before the request.
fn check_reply(member: u64, write: &Write, applied: &Applied<Response>, min_index: u64) {
    let Applied { reply, index } = applied;
    let problem = with_model(|model| {
        match model.entries.get(&index.0).and_then(|entry| entry.write.as_ref()) {
            _ if index.0 <= min_index => Some(format!("entry {min_index} preceded the request")),
            None => Some("that entry is no command".to_owned()),
            Some((other, _)) if other != write => Some(format!("that entry is {other}")),
            Some((_, expected)) => (expected != reply).then(|| format!("expected \"{expected}\"")),
        }
    });

    if let Some(problem) = problem {
        let message = format!("member {member} answered {write} with \"{reply}\" at index {index}");
        report!(REPLY_MATCHES, "{message}, but {problem}");
    }
}

/// The way in which a write is proposed.
#[derive(Clone, Default)]
struct Method {
    options: ProposeOptions,
    fence: Option<Fence>,
    /// Selects `Client::propose` or `Node::change_keys`, where the write allows it.
    is_alternative: bool,
}

/// Proposes a write once.
async fn propose(
    node: &Node<Store>,
    write: &Write,
    method: Method,
) -> Result<Applied<Response>, Error> {
    fn convert(Applied { reply, index }: Applied<impl Into<Response>>) -> Applied<Response> {
        Applied { reply: reply.into(), index }
    }
    fn count(Applied { reply, index }: Applied<impl Into<u64>>) -> Applied<Response> {
        Applied { reply: Response::CountersDeleted(reply.into()), index }
    }

    let Method { options, fence, is_alternative } = method;
    match write {
        Write::Command(command) if let Some(fence) = fence.clone() => {
            let result = request!(once node.propose_fenced(fence, command.clone(), options)).await;
            result.map(convert).map_err(|error| match error {
                ClaimError::Node(error) => error,
                _ => Error::ClaimOver,
            })
        }
        Write::Command(command) if is_alternative && options.key.is_none() => {
            let session = node.client();
            request!(once node, session.propose(command.clone())).await.map(convert)
        }
        Write::Command(command) => {
            request!(once node.propose_with(command.clone(), options)).await.map(convert)
        }
        Write::Transaction(Transaction { change, delete_prefixes, keep_ttl, .. })
            if is_alternative
                && fence.is_none()
                && delete_prefixes.is_empty()
                && keep_ttl.is_empty() =>
        {
            request!(once node.change_keys(change, options)).await.map(convert)
        }
        Write::Transaction(transaction) => {
            request!(once node.transact(transaction, fence, options)).await.map(convert)
        }
        Write::Renewal(renewal) => {
            request!(once node.renew_key(renewal, fence, options)).await.map(convert)
        }
        Write::DeleteCounter(name) => {
            request!(once node.delete_counter(name, fence, options)).await.map(count)
        }
        Write::DeleteCounters(prefix) => {
            request!(once node.delete_counters(prefix, fence, options)).await.map(count)
        }
    }
}

impl NodeClient {
    /// Performs a request to the store.
    pub(crate) async fn use_store(&self, number: u64, call: Call) {
        if self.member(call.at).running_store().is_none() {
            return;
        }

        let operation = self.trace_call(call);
        let mut random = generate::random_of(call);
        Checker::with(|checker| checker.requests.started += 1);

        // The trace shows the log index of a write or a read, and the revision of a listing.
        let response = match call.kind {
            CallKind::StoreRead => self.read_store(call, &mut random).await,
            CallKind::StoreList | CallKind::StoreWatch => self.read_pages(call, &mut random).await,
            CallKind::StoreFenced => self.write_under_claim(call, &mut random).await,
            _ => self.write_at_random(number, call, &mut random).await,
        };

        if let Some(response) = response {
            Checker::with(|checker| checker.requests.completed += 1);
            self.trace_response(operation, response);
        }
    }

    /// Proposes a call's write through a random API. Returns its log index if it is acknowledged.
    async fn write_at_random(&self, number: u64, call: Call, random: &mut Random) -> Option<u64> {
        let write = with_model(|model| generate::write(call, model, random));
        let key = random.one_in(2).then(|| format!("client {} command {number}", self.id()));
        let options = ProposeOptions { key: key.map(Into::into), timeout: None };
        let method = Method { options, fence: None, is_alternative: random.one_in(3) };

        self.write_to_store(call.at, &write, method).await
    }

    /// Proposes a write, retries it if it has an idempotency key, and checks the result. Returns
    /// the log index if the write was acknowledged.
    async fn write_to_store(
        &self,
        mut member_id: u64,
        write: &Write,
        method: Method,
    ) -> Option<u64> {
        let has_key = method.options.key.is_some();
        let min_index = Checker::with(|checker| {
            checker.update(write, |counts| {
                counts.allowed += 1;
                counts.has_idempotency_key |= has_key;
            });
            checker.model.last_index()
        });

        let mut is_uncertain = false;
        let attempts = if has_key { ATTEMPTS_MAX } else { 1 };
        for attempt in 0..attempts {
            if attempt > 0 {
                member_id = self.back_off_and_pick_member().await;
            }
            let Some(node) = self.member(member_id).running_store() else { continue };
            let node = requests::connect(node);

            let applied_before = self.applied_if_limited(&node).await;
            match propose(&node, write, method.clone()).await {
                Ok(applied) => {
                    count_event("store writes");
                    check_reply(node.id(), write, &applied, min_index);
                    if let Some(fence) = &method.fence {
                        check_validity(fence.token, Some(applied.index.0));
                    }
                    // After an unknown outcome, an earlier attempt may have passed the size check.
                    if let Some(from) = applied_before.filter(|_| !is_uncertain) {
                        self.check_admission(node.id(), write, from..applied.index.0);
                    }
                    return Some(applied.index.0);
                }
                Err(error) => {
                    is_uncertain |= error.is_uncertain();
                    if !self.may_retry_write(node.id(), write, &method, &error) {
                        break;
                    }
                }
            }
        }

        // If every attempt has definitely failed, the write must never take effect.
        Checker::with(|checker| {
            checker.update(write, |counts| {
                if !is_uncertain {
                    counts.allowed -= 1;
                }
            })
        });
        None
    }

    /// Checks that a write may fail with this error. Returns whether a retry might succeed.
    fn may_retry_write(&self, member: u64, write: &Write, method: &Method, error: &Error) -> bool {
        match *error {
            Error::StoreFull { bytes, growth, limit, node, .. } => {
                count_event("store writes over the limit");
                let cannot_grow = matches!(
                    write,
                    Write::Command(Command::Delete { .. })
                        | Write::Renewal(_)
                        | Write::DeleteCounter(_)
                        | Write::DeleteCounters(_)
                );
                let is_limit = store_bytes_max(self.plan().settings.seed, node) == Some(limit);
                ensure(is_limit && bytes + growth > limit && !cannot_grow, SIZE_LIMIT, || {
                    format!("member {member} wrongly rejected {write} with \"{error}\"")
                });
            }

            // Other writes in flight have reserved the remaining space.
            Error::Busy { limit: limit @ "store_bytes_max" }
                if store_bytes_max(self.plan().settings.seed, member).is_some()
                    && Excuse::LimitReached.applies_if(limits::was_hit(limit)) =>
            {
                return self.should_continue();
            }
            Error::TooLarge { bytes, limit, .. } if bytes > limit => {}
            Error::ClaimOver if let Some(fence) = &method.fence => {
                count_event("store writes fenced off");
                check_validity(fence.token, None);
            }
            _ => {
                self.check_error(member, error);
                return self.should_continue();
            }
        }
        false
    }

    /// Returns a member's applied index, if the member limits the store's size.
    async fn applied_if_limited(&self, node: &Node<Store>) -> Option<u64> {
        store_bytes_max(self.plan().settings.seed, node.id())?;
        Some(request!(idempotent node.read_local(|_| ())).await.ok()?.index.0)
    }

    /// Checks that an acknowledged write of a new key fitted into the store at one of the
    /// `indexes`, which include the state in which the member admitted the write.
    fn check_admission(&self, member: u64, write: &Write, indexes: Range<u64>) {
        let Write::Command(Command::Put { key, value, expect: None }) = write else { return };
        let Some(limit) = store_bytes_max(self.plan().settings.seed, member) else { return };

        let smallest = with_model(|model| {
            let mut earlier_keys = model.keys_at(Point::Index(indexes.end - 1));
            let is_new = earlier_keys.all(|(other, _)| other != key);
            // The size changes only at entries, and an old cluster's indexes begin with a jump.
            let entries = model.entries.range(indexes.clone()).map(|(index, _)| *index);
            let indexes = entries.chain([indexes.start]);
            indexes.filter(|_| is_new).map(|index| model.bytes_at(index)).min()
        });

        let Some(size) = smallest.map(|bytes| bytes + model::key_bytes(key, value)) else { return };
        ensure(size <= limit, SIZE_LIMIT, || {
            format!("member {member} admitted {write}, for {size} bytes with a limit of {limit}")
        });
    }

    /// Claims a key, writes under the claim, releases it, and checks that a second write fails.
    async fn write_under_claim(&self, call: Call, random: &mut Random) -> Option<u64> {
        let node = self.member(call.at).running_store()?;
        let name = format!("client {}", self.id());
        let claim = request!(once node.claim(name, CLAIM_TTL)).await.ok()?;
        let fence = Some(claim.fence().clone());

        let mut draw = || {
            let kind =
                random.pick(&[CallKind::StoreTransact, CallKind::StoreRenew, CallKind::StoreAdd]);
            let write = with_model(|model| generate::write(Call { kind, ..call }, model, random));
            let options = ProposeOptions::default();
            (write, Method { options, fence: fence.clone(), is_alternative: random.one_in(2) })
        };

        let (write, method) = draw();
        let index = self.write_to_store(call.at, &write, method).await;

        request!(once node, claim.release()).await.ok()?;
        let (write, method) = draw();
        if let Some(index) = self.write_to_store(call.at, &write, method).await {
            let message = format!("{write} was applied at index {index}, under a released claim");
            report_violation("stale fencing tokens are rejected", message);
        }
        index
    }
}

/// Adds the numbers of requests to the findings, however the run has ended.
pub(crate) fn record_counts() {
    Findings::with(|findings| findings.operations = Checker::with(|checker| checker.requests));
}

/// Checks at the end of a run that a key expires in the idle cluster, and that every member then
/// has the model's state.
pub(super) async fn check_at_end(members: &[Member]) {
    let nodes: Vec<Node<Store>> = configured(members).filter_map(Member::running_store).collect();
    if let Some(writer) = nodes.first()
        && let Some(watcher) = nodes.last()
    {
        check_idle_expiry(writer, watcher).await;
    }

    for node in nodes.iter().take_while(|_| !has_violation()) {
        reads::check_final_state(node).await;
    }
}

/// Writes a key with a TTL through `writer`, and checks that `node` removes it although no further
/// command follows.
async fn check_idle_expiry(writer: &Node<Store>, node: &Node<Store>) {
    let mut transaction = Transaction::default();
    let put = Put { ttl_ms: u64::try_from(PROBE_TTL.as_millis()).ok(), ..Put::default() };
    transaction.change.put.insert(generate::PROBE_KEY.to_owned(), put);
    let write = Write::Transaction(transaction);
    let started_at = Instant::now();

    Checker::with(|checker| checker.update(&write, |counts| counts.allowed += 1));
    let applied = match propose(writer, &write, Method::default()).await {
        Ok(applied) => applied,
        Err(Error::StoreFull { bytes, growth, limit, .. }) if bytes + growth > limit => {
            return Excuse::LimitReached.count();
        }
        Err(error) => return check_error(0, writer.id(), &error),
    };

    log_time::expect_expiry(applied.index, PROBE_TTL);
    let Response::Applied { revision, .. } = applied.reply else { return };
    let is_gone = move |store: &Store| {
        (store.revision() >= revision && store.get(generate::PROBE_KEY).is_none()).then_some(())
    };
    let Some(mut watch) = tolerate(node.id(), node.watch(is_gone)) else { return };
    let result =
        timeout(node.handle().request_timeout() * 5, request!(patient node, watch.next())).await;

    let key = Quoted(generate::PROBE_KEY);
    let age = started_at.elapsed();
    count_event("store keys that expired while idle");
    // The model and `log_time` check the exact time.
    ensure(result.is_ok(), EXPIRY, || {
        format!("member {} still has {key} after {age:?}", node.id())
    });
}
