//! [`HttpTransport`], which translates one attempt of a `Remote` to HTTP and back.

use super::INVALID_SETTING;
use super::known_types::KnownTypes;
use crate::client::{Client, ClientError, ClientRequest, ClientResponse, Endpoint, Head, Sent};
use crate::client::{no_response, tls_hint};
use crate::web::commands::{
    COMMANDS_PATH, NOT_UPGRADED, QUERIES_PATH, QUERY_FAILED, REPLY_LOST, RESPONSE_BYTES_MAX,
    SESSION_EXPIRED, SESSIONS_PATH, STATE_VERSION_HEADER, TYPES_HEADER, decode_response,
    query_checksum,
};
use crate::web::response::WITNESS_ERROR;
use axum::http::{Method, StatusCode};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use holm_runtime::Error;
use holm_runtime::handle::remote::failover::Attempt;
use holm_runtime::handle::remote::{
    Fault, HistoryId, NO_ROUTE, Request, Served, SessionPosition, no_member_available,
    not_upgraded, rejected,
};
use holm_state::types::Types;
use http_body_util::{BodyExt, Limited};
use serde::Deserialize;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

#[derive(Clone)]
pub(super) struct HttpTransport {
    pub(super) client: Client,
    pub(super) endpoints: Vec<Endpoint>,
    /// The state machine's name, percent-encoded.
    pub(super) encoded_state_name: String,
}

/// The fields of the error `not upgraded`.
#[derive(Deserialize)]
pub(super) struct Versions {
    needed: u32,
    pub(super) version: u32,
    pub(super) member: u64,
    supported: Option<u32>,
}

/// The fields of the error for a command beyond `command_bytes_max`.
#[derive(Deserialize)]
struct Sizes {
    bytes: usize,
    bytes_max: usize,
}

/// The field of the error with which a member asks the client to compare their types.
#[derive(Deserialize)]
struct MemberTypes {
    types: String,
}

/// A request's body, and the state version for which it is encoded.
pub(super) struct VersionedBody {
    pub(super) bytes: Bytes,
    pub(super) version: u32,
}

/// The reason why an exchange has no result.
pub(super) enum ExchangeError {
    /// The member's build is older than the body, and supports only this state version.
    OlderMember {
        supported: u32,
        versions: Versions,
    },
    Fault(Fault),
}

impl<T: Into<Fault>> From<T> for ExchangeError {
    fn from(fault: T) -> Self {
        Self::Fault(fault.into())
    }
}

impl HttpTransport {
    /// Asks the endpoint of `attempt` whether it is running the query with this `body`.
    pub(super) async fn is_running(&self, body: &[u8], attempt: Attempt) -> bool {
        let endpoint = &self.endpoints[attempt.endpoint];
        let path = format!("{QUERIES_PATH}?running={}", query_checksum(body));
        let probe = ClientRequest { method: Method::POST, ..ClientRequest::get(path) };

        let client = self.client.for_attempt(endpoint, attempt);
        let response = client.send(endpoint, &probe, attempt.timeout).await;
        response.is_ok_and(|response| response.status == StatusCode::ACCEPTED)
    }

    /// Sends `request` with `body` in place of its own, and again if the member's types are new.
    pub(super) async fn exchange(
        &self,
        request: &Request,
        body: VersionedBody,
        types: &KnownTypes,
        attempt: Attempt,
    ) -> Result<Served, ExchangeError> {
        let endpoint = &self.endpoints[attempt.endpoint];
        let deadline = Instant::now() + attempt.timeout;
        let client = self.client.for_attempt(endpoint, attempt);

        let path = self.path(request);
        let outgoing = ClientRequest { method: Method::POST, path, key: None, body: body.bytes };
        let Head { response, retry_after, stream, .. } = loop {
            let built = self.client.build_request(endpoint, &outgoing, attempt.member_timeout);
            let mut built = built.map_err(|error| rejected(INVALID_SETTING, describe(&error)))?;
            built.headers_mut().insert(STATE_VERSION_HEADER, body.version.into());
            built.headers_mut().insert(TYPES_HEADER, types.header());

            let timeout = deadline.saturating_duration_since(Instant::now());
            let head = client.send_head(endpoint, built, timeout).await;
            let head = head.map_err(|error| connection_fault(request, &error))?;
            match member_types(&head.response) {
                Some(member) if Instant::now() < deadline => types.approve(&member)?,
                Some(_) => return Err(Fault::NotSent(no_response(attempt.timeout)).into()),
                None => break head,
            }
        };

        let Some(stream) = stream else {
            if let Some(versions @ Versions { supported: Some(supported), .. }) = response.json() {
                return Err(ExchangeError::OlderMember { supported, versions });
            }

            return Err(match response_fault(endpoint, &response, retry_after) {
                // The witness may share its name with members that hold data.
                Fault::Response { error: Error::Witness, .. }
                    if client.has_several_addresses(endpoint) =>
                {
                    Fault::NotSent(format!("{endpoint} is the witness")).into()
                }
                fault => fault.into(),
            });
        };

        let lost = |cause: String| Fault::NoResponse(format!("{endpoint}: {cause}"));
        let body = timeout_at(deadline, Limited::new(stream, RESPONSE_BYTES_MAX).collect()).await;
        let body = body.map_err(|_| lost(no_response(attempt.timeout)))?;
        let body = body.map_err(|error| lost(error.to_string()))?.to_bytes();

        // A proxy may have replaced the response to a command that it has forwarded.
        match decode_response(&body) {
            Some(served) => Ok(served),
            None if request.is_write() => {
                Err(lost("the response is not a member's".to_owned()).into())
            }
            None => Err(no_route(endpoint, response.status).into()),
        }
    }

