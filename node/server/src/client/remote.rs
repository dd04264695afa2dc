//! [`Remote`], the typed client of an embedder's commands and queries.

mod call;
mod known_types;
#[cfg(test)]
mod tests;
mod transport;

use super::environment::parse_token;
use super::{Access, Client, Endpoint};
use crate::http::VALUE_BYTES_MAX;
use crate::tls::{self, FileLabels};
use crate::web::commands::QUERY_FAILED;
use bytes::Bytes;
use call::Call;
use holm_runtime::cluster::topology::FileError;
use holm_runtime::handle::remote::{RemoteClient, rejected, state_name};
use holm_runtime::{Applied, Error, StateMachine};
use holm_state::types::Types;
use holm_state::{Queryable, codec};
use known_types::KnownTypes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::any::type_name;
use std::fmt;
use std::marker::PhantomData;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use transport::HttpTransport;

/// Enough to pass over two frozen members and to wait for an election.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(15);
/// The error code for an invalid endpoint or token.
const INVALID_SETTING: &str = "invalid setting";
const TLS_LABELS: FileLabels = FileLabels { cert: "certificate", key: "key", ca: "ca" };

/// A client of the state machine `S` in a program that is not a member. The members serve it with
/// [`Admin::with_commands`](crate::admin::Admin::with_commands).
///
/// It fails over between the members and retries in a client session, so a command takes effect at
/// most once. Clones share the session and the connections. A session has up to 256 commands in
/// flight, and further ones wait.
///
/// ```no_run
/// # use {holm_runtime::{Error, StateMachine}, holm_server::client::Remote};
/// # async fn run<Counter: StateMachine<Command = i64>>(token: &str) -> Result<(), Error> {
/// let counter = Remote::<Counter>::new(["http://a:8000/holm", "http://b:8000/holm"]).token(token);
/// let sum = counter.propose(2).await?.reply;
/// # Ok(())
/// # }
/// ```
///
/// # Failover
///
/// A call starts at the endpoint that served the last one, or after one at which an attempt has
/// failed or was cancelled. It tries the next endpoint after a failure, or after at most 3 s of
/// silence (longer for a large command). A slow query stays with its member for as long as that
/// member confirms that it runs the query. A client that was idle for half of
/// `idempotency_retention` opens a new session first.
///
/// `Remote` sends its `STATE_VERSION` in the header `Holm-State-Version`, and the member encodes
/// the response for it. An older build responds with `409 not upgraded` and the version that is
/// `supported`, which costs a second request. The first request to a build with other types is
/// repeated too, once `Remote` has compared them. If that build would misread the client, the call
/// fails with the code `other state machine`, and has no effect.
///
/// A command that a member finds malformed, too large or forbidden fails at once. After any other
/// rejection, each remaining endpoint gets one attempt, because it may already know a new token or
/// query.
///
/// If you form the cluster again under the same name, or restore a backup that predates an earlier
/// restore, calls fail with the code `other history`. Once all endpoints have responded to a call,
/// and none belongs to the old cluster or to one with another name, later calls use the new
/// cluster. No command is repeated there. Behind a load balancer one response decides, so never put
/// two clusters of the same name behind one address.
pub struct Remote<S> {
    client: Arc<RemoteClient>,
    transport: Arc<HttpTransport>,
    /// The types of commands and of queries, each traced at its first use.
    command_types: Arc<OnceLock<KnownTypes>>,
    query_types: Arc<OnceLock<KnownTypes>>,
    /// The endpoints as given, because their default scheme depends on `access`.
    endpoint_texts: Arc<[String]>,
    access: Arc<Access>,
    timeout: Duration,
    /// The problem with the endpoints or the token, which every call reports.
    pub(super) invalid_setting: Option<String>,
    state_machine: PhantomData<fn() -> S>,
}

