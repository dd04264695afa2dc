//! The wire format of forwarded HTTP requests ([`ForwardedRequest`]) and their responses
//! ([`ForwardedResponse`]): a version byte followed by postcard. Hop-by-hop headers (RFC 9110,
//! section 7.6.1) are not forwarded.
//!
//! Versions 1 and 2 have the same layout. Version 2 marks the request of a client with a restricted
//! token. Older versions reject that version, and so can't ignore the token's limits.

use crate::web::access::ForwardedClient;
use axum::body::Body;
use axum::http::header::{CONNECTION, CONTENT_LENGTH, TE, TRAILER, TRANSFER_ENCODING, UPGRADE};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const VERSION: u8 = 1;
const RESTRICTED_VERSION: u8 = 2;
/// The header in which the forwarding member passes the client's verified permissions
/// ([`ForwardedClient`]). Clients cannot forge the header, because members drop a client's `proxy-`
/// headers when forwarding.
const CLIENT_HEADER: &str = "proxy-holm-vouched";

/// A request that one member forwards to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ForwardedRequest {
    /// The routing key, or `None` if the request was routed by its host.
    pub(super) key: Option<Bytes>,
    method: String,
    /// Path and query.
    target: String,
    headers: Headers,
    body: Bytes,
}

/// The response to a forwarded request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ForwardedResponse {
    Served {
        status: u16,
        headers: Headers,
        body: Bytes,
    },
    /// Another member holds the key for another `remaining_ms`, unless that member renews its
    /// claim.
    Taken {
        member: u64,
        remaining_ms: u64,
    },
}

/// Header names and values in their original order. A name may occur several times.
type Headers = Vec<(String, Bytes)>;

/// The error for bytes that are not a valid message of this version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Malformed;

impl ForwardedRequest {
    pub(super) fn new(
        key: Option<Bytes>,
        method: &Method,
        uri: &Uri,
        headers: &HeaderMap,
        body: Bytes,
    ) -> Self {
        let target = uri.path_and_query().map_or("/", |target| target.as_str());
        Self {
            key,
            method: method.as_str().to_owned(),
            target: target.to_owned(),
            headers: end_to_end_headers(headers),
            body,
        }
    }

    /// Encodes the request with the client's permissions, which the forwarding member has verified.
    pub(super) fn encode_for(mut self, client: Option<&ForwardedClient>) -> Bytes {
        if let Some(client) = client {
            self.headers.push((CLIENT_HEADER.into(), client.to_string().into()));
        }

        // Older members would ignore a token's limits, so they must get a version that they reject.
        let is_restricted = client.is_some_and(|client| client.grant.is_restricted());
        encode_as(if is_restricted { RESTRICTED_VERSION } else { VERSION }, &self)
    }

    /// Returns whether the request's method is safe, meaning read-only (RFC 9110, section 9.2.1).
    pub(super) fn is_safe(&self) -> bool {
        Method::from_bytes(self.method.as_bytes()).is_ok_and(|method| method.is_safe())
    }

    /// Converts the message to an HTTP request. Rejects a target that includes a scheme or a host.
    pub(super) fn into_request(mut self) -> Result<Request<Body>, Malformed> {
        let uri: Uri = self.target.parse().map_err(|_| Malformed)?;
        if uri.scheme().is_some() || uri.authority().is_some() {
            return Err(Malformed);
        }

        let method = Method::from_bytes(self.method.as_bytes()).map_err(|_| Malformed)?;
        let mut request = Request::new(Body::from(self.body));
        *request.method_mut() = method;
        *request.uri_mut() = uri;

        // A token's prefixes may contain bytes that a header value can't, so take their header out
        // first.
        for (_, client) in self.headers.extract_if(.., |(name, _)| name == CLIENT_HEADER) {
            let client = str::from_utf8(&client).ok().and_then(ForwardedClient::parse);
            request.extensions_mut().insert(client.ok_or(Malformed)?);
        }
        *request.headers_mut() = to_header_map(self.headers)?;
        Ok(request)
    }
}

impl ForwardedResponse {
    pub(super) fn served(status: StatusCode, headers: &HeaderMap, body: Bytes) -> Self {
        Self::Served { status: status.as_u16(), headers: end_to_end_headers(headers), body }
    }

