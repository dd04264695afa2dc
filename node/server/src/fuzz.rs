//! The bodies of the server's fuzz targets. Each body returns whether its input was accepted, and
//! panics if a check fails. The checks of private parsers are in the modules of those parsers.

use crate::web::access::{ForwardedClient, Token, TokenHash};
use crate::{file, http, memory, terminal, units};
pub use http::fuzz::header_map;
use std::fmt::{Debug, Display};

/// Parses the input in the format that its first byte selects. Lower-case letters select the parts
/// of an HTTP request or response, and upper-case letters the input of the command line.
pub fn fuzz_inputs(data: &[u8]) -> bool {
    let Some((kind, data)) = data.split_first() else { return false };
    let text = &*String::from_utf8_lossy(data);
    match kind {
        b'b' => http::fuzz::parse_bundle_frames(data),
        b'c' => http::fuzz::parse_command(data),
        b's' => http::fuzz::parse_session(text),
        b'f' => round_trip(text, ForwardedClient::parse),
        b'h' => http::fuzz::parse_headers(data),
        b'q' => http::fuzz::parse_query(text),
        b't' => http::fuzz::parse_transaction(data),
        b'F' => file::fuzz_settings(text),
        b'G' => memory::fuzz_cgroups(text),
        b'K' => match text.parse::<Token>() {
            Ok(token) => {
                round_trip(&token.hash().to_string(), |text| text.parse::<TokenHash>().ok())
            }
            Err(_) => round_trip(text, |text| text.parse::<TokenHash>().ok()),
        },
        b'O' => print_text(data),
        b'U' => parse_quantity(text),
        _ => false,
    }
}

/// Asserts that the value that `text` parses to, if any, is displayed as a text that parses to the
/// same value.
pub fn round_trip<T: Debug + Display + PartialEq>(
    text: &str,
    parse: fn(&str) -> Option<T>,
) -> bool {
    let Some(value) = parse(text) else { return false };
    assert_eq!(parse(&value.to_string()), Some(value));
    true
}

/// Checks that a duration or size equals its value in the base unit, and ignores padding.
fn parse_quantity(text: &str) -> bool {
    let mut is_accepted = false;
    for parse in [units::parse_ms, units::parse_s, units::parse_size] {
        let Ok(number) = parse(text) else { continue };
        assert_eq!(parse(&number.to_string()), Ok(number));
        assert_eq!(parse(&format!(" {text}\r\n")), Ok(number));
        is_accepted = true;
    }
    is_accepted
}

/// Checks that a text has the same content in UTF-16, and is printed without control characters.
fn print_text(data: &[u8]) -> bool {
    let Ok(text) = holm_text::decode(data) else { return false };

    let marked = format!("\u{feff}{text}");
    let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(holm_text::decode(&utf16).as_ref(), Ok(&text));

    assert!(!terminal::escape(&terminal::hide_secrets(&text)).contains(char::is_control));
    true
}
