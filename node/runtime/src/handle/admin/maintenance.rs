//! Compaction on request ([`Node::snapshot`](crate::Node::snapshot)), and the task that serves the
//! maintenance calls of other members: requests for a snapshot, a hash of the state, the size
//! limits of the store, and access tokens.

use super::store_limits::Announcement;
use crate::cluster::error::Error;
use crate::config::token::TokenHash;
use crate::driver::{DriverRequest, IncomingCall, Service};
use crate::handle::{Deadline, Handle, RpcError, WeakHandle};
use crate::messages::control::{Call, CallError};
use crate::messages::maintenance::{decode_response, encode_response};
use crate::state::system::Command;
use bytes::Bytes;
use holm_raft_core::bug;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;
use tokio::task::JoinHandle;

/// The longest wait for another member's snapshot. The wait ends earlier if the call is lost.
const REMOTE_SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(3_600);
/// The interval at which a caller checks that the other member is still serving its call.
const PROBE_INTERVAL: Duration = Duration::from_secs(3);

/// The result of [`Node::snapshot`](crate::Node::snapshot).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SnapshotReport {
    /// The index of the last entry in the member's newest snapshot.
    pub index: u64,
    /// The size of that snapshot, in bytes.
    pub snapshot_bytes: u64,
    /// The total size of the member's files before the call, in bytes.
    pub disk_bytes_before: u64,
    /// The total size of the member's files after the call, in bytes.
    pub disk_bytes_after: u64,
    /// Whether all earlier snapshots and log entries were replaced. That requires a quorum.
    /// Otherwise the member keeps its previous snapshot, and the log after that snapshot.
    pub complete: bool,
}

/// A maintenance call. Variants must keep their order.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// The response is a `Result<SnapshotReport, String>`.
    Snapshot,
    /// The response has the store's size limit of each member that the called member knows.
    StoreLimits(Announcement),
    /// Reserves the encoding of `Call::Capabilities`, to which the driver responds.
    Capabilities,
    /// The member will hash its state at the entry with this marker. The response is `()`.
    PrepareHash(u64),
    /// The response is the `Result<(u64, StateHash), String>` for this marker.
    Hash(u64),
    /// The response is the number of the caller's other calls that the member is serving.
    CallsInFlight,
    /// The response is the description of the member's build, a `String`.
    Build,
    /// The response has the hashes of the member's access tokens with this name or hash, as an
    /// `Option<Vec<TokenHash>>`.
    TokenHashes(String),
    /// The response is whether the member knows that this access token is revoked. The member does
    /// not wait for a quorum, because the `Snapshot` that follows needs none.
    IsTokenRevoked(TokenHash),
    /// The response is whether this access token is revoked according to a linearizable read, as
    /// an `Option<bool>` that is `None` if the read fails. A membership change needs that.
    ReadRevocation(TokenHash),
}

impl Handle {
    /// Implements [`Node::snapshot`](crate::Node::snapshot).
    pub async fn snapshot(&self) -> Result<SnapshotReport, Error> {
        match self.unless_blocked(self.default_timeout(), Box::pin(self.compact())).await {
            // A failed `sync` stops the member, which may publish the reason only a moment later.
            Err(Error::Stopped { .. }) => Err(self.wait_for_stop_error().await),
            result => result,
        }
    }

    /// Replaces this member's snapshots and compacts its log, however long the applier takes.
    async fn compact(&self) -> Result<SnapshotReport, Error> {
        let applied = self.status().borrow().applied;
        let _exclusive = self.system.snapshot_lock.lock().await;
        let disk_bytes_before = self.ask_driver(DriverRequest::MeasureDisk).await?;

        // The entries that outlast the compaction must go into a small segment, which they keep
        // alive.
        self.ask_driver(DriverRequest::ReleaseSpace).await??;

        let mut proposed = Ok(());
        let mut newest = Default::default();
        for _ in 0..holm_wal::Snapshots::KEPT {
            bug!(SnapshotRequestSkipsCatchUp =>
                newest = self.ask_driver(DriverRequest::Snapshot).await??; break);
            // A no-op entry gives the snapshot an index of its own, and makes a follower catch up.
            // A witness can't propose one.
            if !self.is_witness()
                && let Err(error) = self.propose_system(&Command::AdvanceClock).await
            {
                proposed = Err(error);
            }

            // The proposal may have taught this member that its client's token is revoked.
            self.check_client_token()?;
            newest = self.ask_driver(DriverRequest::Snapshot).await??;
        }

        // The driver saves nothing while a database's replay waits for entries from a leader.
        let (index, snapshot_bytes) = newest;
        let index = index.0;
        let complete = proposed.is_ok();
        if index < applied {
            proposed?;
        }

        let disk_bytes_after = self.ask_driver(DriverRequest::MeasureDisk).await?;
        Ok(SnapshotReport { index, snapshot_bytes, disk_bytes_before, disk_bytes_after, complete })
    }

    /// Runs [`snapshot`](crate::Node::snapshot) on the member `to`, which may be this member. The
    /// error is a message for operators.
    pub async fn snapshot_on(&self, to: u64) -> Result<SnapshotReport, String> {
        if to == self.id() {
            return self.snapshot().await.map_err(|error| error.to_string());
        }

        self.confirm_client_token_with(to).await?;
        let response = self.call_member(to, Request::Snapshot, REMOTE_SNAPSHOT_TIMEOUT).await;
        explain(response)?
    }

