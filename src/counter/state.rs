//! The built-in state machine. An invalid command changes nothing and raises an alarm.
//!
//! To add an operation, append a variant to [`Command`] and to [`Response`], and handle it in
//! `validate`, `level` and `apply`.

pub(crate) mod archive;
mod format;
mod increments;
mod snapshot;
#[cfg(test)]
mod tests;
mod trades;

use crate::alarm::{Alarm, AlarmKind};
use crate::increment::{Add, Added, Operation};
use crate::keys::Keys;
use crate::request::{Reply, Request};
use crate::sessions::Sessions;
use serde::{Deserialize, Serialize};
use snapshot::Snapshot;
use std::collections::VecDeque;
use std::ops::Range;
use synod_ledger::{Accounts, Decision, Judgement, Session, Settlement, WrongTrade};
use synod_log::{Context, Control, Event, FeatureLevel, LegacyFormat, StateMachine};
use synod_proof::Series;
use synod_wire::batch::Batch;
use synod_wire::trade::TradeRefusal;
use synod_wire::{Address, Incarnation, Token};

pub use trades::SETTLE_BATCHES_MAX;

/// Older alarms are dropped.
pub(crate) const ALARMS_LEN_MAX: usize = 256;
/// Older increments are only counted.
pub const OPERATIONS_LEN_MAX: usize = 10_000;
/// The usual size of an [`Operation`] in a snapshot.
const OPERATION_BYTES: u64 = 36;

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
        /// From 1 to [`synod_log::BATCH_LEN_MAX`], applied in order.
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
    /// Serves the requests of one client or of many. It needs feature level 2.
    Requests {
        /// The wallet of the leader that accepted the requests.
        leader: Address,
        /// From 1 to [`synod_log::BATCH_LEN_MAX`], applied in order.
        requests: Vec<Request>,
    },
    /// Decides the trades of 1 to [`SETTLE_BATCHES_MAX`] batches, in order. It needs feature level 2, and an entry of
    /// its own.
    SettleBatches(#[serde(deserialize_with = "trades::decode_batches")] Vec<Batch>),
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
    /// The reply to each request, in order.
    Replies(Vec<Reply>),
    /// The number of trades that the batches decided, without those that an earlier entry had decided.
    Decided(u64),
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
#[derive(Clone, Debug, Default, PartialEq, Eq)]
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
    pub(crate) sessions: Sessions,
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
    type Snapshot = Snapshot;

    fn validate(command: &Command) -> Result<(), &'static str> {
        match command {
            Command::Increment { .. } | Command::Settle(_) | Command::Close { .. } => {
                Err("only the leader writes this command, in an entry of its own")
            }
            Command::SettleBatches(batches) => (1..=SETTLE_BATCHES_MAX)
                .contains(&batches.len())
                .then_some(())
                .ok_or("the command has no batch of trades, or too many"),
            Command::Requests { requests, .. } => increments::are_valid(requests)
                .then_some(())
                .ok_or("the batch is empty or too long, or has an invalid count"),
        }
    }

    fn level(command: &Command) -> FeatureLevel {
        match command {
            Command::Increment { .. } | Command::Settle(_) | Command::Close { .. } => {
                FeatureLevel::V1
            }
            Command::SettleBatches(batches) if !batches.iter().all(Batch::fits_level_2) => {
                FeatureLevel::V3
            }
            Command::Requests { .. } | Command::SettleBatches(_) => FeatureLevel::V2,
        }
    }

    /// The first command of a term fixes the leader's wallet, so no other member may submit one that names it. The
    /// order of settlements is the leader's too.
    fn is_packed(command: &Command) -> bool {
        matches!(
            command,
            Command::Requests { .. } | Command::SettleBatches(_)
        )
    }

    fn apply(&mut self, context: &mut Context, command: Command) -> Response {
        let result = match command {
            Command::Increment { leader, adds } => self.increment(context, leader, &adds),
            Command::Requests { leader, requests } => self.serve(context, leader, &requests),
            Command::Settle(settlement) => self.settle(context, &settlement),
            Command::SettleBatches(batches) => self.settle_batches(context, &batches),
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
            Event::LevelRaised(level) => {
                archive::update(&mut self.accounts, context);
                if level >= FeatureLevel::V3 {
                    self.accounts.allow_precise_prices();
                }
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

    fn serials(&self, series: Series) -> Option<Range<u64>> {
        match series {
            Series::Increments => Some(1..self.value.saturating_add(1)),
            Series::Trades => Some(0..self.accounts.trades_total()),
            _ => None,
        }
    }

    fn size_bytes(&self) -> u64 {
        let operations = self.operations.len() as u64 * OPERATION_BYTES;
        operations
            + self.keys.size_bytes()
            + self.sessions.size_bytes()
            + self.accounts.size_bytes()
    }

    fn snapshot(&self) -> Snapshot {
        Snapshot::of(self)
    }

    fn restore(snapshot: Snapshot) -> Result<Self, &'static str> {
        snapshot.restore()
    }
}

impl Counter {
    /// Checks a state that comes from a snapshot.
    fn checked(self) -> Result<Self, &'static str> {
        match self.accounts.is_conserved() {
            true => Ok(self),
            false => Err("the snapshot has inconsistent accounts"),
        }
    }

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
        let (index, position) = (context.index(), self.accounts.trades_total());
        let judgement = self.accounts.settle(index, context.time_ms(), settlement);
        self.record_trades(context, position);
        match judgement {
            Judgement::Decided(decision) => Ok(Response::Settled(decision.into())),
            Judgement::Void => Ok(Response::Void),
            Judgement::Wrong(why) => Err(AlarmKind::WrongTrade(why)),
        }
    }

    fn settle_batches(
        &mut self,
        context: &mut Context,
        batches: &[Batch],
    ) -> Result<Response, AlarmKind> {
        context.notify();
        // It seals the entry, after which another command would take effect without a receipt. The number of
        // commands follows the entry's tag.
        if context.entry().body().get(1) != Some(&1) {
            return Err(AlarmKind::WrongTrade(WrongTrade::Offer));
        }
        let (index, position) = (context.index(), self.accounts.trades_total());
        let settled = (self.accounts).settle_batches(index, context.time_ms(), batches);
        settled.map_err(AlarmKind::WrongTrade)?;
        self.record_trades(context, position);
        Ok(Response::Decided(self.accounts.trades_total() - position))
    }

    /// Commits the entry to the trades that it decided, which start at position `from`, and archives what is due.
    fn record_trades(&mut self, context: &mut Context, from: u64) {
        let new = (from - self.accounts.first_position()) as usize;
        for (record, position) in self.accounts.trades()[new..].iter().zip(from..) {
            context.record(&trades::operation(position, record));
        }
        self.accounts.mark(context.index(), context.seal());
        archive::update(&mut self.accounts, context);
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
}
