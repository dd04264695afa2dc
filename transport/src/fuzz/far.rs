//! `Far`: an honest member that is reached only through others, without a transport around it. It
//! encrypts and decrypts, and takes part in handshakes. `changed` is what a hostile relay does to a
//! frame.

use super::attacked::{FAR, ME, credentials, limits};
use crate::epoch::Epoch;
use crate::frame::{Flags, Frame, FrameKind, Head};
use crate::incoming::Incoming;
use crate::outgoing::{Outgoing, Sink};
use crate::peer::Process;
use crate::relayed::Relayed;
use crate::relayed_handshake::{LocalSide, Reply};
use crate::secure::handshake::{Credentials, Established, Introduction};
use crate::secure::random::Random;
use crate::secure::seal::{Key, Open, Seal};
use bytes::{BufMut, Bytes};
use holm_raft_core::{MemberId, NodeId};
use std::time::Duration;
use zeroize::Zeroizing;

/// The key of a link: a frame is encoded and decoded once, as on a real one.
const LINK: Key = [7; 32];
const HOPS: u8 = 3;

/// One start of that member.
pub(super) struct Far {
    pub(super) start: u64,
    credentials: Credentials,
    random: Random,
    relayed: Relayed,
}

impl Far {
    pub(super) fn new(start: u64) -> Self {
        let seed = u8::try_from(start % 200).expect("below 200") + 2;
        Self {
            start,
            credentials: credentials(FAR.node),
            random: Random::new(Zeroizing::new([seed; 32])),
            relayed: Relayed::new(limits()),
        }
    }

    fn own(&mut self, now: Duration) -> (&Relayed, LocalSide<'_>) {
        let MemberId { node, incarnation } = FAR;
        let own = Introduction { node, incarnation, start: self.start, epoch: Epoch::FIRST };
        (
            &self.relayed,
            LocalSide {
                credentials: &self.credentials,
                introduction: own,
                random: &mut self.random,
                now,
            },
        )
    }

    /// An encrypted note, if there is a session.
    pub(super) fn encrypt(&self, note: &[u8]) -> Option<Frame> {
        self.sealed(FrameKind::Note, note)
    }

    fn sealed(&self, kind: FrameKind, body: &[u8]) -> Option<Frame> {
        let head = Head { hops: HOPS, ..Head::new(FrameKind::Relayed, FAR.node, ME.node) };
        let (mut out, mut incoming) = (Outgoing::default(), Incoming::new(1 << 12));
        out.seal(Seal::new(&LINK));
        incoming.open(Open::new(&LINK));
        let put = |sink: &mut dyn Sink| sink.fields().put_slice(body);
        self.relayed.put(&mut out, head, (kind, Flags::NONE), put).ok()?;
        incoming.buffer().put(out.unwritten());
        incoming.next().expect("sealed so")
    }

    /// Begins or continues a handshake, if it is time.
    pub(super) fn attempt_handshake(&mut self, now: Duration) -> Option<Frame> {
        let (relayed, own) = self.own(now);
        let body = relayed.sessions(|sessions| sessions.handshakes.attempt(own, ME.node));
        body.map(|body| greeting(&body))
    }

    /// Handles a frame: returns its answer, and the note in it, if there is one.
    pub(super) fn receive(
        &mut self,
        frame: &Frame,
        now: Duration,
    ) -> (Option<Frame>, Option<Bytes>) {
        let Frame { head, body } = frame.clone();
        if (head.source, head.destination, head.group) != (ME.node, FAR.node, 0) {
            return (None, None);
        }
        match head.kind {
            FrameKind::Greeting => {
                let (relayed, own) = self.own(now);
                let reply = relayed.sessions(|sessions| sessions.receive(own, &body, verify));
                let answer = match reply {
                    Ok(Reply::Greeting(body)) => Some(greeting(&body)),
                    Ok(Reply::Welcome) => self.sealed(FrameKind::Welcome, &[0; 8]),
                    Ok(Reply::Nothing) | Err(_) => None,
                };
                (answer, None)
            }
            FrameKind::Relayed => match self.relayed.open(head, body) {
                Ok((inner, process)) => {
                    assert_eq!(process, (ME, 1), "the session's other end");
                    let note = (inner.kind == FrameKind::Note).then(|| inner.body.freeze());
                    let pong = (inner.kind == FrameKind::Ping)
                        .then(|| self.sealed(FrameKind::Pong, &[0; 8]));
                    (pong.flatten(), note)
                }
                Err(_) => (None, None),
            },
            _ => (None, None),
        }
    }
}

fn verify(found: &Established) -> Result<Process, crate::status::Refused> {
    let Introduction { node, incarnation, start, .. } = found.introduction;
    let key = credentials(ME.node).pair.public();
    assert_eq!((node, found.key), (ME.node, key), "nobody else ends a handshake");
    Ok((MemberId::new(node, incarnation), start))
}

fn greeting(body: &[u8]) -> Frame {
    let head = Head::new(FrameKind::Greeting, FAR.node, ME.node).with(Flags::URGENT);
    Frame { head: Head { hops: HOPS, ..head }, body: body.into() }
}

/// The frame with one part changed: `place` says which, `by` how.
pub(super) fn changed(genuine: &Frame, place: u8, by: u8) -> Frame {
    let mut frame = genuine.clone();
    let Frame { head, body } = &mut frame;
    match place {
        0 => head.hops ^= by,
        1 => head.source = NodeId(u64::from(by % 6)),
        2 => head.destination = NodeId(u64::from(by % 6)),
        3 => head.flags = Flags::from_code(by % 4).expect("two are known"),
        4 => head.group ^= u64::from(by),
        5 => head.kind = FrameKind::ALL[usize::from(by) % FrameKind::ALL.len()],
        6 => body.truncate(body.len().saturating_sub(usize::from(by))),
        7 => body.extend_from_slice(&[by; 3]),
        _ => {
            let at = usize::from(place - 8) % body.len().max(1);
            body.iter_mut().skip(at).take(1).for_each(|byte| *byte ^= by);
        }
    }
    frame
}
