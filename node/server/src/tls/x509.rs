//! Reads the subject and the validity period of X.509 certificates (RFC 5280, section 4.1), which
//! rustls does not expose.

use holm_runtime::health::certificate::CertificateStatus;
use rustls::pki_types::CertificateDer;
use yasna::models::{ObjectIdentifier, TaggedDerValue};
use yasna::{ASN1Result, BERReader};

/// The first byte of the optional field `version`.
const VERSION_TAG: u8 = 0xa0;
const COMMON_NAME_OID: [u64; 4] = [2, 5, 4, 3];
/// The limit of RFC 5280, appendix A.1.
const COMMON_NAME_CHARS_MAX: usize = 64;

/// Describes the certificates in the file of `setting`, in the order in which they expire. Skips a
/// malformed one, because rustls tolerates it in a chain.
pub(super) fn describe(setting: &str, file: &[CertificateDer<'_>]) -> Vec<CertificateStatus> {
    let mut certificates = Vec::new();
    for (position, der) in (1..).zip(file) {
        let Some(mut certificate) = parse_certificate(der) else { continue };
        certificate.setting = setting.to_owned();
        certificate.position = position;
        certificates.push(certificate);
    }

    certificates.sort_by_key(|certificate| certificate.not_after_s);
    certificates
}

fn parse_certificate(der: &[u8]) -> Option<CertificateStatus> {
    let parts = split_sequence(der)?;
    let mut fields = split_sequence(parts.first()?)?;
    if fields.first()?.starts_with(&[VERSION_TAG]) {
        fields.remove(0);
    }

    let [_serial, _algorithm, _issuer, validity, subject, ..] = &fields[..] else { return None };
    let validity = split_sequence(validity)?;
    let [not_before, not_after] = &validity[..] else { return None };

    let mut certificate = CertificateStatus::default();
    certificate.subject = parse_common_name(subject).unwrap_or_default();
    certificate.not_before_s = parse_time(not_before)?;
    certificate.not_after_s = parse_time(not_after)?;
    Some(certificate)
}

/// Returns the encoding of each element of an ASN.1 sequence.
fn split_sequence(der: &[u8]) -> Option<Vec<Vec<u8>>> {
    yasna::parse_ber(der, |reader| reader.collect_sequence_of(|element| element.read_der())).ok()
}

/// Returns a time in seconds since 1970, or 0 if it is earlier. Years from 2050 on have a separate
/// encoding.
fn parse_time(der: &[u8]) -> Option<u64> {
    let time = match yasna::parse_ber(der, |reader| reader.read_utctime()) {
        Ok(time) => *time.datetime(),
        Err(_) => *yasna::parse_ber(der, |reader| reader.read_generalized_time()).ok()?.datetime(),
    };
    Some(u64::try_from(time.unix_timestamp()).unwrap_or(0))
}

/// Finds the common name in a distinguished name, which is a sequence of sets of attributes.
fn parse_common_name(name: &[u8]) -> Option<String> {
    for set in split_sequence(name)? {
        let attributes = yasna::parse_ber(&set, |reader| reader.collect_set_of(read_attribute));
        for (oid, value) in attributes.ok()? {
            if oid.components()[..] == COMMON_NAME_OID {
                let text = String::from_utf8_lossy(value.value());
                return Some(text.chars().take(COMMON_NAME_CHARS_MAX).collect());
            }
        }
    }
    None
}

fn read_attribute(reader: BERReader<'_, '_>) -> ASN1Result<(ObjectIdentifier, TaggedDerValue)> {
    reader.read_sequence(|fields| {
        let oid = fields.next().read_oid()?;
        let value = fields.next().read_tagged_der()?;
        Ok((oid, value))
    })
}