    /// Like [`Self::served`], for the response to `HEAD`. Keeps `Content-Length`, which the
    /// forwarding member can't derive from the body.
    pub(super) fn served_head(status: StatusCode, headers: &HeaderMap) -> Self {
        let length = headers.get(CONTENT_LENGTH).map(|length| copy_header(&CONTENT_LENGTH, length));
        let headers = end_to_end_headers(headers).into_iter().chain(length).collect();
        Self::Served { status: status.as_u16(), headers, body: Bytes::new() }
    }
}

/// Builds the HTTP response for the client from the parts of a [`ForwardedResponse`].
pub(super) fn build_response(
    status: u16,
    headers: Headers,
    body: Bytes,
) -> Result<Response<Body>, Malformed> {
    let mut response = Response::new(Body::from(body));
    *response.status_mut() = StatusCode::from_u16(status).map_err(|_| Malformed)?;
    *response.headers_mut() = to_header_map(headers)?;
    Ok(response)
}

pub(super) fn encode(message: &impl Serialize) -> Bytes {
    encode_as(VERSION, message)
}

fn encode_as(version: u8, message: &impl Serialize) -> Bytes {
    postcard::to_extend(message, vec![version])
        .expect("names and bytes are always encodable")
        .into()
}

/// Decodes a message: the version byte, followed by postcard without trailing bytes.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Malformed> {
    match bytes.split_first() {
        Some((&(VERSION | RESTRICTED_VERSION), rest)) => match postcard::take_from_bytes(rest) {
            Ok((message, [])) => Ok(message),
            _ => Err(Malformed),
        },
        _ => Err(Malformed),
    }
}

/// Returns the headers to forward, which are all headers except the hop-by-hop headers.
fn end_to_end_headers(headers: &HeaderMap) -> Headers {
    // `Connection` lists the names of further hop-by-hop headers.
    let connection_options: Vec<HeaderName> = headers
        .get_all(CONNECTION)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .filter_map(|name| name.trim().parse().ok())
        .collect();
    let is_hop_by_hop = |name: &HeaderName| {
        [CONNECTION, TE, TRAILER, TRANSFER_ENCODING, UPGRADE, CONTENT_LENGTH].contains(name)
            || connection_options.contains(name)
            || name.as_str().starts_with("proxy-")
            || name.as_str() == "keep-alive"
    };

    headers
        .iter()
        .filter(|(name, _)| !is_hop_by_hop(name))
        .map(|(name, value)| copy_header(name, value))
        .collect()
}

fn copy_header(name: &HeaderName, value: &HeaderValue) -> (String, Bytes) {
    (name.as_str().to_owned(), Bytes::copy_from_slice(value.as_bytes()))
}

/// Converts the headers of a forwarded message into a `HeaderMap`. Fails on an invalid name or
/// value.
fn to_header_map(headers: Headers) -> Result<HeaderMap, Malformed> {
    let mut map = HeaderMap::new();
    for (name, value) in headers {
        let name: HeaderName = name.parse().map_err(|_| Malformed)?;
        let value = HeaderValue::from_maybe_shared(value).map_err(|_| Malformed)?;
        map.try_append(name, value).map_err(|_| Malformed)?;
    }
    Ok(map)
}

