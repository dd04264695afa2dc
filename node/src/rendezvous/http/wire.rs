//! The bytes of a request that is forwarded to another member, [`ForwardedRequest`], and of the
//! answer to it, [`ForwardedResponse`]: a version byte, then postcard. Headers that belong to one
//! connection (RFC 9110, section 7.6.1) are not forwarded.

use crate::web::access::ForwardedClient;
use axum::body::Body;
use axum::http::header::{CONNECTION, CONTENT_LENGTH, TE, TRAILER, TRANSFER_ENCODING, UPGRADE};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const VERSION: u8 = 1;
/// The header that carries the [`ForwardedClient`]. Clients can't forge it, as members don't
/// forward `proxy-` headers; to older members it is a header like any other.
const CLIENT: &str = "proxy-holm-vouched";

/// A request that one member forwards to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ForwardedRequest {
    /// The key that it was routed by; none if it was routed by its host.
    pub(super) key: Option<Bytes>,
    method: String,
    /// Path and query.
    target: String,
    headers: Headers,
    body: Bytes,
}

/// The answer to a forwarded request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ForwardedResponse {
    Served {
        status: u16,
        headers: Headers,
        body: Bytes,
    },
    /// Another member holds the key, for this long unless it renews its claim.
    Taken {
        member: u64,
        millis: u64,
    },
}

/// Names and values, in the order in which they came. A name may be there several times.
type Headers = Vec<(String, Bytes)>;

/// The bytes are not a valid message of this version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Malformed;

impl ForwardedRequest {
    pub(super) fn new(
        key: Option<Bytes>,
        (method, uri, headers): (&Method, &Uri, &HeaderMap),
        body: Bytes,
    ) -> Self {
        let target = uri.path_and_query().map_or("/", |target| target.as_str());
        let (method, target) = (method.as_str().to_owned(), target.to_owned());
        Self { key, method, target, headers: end_to_end(headers), body }
    }

    /// Adds what this member knows of the client.
    pub(super) fn with_client(mut self, client: Option<&ForwardedClient>) -> Self {
        if let Some(ForwardedClient { role, connection }) = client {
            let text = format!("{role} {connection}");
            self.headers.push((CLIENT.to_owned(), text.into()));
        }
        self
    }

    /// Whether its method is safe: it changes nothing (RFC 9110, section 9.2.1).
    pub(super) fn is_safe(&self) -> bool {
        Method::from_bytes(self.method.as_bytes()).is_ok_and(|method| method.is_safe())
    }

    pub(super) fn request(self) -> Result<Request<Body>, Malformed> {
        let uri: Uri = self.target.parse().map_err(|_| Malformed)?;
        let is_path = uri.scheme().is_none() && uri.authority().is_none();
        let method = Method::from_bytes(self.method.as_bytes()).map_err(|_| Malformed)?;
        let mut request = Request::new(Body::from(self.body));
        *request.headers_mut() = restored(self.headers)?;
        if let Some(client) = request.headers_mut().remove(CLIENT) {
            let client = client.to_str().ok().and_then(ForwardedClient::read).ok_or(Malformed)?;
            request.extensions_mut().insert(client);
        }
        (*request.method_mut(), *request.uri_mut()) = (method, uri);
        if is_path { Ok(request) } else { Err(Malformed) }
    }
}

impl ForwardedResponse {
    pub(super) fn served(status: StatusCode, headers: &HeaderMap, body: Bytes) -> Self {
        Self::Served { status: status.as_u16(), headers: end_to_end(headers), body }
    }
}

/// Builds the client's response from another member's answer.
pub(super) fn response(
    status: u16,
    headers: Headers,
    body: Bytes,
) -> Result<Response<Body>, Malformed> {
    let mut response = Response::new(Body::from(body));
    *response.status_mut() = StatusCode::from_u16(status).map_err(|_| Malformed)?;
    *response.headers_mut() = restored(headers)?;
    Ok(response)
}

