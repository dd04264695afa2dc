//! Handles to a node.

use crate::cluster::error::Error;
use crate::cluster::members::{LeaderAnswer, NotChanged, Refusal};
use crate::cluster::status::Status;
use crate::driver::DriverRequest;
use crate::state::store::Store;
use crate::{Config, Node};
use tokio::sync::{mpsc, watch};

#[tokio::test]
async fn a_caller_that_waits_for_a_leader_is_notified_when_a_lone_member_leads() {
    let config = Config::local_cluster(1).await.unwrap().remove(0);
    let node = Node::open(config, Store::default()).await.unwrap();
    let mut status = node.status();
    while status.borrow_and_update().leader.is_none() {
        let led = std::pin::pin!(node.led.notified());
        // If both are ready, the notification counts.
        tokio::select! {
            biased;
            () = led => {}
            _ = status.wait_for(|status| status.leader.is_some()) => panic!("there was no notification"),
        }
    }
    node.shutdown().await;
}

#[tokio::test]
async fn a_transfer_whose_answer_is_lost_is_waited_for_and_not_asked_for_again() {
    let config = Config::local_cluster(1).await.unwrap().remove(0);
    let node = Node::open(config, Store::default()).await.unwrap();
    let waited = node.hand_over_timeout();
    let cases = [
        (None, 2, Ok(2)),
        (Some(3), 3, Ok(3)),
        (None, 1, Err(NotChanged::Failed(Error::Unknown { waited }))),
        (Some(3), 2, Err(NotChanged::Refused(Refusal::NotTakenOver { to: 3 }))),
    ];
    for (to, next, expected) in cases {
        // In place of the driver: member 1 leads, and then the next one.
        let (requests, mut asked) = mpsc::channel(1);
        let (leads, status) = watch::channel(Status { leader: Some(1), ..Status::default() });
        let handle = Node { requests, status, ..node.clone() };
        let transfer = async move { handle.transfer(to).await };
        let driver = async {
            let Some(DriverRequest::Membership { reply, .. }) = asked.recv().await else {
                panic!()
            };
            leads.send_modify(|status| status.leader = Some(next));
            reply.send(LeaderAnswer::Unclear).unwrap();
            assert!(asked.recv().await.is_none(), "it is asked once");
        };
        assert_eq!(tokio::join!(transfer, driver).0, expected);
    }
}
