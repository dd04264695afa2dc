//! [`Comparison`], which notices when the members of a test cluster compute different states, or
//! would lose a part of their state in a snapshot. It adds no entry to the log and takes no virtual
//! time, so it does not change a test's course.

use crate::state::replica::Observer;
use crate::state::replica::frozen::restore_and_copy;
use crate::state::system::SharedState;
use holm_raft_core::Index;
use holm_state::codec::Expected;
use holm_state::hash::StateHash;
use holm_state::version::with_version;
use holm_state::{StateHasher, StateMachine};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The average size that is hashed for each entry. A larger state is hashed at fewer entries.
const BYTES_PER_ENTRY: usize = 1024;
/// Until a member has hashed this much, it skips no entry, because a short test has only a few.
const INITIAL_BYTES: usize = 256 << 10;
/// Until a member has copied this much, it also copies its state at the entries that it skips.
const COPIED_BYTES_MAX: usize = 16 << 20;

/// Panics when it is dropped, if states have differed or a snapshot was incomplete.
#[derive(Default)]
pub(super) struct Comparison(Arc<Mutex<Findings>>);

#[derive(Default)]
struct Findings {
    is_disabled: bool,
    /// The first hash of each build at each index, and the member that has computed it.
    hashes: BTreeMap<Index, Vec<(u64, StateHash)>>,
    divergence: Option<String>,
    /// A test that verifies the states judges them itself, and may expect a difference.
    was_verified: bool,
    snapshot_error: Option<String>,
    /// The check of the newest snapshot that each member has skipped.
    unchecked: BTreeMap<u64, Box<dyn FnOnce() -> Result<Summary, String> + Send>>,
}

impl Comparison {
    pub(super) fn disable(&self) {
        lock(&self.0).is_disabled = true;
    }

    /// Returns a function that creates the observer for a process of the member `id`.
    pub(super) fn observer<S: StateMachine>(
        &self,
        id: u64,
    ) -> impl FnOnce(Arc<SharedState>) -> Observer<S> + use<S> {
        let findings = Arc::clone(&self.0);
        let mut stride = 1;
        let mut total_bytes = 0;
        let mut copied_bytes = 0;
        move |system| {
            Box::new(move |state, index| {
                lock(&findings).was_verified |= system.views.was_verified.load(Ordering::Relaxed);
                let is_due = total_bytes < INITIAL_BYTES || index.0.is_multiple_of(stride as u64);
                if lock(&findings).is_finished() || (!is_due && copied_bytes > COPIED_BYTES_MAX) {
                    return;
                }

                let snapshot = state.snapshot();
                let version = system.version();
                let check = move || {
                    check_snapshot::<S>(snapshot, version).map_err(|reason| {
                        format!("a snapshot of member {id} after entry {index} fails: {reason}")
                    })
                };

                // A copy is much cheaper than its check, and the last command must not escape that.
                if !is_due {
                    copied_bytes += stride * BYTES_PER_ENTRY;
                    lock(&findings).unchecked.insert(id, Box::new(check));
                    return;
                }

                match check() {
                    Ok(Summary { hash, bytes }) => {
                        // With powers of two, members whose strides differ still share indexes.
                        stride = (bytes / BYTES_PER_ENTRY).next_power_of_two();
                        total_bytes += bytes;
                        if let Some(hash) = hash {
                            lock(&findings).record(id, index, hash);
                        }
                    }
                    Err(error) => lock(&findings).snapshot_error = Some(error),
                }
            })
        }
    }
}

impl Drop for Comparison {
    fn drop(&mut self) {
        let mut findings = lock(&self.0);
        if findings.is_disabled || std::thread::panicking() {
            return;
        }

        if let Some(divergence) = findings.divergence.as_ref().filter(|_| !findings.was_verified) {
            panic!(
                "{divergence}; make `apply` deterministic and the snapshot complete, or call \
                 `ClusterBuilder::allow_divergence`"
            );
        }

        let mut unchecked = std::mem::take(&mut findings.unchecked).into_values();
        let error = findings.snapshot_error.clone();
        if let Some(error) = error.or_else(|| unchecked.find_map(|check| check().err())) {
            panic!("{error} (`ClusterBuilder::allow_divergence` turns this check off)");
        }
    }
}

impl Findings {
    fn is_finished(&self) -> bool {
        self.is_disabled || self.snapshot_error.is_some()
    }

    fn record(&mut self, id: u64, index: Index, hash: StateHash) {
        let known = self.hashes.entry(index).or_default();
        match known.iter().find(|(_, first)| first.has_same_build(&hash)) {
            None => known.push((id, hash)),
            Some((other, first)) if first.unordered() != hash.unordered() => {
                self.divergence.get_or_insert(format!(
                    "the state of member {id} after entry {index} differs from the one that \
                     member {other} had"
                ));
            }
            Some(_) => {}
        }
    }
}

struct Summary {
    /// `None` if `hash_state` has failed.
    hash: Option<StateHash>,
    /// The encoded size.
    bytes: usize,
}

/// Checks that `snapshot`, encoded for the cluster's `version`, restores the state that it is of.
fn check_snapshot<S: StateMachine>(snapshot: S::Snapshot, version: u32) -> Result<Summary, String> {
    let expected = Expected::new(&snapshot, version, S::STATE_VERSION);
    let (copy, bytes) = expected.round_trip(&snapshot, restore_and_copy::<S>)?;

    // The hashes decide, because `hash_state` may exclude parts that are allowed to differ.
    let restored = restore_and_copy::<S>(copy);
    let field = expected.name_difference(&restored);
    let hash = hash_of::<S>(snapshot, version);
    let restored_hash = hash_of::<S>(restored, version);

    if hash.as_ref().map(StateHash::unordered) != restored_hash.as_ref().map(StateHash::unordered) {
        let name = std::any::type_name::<S>();
        let field = field.unwrap_or("a part of the state".to_owned());
        return Err(format!("`restore` of {name} changes {field}; make it undo `snapshot`"));
    }
    Ok(Summary { hash, bytes })
}

fn hash_of<S: StateMachine>(snapshot: S::Snapshot, version: u32) -> Option<StateHash> {
    let mut hasher = StateHasher::new(Arc::default());
    with_version(version, || S::hash_state(snapshot, &mut hasher)).ok()?;
    hasher.finish(&(), S::STATE_VERSION).ok()
}

fn lock(findings: &Mutex<Findings>) -> MutexGuard<'_, Findings> {
    findings.lock().unwrap_or_else(PoisonError::into_inner)
}
