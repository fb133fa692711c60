//! Reads of the ledger: `GET /balances`, `/trades`, `/clock` and `/proofs`.

use super::prelude::*;
use crate::observe::messages;
use crate::observe::status::LedgerStatus;
use std::collections::BTreeMap;
use std::ops::Range;
use synod_counter::Alarm;
use synod_ledger::{Accounts, Contradiction, Decision, OpenTrade, TradeRecord};
use synod_wire::trade::Reply;
use synod_wire::{Offer, Wh};

/// Open trades in one page. With the longest notes, the page stays below the 4 MiB that the API client reads.
const OPEN_SHOWN_MAX: usize = 2_048;

pub(super) async fn balances(
    State(backend): State<Shared>,
    ReadBarrier(consistency): ReadBarrier,
) -> Response {
    let mut body = backend.balances();
    body.consistency = consistency;
    etag::json(&body)
}

pub(super) async fn trades(
    State(backend): State<Shared>,
    ReadBarrier(consistency): ReadBarrier,
    Page(from, limit): Page,
    node: Result<Node, Problem>,
) -> Result<Response, Problem> {
    let mut body = match node {
        Ok(Node(node)) => node.trade_page(from, limit).await?,
        Err(_) => backend.trades(from, limit),
    };
    body.consistency = consistency;
    Ok(etag::json(&body))
}

pub(super) async fn clock(
    State(backend): State<Shared>,
    ReadBarrier(consistency): ReadBarrier,
) -> Response {
    let mut body = backend.clock();
    body.consistency = consistency;
    etag::json(&body)
}

pub(super) async fn proofs(State(backend): State<Shared>, Page(from, limit): Page) -> Response {
    etag::json(&backend.proofs(from, limit))
}

impl NodeBackend {
    /// A page of the entries that alarms are about, and who contradicts himself.
    pub(super) fn proofs_from(&self, from: u64, limit: u32) -> types::Proofs {
        let told = |alarm: &&Alarm| !alarm.bytes.is_empty() && alarm.index >= from;
        // the log keeps few, and one entry may raise several
        let mut alarms: BTreeMap<u64, String> = self.with_state(|state| {
            let proofs = state.alarms.iter().filter(told);
            let proofs = proofs.map(|alarm| (alarm.index, hex::encode(&alarm.bytes)));
            proofs.collect()
        });
        let next = alarms.keys().nth(limit as usize).copied();
        if let Some(next) = next {
            drop(alarms.split_off(&next));
        }
        types::Proofs {
            alarms,
            contradictions: contradictions(&self.status.read()),
            next,
        }
    }
}

pub(super) fn balance_sheet(node: &NodeBackend, snapshot: &StatusSnapshot) -> types::Balances {
    let mut shown = types::Balances {
        instance_id: instance_id(snapshot),
        token_id: node.config.token.0,
        ..types::Balances::default()
    };
    let name = |token: Token| {
        let view = snapshot.view.as_ref();
        let member = view.and_then(|view| view.members.iter().find(|m| m.token == token));
        member.map(|m| m.name.clone()).unwrap_or_default()
    };
    node.with_state(|state| {
        let accounts = &state.accounts;
        let balance = |(token, wh): (Token, Wh)| types::Balance {
            token_id: token.0,
            name: name(token),
            balance: wh.credits(),
            balance_wh: wh.0,
        };
        shown.balances = accounts.balances().map(balance).collect();
        let total = Wh(shown.balances.iter().map(|b| b.balance_wh).sum());
        let own = accounts.balance(node.config.token).unwrap_or_default();
        (shown.total, shown.total_wh) = (total.credits(), total.0);
        (shown.balance, shown.balance_wh) = (own.credits(), own.0);
        shown.issued_wh = accounts.issued().0;
        let reserved = reserved(accounts, &snapshot.ledger);
        (shown.reserved, shown.reserved_wh) = (reserved.credits(), reserved.0);
        shown.applied_index = state.log.applied_index;
    });
    shown
}

