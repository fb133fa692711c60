//! `GET /trades?from=&limit=` and `POST /trades`. The log decides a trade; what is answered here is its
//! decision, or how far it had got when the wait ended.

use super::fresh::Answerable;
use super::idempotency::again;
use super::paging::page;
use super::wish::{self, Wished};
use super::{Shared, tag};
use axum::Json;
use axum::body::Bytes;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use futures_util::future::join_all;
use serde_json::{Value, json};
use synod_api::errors::{
    CANNOT_TRADE, Fault, INSUFFICIENT, KEY_USED, NO_ROUTE, NOT_NOW, NOTHING_SAID, OUTCOME_UNKNOWN,
    SELF_TRADE, TRADE_EXPIRED, TRADE_REFUSED, UNKNOWN_NODE,
};
use synod_api::problem::Problem;
use synod_api::types::{Trade, TradeEnd, TradeStatus, TradesPage};
use synod_ledger::Word;
use synod_wire::trade::BadTradeId;
use synod_wire::{TradeId, Wh};

pub(super) async fn list(
    State(backend): State<Shared>,
    Answerable(consistency): Answerable,
    uri: Uri,
) -> Result<Response, Problem> {
    let (from, limit) = page(&uri)?;
    let trades = backend.trades(from, limit);
    Ok(tag::json(&TradesPage {
        consistency,
        ..trades
    }))
}

pub(super) async fn offer(
    State(backend): State<Shared>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    match wish::read(&body, &headers)? {
        Wished::One(wish) => {
            let (end, before) = backend.trade(wish).await?;
            let response = answer(end).map(IntoResponse::into_response);
            let response = response.unwrap_or_else(IntoResponse::into_response);
            Ok(again(response, before))
        }
        // offered in their order, each with its own end
        Wished::Many(wishes) => {
            let ends = join_all(wishes.into_iter().map(|wish| backend.trade(wish))).await;
            let rows: Vec<Value> = ends.into_iter().map(row).collect();
            let success = rows.iter().all(|row| row["success"] == true);
            Ok(Json(json!({ "success": success, "trades": rows })).into_response())
        }
    }
}

/// What the wish alone would have been answered, its status among the fields.
fn row(end: Result<(TradeEnd, bool), super::TradeRefused>) -> Value {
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
pub(super) async fn say(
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
        Ok(message) => Ok(Json(json!({ "success": true, "message": message }))),
        Err(why) => Err(Problem::of(&NOTHING_SAID)
            .detail(why)
            .with("success", json!(false))),
    }
}

/// The HTTP status follows from how far the trade is.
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

/// Why a wish did not become a trade.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TradeRefused {
    /// With oneself.
    SelfTrade,
    /// Of nothing.
    NotPositive,
    /// The other side is no member.
    UnknownNode {
        /// Its token.
        with: u64,
        /// Who is.
        active: Vec<u64>,
    },
    /// Our own balance, less what is reserved, does not cover it.
    Insufficient {
        /// Wanted.
        amount: Wh,
        /// What is left.
        available: Wh,
    },
    /// Not now: muted, not registered yet, too many undecided trades, stopping.
    Unavailable {
        /// Why.
        why: String,
        /// When to try again.
        retry_after_s: u64,
    },
    /// Not by this boot of this node; the reason says what helps.
    Barred {
        /// Why.
        why: String,
    },
    /// Its key was used for another wish.
    OtherWish {
        /// What that one became.
        id: TradeId,
    },
    /// It was handed over, and nobody can say what became of it: it may still settle.
    OutcomeUnknown {
        /// Why.
        why: String,
    },
}

impl From<TradeRefused> for Problem {
    fn from(refused: TradeRefused) -> Self {
        match refused {
            TradeRefused::SelfTrade => Self::of(&SELF_TRADE)
                .detail("\"with\" is this node's own token id. Name another member."),
            TradeRefused::NotPositive => wish::not_positive(),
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
            TradeRefused::Unavailable { why, retry_after_s } => {
                Self::of(&NOT_NOW)
                    .detail(why)
                    .retry_after(retry_after_s)
            }
            TradeRefused::Barred { why } => {
                Self::of(&CANNOT_TRADE).detail(why)
            }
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
