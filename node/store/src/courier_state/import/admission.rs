//! Decides from a bundle's manifest and history whether the bundle continues the imported keys,
//! replaces them, or is rejected.

use super::Verification;
use crate::courier_state::activity::ImportRecord;
use crate::courier_state::chunk::{Manifest, NewOrigin};
use crate::courier_state::error::CourierError;
use crate::courier_state::history::{Ancestry, History, RemoteVersion};
use crate::courier_state::limits::CHECKPOINTS_KEPT;
use crate::courier_state::{Courier, Payload};
use holm_raft_core::bug;
use std::cmp::Ordering;

/// An upper bound for revisions and request numbers. No correct sender reaches the bound, and sums
/// of values below it cannot overflow.
const NUMBER_MAX: u64 = 1 << 62;

/// The fields that [`Step::TakeChecked`](crate::courier_state::Step::TakeChecked) adds to a
/// delivery.
pub(in crate::courier_state) struct ImportChecks {
    pub(in crate::courier_state) history: Option<History>,
    pub(in crate::courier_state) force: bool,
    pub(in crate::courier_state) now_ms: u64,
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
    /// `None` for [`Step::Take`](crate::courier_state::Step::Take), which detects no rollbacks.
    pub(super) checks: Option<&'a ImportChecks>,
}

impl IncomingBundle<'_> {
    fn history(&self) -> Option<&History> {
        self.checks?.history.as_ref()
    }

    /// Returns the version of this cluster's state that the sender had imported when it exported
    /// the bundle. A checkpoint takes precedence, because revisions repeat after a rollback.
    fn acknowledged_version(&self) -> RemoteVersion {
        let checkpoint = self.history().and_then(|history| history.received);
        match (checkpoint, self.manifest.receipt) {
            (Some(checkpoint), _) => RemoteVersion::Checkpoint(checkpoint),
            (None, Some(receipt)) => RemoteVersion::Revision(receipt.origin, receipt.revision),
            (None, None) => RemoteVersion::Nothing,
        }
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
    /// Replacing is necessary if the sender has a new `Origin` or its history has forked, and is
    /// rejected unless the operator allowed a reset. A bundle that would leave a gap in the
    /// revisions is rejected too.
    pub(super) fn admit(&self, bundle: &IncomingBundle) -> Result<Admission, CourierError> {
        let name = bundle.name.to_owned();
        let manifest = bundle.manifest;
        if bundle.is_malformed() {
            return Err(CourierError::malformed("a number that is too high"));
        }

        let ancestry = self.lineage.ancestry(bundle.history(), &self.policy);
        let is_same_origin = self.imported.origin == Some(manifest.origin);
        let is_fork = is_same_origin && bundle.checks.is_some() && self.is_fork(manifest, ancestry);
        let continues = is_same_origin && !is_fork;
        bug!(CourierRefusesRepetition => self.check_order(bundle, ancestry)?);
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
        let name = bundle.name.to_owned();
        let manifest = bundle.manifest;
        let is_retired = self.retired_origins.contains_key(&manifest.origin);

        // Without rollback checks, reject only an origin that a reset has replaced (retired).
        let Some(checks) = self.order_checks(bundle) else {
            return if is_retired { Err(CourierError::OldOrigin { name }) } else { Ok(()) };
        };

        let is_earlier = manifest.packed_at_ms < self.imported.packed_at_ms;
        bug!(CourierIgnoresForce => if checks.force && is_earlier {
            return Err(CourierError::MaybeOlder { name });
        });
        match ancestry {
            Ancestry::Ancestor | Ancestry::Replaced => Err(CourierError::OldOrigin { name }),
            Ancestry::Descendant => Ok(()),
            _ if checks.force => Ok(()),
            // Checkpoints cannot tell, but both the origin and the export time say that it is old.
            Ancestry::Unknown
                if is_retired && manifest.packed_at_ms <= self.imported.packed_at_ms =>
            {
                Err(CourierError::OldOrigin { name })
            }
            // The bundle continues a branch that a reset has discarded; either branch may be newer.
            Ancestry::DescendantOfReplaced => Err(CourierError::MaybeOlder { name }),
            _ if is_retired || is_earlier => Err(CourierError::MaybeOlder { name }),
            _ => Ok(()),
        }
    }

    /// Returns the import's options for rollback checks, or `None` if it has no such checks.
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
        let manifest = bundle.manifest;
        let history = bundle.checks?.history.clone();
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

        let remote_version = bundle.acknowledged_version();

        // A bundle that replaces the keys although the sender's origin is unchanged comes from a
        // fork, caused by a rollback.
        let is_fork =
            admission == Admission::Replaces && self.imported.origin == Some(manifest.origin);

        let mut record = ImportRecord::new(manifest, bundle.checks?.now_ms);
        let is_new = admission == Admission::Replaces
            || self.is_newer_than_imported(manifest, ancestry, &mut record);

        Some(Verification {
            history,
            ancestry,
            remote_version,
            on_difference,
            is_fork,
            record,
            is_new,
        })
    }

    /// Returns whether a bundle is newer than all imported bundles of the same history. The
    /// revision decides first, then the checkpoints (`ancestry`), and last the export time, as
    /// clocks can be wrong. In that last case, the bundle's `record` takes over the highest export
    /// time so far.
    fn is_newer_than_imported(
        &self,
        manifest: &Manifest,
        ancestry: Ancestry,
        record: &mut ImportRecord,
    ) -> bool {
        match manifest.revision.cmp(&self.imported.keys.revision()) {
            Ordering::Equal if ancestry == Ancestry::Unknown => match &self.activity.last_import {
                Some(last) => record.follows(last),
                None => manifest.packed_at_ms > self.imported.packed_at_ms,
            },
            Ordering::Equal => ancestry == Ancestry::Descendant,
            order => order.is_gt(),
        }
    }
}

/// Returns whether the operator lets this bundle replace the imported keys with another history.
fn allows_reset(bundle: &IncomingBundle) -> bool {
    bug!(CourierResetsUnasked => return true);
    bug!(CourierRefusesReset => return false);
    bundle.new_origin == NewOrigin::Reset
}

/// Returns whether changes are missing between the imported revision and the start of a bundle.
fn leaves_gap(manifest: &Manifest, imported_revision: u64) -> bool {
    bug!(CourierIgnoresGap => return false);
    manifest.since > imported_revision
}
