//! Requests from non-members. A process that knows the cluster secret but is not a member may send
//! one request per connection, for example to join the cluster: it calls [`request_as_non_member`],
//! and the member receives a [`NonMemberRequest`].
//!
//! The connection counts as a pending handshake until the response is sent, and has no access to
//! the links between members.

use crate::config::{Security, TIMEOUT_FACTOR_MAX, Timing};
use crate::epoch::Epoch;
use crate::keys::PublicKey;
use crate::link::dial::{DialError, proxy_hint};
use crate::link::handshake::FrameStream;
use crate::network::{Network, Stream};
use crate::proxy::is_refusal;
use crate::secure::handshake::{Channel, Credentials, Initiator, Introduction};
use crate::secure::primitives::SecureRng;
use crate::status::{HandshakeError, RefusalReason};
use crate::wire::frame::{Frame, FrameKind};
use crate::wire::hello::{Hello, LinkSecurity};
use bytes::Bytes;
use holm_raft_core::{MemberId, NodeId};
use tokio::sync::oneshot;
use tokio::time::timeout;

/// The placeholder destination id in a non-member's frames. The placeholder matches any member,
/// because a non-member may not know the id of the member that it has dialled.
pub(crate) const ANY_MEMBER: NodeId = NodeId(0);
/// The maximum size of a non-member request, in bytes.
pub const NON_MEMBER_REQUEST_BYTES_MAX: usize = 8 << 10;
/// The maximum size of the response to a non-member request, in bytes. The largest cluster
/// configuration fits within this limit.
pub const NON_MEMBER_RESPONSE_BYTES_MAX: usize = 2 << 20;
/// The maximum number of non-member requests that wait for the application.
pub(crate) const PENDING_REQUESTS_MAX: usize = 64;

/// A request from a process that is not a member of the cluster. If links are encrypted, the sender
/// has proved that it knows the cluster secret and holds the private key for `key`.
#[derive(Debug)]
pub struct NonMemberRequest {
    /// The member id that the sender has, or wants to join with.
    pub from: MemberId,
    /// The sender's public key, or `None` if links are insecure.
    pub key: Option<PublicKey>,
    /// The request's body, of at most [`NON_MEMBER_REQUEST_BYTES_MAX`] bytes.
    pub question: Bytes,
    /// The channel for the response, of at most [`NON_MEMBER_RESPONSE_BYTES_MAX`] bytes. Dropping
    /// the sender closes the connection.
    pub reply: oneshot::Sender<Bytes>,
}

/// The identity and credentials with which a non-member sends a request.
#[derive(Clone, Debug)]
pub struct Caller {
    /// The cluster's name.
    pub cluster: String,
    /// The member id that the caller has, or wants to join with.
    pub me: MemberId,
    /// The cluster secret and the caller's key pair.
    pub security: Security,
    /// The seed for the handshake. It must be unpredictable, and different for each request.
    pub seed: [u8; 32],
}

/// The response to a non-member request, with the identity of the responding member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NonMemberResponse {
    /// The member that responded. If links are insecure, only its node id is known.
    pub by: MemberId,
    /// The responding member's public key, or `None` if links are insecure.
    pub key: Option<PublicKey>,
    /// The response's body.
    pub answer: Bytes,
}

/// A non-member request got no response. The request may still have taken effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{address} did not respond: {why}")]
pub struct NonMemberError {
    /// The address to which the request was sent.
    pub address: String,
    /// A description of the failure.
    pub why: String,
    /// Whether the member or a proxy has refused the connection, so that a quick retry is futile.
    pub is_refusal: bool,
}

