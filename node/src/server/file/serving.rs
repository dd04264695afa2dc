//! The settings of HTTP: who may send requests, TLS and limits. Together they are [`Serving`].

use super::settings::Settings;
use crate::rendezvous::http::Options;
use crate::server::http::Guarded;
use crate::server::limits::Limits;
use crate::server::tls;
use crate::web::access::{KnownToken, Role, TokenHash, Tokens};
use holm_runtime::cluster::topology::FileError;
use rustls::ServerConfig;
use serde::Deserialize;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// How a member serves HTTP.
#[derive(Clone, Debug, Default)]
pub struct Serving {
    /// The accepted tokens; if there are none, all clients are served.
    pub tokens: Tokens,
    /// The certificate and the other settings of TLS; `None` for plain HTTP.
    pub tls: Option<Arc<ServerConfig>>,
    /// Whether clients must show a certificate.
    pub guarded: Guarded,
    /// Limits on connections and requests.
    pub limits: Limits,
    /// How requests find the member that they are for, if members have hosts.
    pub points: Option<Options>,
}

/// The value of a setting that can only be switched off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Off {
    Off,
}

/// One of `[[tokens]]`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct FileToken {
    name: String,
    role: Role,
    hash: String,
}

const NAMES: tls::FileLabels =
    tls::FileLabels { cert: "tls_cert", key: "tls_key", ca: "tls_client_ca" };

impl Settings {
    /// How HTTP is served at the address `http`. Reads the files of certificates and keys.
    pub(super) fn read_serving(&self, http: &str) -> Result<Serving, FileError> {
        let (cert, key, ca) = (&self.tls_cert, &self.tls_key, &self.tls_client_ca);
        let tokens = known_tokens(&self.tokens)?;
        self.check_access(&tokens, http)?;
        self.check_encryption(&tokens, http)?;
        let tls = match (cert, key) {
            (Some(cert), Some(key)) => Some(tls::server(&NAMES, cert, key, ca.as_deref())?),
            (None, None) if ca.is_none() => None,
            (None, _) => return Err(missing("tls_cert")),
            (Some(_), None) => return Err(missing("tls_key")),
        };
        let guarded = if ca.is_some() { Guarded::ByCertificates } else { Guarded::No };
        Ok(Serving { tokens, tls, guarded, limits: self.limits(), points: self.routing()? })
    }

    /// Other machines can't send requests without a token or a certificate, unless `auth = "off"`
    /// allows it.
    fn check_access(&self, tokens: &Tokens, http: &str) -> Result<(), FileError> {
        let needs_certificate = self.tls_client_ca.is_some();
        let is_guarded = needs_certificate || !tokens.is_empty();
        match self.auth {
            Some(Off::Off) if is_guarded => {
                let other = if needs_certificate { "tls_client_ca" } else { "[[tokens]]" };
                let problem = format!("contradicts {other}, which keep strangers away");
                Err(FileError::new("auth", problem, "remove one of the two"))
            }
            None if !is_guarded && !is_loopback(http) => {
                let problem = format!(
                    "other machines can reach http = \"{http}\", and nothing keeps them from \
                     reading and changing everything"
                );
                let mend = "add [[tokens]] (`holm token new` draws one), or tls_client_ca; or add \
                            auth = \"off\" to accept that";
                Err(FileError::new("auth", problem, mend))
            }
            _ => Ok(()),
        }
    }

    /// Tokens cross a network only through TLS, unless `tls = "off"` allows otherwise.
    fn check_encryption(&self, tokens: &Tokens, http: &str) -> Result<(), FileError> {
        let is_encrypted = self.tls_cert.is_some();
        match self.tls {
            Some(Off::Off) if is_encrypted => {
                let problem = "contradicts tls_cert, which encrypts HTTP";
                Err(FileError::new("tls", problem, "remove one of the two"))
            }
            None if !is_encrypted && !tokens.is_empty() && !is_loopback(http) => {
                let problem = format!(
                    "is missing: anybody who can read the network traffic of http = \"{http}\" \
                     would learn the tokens"
                );
                let mend = "add tls_cert and tls_key; or add tls = \"off\" if something else \
                            encrypts the connection";
                Err(FileError::new("tls_cert", problem, mend))
            }
            _ => Ok(()),
        }
    }

    fn limits(&self) -> Limits {
        let default = Limits::default();
        let timeout = |ms: Option<u64>, default| ms.map_or(default, Duration::from_millis);
        Limits {
            connections_max: self.http_connections_max.unwrap_or(default.connections_max),
            connections_per_address_max: self
                .http_connections_per_address_max
                .unwrap_or(default.connections_per_address_max),
            requests_per_second: self.http_requests_per_second,
            header_timeout: timeout(self.http_header_timeout_ms, default.header_timeout),
            body_timeout: timeout(self.http_body_timeout_ms, default.body_timeout),
        }
    }
}

fn known_tokens(tokens: &[FileToken]) -> Result<Tokens, FileError> {
    let known = |token: &FileToken| {
        let hash: Result<TokenHash, String> = token.hash.parse();
        let hash = hash.map_err(|problem| {
            let key = format!("tokens {}: hash", token.name.escape_debug());
            FileError::new(key, problem, "give the holm-hash-… that `holm token new` prints")
        })?;
        Ok(KnownToken { name: token.name.clone(), role: token.role, hash })
    };
    let known = tokens.iter().map(known).collect::<Result<_, _>>()?;
    Tokens::new(known).map_err(|problem| {
        let mend = "give each its own name, of 1 to 64 visible ASCII characters, and its own hash";
        FileError::new("tokens", problem, mend)
    })
}

fn missing(key: &str) -> FileError {
    let problem = "is missing: a certificate and its private key belong together";
    let flag = key.replace('_', "-");
    FileError::new(key, problem, format!("add {key} = \"FILE\" (or --{flag})"))
}

/// Whether only this machine reaches an address.
fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback())
}
