//! `POST /trades`, which offers trades, and `POST /trades/<id>/<action>`, which accepts, rejects or cancels one.
//!
//! The replicated log decides a trade. The response has that decision, or the trade's state when the wait ended.

mod notes;

use super::ledger::{decided, offered};
use super::prelude::*;
use crate::driver::commands::{CommandQueue, Progress};
use crate::http::backend::{TRADE_WAIT_MAX, TradeRefused};
use crate::http::request::trade::{self, TradeRequests};
use futures_util::future::join_all;
use synod_api::errors::{
    CANNOT_TRADE, Fault, INSUFFICIENT, KEY_USED, NO_ROUTE, NOTHING_SAID, OUTCOME_UNKNOWN,
    SELF_TRADE, TRADE_EXPIRED, TRADE_REFUSED, UNKNOWN_NODE,
};
use synod_api::types::{Trade, TradeEnd, TradeStatus};
use synod_cluster::Health;
use synod_counter::Replica;
use synod_ledger::{Declined, Query, Search, TradeRecord, Wish, Word};
use synod_log::{FeatureLevel, ProposeError};
use synod_wire::trade::BadTradeId;
use synod_wire::{Offer, TradeId};
use tokio::sync::mpsc;

/// The time from an order to its offer, which includes a write of the outbox.
const OFFERED_WITHIN: Duration = Duration::from_secs(5);
const KEY_UNCHECKED: &str = "this node cannot check the Idempotency-Key yet, because it is catching up or rebuilding \
    its trade history. Nothing was offered; retry with the same key";

/// At feature level 1 the snapshot holds every trade, and release 9bb57b5 refuses one of more than 1 GiB. This leaves
/// 200 bytes for each trade, beside a full table of keys.
const LEVEL_1_TRADES_MAX: usize = 5_000_000;

fn history_limit(level: FeatureLevel, trades: usize) -> Option<TradeRefused> {
    (level == FeatureLevel::V1 && trades >= LEVEL_1_TRADES_MAX).then(|| TradeRefused::Barred {
        why: format!("feature level 1 holds at most {LEVEL_1_TRADES_MAX} trades; run synod upgrade to see the next step"),
    })
}

pub(super) async fn offer(
    State(backend): State<Shared>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let requests = trade::read(&body, &headers)?;
    notes::check_level(&backend, &requests).await?;
    match requests {
        TradeRequests::One(wish) => {
            let (end, before) = backend.trade(wish).await?;
            Ok(idempotency::mark_hit(answer(end).into_response(), before))
        }
        // offered in their order, each with its own end
        TradeRequests::Many(wishes) => {
            let ends = join_all(wishes.into_iter().map(|wish| backend.trade(wish))).await;
            let rows: Vec<Value> = ends.into_iter().map(row).collect();
            let success = rows.iter().all(|row| row["success"] == true);
            Ok(Json(json!({ "success": success, "trades": rows })).into_response())
        }
    }
}

/// What the wish alone would have been answered, its status among the fields.
fn row(end: Result<(TradeEnd, bool), TradeRefused>) -> Value {
    let (end, before) = match end {
        Ok((end, before)) => (answer(end), before),
        Err(refused) => (Err(Problem::from(refused)), false),
    };
    match end {
        Ok((status, Json(TradeEnd { success, trade }))) => {
            json!({ "status": status.as_u16(), "success": success, "trade": trade, "idempotency_hit": before })
        }
        Err(problem) => problem.with("idempotency_hit", json!(before)).body(),
    }
}

/// `POST /trades/<id>/accept`, `reject` or `cancel`.
pub(super) async fn decide(
    State(backend): State<Shared>,
    path: Result<Path<(String, String)>, PathRejection>,
) -> Result<Json<Value>, Problem> {
    let unknown = |why: &str| {
        Problem::of(&NO_ROUTE).detail(format!(
            "{why}. Use POST /trades/<id>/accept, reject or cancel."
        ))
    };
    let Path((id, word)) = path.map_err(|why| unknown(&why.body_text()))?;
    let id: TradeId = id
        .parse()
        .map_err(|why: BadTradeId| unknown(&why.to_string()))?;
    let word = match word.as_str() {
        "accept" => Word::Accept,
        "reject" => Word::Reject,
        "cancel" => Word::Cancel,
        _ => return Err(unknown("Unknown action")),
    };
    match backend.say_of_trade(id, word).await {
        Ok(message) => Ok(success(&message)),
        Err(why) => Err(Problem::of(&NOTHING_SAID)
            .detail(why)
            .with("success", json!(false))),
    }
}

fn answer(end: TradeEnd) -> Result<(StatusCode, Json<TradeEnd>), Problem> {
    match end.trade.status {
        TradeStatus::Settled => Ok((StatusCode::OK, Json(end))),
        TradeStatus::Open | TradeStatus::Confirmed => Ok((StatusCode::ACCEPTED, Json(end))),
        TradeStatus::Refused => Err(failed(&TRADE_REFUSED, &end.trade, "refused")),
        TradeStatus::Expired => Err(failed(&TRADE_EXPIRED, &end.trade, "expired")),
    }
}

