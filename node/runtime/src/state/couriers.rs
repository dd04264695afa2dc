//! [`Couriers`]: what a cluster replicates about the clusters that it exchanges bundles with, and
//! the [`Step`]s that change it. Files and keys are not here, but in `crate::courier`.

mod admit;
mod held;
pub(crate) mod history;
pub(crate) mod limits;
mod lineage;
pub(crate) mod pack;
pub(crate) mod piece;
mod queue;
pub(crate) mod refusal;
mod served;
mod stored;
pub(crate) mod take;
pub(crate) mod terms;

use crate::state::table::{Table, size};
use crate::state::tree::Tree;
use admit::Checks;
use held::Imported;
use history::{Basis, Checkpoint, History, RequestInfo, Seen};
use holm_raft_core::bug;
use holm_transport::PublicKey;
use limits::Limit;
use lineage::Lineage;
use piece::{Delivery, Manifest, Origin};
use queue::Queue;
use refusal::Refusal;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use served::Served;
use smol_str::SmolStr;
use stored::Stored;
use take::{Host, Taken, Taking, Verification};
use terms::Terms;

/// What can travel in a bundle. Postcard must be able to decode it.
pub trait Cargo: Clone + Serialize + DeserializeOwned {}

impl<T: Clone + Serialize + DeserializeOwned> Cargo for T {}

/// The couriers of a cluster, for a field of its state machine. They carry keys with values `V`,
/// requests `Q` and answers `A`. A clone takes the same time whatever they hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "V: Cargo, Q: Cargo, A: Cargo")]
#[serde(from = "Stored<V, Q, A>", into = "Stored<V, Q, A>")]
pub struct Couriers<V, Q, A> {
    by_name: Tree<String, Courier<V, Q, A>>,
    served: Served,
    /// Counts the couriers that were added and removed, and the switches of held keys.
    changes: u64,
}

/// What a cluster knows of one other cluster.
///
/// Invariant: `answers` ends with the number before the first of `open`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "V: Cargo, Q: Cargo, A: Cargo")]
pub struct Courier<V, Q, A> {
    terms: Terms,
    /// With the cluster's epoch, this is the origin of its bundles.
    drawn: u64,
    /// The revision after which the next bundle begins, if it still has this origin.
    base: Option<(Origin, u64)>,
    /// Requests without an answer, each with the origin under which it was made.
    open: Queue<(Origin, Q)>,
    /// The latest answers to this side's requests; `None` where the other side has lost one.
    answers: Queue<Option<A>>,
    /// Answers to the other side's requests, until it confirms them.
    unconfirmed: Queue<Option<A>>,
    held: Imported<V>,
    /// Origins of the other side that a reset has replaced.
    retired: Tree<Origin, ()>,
    /// The bundle that is being taken, or was taken last.
    taking: Option<Taking<V>>,
    /// The checks of that bundle; `None` if a [`Step::Take`] has begun it.
    #[serde(skip)]
    verification: Option<Verification>,
    #[serde(skip)]
    lineage: Lineage,
}

