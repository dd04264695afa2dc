//! A network on which the members of an idle cluster do not keep dialing a member that is down.

use crate::config::activity::Activity;
use holm_transport::{BoxFuture, Listener, Network, Stream};
use std::sync::Arc;

/// Reports a failed dial only once the cluster is active, because no earlier retry could succeed.
#[derive(Debug)]
pub(super) struct IdleNetwork {
    pub(super) network: Arc<dyn Network>,
    pub(super) activity: Activity,
}

impl Network for IdleNetwork {
    fn dial(&self, address: &str) -> BoxFuture<'_, Stream> {
        let dial = self.network.dial(address);
        Box::pin(async move {
            let result = dial.await;
            if result.is_err() {
                self.activity.wait_until_active().await;
            }
            result
        })
    }

    fn listen(&self, address: &str) -> BoxFuture<'_, Listener> {
        self.network.listen(address)
    }
}
