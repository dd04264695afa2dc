//! The workload for access tokens: one member revokes a token, while its client writes through
//! another.
//!
//! Invariants:
//! - No command of the client takes effect after the entry that revokes its token.
//! - A token is refused only once it is revoked.

use super::clients::NodeClient;
use crate::node_sim::checkers::outcomes::track;
use crate::node_sim::checkers::revocations::revoked_at;
use crate::node_sim::context::findings::{count_event, ensure};
use crate::node_sim::schedule::call::{Call, REPETITIONS_MAX};
use crate::node_sim::world::register::{Change, Command};
use crate::node_sim::world::requests::request;
use holm_runtime::Error;
use holm_runtime::config::token::TokenHash;
use holm_runtime::handle::{NodeInternals, with_client};

const NAME: &str = "a revoked access token changes nothing";
/// The register to which only this workload writes.
const REGISTER: u64 = 995;
/// Enough successive writes to overlap the revocation.
const WRITES_MAX: u64 = 8;

impl NodeClient {
    /// Revokes a new token while it is in use. `number` is the call's position in the schedule.
    pub(crate) async fn revoke_access_token(&self, number: u64, call: Call) {
        let token = TokenHash::from_token(format!("{} {number}", self.id()).as_bytes());
        let revoke = async {
            let Some(node) = self.connect(call.at) else { return };
            match node.handle().revoke_tokens([token].into()).await {
                Ok(_) => count_event("access tokens revoked"),
                // A member may run a release that is too old, or may never have been seen.
                Err(Error::OldMember { .. }) => {}
                Err(error) => self.check_error(node.id(), &error),
            }
        };
        tokio::join!(biased; revoke, self.write_until_refused(token, number, call));
    }

    async fn write_until_refused(&self, token: TokenHash, number: u64, call: Call) {
        let Some(node) = self.member_after(call.at, call.offset).running() else { return };
        let member = node.id();

        for position in 0..WRITES_MAX {
            let command_number = number * REPETITIONS_MAX + position;
            let command = Command::new(self.id(), command_number, REGISTER, Change::Add(1));
            let id = command.id();
            let proposal = with_client(Some(token), None, request!(once node.propose(command)));

            let result = track(member, id, proposal).await;
            let revocation = revoked_at(token.as_bytes());
            match result {
                Ok(applied) => ensure(revocation.is_none_or(|at| applied.index < at), NAME, || {
                    format!("member {member} writes entry {} for a revoked token", applied.index)
                }),
                Err(Error::Rejected { .. }) => {
                    return ensure(revocation.is_some(), NAME, || {
                        format!("member {member} refuses a token that is not revoked")
                    });
                }
                Err(error) => return self.check_error(member, &error),
            }
        }
    }
}
