//! Tells ordinary writing from characters that steer a terminal or hide in a text.

use unicode_normalization::char::is_combining_mark;

const KEYCAP: char = '\u{20e3}';

/// Whether to show `letter` as it is. `before` is the previous character, unless that was escaped.
///
/// Joiners and variation selectors are invisible. They have no use after ASCII, where they would only make two
/// different keys look the same.
pub(super) fn is_writing(before: Option<char>, letter: char, after: Option<char>) -> bool {
    let base = before.filter(|it| !it.is_ascii() && !is_joiner(*it));
    match letter {
        // Printable ASCII, and the no-break, thin and ideographic spaces.
        ' '..='~' | '\u{a0}' | '\u{2009}' | '\u{202f}' | '\u{3000}' => true,
        // These combining marks have no shape.
        '\u{34f}' | '\u{17b4}' | '\u{17b5}' => false,
        _ if is_joiner(letter) => base.is_some(),
        _ if is_selector(letter) => {
            base.is_some_and(|it| !is_selector(it)) || after == Some(KEYCAP)
        }
        _ if letter.escape_debug().len() == 1 => true,
        _ => before.is_some() && is_combining_mark(letter),
    }
}

fn is_joiner(letter: char) -> bool {
    matches!(letter, '\u{200c}' | '\u{200d}')
}

fn is_selector(letter: char) -> bool {
    matches!(letter, '\u{180b}'..='\u{180f}' | '\u{fe00}'..='\u{fe0f}' | '\u{e_0100}'..='\u{e_01ef}')
}
