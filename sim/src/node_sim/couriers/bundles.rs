//! Exports, corrupts and imports the bundles of the courier simulation. An import works like the
//! `holm courier` command, and the receiver's replica is checked after each chunk.

use super::rules::{COURIER_NAME, KeysAtRevision, ensure};
use super::side::Side;
use super::{messages, rules};
use crate::checkers::{Check, Violation, describe};
use crate::common::excuse::Excuse;
use crate::common::random::Random;
use crate::node_sim::context::findings::{count_event, now, trace_note};
use holm_runtime::courier::{
    BundleError, BundleErrorKind, CourierError, ImportStatus, InMemory, Manifest, NewOrigin,
    Outcome, PART_BYTES_MIN, Step, StepReply, Writer, find,
};
use holm_runtime::store::remote::Chunk;
use holm_runtime::{KeyPair, PublicKey};
use std::time::{Duration, SystemTime};

/// The possible size limits of a bundle's chunks.
const CHUNK_BYTES: [usize; 3] = [1, 100, 4_000];
/// The bound on the readings of a wrong wall clock: about 140 years after 1970.
const WRONG_TIME_MICROS_LIMIT: u64 = 1 << 52;

/// Selects an incremental or a full bundle.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    Incremental,
    Full,
}

/// A bundle on its way to the other cluster.
pub(super) struct ExportedBundle {
    pub(super) files: InMemory,
    pub(super) manifest: Manifest,
    chunks: Vec<Chunk>,
    /// The number of the sender's history at the time of the export.
    pub(super) history: u8,
    /// All keys that the sender shared at the time of the export.
    pub(super) shared_keys: KeysAtRevision,
    pub(super) was_imported: bool,
    /// The public keys of the sender and the recipient.
    pub(super) keys: (PublicKey, PublicKey),
    /// The true time of the export, whatever the manifest says.
    exported_at_ms: u64,
}

impl ExportedBundle {
    /// Exports a bundle, and checks that it contains only keys that may be shared. A one-way
    /// courier gets no acknowledgements, so for such a courier this also checks that an incremental
    /// bundle starts at the revision of the last full bundle.
    pub(super) async fn export(
        side: &Side,
        extent: Extent,
        random: &mut Random,
    ) -> Result<Self, Violation> {
        let bundle = Self::build(side, extent, random).await?;
        let Manifest { since, revision, keys, requests, answers, .. } = bundle.manifest;
        let counts = format!("{keys} keys, {requests} requests, {answers} answers");
        trace_note(|| format!("{} exports revisions {since} to {revision}: {counts}", side.name));

        for chunk in &bundle.chunks {
            let Chunk::Keys(keys) = chunk else { continue };
            let private =
                keys.iter().filter(|entry| !rules::is_shared(&entry.key, entry.value.as_ref()));
            let private: Vec<_> = private.map(|entry| &entry.key).collect();
            ensure(private.is_empty(), rules::ONLY_SHARED_KEYS, || {
                format!("{} exports {}, private or with a TTL", side.name, messages::keys(&private))
            })?;
        }

        if extent == Extent::Full {
            // Record the full export in the sender's log.
            side.step(Step::Packed(bundle.manifest.clone())).await?.expect("the courier exists");
            side.model().last_full_revision = revision;
        } else if side.policy.one_way {
            let last_full_revision = side.model().last_full_revision;
            ensure(since == last_full_revision, rules::ONE_WAY, || {
                format!("the bundle starts at revision {since}, not {last_full_revision}")
            })?;
        }
        Ok(bundle)
    }