/// The part of [`fuzz_points`](super::fuzz_points) that decodes `data` as a forwarded request and
/// as a response. Asserts that valid messages survive a round trip, and returns whether `data` was
/// valid.
#[cfg(any(test, feature = "fuzzing"))]
pub(super) fn fuzz(data: &[u8]) -> bool {
    let mut is_valid = false;
    if let Ok(request) = decode::<ForwardedRequest>(data) {
        assert_eq!(decode::<ForwardedRequest>(&encode(&request)), Ok(request.clone()));

        let key = request.key.clone();
        let body = request.body.clone();
        if let Ok(request) = request.into_request() {
            let (parts, _) = request.into_parts();
            let reforwarded =
                ForwardedRequest::new(key, &parts.method, &parts.uri, &parts.headers, body);
            assert!(
                reforwarded.into_request().is_ok(),
                "a valid request stays valid when forwarded"
            );
            is_valid = true;
        }
    }

    if let Ok(decoded) = decode::<ForwardedResponse>(data) {
        assert_eq!(decode::<ForwardedResponse>(&encode(&decoded)), Ok(decoded.clone()));
        is_valid |= match decoded {
            ForwardedResponse::Served { status, headers, body } => {
                build_response(status, headers, body).is_ok()
            }
            ForwardedResponse::Taken { .. } => true,
        };
    }
    is_valid
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::web::access::{Grant, Role, TokenRole};

    fn request(headers: &[(&str, &str)]) -> ForwardedRequest {
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            let name: HeaderName = name.parse().unwrap();
            map.append(name, value.parse().unwrap());
        }
        let key = Some(Bytes::from_static(b"k"));
        let uri: Uri = "http://app-2.example/a?b=c".parse().unwrap();
        ForwardedRequest::new(key, &Method::POST, &uri, &map, Bytes::from_static(b"body"))
    }

    #[test]
    fn request_round_trip_drops_hop_by_hop_headers() {
        let request = request(&[
            ("cookie", "a=1"),
            ("cookie", "b=2"),
            ("connection", "close, x-own"),
            ("x-own", "1"),
            ("keep-alive", "5"),
            ("transfer-encoding", "chunked"),
            ("content-length", "4"),
            ("proxy-authorization", "secret"),
            ("host", "app-2.example"),
        ]);
        let decoded: ForwardedRequest = decode(&encode(&request)).unwrap();
        assert_eq!(decoded, request);
        let request = decoded.into_request().unwrap();
        assert_eq!(
            (request.method(), request.uri().to_string().as_str()),
            (&Method::POST, "/a?b=c")
        );
        let headers: Vec<_> = request
            .headers()
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_bytes()))
            .collect();
        let expected = [("cookie", &b"a=1"[..]), ("cookie", b"b=2"), ("host", b"app-2.example")];
        assert_eq!(headers, expected);
    }

    #[test]
    fn encoding_matches_golden_bytes() {
        let golden = b"\x01\x01\x01k\x04POST\x06/a?b=c\x01\x01x\x01y\x04body";
        assert_eq!(&encode(&request(&[("x", "y")]))[..], golden);
        let taken = ForwardedResponse::Taken { member: 3, remaining_ms: 300 };
        assert_eq!(&encode(&taken)[..], b"\x01\x01\x03\xac\x02");
        let served =
            ForwardedResponse::served(StatusCode::OK, &HeaderMap::new(), Bytes::from_static(b"a"));
        assert_eq!(&encode(&served)[..], b"\x01\x00\xc8\x01\x00\x01a");
    }

    #[test]
    fn restricted_client_needs_version_2() {
        let prefixes = Some(vec!["a \u{7f}\n".to_owned()]);
        for (grant, version, header) in [
            (Ok(Role::Write.into()), 1, "write 0"),
            (Grant::new(TokenRole::Read, prefixes, None), 2, "read 0 [[\"a \u{7f}\\n\"],null]"),
            (Grant::new(TokenRole::Courier, None, None), 2, "courier 0 [null,null]"),
        ] {
            let client = ForwardedClient { grant: grant.unwrap() };
            let bytes = request(&[]).encode_for(Some(&client));
            let decoded: ForwardedRequest = decode(&bytes).unwrap();
            assert_eq!((bytes[0], &decoded.headers[0].1[..]), (version, header.as_bytes()));
            assert_eq!(decoded.into_request().unwrap().extensions().get(), Some(&client));
        }
    }

    #[test]
    fn malformed_message_is_rejected() {
        let bytes = encode(&request(&[("x", "y")]));
        for length in 0..bytes.len() {
            assert_eq!(
                decode::<ForwardedRequest>(&bytes[..length]),
                Err(Malformed),
                "{length} bytes"
            );
        }
        let mut other = bytes.to_vec();
        other[0] = 3;
        assert_eq!(decode::<ForwardedRequest>(&other), Err(Malformed));
        for (name, value) in [("a b", "c"), ("a", "b\nc")] {
            let headers = vec![(name.to_owned(), Bytes::from_static(value.as_bytes()))];
            assert!(build_response(200, headers, Bytes::new()).is_err(), "{name}: {value}");
        }
        let absolute_target = ForwardedRequest { target: "http://other/".into(), ..request(&[]) };
        assert!(absolute_target.into_request().is_err());
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(mut data: Vec<u8>, version: bool) {
            if version {
                data.insert(0, VERSION);
            }
            fuzz(&data);
        }
    }
}
