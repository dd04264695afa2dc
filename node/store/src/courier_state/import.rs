//! Import of a bundle, with one chunk per log entry. The first chunk decides whether the bundle is
//! admitted. Keys are staged and then become visible atomically at one index. Replies and requests
//! follow.
//!
//! The progress of an import is part of the replicated state. Therefore any chunk may be proposed
//! twice, and an interrupted import can resume through any member.

mod admission;
mod staging;

pub(super) use admission::ImportChecks;
pub(super) use staging::{Imported, exported_bytes};

use super::activity::ImportRecord;
use super::chunk::{Chunk, Delivery, KeyChange, Manifest, Origin, Receipt};
use super::error::CourierError;
use super::history::{Ancestry, Basis, Chain, History, RemoteVersion};
use super::limits::{Limit, REPLIES_KEPT};
use super::policy::Policy;
use super::queue::Queue;
use super::served::Served;
use super::{Courier, Couriers, Payload};
use admission::{Admission, IncomingBundle};
use holm_raft_core::bug;
use holm_state::collections::table::encoded_size;
use serde::{Deserialize, Serialize};
use staging::Staged;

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
        if let Some(action) = self.on_difference.clone() {
            action?;
            self.is_fork = true;
        }
        Ok(())
    }
}

impl<V: Payload, Q: Payload, A: Payload> Couriers<V, Q, A> {
    /// Returns the number of the chunk that the import of `bundle` needs next, if any.
    #[doc(hidden)]
    pub fn next_chunk(&self, bundle: u64) -> Option<u64> {
        let mut imports = self.by_name.values().filter_map(|courier| courier.import.as_ref());
        imports.find(|import| import.bundle == bundle)?.status.next
    }

    /// Imports one chunk of a bundle, and returns the progress of the import. A chunk that was
    /// already imported changes nothing, and a chunk that arrives too early is rejected.
    ///
    /// The chunks arrive in this order: the manifest; keys, which are staged in a copy; `Switch`,
    /// which makes the copy visible; replies; requests; `End`.
    ///
    /// `epoch` is this cluster's epoch, `checks` enables rollback detection, and `host` is the
    /// state machine that executes the requests.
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
                    courier.begin_import(&incoming, admission, bundle, epoch, host.revision);

