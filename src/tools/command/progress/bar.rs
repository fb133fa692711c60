//! The progress bar, drawn by indicatif.

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle, TermLike};
use rustix::termios::tcgetwinsize;
use std::io::{self, Write};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

const ERASE_LINE: &str = "\r\x1b[K";
const TICK_INTERVAL: Duration = Duration::from_millis(200);
const COLUMNS_DEFAULT: u16 = 80;

fn shown() -> MutexGuard<'static, Option<ProgressBar>> {
    static BAR: Mutex<Option<ProgressBar>> = Mutex::new(None);
    BAR.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn show(steps: Option<(u64, u64)>, text: String) {
    let start = steps.map_or("{spinner}", |_| "[{bar:10}]");
    let style = ProgressStyle::with_template(&format!("{start} {{wide_msg}}  {{elapsed}}"));
    let style = style.expect("the template is valid");
    let style = style.progress_chars("#.").tick_chars(r"-\|/ ");
    let mut shown = shown();
    let bar = shown.get_or_insert_with(|| {
        let target = ProgressDrawTarget::term_like(Box::new(Line));
        let bar = ProgressBar::with_draw_target(None, target).with_style(style.clone());
        bar.enable_steady_tick(TICK_INTERVAL);
        bar
    });
    bar.set_style(style);
    let (done, all) = steps.unwrap_or_default();
    bar.update(|state| {
        state.set_len(all);
        state.set_pos(done);
    });
    bar.set_message(text);
}

pub(super) fn erase() {
    if let Some(bar) = shown().take() {
        bar.finish_and_clear();
    }
}

/// Hides the bar while `work` uses the terminal. `work` must not report progress.
pub fn above<T>(work: impl FnOnce() -> T) -> T {
    match &*shown() {
        Some(bar) => bar.suspend(work),
        None => work(),
    }
}

/// One line of stderr. Unlike indicatif's own target, it obeys `COLUMNS` and never wraps, so the cursor never moves.
#[derive(Debug)]
struct Line;

impl TermLike for Line {
    /// The last column stays empty, because some terminals wrap as soon as it is written.
    fn width(&self) -> u16 {
        let given = crate::variable("COLUMNS").and_then(|text| text.parse().ok());
        let found = tcgetwinsize(io::stderr()).ok().map(|size| size.ws_col);
        [given, found]
            .into_iter()
            .flatten()
            .find(|columns| *columns > 1)
            .unwrap_or(COLUMNS_DEFAULT)
            - 1
    }

    fn write_str(&self, text: &str) -> io::Result<()> {
        match text.trim_end() {
            // indicatif's padding
            "" => Ok(()),
            text => write!(
                io::stderr(),
                "{ERASE_LINE}{text:.*}",
                usize::from(self.width())
            ),
        }
    }

    fn write_line(&self, text: &str) -> io::Result<()> {
        writeln!(io::stderr(), "{text}")
    }
    fn clear_line(&self) -> io::Result<()> {
        write!(io::stderr(), "{ERASE_LINE}")
    }
    fn flush(&self) -> io::Result<()> {
        Ok(())
    }
    fn move_cursor_up(&self, _: usize) -> io::Result<()> {
        Ok(())
    }
    fn move_cursor_down(&self, _: usize) -> io::Result<()> {
        Ok(())
    }
    fn move_cursor_right(&self, _: usize) -> io::Result<()> {
        Ok(())
    }
    fn move_cursor_left(&self, _: usize) -> io::Result<()> {
        Ok(())
    }
}
