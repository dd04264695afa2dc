//! What members compare before they share a log: their state machines, and their states
//! before the first entry. The fields are sent and stored in this order.

use holm_raft_core::bug;
use holm_state::machine::STORE_NAME;
use serde::{Deserialize, Serialize};
use std::fmt;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub(crate) machine: MachineName,
    /// The state to which the log applies. `None` if it is unknown.
    pub(crate) initial: Option<Contents>,
    /// Whether the member has applied the cluster's log with this state machine.
    pub(crate) is_established: bool,
}

impl Identity {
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
}

impl MachineName {
    /// Whether the two state machines may share a log. An empty name matches any name except that
    /// of the built-in store, because naming a state machine is optional.
    pub(crate) fn matches(&self, other: &Self) -> bool {
        bug!(OtherProgramAccepted => return true);
        let names = [&*self.name, &*other.name];
        let has_wildcard = names.contains(&"") && !names.contains(&STORE_NAME);
        self.is_database == other.is_database && (self.name == other.name || has_wildcard)
    }

    /// Returns the name for a backup's header. Without one, every release can read the file.
    pub(crate) fn in_backups(self) -> Option<Self> {
        Some(self).filter(|machine| !machine.name.is_empty() && machine.name != STORE_NAME)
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
        let named = |name: &str| MachineName { name: name.into(), is_database: false };
        let matches = |name| ["", "a", STORE_NAME].map(|other| named(name).matches(&named(other)));
        assert_eq!(matches(""), [true, true, false]);
        assert_eq!(matches("b"), [true, false, false]);
        assert_eq!(matches(STORE_NAME), [false, false, true]);
        assert!(!named("a").matches(&MachineName { is_database: true, ..named("a") }));
    }

    /// A change of the hash would make members refuse new databases after an upgrade.
    #[test]
    fn encoding_and_hash_are_stable() {
        let mut hasher = crate::StateHasher::new(Default::default());
        hasher.add(&("table", 7_u64, vec![1_u8, 2])).unwrap();
        let ((hash, size), name) = (hasher.summary(), "a".into());
        let (machine, initial) =
            (MachineName { name, is_database: true }, Some(Contents { hash, size, version: 3 }));
        let encoded = postcard::to_stdvec(&Identity { machine, initial, is_established: true });
        assert_eq!(
            encoded.unwrap(),
            [1, 97, 1, 1, 203, 195, 196, 211, 165, 165, 135, 224, 4, 5, 3, 1]
        );
    }
}
