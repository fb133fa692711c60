//! The lines that users of the prototype watch for, each behind `Node N: `; where we know more (a term, a message's
//! number) it stands behind the prototype's words. Ours stand beside them.

use synod_cluster::{CallRefusal, Loss, Notice};
use synod_ledger::{Decision, News, OFFER_TTL_MAX_MS, TradeRecord, Word};
use synod_wire::trade::{Reply, Side};
use synod_wire::{Offer, Token, TradeId, Wh};

/// How loud a line is in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loudness {
    /// Something is wrong.
    Warn,
    /// Worth knowing.
    Info,
    /// In the log file only.
    Debug,
}

/// What a notice of the cluster says; `leader` is whom the highest term names.
#[expect(clippy::too_many_lines, reason = "a line for each notice")]
pub fn of_cluster(leader: Option<Token>, notice: &Notice) -> (Loudness, String) {
    use Loudness::{Info, Warn};
    match notice {
        Notice::Suspected(token) => (
            Warn,
            format!("Node {token} SUSPECTED (missed heartbeat timeout)"),
        ),
        Notice::Failed(token) => (
            Warn,
            format!("Node {token} FAILED (sustained heartbeat absence)"),
        ),
        Notice::Alive(token) => (Info, format!("Node {token} ALIVE")),
        Notice::Left(token) => (Info, format!("Node {token} LEFT")),
        Notice::OlderDisk {
            token,
            expected,
            found,
        } => (
            Warn,
            format!(
                "Node {token} restarted with an older disk, or an empty one: its log ends at entry {}, its boot before had {}; it \
                 stays muted until the leader has brought it up to date",
                found.index, expected.index
            ),
        ),
        Notice::CannotPay(term) => (
            Warn,
            format!(
                "elected for term {term}, and cannot pay for the transaction: whoever can hands the ballots in; give this node gas \
                 (synod contract fund)"
            ),
        ),
        Notice::Pays { term, candidate } => (
            Info,
            format!("pays for the election of Node {candidate}, term {term}"),
        ),
        Notice::LeaderGone(term) if leader.is_some() => (
            Warn,
            format!("LEADER FAILED - triggering election for term {term}"),
        ),
        Notice::LeaderGone(term) => (
            Info,
            format!("the office is vacant - triggering election for term {term}"),
        ),
        Notice::Candidate(term) => (
            Info,
            format!("No higher-priority nodes, declaring self as coordinator for term {term}"),
        ),
        Notice::Leading(term) => (Info, format!("COORDINATOR for term {term}")),
        Notice::Unmuted(term) => (
            Info,
            format!("caught up with term {term}: votes, signs and answers again"),
        ),
        Notice::Synchronized { leader, members } => {
            let known: Vec<u64> = members.iter().map(|token| token.0).collect();
            let text = format!("State synchronized - coordinator={leader}, known_nodes={known:?}");
            (Info, text)
        }
        Notice::ElectionCalled(term) => (Info, format!("Election called for term {term}")),
        Notice::CallRefused(why) => (Warn, format!("No election: {}", refusal(*why))),
        Notice::HandsOver { term, to } if leader == Some(*to) => (
            Info,
            format!("Node {to} stands again - election for term {term}"),
        ),
        Notice::HandsOver { term, to } => (
            Info,
            format!("handing over to Node {to} - election for term {term}"),
        ),
        Notice::ColdStart(term) => (
            Warn,
            format!("no unmuted majority is left: voting by disk for term {term} (cold start)"),
        ),
        Notice::Lost(loss) => (Warn, lost(*loss)),
        Notice::NoLog(term) => (
            Warn,
            format!(
                "elected for term {term} after a restart with an empty disk: the log is lost or was never born; \
                 restart a node that still holds it"
            ),
        ),
    }
}

/// Behind the state of a node that may not trade.
pub const CLOSED: &str = "; it was cut off for so long that the log has closed what it says in the ledger: to trade again it begins anew, as soon as enough others are well";
/// After a full disk.
pub const ROOM: &str = "there is room on the disk again: the log goes on";

/// What ends a silence of the chain in which nobody leads, and what works until then.
pub const UNLED: &str = "start the chain, or correct --rpc: until then nobody can be elected, and this node is read-only";

/// What a node is while its disk is full.
pub fn full(why: &str) -> String {
    format!(
        "read-only, because the disk is full ({why}): reads are answered with what is applied here, others lead, and all goes on by itself when there is room"
    )
}

/// To an owner who accepts a loss that is none.
pub const NOTHING_LOST: &str = "nothing waits for an owner here: it is asked for at a node that has restarted and whose /status names synod recover, when most members cannot elect by their disks";
/// To one whose word counts.
pub const LOSS_ACCEPTED: &str =
    "its owner lets this node vote although something of the log may be lost, until somebody leads";
