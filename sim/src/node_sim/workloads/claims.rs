//! The claims workload. A claim is exclusive ownership of a key for a TTL, with a fencing token.
//! Members claim keys, renew their claims, check them before each response, run fenced commands,
//! and release or lose the claims. A holder runs on its member's machine, so it is paused and
//! killed with the member.
//!
//! Invariants:
//! - Two members never serve the same key at the same time.
//! - A fenced command from a former owner is rejected. (`Register` compares the fencing tokens.)
//! - A former owner cannot renew its claim once another holder has the key.
//! - `Claim::keep_alive` returns before another member holds the key.
//! - Each grant, refusal, renewal and fenced command agrees with the model, to the millisecond.
//! - A holder relies on 9/11 of the duration minus 2 ms, counted from before its request.

use super::clients::{NodeClient, check_error};
use crate::common::excuse::Excuse;
use crate::common::random::Random;
use crate::node_sim::checkers::log_time::{last_index, time_at};
use crate::node_sim::checkers::outcomes::track;
use crate::node_sim::checkers::system_model::{SystemModel, is_claim_valid};
use crate::node_sim::context::findings::{
    action_count, count_event, ensure, has_violation, now, report,
};
use crate::node_sim::context::{RunState, limits};
use crate::node_sim::schedule::streams;
use crate::node_sim::world::member::{Member, configured};
use crate::node_sim::world::register::{Change, Command, Register};
use crate::node_sim::world::requests::request;
use holm_raft_core::limit::Limit;
use holm_runtime::handle::NodeInternals;
use holm_runtime::rendezvous::{CLAIM_TIME_MIN, Claim, ClaimError, Fence};
use holm_runtime::{Node, ProposeOptions};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const ONE_OWNER: &str = "claims have one owner";
const FENCING: &str = "stale fencing tokens are rejected";
const MODEL: &str = "claims match their model";
const MARGIN: &str = "a holder allows for clock drift";

/// The first register that fenced commands write to. No other command uses these registers.
const FIRST_FENCED_REGISTER: u64 = 1_000;
/// The number of command numbers that are reserved for the fenced commands of one action.
const COMMANDS_MAX: u64 = 1_000;

/// The longest delay of a write after its claim has expired, in thousandths of the TTL.
const LATE_WRITE_PERMILLE_MAX: u64 = 400;
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The TTL of the claims in the final check.
const FINAL_TTL_MS: u64 = 100;
/// The time that a holder deducts from its claim in addition to the clock drift.
const MARGIN_MS: u64 = 2;
/// The time between two actions of a key's owner.
const WORK_INTERVAL_MICROS: RangeInclusive<u64> = 500..=25_000;

#[derive(Default)]
struct Claims {
    keys: BTreeSet<u64>,
    /// Granted claims that have not ended, each with `Holder::jumps`.
    held: Vec<(u64, Claim<Register>)>,
}

impl RunState for Claims {}

/// Drops the handles of all granted claims, before the scenarios that end a run.
pub(crate) fn clear() {
    Claims::with(|claims| claims.held.clear());
}

/// Returns a key's name. The first two keys are at the ends of the sort order.
fn key_bytes(key: u64) -> Vec<u8> {
    match key {
        0 => vec![0],
        1 => vec![0xff; 5],
        _ => format!("key {key}").into_bytes(),
    }
}

impl NodeClient {
    /// Makes a member claim a key with a TTL of `ttl_millis`, and hold the key for `duration`
    /// microseconds.
    pub(crate) async fn claim(
        &self,
        number: u64,
        key: u64,
        ttl_millis: u64,
        member_id: u64,
        duration: u64,
    ) {
        let member = self.member(member_id);
        let Some(node) = self.connect(member.node) else { return };
        Claims::with(|claims| claims.keys.insert(key));
        let operation = self.trace_request("claim", key, ttl_millis, member_id);

        let holder = Holder {
            client: self.id(),
            member: member.node,
            node,
            key,
            ttl_millis,
            jumps: 0,
            deadline: now() + duration,
            // Each request gets its own range of sequence numbers for its commands.
            number: number * COMMANDS_MAX,
            random: Random::new(self.next_random(), streams::CLAIM_HOLDER),
        };

        // Joining the task fails if the machine was stopped in the meantime.
        let has_finished = member.host.spawn(holder.run()).await.is_ok();
        self.trace_response(operation, u64::from(has_finished));
    }
}

