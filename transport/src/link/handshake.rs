//! The handshake on a new TCP connection. [`accept_handshake`] is the accepting side and
//! [`dial_handshake`] the dialling side.
//!
//! The acceptor first sends an opening: a frame with its security mode and a random challenge.
//! Encrypted links continue with the three messages of the Noise handshake, and insecure links with
//! a plaintext hello that identifies the dialler. Finally, once the acceptor has decided to use the
//! connection, it confirms that with a welcome frame.
//!
//! ```text
//!  acceptor                                      dialler
//!       ── hello: opening, with a challenge ──▸
//!       ◂── hello: first Noise message ──                   encrypted links
//!       ── hello: second Noise message ──▸
//!       ◂── hello: third Noise message ──
//!       ── welcome (encrypted) ──▸
//!       ◂── hello: dialler's identity ──                    insecure links
//!       ── welcome: acceptor's identity ──▸
//! ```
//!
//! A non-member addresses its handshake to `ANY_MEMBER`. Instead of waiting for a welcome, it sends
//! one request and receives one response.

use crate::keys::PublicKey;
use crate::link::connection::{CLOSE_DUPLICATE, Connection, Dialler, write_and_flush};
use crate::link::dial::DialError;
use crate::network::Stream;
use crate::non_member::{
    ANY_MEMBER, NON_MEMBER_REQUEST_BYTES_MAX, NON_MEMBER_RESPONSE_BYTES_MAX, NonMemberRequest,
};
use crate::peer::ProcessId;
use crate::secure::handshake::{
    Challenge, Channel, Credentials, Established, Initiator, Introduction, Responder,
};
use crate::shared::Shared;
use crate::status::{HandshakeError, RefusalReason};
use crate::wire::decoder::FrameDecoder;
use crate::wire::encoder::FrameEncoder;
use crate::wire::frame::{Frame, FrameKind, Header, OVERHEAD_BYTES_MAX};
use crate::wire::hello::{BODY_BYTES_MAX, Hello, LinkSecurity, Opening};
use bytes::BytesMut;
use holm_raft_core::{MemberId, NodeId};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The local state of a handshake on one connection.
struct Handshake<'a> {
    shared: &'a Shared,
    frames: FrameStream,
    started_at: Instant,
}

/// Runs the accepting side of the handshake. Returns the connection of a member, or `None` if the
/// dialler was a non-member whose request has been served.
pub(crate) async fn accept_handshake(
    shared: &Shared,
    stream: Stream,
) -> Result<Option<Connection>, HandshakeError> {
    let connection = format!("a connection from {} under its id", stream.from);
    let mut handshake = Handshake::new(shared, stream);
    let security =
        if shared.is_encrypted() { LinkSecurity::Encrypted } else { LinkSecurity::Insecure };
    let opening = Opening { security, challenge: shared.with_random(Challenge::generate) };
    // The dialler's id is not known yet.
    handshake.frames.send(ANY_MEMBER, FrameKind::Hello, |out| opening.encode(out)).await?;

    let Frame { header, body } = handshake.frames.receive().await?;
    if header.kind != FrameKind::Hello {
        return Err(HandshakeError::new(
            RefusalReason::Garbage,
            "the peer's first frame is not a hello",
        ));
    }

    // Without credentials, links are unencrypted, and the dialler identifies itself in plaintext.
    let result = match shared.credentials() {
        None => handshake.accept_insecure(header, &body).await,
        Some(credentials) => {
            handshake.accept_encrypted(&credentials, opening.challenge, header, &body).await
        }
    };

    // The dialler learns no reason, so only this member can report it.
    if let Err(error) = &result
        && header.destination != ANY_MEMBER
        && let Some(peer) = shared.peer(header.source)
    {
        peer.record_failed_handshake(error, &connection);
    }
    result
}

