//! Handles a frame that has arrived: [`receive`] delivers it, answers it, relays it, or drops it
//! and counts why. Relayed frames are handled in the same way once they are decrypted.

use crate::connection::{CLOSE_DUPLICATE, End};
use crate::frame::{Flags, Frame, FrameKind, Head};
use crate::message;
use crate::peer::{PeerHandle, Process};
use crate::pieces::{Assembly, Joined};
use crate::queue::Payload;
use crate::relayed::{Inner, Relayed};
use crate::shared::Shared;
use crate::status::Lost;
use crate::transport::Inbound;
use bytes::BytesMut;
use holm_raft_core::MemberId;
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;

/// Handles one frame from the link of `peer`, whose other end is `member`. Breaks if the connection
/// must end.
pub(crate) fn receive(
    shared: &Shared,
    peer: &Arc<PeerHandle>,
    member: MemberId,
    assembly: &mut Assembly,
    frame: Frame,
) -> ControlFlow<End> {
    let Frame { head, body } = frame;
    let me = shared.me.node;
    match head.kind {
        _ if head.group != 0 => peer.lost(Lost::Misaddressed, 1),
        FrameKind::Relayed | FrameKind::Greeting if head.destination != me => {
            shared.pass_on(peer, head, body.freeze());
        }
        FrameKind::Relayed => receive_relayed(shared, peer, head, body),
        FrameKind::Greeting => shared.receive_greeting(peer, head, &body),
        _ if head.source != member.node || head.destination != me => {
            peer.lost(Lost::Misaddressed, 1);
        }
        FrameKind::Route => shared.receive_record(peer, &body),
        FrameKind::Close if body == [CLOSE_DUPLICATE][..] => return Break(End::Duplicate),
        FrameKind::Close => return Break(End::Failed("the peer closed the connection".into())),
        FrameKind::Hello | FrameKind::Welcome => {
            peer.lost(Lost::Malformed, 1);
            return Break(End::Failed("the peer sent a second hello".into()));
        }
        FrameKind::Message | FrameKind::Note | FrameKind::Ping | FrameKind::Pong => {
            if let Some(body) = whole(peer, head.flags, body, |piece| assembly.join(piece)) {
                deliver(shared, peer, member, head.kind, body, |ping| peer.queue.answer(ping));
            }
        }
    }
    Continue(())
}

/// Handles a frame that other members have relayed to this one.
fn receive_relayed(shared: &Shared, link: &PeerHandle, head: Head, body: BytesMut) {
    let Some(source) = shared.peer(head.source) else { return link.lost(Lost::Misaddressed, 1) };
    let opened = if shared.is_sealed() {
        source.relayed.open(head, body)
    } else {
        Relayed::take(body).and_then(|inner| Ok((inner, shared.process(head.source)?)))
    };
    let (Inner { kind, flags, body }, (member, _)): (Inner, Process) = match opened {
        Ok(opened) => opened,
        Err(reason) => return source.lost(reason, 1),
    };
    source.heard();
    source.received(1, Head::BYTES + body.len());
    let join = |piece| source.relayed.join(piece);
    let Some(body) = whole(&source, flags, body, join) else { return };
    let pong = |ping| {
        // A lost pong does no harm: another ping follows.
        let _ = source.send(Payload::Signal(FrameKind::Pong, ping));
    };
    deliver(shared, &source, member, kind, body, pong);
}

/// The whole body, if this was all of it or its last piece.
fn whole(
    peer: &PeerHandle,
    flags: Flags,
    body: BytesMut,
    join: impl FnOnce(BytesMut) -> Joined,
) -> Option<BytesMut> {
    if !flags.has(Flags::PIECE) {
        return Some(body);
    }
    match join(body) {
        Joined::Whole(body) => return Some(body),
        Joined::More => (),
        Joined::Gap => peer.lost(Lost::Gap, 1),
        Joined::Malformed => peer.lost(Lost::Malformed, 1),
    }
    None
}

/// Delivers or answers the content of a frame whose sender is verified.
fn deliver(
    shared: &Shared,
    peer: &Arc<PeerHandle>,
    member: MemberId,
    kind: FrameKind,
    body: BytesMut,
    send_pong: impl FnOnce(u64),
) {
    match kind {
        FrameKind::Message => match message::take(member.node, shared.me.node, body.freeze()) {
            Ok(message) if message.from == member && message.to == shared.me => {
                peer.try_deliver(Inbound::Message(message));
            }
            Ok(_) => peer.lost(Lost::Misaddressed, 1),
            Err(error) => {
                tracing::trace!(peer = %member, "{error}");
                peer.lost(Lost::Malformed, 1);
            }
        },
        FrameKind::Note if body.len() > shared.limits.note_bytes_max => peer.lost(Lost::TooLong, 1),
        FrameKind::Note => peer.try_deliver(Inbound::Note { from: member, note: body.freeze() }),
        FrameKind::Ping | FrameKind::Pong => {
            let Ok(number) = body[..].try_into().map(u64::from_le_bytes) else {
                return peer.lost(Lost::Malformed, 1);
            };
            if kind == FrameKind::Pong {
                peer.pong(number);
            } else {
                send_pong(number);
            }
        }
        // Opening it has confirmed the session; there is nothing else in it.
        FrameKind::Welcome => (),
        _ => peer.lost(Lost::Malformed, 1),
    }
}