    /// Sends a maintenance call to the member `to`. Returns `None` if that member's version does
    /// not support the request.
    pub(crate) async fn call_member<T: DeserializeOwned>(
        &self,
        to: u64,
        request: Request,
        timeout: Duration,
    ) -> MemberResponse<T> {
        tokio::select! {
            biased;
            response = self.send_maintenance_call(to, request, timeout) => response,
            () = self.wait_until_call_lost(to) => Err(RpcError::Unknown),
        }
    }

    /// Waits until the member `to` reports that it serves no call of this member. A request or a
    /// response can be lost while that member stays reachable, for example if the route changes.
    async fn wait_until_call_lost(&self, to: u64) {
        loop {
            tokio::time::sleep(PROBE_INTERVAL).await;
            let timeout = Duration::from_millis(self.report.read().timeouts.request_timeout_ms);
            let probe = self.send_maintenance_call::<usize>(to, Request::CallsInFlight, timeout);
            if probe.await == Ok(Some(0)) {
                return;
            }
        }
    }

    async fn send_maintenance_call<T: DeserializeOwned>(
        &self,
        to: u64,
        request: Request,
        timeout: Duration,
    ) -> MemberResponse<T> {
        let request = postcard::to_stdvec(&request).expect("a request is always serializable");
        let response = self.send_call(Call::Maintenance(request.into()), to, timeout).await?;
        Ok(decode_response(&response))
    }

    /// Calls the members `to` concurrently, and returns their responses in the same order.
    pub(crate) async fn call_members<T: DeserializeOwned>(
        &self,
        to: &[u64],
        request: Request,
        timeout: Duration,
    ) -> Vec<MemberResponse<T>> {
        let calls: Vec<_> =
            to.iter().map(|to| self.call_member(*to, request.clone(), timeout)).collect();
        join_all(calls).await
    }

    /// Responds to a maintenance call, unless the caller stops waiting first. `calls_in_flight`
    /// counts the same caller's other calls that this member is serving.
    async fn serve_maintenance_call(self, call: IncomingCall, calls_in_flight: usize) {
        let IncomingCall { request, id, cancellation } = call;
        let respond = async {
            let response = match postcard::from_bytes(&request) {
                Ok(Request::Snapshot) => {
                    encode_response(&self.snapshot().await.map_err(|error| error.to_string()))
                }
                Ok(Request::StoreLimits(limits)) => encode_response(&self.on_announcement(limits)),
                Ok(Request::PrepareHash(marker)) => {
                    self.prepare_hash(marker);
                    encode_response(&())
                }
                Ok(Request::Hash(marker)) => encode_response(&self.collect_hash(marker).await),
                Ok(Request::CallsInFlight) => encode_response(&calls_in_flight),
                Ok(Request::Build) => {
                    encode_response(&self.report.read().build.as_deref().unwrap_or_default())
                }
                Ok(Request::TokenHashes(name)) => encode_response(&self.token_hashes(&name)),
                Ok(Request::IsTokenRevoked(token)) => {
                    encode_response(&self.system.is_token_revoked(&token))
                }
                Ok(Request::ReadRevocation(token)) => {
                    let deadline = Deadline::new(self.default_timeout());
                    encode_response(&self.read_revocation(token, &deadline).await)
                }
                // The empty response means "unsupported". An undecodable request comes from a later
                // version, and the driver itself responds to `Capabilities`.
                Ok(Request::Capabilities) | Err(_) => Bytes::new(),
            };
            self.respond_to_call(id, response).await;
        };

        tokio::select! {
            biased;
            () = respond => {}
            () = cancellation.wait() => {}
        }
    }
}

/// The response to a maintenance call. `None` if the member does not support the request.
pub(crate) type MemberResponse<T> = Result<Option<T>, RpcError>;

/// Returns the response, or a message for operators.
pub(crate) fn explain<T>(response: MemberResponse<T>) -> Result<T, String> {
    let problem = match response {
        Ok(Some(response)) => return Ok(response),
        Ok(None) => "the member runs an older version of holm; upgrade it",
        Err(RpcError::Refused(CallError::Unreachable)) => {
            "the member is not connected; start it, or check its links"
        }
        Err(RpcError::Refused(_)) => "the member is busy; try again",
        Err(RpcError::Unknown) => "the member did not respond; try again",
    };
    Err(problem.to_owned())
}

/// Runs `futures` concurrently, and returns their outputs in the same order.
pub(crate) async fn join_all<F: Future>(futures: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    let mut slots: Vec<_> = futures.into_iter().map(|future| (Box::pin(future), None)).collect();
    poll_fn(|context| {
        for (future, output) in slots.iter_mut().filter(|(_, output)| output.is_none()) {
            if let Poll::Ready(value) = future.as_mut().poll(context) {
                *output = Some(value);
            }
        }

        if slots.iter().any(|(_, output)| output.is_none()) {
            return Poll::Pending;
        }
        Poll::Ready(slots.drain(..).filter_map(|(_, output)| output).collect())
    })
    .await
}

/// Spawns the task that serves maintenance calls until the member stops.
pub(crate) async fn spawn_maintenance(node: &Handle) {
    let mut calls = node.serve(Service::Maintenance).await;
    let weak = WeakHandle::downgrade(node);

    tokio::task::spawn(async move {
        let mut tasks: Vec<(u64, JoinHandle<()>)> = Vec::new();
        while let Some(call) = calls.recv().await
            && let Some(node) = weak.upgrade()
        {
            tasks.retain(|(_, task)| !task.is_finished());

            // A caller asks for this count to detect that one of its calls was lost.
            let caller = call.id.caller();
            let in_flight = tasks.iter().filter(|(other, _)| *other == caller).count();
            tasks.push((caller, tokio::task::spawn(node.serve_maintenance_call(call, in_flight))));
        }
    });
}
