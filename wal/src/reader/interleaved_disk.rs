//! A `Disk` wrapper that makes races deterministic: it runs the other party before each operation.

use crate::{Bytes, Disk, File, Job, JobCallback};
use std::io;
use std::sync::Arc;

/// A disk, or one of its files, that calls `hook` before each operation. Jobs run inline.
struct Interleaved<T: ?Sized> {
    inner: Arc<T>,
    hook: Arc<dyn Fn() + Send + Sync>,
}

/// Wraps `disk`, so that `hook` runs before each operation on the disk or its files.
pub(super) fn interleave(
    disk: Arc<dyn Disk>,
    hook: impl Fn() + Send + Sync + 'static,
) -> Arc<dyn Disk> {
    Arc::new(Interleaved { inner: disk, hook: Arc::new(hook) })
}

impl<T: ?Sized> Interleaved<T> {
    fn after_hook(&self) -> &T {
        (self.hook)();
        &self.inner
    }

    fn wrap(&self, file: Arc<dyn File>) -> Arc<dyn File> {
        Arc::new(Interleaved { inner: file, hook: Arc::clone(&self.hook) })
    }
}

impl Disk for Interleaved<dyn Disk> {
    fn create(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
        Ok(self.wrap(self.after_hook().create(name, bytes)?))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        Ok(self.wrap(self.after_hook().open(name)?))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.after_hook().rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.after_hook().remove(name)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.after_hook().list()
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.after_hook().sync_directory()
    }

    fn run(&self, job: Job, done: JobCallback) {
        done(job());
    }
}

impl File for Interleaved<dyn File> {
    fn len(&self) -> u64 {
        self.inner.len()
    }

    fn write(&self, offset: u64, slices: &[&[u8]]) -> io::Result<()> {
        self.after_hook().write(offset, slices)
    }

    fn read(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        self.after_hook().read(offset, len)
    }

    fn copy_to(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.after_hook().copy_to(offset, buffer)
    }

    fn reclaim(&self) -> bool {
        self.inner.reclaim()
    }

    fn sync(&self) -> io::Result<()> {
        self.after_hook().sync()
    }
}
