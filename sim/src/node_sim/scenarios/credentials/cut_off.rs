//! Cuts one member off, and revokes a session elsewhere. A thief keeps refreshing that session at
//! the member, which loses power and boots with wrong wall clocks.
//!
//! Invariants:
//! - Five minutes after the revocation, the member opens no token that descends from the session.
//! - The member opens a token that it has just issued.
//! - A member with a quorum is not cut off, and opens a valid session. That holds for another
//!   member throughout the isolation, and for this one afterwards.

use super::process::{Process, wait_for_node};
use super::{settle, skip};
use crate::common::excuse::Excuse;
use crate::node_sim::context::findings::{count_event, ensure, may_be_corrupt, trace_note};
use crate::node_sim::faults::Nemesis;
use crate::node_sim::workloads::tokens::{VALID_ACCEPTED, tolerate_in_session};
use crate::node_sim::world::host::WallClockError;
use crate::node_sim::world::member::{Member, configured};
use crate::node_sim::world::requests::request;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const BOUNDED: &str = "a revocation reaches a cut-off member";

/// The documented limit.
const ISOLATION_LIMIT: Duration = Duration::from_mins(5);
/// The member stays cut off for this long.
const ISOLATION: Duration = Duration::from_mins(9);

const THIEF: &[u8] = b"thief";
const USER: &[u8] = b"user";

const WALL_CLOCK_ERRORS: [WallClockError; 4] = [
    WallClockError::None,
    WallClockError::Unset,
    WallClockError::DayBehind,
    WallClockError::YearsAhead,
];

/// A revoked session, of which a thief has tokens.
struct Theft {
    tokens: Vec<String>,
    revoked_at: Instant,
    /// The sum of the clocks' jumps since the revocation.
    skipped: Duration,
}

impl Theft {
    /// Returns the time since the revocation on the slowest clock, which is 10 % slow.
    fn age(&self) -> Duration {
        self.revoked_at.elapsed() * 9 / 10 + self.skipped
    }

    /// Presents all tokens, and keeps a refreshed and a resealed copy of the newest that opens.
    fn present(&mut self, process: &Process<'_>) {
        let Process { member, sessions, .. } = process;
        let opener = sessions.opener();
        let newest = self.tokens.iter().rev().find_map(|token| opener.open_local::<u8>(token).ok());
        let Some(opened) = newest else { return };

        let age = self.age();
        ensure(age <= ISOLATION_LIMIT, BOUNDED, || {
            format!("member {} opens a session {age:?} after its revocation", member.node)
        });
        self.tokens.extend(sessions.sealer().reseal(&opened));
        self.tokens.extend(sessions.sealer().seal_for(THIEF, &opened.state));
    }
}

/// Isolates a member, and restores its links and its clock afterwards.
pub(super) async fn check(nemesis: &Nemesis) {
    let has_data = |member: &&Member| member.running().is_some();
    let is_spare = |member: &&Member| nemesis.has_quorum_without(member);
    let Some(member) = nemesis.pick(configured(&nemesis.members).filter(has_data).filter(is_spare))
    else {
        return Excuse::NoMajority.count();
    };
    let others = configured(&nemesis.members).filter(|other| other.node != member.node);
    let Some(other) = nemesis.pick(others.filter(has_data)) else {
        return Excuse::NoMajority.count();
    };

    let Some(process) = Process::of(nemesis, member).await else { return };
    let Some(stolen) = process.seal(Some(THIEF)) else { return };
    let Some(valid) = process.seal(Some(USER)) else { return };
    drop(process);

    // While faults continue, the others may need this member for their quorum.
    if Excuse::NoMajority.applies_if(!settle(nemesis).await) {
        return;
    }

    trace_note(|| format!("member {} is cut off with a stolen session", member.node));
    for (from, to) in nemesis.links_of(|node| node == member.node) {
        nemesis.net.cut(from, to);
    }
    if let Some(theft) = revoke(nemesis, other, stolen).await {
        check_isolation(nemesis, member, theft, other, &valid).await;
        if let Some(process) = Process::of(nemesis, other).await {
            process.check_accepts(&valid).await;
        }
    }

    member.host.state.clock.set_wall_error(WallClockError::None);
    nemesis.heal_links();
    nemesis.check_liveness().await;
    check_contact(nemesis, member, other).await;
}

/// Revokes the thief's sessions through `member`. Returns `None` if the cut has left that member
/// without a quorum, because the isolated one was a relay.
async fn revoke(nemesis: &Nemesis, member: &Member, stolen: String) -> Option<Theft> {
    const ATTEMPTS: u32 = 3;

    for _ in 0..ATTEMPTS {
        let node = wait_for_node(nemesis, member).await?;
        if tolerate_in_session(member.node, request!(patient node.revoke_sessions(THIEF)).await)
            .is_some()
        {
            let revoked_at = Instant::now();
            return Some(Theft { tokens: vec![stolen], revoked_at, skipped: Duration::ZERO });
        }
    }
    Excuse::NoMajority.count();
    None
}

/// Lets the isolation pass in steps, during some of which the member has no power. The `other`
/// member has a quorum, so it must keep opening the `valid` token.
async fn check_isolation(
    nemesis: &Nemesis,
    member: &Member,
    mut theft: Theft,
    other: &Member,
    valid: &str,
) {
    let has_restarts = !nemesis.one_in(4);
    let has_wrong_clocks = nemesis.one_in(2);

    while theft.age() < ISOLATION {
        // This comes before the step, because a member that is cut off catches up during the setup.
        let connected = Process::of(nemesis, other).await;

        let step = Duration::from_secs(nemesis.between(20, 120));
        let is_off = has_restarts && nemesis.one_in(2);
        if is_off {
            member.power_cut();
        }
        skip(nemesis, step);
        theft.skipped += step;

        if has_wrong_clocks && let Some(error) = nemesis.pick(WALL_CLOCK_ERRORS.into_iter()) {
            member.host.state.clock.set_wall_error(error);
        }
        if is_off {
            member.host.restart();
        }

        if let Some(isolated) = Process::of(nemesis, member).await {
            theft.present(&isolated);
            check_login(&isolated);
        }
        if let Some(connected) = connected {
            connected.check_not_cut_off(valid).await;
        }

        // Some runs are too short for the member to save anything.
        sleep(Duration::from_millis(nemesis.between(0, 6_000))).await;
    }
    count_event("members cut off with a revoked session");
}

fn check_login(process: &Process<'_>) {
    let token = process.sessions.sealer().seal_for(USER, &0_u8);
    let opener = process.sessions.opener();
    let is_opened = token.is_ok_and(|token| opener.open_local::<u8>(&token).is_ok());

    // A member that has lost entries may have lost any key or revocation.
    ensure(is_opened || Excuse::LostEntries.applies_if(may_be_corrupt()), VALID_ACCEPTED, || {
        format!("the isolated member {} can't issue and open a session", process.member.node)
    });
}

/// Checks that `member` opens a new session of `other` by itself, whatever its clock has shown.
async fn check_contact(nemesis: &Nemesis, member: &Member, other: &Member) {
    let Some(opener) = Process::of(nemesis, member).await else { return };
    let Some(issuer) = Process::of(nemesis, other).await else { return };
    let Some(token) = issuer.seal(Some(USER)) else { return };
    opener.check_not_cut_off(&token).await;
}