    /// Builds and encrypts a bundle from the current state of the cluster `side`. If that cluster
    /// uses checkpoints, which let the receiver detect a rollback, first records one in the
    /// cluster's log.
    async fn build(side: &Side, extent: Extent, random: &mut Random) -> Result<Self, Violation> {
        let epoch = side.model().epoch;
        let contents =
            side.model().store.contents(COURIER_NAME, epoch).expect("checked after each entry");
        let contents = contents.with_chunk_bytes(random.pick(&CHUNK_BYTES));
        let mut contents = if extent == Extent::Full { contents.full() } else { contents };

        if side.has_checkpoints {
            side.step(contents.checkpoint(random.next())).await?.expect("no concurrent pack");
        }

        // Some clusters stamp their bundles with a random time, as if the wall clock were wrong.
        let micros = if side.has_clock { now() } else { random.below(WRONG_TIME_MICROS_LIMIT) };
        let chunks = contents.chunks(SystemTime::UNIX_EPOCH + Duration::from_micros(micros));
        let chunks: Vec<_> = chunks.expect("within the limits").collect();
        let (files, manifest) = encrypt(&chunks, &side.key.borrow(), random);

        let model = side.model();
        let keys = (side.public_key(), manifest.to);

        Ok(Self {
            files,
            manifest,
            chunks,
            history: model.history,
            shared_keys: model.shared_keys(),
            was_imported: false,
            keys,
            exported_at_ms: now() / 1000,
        })
    }

    /// Returns a truncated, forged, incomplete or altered copy of the bundle's files, and a list of
    /// phrases. Importing the copy must fail with an error that contains one of the phrases.
    pub(super) fn corrupted(&self, random: &mut Random) -> (InMemory, &'static [&'static str]) {
        let mut files = self.files.clone();
        let name = random.pick(&self.files.0.keys().collect::<Vec<_>>());
        let file = files.0.get_mut(name).expect("the name was picked from the files");
        let offset =
            usize::try_from(random.below(file.len() as u64)).expect("the data is in memory");

        let (event, phrases): (_, &[_]) = match random.below(4) {
            0 => {
                file.truncate(offset);
                ("bundles cut", &["truncated"])
            }
            // Forge the bundle by encrypting its chunks with a key that the receiver does not know.
            1 => {
                (files, _) = encrypt(&self.chunks, &random_key_pair(random), random);
                ("bundles forged", &["no courier has the key"])
            }
            2 if self.files.0.len() > 1 => {
                files.0.remove(name);
                ("bundles without a part", &["missing part"])
            }
            _ => {
                file[offset] ^= 1 << random.below(8);
                ("bundles altered", &["altered", "not a bundle", "format version"])
            }
        };

        count_event(event);
        (files, phrases)
    }
}

/// Encrypts a bundle's chunks with `key` into in-memory files. In half of the cases, uses the
/// smallest part size, so that the bundle may span several files.
fn encrypt(chunks: &[Chunk], key: &KeyPair, random: &mut Random) -> (InMemory, Manifest) {
    let mut files = InMemory::default();
    let writer = Writer::new(&mut files, COURIER_NAME, key).with_ephemeral(random_key_pair(random));
    let writer = writer.with_part_bytes(random.pick(&[PART_BYTES_MIN, u64::MAX]));
    let written = writer.write_all(chunks.to_vec()).expect("the data is in memory");
    (files, written.manifest)
}

pub(super) fn random_key_pair(random: &mut Random) -> KeyPair {
    KeyPair::generate(&mut |bytes| random.fill(bytes))
}

/// The reason why a bundle was not imported.
pub(super) enum ImportError {
    Corrupt(BundleError),
    Refused(CourierError),
    PowerCut,
    Violated(Violation),
}

/// The flags of the import command.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Flags {
    None,
    Reset,
    /// `--force` together with `--reset`.
    Force,
}

impl From<BundleError> for ImportError {
    fn from(error: BundleError) -> Self {
        Self::Corrupt(error)
    }
}

