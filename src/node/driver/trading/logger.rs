//! Logs the ledger's notifications. A line costs more than a batched trade does, so a busy node logs most of its trades
//! only at the debug level, and says how many lines that were.

use crate::contract::removals::Removals;
use crate::driver::context::Context;
use crate::observe::messages::{self, Severity};
use std::collections::BTreeMap;
use std::sync::Arc;
use synod_ledger::News;
use synod_wire::Token;

/// Between two log lines about the same fault of one member.
const REFUSAL_AGAIN_MS: u64 = 10_000;
/// Routine lines about trades in one second. Further ones are logged at the debug level.
const LINES_PER_S: u32 = 500;

pub(super) struct Logger {
    cx: Arc<Context>,
    /// When each fault of each member may be logged again.
    refusals: BTreeMap<(Token, &'static str), u64>,
    second: u64,
    /// Routine lines in that second, including those over the limit.
    lines: u32,
}

impl Logger {
    pub(super) fn new(cx: Arc<Context>) -> Self {
        Self {
            cx,
            refusals: BTreeMap::new(),
            second: 0,
            lines: 0,
        }
    }

    pub(super) fn news(&mut self, now: u64, news: &News, removals: &Removals) {
        let me = self.cx.config.token;
        let line = || {
            let (severity, text) = messages::of_ledger(me, news)?;
            Some(match removals.why(me, news) {
                Some(why) => (severity, format!("{text}; {why}")),
                None => (severity, text),
            })
        };
        match news {
            News::Offered { .. }
            | News::Declined { .. }
            | News::AskedBefore { .. }
            | News::Heard(_)
            | News::Answered(..) => self.debug(line),
            News::Decided { record, .. } => {
                if !self.count_line(now) {
                    self.debug(line);
                } else if let Some((severity, text)) = line() {
                    let terms = messages::settled_terms(record);
                    self.cx
                        .commands
                        .notifier
                        .report_with(me, severity, &text, &terms);
                }
            }
            News::HeldBack { .. } => self.routine(now, line),
            News::Refused { from, why } => {
                // The ledger counts them all.
                let due = self.refusals.entry((*from, why.label())).or_default();
                if now >= *due {
                    *due = now + REFUSAL_AGAIN_MS;
                    self.say(line);
                }
            }
            News::Asks(_) | News::OfferedAnew { .. } | News::Void(_) | News::Outdone { .. } => {
                self.say(line)
            }
        }
    }

    /// Logs a line that any trade may cause.
    pub(super) fn routine(&mut self, now: u64, line: impl FnOnce() -> Option<(Severity, String)>) {
        match self.count_line(now) {
            true => self.say(line),
            false => self.debug(line),
        }
    }

    /// Counts a routine line, and returns whether it is within the limit.
    fn count_line(&mut self, now: u64) -> bool {
        self.advance(now);
        self.lines = self.lines.saturating_add(1);
        self.lines <= LINES_PER_S
    }

    /// Reports the lines that the previous second has left out.
    pub(super) fn advance(&mut self, now: u64) {
        if now / 1_000 == self.second {
            return;
        }
        self.second = now / 1_000;
        let left_out = std::mem::take(&mut self.lines).saturating_sub(LINES_PER_S);
        if left_out > 0 {
            let text = format!(
                "{left_out} more lines about trades in one second are logged only at the debug level; GET /trades \
                 lists every trade"
            );
            self.cx.say(Severity::Info, &text);
        }
    }

    fn say(&self, line: impl FnOnce() -> Option<(Severity, String)>) {
        if let Some((severity, text)) = line() {
            self.cx.say(severity, &text);
        }
    }

    fn debug(&self, line: impl FnOnce() -> Option<(Severity, String)>) {
        if tracing::enabled!(tracing::Level::DEBUG) {
            self.say(|| line().map(|(_, text)| (Severity::Debug, text)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::testing::Fixture;

    #[test]
    fn lines_over_the_limit_are_counted_in_one_summary() {
        let node = Fixture::new();
        let mut logger = Logger::new(node.cx());
        for number in 1..=LINES_PER_S + 7 {
            logger.routine(999, || Some((Severity::Info, format!("line {number}."))));
        }
        logger.routine(1_000, || Some((Severity::Info, "next second".to_owned())));
        logger.advance(2_000);
        let [last, dropped] =
            [LINES_PER_S, LINES_PER_S + 1].map(|number| format!("line {number}."));
        let counts = [
            &*last,
            &*dropped,
            ": 7 more lines",
            "more lines",
            "next second",
        ];
        assert_eq!(counts.map(|text| node.lines_with(text)), [1, 0, 1, 1, 1]);
    }
}
