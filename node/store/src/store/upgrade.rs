//! The replicated command that upgrades a [`Store`] to a newer [`Extension`], a level of features
//! that every member must support. Older binaries can decode neither this command nor later
//! snapshots, so they stop instead of diverging.
//!
//! ```text
//! │ TAG u8 │ extension u8 │ another extension command, optional │
//! ```

use super::Store;
use holm_raft_core::Index;
use holm_state::extension::Extension;

/// The first byte of an encoded upgrade.
#[doc(hidden)]
pub const TAG: u8 = 5;

/// Encodes an upgrade to [`Extension::AUTOMATIC`], followed by `command`, which may be empty.
#[doc(hidden)]
pub fn encode(command: &[u8]) -> Vec<u8> {
    [&[TAG, Extension::AUTOMATIC as u8], command].concat()
}

/// Decodes the number of the extension (the level of store features) that an upgrade or a snapshot
/// requires. Fails if this build does not support the extension.
pub(super) fn decode_extension(number: u8) -> Result<Extension, String> {
    Extension::from_number(number).ok_or_else(|| {
        let newest = Extension::NEWEST as u8;
        format!("it needs store extension {number}, and this build has {newest}: upgrade holm")
    })
}

impl Store {
    /// Records that the store now requires the feature level that the upgrade `command` names. Then
    /// applies the rest of the command, unless it is empty, and returns its encoded reply.
    pub(super) fn upgrade(&mut self, mut command: &[u8], index: Index) -> Result<Vec<u8>, String> {
        while let [TAG, extension, rest @ ..] = command {
            self.upgraded_to = self.upgraded_to.max(decode_extension(*extension)?);
            command = rest;
        }

        if command.is_empty() { Ok(Vec::new()) } else { self.apply_extension(command, index) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_upgrades_need_no_deep_stack() {
        let (command, mut store) = (encode(&[]).repeat(100_000), Store::default());
        assert_eq!(Store::growth_max(&command), 0);
        assert_eq!(store.apply_extension(&command, Index(1)), Ok(Vec::new()));
        assert_eq!(store.extension(), Extension::AUTOMATIC);
    }
}
