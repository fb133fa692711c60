//! Where comparisons are written down, in the order in which they are made.
//!
//! Rule: the first that fails is the reason. What was read from evidence that is not proven (its quote's signatures did not
//! hold, its register did not replay) can fail, but it cannot pass: it becomes [`Outcome::NotReached`].

use crate::verdict::{Check, Outcome, Reason};

/// Longest text of strangers in a verdict.
const TEXT_MAX: usize = 400;

/// Whether what a comparison reads is proven by what stands before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ground {
    /// It is.
    Proven,
    /// It is not: the values may be shown, and that is all.
    Unproven,
}

impl Ground {
    /// Proven if this holds too.
    pub(crate) fn and(self, holds: bool) -> Self {
        if holds { self } else { Self::Unproven }
    }
}

/// What is compared with what.
pub(crate) struct Line {
    part: &'static str,
    name: &'static str,
    expected: String,
    found: String,
}

impl Line {
    pub(crate) fn new(
        part: &'static str,
        name: &'static str,
        expected: impl Into<String>,
        found: impl Into<String>,
    ) -> Self {
        Self {
            part,
            name,
            expected: expected.into(),
            found: found.into(),
        }
    }
}

/// All comparisons so far.
#[derive(Default)]
pub(crate) struct Bench {
    pub(crate) checks: Vec<Check>,
    pub(crate) reason: Option<Reason>,
}

impl Bench {
    /// Writes down how a comparison came out; answers whether it passed.
    pub(crate) fn judge(&mut self, ground: Ground, line: Line, holds: bool) -> bool {
        let reason = Reason::Check(line.name);
        self.judge_as(ground, line, holds, reason)
    }

    /// The same; a failure has this reason.
    pub(crate) fn judge_as(
        &mut self,
        ground: Ground,
        line: Line,
        holds: bool,
        reason: Reason,
    ) -> bool {
        let outcome = match (holds, ground) {
            (true, Ground::Proven) => Outcome::Passed,
            (true, Ground::Unproven) => Outcome::NotReached,
            (false, _) => Outcome::Failed,
        };
        if outcome == Outcome::Failed {
            self.reason.get_or_insert(reason);
        }
        self.write(line, outcome);
        outcome == Outcome::Passed
    }

    /// Equal texts.
    pub(crate) fn equal(&mut self, ground: Ground, line: Line) -> bool {
        let holds = line.expected == line.found;
        self.judge(ground, line, holds)
    }

    /// Nothing was expected.
    pub(crate) fn open(&mut self, line: Line) {
        self.write(line, Outcome::NotConfigured);
    }

    /// Could not be made.
    pub(crate) fn unreached(&mut self, line: Line) {
        self.write(line, Outcome::NotReached);
    }

    fn write(&mut self, line: Line, outcome: Outcome) {
        let Line {
            part,
            name,
            expected,
            found,
        } = line;
        self.checks.push(Check {
            part,
            name,
            expected,
            found,
            outcome,
        });
    }
}

/// A stranger's text, fit for a terminal: short, and ASCII that prints; whatever else stands there is replaced.
pub(crate) fn printable(text: &str) -> String {
    let mut shown: String = text
        .chars()
        .take(TEXT_MAX)
        // beyond ASCII there are letters that turn a line around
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
    fn what_is_read_from_unproven_evidence_fails_but_never_passes() {
        let mut bench = Bench::default();
        let line = || Line::new("guest", "app id", "1", "1");
        assert!(bench.judge(Ground::Proven, line(), true));
        assert!(!bench.judge(Ground::Unproven, line(), true));
        assert_eq!(bench.reason, None);
        assert!(!bench.judge(Ground::Unproven, line(), false));
        let outcomes: Vec<_> = bench.checks.iter().map(|check| check.outcome).collect();
        assert_eq!(
            outcomes,
            [Outcome::Passed, Outcome::NotReached, Outcome::Failed]
        );
        assert_eq!(bench.reason, Some(Reason::Check("app id")));
    }

    #[test]
    fn texts_of_strangers_are_cut_and_cannot_move_a_cursor() {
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
