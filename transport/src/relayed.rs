//! The encrypted session between two members that reach each other through relays: [`Relayed`]
//! encrypts and decrypts its frames. Relays see only source, destination and size; they can't read,
//! alter or replay a frame.
//!
//! ```text
//!  0              8             16       17        18
//! ┌──────────────┬─────────────┬────────┬─────────┬──────┬────────────┐
//! │ exchange u64 │ number u64  │ kind   │ flags   │ body │ tag, 16 B  │   sealed links
//! │              │             │ ◂────── sealed ────────▸ │            │
//! └──────────────┴─────────────┴────────┴─────────┴──────┴────────────┘
//! ┌────────┬─────────┬──────┐
//! │ kind   │ flags   │ body │                                            insecure links
//! └────────┴─────────┴──────┘
//! ```
//! The exchange identifies the handshake that created the session. The number counts the frames;
//! the seal covers it together with the frame's head, except for the hops, and each is accepted
//! once. Frames may be lost or reordered. The handshake is in [`RelayedHandshakes`].

#[cfg(test)]
mod tests;

use crate::config::Limits;
use crate::frame::{Flags, FrameKind, Head, TAG_BYTES};
use crate::outgoing::{Outgoing, Sink};
use crate::peer::{Process, lock};
use crate::pieces::{Assembly, Joined};
use crate::relayed_handshake::RelayedHandshakes;
use crate::secure::handshake::Established;
use crate::secure::seal::{Open, Seal, Wear};
use crate::secure::window::Window;
use crate::status::Lost;
use bytes::{Buf, BufMut, BytesMut};
use holm_raft_core::bug;
use std::fmt;
use std::sync::Mutex;

/// The most bytes that relaying adds to a body.
pub(crate) const INNER_BYTES_MAX: usize = 8 + 8 + 2 + TAG_BYTES;
const NAMES_BYTES: usize = 16;
const INNER_HEAD_BYTES: usize = 2;

/// The session state with one member, and its incomplete message.
pub(crate) struct Relayed(Mutex<SessionState>);

struct SessionState {
    sessions: PeerSessions,
    assembly: Assembly,
}

/// The sessions with one member.
#[derive(Default)]
pub(crate) struct PeerSessions {
    /// Encrypts new frames.
    current: Option<Session>,
    /// The previous session, whose frames may still arrive.
    before: Option<Session>,
    /// Handshakes in progress.
    pub(crate) handshakes: RelayedHandshakes,
}

/// One session.
pub(crate) struct Session {
    pub(crate) exchange: u64,
    /// The process at the other end.
    pub(crate) process: Process,
    seal: Seal,
    /// The number of the next frame.
    next: u64,
    open: Open,
    window: Window,
}

/// The decrypted content of a relayed frame.
#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) kind: FrameKind,
    pub(crate) flags: Flags,
    pub(crate) body: BytesMut,
}

impl Relayed {
    pub(crate) fn new(limits: Limits) -> Self {
        let assembly = Assembly::new(limits.message_bytes_max.max(limits.note_bytes_max));
        Self(Mutex::new(SessionState { sessions: PeerSessions::default(), assembly }))
    }

    /// Encodes a frame for the other member, encrypted if links are sealed.
    pub(crate) fn put(
        &self,
        out: &mut Outgoing,
        head: Head,
        (kind, flags): (FrameKind, Flags),
        body: impl FnOnce(&mut dyn Sink),
    ) -> Result<(), Lost> {
        let inner = |sink: &mut dyn Sink| {
            sink.fields().put_u8(kind.code());
            sink.fields().put_u8(flags.code());
            body(sink);
        };
        if !out.is_sealed() {
            out.put(head, inner);
            return Ok(());
        }
        let mut state = lock(&self.0);
        let session = state.sessions.current.as_mut().ok_or(Lost::NoLink)?;
        let number = session.next;
        if session.seal.wear(number) == Wear::Spent {
            return Err(Lost::NoSession);
        }
        session.next += 1;
        let (peer, start) = (session.process.0.node.0, session.process.1);
        tracing::trace!(peer, start, ?kind, "a frame is sealed to be relayed");
        out.put(head, |sink| {
            // A sealed frame is copied into one buffer, so this is the whole body.
            let gathered = sink.fields();
            gathered.put_u64_le(session.exchange);
            gathered.put_u64_le(number);
            let from = gathered.len();
            inner(gathered);
            let associated = associated(head);
            let tag = session.seal.seal_in_place(number, &associated, &mut gathered[from..]);
            gathered.put_slice(&tag);
        });
        Ok(())
    }

    /// Decrypts a frame from the other member.
    pub(crate) fn open(&self, head: Head, body: BytesMut) -> Result<(Inner, Process), Lost> {
        let mut state = lock(&self.0);
        let (plain, process) = state.sessions.open(head, body)?;
        Ok((inner(plain)?, process))
    }

