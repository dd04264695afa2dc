//! The handshake on a new connection: `answer` is the side that accepted it, `introduce` the side
//! that dialled. The accepting side sends a challenge first. Sealed links continue with the three
//! messages of the Noise handshake, insecure ones with a hello. The welcome follows once the link
//! has accepted the connection.
//!
//! ```text
//!  who accepted                                  who dialled
//!       ── hello: opening, with a challenge ──▸
//!       ◂── hello: first message ──                         sealed
//!       ── hello: second message ──▸
//!       ◂── hello: third message ──
//!       ── welcome (sealed) ──▸
//!       ◂── hello: who it is ──                             insecure
//!       ── welcome: who it is ──▸
//! ```
//!
//! A stranger, who is not a member, addresses no member in particular, and sends one question
//! instead of waiting for a welcome (`stranger`).

use crate::connection::{By, CLOSE_DUPLICATE, Connection, write_out};
use crate::dial::DialError;
use crate::frame::{Frame, FrameKind, Head, OVERHEAD_BYTES_MAX};
use crate::hello::{BODY_BYTES_MAX, Hello, Links, Opening};
use crate::incoming::Incoming;
use crate::keys::PublicKey;
use crate::network::Stream;
use crate::outgoing::Outgoing;
use crate::peer::Process;
use crate::secure::handshake::{
    Challenge, Channel, Credentials, Established, Initiator, Introduction, Responder,
};
use crate::shared::Shared;
use crate::status::{Refusal, Refused};
use crate::stranger::{ANSWER_BYTES_MAX, ANYBODY, QUESTION_BYTES_MAX, Stranger};
use bytes::{Bytes, BytesMut};
use holm_raft_core::{MemberId, NodeId};
use tokio::io::AsyncReadExt;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// This member's side of a handshake.
struct Handshake<'a> {
    shared: &'a Shared,
    frames: FrameStream,
    since: Instant,
}

/// The accepting side. Returns `None` if it was a stranger's question, which has been answered.
pub(crate) async fn answer(shared: &Shared, stream: Stream) -> Result<Option<Connection>, Refused> {
    let mut handshake = Handshake::new(shared, stream);
    let links = if shared.is_sealed() { Links::Sealed } else { Links::Insecure };
    let opening = Opening { links, challenge: shared.with_random(Challenge::draw) };
    handshake.frames.send(NodeId(0), FrameKind::Hello, |out| opening.put(out)).await?;
    let Frame { head, body } = handshake.frames.receive().await?;
    if head.kind != FrameKind::Hello {
        return Err(Refused::new(Refusal::Garbage, "its first frame is not a hello"));
    }
    match shared.credentials() {
        None => {
            let hello = Hello::take(&body)?;
            let member = MemberId::new(head.source, hello.incarnation);
            if head.destination == ANYBODY {
                shared.check_cluster(&hello)?;
                return handshake.answer_stranger(member, None).await.map(|()| None);
            }
            shared.check_hello(&hello, head)?;
            Ok(Some(handshake.finish((member, hello.start), By::Peer)))
        }
        Some(credentials) => {
            handshake.answer_sealed(&credentials, opening.challenge, head, &body).await
        }
    }
}

/// The dialling side, which expects `peer` at the other end.
pub(crate) async fn introduce(
    shared: &Shared,
    stream: Stream,
    peer: NodeId,
) -> Result<Connection, DialError> {
    let mut handshake = Handshake::new(shared, stream);
    let Frame { body, .. } = handshake.frames.receive().await?;
    let opening = Opening::take(&body)?;
    match (shared.credentials(), opening.links) {
        (None, Links::Insecure) => handshake.introduce_insecure(peer).await,
        (Some(credentials), Links::Sealed) => {
            handshake.introduce_sealed(&credentials, opening, peer).await
        }
        (None, Links::Sealed) => Err(DialError::Refused(Refused::new(
            Refusal::Security,
            "its links are sealed, and this member's are not; give both the same secrets, or \
             both insecure = true",
        ))),
        (Some(_), Links::Insecure) => Err(DialError::Refused(Refused::new(
            Refusal::Security,
            "its links are insecure, and this member's are sealed; give both the same secrets, \
             or both insecure = true",
        ))),
    }
}

impl<'a> Handshake<'a> {
    fn new(shared: &'a Shared, stream: Stream) -> Self {
        let frames = FrameStream::new(stream, shared.me.node);
        Self { shared, frames, since: Instant::now() }
    }

    async fn answer_sealed(
        mut self,
        credentials: &Credentials,
        challenge: Challenge,
        head: Head,
        first: &[u8],
    ) -> Result<Option<Connection>, Refused> {
        let (channel, own) = (Channel::Direct(challenge), self.shared.introduction());
        let (responder, second) = self
            .shared
            .with_random(|random| Responder::accept(credentials, channel, own, first, random))?;
        self.frames
            .send(head.source, FrameKind::Hello, |out| out.extend_from_slice(&second))
            .await?;
        let Frame { body: third, .. } = self.frames.receive().await?;
        let called = responder.called();
        let established = responder.finish(&third)?;
        if called == ANYBODY {
            let Introduction { node, incarnation, .. } = established.introduction;
            let (from, key) = (MemberId::new(node, incarnation), Some(established.key));
            self.frames.encrypt(established);
            return self.answer_stranger(from, key).await.map(|()| None);
        }
        let process = self.shared.verify(head.source, &established)?;
        self.frames.encrypt(established);
        Ok(Some(self.finish(process, By::Peer)))
    }