/// What our own undecided payments keep back. The log may have decided some since the driver has looked.
fn reserved(accounts: &Accounts, ledger: &LedgerStatus) -> Wh {
    let promised = ledger.promised.iter();
    let decided = promised.filter(|(id, _)| accounts.is_decided(id));
    decided.fold(ledger.reserved, |kept, (_, wh)| {
        Wh(kept.0.saturating_sub(wh.0))
    })
}

impl NodeBackend {
    /// The error is 503 if part of the page is on no disk that this node can reach.
    async fn trade_page(&self, from: u64, limit: u32) -> Result<types::TradesPage, Problem> {
        let (mut page, archived) = self.recent_trades(&self.status.read(), from, limit);
        if let Some(log) = self.replica() {
            let records = log.archived_trades(archived).await;
            let records = records.map_err(|why| {
                not_now(format!("{why}. Retry, or ask another node."), RETRY_AFTER_S)
            })?;
            page.trades.splice(..0, records.iter().map(decided));
        }
        Ok(page)
    }

    /// As `trade_page`, for a caller that can neither wait nor fail. Without its block the page is empty, and `next`
    /// stays at `from`.
    pub(super) fn trade_page_now(&self, from: u64, limit: u32) -> types::TradesPage {
        let (mut page, archived) = self.recent_trades(&self.status.read(), from, limit);
        match self.replica().map(|log| log.archived_trades_now(archived)) {
            Some(Ok(records)) => drop(page.trades.splice(..0, records.iter().map(decided))),
            Some(Err(_)) => (page.trades, page.next) = (Vec::new(), Some(from)),
            None => {}
        }
        page
    }

    /// The part of a page that is in memory, and the positions that go before it.
    pub(super) fn recent_trades(
        &self,
        snapshot: &StatusSnapshot,
        from: u64,
        limit: u32,
    ) -> (types::TradesPage, Range<u64>) {
        self.with_state(|state| {
            let accounts = &state.accounts;
            let (first, total) = (accounts.first_position(), accounts.trades_total());
            let positions = from.min(total)..from.saturating_add(limit.into()).min(total);
            let place = |at: u64| usize::try_from(at.saturating_sub(first)).unwrap_or(usize::MAX);
            let recent = &accounts.trades()[place(positions.start)..place(positions.end)];
            let undecided = |trade: &&OpenTrade| !accounts.is_decided(&trade.offer.id);
            let pending = shown_open(
                self.config.token,
                snapshot.ledger.open.iter().filter(undecided).collect(),
            );
            let page = types::TradesPage {
                trades: recent.iter().map(decided).collect(),
                open: pending.into_iter().map(open).collect(),
                total_trades: total,
                next: (positions.end < total).then_some(positions.end),
                applied_index: state.log.applied_index,
                ..types::TradesPage::default()
            };
            (page, positions.start..positions.end.min(first))
        })
    }
}

/// Of too many open trades, keeps those that need the owner's answer, and then this node's offers.
fn shown_open(me: Token, mut open: Vec<&OpenTrade>) -> Vec<&OpenTrade> {
    if open.len() > OPEN_SHOWN_MAX {
        open.sort_by_key(|trade| (!trade.asks, trade.offer.id.proposer != me));
        open.truncate(OPEN_SHOWN_MAX);
        open.sort_by_key(|trade| trade.offer.id);
    }
    open
}

pub(super) fn vector_clock(node: &NodeBackend, snapshot: &StatusSnapshot) -> types::ClockView {
    let ticks = || snapshot.ledger.clock.iter();
    types::ClockView {
        clock: ticks()
            .map(|(token, tick)| (token.0, tick.sequence))
            .collect(),
        entries: ticks()
            .map(|(token, tick)| types::ClockEntry {
                token_id: token.0,
                incarnation: tick.incarnation.0,
                sequence: tick.sequence,
            })
            .collect(),
        buffered: snapshot.ledger.buffered,
        instance_id: instance_id(snapshot),
        applied_index: node.with_state(|state| state.log.applied_index),
        ..types::ClockView::default()
    }
}