fn failed(fault: &Fault, trade: &Trade, how: &str) -> Problem {
    let reason = trade.reason.as_deref().unwrap_or(how);
    Problem::of(fault)
        .error(reason)
        .detail(format!(
            "trade {} {how}: {reason}; no credits moved",
            trade.id
        ))
        .with("success", json!(false))
        .with("trade", json!(trade))
}

impl From<TradeRefused> for Problem {
    fn from(refused: TradeRefused) -> Self {
        match refused {
            TradeRefused::SelfTrade => Self::of(&SELF_TRADE)
                .detail("\"with\" is this node's own token id. Name another member."),
            TradeRefused::NotPositive => trade::not_positive(),
            TradeRefused::UnknownNode { with, active } => Self::of(&UNKNOWN_NODE).error(&format!(
                "Node {with} is not available in the system. Active nodes: {active:?}"
            ))
            .detail("\"with\" must be the token id of an active member. GET /members lists the members."),
            TradeRefused::Insufficient { amount, available } => Self::of(&INSUFFICIENT).error(&format!(
                "Cannot sell {amount} energy credits - insufficient balance"
            ))
            .detail(format!(
                "Cannot sell {amount} credits: at most {available} credits are available after reservations for \
                 pending trades. See GET /balances."
            )),
            TradeRefused::Unavailable { why, retry_after_s } => not_now(why, retry_after_s),
            TradeRefused::Barred { why } => Self::of(&CANNOT_TRADE).detail(why),
            TradeRefused::OtherWish { id } => {
                Self::of(&KEY_USED).detail(format!(
                    "This key was already used for trade {id}, and this request differs from it. Nothing was \
                     offered. Use a new key."
                ))
            }
            TradeRefused::OutcomeUnknown { why } => {
                Self::of(&OUTCOME_UNKNOWN).detail(format!(
                    "{why}. The trade may still settle. Retry with the same Idempotency-Key; if you sent none, \
                     check /trades first."
                ))
            }
        }
    }
}
impl NodeBackend {
    pub(super) fn offer_trade(
        &self,
        wish: types::TradeWish,
    ) -> Pending<(types::TradeEnd, bool), TradeRefused> {
        let snapshot = self.status.read();
        if let Err(why) = self.readable().and_then(|()| snapshot.writable()) {
            return ready(Err(unavailable(&why))).boxed();
        }
        if let Some(reason) = self.registered.get().and_then(|it| it.gate.paused()) {
            let why = ProposeError::paused(reason).to_string();
            return ready(Err(unavailable(&why))).boxed();
        }
        let barred = self.unadmitted_counterparty(&wish, &snapshot);
        let barred = barred.or_else(|| self.full_history());
        let barred = barred.filter(|_| !is_open(self, &snapshot, &wish));
        let (me, active) = (self.config.token, active(self, &snapshot));
        let (commands, log) = (Arc::clone(&self.commands), self.replica().cloned());
        async move {
            let log = log.ok_or_else(|| unavailable("this node is starting"))?;
            // A key that was used before gets its outcome, whatever may be offered now.
            if let Some(refused) = barred {
                let Some(key) = wish.terms.name else {
                    return Err(refused);
                };
                outcome(&log, Query::by_key(me, key))
                    .await?
                    .ok_or(refused)?;
            }
            submit(commands, log, active, wish).await
        }
        .boxed()
    }

    fn full_history(&self) -> Option<TradeRefused> {
        self.with_state(|state| history_limit(state.log.level, state.accounts.trades().len()))
    }

    /// Nobody trades with a member whose evidence does not hold: its answer would not be read.
    fn unadmitted_counterparty(
        &self,
        wish: &types::TradeWish,
        snapshot: &StatusSnapshot,
    ) -> Option<TradeRefused> {
        let with = Token(wish.with);
        let member = snapshot.view.as_ref()?.member(with)?;
        let admissions = &self.registered.get()?.admissions;
        let now = unix_seconds();
        if admissions.admits(with, member.incarnation, now) {
            return None;
        }
        let verdict = admissions.shown(with, now).unwrap_or_default().verdict;
        let why = format!("node {with} is not admitted by this node: {verdict}");
        Some(TradeRefused::Barred { why })
    }
}

/// Whether an undecided offer of this node has the request's idempotency key.
fn is_open(node: &NodeBackend, snapshot: &StatusSnapshot, wish: &types::TradeWish) -> bool {
    let (me, key) = (node.config.token, wish.terms.name);
    let ours = |offer: &Offer| offer.id.proposer == me && offer.terms.name == key;
    key.is_some() && snapshot.ledger.open.iter().any(|trade| ours(&trade.offer))
}

/// The decision about one of this node's requests, from memory or from the archive.
async fn outcome(log: &Replica, query: Query) -> Result<Option<TradeRecord>, TradeRefused> {
    let complete = |search| log.read_local(|state| state.accounts.outcome(&query, &search));
    if let Some(known) = complete(Search::default()) {
        return Ok(known);
    }
    let (mut searches, _) = log.search(query.proposer, vec![query]).await;
    let known = searches.pop().and_then(complete);
    known.ok_or_else(|| unavailable(KEY_UNCHECKED))
}

