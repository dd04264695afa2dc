//! [`Preference`], the target that gets the first attempt of a client's next request.

use holm_raft_core::bug;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// A position in a list of endpoints or addresses. It learns from cancelled attempts too, because
/// a caller with a short deadline never sees a silent target fail.
#[derive(Debug, Default)]
pub struct Preference(AtomicUsize);

impl Preference {
    /// Returns the preferred position.
    pub fn get(&self) -> usize {
        self.0.load(Relaxed)
    }

    /// Prefers a target that has given a final response.
    pub fn set(&self, position: usize) {
        self.0.store(position, Relaxed);
    }

    /// Begins an attempt at the target `position` of `count`.
    pub fn attempt(&self, position: usize, count: usize) -> AttemptGuard<'_> {
        AttemptGuard { preference: self, position, next: (position + 1) % count.max(1) }
    }
}

/// Moves the preference away from its target when dropped, unless the attempt has succeeded.
pub struct AttemptGuard<'a> {
    preference: &'a Preference,
    position: usize,
    next: usize,
}

impl AttemptGuard<'_> {
    /// Prefers the target, which has given a final response.
    pub fn succeed(self) {
        self.preference.set(self.position);
        self.dismiss();
    }

    /// Leaves the preference as it is.
    pub const fn dismiss(self) {
        std::mem::forget(self);
    }
}

impl Drop for AttemptGuard<'_> {
    fn drop(&mut self) {
        bug!(CancelledAttemptIgnored => return);

        // Concurrent attempts at one target move the preference only once.
        let _ = self.preference.0.compare_exchange(self.position, self.next, Relaxed, Relaxed);
    }
}
