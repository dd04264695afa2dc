//! Reads claims at a consistency level, from members of any supported release.
//!
//! A member of 0.1.6 reads claims only from its local state, and rejects the parameter
//! `consistency` with 400. Each request therefore names its level, even the default one.

use crate::client::{ClientRequest, ClientResponse};
use crate::commands::client::{NOT_HOLM_ERROR, check_status, send_request};
use crate::commands::{ClientArgs, Consistency, Failure};
use axum::http::StatusCode;
use serde::de::DeserializeOwned;

/// Sends a read of `/v1/claims` or `/v1/rendezvous`, and returns the response, whatever its status.
pub(in crate::commands) async fn read_claims(
    client_args: &ClientArgs,
    request: &ClientRequest,
    consistency: Consistency,
) -> Result<ClientResponse, Failure> {
    let response = client_args.send(&consistency.name_in(&request.path)).await?;
    if response.status != StatusCode::BAD_REQUEST {
        return Ok(response);
    }

    // A linearizable read makes the local state current, and the next request goes to that member.
    if consistency != Consistency::LOCAL {
        send_request(client_args, &ClientRequest::get("/v1/members")).await?;
    }
    client_args.send(request).await
}

/// Decodes the JSON body of a successful response.
pub(in crate::commands) fn decode<T: DeserializeOwned>(
    response: ClientResponse,
) -> Result<T, Failure> {
    Ok(check_status(response)?.json().ok_or(NOT_HOLM_ERROR)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::mock::MockServer;
    use crate::client::mock::Reaction::{self, Json, Member};
    use crate::commands::{Cli, Command};
    use clap::Parser;

    /// Reads from a member that follows `script`. Returns whether that succeeded, and the targets
    /// of the requests without their timeouts.
    async fn read(script: &[Reaction], consistency: Consistency) -> (bool, Vec<String>) {
        let mock = MockServer::start(script).await;
        let line = format!("holm locks --endpoint {}", mock.endpoint);
        let Command::Locks(args) = Cli::parse_from(line.split(' ')).command else { panic!() };
        let request = ClientRequest::get("/v1/claims");
        let result = read_claims(&args.client_args, &request, consistency).await;

        let target = |head: &String| {
            let target = head.split(' ').nth(1).unwrap().split("timeout_ms").next().unwrap();
            target.trim_end_matches(['?', '&']).to_owned()
        };
        (result.is_ok(), mock.heads().iter().map(target).collect())
    }

    #[tokio::test]
    async fn older_member_is_read_only_after_a_quorum_has_confirmed_it() {
        let first = "/v1/claims?consistency=linearizable";
        let (is_ok, targets) = read(&[Member(400), Json("{}")], Consistency::LINEARIZABLE).await;
        assert!(is_ok);
        assert_eq!(targets, [first, "/v1/members", "/v1/claims"]);

        let (is_ok, targets) = read(&[Member(400), Member(403)], Consistency::LINEARIZABLE).await;
        assert!(!is_ok);
        assert_eq!(targets, [first, "/v1/members"]);
    }

    #[tokio::test]
    async fn local_read_of_older_member_needs_no_quorum() {
        let (is_ok, targets) = read(&[Member(400), Json("{}")], Consistency::LOCAL).await;
        assert!(is_ok);
        assert_eq!(targets, ["/v1/claims?consistency=local", "/v1/claims"]);
    }
}
