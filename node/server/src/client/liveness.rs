//! Distinguishes a member that works on a slow request from one that is frozen or cut off. Both
//! leave the request's connection silent, but only the first responds to liveness probes.

use super::{
    Client, ClientError, ClientRequest, ClientResponse, Endpoint, Head, Sent, no_response,
};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The pause before a probe is the longest allowed silence, divided by this number.
const PROBE_PAUSE_DIVISOR: u32 = 10;

impl Client {
    /// Waits for `response`, unless `endpoint` responds to no probe for `silence_max`.
    pub(super) async fn while_alive(
        &self,
        endpoint: &Endpoint,
        silence_max: Duration,
        response: impl Future<Output = Result<Head, ClientError>>,
    ) -> Result<Head, ClientError> {
        let silence = async {
            while timeout(silence_max, self.probe_until_alive(endpoint, silence_max)).await.is_ok()
            {
            }
        };

        tokio::select! {
            biased;
            result = response => result,
            () = silence => {
                let problem = no_response(silence_max);
                Err(ClientError { endpoint: endpoint.clone(), problem, sent: Sent::Perhaps })
            }
        }
    }

    /// Sends probes, each after a pause, until one finds the member alive.
    async fn probe_until_alive(&self, endpoint: &Endpoint, silence_max: Duration) {
        let probe = ClientRequest::get("/health/live");
        loop {
            sleep(silence_max / PROBE_PAUSE_DIVISOR).await;
            let result = self.send(endpoint, &probe, silence_max).await;
            if result.is_ok_and(|response| !is_upstream_failure(&response)) {
                return;
            }
        }
    }
}

/// Returns whether a proxy has failed to reach the member. Any other refusal of a probe, such as by
/// a rate limit, is no reason to abandon the member's work.
fn is_upstream_failure(response: &ClientResponse) -> bool {
    response.status.is_server_error() && response.problem().is_none()
}
