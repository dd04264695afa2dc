//! Reads key material from files that only their owner may read: a member's private key, and the
//! secrets that all members share.

use crate::cluster::topology::FileError;
use crate::config::security::Security;
use crate::config::text;
use holm_text::NotText;
use holm_transport::{KeyPair, KeyRing, PrivateKey};
use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;
use zeroize::Zeroizing;

/// The maximum size of a file of secrets or keys, in bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;

const KEY_FILE_HINT: &str = "specify a file that `holm init` or `holm keygen` has written";

/// Loads the settings for encrypted links from the secrets file `secrets` and the private key file
/// `key`.
///
/// # Errors
/// Fails on the first file that cannot be read, is accessible to other users, or has invalid
/// content.
pub fn load_security(secrets: &Path, key: &Path) -> Result<Security, FileError> {
    let ring = load_key_ring(secrets)?;
    Ok(Security::Sealed { pair: load_key_pair("key", key, KEY_FILE_HINT)?, ring })
}

/// Loads the key pair from the private key file at `path`. Errors are reported for the setting
/// `name`.
///
/// # Errors
/// See [`read_private_file`].
pub fn load_key_pair(name: &str, path: &Path, hint: &str) -> Result<KeyPair, FileError> {
    let pair = parse_key_pair(&read_private_file(name, path, hint)?);
    pair.map_err(|problem| FileError::new(name, format!("{}: {problem}", path.display()), ""))
}

/// Loads the key ring from the secrets file at `path`.
///
/// # Errors
/// See [`load_security`].
pub fn load_key_ring(path: &Path) -> Result<KeyRing, FileError> {
    let ring = read_private_file("secrets", path, KEY_FILE_HINT)?.parse();
    ring.map_err(|error| FileError::new("secrets", format!("{}: {error}", path.display()), ""))
}

/// Parses the text of a key file, which must contain exactly one private key. Blank lines and
/// comments after `#` are ignored.
pub(crate) fn parse_key_pair(text: &str) -> Result<KeyPair, String> {
    let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
    let mut lines = (1..).zip(lines).filter(|(_, line)| !line.is_empty());

    let (number, line) =
        lines.next().ok_or("there is no key; run `holm keygen` to create one for this member")?;
    let key: PrivateKey = line.parse().map_err(|error| format!("line {number}: {error}"))?;

    match lines.next() {
        None => Ok(KeyPair::from_private_key(key)),
        Some((number, _)) => Err(format!("line {number} has a second key; keep only one")),
    }
}

/// Whether a file with this owner and mode is private enough for secrets. Only the owner may access
/// it, except that the group may read a file that root owns. Kubernetes (`defaultMode: 0440` with
/// an `fsGroup`) and systemd (`LoadCredential=`) pass secrets to non-root processes that way.
#[cfg(unix)]
const fn is_private(owner: u32, mode: u32) -> bool {
    const ROOT: u32 = 0;
    const GROUP_AND_OTHERS: u32 = 0o077;
    const GROUP_READ: u32 = 0o040;

    let forbidden_bits =
        if owner == ROOT { GROUP_AND_OTHERS & !GROUP_READ } else { GROUP_AND_OTHERS };
    mode & forbidden_bits == 0
}

/// Whether the file is in a Kubernetes volume, which is recognized by the `..data` symbolic link
/// beside it. The permissions of such a file can be changed only in the pod's definition.
fn is_mounted_by_kubernetes(path: &Path) -> bool {
    let directory = path.parent().unwrap_or(Path::new(""));
    std::fs::symlink_metadata(directory.join("..data")).is_ok_and(|data| data.is_symlink())
}

const KUBERNETES_HINT: &str = "give the volume `defaultMode: 0440`, and the pod an `fsGroup`";

/// Reads a text file that only its owner may access.
///
/// # Errors
/// Fails if the file cannot be read, is accessible to other users, or is not text. The error is
/// reported for the setting `name`, with `hint` as the fix for a missing file.
pub fn read_private_file(
    name: &str,
    path: &Path,
    hint: &str,
) -> Result<Zeroizing<String>, FileError> {
    read_secret_text(name, path, hint, Readers::Owner)
}

/// Like [`read_private_file`], for a client's token.
///
/// # Errors
/// See [`read_private_file`].
pub fn read_client_secret(
    name: &str,
    path: &Path,
    hint: &str,
) -> Result<Zeroizing<String>, FileError> {
    read_secret_text(name, path, hint, Readers::of_client_secret(path))
}

