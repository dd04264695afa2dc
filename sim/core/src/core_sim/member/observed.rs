//! A Raft core that reports its steps to the protocol's checkers. In the node simulator, the core
//! emits these probes itself.

use super::released;
use crate::checkers::protocol::Protocol;
use crate::core_sim::schedule::Interface;
use crate::trace::arrivals::Arrivals;
use holm_raft_core::probe::{self, Probe};
use holm_raft_core::{Input, Output, Raft};
use std::cell::RefCell;
use std::ops::Deref;
use std::rc::Rc;

pub(in crate::core_sim) struct ObservedRaft {
    pub(super) raft: Raft,
    pub(super) interface: Interface,
    pub(super) protocol: Rc<RefCell<Protocol>>,
    pub(super) arrivals: Rc<RefCell<Arrivals>>,
}

impl ObservedRaft {
    pub(in crate::core_sim) fn step(&mut self, input: Input) {
        let mut protocol = self.protocol.borrow_mut();
        let mut arrivals = self.arrivals.borrow_mut();

        // The deprecated call passes a message on unchanged, but would hide what became of it.
        if self.interface == Interface::Released && !matches!(input, Input::Message(_)) {
            protocol.observe(Probe::Handling(&self.raft, &input));
            released::step(&mut self.raft, input);
            protocol.observe(Probe::Stepped(&self.raft));
        } else {
            probe::step(&mut self.raft, input, &mut |probe| {
                protocol.observe(probe);
                arrivals.observe(probe);
            });
        }
    }

    pub(super) fn has_output(&self) -> bool {
        match self.interface {
            Interface::Current => self.raft.has_output(),
            Interface::Released => released::has_output(&self.raft),
        }
    }

    pub(super) fn poll(&mut self) -> Output {
        let mut output = Output::default();
        match self.interface {
            Interface::Current => {
                self.raft.poll(&mut output);
            }
            Interface::Released => released::poll(&mut self.raft, &mut output),
        }

        self.observe(Probe::Output(&self.raft, &output));
        output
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
