//! Breaks text into lines that fit in any common sans-serif font. An SVG can't wrap its text, and
//! the reader's machine chooses the font.

/// The width of a bold text, in percent of the regular one.
const BOLD_PERCENT: u64 = 115;

/// Returns the width of a text in pixels, in the widest common fonts: DejaVu Sans and Verdana.
fn width(text: &str, font_size: u64) -> u64 {
    // In percent of the font size, rounded up for each group of characters.
    let character_width = |character| match character {
        'i' | 'l' | '\'' => 28,
        ' ' | '.' | ',' | 'f' | 'j' => 37,
        'r' | 't' | 'I' | ':' | ';' | '-' | '(' | ')' => 45,
        'm' | 'w' | 'M' | 'W' => 99,
        'a'..='z' | '0'..='9' => 64,
        _ => 84,
    };
    (text.chars().map(character_width).sum::<u64>() * font_size).div_ceil(100)
}

/// Returns the lines of a `text` that follows a bold `heading`, which may be empty. The first line
/// lacks the heading, but leaves space for it.
pub(super) fn wrap(heading: &str, text: &str, font_size: u64, width_max: u64) -> Vec<String> {
    let mut lines = Vec::new();
    let mut line = String::new();
    let mut indent = width(heading, font_size) * BOLD_PERCENT / 100;

    for word in text.split(' ') {
        let is_first = line.is_empty() && indent == 0;
        let longer = if is_first { word.to_owned() } else { format!("{line} {word}") };
        if indent + width(&longer, font_size) <= width_max {
            line = longer;
        } else {
            lines.push(std::mem::replace(&mut line, word.to_owned()));
            indent = 0;
        }
    }

    lines.push(line);
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wide_characters_and_a_heading_break_a_line_sooner() {
        assert_eq!(wrap("", "ill ill ill", 10, 50), ["ill ill ill"]);
        assert_eq!(wrap("", "mow mow mow", 10, 50), ["mow", "mow", "mow"]);
        assert_eq!(wrap("Why:", "ill ill ill", 10, 50), [" ill", "ill ill"]);
    }
}
