//! [`Sites`]: bare cores at two sites and a witness, under a steady load.
//!
//! All entries share one buffer and are never encoded, so megabytes cost nothing. Links and disks
//! take no time unless a scenario slows them down, so only pacing can delay a commit.

use bytes::Bytes;
use holm_raft_core::{
    Body, Boot, Config, Configuration, Entry, Incarnation, Index, Input, Member, MemberId, Message,
    NodeId, Outbound, Output, PeerLink, Persist, Raft, RequestNumber, Stored, WitnessStatus,
};
use std::collections::{BTreeMap, VecDeque};

/// Times are in milliseconds.
pub(super) const SECOND: u64 = 1_000;
pub(super) const TICK: u64 = 50;
const TICKS_PER_SECOND: u64 = SECOND / TICK;
/// Each client proposes one entry per tick, unless its previous one is uncommitted.
const CLIENTS: u64 = 2;
pub(super) const ENTRY_BYTES_MAX: u64 = 1_000_000;

pub(super) struct Sites {
    /// The data voters, followed by the witness.
    pub(super) machines: Vec<Machine>,
    /// The position of the latest leader.
    pub(super) leader: usize,
    now: u64,
    in_flight: VecDeque<(MemberId, Input)>,
    payload: Bytes,
    requests: u64,
}

/// A member with its disk and its inbound link.
pub(super) struct Machine {
    pub(super) is_stopped: bool,
    pub(super) sync_millis: u64,
    /// The rate at which appends arrive, in bytes per second, if it is limited.
    pub(super) link_rate: Option<u64>,
    /// The rate that the peers' transports report for that link.
    pub(super) reported_rate: Option<u64>,
    id: MemberId,
    raft: Raft,
    log: BTreeMap<Index, Entry>,
    /// The appends on the link and the writes on the disk, each with its time of completion.
    appends: VecDeque<(u64, Message)>,
    writes: VecDeque<(u64, Persist)>,
}

impl Sites {
    pub(super) fn new(data_voters: u64, seed: u64) -> Self {
        let witness = NodeId(data_voters + 1);
        let ids = (1..=witness.0).map(|node| MemberId::new(NodeId(node), Incarnation(node)));
        let members = ids.clone().map(|id| Member { id, info: Bytes::new() });
        let configuration = Configuration::new(members).with_witness(witness);

        Self {
            machines: ids.map(|id| Machine::new(id, &configuration, seed)).collect(),
            leader: 0,
            now: 0,
            in_flight: VecDeque::new(),
            payload: vec![0; to_usize(ENTRY_BYTES_MAX)].into(),
            requests: 0,
        }
    }

    /// Returns the state of the witness, if a leader is running.
    pub(super) fn witness(&self) -> Option<WitnessStatus> {
        let leader = &self.machines[self.leader];
        leader.raft.witness_status().filter(|_| !leader.is_stopped)
    }

    pub(super) fn waiting_entries(&self) -> u64 {
        let status = self.machines[self.leader].raft.status_summary();
        status.last.index.0 - status.committed.0
    }

    /// Returns the committed bytes that the member at `position` lacks.
    pub(super) fn lag(&self, position: usize) -> u64 {
        self.committed_bytes_after(self.machines[position].raft.status_summary().durable)
    }

    /// Offers `rate` bytes per second for `millis`, and returns the committed bytes per second.
    pub(super) fn offer(&mut self, rate: u64, millis: u64) -> u64 {
        let first = self.machines[self.leader].raft.status_summary().committed;
        for _ in 0..millis / TICK {
            for _ in self.waiting_entries()..CLIENTS {
                self.propose(rate / TICKS_PER_SECOND / CLIENTS);
            }
            self.tick();
        }
        self.committed_bytes_after(first) * SECOND / millis
    }

    /// Proposes an entry of this size, including its header.
    pub(super) fn propose(&mut self, bytes: u64) {
        self.requests += 1;
        let number = RequestNumber(self.requests);
        let data = self.payload.slice(..to_usize(bytes.saturating_sub(Entry::OVERHEAD)));
        self.machines[self.leader].raft.step(Input::Propose { number, data });
    }

    pub(super) fn tick(&mut self) {
        self.now += TICK;

        for position in 0..self.machines.len() {
            if !self.machines[position].is_stopped {
                self.measure_peers(position);
                self.machines[position].tick(self.now, &mut self.in_flight);
            }
        }

        while let Some((to, input)) = self.in_flight.pop_front() {
            let machine = &mut self.machines[to_usize(to.node.0 - 1)];
            if !machine.is_stopped {
                machine.receive(input, self.now);
                machine.process_output(self.now, &mut self.in_flight);
            }
        }

        let leads =
            |machine: &Machine| !machine.is_stopped && machine.raft.leader() == Some(machine.id);
        self.leader = self.machines.iter().position(leads).unwrap_or(self.leader);
    }

