//! Validates the settings of the HTTP API: authentication, TLS, limits, and routing by host name.

use crate::http::WebOrigin;
use crate::limits::Limits;
use crate::routing::{Hosts, Options, Redirect};
use crate::tls::{self, WithCertificates};
use crate::web::access::{Grant, InvalidGrant, TokenEntry, TokenHash, Tokens};
use holm_runtime::cluster::topology::FileError;
use holm_runtime::config::settings::{FileToken, Off, Settings};
use holm_runtime::config::setup::is_loopback;
use holm_runtime::courier::CHUNK_BYTES_MAX;
use rustls::ServerConfig;
use std::collections::BTreeSet;
use std::time::Duration;

/// Returns the tokens, unless the settings would leave an API on the address `http` unprotected.
pub(crate) fn tokens(settings: &Settings, http: &str) -> Result<Tokens, FileError> {
    let tokens = parse_tokens(&settings.tokens)?;
    check_access(settings, &tokens)?;
    check_encryption(settings, &tokens, http)?;
    Ok(tokens)
}

/// Loads the certificate and key files. Returns `None` for plain HTTP.
pub(crate) fn tls_config(
    settings: &Settings,
) -> Result<Option<WithCertificates<ServerConfig>>, FileError> {
    let ca = settings.tls_client_ca.as_deref();
    match (&settings.tls_cert, &settings.tls_key) {
        (Some(cert), Some(key)) => tls::server_config(cert, key, ca).map(Some),
        (None, None) if ca.is_none() => Ok(None),
        (None, _) => Err(missing_tls_file("tls_cert")),
        (Some(_), None) => Err(missing_tls_file("tls_key")),
    }
}

/// Rejects a configuration without tokens or client certificates, unless `auth = "off"` is set.
/// Loopback is no exception, because every user and process of the machine can reach it. Also
/// rejects `auth = "off"` combined with authentication.
fn check_access(settings: &Settings, tokens: &Tokens) -> Result<(), FileError> {
    let needs_certificate = settings.tls_client_ca.is_some();
    let has_auth = needs_certificate || !tokens.is_empty();
    match settings.auth {
        Some(Off::Off) if has_auth => {
            let other = if needs_certificate { "tls_client_ca" } else { "[[tokens]]" };
            let problem = format!("contradicts {other}, which enables authentication");
            Err(FileError::new("auth", problem, "remove one of the two, or unset HOLM_AUTH"))
        }
        None if !has_auth => {
            let problem = "there is no token, so anyone who can connect could read and change all \
                           data, including every user of this machine";
            let hint = "run `holm token new --name admin --role admin --out admin.token`, and \
                        append the [[tokens]] that it prints to the settings (data members \
                        share a token, and a witness has its own); or put auth = \"off\" at \
                        their top, to serve everyone";
            Err(FileError::new("auth", problem, hint))
        }
        _ => Ok(()),
    }
}

/// Rejects a configuration that sends tokens over the network without TLS, unless `tls = "off"`
/// is set. Also rejects `tls = "off"` combined with a certificate.
fn check_encryption(settings: &Settings, tokens: &Tokens, http: &str) -> Result<(), FileError> {
    let is_encrypted = settings.tls_cert.is_some();
    match settings.tls {
        Some(Off::Off) if is_encrypted => {
            let problem = "contradicts tls_cert, which encrypts HTTP";
            Err(FileError::new("tls", problem, "remove one of the two"))
        }
        None if !is_encrypted && !tokens.is_empty() && !is_loopback(http) => {
            let problem = format!(
                "is missing: anyone who can intercept the traffic of http = \"{http}\" \
                 could read the tokens"
            );
            let hint = "add tls_cert and tls_key; or add tls = \"off\" if something else \
                        encrypts the connection";
            Err(FileError::new("tls_cert", problem, hint))
        }
        _ => Ok(()),
    }
}

/// Reads the certificates in `tls_client_ca`, as DER.
pub(crate) fn client_cas(settings: &Settings) -> Result<BTreeSet<Vec<u8>>, FileError> {
    let Some(path) = &settings.tls_client_ca else { return Ok(BTreeSet::new()) };
    let certificates = tls::read_certificates(tls::SERVER_SETTINGS.ca, path)?;
    Ok(certificates.iter().map(|certificate| certificate.to_vec()).collect())
}

/// Parses `http_origins`.
pub(crate) fn origins(settings: &Settings) -> Result<Vec<WebOrigin>, FileError> {
    let parse = |text: &String| {
        WebOrigin::parse(text).ok_or_else(|| {
            let problem = format!("`{}` is not an origin", text.escape_debug());
            let hint = "use a scheme, a host and optionally a port, without a path, such as \
                        https://holm.example.com";
            FileError::new("http_origins", problem, hint)
        })
    };
    settings.http_origins.iter().map(parse).collect()
}

