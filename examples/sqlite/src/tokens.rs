//! Splits SQL into tokens, to tell keywords from the text of literals, names and comments.

/// SQLite skips this character at the start of any token, so it could hide a keyword from a check.
const BYTE_ORDER_MARK: char = '\u{feff}';

/// Splits `sql` into pieces that add up to it. A doubled quote splits a literal in two.
pub(crate) fn split(mut sql: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let (token, rest) = sql.split_at(first_token_bytes(sql)?);
        sql = rest;
        Some(token)
    })
}

/// Returns whether SQLite ignores `token`.
pub(crate) fn is_blank(token: &str) -> bool {
    let is_comment = token.starts_with("--") || token.starts_with("/*");
    is_comment || token.trim().is_empty() || token.starts_with(BYTE_ORDER_MARK)
}

fn first_token_bytes(sql: &str) -> Option<usize> {
    let first = sql.chars().next()?;
    let start = first.len_utf8();
    let through = |from: usize, closing: &str| {
        sql[from..].find(closing).map_or(sql.len(), |at| from + at + closing.len())
    };
    let word_end = sql.len() - sql[start..].trim_start_matches(is_in_word).len();

    Some(match first {
        '\'' | '"' | '`' => through(start, &sql[..start]),
        '[' => through(start, "]"),
        '-' if sql.starts_with("--") => through(start, "\n"),
        '/' if sql.starts_with("/*") => through("/*".len(), "*/"),
        // A parameter may have any suffix in parentheses, as in `$name(it's)`.
        '$' | '@' | ':' | '#' if sql[word_end..].starts_with('(') => through(word_end, ")"),
        BYTE_ORDER_MARK => start,
        _ if is_in_word(first) => word_end,
        _ => start,
    })
}

fn is_in_word(symbol: char) -> bool {
    symbol.is_ascii_alphanumeric() || symbol == '_' || symbol == '$' || !symbol.is_ascii()
}
