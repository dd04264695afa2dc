//! A Raft core that reports its steps to the protocol's checkers. In the node simulator, the core
//! emits these probes itself.

use crate::checkers::protocol::Protocol;
use holm_raft_core::probe::Probe;
use holm_raft_core::{Event, Raft, Ready};
use std::cell::RefCell;
use std::ops::{Deref, DerefMut};
use std::rc::Rc;

pub(in crate::core_sim) struct ObservedRaft {
    pub(super) raft: Raft,
    pub(super) protocol: Rc<RefCell<Protocol>>,
}

impl ObservedRaft {
    pub(in crate::core_sim) fn handle(&mut self, event: Event) {
        self.observe(Probe::Handling(&self.raft, &event));
        self.step(|raft| raft.handle(event));
    }

    /// Calls a method that may take a step of the protocol.
    pub(in crate::core_sim) fn step(&mut self, method: impl FnOnce(&mut Raft)) {
        method(&mut self.raft);
        self.observe(Probe::Stepped(&self.raft));
    }

    pub(super) fn ready(&mut self) -> Ready {
        let ready = self.raft.ready();
        self.observe(Probe::Ready(&self.raft, &ready));
        ready
    }

    pub(super) fn observe(&self, probe: Probe<'_>) {
        self.protocol.borrow_mut().observe(probe);
    }
}

impl Deref for ObservedRaft {
    type Target = Raft;

    fn deref(&self) -> &Raft {
        &self.raft
    }
}

impl DerefMut for ObservedRaft {
    fn deref_mut(&mut self) -> &mut Raft {
        &mut self.raft
    }
}
