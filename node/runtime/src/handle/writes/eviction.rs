//! Frees space in a retry cache that a few large replies have filled.
//!
//! All members must reject the same commands, also when they replay an old log. Large replies are
//! therefore evicted by a log entry, and only once the cache is full.

use crate::handle::{Deadline, Handle};
use crate::state::system::Command;
use std::pin::Pin;

/// The pause after a search of the cache that has freed nothing, in milliseconds.
const SEARCH_PAUSE_MS: u64 = 1_000;

impl Handle {
    /// Evicts the large replies from the cache that serves retries, and returns whether a rejected
    /// command may fit now. The future is boxed, because it proposes a command and is itself part
    /// of a proposal.
    pub(crate) fn evict_replies<'a>(
        &'a self,
        deadline: &'a Deadline,
    ) -> Pin<Box<dyn Future<Output = bool> + Send + 'a>> {
        let evict = async {
            let mut next_search_ms = self.system.eviction_lock.lock().await;
            let mut cache_copy = self.system.retries().clone();

            // Another caller may have freed space already.
            if !cache_copy.is_out_of_bytes() {
                return true;
            }

            // After a search that freed nothing, further rejected commands don't repeat it at once.
            if self.clock.now() < *next_search_ms {
                return false;
            }

            // A trial on the copy avoids a log entry that would free nothing.
            let has_evicted = cache_copy.evict_large_replies() > 0
                && self.propose_system(&Command::EvictLargeReplies).await.is_ok();
            *next_search_ms = if has_evicted { 0 } else { self.clock.now() + SEARCH_PAUSE_MS };
            has_evicted
        };

        Box::pin(async { deadline.run(evict).await == Some(true) })
    }
}

#[cfg(test)]
mod tests {
    use crate::state::replica::idempotency_key;
    use crate::testing::{Cluster, Counter};
    use crate::{Error, Index, ProposeOptions};
    use holm_raft_core::LogTime;

    #[tokio::test(start_paused = true)]
    async fn large_reply_gives_way_to_new_keys() {
        let cluster = Cluster::<Counter>::start(2).await;
        let propose = async |node, key: &'static str| {
            let options = ProposeOptions { key: Some(key.into()), timeout: None };
            cluster[node].propose_with(1, options).await.map(|applied| applied.reply)
        };
        assert_eq!((propose(1, "small").await, propose(2, "small").await), (Ok(1), Ok(1)));
        let command = holm_state::codec::to_bytes(&1_i64).unwrap();
        let key = idempotency_key("large".into(), &command, u64::MAX);
        for node in cluster.nodes() {
            node.handle.system.retries().insert(&key, LogTime(0), vec![0; 64 << 20], Index(1));
        }
        assert_eq!((propose(1, "large").await, propose(1, "new").await), (Ok(0), Ok(2)));
        assert_eq!(propose(2, "large").await, Err(Error::ReplyLost));
        assert_eq!((propose(2, "small").await, propose(2, "new").await), (Ok(1), Ok(2)));
    }
}
