//! [`SystemModel`], a reference model of claims, tickets and configurations. It decodes the
//! committed entries, and shares no code with the system state.

use super::log_time;
use crate::node_sim::context::RunState;
use crate::node_sim::context::conditions::is_witness;
use crate::node_sim::context::findings::{Findings, ensure};
use holm_raft_core::{Configuration, Entry, EntryKind, Index, NodeId, limit};
use holm_runtime::members::Change;
use std::collections::{BTreeMap, BTreeSet};

const CHANGES: &str = "a returned change is committed";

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
    /// The member, and its id for the claim.
    holder: (u64, u64),
    /// The expiry after each entry that granted, renewed or released the claim.
    pub(crate) expiries: BTreeMap<u64, u64>,
}

#[derive(Default)]
pub(crate) struct Ticket {
    pub(crate) payload: Vec<u8>,
    pub(crate) issued_at: u64,
    kept_until: u64,
    /// The time and the consumer of the first attempt to consume the ticket.
    pub(crate) first_use: Option<(u64, Vec<u8>)>,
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
    SystemModel::with(|model| match (entry.kind, entry.data.split_at_checked(20)) {
        // The envelope of an idempotent system command, and the command's version.
        (EntryKind::Command, Some(([2, 1, 4, .., 1], command))) => {
            model.apply(entry.id.index.0, entry.time.0, command).expect("the command is valid");
        }
        (EntryKind::Configuration, _) => {
            let configuration = Configuration::decode(entry.data.clone());
            model.configurations.insert(entry.id.index, configuration.expect("it is valid"));
        }
        _ => {}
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
    fn apply(&mut self, index: u64, now: u64, command: &[u8]) -> postcard::Result<()> {
        use postcard::from_bytes;
        match command {
            [1, 0, issue @ ..] => {
                let (hash, _, payload, [ttl, retention, void_after]): (_, &[u8], _, [u64; 3]) =
                    from_bytes(issue)?;
                // A call that outlasts its own ticket issues it again.
                if now < void_after && self.tickets.get(&hash).is_none_or(|it| it.kept_until <= now)
                {
                    let kept_until = void_after.max(now + ttl + retention);
                    self.tickets.insert(
                        hash,
                        Ticket { payload, issued_at: now, kept_until, first_use: None },
                    );
                }
            }
            [1, 1, consume @ ..] => {
                let (hash, _, consumer): (_, &[u8], _) = from_bytes(consume)?;
                self.tickets.entry(hash).or_default().first_use.get_or_insert((now, consumer));
            }
            [4, 0, claim @ ..] => self.claim(index, now, from_bytes(claim)?),
            [4, 1, renewal @ ..] => {
                let (_, token, duration): (&[u8], u64, u64) = from_bytes(renewal)?;
                self.update(token, index, |remaining| now + remaining.max(duration));
            }
            [4, 2, release @ ..] => self.update(from_bytes::<(&[u8], _)>(release)?.1, index, |_| 0),
            _ => {}
        }
        Ok(())
    }

    fn claim(&mut self, index: u64, now: u64, (key, holder, duration): (Vec<u8>, (u64, u64), u64)) {
        let grants = self.grants.iter();
        let valid = grants.filter_map(|(token, it)| Some((*token, it, it.remaining_at(index)?)));
        match valid.clone().find(|(_, grant, _)| grant.key == key) {
            Some((token, grant, _)) if grant.holder == holder => {
                self.update(token, index, |remaining| now + remaining.max(duration));
            }
            Some((token, grant, left)) => _ = self.refusals.insert((grant.holder.0, token, left)),
            None if valid.count() >= limit::value("claims_max", 100_000) => {}
            None => {
                let expiries = [(index, now + duration)].into();
                self.grants.insert(index, Grant { key, holder, expiries });
            }
        }
    }

    /// Computes a new expiry from the remaining time, if the claim is valid.
    fn update(&mut self, token: u64, index: u64, expiry: impl FnOnce(u64) -> u64) {
        if let Some(grant) = self.grants.get_mut(&token)
            && let Some(remaining) = grant.remaining_at(index)
        {
            grant.expiries.insert(index, expiry(remaining));
        }
    }
}
