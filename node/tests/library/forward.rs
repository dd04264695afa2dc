//! Three members in one process, with clocks that tests can set forward.

use holm::store::Store;
use holm::{Clock, Config, Edges, Node};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The real clock plus an offset.
pub(crate) struct Forward {
    clock: Arc<dyn Clock>,
    pub(crate) by: AtomicU64,
}

impl Forward {
    /// Replaces the clock of these edges.
    pub(crate) fn install(edges: Edges) -> (Edges, Arc<Self>) {
        let clock = Arc::new(Self { clock: edges.clock, by: AtomicU64::new(0) });
        (Edges { clock: clock.clone(), ..edges }, clock)
    }
}

impl Clock for Forward {
    fn now(&self) -> u64 {
        self.clock.now() + self.by.load(Ordering::SeqCst)
    }
}

/// Opens three members of a new cluster in memory, each with a clock of its own.
pub(crate) async fn open() -> (Vec<Node<Store>>, Vec<Arc<Forward>>) {
    let (mut nodes, mut clocks) = (Vec::new(), Vec::new());
    for config in Config::local_cluster(3).await.unwrap() {
        let (edges, clock) = Forward::install(Edges::in_memory());
        clocks.push(clock);
        nodes.push(Node::open_with(config, edges, Store::default()).await.unwrap());
    }
    (nodes, clocks)
}
