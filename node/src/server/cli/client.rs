//! The connection flags ([`ClientArgs`]) and request helpers shared by all commands that call the
//! HTTP API, and `holm counter`.

use super::{Consistency, CounterAction, Endpoint, Failure, Output, print, table_cell};
use crate::server::client::{
    Access, Client, ClientRequest, ClientResponse, Sent, percent_encode, random_key,
};
use crate::server::file::secrets;
use crate::server::terminal::align_columns;
use crate::server::tls;
use crate::server::units::parse_timeout;
use crate::web::access::Token;
use axum::http::{Method, StatusCode};
use clap::Args;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::time::Duration;

pub(super) const COUNTER_EXAMPLES: &str = "\
Examples:
  holm counter add orders
  holm counter add orders -5 --key cancel-4711
  holm counter get orders --consistency local --endpoint north:7680,south:7680
  holm counter list orders/ -o json";

/// The JSON body of an error response from the HTTP API.
#[derive(Deserialize)]
struct ErrorBody {
    error: String,
    detail: String,
    /// The advice on how to fix the error. It is read from the legacy JSON field `mend`, which
    /// members of all versions send.
    #[serde(rename = "mend")]
    hint: String,
}

/// Runs a `holm counter` command.
pub(super) async fn counter(
    client_args: &ClientArgs,
    action: &CounterAction,
) -> Result<(), Failure> {
    let request = match action {
        CounterAction::Add { name, by, key } => {
            key.as_deref().map_or(Ok(()), check_idempotency_key)?;
            ClientRequest::add(name, *by, Some(key.clone().unwrap_or_else(random_key)))
        }
        CounterAction::Get { name, consistency } => ClientRequest::get(format!(
            "/v1/counters/{}{}",
            percent_encode(name),
            consistency_query(*consistency)
        )),
        CounterAction::List { prefix, output } => return list(client_args, prefix, *output).await,
    };
    let value = send_request(client_args, &request).await?.counter().ok_or(NOT_HOLM_ERROR)?;
    print(format!("{value}\n").as_bytes())
}

/// Rejects a key that can't be sent in an `Idempotency-Key` header. The server checks its length.
fn check_idempotency_key(key: &str) -> Result<(), &'static str> {
    let key = key.trim_matches([' ', '\t']);
    let is_valid = !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_graphic());
    is_valid.then_some(()).ok_or("--key is invalid; use 1 to 128 visible ASCII characters")
}

/// One page of the response to `GET /v1/counters`.
#[derive(Deserialize)]
struct CounterPage {
    counters: Vec<Counter>,
    more: bool,
}

#[derive(Serialize, Deserialize)]
struct Counter {
    name: String,
    value: i64,
}

/// Prints all counters whose names start with `prefix`, fetching them page by page.
async fn list(client_args: &ClientArgs, prefix: &str, output: Output) -> Result<(), Failure> {
    let (base_path, mut after) =
        (format!("/v1/counters?prefix={}", percent_encode(prefix)), String::new());
    loop {
        let page: CounterPage =
            fetch_json(client_args, &ClientRequest::get(format!("{base_path}{after}"))).await?;
        let lines: Vec<String> = match output {
            Output::Json => {
                page.counters.iter().map(serde_json::to_string).collect::<Result<_, _>>()?
            }
            Output::Table => {
                let row =
                    |counter: &Counter| vec![table_cell(&counter.name), counter.value.to_string()];
                align_columns(&page.counters.iter().map(row).collect::<Vec<_>>())
            }
        };
        lines.iter().try_for_each(|line| print(format!("{line}\n").as_bytes()))?;
        match page.counters.last() {
            Some(last) if page.more => after = format!("&after={}", percent_encode(&last.name)),
            _ => return Ok(()),
        }
    }
}

/// Like [`send_request`], but also decodes the response body as JSON.
pub(super) async fn fetch_json<T: DeserializeOwned>(
    client_args: &ClientArgs,
    request: &ClientRequest,
) -> Result<T, Failure> {
    Ok(send_request(client_args, request).await?.json().ok_or(NOT_HOLM_ERROR)?)
}

/// Sends a request to the configured endpoints, retrying until a member responds or the timeout
/// expires. Converts an error status into a failure.
pub(super) async fn send_request(
    client_args: &ClientArgs,
    request: &ClientRequest,
) -> Result<ClientResponse, Failure> {
    let response = client_args
        .client()?
        .send_with_retries(&client_args.endpoint, request, client_args.timeout)
        .await;
    let response = response.map_err(|error| match (&request.method, error.sent) {
        (&Method::GET, _) | (_, Sent::No) => {
            format!("{error}; is a member running there? Specify other members with --endpoint")
        }
        (_, Sent::Perhaps) => format!("{error}; {UNKNOWN_OUTCOME_HINT}"),
    })?;
    Ok(check_status(response)?)
}

