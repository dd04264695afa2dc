//! Cuts the power of all members for longer than a session lasts.
//!
//! Invariants:
//! - No member with a right wall clock accepts a credential that is older than its lifetime.
//! - All other credentials are accepted. A wrong wall clock may affect only those from before it.

use super::process::{Process, wait_for_node};
use super::{LIFE, settle, skip};
use crate::common::excuse::Excuse;
use crate::node_sim::context::findings::{count_event, ensure, report, trace_note};
use crate::node_sim::context::limits;
use crate::node_sim::faults::Nemesis;
use crate::node_sim::workloads::clients::check_error;
use crate::node_sim::world::host::WallClockError;
use crate::node_sim::world::member::{Member, configured};
use holm_raft_core::limit::Limit;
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
    let Some(issuer) = nemesis.pick(data_members()) else { return Excuse::MemberStopped.count() };
    let verifier = nemesis.pick(data_members()).expect("the issuer is running");
    let has_wrong_clock = nemesis.one_in(3);

    let Some(old) = issue(nemesis, issuer).await else { return };
    let Some(long_ticket) = issue_ticket(nemesis, issuer, LONG_TTL).await else { return };
    if Excuse::MemberAway.applies_if(!settle(nemesis).await) {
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
        if let Some(process) = Process::of(nemesis, verifier).await {
            process.check_accepts(&new.token).await;
        }
        let verdict = consume(nemesis, verifier, &new.ticket).await;
        forbid(Verdict::Refused, verifier, "a new ticket", verdict);
    }

    if !has_wrong_clock {
        let verdict = open(nemesis, verifier, &old.token).await;
        forbid(Verdict::Accepted, verifier, "an old session", verdict);

        let verdict = consume(nemesis, verifier, &old.ticket).await;
        forbid(Verdict::Accepted, verifier, "an old ticket", verdict);

        let verdict = consume(nemesis, verifier, &long_ticket).await;
        forbid(Verdict::Refused, verifier, "a long ticket", verdict);
        count_event("outages that outlasted credentials");
    }
}

async fn issue(nemesis: &Nemesis, member: &Member) -> Option<Credentials> {
    let process = Process::of(nemesis, member).await?;
    let ticket = issue_ticket(nemesis, member, LIFE).await?;
    Some(Credentials { token: process.seal(None)?, ticket })
}

async fn issue_ticket(nemesis: &Nemesis, member: &Member, ttl: Duration) -> Option<String> {
    let issued = wait_for_node(nemesis, member).await?.tickets(PURPOSE).issue(ttl, b"").await;
    let ticket = issued.inspect_err(|error| check_ticket_error(member, error)).ok()?;
    Some(ticket.reveal().to_string())
}

async fn open(nemesis: &Nemesis, member: &Member, token: &str) -> Verdict {
    let Some(process) = Process::of(nemesis, member).await else { return Verdict::Undecided };
    match process.sessions.opener().open_if_decidable::<u8>(token).await {
        Ok(Some(_)) => Verdict::Accepted,
        Ok(None) => Verdict::Undecided,
        Err(_) => Verdict::Refused,
    }
}

async fn consume(nemesis: &Nemesis, member: &Member, ticket: &str) -> Verdict {
    let Some(node) = wait_for_node(nemesis, member).await else { return Verdict::Undecided };
    match node.tickets(PURPOSE).consume(ticket, b"ada").await {
        Ok(_) => Verdict::Accepted,
        Err(TicketError::Refused) => Verdict::Refused,
        Err(error) => {
            check_ticket_error(member, &error);
            Verdict::Undecided
        }
    }
}

/// Reports a violation unless the error has an excuse.
fn check_ticket_error(member: &Member, error: &TicketError) {
    match error {
        TicketError::Node(error) => check_error(0, member.node, error),
        TicketError::Full { .. } if limits::was_reached(Limit::Tickets) => {
            Excuse::LimitReached.count();
        }
        other => report!(NAME, "a request for a ticket fails at member {}: {other}", member.node),
    }
}

fn forbid(verdict: Verdict, member: &Member, credential: &str, actual: Verdict) {
    ensure(actual != verdict, NAME, || {
        let verb = if actual == Verdict::Accepted { "accepts" } else { "refuses" };
        format!("member {} {verb} {credential} after an outage of {OUTAGE:?}", member.node)
    });
}
