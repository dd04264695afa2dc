//! Makes room in a retry cache that a few large replies have filled.
//!
//! Older builds cache replies of any size, and all members must reject the same commands. Large
//! replies are therefore evicted by a log entry, and only once the cache is full.

use crate::StateMachine;
use crate::cluster::capabilities::Capability;
use crate::handle::{Deadline, Node};
use crate::state::system::Command;
use std::pin::Pin;

/// The pause after a search of the cache that has made no room, in milliseconds.
const SEARCH_PAUSE_MS: u64 = 1_000;

impl<S: StateMachine> Node<S> {
    /// Evicts the large replies, and returns whether a rejected command may fit now. The future is
    /// boxed, because it proposes a command and is itself part of a proposal.
    pub(super) fn evict_replies<'a>(
        &'a self,
        deadline: &'a Deadline,
    ) -> Pin<Box<dyn Future<Output = bool> + Send + 'a>> {
        let evict = async {
            let mut next_search_ms = self.system.eviction_lock.lock().await;
            let mut copy = self.system.retries().clone();
            // Another caller may have made room already.
            if !copy.is_out_of_bytes() {
                return true;
            }
            if self.clock.now() < *next_search_ms {
                return false;
            }
            let has_evicted = copy.evict_large_replies() > 0
                && self.require(Capability::ReplyEviction, deadline).await.is_ok()
                && self.propose_system(&Command::EvictLargeReplies).await.is_ok();
            *next_search_ms = if has_evicted { 0 } else { self.clock.now() + SEARCH_PAUSE_MS };
            has_evicted
        };
        Box::pin(async { deadline.run(evict).await == Some(true) })
    }
}