/// Imports an intact bundle into the cluster `side`, and checks the result and `side`'s replica of
/// the sender's keys. The power fails before the chunk with the number `power_cut_at`. The outer
/// error is a violated invariant; the inner error is a permitted failure of the import.
///
/// The checks depend on which of the sender's histories the replica and the bundle come from. A
/// rollback starts a new history with the same origin (a fork). A restore, a recovery or a re-added
/// courier starts a new history with a new origin.
pub(super) async fn import(
    bundle: &ExportedBundle,
    from: &Side,
    side: &Side,
    flags: Flags,
    power_cut_at: Option<u64>,
) -> Result<Result<(), ImportError>, Violation> {
    let before = side.model().replica_keys();
    let result = deliver(bundle, &bundle.files, side, flags, power_cut_at).await?;
    let after = side.model().replica_keys();
    let message = || describe_import(bundle, flags, &result, &before, &after);

    let is_other_history = before.history().is_some_and(|history| history != bundle.history);
    let is_same_origin = |history| from.model().have_same_origin(history, bundle.history);
    let is_other_origin = before.history().is_some_and(|history| !is_same_origin(history));

    match &result {
        Ok(imported) => {
            ensure(!is_other_origin || flags != Flags::None, rules::ORIGINS, message)?;
            ensure(after.history().is_some_and(is_same_origin), rules::ORIGINS, message)?;

            // The replica must equal the bundle's keys, or be unchanged because it was already at
            // least as new.
            let is_replica_correct = after == bundle.shared_keys
                || after == before && from.model().is_ancestor(&bundle.shared_keys, &after);
            let checker = if is_other_history { rules::FORKS } else { rules::REPLICA_MATCHES };
            ensure(is_replica_correct, checker, message)?;

            // Switching to a history that does not descend from the replica needs a requested
            // reset.
            let continues = !is_other_history || from.model().is_ancestor(&before, &after);
            ensure(continues || imported.reset && flags != Flags::None, rules::FORKS, message)?;

            check_receipt(bundle, side)?;
            count_event(if imported.reset { "resets" } else { "bundles taken" });
            for _ in 0..imported.requests {
                count_event("requests that took effect");
            }
        }
        Err(ImportError::PowerCut) => {
            count_event("power cuts amid a take");
            side.power_cut().await;
        }
        Err(ImportError::Refused(CourierError::Gap { .. })) => {
            count_event("bundles refused for a gap");
            // A gap is possible only if the courier is one-way, or if either cluster has changed
            // its history. Otherwise the receiver still holds everything that it has acknowledged.
            let may_have_gap = side.policy.one_way || side.model().history > 1 || is_other_history;
            ensure(Excuse::CourierGap.applies_if(may_have_gap), rules::LOSS_RECOVERY, message)?;
        }
        Err(ImportError::Refused(
            CourierError::OtherOrigin { .. } | CourierError::OldOrigin { .. },
        )) => {
            count_event("bundles refused for their origin");
            ensure(is_other_history, rules::ORIGINS, message)?;
        }
        Err(ImportError::Refused(CourierError::Forked { .. })) => {
            count_event("bundles refused for a fork");
            ensure(is_other_history && !is_other_origin, rules::FORKS, message)?;
        }
        Err(ImportError::Refused(CourierError::MaybeOlder { .. })) => {
            count_event("bundles refused as maybe older");
            ensure(is_other_history && flags != Flags::Force, rules::NEWER_HISTORY_WINS, message)?;
        }
        Err(_) => ensure(false, rules::LOSS_RECOVERY, message)?,
    }

    // Whatever the result, the replica never moves back within a history, or to an earlier history.
    let is_monotonic = is_other_history || after.revision >= before.revision;
    ensure(is_monotonic, rules::MONOTONIC_REPLICA, message)?;
    ensure(after.history() >= before.history(), rules::NEWER_HISTORY_WINS, message)?;

    if result.is_ok() && side.has_checkpoints {
        check_import_time(bundle, from, side).await?;
    }
    Ok(result.map(drop))
}

