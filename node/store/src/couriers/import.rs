//! Import of a bundle, with one chunk per log entry. The first chunk decides whether the bundle is
//! admitted. Keys are staged and then become visible atomically at one index. Replies and requests
//! follow.
//!
//! The progress of an import is part of the replicated state. Therefore any chunk may be proposed
//! twice, and an interrupted import can resume through any member.

use super::activity::ImportRecord;
use super::chunk::{Chunk, Delivery, KeyChange, Manifest, NewOrigin, Origin, Receipt};
use super::error::CourierError;
use super::history::{Ancestry, Basis, Chain, History, RemoteVersion};
use super::limits::{CHECKPOINTS_KEPT, Limit, REPLIES_KEPT};
use super::policy::Policy;
use super::queue::Queue;
use super::served::Served;
use super::{Courier, Couriers, Payload};
use holm_raft_core::bug;
use holm_state::collections::table::{Table, encoded_size};
use serde::{Deserialize, Serialize};
use smol_str::SmolStr;
use std::cmp::Ordering;
use std::ops::Bound::{self, Excluded, Unbounded};

/// The progress of a bundle's import, and the changes that the import has made so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ImportStatus {
    /// The courier's name.
    pub name: String,
    /// The number of the chunk that is needed next, or `None` if the import is complete.
    pub next: Option<u64>,
    /// Whether the import replaced keys of another origin or history.
    pub reset: bool,
    /// The number of imported keys written or removed.
    pub keys: u64,
    /// The number of the bundle's requests that took effect.
    pub requests: u64,
    /// The number of the bundle's requests that were rejected.
    pub refused: u64,
    /// The number of new replies in the bundle.
    pub answers: u64,
}

/// The state of an import that has started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "V: Payload")]
pub(super) struct Import<V> {
    bundle: u64,
    manifest: Manifest,
    /// The copy of the imported keys that the bundle's changes are applied to. `None` once the copy
    /// has replaced the imported keys, or if the bundle's keys are not newer than those.
    pub(super) staged: Option<Staged<V>>,
    is_switched: bool,
    #[serde(rename = "taken")]
    status: ImportStatus,
}

/// The state for verifying a bundle's chunks, in an import that `Step::TakeChecked` started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Verification {
    pub(super) history: Option<History>,
    pub(super) ancestry: Ancestry,
    /// The version of this cluster's state that the sender had imported at export time. Used for
    /// the requests that have no version of their own in the bundle's history.
    pub(super) remote_version: RemoteVersion,
    /// Set if checkpoints cannot show that a full bundle continues the imported keys, so that the
    /// keys themselves are compared. The value is the action if a key differs: `Ok` replaces the
    /// imported keys (a reset), and `Err` rejects the bundle.
    pub(super) on_difference: Option<Result<(), CourierError>>,
    /// Whether the switch is a reset within the same origin.
    pub(super) is_fork: bool,
    /// The record of the bundle, which is kept if the bundle is new or causes a reset.
    record: ImportRecord,
    /// Whether the bundle is newer than all imported bundles.
    is_new: bool,
}

/// The interface to the state machine that owns the couriers.
pub(crate) struct Host<'a, V, Q, A> {
    /// The current revision of the state machine's own keys.
    pub(crate) revision: u64,
    pub(crate) is_equal: fn(&V, &V) -> bool,
    /// Copies a request without its values. If `None`, answered requests are not kept.
    pub(crate) outline: Option<fn(&Q) -> Q>,
    pub(crate) serve: &'a mut dyn FnMut(&Policy, Q, Basis) -> Result<A, A>,
}

impl Verification {
    /// Handles a key that differs between the imported copy and a bundle although the two should
    /// agree, which means that the sender's history has forked. If `on_difference` is `Ok`, marks
    /// the import as a fork; if it is `Err`, returns that error; if it is unset, does nothing.
    fn handle_difference(&mut self) -> Result<(), CourierError> {
        self.is_fork |= self.on_difference.clone().transpose()?.is_some();
        Ok(())
    }
}

