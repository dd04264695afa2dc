//! The replicated command that upgrades a `Store` to a newer [`Extension`], a level of features
//! that every member must support. Older binaries can decode neither this command nor later
//! snapshots, so they stop instead of diverging.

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
