//! Non-member requests: a process that knows the cluster secret may send one request per
//! connection, and other processes are refused.

use super::*;
use crate::{
    Caller, NON_MEMBER_REQUEST_BYTES_MAX, NonMemberError, NonMemberRequest, NonMemberResponse,
    RefusalReason, request_as_non_member,
};

/// Returns the identity of a non-member with the id 9.
fn caller(security: Security) -> Caller {
    Caller { cluster: CLUSTER.to_owned(), me: member(9), security, seed: [3; 32] }
}

async fn send_request(
    address: &str,
    caller: Caller,
    request: &[u8],
) -> Result<NonMemberResponse, NonMemberError> {
    with_timeout(request_as_non_member(&*network(), address, caller, request, Timing::default()))
        .await
}

/// Responds to each request with its bytes reversed, and records the senders in `seen`.
async fn serve_reversed(mut requests: Receiver<NonMemberRequest>, seen: Arc<Mutex<Vec<MemberId>>>) {
    while let Some(NonMemberRequest { from, question: request, reply, .. }) = requests.recv().await
    {
        seen.lock().expect("whole").push(from);
        // The caller may already have timed out.
        let _ = reply.send(request.iter().rev().copied().collect());
    }
}

#[tokio::test(start_paused = true)]
async fn non_member_with_secret_gets_response() {
    for security in [Security::Insecure, encrypted(9, &[1])] {
        let (listener, address) = bind_port().await;
        let base = match security {
            Security::Insecure => config(member(1), Some(listener), vec![]),
            Security::Sealed { .. } => encrypted_config(member(1), Some(listener), vec![]),
        };
        let is_encrypted = matches!(security, Security::Sealed { .. });
        let mut end = Endpoint::start(base);
        let seen = Arc::default();
        tokio::spawn(serve_reversed(end.transport.accept_non_member_requests(), Arc::clone(&seen)));
        for request in [&b"abc"[..], &[7; NON_MEMBER_REQUEST_BYTES_MAX]] {
            let response = send_request(&address, caller(security.clone()), request).await.unwrap();
            assert_eq!(response.by.node, NodeId(1));
            assert_eq!(response.key, is_encrypted.then(|| key_pair(1).public()));
            assert!(response.answer.iter().eq(request.iter().rev()));
        }
        assert_eq!(*seen.lock().unwrap(), [member(9); 2]);
        assert!(end.inbound.try_recv().is_err(), "no event is delivered");
        assert!(end.transport.peers().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn wrong_secret_or_cluster_gets_no_response() {
    let (listener, address) = bind_port().await;
    let end = Endpoint::start(encrypted_config(member(1), Some(listener), vec![]));
    let seen = Arc::default();
    tokio::spawn(serve_reversed(end.transport.accept_non_member_requests(), Arc::clone(&seen)));
    let wrong = send_request(&address, caller(encrypted(9, &[2])), b"q").await.unwrap_err();
    assert!(wrong.why.contains("with the same secret?"), "{wrong}");
    let elsewhere = Caller { cluster: "other".to_owned(), ..caller(encrypted(9, &[1])) };
    assert!(send_request(&address, elsewhere, b"q").await.is_err());
    let open = send_request(&address, caller(Security::Insecure), b"q").await.unwrap_err();
    assert!(open.why.contains("provide the cluster secret"), "{open}");
    assert!(seen.lock().unwrap().is_empty());
    let refused = end.transport.refusal_counts();
    assert_eq!((refused[&RefusalReason::Secret], refused[&RefusalReason::Cluster]), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn oversized_or_unhandled_request_is_refused() {
    let (listener, address) = bind_port().await;
    let end = Endpoint::start(encrypted_config(member(1), Some(listener), vec![]));
    assert!(
        send_request(&address, caller(encrypted(9, &[1])), b"q").await.is_err(),
        "requests are not accepted yet"
    );
    assert_eq!(end.transport.refusal_counts()[&RefusalReason::Stranger], 1);
    let requests = end.transport.accept_non_member_requests();
    let long = [0; NON_MEMBER_REQUEST_BYTES_MAX + 1];
    assert!(send_request(&address, caller(encrypted(9, &[1])), &long).await.is_err());
    assert_eq!(end.transport.refusal_counts()[&RefusalReason::Garbage], 1);
    drop(requests);
    assert!(send_request(&address, caller(encrypted(9, &[1])), b"q").await.is_err());
    assert_eq!(end.transport.refusal_counts()[&RefusalReason::Busy], 1);
}

#[tokio::test(start_paused = true)]
async fn member_can_send_non_member_request() {
    let (listener, address) = bind_port().await;
    let mut end =
        Endpoint::start(encrypted_config(member(1), Some(listener), vec![awaited_peer(2)]));
    let seen = Arc::default();
    tokio::spawn(serve_reversed(end.transport.accept_non_member_requests(), Arc::clone(&seen)));
    let known = Caller { me: member(2), ..caller(encrypted(2, &[1])) };
    assert_eq!(&send_request(&address, known, b"ab").await.unwrap().answer[..], b"ba");
    assert!(end.inbound.try_recv().is_err(), "it is not up");
}
