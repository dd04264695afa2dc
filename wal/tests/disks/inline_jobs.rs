//! A real disk that runs each job inline on the caller's thread, so that tests can inspect the
//! results and no background work disturbs benchmarks. Tests and benchmarks share this file.

use holm_wal::{Disk, RealDisk, intercept_jobs};
use std::sync::Arc;

pub(crate) fn with_inline_jobs(disk: RealDisk) -> Arc<dyn Disk> {
    intercept_jobs(Arc::new(disk), |_, job, done| done(job()))
}
