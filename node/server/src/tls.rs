//! TLS 1.3 for HTTP, using rustls and ring. `server_config` and [`client_config`] load their
//! settings from PEM files. Only the CAs in those files are trusted, because public web CAs are of
//! no use on an isolated network.

pub mod expiry;
mod files;
mod start_dates;
#[cfg(test)]
mod tests;
mod x509;

pub(crate) use files::read_certificates;
pub use files::read_key_text;

use crate::file::secrets::Readers;
use files::{invalid_identity, read_private_key, read_roots};
use holm_runtime::cluster::topology::FileError;
use holm_runtime::health::certificate::CertificateStatus;
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{WantsClientCert, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::server::WebPkiClientVerifier;
use rustls::version::TLS13;
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, ServerConfig};
use start_dates::AnyStartDate;
use std::path::Path;
use std::sync::Arc;

/// The configuration keys or flags by which error messages refer to the three PEM files.
pub struct FileLabels {
    /// The name of the certificate setting.
    pub cert: &'static str,
    /// The name of the private key setting.
    pub key: &'static str,
    /// The name of the CA setting.
    pub ca: &'static str,
}

pub(crate) const SERVER_SETTINGS: FileLabels =
    FileLabels { cert: "tls_cert", key: "tls_key", ca: "tls_client_ca" };

/// Settings, with the certificates that were loaded for them.
#[non_exhaustive]
pub struct WithCertificates<T> {
    /// The settings.
    pub config: T,
    /// Every certificate in their files. A server's own chain comes first.
    pub certificates: Vec<CertificateStatus>,
}

/// Builds the server's TLS configuration from a certificate chain and private key. With
/// `client_ca`, clients must present a certificate signed by a CA in that file.
pub(crate) fn server_config(
    cert: &Path,
    key: &Path,
    client_ca: Option<&Path>,
) -> Result<WithCertificates<ServerConfig>, FileError> {
    let labels = &SERVER_SETTINGS;
    let chain = read_certificates(labels.cert, cert)?;
    let mut certificates = x509::describe(labels.cert, &chain);

    let private_key = read_private_key(labels.key, key, Readers::Owner)?;

    let builder = ServerConfig::builder_with_provider(provider());
    let builder = builder.with_protocol_versions(&[&TLS13]).expect("ring has what TLS 1.3 needs");
    let builder = match client_ca {
        None => builder.with_no_client_auth(),
        Some(path) => {
            let roots = read_roots(labels.ca, path)?;
            certificates.extend(roots.certificates);

            let roots = Arc::new(roots.config);
            let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider()).build();
            let verifier = verifier.expect("there are roots, and no CRLs");
            builder.with_client_cert_verifier(Arc::new(AnyStartDate(verifier)))
        }
    };

    let config = builder.with_single_cert(chain, private_key);
    let mut config = config.map_err(|error| invalid_identity(labels, cert, key, &error))?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];

    // A resumed session skips the verification and yields new tickets, so a client could outlast
    // its certificate indefinitely.
    if client_ca.is_some() {
        config.send_tls13_tickets = 0;
    }
    Ok(WithCertificates { config, certificates })
}

/// Builds a client's TLS configuration that trusts the CAs in `ca`. `identity` holds the paths of
/// an optional client certificate and its private key.
pub fn client_config(
    labels: &FileLabels,
    ca: &Path,
    identity: Option<(&Path, &Path)>,
) -> Result<WithCertificates<ClientConfig>, FileError> {
    let WithCertificates { config: roots, mut certificates } = read_roots(labels.ca, ca)?;
    let builder = client_builder(roots);
    let Some((cert, key)) = identity else {
        return Ok(WithCertificates { config: builder.with_no_client_auth(), certificates });
    };

    let chain = read_certificates(labels.cert, cert)?;
    certificates.extend(x509::describe(labels.cert, &chain));

    let private_key = read_private_key(labels.key, key, Readers::of_client_secret(key))?;

    let config = builder.with_client_auth_cert(chain, private_key);
    let config = config.map_err(|error| invalid_identity(labels, cert, key, &error))?;
    Ok(WithCertificates { config, certificates })
}

/// Returns a client TLS configuration that trusts no server.
pub fn untrusting_config() -> ClientConfig {
    client_builder(RootCertStore::empty()).with_no_client_auth()
}

fn client_builder(roots: RootCertStore) -> ConfigBuilder<ClientConfig, WantsClientCert> {
    let builder = ClientConfig::builder_with_provider(provider());
    let builder = builder.with_protocol_versions(&[&TLS13]).expect("ring has what TLS 1.3 needs");
    if roots.is_empty() {
        return builder.with_root_certificates(roots);
    }

    let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), provider()).build();
    let verifier: Arc<dyn ServerCertVerifier> = verifier.expect("there are roots, and no CRLs");
    builder.dangerous().with_custom_certificate_verifier(Arc::new(AnyStartDate(verifier)))
}

// Since 0.23.48, rustls deprecates ring for its lack of post-quantum algorithms. The alternative
// would add a large C library to every build. With `expect`, older versions would warn instead.
#[allow(deprecated)]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