    /// Tells a member about its links, and passes its announcement to the leader.
    fn measure_peers(&mut self, position: usize) {
        let me = self.machines[position].id;
        let peers = self.machines.iter().filter(|peer| !peer.is_stopped && peer.id != me);
        let links = peers.map(|peer| (peer.id.node, peer.link())).collect();
        self.machines[position].raft.step(Input::Links(links));

        if position != self.leader {
            let announcement = Some(self.machines[position].raft.announcement());
            let input = Input::Announcement { from: me.node, announcement };
            self.machines[self.leader].raft.step(input);
        }
    }

    fn committed_bytes_after(&self, index: Index) -> u64 {
        let leader = &self.machines[self.leader];
        let committed = leader.raft.status_summary().committed;
        leader.entries(index, committed).map(Entry::weight).sum()
    }
}

impl Machine {
    fn new(id: MemberId, configuration: &Configuration, seed: u64) -> Self {
        let config = Config {
            tick_millis: TICK,
            election_ticks: 6,
            heartbeat_ticks: 2,
            append_entries_max: 8,
            ..Config::new(id, Boot(id.node.0), seed.wrapping_add(id.node.0))
        };
        let mut raft = Raft::start(config, Stored::default()).expect("the settings are valid");
        raft.step(Input::Form(configuration.clone()));
        for node in (1..).take(configuration.members().len()).filter(|node| *node != id.node.0) {
            raft.step(Input::Connected(MemberId::new(NodeId(node), Incarnation(node))));
        }

        Self {
            is_stopped: false,
            sync_millis: 0,
            link_rate: None,
            reported_rate: None,
            id,
            raft,
            log: BTreeMap::new(),
            appends: VecDeque::new(),
            writes: VecDeque::new(),
        }
    }

    fn link(&self) -> PeerLink {
        let mut link = PeerLink::default();
        link.is_sending = !self.appends.is_empty();
        link.bytes_per_second = self.reported_rate;
        link
    }

    fn tick(&mut self, now: u64, sent: &mut VecDeque<(MemberId, Input)>) {
        self.raft.step(Input::Tick { now });
        while let Some((_, append)) = self.appends.pop_front_if(|(due, _)| *due <= now) {
            self.raft.step(Input::Message(append));
        }
        self.process_output(now, sent);
    }

    /// Queues an append on a thin link. Everything else overtakes the appends.
    fn receive(&mut self, input: Input, now: u64) {
        if let Some(rate) = self.link_rate
            && let Input::Message(message) = &input
            && let Body::Append { entries, .. } = &message.body
        {
            let bytes: u64 = entries.iter().map(Entry::weight).sum();
            let start = self.appends.back().map_or(now, |(due, _)| *due);
            self.appends.push_back((start + bytes * SECOND / rate, message.clone()));
        } else {
            self.raft.step(input);
        }
    }

    fn process_output(&mut self, now: u64, sent: &mut VecDeque<(MemberId, Input)>) {
        let addressed = |message: Message| (message.to, Input::Message(message));
        let mut output = Output::default();
        loop {
            while let Some((_, write)) = self.writes.pop_front_if(|(due, _)| *due <= now) {
                self.raft.step(Input::Persisted(write.number));
                sent.extend(write.then.into_iter().map(addressed));
            }
            if !self.raft.poll(&mut output) {
                return;
            }

            if output.metadata.take().is_some() {
                self.raft.step(Input::MetadataSaved);
            }
            if let Some(write) = output.persist.take() {
                self.write(write, now);
            }
            for (to, data) in output.control.drain(..) {
                sent.push_back((to, Input::Control { from: self.id, data }));
            }
            sent.extend(output.send.drain(..).map(|outbound| addressed(self.message(outbound))));
        }
    }

    /// Begins a write, which waits for the sync in progress and then for its own.
    fn write(&mut self, mut write: Persist, now: u64) {
        self.log.extend(write.entries.drain(..).map(|entry| (entry.id.index, entry)));
        let start = self.writes.front().map_or(now, |(due, _)| *due);
        self.writes.push_back((start + self.sync_millis, write));
    }

    fn message(&self, outbound: Outbound) -> Message {
        match outbound {
            Outbound::Message(message) => message,
            Outbound::Entries { to, term, prev, last, commit } => {
                let entries = self.entries(prev.index, last.index).cloned().collect();
                Message { from: self.id, to, term, body: Body::Append { prev, entries, commit } }
            }
            Outbound::Snapshot { .. } => unreachable!("no log is compacted"),
        }
    }

    fn entries(&self, after: Index, last: Index) -> impl Iterator<Item = &Entry> {
        let entries = self.log.range(after.next()..).map(|(_, entry)| entry);
        entries.take_while(move |entry| entry.id.index <= last)
    }
}

fn to_usize(value: u64) -> usize {
    usize::try_from(value).expect("small value")
}
