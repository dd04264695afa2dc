//! The fingerprints of a courier's request.
//!
//! The cluster stores a fingerprint of the command with its idempotency key, and rejects a retry
//! whose fingerprint differs. A retry after a restore has a new epoch, so the fingerprint is
//! computed with epoch 0. Version 0.1.1 uses the actual epoch, and may handle any of the attempts.

use crate::cluster::capabilities::{Capabilities, Capability};
use holm_raft_core::bug;
use holm_state::extension::Extension;

/// Returns the cluster epoch to hash into the fingerprint by which a retried request is recognized,
/// and the one to try if that fingerprint is rejected. With 0, a retry still matches after a
/// restore. Version 0.1.1 uses the actual `epoch`, so that comes first while a member may run it.
pub(crate) fn fingerprint_epochs(epoch: u64, supported: Capabilities) -> [u64; 2] {
    bug!(CourierFingerprintsEpoch => return [epoch, epoch]);
    let is_upgraded = supported.includes(Capability::Extension(Extension::Checkpoints));
    if is_upgraded { [0, epoch] } else { [epoch, 0] }
}
