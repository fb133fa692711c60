//! Reads the body of `POST /trades`: one trade request, or an array of them.

use crate::http::request::body::{Field, Object, decode, not_json};
use crate::http::request::idempotency;
use axum::http::HeaderMap;
use serde_json::json;
use serde_json::value::RawValue;
use std::fmt::Display;
use synod_api::errors::{BAD_AMOUNT, BAD_TRADE, BODY_REFUSED};
use synod_api::problem::Problem;
use synod_api::types::TradeOrder;
use synod_wire::terms::{Note, OrderKey, Price};
use synod_wire::trade::Side;
use synod_wire::{Terms, Wh};

/// Bytes of one request. The longest note takes 1,536 if JSON escapes every character.
pub(crate) const REQUEST_LEN_MAX: usize = 2 << 10;
/// Requests in an array.
pub(crate) const BATCH_LEN_MAX: usize = 64;
const FIELDS: &[&str] = &[
    "type",
    "with",
    "amount",
    "amount_wh",
    "price",
    "note",
    "key",
    "wait",
];
const USAGE: &str = concat!(
    r#"A trade request looks like {"type":"sell","with":2,"amount":2.5}. "#,
    r#"Use "amount" for credits or "amount_wh" for watt-hours. "#,
    r#"Optional fields: "price", "note", "key", "wait"."#
);

#[expect(
    clippy::large_enum_variant,
    reason = "a box would cost an allocation for each trade"
)]
pub(crate) enum TradeRequests {
    One(TradeOrder),
    Many(Vec<TradeOrder>),
}

impl TradeRequests {}

/// One invalid request rejects the whole array. Each request has its own key, so that it can be retried alone.
pub(crate) fn read(body: &[u8], headers: &HeaderMap) -> Result<TradeRequests, Problem> {
    let body = decode(body).map_err(bad)?;
    if !body.trim_ascii_start().starts_with('[') {
        return one(&body, headers).map(TradeRequests::One);
    }
    if headers.contains_key(idempotency::HEADER) {
        return Err(idempotency::bad(
            "The Idempotency-Key header cannot be used with an array. Put \"key\" in each request instead.",
        ));
    }
    let all: Vec<&RawValue> = serde_json::from_str(&body).map_err(|why| bad(not_json(&why)))?;
    if !(1..=BATCH_LEN_MAX).contains(&all.len()) {
        return Err(bad(format!(
            "An array must have 1 to {BATCH_LEN_MAX} requests, but this one has {}",
            all.len()
        )));
    }
    let orders = (1..).zip(&all).map(|(position, order)| {
        one(order.get(), headers).map_err(|problem| problem.with("wish", json!(position)))
    });
    orders.collect::<Result<_, _>>().map(TradeRequests::Many)
}

fn bad(why: impl Display) -> Problem {
    Problem::of(&BAD_TRADE).detail(format!("{why}. {USAGE}"))
}

fn one(text: &str, headers: &HeaderMap) -> Result<TradeOrder, Problem> {
    if text.len() > REQUEST_LEN_MAX {
        return Err(Problem::of(&BODY_REFUSED).detail(format!(
            "A trade request may have at most {REQUEST_LEN_MAX} bytes, but this one has {}.",
            text.len()
        )));
    }
    let fields = Object::parse(text, FIELDS).map_err(bad)?;
    let side = fields.required("type").and_then(side).map_err(bad)?;
    let with = fields.required("with").and_then(Field::integer);
    let with = with.map_err(bad)?;
    let amount = amount(&fields)?;
    let key = fields.non_null("key").map(Field::string).transpose();
    let key = idempotency::key(headers, key.map_err(bad)?)?;
    let price = fields.non_null("price").map(price).transpose();
    let note = fields.non_null("note").map(Field::string).transpose();
    let note = Note::from_line(&note.map_err(bad)?.unwrap_or_default());
    let wait = fields.non_null("wait").map_or(Ok(true), Field::boolean);
    Ok(TradeOrder {
        side,
        with,
        amount,
        terms: Terms {
            price: price.map_err(bad)?,
            note: note.map_err(|why| Problem::of(&BAD_TRADE).detail(format!("{why}.")))?,
            name: key.as_deref().map(OrderKey::of),
        },
        wait: wait.map_err(bad)?,
    })
}

fn side(field: Field<'_>) -> Result<Side, String> {
    match synod_input::word(&field.text()).as_str() {
        "sell" => Ok(Side::Sell),
        "buy" => Ok(Side::Buy),
        _ => Err(field.invalid("write sell or buy")),
    }
}

fn price(field: Field<'_>) -> Result<Price, String> {
    // A spreadsheet's "4.200" may mean 4200. No price that the API returns has this form.
    let text = field.text();
    let may_be_thousands = text.split_once('.').is_some_and(|(whole, fraction)| {
        whole != "0" && fraction.len() == 3 && fraction.ends_with('0')
    });
    if may_be_thousands && field.string().is_ok() {
        return Err(
            field.invalid("the point could mark thousands; leave out the point or the last 0")
        );
    }
    let remedy = "write a number above 0 with at most nine decimals, such as 4.20";
    Price::from_decimal(&text).ok_or_else(|| field.invalid(remedy))
}

fn amount(fields: &Object<'_>) -> Result<Wh, Problem> {
    let amount = match (fields.non_null("amount"), fields.non_null("amount_wh")) {
        (Some(credits), None) => credits.text().parse::<Wh>().map_err(|why| why.to_string()),
        (None, Some(wh)) => wh
            .integer()
            .map(Wh)
            .map_err(|why| format!("{why}. Give whole watt-hours; 1000 Wh are one credit")),
        (Some(_), Some(_)) => return Err(bad("Both \"amount\" and \"amount_wh\" are given")),
        (None, None) => return Err(bad("The amount is missing")),
    };
    match amount {
        Ok(Wh(0)) => Err(not_positive()),
        Ok(amount) => Ok(amount),
        Err(why) => Err(Problem::of(&BAD_AMOUNT)
            .error(&why)
            .detail(format!("{why}. Write a positive amount without a sign."))),
    }
}

pub(crate) fn not_positive() -> Problem {
    Problem::of(&BAD_AMOUNT)
        .error("the amount must be positive")
        .detail("The amount is 0. Offer more than 0 credits.")
}
