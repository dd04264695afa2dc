//! [`Call`], which encodes one call of a `Remote` for the state version of each member that it
//! tries. A member adapts to an older client by itself.

use super::known_types::KnownTypes;
use super::transport::{ExchangeError, HttpTransport, VersionedBody};
use bytes::Bytes;
use holm_runtime::Error;
use holm_runtime::handle::remote::failover::Attempt;
use holm_runtime::handle::remote::{
    Fault, Probing, Request, Sending, Served, Transport, not_upgraded,
};
use holm_state::codec::{self, Downgrade, Layout};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use tokio::time::Instant;

pub(super) struct Call<'a> {
    transport: &'a HttpTransport,
    types: &'a KnownTypes,
    /// The `STATE_VERSION` of the client's build.
    own_version: u32,
    /// The version that has introduced the command.
    required_version: u32,
    /// Encodes a body for an older member, unless that would lose a field.
    downgrade: fn(Bytes, Layout) -> Option<Bytes>,
    /// The version of the latest request or successful response.
    latest_version: AtomicU32,
}

impl<'a> Call<'a> {
    /// Prepares a call whose command or query has the type `T`.
    pub(super) fn new<T: Serialize + DeserializeOwned>(
        transport: &'a HttpTransport,
        types: &'a KnownTypes,
        own_version: u32,
        required_version: u32,
    ) -> Self {
        let downgrade = |body: Bytes, layout: Layout| match layout
            .downgrade::<T>(&codec::decode(&body).ok()?)
        {
            Downgrade::Unchanged => Some(body),
            Downgrade::Encoded(reduced) => Some(reduced.into()),
            Downgrade::Lossy => None,
        };
        Self {
            transport,
            types,
            own_version,
            required_version,
            downgrade,
            latest_version: own_version.into(),
        }
    }

    /// Decodes the reply or the answer that has ended the call.
    pub(super) fn decode<T: DeserializeOwned>(&self, bytes: &[u8]) -> Result<T, String> {
        let layout = Layout::new(self.latest_version.load(Relaxed), self.own_version);
        layout.decode(|| codec::decode_untrusted(bytes))
    }

    /// Returns the body for a build of `version`, if that build can understand the request.
    fn body_for(&self, request: &Request, version: u32) -> Option<Bytes> {
        match Layout::new(version, self.own_version) {
            layout if layout.is_newest() => Some(request.body()),
            _ if version < self.required_version => None,
            layout => (self.downgrade)(request.body(), layout),
        }
    }

    /// Sends the request, and once more if the member asks for an earlier version.
    async fn attempt(&self, request: &Request, mut attempt: Attempt) -> Result<Served, Fault> {
        let deadline = Instant::now() + attempt.timeout;
        let body = VersionedBody { bytes: request.body(), version: self.own_version };
        let (supported, versions) = match self.exchange(request, body, attempt).await {
            Ok(served) => return Ok(served),
            Err(ExchangeError::Fault(fault)) => return Err(fault),
            Err(ExchangeError::OlderMember { supported, versions }) => (supported, versions),
        };

        let mut later = (supported..self.own_version).skip(1);
        let needed = later.find(|version| self.body_for(request, *version).is_some());
        let refusal =
            not_upgraded(needed.unwrap_or(self.own_version), versions.version, versions.member);
        let Some(bytes) = self.body_for(request, supported) else { return Err(refusal.into()) };

        attempt.timeout = deadline.saturating_duration_since(Instant::now());
        let body = VersionedBody { bytes, version: supported };
        self.exchange(request, body, attempt).await.map_err(|error| match error {
            ExchangeError::Fault(fault) if !is_undecodable(&fault) => fault,
            _ => refusal.into(),
        })
    }

    async fn exchange(
        &self,
        request: &Request,
        body: VersionedBody,
        attempt: Attempt,
    ) -> Result<Served, ExchangeError> {
        let version = body.version;
        self.latest_version.store(version, Relaxed);
        let served = self.transport.exchange(request, body, self.types, attempt).await?;

        // A hedged attempt may have used another version meanwhile.
        self.latest_version.store(version, Relaxed);
        Ok(served)
    }
}

/// Returns whether a member could not decode the body, as for a variant that it lacks.
fn is_undecodable(fault: &Fault) -> bool {
    let Fault::Response { error: Error::Rejected { code, .. }, .. } = fault else { return false };
    code == "bad request"
}

impl Transport for Call<'_> {
    fn endpoint_count(&self) -> usize {
        self.transport.endpoints.len()
    }

    fn send<'a>(&'a self, request: &'a Request, attempt: Attempt) -> Sending<'a> {
        Box::pin(self.attempt(request, attempt))
    }

    fn is_running<'a>(&'a self, query: &'a Request, attempt: Attempt) -> Probing<'a> {
        let body = self.body_for(query, self.latest_version.load(Relaxed)).unwrap_or_default();
        Box::pin(async move { self.transport.is_running(&body, attempt).await })
    }
}
