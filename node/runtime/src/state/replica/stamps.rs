//! Hashes the application's state for a stamp, and compares a replay with the stamp of the previous
//! run.

use super::{Replica, ReplicaError};
use crate::messages::stamp::Stamp;
use crate::state::views::JobControl;
use holm_raft_core::{Index, bug};
use holm_state::durable::ViewUse;
use holm_state::stamp::{Agreement, Reliability, StateDigest};
use holm_state::version::with_version;
use holm_state::{StateHasher, StateMachine, StateResult};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The hash of the state after the entry at `index`.
pub(crate) struct Hashed {
    pub(crate) index: Index,
    pub(crate) digest: Result<StateDigest, String>,
    /// The time that copying and hashing have taken.
    pub(crate) cost: Duration,
    /// Whether the state differs from the one that the previous run had at this entry.
    pub(crate) is_contradicted: bool,
}

/// Passes a hash to the driver.
pub(crate) type OnHashed = Box<dyn FnOnce(Hashed) + Send>;

/// A request to hash the state after all entries that the applier has received.
pub(crate) struct StampRequest {
    pub(crate) is_tested: bool,
    pub(crate) on_hashed: OnHashed,
}

/// The stamp that a replay must reach.
pub(crate) struct ReplayCheck {
    pub(crate) stamp: Stamp,
    /// Whether another executable has made the stamp. Only then can a refusal leave a build that
    /// starts.
    pub(crate) may_refuse: bool,
    pub(crate) on_hashed: OnHashed,
}

type HashFn = Box<dyn FnOnce(&JobControl) -> StateResult<StateDigest> + Send>;

impl<S: StateMachine> Replica<S> {
    /// Copies the state, which has applied `index`, and returns a job that hashes the copy. No
    /// transaction may be open.
    pub(crate) fn stamp_job(
        &mut self,
        index: Index,
        is_tested: bool,
    ) -> impl FnOnce() -> Hashed + use<S> {
        let started_at = Instant::now();
        let hash = self.copy_for_stamp(is_tested);
        let copy_time = started_at.elapsed();
        let shared = Arc::clone(&self.system);
        let version = shared.version();

        move || {
            let started_at = Instant::now();
            let control = JobControl::default();
            let job = || with_version(version, || hash(&control));
            let digest = shared.views.run(&control, || job().map_err(|error| error.to_string()));
            Hashed { index, digest, cost: copy_time + started_at.elapsed(), is_contradicted: false }
        }
    }

    fn copy_for_stamp(&mut self, is_tested: bool) -> HashFn {
        let Some(database) = self.state.holm_database() else {
            let snapshot = self.state.snapshot();
            return Box::new(move |control| {
                StateDigest::of_snapshot::<S>(snapshot, is_tested, &control.is_cancelled)
            });
        };

        // A database can't be copied for a test, so only its contents count.
        let view = database.0.view();
        Box::new(move |control| {
            let mut hasher = StateHasher::for_stamp(Arc::clone(&control.is_cancelled));
            view?(ViewUse::Hash(&mut hasher))?;
            let reliability = Some(Reliability::Unordered);
            Ok(StateDigest { reliability, ..hasher.stamp(S::STATE_VERSION) })
        })
    }

    /// Compares the state, which has reached the stamp's entry, with that stamp.
    pub(crate) fn check_replay(&mut self, check: ReplayCheck) -> Result<(), ReplicaError> {
        let ReplayCheck { stamp, may_refuse, on_hashed } = check;
        let index = Index(stamp.index);
        let compare = |hashed: &Hashed| match &hashed.digest {
            Ok(digest) => digest.compare_with_earlier(&stamp.digest),
            Err(_) => Agreement::Unknown,
        };

        let mut hashed = self.stamp_job(index, false)();
        if compare(&hashed) == Agreement::Untested {
            hashed = self.stamp_job(index, true)();
        }

        #[allow(unused_mut, reason = "an injected bug modifies it")]
        let mut agreement = compare(&hashed);
        bug!(ReplayNotCompared => agreement = Agreement::Same);
        bug!(EqualReplayRefused => agreement = Agreement::Different);
        if agreement == Agreement::Different && may_refuse {
            return Err(ReplicaError::OtherState { index, executable: stamp.executable });
        }

        if agreement == Agreement::Unknown && may_refuse {
            tracing::warn!("this build hashes the state differently, so its replay is unchecked");
        }

        // In one executable, the order of a hash map with a fixed hasher depends on its history.
        let is_contradicted =
            agreement == Agreement::Different || (agreement == Agreement::OtherOrder && may_refuse);
        on_hashed(Hashed { is_contradicted, ..hashed });
        Ok(())
    }
}
