//! Balances, trades and the clock as the API shows them, and wishes on their way to the driver.

use super::{Late, NodeBackend};
use crate::driver::commands::{CommandQueue, Progress};
use crate::http::{TRADE_WAIT_MAX, TradeRefused};
use crate::observe::messages;
use crate::observe::status::{LedgerStatus, StatusSnapshot};
use std::sync::Arc;
use std::time::Duration;
use synod_api::types;
use synod_cluster::Health;
use synod_counter::{Engine, State};
use synod_ledger::{
    Accounts, CausalStats, Contradiction, Decision, Declined, OpenTrade, TradeRecord, Wish,
};
use synod_wire::trade::Reply;
use synod_wire::{Offer, Token, Wh};
use tokio::sync::mpsc;

const RETRY_AFTER_S: u64 = 1;
/// From a wish to its offer: a write of the outbox.
const OFFERED_WITHIN: Duration = Duration::from_secs(5);

pub(super) fn balances(node: &NodeBackend, facts: &StatusSnapshot) -> types::Balances {
    let mut shown = types::Balances {
        instance_id: NodeBackend::instance(facts),
        token_id: node.config.token.0,
        ..types::Balances::default()
    };
    let Some(late) = node.late.get() else {
        return shown;
    };
    let name = |token: Token| {
        let view = facts.view.as_ref();
        let member = view.and_then(|view| view.members.iter().find(|m| m.token == token));
        member.map(|m| m.name.clone()).unwrap_or_default()
    };
    late.engine.with_state(|state| {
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
        let reserved = reserved(accounts, &facts.ledger);
        (shown.reserved, shown.reserved_wh) = (reserved.credits(), reserved.0);
        shown.applied_index = state.applied_index;
    });
    shown
}

/// What our own undecided payments keep back. The log may have decided some since the driver has looked.
fn reserved(accounts: &Accounts, ledger: &LedgerStatus) -> Wh {
    let promised = ledger.promised.iter();
    let decided = promised.filter(|(id, _)| accounts.decision(id).is_some());
    decided.fold(ledger.reserved, |kept, (_, wh)| {
        Wh(kept.0.saturating_sub(wh.0))
    })
}

pub(super) fn page(
    late: &Late,
    facts: &StatusSnapshot,
    from: u64,
    limit: u32,
) -> types::TradesPage {
    late.engine.with_state(|state| {
        let all = state.accounts.trades();
        let start = usize::try_from(from).unwrap_or(usize::MAX).min(all.len());
        let end = start.saturating_add(limit as usize).min(all.len());
        let undecided = |trade: &&OpenTrade| state.accounts.decision(&trade.offer.id).is_none();
        types::TradesPage {
            trades: all[start..end].iter().map(decided).collect(),
            open: facts
                .ledger
                .open
                .iter()
                .filter(undecided)
                .map(open)
                .collect(),
            total_trades: all.len() as u64,
            next: (end < all.len()).then_some(end as u64),
            applied_index: state.applied_index,
            ..types::TradesPage::default()
        }
    })
}

pub(super) fn clock(node: &NodeBackend, facts: &StatusSnapshot) -> types::ClockView {
    let ticks = || facts.ledger.clock.iter();
    let applied = |late: &Late| late.engine.with_state(|state| state.applied_index);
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
        buffered: facts.ledger.buffered,
        instance_id: NodeBackend::instance(facts),
        applied_index: node.late.get().map_or(0, applied),
        ..types::ClockView::default()
    }
}

pub(super) fn causal(stats: &CausalStats) -> types::Causal {
    types::Causal {
        delivered: stats.delivered,
        duplicates: stats.duplicates,
        held: stats.held,
        dropped: stats.dropped,
        asked: stats.asked,
        relayed: stats.relayed,
        void: stats.void,
        skipped: stats.skipped,
        refused: super::text_keys(stats.refused.clone()),
    }
}

