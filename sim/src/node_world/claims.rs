//! Claims in the simulated cluster: members claim keys, hold and renew them, check their claim
//! before each answer, run fenced commands, and release or lose the claim. A holder runs on its
//! member's machine, and is paused and killed with it. Invariants: two members never answer for one
//! key at the same time; a fenced command of a former owner is refused (replicas compare tokens in
//! `machine.rs`); `Claim::keep` returns before another member holds the key; and every claim ends.

use super::clients::{NodeClient, check_error};
use super::configurations;
use super::findings::{any_broken, broken, happened, now, times_took_effect};
use super::machine::{Change, Command, Register};
use super::member::Member;
use crate::core_world::random::Random;
use holm::rendezvous::{Claim, ClaimError, Fence};
use holm::{Error, Node, ProposeOptions};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const ONE_OWNER: &str = "claims have one owner";
const LATE_OWNERS: &str = "late owners are refused";
const CLAIMS_END: &str = "claims end";

/// Fenced commands write to names from here on, which no other command changes.
const FENCED_NAMES: u64 = 1_000;
/// The most fenced commands of one happening.
const COMMANDS_MAX: u64 = 1_000;

#[derive(Default)]
struct Claims {
    keys: BTreeSet<u64>,
    /// Granted claims that have not ended.
    held: Vec<(u64, Claim<Register>)>,
    /// How many fenced commands were answered, and how many more may have taken effect.
    applied: u64,
    uncertain: u64,
}

std::thread_local! {
    static CLAIMS: RefCell<Claims> = RefCell::default();
}

fn with<T>(change: impl FnOnce(&mut Claims) -> T) -> T {
    CLAIMS.with_borrow_mut(change)
}

/// How many fenced commands were answered, and how many more may have taken effect.
pub(super) fn fenced_commands() -> (u64, u64) {
    with(|claims| (claims.applied, claims.uncertain))
}

/// Clears all claims after a run.
pub(super) fn clear() {
    with(|claims| claims.held.clear());
}

fn name(key: u64) -> Vec<u8> {
    format!("key {key}").into_bytes()
}

impl NodeClient {
    /// Lets a member claim a key for `millis`, and hold it for `lasting` microseconds.
    pub(super) async fn claim(
        &self,
        number: u64,
        (key, millis): (u64, u64),
        at: u64,
        lasting: u64,
    ) {
        let member = self.member(at);
        let Some(node) = member.running() else { return };
        with(|claims| claims.keys.insert(key));
        let op = self.begin("claim", key, millis, at);
        let holder = Holder {
            client: self.id(),
            member: member.node,
            node,
            key,
            millis,
            until: now() + lasting,
            number: number * COMMANDS_MAX,
            random: Random::new(self.draw(), 1),
        };
        // This is an error if the machine was stopped meanwhile.
        let ended = member.spawn(holder.run()).await.is_ok();
        self.end(op, u64::from(ended));
    }
}

/// A member that claims and holds a key.
struct Holder {
    client: u64,
    member: u64,
    node: Node<Register>,
    key: u64,
    millis: u64,
    until: u64,
    /// The number of the next command.
    number: u64,
    random: Random,
}

impl Holder {
    async fn run(mut self) {
        let Some(claim) = self.acquire().await else { return };
        happened("claims granted");
        with(|claims| {
            claims.held.retain(|(_, claim)| claim.still_mine());
            claims.held.push((self.key, claim.clone()));
        });
        if self.random.one_in(3) {
            self.work_while_kept(&claim).await;
        }
        while self.should_continue() {
            self.pause(500, 25_000).await;
            if !self.answer(&claim) {
                happened("owners that found their claim over");
                break;
            }
            match self.random.below(5) {
                0 => drop(self.run_fenced(claim.fence()).await),
                1 | 2 => self.renew(&claim).await,
                _ => {}
            }
        }
        if self.random.one_in(2) {
            self.release(claim).await;
        } else {
            let over = now() + self.millis * 1_000;
            while claim.still_mine() && now() < over && !any_broken() {
                self.pause(1_000, 5_000).await;
            }
            // The log may or may not have ended the claim by now.
            self.run_fenced(claim.fence()).await;
        }
    }

    /// Works for as long as `keep` has not returned, and never checks the claim itself.
    async fn work_while_kept(&mut self, claim: &Claim<Register>) {
        let work = async {
            while self.should_continue() {
                self.check_sole_owner(claim);
                self.pause(500, 25_000).await;
            }
        };
        tokio::select! {
            biased;
            () = claim.keep() => happened("claims kept until they ended"),
            () = work => {}
        }
    }

