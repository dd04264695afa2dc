//! Reads certificates and private keys from PEM files, and says what is wrong with a file.

use super::{FileLabels, WithCertificates, x509};
use crate::file::secrets::{Readers, read_secret};
use crate::file::text;
use holm_runtime::cluster::topology::FileError;
use holm_text::NotText;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{Error, RootCertStore};
use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;
use zeroize::Zeroizing;

const KEY_HINT: &str = "specify a PEM file containing a private key";
const CERTIFICATE_HINT: &str = "specify a PEM file containing X.509 v3 certificates";

/// The commands that convert DER to PEM.
const CERTIFICATE_CONVERSION: &str = "openssl x509 -inform DER -in FILE -out NEW_FILE";
const KEY_CONVERSION: &str = "openssl pkey -inform DER -in FILE -out NEW_FILE";
/// The first byte of a certificate, a key or a PKCS #12 archive in DER.
const DER_SEQUENCE_TAG: u8 = 0x30;

/// The marks of a key with a passphrase, in PKCS #8 and in OpenSSL's older format.
const ENCRYPTION_MARKS: [&str; 2] = ["BEGIN ENCRYPTED PRIVATE KEY", "Proc-Type: 4,ENCRYPTED"];
/// The longest label of a section that an error repeats.
const LABEL_BYTES_MAX: usize = 32;

/// Reads all certificates from a PEM file, and fails if there are none. `name` is the setting to
/// name in errors.
pub(crate) fn read_certificates(
    name: &str,
    path: &Path,
) -> Result<Vec<CertificateDer<'static>>, FileError> {
    let bytes = File::open(path).and_then(|file| text::read_at_most(&file, text::FILE_BYTES_MAX));
    let bytes = bytes.map_err(|error| {
        let hint = match error.kind() {
            ErrorKind::PermissionDenied => "let the user that runs holm read it",
            _ => CERTIFICATE_HINT,
        };
        FileError::new(name, format!("{} cannot be read: {error}", path.display()), hint)
    })?;

    let text = decode_pem(name, path, &bytes, CERTIFICATE_CONVERSION)?;
    let error = match CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>()
    {
        Ok(certificates) if !certificates.is_empty() => return Ok(certificates),
        Ok(_) => pem::Error::NoItemsFound,
        Err(error) => error,
    };
    Err(invalid_file(name, path, &describe(&error, "certificate", &text), CERTIFICATE_HINT))
}

/// Reads the trusted CA certificates from a PEM file. `name` is the setting to name in errors.
pub(super) fn read_roots(
    name: &str,
    path: &Path,
) -> Result<WithCertificates<RootCertStore>, FileError> {
    let file = read_certificates(name, path)?;
    let certificates = x509::describe(name, &file);

    let mut roots = RootCertStore::empty();
    for (position, certificate) in (1..).zip(file) {
        if roots.add(certificate).is_err() {
            let problem = format!("certificate {position} is malformed");
            return Err(invalid_file(name, path, &problem, "replace or remove it"));
        }
    }
    Ok(WithCertificates { config: roots, certificates })
}

/// Reads a private key from a PEM file. `name` is the setting to name in errors.
pub(super) fn read_private_key(
    name: &str,
    path: &Path,
    readers: Readers,
) -> Result<PrivateKeyDer<'static>, FileError> {
    let text = read_key_text(name, path, KEY_HINT, readers)?;
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| {
        if ENCRYPTION_MARKS.iter().any(|mark| text.contains(mark)) {
            let hint = "remove the passphrase with `openssl pkey -in FILE -out NEW_FILE`";
            return invalid_file(name, path, "the key is encrypted", hint);
        }
        invalid_file(name, path, &describe(&error, "private key", &text), KEY_HINT)
    })
}

/// Reads the text of a PEM file with a private key. `hint` is the fix for a missing file.
///
/// # Errors
/// Fails if the file cannot be read, is accessible to others than `readers`, or is not text.
pub fn read_key_text(
    name: &str,
    path: &Path,
    hint: &str,
    readers: Readers,
) -> Result<Zeroizing<String>, FileError> {
    decode_pem(name, path, &read_secret(name, path, hint, readers)?, KEY_CONVERSION)
}

/// Returns the text of the PEM file at `path`. For a file in DER, the error suggests the command
/// `conversion`.
fn decode_pem(
    name: &str,
    path: &Path,
    bytes: &[u8],
    conversion: &str,
) -> Result<Zeroizing<String>, FileError> {
    holm_text::decode(bytes).map(Zeroizing::new).map_err(|error| {
        if bytes.starts_with(&[DER_SEQUENCE_TAG]) {
            let hint = format!("convert it with `{conversion}`, or with `openssl pkcs12`");
            return invalid_file(name, path, "it is not PEM, but DER or PKCS #12", &hint);
        }
        invalid_file(name, path, &error.to_string(), NotText::HINT)
    })
}

/// Explains why rustls has refused the certificates in `cert` with the private key in `key`.
pub(super) fn invalid_identity(
    labels: &FileLabels,
    cert: &Path,
    key: &Path,
    error: &Error,
) -> FileError {
    match error {
        Error::InconsistentKeys(_) => {
            let problem =
                format!("its first certificate does not match the key in {}", key.display());
            let hint = format!(
                "specify that certificate's key as {}, or put the key's certificate first",
                labels.key
            );
            invalid_file(labels.cert, cert, &problem, &hint)
        }

        Error::InvalidCertificate(_) => {
            let problem = "its first certificate is malformed, is not X.509 v3, or has an \
                           unsupported critical extension";
            let hint = "check it with `openssl x509 -text -in FILE`, and issue a new one";
            invalid_file(labels.cert, cert, problem, hint)
        }

        // rustls has no dedicated error for a key that it can't load.
        _ => {
            let problem = "the key is malformed, or of an unsupported type or size";
            let hint = "use ECDSA with P-256 or P-384, Ed25519, or RSA with 2048 to 4096 bits";
            invalid_file(labels.key, key, problem, hint)
        }
    }
}

/// Says why `text` does not yield the `expected` item. The message of `error` is never used,
/// because it quotes a line, which may hold a whole private key.
fn describe(error: &pem::Error, expected: &str, text: &str) -> String {
    match error {
        pem::Error::NoItemsFound => match first_label(text) {
            Some(label) => {
                format!("there is no {expected}, but a section `{}`", label.escape_debug())
            }
            None => format!("there is no {expected}, and no line starts with `-----BEGIN`"),
        },
        pem::Error::MissingSectionEnd { .. } | pem::Error::IllegalSectionStart { .. } => {
            "a section is truncated, or its `BEGIN` or `END` is not on a line of its own".into()
        }
        _ => "a section is not valid Base64".into(),
    }
}

fn first_label(text: &str) -> Option<&str> {
    let mut labels = text.lines().filter_map(|line| line.strip_prefix("-----BEGIN "));
    let (label, _) = labels.next()?.split_once('-')?;
    Some(&label[..label.floor_char_boundary(LABEL_BYTES_MAX)])
}

fn invalid_file(name: &str, path: &Path, problem: &str, hint: &str) -> FileError {
    FileError::new(name, format!("{} is invalid: {problem}", path.display()), hint)
}
