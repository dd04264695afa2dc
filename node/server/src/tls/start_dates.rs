//! Accepts certificates whose validity has not begun, which means that this machine's clock is
//! behind. All other checks are those of rustls, and an expired certificate is still rejected.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use std::sync::Arc;

/// Each certificate of a chain may move the time once. The limit bounds the work for a peer.
const ADVANCES_MAX: usize = 4;

#[derive(Debug)]
pub(super) struct AnyStartDate<V: ?Sized>(pub(super) Arc<V>);

/// Verifies a chain at `now`, or else at the time at which it becomes valid.
fn verify_from<T>(
    mut now: UnixTime,
    verify: impl Fn(UnixTime) -> Result<T, Error>,
) -> Result<T, Error> {
    for _ in 0..ADVANCES_MAX {
        match verify(now) {
            Err(Error::InvalidCertificate(CertificateError::NotValidYetContext {
                not_before,
                ..
            })) => now = not_before,
            result => return result,
        }
    }
    verify(now)
}

impl ServerCertVerifier for AnyStartDate<dyn ServerCertVerifier> {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        verify_from(now, |time| self.0.verify_server_cert(own, intermediates, name, ocsp, time))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

impl ClientCertVerifier for AnyStartDate<dyn ClientCertVerifier> {
    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        verify_from(now, |time| self.0.verify_client_cert(own, intermediates, time))
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::{provider, read_certificates, read_roots};
    use rustls::client::WebPkiServerVerifier;
    use rustls::server::WebPkiClientVerifier;
    use std::path::Path;
    use std::time::Duration;

    /// Returns whether a server's and a client's certificate are accepted in `year`.
    fn accepts(ca: &str, year: u64) -> [bool; 2] {
        let path = |name| Path::new(env!("CARGO_MANIFEST_DIR")).join("certificates").join(name);
        let read = |name| read_certificates("", &path(name)).unwrap().remove(0);
        let roots = Arc::new(read_roots("", &path(ca)).unwrap().config);
        let now = UnixTime::since_unix_epoch(Duration::from_hours((year - 1970) * 365 * 24));

        let servers = WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), provider());
        let servers = AnyStartDate::<dyn ServerCertVerifier>(servers.build().unwrap());
        let clients = AnyStartDate(
            WebPkiClientVerifier::builder_with_provider(roots, provider()).build().unwrap(),
        );
        let name = "127.0.0.1".try_into().unwrap();
        [
            servers.verify_server_cert(&read("member.pem"), &[], &name, &[], now).is_ok(),
            clients.verify_client_cert(&read("client.pem"), &[], now).is_ok(),
        ]
    }

    #[test]
    fn only_the_start_date_is_ignored() {
        assert_eq!(accepts("authority.pem", 1970), [true; 2]);
        assert_eq!(accepts("untrusted.pem", 1970), [false; 2]);
        assert_eq!(accepts("authority.pem", 12_000), [false; 2]);
    }
}
