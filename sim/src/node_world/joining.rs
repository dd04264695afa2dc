//! How a machine joins: it has a one-time ticket and the addresses of some members, and asks until
//! it is admitted or the ticket is withdrawn.

use super::configurations;
use super::findings::{broken, happened, note};
use super::member::MemberState;
use holm::Edges;
use holm::join::{JoinError, JoinTicket, join};
use std::time::Duration;

/// A machine's means to join.
#[derive(Clone)]
pub(super) struct Invitation {
    pub(super) ticket: JoinTicket,
    pub(super) addresses: Vec<String>,
    /// The index of the membership when the ticket was issued.
    pub(super) since: u64,
}

/// How long it asks before it checks whether to continue.
const ASK_FOR: Duration = Duration::from_secs(2);

/// Whether the machine may start its node: it needed no ticket, or has been admitted.
pub(super) async fn has_joined(state: &MemberState, edges: &Edges) -> bool {
    let invited = state.invitation.lock().expect("nobody panicked").clone();
    let Some(Invitation { ticket, addresses, since }) = invited else { return true };
    let mut config = state.config_to_join();
    let joined = join(&mut config, edges, &ticket, &addresses, ASK_FOR).await;
    note(|| match &joined {
        Ok(()) => format!("member {} was admitted", state.node),
        Err(why) => format!("member {} was not admitted: {why}", state.node),
    });
    match joined {
        Ok(()) => {
            *state.joined_topology.lock().expect("nobody panicked") = Some(config.topology);
            *state.invitation.lock().expect("nobody panicked") = None;
            happened("members that joined by a ticket");
            return true;
        }
        Err(JoinError::Open(error)) => state.check_open_error(&error),
        // It was admitted, missed the answer, and was removed.
        Err(JoinError::Refused { why })
            if why.contains("used already")
                && configurations::was_member_at(state.node) > since =>
        {
            happened("tickets spent by members that were removed");
        }
        // The holder of a used ticket always gets the same answer.
        Err(JoinError::Refused { why }) if why.contains("ticket") => {
            let says = format!("member {} has a valid ticket, but was refused: {why}", state.node);
            broken("a ticket admits its holder", says);
        }
        Err(_) => {}
    }
    false
}