impl<V: Payload, Q: Payload, A: Payload> Couriers<V, Q, A> {
    /// Imports one chunk of a bundle, and returns the progress of the import. A chunk that was
    /// already imported changes nothing, and a chunk that arrives too early is rejected.
    ///
    /// The chunks arrive in this order: the manifest; keys, which are staged in a copy; `Switch`,
    /// which makes the copy visible; replies; requests; `End`.
    pub(super) fn import_chunk(
        &mut self,
        epoch: u64,
        delivery: Delivery<V, Q, A>,
        checks: Option<ImportChecks>,
        mut host: Host<V, Q, A>,
    ) -> Result<ImportStatus, CourierError> {
        let Delivery { from, bundle, number, new_origin, piece: chunk } = delivery;
        let name = self.name_for_sender(from)?;
        let courier = self.by_name.get_mut(&name).expect("the name was just looked up");
        // The status of an earlier import of the same bundle, if any.
        let progress = courier.import.as_ref().filter(|import| import.bundle == bundle);
        let progress = progress.map(|import| import.status.clone());
        if let Chunk::Begin(manifest) = &chunk {
            let incoming =
                IncomingBundle { name: &name, manifest, new_origin, checks: checks.as_ref() };
            let admission = courier.admit(&incoming)?;
            // Start a new import, unless this bundle is partly imported and can resume.
            if progress.as_ref().is_none_or(|status| status.next.is_none()) {
                let before = (courier.activity.last_import.clone(), courier.imported.packed_at_ms);
                let status =
                    courier.begin_import(&incoming, admission, bundle, (epoch, host.revision));
                // A new bundle without new data is complete after its manifest.
                let after = (courier.activity.last_import.clone(), courier.imported.packed_at_ms);
                if status.next.is_none() && before != after {
                    self.event.set_imported(&status, manifest.revision);
                }
                return Ok(status);
            }
        }
        let mut import = match progress {
            // The import is complete, or this chunk is a duplicate.
            Some(status) if status.next.is_none_or(|next| number < next) => return Ok(status),
            // Take the import out of the courier. It is put back only on success, so any error
            // below aborts the import and frees the staged keys.
            Some(status) if status.next == Some(number) => {
                courier.import.take().expect("an import is in progress")
            }
            // An earlier chunk is missing, or the import of another bundle has started.
            _ => return Err(CourierError::Interrupted),
        };
        import.status.next = Some(number + 1);
        let revision = import.manifest.revision;
        match (chunk, import.is_switched) {
            (Chunk::Keys(keys), false) => courier.stage(keys, &mut import, host.is_equal)?,
            (Chunk::Switch, false) => {
                // The new value of the change counter becomes the keys' generation if the bundle
                // replaces them.
                self.changes += 1;
                courier.switch(&mut import, self.changes)?;
                courier.confirm(epoch, &import.manifest);
                if import.status.reset {
                    self.event.set(&name, format_args!("reset to the keys of revision {revision}"));
                }
            }
            (Chunk::Answers(replies), true) => {
                // Replies count only if the bundle acknowledges this cluster's current history.
                if courier.receipt(epoch, &import.manifest).is_some() {
                    import.status.answers += courier.store_replies(replies, host.outline);
                }
            }
            (Chunk::Requests(requests), true) if !courier.policy.one_way => {
                courier.serve(requests, epoch, &mut self.served, &mut host, &mut import.status)?;
            }
            (Chunk::End, true) => {
                import.status.next = None;
                if courier.has_news(&import.status) {
                    self.event.set_imported(&import.status, revision);
                }
            }
            _ => return Err(CourierError::malformed("a piece out of place")),
        }
        Ok(courier.import.insert(import).status.clone())
    }
}

