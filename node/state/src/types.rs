//! [`Types`], the record of an application's types with which two builds find out whether one would
//! misread the other's data. Postcard stores no names, so the data itself can't show that.

mod compare;
mod samples;
mod schema;
#[cfg(test)]
mod tests;
mod trace;

use crate::query::Queryable;
use crate::version::{with_highest_version, with_version};
use crate::{StateMachine, codec};
use compare::{Comparison, Edit};
use schema::Schema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use xxhash_rust::xxh64::xxh64;

/// The first byte of encoded types.
const FORMAT: u8 = 1;
/// The size of encoded types beyond which the oldest versions are not compared.
const BYTES_MAX: usize = 1 << 20;
/// The number of edits that a message describes.
const DESCRIBED_EDITS_MAX: usize = 8;

/// The types of one build. The fields are sent and stored in this order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Types {
    /// The build's `STATE_VERSION`.
    version: u32,
    /// The build's `ACCEPTED_CHANGES`.
    accepted: Vec<String>,
    roots: Vec<Root>,
}

/// One of the associated types, such as `Command`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Root {
    name: String,
    /// Each schema with the lowest state version that has it, in ascending order.
    schemas: Vec<(u32, Schema)>,
}

impl Types {
    /// Traces the types that a member stores.
    #[must_use]
    pub fn stored<S: StateMachine>() -> Self {
        let mut types = Self::of_commands::<S>();
        types.roots.push(Root::of::<S::Snapshot>("Snapshot", S::STATE_VERSION));
        types.within(BYTES_MAX)
    }

    /// Traces the types with which a remote client writes.
    #[must_use]
    pub fn of_commands<S: StateMachine>() -> Self {
        let command = Root::of::<S::Command>("Command", S::STATE_VERSION);
        Self::new::<S>(vec![command, Root::of::<S::Reply>("Reply", S::STATE_VERSION)])
    }

    /// Traces the types with which a remote client reads.
    #[must_use]
    pub fn of_queries<S: StateMachine + Queryable>() -> Self {
        let query = Root::of::<S::Query>("Query", S::STATE_VERSION);
        Self::new::<S>(vec![query, Root::of::<S::Answer>("Answer", S::STATE_VERSION)])
    }

    fn new<S: StateMachine>(roots: Vec<Root>) -> Self {
        let accepted = S::ACCEPTED_CHANGES.iter().map(|id| id.trim().to_ascii_lowercase());
        Self { version: S::STATE_VERSION, accepted: accepted.collect(), roots }.within(BYTES_MAX)
    }

    /// Drops the schemas of the oldest versions until the encoding has at most `bytes_max`.
    #[must_use]
    pub fn within(mut self, bytes_max: usize) -> Self {
        while self.encode().len() > bytes_max {
            let roots = self.roots.iter_mut().filter(|root| !root.schemas.is_empty());
            let next_version = |root: &&mut Root| root.schemas.get(1).map_or(u32::MAX, |it| it.0);
            let Some(oldest) = roots.min_by_key(next_version) else { break };
            oldest.schemas.remove(0);
        }
        self
    }

    /// Checks that this build and the `other` one read each other's data alike.
    ///
    /// # Errors
    /// The edits that lead from `other` to this build, unless they are accepted.
    pub fn check(&self, other: &Self) -> Result<(), Edits> {
        // Only the build that made an edit has added its id. If both builds list it equally often,
        // it stands for an earlier edit that looked the same.
        let count = |types: &Self, id: &str| types.accepted.iter().filter(|it| *it == id).count();
        let mut edits = self.compare(other).edits;
        edits.retain(|edit| count(self, &edit.id) == count(other, &edit.id));

        if edits.is_empty() { Ok(()) } else { Err(Edits(edits)) }
    }

