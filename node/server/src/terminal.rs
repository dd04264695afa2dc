//! Prepares untrusted text for a terminal: escapes, tables, shell words and hidden secrets.

use std::borrow::Cow;
use std::fmt::Write;
use std::path::Path;
use unicode_width::UnicodeWidthStr;

/// The prefixes that mark the text of a token, a shared secret and a private key.
const SECRET_PREFIXES: [&str; 3] = ["holm-token-", "holm-secret-", "holm-private-"];
/// A shorter run of hexadecimal digits after one of [`SECRET_PREFIXES`] is taken for a file name.
const SECRET_DIGITS_MIN: usize = 8;
/// The number of spaces between two columns of a table.
const COLUMN_GAP: usize = 2;

/// Returns whether a terminal would interpret or hide `character`: a control character, a line
/// separator, a bidirectional control or a zero-width space.
const fn is_unprintable(character: char) -> bool {
    matches!(
        character,
        '\0'..='\u{1f}'
            | '\u{7f}'..='\u{9f}'
            | '\u{61c}'
            | '\u{200b}'
            | '\u{200e}'..='\u{200f}'
            | '\u{2028}'..='\u{202e}'
            | '\u{2060}'
            | '\u{2066}'..='\u{2069}'
            | '\u{feff}'
    )
}

/// Escapes the unprintable characters of `text`, which then fits on one line. The escapes are those
/// of JSON, such as `\n` and `\u001b`.
pub fn escape(text: &str) -> Cow<'_, str> {
    escape_except(text, &[])
}

/// Like [`escape`], but keeps line feeds and tabs. A JSON document keeps its meaning.
pub fn escape_lines(text: &str) -> Cow<'_, str> {
    escape_except(text, &['\n', '\t'])
}

/// Escapes the unprintable characters of `text`, apart from those in `kept`.
fn escape_except<'a>(text: &'a str, kept: &[char]) -> Cow<'a, str> {
    let needs_escape = |character| is_unprintable(character) && !kept.contains(&character);
    if is_plain_ascii(text, kept.contains(&'\n')) || !text.contains(needs_escape) {
        return Cow::Borrowed(text);
    }

    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            _ if !needs_escape(character) => escaped.push(character),
            '\n' | '\r' | '\t' => escaped.extend(character.escape_default()),
            _ => write!(escaped, "\\u{:04x}", u32::from(character)).expect("a String can grow"),
        }
    }
    Cow::Owned(escaped)
}

/// Returns whether `text` has only printable ASCII, and perhaps line feeds. The loop has no early
/// exit, so that the compiler vectorizes it.
fn is_plain_ascii(text: &str, allows_line_feed: bool) -> bool {
    let is_plain = |byte| matches!(byte, b' '..=b'~') | (allows_line_feed & (byte == b'\n'));
    text.bytes().fold(true, |all, byte| all & is_plain(byte))
}

/// Returns the number of columns that a terminal needs for escaped text.
fn width(escaped: &str) -> usize {
    if escaped.is_ascii() { escaped.len() } else { escaped.width() }
}

/// Escapes the cells of each row, and pads them so that the columns line up. Returns one line for
/// each row.
pub fn align_columns(rows: &[Vec<String>]) -> Vec<String> {
    let columns = rows.first().map_or(0, Vec::len);
    let widest = |column: usize| rows.iter().map(|row| width(&escape(&row[column]))).max();
    let widths: Vec<usize> = (0..columns).map(|column| widest(column).unwrap_or(0)).collect();

    let line = |row: &Vec<String>| {
        let mut line = String::with_capacity(row.iter().map(|cell| cell.len() + COLUMN_GAP).sum());
        let mut padding = 0;
        for (cell, column_width) in row.iter().map(|cell| escape(cell)).zip(&widths) {
            // Padding is written only before text, so that no line ends with it.
            if !cell.is_empty() {
                line.extend(std::iter::repeat_n(' ', std::mem::take(&mut padding)));
            }
            line.push_str(&cell);
            padding += column_width - width(&cell) + COLUMN_GAP;
        }
        line
    };
    rows.iter().map(line).collect()
}

/// Quotes `text` as one word for bash, zsh and fish. Returns `None` for text with unprintable
/// characters, which don't survive being copied from a terminal.
pub fn shell_word(text: &str) -> Option<String> {
    if text.contains(is_unprintable) {
        return None;
    }
    shlex::try_quote(text).ok().map(Cow::into_owned)
}

/// Like [`shell_word`] for a path, which is written so that it can't be taken for a flag.
pub fn shell_path(path: &Path) -> Option<String> {
    let text = path.to_str()?;
    shell_word(&if text.starts_with('-') { format!("./{text}") } else { text.to_owned() })
}

