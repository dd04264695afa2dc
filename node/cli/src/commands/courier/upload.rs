//! [`Upload`]: sends the chunks of one bundle to the cluster, several at a time.
//!
//! The cluster imports chunks only in order. A member holds back one that has overtaken its
//! predecessor. If it refuses that chunk instead, as 0.1.6 does, the rest is sent one by one.

use super::postcard_request;
use crate::client::{ClientRequest, ClientResponse};
use crate::commands::window::{self, Window};
use crate::commands::{ClientArgs, Failure};
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesOrdered;
use futures_util::{FutureExt, StreamExt};
use holm_runtime::courier::{History, ImportStatus};
use holm_runtime::store::remote::{Chunk, Delivery};
use holm_server::http::store::couriers::bundles::ImportChecks;
use std::collections::VecDeque;

const PATH: &str = "/v1/bundles/pieces";

type Response = Result<ClientResponse, Failure>;

pub(super) struct Upload<'a> {
    client_args: &'a ClientArgs,
    window: &'a Window,
    /// The flag `--force`.
    force: bool,
    /// The requests whose responses were not read yet, and a future for each.
    unconfirmed: VecDeque<ClientRequest>,
    responses: FuturesOrdered<LocalBoxFuture<'a, Response>>,
    /// The progress that the cluster has reported last.
    status: ImportStatus,
    /// Whether a chunk may be sent before the previous one is imported.
    may_overlap: bool,
}

/// The outcome of sending a chunk.
pub(super) enum Sent {
    /// The progress, which assumes that the chunks in flight will be imported.
    Accepted(ImportStatus),
    /// The response to this chunk or an earlier one.
    Rejected(ClientResponse),
}

impl<'a> Upload<'a> {
    pub(super) fn new(client_args: &'a ClientArgs, window: &'a Window, force: bool) -> Self {
        Self {
            client_args,
            window,
            force,
            unconfirmed: VecDeque::new(),
            responses: FuturesOrdered::new(),
            status: ImportStatus::default(),
            may_overlap: true,
        }
    }

    /// Sends a chunk. Only one with keys is left in flight, so the last response is always real.
    /// `history` is the data by which the member detects a rollback.
    pub(super) async fn send(
        &mut self,
        chunk: Delivery,
        history: Option<History>,
    ) -> Result<Sent, Failure> {
        let has_keys = matches!(chunk.piece, Chunk::Keys(_));
        let next = chunk.number + 1;
        let request = self.encode(chunk, history);

        let bytes_max = if has_keys && self.may_overlap { window::BYTES_MAX } else { 0 };
        if let Some(rejection) = self.confirm_beyond(bytes_max).await? {
            return Ok(Sent::Rejected(rejection));
        }
        self.responses.push_back(self.post(request.clone()));
        self.unconfirmed.push_back(request);

        if has_keys && self.may_overlap {
            let mut status = self.status.clone();
            status.next = Some(next);
            return Ok(Sent::Accepted(status));
        }
        let rejection = self.confirm_beyond(0).await?;
        Ok(rejection.map_or_else(|| Sent::Accepted(self.status.clone()), Sent::Rejected))
    }

    /// Sends no further chunk, but waits for those in flight, whose outcome decides the exit code.
    pub(super) async fn finish(self) {
        self.window.close();
        self.responses.count().await;
    }

    fn encode(&self, chunk: Delivery, history: Option<History>) -> ClientRequest {
        // The member admits or rejects a bundle at its first chunk, so only that one needs
        // `--force`.
        let checks = ImportChecks { history, force: self.force && chunk.number == 0 };
        if checks == ImportChecks::default() {
            postcard_request(PATH, &chunk)
        } else {
            postcard_request(PATH, &(chunk, checks))
        }
    }

    fn post(&self, request: ClientRequest) -> LocalBoxFuture<'a, Response> {
        let Self { client_args, window, .. } = *self;
        let sending = async move {
            client_args.send_through(window, request.body.len(), client_args.send(&request)).await
        };
        sending.boxed_local()
    }

    /// Reads responses in order, until at most `bytes_max` are unconfirmed. Returns the first
    /// rejection.
    async fn confirm_beyond(
        &mut self,
        bytes_max: usize,
    ) -> Result<Option<ClientResponse>, Failure> {
        while self.unconfirmed.iter().map(|request| request.body.len()).sum::<usize>() > bytes_max {
            let response = self.responses.next().await.expect("one for each request")?;

            // A chunk that came too early has changed nothing, and can be sent again.
            let is_conflict = response.problem().is_some_and(|it| it.error == "conflict");
            if is_conflict && self.may_overlap && self.status.next.is_some() {
                self.may_overlap = false;
                return self.repeat_in_order().await;
            }

            self.unconfirmed.pop_front();
            if let Some(rejection) = self.record(response) {
                return Ok(Some(rejection));
            }
        }
        Ok(None)
    }

    async fn repeat_in_order(&mut self) -> Result<Option<ClientResponse>, Failure> {
        std::mem::take(&mut self.responses).count().await;

        while let Some(request) = self.unconfirmed.pop_front() {
            let response = self.post(request).await?;
            if let Some(rejection) = self.record(response) {
                return Ok(Some(rejection));
            }
        }
        Ok(None)
    }

    /// Stores the progress that a response reports, or returns the response if it has none.
    fn record(&mut self, response: ClientResponse) -> Option<ClientResponse> {
        let status = response.status.is_success().then(|| response.json()).flatten();
        let Some(status) = status else { return Some(response) };
        self.status = status;
        None
    }
}
