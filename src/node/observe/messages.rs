//! The text of messages for the operator. Callers add the `Node N: ` prefix. Keep the first words of a message
//! as they are, because users search for them.

use synod_election::{CallRefusal, Loss, Notice};
use synod_ledger::{Decision, Notification, OFFER_TTL_MAX_MS, TradeDecision, TradeRecord};
use synod_wire::trade::{Reply, Side};
use synod_wire::{Offer, Token, TradeId, Wh};

/// The log level of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// Something is wrong.
    Warn,
    /// Worth knowing.
    Info,
    /// In the log file only.
    Debug,
}

/// The message for a cluster notice. `leader` is the leader of the highest known term.
pub fn of_cluster(leader: Option<Token>, notice: &Notice) -> (Severity, String) {
    let warn = |text: String| (Severity::Warn, text);
    let info = |text: String| (Severity::Info, text);
    match notice {
        Notice::Suspected(token) => {
            warn(format!("Node {token} SUSPECTED (missed heartbeat timeout)"))
        }
        Notice::Failed(token) => warn(format!("Node {token} FAILED (sustained heartbeat absence)")),
        Notice::Alive(token) => info(format!("Node {token} ALIVE")),
        Notice::Left(token) => info(format!("Node {token} LEFT")),
        Notice::OlderDisk {
            token,
            expected,
            found,
        } => warn(format!(
            "Node {token} restarted with an older or empty disk: its log ends at entry {}, but had reached \
             entry {} before. It cannot vote until it has caught up with the leader",
            found.index, expected.index
        )),
        Notice::CannotPay(term) => warn(format!(
            "elected for term {term}, but cannot pay for the election transaction. Another member may submit \
             it. Add gas with synod contract fund"
        )),
        Notice::Pays { term, candidate } => info(format!(
            "paying for the election of Node {candidate}, term {term}"
        )),
        Notice::LeaderGone(term) if leader.is_some() => warn(format!(
            "LEADER FAILED - triggering election for term {term}"
        )),
        Notice::LeaderGone(term) => {
            info(format!("no leader - triggering election for term {term}"))
        }
        Notice::Candidate(term) => info(format!(
            "No higher-priority nodes, declaring self as coordinator for term {term}"
        )),
        Notice::Leading(term) => info(format!("COORDINATOR for term {term}")),
        Notice::Unmuted(term) => info(format!(
            "caught up with term {term}; voting and serving reads again"
        )),
        Notice::Synchronized { leader, members } => {
            let known: Vec<u64> = members.iter().map(|token| token.0).collect();
            let text = format!("State synchronized - coordinator={leader}, known_nodes={known:?}");
            info(text)
        }
        Notice::ElectionCalled(term) => info(format!("Election called for term {term}")),
        Notice::CallRefused(why) => warn(format!("No election: {}", refusal(*why))),
        Notice::HandsOver { term, to } if leader == Some(*to) => {
            info(format!("Node {to} stands for re-election in term {term}"))
        }
        Notice::HandsOver { term, to } => info(format!(
            "handing over to Node {to} - election for term {term}"
        )),
        Notice::ColdStart(term) => warn(format!(
            "cold start: too few voters are up to date, so this node votes in term {term} using the log on its disk"
        )),
        Notice::Lost(loss) => warn(lost(*loss)),
        Notice::NoLog(term) => warn(format!(
            "elected for term {term}, but restarted with an empty disk: the log is lost or was never created. \
             Start a node that still has the log"
        )),
    }
}

/// Appended to the status of a node that may not trade.
pub const CLOSED: &str = "; its trading session was closed because it was unreachable for too long. It will \
    restart to trade again once enough other nodes are healthy";
/// After a full disk.
pub const ROOM: &str = "disk space is available again; writes have resumed";

/// The remedy when the chain is unreachable and there is no leader.
pub const UNLED: &str = "Start the chain, or correct --rpc. Until then, no leader can be elected and this node is \
    read-only.";

/// The status of a node whose disk is full.
pub fn full(why: &str) -> String {
    format!(
        "read-only because the disk is full ({why}). This node serves local reads and cannot be the leader. It \
         resumes automatically when space is freed"
    )
}

