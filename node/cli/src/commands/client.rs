//! The connection flags ([`ClientArgs`]) and request helpers shared by all commands that call the
//! HTTP API, and `holm counter`.

mod outcome;

use super::exit::record_write;
use super::fence::Fence;
use super::window::{self, Window};
use super::{CounterAction, Endpoint, Failure, Output, print, table_cell};
use crate::client::{
    Access, Client, ClientError, ClientRequest, ClientResponse, ErrorBody, Mode, Retry,
    percent_encode, random_key, tls_hint,
};
use axum::http::{Method, StatusCode};
use clap::Args;
use holm_raft_core::Backoff;
use holm_runtime::handle::remote::failover::transmission_time;
use holm_runtime::health::certificate::CertificateStatus;
use holm_server::client::environment::{DEFAULT_ENDPOINT, read_token};
use holm_server::http::IDEMPOTENCY_KEY_BYTES_MAX;
use holm_server::terminal::align_columns;
use holm_server::tls;
use holm_server::units::parse_timeout;
use holm_server::web::response::NO_TOKEN_DETAIL;
use outcome::{WriteKey, unknown_outcome_hint};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::sync::OnceLock;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

pub(super) const COUNTER_EXAMPLES: &str = "\
Examples:
  holm counter add orders
  holm counter add orders -5 --key cancel-4711
  holm counter get orders --consistency local --endpoint north:7680,south:7680
  holm counter list orders/ -o json";

/// The default of `--timeout` for a request on the whole state.
pub(super) const WHOLE_STATE_TIMEOUT: &str = "1h";
/// The part of that default within which failures are retried. Only work deserves the rest.
const WHOLE_STATE_RETRY_WINDOW: Duration = Duration::from_secs(10);
/// The shortest pause before a command that waits without a limit repeats a failed request.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Runs a `holm counter` command.
pub(super) async fn counter(
    client_args: &ClientArgs,
    action: &CounterAction,
) -> Result<(), Failure> {
    let fence = Fence::from_env();
    let response = match action {
        CounterAction::Add { name, by, key } => {
            let key = key.as_deref().map(parse_idempotency_key).transpose();
            let key = key.map_err(|problem| format!("--key is invalid; {problem}"))?;
            client_args
                .write_key
                .get_or_init(|| WriteKey { flag: "--key", key: client_args.key_or_default(key) });

            // This random key is a placeholder, which is replaced by `write_key` on sending.
            fence.send(client_args, ClientRequest::add(name, *by, Some(random_key()))).await?
        }
        CounterAction::Get { name, consistency, .. } => {
            let request = consistency.read(format!("/v1/counters/{}", percent_encode(name)));
            send_request(client_args, &request).await?
        }
        CounterAction::Delete { name, prefix, all } => {
            let prefix = percent_encode(prefix.as_deref().unwrap_or_default());
            let path = match name {
                Some(name) => format!("/v1/counters/{}", percent_encode(name)),
                None => format!("/v1/counters?prefix={prefix}&all={all}"),
            };
            let request = ClientRequest { path, ..ClientRequest::delete("", Some(random_key())) };

            let response = fence.send(client_args, request).await?;
            let body: serde_json::Value = response.json().unwrap_or_default();
            let deleted = body["deleted"].as_u64().ok_or(NOT_HOLM_ERROR)?;
            return print(format!("{deleted}\n").as_bytes());
        }
        CounterAction::List { prefix, output, .. } => {
            return list(client_args, prefix, *output).await;
        }
    };

    let value = response.counter().ok_or(NOT_HOLM_ERROR)?;
    print(format!("{value}\n").as_bytes())
}