pub(super) const NOT_HOLM_ERROR: &str = "the response is not from a Holm member";

/// Returns the response if its status is 200 or 202. Otherwise returns an error message built from
/// the JSON body.
pub(super) fn check_status(response: ClientResponse) -> Result<ClientResponse, String> {
    match response.status {
        StatusCode::OK | StatusCode::ACCEPTED => Ok(response),
        status => Err(match response.json::<ErrorBody>() {
            Some(ErrorBody { error, detail, .. }) if status == StatusCode::GATEWAY_TIMEOUT => {
                format!("{error}: {detail}; {UNKNOWN_OUTCOME_HINT}")
            }
            Some(ErrorBody { error, detail, hint }) => format!("{error}: {detail}; {hint}"),
            None => format!("received {status} from a server that is not a Holm member"),
        }),
    }
}

/// The hint for a write with an unknown outcome. The server advises a retry with the same
/// idempotency key, but the CLI's random key is lost when the process exits, so the CLI prints this
/// hint instead.
const UNKNOWN_OUTCOME_HINT: &str =
    "the write may or may not have taken effect: read the value before retrying";

/// Returns the query string that selects a read consistency level. The default level needs none.
pub(super) fn consistency_query(consistency: Consistency) -> &'static str {
    match consistency {
        Consistency::Linearizable => "",
        Consistency::Lease => "?consistency=lease",
        Consistency::Local => "?consistency=local",
    }
}

#[derive(Args)]
pub(super) struct ClientArgs {
    /// Members to contact, tried in order until one responds [default port: 7680]
    #[arg(
        long,
        global = true,
        env = "HOLM_ENDPOINT",
        value_name = "URL|HOST:PORT",
        value_delimiter = ',',
        value_parser = Endpoint::parse,
        default_value = "http://127.0.0.1:7680"
    )]
    pub(super) endpoint: Vec<Endpoint>,
    /// Time limit including retries, such as 10s or 500ms
    #[arg(
        long,
        global = true,
        value_name = "TIME",
        value_parser = parse_timeout,
        default_value = "10s"
    )]
    pub(super) timeout: Duration,
    /// File containing the access token; must be readable only by its owner
    #[arg(long, global = true, env = "HOLM_TOKEN_FILE", value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// CA certificates to trust for https:// endpoints (PEM)
    #[arg(long, global = true, env = "HOLM_CA", value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Client certificate file (PEM); requires --cert-key and --ca
    #[arg(long, global = true, env = "HOLM_CERT", value_name = "FILE")]
    cert: Option<PathBuf>,
    /// Private key of the client certificate (PEM); must be readable only by its owner
    #[arg(long, global = true, env = "HOLM_CERT_KEY", value_name = "FILE")]
    cert_key: Option<PathBuf>,
}

const TLS_FLAGS: tls::FileLabels =
    tls::FileLabels { cert: "--cert", key: "--cert-key", ca: "--ca" };

impl ClientArgs {
    /// Builds an HTTP client with the token and TLS files named by the flags. Fails if a file is
    /// invalid or a required companion flag is missing.
    pub(super) fn client(&self) -> Result<Client, Failure> {
        let identity = match (&self.cert, &self.cert_key) {
            (Some(cert), Some(key)) => Some((cert.as_path(), key.as_path())),
            (None, None) => None,
            (Some(_), None) => return Err("--cert requires --cert-key".into()),
            (None, Some(_)) => return Err("--cert-key requires --cert".into()),
        };
        let tls = match (&self.ca, identity) {
            (Some(ca), identity) => Some(tls::client_config(&TLS_FLAGS, ca, identity)?),
            (None, None) => None,
            (None, Some(_)) => return Err("--cert requires --ca".into()),
        };
        Ok(Client::with(Access { token: self.read_token()?, tls }))
    }

    /// Reads the access token from `--token-file`: the first line that is neither blank nor a `#`
    /// comment.
    fn read_token(&self) -> Result<Option<Token>, Failure> {
        let Some(path) = &self.token_file else { return Ok(None) };
        let hint = "specify a file created by `holm token new --out`";
        let text = secrets::read_private_file("--token-file", path, hint)?;
        let mut lines = text.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
        let token = lines.find(|line| !line.is_empty()).unwrap_or_default().parse();
        let invalid = |problem| format!("--token-file: {}: {problem}", path.display()).into();
        token.map(Some).map_err(invalid)
    }
}
