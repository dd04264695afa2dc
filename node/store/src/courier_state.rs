//! [`Couriers`]: the replicated state that a cluster keeps about the remote clusters with which it
//! exchanges bundles, and the [`Step`]s that change this state. Bundle files and encryption are in
//! `crate::courier`.

mod activity;
pub(crate) mod chunk;
pub mod error;
pub(crate) mod export;
pub mod history;
pub(crate) mod import;
pub(crate) mod limits;
pub mod policy;
mod queue;
mod served;
mod size;

use crate::legacy::Format;
use activity::{Activity, Event};
use chunk::{Delivery, Manifest, Origin};
use error::CourierError;
use history::{Basis, Checkpoint, History, Lineage, RemoteVersion, RequestInfo};
use holm_raft_core::bug;
use holm_state::collections::table::{Table, encoded_size};
use holm_state::collections::tree::Tree;
use holm_transport::PublicKey;
use import::{Host, Import, ImportChecks, ImportStatus, Imported, Verification};
use limits::Limit;
use policy::Policy;
use queue::Queue;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use served::{Details, Served};
use smol_str::SmolStr;
use std::ops::RangeInclusive;

/// A type that can be sent in a bundle. The trait is implemented for every cloneable serde type,
/// but postcard must be able to decode the type.
pub trait Payload: Clone + Serialize + DeserializeOwned {}

impl<T: Clone + Serialize + DeserializeOwned> Payload for T {}

/// The couriers of a cluster, to be stored in a field of its state machine.
///
/// `V` is the value type of the exported keys, `Q` the request type, and `A` the reply type. All
/// changes go through [`apply_checked`](Self::apply_checked), so every member holds the same
/// courier state. Cloning takes constant time, which keeps snapshots cheap.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "V: Payload, Q: Payload, A: Payload")]
#[serde(from = "StoredCouriers<V, Q, A>", into = "StoredCouriers<V, Q, A>")]
pub struct Couriers<V, Q, A> {
    by_name: Tree<String, Courier<V, Q, A>>,
    served: Served,
    /// Counts added couriers, removed couriers and switches of imported keys.
    changes: u64,
    event: Event,
}

/// The replicated state for one remote cluster: the imported keys, and the requests and replies in
/// both directions.
///
/// Invariant: the last number in `replies` is the number just before the first of `open_requests`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "V: Payload, Q: Payload, A: Payload")]
pub struct Courier<V, Q, A> {
    #[serde(rename = "terms")]
    policy: Policy,
    /// A random number. Together with the cluster's epoch, the number forms the `Origin`, which
    /// tells the remote cluster which history the exported revisions belong to.
    #[serde(rename = "drawn")]
    nonce: u64,
    /// The revision after which the next bundle starts, and the origin under which that revision
    /// was recorded. The revision is ignored if this cluster's origin has changed since.
    base: Option<(Origin, u64)>,
    /// This cluster's requests that have no reply yet, each with the origin under which it was
    /// made.
    #[serde(rename = "open")]
    open_requests: Queue<(Origin, Q)>,
    /// The latest replies to this cluster's requests. `None` marks a reply that the remote cluster
    /// has lost.
    #[serde(rename = "answers")]
    replies: Queue<Option<A>>,
    /// Replies to the remote cluster's requests, kept until the remote cluster confirms them.
    #[serde(rename = "unconfirmed")]
    unconfirmed_replies: Queue<Option<A>>,
    #[serde(rename = "held")]
    imported: Imported<V>,
    /// Former origins of the remote cluster that a reset has replaced.
    #[serde(rename = "retired")]
    retired_origins: Tree<Origin, ()>,
    /// The import in progress, or the last finished import.
    #[serde(rename = "taking")]
    import: Option<Import<V>>,
    /// The rollback checks for that import. `None` if [`Step::Take`] started the import.
    #[serde(skip)]
    verification: Option<Verification>,
    #[serde(skip)]
    lineage: Lineage,
    #[serde(skip)]
    activity: Activity<Q>,
}

