//! The fuzz target for session tokens and tickets from clients, and for system commands and system
//! state from a log or snapshot. `cargo test` runs the target on the saved corpus.

use super::Ticket;
use super::cookie::Cookie;
use super::options::SessionOptions;
use super::token::fuzz_token;
use crate::state::envelope::Envelope;
use crate::state::system::{Command, State};
use bytes::Bytes;
use holm_raft_core::{Index, LogTime};

/// The log time between two commands, in milliseconds.
const COMMAND_INTERVAL_MS: u64 = 100;
/// The length of a ticket's canonical text.
const TICKET_TEXT_BYTES: usize = 34;

/// Decodes `data` as the type that its first byte selects: a session token, a one-time ticket, an
/// envelope (a log entry's command with its metadata), a list of system commands, or a system state
/// (Holm's own replicated data). Asserts that decoded values survive a round trip. Returns whether
/// decoding succeeded.
pub fn fuzz_sessions(data: &[u8]) -> bool {
    let Some((kind, data)) = data.split_first() else { return false };
    match kind % 5 {
        0 => {
            let text = String::from_utf8_lossy(data);
            fuzz_cookie(&text);
            fuzz_token(&text)
        }
        1 => fuzz_ticket(&String::from_utf8_lossy(data)),
        2 => fuzz_envelope(data),
        3 => fuzz_commands(data),
        _ => fuzz_state(data),
    }
}

/// Looks up the session cookie in `header`, and asserts that the token is found again in the cookie
/// that sets it.
fn fuzz_cookie(header: &str) {
    let cookie = Cookie::new(&SessionOptions::new("a"));
    if let Some(token) = cookie.find(header.as_bytes()) {
        assert_eq!(cookie.find(cookie.set(token, 1).as_bytes()), Some(token));
    }
}

/// Parses `text` as a one-time ticket, and asserts that the ticket's canonical text (34 characters)
/// parses to the same ticket. Returns whether `text` was valid.
fn fuzz_ticket(text: &str) -> bool {
    let Ok(ticket) = text.parse::<Ticket>() else { return false };
    assert!(text.trim().len() <= Ticket::TEXT_BYTES_MAX);

    let revealed = ticket.reveal();
    assert_eq!(revealed.len(), TICKET_TEXT_BYTES);
    assert_eq!(revealed.parse::<Ticket>().as_ref(), Ok(&ticket));
    true
}

/// Decodes `data` as an envelope (a log entry's command with its metadata), and asserts that the
/// envelope survives a round trip. Returns whether decoding succeeded.
fn fuzz_envelope(data: &[u8]) -> bool {
    let Some(envelope) = Envelope::decode(Bytes::copy_from_slice(data)) else { return false };
    assert_eq!(Envelope::decode(envelope.encode()), Some(Envelope { has_note: false, ..envelope }));
    true
}

/// Decodes a sequence of system commands, each with a two-byte length prefix, and applies the valid
/// ones. Asserts that the commands and the resulting state survive a round trip. Returns whether
/// any command was valid.
fn fuzz_commands(mut data: &[u8]) -> bool {
    let mut state = State::default();
    let mut any_decoded = false;
    let mut index = 0;
    while let Some((length, rest)) = data.split_first_chunk::<2>() {
        let length = usize::from(u16::from_le_bytes(*length)).min(rest.len());
        let (command, rest) = rest.split_at(length);
        data = rest;
        index += 1;

        let Ok(command) = Command::decode(command) else { continue };
        assert_eq!(Command::decode(&command.encode()).as_ref(), Ok(&command));
        state.apply(command, Index(index), LogTime(index * COMMAND_INTERVAL_MS));
        any_decoded = true;
    }

    let bytes = postcard::to_stdvec(&state).expect("a state can be encoded");
    assert_eq!(postcard::from_bytes::<State>(&bytes).as_ref(), Ok(&state));
    any_decoded
}

/// Decodes a system state (Holm's own replicated data). Asserts that the state survives a round
/// trip, and that advancing the clock to the next expiry always leaves a later next expiry, or
/// none. Returns whether decoding succeeded.
fn fuzz_state(data: &[u8]) -> bool {
    let Ok(mut state) = postcard::from_bytes::<State>(data) else { return false };
    let bytes = postcard::to_stdvec(&state).expect("a state can be encoded");
    assert_eq!(postcard::from_bytes::<State>(&bytes).as_ref(), Ok(&state));

    // Advance log time until everything has expired.
    while let Some(due) = state.due() {
        // `due` is the next expiry time. The log index does not matter to this command.
        state.apply(Command::AdvanceClock, Index(1), due);
        assert!(state.due().is_none_or(|next| next > due));
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn saved_corpus_does_not_panic() {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus/node_sessions");
        // For each input kind: the number of files, and the number of files that decode.
        let mut counts = [(0, 0); 5];
        for file in directory.read_dir().expect("the corpus directory exists") {
            let input = std::fs::read(file.unwrap().path()).unwrap();
            let count = &mut counts[usize::from(input[0] % 5)];
            *count = (count.0 + 1, count.1 + u32::from(fuzz_sessions(&input)));
        }
        let minimums = [(4, 1), (3, 2), (3, 3), (3, 3), (3, 2)];
        let pairs = counts.iter().zip(minimums);
        let is_sufficient = pairs
            .into_iter()
            .all(|(actual, minimum)| actual.0 >= minimum.0 && actual.1 >= minimum.1);
        assert!(is_sufficient, "{counts:?} of at least {minimums:?}");
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_input_does_not_panic(data: Vec<u8>) {
            fuzz_sessions(&data);
        }
    }
}