    /// Reads one question of a stranger, and sends the answer.
    async fn answer_stranger(
        mut self,
        from: MemberId,
        key: Option<PublicKey>,
    ) -> Result<(), Refused> {
        let Some(strangers) = self.shared.strangers() else {
            let detail =
                format!("it calls itself member {}, and strangers are not heard", from.node);
            return Err(Refused::new(Refusal::Stranger, detail));
        };
        self.frames.allow(QUESTION_BYTES_MAX);
        let Frame { head, body } = self.frames.receive().await?;
        if head.kind != FrameKind::Note || head.source != from.node {
            return Err(Refused::new(Refusal::Garbage, "it sent something other than a question"));
        }
        let (reply, answer) = oneshot::channel();
        let stranger = Stranger { from, key, question: body.freeze(), reply };
        let busy = || Refused::new(Refusal::Busy, "this member is too busy for strangers");
        strangers.try_send(stranger).map_err(|_| busy())?;
        let answer = answer.await.map_err(|_| busy())?;
        assert!(answer.len() <= ANSWER_BYTES_MAX, "an answer fits a frame for strangers");
        self.frames.send(from.node, FrameKind::Note, |out| out.extend_from_slice(&answer)).await
    }

    async fn introduce_sealed(
        mut self,
        credentials: &Credentials,
        opening: Opening,
        peer: NodeId,
    ) -> Result<Connection, DialError> {
        let (channel, own) = (Channel::Direct(opening.challenge), self.shared.introduction());
        let begun = self
            .shared
            .with_random(|random| Initiator::begin(credentials, channel, own, peer, random));
        let established = self.frames.exchange_keys(peer, begun).await?;
        let process = self.shared.verify(peer, &established)?;
        self.frames.encrypt(established);
        self.receive_welcome(peer).await?;
        Ok(self.finish(process, By::Me))
    }

    async fn introduce_insecure(mut self, peer: NodeId) -> Result<Connection, DialError> {
        let hello = Hello::of(self.shared);
        self.frames.send(peer, FrameKind::Hello, |out| hello.put(out)).await?;
        let Frame { head, body } = self.receive_welcome(peer).await?;
        let hello = Hello::take(&body)?;
        self.shared.check_hello(&hello, head)?;
        Ok(self.finish((MemberId::new(peer, hello.incarnation), hello.start), By::Me))
    }

    /// Waits until the other end has accepted the connection.
    async fn receive_welcome(&mut self, peer: NodeId) -> Result<Frame, DialError> {
        let frame = self.frames.receive().await?;
        let refused = match frame.head.kind {
            _ if frame.head.source != peer => {
                let detail = format!("member {} answered in place of {peer}", frame.head.source);
                Refused::new(Refusal::Destination, detail)
            }
            FrameKind::Welcome => return Ok(frame),
            FrameKind::Close if frame.body == [CLOSE_DUPLICATE][..] => {
                return Err(DialError::Duplicate);
            }
            _ => Refused::new(Refusal::Garbage, "it sent something other than a welcome"),
        };
        Err(refused.into())
    }

    fn finish(self, (member, start): Process, by: By) -> Connection {
        let FrameStream { stream, incoming, outgoing, .. } = self.frames;
        let (Stream { reader, writer, .. }, since) = (stream, self.since);
        Connection { reader, writer, incoming, outgoing, member, start, by, since }
    }
}

/// A connection during its handshake: sends and receives one frame at a time.
pub(crate) struct FrameStream {
    stream: Stream,
    incoming: Incoming,
    outgoing: Outgoing,
    me: NodeId,
}

impl FrameStream {
    pub(crate) fn new(stream: Stream, me: NodeId) -> Self {
        let incoming = Incoming::new(BODY_BYTES_MAX + OVERHEAD_BYTES_MAX);
        Self { stream, incoming, outgoing: Outgoing::default(), me }
    }

    /// Accepts bodies of up to this many bytes, from the next frame on.
    pub(crate) fn allow(&mut self, body_bytes_max: usize) {
        self.incoming.allow(body_bytes_max + OVERHEAD_BYTES_MAX);
    }

    /// Exchanges the messages of a sealed handshake, as the side that begins it.
    pub(crate) async fn exchange_keys(
        &mut self,
        with: NodeId,
        (initiator, first): (Initiator, Bytes),
    ) -> Result<Established, DialError> {
        self.send(with, FrameKind::Hello, |out| out.extend_from_slice(&first)).await?;
        let Frame { body: second, .. } = self.receive().await?;
        let (third, established) = initiator.finish(&second)?;
        self.send(with, FrameKind::Hello, |out| out.extend_from_slice(&third)).await?;
        Ok(established)
    }

    /// Encrypts all further frames, in both directions.
    pub(crate) fn encrypt(&mut self, established: Established) {
        self.incoming.open(established.open);
        self.outgoing.seal(established.seal);
    }

    pub(crate) async fn send(
        &mut self,
        to: NodeId,
        kind: FrameKind,
        put: impl FnOnce(&mut BytesMut),
    ) -> Result<(), Refused> {
        self.outgoing.put(Head::new(kind, self.me, to), |sink| put(sink.fields()));
        let written = write_out(&mut self.stream.writer, &self.outgoing).await;
        self.outgoing.clear(usize::MAX);
        written.map_err(|error| broken(&error))
    }

    pub(crate) async fn receive(&mut self) -> Result<Frame, Refused> {
        loop {
            if let Some(frame) = self.incoming.next()? {
                return Ok(frame);
            }
            match self.stream.reader.read_buf(self.incoming.buffer()).await {
                Ok(0) => {
                    let detail = "it closed the connection during the handshake";
                    return Err(Refused::new(Refusal::Silent, detail));
                }
                Ok(_) => (),
                Err(error) => return Err(broken(&error)),
            }
        }
    }
}

fn broken(error: &std::io::Error) -> Refused {
    Refused::new(Refusal::Silent, format!("the connection broke during the handshake: {error}"))
}
