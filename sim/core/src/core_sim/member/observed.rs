//! A Raft core that reports its steps to the protocol's checkers. In the node simulator, the core
//! emits these probes itself.

use crate::checkers::protocol::Protocol;
use crate::trace::arrivals::Arrivals;
use holm_raft_core::probe::{self, Probe};
use holm_raft_core::{Input, Output, Raft};
use std::cell::RefCell;
use std::ops::Deref;
use std::rc::Rc;

pub(in crate::core_sim) struct ObservedRaft {
    pub(super) raft: Raft,
    pub(super) protocol: Rc<RefCell<Protocol>>,
    pub(super) arrivals: Rc<RefCell<Arrivals>>,
}

impl ObservedRaft {
    pub(in crate::core_sim) fn step(&mut self, input: Input) {
        let mut protocol = self.protocol.borrow_mut();
        let mut arrivals = self.arrivals.borrow_mut();
        probe::step(&mut self.raft, input, &mut |probe| {
            protocol.observe(probe);
            arrivals.observe(probe);
        });
    }

    pub(super) fn poll(&mut self) -> Output {
        let mut output = Output::default();
        self.raft.poll(&mut output);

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
