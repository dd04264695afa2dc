//! The ticket workload: clients obtain one-time tickets from any member and present them at others.
//! Several clients share each ticket. Each retries until it gets a response, and then presents the
//! ticket once more.
//!
//! A [`Ledger`] of the responses checks the invariants:
//! - A ticket has at most one consumer, which always gets the same response.
//! - An unused ticket is not rejected before it expires.
//! - After its first rejection or its expiry, a ticket is rejected for every new consumer.

use super::clients::NodeClient;
use crate::node_sim::context::findings::{
    action_count, count_event, has_violation, now, report, report_violation,
};
use crate::node_sim::context::{RunState, limits};
use crate::node_sim::plan::step::Call;
use crate::node_sim::world::member::{Member, configured};
use crate::node_sim::world::register::Register;
use holm_runtime::session::{TicketError, Tickets};
use holm_runtime::{Error, Node};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

const NAME: &str = "tickets are consumed once";

/// The observed history of one ticket.
struct Ticket {
    text: Rc<str>,
    /// The time at which the ticket was requested, in microseconds.
    requested_at: u64,
    ttl_millis: u64,
    /// The time at which each client first presented the ticket.
    presented: BTreeMap<u64, u64>,
    consumer: Option<u64>,
    /// The time at which the ticket was first rejected.
    refused: Option<u64>,
}

#[derive(Default)]
struct Ledger(BTreeMap<u64, Ticket>);

impl RunState for Ledger {}

fn tickets_of(node: &Node<Register>) -> Tickets<Register> {
    node.tickets("visit")
}

/// The response to a presented ticket.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TicketResponse {
    Consumed,
    Refused,
}

impl NodeClient {
    /// Requests a one-time ticket, retrying at random members until one issues it, and enters it in
    /// the checker's ledger. `ticket` is the ticket's number in the plan, and also serves as its
    /// payload.
    pub(crate) async fn issue(&self, ticket: u64, ttl_millis: u64, mut member_id: u64) {
        let operation = self.trace_request("issue", ticket, ttl_millis, member_id);
        while self.should_continue() {
            let member = self.member(member_id);
            if let Some(node) = member.running() {
                let requested_at = now();
                let (ttl, payload) = (Duration::from_millis(ttl_millis), ticket.to_le_bytes());
                match tickets_of(&node).issue(ttl, &payload).await {
                    Ok(issued) => {
                        count_event("tickets made");
                        // In the trace, 1 means success.
                        self.trace_response(operation, 1);
                        let text = issued.reveal().as_str().into();
                        let (presented, consumer, refused) = (BTreeMap::new(), None, None);
                        let record =
                            Ticket { text, requested_at, ttl_millis, presented, consumer, refused };
                        Ledger::with(|Ledger(ledger)| _ = ledger.entry(ticket).or_insert(record));
                        return;
                    }
                    Err(TicketError::Node(error)) => self.check_error(member.node, &error),
                    Err(TicketError::Full { .. }) if limits::is_lowered("tickets_max") => return,
                    Err(other) => report!(
                        "expected errors",
                        "member {} issues no ticket: {other}",
                        member.node
                    ),
                }
            }
            member_id = self.back_off_and_pick_member().await;
        }
    }

    /// Tries to consume the one-time ticket with this number, if the ticket has been issued. Then
    /// tries again at a random member. `present_with_retries` checks each response; this function
    /// only counts repeated responses for coverage.
    pub(crate) async fn present(&self, ticket: u64, member_id: u64) {
        let text = Ledger::with(|Ledger(ledger)| Some(Rc::clone(&ledger.get(&ticket)?.text)));
        let Some(text) = text else { return };
        let first = self.present_with_retries(ticket, &text, member_id).await;
        let member_id = self.back_off_and_pick_member().await;
        let second = self.present_with_retries(ticket, &text, member_id).await;
        if first.is_some() && first == second {
            count_event("tickets presented again");
        }
    }

