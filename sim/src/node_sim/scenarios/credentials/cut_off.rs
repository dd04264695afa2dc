//! Cuts one member off, and revokes a session elsewhere. A thief keeps refreshing that session at
//! the member, which loses power and boots with wrong wall clocks.
//!
//! Invariants:
//! - Five minutes after the revocation, the member opens no token that descends from the session.
//! - The member opens a token that it has just issued.
//! - No other member refuses a valid session, and nor does this one once it has contact again.

use super::{sessions_at, settle, skip};
use crate::common::excuse::Excuse;
use crate::node_sim::context::disturbances::SAMPLE_INTERVAL;
use crate::node_sim::context::findings::{count_event, ensure, may_be_corrupt, trace_note};
use crate::node_sim::context::wait_until;
use crate::node_sim::faults::Nemesis;
use crate::node_sim::workloads::tokens::VALID_ACCEPTED;
use crate::node_sim::world::host::WallClockError;
use crate::node_sim::world::member::{Member, configured};
use crate::node_sim::world::register::Register;
use holm_runtime::session::Sessions;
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
    fn present(&mut self, member: u64, sessions: &Sessions<Register>) {
        let opener = sessions.opener();
        let newest = self.tokens.iter().rev().find_map(|token| opener.open_local::<u8>(token).ok());
        let Some(opened) = newest else { return };

        let age = self.age();
        ensure(age <= ISOLATION_LIMIT, BOUNDED, || {
            format!("member {member} opens a session {age:?} after its revocation")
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
    let Some(other) = nemesis.pick(others.filter(has_data)) else { return };

    let Some(sessions) = sessions_at(nemesis, member).await else { return };
    let Ok(stolen) = sessions.sealer().seal_for(THIEF, &0_u8) else { return };
    let Ok(valid) = sessions.sealer().seal_for(USER, &0_u8) else { return };
    drop(sessions);
    if !settle(nemesis).await {
        return;
    }

    trace_note(|| format!("member {} is cut off with a stolen session", member.node));
    for (from, to) in nemesis.links_of(|node| node == member.node) {
        nemesis.net.cut(from, to);
    }
    if let Some(theft) = revoke(nemesis, other, stolen).await {
        check_isolation(nemesis, member, theft).await;
        check_not_refused(nemesis, other, &valid).await;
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
        wait_until(nemesis.recovery_timeout(), SAMPLE_INTERVAL, || member.is_up()).await;
        if member.running()?.revoke_sessions(THIEF).await.is_ok() {
            let revoked_at = Instant::now();
            return Some(Theft { tokens: vec![stolen], revoked_at, skipped: Duration::ZERO });
        }
    }
    Excuse::NoMajority.count();
    None
}

/// Lets the isolation pass in steps, during some of which the member has no power.
async fn check_isolation(nemesis: &Nemesis, member: &Member, mut theft: Theft) {
    let has_restarts = !nemesis.one_in(4);
    let has_wrong_clocks = nemesis.one_in(2);

    while theft.age() < ISOLATION {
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

        if let Some(sessions) = sessions_at(nemesis, member).await {
            theft.present(member.node, &sessions);
            check_login(member.node, &sessions);
        }

        // Some runs are too short for the member to save anything.
        sleep(Duration::from_millis(nemesis.between(0, 6_000))).await;
    }
    count_event("members cut off with a revoked session");
}

fn check_login(member: u64, sessions: &Sessions<Register>) {
    let Ok(token) = sessions.sealer().seal_for(USER, &0_u8) else { return };

    // A member that has lost entries may have lost any revocation.
    let is_opened = sessions.opener().open_local::<u8>(&token).is_ok();
    ensure(is_opened || Excuse::LostEntries.applies_if(may_be_corrupt()), VALID_ACCEPTED, || {
        format!("the isolated member {member} refuses a session that it has just issued")
    });
}

/// Checks that a member does not call a valid `token` invalid.
async fn check_not_refused(nemesis: &Nemesis, member: &Member, token: &str) {
    let Some(sessions) = sessions_at(nemesis, member).await else { return };
    let opened = sessions.opener().open_if_decidable::<u8>(token).await;
    ensure(opened.is_ok(), VALID_ACCEPTED, || {
        format!("member {} refuses a valid session while another member is cut off", member.node)
    });
}

/// Checks that `member` opens a new session of `other` by itself, whatever its clock has shown.
async fn check_contact(nemesis: &Nemesis, member: &Member, other: &Member) {
    let Some(sessions) = sessions_at(nemesis, member).await else { return };
    let Some(other_sessions) = sessions_at(nemesis, other).await else { return };
    let Ok(token) = other_sessions.sealer().seal_for(USER, &0_u8) else { return };
    let Some(node) = member.running() else { return };

    let opens = || sessions.opener().open_local::<u8>(&token).is_ok();
    let is_decided = || opens() || Excuse::MemberStopped.applies_if(!member.is_running(&node));
    let is_decided = wait_until(nemesis.recovery_timeout(), SAMPLE_INTERVAL, is_decided).await;
    ensure(is_decided, VALID_ACCEPTED, || {
        format!("member {} refuses a new session, although it has contact again", member.node)
    });
}