/// One page of the response to `GET /v1/counters`.
#[derive(Deserialize)]
struct CounterPage {
    counters: Vec<Counter>,
    more: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Counter {
    pub(super) name: String,
    pub(super) value: i64,
}

/// Prints all counters whose names start with `prefix`, fetching them page by page.
async fn list(client_args: &ClientArgs, prefix: &str, output: Output) -> Result<(), Failure> {
    let base_path = format!("/v1/counters?prefix={}", percent_encode(prefix));
    let mut after = String::new();
    loop {
        let page: CounterPage =
            fetch_json(client_args, &ClientRequest::get(format!("{base_path}{after}"))).await?;

        print_counters(&page.counters, output)?;

        match page.counters.last() {
            Some(last) if page.more => after = format!("&after={}", percent_encode(&last.name)),
            _ => return Ok(()),
        }
    }
}

pub(super) fn print_counters(counters: &[Counter], output: Output) -> Result<(), Failure> {
    let lines: Vec<String> = match output {
        Output::Json => counters.iter().map(serde_json::to_string).collect::<Result<_, _>>()?,
        Output::Table => {
            let row =
                |counter: &Counter| vec![table_cell(&counter.name), counter.value.to_string()];
            align_columns(&counters.iter().map(row).collect::<Vec<_>>())
        }
    };
    for line in lines {
        print(format!("{line}\n").as_bytes())?;
    }
    Ok(())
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
    check_outcome(client_args.send(request).await?)
}

/// Like [`check_status`], but gives a definite no its exit code.
pub(super) fn check_outcome(response: ClientResponse) -> Result<ClientResponse, Failure> {
    if outcome::is_no(&response) {
        return check_status(response).map_err(Failure::no);
    }
    Ok(check_status(response)?)
}

/// Starts work on the whole state, waits while the member works, and decodes the JSON response.
pub(super) async fn post_whole_state<T: DeserializeOwned>(
    client_args: &ClientArgs,
    path: &str,
) -> Result<T, Failure> {
    let request = ClientRequest { method: Method::POST, ..ClientRequest::get(path) };
    let mut retry = client_args.retry(&request, Mode::WholeState)?;
    let result = retry.send().await;

    let response = check_status(client_args.conclude(&retry, result, None)?)?;
    Ok(response.json().ok_or(NOT_HOLM_ERROR)?)
}

/// A streamed download, which restarts from the beginning if it is interrupted.
pub(super) struct Download<'a> {
    client_args: &'a ClientArgs,
    retry: Retry<'a>,
}

impl<'a> Download<'a> {
    pub(super) fn new(
        client_args: &'a ClientArgs,
        request: &'a ClientRequest,
    ) -> Result<Self, Failure> {
        Ok(Self { client_args, retry: client_args.retry(request, Mode::WholeState)? })
    }

    /// Streams the response body to `on_chunk`, whose errors are final. Returns whether the body is
    /// complete. If not, the caller discards the chunks and calls this method again.
    pub(super) async fn attempt(
        &mut self,
        mut on_chunk: impl FnMut(&[u8]) -> Result<(), Failure>,
    ) -> Result<bool, Failure> {
        // The callback of `fetch` can only return text, so the caller's failure is kept here.
        let mut failure = None;
        let result = self.retry.fetch(|chunk| {
            failure = on_chunk(chunk).err();
            if failure.is_some() { Err(String::new()) } else { Ok(()) }
        });

        match (result.await, failure) {
            (_, Some(failure)) => Err(failure),
            (None, None) => Ok(false),
            (Some(result), None) => {
                check_status(self.client_args.conclude(&self.retry, result, None)?)?;
                Ok(true)
            }
        }
    }
}

pub(super) const NOT_HOLM_ERROR: &str =
    "the response is not from a Holm member, or is from a release before 0.1.5";

const NO_TOKEN_HINT: &str = "\
    source the client/env.sh that `holm init` wrote, pass --token-file, or run the command near \
    the member's directory, with the address as its holm.toml spells it";

/// Returns the response if its status is 200 or 202. Otherwise returns an error message built from
/// the JSON body.
pub(super) fn check_status(response: ClientResponse) -> Result<ClientResponse, String> {
    if matches!(response.status, StatusCode::OK | StatusCode::ACCEPTED) {
        return Ok(response);
    }
    let (problem, hint) = describe(&response);
    Err(format!("{problem}; {hint}"))
}