/// Hides the tokens, shared secrets, private keys and URL credentials in an error message. They get
/// there when a user passes one in place of a file name or a public key.
pub fn hide_secrets(message: &str) -> String {
    let mut message = message.to_owned();
    for prefix in SECRET_PREFIXES {
        message = hide_after(&message, prefix, |rest| {
            // With only a few hexadecimal digits, the word is probably a file name.
            let digits = rest.bytes().take_while(u8::is_ascii_hexdigit).count();
            let word_bytes = rest.bytes().take_while(u8::is_ascii_alphanumeric).count();
            (digits >= SECRET_DIGITS_MIN).then_some(word_bytes)
        });
    }

    // The credentials of a URL are between `://` and the last `@`.
    hide_after(&message, "://", |rest| rest.split(char::is_whitespace).next()?.rfind('@'))
}

/// Replaces text after each `marker` with an ellipsis. `length` receives the rest of the message,
/// and returns the number of bytes to replace.
fn hide_after(message: &str, marker: &str, length: impl Fn(&str) -> Option<usize>) -> String {
    let mut hidden = String::new();
    let mut rest = message;
    while let Some((before, after)) = rest.split_once(marker) {
        hidden.push_str(before);
        hidden.push_str(marker);
        rest = after;

        if let Some(length) = length(after) {
            hidden.push('…');
            rest = &after[length..];
        }
    }
    hidden + rest
}

/// Formats one line for each warning.
#[must_use]
pub fn format_warnings(warnings: &[String]) -> String {
    warnings.iter().map(|text| ["warning: ", &escape(text), "\n"].concat()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escape_leaves_no_control_characters() {
        let text = "a\x1b[2J\n\t\r\u{9b}\u{202e}é語";
        assert_eq!(escape(text), r"a\u001b[2J\n\t\r\u009b\u202eé語");
        assert_eq!(escape_lines(text), "a\\u001b[2J\n\t\\r\\u009b\\u202eé語");
    }

    #[test]
    fn escaped_json_keeps_its_meaning() {
        let text: String = ('\0'..='\u{ffff}').flat_map(|character| ['\\', character]).collect();
        let json = serde_json::to_string_pretty(&[&text]).unwrap();
        let escaped = escape_lines(&json);
        assert!(!escaped.contains(|character: char| character.is_control() && character != '\n'));
        assert_eq!(serde_json::from_str::<[String; 1]>(&escaped).unwrap(), [text]);
    }

    #[test]
    fn columns_align_wide_and_escaped_cells() {
        let rows = [["語語", "1", ""], ["a\n", "", "x "], ["abcde", "22", "y"]];
        let lines = align_columns(&rows.map(|row| row.map(String::from).to_vec()));
        assert_eq!(lines, ["語語   1", "a\\n        x ", "abcde  22  y"]);
    }

    #[test]
    #[ignore = "needs zsh and fish; run `cargo xtask ignored`"]
    fn shell_words_survive_three_shells() {
        let words = ["a b", r"\'; echo ran; #", "=ls", "~", "$(x)`x`", "!!", "{a,b}", "*", "é", ""];
        let quoted = words.map(|word| shell_word(word).expect("printable"));
        let script = format!("printf '%s\\n' {}", quoted.join(" "));
        for shell in ["bash", "zsh", "fish"] {
            let output = std::process::Command::new(shell).args(["-c", &script]).output();
            let output = output.unwrap_or_else(|error| panic!("NOT RUN: {shell}: {error}"));
            assert_eq!(String::from_utf8_lossy(&output.stdout), words.join("\n") + "\n", "{shell}");
        }
    }

    #[test]
    fn shell_path_is_no_flag_and_is_printable() {
        assert_eq!(shell_path(Path::new("-a b/c")).as_deref(), Some("'./-a b/c'"));
        assert_eq!(shell_path(Path::new("a/holm.toml")).as_deref(), Some("a/holm.toml"));
        assert_eq!(shell_path(Path::new("a\nb")), None);
    }

    #[test]
    fn secrets_are_hidden_and_names_are_kept() {
        for (message, expected) in [
            ("holm-token-0123abcd99zz: missing", "holm-token-…: missing"),
            ("`holm-secret-00000000` holm-private-FFFFFFFF", "`holm-secret-…` holm-private-…"),
            ("http://user:p@ss@host:1 and a@b", "http://…@host:1 and a@b"),
        ] {
            assert_eq!(hide_secrets(message), expected);
        }
        let harmless = "holm-token-file, holm-public-0123abcd, http://host/ or a@b";
        assert_eq!(hide_secrets(harmless), harmless);
    }
}