    fn should_continue(&self) -> bool {
        now() < self.until && !any_broken()
    }

    async fn pause(&mut self, least: u64, most: u64) {
        sleep(Duration::from_micros(self.random.between(least, most))).await;
    }

    async fn acquire(&mut self) -> Option<Claim<Register>> {
        while self.should_continue() {
            let time = Duration::from_millis(self.millis);
            match self.node.claim(name(self.key), time).await {
                Ok(claim) => return Some(claim),
                Err(ClaimError::Taken { .. }) => happened("claims refused"),
                Err(error) => self.check_error(error),
            }
            self.pause(1_000, 30_000).await;
        }
        None
    }

    fn check_error(&self, error: ClaimError) {
        match error {
            ClaimError::Node(error) => check_error(self.client, self.member, &error),
            other => broken("expected errors", format!("a claim failed with {other}")),
        }
    }

    /// Answers for the key, if the claim is still valid.
    fn answer(&self, claim: &Claim<Register>) -> bool {
        if !claim.still_mine() {
            return false;
        }
        happened("answers in a claim's name");
        self.check_sole_owner(claim);
        true
    }

    fn check_sole_owner(&self, claim: &Claim<Register>) {
        let (key, token) = (self.key, claim.token());
        let other = with(|claims| {
            let others =
                claims.held.iter().filter(|(held, _)| *held == key).map(|(_, claim)| claim);
            let mut others = others.filter(|other| other.token() != token && other.still_mine());
            others.next().map(|other| (other.member(), other.token()))
        });
        // A clock that jumps on the leader ends other members' claims early.
        if let Some((member, others)) = other.filter(|_| times_took_effect("jump") == 0) {
            let says = format!(
                "member {} answers for key {key} with claim {token}, and member {member} with \
                 claim {others}",
                self.member
            );
            broken(ONE_OWNER, says);
        }
    }

    async fn renew(&self, claim: &Claim<Register>) {
        match claim.renew().await {
            Ok(()) => happened("claims renewed"),
            Err(ClaimError::Lost) => {}
            Err(error) => self.check_error(error),
        }
    }

    async fn release(&mut self, claim: Claim<Register>) {
        let fence = claim.fence().clone();
        match claim.release().await {
            Ok(()) => {
                happened("claims released");
                if self.run_fenced(&fence).await.is_some() {
                    let says = format!("claim {} had an effect after its release", fence.token);
                    broken(LATE_OWNERS, says);
                }
            }
            Err(error) => self.check_error(error),
        }
    }

    /// Runs a fenced command.
    async fn run_fenced(&mut self, fence: &Fence) -> Option<u64> {
        self.number += 1;
        let (client, number, name) = (self.client, self.number, FENCED_NAMES + self.key);
        let change = Change::Fenced(fence.token);
        let command = Command { client, number, name, change, ballast: Vec::new() };
        let key = self.random.one_in(2).then(|| format!("claim {client} {number}").into());
        let options = ProposeOptions { key, timeout: None };
        with(|claims| claims.uncertain += 1);
        let result = self.node.propose_fenced(fence.clone(), command, options).await;
        let unclear =
            matches!(result, Err(ClaimError::Node(Error::Unknown { .. } | Error::Stopped { .. })));
        if !unclear {
            with(|claims| claims.uncertain -= 1);
        }
        match result {
            Ok(applied) => {
                happened("effects in a claim's name");
                with(|claims| claims.applied += 1);
                return Some(applied.index.0);
            }
            Err(ClaimError::Lost) => happened("effects of late owners refused"),
            Err(error) => self.check_error(error),
        }
        None
    }
}

/// How long an abandoned claim may block a key.
const ENDS_WITHIN: Duration = Duration::from_secs(10);

/// Checks that each key can be claimed again, once no client holds a claim.
pub(super) async fn conclude(members: &[Member]) {
    let newest = configurations::newest();
    let belongs = |member: &&Member| newest.member(member.node).is_some();
    let Some(node) = members.iter().filter(belongs).find_map(Member::running) else { return };
    for key in with(|claims| claims.keys.clone()) {
        let until = Instant::now() + ENDS_WITHIN;
        while !any_broken() {
            let result = node.claim(name(key), Duration::from_millis(100)).await;
            if let Ok(claim) = result {
                // If this is lost, the claim ends by itself.
                let _ = claim.release().await;
                break;
            }
            if Instant::now() > until {
                broken(
                    CLAIMS_END,
                    format!("no one holds key {key}, but claiming fails: {result:?}"),
                );
            }
            sleep(Duration::from_millis(50)).await;
        }
    }
}
