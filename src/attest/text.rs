//! Bounded, printable text for verdicts and errors.

/// The longest untrusted text in a verdict.
const TEXT_MAX: usize = 400;

/// Makes untrusted text safe for a terminal: truncates it, and replaces everything but printable ASCII.
pub(crate) fn printable(text: &str) -> String {
    let mut shown: String = text
        .chars()
        .take(TEXT_MAX)
        // Some characters outside ASCII reverse the direction of text.
        .map(|c| {
            if c.is_ascii_graphic() || c == ' ' {
                c
            } else {
                '\u{FFFD}'
            }
        })
        .collect();
    if text.chars().nth(TEXT_MAX).is_some() {
        shown.push('…');
    }
    shown
}

/// `one of [a, b, c, and 4 more]`
pub(crate) fn one_of(list: impl Iterator<Item = String>) -> String {
    const SHOWN: usize = 4;
    let mut list = list.fuse();
    let mut shown: Vec<String> = list.by_ref().take(SHOWN).collect();
    let more = list.count();
    if shown.is_empty() {
        return "one of [] (the policy allows none)".to_owned();
    }
    if more > 0 {
        shown.push(format!("and {more} more"));
    }
    format!("one of [{}]", shown.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn untrusted_text_is_truncated_and_cannot_move_the_cursor() {
        let shown = printable(&format!("\u{1b}[2J{}", "x".repeat(1_000)));
        assert!(!shown.contains('\u{1b}'));
        assert_eq!(shown.chars().count(), TEXT_MAX + 1);
        let turning = printable("a\u{202e}b\u{2066}c\u{9b}d\u{200b}e\u{0430}f");
        assert!(
            turning
                .chars()
                .all(|c| c.is_ascii_lowercase() || c == '\u{FFFD}')
        );
        let many = one_of((0..9).map(|n| n.to_string()));
        assert_eq!(many, "one of [0, 1, 2, 3, and 5 more]");
    }
}
