//! The built-in state machine. An invalid command changes nothing and raises an alarm.
//!
//! To add an operation, append a variant to [`Command`] and to [`Response`], and handle it in `validate` and `apply`.

pub(crate) mod archive;
mod format;

use crate::alarm::{Alarm, AlarmKind};
use crate::increment::{Add, Added, Operation, Written};
use crate::keys::Keys;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use synod_ledger::{Accounts, Decision, Judgement, Session, Settlement};
use synod_log::{BATCH_LEN_MAX, Context, Control, Event, FeatureLevel, LegacyFormat, StateMachine};
use synod_wire::trade::TradeRefusal;
use synod_wire::{Address, Incarnation, Term, Token};

/// Older alarms are dropped.
pub(crate) const ALARMS_LEN_MAX: usize = 256;
/// Older increments are only counted.
pub const OPERATIONS_LEN_MAX: usize = 10_000;

/// A replicated operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[expect(
    clippy::large_enum_variant,
    reason = "a box would cost an allocation for each trade"
)]
pub enum Command {
    /// Adds to the counter, for one client or for many.
    Increment {
        /// The wallet of the leader that accepted the increments.
        leader: Address,
        /// From 1 to [`BATCH_LEN_MAX`], applied in order.
        adds: Vec<Add>,
    },
    /// Decides a trade: settled, refused or expired.
    Settle(Settlement),
    /// Ends the trade messages of an incarnation.
    Close {
        /// The member.
        token: Token,
        /// Its registration.
        incarnation: Incarnation,
        /// The last message that counts.
        last: u64,
    },
}

/// The result of a [`Command`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Response {
    /// The result of each increment, in order.
    Incremented(Vec<Added>),
    /// The trade is decided, by this command or an earlier one.
    Settled(Decided),
    /// The command is about a session that has ended, and changes nothing.
    Void,
    /// The incarnation's messages are closed.
    Closed,
    /// The command is invalid.
    Refused(Alarm),
}

/// [`Decision`] as a response carries it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Decided {
    /// The credits moved.
    Settled,
    /// The other side refused, or the balance did not cover it.
    Refused(TradeRefusal),
    /// Its entry came after its expiry.
    Expired,
}

impl From<Decision> for Decided {
    fn from(decision: Decision) -> Self {
        match decision {
            Decision::Settled => Self::Settled,
            Decision::Refused(why) => Self::Refused(why),
            Decision::Expired => Self::Expired,
        }
    }
}

/// The state of the built-in application.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Counter {
    /// The counter's value.
    pub value: u64,
    /// The newest increments, oldest first.
    pub operations: VecDeque<Operation>,
    /// The number of all increments.
    pub operations_total: u64,
    /// The results of increments that had an idempotency key.
    pub keys: Keys,
    /// The newest alarms, including those about the log's own entries.
    pub alarms: VecDeque<Alarm>,
    /// Balances and decided trades.
    pub accounts: Accounts,
}

impl StateMachine for Counter {
    const NAME: &'static str = "counter";
    const TAG: u8 = 6;
    const LEVEL: FeatureLevel = FeatureLevel::V1;
    const LEGACY: Option<LegacyFormat<Self>> = Some(format::RELEASED);

    type Command = Command;
    type Response = Response;
    type Snapshot = Self;

    fn validate(command: &Command) -> Result<(), &'static str> {
        match command {
            Command::Increment { .. } | Command::Settle(_) | Command::Close { .. } => {
                Err("only the leader writes this command, in an entry of its own")
            }
        }
    }

    fn apply(&mut self, context: &mut Context, command: Command) -> Response {
        let result = match command {
            Command::Increment { leader, adds } => self.increment(context, leader, &adds),
            Command::Settle(settlement) => self.settle(context, &settlement),
            Command::Close {
                token,
                incarnation,
                last,
            } => self.close(context, token, incarnation, last),
        };
        // No client gets a response from accounts that do not add up, whatever the command was.
        self.accounts.assert_conserved();
        result.unwrap_or_else(|kind| {
            let alarm = self.raise(context, kind);
            tracing::warn!(%alarm, "a committed entry was invalid; check the node that proposed it");
            Response::Refused(alarm)
        })
    }

    fn observe(&mut self, context: &mut Context, event: Event) {
        let alarm = match event {
            Event::Control(Control::Genesis {
                cluster,
                initial_credit,
                ..
            }) => {
                self.accounts.genesis(*cluster, *initial_credit);
                None
            }
            Event::Control(Control::Members { members, .. }) => {
                let sessions = members.iter().map(|m| {
                    let (incarnation, key) = (m.incarnation, m.session);
                    (m.token, Session { incarnation, key })
                });
                (!self.accounts.members(sessions)).then_some(AlarmKind::CreditFull)
            }
            Event::LevelRaised(_) => {
                archive::update(&mut self.accounts, context);
                None
            }
            Event::Rejected(violation) => AlarmKind::of(violation),
            _ => None,
        };
        if let Some(kind) = alarm {
            self.raise(context, kind);
        }
        self.accounts.assert_conserved();
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Result<Self, &'static str> {
        match snapshot.accounts.is_conserved() {
            true => Ok(snapshot),
            false => Err("the snapshot has inconsistent accounts"),
        }
    }
}