impl<V: Payload, Q: Payload, A: Payload> Courier<V, Q, A> {
    /// Starts the import of a bundle that `admit` has accepted. Key changes will be staged in a
    /// copy of the imported keys if the bundle continues them, or in an empty table if the bundle
    /// replaces them. If the bundle has no new keys, requests or replies, only its acknowledgements
    /// are recorded and the import completes at once. `epoch` and `revision` are this cluster's
    /// current values.
    fn begin_import(
        &mut self,
        incoming: &IncomingBundle,
        admission: Admission,
        bundle: u64,
        (epoch, revision): (u64, u64),
    ) -> ImportStatus {
        let (name, mut manifest) = (incoming.name.to_owned(), incoming.manifest.clone());
        let verification = self.verification(incoming, admission);
        if let Some(verification) = &verification {
            // This call removes the manifest's receipt if this cluster has lost that data in a
            // rollback.
            self.verify_receipt(&mut manifest, verification, bundle, (epoch, revision));
        }
        let staged = if admission == Admission::Continues {
            // `on_difference` is set if the bundle's keys must be compared with the imported keys
            // to detect a fork. That needs a staged copy even if the bundle is not newer.
            let compares_keys =
                verification.as_ref().is_some_and(|checks| checks.on_difference.is_some());
            (self.has_newer_keys(&manifest) || compares_keys)
                .then(|| Staged::new(self.imported.clone()))
        } else {
            // The generation 0 is a placeholder, which `switch` replaces.
            Some(Staged::new(Imported::new(0)))
        };
        // The bundle's requests are numbered from `answered + 1`. They are new if they go beyond
        // the last request that this cluster has replied to.
        let has_requests = manifest.answered + manifest.requests > self.unconfirmed_replies.last();
        if staged.is_none() && !has_requests && !self.has_new_replies(epoch, &manifest) {
            // Record the bundle's checkpoints, unless they were imported already (`Ancestor`).
            let verification = verification.filter(|checks| checks.ancestry != Ancestry::Ancestor);
            if let Some(checks) = verification.as_ref().filter(|checks| checks.is_new) {
                self.activity.last_import = Some(checks.record.clone());
            }
            if let Some(history) = verification.and_then(|checks| checks.history) {
                self.lineage.record_import(&history.checkpoints);
                // The last imported checkpoint has just changed. Another import that is still
                // staging its keys was checked against the previous checkpoint, so abort that
                // import.
                self.import.take_if(|import| !import.is_switched);
            }
            self.confirm(epoch, &manifest);
            return ImportStatus { name, ..ImportStatus::default() };
        }
        self.verification = verification;
        // The manifest was chunk 0, so chunk 1 comes next.
        let status = ImportStatus { name, next: Some(1), ..ImportStatus::default() };
        let import = Import { bundle, manifest, staged, is_switched: false, status };
        self.import.insert(import).status.clone()
    }

    fn has_newer_keys(&self, manifest: &Manifest) -> bool {
        bug!(CourierGoesBack => return true);
        manifest.revision > self.imported.keys.revision()
    }

    /// Whether the remote cluster has served requests that have no reply here yet.
    fn has_new_replies(&self, epoch: u64, manifest: &Manifest) -> bool {
        bug!(CourierSkipsAnswers => return false);
        let receipt = self.receipt(epoch, manifest);
        receipt.is_some_and(|receipt| receipt.served > self.open_requests.dropped())
    }

    /// Returns whether a completed import was more than a repetition.
    fn has_news(&self, status: &ImportStatus) -> bool {
        status.reset
            || status.keys + status.requests + status.refused + status.answers > 0
            || self.verification.as_ref().is_none_or(|checks| checks.is_new)
    }

    /// Detects that this cluster was rolled back to an older copy of its data. The bundle's receipt
    /// states what the remote cluster has imported from this cluster. If this cluster no longer has
    /// that state, the receipt is removed from `manifest`, because the receipt and the bundle's
    /// replies refer to lost keys and requests. `epoch` and `revision` are this cluster's current
    /// values, and `bundle` is the bundle's random id.
    fn verify_receipt(
        &mut self,
        manifest: &mut Manifest,
        verification: &Verification,
        bundle: u64,
        (epoch, revision): (u64, u64),
    ) {
        let is_lost = match (self.receipt(epoch, manifest), verification.remote_version) {
            // There is no receipt for the current origin. A receipt may still name the origin that
            // this cluster abandoned after an earlier rollback.
            (None, _) => manifest
                .receipt
                .is_some_and(|receipt| Some(receipt.origin) == self.lineage.abandoned),
            (_, RemoteVersion::Checkpoint(checkpoint)) if !self.lineage.confirm(checkpoint) => true,
            (Some(receipt), _) => {
                let is_ahead =
                    receipt.revision > revision || receipt.served > self.open_requests.last();
                if is_ahead {
                    // The remote cluster has seen more than this cluster has, but has no checkpoint
                    // by which to notice the rollback. Make it notice by starting a new origin,
                    // with the bundle's random id as the nonce.
                    (self.lineage.abandoned, self.nonce) = (Some(receipt.origin), bundle);
                }
                is_ahead
            }
        };
        // A bundle that is no newer than the last imported one must not change the flag.
        if verification.ancestry != Ancestry::Ancestor {
            self.lineage.is_rolled_back = is_lost;
        }
        if is_lost {
            manifest.receipt = None;
        }
    }

