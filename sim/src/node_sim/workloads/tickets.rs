//! The ticket workload: clients obtain one-time tickets from any member and present them at others.
//! Several clients share each ticket. Each retries until it gets a response, and then presents the
//! ticket once more.
//!
//! Invariant: the first consumer in the log gets the payload, also on each retry, if and only if
//! its entry lies within the TTL. All other consumers are refused. After an outage, a member may
//! withdraw the ticket, but only if its own clock shows that the TTL has passed.

use super::clients::NodeClient;
use crate::checkers::describe;
use crate::common::excuse::Excuse;
use crate::node_sim::checkers::log_time;
use crate::node_sim::checkers::system_model::SystemModel;
use crate::node_sim::context::conditions::is_exact;
use crate::node_sim::context::disturbances::Disturbances;
use crate::node_sim::context::findings::{count_event, ensure, has_violation, now, report};
use crate::node_sim::context::state_faults::has_cause;
use crate::node_sim::context::{RunState, cluster, limits};
use crate::node_sim::schedule::call::Call;
use crate::node_sim::world::register::Register;
use crate::node_sim::world::requests::request;
use holm_raft_core::limit::Limit;
use holm_runtime::session::{TicketError, Tickets};
use holm_runtime::{Error, Node};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

const NAME: &str = "tickets are consumed once";
const EXPIRY: &str = "tickets expire on time";

/// The time that a member may need to save the end of an outage.
const SAVE_MICROS: u64 = 100_000;

/// A TTL that outlasts the run.
const LONG_TTL: Duration = Duration::from_secs(3_600);

/// The issued tickets, by their numbers.
#[derive(Default)]
struct Ledger(BTreeMap<u64, IssuedTicket>);

struct IssuedTicket {
    text: Rc<str>,
    ttl_millis: u64,
    /// The time of the response.
    issued_micros: u64,
    /// The members' clocks before the ticket was requested.
    readings: BTreeMap<u64, u64>,
}