/// A command for [`Couriers::apply`]. Only requests and `Remove` need an idempotency key to be
/// proposed again safely.
///
/// `RequestWithId`, `Checkpoint` and `TakeChecked` protect a courier against a rollback of either
/// side. Version 0.1.1 can't decode them: propose them only once no member runs that version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Step<V, Q, A> {
    /// Adds a courier, unless it is there with these terms.
    Add {
        /// This side's name for the other one.
        name: String,
        /// What may cross.
        terms: Terms,
        /// A random number, from `Node::random`.
        drawn: u64,
        /// Whether these terms replace others. Requests and held keys stay. With other `gives`,
        /// the next bundle has a new origin.
        replace: bool,
    },
    /// Removes a courier, with the keys and answers that it has brought.
    Remove {
        /// Its name.
        name: String,
        /// Whether to give up its open requests.
        force: bool,
    },
    /// Makes a request to the other side.
    Request {
        /// The courier's name.
        name: String,
        /// From `Node::epoch`.
        epoch: u64,
        /// The request.
        request: Q,
    },
    /// Says that this whole bundle was written. One way, later bundles begin where it ends.
    Packed(Manifest),
    /// Takes a piece of a bundle.
    Take {
        /// From `Node::epoch`.
        epoch: u64,
        /// The piece.
        delivery: Delivery<V, Q, A>,
    },
    /// `Request`, for a request that stays distinct from one that had its number before a rollback.
    /// To retry it with an idempotency key, also after a restore, propose the same step again.
    RequestWithId {
        /// The courier's name.
        name: String,
        /// From `Node::epoch`.
        epoch: u64,
        /// A random number, from `Node::random`.
        id: u64,
        /// The request.
        request: Q,
    },
    /// Records the checkpoint of a bundle. `Contents::checkpoint` makes this step.
    #[non_exhaustive]
    Checkpoint {
        /// The key of the other side.
        to: PublicKey,
        /// The checkpoint.
        checkpoint: Checkpoint,
    },
    /// `Take`, which also detects forks, and refuses a reset to a history that may be older.
    TakeChecked {
        /// From `Node::epoch`.
        epoch: u64,
        /// The piece.
        delivery: Delivery<V, Q, A>,
        /// From `Bundle::take_checked`.
        history: Option<History>,
        /// Whether a reset overrides [`Refusal::MaybeOlder`].
        force: bool,
    },
}

impl<V, Q, A> Step<V, Q, A> {
    /// The equivalent step of version 0.1.1, if there is one.
    pub(crate) fn downgraded(self) -> Self {
        match self {
            Self::RequestWithId { name, epoch, request, .. } => {
                Self::Request { name, epoch, request }
            }
            Self::TakeChecked { epoch, delivery, .. } => Self::Take { epoch, delivery },
            other => other,
        }
    }
}

/// What a [`Step`] did.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Done {
    /// The courier is as the step says.
    Changed,
    /// The request waits under this number.
    Requested(u64),
    /// The bundle is taken this far.
    Taken(Taken),
}

/// What became of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome<A> {
    /// No request has this number.
    NotMade,
    /// No bundle has brought its answer yet.
    Open,
    /// The other side has served it, with this answer.
    Answered(A),
    /// The other side may have served it, but the answer is too old, or was lost in a reset.
    Forgotten,
}

/// A courier in figures.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Summary {
    /// This side's name for the other one.
    pub name: String,
    /// What may cross.
    pub terms: Terms,
    /// The number of the other side's keys that are held here.
    pub held_keys: u64,
    /// Their revision.
    pub held_revision: u64,
    /// When they were packed, by the other side's clock; `None` before the first bundle.
    pub packed_at_ms: Option<u64>,
    /// The revision of this side that the other one has confirmed; one way, that of the last whole
    /// bundle.
    pub given_revision: u64,
    /// Requests up to this number are answered.
    pub answered: u64,
    /// The number of requests after them.
    pub open_requests: u64,
    /// The number of answers that the other side has not confirmed.
    pub unconfirmed_answers: u64,
    /// Whether the other side's latest bundle shows that this cluster was rolled back: the other
    /// side holds a state that is unknown here, and needs a reset.
    #[serde(default)]
    pub rolled_back: bool,
}

impl<V: Cargo, Q: Cargo, A: Cargo> Couriers<V, Q, A> {
    /// Applies a step. `serve` gets each request of another side once, in order, with the terms of
    /// its courier; it has to check [`Terms::accepts`] itself. It returns the answer: as `Ok` if
    /// the request took effect, as `Err` if it was refused.
    ///
    /// # Errors
    /// See [`Refusal`].
    pub fn apply(
        &mut self,
        step: Step<V, Q, A>,
        mut serve: impl FnMut(&Terms, Q) -> Result<A, A>,
    ) -> Result<Done, Refusal> {
        let serve = &mut |terms: &Terms, request, _| serve(terms, request);
        self.apply_in(step, Host { revision: u64::MAX, is_equal: |_, _| true, serve })
    }

    /// The same with all checks for rollbacks. `revision` is that of the table with the given keys.
    /// `serve` also gets the [`Basis`] of each request, which matters if requests expect revisions.
    ///
    /// # Errors
    /// See [`Refusal`].
    pub fn apply_checked(
        &mut self,
        step: Step<V, Q, A>,
        revision: u64,
        mut serve: impl FnMut(&Terms, Q, Basis) -> Result<A, A>,
    ) -> Result<Done, Refusal>
    where
        V: PartialEq,
    {
        self.apply_in(step, Host { revision, is_equal: V::eq, serve: &mut serve })
    }