/// A command for [`Couriers::apply`] or [`Couriers::apply_checked`]. All steps are idempotent
/// except requests and `Remove`, which need an idempotency key to be retried safely.
///
/// `RequestWithId`, `Checkpoint` and `TakeChecked` protect a courier against a rollback of either
/// cluster to an older copy of its data. These steps and `ReplaceKey` were added later than the
/// others, so propose them only once every member can decode them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Step<V, Q, A> {
    /// Adds a courier. Does nothing if the courier already exists with the same policy.
    Add {
        /// The local name for the remote cluster.
        name: String,
        /// The remote cluster's public key, and the prefixes to export and accept.
        terms: Policy,
        /// A random number from `Node::random`, which becomes part of the courier's [`Origin`].
        drawn: u64,
        /// Whether to replace the policy of an existing courier. Requests and imported keys are
        /// kept. If `gives` covers other keys than before, the next bundle has a new `Origin`,
        /// and the remote cluster must import it with a reset.
        replace: bool,
    },
    /// Removes a courier, together with its imported keys and replies.
    Remove {
        /// The courier's name.
        name: String,
        /// Whether to discard open requests. Without `force`, open requests block the removal.
        force: bool,
    },
    /// Queues a request for the remote cluster.
    Request {
        /// The courier's name.
        name: String,
        /// The cluster's current epoch, from `Node::epoch`.
        epoch: u64,
        /// The request.
        request: Q,
    },
    /// Records that a full bundle (one with all exported keys) was written with this manifest. A
    /// one-way courier gets no acknowledgements, so its later bundles start at the manifest's
    /// revision.
    Packed(Manifest),
    /// Imports one chunk of a bundle.
    Take {
        /// The cluster's current epoch, from `Node::epoch`.
        epoch: u64,
        /// The chunk and its position in the bundle.
        delivery: Delivery<V, Q, A>,
    },
    /// Like `Request`, but with a random id. A cluster that was rolled back reuses request numbers,
    /// and the id lets the remote cluster tell the new request from the old one. To retry with an
    /// idempotency key, even after a restore, propose the identical step again.
    RequestWithId {
        /// The courier's name.
        name: String,
        /// The cluster's current epoch, from `Node::epoch`.
        epoch: u64,
        /// A random number, from `Node::random`.
        id: u64,
        /// The request.
        request: Q,
    },
    /// Records the checkpoint of a bundle that is about to be exported.
    /// [`Contents::checkpoint`](crate::courier::Contents::checkpoint) creates this step.
    #[non_exhaustive]
    Checkpoint {
        /// The remote cluster's public key.
        to: PublicKey,
        /// The checkpoint.
        checkpoint: Checkpoint,
        /// This cluster's public key, if known.
        from: Option<PublicKey>,
    },
    /// Like `Take`, but also detects forks, and rejects a reset to a history that may be older.
    TakeChecked {
        /// The cluster's current epoch, from `Node::epoch`.
        epoch: u64,
        /// The chunk and its position in the bundle.
        delivery: Delivery<V, Q, A>,
        /// The bundle's history, from `Bundle::import_checked`.
        history: Option<History>,
        /// Whether a reset overrides [`CourierError::MaybeOlder`].
        force: bool,
        /// The proposer's wall clock, in milliseconds since the Unix epoch.
        now_ms: u64,
    },
    /// Replaces the remote cluster's public key. The prefixes, the imported keys, the requests and
    /// the replies are kept. The next bundle is a full one, and needs no reset.
    ReplaceKey {
        /// The courier's name.
        name: String,
        /// The new key.
        key: PublicKey,
    },
}

/// The result of a successful [`Step`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum StepReply {
    /// The courier's state now reflects the step.
    Changed,
    /// The request was queued under this number.
    Requested(u64),
    /// A chunk was imported. Holds the progress of the import.
    Taken(ImportStatus),
}

/// The outcome of a request to the remote cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome<A> {
    /// No request has this number.
    NotMade,
    /// No imported bundle has contained the reply yet.
    Open,
    /// The remote cluster has processed the request and sent this reply.
    Answered(A),
    /// The remote cluster may have processed the request, but the reply is unavailable: it was
    /// evicted from the stored replies, or the remote cluster has lost it.
    Forgotten,
}

