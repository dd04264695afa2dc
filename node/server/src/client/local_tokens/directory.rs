//! [`TrustedDirectory`], which reads files that no other user can have planted or changed.

use holm_runtime::config::text::read_at_most;
use std::fs::File;
use std::path::Path;
use zeroize::Zeroizing;

const FILE_BYTES_MAX: u64 = 1 << 20;
/// The permissions with which the group and all others can change a file or a directory.
#[cfg(unix)]
const SHARED_WRITE_BITS: u32 = 0o022;
#[cfg(unix)]
const ROOT: u32 = 0;

/// The user to whom a directory must belong.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Owner {
    CurrentUser,
    AnyUser,
}

/// A directory that only its owner can change. It stays open, so that all files come from the
/// checked directory even if its path is redirected.
#[cfg(unix)]
pub(super) struct TrustedDirectory {
    handle: File,
    owner: u32,
}

/// On Windows, a directory is only as private as its inherited permissions make it.
#[cfg(not(unix))]
pub(super) struct TrustedDirectory {
    path: std::path::PathBuf,
}

impl TrustedDirectory {
    /// Returns the text of a file, unless it is unreadable or another user controls it.
    pub(super) fn read(&self, name: &str) -> Option<Zeroizing<String>> {
        let bytes = Zeroizing::new(read_at_most(&self.open_file(name)?, FILE_BYTES_MAX).ok()?);
        holm_text::decode(&bytes).ok().map(Zeroizing::new)
    }
}

#[cfg(unix)]
impl TrustedDirectory {
    pub(super) fn open(path: &Path, owner: Owner) -> Option<Self> {
        use rustix::fs::{Mode, OFlags};
        use std::os::unix::fs::MetadataExt;

        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let handle = File::from(rustix::fs::open(path, flags, Mode::empty()).ok()?);
        let metadata = handle.metadata().ok()?;

        let is_own = metadata.uid() == rustix::process::geteuid().as_raw();
        let is_trusted =
            (is_own || owner == Owner::AnyUser) && metadata.mode() & SHARED_WRITE_BITS == 0;
        is_trusted.then_some(Self { handle, owner: metadata.uid() })
    }

    fn open_file(&self, name: &str) -> Option<File> {
        use rustix::fs::{Mode, OFlags};
        use std::os::unix::fs::MetadataExt;

        // A link could name another cluster's token, and a named pipe would block.
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::openat(&self.handle, name, flags, Mode::empty()).ok()?);
        let metadata = file.metadata().ok()?;

        // Root may have put a file here, but a hard link to one of root's could be anyone's work.
        let is_from_root = metadata.uid() == ROOT && metadata.nlink() == 1;
        let is_trusted = metadata.is_file()
            && (metadata.uid() == self.owner || is_from_root)
            && metadata.mode() & SHARED_WRITE_BITS == 0;
        is_trusted.then_some(file)
    }
}

#[cfg(not(unix))]
impl TrustedDirectory {
    /// Any user could create `\etc\holm`, so it is not trusted.
    pub(super) fn open(path: &Path, owner: Owner) -> Option<Self> {
        (owner == Owner::CurrentUser).then(|| Self { path: path.into() })
    }

    fn open_file(&self, name: &str) -> Option<File> {
        File::open(self.path.join(name)).ok()
    }
}