/// Runs the dialling side of the handshake, and verifies that the other end is `peer`. Fails if
/// only one of the two ends uses encryption.
pub(crate) async fn dial_handshake(
    shared: &Shared,
    stream: Stream,
    peer: NodeId,
) -> Result<Connection, DialError> {
    let mut handshake = Handshake::new(shared, stream);

    // The acceptor's first frame, the opening, states whether its links are encrypted. This member
    // has credentials only if its own links are encrypted.
    let (acceptor, opening) = handshake.frames.receive_opening().await?;

    let result = match (shared.credentials(), opening.security) {
        (None, LinkSecurity::Insecure) => handshake.dial_insecure(peer).await,
        (Some(credentials), LinkSecurity::Encrypted) => {
            handshake.dial_encrypted(&credentials, opening, peer).await
        }
        (None, LinkSecurity::Encrypted) => Err(DialError::Refused(HandshakeError::new(
            RefusalReason::Security,
            "the peer's links are encrypted, but this member's are not; configure the same \
             secrets on both, or set insecure = true on both",
        ))),
        (Some(_), LinkSecurity::Insecure) => Err(DialError::Refused(HandshakeError::new(
            RefusalReason::Security,
            "the peer's links are insecure, but this member's are encrypted; configure the \
             same secrets on both, or set insecure = true on both",
        ))),
    };
    result.map_err(|error| explain_silence(error, peer, acceptor))
}

/// A member refuses a dialler without a response. Adds what the dialler of `peer` knows about the
/// reason, given the id of the `acceptor`.
fn explain_silence(error: DialError, peer: NodeId, acceptor: NodeId) -> DialError {
    let DialError::Refused(HandshakeError { reason: RefusalReason::Silent, detail }) = error else {
        return error;
    };

    if acceptor != peer {
        let detail =
            format!("member {acceptor} responded instead of member {peer}; check the addresses");
        return HandshakeError::new(RefusalReason::Destination, detail).into();
    }
    let detail = format!("{detail} (it may have another secret, cluster name or topology)");
    HandshakeError::new(RefusalReason::Silent, detail).into()
}

impl<'a> Handshake<'a> {
    fn new(shared: &'a Shared, stream: Stream) -> Self {
        let frames = FrameStream::new(stream, shared.me.node);
        Self { shared, frames, started_at: Instant::now() }
    }

    /// Like [`accept_encrypted`](Self::accept_encrypted), given the dialler's plaintext `hello`.
    async fn accept_insecure(
        self,
        header: Header,
        hello: &[u8],
    ) -> Result<Option<Connection>, HandshakeError> {
        let hello = Hello::decode(hello)?;
        let member = MemberId::new(header.source, hello.incarnation);
        if header.destination == ANY_MEMBER {
            self.shared.check_cluster(&hello)?;
            return self.serve_non_member(member, None).await.map(|()| None);
        }

        self.shared.check_hello(&hello, header)?;
        let process = ProcessId::new(member, hello.start_id);
        Ok(Some(self.into_connection(process, Dialler::Peer)))
    }

    /// Runs the responder's side of the Noise handshake, given the dialler's `first` message.
    /// Returns the connection of a member, or serves the request of a non-member and returns
    /// `None`.
    async fn accept_encrypted(
        mut self,
        credentials: &Credentials,
        challenge: Challenge,
        header: Header,
        first: &[u8],
    ) -> Result<Option<Connection>, HandshakeError> {
        // The random challenge binds the handshake to this connection, and the introduction is this
        // member's identity.
        let channel = Channel::Direct(challenge);
        let introduction = self.shared.introduction();
        let (responder, second) = self.shared.with_random(|random| {
            Responder::accept(credentials, channel, introduction, first, random)
        })?;
        self.frames
            .send(header.source, FrameKind::Hello, |out| out.extend_from_slice(&second))
            .await?;

        let Frame { body: third, .. } = self.frames.receive().await?;
        let destination = responder.destination();
        let established = responder.finish(&third)?;

        // A non-member addresses no particular member, and has no known key to verify.
        if destination == ANY_MEMBER {
            let Introduction { node, incarnation, .. } = established.introduction;
            let from = MemberId::new(node, incarnation);
            let key = Some(established.key);
            self.frames.enable_encryption(established);
            return self.serve_non_member(from, key).await.map(|()| None);
        }

        let process = self.shared.verify_peer(header.source, &established)?;
        self.frames.enable_encryption(established);
        Ok(Some(self.into_connection(process, Dialler::Peer)))
    }

