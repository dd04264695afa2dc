//! Decides what `holm courier import` does about the files that it could not import.
//!
//! A file is deleted only if the file itself states that it belongs to a bundle for this cluster
//! that an imported bundle has made obsolete. The header of one file never decides about a valid
//! part in another file, because only an import authenticates a header.

use holm_runtime::courier::{
    BundleError, BundleErrorKind, CLOCK_SKEW_MS_MAX, Label, Summary, printable_name,
};
use holm_transport::PublicKey;
use std::collections::BTreeSet;

/// A bundle or a single file that was not imported.
pub(super) struct Leftover {
    pub(super) files: Vec<String>,
    pub(super) label: Option<Label>,
    pub(super) cause: Cause,
    /// The error message, which starts with a file name.
    pub(super) message: String,
}

pub(super) enum Cause {
    /// A part is missing, truncated or corrupt. Holds the revision in the file's name.
    Corrupt(Option<u64>),
    /// The bundle is authentic, but predates a reset or a key replacement of the named courier.
    Superseded(String),
    Other,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The files can be deleted.
    Obsolete,
    /// The files are worth a warning.
    Stale,
    /// The files are an error, unless another bundle was imported.
    Skipped,
    Failed,
}

/// The facts by which leftovers are judged.
pub(super) struct Context<'a> {
    pub(super) own_key: PublicKey,
    /// The status of the couriers after the imports.
    pub(super) couriers: &'a [Summary],
    /// The bundles that this run has imported.
    pub(super) imported: &'a BTreeSet<Label>,
    pub(super) now_ms: u64,
}

impl Leftover {
    /// Describes `files` that were not imported because of `error`. `label` is the cleartext header
    /// of their bundle, if known.
    pub(super) fn new(files: Vec<String>, label: Option<Label>, error: &BundleError) -> Self {
        use BundleErrorKind::{Altered, Cut, Missing, NotABundle};
        let is_corrupt = matches!(error.flaw, Altered | Cut | Missing { .. } | NotABundle);
        let cause =
            if is_corrupt { Cause::Corrupt(error.revision_in_name()) } else { Cause::Other };
        Self { files, label, cause, message: error.to_string() }
    }

    /// Returns the printable name of the first file.
    pub(super) fn name(&self) -> String {
        printable_name(&self.files[0])
    }
}