/// A task on a member's machine that claims a key and works under the claim.
struct Holder {
    client: u64,
    member: u64,
    node: Node<Register>,
    key: u64,
    ttl_millis: u64,
    /// The number of clock jumps before the claim was requested.
    jumps: u64,
    deadline: u64,
    /// The sequence number of the latest fenced command.
    number: u64,
    random: Random,
}

impl Holder {
    /// Acquires a claim, and works as the owner until the deadline or until the claim is lost. Then
    /// either releases the claim, or lets it expire and proposes a late command with its fencing
    /// token. Finally uses the claim once more, if another holder has the key.
    async fn run(mut self) {
        let Some(claim) = self.acquire().await else { return };
        count_event("claims granted");
        self.check_granted(&claim);

        // Register the claim, so that other holders can detect overlapping ownership.
        Claims::with(|claims| {
            claims.held.retain(|(_, claim)| claim.is_held());
            claims.held.push((self.jumps, claim.clone()));
        });

        if self.random.one_in(3) {
            self.work_while_kept(&claim).await;
        }
        self.work_with_own_renewals(&claim).await;

        if self.random.one_in(2) {
            self.release(claim.clone()).await;
        } else {
            self.write_after_expiry(&claim).await;
        }

        if let Some(successor) = self.wait_for_successor(&claim).await {
            self.use_superseded(claim, successor).await;
        }
    }

    /// Acts as the key's owner, and renews the claim at random, until the deadline or its loss.
    async fn work_with_own_renewals(&mut self, claim: &Claim<Register>) {
        while self.should_continue() {
            self.sleep_in_range(WORK_INTERVAL_MICROS).await;
            if !self.serve_as_owner(claim) {
                count_event("owners that found their claim over");
                break;
            }

            // At random, write under the claim's fencing token, renew the claim, or do neither.
            match self.random.below(5) {
                0 => {
                    self.run_fenced(claim.fence(), Some(claim)).await;
                }
                1 | 2 => self.renew(claim).await,
                _ => {}
            }
        }
    }

    /// Waits until the claim expires, and then proposes a write under its fencing token.
    async fn write_after_expiry(&mut self, claim: &Claim<Register>) {
        const POLL_MICROS: RangeInclusive<u64> = 1_000..=5_000;

        let expiry = now() + self.ttl_millis * 1_000;
        while claim.is_held() && now() < expiry && !has_violation() {
            self.sleep_in_range(POLL_MICROS).await;
        }

        // The claim has expired locally, but its expiry may not be committed yet.
        self.sleep_in_range(0..=self.ttl_millis * LATE_WRITE_PERMILLE_MAX).await;
        self.run_fenced(claim.fence(), None).await;
    }