    /// Serves a non-member, a process that knows the cluster's name and secret but is not in the
    /// cluster, such as a node that wants to join. Reads one request, passes it to the application,
    /// and sends the application's response. `key` is the caller's public key, or `None` if links
    /// are unencrypted.
    async fn serve_non_member(
        mut self,
        from: MemberId,
        key: Option<PublicKey>,
    ) -> Result<(), HandshakeError> {
        let Some(requests) = self.shared.non_member_requests() else {
            let detail = format!(
                "the caller claims to be member {}, and this member does not accept \
                 non-member requests",
                from.node
            );
            return Err(HandshakeError::new(RefusalReason::Stranger, detail));
        };

        self.frames.set_body_limit(NON_MEMBER_REQUEST_BYTES_MAX);
        let Frame { header, body } = self.frames.receive().await?;
        if header.kind != FrameKind::Control || header.source != from.node {
            return Err(HandshakeError::new(
                RefusalReason::Garbage,
                "expected a request from the non-member",
            ));
        }

        let (reply, response_receiver) = oneshot::channel();
        let request = NonMemberRequest { from, key, question: body.freeze(), reply };
        let busy = || {
            HandshakeError::new(
                RefusalReason::Busy,
                "this member is too busy for non-member requests",
            )
        };
        requests.try_send(request).map_err(|_| busy())?;

        let response = response_receiver.await.map_err(|_| busy())?;
        assert!(
            response.len() <= NON_MEMBER_RESPONSE_BYTES_MAX,
            "the response exceeds the size limit for non-members"
        );
        self.frames
            .send(from.node, FrameKind::Control, |out| out.extend_from_slice(&response))
            .await
    }

    /// Runs the initiator's side of the Noise handshake, verifies the key of `peer`, and waits for
    /// the welcome frame with which the peer accepts the connection.
    async fn dial_encrypted(
        mut self,
        credentials: &Credentials,
        opening: Opening,
        peer: NodeId,
    ) -> Result<Connection, DialError> {
        let channel = Channel::Direct(opening.challenge);
        let introduction = self.shared.introduction();
        let (initiator, first) = self.shared.with_random(|random| {
            Initiator::begin(credentials, channel, introduction, peer, random)
        });
        let established = self.frames.exchange_keys(peer, initiator, &first).await?;

        let process = self.shared.verify_peer(peer, &established)?;
        self.frames.enable_encryption(established);

        self.receive_welcome(peer).await?;
        Ok(self.into_connection(process, Dialler::Local))
    }

    /// Runs the dialling side of an unencrypted handshake: sends this member's identity in a hello
    /// frame, waits for the welcome frame with which `peer` accepts the connection, and validates
    /// the peer's identity in that frame.
    async fn dial_insecure(mut self, peer: NodeId) -> Result<Connection, DialError> {
        let hello = Hello::local(self.shared);
        self.frames.send(peer, FrameKind::Hello, |out| hello.encode(out)).await?;

        let Frame { header, body } = self.receive_welcome(peer).await?;
        let hello = Hello::decode(&body)?;
        self.shared.check_hello(&hello, header)?;

        let process = ProcessId::new(MemberId::new(peer, hello.incarnation), hello.start_id);
        Ok(self.into_connection(process, Dialler::Local))
    }

    /// Waits for the welcome frame with which `peer` accepts the connection. Fails if the peer
    /// closes the connection as a duplicate instead.
    async fn receive_welcome(&mut self, peer: NodeId) -> Result<Frame, DialError> {
        let frame = self.frames.receive().await?;
        let error = match frame.header.kind {
            _ if frame.header.source != peer => {
                let detail =
                    format!("member {} responded instead of member {peer}", frame.header.source);
                HandshakeError::new(RefusalReason::Destination, detail)
            }
            FrameKind::Welcome => return Ok(frame),
            FrameKind::Close if frame.body == [CLOSE_DUPLICATE][..] => {
                return Err(DialError::Duplicate);
            }
            _ => HandshakeError::new(
                RefusalReason::Garbage,
                "expected a welcome frame from the peer",
            ),
        };
        Err(error.into())
    }

    fn into_connection(self, process: ProcessId, dialler: Dialler) -> Connection {
        let FrameStream { stream, decoder, encoder, round_trip, .. } = self.frames;
        let Stream { reader, writer, .. } = stream;
        Connection {
            reader,
            writer,
            decoder,
            encoder,
            process,
            dialler,
            handshake_started_at: self.started_at,
            round_trip,
        }
    }
}

