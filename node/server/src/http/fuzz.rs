//! The parts of the fuzz target `server_inputs` that parse query strings, headers and bodies.

use super::commands::format;
use super::conditions::Conditions;
use super::idempotency::IdempotencyKey;
use super::input::{Query, TTL_MS_MAX};
use super::origin::{KnownHosts, check_host_header};
use super::store::couriers::bundles::{decode_frame, encode_frame};
use super::store::transactions;
use super::{KEY_BYTES_MAX, TIMEOUT_MS_MAX, permissions};
use crate::http::headers::{CommonHeaders, Header};
use crate::web::access::parse_bearer;
use crate::web::commands::decode_response;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Uri, Version};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::{Bytes, BytesMut};
use holm_runtime::handle::remote::SessionId;
use holm_runtime::store::Change;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Map, json};

#[rustfmt::skip]
const PARAMS: [&str; 22] = [
    "add", "after", "all", "allow", "at_least", "claim", "consistency", "expect", "island", "key",
    "max_staleness_ms", "member", "of", "prefix", "since", "time_ms", "timeout_ms", "to", "token",
    "ttl_ms", "ttl_s", "while_token",
];

/// A recursive command, with a list whose elements take no bytes.
#[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
enum Expression {
    Text(String),
    Not(Box<Expression>),
    All(Vec<Expression>),
    Units(Vec<()>),
}

/// Parses a body of the command routes: as a command in each encoding, and as a response.
pub(crate) fn parse_command(data: &[u8]) -> bool {
    if let Ok(command) = format::Encoding::Postcard.decode::<Expression>("command", data) {
        assert_eq!(holm_state::codec::decode::<Expression>(data), Ok(command));
        return true;
    }
    format::Encoding::Json.decode::<Expression>("command", data).is_ok()
        || decode_response(&Bytes::copy_from_slice(data)).is_some()
}

/// Parses the parameters of a command in a session.
pub(crate) fn parse_session(text: &str) -> bool {
    let params = Query::parse(Some(text), &["session", "sequence", "acknowledged"]);
    let Ok(params) = params else { return false };
    let Ok(Some(position)) = format::session_position(&params) else { return false };

    assert!(position.acknowledged < position.number);
    assert_eq!(SessionId::parse(&position.session.to_string()), Some(position.session));
    true
}

/// Parses a query string, and reads each parameter. Checks that the values are within their limits,
/// that a fully percent-encoded query has the same values, and that the permission check decodes a
/// name in the path as the handler does. Returns whether all parameters are valid.
pub(crate) fn parse_query(text: &str) -> bool {
    let encode = |text| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
    let path = format!("/v1/kv/{}", encode(text));
    assert_eq!(permissions::name_in_path("/v1/kv/{key}", &path), text);

    let known = Query::parse_known(Some(text), &PARAMS);
    let Ok(query) = Query::parse(Some(text), &PARAMS) else { return false };
    assert!(known.is_ok(), "ignoring unknown parameters accepts no less");

    let pair = |name| Some(format!("{}={}", encode(name), encode(query.get(name)?)));
    let encoded = PARAMS.into_iter().filter_map(pair).collect::<Vec<_>>().join("&");
    let copy = Query::parse(Some(&encoded), &PARAMS).expect("the encoded query is valid");
    assert_eq!(PARAMS.map(|name| copy.get(name)), PARAMS.map(|name| query.get(name)));

    let timeout = query.timeout().ok().flatten();
    assert!(timeout.is_none_or(|time| (1..=TIMEOUT_MS_MAX.into()).contains(&time.as_millis())));
    assert!(query.ttl_ms().ok().flatten().is_none_or(|ttl| (1..=TTL_MS_MAX).contains(&ttl)));
    assert!(query.prefix().unwrap_or_default().len() <= KEY_BYTES_MAX);
    if let Ok(Some(cursor)) = query.since() {
        assert_eq!(Some(&*cursor.to_string()), query.get("since"));
        assert!(cursor.min_revision >= cursor.position.revision());
    }

    let validity = [
        query.add().is_ok(),
        query.allowed_risks().is_ok(),
        query.expect().is_ok() && query.expected_index().is_ok(),
        query.fence().is_ok(),
        query.flag("all").is_ok(),
        query.key_filter().is_ok(),
        query.member("member").is_ok(),
        query.read_options().is_ok(),
        query.since().is_ok(),
        query.time_ms().is_ok(),
        query.ttl().is_ok(),
        query.ttl_ms().is_ok(),
    ];
    !validity.contains(&false)
}

