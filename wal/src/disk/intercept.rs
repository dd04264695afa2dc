//! A disk whose jobs pass through a function, which may count, delay or run them.

use super::{Disk, Durability, File, Job, JobCallback};
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// Returns `disk`, with `run` in place of [`Disk::run`]. The function also receives `disk`.
pub fn intercept_jobs(
    disk: Arc<dyn Disk>,
    run: impl Fn(&dyn Disk, Job, JobCallback) + Send + Sync + 'static,
) -> Arc<dyn Disk> {
    Arc::new(InterceptedDisk { disk, run })
}

struct InterceptedDisk<F> {
    disk: Arc<dyn Disk>,
    run: F,
}

impl<F: Fn(&dyn Disk, Job, JobCallback) + Send + Sync> Disk for InterceptedDisk<F> {
    fn lasts(&self) -> Durability {
        self.disk.lasts()
    }

    fn create(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
        self.disk.create(name, bytes)
    }

    fn create_to_fill(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
        self.disk.create_to_fill(name, bytes)
    }

    fn create_spare(
        &self,
        name: &str,
        bytes: u64,
        is_urgent: &AtomicBool,
    ) -> io::Result<Arc<dyn File>> {
        self.disk.create_spare(name, bytes, is_urgent)
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        self.disk.open(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk.remove(name)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.disk.list()
    }

    fn check_file(&self, name: &str) -> io::Result<()> {
        self.disk.check_file(name)
    }

    fn used_bytes(&self) -> io::Result<u64> {
        self.disk.used_bytes()
    }

    fn free_bytes(&self) -> Option<u64> {
        self.disk.free_bytes()
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.disk.sync_directory()
    }

    fn run(&self, job: Job, done: JobCallback) {
        (self.run)(&*self.disk, job, done);
    }
}
