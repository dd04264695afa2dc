//! The parameters and the bodies of the command routes.

use super::strict_json;
use crate::http::input::Query;
use crate::web::commands::{RESPONSE_BYTES_MAX, encode_response};
use crate::web::response::Problem;
use axum::http::HeaderValue;
use axum::http::header::CONTENT_TYPE;
use axum::response::Response;
use holm_runtime::handle::remote::{HistoryId, Served, SessionId, SessionPosition};
use holm_state::codec;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The maximum length of a decoder's message, which may quote the body, in characters.
const CAUSE_CHARS_MAX: usize = 500;

/// The encoding of a request's body and of its successful response. A parameter selects it, because
/// `curl -d` and Python's `urllib` label JSON as a form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::http) enum Encoding {
    Json,
    Postcard,
}

impl Encoding {
    pub(super) fn parse(params: &Query) -> Result<Self, Problem> {
        match params.get("encoding") {
            None | Some("json") => Ok(Self::Json),
            Some("postcard") => Ok(Self::Postcard),
            Some(text) => {
                Err(Problem::bad_request(format!("encoding is `{text}`"), "use json or postcard"))
            }
        }
    }

    /// Decodes a body that must be exactly one value. `subject` names the value in the error.
    pub(in crate::http) fn decode<T: Serialize + DeserializeOwned>(
        self,
        subject: &str,
        body: &[u8],
    ) -> Result<T, Problem> {
        let result = match self {
            Self::Json => decode_json(body),
            Self::Postcard => codec::decode_untrusted(body),
        };

        result.map_err(|cause| {
            let cause: String = cause.chars().take(CAUSE_CHARS_MAX).collect();
            let hint = format!("send one {subject} that this member's build knows");
            Problem::bad_request(format!("the {subject} is malformed: {cause}"), hint)
        })
    }

    /// Builds a successful response. In JSON, the value is in the field `field`.
    pub(super) fn respond(
        self,
        field: &str,
        served: &Served<impl Serialize + DeserializeOwned>,
    ) -> Result<Response, String> {
        let (content_type, body) = match self {
            Self::Json => ("application/json", encode_json(field, served)?),
            Self::Postcard => ("application/octet-stream", encode_response(served)?),
        };
        if body.len() > RESPONSE_BYTES_MAX {
            return Err(format!("the response exceeds {RESPONSE_BYTES_MAX} bytes"));
        }

        let mut response = Response::new(body.into());
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        Ok(response)
    }
}

fn decode_json<T: Serialize + DeserializeOwned>(body: &[u8]) -> Result<T, String> {
    let text = holm_text::decode(body).map_err(|error| error.to_string())?;
    strict_json::decode(&text)
}

/// Avoids `serde_json::Value`, which would copy the value and can't hold 128-bit integers.
fn encode_json(field: &str, served: &Served<impl Serialize>) -> Result<Vec<u8>, String> {
    let mut body = format!(r#"{{"index":{},"{field}":"#, served.index.0).into_bytes();
    serde_json::to_writer(&mut body, &served.value).map_err(|error| error.to_string())?;
    body.extend_from_slice(b"}\n");
    Ok(body)
}

/// Parses the optional `cluster` parameter.
pub(super) fn history(params: &Query) -> Result<Option<HistoryId>, Problem> {
    let Some(text) = params.get("cluster") else { return Ok(None) };
    HistoryId::parse(text).map(Some).ok_or_else(|| invalid_id("cluster", text))
}

/// Parses the optional parameters `session`, `sequence` and `acknowledged`.
pub(in crate::http) fn session_position(
    params: &Query,
) -> Result<Option<SessionPosition<SessionId>>, Problem> {
    let sequence = parse_number(params, "sequence")?;
    let acknowledged = parse_number(params, "acknowledged")?;
    let (text, number) = match (params.get("session"), sequence) {
        (Some(text), Some(number)) => (text, number),
        (None, None) if acknowledged.is_none() => return Ok(None),
        _ => return Err(Problem::bad_request("session or sequence is missing", "specify both")),
    };
    let session = SessionId::parse(text).ok_or_else(|| invalid_id("session", text))?;

    // Without this parameter the session would fill up, or lose replies that are still awaited.
    let Some(acknowledged) = acknowledged.filter(|acknowledged| *acknowledged < number) else {
        let hint = "count commands from 1; if you send one at a time, acknowledge sequence - 1";
        return Err(Problem::bad_request("acknowledged is missing, or not below sequence", hint));
    };
    Ok(Some(SessionPosition { session, number, acknowledged }))
}

pub(super) fn parse_number(params: &Query, name: &str) -> Result<Option<u64>, Problem> {
    let Some(text) = params.get(name) else { return Ok(None) };
    let invalid = |_| Problem::bad_request(format!("{name} is `{text}`"), "use a whole number");
    text.parse().map(Some).map_err(invalid)
}

fn invalid_id(name: &str, text: &str) -> Problem {
    let hint = format!("use `{name}` from the response to POST /v1/client-sessions");
    Problem::bad_request(format!("{name} is `{text}`"), hint)
}
