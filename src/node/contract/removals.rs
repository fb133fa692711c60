//! Remembers which members the contract has removed, and by which transaction, to explain why a trade with one of them
//! failed. It affects only messages.

use std::collections::BTreeMap;
use synod_chain::{Ending, Fate};
use synod_ledger::{Decision, Notification};
use synod_wire::{ChainView, Token};

/// Further removals are not reported.
const REMOVALS_MAX: usize = 256;

#[derive(Default)]
pub(crate) struct Removals(BTreeMap<Token, Removal>);

struct Removal {
    /// The first block that was read without the member.
    block: u64,
    /// `None` until the transaction is found.
    ending: Option<Ending>,
}

impl Removals {
    pub(crate) fn follow(&mut self, before: &ChainView, now: &ChainView) {
        self.0.retain(|token, _| now.member(*token).is_none());
        for token in removed(before, now) {
            if self.0.len() < REMOVALS_MAX {
                let (block, ending) = (now.block.number, None);
                self.0.insert(token, Removal { block, ending });
            }
        }
    }

    /// Records the result of the search for the transaction. Returns the message, unless the member has returned.
    pub(crate) fn learn(&mut self, token: Token, ending: Option<Ending>) -> Option<String> {
        let removal = self.0.get_mut(&token)?;
        removal.ending = ending;
        Some(removal.message(token))
    }

    /// The explanation for a void or expired trade whose counterparty was removed.
    pub(crate) fn why(&self, me: Token, news: &Notification) -> Option<String> {
        let offer = match news {
            Notification::Void(offer) => offer,
            Notification::Decided { record, .. } if record.decision == Decision::Expired => {
                &record.offer
            }
            _ => return None,
        };
        let proposer = offer.id.proposer;
        let other = if proposer == me { offer.with } else { proposer };
        self.0.get(&other).map(|removal| removal.message(other))
    }
}

impl Removal {
    fn message(&self, token: Token) -> String {
        let Some(Ending { tx, block, fate }) = self.ending else {
            return format!(
                "Node {token} is no longer a member since block {}; the transaction is not known",
                self.block
            );
        };
        let what = match fate {
            Fate::Transferred(to) => format!("its token was transferred to {to}"),
            Fate::Revoked => "its token was revoked".to_owned(),
            Fate::Kept => "its registration was deactivated".to_owned(),
        };
        format!("Node {token} is no longer a member: {what} by transaction {tx} in block {block}")
    }
}

/// The members that are active in `before` and not in `now`.
pub(crate) fn removed<'a>(
    before: &'a ChainView,
    now: &'a ChainView,
) -> impl Iterator<Item = Token> + 'a {
    let listed = before.members.iter().filter(|m| m.active);
    let listed = listed.map(|m| m.token);
    listed.filter(move |token| now.member(*token).is_none())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::{member, view};
    use synod_ledger::TradeRecord;
    use synod_wire::trade::Side;
    use synod_wire::{Address, Hash, Incarnation, Offer, Terms, TradeId, Wh};

    const ME: Token = Token(1);
    const SOLD: Token = Token(2);

    fn offer(proposer: Token, with: Token) -> Offer {
        Offer {
            id: TradeId {
                proposer,
                incarnation: Incarnation(1),
                sequence: 1,
            },
            side: Side::Sell,
            with,
            amount: Wh(1_000),
            expires_ms: 0,
            first: None,
            terms: Terms::default(),
        }
    }

    fn decided(offer: Offer, decision: Decision) -> Notification {
        let record = TradeRecord {
            offer,
            decision,
            index: 1,
            root: Hash::ZERO,
            time_ms: 0,
            payer_after: Wh(0),
            payee_after: Wh(0),
        };
        Notification::Decided {
            ticket: None,
            record,
        }
    }

    #[test]
    fn trade_with_a_sold_member_names_the_sale_transaction() {
        let everybody = view(vec![member(ME, 1), member(SOLD, 1), member(Token(3), 1)]);
        let mut fewer = view(vec![member(ME, 1), member(Token(3), 1)]);
        fewer.block.number = 12;
        let mut removals = Removals::default();
        let theirs = Notification::Void(offer(SOLD, ME));
        let ours = decided(offer(ME, SOLD), Decision::Expired);
        assert_eq!(removals.why(ME, &theirs), None, "it is there");
        removals.follow(&everybody, &fewer);
        let why = removals.why(ME, &theirs).expect("it is gone");
        assert!(
            why.contains("since block 12") && why.contains("not known"),
            "{why}"
        );
        let ending = Ending {
            tx: Hash([0xab; 32]),
            block: 11,
            fate: Fate::Transferred(Address([0x91; 20])),
        };
        let told = removals.learn(SOLD, Some(ending));
        let told = told.expect("it is still gone");
        for part in ["Node 2 ", &"ab".repeat(32), &"91".repeat(20), "block 11"] {
            assert!(told.contains(part), "{part} in {told}");
        }
        for news in [&theirs, &ours] {
            assert_eq!(removals.why(ME, news).as_ref(), Some(&told));
        }
        for other in [
            Notification::Void(offer(Token(3), ME)),
            decided(offer(ME, SOLD), Decision::Settled),
        ] {
            assert_eq!(removals.why(ME, &other), None, "{other:?}");
        }
        removals.follow(&fewer, &everybody);
        assert_eq!(removals.why(ME, &theirs), None, "it is back");
        assert_eq!(removals.learn(SOLD, Some(ending)), None);
    }
}
