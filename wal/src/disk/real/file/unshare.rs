//! Copy-on-write for a file that is shared through a hard or symbolic link, as after `cp -al`.
//!
//! The other name may belong to a backup or to another log. So before its first write, a shared
//! file is atomically replaced with a private copy. Links are detected when a file is opened or
//! reclaimed, which keeps the check out of appends and syncs.

use super::RealFile;
use crate::disk::mappings::{FileId, Registration};
use crate::disk::real::TEMP_NAME;
use crate::disk::space::FILL_CHUNK_BYTES;
use crate::disk::system::{FileExt, OpenMode, file_status, sync_data, syscall};
use crate::disk::{File, SYNC_STEP_BYTES};
use std::fs;
use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError};

/// The file that has replaced a shared file.
pub(super) struct PrivateCopy {
    /// Prevents truncation while the copy is open.
    _registration: Registration,
    file: fs::File,
    /// Whether the copy has got another name in turn.
    is_shared: AtomicBool,
    /// The result of making the replacement durable. A failed sync must not be retried, so an error
    /// fails all later writes.
    directory_sync: io::Result<()>,
}

impl RealFile {
    /// Calls `access` with the file that has the current contents.
    pub(super) fn with_current_file<T>(&self, access: impl FnOnce(&fs::File) -> T) -> T {
        let copy = self.private_copy();
        access(copy.as_ref().map_or(&self.original, |copy| &copy.file))
    }

    fn private_copy(&self) -> Option<Arc<PrivateCopy>> {
        self.private_copy.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Calls `write` with the file to write to, after copying it if it is shared.
    pub(super) fn with_writable_file(
        &self,
        write: impl FnOnce(&fs::File) -> io::Result<()>,
    ) -> io::Result<()> {
        if !self.is_original_shared.load(Relaxed) {
            return write(&self.original);
        }

        // Writes to one file never run concurrently, so only one copy is made at a time.
        let copy = match self.private_copy() {
            Some(copy) if !copy.is_shared.load(Relaxed) => copy,
            _ => self.unshare()?,
        };
        match &copy.directory_sync {
            Ok(()) => write(&copy.file),
            Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
        }
    }

    /// Returns whether the file is shared, after checking for new hard links.
    pub(super) fn detect_sharing(&self) -> bool {
        let detect = |file: &fs::File, is_shared: &AtomicBool| {
            if !file_status(file).is_ok_and(|status| status.link_count <= 1) {
                is_shared.store(true, Relaxed);
            }
            is_shared.load(Relaxed)
        };

        match &self.private_copy() {
            Some(copy) => detect(&copy.file, &copy.is_shared),
            None => detect(&self.original, &self.is_original_shared),
        }
    }

    /// Replaces the file with a private copy. After an error, the call may be retried.
    fn unshare(&self) -> io::Result<Arc<PrivateCopy>> {
        let _guard = self.directory.temp_file_lock.lock().unwrap_or_else(PoisonError::into_inner);
        let result = self.replace_with_copy();

        // The temporary name remains after an error, or if the shared file has been removed.
        let _ = self.directory.handle.unlink(TEMP_NAME);

        let copy = Arc::new(result?);
        *self.private_copy.lock().unwrap_or_else(PoisonError::into_inner) = Some(Arc::clone(&copy));
        Ok(copy)
    }

    fn replace_with_copy(&self) -> io::Result<PrivateCopy> {
        let file = self.directory.open_file(TEMP_NAME, OpenMode::New)?;
        let id = file_status(&file)?.id;
        let registration = Registration::for_map(id)?;

        // Not every file system has permissions.
        let metadata = syscall(|| self.original.metadata())?;
        let _ = syscall(|| file.set_permissions(metadata.permissions()));

        self.with_current_file(|source| self.copy_contents(source, &file))?;
        self.rename_copy(id)?;
        Ok(PrivateCopy {
            _registration: registration,
            file,
            is_shared: AtomicBool::new(false),
            directory_sync: self.directory.sync(),
        })
    }

    /// Durably copies all bytes. `io::copy` might share extents instead of allocating space.
    fn copy_contents(&self, source: &fs::File, target: &fs::File) -> io::Result<()> {
        self.directory.handle.check_free_space(self.len())?;

        let mut buffer = vec![0; FILL_CHUNK_BYTES];
        for start in (0..self.map.len()).step_by(FILL_CHUNK_BYTES) {
            let offset = start as u64;
            if offset > 0 && offset.is_multiple_of(SYNC_STEP_BYTES) {
                sync_data(target)?;
            }

            buffer.truncate(self.map.len() - start);
            syscall(|| source.read_exact_at(&mut buffer, offset))?;
            syscall(|| target.write_all_at(&buffer, offset))?;
        }
        sync_data(target)
    }

    /// Gives the copy this file's current name, unless this file has been removed.
    fn rename_copy(&self, copy_id: FileId) -> io::Result<()> {
        let mut open_files = self.directory.open_files();
        let entry = open_files.iter_mut().find(|(_, open)| std::ptr::eq(open.file.as_ptr(), self));
        let Some((name, open_file)) = entry else { return Ok(()) };

        self.directory.handle.rename(TEMP_NAME, name)?;
        open_file.id = copy_id;
        Ok(())
    }
}
