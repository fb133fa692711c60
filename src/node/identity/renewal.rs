//! A registration ends; before it does, a new quote over a recent block keeps session, incarnation, seat and office.
//!
//! Rule: upon a third of the lifetime, renew; upon a failure, again after a growing, bounded pause; upon half of the
//! lifetime and each halving of what is left, say when this node loses its vote and why; upon the end, say that it has.
//! [`Renewal`] is told what time it is and what happened, and answers what to do; `renewal/keep.rs` does it.

mod keep;

pub use keep::{Renewer, keep};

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
    /// The renewal that was asked for did not come about.
    Failed {
        /// Expected, found, from whom, remedy.
        why: String,
    },
    /// The contract says that this registration has ended: only a new boot helps.
    Ended {
        /// In its words.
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
    /// This process cannot get its vote back; the next boot can.
    BootAnew(String),
}

/// One registration and its end, by the clock that the caller brings.
#[derive(Debug)]
pub struct Renewal {
    since: u64,
    until: u64,
    /// A renewal is under way.
    asked: bool,
    next_try: u64,
    pause_s: u64,
    /// Warnings said.
    warned: u32,
    expired: bool,
    /// Of the last failure.
    why: Option<String>,
    effects: VecDeque<Effect>,
}

impl Renewal {
    /// Registered at `now`, until then; unix seconds.
    pub fn new(now: u64, until: u64) -> Self {
        let mut renewal = Self {
            since: now,
            until,
            asked: false,
            next_try: 0,
            pause_s: PAUSE_MIN_S,
            warned: 0,
            expired: false,
            why: None,
            effects: VecDeque::new(),
        };
        renewal.begin(now, until);
        renewal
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
                self.asked = false;
                self.why = Some(why);
                self.next_try = now.saturating_add(self.pause_s);
                let longest = PAUSE_MAX_S.min(self.lifetime() / 20).max(PAUSE_MIN_S);
                self.pause_s = self.pause_s.saturating_mul(2).min(longest);
            }
            Event::Ended { why } => {
                self.asked = false;
                self.next_try = u64::MAX;
                self.effects.push_back(Effect::BootAnew(why));
            }
        }
        self.warn(now);
        if !self.asked && now >= self.next_try {
            self.asked = true;
            self.effects.push_back(Effect::Renew);
        }
    }

    /// What to do next.
    pub fn poll(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    fn begin(&mut self, now: u64, until: u64) {
        self.since = now;
        self.until = until;
        self.asked = false;
        self.next_try = now.saturating_add(self.lifetime() / 3);
        self.pause_s = PAUSE_MIN_S;
        self.warned = 0;
        self.expired = false;
        self.why = None;
    }

    fn renewed(&mut self, now: u64, until: u64) {
        if self.warned > 0 || self.expired {
            self.effects.push_back(Effect::Recovered(format!(
                "the registration is renewed until {}: this node keeps its vote",
                moment(until)
            )));
        }
        self.begin(now, until);
    }

    fn lifetime(&self) -> u64 {
        self.until.saturating_sub(self.since)
    }

    /// The newest of what is due; who slept through three warnings hears one.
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
                 leader's log",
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
mod story;
#[cfg(test)]
mod tests;