/// The users who may be able to read a secret.
#[derive(Clone, Copy)]
pub enum Readers {
    /// Only the file's owner.
    Owner,
    /// All users.
    Everyone,
}

impl Readers {
    /// If a client's token or key is mounted into a container as a secret, everyone may read it:
    /// that is the default mode, and the client can't change it.
    #[must_use]
    pub fn of_client_secret(path: &Path) -> Self {
        let is_mounted = is_mounted_by_kubernetes(path) || is_mounted_read_only(path);
        if is_mounted { Self::Everyone } else { Self::Owner }
    }
}

#[cfg(unix)]
fn is_mounted_read_only(path: &Path) -> bool {
    use rustix::fs::{StatVfsMountFlags, statvfs};
    statvfs(path).is_ok_and(|mount| mount.f_flag.contains(StatVfsMountFlags::RDONLY))
}

#[cfg(not(unix))]
fn is_mounted_read_only(_path: &Path) -> bool {
    false
}

fn read_secret_text(
    name: &str,
    path: &Path,
    hint: &str,
    readers: Readers,
) -> Result<Zeroizing<String>, FileError> {
    let bytes = read_secret(name, path, hint, readers)?;
    holm_text::decode(&bytes).map(Zeroizing::new).map_err(|error| {
        let hint = format!("{}, or {hint}", NotText::HINT);
        FileError::new(name, format!("{}: {error}", path.display()), hint)
    })
}

/// Reads the bytes of a file that only `readers` may access.
///
/// # Errors
/// Fails if the file cannot be read, or is accessible to other users.
pub fn read_secret(
    name: &str,
    path: &Path,
    hint: &str,
    readers: Readers,
) -> Result<Zeroizing<Vec<u8>>, FileError> {
    let read_error = |error: std::io::Error| {
        let problem = format!("{} cannot be read: {error}", path.display());
        let hint = match error.kind() {
            ErrorKind::PermissionDenied if is_mounted_by_kubernetes(path) => KUBERNETES_HINT,
            ErrorKind::PermissionDenied => "let the user that runs holm read it",
            _ => hint,
        };
        FileError::new(name, problem, hint)
    };

    let file = File::open(path).map_err(read_error)?;
    if matches!(readers, Readers::Owner) {
        // Check the open handle, because the path may refer to a different file by now.
        #[cfg(unix)]
        check_private(name, path, &file.metadata().map_err(read_error)?)?;
    }

    text::read_at_most(&file, FILE_BYTES_MAX).map(Zeroizing::new).map_err(read_error)
}

/// Fails if users other than the owner can access the file. Windows ACLs are not checked.
#[cfg(unix)]
fn check_private(name: &str, path: &Path, metadata: &std::fs::Metadata) -> Result<(), FileError> {
    use std::os::unix::fs::MetadataExt;
    let mode = metadata.mode() & 0o777;
    if is_private(metadata.uid(), mode) {
        return Ok(());
    }

    let display_path = path.display();
    let problem = format!("{display_path} is accessible to other users (mode {mode:03o})");
    let hint = if is_mounted_by_kubernetes(path) {
        KUBERNETES_HINT.to_owned()
    } else {
        format!("run chmod 600 {display_path}")
    };
    Err(FileError::new(name, problem, hint))
}

#[cfg(all(test, unix))]
mod tests {
    use super::is_private;

    /// A file of secrets must be accessible only to its owner, except that the group may read a
    /// file that root owns. Each case is the owner's user id (0 is root, 1000 an ordinary user) and
    /// the file's Unix permission bits.
    #[test]
    fn group_may_read_only_root_owned_files() {
        // Accepted: access for the owner only, or also group read on a file that root owns.
        for (owner, mode) in [(0, 0o400), (0, 0o440), (0, 0o640), (1000, 0o400), (1000, 0o600)] {
            assert!(is_private(owner, mode), "{owner} {mode:o}");
        }
        // Refused, in order: world-readable, group-writable (twice), group-readable but not owned
        // by root, and world-readable.
        for (owner, mode) in [(0, 0o444), (0, 0o460), (0, 0o660), (1000, 0o440), (1000, 0o604)] {
            assert!(!is_private(owner, mode), "{owner} {mode:o}");
        }
    }
}