    /// Presents a ticket, retrying at random members until one accepts or rejects it. Returns
    /// `None` if the run ends first.
    async fn present_with_retries(
        &self,
        ticket: u64,
        text: &str,
        mut member_id: u64,
    ) -> Option<TicketResponse> {
        // In the trace, the response is 1 if the ticket was consumed, and 0 if it was refused.
        let operation = self.trace_request("present", ticket, self.id(), member_id);
        record_presented(ticket, self.id());
        while !has_violation() {
            let member = self.member(member_id);
            if let Some(node) = member.running() {
                let consumer = self.id().to_le_bytes();
                match tickets_of(&node).consume(text, &consumer).await {
                    Ok(payload) => {
                        self.trace_response(operation, 1);
                        record_consumed(ticket, self.id(), &payload);
                        return Some(TicketResponse::Consumed);
                    }
                    Err(TicketError::Refused) => {
                        self.trace_response(operation, 0);
                        record_refused(ticket, self.id());
                        return Some(TicketResponse::Refused);
                    }
                    Err(TicketError::Node(error)) => self.check_error(member.node, &error),
                    Err(other) => report!(
                        "expected errors",
                        "member {} rejects a ticket: {other}",
                        member.node
                    ),
                }
            }
            member_id = self.back_off_and_pick_member().await;
        }
        None
    }
}

impl NodeClient {
    /// Issues a ticket for a purpose of its own, and withdraws it while another member consumes it.
    pub(crate) async fn withdraw(&self, number: u64, call: Call) {
        let other = self.member_after(call.at, call.key).running();
        let (Some(node), Some(other)) = (self.member(call.at).running(), other) else { return };
        let (operation, purpose) = (self.trace_call(call), format!("{} {number}", self.id()));
        let result = race_withdrawal(&node.tickets(&purpose), &other.tickets(&purpose)).await;
        self.trace_response(operation, u64::from(result.is_ok()));
        match result {
            Ok(None) | Err(TicketError::Full { .. }) => {}
            Ok(Some(problem)) => {
                let (issuer, other) = (node.id(), other.id());
                let ticket =
                    format!("a ticket that member {issuer} issued and member {other} checks");
                report!(NAME, "{ticket} {problem}");
            }
            Err(TicketError::Node(error)) => self.check_error(node.id(), &error),
            Err(other) => report!("expected errors", "no withdrawal: {other}"),
        }
    }
}

/// Checks that exactly one of a withdrawal and a concurrent use of a ticket succeeds, and that the
/// ticket counts as valid only before. Returns a description of the violation, if any.
async fn race_withdrawal(
    tickets: &Tickets<Register>,
    other_tickets: &Tickets<Register>,
) -> Result<Option<String>, TicketError> {
    let ticket = tickets.issue(Duration::from_secs(3_600), b"").await?.reveal();
    let before = other_tickets.count_valid().await?;
    let (withdrawn, consumed) =
        tokio::join!(tickets.withdraw(&ticket), other_tickets.consume(&ticket, b"racer"));
    let succeeded = |result| match result {
        Ok(()) => Ok(true),
        Err(TicketError::Refused) => Ok(false),
        Err(error) => Err(error),
    };
    match (succeeded(withdrawn)?, succeeded(consumed.map(drop))?) {
        (true, true) => return Ok(Some("was both withdrawn and consumed".to_owned())),
        (false, false) => return Ok(Some("can be neither withdrawn nor consumed".to_owned())),
        (true, false) => count_event("tickets withdrawn"),
        (false, true) => {}
    }
    let after = other_tickets.count_valid().await?;
    Ok(((before, after) != (1, 0))
        .then(|| format!("counts {before} times before its use, and {after} times afterwards")))
}

fn record_presented(ticket: u64, consumer: u64) {
    with_ticket(ticket, |record| _ = record.presented.entry(consumer).or_insert_with(now));
}

