//! `POST /trades`, which offers trades, and `POST /trades/<id>/<action>`, which accepts, rejects or cancels one.
//!
//! The replicated log decides a trade. The response has that decision, or the trade's state when the wait ended.

mod orders;

use super::prelude::*;
use crate::http::backend::TradeRefused;
use crate::http::request::trade::{self, TradeRequests};
use futures_util::future::join_all;
use orders::Outcome;
use serde::Serialize;
use synod_api::errors::{
    CANNOT_TRADE, Fault, INSUFFICIENT, KEY_USED, NO_ROUTE, NOTHING_SAID, OUTCOME_UNKNOWN,
    SELF_TRADE, TRADE_EXPIRED, TRADE_REFUSED, UNKNOWN_NODE, WRONG_NODE,
};
use synod_api::types::{Trade, TradeEnd, TradeStatus};
use synod_ledger::TradeDecision;
use synod_wire::TradeId;
use synod_wire::trade::BadTradeId;

/// Bytes to reserve for each trade in a response.
const ROW_LEN: usize = 512;

/// Refuses a request whose parameter `node` names another node. A node trades only its own credits.
///
/// The name is in the query, because an earlier release refuses an unknown parameter, but would ignore a header.
fn check_addressee(backend: &Shared, uri: &Uri) -> Result<(), Problem> {
    let Some(named) = Parameters::of(uri)?.single("node", synod_input::integer)? else {
        return Ok(());
    };
    match backend.boot().token {
        Token(own) if own == named => Ok(()),
        Token(own) => Err(Problem::of(&WRONG_NODE).detail(format!(
            "The request is in the name of node {named}, but has reached node {own}. Nothing was done."
        ))),
    }
}

pub(super) async fn offer(
    State(backend): State<Shared>,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    check_addressee(&backend, &uri)?;
    let requests = trade::read(&body, &headers)?;
    match requests {
        TradeRequests::One(order) => {
            let (end, before) = backend.trade(order).await?;
            Ok(idempotency::mark_hit(answer(end).into_response(), before))
        }
        TradeRequests::Many(orders) => {
            let outcomes = match Node::of(&backend) {
                Ok(Node(node)) => node.offer_trades(orders).await,
                Err(_) => join_all(orders.into_iter().map(|order| backend.trade(order))).await,
            };
            Ok(list(outcomes))
        }
    }
}

#[derive(Serialize)]
struct List {
    success: bool,
    trades: Vec<Row>,
}

/// The response that the order alone would have had, with its HTTP status as a field.
#[derive(Serialize)]
#[serde(untagged)]
enum Row {
    Trade {
        idempotency_hit: bool,
        status: u16,
        success: bool,
        trade: Trade,
    },
    Problem(Value),
}

fn list(outcomes: Vec<Outcome>) -> Response {
    let trades: Vec<Row> = outcomes.into_iter().map(row).collect();
    let success = trades
        .iter()
        .all(|row| matches!(row, Row::Trade { success: true, .. }));
    let mut body = Vec::with_capacity(trades.len() * ROW_LEN);
    serde_json::to_writer(&mut body, &List { success, trades })
        .expect("these types have a JSON form");
    ([(header::CONTENT_TYPE, "application/json")], body).into_response()
}

fn row(outcome: Outcome) -> Row {
    let (end, idempotency_hit) = match outcome {
        Ok((end, before)) => (answer(end), before),
        Err(refused) => (Err(Problem::from(refused)), false),
    };
    match end {
        Ok((status, Json(TradeEnd { success, trade }))) => Row::Trade {
            idempotency_hit,
            status: status.as_u16(),
            success,
            trade,
        },
        Err(problem) => Row::Problem(
            problem
                .with("idempotency_hit", json!(idempotency_hit))
                .body(),
        ),
    }
}

/// `POST /trades/<id>/accept`, `reject` or `cancel`.
pub(super) async fn decide(
    State(backend): State<Shared>,
    uri: Uri,
    path: Result<Path<(String, String)>, PathRejection>,
) -> Result<Json<Value>, Problem> {
    check_addressee(&backend, &uri)?;
    let unknown = |why: &str| {
        Problem::of(&NO_ROUTE).detail(format!(
            "{why}. Use POST /trades/<id>/accept, reject or cancel."
        ))
    };
    let Path((id, decision)) = path.map_err(|why| unknown(&why.body_text()))?;
    let id: TradeId = id
        .parse()
        .map_err(|why: BadTradeId| unknown(&why.to_string()))?;
    let decision = match decision.as_str() {
        "accept" => TradeDecision::Accept,
        "reject" => TradeDecision::Reject,
        "cancel" => TradeDecision::Cancel,
        _ => return Err(unknown("Unknown action")),
    };
    match backend.decide_trade(id, decision).await {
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
                "Cannot sell {}: this node has at most {} left after reservations for pending trades. See GET \
                 /balances.",
                amount.with_unit(),
                available.with_unit()
            )),
            TradeRefused::Unavailable { why, retry_after_s } => not_now(why, retry_after_s),
            TradeRefused::Barred { why } => Self::of(&CANNOT_TRADE).detail(why),
            TradeRefused::OtherOrder { id } => {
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
