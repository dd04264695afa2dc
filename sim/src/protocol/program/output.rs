//! Collects a program's output in bounded memory, and makes it safe to print.

pub(super) const RESPONSE_BYTES_MAX: usize = 16 << 20;
const STDERR_BYTES_MAX: usize = 64 << 10;
/// The most bytes of a line that an error or a trace shows.
const EXCERPT_BYTES_MAX: usize = 1_000;

/// Collects the standard output that follows one request.
#[derive(Default)]
pub(super) struct ResponseReader {
    bytes: Vec<u8>,
}

/// What a [`ResponseReader`] holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    Incomplete,
    OneLine,
    TooLong,
    SeveralLines,
}

impl ResponseReader {
    /// Adds the next bytes. Call it again only after [`Progress::Incomplete`].
    pub(super) fn push(&mut self, bytes: &[u8]) -> Progress {
        let end = bytes.iter().position(|byte| *byte == b'\n');
        let length = self.bytes.len() + end.unwrap_or(bytes.len());
        self.bytes.extend_from_slice(bytes);

        match end {
            _ if length > RESPONSE_BYTES_MAX => Progress::TooLong,
            None => Progress::Incomplete,
            Some(end) if end + 1 == bytes.len() => Progress::OneLine,
            Some(_) => Progress::SeveralLines,
        }
    }

    /// Returns all bytes, without the final line ending.
    pub(super) fn bytes(&self) -> &[u8] {
        self.bytes.trim_ascii_end()
    }
}

/// The end of the standard error since it was last taken. An exception comes last, so the
/// beginning is dropped.
#[derive(Default)]
pub(super) struct StderrTail {
    bytes: Vec<u8>,
    dropped_bytes: usize,
}

impl StderrTail {
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);

        let excess = self.bytes.len().saturating_sub(STDERR_BYTES_MAX);
        self.bytes.drain(..excess);
        self.dropped_bytes = self.dropped_bytes.saturating_add(excess);
    }

    /// Removes all lines, and returns an [`excerpt`] of each one that is not blank.
    pub(super) fn take_lines(&mut self) -> Vec<String> {
        let Self { bytes, dropped_bytes } = std::mem::take(self);

        let mut lines = Vec::new();
        if dropped_bytes > 0 {
            lines.push(format!("({dropped_bytes} bytes of standard error are omitted)"));
        }
        for line in bytes.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii_end) {
            if !line.is_empty() {
                lines.push(excerpt(line));
            }
        }
        lines
    }
}

/// Returns the beginning of any bytes as text, with its control characters escaped.
pub(super) fn excerpt(bytes: &[u8]) -> String {
    let shown = &bytes[..bytes.len().min(EXCERPT_BYTES_MAX)];

    let mut text = String::new();
    for character in String::from_utf8_lossy(shown).chars() {
        if character.is_control() {
            text.extend(character.escape_default());
        } else {
            text.push(character);
        }
    }

    if shown.len() < bytes.len() {
        text.push('…');
    }
    text
}
