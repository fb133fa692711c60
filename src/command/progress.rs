//! One line on a terminal's stderr that says how far a long command is:
//!
//! ```text
//! [#####.....] 5 of 12  asking http://127.0.0.1:8085  3 s
//! ```
//!
//! Rules: it is written anew in its place, and gone when the work is, however that ends. Where nobody looks there is none: no terminal, `TERM=dumb`, `--json`,
//! `--quiet`. It has no colour and is ASCII, so it is as wide as it is long in every locale. Whoever else writes to the terminal meanwhile does so `above` it.

use crate::output::is_dumb;
use rustix::termios::tcgetwinsize;
use std::io::{self, IsTerminal, Write};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Back to the first column, and nothing after it.
const ANEW: &str = "\r\x1b[K";
/// Of the bar.
const CELLS: u64 = 10;
/// So often the seconds and the moving mark are looked at.
const DRAW_EVERY: Duration = Duration::from_millis(200);
/// Columns of a terminal that does not say.
const COLUMNS: usize = 80;

/// What the terminal shows: one line, since there is one terminal.
static SHOWN: Mutex<Option<Work>> = Mutex::new(None);

fn shown() -> MutexGuard<'static, Option<Work>> {
    SHOWN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The line is there as long as this lives. One at a time.
pub struct Progress(Option<Sender<()>>);

impl Progress {
    /// A line that is drawn if stderr is a terminal.
    pub fn start() -> Self {
        if !io::stderr().is_terminal() || is_dumb(&crate::variable) {
            return Self::hidden();
        }
        let (alive, ended) = channel();
        std::thread::spawn(move || keep_drawing(&ended));
        Self(Some(alive))
    }

    /// A line that is never drawn.
    pub fn hidden() -> Self {
        Self(None)
    }

    /// So many of all are done, and this is what comes now.
    pub fn step(&self, done: u64, all: u64, what: &str) {
        self.show(done, Some(all), what);
    }

    /// This is what comes now, and nobody knows how much there is.
    pub fn say(&self, what: &str) {
        self.show(0, None, what);
    }

    /// The same, and so many are done.
    #[cfg(feature = "operator")]
    pub fn count(&self, done: u64, what: &str) {
        self.show(done, None, what);
    }

    fn show(&self, done: u64, all: Option<u64>, what: &str) {
        if self.0.is_none() {
            return;
        }
        let mut shown = shown();
        let work = shown.get_or_insert_with(|| Work {
            began: Instant::now(),
            state: State::default(),
            drawn: String::new(),
        });
        let what = what.to_owned();
        work.state = State { done, all, what };
        work.draw();
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.0.is_some()
            && let Some(work) = &mut shown().take()
        {
            work.erase();
        }
    }
}

/// Until the other end is gone.
fn keep_drawing(alive: &Receiver<()>) {
    while alive.recv_timeout(DRAW_EVERY) == Err(RecvTimeoutError::Timeout) {
        if let Some(work) = &mut *shown() {
            work.draw();
        }
    }
}

/// Tell a person something else, or let him type: the line makes room, and comes back below. Nothing in here may tell of progress.
#[cfg(feature = "operator")]
pub fn above<T>(tell: impl FnOnce() -> T) -> T {
    let mut shown = shown();
    if let Some(work) = &mut *shown {
        work.erase();
    }
    let told = tell();
    if let Some(work) = &mut *shown {
        work.draw();
    }
    told
}

struct Work {
    began: Instant,
    state: State,
    /// As it stands on the terminal; empty: it does not.
    drawn: String,
}

impl Work {
    /// If it looks otherwise than before.
    fn draw(&mut self) {
        let line = self.state.line(self.began.elapsed(), width());
        if line != self.drawn {
            write(&format!("{ANEW}{line}"));
            self.drawn = line;
        }
    }

    fn erase(&mut self) {
        if !self.drawn.is_empty() {
            write(ANEW);
            self.drawn.clear();
        }
    }
}

fn write(text: &str) {
    // nothing more can be done when stderr is gone too
    let _ = io::stderr().write_all(text.as_bytes());
}