    /// Decodes an insecure frame from the other member.
    pub(crate) fn take(body: BytesMut) -> Result<Inner, Lost> {
        inner(body)
    }

    /// Adds a piece of a long message.
    pub(crate) fn join(&self, piece: BytesMut) -> Joined {
        lock(&self.0).assembly.join(piece)
    }

    /// Gives access to the sessions.
    pub(crate) fn sessions<T>(&self, work: impl FnOnce(&mut PeerSessions) -> T) -> T {
        work(&mut lock(&self.0).sessions)
    }
}

/// Redacted: it holds the keys.
impl fmt::Debug for Relayed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Relayed").finish_non_exhaustive()
    }
}

impl PeerSessions {
    /// The process at the other end of the current session.
    pub(crate) fn process(&self) -> Option<Process> {
        self.current.as_ref().map(|session| session.process)
    }

    /// Whether the current session was created by this exchange.
    pub(crate) fn is_from(&self, exchange: u64) -> bool {
        self.current.as_ref().is_some_and(|session| session.exchange == exchange)
    }

    /// Whether a new handshake is due, before the key is used up.
    pub(crate) fn needs_new_key(&self) -> bool {
        self.current.as_ref().is_some_and(|session| session.seal.wear(session.next) != Wear::Good)
    }

    /// For tests: makes the current session look nearly used up.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn wear_out(&mut self) {
        if let Some(session) = &mut self.current {
            session.next = session.next.max(Seal::NUMBERS_MAX / 8 * 7);
        }
    }

    /// Makes this the current session.
    pub(crate) fn begin(&mut self, session: Session) {
        let (peer, start) = session.process;
        let renewed = self.process() == Some(session.process);
        let exchange = session.exchange;
        tracing::debug!(%peer, start, exchange, renewed, "a session through others begins");
        let mut before = self.current.replace(session);
        bug!(OldSessionAccepted => before = before.or(self.before.take()));
        self.before = before;
    }

    /// Forgets sessions with any other start of the member.
    pub(crate) fn keep_only(&mut self, process: Process) {
        let other = |session: &mut Session| session.process != process;
        if self.current.as_mut().is_some_and(other) {
            bug!(SessionKeptOverARestart => return);
            bug!(OldSessionAccepted => self.before = self.current.take(); return);
            self.current = None;
        }
        bug!(OldSessionAccepted => return self.handshakes.keep_only(process));
        self.before.take_if(other);
        self.handshakes.keep_only(process);
    }

    fn open(&mut self, head: Head, mut body: BytesMut) -> Result<(BytesMut, Process), Lost> {
        if body.len() < INNER_BYTES_MAX {
            return Err(Lost::Malformed);
        }
        let (exchange, number) = (body.get_u64_le(), body.get_u64_le());
        if let Some(session) = self.handshakes.finished(exchange) {
            let found = (session.open(head, number, body)?, session.process);
            // The other end has used this session, so both have it now.
            self.handshakes.take_finished().into_iter().for_each(|session| self.begin(session));
            return Ok(found);
        }
        let both = [&mut self.current, &mut self.before];
        let mut found = both.into_iter().flatten();
        let session = found.find(|session| session.exchange == exchange).ok_or(Lost::NoSession)?;
        Ok((session.open(head, number, body)?, session.process))
    }
}

impl Session {
    pub(crate) fn new(exchange: u64, process: Process, established: Established) -> Self {
        let Established { seal, open, .. } = established;
        Self { exchange, process, seal, next: 0, open, window: Window::default() }
    }

    fn open(&mut self, head: Head, number: u64, mut body: BytesMut) -> Result<BytesMut, Lost> {
        bug!(WindowIgnored => self.window = Window::default());
        self.window.check(number).map_err(|_| Lost::Repeated)?;
        let tag = body.split_off(body.len() - TAG_BYTES);
        let tag = tag[..].try_into().map_err(|_| Lost::Malformed)?;
        let opened = self.open.open_in_place(number, &associated(head), &mut body, tag);
        opened.map_err(|_| Lost::Tampered)?;
        self.window.accept(number);
        let (Self { exchange, process: (member, start), .. }, source) = (self, head.source.0);
        tracing::trace!(%member, source, start, exchange, number, "a relayed frame was opened");
        Ok(body)
    }
}

/// The associated data of the seal: the frame's head, except for the hops, which relays count down.
fn associated(head: Head) -> BytesMut {
    let mut out = BytesMut::with_capacity(NAMES_BYTES + Head::BYTES);
    Head { hops: 0, ..head }.put(&mut out);
    out
}

fn inner(mut body: BytesMut) -> Result<Inner, Lost> {
    if body.len() < INNER_HEAD_BYTES {
        return Err(Lost::Malformed);
    }
    let kind = FrameKind::from_code(body.get_u8()).ok_or(Lost::Malformed)?;
    let flags = Flags::from_code(body.get_u8()).map_err(|_| Lost::Malformed)?;
    Ok(Inner { kind, flags, body })
}