impl<S: StateMachine> Remote<S> {
    /// Creates a client, which connects when it is first used. An endpoint has the form
    /// `[http://|https://]HOST[:PORT][/PATH]`, where the path is that of a nested router. If an
    /// endpoint is invalid or there is none, every call fails at once with [`Error::Rejected`].
    #[must_use]
    pub fn new(endpoints: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        let endpoint_texts: Arc<[String]> =
            endpoints.into_iter().map(|text| text.as_ref().to_owned()).collect();
        let parsed = parse_endpoints(&endpoint_texts, &Access::default());
        let invalid_setting = parsed.as_ref().err().cloned();
        let transport = HttpTransport {
            client: Client::new(),
            endpoints: parsed.unwrap_or_default(),
            encoded_state_name: super::percent_encode(state_name::<S>()),
        };

        Self {
            client: Arc::default(),
            transport: Arc::new(transport),
            command_types: Arc::default(),
            query_types: Arc::default(),
            endpoint_texts,
            access: Arc::default(),
            timeout: DEFAULT_TIMEOUT,
            invalid_setting,
            state_machine: PhantomData,
        }
    }

    /// Sets the bearer token, which may be the contents of a file from `holm token new --out`. If
    /// the text has no token, every call fails at once with [`Error::Rejected`].
    ///
    /// An endpoint on another machine gets the token only through [TLS](Self::tls), or if it begins
    /// with `http://`. Otherwise the call is rejected before anything is sent.
    #[must_use]
    pub fn token(self, token: impl AsRef<str>) -> Self {
        match parse_token(token.as_ref()) {
            Ok(token) => self.change_access(|access| access.token = Some(token)),
            Err(problem) => Self { invalid_setting: Some(problem), ..self },
        }
    }

    /// Trusts the CAs in a PEM file, and no others. An endpoint without a scheme then uses TLS.
    ///
    /// # Errors
    /// If the file is unreadable or invalid.
    pub fn tls(self, ca: impl AsRef<Path>) -> Result<Self, FileError> {
        let config = tls::client_config(&TLS_LABELS, ca.as_ref(), None)?.config;
        Ok(self.change_access(|access| access.tls = Some(config)))
    }

    /// Like [`tls`](Self::tls), and presents a client certificate.
    ///
    /// # Errors
    /// If one of the PEM files is unreadable or invalid.
    pub fn mutual_tls(
        self,
        ca: impl AsRef<Path>,
        certificate: impl AsRef<Path>,
        key: impl AsRef<Path>,
    ) -> Result<Self, FileError> {
        let identity = Some((certificate.as_ref(), key.as_ref()));
        let config = tls::client_config(&TLS_LABELS, ca.as_ref(), identity)?.config;
        Ok(self.change_access(|access| access.tls = Some(config)))
    }

    /// Sets the time for all attempts of one call. The default is 15 seconds.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Proposes a command, and waits until a member has applied it. If the future is dropped, the
    /// command may still take effect, at most once.
    ///
    /// # Errors
    /// After [`Error::Unknown`], the command may or may not take effect. After
    /// [`Error::ReplyLost`], it has taken effect. After any other error, it never takes effect.
    ///
    /// The error covers all attempts: once one of them may have reached the log, a later refusal
    /// does not change the outcome. `ReplyLost` also results if the reply is too large, or does not
    /// decode as this client's type. [`Error::Witness`] means that the only endpoint is the
    /// witness.
    pub async fn propose(&self, command: S::Command) -> Result<Applied<S::Reply>, Error> {
        self.check_settings()?;
        let required_version = S::required_version(&command);
        let types = self.command_types.get_or_init(|| KnownTypes::new(Types::of_commands::<S>()));
        let call =
            Call::new::<S::Command>(&self.transport, types, S::STATE_VERSION, required_version);
        let command = encode("a command", command)?;
        let served = self.client.propose(&call, command, self.timeout).await;
        let served = served.map_err(|error| error.for_type(type_name::<S::Command>()))?;

        let reply = call.decode(&served.value).map_err(|cause| {
            tracing::warn!("a reply can't be decoded: {cause}; use the members' `Reply` type");
            Error::ReplyLost
        })?;
        Ok(Applied { reply, index: served.index })
    }

    /// Sends a linearizable query: it sees every command that was acknowledged before the call.
    ///
    /// # Errors
    /// If no member answers in time, or the members reject the query.
    pub async fn query(&self, query: S::Query) -> Result<S::Answer, Error>
    where
        S: Queryable,
    {
        self.send_query(None, query).await
    }

