//! Checks lifetimes that are longer than a run, in a separate cluster of one member whose clock
//! only this module moves. The seed chooses the lifetimes.
//!
//! Invariant: each item is valid one millisecond before its documented expiry, and not afterwards.

use super::backups::Failure;
use crate::common::random::Random;
use crate::node_sim::context::findings::{ensure, report};
use crate::node_sim::context::limits;
use crate::node_sim::schedule::streams;
use crate::node_sim::world::single_member::{
    WallClock, require_success, restore_env, single_member_config,
};
use holm_raft_core::limit::Limit;
use holm_runtime::handle::NodeInternals;
use holm_runtime::session::{KeyState, SessionOptions};
use holm_runtime::store::{Command, Store};
use holm_runtime::{Clock, Config, Environment, Error, Node, ProposeOptions, Start};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const NAME: &str = "lifetimes are exact";
const EVICTION: &str = "only large replies are evicted";
/// The time for which a ticket's consumer can repeat its call, in milliseconds.
const TICKET_RETRY_MS: u64 = 600_000;
const TICK: Duration = Duration::from_millis(2);

/// Each lifetime is a multiple of one of these.
const LIFETIME_UNITS_MS: [u64; 2] = [3_000, 600_000];

// The numbers of commands in the batches whose replies the retry cache keeps or evicts.
const SMALL_BATCH: usize = 1;
const LARGE_BATCH: usize = 9;
const FILLER_BATCH: usize = 30;

/// The lifetimes that a run checks, in milliseconds.
struct Lifetimes {
    /// The retention of idempotency keys.
    retention: u64,
    claim: u64,
    ticket: u64,
    session: u64,
    /// The time by which a retiring session key outlasts a session.
    extra_grace: u64,
    /// The time for which a session key is active.
    rotation: u64,
}

impl Lifetimes {
    fn generate(random: &mut Random) -> Self {
        let mut draw = || random.between(1, 100) * random.pick(&LIFETIME_UNITS_MS);
        Self {
            retention: draw(),
            claim: draw(),
            ticket: draw(),
            session: draw(),
            extra_grace: draw(),
            rotation: draw(),
        }
    }

    /// Returns the time for which a replaced session key is still accepted.
    const fn grace(&self) -> u64 {
        self.session + self.extra_grace
    }

    fn session_options(&self) -> SessionOptions {
        SessionOptions {
            life: Duration::from_millis(self.session),
            rotation: Duration::from_millis(self.rotation),
            grace: Duration::from_millis(self.grace()),
            ..SessionOptions::new("visit")
        }
    }
}

struct ManualClock(AtomicU64);