/// The reply to `synod recover` when no recovery is pending.
pub const NOTHING_LOST: &str = "no recovery is pending on this node. Run synod recover only on a restarted node \
    whose /status asks for it";
/// The reply when the owner's consent lets this node vote.
pub const LOSS_ACCEPTED: &str =
    "the owner accepted possible data loss; this node may vote until a leader is elected";
/// The reply when other owners must consent too.
pub const LOSS_WAITS: &str = "the owner accepted possible data loss; waiting for the owners of a majority of nodes \
    to do the same. If all disks are old copies, include the node with the longest log. If no member has a log, every \
    voter must be online before a new log starts. Remove a voter that is permanently lost with \
    synod contract deactivate";

/// Why no leader is elected after a cold start, and the remedy.
pub fn lost(loss: Loss) -> String {
    let what = match loss {
        Loss::NoLog => {
            "this node has lost its log, and too few nodes with a log are online".to_owned()
        }
        Loss::Short { found } => format!(
            "the disks are out of date: the longest log online ends at entry {found}, but a majority had more \
             entries at the last election"
        ),
    };
    format!(
        "{what}. Start the members that still have their disks. If all disks are permanently lost or older than a \
         backup, first restore the backup onto empty disks with synod deploy --restore or synod snapshot restore. As a \
         last step, the owner can accept the data loss with synod recover"
    )
}

/// Replaces [`lost`] on a node whose log is from a backup.
pub(crate) const HOLDS_BACKUP: &str = "this node lost its log, and now holds a backup. Start any member that still has \
    a newer disk. If there is none, the owners can accept the loss of all later writes with synod recover, beginning \
    with this node";

/// Precedes [`HOLDS_BACKUP`], while the node could still refuse `synod recover`.
pub(crate) const BACKUP_WAITS: &str =
    "the backup is in place. Start the other nodes, and wait until this status names the next step";

/// Replaces [`lost`] on a node whose peer has a log. Heartbeats do not say whether that log is from a backup.
pub(crate) fn lost_beside(peer: Token, index: u64) -> String {
    format!(
        "this node has lost its log, and too few nodes with a log are online. Node {peer} has one that ends at entry \
         {index}. Start the members that still have their disks. If a backup has later entries, follow docs/cluster/recover.md \
         first. As a last step, the owner can accept the data loss with synod recover"
    )
}

pub(crate) fn sentence(clause: &str) -> String {
    let mut rest = clause.chars();
    let first = rest.next().into_iter().flat_map(char::to_uppercase);
    first.chain(rest).chain(['.']).collect()
}

fn refusal(why: CallRefusal) -> &'static str {
    match why {
        CallRefusal::Muted => "this node is recovering from a restart and cannot vote yet",
        CallRefusal::NotAVoter => {
            "only voting members with a valid registration can call an election"
        }
        CallRefusal::TooSoon => {
            "an election is in progress or has just finished; try again in a few seconds"
        }
        CallRefusal::ChainSilent => "the chain is unreachable, so an election cannot complete",
        CallRefusal::NoAnswer => {
            "the leader did not hand over in time; try again, or use another node"
        }
    }
}