/// The status of one courier.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Summary {
    /// The local name for the remote cluster.
    pub name: String,
    /// The remote cluster's public key, and the prefixes to export and accept.
    pub terms: Policy,
    /// The number of keys imported from the remote cluster.
    pub held_keys: u64,
    /// The remote cluster's revision of the imported keys.
    pub held_revision: u64,
    /// The export time of the imported keys by the remote cluster's clock, in milliseconds since
    /// the Unix epoch. `None` before the first import.
    pub packed_at_ms: Option<u64>,
    /// The local revision that the remote cluster has confirmed. For a one-way courier, the
    /// revision of the last full bundle.
    pub given_revision: u64,
    /// All requests up to this number have a reply.
    pub answered: u64,
    /// The number of requests that have no reply yet.
    pub open_requests: u64,
    /// The number of replies that the remote cluster has not confirmed.
    pub unconfirmed_answers: u64,
    /// Whether the remote cluster's latest bundle shows that this cluster was rolled back. The
    /// remote cluster then holds a state that this cluster has lost, and needs a reset.
    #[serde(default)]
    pub rolled_back: bool,
    /// The time at which the newest bundle was imported, by this cluster's clock, in milliseconds
    /// since the Unix epoch. Importing a bundle again does not change the time. `None` before the
    /// first [`Step::TakeChecked`].
    #[serde(default)]
    pub imported_at_ms: Option<u64>,
    /// The prefixes that the remote cluster exports, according to that bundle.
    #[serde(default)]
    pub remote_gives: Option<Vec<String>>,
    /// This cluster's public key: the recipient of that bundle, or else the sender of the latest
    /// export.
    #[serde(default)]
    pub own_key: Option<PublicKey>,
}

impl<V: Payload, Q: Payload, A: Payload> Couriers<V, Q, A> {
    /// Applies a committed command to the state of the couriers, which exchange keys and requests
    /// with air-gapped clusters through files. Unlike [`apply_checked`](Self::apply_checked),
    /// this method compares neither revisions nor values to detect a rollback.
    ///
    /// `serve` is called exactly once for each request from a remote cluster, in order, with the
    /// courier's policy. `serve` must check [`Policy::accepts`] itself. The callback returns the
    /// reply as `Ok` if the request took effect, and as `Err` if the request was rejected.
    ///
    /// # Errors
    /// See [`CourierError`].
    pub fn apply(
        &mut self,
        step: Step<V, Q, A>,
        mut serve: impl FnMut(&Policy, Q) -> Result<A, A>,
    ) -> Result<StepReply, CourierError> {
        // The ignored argument says whether the requester saw a state that this cluster has lost.
        let serve = &mut |policy: &Policy, request, _| serve(policy, request);

        // The rollback checks need the current revision and a way to compare values. This method
        // has neither, so pass placeholders that never signal a rollback: no bundle can acknowledge
        // a revision above `u64::MAX`, and all values compare as equal.
        let host = Host {
            revision: u64::MAX,
            is_equal: |_, _| true,
            // Answered requests are not kept, so nothing has to strip their values.
            outline: None,
            serve,
        };
        self.apply_with_host(step, host)
    }

    /// Like [`apply`](Self::apply), but also detects that a cluster was rolled back to an older
    /// copy of its data. `revision` is the current revision of the exported table. With each
    /// request, `serve` also receives a [`Basis`], which says whether the key revisions that the
    /// request expects (as in a compare-and-swap) belong to this cluster's current history.
    ///
    /// # Errors
    /// See [`CourierError`].
    pub fn apply_checked(
        &mut self,
        step: Step<V, Q, A>,
        revision: u64,
        mut serve: impl FnMut(&Policy, Q, Basis) -> Result<A, A>,
    ) -> Result<StepReply, CourierError>
    where
        V: PartialEq,
    {
        // Only the built-in store keeps its answered requests, which `outline` strips of values.
        let host = Host { revision, is_equal: V::eq, outline: None, serve: &mut serve };
        self.apply_with_host(step, host)
    }

    /// Takes the log message about the latest command, if operators should know of that command.
    pub(crate) const fn take_event(&mut self) -> Option<String> {
        self.event.0.take()
    }

    /// Applies the committed command `step`. `host` gives access to the state machine that owns the
    /// couriers.
    pub(crate) fn apply_with_host(
        &mut self,
        step: Step<V, Q, A>,
        host: Host<V, Q, A>,
    ) -> Result<StepReply, CourierError> {
        let format = step.format();
        let reply = self.dispatch(step, host)?;

        // From the first extended command on, the state includes the ids of served requests.
        if format == Format::Extended {
            self.served.details.get_or_insert_default();
        }
        Ok(reply)
    }

