//! [`Build`], one version of an application, and the traits that erase its type so that two builds
//! fit into one cluster.

use crate::check::adapter::{decode, describe, encode};
use crate::check::workload::{Client, Model, Workload};
use crate::checkers::{Check, Violation};
use crate::common::random::Random;
use bytes::Bytes;
use holm_runtime::state::replica::harness::{AnyHarness, Harness, SnapshotAt};
use holm_runtime::{Disk, Index, Position, StateMachine, StateResult};
use holm_state::codec::{self, Downgrade, Layout};
use holm_state::types::Types;
use std::any::Any;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

/// One build of an application for [`check_upgrade`](crate::check_upgrade): how it opens its state,
/// and the commands that it proposes.
pub struct Build<M: StateMachine> {
    open: Box<Open<M>>,
    workload: Workload<M>,
}

type Open<M> = dyn Fn(&Path) -> StateResult<M> + Send + Sync;

impl<M: StateMachine> Build<M> {
    /// Describes a build whose state is in memory. `initial` returns the initial state.
    pub fn in_memory(
        initial: impl Fn() -> M + Send + Sync + 'static,
        workload: Workload<M>,
    ) -> Self {
        Self::on_disk(move |_| Ok(initial()), workload)
    }

    /// Describes a build whose state is on disk. `open` opens or creates the database in a member's
    /// directory.
    pub fn on_disk(
        open: impl Fn(&Path) -> StateResult<M> + Send + Sync + 'static,
        workload: Workload<M>,
    ) -> Self {
        Self { open: Box::new(open), workload }
    }
}

/// Where a member starts from.
pub(super) struct Start<'a> {
    pub(super) directory: &'a Path,
    /// The member's id and incarnation.
    pub(super) identity: (u64, u64),
    pub(super) disk: Arc<dyn Disk>,
    pub(super) snapshot: Option<&'a SnapshotAt>,
}

pub(super) trait AnyBuild: Sync {
    fn version(&self) -> u32;
    /// Returns the build's `ACCEPTED_CHANGES`.
    fn accepted_changes(&self) -> &'static [&'static str];
    fn types(&self) -> Types;
    /// Opens a replica, and returns the last index that its database contains.
    fn open(&self, start: Start<'_>) -> Result<(Box<dyn AnyHarness>, Index), String>;
    fn check_invariant(&self, state: &dyn Any) -> Check;
    fn clients(&self) -> Box<dyn AnyClients + '_>;
}

/// The clients and the model of one build in one run.
pub(super) trait AnyClients {
    /// Sets the cluster's version, for which commands and replies are encoded from now on.
    fn set_version(&mut self, version: u32);
    /// Encodes the reply to an earlier command for that version.
    fn upgrade_reply(&self, reply: Vec<u8>) -> Vec<u8>;
    /// Returns the client's next command, and the version that the command needs.
    fn next(&mut self, client: u64, random: &mut Random) -> Result<(Bytes, u32), Violation>;
    /// Lets the client check its reply, and a later state.
    fn check(&mut self, client: u64, command: &[u8], reply: &[u8], state: &dyn Any) -> Check;
    /// Returns the model's reply, if there is a model.
    fn model_reply(&mut self, command: &[u8], at: Position) -> Result<Option<Bytes>, Violation>;
    fn has_model(&self) -> bool;
    fn describe_command(&self, command: &[u8]) -> String;
    fn describe_reply(&self, reply: &[u8]) -> String;
}

impl<M: StateMachine> AnyBuild for Build<M> {
    fn version(&self) -> u32 {
        M::STATE_VERSION
    }

    fn accepted_changes(&self) -> &'static [&'static str] {
        M::ACCEPTED_CHANGES
    }

    fn types(&self) -> Types {
        Types::stored::<M>()
    }

    fn open(&self, start: Start<'_>) -> Result<(Box<dyn AnyHarness>, Index), String> {
        let state = (self.open)(start.directory);
        let state = state.map_err(|error| format!("the database can't be opened: {error}"))?;
        let (harness, stored) = Harness::open(state, start.identity, start.disk, start.snapshot)?;
        Ok((Box::new(harness), stored))
    }

    fn check_invariant(&self, state: &dyn Any) -> Check {
        let result = (self.workload.invariant)(downcast(state));
        result.map_err(|says| Violation::found("invariant", says))
    }

    fn clients(&self) -> Box<dyn AnyClients + '_> {
        let model = self.workload.model.as_ref().map(|model| model());
        Box::new(Clients {
            workload: &self.workload,
            clients: BTreeMap::new(),
            model,
            layout: Layout::new(0, M::STATE_VERSION),
        })
    }
}

fn downcast<M: StateMachine>(state: &dyn Any) -> &M {
    state.downcast_ref().expect("the member runs this build")
}

struct Clients<'a, M: StateMachine> {
    workload: &'a Workload<M>,
    clients: BTreeMap<u64, Box<dyn Client<M>>>,
    model: Option<Box<Model<M>>>,
    layout: Layout,
}

impl<M: StateMachine> Clients<'_, M> {
    fn client(&mut self, number: u64) -> &mut dyn Client<M> {
        &mut **self.clients.entry(number).or_insert_with(|| (self.workload.clients)(number))
    }
}

impl<M: StateMachine> AnyClients for Clients<'_, M> {
    fn set_version(&mut self, version: u32) {
        self.layout = Layout::new(version, M::STATE_VERSION);
    }

    fn upgrade_reply(&self, reply: Vec<u8>) -> Vec<u8> {
        let value = self.layout.decode(|| codec::decode::<M::Reply>(&reply));
        value
            .and_then(|value| self.layout.run(|| codec::encode(&value, Vec::new())))
            .unwrap_or(reply)
    }

    fn next(&mut self, client: u64, random: &mut Random) -> Result<(Bytes, u32), Violation> {
        let command = self.client(client).next(random);
        let needed = match self.layout.downgrade(&command) {
            Downgrade::Lossy => M::STATE_VERSION,
            _ => M::required_version(&command),
        };
        Ok((self.layout.run(|| encode(&command, "a command"))?, needed))
    }

    fn check(&mut self, number: u64, command: &[u8], reply: &[u8], state: &dyn Any) -> Check {
        let command = self.layout.run(|| decode(command, "a command"))?;
        let reply = self.layout.run(|| decode(reply, "a reply"))?;

        let client = self.client(number);
        let result = client.replied(command, reply).and_then(|()| client.sees(downcast(state)));
        result.map_err(|problem| Violation::found("client", format!("client {number}: {problem}")))
    }

    fn model_reply(&mut self, command: &[u8], at: Position) -> Result<Option<Bytes>, Violation> {
        let Some(model) = &mut self.model else { return Ok(None) };
        let reply = model(self.layout.run(|| decode(command, "a command"))?, at);
        self.layout.run(|| encode(&reply, "the model's reply")).map(Some)
    }

    fn has_model(&self) -> bool {
        self.model.is_some()
    }

    fn describe_command(&self, command: &[u8]) -> String {
        self.layout.run(|| describe::<M::Command>(command))
    }

    fn describe_reply(&self, reply: &[u8]) -> String {
        self.layout.run(|| describe::<M::Reply>(reply))
    }
}