/// A connection during its handshake, which sends and receives one frame at a time.
pub(crate) struct FrameStream {
    stream: Stream,
    decoder: FrameDecoder,
    encoder: FrameEncoder,
    me: NodeId,
    /// The time at which the latest frame was sent.
    sent_at: Option<Instant>,
    /// The shortest time between a frame and its response.
    round_trip: Option<Duration>,
}

impl FrameStream {
    pub(crate) fn new(stream: Stream, me: NodeId) -> Self {
        let decoder = FrameDecoder::new(BODY_BYTES_MAX + OVERHEAD_BYTES_MAX);
        Self {
            stream,
            decoder,
            encoder: FrameEncoder::default(),
            me,
            sent_at: None,
            round_trip: None,
        }
    }

    /// Sets the maximum body size of the frames that are received from now on.
    pub(crate) fn set_body_limit(&mut self, body_bytes_max: usize) {
        self.decoder.set_frame_limit(body_bytes_max + OVERHEAD_BYTES_MAX);
    }

    /// Receives the acceptor's first frame, and returns it with the acceptor's id.
    pub(crate) async fn receive_opening(&mut self) -> Result<(NodeId, Opening), DialError> {
        let Frame { header, body } = self.receive().await.map_err(|error| match error.reason {
            RefusalReason::Silent => DialError::NoOpening(error),
            _ => DialError::Refused(error),
        })?;
        Ok((header.source, Opening::decode(&body)?))
    }

    /// Exchanges the three Noise messages with `peer`, starting with the initiator's `first` one.
    pub(crate) async fn exchange_keys(
        &mut self,
        peer: NodeId,
        initiator: Initiator,
        first: &[u8],
    ) -> Result<Established, DialError> {
        self.send(peer, FrameKind::Hello, |out| out.extend_from_slice(first)).await?;

        let Frame { body: second, .. } = self.receive().await?;
        let (third, established) = initiator.finish(&second)?;

        self.send(peer, FrameKind::Hello, |out| out.extend_from_slice(&third)).await?;
        Ok(established)
    }

    /// Encrypts all further frames, in both directions.
    pub(crate) fn enable_encryption(&mut self, established: Established) {
        self.decoder.enable_decryption(established.decryptor);
        self.encoder.enable_encryption(established.encryptor);
    }

    /// Writes and flushes one frame, whose body is produced by `encode_body`.
    pub(crate) async fn send(
        &mut self,
        to: NodeId,
        kind: FrameKind,
        encode_body: impl FnOnce(&mut BytesMut),
    ) -> Result<(), HandshakeError> {
        self.encoder
            .encode_frame(Header::new(kind, self.me, to), |sink| encode_body(sink.fields()));

        self.sent_at = Some(Instant::now());
        let result = write_and_flush(&mut self.stream.writer, &self.encoder).await;

        // Discard the written frame. `usize::MAX` keeps the buffer allocated, whatever its size.
        self.encoder.clear(usize::MAX);
        result.map_err(|error| io_error(&error))
    }

    /// Reads from the stream until one frame is complete, and returns that frame.
    pub(crate) async fn receive(&mut self) -> Result<Frame, HandshakeError> {
        loop {
            if let Some(frame) = self.decoder.next_frame()? {
                // The frame responds to the last one sent, which gives a round-trip time.
                if let Some(sent_at) = self.sent_at.take() {
                    let elapsed = sent_at.elapsed();
                    self.round_trip = Some(self.round_trip.unwrap_or(elapsed).min(elapsed));
                }
                return Ok(frame);
            }

            match self.stream.reader.read_buf(self.decoder.buffer()).await {
                Ok(0) => {
                    let detail = "the peer closed the connection during the handshake";
                    return Err(HandshakeError::new(RefusalReason::Silent, detail));
                }
                Ok(_) => (),
                Err(error) => return Err(io_error(&error)),
            }
        }
    }
}

fn io_error(error: &std::io::Error) -> HandshakeError {
    HandshakeError::new(
        RefusalReason::Silent,
        format!("the connection failed during the handshake: {error}"),
    )
}
