//! The part of the fuzz target `sim_files` that reads a program's output.

use super::format::{Effect, Request, Response, describe_message};
use super::output::{Progress, ResponseReader, StderrTail};

const MEMBERS: u64 = 3;

/// Reads `data` as a program's standard error and as its response. Checks that no text for a
/// terminal has control characters, and that it does not matter how a pipe splits the line. Returns
/// whether the response is valid.
pub(crate) fn fuzz_output(data: &[u8]) -> bool {
    let assert_printable = |text: &str| assert!(!text.contains(char::is_control), "{text:?}");

    let mut stderr = StderrTail::default();
    stderr.push(data);
    stderr.take_lines().iter().for_each(|line| assert_printable(line));

    let mut reader = ResponseReader::default();
    let progress = reader.push(data);
    let (first, second) = data.split_at(data.len() / 2);
    let mut split_reader = ResponseReader::default();
    if split_reader.push(first) == Progress::Incomplete {
        assert_eq!(split_reader.push(second), progress);
        assert_eq!(split_reader.bytes(), reader.bytes());
    }

    let parsed = Response::parse(reader.bytes(), &Request::Campaign, MEMBERS);
    let Ok(response) = parsed.inspect_err(|problem| assert_printable(problem)) else {
        return false;
    };

    for effect in response.effects.iter().flatten() {
        if let Effect::Send { to, message, .. } = effect {
            assert!((1..=MEMBERS).contains(to));
            let (kind, _, content) = describe_message(message);
            assert_printable(kind);
            assert_printable(&content);
        }
    }

    if let Some(description) = response.state {
        let (state, terms) = description.into_trace_state();
        assert!(terms.iter().all(|(first, _)| (state.start + 1..=state.last).contains(first)));
    }
    progress == Progress::OneLine
}
