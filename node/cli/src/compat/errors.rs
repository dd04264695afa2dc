//! Recognizes the errors with which older versions reject a newer request. They have only a text.

use axum::http::StatusCode;

/// Returns whether a member rejected the request because of trailing bytes after the chunk, as an
/// older version does.
pub(crate) fn is_trailing_bytes_error(status: StatusCode, body: &[u8]) -> bool {
    status == StatusCode::BAD_REQUEST && String::from_utf8_lossy(body).contains("left over")
}

/// Returns whether a member rejected an export because it does not know the parameter `from`.
pub(crate) fn is_unknown_from_error(message: &str) -> bool {
    message.contains("unknown parameter `from`")
}
