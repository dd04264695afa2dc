//! The audit trail: its events, who is named in them, and where they go.

use crate::Command;
use holm::{StateResult, admin::Caller, events::Batch};
use serde::{Deserialize, Serialize};
use std::io::Write;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    Allowed { user: String, app: String, by: Option<String> },
    Revoked { user: String, by: Option<String> },
    Approved { user: String, login: u64 },
}

/// Lets clients change only the policies, and records the name of their token.
pub fn admit(caller: &Caller, command: &mut Command) -> bool {
    match command {
        Command::Allow { by, .. } | Command::Revoke { by, .. } => {
            by.clone_from(&caller.token_name);
            true
        }
        Command::Approve { .. } | Command::Delivered(_) => false,
    }
}

/// Prints the events, where a real connector would send them to a log server. A failover may repeat
/// an event, with the same position.
pub async fn print(batch: Batch<Event>) -> StateResult<()> {
    for event in batch {
        writeln!(std::io::stdout(), "audit: {}", serde_json::to_string(&event)?)?;
    }
    Ok(())
}
