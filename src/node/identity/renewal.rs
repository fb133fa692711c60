//! Decides when to renew the registration. A renewal keeps the session, the incarnation and any leadership.
//!
//! It starts after a third of the lifetime and is retried with backoff. A warning follows at half of the lifetime and at
//! each further halving. [`Renewal`] does no I/O; `Renewer` carries out its effects.

mod renewer;

pub(crate) use renewer::Renewer;

use crate::observe::messages::time_of_day;
use std::collections::VecDeque;

/// First pause after a failure, in seconds; doubles.
const PAUSE_MIN_S: u64 = 1;
/// Longest pause, in seconds; never more than a twentieth of the lifetime.
const PAUSE_MAX_S: u64 = 180;
/// Warnings: when a half, a quarter, an eighth, a sixteenth of the lifetime is left.
const WARNINGS: u32 = 4;

/// What happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// Time has passed.
    Tick,
    /// The contract has the new evidence, until then.
    Renewed {
        /// Unix seconds.
        until: u64,
    },
    /// The renewal failed.
    Failed {
        /// The cause and its remedy.
        why: String,
    },
    /// The contract says that this registration has ended: only a new one helps.
    Ended {
        /// The contract's reason.
        why: String,
    },
}

/// What to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Take a quote over a recent block and tell the contract; the outcome comes as an event.
    Renew,
    /// Something is wrong, and time runs out.
    Warn(String),
    /// The vote is lost: the registration has ended.
    Expired(String),
    /// After a warning: it is renewed.
    Recovered(String),
    /// The node must register again.
    BootAnew(String),
}

/// One registration and its end, by the clock that the caller brings.
#[derive(Debug)]
pub struct Renewal {
    since: u64,
    until: u64,
    in_flight: bool,
    next_try: u64,
    pause_s: u64,
    warned: u32,
    expired: bool,
    why: Option<String>,
    effects: VecDeque<Effect>,
}

impl Renewal {
    /// Registered at `now`, until then; unix seconds.
    pub fn new(now: u64, until: u64) -> Self {
        Self {
            since: now,
            until,
            in_flight: false,
            next_try: now.saturating_add(until.saturating_sub(now) / 3),
            pause_s: PAUSE_MIN_S,
            warned: 0,
            expired: false,
            why: None,
            effects: VecDeque::new(),
        }
    }

    /// The end of the registration, unix seconds.
    pub fn until(&self) -> u64 {
        self.until
    }

    /// What happened.
    pub fn handle(&mut self, now: u64, event: Event) {
        match event {
            Event::Tick => {}
            Event::Renewed { until } => self.renewed(now, until),
            Event::Failed { why } => {
                self.in_flight = false;
                self.why = Some(why);
                self.next_try = now.saturating_add(self.pause_s);
                let longest = PAUSE_MAX_S.min(self.lifetime() / 20).max(PAUSE_MIN_S);
                self.pause_s = self.pause_s.saturating_mul(2).min(longest);
            }
            Event::Ended { why } => {
                self.in_flight = false;
                self.next_try = u64::MAX;
                self.effects.push_back(Effect::BootAnew(why));
            }
        }
        self.warn(now);
        if !self.in_flight && now >= self.next_try {
            self.in_flight = true;
            self.effects.push_back(Effect::Renew);
        }
    }

    /// What to do next.
    pub fn poll(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    fn renewed(&mut self, now: u64, until: u64) {
        if self.warned > 0 || self.expired {
            self.effects.push_back(Effect::Recovered(format!(
                "the registration is renewed until {}: this node keeps its vote",
                moment(until)
            )));
        }
        let effects = std::mem::take(&mut self.effects);
        *self = Self {
            effects,
            ..Self::new(now, until)
        };
    }

    fn lifetime(&self) -> u64 {
        self.until.saturating_sub(self.since)
    }

    /// Issues only the latest warning that is due.
    fn warn(&mut self, now: u64) {
        if self.expired || self.until == 0 {
            return;
        }
        let why = self.why.as_deref();
        let why = why.unwrap_or("the renewal has not completed yet");
        if now >= self.until {
            self.expired = true;
            self.effects.push_back(Effect::Expired(format!(
                "this node has NO VOTE since {}: its registration expired because {why}. It still replicates the \
                 leader's log, and registers again as soon as it can",
                moment(self.until)
            )));
            return;
        }
        let left = self.until - now;
        let due = (1..=WARNINGS)
            .filter(|step| left <= self.lifetime() >> step)
            .count();
        let due = u32::try_from(due).expect("at most WARNINGS");
        if due > self.warned {
            self.warned = due;
            self.effects.push_back(Effect::Warn(format!(
                "this node loses its vote at {} (in {left} s) because {why}. It keeps retrying the renewal",
                moment(self.until)
            )));
        }
    }
}

fn moment(unix_s: u64) -> String {
    format!("{} UTC", time_of_day(unix_s.saturating_mul(1_000)))
}

#[cfg(test)]
mod chain_tests;
#[cfg(test)]
mod tests;
