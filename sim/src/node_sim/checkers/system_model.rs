//! [`SystemModel`], a reference model of claims, tickets and configurations. It decodes the
//! committed entries, and shares no code with the system state.

use super::{log_time, revocations};
use crate::node_sim::context::RunState;
use crate::node_sim::context::conditions::is_witness;
use crate::node_sim::context::findings::{Findings, ensure};
use holm_raft_core::limit::{self, Limit};
use holm_raft_core::{Configuration, Entry, EntryKind, Index, NodeId};
use holm_runtime::members::Change;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

const CHANGES: &str = "a returned change is committed";

/// A consumed ticket is kept for this long, so that its consumer can retry.
const TICKET_RETRY_MS: u64 = 600_000;

// The header of a system command: the envelope, followed by the command's version.
const HEADER_BYTES: usize = 20;
const ENVELOPE_V2: u8 = 2;
const SYSTEM: u8 = 1;
const IDEMPOTENT: u8 = 4;
const COMMAND_V1: u8 = 1;

// A system command begins with the tag of its table, and that of its operation.
const TICKETS: u8 = 1;
const ISSUE: u8 = 0;
const CONSUME: u8 = 1;
const WITHDRAW: u8 = 3;
const REDEEM: u8 = 4;
const CLAIMS: u8 = 4;
const ACQUIRE: u8 = 0;
const RENEW: u8 = 1;
const RELEASE: u8 = 2;

/// The history of the system state. All times are log times in milliseconds.
#[derive(Default)]
pub(crate) struct SystemModel {
    /// The claims, by their fencing tokens.
    pub(crate) grants: BTreeMap<u64, Grant>,
    /// For each refused claim: the holding member, its token, and the remaining time.
    pub(crate) refusals: BTreeSet<(u64, u64, u64)>,
    /// The tickets, by their hashes.
    pub(crate) tickets: BTreeMap<[u8; 32], Ticket>,
    configurations: BTreeMap<Index, Configuration>,
}

impl RunState for SystemModel {}

pub(crate) struct Grant {
    pub(crate) key: Vec<u8>,
    holder: Holder,
    /// The expiry after each entry that granted, renewed or released the claim.
    pub(crate) expiries: BTreeMap<u64, u64>,
}

#[derive(PartialEq, Eq, Deserialize)]
struct Holder {
    member: u64,
    /// The member's id for the claim.
    claim_id: u64,
}

/// The command that claims a key, with its fields in the order of their encoding.
#[derive(Deserialize)]
struct ClaimRequest {
    key: Vec<u8>,
    holder: Holder,
    duration: u64,
}

#[derive(Default)]
pub(crate) struct Ticket {
    pub(crate) payload: Vec<u8>,
    pub(crate) issued_at: u64,
    expires_at: u64,
    kept_until: u64,
    /// The time and the consumer of the first attempt to consume the ticket.
    pub(crate) first_use: Option<(u64, Vec<u8>)>,
    /// Whether the ticket was withdrawn before that attempt.
    pub(crate) is_withdrawn: bool,
}

impl Grant {
    /// Returns the time that remains after the entry `index`, if the claim is then valid.
    pub(crate) fn remaining_at(&self, index: u64) -> Option<u64> {
        let (_, expiry) = self.expiries.range(..=index).next_back()?;
        expiry.checked_sub(log_time::time_at(index)).filter(|remaining| *remaining > 0)
    }
}

/// Returns whether the claim with this token is valid after the entry `index`.
pub(crate) fn is_claim_valid(token: u64, index: u64) -> bool {
    SystemModel::with(|model| model.grants.get(&token)?.remaining_at(index)).is_some()
}

/// Applies an entry, if `member` is the first to commit it.
pub(crate) fn record_committed(member: u64, entry: &Entry) {
    if is_witness(member) || entry.id.index.0 <= log_time::last_index() {
        return;
    }

    log_time::record_committed(entry);
    revocations::record_committed(entry);
    if revocations::is_refused(entry) {
        return;
    }

    let (_, envelope) = revocations::split_envelope(&entry.data);
    SystemModel::with(|model| match (entry.kind, envelope.split_at_checked(HEADER_BYTES)) {
        (
            EntryKind::Command,
            Some(([ENVELOPE_V2, SYSTEM, IDEMPOTENT, .., COMMAND_V1], command)),
        ) => {
            model.apply(entry.id.index.0, entry.time.0, command).expect("the command is valid");
        }
        (EntryKind::Configuration, _) => {
            let configuration = Configuration::decode(entry.data.clone());
            model.configurations.insert(entry.id.index, configuration.expect("it is valid"));
        }
        _ => {}
    });
}

/// Records a committed configuration, unless one is known. That of a restore is in no entry.
pub(crate) fn record_first_configuration(
    index: Index,
    configuration: &Configuration,
    commit: Index,
) {
    SystemModel::with(|model| {
        if model.configurations.is_empty() && index <= commit && !configuration.is_empty() {
            model.configurations.insert(index, configuration.clone());
        }
    });
}