/// Checks an imported bundle's receipt, which names the last request of `side` that the sender has
/// served. That request must now have a response, unless `side` has ever started a new history, as
/// after a restore or a rollback.
fn check_receipt(bundle: &ExportedBundle, side: &Side) -> Check {
    let model = side.model();
    let Some(receipt) = bundle.manifest.receipt else { return Ok(()) };
    if model.history != 1 {
        return Ok(());
    }

    let is_open = model.courier().outcome(receipt.served) == Outcome::Open;
    ensure(!is_open, rules::LOSS_RECOVERY, || {
        format!("the response to request {} is not imported", receipt.served)
    })
}

/// Describes an import with the receiver's replica before and after.
fn describe_import(
    bundle: &ExportedBundle,
    flags: Flags,
    result: &Result<ImportStatus, ImportError>,
    before: &KeysAtRevision,
    after: &KeysAtRevision,
) -> String {
    let flags = match flags {
        Flags::None => "without flags",
        Flags::Reset => "with --reset",
        Flags::Force => "with --reset --force",
    };

    let keys = &bundle.shared_keys;
    let result = messages::import(result);
    let effect = if after == before {
        format!("stays at {before}")
    } else if after == keys {
        format!("goes from {before} to {after}")
    } else {
        format!("goes from {before} to {after}, in which {}", after.difference(keys))
    };
    format!("the import of {keys} {flags} {result}, and the replica {effect}")
}

/// Checks the time of the last import after `side` has imported `bundle`. Whatever the sender's
/// clock says, that time lies between the true export time and now, and a repetition keeps it.
async fn check_import_time(bundle: &ExportedBundle, from: &Side, side: &Side) -> Check {
    let imported_at_ms = side.model().imported_at_ms();
    let exported_at_ms = bundle.exported_at_ms;
    let time = |millis: Option<u64>| {
        describe::or_else(millis.map(|millis| describe::seconds(millis * 1_000)), "unknown")
    };
    let message = || {
        let exported = time(Some(exported_at_ms));
        let imported = time(imported_at_ms);
        format!("a bundle was exported at {exported}, but the time of its import is {imported}")
    };

    let is_possible =
        imported_at_ms.is_some_and(|millis| (exported_at_ms..=now() / 1000).contains(&millis));
    ensure(is_possible, rules::IMPORT_TIME, message)?;

    // About a quarter of the bundles are imported again.
    if exported_at_ms.is_multiple_of(4) {
        _ = deliver(bundle, &bundle.files, side, Flags::None, None).await?;
        let after = side.model().imported_at_ms();
        ensure(after == imported_at_ms, rules::IMPORT_TIME, || {
            let before = time(imported_at_ms);
            let after = time(after);
            format!(
                "a repeated bundle of {} moves the import time from {before} to {after}",
                from.name
            )
        })?;
    }
    Ok(())
}

/// Checks that a bundle from or to a replaced key is rejected, with an error that names the cause.
pub(super) async fn import_with_replaced_key(bundle: &ExportedBundle, side: &Side) -> Check {
    let result = deliver(bundle, &bundle.files, side, Flags::Force, None).await?;
    let is_named = match &result {
        Err(ImportError::Corrupt(error)) => matches!(error.flaw, BundleErrorKind::ForAnother(_)),
        Err(ImportError::Refused(CourierError::ReplacedKey { .. })) => {
            count_event("bundles refused for a replaced key");
            true
        }
        // The record of a replaced key may be lost together with an earlier history.
        Err(ImportError::Refused(CourierError::UnknownSender { key })) => {
            !side.model().replaced_keys.contains(key)
        }
        _ => false,
    };
    ensure(is_named, rules::KEY_REPLACEMENT, || {
        format!("the import of a bundle with a replaced key {}", messages::import(&result))
    })
}