    /// Whether this build is a rollback from `other`: it reads the same data, but lacks a variant
    /// or a version.
    #[must_use]
    pub fn is_rollback_from(&self, other: &Self) -> bool {
        let comparison = self.compare(other);
        comparison.edits.is_empty() && (comparison.lacks_variant || self.version < other.version)
    }

    /// Compares each type in each version that both builds support.
    fn compare(&self, old: &Self) -> Comparison {
        let common_version = self.version.min(old.version);
        let mut comparison = Comparison::default();

        for (old, new) in old.roots.iter().zip(&self.roots) {
            let versions = old.schemas.iter().chain(&new.schemas).map(|(version, _)| *version);
            for &version in versions.collect::<BTreeSet<_>>().range(..=common_version) {
                if let Some((was, is)) = old.schema_at(version).zip(new.schema_at(version)) {
                    comparison.add(was, is, &new.name);
                }
            }
        }
        comparison
    }

    /// Whether the build's `ACCEPTED_CHANGES` has the id of this `executable`.
    #[must_use]
    pub fn accepts(&self, executable: u32) -> bool {
        self.accepted.contains(&format!("{executable:08x}"))
    }

    /// Returns the path of each part that could not be traced, so that its edits go unnoticed.
    #[must_use]
    pub fn gaps(&self) -> Vec<String> {
        let gaps_of = |root: &Root| match root.schema_at(self.version) {
            Some(schema) => schema.gaps(&root.name),
            None => vec![root.name.clone()],
        };
        self.roots.iter().flat_map(gaps_of).collect()
    }

    /// Returns a digest that equal types share.
    #[must_use]
    pub fn digest(&self) -> u64 {
        xxh64(&self.encode(), 0)
    }

    /// Returns the stored and transmitted form.
    #[must_use]
    #[allow(clippy::missing_panics_doc, reason = "numbers and strings are always encodable")]
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self, vec![FORMAT]).expect("numbers and strings are always encodable")
    }

    /// Decodes the result of [`encode`](Self::encode), unless it has another format.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let types: Self = postcard::from_bytes(bytes.strip_prefix(&[FORMAT])?).ok()?;
        let mut schemas = types.roots.iter().flat_map(|root| &root.schemas);
        schemas.all(|(_, schema)| schema.is_valid()).then_some(types)
    }
}

impl Root {
    /// Traces `T` in each state version up to `supported`.
    fn of<T: DeserializeOwned>(name: &str, supported: u32) -> Self {
        let trace = |version| with_version(version, Schema::of::<T>);

        // The versions above that of the newest field add nothing.
        let (_, newest_field) = with_highest_version(|| trace(supported));
        let versions = 0..=supported.min(newest_field);

        let mut schemas: Vec<_> = versions.map(|version| (version, trace(version))).collect();
        schemas.dedup_by(|(_, later), (_, earlier)| later == earlier);
        Self { name: name.to_owned(), schemas }
    }

    fn schema_at(&self, version: u32) -> Option<&Schema> {
        self.schemas.iter().rfind(|(first, _)| *first <= version).map(|(_, schema)| schema)
    }
}

/// The edits after which one build would misread the data of another. The text has their remedies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Edits(Vec<Edit>);

impl fmt::Display for Edits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (described, others) = self.0.split_at(self.0.len().min(DESCRIBED_EDITS_MAX));
        let texts: Vec<&str> = described.iter().map(|edit| &*edit.text).collect();
        write!(f, "{}", texts.join(", "))?;
        if !others.is_empty() {
            write!(f, ", and {} more", others.len())?;
        }

        let remedies: BTreeSet<&str> = self.0.iter().map(|edit| edit.remedy).collect();
        let ids: Vec<&str> = self.0.iter().map(|edit| &*edit.id).collect();
        write!(
            f,
            "; {}. If the bytes still mean the same, add \"{}\" to `ACCEPTED_CHANGES`",
            Vec::from_iter(remedies).join("; "),
            ids.join("\", \"")
        )
    }
}
