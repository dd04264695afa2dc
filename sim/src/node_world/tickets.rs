//! One-time tickets in the simulated cluster: clients have tickets issued by any member and present
//! them at others. Several clients share a ticket; each repeats its request until it is answered,
//! and once more after that. A `Ledger` of the answers checks the invariants: a ticket has at most
//! one consumer, who always gets the same answer; an unused ticket is not refused before it
//! expires; and after the first refusal, or its expiry, it is always refused.

use super::clients::NodeClient;
use super::configurations;
use super::findings::{any_broken, broken, happened, now, times_took_effect};
use super::machine::Register;
use super::member::Member;
use holm::session::{TicketError, Tickets};
use holm::{Error, Node};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

const NAME: &str = "tickets are consumed once";

/// A ticket's known history.
struct Ticket {
    text: Rc<str>,
    /// When it was requested, in microseconds, and for how many milliseconds it is valid.
    asked: u64,
    millis: u64,
    /// When each client first presented it.
    presented: BTreeMap<u64, u64>,
    consumer: Option<u64>,
    /// When a client was first refused.
    refused: Option<u64>,
}

type Ledger = BTreeMap<u64, Ticket>;

std::thread_local! {
    static LEDGER: RefCell<Ledger> = RefCell::default();
}

fn tickets_of(node: &Node<Register>) -> Tickets<Register> {
    node.tickets("visit")
}

/// The answer to a presented ticket.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TicketAnswer {
    Consumed,
    Refused,
}

impl NodeClient {
    /// Gets a ticket from the first member that answers.
    pub(super) async fn issue(&self, ticket: u64, millis: u64, mut at: u64) {
        let op = self.begin("issue", ticket, millis, at);
        while self.should_continue() {
            let member = self.member(at);
            if let Some(node) = member.running() {
                let asked = now();
                let (ttl, payload) = (Duration::from_millis(millis), ticket.to_le_bytes());
                match tickets_of(&node).issue(ttl, &payload).await {
                    Ok(made) => {
                        happened("tickets made");
                        self.end(op, 1);
                        let text = made.reveal().as_str().into();
                        let (presented, consumer, refused) = (BTreeMap::new(), None, None);
                        let known = Ticket { text, asked, millis, presented, consumer, refused };
                        LEDGER.with_borrow_mut(|ledger| _ = ledger.entry(ticket).or_insert(known));
                        return;
                    }
                    Err(TicketError::Node(error)) => self.check_error(member.node, &error),
                    Err(other) => broken("expected errors", format!("no ticket: {other}")),
                }
            }
            at = self.pick_another().await;
        }
    }

    /// Presents a ticket, if it was issued, and repeats the request elsewhere after the answer.
    pub(super) async fn present(&self, ticket: u64, at: u64) {
        let text = LEDGER.with_borrow(|ledger| Some(Rc::clone(&ledger.get(&ticket)?.text)));
        let Some(text) = text else { return };
        let first = self.present_until_answered(ticket, &text, at).await;
        let at = self.pick_another().await;
        let again = self.present_until_answered(ticket, &text, at).await;
        if first.is_some() && first == again {
            happened("tickets presented again");
        }
    }

    /// Presents a ticket until a member answers.
    async fn present_until_answered(
        &self,
        ticket: u64,
        text: &str,
        mut at: u64,
    ) -> Option<TicketAnswer> {
        let op = self.begin("present", ticket, self.id(), at);
        record_presented(ticket, self.id());
        while !any_broken() {
            let member = self.member(at);
            if let Some(node) = member.running() {
                let consumer = self.id().to_le_bytes();
                match tickets_of(&node).consume(text, &consumer).await {
                    Ok(payload) => {
                        self.end(op, 1);
                        record_consumed(ticket, self.id(), &payload);
                        return Some(TicketAnswer::Consumed);
                    }
                    Err(TicketError::Refused) => {
                        self.end(op, 0);
                        record_refused(ticket, self.id());
                        return Some(TicketAnswer::Refused);
                    }
                    Err(TicketError::Node(error)) => self.check_error(member.node, &error),
                    Err(other) => broken("expected errors", format!("no answer: {other}")),
                }
            }
            at = self.pick_another().await;
        }
        None
    }
}