    /// Applies a chunk of key changes to the staged copy of the imported keys, which readers cannot
    /// see yet. If checkpoints could not show that the bundle continues the imported keys
    /// (`on_difference` is set), each key is first compared with the copy, to detect a fork of the
    /// sender's history.
    fn stage(
        &mut self,
        keys: Vec<KeyChange<V>>,
        import: &mut Import<V>,
        is_equal: fn(&V, &V) -> bool,
    ) -> Result<(), CourierError> {
        let Some(staged) = &mut import.staged else { return Ok(()) };
        for key in keys {
            if let Some(verification) = &mut self.verification
                && verification.on_difference.is_some()
                && staged.repair(&key, is_equal)
            {
                verification.handle_difference()?;
            }
            staged.add(&import.manifest, key)?;
        }
        bug!(CourierSwitchesEarly => self.imported.keys = staged.imported.keys.clone());
        Ok(())
    }

    /// Atomically replaces the keys imported from the remote cluster with the copy in which the
    /// bundle's changes were staged, and records the bundle's checkpoints. If the bundle comes from
    /// another origin or from a fork, the keys get the new `generation`. If such keys replace
    /// earlier ones, the import counts as a reset.
    fn switch(&mut self, import: &mut Import<V>, generation: u64) -> Result<(), CourierError> {
        import.is_switched = true;
        if let Some(mut staged) = import.staged.take() {
            staged.finish(&import.manifest)?;
            if let Some(verification) = &mut self.verification
                && staged.changed > 0
                && import.manifest.revision == self.imported.keys.revision()
            {
                verification.handle_difference()?;
            }
            import.status.keys = staged.changed;
            let previous_origin = std::mem::replace(&mut self.imported, staged.imported).origin;
            let is_fork = self.verification.as_ref().is_some_and(|checks| checks.is_fork);
            if is_fork || previous_origin != self.imported.origin {
                self.imported.generation = generation;
                import.status.reset = previous_origin.is_some();
            }
            // Retire the previous origin, so that its old bundles are rejected later. The bundle's
            // origin is current, even if it was retired before.
            if let Some(previous_origin) =
                previous_origin.filter(|previous_origin| *previous_origin != import.manifest.origin)
            {
                self.retired_origins.insert(previous_origin, ());
                self.retired_origins.remove(&import.manifest.origin);
            }
        }
        if import.status.reset {
            // After a reset, the remote cluster may have lost data that it had confirmed, and may
            // reuse request numbers. So drop the replies kept for it and, for a two-way courier,
            // send all keys again.
            self.base = self.base.filter(|_| self.policy.one_way);
            self.unconfirmed_replies = Queue::default();
        }
        match &self.verification {
            Some(checks) if !checks.is_new && !import.status.reset => {}
            checks => {
                self.activity.last_import = checks.as_ref().map(|checks| checks.record.clone())
            }
        }
        match self.verification.as_ref().and_then(|checks| checks.history.as_ref()) {
            Some(history) => self.lineage.record_import(&history.checkpoints),
            None if import.status.reset => {
                // The bundle has no checkpoints. An empty chain marks all imported checkpoints as
                // replaced.
                self.lineage.record_import(&Chain { after: 0, ids: Vec::new() })
            }
            None => {}
        }
        Ok(())
    }

    /// Returns the bundle's receipt, which acknowledges the data imported from this cluster.
    /// Ignores a receipt for another origin of this cluster, such as its history before a restore.
    fn receipt(&self, epoch: u64, manifest: &Manifest) -> Option<Receipt> {
        manifest.receipt.filter(|receipt| receipt.origin == self.origin(epoch))
    }

    /// Records what an incoming bundle's manifest acknowledges: the next export starts after the
    /// acknowledged revision, and the replies that the remote cluster has received are dropped. An
    /// old bundle never lowers an acknowledgement.
    fn confirm(&mut self, epoch: u64, manifest: &Manifest) {
        if let Some(receipt) = self.receipt(epoch, manifest) {
            self.base = Some((receipt.origin, receipt.revision.max(self.base_revision(epoch))));
        }
        // `answered` is the last request number for which the remote cluster has a reply.
        self.unconfirmed_replies.drop_through(manifest.answered);
        // The imported keys were still current when this bundle was exported, so update their
        // timestamp.
        if manifest.revision == self.imported.keys.revision() {
            self.imported.packed_at_ms = self.imported.packed_at_ms.max(manifest.packed_at_ms);
        }
    }

