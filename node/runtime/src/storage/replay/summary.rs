//! [`EntrySummary`]: what an entry is, as far as that is known without a state machine.

use crate::state::envelope::{Body, Dedup, Envelope};
use crate::state::note::EntryNote;
use crate::state::system::records::is_record;
use crate::state::system::{Command, claims, keys, tickets};
use crate::storage::recover::NodeIds;
use bytes::Bytes;
use holm_raft_core::{Configuration, Entry, EntryKind};

/// The description of an entry. Holm's own commands may contain secrets, so they have only a kind.
pub struct EntrySummary {
    /// A fixed name, such as `issue_ticket`.
    pub kind: &'static str,
    /// Text for an operator, such as the members of a configuration.
    pub detail: Option<String>,
    /// The encoded commands for the state machine.
    pub commands: Vec<Bytes>,
    /// The date and the author.
    pub note: Option<EntryNote>,
}

impl EntrySummary {
    /// Describes any entry. One that can't be decoded has the kind `unknown`.
    pub fn of(entry: &Entry) -> Self {
        match entry.kind {
            EntryKind::Noop => Self::new("new_leader", format!("term {}", entry.id.term)),
            EntryKind::Configuration => Self::of_configuration(entry.data.clone()),
            EntryKind::Command => {
                Self { note: EntryNote::of(&entry.data), ..Self::of_command(entry.data.clone()) }
            }
        }
    }

    fn of_command(data: Bytes) -> Self {
        match Envelope::decode(data) {
            Some(Envelope { dedup: Dedup::OpensSession { .. }, .. }) => Self::plain("open_client"),
            Some(Envelope { body: Body::System(command), .. }) => Self::of_system(&command),
            Some(Envelope { body, .. }) => {
                let kind = if matches!(body, Body::Batch(_)) { "batch" } else { "command" };
                let commands = body.commands().map(|command| body.bytes().slice_ref(command));
                Self { commands: commands.collect(), ..Self::plain(kind) }
            }
            None => Self::plain("unknown"),
        }
    }

    const fn plain(kind: &'static str) -> Self {
        Self { kind, detail: None, commands: Vec::new(), note: None }
    }

    fn new(kind: &'static str, detail: String) -> Self {
        Self { detail: Some(detail), ..Self::plain(kind) }
    }

    fn of_configuration(data: Bytes) -> Self {
        let Ok(configuration) = Configuration::decode(data) else { return Self::plain("unknown") };
        let ids = configuration.members().map(|(member, _)| member.id);
        let (voters, learners): (Vec<_>, _) = ids.partition(|id| configuration.is_voter(*id));

        let [voters, learners] =
            [voters, learners].map(|ids| NodeIds(ids.iter().map(|id| id.node.0).collect()));
        Self::new("set_members", format!("voters {voters}; learners {learners}"))
    }

    fn of_system(encoded: &[u8]) -> Self {
        let Ok(command) = Command::decode(encoded) else { return Self::plain("unknown") };
        Self::plain(match command {
            Command::RaiseVersion(version) | Command::SetInitialVersion(version) => {
                return Self::new("upgrade_state", format!("version {version}"));
            }
            Command::AdvanceClock => "advance_clock",
            Command::EvictLargeReplies => "evict_replies",
            Command::RaiseProtocol | Command::RaiseEpochFloor => "raise_protocol",
            Command::Revoke(_) => "revoke_sessions",
            Command::RevokeTokens(_) => "revoke_tokens",
            Command::Ticket(tickets::Command::Issue { purpose, .. }) if is_record(&purpose) => {
                "record"
            }
            Command::Ticket(tickets::Command::Issue { .. }) => "issue_ticket",
            Command::Ticket(tickets::Command::Withdraw { .. }) => "withdraw_ticket",
            Command::Ticket(tickets::Command::Consume { .. } | tickets::Command::Redeem { .. }) => {
                "use_ticket"
            }
            Command::Ticket(tickets::Command::Spend { .. }) => "close_ticket",
            Command::Key(keys::Command::Revoke { .. }) => "revoke_session_key",
            Command::Key(_) => "update_session_keys",
            Command::Claim(claims::Command::Claim { .. }) => "claim",
            Command::Claim(claims::Command::Renew { .. }) => "renew_claim",
            Command::Claim(claims::Command::Release { .. }) => "release_claim",
        })
    }
}