    /// Executes the command `step` on the courier that it names, or whose public key it carries.
    fn dispatch(
        &mut self,
        step: Step<V, Q, A>,
        host: Host<V, Q, A>,
    ) -> Result<StepReply, CourierError> {
        match step {
            Step::Add { name, terms: policy, drawn: nonce, replace } => {
                if !replace && self.get(&name).is_ok_and(|courier| courier.policy != policy) {
                    // The courier exists with a different policy.
                    return Err(CourierError::OtherTerms { name });
                }
                self.add(name, policy, nonce, self.format())?;
            }
            Step::Remove { name, force } => {
                let open = self.get(&name)?.open_requests.len();
                if open > 0 && !force {
                    return Err(CourierError::OpenRequests { name, open });
                }

                self.by_name.remove(&name);
                self.changes += 1;
                self.event.set(&name, "removed, with its imported keys");
            }
            Step::Request { name, epoch, request } => {
                return self.get_mut(&name)?.enqueue(epoch, request).map(StepReply::Requested);
            }
            Step::Packed(manifest) => {
                // A full bundle was written. If it counts as delivered, later bundles need only the
                // changes after its revision.
                let courier = self.get_mut(&self.name_for_key(manifest.to)?)?;
                if courier.assumes_arrival(&manifest) {
                    courier.base = Some((manifest.origin, manifest.revision));
                }
            }
            Step::Take { epoch, delivery } => {
                return self.import_chunk(epoch, delivery, None, host).map(StepReply::Taken);
            }
            Step::RequestWithId { name, epoch, id, request } => {
                let courier = self.get_mut(&name)?;
                let number = courier.enqueue(epoch, request)?;

                // The request may expect revisions of the keys imported so far. Record their
                // version, so that the remote cluster can tell whether it has lost that state.
                let info = RequestInfo { id, remote_version: courier.imported_version() };
                courier.lineage.requests.insert(number, info);
                return Ok(StepReply::Requested(number));
            }
            Step::Checkpoint { to, checkpoint, from } => {
                self.record_export(from, to, checkpoint, host.revision)?;
            }
            Step::TakeChecked { epoch, delivery, history, force, now_ms } => {
                let checks = Some(ImportChecks { history, force, now_ms });
                return self.import_chunk(epoch, delivery, checks, host).map(StepReply::Taken);
            }
            Step::ReplaceKey { name, key } => {
                let courier = self.get(&name)?;
                let policy = Policy { key, ..courier.policy.clone() };

                // The same nonce keeps the origin, so the remote cluster needs no reset.
                self.add(name, policy, courier.nonce, Format::Extended)?;
            }
        }

        Ok(StepReply::Changed)
    }

    /// Records the checkpoint (number and random id) of a bundle for the cluster with the key `to`.
    /// A rollback loses checkpoints, which reveals it. `from` is this cluster's key, if known, and
    /// `revision` is only logged.
    fn record_export(
        &mut self,
        from: Option<PublicKey>,
        to: PublicKey,
        checkpoint: Checkpoint,
        revision: u64,
    ) -> Result<(), CourierError> {
        let name = self.name_for_key(to)?;
        let courier = self.get_mut(&name)?;

        // A retry repeats the checkpoint, and must not be logged as another export.
        let is_new = courier.lineage.next(checkpoint.id) == checkpoint;
        courier.lineage.append(checkpoint)?;
        courier.activity.export_key = from.or(courier.activity.export_key);

        if is_new {
            self.event.set(&name, format_args!("exporting a bundle of revision {revision}"));
        }
        Ok(())
    }

    /// Returns the courier with this name.
    ///
    /// # Errors
    /// [`CourierError::NoSuchCourier`].
    pub fn get(&self, name: &str) -> Result<&Courier<V, Q, A>, CourierError> {
        self.by_name.get(name).ok_or_else(|| CourierError::NoSuchCourier { name: name.to_owned() })
    }

    /// Returns the status of all couriers, sorted by name. `epoch` is the cluster's current epoch.
    pub fn list(&self, epoch: u64) -> Vec<Summary> {
        self.by_name.iter().map(|(name, courier)| courier.summary(name, epoch)).collect()
    }

    /// Returns a counter that increases whenever imported keys may have changed. The counter is 0
    /// until the first courier is added.
    pub const fn changes(&self) -> u64 {
        self.changes
    }

    fn get_mut(&mut self, name: &str) -> Result<&mut Courier<V, Q, A>, CourierError> {
        self.by_name
            .get_mut(name)
            .ok_or_else(|| CourierError::NoSuchCourier { name: name.to_owned() })
    }