                // A bundle without new data is complete after its manifest. Log it only if it has
                // changed the record of the last import, which a repeated bundle does not.
                let after = (courier.activity.last_import.clone(), courier.imported.packed_at_ms);
                if status.next.is_none() && before != after {
                    self.event.set_imported(&status, manifest.revision);
                }
                return Ok(status);
            }
        }

        bug!(CourierRefusesRepeatedChunk =>
        if progress.as_ref().is_some_and(|status| status.next > Some(number)) {
            return Err(CourierError::Interrupted);
        });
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
    /// current values, and `bundle` is the bundle's random id.
    fn begin_import(
        &mut self,
        incoming: &IncomingBundle,
        admission: Admission,
        bundle: u64,
        epoch: u64,
        revision: u64,
    ) -> ImportStatus {
        let name = incoming.name.to_owned();
        let mut manifest = incoming.manifest.clone();
        let verification = self.verification(incoming, admission);
        if let Some(verification) = &verification {
            // This call removes the manifest's receipt if this cluster has lost that data in a
            // rollback.
            self.verify_receipt(&mut manifest, verification, bundle, epoch, revision);
        }

        let staged = if admission == Admission::Continues {
            // `on_difference` is set if the bundle's keys must be compared with the imported keys
            // to detect a fork. That needs a staged copy even if the bundle is not newer.
            let compares_keys =
                verification.as_ref().is_some_and(|checks| checks.on_difference.is_some());
            (self.has_newer_keys(&manifest) || compares_keys)
                .then(|| Staged::new(self.imported.clone()))
        } else {
            bug!(CourierResetKeepsKeys => if self.has_imported() {
                return ImportStatus { name, ..ImportStatus::default() };
            });
            // The generation 0 is a placeholder, which `switch` replaces.
            Some(Staged::new(Imported::new(0)))
        };

        // The bundle's requests are numbered from `answered + 1`. They are new if they go beyond
        // the last request that this cluster has replied to.
        let has_requests = manifest.answered + manifest.requests > self.unconfirmed_replies.last();
        if staged.is_none() && !has_requests && !self.has_new_replies(epoch, &manifest) {
            if let Some(verification) = verification {
                self.record_bundle_without_changes(verification);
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

    /// Records the import time and the checkpoints of a bundle that has no new keys, requests or
    /// replies.
    fn record_bundle_without_changes(&mut self, verification: Verification) {
        bug!(CourierRepetitionRenewsAge =>
            self.activity.last_import = Some(verification.record.clone()));
        let is_already_imported = verification.ancestry == Ancestry::Ancestor;
        if is_already_imported {
            return;
        }

        if verification.is_new {
            self.activity.last_import = Some(verification.record);
        }

        if let Some(history) = verification.history {
            self.lineage.record_import(&history.checkpoints);

            // The last imported checkpoint has just changed. Another import that is still staging
            // its keys was checked against the previous checkpoint, so abort that import.
            self.import.take_if(|import| !import.is_switched);
        }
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

    /// Returns whether a completed import is worth a log line: it changed something, or its bundle
    /// is not known to be an old one.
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
        epoch: u64,
        revision: u64,
    ) {
        let is_lost = match (self.receipt(epoch, manifest), verification.remote_version) {
            // There is no receipt for the current origin. A receipt may still name the origin that
            // this cluster abandoned after an earlier rollback.
            (None, _) => manifest
                .receipt
                .is_some_and(|receipt| Some(receipt.origin) == self.lineage.abandoned),
            // The remote cluster has imported a checkpoint that this cluster no longer has.
            (_, RemoteVersion::Checkpoint(checkpoint)) if !self.lineage.confirm(checkpoint) => true,
            (Some(receipt), _) => {
                let is_ahead =
                    receipt.revision > revision || receipt.served > self.open_requests.last();
                if is_ahead {
                    // The remote cluster has seen more than this cluster has, but has no checkpoint
                    // by which to notice the rollback. Make it notice by starting a new origin,
                    // with the bundle's random id as the nonce.
                    self.lineage.abandoned = Some(receipt.origin);
                    self.nonce = bundle;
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
        if let Some(staged) = import.staged.take() {
            self.publish_keys(staged, import, generation)?;
        }

        if import.status.reset {
            // After a reset, the remote cluster may have lost data that it had confirmed, and may
            // reuse request numbers. So drop the replies kept for it and, for a two-way courier,
            // send all keys again.
            if !self.policy.one_way {
                self.base = None;
            }
            self.unconfirmed_replies = Queue::default();
        }

        // Operators monitor the time of the last import, so an old bundle must not advance it.
        let is_new = self.verification.as_ref().is_none_or(|checks| checks.is_new);
        if is_new || import.status.reset {
            self.activity.last_import =
                self.verification.as_ref().map(|checks| checks.record.clone());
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

    /// Completes the `staged` copy of the remote cluster's keys, and makes the copy visible to
    /// readers. Keys from another history of that cluster get the new `generation`.
    fn publish_keys(
        &mut self,
        mut staged: Staged<V>,
        import: &mut Import<V>,
        generation: u64,
    ) -> Result<(), CourierError> {
        staged.finish(&import.manifest)?;

        // Within one history, the same revision means the same keys, so a change reveals a fork.
        if let Some(verification) = &mut self.verification
            && staged.changed > 0
            && import.manifest.revision == self.imported.keys.revision()
        {
            verification.handle_difference()?;
        }

        import.status.keys = staged.changed;
        let previous_origin = std::mem::replace(&mut self.imported, staged.imported).origin;

        // Revisions of different histories are not comparable, which readers learn from the
        // generation. The first import replaces nothing, so it is not a reset.
        let is_fork = self.verification.as_ref().is_some_and(|checks| checks.is_fork);
        if is_fork || previous_origin != self.imported.origin {
            self.imported.generation = generation;
            import.status.reset = previous_origin.is_some();
        }

        // Retire the previous origin, so that its old bundles are rejected later. The bundle's
        // origin is current, even if it was retired before.
        if let Some(previous_origin) = previous_origin
            && previous_origin != import.manifest.origin
        {
            self.retired_origins.insert(previous_origin, ());
            self.retired_origins.remove(&import.manifest.origin);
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
    /// If `strip_values` is set, each answered request is kept for operators, without its values.
    fn store_replies(
        &mut self,
        mut replies: Vec<(u64, Option<A>)>,
        strip_values: Option<fn(&Q) -> Q>,
    ) -> u64 {
        bug!(CourierSkipsLastResponse => _ = replies.pop());
        let completed_before = self.open_requests.dropped();

        // An import without rollback checks may be from a log of Holm 0.1.1, which kept no answered
        // requests. The log must replay to the same state.
        let strip_values = strip_values.filter(|_| self.verification.is_some());

        for (number, reply) in replies {
            // Accept only the reply to the oldest open request, whose number follows `dropped`.
            // Duplicates and replies to requests that were never made are skipped.
            if number == self.open_requests.dropped() + 1 && self.open_requests.len() > 0 {
                if let Some(strip_values) = strip_values
                    && let Some((_, request)) = self.open_requests.get(number)
                {
                    self.activity.push_outline(number, strip_values(request));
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
            // `basis` tells the state machine whether the requester saw this cluster's current
            // history. If not, the revisions that the request expects are meaningless.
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
            let is_new = served.insert(self.policy.key, origin, number, id)?;
            let reply = if is_new {
                let result = (host.serve)(&self.policy, request, basis);
                if result.is_ok() {
                    status.requests += 1;
                } else {
                    status.refused += 1;
                }
                Some(result.unwrap_or_else(|rejection| rejection))
            } else {
                None
            };

            let fits = |reply: &A| encoded_size(reply) as u64 <= Limit::ItemBytes.max();
            bug!(CourierDropsResponses => self.unconfirmed_replies.push(None); continue);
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