fn contradictions(snapshot: &StatusSnapshot) -> Vec<types::Contradiction> {
    let all = snapshot.ledger.contradictions.iter();
    let one = |(token, proof): &(Token, Contradiction)| types::Contradiction {
        token_id: token.0,
        incarnation: proof.incarnation.0,
        sequence: proof.sequence,
        what: proof.what.name().to_owned(),
        said: proof.statements.each_ref().map(hex::encode),
    };
    all.map(one).collect()
}

pub(super) fn offered(offer: &Offer) -> types::Trade {
    types::Trade {
        id: offer.id.to_string(),
        side: offer.side.name().to_owned(),
        proposer: offer.id.proposer.0,
        with: offer.with.0,
        payer: offer.payer().0,
        payee: offer.payee().0,
        amount: offer.amount.credits(),
        amount_wh: offer.amount.0,
        price: offer.terms.price.map(|price| price.to_string()),
        note: Some(offer.terms.note.as_str().to_owned()).filter(|note| !note.is_empty()),
        status: types::TradeStatus::Open,
        ..types::Trade::default()
    }
}

fn open(trade: &OpenTrade) -> types::Trade {
    let (status, reason) = match trade.reply {
        None => (types::TradeStatus::Open, None),
        Some(Reply::Accepted) => (types::TradeStatus::Confirmed, None),
        Some(Reply::Refused(why)) => (types::TradeStatus::Open, Some(why.reason().to_owned())),
    };
    types::Trade {
        status,
        reason,
        asks_you: trade.asks,
        ..offered(&trade.offer)
    }
}

pub(super) fn decided(record: &TradeRecord) -> types::Trade {
    let (status, reason) = match record.decision {
        Decision::Settled => (types::TradeStatus::Settled, None),
        Decision::Refused(why) => (types::TradeStatus::Refused, Some(why.reason().to_owned())),
        Decision::Expired => (types::TradeStatus::Expired, Some(messages::expired(record))),
    };
    types::Trade {
        status,
        reason,
        index: Some(record.index),
        root: Some(record.root.to_string()),
        timestamp: Some(record.time_ms as f64 / 1_000.0),
        payer_balance_wh: Some(record.payer_after.0),
        payee_balance_wh: Some(record.payee_after.0),
        ..offered(&record.offer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_ledger::{Session, Settlement};
    use synod_wire::trade::Side;
    use synod_wire::{ClusterId, Hash, Incarnation, SessionKey, Terms, TradeId};

    /// A client that learns of a trade's end may ask before the driver has seen it.
    #[test]
    fn decided_offers_reserve_no_credits() {
        let (cluster, incarnation) = (ClusterId(Hash([1; 32])), Incarnation(1));
        let key = SessionKey::from_bytes(&[7; 32]).unwrap();
        let session = Session {
            incarnation,
            key: key.public(),
        };
        let mut accounts = Accounts::default();
        accounts.genesis(cluster, Wh(100));
        let members = [Token(1), Token(2)].map(|token| (token, session));
        assert!(accounts.members(members.into_iter()));
        let [ended, open] = [1, 2].map(|sequence| Offer {
            id: TradeId {
                proposer: Token(1),
                incarnation,
                sequence,
            },
            side: Side::Sell,
            with: Token(2),
            amount: Wh(10),
            expires_ms: 1,
            first: None,
            terms: Terms::default(),
        });
        let ledger = LedgerStatus {
            reserved: Wh(25),
            promised: vec![(ended.id, ended.amount), (open.id, open.amount)],
            ..LedgerStatus::default()
        };
        assert_eq!(reserved(&accounts, &ledger), Wh(25));
        let expired = Settlement {
            offer: ended,
            offered: ended.sign(cluster, &key),
            answer: None,
        };
        accounts.settle(1, 2, &expired);
        assert_eq!(reserved(&accounts, &ledger), Wh(15));
    }
}