    /// Returns the name of the courier whose remote cluster has this public key.
    fn name_for_key(&self, key: PublicKey) -> Result<String, CourierError> {
        let mut entry = self.by_name.iter().find(|(_, courier)| courier.policy.key == key);
        bug!(CourierTrustsStrangers => entry = self.by_name.first());
        entry.map(|(name, _)| name.clone()).ok_or(CourierError::UnknownSender { key })
    }

    /// Returns the name of the courier that imports the bundles of the sender with this public key.
    ///
    /// # Errors
    /// [`CourierError::ReplacedKey`] or [`CourierError::UnknownSender`].
    pub fn name_for_sender(&self, key: PublicKey) -> Result<String, CourierError> {
        self.name_for_key(key).map_err(|unknown| {
            // A replaced key may have been stolen. Report it as such, because the error for an
            // unknown key would suggest trusting it.
            let mut couriers = self.by_name.iter();
            let former =
                couriers.find(|(_, courier)| courier.activity.replaced_keys.contains(&key));
            former.map_or(unknown, |(name, _)| CourierError::ReplacedKey { name: name.clone() })
        })
    }

    /// Returns `Extended` once such a command has been applied, which creates `served.details`.
    const fn format(&self) -> Format {
        if self.served.details.is_some() { Format::Extended } else { Format::Released }
    }

    /// Adds a courier, or replaces the policy of an existing courier and aborts its import in
    /// progress. `nonce` is the random number for a new `Origin`, the id of the exported history.
    fn add(
        &mut self,
        name: String,
        policy: Policy,
        nonce: u64,
        format: Format,
    ) -> Result<(), CourierError> {
        policy.check(&name)?;

        // Two couriers must not share a remote public key, because that key identifies a bundle's
        // sender.
        if let Some(name) = self.name_for_key(policy.key).ok().filter(|other| *other != name) {
            return Err(CourierError::KeyInUse { name });
        }

        let Some(courier) = self.by_name.get_mut(&name) else {
            Limit::Couriers.check(self.by_name.len() as u64 + 1)?;

            // The new value of the change counter also serves as the first generation of the
            // imported keys.
            self.changes += 1;
            self.event.set(&name, format_args!("added, with the key {}", policy.key));
            self.by_name.insert(name, Courier::new(policy, nonce, self.changes));
            return Ok(());
        };

        // A one-way courier carries no requests, so the open requests would never get a reply.
        if policy.one_way && courier.open_requests.len() > 0 {
            return Err(CourierError::OpenRequests { name, open: courier.open_requests.len() });
        }

        courier.prepare_for_policy(&policy, nonce, format);
        if policy != courier.policy {
            self.event.set(&name, format_args!("changed; its key is {}", policy.key));
            courier.policy = policy;
            courier.import = None;
        }
        Ok(())
    }
}

impl<V: Payload, Q: Payload, A: Payload> Courier<V, Q, A> {
    /// Creates a courier that has not exchanged any bundle yet.
    fn new(policy: Policy, nonce: u64, generation: u64) -> Self {
        Self {
            policy,
            nonce,
            base: None,
            open_requests: Queue::default(),
            replies: Queue::default(),
            unconfirmed_replies: Queue::default(),
            imported: Imported::new(generation),
            retired_origins: Tree::default(),
            import: None,
            verification: None,
            lineage: Lineage::default(),
            activity: Activity::default(),
        }
    }

    /// Makes the next bundle a full one if the change to `policy` requires that. `nonce` is a new
    /// random number.
    fn prepare_for_policy(&mut self, policy: &Policy, nonce: u64, format: Format) {
        // If the exported prefixes (`gives`) or the direction change, a bundle with only the latest
        // changes cannot bring the remote cluster's copy up to date. A new nonce starts a new
        // origin (history id), under which the remote cluster has confirmed nothing.
        let exports_same_keys = match format {
            Format::Released => policy.gives == self.policy.gives,
            Format::Extended => policy.exported_prefixes() == self.policy.exported_prefixes(),
        };
        if !exports_same_keys || policy.one_way != self.policy.one_way {
            self.nonce = nonce;
        }

        // Forget which revision the remote cluster has (`base`): that bundle may be encrypted for a
        // lost key, and its confirmation may have been forged with a stolen key.
        if format == Format::Extended && policy.key != self.policy.key {
            bug!(CourierNewKeyDropsReplica => self.imported = Imported::new(self.generation()));
            self.activity.replace_key(self.policy.key, policy.key);
            self.base = None;
        }
    }

