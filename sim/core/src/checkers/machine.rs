//! State Machine Safety (paper §5.4.3, figure 3; TLA+ `LogInv`). All members apply the same entry
//! at each index, in order and once. Equal histories lead to equal states, and a snapshot is
//! equivalent to the entries that it replaces.

use super::log_model::PrefixHash;
use super::replication::Committed;
use super::{Check, ensure};
use crate::common::machine::Machine;
use bytes::Bytes;
use holm_raft_core::{Index, MemberId};
use std::collections::BTreeMap;

/// Compares the members' states at snapshot indexes, and the replies and states of a user-supplied
/// state machine.
#[derive(Clone, Debug, Default)]
pub struct StateMachineSafety {
    snapshot_states: BTreeMap<Index, Machine>,
    first_results: BTreeMap<Index, FirstResult>,
    /// A hash of all replies and states of the user-supplied state machine.
    pub digest: u64,
    /// The number of snapshots that members have installed from a leader.
    pub installed: u64,
}

/// The reply and the state checksum of the first member that applied a command.
#[derive(Clone, Debug)]
struct FirstResult {
    member: MemberId,
    reply: Bytes,
    state: u32,
}

impl StateMachineSafety {
    const NAME: &str = "state machine safety";

    /// Checks that a member's applied entries up to `index`, identified by the hash `chain`, are
    /// the committed entries.
    ///
    /// # Errors
    /// Fails if the hash differs from the hash of the committed log.
    pub fn check_applied(
        me: MemberId,
        index: Index,
        chain: PrefixHash,
        committed: &Committed,
    ) -> Check {
        ensure((committed.chain(index) == Some(chain)).into(), Self::NAME, || {
            format!(
                "member {me} applies an entry at index {index} that is not the committed one",
                me = me.node
            )
        })
    }

    /// Checks a member's state at `index`, when the member takes or installs a snapshot.
    ///
    /// # Errors
    /// Fails if another member had a different state at the same index.
    pub fn check_state(&mut self, me: MemberId, index: Index, state: &Machine) -> Check {
        let first_state = self.snapshot_states.entry(index).or_insert_with(|| state.clone());
        ensure((first_state == state).into(), Self::NAME, || {
            format!(
                "the state of member {me} at index {index} differs from that of another member",
                me = me.node
            )
        })
    }

    /// Checks that the user-supplied state machine is deterministic, after a member has applied the
    /// command at `index`.
    ///
    /// # Errors
    /// Fails if another member produced a different reply or state for the same command.
    pub fn check_user_apply(
        &mut self,
        me: MemberId,
        index: Index,
        reply: &Bytes,
        state: &[u8],
    ) -> Check {
        let state = crc32fast::hash(state);
        let Some(first) = self.first_results.get(&index) else {
            // The first member to apply this index sets the expected result.
            self.add_to_digest(crc32fast::hash(reply), state);
            self.first_results
                .insert(index, FirstResult { member: me, reply: reply.clone(), state });
            return Ok(());
        };

        let hint = "`apply` must depend only on the state and the command: no clock, no randomness, no \
         hash order";
        ensure((first.reply == *reply).into(), Self::DETERMINISM, || {
            format!(
                "member {} replied {} to the command at {index}, and member {me} replies {} \
                 (encoded); {hint}",
                first.member.node,
                hex(&first.reply),
                hex(reply),
                me = me.node
            )
        })?;

        ensure((first.state == state).into(), Self::DETERMINISM, || {
            format!(
                "member {} and member {me} are in different states after the command at {index}, \
                 despite equal replies; {hint}",
                first.member.node,
                me = me.node
            )
        })
    }

    /// Mixes the result of one command into the run's digest, in an order-dependent way.
    fn add_to_digest(&mut self, reply_checksum: u32, state_checksum: u32) {
        const ROTATION_BITS: u32 = 9;
        const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

        let checksums = u64::from(reply_checksum) << u32::BITS | u64::from(state_checksum);
        self.digest = self.digest.rotate_left(ROTATION_BITS).wrapping_mul(MULTIPLIER) ^ checksums;
    }

    /// Checks the user-supplied state machine after a member has restored it from a snapshot at
    /// `index`.
    ///
    /// # Errors
    /// Fails if the restored state differs from the state of a member that applied the entries.
    pub fn check_user_restore(&self, me: MemberId, index: Index, state: &[u8]) -> Check {
        let Some(first) = self.first_results.get(&index) else { return Ok(()) };
        ensure((first.state == crc32fast::hash(state)).into(), Self::DETERMINISM, || {
            format!(
                "member {me} was restored from a snapshot at {index}, but its state differs \
                 from the state of member {}",
                first.member.node,
                me = me.node
            )
        })
    }

    /// The name of the property that [`check_user_apply`](Self::check_user_apply) checks.
    const DETERMINISM: &str = "deterministic";
}

/// Formats the first bytes in hexadecimal.
fn hex(bytes: &[u8]) -> String {
    const BYTES_MAX: usize = 16;

    let digits: Vec<String> =
        bytes.iter().take(BYTES_MAX).map(|byte| format!("{byte:02x}")).collect();
    let ellipsis = if bytes.len() > BYTES_MAX { " …" } else { "" };
    format!("[{}{ellipsis}]", digits.join(" "))
}