    /// Sends a query that sees every command that was acknowledged more than `max_staleness` before
    /// the call. The member answers it as in
    /// [`Node::read_bounded`](holm_runtime::Node::read_bounded), so most such queries cause no
    /// traffic between the members.
    ///
    /// # Errors
    /// As for [`query`](Self::query). A member of 0.1.6 rejects the query.
    pub async fn query_bounded(
        &self,
        max_staleness: Duration,
        query: S::Query,
    ) -> Result<S::Answer, Error>
    where
        S: Queryable,
    {
        self.send_query(Some(max_staleness), query).await
    }

    async fn send_query(
        &self,
        max_staleness: Option<Duration>,
        query: S::Query,
    ) -> Result<S::Answer, Error>
    where
        S: Queryable,
    {
        self.check_settings()?;
        let types = self.query_types.get_or_init(|| KnownTypes::new(Types::of_queries::<S>()));
        let call = Call::new::<S::Query>(&self.transport, types, S::STATE_VERSION, 0);
        let query = encode("a query", query)?;
        let served = self.client.query(&call, query, max_staleness, self.timeout).await;
        let served = served.map_err(|error| error.for_type(type_name::<S::Query>()))?;

        call.decode(&served.value).map_err(|cause| {
            let hint = "use the members' `Answer` type";
            rejected(QUERY_FAILED, format!("the answer can't be decoded: {cause}; {hint}"))
        })
    }

    /// See [`Client::with_local_tokens`].
    pub(super) fn with_local_tokens(mut self) -> Self {
        let transport = Arc::make_mut(&mut self.transport);
        transport.client = transport.client.clone().with_local_tokens(&transport.endpoints);
        self
    }

    fn check_settings(&self) -> Result<(), Error> {
        match &self.invalid_setting {
            Some(problem) => Err(rejected(INVALID_SETTING, problem)),
            None => Ok(()),
        }
    }

    /// Changes the credentials of this handle, which then needs its own connections.
    fn change_access(mut self, change: impl FnOnce(&mut Access)) -> Self {
        change(Arc::make_mut(&mut self.access));

        let transport = Arc::make_mut(&mut self.transport);
        transport.client = Client::with(Access::clone(&self.access));
        transport.endpoints =
            parse_endpoints(&self.endpoint_texts, &self.access).unwrap_or_default();
        self
    }
}

fn parse_endpoints(texts: &[String], access: &Access) -> Result<Vec<Endpoint>, String> {
    let parse = if access.tls.is_some() { Endpoint::parse_for_tls } else { Endpoint::parse };

    let mut endpoints = Vec::new();
    for text in texts {
        let number = endpoints.len() + 1;
        let invalid = |problem| format!("endpoint {number} is invalid: {problem}");
        endpoints.push(parse(text).map_err(invalid)?);
    }

    if endpoints.is_empty() {
        return Err("there is no endpoint; list the members' HTTP addresses".to_owned());
    }
    Ok(endpoints)
}

/// Encodes a request's body, and fails at once if no member could accept it.
fn encode<T: Serialize + DeserializeOwned>(what: &'static str, value: T) -> Result<Bytes, Error> {
    let encoded = codec::to_bytes(&value).map_err(Error::Encode)?;
    if encoded.len() > VALUE_BYTES_MAX {
        return Err(Error::TooLarge { what, bytes: encoded.len(), limit: VALUE_BYTES_MAX });
    }

    codec::check(&value, &encoded).map_err(Error::Encode)?;
    Ok(encoded)
}

impl<S> Clone for Remote<S> {
    fn clone(&self) -> Self {
        Self {
            command_types: Arc::clone(&self.command_types),
            query_types: Arc::clone(&self.query_types),
            client: Arc::clone(&self.client),
            transport: Arc::clone(&self.transport),
            endpoint_texts: Arc::clone(&self.endpoint_texts),
            access: Arc::clone(&self.access),
            timeout: self.timeout,
            invalid_setting: self.invalid_setting.clone(),
            state_machine: PhantomData,
        }
    }
}

impl<S> fmt::Debug for Remote<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let endpoints: Vec<_> = self.transport.endpoints.iter().map(Endpoint::url).collect();
        f.debug_struct("Remote")
            .field("endpoints", &endpoints)
            .field("timeout", &self.timeout)
            .finish_non_exhaustive()
    }
}
