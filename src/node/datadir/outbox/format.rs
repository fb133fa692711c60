//! The lines of the outbox file. The first is a JSON list of requests, and each further one is a [`Change`].
//!
//! A line ends with a checksum, or a flipped digit would make the node offer a trade that nobody asked for. It is written
//! as spaces and tabs, which earlier releases skip.

use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use synod_ledger::{Intent, Order};
use synod_wire::terms::{Note, OrderKey, Price};
use synod_wire::trade::Side;
use synod_wire::{Incarnation, Offer, Terms, Token, TradeId, Wh};

/// The ascending positions to remove, and the requests to append in either form.
#[derive(Deserialize)]
struct Change(Vec<usize>, Vec<Intent>, #[serde(default)] Vec<Row>);

/// An offered request in a fifth of the bytes.
#[derive(Serialize, Deserialize)]
struct Row(
    (Token, Incarnation, u64),
    Side,
    Token,
    Wh,
    u64,
    Option<(Incarnation, u64)>,
    (Option<Price>, Note, Option<OrderKey>),
    bool,
);

impl Row {
    fn of(intent: &Intent) -> Option<Self> {
        let offer = intent
            .offered
            .as_ref()
            .filter(|offer| intent.order.is_of(offer))?;
        let (id, terms) = (offer.id, &offer.terms);
        Some(Self(
            (id.proposer, id.incarnation, id.sequence),
            offer.side,
            offer.with,
            offer.amount,
            offer.expires_ms,
            offer.first,
            (terms.price, terms.note, terms.name),
            intent.cancelled,
        ))
    }

    fn into_intent(self) -> Intent {
        let Self(id, side, with, amount, expires_ms, first, (price, note, name), cancelled) = self;
        let ((proposer, incarnation, sequence), terms) = (id, Terms { price, note, name });
        let offer = Offer {
            id: TradeId {
                proposer,
                incarnation,
                sequence,
            },
            side,
            with,
            amount,
            expires_ms,
            first,
            terms,
        };
        Intent {
            order: Order {
                side,
                with,
                amount,
                terms,
            },
            offered: Some(offer),
            cancelled,
        }
    }
}

/// Serializes rows one by one, because a list of them is large.
struct Rows<'a>(&'a [Intent]);

impl Serialize for Rows<'_> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().filter_map(Row::of))
    }
}

fn line(value: &impl Serialize) -> serde_json::Result<Vec<u8>> {
    let mut bytes = serde_json::to_vec(value)?;
    bytes.extend(checksum(&bytes));
    bytes.push(b'\n');
    Ok(bytes)
}

fn checksum(json: &[u8]) -> [u8; 24] {
    let digest = Sha256::digest(json);
    std::array::from_fn(|at| b" \t"[usize::from(digest[at] & 1)])
}

fn parse_line<T: DeserializeOwned>(line: &[u8]) -> serde_json::Result<T> {
    let (json, found) = line.split_at(line.trim_ascii_end().len());
    // Earlier releases wrote no checksum.
    match found.is_empty() || found == checksum(json) {
        true => serde_json::from_slice(json),
        false => Err(serde_json::Error::custom(
            "a line does not match its checksum",
        )),
    }
}

/// The start of a file.
pub(super) fn list(intents: &[Intent]) -> serde_json::Result<Vec<u8>> {
    Ok([line(&[(); 0])?, change(&[], intents)?].concat())
}

pub(super) fn change(gone: &[usize], new: &[Intent]) -> serde_json::Result<Vec<u8>> {
    let has_row = |intent: &Intent| {
        intent
            .offered
            .as_ref()
            .is_some_and(|offer| intent.order.is_of(offer))
    };
    match new.iter().all(has_row) {
        true => line(&(gone, [(); 0], Rows(new))),
        false => line(&(gone, new)),
    }
}

pub(super) fn parse(bytes: &[u8]) -> serde_json::Result<Vec<Intent>> {
    let mut lines = bytes.split(|byte| *byte == b'\n');
    // An earlier version wrote only this list, without a line break.
    let mut intents: Vec<Intent> = parse_line(lines.next().unwrap_or_default())?;
    while let Some(line) = lines.next() {
        let Change(gone, new, rows) = match parse_line(line) {
            Ok(change) => change,
            // A power failure leaves zeros, even before a complete line. Nothing after them was synced.
            Err(_) if line.contains(&0) => break,
            Err(why) if lines.any(|it| parse_line::<Change>(it).is_ok()) => return Err(why),
            Err(_) => break,
        };
        if !gone.is_empty() {
            let mut places = 0..;
            intents.retain(|_| {
                places
                    .next()
                    .is_some_and(|place| gone.binary_search(&place).is_err())
            });
        }
        intents.extend(
            new.into_iter()
                .chain(rows.into_iter().map(Row::into_intent)),
        );
    }
    Ok(intents)
}