    /// Stores the remote cluster's replies to this cluster's unanswered requests, in order, and
    /// evicts the oldest replies beyond the limits. Returns the number of requests completed.
    fn store_replies(
        &mut self,
        replies: Vec<(u64, Option<A>)>,
        outline: Option<fn(&Q) -> Q>,
    ) -> u64 {
        let completed_before = self.open_requests.dropped();
        // An import without verification may be in the released `Format`, which has no outlines.
        let outline = outline.filter(|_| self.verification.is_some());
        for (number, reply) in replies {
            // Accept only the reply to the oldest open request, whose number follows `dropped`.
            // Duplicates and replies to requests that were never made are skipped.
            if number == self.open_requests.dropped() + 1 && self.open_requests.len() > 0 {
                if let Some((outline, (_, request))) = outline.zip(self.open_requests.get(number)) {
                    self.activity.push_outline(number, outline(request));
                }
                self.open_requests.drop_through(number);
                self.lineage.requests.remove(&number);
                self.replies.push(reply);
            }
        }
        // Evict the oldest reply until both limits are met.
        while self.replies.len() > REPLIES_KEPT || self.replies.bytes() > Limit::AnswerBytes.max() {
            self.replies.drop_through(self.replies.dropped() + 1);
        }
        self.open_requests.dropped() - completed_before
    }

    /// Executes the remote cluster's new requests in order through `host`, the local state machine.
    /// Queues the replies for the next export, and counts the requests in `status`. `served`
    /// records the executed requests, so that none is executed twice.
    fn serve(
        &mut self,
        requests: Vec<(u64, (Origin, Q))>,
        epoch: u64,
        served: &mut Served,
        host: &mut Host<V, Q, A>,
        status: &mut ImportStatus,
    ) -> Result<(), CourierError> {
        for (number, (origin, request)) in requests {
            let (id, remote_version) = self.request_info(number);
            let basis = self.lineage.basis(remote_version, epoch, host.revision);
            // Replies have the numbers of their requests, so this request already has a reply.
            if number <= self.unconfirmed_replies.last() {
                bug!(CourierServesTwice => _ = (host.serve)(&self.policy, request, basis));
                continue;
            }
            if number != self.unconfirmed_replies.last() + 1 {
                return Err(CourierError::malformed("requests out of order"));
            }
            Limit::Requests.check(self.unconfirmed_replies.len() + 1)?;
            // The reply's size is known only after the request took effect, so reserve the maximum.
            Limit::AnswerBytes.check(self.unconfirmed_replies.bytes() + Limit::ItemBytes.max())?;
            // `served` remembers requests even after a reset has cleared the replies. A request
            // that may have been executed before is not executed again.
            let is_new = served.insert(self.policy.key, (origin, number, id))?;
            let reply = is_new.then(|| {
                let result = (host.serve)(&self.policy, request, basis);
                status.requests += u64::from(result.is_ok());
                status.refused += u64::from(result.is_err());
                result.unwrap_or_else(|rejection| rejection)
            });
            let fits = |reply: &A| encoded_size(reply) as u64 <= Limit::ItemBytes.max();
            // `None` tells the requester that the reply is lost: the request may have been executed
            // earlier, or the reply is too large.
            self.unconfirmed_replies.push(reply.filter(fits));
        }
        Ok(())
    }

    /// Returns the id of an incoming request, and the version of this cluster's state that the
    /// requester had seen. Without a history, the version of the whole bundle applies.
    fn request_info(&self, number: u64) -> (Option<u64>, RemoteVersion) {
        let Some(checks) = &self.verification else { return (None, RemoteVersion::Nothing) };
        let info = checks.history.as_ref().and_then(|history| history.requests.get(&number));
        info.map_or((None, checks.remote_version), |info| (Some(info.id), info.remote_version))
    }
}

/// An upper bound for revisions and request numbers. No correct sender reaches the bound, and sums
/// of values below it cannot overflow.
const NUMBER_MAX: u64 = 1 << 62;

/// The fields that [`Step::TakeChecked`](super::Step::TakeChecked) adds to a delivery.
pub(super) struct ImportChecks {
    pub(super) history: Option<History>,
    pub(super) force: bool,
    pub(super) now_ms: u64,
}

/// The effect of an admitted bundle on the imported keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Admission {
    Continues,
    Replaces,
}