/// Columns that a line may have: after the last one some terminals begin the next line.
fn width() -> usize {
    let said = crate::variable("COLUMNS").and_then(|text| text.parse::<usize>().ok());
    let found = || Some(usize::from(tcgetwinsize(io::stderr()).ok()?.ws_col));
    let some = |columns: &usize| *columns > 0;
    let columns = said.filter(some).or_else(|| found().filter(some));
    columns.unwrap_or(COLUMNS) - 1
}

/// How far it is.
#[derive(Default)]
struct State {
    done: u64,
    /// None: nobody knows.
    all: Option<u64>,
    what: String,
}

impl State {
    /// At most so many columns.
    fn line(&self, took: Duration, width: usize) -> String {
        let start = match (self.all, self.done) {
            (Some(all), done) => format!("[{}] {done} of {all}  ", filled(done, all)),
            (None, 0) => format!("[{}] ", moving(took)),
            (None, done) => format!("[{}] {done}  ", moving(took)),
        };
        let end = format!("  {} s", took.as_secs());
        let room = width.saturating_sub(start.len() + end.len());
        // what came from outside steers no terminal, and every sign has one column
        let signs = self.what.chars().map(|sign| match sign {
            ' '..='~' => sign,
            _ => '?',
        });
        let mut what: String = signs.collect();
        if what.len() > room {
            what.truncate(room.saturating_sub(3));
            what.push_str("...");
        }
        let mut line = format!("{start}{what}{end}");
        line.truncate(width);
        line
    }
}

/// Begun is one cell at least, and full is done.
fn filled(done: u64, all: u64) -> String {
    let cells = match done < all {
        true => done.saturating_mul(CELLS).div_ceil(all).min(CELLS - 1),
        false => CELLS,
    };
    let cell = |place: u64| if place < cells { '#' } else { '.' };
    (0..CELLS).map(cell).collect()
}

fn moving(took: Duration) -> String {
    let at = took.as_millis() / DRAW_EVERY.as_millis() % u128::from(CELLS);
    let cell = |place: u64| if u128::from(place) == at { '#' } else { '.' };
    (0..CELLS).map(cell).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(done: u64, all: Option<u64>, what: &str, took_ms: u64, width: usize) -> String {
        let what = what.to_owned();
        State { done, all, what }.line(Duration::from_millis(took_ms), width)
    }

    #[test]
    fn line_shows_progress_label_and_elapsed_time() {
        let what = "checking certificate of node 2";
        assert_eq!(
            line(5, Some(12), what, 3_999, 80),
            "[#####.....] 5 of 12  checking certificate of node 2  3 s"
        );
        for (done, all, bar) in [
            (0, 12, "[..........]"),
            (1, 1_000, "[#.........]"),
            (999, 1_000, "[#########.]"),
            (12, 12, "[##########]"),
            (13, 12, "[##########]"),
            (0, 0, "[##########]"),
        ] {
            let line = line(done, Some(all), what, 0, 80);
            assert!(line.starts_with(bar), "{done} of {all}: {line}");
        }
    }

    #[test]
    fn marker_moves_when_the_total_is_unknown() {
        assert_eq!(line(0, None, "waiting", 0, 80), "[#.........] waiting  0 s");
        assert_eq!(
            line(7, None, "events", 1_900, 80),
            "[.........#] 7  events  1 s"
        );
        assert_eq!(
            line(7, None, "events", 2_000, 80),
            "[#.........] 7  events  2 s"
        );
    }

    #[test]
    fn line_fits_the_terminal_and_cannot_control_it() {
        let what = "asking a\u{1b}[2J\r\nJürgen\u{202e}, and somebody else";
        assert_eq!(
            line(5, Some(12), what, 0, 50),
            "[#####.....] 5 of 12  asking a?[2J??J?rgen...  0 s"
        );
        for width in 0..120 {
            let line = line(5, Some(12), what, 0, width);
            assert!(line.len() <= width, "{width}: {line}");
            assert!(line.bytes().all(|byte| (b' '..=b'~').contains(&byte)));
        }
    }
}