/// Returns the problem that an error response reports, and a hint.
pub(super) fn describe(response: &ClientResponse) -> (String, String) {
    if let Some(ErrorBody { error, detail, hint }) = response.problem() {
        // The member's hint is for HTTP clients, and does not say where this command looks.
        let hint = if detail == NO_TOKEN_DETAIL { NO_TOKEN_HINT.to_owned() } else { hint };
        return (format!("{error}: {detail}"), hint);
    }

    let hint = match response.status {
        StatusCode::PAYLOAD_TOO_LARGE => "raise the proxy's limit on request bodies",
        StatusCode::TOO_MANY_REQUESTS => "try again later, or raise the proxy's rate limit",
        _ if response.is_transient() => "check the proxy and the members behind it",
        _ => "check the scheme, port and path of --endpoint",
    };
    (
        format!(
            "received {} from a server that is not a Holm member, or runs a release before 0.1.5",
            response.status
        ),
        hint.into(),
    )
}

/// Trims an idempotency key, and checks that a member would accept it as an HTTP header.
fn parse_idempotency_key(text: &str) -> Result<String, String> {
    let text = text.trim_matches([' ', '\t']);
    let is_valid = (1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_graphic());
    if !is_valid {
        return Err(format!("use 1 to {IDEMPOTENCY_KEY_BYTES_MAX} visible ASCII characters"));
    }
    Ok(text.to_owned())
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
        value_parser = |text: &str| Endpoint::parse(text).map(|_| text.trim().to_owned()),
        default_value = DEFAULT_ENDPOINT
    )]
    endpoint: Vec<String>,
    /// The parsed endpoints, whose default scheme depends on the TLS flags.
    #[arg(skip)]
    endpoints: OnceLock<Vec<Endpoint>>,
    // This field must precede `timeout`, which removes its value from the parsed arguments.
    #[command(flatten)]
    timeout_source: TimeoutSource,
    /// Time limit including retries, such as 10s or 500ms
    #[arg(
        long,
        global = true,
        value_name = "TIME",
        value_parser = parse_timeout,
        default_value = "10s"
    )]
    pub(super) timeout: Duration,
    /// Makes a write safe to repeat after an unknown outcome [default: random]
    #[arg(long, global = true, value_name = "KEY", value_parser = parse_idempotency_key)]
    idempotency_key: Option<String>,
    /// Private file containing the access token [default: the token in HOLM_TOKEN, or the local
    /// member's admin.token, found near the working directory or in /etc/holm]
    #[arg(long, global = true, env = "HOLM_TOKEN_FILE", value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// CA certificates to trust (PEM); makes https:// the default scheme
    #[arg(long, global = true, env = "HOLM_CA", value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Client certificate file (PEM); requires --cert-key and --ca
    #[arg(long, global = true, env = "HOLM_CERT", value_name = "FILE")]
    cert: Option<PathBuf>,
    /// Private key of the client certificate (PEM); must be readable only by its owner
    #[arg(long, global = true, env = "HOLM_CERT_KEY", value_name = "FILE")]
    cert_key: Option<PathBuf>,
    /// The time by which the default timeout grows, for distant members or a shared link.
    #[arg(skip)]
    timeout_extension: OnceLock<Duration>,
    /// The client, whose connections all requests of the command share.
    #[arg(skip)]
    client: OnceLock<Box<Client>>,
    /// The certificates in `--ca` and `--cert`, once the client is built.
    #[arg(skip)]
    certificates: OnceLock<Vec<CertificateStatus>>,
    /// The index of the endpoint that gave the latest response, and gets the next request.
    #[arg(skip)]
    preferred_endpoint: AtomicUsize,
    /// The flag that sets the command's idempotency key, and that key.
    #[arg(skip)]
    write_key: OnceLock<WriteKey>,
    /// The number of requests with an idempotency key so far.
    #[arg(skip)]
    writes: AtomicUsize,
}

/// Whether the user has set `--timeout`. The default grows with the size of the request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TimeoutSource {
    Default,
    Flag,
}

