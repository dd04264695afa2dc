//! What members compare before they share a log: their state machines, and their states
//! before the first entry. The fields are sent and stored in this order. The types come last, where
//! 0.1.6 ignores them.

use holm_raft_core::bug;
use holm_state::machine::STORE_NAME;
use holm_state::types::{Edits, Types};
use serde::{Deserialize, Serialize};
use std::fmt;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub(crate) machine: MachineName,
    /// The state to which the log applies. `None` if it is unknown.
    pub(crate) initial: Option<Contents>,
    /// Whether the member has applied the cluster's log with this state machine.
    pub(crate) is_established: bool,
    /// The types of the builds from which this member was rolled back. The log may have their
    /// variants, whose positions no later build may reuse.
    #[serde(skip)]
    pub(crate) former_types: Vec<Types>,
}

impl Identity {
    /// Encodes the identity, followed by a list of the current types and the former ones.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let types = self.machine.types.iter().chain(&self.former_types).map(Types::encode);
        let types = Some(types.collect::<Vec<_>>()).filter(|types| !types.is_empty());

        let mut bytes = postcard::to_stdvec(self).expect("an identity is serializable");
        bytes.extend(types.iter().flat_map(postcard::to_stdvec).flatten());
        bytes
    }

    /// Decodes the result of [`encode`](Self::encode). Types of an unknown format count as absent.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut identity, rest) = postcard::take_from_bytes::<Self>(bytes).ok()?;
        let types: Vec<&[u8]> = postcard::from_bytes(rest).unwrap_or_default();

        let mut types = types.into_iter().map_while(Types::decode);
        identity.machine.types = types.next();
        identity.former_types = types.collect();
        Some(identity)
    }

    /// Checks that `own` may use the storage that has recorded this identity.
    pub(crate) fn admit(&self, own: &MachineName) -> Result<(), Mismatch> {
        own.check(&self.machine)?;
        let Some(types) = &own.types else { return Ok(()) };
        bug!(OwnStorageRefused => return Err(Mismatch::Name));
        self.former_types.iter().try_for_each(|former| types.check(former)).map_err(Mismatch::Types)
    }

    /// Returns the recorded types that a storage must remember once `own` has taken it over.
    pub(crate) fn types_beyond(&self, own: &MachineName) -> Vec<Types> {
        let recorded = self.machine.types.iter().chain(&self.former_types);
        let is_beyond =
            |old: &&Types| own.types.as_ref().is_some_and(|it| it.is_rollback_from(old));
        recorded.filter(is_beyond).cloned().collect()
    }

    /// Whether the stored log may be applied to the initial state with `hash`.
    ///
    /// Until a member is established, `UNHASHABLE` means that a peer has another initial state,
    /// which may have become the cluster's.
    pub(crate) fn accepts_initial(&self, hash: u64) -> bool {
        match self.initial {
            Some(Contents::UNHASHABLE) => self.is_established,
            Some(initial) => initial.hash == hash,
            None => true,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MachineName {
    pub(crate) name: String,
    pub(crate) is_database: bool,
    /// `None` for the built-in store, and for what 0.1.6 has written, which matches any types.
    #[serde(skip)]
    pub(crate) types: Option<Types>,
}

/// The reason why two state machines may not share data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Mismatch {
    Name,
    Types(Edits),
}

impl MachineName {
    /// Checks that this state machine may share data with the `other` one. An empty name matches
    /// any name except that of the built-in store, because naming a state machine is optional.
    pub(crate) fn check(&self, other: &Self) -> Result<(), Mismatch> {
        bug!(OtherProgramAccepted => return Ok(()));
        let names = [&*self.name, &*other.name];
        let has_wildcard = names.contains(&"") && !names.contains(&STORE_NAME);
        if self.is_database != other.is_database || !(self.name == other.name || has_wildcard) {
            return Err(Mismatch::Name);
        }

        bug!(EditedTypesAccepted => return Ok(()));
        let types = self.types.as_ref().zip(other.types.as_ref());
        types.map_or(Ok(()), |(own, other)| own.check(other)).map_err(Mismatch::Types)
    }

    /// Returns the name for a backup's header. Without one, every release can read the file.
    pub(crate) fn in_backups(self) -> Option<Self> {
        let is_known = !self.name.is_empty() || self.types.is_some();
        Some(self).filter(|machine| is_known && machine.name != STORE_NAME)
    }
}

impl fmt::Display for MachineName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = if self.is_database { "in a database" } else { "in memory" };
        match &*self.name {
            STORE_NAME if !self.is_database => write!(f, "the key-value store {STORE_NAME:?}"),
            "" => write!(f, "an unnamed state machine {place}"),
            name => write!(f, "the state machine {name:?} {place}"),
        }
    }
}

