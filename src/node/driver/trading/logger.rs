//! Logs the ledger's notifications. A line costs more than a batched trade does, so a busy node logs most of its trades
//! only at the debug level, and says how many lines that were.
//!
//! The host reads the log, and dstack may publish it. So the log gets only a trade's id, and the details go to the
//! prompt and the event stream, which need a credential.

use crate::config::DEVELOPMENT_CHAIN;
use crate::contract::removals::Removals;
use crate::driver::context::Context;
use crate::observe::messages::{self, Severity};
use std::collections::BTreeMap;
use std::sync::Arc;
use synod_ledger::Notification;
use synod_wire::{Offer, Token};

/// Between two log lines about the same fault of one member.
const REFUSAL_AGAIN_MS: u64 = 10_000;
/// Routine lines about trades in one second. Further ones are logged at the debug level.
const LINES_PER_S: u32 = 500;

pub(super) struct Logger {
    cx: Arc<Context>,
    /// Set in a demonstration, whose API shows the trades to everybody too.
    logs_details: bool,
    /// When each fault of each member may be logged again.
    refusals: BTreeMap<(Token, &'static str), u64>,
    second: u64,
    /// Routine lines in that second, including those over the limit.
    lines: u32,
}

struct Line {
    severity: Severity,
    /// Without amounts, prices, notes, balances or outcomes.
    public: String,
    details: String,
    /// What even a demonstration does not log.
    suffix: String,
}

impl Line {
    fn of(me: Token, notification: &Notification, removals: &Removals) -> Option<Self> {
        let (severity, mut details) = messages::of_ledger(me, notification)?;
        if let Some(why) = removals.why(me, notification) {
            details += &format!("; {why}");
        }
        let suffix = match notification {
            Notification::Decided { record, .. } => messages::settled_terms(record),
            _ => String::new(),
        };
        Some(Self {
            severity,
            public: public_text(notification),
            details,
            suffix,
        })
    }
}

fn public_text(notification: &Notification) -> String {
    let (id, event) = match notification {
        Notification::Offered { offer, .. }
        | Notification::AskedBefore { offer, .. }
        | Notification::OfferedAnew { offer, .. }
        | Notification::Asks(offer)
        | Notification::Heard(offer) => (offer.id, "offered"),
        Notification::Answered(offer, _) => (offer.id, "answered"),
        Notification::Decided { record, .. } => (record.offer.id, "closed"),
        Notification::Void(offer) | Notification::Outdone { offer, .. } => (offer.id, "closed"),
        Notification::Declined { .. } => return "a trade request was declined".to_owned(),
        Notification::HeldBack { from, sequence } => {
            return format!("Buffering message for causal delivery ({from}:{sequence})");
        }
        Notification::Refused { from, why } => {
            return format!("rejected a message from node {from}: {}", why.label());
        }
    };
    format!("trade {id} is {event}")
}

impl Logger {
    pub(super) fn new(cx: Arc<Context>) -> Self {
        Self {
            logs_details: cx.config.chain_id == DEVELOPMENT_CHAIN && cx.config.http_token.is_none(),
            cx,
            refusals: BTreeMap::new(),
            second: 0,
            lines: 0,
        }
    }

    pub(super) fn notification(
        &mut self,
        now: u64,
        notification: &Notification,
        removals: &Removals,
    ) {
        let is_prominent = match notification {
            Notification::Offered { .. }
            | Notification::Declined { .. }
            | Notification::AskedBefore { .. }
            | Notification::Heard(_)
            | Notification::Answered(..) => false,
            Notification::Decided { .. } | Notification::HeldBack { .. } => self.count_line(now),
            Notification::Refused { from, why } => {
                // The ledger counts them all.
                let due = self.refusals.entry((*from, why.label())).or_default();
                if now < *due {
                    return;
                }
                *due = now + REFUSAL_AGAIN_MS;
                true
            }
            Notification::Asks(_)
            | Notification::OfferedAnew { .. }
            | Notification::Void(_)
            | Notification::Outdone { .. } => true,
        };
        self.write(is_prominent, || {
            let mut line = Line::of(self.cx.config.token, notification, removals)?;
            // The level would show whether a trade has settled.
            if !self.logs_details && matches!(notification, Notification::Decided { .. }) {
                line.severity = Severity::Info;
            }
            Some(line)
        });
    }

    /// Logs that an offer waits for a member that is not responding.
    pub(super) fn waits(&mut self, now: u64, offer: &Offer) {
        let is_prominent = self.count_line(now);
        self.write(is_prominent, || {
            let (severity, details) =
                messages::waits(self.cx.config.token, offer, synod_log::wall_ms());
            Some(Line {
                severity,
                public: format!("trade {} is pending", offer.id),
                details,
                suffix: String::new(),
            })
        });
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

    /// A line that is not prominent goes to the debug level.
    fn write(&self, is_prominent: bool, line: impl FnOnce() -> Option<Line>) {
        if !is_prominent && !tracing::enabled!(tracing::Level::DEBUG) {
            return;
        }
        let Some(line) = line() else {
            return;
        };
        let severity = match is_prominent {
            true => line.severity,
            false => Severity::Debug,
        };
        let logged = match self.logs_details {
            true => &line.details,
            false => &line.public,
        };
        let private = format!("{}{}", line.details, line.suffix);
        let notifier = &self.cx.commands.notifier;
        notifier.report_apart(self.cx.config.token, severity, logged, &private);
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
        let mut hold_back = |now, sequence| {
            let from = Token(1);
            logger.notification(
                now,
                &Notification::HeldBack { from, sequence },
                &Removals::default(),
            );
        };
        let limit = u64::from(LINES_PER_S);
        (1..=limit + 7).for_each(|sequence| hold_back(999, sequence));
        hold_back(1_000, 0);
        logger.advance(2_000);
        let [last, dropped] = [limit, limit + 1].map(|sequence| format!("(1:{sequence})"));
        let counts = [&*last, &*dropped, ": 7 more lines", "more lines", "(1:0)"];
        assert_eq!(counts.map(|text| node.lines_with(text)), [1, 0, 1, 1, 1]);
    }

    #[test]
    fn only_an_open_demonstration_logs_details() {
        let node = Fixture::new();
        let token = crate::config::TokenHash::of(&"t".repeat(32));
        for (chain_id, http_token, expected) in [
            (DEVELOPMENT_CHAIN, None, true),
            (DEVELOPMENT_CHAIN, token, false),
            (8_453, None, false),
        ] {
            let mut cx = Context::clone(&node.cx());
            let config = Arc::make_mut(&mut cx.config);
            (config.chain_id, config.http_token) = (chain_id, http_token);
            assert_eq!(Logger::new(cx.into()).logs_details, expected);
        }
    }
}
