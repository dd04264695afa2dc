//! The bytes of commands and snapshots.
//!
//! Both are ASCII, so that a program in any language can treat them as strings. Each begins with a
//! number, from which all its other bytes follow, so a checker notices any change without a copy.

use crate::common::random::Random;

/// The digits of the number that begins a command, which is thus its smallest size.
const COMMAND_DIGITS: usize = 8;
const SNAPSHOT_PREFIX: &str = "snapshot-";
const SNAPSHOT_BYTES: usize = 32;
const FILLER_STREAM: u64 = 1;
/// The most bytes of a payload that a trace shows.
const SHOWN_BYTES_MAX: usize = 40;

/// Returns the command with this number, of at least `bytes` bytes.
pub(super) fn command(number: usize, bytes: usize) -> Vec<u8> {
    fill(format!("{number:0COMMAND_DIGITS$}"), number, bytes)
}

/// Returns the number with which a command begins.
pub(super) fn command_number(command: &[u8]) -> Option<usize> {
    let digits = command.iter().take_while(|byte| byte.is_ascii_digit()).count();
    str::from_utf8(&command[..digits]).ok()?.parse().ok()
}

/// Returns the snapshot of the state after so many commands.
pub(super) fn snapshot(commands: usize) -> Vec<u8> {
    fill(format!("{SNAPSHOT_PREFIX}{commands}"), commands, SNAPSHOT_BYTES)
}

/// Returns the number of commands in a snapshot, if it is intact.
pub(super) fn snapshot_commands(bytes: &[u8]) -> Option<usize> {
    let commands = command_number(bytes.strip_prefix(SNAPSHOT_PREFIX.as_bytes())?)?;
    (bytes == snapshot(commands)).then_some(commands)
}

/// Quotes the beginning of a payload, which a protocol may have altered in any way.
pub(super) fn describe(bytes: &[u8]) -> String {
    let shown = &bytes[..bytes.len().min(SHOWN_BYTES_MAX)];
    let ellipsis = if shown.len() < bytes.len() { "…" } else { "" };
    format!("`{}{ellipsis}`", shown.escape_ascii())
}

/// Extends `start` to `bytes` bytes, with a hyphen and letters that depend on `seed`.
fn fill(start: String, seed: usize, bytes: usize) -> Vec<u8> {
    const LETTER_MASK: u8 = 0x0f;

    let mut payload = start.into_bytes();
    let length = bytes.max(payload.len());
    payload.push(b'-');

    let mut random = Random::new(seed as u64, FILLER_STREAM);
    while payload.len() < length {
        payload.extend(random.next().to_le_bytes().map(|byte| b'a' + (byte & LETTER_MASK)));
    }
    payload.truncate(length);
    payload
}