/// When that is not enough.
pub const LOSS_WAITS: &str = "its owner accepts that something of the log may be lost; waits for the owners of as many nodes as make a majority. If no member has a log any more, \
     all that have a seat must be here before another one begins: end the seat of a machine that is gone (synod contract deactivate)";

/// Why nobody is elected after a cold start, and what ends that.
pub fn lost(loss: Loss) -> String {
    let what = match loss {
        Loss::NoLog => {
            "this node has lost its log, and too few others are there with theirs".to_owned()
        }
        Loss::Short { found } => format!(
            "most members had more of the log when they elected last than anybody here, where it ends at entry {found}: the disks are old copies"
        ),
    };
    format!(
        "{what}; start the members that still have their disks; only if those are lost for good, the owner lets this node go on without: synod recover"
    )
}

fn refusal(why: CallRefusal) -> &'static str {
    match why {
        CallRefusal::Muted => "this node is muted after its restart",
        CallRefusal::NotAVoter => "only seated members with a live registration may call one",
        CallRefusal::TooSoon => {
            "one was held a moment ago, or is under way; try again in some seconds"
        }
        CallRefusal::ChainSilent => "the chain cannot be read, so none could end",
        CallRefusal::NoAnswer => {
            "the leader did not hand over in time; it hears each member once in a while, try again or ask at another node"
        }
    }
}

/// What the ledger tells; none = nothing for people.
pub fn of_ledger(me: Token, news: &News) -> Option<(Loudness, String)> {
    use Loudness::{Debug, Info, Warn};
    Some(match news {
        News::Offered { offer, .. } => (
            Debug,
            format!(
                "TRADE_REQUEST {}: {} {} credits, node {}",
                offer.id,
                offer.side.name(),
                offer.amount,
                offer.with
            ),
        ),
        News::Declined { why, .. } => (Debug, format!("a wish was declined: {why}")),
        News::AskedBefore { offer, .. } => (
            Debug,
            format!("a wish was sent again: it is trade {}", offer.id),
        ),
        News::Asks(offer) => (Info, asks(offer)),
        News::Heard(offer) => (Debug, format!("TRADE_REQUEST {} delivered", offer.id)),
        News::Answered(offer, Reply::Accepted) => (
            Debug,
            format!("TRADE_CONFIRM {} delivered: accepted", offer.id),
        ),
        News::Answered(offer, Reply::Refused(why)) => (
            Debug,
            format!("TRADE_CONFIRM {} delivered: {}", offer.id, why.reason()),
        ),
        News::Decided { record, .. } => decided(me, record),
        News::OfferedAnew { void, offer } => (
            Info,
            format!(
                "trade {void} ended with its session: offered again as {}",
                offer.id
            ),
        ),
        News::Void(offer) => (
            Info,
            format!(
                "trade {} is void: it ended with the session that offered it",
                undecided(me, offer)
            ),
        ),
        News::Outdone { offer, by } => (
            Warn,
            format!(
                "trade {} refused: Node {} signed two offers under this number, and the log has decided the other one, of {} credits with Node {}",
                undecided(me, offer),
                offer.id.proposer,
                by.amount,
                by.with
            ),
        ),
        News::HeldBack { from, sequence } => (
            Info,
            format!("Buffering message for causal delivery ({from}:{sequence})"),
        ),
        News::Refused { from, why } => (Warn, format!("refused a message of node {from}: {why}")),
    })
}

fn decided(me: Token, record: &TradeRecord) -> (Loudness, String) {
    let offer = &record.offer;
    match record.decision {
        Decision::Settled if offer.payer() == me => {
            let before = Wh(record.payer_after.0.saturating_add(offer.amount.0));
            (
                Loudness::Info,
                format!(
                    "SELL {} credits to Node {} [{before} -> {}]",
                    offer.amount,
                    offer.payee(),
                    record.payer_after
                ),
            )
        }
        Decision::Settled => {
            let before = Wh(record.payee_after.0.saturating_sub(offer.amount.0));
            (
                Loudness::Info,
                format!(
                    "BUY {} credits from Node {} [{before} -> {}]",
                    offer.amount,
                    offer.payer(),
                    record.payee_after
                ),
            )
        }
        Decision::Refused(why) => (
            Loudness::Warn,
            format!("trade {} refused: {}", undecided(me, offer), why.reason()),
        ),
        Decision::Expired => (
            Loudness::Warn,
            format!(
                "trade {} expired: {}",
                undecided(me, offer),
                expired(record)
            ),
        ),
    }
}