/// The manifest of an incoming bundle, with the options that the operator chose for the import.
pub(super) struct IncomingBundle<'a> {
    pub(super) name: &'a str,
    pub(super) manifest: &'a Manifest,
    pub(super) new_origin: NewOrigin,
    /// `None` for [`Step::Take`](super::Step::Take), which detects no rollbacks.
    pub(super) checks: Option<&'a ImportChecks>,
}

impl IncomingBundle<'_> {
    fn history(&self) -> Option<&History> {
        self.checks?.history.as_ref()
    }

    /// Returns whether the manifest or the history exceeds a bound that no correct sender reaches.
    fn is_malformed(&self) -> bool {
        let Manifest { revision, answered, requests, .. } = *self.manifest;
        let chain = self.history().map(|history| &history.checkpoints);
        revision.max(answered).max(requests) > NUMBER_MAX
            || chain.is_some_and(|chain| {
                chain.after > NUMBER_MAX || chain.ids.len() as u64 > CHECKPOINTS_KEPT
            })
    }
}

impl<V: Payload, Q: Payload, A: Payload> Courier<V, Q, A> {
    /// Decides whether an incoming bundle continues the keys imported so far, or replaces them.
    /// Replacing is necessary if the sender has a new [`Origin`] or its history has forked, and is
    /// rejected unless the operator allowed a reset. A bundle that would leave a gap in the
    /// revisions is rejected too.
    pub(super) fn admit(&self, bundle: &IncomingBundle) -> Result<Admission, CourierError> {
        let (name, manifest) = (bundle.name.to_owned(), bundle.manifest);
        if bundle.is_malformed() {
            return Err(CourierError::malformed("a number that is too high"));
        }
        let ancestry = self.lineage.ancestry(bundle.history(), &self.policy);
        let is_same_origin = self.imported.origin == Some(manifest.origin);
        let is_fork = is_same_origin && bundle.checks.is_some() && self.is_fork(manifest, ancestry);
        let continues = is_same_origin && !is_fork;
        if !continues {
            self.check_order(bundle, ancestry)?;
        }
        if manifest.one_way != self.policy.one_way {
            // Only one of the two clusters has configured the courier as one-way.
            return Err(CourierError::OtherWay { name });
        }
        // Only a full bundle can replace the keys.
        if is_fork && !(manifest.is_full() && allows_reset(bundle)) {
            return Err(CourierError::Forked { name });
        }
        // The sender has a new origin. Only the very first import needs no reset for that.
        if !is_same_origin && self.imported.origin.is_some() && !allows_reset(bundle) {
            return Err(CourierError::OtherOrigin { name });
        }
        // A bundle that replaces the keys is applied to an empty table, at revision 0.
        let held = if continues { self.imported.keys.revision() } else { 0 };
        if leaves_gap(manifest, held) {
            return Err(CourierError::Gap { name, since: manifest.since, held });
        }
        Ok(if continues { Admission::Continues } else { Admission::Replaces })
    }

    /// Returns whether the sender's history has diverged from the imported keys although its origin
    /// is unchanged, as after a rollback to an older copy of its data. If the [`Ancestry`] is
    /// unknown, a fork shows as a later export time combined with a lower revision or request
    /// number.
    fn is_fork(&self, manifest: &Manifest, ancestry: Ancestry) -> bool {
        match ancestry {
            Ancestry::Ancestor | Ancestry::Descendant => false,
            Ancestry::Replaced | Ancestry::DescendantOfReplaced | Ancestry::Diverged => true,
            Ancestry::Unknown => {
                manifest.packed_at_ms > self.imported.packed_at_ms
                    && (manifest.revision < self.imported.keys.revision()
                        // The bundle's highest request number is below that of a request that this
                        // cluster has already replied to.
                        || manifest.answered + manifest.requests < self.unconfirmed_replies.last())
            }
        }
    }