/// The message for a ledger notification, if it has one.
pub fn of_ledger(me: Token, notification: &Notification) -> Option<(Severity, String)> {
    let warn = |text: String| (Severity::Warn, text);
    let info = |text: String| (Severity::Info, text);
    let debug = |text: String| (Severity::Debug, text);
    Some(match notification {
        Notification::Offered { offer, .. } => debug(format!(
            "TRADE_REQUEST {}: {} {}, node {}",
            offer.id,
            offer.side.name(),
            offer.amount.with_unit(),
            offer.with
        )),
        Notification::Declined { why, .. } => debug(format!("trade request declined: {why}")),
        Notification::AskedBefore { offer, .. } => {
            debug(format!("trade request is a retry of trade {}", offer.id))
        }
        Notification::Asks(offer) => info(asks(offer)),
        Notification::Heard(offer) => debug(format!("TRADE_REQUEST {} delivered", offer.id)),
        Notification::Answered(offer, Reply::Accepted) => {
            debug(format!("TRADE_CONFIRM {} delivered: accepted", offer.id))
        }
        Notification::Answered(offer, Reply::Refused(why)) => debug(format!(
            "TRADE_CONFIRM {} delivered: {}",
            offer.id,
            why.reason()
        )),
        Notification::Decided { record, .. } => decided(me, record),
        Notification::OfferedAnew { void, offer } => info(format!(
            "trade {void} was dropped when its session ended; offered again as {}",
            offer.id
        )),
        Notification::Void(offer) => info(format!(
            "trade {} is void: the session that offered it has ended",
            describe(me, offer)
        )),
        Notification::Outdone { offer, by } => warn(format!(
            "trade {} refused: Node {} signed two offers with this id, and the other one ({} with Node \
             {}) was committed",
            describe(me, offer),
            offer.id.proposer,
            by.amount.with_unit(),
            by.with
        )),
        Notification::HeldBack { from, sequence } => info(format!(
            "Buffering message for causal delivery ({from}:{sequence})"
        )),
        Notification::Refused { from, why } => {
            warn(format!("rejected a message from node {from}: {why}"))
        }
    })
}

fn decided(me: Token, record: &TradeRecord) -> (Severity, String) {
    let (offer, amount) = (&record.offer, record.offer.amount);
    let credits = amount.with_unit();
    let failure = match record.decision {
        Decision::Settled if offer.payer() == me => {
            let (to, after) = (offer.payee(), record.payer_after);
            let before = Wh(after.0.saturating_add(amount.0));
            let text = format!("SELL {credits} to Node {to} [{before} -> {after}]");
            return (Severity::Info, text);
        }
        Decision::Settled => {
            let (from, after) = (offer.payer(), record.payee_after);
            let before = Wh(after.0.saturating_sub(amount.0));
            let text = format!("BUY {credits} from Node {from} [{before} -> {after}]");
            return (Severity::Info, text);
        }
        Decision::Refused(why) => format!("refused: {}", why.reason()),
        Decision::Expired => format!("expired: {}", expired(record)),
    };
    let text = format!("trade {} {failure}", describe(me, offer));
    (Severity::Warn, text)
}

/// Why a trade expired. One that expires early had too long a lifetime, which means that a clock is wrong.
pub fn expired(record: &TradeRecord) -> String {
    let (offer, most_s) = (&record.offer, OFFER_TTL_MAX_MS / 1_000);
    match offer.expires_ms.saturating_sub(record.time_ms) / 1_000 {
        0 => "it was not confirmed in time".to_owned(),
        left_s => format!(
            "the offer would be valid for {left_s} s by the leader's clock, but the limit is {most_s} s. The clock \
             of Node {} is ahead of the leader's. Correct the wrong clock and offer again",
            offer.id.proposer
        ),
    }
}

/// The message for an offer to a member that is not responding.
pub fn waits(me: Token, offer: &Offer, now_unix_ms: u64) -> (Severity, String) {
    let left_s = offer.expires_ms.saturating_sub(now_unix_ms).div_ceil(1_000);
    let text = format!(
        "trade {} is pending: Node {} is not responding. The offer expires at {} UTC ({left_s} s)",
        describe(me, offer),
        offer.with,
        time_of_day(offer.expires_ms)
    );
    (Severity::Warn, text)
}

/// What the confirmation of a settled trade adds about its price and note. Empty if it has neither.
pub(crate) fn settled_terms(record: &TradeRecord) -> String {
    let offer = &record.offer;
    let has_terms = offer.terms.price.is_some() || !offer.terms.note.as_str().is_empty();
    match has_terms && record.decision == Decision::Settled {
        true => terms(offer),
        false => String::new(),
    }
}

/// ` at 4.20, note "January"`, or `, no price`.
fn terms(offer: &Offer) -> String {
    let price = offer.terms.price;
    let price = price.map_or(", no price".to_owned(), |price| format!(" at {price}"));
    // `Debug` escapes quotes and invisible characters, so a note cannot pass for a price or an instruction.
    let note = Some(offer.terms.note).filter(|note| !note.as_str().is_empty());
    let note = note.map_or(String::new(), |note| format!(", note {note:?}"));
    price + &note
}