    /// Returns the remote cluster's public key, and the prefixes to export and accept.
    pub const fn policy(&self) -> &Policy {
        &self.policy
    }

    /// Returns the keys imported from the remote cluster, with the remote cluster's revisions.
    pub const fn imported_keys(&self) -> &Table<SmolStr, V> {
        &self.imported.keys
    }

    /// Returns the generation of the imported keys. The generation increases when a reset replaces
    /// the keys with those of another history of the remote cluster, for example after a restore
    /// there. Revisions of different generations are not comparable.
    pub const fn generation(&self) -> u64 {
        self.imported.generation
    }

    /// Returns the outcome of the request with this number. Requests are numbered from 1, and leave
    /// `open_requests` when their replies arrive. Only the latest replies are kept.
    pub fn outcome(&self, request: u64) -> Outcome<A> {
        match self.replies.get(request) {
            Some(Some(reply)) => Outcome::Answered(reply.clone()),
            _ if request == 0 || request > self.open_requests.last() => Outcome::NotMade,
            _ if request > self.open_requests.dropped() => Outcome::Open,
            // The reply was evicted here, or the remote cluster has lost it (a stored `None`).
            _ => Outcome::Forgotten,
        }
    }

    /// Returns the numbers of the open requests, and of the answered requests whose replies are
    /// still kept.
    pub const fn request_numbers(&self) -> RangeInclusive<u64> {
        self.replies.dropped() + 1..=self.open_requests.last()
    }

    /// Returns the open request with this number. The built-in store also keeps its latest answered
    /// requests, without their values.
    pub fn request(&self, number: u64) -> Option<&Q> {
        let open = self.open_requests.get(number).map(|(_, request)| request);
        open.or_else(|| self.activity.outlines.get(number))
    }

    /// Returns the prefixes that the remote cluster exports. See [`Summary::remote_gives`].
    pub fn remote_gives(&self) -> Option<&[String]> {
        self.activity.last_import.as_ref().map(|import| &import.gives[..])
    }

    /// Returns whether a bundle from the remote cluster has been imported.
    pub const fn has_imported(&self) -> bool {
        self.imported.origin.is_some()
    }

    /// Returns the courier's status. "Held" means imported, and "given" means exported.
    fn summary(&self, name: &str, epoch: u64) -> Summary {
        let Activity { last_import, export_key, .. } = &self.activity;
        let last_import = last_import.as_ref();
        let packed_at_ms = last_import.map_or(self.imported.packed_at_ms, |last| last.packed_at_ms);

        Summary {
            name: name.to_owned(),
            terms: self.policy.clone(),
            held_keys: self.imported.keys.len() as u64,
            held_revision: self.imported.keys.revision(),
            packed_at_ms: self.has_imported().then_some(packed_at_ms),
            given_revision: self.base_revision(epoch),
            // Requests leave the queue when their replies arrive.
            answered: self.open_requests.dropped(),
            open_requests: self.open_requests.len(),
            unconfirmed_answers: self.unconfirmed_replies.len(),
            rolled_back: self.lineage.is_rolled_back,
            imported_at_ms: last_import.map(|last| last.imported_at_ms),
            remote_gives: self.remote_gives().map(<[String]>::to_vec),
            own_key: last_import.map(|last| last.to).or(*export_key),
        }
    }

    /// Queues a request for the remote cluster, subject to the size limits. Returns the request's
    /// number.
    fn enqueue(&mut self, epoch: u64, request: Q) -> Result<u64, CourierError> {
        if self.policy.one_way {
            bug!(CourierQueuesOneWay => return Ok(1));
            return Err(CourierError::OneWay);
        }

        // The remote cluster deduplicates requests by number and origin, the id of this cluster's
        // history. A request keeps its origin, so that a restore cannot make it take effect twice.
        let request = (self.origin(epoch), request);
        let bytes = encoded_size(&request) as u64;
        Limit::ItemBytes.check(bytes)?;
        Limit::Requests.check(self.open_requests.len() + 1)?;
        Limit::RequestBytes.check(self.open_requests.bytes() + bytes)?;

        self.open_requests.push(request);
        Ok(self.open_requests.last())
    }

    /// Returns whether an exported bundle counts as delivered without an acknowledgement. A one-way
    /// courier gets no acknowledgements, so it assumes that a full bundle arrives.
    fn assumes_arrival(&self, manifest: &Manifest) -> bool {
        bug!(CourierAssumesArrival => return true);
        bug!(CourierForgetsFullExport => return false);
        self.policy.one_way && manifest.is_full()
    }