impl IssuedTicket {
    /// Returns the ticket's age on the fastest clock, in milliseconds.
    fn age_ms(&self) -> u64 {
        let now = log_time::clock_readings();
        self.readings.iter().map(|(member, reading)| now[member] - reading).max().unwrap_or(0)
    }
}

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
            if let Some(node) = self.connect(member.node) {
                let ttl = Duration::from_millis(ttl_millis);
                let payload = ticket.to_le_bytes();
                let readings = log_time::clock_readings();
                let tickets = tickets_of(&node);
                match request!(once node, tickets.issue(ttl, &payload)).await {
                    Ok(issued) => {
                        count_event("tickets made");
                        // In the trace, 1 means success.
                        self.trace_response(operation, 1);

                        let text = issued.reveal().as_str().into();
                        let record =
                            IssuedTicket { text, ttl_millis, issued_micros: now(), readings };
                        Ledger::with(|Ledger(ledger)| {
                            ledger.entry(ticket).or_insert(record);
                        });
                        return;
                    }
                    Err(TicketError::Node(error)) => self.check_error(member.node, &error),
                    Err(TicketError::Full { .. }) if limits::was_reached(Limit::Tickets) => {
                        return Excuse::LimitReached.count();
                    }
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
        let issued = || Ledger::with(|Ledger(ledger)| Some(Rc::clone(&ledger.get(&ticket)?.text)));
        while issued().is_none() && !is_exact() && self.should_continue() {
            self.back_off().await;
        }
        let Some(text) = issued() else { return };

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

        while !has_violation() {
            let member = self.member(member_id);
            if let Some(node) = self.connect(member.node) {
                let consumer = self.id().to_le_bytes();
                let tickets = tickets_of(&node);
                match request!(idempotent node, tickets.consume(text, &consumer)).await {
                    Ok(payload) => {
                        self.trace_response(operation, 1);
                        check_response(ticket, self.id(), Some(&payload));
                        return Some(TicketResponse::Consumed);
                    }
                    Err(TicketError::Refused) => {
                        self.trace_response(operation, 0);
                        check_response(ticket, self.id(), None);
                        return Some(TicketResponse::Refused);
                    }
                    Err(TicketError::Node(error)) => self.check_error(member.node, &error),
                    Err(other) => {
                        let id = member.node;
                        report!("expected errors", "member {id} rejects a ticket: {other}");
                        return None;
                    }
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
        let Some(other) = self.member_after(call.at, call.offset).running() else { return };
        let Some(node) = self.connect(call.at) else { return };

        let operation = self.trace_call(call);
        let purpose = format!("{} {number}", self.id());
        let result = race_withdrawal(&node, &other, &purpose).await;
        self.trace_response(operation, u64::from(result.is_ok()));

        match result {
            Ok(None) => {}
            Err(TicketError::Full { .. }) if limits::was_reached(Limit::Tickets) => {
                Excuse::LimitReached.count()
            }
            Ok(Some(problem)) => {
                let issuer = node.id();
                let other = other.id();
                let ticket =
                    format!("a ticket that member {issuer} issued and member {other} checks");
                report!(NAME, "{ticket} {problem}");
            }
            Err(TicketError::Node(error)) => {
                // The error does not say which of the two members has returned it.
                let is_other = match &error {
                    Error::StateUnavailable { problem, .. } => has_cause(other.id(), problem),
                    Error::Unavailable { .. } | Error::Unknown { .. } => {
                        !Disturbances::of_run().is_member(other.id())
                    }
                    _ => {
                        other.status_now().stopped.is_some()
                            || matches!(
                                request!(patient other.read_local(|_| ())).await,
                                Err(Error::Stopped { .. })
                            )
                    }
                };
                self.check_error(if is_other { other.id() } else { node.id() }, &error);
            }
            Err(other) => report!("expected errors", "no withdrawal: {other}"),
        }
    }
}

/// Checks that exactly one of a withdrawal and a concurrent use of a ticket succeeds, and that the
/// ticket counts as valid only before. Returns a description of the violation, if any.
async fn race_withdrawal(
    node: &Node<Register>,
    other: &Node<Register>,
    purpose: &str,
) -> Result<Option<String>, TicketError> {
    let (tickets, other_tickets) = (node.tickets(purpose), other.tickets(purpose));
    let ticket = request!(once node, tickets.issue(LONG_TTL, b"")).await?.reveal();
    let before = request!(idempotent other, other_tickets.count_valid()).await?;

    let (withdrawn, consumed) = tokio::join!(
        request!(once node, tickets.withdraw(&ticket)),
        request!(idempotent other, other_tickets.consume(&ticket, b"racer")),
    );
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

    let after = request!(idempotent other, other_tickets.count_valid()).await?;
    if before == 1 && after == 0 {
        return Ok(None);
    }
    Ok(Some(format!("counts {before} times before its use, and {after} times afterwards")))
}

/// Checks that a consumer got a ticket's `payload` exactly if its attempt is the first in the log,
/// and lies within the TTL. `None` is a refusal.
fn check_response(ticket: u64, consumer: u64, payload: Option<&[u8]>) {
    count_event(if payload.is_some() { "tickets consumed" } else { "tickets refused" });

    let own_payload = ticket.to_le_bytes();
    let ttl = Ledger::with(|Ledger(all)| all[&ticket].ttl_millis);

    // No client withdraws these tickets.
    let is_withdrawn = SystemModel::with(|model| {
        model.tickets.values().any(|issued| issued.payload == own_payload && issued.is_withdrawn)
    });
    if is_withdrawn {
        let age = Ledger::with(|Ledger(all)| all[&ticket].age_ms());
        let issued_micros = Ledger::with(|Ledger(all)| all[&ticket].issued_micros);
        let is_excused = || {
            Excuse::SecondOutage
                .applies_if(cluster::went_down_again_around(issued_micros, SAVE_MICROS))
        };
        return ensure(payload.is_none() && (age >= ttl || is_excused()), EXPIRY, || {
            format!("ticket {ticket} was withdrawn after at most {age} of {ttl} ms")
        });
    }

    let age_if_first = SystemModel::with(|model| {
        model.tickets.values().filter(|issued| issued.payload == own_payload).find_map(|issued| {
            let (time, first) = issued.first_use.as_ref()?;
            (*first == consumer.to_le_bytes()).then(|| time - issued.issued_at)
        })
    });
    let has_expired = age_if_first.is_some_and(|age| age >= ttl);
    if has_expired {
        count_event("tickets that expired");
    }

    let expected = age_if_first.filter(|_| !has_expired).map(|_| &own_payload[..]);
    ensure(payload == expected, if has_expired { EXPIRY } else { NAME }, || {
        let actual = payload
            .map_or("is refused".into(), |payload| format!("gets {}", describe::bytes(payload)));
        let first = age_if_first.map(|age| format!("it came first, after {age} of {ttl} ms"));
        let first = describe::or_else(first, "another client came first");
        format!("client {consumer} {actual} for ticket {ticket}, although {first}")
    });
}