    /// Rejects a bundle that would replace the imported keys with a history of the sender that is,
    /// or may be, older. The [`Ancestry`] decides the order where possible. Otherwise the bundle is
    /// suspect if an earlier reset replaced its origin, or if its export time is earlier; `force`
    /// overrides that suspicion.
    fn check_order(&self, bundle: &IncomingBundle, ancestry: Ancestry) -> Result<(), CourierError> {
        let (name, manifest) = (bundle.name.to_owned(), bundle.manifest);
        let is_retired = self.retired_origins.contains_key(&manifest.origin);
        // Without rollback checks, reject only an origin that a reset has replaced (retired).
        let Some(checks) = self.order_checks(bundle) else {
            return if is_retired { Err(CourierError::OldOrigin { name }) } else { Ok(()) };
        };
        let is_earlier = manifest.packed_at_ms < self.imported.packed_at_ms;
        match ancestry {
            Ancestry::Ancestor | Ancestry::Replaced => Err(CourierError::OldOrigin { name }),
            Ancestry::Descendant => Ok(()),
            _ if checks.force => Ok(()),
            Ancestry::Unknown
                if is_retired && manifest.packed_at_ms <= self.imported.packed_at_ms =>
            {
                Err(CourierError::OldOrigin { name })
            }
            Ancestry::DescendantOfReplaced => Err(CourierError::MaybeOlder { name }),
            _ if is_retired || is_earlier => Err(CourierError::MaybeOlder { name }),
            _ => Ok(()),
        }
    }

    fn order_checks<'a>(&self, bundle: &IncomingBundle<'a>) -> Option<&'a ImportChecks> {
        bug!(CourierResetsToOlder =>
            if !self.retired_origins.contains_key(&bundle.manifest.origin) { return None });
        bundle.checks
    }

    /// Builds the state for checking, chunk by chunk, whether the sender of an accepted bundle was
    /// rolled back. If checkpoints cannot tell and the bundle has all keys, the keys themselves
    /// will be compared with the imported copy. Returns `None` for an import without rollback
    /// checks.
    pub(super) fn verification(
        &self,
        bundle: &IncomingBundle,
        admission: Admission,
    ) -> Option<Verification> {
        let (manifest, history) = (bundle.manifest, bundle.checks?.history.clone());
        let ancestry = self.lineage.ancestry(history.as_ref(), &self.policy);
        // A bundle with a lower revision than the imported keys may legitimately differ from them,
        // so it is not compared.
        let compares_keys = admission == Admission::Continues
            && ancestry == Ancestry::Unknown
            && manifest.is_full()
            && manifest.revision >= self.imported.keys.revision();
        // Decide now what a differing key will mean: `Ok` allows a reset of the imported keys, and
        // `Err` rejects the bundle.
        let on_difference = compares_keys.then(|| {
            self.check_order(bundle, ancestry)?;
            let name = bundle.name.to_owned();
            if allows_reset(bundle) { Ok(()) } else { Err(CourierError::Forked { name }) }
        });
        // The version of this cluster's state that the sender had imported when it exported the
        // bundle.
        let remote_view =
            match (history.as_ref().and_then(|history| history.received), manifest.receipt) {
                (Some(checkpoint), _) => RemoteVersion::Checkpoint(checkpoint),
                (None, Some(receipt)) => RemoteVersion::Revision(receipt.origin, receipt.revision),
                (None, None) => RemoteVersion::Nothing,
            };
        // A bundle that replaces the keys although the sender's origin is unchanged comes from a
        // fork, caused by a rollback.
        let is_fork =
            admission == Admission::Replaces && self.imported.origin == Some(manifest.origin);
        let mut record = ImportRecord::new(manifest, bundle.checks?.now_ms);
        let is_new = admission == Admission::Replaces
            || match manifest.revision.cmp(&self.imported.keys.revision()) {
                Ordering::Equal if ancestry == Ancestry::Unknown => {
                    match &self.activity.last_import {
                        Some(last) => record.follows(last),
                        None => manifest.packed_at_ms > self.imported.packed_at_ms,
                    }
                }
                Ordering::Equal => ancestry == Ancestry::Descendant,
                order => order.is_gt(),
            };
        Some(Verification {
            history,
            ancestry,
            remote_version: remote_view,
            on_difference,
            is_fork,
            record,
            is_new,
        })
    }
}

fn allows_reset(bundle: &IncomingBundle) -> bool {
    bug!(CourierResetsUnasked => return true);
    bundle.new_origin == NewOrigin::Reset
}

fn leaves_gap(manifest: &Manifest, imported_revision: u64) -> bool {
    bug!(CourierIgnoresGap => return false);
    manifest.since > imported_revision
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "V: Payload")]
pub(super) struct Imported<V> {
    /// `None` before the first bundle.
    pub(super) origin: Option<Origin>,
    pub(super) generation: u64,
    pub(super) packed_at_ms: u64,
    pub(super) keys: Table<SmolStr, V>,
    pub(super) bytes: u64,
}

