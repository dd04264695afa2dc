//! Reads files that only their owner may read: [`security`] a member's private key and the secrets
//! that all members share, [`ring`] the secrets alone, also while the member runs.

use crate::cluster::topology::FileError;
use crate::config::security::Security;
use crate::config::text;
use holm_transport::{KeyPair, KeyRing, PrivateKey};
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::Path;
use zeroize::Zeroizing;

/// The most bytes to read from such a file.
const FILE_BYTES_MAX: u64 = 1 << 20;

const NAME_FILE: &str = "name a file that `holm init` or `holm keygen` has written";

/// The security of links, from the files at `secrets` and `key`.
///
/// # Errors
/// The first file that can't be read, is open to others, or holds something else.
pub fn security(secrets: &Path, key: &Path) -> Result<Security, FileError> {
    let ring = ring(secrets)?;
    Ok(Security::Sealed { pair: pair("key", key, NAME_FILE)?, ring })
}

/// The key pair in the file at `path`.
///
/// # Errors
/// As for [`read`].
pub fn pair(name: &str, path: &Path, mend: &str) -> Result<KeyPair, FileError> {
    let pair = key_pair(&read(name, path, mend)?);
    pair.map_err(|problem| FileError::new(name, format!("{}: {problem}", path.display()), ""))
}

/// The ring of secrets in the file at `path`.
///
/// # Errors
/// As for [`security`].
pub fn ring(path: &Path) -> Result<KeyRing, FileError> {
    let ring = read("secrets", path, NAME_FILE)?.parse();
    ring.map_err(|error| FileError::new("secrets", format!("{}: {error}", path.display()), ""))
}

/// The one private key in a file. Blank lines and comments after `#` are ignored.
fn key_pair(text: &str) -> Result<KeyPair, String> {
    let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
    let mut lines = (1..).zip(lines).filter(|(_, line)| !line.is_empty());
    let (number, line) =
        lines.next().ok_or("there is no key; let `holm keygen` write one for this member")?;
    let key: PrivateKey = line.parse().map_err(|error| format!("line {number}: {error}"))?;
    match lines.next() {
        None => Ok(KeyPair::of(key)),
        Some((number, _)) => Err(format!("line {number} is more than one key; keep one")),
    }
}

/// Whether only its owner can read a file. If root owns it, its group may read it too: that is how
/// Kubernetes (`defaultMode: 0440`, with an `fsGroup`) and systemd (`LoadCredential=`) pass
/// secrets to a process of another user.
#[cfg(unix)]
const fn is_private(owner: u32, mode: u32) -> bool {
    let others = if owner == 0 { 0o037 } else { 0o077 };
    mode & others == 0
}

/// Whether this file is in a volume of Kubernetes, where `..data` links to a folder that is named
/// after the time. The permissions of such files can only be changed in the pod's definition.
fn is_mounted_by_kubernetes(path: &Path) -> bool {
    let folder = path.parent().unwrap_or(Path::new(""));
    std::fs::symlink_metadata(folder.join("..data")).is_ok_and(|data| data.is_symlink())
}

const CHANGE_VOLUME: &str = "give the volume `defaultMode: 0440`, and the pod an `fsGroup`";

/// The text of a file that only its owner may read.
///
/// # Errors
/// As for [`security`], as an error of the setting `name`. If there is no such file, `mend` says
/// what to do.
pub fn read(name: &str, path: &Path, mend: &str) -> Result<Zeroizing<String>, FileError> {
    let unreadable = |error: std::io::Error| {
        let problem = format!("{} can't be read: {error}", path.display());
        let mend = match error.kind() {
            ErrorKind::PermissionDenied if is_mounted_by_kubernetes(path) => CHANGE_VOLUME,
            ErrorKind::PermissionDenied => "let the user that runs holm read it",
            _ => mend,
        };
        FileError::new(name, problem, mend)
    };
    let mut file = File::open(path).map_err(unreadable)?;
    // Check the open file: the path may name another one by now.
    #[cfg(unix)]
    check_private(name, path, &file.metadata().map_err(unreadable)?)?;
    let mut bytes = Zeroizing::new(Vec::new());
    Read::by_ref(&mut file).take(FILE_BYTES_MAX).read_to_end(&mut bytes).map_err(unreadable)?;
    match text::decode(&bytes) {
        Ok(text) => Ok(Zeroizing::new(text.to_owned())),
        Err((_, problem)) => {
            Err(FileError::new(name, format!("{} {problem}", path.display()), text::SAVE))
        }
    }
}

/// Fails if others can access the file. Windows ACLs are not checked.
#[cfg(unix)]
fn check_private(name: &str, path: &Path, metadata: &std::fs::Metadata) -> Result<(), FileError> {
    use std::os::unix::fs::MetadataExt;
    let mode = metadata.mode() & 0o777;
    if is_private(metadata.uid(), mode) {
        return Ok(());
    }
    let shown = path.display();
    let problem = format!("{shown} is open to others than its owner (mode {mode:03o})");
    let mend = match is_mounted_by_kubernetes(path) {
        true => CHANGE_VOLUME.to_owned(),
        false => format!("run chmod 600 {shown}"),
    };
    Err(FileError::new(name, problem, mend))
}

#[cfg(all(test, unix))]
mod tests {
    use super::is_private;

    #[test]
    fn a_group_may_read_what_root_owns_and_nothing_else() {
        for (owner, mode) in [(0, 0o400), (0, 0o440), (0, 0o640), (1000, 0o400), (1000, 0o600)] {
            assert!(is_private(owner, mode), "{owner} {mode:o}");
        }
        for (owner, mode) in [(0, 0o444), (0, 0o460), (0, 0o660), (1000, 0o440), (1000, 0o604)] {
            assert!(!is_private(owner, mode), "{owner} {mode:o}");
        }
    }
}