    fn apply_in(&mut self, step: Step<V, Q, A>, host: Host<V, Q, A>) -> Result<Done, Refusal> {
        let is_checked = matches!(
            step,
            Step::RequestWithId { .. } | Step::Checkpoint { .. } | Step::TakeChecked { .. }
        );
        let done = self.dispatch(step, host)?;
        if is_checked {
            self.served.details.get_or_insert_default();
        }
        Ok(done)
    }

    fn dispatch(&mut self, step: Step<V, Q, A>, host: Host<V, Q, A>) -> Result<Done, Refusal> {
        match step {
            Step::Add { name, terms, drawn, replace } => {
                if !replace && self.get(&name).is_ok_and(|courier| courier.terms != terms) {
                    return Err(Refusal::OtherTerms { name });
                }
                self.add(name, terms, drawn)?;
            }
            Step::Remove { name, force } => {
                let open = self.get(&name)?.open.len();
                if open > 0 && !force {
                    return Err(Refusal::OpenRequests { name, open });
                }
                self.by_name.remove(&name);
                self.changes += 1;
            }
            Step::Request { name, epoch, request } => {
                return self.get_mut(&name)?.request(epoch, request).map(Done::Requested);
            }
            Step::Packed(manifest) => {
                let courier = self.get_mut(&self.name_of(manifest.to)?)?;
                let mut counts = courier.terms.one_way && manifest.since == 0;
                bug!(CourierAssumesArrival => counts = true);
                if counts {
                    courier.base = Some((manifest.origin, manifest.revision));
                }
            }
            Step::Take { epoch, delivery } => {
                return self.take(epoch, delivery, None, host).map(Done::Taken);
            }
            Step::RequestWithId { name, epoch, id, request } => {
                let courier = self.get_mut(&name)?;
                let number = courier.request(epoch, request)?;
                courier.lineage.requests.insert(number, RequestInfo { id, seen: courier.seen() });
                return Ok(Done::Requested(number));
            }
            Step::Checkpoint { to, checkpoint } => {
                self.get_mut(&self.name_of(to)?)?.lineage.append(checkpoint)?;
            }
            Step::TakeChecked { epoch, delivery, history, force } => {
                let checks = Some(Checks { history, force });
                return self.take(epoch, delivery, checks, host).map(Done::Taken);
            }
        }
        Ok(Done::Changed)
    }

    /// The courier with this name.
    ///
    /// # Errors
    /// [`Refusal::NoSuchCourier`].
    pub fn get(&self, name: &str) -> Result<&Courier<V, Q, A>, Refusal> {
        self.by_name.get(name).ok_or_else(|| Refusal::NoSuchCourier { name: name.to_owned() })
    }

    /// All couriers, by name, in a cluster with this epoch.
    pub fn list(&self, epoch: u64) -> Vec<Summary> {
        let summary = |(name, courier): (&String, &Courier<V, Q, A>)| Summary {
            name: name.clone(),
            terms: courier.terms.clone(),
            held_keys: courier.held.keys.len() as u64,
            held_revision: courier.held.keys.revision(),
            packed_at_ms: courier.held.origin.map(|_| courier.held.packed_at_ms),
            given_revision: courier.base(epoch),
            answered: courier.open.dropped(),
            open_requests: courier.open.len(),
            unconfirmed_answers: courier.unconfirmed.len(),
            rolled_back: courier.lineage.is_rolled_back,
        };
        self.by_name.iter().map(summary).collect()
    }

    /// Grows whenever held keys may have changed; 0 until the first courier is added.
    pub const fn changes(&self) -> u64 {
        self.changes
    }

    fn get_mut(&mut self, name: &str) -> Result<&mut Courier<V, Q, A>, Refusal> {
        self.by_name.get_mut(name).ok_or_else(|| Refusal::NoSuchCourier { name: name.to_owned() })
    }

