//! [`CommonHeaders`]: the request headers that the guard and the common handlers need.
//!
//! One pass over a request finds them, so later lookups hash nothing. A handler of the router that
//! needs another header extracts the whole map.

use super::IDEMPOTENCY_HEADER;
use crate::web::access::{PresentedToken, hash_bearer};
use crate::web::commands::{STATE_VERSION_HEADER, TYPES_HEADER};
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use std::convert::Infallible;
use std::fmt;

/// The name of a common header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Header {
    Host,
    Authorization,
    IdempotencyKey,
    IfMatch,
    IfNoneMatch,
    ContentEncoding,
    ContentRange,
    TransferEncoding,
    Origin,
    SecFetchSite,
    /// The member's web page sends this header. A page of another origin can send it only after a
    /// CORS preflight request, which no member approves.
    HolmPage,
    StateVersion,
    Types,
}

impl Header {
    const ALL: [Self; 13] = [
        Self::Host,
        Self::Authorization,
        Self::IdempotencyKey,
        Self::IfMatch,
        Self::IfNoneMatch,
        Self::ContentEncoding,
        Self::ContentRange,
        Self::TransferEncoding,
        Self::Origin,
        Self::SecFetchSite,
        Self::HolmPage,
        Self::StateVersion,
        Self::Types,
    ];

    fn find(name: &HeaderName) -> Option<Self> {
        Self::ALL.into_iter().find(|header| header.name() == name.as_str())
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Host => "host",
            Self::Authorization => "authorization",
            Self::IdempotencyKey => IDEMPOTENCY_HEADER,
            Self::IfMatch => "if-match",
            Self::IfNoneMatch => "if-none-match",
            Self::ContentEncoding => "content-encoding",
            Self::ContentRange => "content-range",
            Self::TransferEncoding => "transfer-encoding",
            Self::Origin => "origin",
            Self::SecFetchSite => "sec-fetch-site",
            Self::HolmPage => "holm-page",
            Self::StateVersion => STATE_VERSION_HEADER,
            Self::Types => TYPES_HEADER,
        }
    }
}

impl fmt::Display for Header {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The common headers of a request. The values of a repeated header keep their order.
#[derive(Clone, Debug, Default)]
pub(crate) struct CommonHeaders(Vec<(Header, HeaderValue)>);

impl CommonHeaders {
    /// Returns the first value of a header.
    pub(crate) fn get(&self, header: Header) -> Option<&HeaderValue> {
        self.get_all(header).next()
    }

    pub(crate) fn get_all(&self, header: Header) -> impl Iterator<Item = &HeaderValue> {
        self.0.iter().filter(move |(name, _)| *name == header).map(|(_, value)| value)
    }

    pub(crate) fn contains(&self, header: Header) -> bool {
        self.get(header).is_some()
    }

    /// Hashes the request's token. The guard does so once, and passes the result on.
    pub(super) fn hash_token(&self) -> PresentedToken {
        hash_bearer(self.get(Header::Authorization).map(HeaderValue::as_bytes))
    }

    pub(crate) fn append(&mut self, header: Header, value: HeaderValue) {
        self.0.push((header, value));
    }

    /// Replaces all values of a header.
    pub(super) fn replace(&mut self, header: Header, value: HeaderValue) {
        self.0.retain(|(name, _)| *name != header);
        self.append(header, value);
    }
}

impl From<&HeaderMap> for CommonHeaders {
    fn from(map: &HeaderMap) -> Self {
        let mut headers = Self::default();
        for (name, value) in map {
            if let Some(header) = Header::find(name) {
                headers.append(header, value.clone());
            }
        }
        headers
    }
}

impl<S: Sync> FromRequestParts<S> for CommonHeaders {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        Ok(Self::from(&parts.headers))
    }
}
