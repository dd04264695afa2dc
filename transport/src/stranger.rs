//! Questions from outside: a process that knows the cluster's secret but is not a member may ask a
//! member one question, for example to join ([`ask`], [`Stranger`]). The limits for unfinished
//! handshakes apply until it is answered, and it has no access to the links between members.

use crate::config::{Security, Timing};
use crate::dial::DialError;
use crate::direct_handshake::FrameStream;
use crate::epoch::Epoch;
use crate::frame::{Frame, FrameKind};
use crate::hello::{Hello, Links, Opening};
use crate::keys::PublicKey;
use crate::network::{Network, Stream};
use crate::secure::handshake::{Channel, Credentials, Initiator, Introduction};
use crate::secure::random::Random;
use crate::status::{Refusal, Refused};
use bytes::Bytes;
use holm_raft_core::{MemberId, NodeId};
use tokio::sync::oneshot;
use tokio::time::timeout;

/// Addresses whichever member listens: a stranger may not know its id.
pub(crate) const ANYBODY: NodeId = NodeId(0);
/// The longest question, in bytes.
pub const QUESTION_BYTES_MAX: usize = 8 << 10;
/// The longest answer, in bytes: the largest configuration fits.
pub const ANSWER_BYTES_MAX: usize = 2 << 20;
/// The most questions that wait for an answer.
pub(crate) const STRANGERS_MAX: usize = 64;

/// A question from a process that is not a member. Where links are sealed, it has proved that it
/// knows the secret and holds `key`.
#[derive(Debug)]
pub struct Stranger {
    /// The node id that it has or wants.
    pub from: MemberId,
    /// Its public key; `None` where links are insecure.
    pub key: Option<PublicKey>,
    /// The question; at most [`QUESTION_BYTES_MAX`] bytes.
    pub question: Bytes,
    /// Sends the answer, of at most [`ANSWER_BYTES_MAX`] bytes. Dropping it closes the connection.
    pub reply: oneshot::Sender<Bytes>,
}

/// The asking process.
#[derive(Clone, Debug)]
pub struct Caller {
    /// The cluster's name.
    pub cluster: String,
    /// The node id that it has or wants.
    pub me: MemberId,
    /// The cluster's secret, and the caller's key.
    pub security: Security,
    /// Seeds the handshake. Must be unpredictable, and different at each call.
    pub seed: [u8; 32],
}

/// An answer, and who gave it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answered {
    /// The member that answered.
    pub by: MemberId,
    /// Its public key; `None` where links are insecure.
    pub key: Option<PublicKey>,
    /// Its answer.
    pub answer: Bytes,
}

/// Why there is no answer. The question may have taken effect all the same.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{address} has not answered: {why}")]
pub struct AskError {
    /// The address that was asked.
    pub address: String,
    /// What went wrong.
    pub why: String,
}

/// Asks the member that listens at `address`. Dropping the future cancels it.
///
/// # Errors
/// If it can't be reached, belongs to another cluster, has another secret, or does not answer in
/// time ([`Timing::hello_timeout`], which applies at both ends).
pub async fn ask(
    network: &dyn Network,
    address: &str,
    caller: Caller,
    question: &[u8],
    timing: Timing,
) -> Result<Answered, AskError> {
    let failed = |why: String| AskError { address: address.to_owned(), why };
    let after = timing.connect_timeout;
    let connecting = timeout(after, network.dial(address)).await;
    let stream = match connecting {
        Err(_) => return Err(failed(format!("connecting took more than {after:?}"))),
        Ok(Err(error)) => return Err(failed(error.to_string())),
        Ok(Ok(stream)) => stream,
    };
    let after = timing.hello_timeout;
    match timeout(after, exchange(stream, &caller, question)).await {
        Err(_) => Err(failed(format!("it took more than {after:?}"))),
        Ok(Err(DialError::Refused(refused))) if refused.why == Refusal::Silent => {
            let cluster = &caller.cluster;
            Err(failed(format!(
                "{}; is it a member of cluster {cluster:?}, with the same secret? Its own log says \
                 why it refuses one",
                refused.detail
            )))
        }
        Ok(Err(DialError::Refused(refused))) => Err(failed(refused.detail)),
        Ok(Err(error)) => Err(failed(error.to_string())),
        Ok(Ok(answered)) => Ok(answered),
    }
}

/// Identifies this process, asks, and receives the answer.
async fn exchange(stream: Stream, caller: &Caller, question: &[u8]) -> Result<Answered, DialError> {
    let Caller { cluster, me, security, .. } = caller;
    let mut frames = FrameStream::new(stream, me.node);
    let Frame { head, body } = frames.receive().await?;
    let opening = Opening::take(&body)?;
    let (by, key) = match (security, opening.links) {
        (Security::Insecure, Links::Insecure) => {
            let (incarnation, cluster) = (me.incarnation, cluster.clone());
            let hello = Hello { incarnation, start: 0, cluster, epoch: Epoch::NONE_YET.short() };
            frames.send(ANYBODY, FrameKind::Hello, |out| hello.put(out)).await?;
            // Insecure links don't prove an incarnation, so there is none.
            (MemberId { node: head.source, ..MemberId::default() }, None)
        }
        (Security::Sealed { pair, ring }, Links::Sealed) => {
            let (cluster, ring, pair) = (cluster.clone(), ring.clone(), pair.clone());
            let credentials = Credentials { cluster, features: 0, ring, pair };
            let MemberId { node, incarnation } = *me;
            let own = Introduction { node, incarnation, start: 0, epoch: Epoch::NONE_YET };
            let mut random = Random::new(caller.seed.into());
            let channel = Channel::Direct(opening.challenge);
            let begun = Initiator::begin(&credentials, channel, own, ANYBODY, &mut random);
            let established = frames.exchange_keys(ANYBODY, begun).await?;
            let (Introduction { node, incarnation, .. }, key) =
                (established.introduction, established.key);
            frames.encrypt(established);
            (MemberId::new(node, incarnation), Some(key))
        }
        (Security::Insecure, Links::Sealed) => {
            let detail = "its links are sealed; give the cluster's secret";
            return Err(Refused::new(Refusal::Security, detail).into());
        }
        (Security::Sealed { .. }, Links::Insecure) => {
            let detail = "its links are insecure, and use no secret; leave the secret out";
            return Err(Refused::new(Refusal::Security, detail).into());
        }
    };
    frames.allow(ANSWER_BYTES_MAX);
    frames.send(ANYBODY, FrameKind::Note, |out| out.extend_from_slice(question)).await?;
    let Frame { head, body } = frames.receive().await?;
    if head.kind != FrameKind::Note || head.source != by.node {
        let detail = "it sent something other than an answer";
        return Err(Refused::new(Refusal::Garbage, detail).into());
    }
    Ok(Answered { by, key, answer: body.freeze() })
}