/// Checks that the committed configuration at `index` includes a membership change.
pub(crate) fn check_change(change: &Change, index: Index) {
    let is_included = |configuration: &Configuration| {
        let exists = |node: &u64| configuration.member(NodeId(*node)).is_some();
        let votes = |node: &u64| configuration.new_voters().any(|voter| voter.0 == *node);
        match change {
            Change::Add { new, .. } | Change::Replace { new } => exists(&new.member.id),
            Change::Readmit { node } => exists(node),
            Change::Promote { node } => votes(node),
            Change::Demote { node } => exists(node) && !votes(node),
            Change::Remove { node } => !exists(node),
        }
    };
    let holds = SystemModel::with(|model| model.configurations.get(&index).map(is_included));

    // A leader commits an entry before applying it if its own disk is slow.
    let is_unapplied = || {
        (log_time::last_index() + 1..=Findings::with(|findings| findings.commit)).contains(&index.0)
    };
    ensure(holds.unwrap_or_else(is_unapplied), CHANGES, || {
        format!("a membership change returned index {index}, where no such change is committed")
    });
}

impl SystemModel {
    /// Returns whether a claim or a ticket has yet to expire.
    pub(crate) fn has_pending_expiry(&self) -> bool {
        let index = log_time::last_index();
        self.grants.values().any(|grant| grant.remaining_at(index).is_some())
            || self.tickets.values().any(|ticket| ticket.kept_until > log_time::time_at(index))
    }

    /// Applies the encoded system command of the entry `index`, whose log time is `now`.
    fn apply(&mut self, index: u64, now: u64, command: &[u8]) -> postcard::Result<()> {
        use postcard::from_bytes;

        match command {
            [TICKETS, ISSUE, issue @ ..] => {
                let (hash, _, payload, [ttl, retention, void_after]): (_, &[u8], _, [u64; 3]) =
                    from_bytes(issue)?;

                let kept = self.tickets.values().filter(|ticket| ticket.kept_until > now);
                let is_full = kept.count() >= limit::value(Limit::Tickets, usize::MAX);

                // A call that outlasts its own ticket issues it again.
                if now < void_after
                    && !is_full
                    && self.tickets.get(&hash).is_none_or(|ticket| ticket.kept_until <= now)
                {
                    let kept_until = void_after.max(now + ttl + retention);
                    self.tickets.insert(
                        hash,
                        Ticket {
                            payload,
                            issued_at: now,
                            expires_at: now + ttl,
                            kept_until,
                            ..Ticket::default()
                        },
                    );
                }
            }
            [TICKETS, CONSUME | REDEEM, consume @ ..] => {
                let (hash, _, consumer): (_, &[u8], _) = from_bytes(consume)?;
                let ticket = self.tickets.entry(hash).or_default();
                if ticket.first_use.is_none() && !ticket.is_withdrawn && now < ticket.expires_at {
                    ticket.kept_until = ticket.kept_until.max(now + TICKET_RETRY_MS);
                }
                ticket.first_use.get_or_insert((now, consumer));
            }
            [TICKETS, WITHDRAW, withdraw @ ..] => {
                if let Some(ticket) = self.tickets.get_mut(&from_bytes::<[u8; 32]>(withdraw)?) {
                    ticket.is_withdrawn |= ticket.first_use.is_none();
                }
            }
            [CLAIMS, ACQUIRE, claim @ ..] => self.claim(index, now, from_bytes(claim)?),
            [CLAIMS, RENEW, renewal @ ..] => {
                let (_, token, duration): (&[u8], u64, u64) = from_bytes(renewal)?;
                self.update(token, index, |remaining| now + remaining.max(duration));
            }
            [CLAIMS, RELEASE, release @ ..] => {
                let (_, token): (&[u8], u64) = from_bytes(release)?;
                self.update(token, index, |_| 0);
            }
            _ => {}
        }
        Ok(())
    }

    /// Grants a free key, extends the claim of the key's holder, or records a refusal.
    /// `index` and `now` are the index and the log time of the request's entry.
    fn claim(&mut self, index: u64, now: u64, request: ClaimRequest) {
        const CLAIMS_MAX: usize = 100_000;

        let ClaimRequest { key, holder, duration } = request;
        let grants = self.grants.iter();
        let valid =
            grants.filter_map(|(token, grant)| Some((*token, grant, grant.remaining_at(index)?)));

        match valid.clone().find(|(_, grant, _)| grant.key == key) {
            Some((token, grant, _)) if grant.holder == holder => {
                self.update(token, index, |remaining| now + remaining.max(duration));
            }
            Some((token, grant, left)) => {
                self.refusals.insert((grant.holder.member, token, left));
            }
            None if valid.count() >= limit::value(Limit::Claims, CLAIMS_MAX) => {}
            None => {
                // A claim's fencing token is the index of the entry that grants it.
                let expiries = [(index, now + duration)].into();
                self.grants.insert(index, Grant { key, holder, expiries });
            }
        }
    }

    /// If the claim `token` is valid at the entry `index`, gives it the new expiry that `expiry`
    /// computes from the remaining time.
    fn update(&mut self, token: u64, index: u64, expiry: impl FnOnce(u64) -> u64) {
        if let Some(grant) = self.grants.get_mut(&token)
            && let Some(remaining) = grant.remaining_at(index)
        {
            grant.expiries.insert(index, expiry(remaining));
        }
    }
}
