//! The file names of bundles. A bundle is recognized by its contents, so a name matters only if the
//! file is unfinished or its header is corrupt.

/// The file name extension of bundles.
pub(super) const EXTENSION: &str = ".bundle";
/// The extensions that programs give to a file while they are receiving it.
const TRANSFER_EXTENSIONS: [&str; 5] = [".part", ".partial", ".filepart", ".crdownload", ".tmp"];
/// The number of hexadecimal digits of a bundle's id in a file name.
const SHORT_ID_DIGITS: usize = 12;

/// Returns the last component of a file's name, in lower case.
fn base_name(name: &str) -> String {
    name.rsplit('/').next().unwrap_or(name).to_lowercase()
}

/// Returns whether an export, or a program such as rsync, is about to rename the file. Both put a
/// dot before the bundle's name, which starts with `to-`.
pub(super) fn is_temporary(name: &str) -> bool {
    base_name(name).starts_with(".to-")
}

/// Returns whether the file may be incomplete because a transfer is in progress, or is hidden, like
/// the `._NAME` that macOS creates beside each file on removable media.
pub(super) fn may_be_incomplete(name: &str) -> bool {
    let name = base_name(name);
    name.starts_with('.') || TRANSFER_EXTENSIONS.iter().any(|extension| name.ends_with(extension))
}

/// Returns whether the name is one that an export has chosen, possibly shortened to 8.3 format.
pub(super) fn is_bundle_name(name: &str) -> bool {
    let short = base_name(name);
    parse(name).is_some()
        || (short.starts_with("to-") || short.starts_with("to_")) && short.ends_with(".bun")
}

/// Returns the revision and the [short id](super::Label::short_id) in a name of the form
/// `to-COURIER-REVISION-ID….bundle`.
pub(super) fn parse(name: &str) -> Option<(u64, u64)> {
    let name = base_name(name);
    let stem = name.strip_prefix("to-")?.strip_suffix(EXTENSION)?;

    // Search from the end, because the courier's name may contain hyphens and digits.
    let fields: Vec<_> = stem.split(['-', ' ']).collect();
    fields.windows(2).rev().filter(|pair| pair[1].len() == SHORT_ID_DIGITS).find_map(|pair| {
        let revision = pair[0].parse().ok()?;
        let short_id = u64::from_str_radix(pair[1], 16).ok()?;
        Some((revision, short_id))
    })
}
