//! Encodes a caller's commands and options as a [`Write`].

use super::fingerprint::CallerKey;
use super::submit::{DedupSource, Write};
use crate::StateMachine;
use crate::cluster::error::Error;
use crate::handle::internals::check_key;
use crate::handle::{Handle, ProposeOptions, check_size};
use crate::state::command_list::CommandListBuilder;
use crate::state::envelope::{Body, Dedup};
use crate::state::system::claims::Fence;
use holm_raft_core::bug;
use holm_state::codec;
use std::time::Duration;

// `S` is the member's state machine. The commands may be large, so they are consumed, and a caller
// who waits for long keeps only the encoded copy.
impl Handle {
    /// Encodes a command, and checks that the encoding fits the size limit, and decodes as the same
    /// command. With a `fence`, the command is applied only while that claim is valid.
    pub(crate) fn encode<S: StateMachine>(
        &self,
        command: S::Command,
        fence: Option<Fence>,
        options: ProposeOptions,
    ) -> Result<Write<'static>, Error> {
        let encoded = codec::to_bytes(&command).map_err(Error::Encode)?;
        check_size("a command", encoded.len(), self.settings.command_bytes_max)?;

        // A committed command that cannot be decoded would stop every member.
        (S::HOLM_HOOKS.check_encoded)(&command, &encoded).map_err(Error::Encode)?;

        let body = Body::command(encoded, fence);
        let key = options.key.map(|key| CallerKey::for_commands(key, &command, &body));
        self.new_write(body, S::required_version(&command), key, options.timeout)
    }

    /// Like [`encode`](Self::encode), for a batch.
    pub(crate) fn encode_batch<S: StateMachine>(
        &self,
        commands: impl IntoIterator<Item = S::Command>,
        options: ProposeOptions,
    ) -> Result<Write<'static>, Error> {
        let mut list = CommandListBuilder::default();
        let mut encoded = Vec::new();
        let mut version = 0;
        let mut kept = Vec::new();
        for command in commands {
            encoded.clear();
            encoded = codec::encode(&command, encoded).map_err(Error::Encode)?;
            check_size("a batch", list.push(&encoded), self.settings.command_bytes_max)?;
            (S::HOLM_HOOKS.check_encoded)(&command, &encoded).map_err(Error::Encode)?;
            version = version.max(S::required_version(&command));

            // Only the fingerprint of a key needs the commands after their encoding.
            if options.key.is_some() {
                kept.push(command);
            }
        }

        let body = Body::Batch(list.finish());
        let mut key = options.key.map(|key| CallerKey::for_commands(key, &kept, &body));
        bug!(BatchOmitsItsKey => key = None);
        self.new_write(body, version, key, options.timeout)
    }

    /// Creates a caller's write, whose `timeout` starts now. Fails if the `key` is invalid.
    pub(crate) fn new_write(
        &self,
        body: Body,
        version: u32,
        key: Option<CallerKey>,
        timeout: Option<Duration>,
    ) -> Result<Write<'static>, Error> {
        let dedup = match key {
            None => DedupSource::Given(Dedup::None),
            Some(key) => {
                check_key(&key.bytes)?;
                DedupSource::Key(Box::new(key))
            }
        };

        Ok(Write { body, version, dedup, deadline: self.proposal_deadline(timeout) })
    }
}
