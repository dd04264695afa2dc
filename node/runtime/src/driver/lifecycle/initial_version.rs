//! Gives a new cluster its founders' common state version before it serves anything.
//!
//! A member serves no request, and as the leader appends no other command, until its state
//!
//! - has the highest version to which all members upgrade automatically, or
//! - has the version at which this member began to serve before a restart, or
//! - has applied a command, which shows that the cluster has passed this point.
//!
//! Meanwhile each leader proposes the version, which therefore becomes the log's first command.
//! The founders save each other's versions before they form the cluster, so any quorum can proceed.

use crate::cluster::capabilities::Capabilities;
use crate::config::Config;
use crate::driver::context::Context;
use crate::driver::machine::applier_handle::ApplierHandle;
use crate::driver::peers::negotiation;
use crate::state::system::{Command, SharedState};
use crate::storage::initial_version::{self};
use crate::storage::member_files::{MemberFiles, Update};
use crate::storage::open::OpenedStorage;
use holm_raft_core::{Input, NodeId, RequestNumber, bug};
use holm_wal::{Disk, Error};
use std::sync::atomic::Ordering;

/// The wait for a voter whose build nobody has seen, as after a restore, in milliseconds.
const UNKNOWN_VOTER_WAIT_MS: u64 = 2_000;
/// Slow links and disks prolong that wait by the time of this many requests.
const UNKNOWN_VOTER_WAIT_EXCHANGES: u64 = 2;
/// The shortest pause between two proposals, in milliseconds.
const RETRY_MS: u64 = 500;

/// A member's wait for the cluster's initial state version.
#[derive(Default)]
pub(crate) struct InitialVersion {
    /// The version in the file, which limits the one to wait for.
    recorded: u32,
    /// The uptime at which the member first caught up with a leader.
    caught_up_at_ms: Option<u64>,
    /// The earliest uptime for the next proposal.
    retry_at_ms: u64,
    last_proposal: Option<RequestNumber>,
}

/// What a member knows about the builds of the data members.
struct KnownBuilds {
    common: Capabilities,
    unknown_voter: Option<NodeId>,
}

impl InitialVersion {
    /// Decides whether a member with the capabilities `own` must wait. Call it before the state is
    /// loaded.
    pub(crate) fn open(
        config: &Config,
        disk: &dyn Disk,
        storage: &OpenedStorage,
        files: &MemberFiles,
        system: &SharedState,
        own: Capabilities,
    ) -> Result<Option<Self>, Error> {
        if own.automatic_version == 0 || config.is_witness() {
            return Ok(None);
        }
        bug!(InitialVersionNotAwaited => return Ok(None));

        let recorded = initial_version::open(disk, storage, files)?;
        system.awaits_initial_version.store(recorded > 0, Ordering::Relaxed);
        Ok((recorded > 0).then(|| Self { recorded, ..Self::default() }))
    }

    /// Returns whether the wait is over, and otherwise proposes the command that ends it.
    pub(crate) fn advance(&mut self, cx: &mut Context, applier: &ApplierHandle) -> bool {
        let builds = KnownBuilds::collect(cx);
        let target = builds.common.automatic_version.min(self.recorded);
        if cx.system.version() >= target || applier.has_used_state() {
            self.finish(cx, applier);
            return true;
        }
        if is_caught_up(cx, applier) {
            self.propose_if_due(cx, &builds, target);
        }

        // The time limits of this wait follow the measured round trips.
        if cx.raft.leader().is_some() {
            cx.schedule.wake_for_sample();
        }
        false
    }

    fn finish(&mut self, cx: &mut Context, applier: &ApplierHandle) {
        self.forget_proposal(cx);

        cx.system.awaits_initial_version.store(false, Ordering::Relaxed);
        applier.publish_expiry();

        // A power loss may revert the state, so the next start waits for this version again.
        let version = cx.system.version();
        if version < self.recorded {
            cx.files.save(Update::InitialVersion(version));
        }
    }

    fn propose_if_due(&mut self, cx: &mut Context, builds: &KnownBuilds, target: u32) {
        let now_ms = cx.uptime_ms();
        let waited_ms = now_ms - *self.caught_up_at_ms.get_or_insert(now_ms);
        let pause_ms = RETRY_MS + cx.exchange_ms();
        if now_ms < self.retry_at_ms || cx.is_stopping() {
            return;
        }

        let command = if cx.is_leader() {
            if let Some(voter) = builds.unknown_voter {
                let slowness_ms = UNKNOWN_VOTER_WAIT_EXCHANGES * cx.exchange_ms();
                if waited_ms < UNKNOWN_VOTER_WAIT_MS + slowness_ms {
                    // A survey also asks the other voters whether they have seen the absent one.
                    negotiation::survey(cx);
                    return;
                }
                tracing::info!(
                    node = cx.config.node,
                    "starting without member {voter}, whose build must support version {target}"
                );
            }
            Command::SetInitialVersion(target)
        } else if waited_ms >= pause_ms {
            // The cluster may be serving at a lower version, and be idle. Its leader appends this
            // entry only if it serves.
            Command::AdvanceClock
        } else {
            return;
        };

        self.forget_proposal(cx);
        cx.read_clock();
        self.last_proposal = Some(cx.propose_system(&command));
        self.retry_at_ms = now_ms + pause_ms;
    }

    /// Keeps the Raft core from waiting for a response that may be lost.
    fn forget_proposal(&mut self, cx: &mut Context) {
        if let Some(number) = self.last_proposal.take() {
            cx.raft.step(Input::Forget { number });
        }
    }
}

impl KnownBuilds {
    fn collect(cx: &Context) -> Self {
        let configuration = cx.raft.configuration();
        let ids = configuration.members().map(|(member, _)| member.id);
        let peers = ids.filter(|id| id.node != cx.me.node && !configuration.is_witness(*id));

        let mut builds = Self { common: cx.capabilities.own, unknown_voter: None };
        for peer in peers {
            match cx.capabilities.last_confirmed(peer) {
                Some(capabilities) => builds.common = builds.common.intersection(capabilities),
                None if configuration.is_voter(peer) => builds.unknown_voter = Some(peer.node),
                None => {}
            }
        }
        builds
    }
}

/// Whether the member has applied its whole log, including an entry of the current leader. It has
/// then seen all that earlier leaders have committed (§5.4.2).
fn is_caught_up(cx: &Context, applier: &ApplierHandle) -> bool {
    let status = cx.raft.status_summary();
    let has_current_entry = cx.raft.leader().is_some() && status.last.term == status.term;
    has_current_entry && applier.applied() >= status.last.index
}