/// Records that a client consumed a ticket. Checks the payload, that no other client consumed the
/// ticket, and that it was not rejected before this client first presented it.
fn record_consumed(ticket: u64, consumer: u64, payload: &[u8]) {
    count_event("tickets consumed");
    with_ticket(ticket, |record| {
        let first = *record.consumer.get_or_insert(consumer);
        let presented_at = record.presented.get(&consumer).copied().unwrap_or(0);
        if payload != ticket.to_le_bytes() {
            report!(NAME, "client {consumer} gets the wrong payload for ticket {ticket}");
        } else if first != consumer {
            report!(NAME, "ticket {ticket} was consumed by client {first}, and by {consumer}");
        } else if record.refused.is_some_and(|refused| refused < presented_at) {
            report!(NAME, "client {consumer} consumed ticket {ticket} after a refusal");
        }
    });
}

/// Records that a ticket was rejected, and checks that this client had not consumed it earlier.
fn record_refused(ticket: u64, consumer: u64) {
    count_event("tickets refused");
    with_ticket(ticket, |record| {
        record.refused.get_or_insert_with(now);
        if record.consumer == Some(consumer) {
            report!(NAME, "client {consumer} consumed ticket {ticket}, but is now refused");
        }
    });
}

/// Updates the ledger entry of a ticket, if the ticket has been issued.
fn with_ticket(ticket: u64, change: impl FnOnce(&mut Ticket)) {
    Ledger::with(|Ledger(ledger)| {
        if let Some(record) = ledger.get_mut(&ticket) {
            change(record);
        }
    });
}

/// Checks at the end of a run that no unused ticket was rejected before its TTL, and that tickets
/// do expire.
pub(crate) async fn check_at_end(members: &[Member]) {
    // Tickets expire by log time, which runs at most 10% fast unless a clock jumps.
    let clock_jumped = action_count("jump") > 0;
    let violation = Ledger::with(|Ledger(ledger)| {
        ledger.iter().find_map(|(ticket, record)| {
            let age = record.refused?.saturating_sub(record.requested_at);
            let is_early = record.consumer.is_none() && age * 11 / 10 < record.ttl_millis * 1_000;
            is_early.then(|| format!("unused ticket {ticket} was refused after only {age} us"))
        })
    });
    match violation {
        Some(message) if !clock_jumped => report_violation("tickets expire on time", message),
        _ => {}
    }
    let has_tickets = Ledger::with(|Ledger(ledger)| !ledger.is_empty());
    if has_tickets && !has_violation() {
        check_expiry(members).await;
    }
}

/// The TTL of the ticket in the expiry check.
const SHORT_TTL: Duration = Duration::from_secs(1);
/// The time after which the expiry check presents its ticket.
const EXPIRY_WAIT: Duration = Duration::from_secs(2);

/// Issues a ticket, waits until it has expired, and checks that it is rejected. Gives no verdict if
/// the term changed in between.
async fn check_expiry(members: &[Member]) {
    let mut nodes = configured(members).filter_map(Member::running);
    let Some(node) = nodes.next() else { return };
    let term = |node: &Node<Register>| node.status().borrow().term;
    let initial_term = term(&node);
    // The payload and the consumer's name (both "late") are arbitrary.
    let Ok(ticket) = tickets_of(&node).issue(SHORT_TTL, b"late").await else { return };
    sleep(EXPIRY_WAIT).await;
    let other_node = nodes.last().unwrap_or_else(|| node.clone());
    let response = tickets_of(&other_node).consume(&ticket.reveal(), b"late").await;
    if initial_term != term(&node) {
        return;
    }
    match response {
        Err(TicketError::Refused) => count_event("tickets that expired"),
        Err(TicketError::Node(Error::Unknown { .. } | Error::Unavailable { .. })) => {}
        other => {
            let result =
                other.map_or_else(|it| format!("fails with `{it}`"), |_| "is valid".into());
            report!(
                "tickets expire on time",
                "after {EXPIRY_WAIT:?}, a ticket with a TTL of {SHORT_TTL:?} {result} at member {}",
                other_node.id()
            );
        }
    }
}