impl Context<'_> {
    /// Decides whether files that were not imported can be deleted, or are a warning or an error.
    pub(super) fn judge(&self, leftover: &Leftover) -> Verdict {
        match (&leftover.cause, &leftover.label) {
            // Another cluster may still need this bundle.
            (_, Some(label)) if label.to != self.own_key => Verdict::Skipped,
            (Cause::Corrupt(_), Some(label)) if self.is_obsolete(label) => Verdict::Obsolete,
            // Only the file's name says that it is old, which is not enough to delete it.
            (Cause::Corrupt(Some(revision)), None) if self.is_older_than_all(*revision) => {
                Verdict::Stale
            }
            // The bundle predates a reset or a key replacement, and this run has imported a valid
            // one.
            (Cause::Superseded(name), _) if self.has_imported_from(name) => Verdict::Obsolete,
            (Cause::Superseded(_), _) => Verdict::Skipped,
            _ => Verdict::Failed,
        }
    }

    /// Returns the leftover's error message, or a better one if the sender or the recipient of a
    /// bundle for another key is known.
    pub(super) fn explain(&self, leftover: &Leftover) -> String {
        let name = leftover.name();
        let own_key = self.own_key;

        let misaddressed = leftover.label.filter(|label| label.to != own_key);
        let message = misaddressed.and_then(|Label { from, to, .. }| {
            if let Some(Summary { name: recipient, .. }) = self.courier(to) {
                return Some(format!("{name}: encrypted for another recipient, {recipient}"));
            }

            let sender = &self.courier(from)?.name;
            Some(format!(
                "{name}: encrypted for another recipient, {to}; check --key-file. If this \
                 cluster's key was replaced, delete the bundle, and have {sender} run \
                 `holm courier rekey` with {own_key} and export again"
            ))
        });
        message.unwrap_or_else(|| leftover.message.clone())
    }

    /// Returns the courier whose remote cluster has this public key.
    pub(super) fn courier(&self, key: PublicKey) -> Option<&Summary> {
        self.couriers.iter().find(|courier| courier.terms.key == key)
    }

    fn has_imported_from(&self, name: &str) -> bool {
        let mut senders = self.imported.iter().filter_map(|label| self.courier(label.from));
        senders.any(|courier| courier.name == name)
    }

    /// Returns whether the bundle was imported, or was exported before the newest imported bundle.
    /// The revision alone can't tell: a later bundle has the same revision if it only carries
    /// requests, and a lower revision if its sender was rolled back.
    fn is_obsolete(&self, label: &Label) -> bool {
        let is_future = |at_ms| at_ms > self.now_ms.saturating_add(CLOCK_SKEW_MS_MAX);
        let is_covered = |courier: &Summary| match courier.packed_at_ms {
            None => false,
            // The sender's clock was changed between the two exports, so their times don't compare.
            Some(newest_ms) if is_future(newest_ms) != is_future(label.packed_at_ms) => {
                label.revision < courier.held_revision
            }
            Some(newest_ms) => {
                label.revision <= courier.held_revision && label.packed_at_ms < newest_ms
            }
        };
        self.imported.contains(label) || self.courier(label.from).is_some_and(is_covered)
    }

    /// Returns whether every courier has imported a later revision.
    fn is_older_than_all(&self, revision: u64) -> bool {
        let oldest = self.couriers.iter().map(|courier| courier.held_revision).min();
        oldest.is_some_and(|oldest| revision < oldest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_runtime::Table;
    use holm_runtime::courier::{Couriers, InMemory, Policy, Step, Writer, find};
    use holm_transport::KeyPair;
    use serde_json::json;
    use std::time::SystemTime;

    const NOW_MS: u64 = 1 << 40;
    const FUTURE_MS: u64 = 1 << 41;

    /// Returns the label of a real bundle, because a label has a private field.
    fn label() -> Label {
        let (mut couriers, mut medium) = (Couriers::<u8, u8, u8>::default(), InMemory::default());
        let terms = Policy::new(KeyPair::from_private_key([2; 32].into()).public());
        let add = Step::Add { name: "a".into(), terms, drawn: 1, replace: false };
        couriers.apply(add, |_, _| Ok(0)).unwrap();
        let contents = couriers.contents("a", &Table::<String, u8>::default(), 0).unwrap();
        let sender = KeyPair::from_private_key([1; 32].into());
        let chunks = contents.chunks(SystemTime::UNIX_EPOCH).unwrap();
        Writer::new(&mut medium, "a", &sender).write_all(chunks).unwrap();
        *find(&medium).unwrap().0[0].label()
    }

    /// Judges a corrupt bundle after revision 5 was imported, with the export time `newest_ms`.
    fn judge(newest_ms: u64, change: impl FnOnce(&mut Label)) -> Verdict {
        let mut label = label();
        let courier = json!({ "name": "a", "terms": { "key": label.from }, "held_keys": 0,
            "held_revision": 5, "packed_at_ms": newest_ms, "given_revision": 0, "answered": 0,
            "open_requests": 0, "unconfirmed_answers": 0 });
        let (couriers, imported) = (&[serde_json::from_value(courier).unwrap()], &BTreeSet::new());
        let context = Context { own_key: label.to, couriers, imported, now_ms: NOW_MS };
        change(&mut label);
        let (cause, message) = (Cause::Corrupt(None), String::new());
        context.judge(&Leftover { files: Vec::new(), label: Some(label), cause, message })
    }

    #[test]
    fn only_older_own_bundle_is_obsolete() {
        for (newest_ms, revision, packed_at_ms, verdict) in [
            (100, 4, 99, Verdict::Obsolete),
            (100, 5, 99, Verdict::Obsolete),
            (100, 5, 101, Verdict::Failed),
            (100, 4, 101, Verdict::Failed),
            (100, 6, 99, Verdict::Failed),
            (100, 4, FUTURE_MS, Verdict::Obsolete),
            (FUTURE_MS, 5, 100, Verdict::Failed),
        ] {
            let change =
                |label: &mut Label| (label.revision, label.packed_at_ms) = (revision, packed_at_ms);
            assert_eq!(judge(newest_ms, change), verdict, "{revision} {packed_at_ms}");
        }
        assert_eq!(judge(100, |label| label.from = PublicKey([9; 32])), Verdict::Failed);
        assert_eq!(judge(100, |label| label.to = PublicKey([9; 32])), Verdict::Skipped);
    }
}