/// Who contradicts himself, with the proof.
pub(super) fn contradictions(facts: &StatusSnapshot) -> Vec<types::Contradiction> {
    let all = facts.ledger.contradictions.iter();
    let one = |(token, proof): &(Token, Contradiction)| types::Contradiction {
        token_id: token.0,
        incarnation: proof.incarnation.0,
        sequence: proof.sequence,
        what: proof.what.name().to_owned(),
        said: proof.said.each_ref().map(hex::encode),
    };
    all.map(one).collect()
}

/// A wish of this name was offered before: what became of it is told, whatever may be offered now.
pub(super) fn is_known(
    node: &NodeBackend,
    facts: &StatusSnapshot,
    wish: &types::TradeWish,
) -> bool {
    let (Some(name), Some(late)) = (wish.terms.name, node.late.get()) else {
        return false;
    };
    let me = node.config.token;
    let decided = |state: &State| state.accounts.named(me, name).is_some();
    let ours = |offer: &Offer| offer.id.proposer == me && offer.terms.name == Some(name);
    late.engine.with_state(decided) || facts.ledger.open.iter().any(|trade| ours(&trade.offer))
}

/// Whom a trade may name: members that are heard, and this node itself.
pub(super) fn active(node: &NodeBackend, facts: &StatusSnapshot) -> Vec<u64> {
    let heard = facts
        .peers
        .iter()
        .filter(|(_, peer)| peer.health != Health::Failed);
    let mut tokens: Vec<u64> = heard.map(|(token, _)| token.0).collect();
    tokens.push(node.config.token.0);
    tokens.sort_unstable();
    tokens
}

pub(super) async fn trade(
    desk: Arc<CommandQueue>,
    engine: Option<Engine>,
    active: Vec<u64>,
    asked: types::TradeWish,
) -> Result<(types::TradeEnd, bool), TradeRefused> {
    let wish = Wish {
        side: asked.side,
        with: Token(asked.with),
        amount: asked.amount,
        terms: asked.terms,
    };
    let unavailable = |why: &str| TradeRefused::Unavailable {
        why: why.to_owned(),
        retry_after_s: RETRY_AFTER_S,
    };
    let mut progress = desk
        .trade(wish)
        .ok_or_else(|| unavailable("this node is shutting down, or its trade queue is full"))?;
    let first = tokio::time::timeout(OFFERED_WITHIN, progress.recv()).await;
    let offer = match first {
        Ok(Some(Progress::Offered(offer))) => offer,
        Ok(Some(Progress::Declined(why))) => return Err(declined(why, active)),
        Ok(Some(Progress::Decided(record))) => return Ok((decided(&record).into(), false)),
        Ok(Some(Progress::AskedBefore(offer))) if wish.is_of(&offer) => {
            let patience = if asked.wait {
                TRADE_WAIT_MAX
            } else {
                Duration::ZERO
            };
            let record = tokio::time::timeout(patience, ending(engine, &offer)).await;
            let record = record.ok().flatten();
            let trade = record.map_or_else(|| offered(&offer), |record| decided(&record));
            return Ok((trade.into(), true));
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
    let trade = match ended {
        Ok(Some(record)) => decided(&record),
        Ok(None) | Err(_) => offered(&offer),
    };
    Ok((trade.into(), false))
}

/// When the log has decided this wish, under whatever id; none = the engine stops.
async fn ending(engine: Option<Engine>, offer: &Offer) -> Option<TradeRecord> {
    let engine = engine?;
    loop {
        let (applied, record) = engine.with_state(|state| {
            let record = state.accounts.ending(offer).copied();
            (state.applied_index, record)
        });
        if record.is_some() {
            return record;
        }
        engine.applied(applied + 1, TRADE_WAIT_MAX).await.ok()?;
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
        Declined::Muted | Declined::NotListed | Declined::Busy(_) => TradeRefused::Unavailable {
            why: why.to_string(),
            retry_after_s: RETRY_AFTER_S,
        },
    }
}

fn offered(offer: &Offer) -> types::Trade {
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

fn decided(record: &TradeRecord) -> types::Trade {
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

    /// Whoever hears of a trade's end may look before the driver has.
    #[test]
    fn what_the_log_has_decided_keeps_nothing_back() {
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