/// Converts lines of the form `name:value` to headers, and skips invalid lines.
pub fn header_map(data: &[u8]) -> HeaderMap {
    let header = |line: &[u8]| {
        let (name, value) = line.split_at(line.iter().position(|byte| *byte == b':')?);
        Some((HeaderName::from_bytes(name).ok()?, HeaderValue::from_bytes(&value[1..]).ok()?))
    };
    data.split(|byte| *byte == b'\n').filter_map(header).collect()
}

/// Parses the conditional headers, `Idempotency-Key`, `Authorization`, `Host` and `Origin`. Checks
/// that a tag which satisfies `If-Match` fails `If-None-Match`, and that quoting an idempotency key
/// does not change the key. Returns whether all headers are valid.
pub(crate) fn parse_headers(data: &[u8]) -> bool {
    let headers = CommonHeaders::from(&header_map(data));

    let conditions = Conditions::from_headers(&headers);
    if let Ok(conditions) = &conditions
        && headers.contains(Header::IfMatch)
    {
        let mut negated = CommonHeaders::default();
        for tags in headers.get_all(Header::IfMatch) {
            negated.append(Header::IfNoneMatch, tags.clone());
        }

        let negated = Conditions::from_headers(&negated).expect("the same syntax");
        for revision in [0, 1, 7, conditions.initial_revision(None)] {
            assert!(!(conditions.if_match(revision) && negated.if_none_match(revision)));
        }
    }

    let key = IdempotencyKey::from_headers(&headers);
    if let Ok(Some(key)) = &key {
        let bare = key.clone().into_bare();
        let quoted = format!("idempotency-key:{}", json!(String::from_utf8_lossy(&bare)));
        let quoted = CommonHeaders::from(&header_map(quoted.as_bytes()));
        let copy = IdempotencyKey::from_headers(&quoted).ok().flatten();
        assert_eq!(copy.map(IdempotencyKey::into_bare), Some(bare));
    }

    let token = headers.get(Header::Authorization).map(|value| parse_bearer(value.as_bytes()));
    let has_malformed_token = token == Some(None);

    // Unlike `&&`, `&` runs every check.
    let hosts = KnownHosts::default();
    let host = check_host_header(Version::HTTP_11, &headers);
    let is_local = host.is_ok_and(|host| hosts.check_host(&Uri::default(), host).is_ok())
        & hosts.check_origin(&headers).is_ok();

    is_local && conditions.is_ok() && key.is_ok() && !has_malformed_token
}

/// Parses the body of a transaction. Checks its limits, and that its canonical JSON parses to the
/// same transaction.
pub(crate) fn parse_transaction(data: &[u8]) -> bool {
    let parse = |body: Vec<u8>| transactions::parse_transaction(&body.into()).ok();
    let Some(transaction) = parse(data.to_vec()) else { return false };

    let Change { expect, put, delete } = &transaction.change;
    let keys: Vec<_> = expect.keys().chain(put.keys()).chain(delete).collect();
    assert!(keys.len() <= transactions::KEYS_MAX);
    assert!(keys.iter().all(|key| (1..=KEY_BYTES_MAX).contains(&key.len())));

    let put = put.iter().map(|(key, put)| {
        let value = BASE64_STANDARD.encode(&put.value);
        let keep_ttl = transaction.keep_ttl.contains(key);
        let fields = json!({ "value": value, "ttl_ms": put.ttl_ms, "keep_ttl": keep_ttl });
        (key.clone(), fields)
    });
    let put: Map<_, _> = put.collect();
    let prefixes = &transaction.delete_prefixes;
    let body =
        json!({ "expect": expect, "put": put, "delete": delete, "delete_prefixes": prefixes });
    assert_eq!(parse(body.to_string().into_bytes()), Some(transaction));
    true
}

/// Decodes the frames of a courier's export, and checks that each survives a round trip.
pub(crate) fn parse_bundle_frames(data: &[u8]) -> bool {
    let mut buffer = BytesMut::from(data);
    while let Ok(Some(chunk)) = decode_frame(&mut buffer) {
        let frame: Bytes = encode_frame(&chunk);
        assert_eq!(decode_frame(&mut frame.into()), Ok(Some(chunk)));
        if buffer.is_empty() {
            return true;
        }
    }
    false
}