/// Whom a trade may name: members that are heard, and this node itself.
fn active(node: &NodeBackend, snapshot: &StatusSnapshot) -> Vec<u64> {
    let peers = snapshot.peers.iter();
    let heard = peers.filter(|(_, peer)| peer.health != Health::Failed);
    let mut tokens: Vec<u64> = heard.map(|(token, _)| token.0).collect();
    tokens.push(node.config.token.0);
    tokens.sort_unstable();
    tokens
}

async fn submit(
    commands: Arc<CommandQueue>,
    log: Replica,
    active: Vec<u64>,
    asked: types::TradeWish,
) -> Result<(types::TradeEnd, bool), TradeRefused> {
    let wish = Wish {
        side: asked.side,
        with: Token(asked.with),
        amount: asked.amount,
        terms: asked.terms,
    };

    let mut progress = commands
        .trade(wish)
        .ok_or_else(|| unavailable("this node is shutting down, or its trade queue is full"))?;
    let first = tokio::time::timeout(OFFERED_WITHIN, progress.recv()).await;
    let offer = match first {
        Ok(Some(Progress::Offered(offer))) => offer,
        Ok(Some(Progress::Declined(Declined::Muted))) if wish.terms.name.is_some() => {
            return Err(unavailable(KEY_UNCHECKED));
        }
        Ok(Some(Progress::Declined(why))) => return Err(declined(why, active)),
        Ok(Some(Progress::Decided(record))) => return Ok((decided(&record).into(), false)),
        Ok(Some(Progress::AskedBefore(offer))) if wish.is_of(&offer) => {
            if let Some(record) = outcome(&log, Query::of(&offer)).await? {
                return Ok((decided(&record).into(), true));
            }
            let patience = if asked.wait {
                TRADE_WAIT_MAX
            } else {
                Duration::ZERO
            };
            let record = tokio::time::timeout(patience, ending(log, &offer)).await;
            return Ok((shown(&offer, record.ok().flatten()), true));
        }
        Ok(Some(Progress::AskedBefore(offer))) => {
            return Err(TradeRefused::OtherWish { id: offer.id });
        }
        Ok(None) | Err(_) => {
            let why = "the node did not confirm that it sent the offer".to_owned();
            return Err(TradeRefused::OutcomeUnknown { why });
        }
    };
    if !asked.wait {
        return Ok((offered(&offer).into(), false));
    }
    let ended = tokio::time::timeout(TRADE_WAIT_MAX, until_decided(&mut progress)).await;
    Ok((shown(&offer, ended.ok().flatten()), false))
}

/// When the log has decided this wish, under whatever id; none = the engine stops.
async fn ending(log: Replica, offer: &Offer) -> Option<TradeRecord> {
    loop {
        let (applied, record) = log.read_local(|state| {
            let record = state.accounts.ending(offer).copied();
            (state.log.applied_index, record)
        });
        if record.is_some() {
            return record;
        }
        log.wait_applied(applied + 1, TRADE_WAIT_MAX).await.ok()?;
    }
}

async fn until_decided(progress: &mut mpsc::Receiver<Progress>) -> Option<TradeRecord> {
    loop {
        match progress.recv().await? {
            Progress::Decided(record) => return Some(record),
            Progress::Offered(_) | Progress::AskedBefore(_) | Progress::Declined(_) => {}
        }
    }
}

fn unavailable(why: &str) -> TradeRefused {
    TradeRefused::Unavailable {
        why: why.to_owned(),
        retry_after_s: RETRY_AFTER_S,
    }
}

fn declined(why: Declined, active: Vec<u64>) -> TradeRefused {
    match why {
        Declined::SelfTrade => TradeRefused::SelfTrade,
        Declined::Zero => TradeRefused::NotPositive,
        Declined::Unknown(with) => TradeRefused::UnknownNode {
            with: with.0,
            active,
        },
        Declined::Insufficient { amount, available } => {
            TradeRefused::Insufficient { amount, available }
        }
        // trying again does not help: the reason says what does
        Declined::NoRoom | Declined::Closed => TradeRefused::Barred {
            why: why.to_string(),
        },
        Declined::Muted | Declined::NotListed | Declined::Busy(_) => unavailable(&why.to_string()),
    }
}

/// The trade as it was decided, or as it was offered if there is no decision yet.
fn shown(offer: &Offer, record: Option<TradeRecord>) -> TradeEnd {
    let trade = record.map_or_else(|| offered(offer), |record| decided(&record));
    trade.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_level_1_limits_the_number_of_trades() {
        assert!(history_limit(FeatureLevel::V1, LEVEL_1_TRADES_MAX - 1).is_none());
        assert!(history_limit(FeatureLevel::V1, LEVEL_1_TRADES_MAX).is_some());
        assert!(history_limit(FeatureLevel::V2, usize::MAX).is_none());
    }
}
