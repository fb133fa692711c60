//! Finds the spaces that text from a web page or a word processor brings along, and that file formats do not know.

/// A space other than ASCII's, or an invisible character that is used as one.
fn is_unusual(letter: char) -> bool {
    matches!(
        letter,
        '\u{a0}' | '\u{2000}'..='\u{200b}' | '\u{202f}' | '\u{2060}' | '\u{3000}' | '\u{feff}'
    )
}

/// The first line with such a space outside a comment line, counted from 1.
pub fn line_with_unusual_space(text: &str) -> Option<usize> {
    let has_one =
        |line: &str| !line.trim_start_matches(' ').starts_with('#') && line.contains(is_unusual);
    text.lines().position(has_one).map(|index| index + 1)
}

/// Replaces such spaces outside TOML's strings and comments. TOML forbids them there, so a valid file does not change.
pub fn toml_spaces(text: &str) -> String {
    let (mut plain, mut rest) = (String::with_capacity(text.len()), text);
    while let Some(letter) = rest.chars().next() {
        let len = match letter {
            '#' => rest.find('\n').unwrap_or(rest.len()),
            '"' | '\'' => string_len(rest, letter as u8),
            _ => letter.len_utf8(),
        };
        let (token, after) = rest.split_at(len);
        plain.push_str(if is_unusual(letter) { " " } else { token });
        rest = after;
    }
    plain
}

/// The length in bytes of the string that `text` starts with, or of all of `text` if that string does not end.
fn string_len(text: &str, quote: u8) -> usize {
    let bytes = text.as_bytes();
    let quotes_at = |at: usize| bytes[at..].iter().take_while(|it| **it == quote).count();
    let opening = if quotes_at(0) >= 3 { 3 } else { 1 };
    let mut at = opening;
    while at < bytes.len() {
        match quotes_at(at) {
            0 if quote == b'"' && bytes[at] == b'\\' => at += 2,
            1.. if opening == 1 => return at + 1,
            // The content of a multi-line string may end with quotes.
            count @ 3.. => return at + count,
            _ => at += 1,
        }
    }
    bytes.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_spaces_outside_strings_and_comments_are_replaced() {
        // `~` stands for a no-break space that is replaced, and `_` for one that is kept.
        for case in [
            "~a~=~1~# it's_\nb~= 2",
            r#"a = ["_\"_",~'_\',~"",~'#_']~"#,
            r#"a = """_"_""_\"""_""""~"#,
            "a = '''_\n'_'''~\n~b = \"é\\\\\"~",
            "a~= \"open_\\",
        ] {
            let typed = case.replace(['~', '_'], "\u{a0}");
            let expected = case.replace('~', " ").replace('_', "\u{a0}");
            assert_eq!(toml_spaces(&typed), expected);
        }
    }

    #[test]
    fn the_line_of_an_unusual_space_is_found() {
        assert_eq!(line_with_unusual_space(" #\u{a0}\na:\u{202f}1"), Some(2));
        assert_eq!(line_with_unusual_space("a: é\t1"), None);
    }
}