    /// Identifies the version of the remote cluster's state that this cluster has imported: by the
    /// checkpoint of the last imported bundle if it had one, otherwise by origin and revision.
    fn imported_version(&self) -> RemoteVersion {
        match (self.lineage.imported_checkpoint(), self.imported.origin) {
            (Some(checkpoint), _) => RemoteVersion::Checkpoint(checkpoint),
            (None, Some(origin)) => RemoteVersion::Revision(origin, self.imported.keys.revision()),
            (None, None) => RemoteVersion::Nothing,
        }
    }

    /// Returns the id of this cluster's current history, as exported bundles state it. A restore or
    /// recovery changes `epoch`, and a new setup of the courier changes the nonce.
    fn origin(&self, mut epoch: u64) -> Origin {
        bug!(CourierIgnoresEpoch => epoch = 0);
        Origin { nonce: self.nonce, epoch }
    }

    /// Returns the revision after which the next exported bundle starts, or 0 if the bundle must
    /// contain all exported keys. The stored base revision is ignored if this cluster's origin has
    /// changed.
    fn base_revision(&self, epoch: u64) -> u64 {
        let base = self.base.filter(|(origin, _)| *origin == self.origin(epoch));
        // After a rollback, the remote cluster needs a full bundle for its reset.
        base.filter(|_| !self.lineage.is_rolled_back).map_or(0, |(_, revision)| revision)
    }
}

impl<V, Q, A> Default for Couriers<V, Q, A> {
    fn default() -> Self {
        Self {
            by_name: Tree::default(),
            served: Served::default(),
            changes: 0,
            event: Event::default(),
        }
    }
}

/// The snapshot format of [`Couriers`]. `Second` is written only in the extended [`Format`].
/// Decoding fails for any variant that a later build has added.
#[derive(Serialize, Deserialize)]
#[serde(bound = "V: Payload, Q: Payload, A: Payload")]
enum StoredCouriers<V, Q, A> {
    First(Common<V, Q, A>),
    /// Adds the fields that a [`Courier`] skips in its own serialization, ordered by courier name.
    Second(Common<V, Q, A>, Details, Vec<(Lineage, Option<Verification>, Activity<Q>)>),
}

#[derive(Serialize, Deserialize)]
#[serde(bound = "V: Payload, Q: Payload, A: Payload")]
struct Common<V, Q, A> {
    by_name: Tree<String, Courier<V, Q, A>>,
    served: Tree<Origin, u64>,
    changes: u64,
}

impl<V: Payload, Q: Payload, A: Payload> From<Couriers<V, Q, A>> for StoredCouriers<V, Q, A> {
    /// Chooses the snapshot format: `First`, until an extended command has created
    /// `served.details`. `Second` appends the newer fields.
    fn from(Couriers { by_name, served, changes, .. }: Couriers<V, Q, A>) -> Self {
        let common = Common { by_name, served: served.highest, changes };
        let Some(details) = served.details else { return Self::First(common) };

        let skipped_fields = common.by_name.values().map(|courier| {
            (courier.lineage.clone(), courier.verification.clone(), courier.activity.clone())
        });
        let skipped_fields = skipped_fields.collect();
        Self::Second(common, details, skipped_fields)
    }
}

impl<V: Payload, Q: Payload, A: Payload> From<StoredCouriers<V, Q, A>> for Couriers<V, Q, A> {
    /// Restores the couriers from either snapshot format.
    fn from(stored: StoredCouriers<V, Q, A>) -> Self {
        let (Common { mut by_name, served, changes }, details, skipped_fields) = match stored {
            StoredCouriers::First(common) => (common, None, Vec::new()),
            StoredCouriers::Second(common, details, skipped_fields) => {
                (common, Some(details), skipped_fields)
            }
        };

        // The fields that a courier's own encoding skips are listed in the order of `by_name`. The
        // first format has none, so they start empty.
        let mut skipped_fields = skipped_fields.into_iter();
        by_name.for_each_mut(|courier| {
            let (lineage, verification, activity) = skipped_fields.next().unwrap_or_default();
            courier.lineage = lineage;
            courier.verification = verification;
            courier.activity = activity;
        });

        let served = Served { highest: served, details };
        Self { by_name, served, changes, event: Event::default() }
    }
}