impl Clock for ManualClock {
    fn now(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// Checks lifetimes in a quarter of the seeds, and evictions if their limits are lowered.
pub(super) async fn check(seed: u64) {
    if seed.is_multiple_of(4) {
        require_success(NAME, run(&mut Random::new(seed, streams::LIFETIMES)).await);
    }

    if [Limit::IdempotencyBytes, Limit::RetainedReplyBytes].into_iter().all(limits::is_lowered)
        && limits::retains_small_replies()
        && let Err(error) = check_eviction(seed).await
    {
        report!(EVICTION, "in a full cache, {error}");
    }
}

/// Fills the cache of replies to idempotent commands, and checks with two retries that it has kept
/// a small reply and evicted a large one.
async fn check_eviction(seed: u64) -> Result<(), Failure> {
    const SMALL_KEY: u64 = 0;
    const LARGE_KEY: u64 = 1;

    let config = Config { start: Start::Bootstrap, ..single_member_config() };
    let env = restore_env(seed, WallClock::from_random(0));
    let node = Node::open_with(config, env, Store::default()).await?;

    let add = |key: u64, count| {
        let options = ProposeOptions { key: Some(format!("{key:128}").into()), timeout: None };
        node.propose_batch_with(vec![Command::Add { name: "sum".into(), by: 1 }; count], options)
    };
    let small = add(SMALL_KEY, SMALL_BATCH).await?;
    let _ = add(LARGE_KEY, LARGE_BATCH).await?;

    // A full cache refuses further idempotency keys.
    let mut key = LARGE_KEY + 1;
    while add(key, FILLER_BATCH).await.is_ok() {
        key += 1;
    }

    if add(SMALL_KEY, SMALL_BATCH).await? != small
        || add(LARGE_KEY, LARGE_BATCH).await != Err(Error::ReplyLost)
    {
        return Err("the small reply changes, or the large one is not reported as lost".into());
    }

    node.shutdown().await;
    Ok(())
}

/// Starts a single member with a manual clock, and checks random lifetimes on it.
async fn run(random: &mut Random) -> Result<(), Failure> {
    let lifetimes = Lifetimes::generate(random);
    let clock = Arc::new(ManualClock(AtomicU64::new(1)));
    let env = restore_env(random.next(), WallClock::from_random(0));
    let env = Environment { clock: Arc::<ManualClock>::clone(&clock), ..env };
    let start = Start::Bootstrap;
    let idempotency_retention = Duration::from_millis(lifetimes.retention);
    let config = Config { start, idempotency_retention, tick: TICK, ..single_member_config() };
    let node = Node::open_with(config, env, Store::default()).await?;

    // `keep_alive` must renew the claim after exactly a third of its duration.
    let claim = node.claim("key", Duration::from_millis(lifetimes.claim)).await?;
    let full = claim.remaining();
    for (step, is_due) in [(lifetimes.claim / 3 - 1, false), (1, true)] {
        clock.0.fetch_add(step, Relaxed);
        let is_kept = timeout(20 * TICK, claim.keep_alive()).await.is_err();
        ensure(is_kept && (claim.remaining() == full) == is_due, NAME, || {
            "`keep_alive` does not renew its claim after a third of the duration".to_owned()
        });
    }

    check_items(&node, &clock, lifetimes).await?;
    node.shutdown().await;
    Ok(())
}

/// Checks that a retry of the first addition is recognized after its caller has started to supply
/// fingerprints.
async fn check_other_fingerprints(node: &Node<Store>, keyed: &ProposeOptions) {
    for handle in [node.with_fingerprint("request"), node.with_fingerprint("")] {
        let command = Command::Add { name: "sum".into(), by: 1 };
        let retry = handle.propose_with(command, keyed.clone()).await;
        ensure(retry != Err(Error::KeyReused), NAME, || {
            "an equal command with a supplied fingerprint does not count as a retry".to_owned()
        });
    }
}

/// Creates sessions, tickets and an idempotency key. Checks that each of them, and the caller's
/// claim on `key`, is valid one millisecond before its expiry and not afterwards.
async fn check_items(
    node: &Node<Store>,
    clock: &ManualClock,
    lifetimes: Lifetimes,
) -> Result<(), Failure> {
    let Lifetimes { retention, claim, ticket, session, rotation, .. } = lifetimes;
    let grace = lifetimes.grace();
    let start = clock.now();

    let options = lifetimes.session_options();
    let sessions = node.sessions(options.clone()).await?;
    let other = node.sessions(SessionOptions { purpose: "other".into(), ..options }).await?;
    let sealer = sessions.sealer();
    let open = |token: &str| sessions.opener().open_local::<u8>(token);
    let token = sealer.seal_for(b"ada", &0_u8)?;
    let revoked = sealer.seal_for(b"bob", &0_u8)?;
    let mut resealed = token.clone();
    let foreign = other.sealer().seal(&0_u8)?;
    node.revoke_sessions(b"bob").await?;
    let active = node.session_keys().rotate().await?;

    let tickets = node.tickets("visit");
    let unused = tickets.issue(Duration::from_millis(ticket), b"").await?.reveal();
    let used = tickets.issue(Duration::from_millis(1_000), b"").await?.reveal();
    tickets.consume(&used, b"ada").await?;
    let long = tickets.issue(Duration::from_millis(2 * TICKET_RETRY_MS), b"").await?.reveal();
    tickets.consume(&long, b"ada").await?;

    let keyed = ProposeOptions { key: Some("key".into()), timeout: None };
    let add = |by| node.propose_with(Command::Add { name: "sum".into(), by }, keyed.clone());
    let first = add(1).await?;
    check_other_fingerprints(node, &keyed).await;

    let mut expiries = vec![retention, claim, ticket, session, grace, rotation, TICKET_RETRY_MS];
    expiries.sort_unstable();
    expiries.dedup();
    for age in expiries.into_iter().flat_map(|expiry| [expiry - 1, expiry]) {
        clock.0.store(start + age, Relaxed);
        // The leader proposes a new key or a clock entry at most every 20 ticks.
        sleep(if age == rotation || age + 1 == rotation { 40 * TICK } else { TICK }).await;
        node.handle().propose_no_op().await?;

        let keys = node.session_keys().list().await?;
        let has_key = |key, state| keys.iter().any(|info| (info.key, info.state) == (key, state));
        if let Ok(opened) = open(&resealed) {
            resealed = sealer.reseal(&opened)?;
        }
        let is_late_use = age >= ticket && tickets.consume(&unused, b"bob").await.is_ok();
        let is_other_use = node.tickets("other").consume(&unused, b"bob").await.is_ok();

        // An item with a lifetime of 0 must never be valid.
        for (item, lifetime, is_valid) in [
            ("a claim", claim, node.holder(b"key").is_some()),
            ("a session", session, open(&token).is_ok()),
            ("a resealed session", session, open(&resealed).is_ok()),
            ("a revoked session", 0, open(&revoked).is_ok()),
            ("a credential for another purpose", 0, open(&foreign).is_ok() || is_other_use),
            ("an active session key", rotation, has_key(active, KeyState::Active)),
            ("a retiring session key", grace, has_key(active - 1, KeyState::Retiring)),
            ("a ticket", ticket, is_late_use || tickets.count_valid().await? == 1),
            ("a ticket's retry", TICKET_RETRY_MS, tickets.consume(&used, b"ada").await.is_ok()),
            (
                "a long-lived ticket's retry",
                TICKET_RETRY_MS,
                tickets.consume(&long, b"ada").await.is_ok(),
            ),
            ("an idempotency key", retention, add(1).await? == first),
            ("another command's idempotency key", 0, add(2).await != Err(Error::KeyReused)),
        ] {
            ensure(is_valid == (age < lifetime), NAME, || {
                let state = if is_valid { "valid" } else { "invalid" };
                format!("{item} is {state} after {age} ms, with a lifetime of {lifetime} ms")
            });
        }
    }
    Ok(())
}
