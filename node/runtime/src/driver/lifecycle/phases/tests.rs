//! Enumerates the lifecycles of three members, with lost messages, a crash and a wiped disk.
//!
//! Time has two values: a member's first tick, and any tick after the time for listening. No
//! announcement expires, which is the worst case.

use super::*;
use crate::cluster::members::StorageKind;
use crate::cluster::topology::Topology;
use crate::driver::context::start_policy::StartMode;
use crate::driver::lifecycle::formation::respond;
use crate::driver::lifecycle::intent::Instructions;
use crate::messages::control::ControlMessage;
use holm_raft_core::{EntryId, Incarnation, Index, MemberId, SnapshotMeta, Term};
use std::collections::HashSet;

const FIRST: Uptime = Uptime { ticks: 1, millis: 10 };
const LATER: Uptime = Uptime { ticks: 1_001, millis: 10_010 };
const BACKUP: Fingerprint = Fingerprint(7);

/// `holm serve`, `--bootstrap`, `form_if_new`, `--bootstrap-if-empty`, and a staged restore.
const INSTRUCTIONS: [Instructions; 5] = [
    Instructions { mode: StartMode::Join, join_if_formed: false, backup: None },
    Instructions { mode: StartMode::Bootstrap, join_if_formed: false, backup: None },
    Instructions { mode: StartMode::IfNew, join_if_formed: false, backup: None },
    Instructions { mode: StartMode::IfNew, join_if_formed: true, backup: None },
    Instructions { mode: StartMode::Join, join_if_formed: false, backup: Some(BACKUP) },
];

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct ModelMember {
    /// `None` once the member has stopped.
    lifecycle: Option<Lifecycle>,
    /// The cluster whose first snapshot is not durable yet.
    installing: Option<Configuration>,
    /// Whether the member has been called since its start, or has acted on an earlier call.
    was_called: bool,
    incarnation: u64,
    cluster: Option<Configuration>,
    marker: Option<NodeId>,
    /// Whether the topology file lists only this member.
    has_stale_file: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    machines: [ModelMember; 3],
    has_crashed: bool,
}

struct Model {
    instructions: [Instructions; 3],
    full: Topology,
    stale: Topology,
}

fn node(position: usize) -> NodeId {
    NodeId(position as u64 + 1)
}

fn topology(count: u64) -> Topology {
    Topology::from_addresses((1..=count).map(|id| format!("10.0.0.{id}:7600")))
}