/// Why an expired trade was not confirmed: before its time only what lives for too long ends so, and then a clock is wrong.
pub fn expired(record: &TradeRecord) -> String {
    let (offer, most_s) = (&record.offer, OFFER_TTL_MAX_MS / 1_000);
    match offer.expires_ms.saturating_sub(record.time_ms) / 1_000 {
        0 => "nobody confirmed it in time".to_owned(),
        left_s => format!(
            "by the leader's clock it would live for {left_s} s, and {most_s} s are the most: the clock of Node {} is ahead of the leader's; set the one that is wrong, and offer again",
            offer.id.proposer
        ),
    }
}

/// What its owner hears at once of an offer to somebody silent; the log's word comes later.
pub fn waits(me: Token, offer: &Offer, now_unix_ms: u64) -> (Loudness, String) {
    let left_s = offer.expires_ms.saturating_sub(now_unix_ms).div_ceil(1_000);
    let text = format!(
        "trade {} waits: Node {} does not answer; the offer lives until {} UTC ({left_s} s)",
        undecided(me, offer),
        offer.with,
        time_of_day(offer.expires_ms)
    );
    (Loudness::Warn, text)
}

/// To the owner of whom the trade is offered to.
fn asks(offer: &Offer) -> String {
    let (id, amount, from) = (offer.id, offer.amount, offer.id.proposer);
    let what = match offer.side {
        Side::Sell => format!("wants to sell you {amount} credits"),
        Side::Buy => format!("wants to buy {amount} credits of you"),
    };
    let price = offer.terms.price;
    let price = price.map_or(", no price".to_owned(), |price| format!(" at {price}"));
    // in quotes, which it cannot hold: no note passes for a price
    let note = Some(offer.terms.note).filter(|note| !note.as_str().is_empty());
    let note = note.map_or(String::new(), |note| format!(", note {note:?}"));
    format!(
        "Node {from} {what}{price}{note}: accept {id}, or reject {id}, until {} UTC",
        time_of_day(offer.expires_ms)
    )
}

/// To whoever takes an offer back while the disk takes nothing.
pub const CANCELLED_IN_MEMORY: &str = "the offer is not taken back for good yet: the disk does not take it (make room if it is full). It is taken back as soon as it does; if this \
     node restarts before, it makes the offer again";
/// To whoever says something of a trade in a cluster of too many members.
pub const NO_ROOM_TO_SAY: &str = "nothing was said: more members trade than a clock has room for";

/// That a word went out.
pub fn said(id: TradeId, word: Word) -> String {
    let what = match word {
        Word::Accept => "accepted",
        Word::Reject => "rejected",
        Word::Cancel => "taken back",
    };
    format!("trade {id} is {what}; the log decides")
}

/// `HH:MM:SS`, UTC.
pub(crate) fn time_of_day(unix_ms: u64) -> String {
    let seconds = unix_ms / 1_000 % 86_400;
    let (hours, minutes) = (seconds / 3_600, seconds / 60 % 60);
    format!("{hours:02}:{minutes:02}:{:02}", seconds % 60)
}

/// As its owner typed it: `1-1-3 (sell 30 to Node 2)`.
fn undecided(me: Token, offer: &Offer) -> String {
    let (id, amount) = (offer.id, offer.amount);
    if offer.id.proposer != me {
        return format!("{id} of Node {}", offer.id.proposer);
    }
    match offer.side {
        Side::Sell => format!("{id} (sell {amount} to Node {})", offer.with),
        Side::Buy => format!("{id} (buy {amount} from Node {})", offer.with),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_wire::Incarnation;

    #[test]
    fn an_offer_that_is_not_answered_says_for_whom_it_waits_until_when_and_whose_clock_is_wrong() {
        let id = TradeId {
            proposer: Token(1),
            incarnation: Incarnation(1),
            sequence: 3,
        };
        let offer = Offer {
            id,
            side: Side::Sell,
            with: Token(2),
            amount: Wh(2_500),
            // 2026-11-21 23:59:59
            expires_ms: 1_795_305_599_000,
            first: None,
            terms: synod_wire::Terms::default(),
        };
        assert_eq!(
            waits(Token(1), &offer, 1_795_305_569_500).1,
            "trade 1-1-3 (sell 2.5 to Node 2) waits: Node 2 does not answer; the offer lives until 23:59:59 UTC (30 s)"
        );
        let mut record = TradeRecord {
            offer,
            decision: Decision::Expired,
            index: 9,
            root: synod_wire::Hash::ZERO,
            time_ms: offer.expires_ms + 1,
            payer_after: Wh(0),
            payee_after: Wh(0),
        };
        assert_eq!(expired(&record), "nobody confirmed it in time");
        // 20 minutes ahead
        record.time_ms = offer.expires_ms - 1_230_000;
        for me in [1, 2] {
            let (_, text) = decided(Token(me), &record);
            for part in ["1230 s", "600 s", "clock of Node 1 is ahead"] {
                assert!(text.contains(part), "{part} in {text}");
            }
        }
    }
}