fn asks(offer: &Offer) -> String {
    let (id, amount, from) = (offer.id, offer.amount.with_unit(), offer.id.proposer);
    let what = match offer.side {
        Side::Sell => format!("wants to sell you {amount}"),
        Side::Buy => format!("wants to buy {amount} from you"),
    };
    let terms = terms(offer);
    format!(
        "Node {from} {what}{terms}: accept {id}, or reject {id}, until {} UTC",
        time_of_day(offer.expires_ms)
    )
}

/// The reply to a cancellation that could not be written to disk.
pub const CANCELLED_IN_MEMORY: &str = "the cancellation could not be written to disk (free some space if the disk \
    is full). The node keeps retrying. If it restarts before that succeeds, it will send the offer again";
/// The reply to a trade decision in a cluster with too many trading members.
pub const NO_ROOM_TO_SAY: &str =
    "the trade was not updated: the vector clock has no room for another trading member";

/// The message for a decision that was sent.
pub fn decision_recorded(id: TradeId, decision: TradeDecision) -> String {
    let what = match decision {
        TradeDecision::Accept => "accepted",
        TradeDecision::Reject => "rejected",
        TradeDecision::Cancel => "cancelled",
    };
    format!("trade {id} is {what}; waiting for the outcome to be committed")
}

/// `HH:MM:SS`, UTC.
pub(crate) fn time_of_day(unix_ms: u64) -> String {
    let seconds = unix_ms / 1_000 % 86_400;
    let (hours, minutes) = (seconds / 3_600, seconds / 60 % 60);
    format!("{hours:02}:{minutes:02}:{:02}", seconds % 60)
}

/// Describes an offer: `1-1-3 (sell 30 to Node 2)`.
fn describe(me: Token, offer: &Offer) -> String {
    let (id, amount) = (offer.id, offer.amount);
    if offer.id.proposer != me {
        return format!("{id} of Node {}", offer.id.proposer);
    }
    match offer.side {
        Side::Sell => format!("{id} (sell {amount} to Node {})", offer.with),
        Side::Buy => format!("{id} (buy {amount} from Node {})", offer.with),
    }
}

/// Replaces the lines that would name an earlier leader's term during a fast election.
pub(crate) fn of_round(notice: &Notice) -> Option<&'static str> {
    match notice {
        Notice::Candidate(_) => Some("No higher-priority nodes, declaring self as coordinator"),
        Notice::Leading(_) => {
            Some("COORDINATOR by a fast election, which the contract records next")
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_wire::Incarnation;

    #[test]
    fn a_loss_names_its_remedies_and_the_end_of_a_short_log() {
        let short = lost(Loss::Short { found: 41 });
        assert!(short.contains("entry 41"), "{short}");
        for text in [short, lost(Loss::NoLog)] {
            assert!(text.contains("synod snapshot restore") && text.contains("synod recover"));
            assert!(text.contains("synod deploy --restore"));
        }
    }

    #[test]
    fn a_note_cannot_end_its_quotes_or_push_the_instructions_off_the_line() {
        let line = |note: &str| {
            asks(&Offer {
                id: "1-1-3".parse().unwrap(),
                side: Side::Sell,
                with: Token(2),
                amount: Wh(2_500),
                expires_ms: 0,
                first: None,
                terms: synod_wire::Terms {
                    note: synod_wire::terms::Note::from_line(note).unwrap(),
                    ..synod_wire::Terms::default()
                },
            })
        };
        let forged = line("x\" at 9.99\u{202e}");
        assert!(
            forged.contains(r#"note "x\" at 9.99\u{202e}": accept"#),
            "{forged}"
        );
        // Event lines are cut after 1,500 characters.
        assert!(line(&"\u{61c}".repeat(128)).len() <= 1_500);
    }

    #[test]
    fn pending_offer_message_names_the_peer_the_deadline_and_a_wrong_clock() {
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
            "trade 1-1-3 (sell 2.5 to Node 2) is pending: Node 2 is not responding. The offer expires at 23:59:59 UTC (30 s)"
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
        assert_eq!(expired(&record), "it was not confirmed in time");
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