fn record_presented(ticket: u64, consumer: u64) {
    with(ticket, |known| _ = known.presented.entry(consumer).or_insert_with(now));
}

fn record_consumed(ticket: u64, consumer: u64, payload: &[u8]) {
    happened("tickets consumed");
    with(ticket, |known| {
        let first = *known.consumer.get_or_insert(consumer);
        let begun = known.presented.get(&consumer).copied().unwrap_or(0);
        if payload != ticket.to_le_bytes() {
            broken(NAME, format!("ticket {ticket} carries {payload:?}"));
        } else if first != consumer {
            let says = format!("ticket {ticket} was consumed by client {first}, and by {consumer}");
            broken(NAME, says);
        } else if known.refused.is_some_and(|refused| refused < begun) {
            let says = format!("client {consumer} consumed ticket {ticket} after a refusal");
            broken(NAME, says);
        }
    });
}

fn record_refused(ticket: u64, consumer: u64) {
    happened("tickets refused");
    with(ticket, |known| {
        known.refused.get_or_insert_with(now);
        if known.consumer == Some(consumer) {
            let says = format!("client {consumer} consumed ticket {ticket}, but is now refused");
            broken(NAME, says);
        }
    });
}

fn with(ticket: u64, change: impl FnOnce(&mut Ticket)) {
    LEDGER.with_borrow_mut(|ledger| {
        if let Some(known) = ledger.get_mut(&ticket) {
            change(known);
        }
    });
}

/// Checks when tickets were refused, once all requests with tickets have been answered.
pub(super) async fn conclude(members: &[Member]) {
    // Tickets expire by log time, which runs at most a tenth too fast, unless a clock jumps.
    let clock_jumped = times_took_effect("jump") > 0;
    let early = LEDGER.with_borrow(|ledger| {
        ledger.iter().find_map(|(ticket, known)| {
            let lived = known.refused?.saturating_sub(known.asked);
            let early = known.consumer.is_none() && lived * 11 / 10 < known.millis * 1_000;
            early.then(|| format!("unused ticket {ticket} was refused after only {lived} us"))
        })
    });
    match early {
        Some(says) if !clock_jumped => broken("tickets live as long as they say", says),
        _ => {}
    }
    let any = LEDGER.with_borrow(|ledger| !ledger.is_empty());
    if any && !any_broken() {
        check_expiry(members).await;
    }
}

/// The validity of an unused ticket, and how long to wait for its expiry.
const SHORT: Duration = Duration::from_secs(1);
const LATER: Duration = Duration::from_secs(2);

/// Checks that an expired ticket is refused, if there was a leader all the time.
async fn check_expiry(members: &[Member]) {
    let newest = configurations::newest();
    let belongs = |member: &&Member| newest.member(member.node).is_some();
    let mut nodes = members.iter().filter(belongs).filter_map(Member::running);
    let Some(node) = nodes.next() else { return };
    let term = |node: &Node<Register>| node.status().borrow().term;
    let before = term(&node);
    let Ok(ticket) = tickets_of(&node).issue(SHORT, b"late").await else { return };
    sleep(LATER).await;
    let last = nodes.last().unwrap_or_else(|| node.clone());
    let answer = tickets_of(&last).consume(&ticket.reveal(), b"late").await;
    if before != term(&node) {
        return;
    }
    match answer {
        Err(TicketError::Refused) => happened("tickets that expired"),
        Err(TicketError::Node(Error::Unknown { .. } | Error::Unavailable { .. })) => {}
        other => {
            let says = format!("a ticket for {SHORT:?} returned {other:?} after {LATER:?}");
            broken("tickets live as long as they say", says);
        }
    }
}