impl clap::FromArgMatches for TimeoutSource {
    fn from_arg_matches(matches: &clap::ArgMatches) -> Result<Self, clap::Error> {
        let is_set =
            matches.value_source("timeout") == Some(clap::parser::ValueSource::CommandLine);
        Ok(if is_set { Self::Flag } else { Self::Default })
    }

    fn update_from_arg_matches(&mut self, matches: &clap::ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for TimeoutSource {
    fn augment_args(command: clap::Command) -> clap::Command {
        command
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        command
    }
}

const TLS_FLAGS: tls::FileLabels =
    tls::FileLabels { cert: "--cert", key: "--cert-key", ca: "--ca" };

impl ClientArgs {
    /// Returns the endpoints. With `--ca` or `--cert`, an endpoint without a scheme uses TLS.
    pub(super) fn endpoints(&self) -> &[Endpoint] {
        let has_tls = self.ca.is_some() || self.cert.is_some();
        let parse = if has_tls { Endpoint::parse_for_tls } else { Endpoint::parse };
        let parse = |text: &String| parse(text).expect("clap has validated the endpoint");
        self.endpoints.get_or_init(|| self.endpoint.iter().map(parse).collect())
    }

    /// Sends a request with retries, and returns the final response, whatever its status. Fails if
    /// the time runs out, or if the outcome of a write is unknown.
    ///
    /// A request's idempotency key is replaced by one that derives from the command's key, so that
    /// the user can repeat the whole command.
    pub(super) async fn send(&self, request: &ClientRequest) -> Result<ClientResponse, Failure> {
        self.send_with_own_key(&self.with_write_key(request.clone())).await
    }

    /// Replaces the request's idempotency key, if it has one, by the command's next one.
    pub(super) fn with_write_key(&self, request: ClientRequest) -> ClientRequest {
        ClientRequest { key: request.key.map(|_| self.next_write_key()), ..request }
    }

    /// Like [`send`](Self::send), for a request from [`with_write_key`](Self::with_write_key).
    pub(super) async fn send_with_own_key(
        &self,
        request: &ClientRequest,
    ) -> Result<ClientResponse, Failure> {
        let mut retry = self.retry(request, Mode::Request)?;
        let result = retry.send().await;
        self.conclude(&retry, result, request.key.as_ref().and(self.write_key.get()))
    }

    /// Makes a request of this size once `window` has space. After the first success, requests
    /// share the link, so the default timeout allows for a full window.
    pub(super) async fn send_through<T>(
        &self,
        window: &Window,
        bytes: usize,
        request: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let response = window.send(bytes, request).await?;
        self.timeout_extension.get_or_init(|| transmission_time(window::BYTES_MAX));
        Ok(response)
    }

    /// Like [`send`](Self::send), for a write that is idempotent without a key.
    pub(super) async fn send_idempotent(
        &self,
        request: ClientRequest,
    ) -> Result<ClientResponse, Failure> {
        let request = ClientRequest { key: None, ..request };
        let mut retry = self.retry(&request, Mode::Request)?.allowing_repeats();
        let result = retry.send().await;
        self.conclude(&retry, result, None)
    }

    /// Like [`send`](Self::send), but with the request's own idempotency key and this timeout.
    #[cfg(unix)]
    pub(super) async fn send_within(
        &self,
        request: &ClientRequest,
        timeout: Duration,
    ) -> Result<ClientResponse, Failure> {
        self.send_in_mode(request, Mode::Request, timeout).await
    }

    /// Like [`long_poll`](Self::long_poll), but a silent member is passed over after `period`.
    #[cfg(unix)]
    pub(super) async fn long_poll_for(
        &self,
        request: &ClientRequest,
        period: Duration,
    ) -> Result<ClientResponse, Failure> {
        self.send_in_mode(request, Mode::LongPoll, period.min(self.timeout)).await
    }

    #[cfg(unix)]
    async fn send_in_mode(
        &self,
        request: &ClientRequest,
        mode: Mode,
        timeout: Duration,
    ) -> Result<ClientResponse, Failure> {
        let retry = Retry::new(self.client()?, self.endpoints(), request, mode, timeout);
        let mut retry = retry.starting_at(self.preferred_endpoint.load(Relaxed));
        let result = retry.send().await;
        self.conclude(&retry, result, None)
    }

    /// Like [`send`](Self::send), for a read that the member may hold until a key changes.
    pub(super) async fn long_poll(
        &self,
        request: &ClientRequest,
    ) -> Result<ClientResponse, Failure> {
        let mut retry = self.retry(request, Mode::LongPoll)?;
        let result = retry.send().await;
        self.conclude(&retry, result, None)
    }

    /// Prepares the attempts of a request, which start at the endpoint that responded last.
    fn retry<'a>(&'a self, request: &'a ClientRequest, mode: Mode) -> Result<Retry<'a>, Failure> {
        let client = self.client()?;
        let within = |timeout| Retry::new(client, self.endpoints(), request, mode, timeout);

        let retry = if mode == Mode::WholeState && self.has_default_timeout() {
            within(parse_timeout(WHOLE_STATE_TIMEOUT)?).retrying_for(WHOLE_STATE_RETRY_WINDOW)
        } else if self.has_default_timeout() {
            within(self.timeout_for(request)).allowing_slow_response()
        } else {
            within(self.timeout)
        };
        Ok(retry.starting_at(self.preferred_endpoint.load(Relaxed)))
    }

    /// Returns the pause before a request is repeated that has failed after `duration`. An outage
    /// uses up the timeout, and its end must be noticed soon. A quick failure is a refusal, as of a
    /// revoked token or an expired certificate, which lasts until an operator acts.
    pub(super) fn pause_after_failure(
        &self,
        duration: Duration,
        backoff: &mut Backoff,
    ) -> Duration {
        if duration < self.timeout / 2 { backoff.next_pause(RETRY_PAUSE) } else { RETRY_PAUSE }
    }

    pub(super) fn has_default_timeout(&self) -> bool {
        self.timeout_source == TimeoutSource::Default
    }

    /// Returns the time limit of a request. The default leaves time to replicate a large body over
    /// a thin link.
    pub(super) fn timeout_for(&self, request: &ClientRequest) -> Duration {
        match self.timeout_source {
            TimeoutSource::Default => {
                let allowance = self.timeout_extension.get().copied().unwrap_or_default();
                self.timeout + allowance + request.transmission_time()
            }
            TimeoutSource::Flag => self.timeout,
        }
    }

    /// Lengthens the default timeout in proportion to the round trip between the members, as the
    /// first endpoint reports it. For a request that takes the cluster several steps.
    pub(super) async fn extend_timeout_by_round_trips(&self) -> Result<(), Failure> {
        // The longest such request, an invitation through a follower, takes twelve round trips.
        const ROUND_TRIPS: u64 = 16;
        const PROBE_TIMEOUT_DIVISOR: u32 = 5;

        if !self.has_default_timeout() {
            return Ok(());
        }
        let Some(endpoint) = self.endpoints().first() else { return Ok(()) };

        let request = ClientRequest::get("/v1/status");
        let probe_timeout = self.timeout / PROBE_TIMEOUT_DIVISOR;
        let response = self.client()?.probe(endpoint, &request, probe_timeout).await;
        let status = response.ok().and_then(|response| response.json::<serde_json::Value>());
        let round_trip_ms = status.and_then(|status| status["timeouts"]["round_trip_ms"].as_u64());

        // Whole seconds only, so that the timeout stays the same on a LAN.
        let seconds = round_trip_ms.unwrap_or(0).saturating_mul(ROUND_TRIPS) / 1_000;
        self.timeout_extension.get_or_init(|| Duration::from_secs(seconds));
        Ok(())
    }

    /// Returns a final response and remembers its endpoint, or else explains the failure.
    /// `write_key` has the flag and the key with which the user can repeat a write.
    fn conclude(
        &self,
        retry: &Retry<'_>,
        result: Result<ClientResponse, ClientError>,
        write_key: Option<&WriteKey>,
    ) -> Result<ClientResponse, Failure> {
        let index = retry.endpoint_index();

        let timeout = self.timeout_for(retry.request);
        let is_final_no = |response| outcome::is_final_no(retry.request, response, timeout);
        let may_have_written = retry.changes_data() && !result.as_ref().is_ok_and(is_final_no);

        let is_unknown = may_have_written && outcome::is_unknown(retry, &result);
        let is_success = result.as_ref().is_ok_and(|response| response.status.is_success());
        if is_unknown || may_have_written && (is_success || retry.is_outcome_unknown()) {
            record_write();
        }

        let (problem, hint) = match result {
            Ok(response) if !response.is_transient() && !is_unknown => {
                self.preferred_endpoint.store(index, Relaxed);
                return Ok(response);
            }
            // A member's error explains itself. For any other server, also name the endpoint.
            Ok(response) if response.problem().is_some() => describe(&response),
            Ok(response) => {
                let (problem, hint) = describe(&response);
                (format!("{}: {problem}", self.endpoints()[index]), hint)
            }
            // The message of a TLS failure already has its hint.
            Err(error) if tls_hint(&error.problem).is_some() && !is_unknown => {
                return Err(error.into());
            }
            Err(error) => {
                let hint = "is a member running there? Specify other members with --endpoint";
                (error.to_string(), hint.to_owned())
            }
        };

        if is_unknown {
            let hint = unknown_outcome_hint(write_key);
            return Err(Failure::unknown(format!("{problem}; {hint}")));
        }

        let hint = match retry.retry_after() {
            Some(delay) if delay >= self.timeout => {
                format!("{hint} (Retry-After is {} s: use a longer --timeout)", delay.as_secs())
            }
            _ => hint,
        };
        Err(format!("{problem}; {hint}").into())
    }

    /// Returns the command's idempotency key for its first write, and `KEY-N` for write `N`.
    fn next_write_key(&self) -> String {
        let WriteKey { key, .. } = self
            .write_key
            .get_or_init(|| WriteKey { flag: "--idempotency-key", key: self.key_or_default(None) });
        match self.writes.fetch_add(1, Relaxed) {
            0 => key.clone(),
            earlier => format!("{key}-{}", earlier + 1),
        }
    }

    fn key_or_default(&self, key: Option<String>) -> String {
        key.or_else(|| self.idempotency_key.clone()).unwrap_or_else(random_key)
    }

    /// Returns the command's HTTP client, and builds it on first use.
    pub(super) fn client(&self) -> Result<&Client, Failure> {
        if let Some(client) = self.client.get() {
            return Ok(client);
        }
        let client = Box::new(self.build_client()?);
        Ok(self.client.get_or_init(|| client))
    }

    /// Returns the certificates that the command's client has loaded.
    pub(super) fn certificates(&self) -> &[CertificateStatus] {
        self.certificates.get().map_or(&[], Vec::as_slice)
    }

    /// Builds an HTTP client with the token and TLS files named by the flags. Fails if a file is
    /// invalid or a required companion flag is missing.
    fn build_client(&self) -> Result<Client, Failure> {
        let identity = match (&self.cert, &self.cert_key) {
            (Some(cert), Some(key)) => Some((cert.as_path(), key.as_path())),
            (None, None) => None,
            (Some(_), None) => return Err("--cert requires --cert-key".into()),
            (None, Some(_)) => return Err("--cert-key requires --cert".into()),
        };

        let tls = match (&self.ca, identity) {
            (Some(ca), identity) => {
                let loaded = tls::client_config(&TLS_FLAGS, ca, identity)?;
                self.certificates.get_or_init(|| loaded.certificates);
                Some(loaded.config)
            }
            (None, None) => None,
            (None, Some(_)) => return Err("--cert requires --ca".into()),
        };

        let token = read_token("--token-file", self.token_file.as_deref())?;
        let client = Client::with(Access { token, tls }).with_local_tokens(self.endpoints());

        // An unusable endpoint must not stay unnoticed until the others fail.
        for endpoint in self.endpoints() {
            client.token_for(endpoint)?;
        }
        Ok(client)
    }
}

#[cfg(test)]
mod tests;
