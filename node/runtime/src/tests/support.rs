//! Functions that several files of these tests use.

use crate::testing::{Cluster, TIMEOUT};
use crate::{StateMachine, Stop};

/// Waits until one of three members stops by itself. A poison entry may not stop all members,
/// because the last member may never learn that the entry is committed.
pub(crate) async fn first_to_stop<S: StateMachine>(cluster: &Cluster<S>) -> Stop {
    tokio::select! {
        biased;
        stop = cluster[1].stopped() => stop,
        stop = cluster[2].stopped() => stop,
        stop = cluster[3].stopped() => stop,
        () = tokio::time::sleep(TIMEOUT) => panic!("no member stops"),
    }
}
