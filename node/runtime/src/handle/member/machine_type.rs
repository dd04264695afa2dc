//! Stand-ins for the state machine's type, for code that is compiled only once.

use crate::StateMachine;
use crate::handle::Handle;
use crate::legacy::state_name;
use crate::state::downgrade::{OlderProposal, downgrade};
use crate::state::envelope::Body;
use holm_state::codec::{Downgrade, Layout};
use serde::{Deserialize, Serialize};
use std::any::Any;

/// What a [`Handle`] needs to know of its member's state machine.
#[derive(Clone, Copy)]
pub(crate) struct MachineType {
    pub(crate) name: &'static str,
    pub(crate) state_version: u32,
    pub(crate) command_type: &'static str,
    downgrade: fn(&Body, Layout) -> Downgrade<OlderProposal>,
    /// Returns an upper bound of the bytes that an encoded command adds to any state.
    pub(crate) growth_max: fn(&[u8]) -> u64,
    /// Encodes the command that upgrades the state to the newest extension.
    pub(crate) upgrade_command: fn() -> Vec<u8>,
    pub(crate) copy_for_trial: fn(&dyn Any) -> TrialState,
}

/// A copy of the state, on which commands can be tried.
pub(crate) struct TrialState {
    pub(crate) bytes: u64,
    /// Returns the exact number of bytes that the commands add.
    pub(crate) growth: Box<dyn FnOnce(Body) -> u64 + Send>,
}

impl MachineType {
    pub(crate) fn of<S: StateMachine>() -> Self {
        Self {
            name: state_name::<S>(),
            state_version: S::STATE_VERSION,
            command_type: std::any::type_name::<S::Command>(),
            downgrade: downgrade::<S::Command>,
            growth_max: S::HOLM_HOOKS.growth_max,
            upgrade_command: S::HOLM_HOOKS.upgrade_command,
            copy_for_trial: |state| TrialState::new(downcast::<S>(state)),
        }
    }

    /// Converts a proposal of this build for a cluster that has `version`.
    pub(crate) fn downgrade(&self, body: &Body, version: u32) -> Downgrade<OlderProposal> {
        let layout = Layout::new(version, self.state_version);
        if layout.is_newest() { Downgrade::Unchanged } else { (self.downgrade)(body, layout) }
    }
}

impl TrialState {
    fn new<S: StateMachine>(state: &S) -> Self {
        let (_, bytes) = (S::HOLM_HOOKS.size)(state);
        let snapshot = state.snapshot();
        let growth = move |body: Body| (S::HOLM_HOOKS.growth)(snapshot, &mut body.commands());
        Self { bytes, growth: Box::new(growth) }
    }
}

impl Handle {
    /// Returns the cluster's version, as far as this member has applied it.
    pub fn applied_state_version(&self) -> u32 {
        self.system.version()
    }

    /// Returns the state machine's [`STATE_VERSION`](StateMachine::STATE_VERSION).
    pub fn supported_state_version(&self) -> u32 {
        self.machine.state_version
    }
}

/// Restores the type of a member's state.
pub(crate) fn downcast<S: StateMachine>(state: &dyn Any) -> &S {
    state.downcast_ref().expect("a node has one state machine")
}

/// The type parameter of the claims, tickets and session keys that a [`Handle`] returns. It has no
/// values, so no command can be proposed through them.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Untyped {}

impl StateMachine for Untyped {
    type Command = Self;
    type Reply = Self;
    type Snapshot = Self;

    fn apply(&mut self, command: Self) -> Self {
        command
    }

    fn snapshot(&self) -> Self {
        *self
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }
}
