//! How a program opens a node.

use super::Node;
use super::backup::Copies;
use super::extension::spawn_upgrade;
use super::join::server::answer_strangers;
use super::wait::Settings;
use super::watching::WATCHES_MAX;
use super::weak::WeakNode;
use crate::StateMachine;
use crate::cluster::status::Status;
use crate::config::Config;
use crate::config::edges::Edges;
use crate::driver::open::{Forming, Started, start};
use crate::driver::room::Room;
use crate::state::applier::AnyReplica;
use crate::state::replica::Replica;
use crate::storage::open::{OpenError, edges};
use std::marker::PhantomData;
use std::sync::Arc;
use tokio::sync::watch;

impl<S: StateMachine> Node<S> {
    /// Starts a member with this initial state, which a snapshot in its storage replaces. Returns
    /// once the storage is recovered and the member listens; it may not have found the others yet.
    ///
    /// A corrupt storage is repaired. If only other members have the corrupt entries, this may wait
    /// for one of them; a member without peers fails, and [`Recovery`](crate::Recovery) accepts the
    /// loss.
    ///
    /// # Errors
    /// When the settings, the storage or the address can't be used.
    pub async fn open(config: Config, state: S) -> Result<Self, OpenError> {
        Self::open_reporting(config, state, watch::Sender::default()).await
    }

    /// Like [`open`](Self::open). `progress` gets a status if the member waits for its peers to
    /// repair its log, or refuses to start because entries are lost.
    #[doc(hidden)]
    pub async fn open_reporting(
        config: Config,
        state: S,
        progress: watch::Sender<Status>,
    ) -> Result<Self, OpenError> {
        config.check().map_err(OpenError::Config)?;
        let edges = edges(&config.storage)?;
        Self::open_as(config, edges, (Forming::AsConfigured, progress), state).await
    }

    /// How often this node has found corruption since it was opened, by the kind of file: `log` or
    /// `snapshot`.
    #[must_use]
    pub fn corruptions(&self) -> Vec<(&'static str, u64)> {
        self.measures.corruptions().to_vec()
    }

    /// Starts a member like [`open`](Self::open), whatever [`Config::start`] says. If the member
    /// belongs to no cluster yet, it forms one with the others in the topology; otherwise it goes
    /// on. So a service can be started in the same way each time.
    ///
    /// If the member's disk was lost, the others refuse to form the cluster again, and it stops
    /// with [`Stop::Refused`](crate::Stop::Refused): open it with [`Start::Join`](crate::Start),
    /// and [add it](Self::change_members). The first start of any member that joins a cluster is
    /// like that. If the disks of all members are lost, they form a new cluster, which is empty.
    ///
    /// # Errors
    /// As for [`open`](Self::open).
    pub async fn open_or_form(config: Config, state: S) -> Result<Self, OpenError> {
        config.check().map_err(OpenError::Config)?;
        let edges = edges(&config.storage)?;
        Self::open_as(config, edges, (Forming::IfNew, watch::Sender::default()), state).await
    }

    /// Starts a member with another disk, clock, entropy or network than the machine's. Ignores
    /// [`Config::storage`].
    ///
    /// # Errors
    /// As for [`open`](Self::open).
    pub async fn open_with(config: Config, edges: Edges, state: S) -> Result<Self, OpenError> {
        Self::open_as(config, edges, (Forming::AsConfigured, watch::Sender::default()), state).await
    }

    async fn open_as(
        config: Config,
        edges: Edges,
        opening: (Forming, watch::Sender<Status>),
        state: S,
    ) -> Result<Self, OpenError> {
        let settings = Settings::of(&config);
        let (clock, entropy) = (Arc::clone(&edges.clock), Arc::clone(&edges.entropy));
        let room = Room::new(config.waiting_bytes_max);
        let cluster = config.cluster.clone();
        let links = config.topology.links.clone().into();
        let make = move |system| Box::new(Replica::new(state, system)) as Box<dyn AnyReplica>;
        let Started { me, requests, status, placement, stopped, led, system, strangers, measures } =
            start(config, edges, opening, Box::new(make)).await?;
        let copies = Arc::new(Copies { cluster, member: me, room: Room::new(1) });
        let node = Self {
            requests,
            status,
            placement,
            stopped,
            led,
            clock,
            entropy,
            system,
            room,
            copies,
            watches: Room::new(WATCHES_MAX),
            settings,
            measures,
            of: PhantomData,
        };
        tokio::task::spawn(answer_strangers(strangers, WeakNode::of(&node), links));
        spawn_upgrade(&node);
        Ok(node)
    }
}
