//! [`Cores`]: two Raft cores without faults, whose steps the protocol's checkers observe.

use super::{A, B, voters};
use holm_raft_core::probe::{self, Probe};
use holm_raft_core::{
    Body, Boot, Config, Entry, Input, MemberId, Message, Outbound, Output, Persist, Raft, Stored,
};
use holm_sim::checkers::Check;
use holm_sim::checkers::protocol::{Assumptions, Protocol};
use std::collections::{BTreeMap, VecDeque};

/// The clock reading, in milliseconds, when [`Cores::elect`] returns.
pub(super) const NOW_MILLIS: u64 = 1_000;

/// The leader `A` and the follower `B`, with a driver whose disks and links take no time.
pub(super) struct Cores {
    pub(super) protocol: Protocol,
    pub(super) rafts: BTreeMap<MemberId, Raft>,
    /// The entries that any member has written. No entry is ever replaced.
    entries: BTreeMap<u64, Entry>,
    /// The messages and the control messages in transit, each with its receiver.
    in_transit: VecDeque<(MemberId, Input)>,
}

impl Cores {
    /// Returns the cores once `A` leads in term 2, and both have committed its entry at index 2.
    pub(super) fn elect() -> Self {
        let mut cores = Self {
            protocol: Protocol::new(Assumptions::default()),
            rafts: BTreeMap::new(),
            entries: BTreeMap::new(),
            in_transit: VecDeque::new(),
        };

        // The follower's timeout is the longer one, so that it never campaigns.
        cores.start(A, 10);
        cores.start(B, 30);
        cores.step(A, Input::Connected(B));
        cores.step(B, Input::Connected(A));

        let tick_millis = probe::View(&cores.rafts[&A]).config().tick_millis;
        for tick in 1..=NOW_MILLIS / tick_millis {
            cores.set_time(tick * tick_millis);
            cores.step(A, Input::Tick { now: tick * tick_millis });
            cores.step(B, Input::Tick { now: tick * tick_millis });
            cores.settle();
        }

        assert_eq!(cores.check(), Ok(()));
        assert_eq!(cores.rafts[&B].leader(), Some(A));
        cores
    }

    fn start(&mut self, me: MemberId, election_ticks: u32) {
        let config = Config { election_ticks, ..Config::new(me, Boot(1), me.node.0) };
        let raft = Raft::start(config, Stored::default()).unwrap();
        self.protocol.observe(Probe::Started { raft: &raft, is_witness: false });
        self.rafts.insert(me, raft);

        self.step(me, Input::Form(voters(&[A, B])));
        self.poll(me);
    }

    /// Returns the first violation so far.
    pub(super) fn check(&self) -> Check {
        self.protocol.violation.clone().map_or(Ok(()), Err)
    }

    pub(super) const fn set_time(&mut self, millis: u64) {
        self.protocol.set_time(millis * 1_000);
    }

    pub(super) fn step(&mut self, me: MemberId, input: Input) {
        let raft = self.rafts.get_mut(&me).unwrap();
        probe::step(raft, input, &mut |probe| self.protocol.observe(probe));
    }

    /// Executes work and delivers messages until none is left.
    pub(super) fn settle(&mut self) {
        self.poll(A);
        self.poll(B);
        while let Some((to, input)) = self.in_transit.pop_front() {
            self.step(to, input);
            self.poll(to);
        }
    }

    /// Executes the work of one member. Its messages stay in transit.
    pub(super) fn poll(&mut self, me: MemberId) {
        while self.rafts[&me].has_output() {
            let mut output = Output::default();
            self.rafts.get_mut(&me).unwrap().poll(&mut output);
            self.protocol.observe(Probe::Output(&self.rafts[&me], &output));

            for (to, data) in output.control {
                self.in_transit.push_back((to, Input::Control { from: me, data }));
            }
            if let Some(persist) = output.persist {
                self.write(me, persist);
            }
            for outbound in output.send {
                self.send(self.build_message(me, outbound));
            }
            if output.metadata.is_some() {
                self.step(me, Input::MetadataSaved);
            }
        }
    }

    fn write(&mut self, me: MemberId, persist: Persist) {
        self.protocol.observe(Probe::Written(me, &persist));
        self.protocol.observe(Probe::SyncStarted(me));
        self.protocol.observe(Probe::Synced(me));
        self.entries.extend(persist.entries.into_iter().map(|entry| (entry.id.index.0, entry)));

        for message in persist.then {
            self.send(message);
        }
        self.step(me, Input::Persisted(persist.number));
    }

    fn build_message(&self, from: MemberId, outbound: Outbound) -> Message {
        match outbound {
            Outbound::Message(message) => message,
            Outbound::Entries { to, term, prev, last, commit } => {
                let indexes = prev.index.0 + 1..=last.index.0;
                let entries = indexes.map(|index| self.entries[&index].clone()).collect();
                Message { from, to, term, body: Body::Append { prev, entries, commit } }
            }
            Outbound::Snapshot { .. } => unreachable!("no log is compacted"),
        }
    }

    fn send(&mut self, message: Message) {
        self.protocol.observe(Probe::Sent(&message));
        self.in_transit.push_back((message.to, Input::Message(message)));
    }
}