/// Corrupts a bundle, and checks that its import fails with an error that names the cause.
pub(super) async fn import_corrupted(
    bundle: &ExportedBundle,
    side: &Side,
    random: &mut Random,
) -> Check {
    let (files, phrases) = bundle.corrupted(random);
    let result = messages::import(&deliver(bundle, &files, side, Flags::None, None).await?);
    ensure(phrases.iter().any(|phrase| result.contains(phrase)), rules::CORRUPT_BUNDLES, || {
        let phrases = describe::alternatives(phrases.iter().map(|phrase| format!("`{phrase}`")));
        format!("the import of a corrupt bundle {result}, instead of an error with {phrases}")
    })
}

/// Imports a bundle's `files` into the cluster `side` by proposing the bundle's chunks one by one,
/// and stops with `PowerCut` before the chunk numbered `power_cut_at`. Checks that `side`'s
/// replica of the sender's keys changes atomically, and that a rejected bundle leaves the state
/// unchanged. The outer error is a violated invariant; the inner error is a failed import.
async fn deliver(
    bundle: &ExportedBundle,
    files: &InMemory,
    side: &Side,
    flags: Flags,
    power_cut_at: Option<u64>,
) -> Result<Result<ImportStatus, ImportError>, Violation> {
    let before = side.model().store.clone();

    // Proposes one chunk as a log entry. `Take` and `TakeChecked` are the import commands without
    // and with the sender's checkpoints, which reveal a rollback of the sender.
    let propose = |delivery: holm_runtime::store::remote::Delivery, checkpoints| async move {
        if power_cut_at.is_some_and(|chunk| delivery.number >= chunk) {
            return Err(ImportError::PowerCut);
        }

        let epoch = side.model().epoch;
        let force = flags == Flags::Force;
        let chunk = delivery.number;
        let replica_before = side.model().replica_keys();

        // Propose about a fifth of the chunks twice, as if the first response had been lost.
        let is_repeated = (delivery.bundle ^ delivery.number).is_multiple_of(5);
        let step = if side.has_checkpoints {
            Step::TakeChecked { epoch, delivery, history: checkpoints, force, now_ms: now() / 1000 }
        } else {
            Step::Take { epoch, delivery }
        };
        if is_repeated {
            _ = side.step(step.clone()).await.map_err(ImportError::Violated)?;
        }
        let reply = side.step(step).await.map_err(ImportError::Violated)?;

        let replica = side.model().replica_keys();
        let message = || {
            let keys = &bundle.shared_keys;
            let difference = replica.difference(&bundle.shared_keys);
            format!(
                "after chunk {chunk} of {keys}, the replica has left {replica_before} for \
                 {replica}, in which {difference}"
            )
        };
        let is_atomic = replica == replica_before || replica == bundle.shared_keys;
        ensure(is_atomic, rules::REPLICA_MATCHES, message).map_err(ImportError::Violated)?;

        match reply.map_err(ImportError::Refused)? {
            StepReply::Taken(imported) => Ok(imported),
            _ => unreachable!("an import gets the reply to a different step"),
        }
    };

    // `find` groups the files into bundles. The files hold at most one bundle.
    let (bundles, mut errors) = find(files).expect("the data is in memory");
    let new_origin = if flags == Flags::None { NewOrigin::Refuse } else { NewOrigin::Reset };
    let key_pair = side.key.borrow().clone();
    let result = match errors.pop() {
        Some(error) => Err(error.into()),
        None => bundles[0].import_checked(&key_pair, new_origin, propose).await,
    };

    let keys = &bundle.shared_keys;
    let name = side.name;
    let message = || format!("the import of {keys} into {name} {}", messages::import(&result));
    trace_note(message);

    match &result {
        Err(ImportError::Violated(violation)) => return Err(violation.clone()),
        Err(ImportError::Corrupt(_) | ImportError::Refused(_)) => {
            let after = &side.model().store;
            let is_unchanged =
                (after.couriers(), after.revision()) == (before.couriers(), before.revision());
            ensure(is_unchanged, rules::CORRUPT_BUNDLES, || {
                format!("{}, but changes the state", message())
            })?;
        }
        _ => {}
    }
    Ok(result)
}