impl Counter {
    fn raise(&mut self, context: &mut Context, kind: AlarmKind) -> Alarm {
        context.notify();
        let alarm = Alarm::new(context.index(), context.entry(), kind);
        if self.alarms.len() == ALARMS_LEN_MAX {
            self.alarms.pop_front();
        }
        self.alarms.push_back(alarm.clone());
        alarm
    }

    /// The first entry that names a trade decides it. A later one repeats the decision, and is not a fault.
    fn settle(
        &mut self,
        context: &mut Context,
        settlement: &Settlement,
    ) -> Result<Response, AlarmKind> {
        context.notify();
        let index = context.index();
        let judgement = self.accounts.settle(index, context.time_ms(), settlement);
        self.accounts.mark(index, context.log().tree.root());
        archive::update(&mut self.accounts, context);
        match judgement {
            Judgement::Decided(decision) => Ok(Response::Settled(decision.into())),
            Judgement::Void => Ok(Response::Void),
            Judgement::Wrong(why) => Err(AlarmKind::WrongTrade(why)),
        }
    }

    /// A membership may have ended the session since this was proposed. That is not a fault.
    fn close(
        &mut self,
        context: &mut Context,
        token: Token,
        incarnation: Incarnation,
        last: u64,
    ) -> Result<Response, AlarmKind> {
        context.notify();
        let highest = context.log().incarnations.get(&token);
        if highest.is_none_or(|highest| incarnation > *highest) {
            return Err(AlarmKind::ForeignClose);
        }
        let session = self.accounts.session(token);
        if session.is_none_or(|known| incarnation < known.incarnation) {
            return Ok(Response::Void);
        }
        self.accounts.close(token, incarnation, last);
        Ok(Response::Closed)
    }

    fn increment(
        &mut self,
        context: &mut Context,
        leader: Address,
        adds: &[Add],
    ) -> Result<Response, AlarmKind> {
        let term = context.log().term.as_ref().ok_or(AlarmKind::NoTerm)?.term;
        if !(1..=BATCH_LEN_MAX).contains(&adds.len()) || !adds.iter().all(Add::is_valid) {
            return Err(AlarmKind::BadIncrement);
        }
        if !context.set_author(leader) {
            return Err(AlarmKind::ForeignAuthor);
        }
        self.keys.advance(context.time_ms());
        let added = adds.iter().map(|add| self.add(context, term, leader, add));
        Ok(Response::Incremented(added.collect()))
    }

    /// An increment with a key takes effect once, however often it is written.
    fn add(&mut self, context: &mut Context, term: Term, leader: Address, add: &Add) -> Added {
        let (index, time_ms) = (context.index(), context.time_ms());
        if let Some(added) = self.keys.known(add) {
            return added;
        }
        let Some(value) = self.value.checked_add(u64::from(add.count)) else {
            self.raise(context, AlarmKind::CounterFull);
            return Added::Full;
        };
        self.value = value;
        self.operations_total += 1;
        if self.operations.len() == OPERATIONS_LEN_MAX {
            self.operations.pop_front();
        }
        self.operations.push_back(Operation {
            timestamp_ms: time_ms,
            new_value: value,
            leader,
            index,
            count: add.count,
        });
        let written = Written {
            count: add.count,
            new_value: value,
            operation_id: self.operations_total,
            index,
            term,
        };
        if let Some(key) = add.key {
            self.keys.remember(time_ms, key, written);
        }
        Added::Now(written)
    }
}