/// A copy of the imported keys, with the changes of the current bundle applied so far.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "V: Payload")]
pub(super) struct Staged<V> {
    #[serde(rename = "held")]
    pub(super) imported: Imported<V>,
    /// The last key received from a full bundle.
    last: Option<String>,
    /// The number of keys written or removed.
    pub(super) changed: u64,
}

/// Returns the bytes that a key and its value count towards [`Limit::GivenMebibytes`]. A removed
/// key counts as 0.
pub(super) fn exported_bytes(key: &str, value: Option<&impl Serialize>) -> u64 {
    value.map_or(0, |value| (key.len() + encoded_size(value)) as u64)
}

impl<V> Imported<V> {
    pub(super) fn new(generation: u64) -> Self {
        Self { origin: None, generation, packed_at_ms: 0, keys: Table::default(), bytes: 0 }
    }
}

impl<V: Payload> Staged<V> {
    pub(super) const fn new(imported: Imported<V>) -> Self {
        Self { imported, last: None, changed: 0 }
    }

    /// Applies one key change from the bundle to the staged copy, unless the copy already includes
    /// that revision. A full bundle lists all keys in order, so the keys that it skips are removed.
    /// Rejects a change outside the bundle's revision range, and unsorted keys in a full bundle.
    pub(super) fn add(
        &mut self,
        manifest: &Manifest,
        change: KeyChange<V>,
    ) -> Result<(), CourierError> {
        let KeyChange { key, revision, value } = change;
        if revision <= manifest.since || revision > manifest.revision {
            return Err(CourierError::malformed("a key outside its revisions"));
        }
        if manifest.is_full() {
            if self.last.as_ref().is_some_and(|last| *last >= key) {
                return Err(CourierError::malformed("keys out of order"));
            }
            self.remove_skipped(Excluded(&key), manifest.revision);
            self.last = Some(key.clone());
        }
        if revision > self.imported.keys.revision() {
            self.set(key.into(), revision, value);
        }
        // Check the size of the imported keys, in MiB. Allow twice the limit for now: new keys may
        // precede the removals that free space for them.
        Limit::GivenMebibytes.check((self.imported.bytes / 2) >> 20)
    }

    /// Compares a key from a bundle with the copy that was imported earlier. If the key's revision
    /// is not above the imported revision, the two must be identical unless the sender's history
    /// has forked. Overwrites the copy if they differ, and returns whether they differed.
    pub(super) fn repair(&mut self, change: &KeyChange<V>, is_equal: fn(&V, &V) -> bool) -> bool {
        let (keys, key) = (&self.imported.keys, change.key.as_str());
        let is_identical = keys.revision_of(key) == change.revision
            && keys.get(key).zip(change.value.as_ref()).is_some_and(|(a, b)| is_equal(a, b));
        let differs = change.revision <= keys.revision() && !is_identical;
        if differs {
            self.set(key.into(), change.revision, change.value.clone());
        }
        differs
    }

    /// Completes the staged copy, which then equals the sender's exported keys at the bundle's
    /// revision.
    pub(super) fn finish(&mut self, manifest: &Manifest) -> Result<(), CourierError> {
        if manifest.is_full() {
            // A full bundle lists every key, so remove the keys after the last one received.
            self.remove_skipped(Unbounded, manifest.revision);
        }
        self.imported.keys.set_revision(manifest.revision);
        (self.imported.origin, self.imported.packed_at_ms) =
            (Some(manifest.origin), manifest.packed_at_ms);
        Limit::GivenMebibytes.check(self.imported.bytes >> 20)
    }

    /// Removes the keys between the last received key and `end`. A full bundle lists no removals,
    /// so every key that the bundle skips has been removed.
    fn remove_skipped(&mut self, end: Bound<&str>, revision: u64) {
        let start = self.last.as_deref().map_or(Unbounded, Excluded);
        let skipped = self.imported.keys.range::<str>((start, end)).map(|row| row.key.clone());
        for key in skipped.collect::<Vec<_>>() {
            self.set(key, revision, None);
        }
    }

    /// Writes a key of the staged copy, or removes the key if `value` is `None`. Updates the size
    /// and change counters.
    fn set(&mut self, key: SmolStr, revision: u64, value: Option<V>) {
        let Imported { keys, bytes, .. } = &mut self.imported;
        *bytes += exported_bytes(&key, value.as_ref());
        *bytes = bytes.saturating_sub(exported_bytes(&key, keys.get(&key)));
        self.changed += u64::from(keys.apply_change(key, revision, value));
    }
}