/// A summary of an initial state: one in memory, or a database that has no receipts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Contents {
    pub(crate) hash: u64,
    /// Each hashed value counts 1 or 2.
    pub(crate) size: u64,
    /// The `STATE_VERSION` of the build, on which the schema and the hash may depend.
    pub(crate) version: u32,
}

/// How a new database relates to the cluster's initial state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    Same,
    /// The database lacks data that the cluster started with.
    Smaller,
    /// The database has data that the cluster never had.
    Unexplained,
    Unknown,
}

impl Contents {
    /// Stands for a database whose `hash_state` has failed.
    pub(crate) const UNHASHABLE: Self = Self { hash: u64::MAX, size: 0, version: u32::MAX };
    /// Stands for the server's initial state, whose hash must not depend on its release.
    pub(crate) const EMPTY_STORE: Self = Self::in_memory(0, 0);
    /// The highest `size` that a single hashed value can have.
    const VALUE_SIZE_MAX: u64 = 2;

    /// Summarizes a state in memory, as hashed in `version`. Only the hashes are compared.
    pub(crate) const fn in_memory(hash: u64, version: u32) -> Self {
        Self { hash, size: 0, version }
    }

    /// Compares a new database with the cluster's `initial` state, if that is known.
    pub(crate) fn compare(self, initial: Option<Self>) -> Comparison {
        bug!(ExistingDataAccepted => if initial.is_some() { return Comparison::Same });
        match initial {
            Some(initial) if initial.hash == self.hash => Comparison::Same,
            // The schema and the hash may depend on the version, so a difference proves nothing.
            Some(initial) if initial.version != self.version => Comparison::Unknown,
            Some(initial) if self.size < initial.size => Comparison::Smaller,
            // Equal sizes may differ harmlessly, as a schema may record the time of its creation.
            // But if the database was hashed as a single value, its size says nothing.
            Some(initial) if self.size == initial.size && self.size > Self::VALUE_SIZE_MAX => {
                Comparison::Unknown
            }
            Some(_) => Comparison::Unexplained,
            None => Comparison::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_does_not_apply_to_a_disputed_initial_state() {
        let accepts = |initial| {
            [false, true].map(|is_established| {
                Identity { initial, is_established, ..Identity::default() }.accepts_initial(7)
            })
        };
        let hashed = |hash| Some(Contents { hash, size: 1, version: 0 });
        assert_eq!(accepts(hashed(7)), [true, true]);
        assert_eq!(accepts(hashed(8)), [false, false]);
        assert_eq!(accepts(Some(Contents::UNHASHABLE)), [false, true]);
        assert_eq!(accepts(None), [true, true]);
    }

    #[test]
    fn missing_name_matches_all_but_the_store() {
        let named = |name: &str| MachineName { name: name.into(), ..MachineName::default() };
        let matches = |name| ["", "a", STORE_NAME].map(|it| named(name).check(&named(it)).is_ok());
        assert_eq!(matches(""), [true, true, false]);
        assert_eq!(matches("b"), [true, false, false]);
        assert_eq!(matches(STORE_NAME), [false, false, true]);
        assert!(named("a").check(&MachineName { is_database: true, ..named("a") }).is_err());
    }

    /// A change of the hash would make members refuse new databases after an upgrade.
    #[test]
    fn encoding_and_hash_are_stable() {
        let mut hasher = crate::StateHasher::new(Default::default());
        hasher.add(&("table", 7_u64, vec![1_u8, 2])).unwrap();
        let ((hash, size), name) = (hasher.summary(), "a".into());
        let machine = MachineName { name, is_database: true, types: None };
        let initial = Some(Contents { hash, size, version: 3 });
        assert_eq!(
            Identity { machine, initial, is_established: true, former_types: Vec::new() }.encode(),
            [1, 97, 1, 1, 203, 195, 196, 211, 165, 165, 135, 224, 4, 5, 3, 1]
        );
    }
}
