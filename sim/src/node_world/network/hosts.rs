//! The machines at the ends of the network: a `Host` is on or off, and may listen. Each of its
//! lives ends with a kill or power cut, which ends its connections.

use super::{Net, NetworkState};
use holm::Stream;
use std::collections::VecDeque;
use std::io;
use std::task::{Context, Waker};
use tokio::time::Instant;

/// A machine.
pub(super) struct Host {
    power: Power,
    /// Counts kills and power cuts.
    pub(super) life: u64,
    listening: Option<Backlog>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Power {
    On,
    Off,
}

/// Connections that were not accepted yet.
#[derive(Default)]
struct Backlog {
    waiting: VecDeque<Stream>,
    waker: Option<Waker>,
}

impl Host {
    pub(super) const fn new() -> Self {
        Self { power: Power::On, life: 0, listening: None }
    }

    /// The life of the process that listens there.
    pub(super) fn listening(&self) -> Option<u64> {
        self.listening.as_ref().map(|_| self.life)
    }

    /// Whether it answers packets at all, even with a refusal.
    pub(super) fn is_on(&self) -> bool {
        self.power == Power::On
    }

    pub(super) fn listen(&mut self) -> io::Result<u64> {
        if self.listening.is_some() {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        self.listening = Some(Backlog::default());
        Ok(self.life)
    }

    pub(super) fn enqueue(&mut self, stream: Stream) {
        if let Some(backlog) = &mut self.listening {
            backlog.waiting.push_back(stream);
            backlog.waker.take().into_iter().for_each(Waker::wake);
        }
    }

    pub(super) fn accept(&mut self, context: &Context<'_>) -> Option<Stream> {
        let backlog = self.listening.as_mut()?;
        let stream = backlog.waiting.pop_front();
        if stream.is_none() {
            backlog.waker = Some(context.waker().clone());
        }
        stream
    }

    /// Ends the listening of this life. Returns the connections that were not accepted.
    pub(super) fn stop_listening(&mut self, life: u64) -> VecDeque<Stream> {
        let own = self.life == life;
        let backlog = self.listening.take_if(|_| own);
        backlog.map(|backlog| backlog.waiting).unwrap_or_default()
    }

    fn end_life(&mut self, power: Power) -> VecDeque<Stream> {
        let waiting = self.stop_listening(self.life);
        self.life += 1;
        self.power = power;
        waiting
    }
}

impl NetworkState {
    /// Whether a connection attempt is answered at all.
    pub(super) fn answers(&self, from: u64, to: u64) -> bool {
        let cut = |from, to| self.links[&(from, to)].is_cut();
        self.hosts[&to].is_on() && !cut(from, to) && !cut(to, from)
    }
}

impl Net {
    /// A member's process was killed: its machine closes its connections.
    pub(in super::super) fn killed(&self, host: u64) {
        let now = Instant::now();
        let mut state = self.state();
        state.close_all(host, now);
        let waiting = state.hosts.get_mut(&host).expect("a member").end_life(Power::On);
        drop(state);
        drop(waiting);
        self.0.relays.forget(host);
    }

    /// A member's machine has lost power: its peers are not notified.
    pub(in super::super) fn power_cut(&self, host: u64) {
        let mut state = self.state();
        state.abandon_all(host);
        let waiting = state.hosts.get_mut(&host).expect("a member").end_life(Power::Off);
        drop(state);
        drop(waiting);
        self.0.relays.forget(host);
    }

    /// A member's machine is on again.
    pub(in super::super) fn powered(&self, host: u64) {
        self.state().hosts.get_mut(&host).expect("a member").power = Power::On;
    }
}
