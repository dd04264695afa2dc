//! Cuts the power of all members for longer than a session lasts.
//!
//! Invariants:
//! - No member with a right wall clock accepts a credential that is older than its lifetime.
//! - All other credentials are accepted. A wrong wall clock may affect only those from before it.

use super::{LIFE, sessions_at, settle, skip};
use crate::node_sim::context::findings::{count_event, ensure, trace_note};
use crate::node_sim::faults::Nemesis;
use crate::node_sim::world::host::WallClockError;
use crate::node_sim::world::member::{Member, configured};
use holm_runtime::session::TicketError;
use std::time::Duration;

const NAME: &str = "credentials age during an outage";
const PURPOSE: &str = "outage";

const OUTAGE: Duration = Duration::from_hours(2);
/// A lifetime that outlasts the outage.
const LONG_TTL: Duration = Duration::from_hours(3);

const WALL_CLOCK_ERRORS: [WallClockError; 2] = [WallClockError::Unset, WallClockError::YearsAhead];

/// A session and a ticket that both last for [`LIFE`].
struct Credentials {
    token: String,
    ticket: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Accepted,
    Refused,
    /// The member has stopped, or has reached no quorum.
    Undecided,
}

pub(super) async fn check(nemesis: &Nemesis) {
    let data_members = || configured(&nemesis.members).filter(|member| member.running().is_some());
    let Some(issuer) = nemesis.pick(data_members()) else { return };
    let Some(verifier) = nemesis.pick(data_members()) else { return };
    let has_wrong_clock = nemesis.one_in(3);

    let Some(old) = issue(nemesis, issuer).await else { return };
    let Some(long_ticket) = issue_ticket(issuer, LONG_TTL).await else { return };
    if !settle(nemesis).await {
        return;
    }

    trace_note(|| format!("all members are off for {OUTAGE:?}"));
    let members: Vec<_> = configured(&nemesis.members).collect();
    members.iter().for_each(|member| member.power_cut());
    skip(nemesis, OUTAGE);
    if has_wrong_clock && let Some(error) = nemesis.pick(WALL_CLOCK_ERRORS.into_iter()) {
        verifier.host.state.clock.set_wall_error(error);
    }
    members.iter().for_each(|member| member.host.restart());
    nemesis.check_liveness().await;

    let new = issue(nemesis, issuer).await;
    verifier.host.state.clock.set_wall_error(WallClockError::None);
    if let Some(new) = new {
        let verdict = open(nemesis, verifier, &new.token).await;
        forbid(Verdict::Refused, verifier, "a new session", verdict);
        forbid(Verdict::Refused, verifier, "a new ticket", consume(verifier, &new.ticket).await);
    }

    if !has_wrong_clock {
        let verdict = open(nemesis, verifier, &old.token).await;
        forbid(Verdict::Accepted, verifier, "an old session", verdict);
        forbid(Verdict::Accepted, verifier, "an old ticket", consume(verifier, &old.ticket).await);
        forbid(Verdict::Refused, verifier, "a long ticket", consume(verifier, &long_ticket).await);
        count_event("outages that outlasted credentials");
    }
}

async fn issue(nemesis: &Nemesis, member: &Member) -> Option<Credentials> {
    let sessions = sessions_at(nemesis, member).await?;
    let ticket = issue_ticket(member, LIFE).await?;
    Some(Credentials { token: sessions.sealer().seal(&0_u8).ok()?, ticket })
}

async fn issue_ticket(member: &Member, ttl: Duration) -> Option<String> {
    let ticket = member.running()?.tickets(PURPOSE).issue(ttl, b"").await.ok()?;
    Some(ticket.reveal().to_string())
}

async fn open(nemesis: &Nemesis, member: &Member, token: &str) -> Verdict {
    let Some(sessions) = sessions_at(nemesis, member).await else { return Verdict::Undecided };
    match sessions.opener().open_if_decidable::<u8>(token).await {
        Ok(Some(_)) => Verdict::Accepted,
        Ok(None) => Verdict::Undecided,
        Err(_) => Verdict::Refused,
    }
}

async fn consume(member: &Member, ticket: &str) -> Verdict {
    let Some(node) = member.running() else { return Verdict::Undecided };
    match node.tickets(PURPOSE).consume(ticket, b"").await {
        Ok(_) => Verdict::Accepted,
        Err(TicketError::Refused) => Verdict::Refused,
        Err(_) => Verdict::Undecided,
    }
}

fn forbid(verdict: Verdict, member: &Member, credential: &str, actual: Verdict) {
    ensure(actual != verdict, NAME, || {
        let verb = if actual == Verdict::Accepted { "accepts" } else { "refuses" };
        format!("member {} {verb} {credential} after an outage of {OUTAGE:?}", member.node)
    });
}