    /// Returns the path and the parameters of a request.
    fn path(&self, request: &Request) -> String {
        let cluster = |history: Option<HistoryId>| match history {
            Some(history) => format!("&cluster={history}"),
            None => String::new(),
        };
        let (route, params) = match request {
            Request::OpenSession { history } => (SESSIONS_PATH, cluster(*history)),
            Request::Query { history, max_staleness: None, .. } => {
                (QUERIES_PATH, cluster(*history))
            }
            Request::Query { history, max_staleness: Some(time), .. } => {
                let millis = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
                (QUERIES_PATH, format!("{}&max_staleness_ms={millis}", cluster(*history)))
            }
            Request::Command { position, .. } => {
                let SessionPosition { session, number, acknowledged } = position;
                let params =
                    format!("&session={session}&sequence={number}&acknowledged={acknowledged}");
                (COMMANDS_PATH, params)
            }
        };
        [route, "?encoding=postcard&state=", &self.encoded_state_name, &params].concat()
    }
}

/// Returns the types of a member that has refused a request because it does not list them.
fn member_types(response: &ClientResponse) -> Option<Types> {
    if response.status != StatusCode::CONFLICT {
        return None;
    }
    Types::decode(&BASE64_STANDARD.decode(&response.json::<MemberTypes>()?.types).ok()?)
}

/// Describes an error, with the methods of `Remote` in place of the command line's flags.
fn describe(error: &ClientError) -> String {
    error
        .to_string()
        .replace(" --cert and --cert-key", " `Remote::mutual_tls`")
        .replace(" --ca", " `Remote::tls`")
        .replace(" --endpoint", " the endpoint")
}

fn connection_fault(request: &Request, error: &ClientError) -> Fault {
    // TLS can also fail after the member has read the request.
    let may_take_effect = request.is_write() && error.sent == Sent::Perhaps;
    if !may_take_effect && tls_hint(&error.problem).is_some() {
        return Fault::Tls(describe(error));
    }

    match error.sent {
        Sent::No => Fault::NotSent(describe(error)),
        Sent::Perhaps => Fault::NoResponse(describe(error)),
    }
}

/// Converts a response whose status is not 200.
fn response_fault(
    endpoint: &Endpoint,
    response: &ClientResponse,
    retry_after: Option<Duration>,
) -> Fault {
    let status = response.status;
    let problem = response.problem();
    let code = problem.as_ref().map(|problem| problem.error.as_str());
    let reason = match &problem {
        Some(problem) => format!("{endpoint}: {}; {}", problem.detail, problem.hint),
        None => format!("{endpoint} responded with {status}"),
    };

    // Of the server errors, only these two from a member prove that nothing was changed. A proxy
    // may send 503 after it has forwarded the request.
    let is_member_refusal = code.is_some()
        && matches!(status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::INSUFFICIENT_STORAGE);
    let is_refusal = status.is_client_error() || is_member_refusal;
    let lacks_route = status.is_redirection()
        || matches!(status, StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED);

    let error = match code.and_then(|code| typed_error(code, response)) {
        Some(error) => error,
        None if lacks_route => no_route(endpoint, status),
        None if !is_refusal && code != Some(QUERY_FAILED) => return Fault::NoResponse(reason),
        None if response.is_transient() => no_member_available(reason),
        None => rejected(code.unwrap_or("proxy"), reason),
    };
    Fault::Response { error, retry_after }
}

/// Restores the errors of a member that a client acts on.
fn typed_error(code: &str, response: &ClientResponse) -> Option<Error> {
    match code {
        WITNESS_ERROR => Some(Error::Witness),
        SESSION_EXPIRED => Some(Error::SessionExpired),
        REPLY_LOST => Some(Error::ReplyLost),
        NOT_UPGRADED => {
            let Versions { needed, version, member, .. } = response.json::<Versions>()?;
            Some(not_upgraded(needed, version, member))
        }
        _ if response.status == StatusCode::PAYLOAD_TOO_LARGE => {
            let Sizes { bytes, bytes_max } = response.json::<Sizes>()?;
            Some(Error::TooLarge { what: "a command", bytes, limit: bytes_max })
        }
        _ => None,
    }
}

fn no_route(endpoint: &Endpoint, status: StatusCode) -> Error {
    let hint = "check the endpoint's path, and that the member calls `Admin::with_commands`";
    rejected(NO_ROUTE, format!("{endpoint} does not serve this request ({status}); {hint}"))
}