    /// Returns the token of a later claim on the key, if the member applies one within a TTL.
    async fn wait_for_successor(&self, claim: &Claim<Register>) -> Option<u64> {
        let deadline = Instant::now() + claim.duration();
        loop {
            let token = self.node.holder(claim.key()).map(|holder| holder.token);
            if token > Some(claim.token()) {
                return token;
            }
            if Instant::now() >= deadline {
                return None;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Renews and releases a claim that `successor` has replaced. The renewal must be refused. If
    /// the release freed the key, `check_sole_owner` would find two owners.
    async fn use_superseded(&self, claim: Claim<Register>, successor: u64) {
        match request!(once self.node, claim.renew()).await {
            Ok(()) => {
                let member = self.member;
                let key = self.key;
                let token = claim.token();
                report!(
                    FENCING,
                    "member {member} renewed claim {token} on key {key}, although claim \
                     {successor} had replaced it"
                );
            }
            Err(ClaimError::Lost) => count_event("late renewals refused"),
            Err(error) => self.check_error(error),
        }

        if let Err(error) = request!(once self.node, claim.release()).await {
            self.check_error(error);
        }
    }

    /// Checks that a new claim has the requested key, member and TTL, and that its member names no
    /// earlier holder of the key.
    fn check_granted(&self, claim: &Claim<Register>) {
        let member = self.member;
        let token = claim.token();
        let ttl = claim.duration();
        let remaining = claim.remaining();
        let is_correct = claim.key()[..] == key_bytes(self.key)
            && (claim.member(), ttl) == (member, Duration::from_millis(self.ttl_millis))
            && remaining < ttl;
        ensure(is_correct, ONE_OWNER, || {
            format!(
                "member {member} claimed key {} for {} ms, but got `{}` on member {} for {ttl:?}, \
                 of which {remaining:?} remain",
                self.key,
                self.ttl_millis,
                claim.key().escape_ascii(),
                claim.member()
            )
        });

        // The claim may have expired already, but an earlier one can't return.
        if let Some(holder) = self.node.holder(claim.key()) {
            let is_current =
                holder.token > token || (holder.token, holder.member) == (token, member);
            ensure(is_current, ONE_OWNER, || {
                let other = holder.member;
                let other_token = holder.token;
                format!("member {member} has claim {token}, but names {other} with {other_token}")
            });
        }
    }

    /// Acts as the key's owner while `Claim::keep_alive` renews the claim. That call must return
    /// once the claim has expired, and so before another member owns the key.
    async fn work_while_kept(&mut self, claim: &Claim<Register>) {
        /// `keep_alive` notices a jump of the clock only at its next check.
        const CHECK_DELAY_MAX: Duration = Duration::from_millis(252);

        let node = self.node.clone();
        let mut expired_at = None;
        let work = async {
            while self.should_continue() {
                self.check_sole_owner(claim);
                if !claim.is_held() {
                    let overdue = expired_at.get_or_insert_with(Instant::now).elapsed();
                    ensure(overdue < CHECK_DELAY_MAX, ONE_OWNER, || {
                        format!("member {} keeps the expired claim {}", self.member, claim.token())
                    });
                }
                self.sleep_in_range(WORK_INTERVAL_MICROS).await;
            }
        };

        tokio::select! {
            biased;
            () = request!(patient node, claim.keep_alive()) => count_event("claims kept until they ended"),
            () = work => {}
        }
    }

    fn should_continue(&self) -> bool {
        now() < self.deadline && !has_violation()
    }

    async fn sleep_in_range(&mut self, micros: RangeInclusive<u64>) {
        sleep(Duration::from_micros(self.random.in_range(micros))).await;
    }

    /// Tries to claim the key until it succeeds. Returns `None` if the deadline passes first.
    async fn acquire(&mut self) -> Option<Claim<Register>> {
        const BACKOFF_MICROS: RangeInclusive<u64> = 1_000..=30_000;

        while self.should_continue() {
            self.jumps = action_count("clock-jump");
            match claim_checked(&self.node, self.key, self.ttl_millis).await {
                Ok(claim) => return Some(claim),
                Err(ClaimError::Taken { .. }) => count_event("claims refused"),
                Err(error) => self.check_error(error),
            }
            self.sleep_in_range(BACKOFF_MICROS).await;
        }
        None
    }

    /// Reports a violation unless the error is a node error that faults can cause.
    fn check_error(&self, error: ClaimError) {
        match error {
            ClaimError::Node(error) => check_error(self.client, self.member, &error),
            ClaimError::Full { .. } if limits::was_reached(Limit::Claims) => {
                Excuse::LimitReached.count()
            }
            other => {
                report!("expected errors", "a claim at member {} failed: {other}", self.member)
            }
        }
    }

    /// Acts as the key's owner once, if the claim is still valid. Returns whether it was valid.
    fn serve_as_owner(&self, claim: &Claim<Register>) -> bool {
        if claim.guard().is_err() {
            return false;
        }

        count_event("answers in a claim's name");
        self.check_sole_owner(claim);
        true
    }

    /// Reports a violation if another valid claim exists for the same key.
    fn check_sole_owner(&self, claim: &Claim<Register>) {
        let key = self.key;
        let token = claim.token();
        let other = Claims::with(|claims| {
            let others = claims.held.iter().filter(|(_, other)| other.key() == claim.key());
            let mut others = others.filter(|(_, other)| other.token() != token && other.is_held());
            others
                .next()
                .map(|(jumps, other)| (other.member(), other.token(), self.jumps.min(*jumps)))
        });

        // A clock jump since either claim was requested exceeds the drift that claims tolerate.
        if let Some((member, other_token, jumps)) = other
            && !Excuse::ClockDrift.applies_if(action_count("clock-jump") > jumps)
        {
            report!(
                ONE_OWNER,
                "member {} serves key {key} with claim {token}, and member {member} with \
                 claim {other_token}",
                self.member
            );
        }
    }

    /// Renews the claim. Losing the claim is not an error.
    async fn renew(&self, claim: &Claim<Register>) {
        // A renewal for less than the remaining time must not shorten the claim. The choice draws
        // no random number, so that recorded schedules keep their other draws.
        let is_short = claim.token().is_multiple_of(4);
        let duration = if is_short { CLAIM_TIME_MIN } else { claim.duration() };
        let duration = u64::try_from(duration.as_millis()).expect("claims are short");

        let start = RequestStart {
            index: last_index(),
            clock_ms: self.node.handle().clock().now(),
            remaining: claim.remaining(),
        };
        let result = if is_short {
            request!(once self.node, claim.renew_for(CLAIM_TIME_MIN)).await
        } else {
            request!(once self.node, claim.renew()).await
        };

        match result {
            Ok(()) => {
                count_event("claims renewed");
                check_extension(&self.node, claim, &start, duration);
            }
            Err(ClaimError::Lost) => check_validity(claim.token(), None),
            Err(error) => self.check_error(error),
        }
    }

    /// Releases the claim, and checks that a fenced command with the released token is rejected.
    async fn release(&mut self, claim: Claim<Register>) {
        let fence = claim.fence().clone();
        match request!(once self.node, claim.release()).await {
            Ok(()) => {
                count_event("claims released");
                check_validity(fence.token, None);
                if self.run_fenced(&fence, None).await.is_some() {
                    report!(FENCING, "claim {} had an effect after its release", fence.token);
                }
            }
            Err(error) => self.check_error(error),
        }
    }

    /// Proposes a write under the fencing token in `fence`. The cluster must reject the write with
    /// `ClaimError::Lost` if the token's claim has ended. Returns the write's log index if the
    /// write is known to have been applied. A write without an idempotency key goes through
    /// `claim`, if there is one.
    async fn run_fenced(&mut self, fence: &Fence, claim: Option<&Claim<Register>>) -> Option<u64> {
        self.number += 1;
        // Each claimed key has its own register. The write stores the token there, so that the
        // state machine can detect a write with an older token.
        let client = self.client;
        let number = self.number;
        let register = FIRST_FENCED_REGISTER + self.key;
        let command = Command::new(client, number, register, Change::Fenced(fence.token));
        let id = command.id();

        // Half of the writes also carry an idempotency key.
        let key = self.random.one_in(2).then(|| format!("claim {client} {number}").into());
        let options = ProposeOptions { key, timeout: None };

        let is_refused_locally = claim.is_some_and(|claim| !claim.is_held());
        let node = &self.node;
        let proposal = async {
            match claim.filter(|_| options.key.is_none()) {
                Some(claim) => request!(once node, claim.propose(command)).await,
                None => request!(once node.propose_fenced(fence.clone(), command, options)).await,
            }
        };

        match track(self.member, id, proposal).await {
            Ok(applied) => {
                count_event("effects in a claim's name");
                check_validity(fence.token, Some(applied.index.0));
                return Some(applied.index.0);
            }
            Err(ClaimError::Lost) if is_refused_locally => {}
            Err(ClaimError::Lost) => {
                count_event("effects of late owners refused");
                check_validity(fence.token, None);
            }
            Err(error) => self.check_error(error),
        }
        None
    }
}

/// Claims a key, and compares the result with the model.
async fn claim_checked(
    node: &Node<Register>,
    key: u64,
    ttl_ms: u64,
) -> Result<Claim<Register>, ClaimError> {
    let start = RequestStart {
        index: last_index(),
        clock_ms: node.handle().clock().now(),
        remaining: Duration::ZERO,
    };
    let result = request!(once node.claim(key_bytes(key), Duration::from_millis(ttl_ms))).await;

    match result {
        Ok(ref claim) => check_extension(node, claim, &start, ttl_ms),
        Err(ClaimError::Taken { member, token, left }) => {
            let refusal = (member, token, u64::try_from(left.as_millis()).unwrap_or(u64::MAX));
            ensure(SystemModel::with(|model| model.refusals.contains(&refusal)), MODEL, || {
                format!("key {key} is wrongly reported as held by claim {token} for {left:?}")
            });
        }
        Err(_) => {}
    }
    result
}

/// The moment at which a claim or its renewal was requested.
struct RequestStart {
    /// The latest committed entry.
    index: u64,
    /// The reading of the member's clock.
    clock_ms: u64,
    /// The time that remained of the claim.
    remaining: Duration,
}

/// Checks a claim that was just granted or renewed for `ttl_ms`. An entry after `start` must grant
/// that time, and the holder must rely only on the part that is safe despite clock drift.
fn check_extension(
    node: &Node<Register>,
    claim: &Claim<Register>,
    start: &RequestStart,
    ttl_ms: u64,
) {
    let member = node.id();
    let token = claim.token();

    let is_granted = SystemModel::with(|model| {
        let mut expiries = model.grants.get(&token).into_iter().flat_map(|grant| &grant.expiries);
        expiries.any(|(at, expiry)| *at > start.index && *expiry >= time_at(*at) + ttl_ms)
    });
    ensure(is_granted, MODEL, || format!("the log does not grant claim {token} for {ttl_ms} ms"));

    // The holder's clock may run 10% slow while the leader's runs 10% fast, which leaves 0.9 / 1.1
    // of the TTL. A renewal never shortens a claim.
    let usable = Duration::from_millis(ttl_ms * 9 / 11 - MARGIN_MS).max(start.remaining);
    let expected =
        usable.saturating_sub(Duration::from_millis(node.handle().clock().now() - start.clock_ms));
    let actual = claim.remaining();
    ensure(actual == expected, MARGIN, || {
        format!("member {member} relies on claim {token} for {actual:?} instead of {expected:?}")
    });
}

/// Checks that a claim was valid at the entry where it was `used`, or else that it has ended.
pub(super) fn check_validity(token: u64, used: Option<u64>) {
    let index = used.unwrap_or_else(last_index);
    ensure(is_claim_valid(token, index) == used.is_some(), MODEL, || {
        let state = if used.is_some() { "valid" } else { "ended" };
        format!("claim {token} wrongly counts as {state} at entry {index}")
    });
}

/// Claims each key once more at the end of a run, which shows whether abandoned claims have ended.
pub(crate) async fn check_at_end(members: &[Member]) {
    let Some(node) = configured(members).find_map(Member::running) else { return };
    for key in Claims::with(|claims| claims.keys.clone()) {
        if let Err(ClaimError::Node(error)) = claim_checked(&node, key, FINAL_TTL_MS).await {
            check_error(0, node.id(), &error);
        }
    }
}