/// Returns the HTTP limits, with defaults for those that are not set.
pub(crate) fn limits(settings: &Settings) -> Limits {
    let default = Limits::default();
    let timeout = |ms: Option<u64>, default| ms.map_or(default, Duration::from_millis);
    Limits {
        connections_max: settings.http_connections_max.unwrap_or(default.connections_max),
        connections_per_address_max: settings
            .http_connections_per_address_max
            .unwrap_or(default.connections_per_address_max),
        requests_per_second: settings.http_requests_per_second,
        header_timeout: timeout(settings.http_header_timeout_ms, default.header_timeout),
        body_timeout: timeout(settings.http_body_timeout_ms, default.body_timeout),
    }
}

/// Parses the `[[tokens]]` entries, and checks that their names and hashes are valid and unique.
fn parse_tokens(tokens: &[FileToken]) -> Result<Tokens, FileError> {
    let entries = tokens.iter().map(parse_token).collect::<Result<_, _>>()?;
    Tokens::from_entries(entries).map_err(|problem| {
        let hint =
            "give each token a unique name of 1 to 64 visible ASCII characters, and a unique hash";
        FileError::new("tokens", problem, hint)
    })
}

/// Parses the hash and the permissions of one `[[tokens]]` entry.
fn parse_token(token: &FileToken) -> Result<TokenEntry, FileError> {
    let hash = token.hash.parse::<TokenHash>().map_err(|problem| {
        let key = format!("tokens {}: hash", token.name.escape_debug());
        FileError::new(key, problem, "use the holm-hash-… value printed by `holm token new`")
    })?;

    let grant = Grant::new(token.role, token.prefixes.clone(), token.couriers.clone());
    let grant = grant.map_err(|InvalidGrant { problem, hint }| {
        FileError::new(format!("tokens {}", token.name.escape_debug()), problem, hint)
    })?;
    Ok(TokenEntry { name: token.name.clone(), grant, hash })
}

fn missing_tls_file(key: &str) -> FileError {
    let problem = "is missing: TLS requires both a certificate and its private key";
    let flag = key.replace('_', "-");
    FileError::new(key, problem, format!("add {key} = \"FILE\" (or --{flag})"))
}

/// Returns the options for routing requests between members, or `None` if `hosts_domain` is not
/// set.
pub(crate) fn routing(settings: &Settings) -> Result<Option<Options>, FileError> {
    let Some(domain) = &settings.hosts_domain else {
        return match settings.hosts_redirect {
            None => Ok(None),
            Some(_) => {
                let hint = "add hosts_domain = \"DOMAIN\", or remove it";
                Err(FileError::new("hosts_redirect", "needs hosts_domain", hint))
            }
        };
    };

    let hosts = Hosts::new(domain)
        .map_err(|error| FileError::new("hosts_domain", error.detail(), error.hint()))?;
    let redirect = settings.hosts_redirect.as_deref().map(parse_redirect).transpose()?;

    Ok(Some(Options {
        hosts: Some(hosts),
        redirect,
        // Routing acquires no claim (exclusive lease) on the key. The data is replicated, so it is
        // harmless if two members briefly serve the same key.
        claim: None,
        // The limit fits the largest bodies: a chunk of an export to a remote cluster, and a
        // listing with the largest value in base64.
        body_bytes_max: CHUNK_BYTES_MAX,
        ..Options::default()
    }))
}

/// Parses `hosts_redirect`: `http` or `https`, optionally with a port, such as `https:8443`.
fn parse_redirect(text: &str) -> Result<Redirect, FileError> {
    let (scheme, port) = match text.split_once(':') {
        None => (text, Ok(None)),
        Some((scheme, port)) => (scheme, port.parse().map(Some)),
    };

    match port {
        Ok(port) if ["http", "https"].contains(&scheme) && port != Some(0) => {
            Ok(Redirect { scheme: scheme.to_owned(), port })
        }
        _ => {
            let problem = format!("`{text}` is not a valid scheme and port");
            let hint = "use https or http, optionally with a port, such as https:8443";
            Err(FileError::new("hosts_redirect", problem, hint))
        }
    }
}

/// The part of the fuzz target `server_inputs` for the configuration file. Opens none of the files
/// that the settings name. Checks that the line endings don't affect the verdict.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn fuzz_settings(text: &str) -> bool {
    let is_valid = |text: &str| {
        let settings = Settings::parse(text, "".as_ref(), &<_>::default());
        let Ok(settings) = settings else { return false };

        // Unlike `&&`, `&` runs every parser.
        parse_tokens(&settings.tokens).is_ok()
            & origins(&settings).is_ok()
            & routing(&settings).is_ok()
    };

    let verdict = is_valid(text);
    assert!(text.contains('\r') || is_valid(&text.replace('\n', "\r\n")) == verdict);
    verdict
}
