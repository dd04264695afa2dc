//! The `Idempotency-Key` of a request: [`Key`].

use super::{IDEMPOTENCY_HEADER, IDEMPOTENCY_KEY_BYTES_MAX};
use crate::web::answer::Problem;
use axum::http::{HeaderMap, HeaderName};
use bytes::Bytes;
use holm_runtime::cluster::digest;
use holm_runtime::cluster::error::Error;
use holm_runtime::node::Node;
use holm_runtime::state::store::Store;

/// A request's key. It is the same key with quotes, as in the IETF draft, and without.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Key {
    bare: Bytes,
    /// The key as it was sent, if it was sent in quotes.
    quoted: Option<Bytes>,
}

impl Key {
    /// The key in these headers, if there is one.
    pub(super) fn of(headers: &HeaderMap) -> Result<Option<Self>, Problem> {
        let mut values =
            headers.get_all(const { HeaderName::from_static(IDEMPOTENCY_HEADER) }).iter();
        let Some(value) = values.next() else { return Ok(None) };
        let sent = value.as_bytes();
        let (bare, quoted) = match unquoted(sent) {
            Some(bare) => (bare.into(), Some(Bytes::copy_from_slice(sent))),
            None => (Bytes::copy_from_slice(sent), None),
        };
        let sound = (1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&bare.len())
            && bare.iter().all(u8::is_ascii_graphic);
        if !sound || values.next().is_some() {
            return Err(Problem::bad_request(
                "the Idempotency-Key is malformed",
                format!("give one of 1 to {IDEMPOTENCY_KEY_BYTES_MAX} visible ASCII characters"),
            ));
        }
        Ok(Some(Self { bare, quoted }))
    }

    /// The key without quotes.
    pub(super) fn into_bare(self) -> Bytes {
        self.bare
    }

    /// The names under which the log may remember the key.
    pub(super) fn names(&self) -> impl Iterator<Item = &Bytes> {
        [Some(&self.bare), self.quoted.as_ref()].into_iter().flatten()
    }

    /// A 64-bit hash of the key.
    pub(super) fn number(&self) -> u64 {
        let hash = digest::of(&[b"holm claimant", &self.bare]);
        u64::from_le_bytes(hash[..8].try_into().expect("a hash is longer"))
    }

    /// The key under which a command is proposed.
    ///
    /// Older members treat the quotes as part of the key, so a quoted key is first reserved with
    /// its quotes. If an older member has used that name for a command, this request is a retry of
    /// it and uses the same name. Otherwise the reservation stops older members from repeating this
    /// request.
    pub(super) async fn resolve(&self, node: &Node<Store>) -> Result<Bytes, Problem> {
        let quoted = self.quoted.as_ref().filter(|key| key.len() <= IDEMPOTENCY_KEY_BYTES_MAX);
        let Some(quoted) = quoted else { return Ok(self.bare.clone()) };
        match Box::pin(node.reserve_key(quoted.clone())).await {
            Ok(()) => Ok(self.bare.clone()),
            Err(Error::KeyReused) => Ok(quoted.clone()),
            // Only the reservation was proposed.
            Err(error) => Err(Problem::of_read(&error)),
        }
    }
}

/// The key under which to propose a request's command, if the request has one.
pub(super) async fn resolved(
    node: &Node<Store>,
    key: Option<&Key>,
) -> Result<Option<Bytes>, Problem> {
    match key {
        Some(key) => key.resolve(node).await.map(Some),
        None => Ok(None),
    }
}

/// The text inside a quoted string (RFC 9651, section 3.3.3); `None` if it is no such string.
fn unquoted(sent: &[u8]) -> Option<Vec<u8>> {
    let inner = sent.strip_prefix(b"\"")?.strip_suffix(b"\"").filter(|inner| !inner.is_empty())?;
    let (mut bare, mut bytes) = (Vec::with_capacity(inner.len()), inner.iter());
    while let Some(byte) = bytes.next() {
        bare.push(match byte {
            b'"' => return None,
            b'\\' => *bytes.next().filter(|escaped| b"\"\\".contains(escaped))?,
            other => *other,
        });
    }
    Some(bare)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_the_same_in_quotes_and_without() {
        for (sent, bare) in [
            ("a", Some("a")),
            ("\"a\"", Some("a")),
            ("\"a\\\"b\\\\\"", Some("a\"b\\")),
            // Not quoted strings, but valid keys.
            ("\"", Some("\"")),
            ("\"\"", Some("\"\"")),
            ("\"a\"b\"", Some("\"a\"b\"")),
            ("\"a\\\"", Some("\"a\\\"")),
            ("a\"", Some("a\"")),
            ("\"a b\"", None),
            ("", None),
        ] {
            let headers = [(IDEMPOTENCY_HEADER.parse().unwrap(), sent.parse().unwrap())];
            let key = Key::of(&HeaderMap::from_iter(headers)).ok().flatten();
            assert_eq!(key.map(|key| key.bare), bare.map(Bytes::from), "{sent}");
        }
    }
}
