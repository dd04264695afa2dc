//! [`Comparison`], which notices when the members of a test cluster compute different states. It
//! adds no entry to the log and takes no virtual time, so it does not change a test's course.

use crate::state::replica::Observer;
use crate::state::system::SharedState;
use holm_raft_core::Index;
use holm_state::hash::StateHash;
use holm_state::version::with_version;
use holm_state::{StateHasher, StateMachine};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The average size that is hashed for each entry. A larger state is hashed at fewer entries.
const BYTES_PER_ENTRY: usize = 1024;

/// Panics when it is dropped, if states have differed.
#[derive(Default)]
pub(super) struct Comparison(Arc<Mutex<Findings>>);

#[derive(Default)]
struct Findings {
    is_disabled: bool,
    /// The first hash of each build at each index, and the member that has computed it.
    hashes: BTreeMap<Index, Vec<(u64, StateHash)>>,
    divergence: Option<String>,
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
        move |system| {
            Box::new(move |state, index| {
                // A test that verifies the states judges them itself, and may expect a difference.
                lock(&findings).is_disabled |= system.views.was_verified.load(Ordering::Relaxed);
                if lock(&findings).is_disabled || !index.0.is_multiple_of(stride) {
                    return;
                }

                // With powers of two, members whose strides differ still share indexes.
                if let Some((hash, bytes)) = with_version(system.version(), || summarize(state)) {
                    stride = (bytes / BYTES_PER_ENTRY).next_power_of_two() as u64;
                    lock(&findings).record(id, index, hash);
                }
            })
        }
    }
}

impl Drop for Comparison {
    fn drop(&mut self) {
        let findings = lock(&self.0);
        if let Some(divergence) = &findings.divergence
            && !findings.is_disabled
            && !std::thread::panicking()
        {
            panic!(
                "{divergence}; make `apply` deterministic and the snapshot complete, or call \
                 `ClusterBuilder::allow_divergence`"
            );
        }
    }
}

impl Findings {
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

/// Returns the hash of a state, and its encoded size.
fn summarize<S: StateMachine>(state: &S) -> Option<(StateHash, usize)> {
    let snapshot = state.snapshot();
    let bytes = postcard::to_stdvec(&snapshot).ok()?.len();

    let mut hasher = StateHasher::new(Arc::default());
    S::hash_state(snapshot, &mut hasher).ok()?;
    Some((hasher.finish(&(), S::STATE_VERSION).ok()?, bytes))
}

fn lock(findings: &Mutex<Findings>) -> MutexGuard<'_, Findings> {
    findings.lock().unwrap_or_else(PoisonError::into_inner)
}
