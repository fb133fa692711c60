//! Shows on a terminal's stderr how far a long command is. The production image prints plain lines instead of a bar.

#[cfg(feature = "operator")]
mod bar;

#[cfg(feature = "operator")]
pub use bar::above;

use crate::output::is_dumb;
use std::io::{self, IsTerminal};

/// The bar is erased when this is dropped. Only one can be shown at a time.
pub struct Progress {
    is_shown: bool,
}

impl Progress {
    /// Progress that is shown if stderr is a terminal.
    pub fn start() -> Self {
        let is_shown = io::stderr().is_terminal() && !is_dumb(&crate::variable);
        Self { is_shown }
    }

    pub fn hidden() -> Self {
        Self { is_shown: false }
    }

    pub fn is_shown(&self) -> bool {
        self.is_shown
    }

    /// Names the next step of a known number.
    pub fn step(&self, done: u64, all: u64, what: &str) {
        self.show(Some((done, all)), &format!("{done} of {all}  {what}"));
    }

    /// Names work of unknown length.
    pub fn say(&self, what: &str) {
        self.show(None, what);
    }

    /// Like [`Self::say`], with the number of finished items.
    #[cfg(feature = "operator")]
    pub fn count(&self, done: u64, what: &str) {
        match done {
            0 => self.say(what),
            _ => self.say(&format!("{done}  {what}")),
        }
    }

    #[cfg_attr(not(feature = "operator"), expect(unused_variables))]
    fn show(&self, steps: Option<(u64, u64)>, text: &str) {
        if self.is_shown {
            #[cfg(feature = "operator")]
            bar::show(steps, printable(text));
            #[cfg(not(feature = "operator"))]
            print_if_new(printable(text));
        }
    }
}

#[cfg(feature = "operator")]
impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_shown {
            bar::erase();
        }
    }
}

#[cfg(not(feature = "operator"))]
fn print_if_new(line: String) {
    thread_local!(static LAST: std::cell::Cell<String> = const { std::cell::Cell::new(String::new()) });
    if LAST.replace(line.clone()) != line {
        crate::output::warn(&line);
    }
}

/// The text may come from a node. In printable ASCII it cannot control the terminal, and each character is one column.
fn printable(text: &str) -> String {
    text.replace(|c| !matches!(c, ' '..='~'), "?")
}

#[cfg(test)]
mod tests {
    #[test]
    fn text_cannot_control_the_terminal() {
        let text = super::printable("a\u{1b}[2J\r\nJürgen\u{202e}");
        assert_eq!(text, "a?[2J??J?rgen?");
    }
}