impl Model {
    fn setup(&self, state: &State, at: usize) -> Setup<'_> {
        let machine = &state.machines[at];
        Setup {
            cluster: "c",
            me: MemberId::new(node(at), Incarnation(machine.incarnation + 1)),
            storage: StorageKind::Disk,
            topology: if machine.has_stale_file { &self.stale } else { &self.full },
            allow_memory_majority: false,
        }
    }

    fn start(&self, state: &mut State, at: usize) {
        let setup = self.setup(state, at);
        let instructions = self.instructions[at];
        let machine = &mut state.machines[at];

        // A member that has aborted must remember the call, unless the operator overrules that.
        let has_aborted =
            machine.lifecycle.as_ref().is_none_or(|lifecycle| lifecycle.phase == Phase::Joining);
        machine.was_called &= has_aborted && instructions.mode != StartMode::Bootstrap;
        machine.installing = None;
        machine.lifecycle =
            Some(Lifecycle::new(Intent::new(instructions, &setup, machine.marker), true));

        if machine.cluster.is_some() {
            state.machines[at].lifecycle.as_mut().unwrap().on_configured();
        }
        // No link is up yet, so any announcement is lost.
        self.tick(state, at, FIRST);
    }

    /// Returns the announcement that the tick sends.
    fn tick(&self, state: &mut State, at: usize, now: Uptime) -> Option<Announcement> {
        let has_marker = state.machines[at].marker.is_some();
        self.step(
            state,
            at,
            now,
            Event::Tick(Observations { has_marker, ..Observations::default() }),
        )
    }

    fn step(
        &self,
        state: &mut State,
        at: usize,
        now: Uptime,
        event: Event,
    ) -> Option<Announcement> {
        let setup = self.setup(state, at);
        let is_tick = matches!(event, Event::Tick(_));
        let Ok(action) = state.machines[at].lifecycle.as_mut()?.step(&setup, now, event) else {
            state.machines[at].lifecycle = None;
            return None;
        };

        if is_tick && matches!(action, Some(Action::Form(_) | Action::Restore(_))) {
            self.check_founder(state, at, now);
        }

        let machine = &mut state.machines[at];
        match action? {
            Action::Announce(announcement) => return Some(announcement),
            Action::Form(cluster) => self.enter(state, at, cluster),
            Action::Restore(founders) => machine.installing = Some(first_configuration(founders)),
            Action::Install(origin) => machine.installing = Some(origin.meta.configuration),
            Action::RecordCaller(caller) => machine.marker = Some(caller),
        }
        None
    }

    /// Checks that the member founds no cluster beside one that it can know of.
    fn check_founder(&self, state: &State, at: usize, now: Uptime) {
        let own = self.instructions[at];
        let check =
            |holds: bool, rule: &str| assert!(holds, "{rule}: {:?} {state:#?}", self.instructions);

        check(
            own.mode != StartMode::Join || own.backup.is_some(),
            "a joining member founds nothing",
        );
        check(!state.machines[at].was_called, "a call ends the formation");
        if state.machines[at].has_stale_file {
            check(now.ticks > FIRST.ticks || own.mode == StartMode::Bootstrap, "it listens first");
            return;
        }

        let is_empty =
            |machine: &ModelMember| machine.cluster.is_none() && machine.installing.is_none();
        check(state.machines.iter().all(is_empty), "no listed member has a cluster");
        check(
            self.instructions.iter().all(|other| other.backup == own.backup),
            "all backups match",
        );
    }

    fn enter(&self, state: &mut State, at: usize, cluster: Configuration) {
        assert!(cluster.contains(self.setup(state, at).me), "{state:#?}");
        assert_eq!(state.machines[at].cluster.replace(cluster), None, "{state:#?}");
        state.machines[at].lifecycle.as_mut().unwrap().on_configured();
    }

    /// Lets the member `from` tick, and delivers its announcement only to `to`, which responds.
    fn announce(&self, state: &mut State, from: usize, to: usize) {
        let Some(announcement) = self.tick(state, from, LATER) else { return };
        if state.machines[to].has_stale_file {
            return;
        }
        let Some(configuration) = state.machines[to].cluster.clone() else {
            self.step(state, to, LATER, Event::Announced(announcement));
            return;
        };

        let last = EntryId::new(Term(9), Index(9));
        let meta =
            SnapshotMeta { last, configuration: configuration.clone(), ..SnapshotMeta::default() };
        let origin = self.instructions[to].backup.map(|fingerprint| Origin { fingerprint, meta });
        let event =
            match respond(announcement, &configuration, Some(&configuration), origin.as_ref()) {
                Some(ControlMessage::Formed(configuration)) => Event::Formed(configuration),
                Some(ControlMessage::Restored(origin)) => Event::Restored(node(to), *origin),
                _ => Event::FormedWithoutUs(node(to)),
            };
        self.step(state, from, LATER, event);
    }

    /// Lets the member `from` dial `to`, if it has a cluster.
    fn dial(&self, state: &mut State, from: usize, to: usize) {
        if state.machines[to].has_stale_file {
            state.machines[to].was_called |= state.machines[to].lifecycle.is_some();
            self.step(state, to, LATER, Event::Call(node(from)));
        } else {
            self.step(state, to, LATER, Event::FormedPeer);
        }
    }

    fn successors(&self, state: &State) -> Vec<State> {
        let mut states = Vec::new();
        let mut add = |change: &dyn Fn(&mut State)| {
            let mut next = state.clone();
            change(&mut next);
            states.push(next);
        };

        // Before a cluster exists, a wiped disk is only a crash.
        let machines = &state.machines;
        let may_wipe = machines.iter().all(|machine| machine.incarnation == 0)
            && machines.iter().any(|machine| machine.cluster.is_some());

        for (at, machine) in machines.iter().enumerate() {
            for other in (0..machines.len()).filter(|other| *other != at) {
                match machine.cluster {
                    None => add(&|state| self.announce(state, at, other)),
                    Some(_) if machine.has_stale_file => {}
                    Some(_) => add(&|state| self.dial(state, at, other)),
                }
            }

            if let Some(cluster) = &machine.installing {
                add(&|state| {
                    state.machines[at].installing = None;
                    self.enter(state, at, cluster.clone());
                });
            }
            if !state.has_crashed {
                add(&|state| {
                    state.has_crashed = true;
                    self.start(state, at);
                });
            }
            for has_stale_file in
                [false, true].into_iter().filter(|is_stale| may_wipe && (at == 0 || !is_stale))
            {
                add(&|state| {
                    state.machines[at] =
                        ModelMember { incarnation: 1, has_stale_file, ..ModelMember::default() };
                    self.start(state, at);
                });
            }
        }
        states
    }

    /// Visits all states, and returns whether in one of them all members share a cluster.
    fn explore(&self) -> bool {
        let mut first = State::default();
        for at in 0..first.machines.len() {
            self.start(&mut first, at);
        }

        let mut seen = HashSet::new();
        let mut pending = vec![first];
        while let Some(state) = pending.pop() {
            for next in self.successors(&state) {
                if next != state && seen.insert(next.clone()) {
                    pending.push(next);
                }
            }
        }

        seen.iter().any(|State { machines: [one, two, three], .. }| {
            one.cluster.is_some() && one.cluster == two.cluster && two.cluster == three.cluster
        })
    }
}

#[test]
fn no_member_forms_a_cluster_beside_a_known_one() {
    for one in INSTRUCTIONS {
        // The members 2 and 3 are interchangeable.
        for (position, two) in INSTRUCTIONS.into_iter().enumerate() {
            for &three in &INSTRUCTIONS[position..] {
                let instructions = [one, two, three];
                let model = Model { instructions, full: topology(3), stale: topology(1) };

                let agrees = |own: &Instructions| {
                    own.backup == one.backup
                        && (own.mode != StartMode::Join || own.backup.is_some())
                };
                assert_eq!(model.explore(), instructions.iter().all(agrees), "{instructions:?}");
            }
        }
    }
}