/// Sends `request` to the member that listens at `address`, without being a member, and returns the
/// response. Dropping the future cancels the request.
///
/// # Errors
/// If the member belongs to another cluster, has another secret, does not accept the connection
/// within [`Timing::connect_timeout`], or does not respond within sixteen times
/// [`Timing::hello_timeout`]. Retry with [`Timing::after_failures`], in case the link or the name
/// lookup is slow.
pub async fn request_as_non_member(
    network: &dyn Network,
    address: &str,
    caller: Caller,
    request: &[u8],
    timing: Timing,
) -> Result<NonMemberResponse, NonMemberError> {
    let request_error =
        |why, is_refusal| NonMemberError { address: address.to_owned(), why, is_refusal };

    let limit = timing.connect_timeout;
    let stream = timeout(limit, network.dial(address))
        .await
        .map_err(|_| request_error(format!("connecting timed out after {limit:?}"), false))?
        .map_err(|error| request_error(error.to_string(), is_refusal(&error)))?;

    let limit = timing.hello_timeout.saturating_mul(TIMEOUT_FACTOR_MAX);
    let Ok(result) = timeout(limit, exchange(stream, &caller, request)).await else {
        let why = format!("the request timed out after {limit:?}{}", proxy_hint(network, address));
        return Err(request_error(why, false));
    };

    result.map_err(|error| {
        let why = match &error {
            // `Silent` means that the connection closed or failed. A member refuses a wrong cluster
            // name or secret in that way, without giving a reason.
            DialError::Refused(error) if error.reason == RefusalReason::Silent => format!(
                "{error}; is it a member of cluster {:?}, with the same secret? See that member's \
                 log for the reason",
                caller.cluster
            ),
            DialError::Refused(error) => error.to_string(),
            other => other.to_string(),
        };
        request_error(why, error.is_refusal())
    })
}

/// Runs the handshake on `stream` as a non-member, sends `request`, and receives the response.
async fn exchange(
    stream: Stream,
    caller: &Caller,
    request: &[u8],
) -> Result<NonMemberResponse, DialError> {
    let mut frames = FrameStream::new(stream, caller.me.node);
    let (responder, key) = handshake(&mut frames, caller).await?;

    frames.set_body_limit(NON_MEMBER_RESPONSE_BYTES_MAX);
    frames.send(ANY_MEMBER, FrameKind::Control, |out| out.extend_from_slice(request)).await?;

    let Frame { header, body } = frames.receive().await?;
    if header.kind != FrameKind::Control || header.source != responder.node {
        let detail = "expected a response from the member";
        return Err(HandshakeError::new(RefusalReason::Garbage, detail).into());
    }
    Ok(NonMemberResponse { by: responder, key, answer: body.freeze() })
}

/// Runs the dialling side of the handshake as a non-member. Returns the member at the other end,
/// and its public key if links are encrypted.
///
/// The caller may not know the id of the member that it has dialled, so its frames go to
/// `ANY_MEMBER`. The start id and the recovery epoch matter only between members, so the caller
/// sends the placeholders 0 and `UNASSIGNED`.
async fn handshake(
    frames: &mut FrameStream,
    caller: &Caller,
) -> Result<(MemberId, Option<PublicKey>), DialError> {
    let Caller { cluster, me, security, .. } = caller;
    let (acceptor, opening) = frames.receive_opening().await?;

    match (security, opening.security) {
        (Security::Insecure, LinkSecurity::Insecure) => {
            let hello = Hello {
                incarnation: me.incarnation,
                start_id: 0,
                cluster: cluster.clone(),
                epoch: Epoch::UNASSIGNED.folded(),
            };
            frames.send(ANY_MEMBER, FrameKind::Hello, |out| hello.encode(out)).await?;

            // An insecure acceptor does not send its incarnation, so use the default.
            Ok((MemberId { node: acceptor, ..MemberId::default() }, None))
        }
        (Security::Sealed { pair, ring }, LinkSecurity::Encrypted) => {
            let credentials = Credentials {
                cluster: cluster.clone(),
                features: 0,
                ring: ring.clone(),
                pair: pair.clone(),
            };
            let MemberId { node, incarnation } = *me;
            let introduction =
                Introduction { node, incarnation, start_id: 0, epoch: Epoch::UNASSIGNED };

            let mut random = SecureRng::new(caller.seed.into());
            let channel = Channel::Direct(opening.challenge);
            let (initiator, first) =
                Initiator::begin(&credentials, channel, introduction, ANY_MEMBER, &mut random);
            let established = frames.exchange_keys(ANY_MEMBER, initiator, &first).await?;

            let Introduction { node, incarnation, .. } = established.introduction;
            let key = established.key;
            frames.enable_encryption(established);
            Ok((MemberId::new(node, incarnation), Some(key)))
        }
        (Security::Insecure, LinkSecurity::Encrypted) => {
            let detail = "the member's links are encrypted; provide the cluster secret";
            Err(HandshakeError::new(RefusalReason::Security, detail).into())
        }
        (Security::Sealed { .. }, LinkSecurity::Insecure) => {
            let detail = "the member's links are insecure and use no secret; omit the secret";
            Err(HandshakeError::new(RefusalReason::Security, detail).into())
        }
    }
}