pub(super) fn encode(what: &impl Serialize) -> Bytes {
    postcard::to_extend(what, vec![VERSION]).expect("names and bytes are always encodable").into()
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Malformed> {
    match bytes.split_first() {
        Some((&VERSION, rest)) => match postcard::take_from_bytes(rest) {
            Ok((what, [])) => Ok(what),
            _ => Err(Malformed),
        },
        _ => Err(Malformed),
    }
}

/// The headers that are forwarded: all but those of the connection itself.
fn end_to_end(headers: &HeaderMap) -> Headers {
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
    let owned = |(name, value): (&HeaderName, &HeaderValue)| {
        (name.as_str().to_owned(), Bytes::copy_from_slice(value.as_bytes()))
    };
    headers.iter().filter(|(name, _)| !is_hop_by_hop(name)).map(owned).collect()
}

fn restored(headers: Headers) -> Result<HeaderMap, Malformed> {
    let mut map = HeaderMap::new();
    for (name, value) in headers {
        let name: HeaderName = name.parse().map_err(|_| Malformed)?;
        let value = HeaderValue::from_maybe_shared(value).map_err(|_| Malformed)?;
        map.try_append(name, value).map_err(|_| Malformed)?;
    }
    Ok(map)
}

/// See [`fuzz_points`](super::fuzz_points).
#[cfg(any(test, feature = "fuzzing"))]
pub(super) fn fuzz(data: &[u8]) -> bool {
    let mut read = false;
    if let Ok(request) = decode::<ForwardedRequest>(data) {
        assert_eq!(decode::<ForwardedRequest>(&encode(&request)), Ok(request.clone()));
        let (key, body) = (request.key.clone(), request.body.clone());
        if let Ok(request) = request.request() {
            let (parts, _) = request.into_parts();
            let again =
                ForwardedRequest::new(key, (&parts.method, &parts.uri, &parts.headers), body);
            assert!(again.request().is_ok(), "what was a request is one again");
            read = true;
        }
    }
    if let Ok(returned) = decode::<ForwardedResponse>(data) {
        assert_eq!(decode::<ForwardedResponse>(&encode(&returned)), Ok(returned.clone()));
        read |= match returned {
            ForwardedResponse::Served { status, headers, body } => {
                response(status, headers, body).is_ok()
            }
            ForwardedResponse::Taken { .. } => true,
        };
    }
    read
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(headers: &[(&str, &str)]) -> ForwardedRequest {
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            let name: HeaderName = name.parse().unwrap();
            map.append(name, value.parse().unwrap());
        }
        let key = Some(Bytes::from_static(b"k"));
        let uri: Uri = "http://app-2.example/a?b=c".parse().unwrap();
        ForwardedRequest::new(key, (&Method::POST, &uri, &map), Bytes::from_static(b"body"))
    }

    #[test]
    fn a_request_survives_encoding_but_for_the_headers_of_its_connection() {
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
        let read: ForwardedRequest = decode(&encode(&request)).unwrap();
        assert_eq!(read, request);
        let request = read.request().unwrap();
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
    fn the_bytes_of_a_request_and_an_answer_stay_as_they_are() {
        let golden = b"\x01\x01\x01k\x04POST\x06/a?b=c\x01\x01x\x01y\x04body";
        assert_eq!(&encode(&request(&[("x", "y")]))[..], golden);
        let taken = ForwardedResponse::Taken { member: 3, millis: 300 };
        assert_eq!(&encode(&taken)[..], b"\x01\x01\x03\xac\x02");
        let served =
            ForwardedResponse::served(StatusCode::OK, &HeaderMap::new(), Bytes::from_static(b"a"));
        assert_eq!(&encode(&served)[..], b"\x01\x00\xc8\x01\x00\x01a");
    }

    #[test]
    fn what_is_cut_short_or_another_version_is_refused() {
        let bytes = encode(&request(&[("x", "y")]));
        for length in 0..bytes.len() {
            assert_eq!(
                decode::<ForwardedRequest>(&bytes[..length]),
                Err(Malformed),
                "{length} bytes"
            );
        }
        let mut other = bytes.to_vec();
        other[0] = 2;
        assert_eq!(decode::<ForwardedRequest>(&other), Err(Malformed));
        for (name, value) in [("a b", "c"), ("a", "b\nc")] {
            let headers = vec![(name.to_owned(), Bytes::from_static(value.as_bytes()))];
            assert!(response(200, headers, Bytes::new()).is_err(), "{name}: {value}");
        }
        let elsewhere = ForwardedRequest { target: "http://other/".into(), ..request(&[]) };
        assert!(elsewhere.request().is_err());
    }

    proptest::proptest! {
        #[test]
        fn no_bytes_make_it_panic(mut data: Vec<u8>, version: bool) {
            if version {
                data.insert(0, VERSION);
            }
            fuzz(&data);
        }
    }
}
