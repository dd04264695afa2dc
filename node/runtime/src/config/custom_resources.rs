//! [`CustomResources`], the parts of an [`Environment`] that a program has replaced.

use crate::config::Storage;
use crate::config::environment::Environment;
use holm_transport::Network;
use holm_wal::Disk;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

#[derive(Clone, Default)]
pub(crate) struct CustomResources {
    pub(crate) network: Option<Arc<dyn Network>>,
    pub(crate) disk: Option<Arc<dyn Disk>>,
}

// `JoinOptions` only passes the resources on, so a panic can't leave them half-changed.
impl UnwindSafe for CustomResources {}
impl RefUnwindSafe for CustomResources {}

impl CustomResources {
    /// Takes the remaining parts from `base`, or else from the machine and its `storage`.
    pub(crate) fn complete(
        self,
        base: Option<Environment>,
        storage: &Storage,
    ) -> Result<Environment, holm_wal::Error> {
        let base = match (base, storage) {
            (Some(base), _) => base,
            (None, Storage::Disk(path)) if self.disk.is_none() => Environment::in_directory(path)?,
            (None, _) => Environment::in_memory(),
        };

        let network = self.network.unwrap_or(base.network);
        let disk = self.disk.unwrap_or(base.disk);
        Ok(Environment { network, disk, ..base })
    }
}