    fn name_of(&self, key: PublicKey) -> Result<String, Refusal> {
        let mut found = self.by_name.iter().find(|(_, courier)| courier.terms.key == key);
        bug!(CourierTrustsStrangers => found = self.by_name.first());
        found.map(|(name, _)| name.clone()).ok_or(Refusal::UnknownSender { key })
    }

    fn add(&mut self, name: String, terms: Terms, drawn: u64) -> Result<(), Refusal> {
        terms.check(&name)?;
        if let Some(name) = self.name_of(terms.key).ok().filter(|other| *other != name) {
            return Err(Refusal::KeyInUse { name });
        }
        let Some(courier) = self.by_name.get_mut(&name) else {
            Limit::Couriers.check(self.by_name.len() as u64 + 1)?;
            self.changes += 1;
            self.by_name.insert(name, Courier::new(terms, drawn, self.changes));
            return Ok(());
        };
        if terms.one_way && courier.open.len() > 0 {
            return Err(Refusal::OpenRequests { name, open: courier.open.len() });
        }
        // The other side's copy can't be brought up to date by revisions any more.
        if (&terms.gives, terms.one_way) != (&courier.terms.gives, courier.terms.one_way) {
            courier.drawn = drawn;
        }
        if terms != courier.terms {
            (courier.terms, courier.taking) = (terms, None);
        }
        Ok(())
    }
}

impl<V: Cargo, Q: Cargo, A: Cargo> Courier<V, Q, A> {
    fn new(terms: Terms, drawn: u64, generation: u64) -> Self {
        Self {
            terms,
            drawn,
            base: None,
            open: Queue::default(),
            answers: Queue::default(),
            unconfirmed: Queue::default(),
            held: Imported::new(generation),
            retired: Tree::default(),
            taking: None,
            verification: None,
            lineage: Lineage::default(),
        }
    }

    /// What may cross.
    pub const fn terms(&self) -> &Terms {
        &self.terms
    }

    /// The keys that the other side has given, under its revisions.
    pub const fn held(&self) -> &Table<SmolStr, V> {
        &self.held.keys
    }

    /// Grows when the held keys begin anew, with another origin. Revisions of two generations
    /// can't be compared.
    pub const fn generation(&self) -> u64 {
        self.held.generation
    }

    /// What became of the request with this number.
    pub fn outcome(&self, request: u64) -> Outcome<A> {
        match self.answers.get(request) {
            Some(Some(answer)) => Outcome::Answered(answer.clone()),
            _ if request == 0 || request > self.open.last() => Outcome::NotMade,
            _ if request > self.open.dropped() => Outcome::Open,
            _ => Outcome::Forgotten,
        }
    }

    fn request(&mut self, epoch: u64, request: Q) -> Result<u64, Refusal> {
        bug!(CourierQueuesOneWay => if self.terms.one_way { return Ok(1) });
        if self.terms.one_way {
            return Err(Refusal::OneWay);
        }
        let request = (self.origin(epoch), request);
        let bytes = size(&request) as u64;
        Limit::ItemBytes.check(bytes)?;
        Limit::Requests.check(self.open.len() + 1)?;
        Limit::RequestBytes.check(self.open.bytes() + bytes)?;
        self.open.push(request);
        Ok(self.open.last())
    }

    /// The state of the other side that is held now.
    fn seen(&self) -> Seen {
        match (self.lineage.held_checkpoint(), self.held.origin) {
            (Some(checkpoint), _) => Seen::Checkpoint(checkpoint),
            (None, Some(origin)) => Seen::Revision(origin, self.held.keys.revision()),
            (None, None) => Seen::Nothing,
        }
    }

    fn origin(&self, mut epoch: u64) -> Origin {
        bug!(CourierIgnoresEpoch => epoch = 0);
        Origin { drawn: self.drawn, epoch }
    }

    fn base(&self, epoch: u64) -> u64 {
        let base = self.base.filter(|(origin, _)| *origin == self.origin(epoch));
        // After a rollback the other side needs a whole bundle for its reset.
        base.filter(|_| !self.lineage.is_rolled_back).map_or(0, |(_, revision)| revision)
    }
}

impl<V, Q, A> Default for Couriers<V, Q, A> {
    fn default() -> Self {
        Self { by_name: Tree::default(), served: Served::default(), changes: 0 }
    }
}
