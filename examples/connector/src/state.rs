//! The replicated state: who may use which application, and the audit trail.

use crate::audit::Event;
use holm::{Outbox, Queryable, StateMachine};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Policies {
    /// The applications of each user.
    apps: BTreeMap<String, BTreeSet<String>>,
    audit: Outbox<Event>,
}

/// The member that receives a command sets its `by`.
#[derive(Serialize, Deserialize)]
pub enum Command {
    Allow { user: String, app: String, by: Option<String> },
    Revoke { user: String, by: Option<String> },
    Approve { user: String, login: u64 },
    Delivered(u64),
}

impl Policies {
    pub fn apps_of(&self, user: &str) -> BTreeSet<String> {
        self.apps.get(user).cloned().unwrap_or_default()
    }

    pub fn audit(&self) -> &Outbox<Event> {
        &self.audit
    }
}

impl StateMachine for Policies {
    type Command = Command;
    type Reply = Result<(), String>;
    type Snapshot = Self;
    const STATE_NAME: &'static str = "connector";
    const STATE_VERSION: u32 = 1;

    fn apply(&mut self, command: Command) -> Self::Reply {
        match command {
            Command::Delivered(position) => self.audit.acknowledge(position),

            // A revocation must work even if the audit trail is full.
            Command::Revoke { user, by } => {
                self.apps.remove(&user);
                self.audit.push(Event::Revoked { user, by });
            }
            _ if self.audit.is_full() => return Err("the audit trail is full".into()),

            Command::Allow { user, app, by } => {
                self.apps.entry(user.clone()).or_default().insert(app.clone());
                self.audit.push(Event::Allowed { user, app, by });
            }
            Command::Approve { user, login } => {
                self.audit.push(Event::Approved { user, login });
            }
        }
        Ok(())
    }

    /// Commands and reads are quick, so they need no blocking thread.
    fn may_block(&self, _: holm::Position) -> bool {
        false
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }
}

impl Queryable for Policies {
    /// A user's name.
    type Query = String;
    type Answer = BTreeSet<String>;

    fn query(&self, user: String) -> Self::Answer {
        self.apps_of(&user)
    }
}
