//! The handling of received frames. [`handle_frame`] delivers a frame, responds to it, relays it,
//! or drops and counts it. A frame that arrived through relays is decrypted first and then
//! delivered in the same way.

use crate::link::connection::{CLOSE_DUPLICATE, CloseReason};
use crate::path::PathKind;
use crate::path::limits::TIMESTAMP_MASK;
use crate::peer::PeerHandle;
use crate::relay::session::{InnerFrame, RelayChannel};
use crate::shared::Shared;
use crate::status::DropReason;
use crate::transport::Inbound;
use crate::wire::fragment::{Reassembler, Reassembly};
use crate::wire::frame::{Flags, Frame, FrameKind, Header};
use crate::wire::message;
use bytes::BytesMut;
use holm_raft_core::MemberId;
use std::ops::ControlFlow;
use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;

/// Handles one frame from the direct link to `peer`: delivers, relays or drops the frame. `member`
/// is the identity that the peer presented in the handshake. Returns `Break` if the connection must
/// be closed.
pub(crate) fn handle_frame(
    shared: &Shared,
    peer: &Arc<PeerHandle>,
    member: MemberId,
    reassembler: &mut Reassembler,
    frame: Frame,
) -> ControlFlow<CloseReason> {
    let Frame { header, body } = frame;
    let me = shared.me.node;

    match header.kind {
        // Only Raft group 0 exists.
        _ if header.group != 0 => peer.record_dropped(DropReason::Misaddressed, 1),

        FrameKind::Relayed | FrameKind::RelayHandshake if header.destination != me => {
            shared.forward(peer, header, body.freeze());
        }
        FrameKind::Relayed => handle_relayed(shared, peer, header, body),
        FrameKind::RelayHandshake => shared.receive_relay_handshake(peer, header, &body),

        // All remaining kinds must travel directly from the peer to this member.
        _ if header.source != member.node || header.destination != me => {
            peer.record_dropped(DropReason::Misaddressed, 1);
        }
        // A link-state record lists one member's direct links, for routing.
        FrameKind::LinkState => shared.receive_record(peer, &body),
        FrameKind::Close if body == [CLOSE_DUPLICATE][..] => return Break(CloseReason::Duplicate),
        FrameKind::Close => {
            return Break(CloseReason::Failed("the peer closed the connection".into()));
        }
        FrameKind::Hello | FrameKind::Welcome => {
            peer.record_dropped(DropReason::Malformed, 1);
            return Break(CloseReason::Failed("the peer sent a second hello".into()));
        }
        FrameKind::Message | FrameKind::Control | FrameKind::Ping | FrameKind::Pong => {
            if let Some(body) =
                reassemble(peer, header.flags, body, |fragment| reassembler.push(fragment))
            {
                deliver(shared, peer, member, PathKind::Direct, header.kind, body);
            }
        }
    }

    Continue(())
}

/// Handles a frame that other members have relayed to this member: decrypts it with the session of
/// its source, reassembles fragments, and delivers the content. `link` is the neighbour from which
/// the frame arrived.
fn handle_relayed(shared: &Shared, link: &PeerHandle, header: Header, body: BytesMut) {
    let Some(source) = shared.peer(header.source) else {
        return link.record_dropped(DropReason::Misaddressed, 1);
    };

    let decoded = if shared.is_encrypted() {
        source.relay_channel.decrypt(header, body)
    } else {
        // Without a session, the sender's identity comes from its link-state record in the routing
        // table.
        RelayChannel::decode_insecure(body)
            .and_then(|inner| Ok((inner, shared.process_of(header.source)?)))
    };
    let (InnerFrame { kind, flags, body }, sender) = match decoded {
        Ok(decoded) => decoded,
        Err(reason) => return source.record_dropped(reason, 1),
    };
    source.record_received(1, Header::BYTES + body.len());

    let push_fragment = |fragment| source.relay_channel.push_fragment(fragment);
    let body = reassemble(&source, flags, body, push_fragment);

    {
        let mut path = source.path(PathKind::Relayed);
        path.keepalive.on_received(shared.now());
        // A relay may drop the rest of a message, so any other message ends the wait for the rest.
        if matches!(kind, FrameKind::Message | FrameKind::Control) {
            path.is_receiving = body.is_none();
        }
    }

    if let Some(body) = body {
        deliver(shared, &source, sender.member, PathKind::Relayed, kind, body);
    }
}

/// Returns the complete message if `body` is unfragmented or is the last fragment. Fragments are
/// passed to `push_fragment`, and invalid ones are counted as dropped.
fn reassemble(
    peer: &PeerHandle,
    flags: Flags,
    body: BytesMut,
    push_fragment: impl FnOnce(BytesMut) -> Reassembly,
) -> Option<BytesMut> {
    if !flags.contains(Flags::FRAGMENT) {
        return Some(body);
    }

    match push_fragment(body) {
        Reassembly::Complete(body) => return Some(body),
        Reassembly::Incomplete => (),
        Reassembly::Gap => peer.record_dropped(DropReason::Gap, 1),
        Reassembly::Malformed => peer.record_dropped(DropReason::Malformed, 1),
    }
    None
}

/// Handles a complete frame body from the verified sender `member`: delivers a message to the
/// application, or processes a ping or pong.
fn deliver(
    shared: &Shared,
    peer: &Arc<PeerHandle>,
    member: MemberId,
    path: PathKind,
    kind: FrameKind,
    body: BytesMut,
) {
    match kind {
        FrameKind::Message => match message::decode(member.node, shared.me.node, body.freeze()) {
            Ok(message) if message.from == member && message.to == shared.me => {
                peer.try_deliver(Inbound::Message(message));
            }
            Ok(_) => peer.record_dropped(DropReason::Misaddressed, 1),
            Err(error) => {
                tracing::trace!(peer = %member, "{error}");
                peer.record_dropped(DropReason::Malformed, 1);
            }
        },

        // `note_bytes_max` and `Inbound::Note` refer to control messages: opaque bytes for the
        // application.
        FrameKind::Control if body.len() > shared.limits.note_bytes_max => {
            peer.record_dropped(DropReason::TooLong, 1)
        }
        FrameKind::Control => peer.try_deliver(Inbound::Note { from: member, note: body.freeze() }),

        FrameKind::Ping | FrameKind::Pong => {
            let Ok(number) = body[..].try_into().map(u64::from_le_bytes) else {
                return peer.record_dropped(DropReason::Malformed, 1);
            };
            if kind == FrameKind::Ping {
                handle_ping(shared, peer, path, number);
            } else {
                peer.record_pong(path, number & TIMESTAMP_MASK);
            }
        }

        // A welcome frame confirms a new relay session. Decrypting the frame has already activated
        // that session, so nothing remains to be done.
        FrameKind::Welcome => (),
        _ => peer.record_dropped(DropReason::Malformed, 1),
    }
}

/// Records the limits that a ping announces, and echoes its `number` on the same path.
fn handle_ping(shared: &Shared, peer: &Arc<PeerHandle>, path: PathKind, number: u64) {
    // The peer's limits also apply to the routes on which it is a relay.
    if peer.limits().on_ping(number) {
        shared.routes_changed.notify_one();
    }

    match path {
        PathKind::Direct => peer.queue.queue_pong(number),
        // A dropped pong is harmless, because another ping follows.
        PathKind::Relayed => _ = peer.send_relayed_pong(number),
    }
}
