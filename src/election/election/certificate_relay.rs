//! A candidate without gas broadcasts its certificate, because the contract accepts it from any sender. Members take
//! turns by rank, so that only one pays. A member pays only for a quorum of signatures that it has verified itself.

use super::candidate::Candidate;
use crate::events::{Effect, Notice, Outbox};
use crate::view::View;
use std::collections::BTreeMap;
use synod_wire::{
    Ballot, Certificate, Message, SignedBallot, Term, Token, message::SIGNATURES_MAX,
};

/// Frames get lost, so the broadcast is repeated until the term has changed or the ballots have expired.
const REPEAT_MS: u64 = 500;

/// Another candidate's certificate, as far as it has arrived.
struct Received {
    ballot: Ballot,
    signatures: BTreeMap<Token, SignedBallot>,
    /// `None` until there is a quorum.
    pay_at: Option<u64>,
}

#[derive(Default)]
pub(crate) struct Relay {
    submitted: Option<Certificate>,
    /// The certificate that this node cannot pay for, and when to broadcast it next.
    unpaid: Option<(Certificate, u64)>,
    /// One per candidate, so that none can displace another's.
    received: BTreeMap<Token, Received>,
}

impl Relay {
    pub(crate) fn is_busy(&self) -> bool {
        self.unpaid.is_some() || !self.received.is_empty()
    }

    pub(crate) fn submit(&mut self, certificate: Certificate, out: &mut Outbox) {
        self.submitted = Some(certificate.clone());
        out.push(Effect::Elect(certificate));
    }

    pub(crate) fn on_unpaid(
        &mut self,
        view: &View,
        term: Term,
        own: &mut Candidate,
        out: &mut Outbox,
    ) {
        let submitted = self.submitted.take().filter(|it| it.ballot.term == term);
        if let Some(certificate) = submitted.filter(|_| own.has_submitted()) {
            // The member that pays needs a block too.
            own.await_contract(view, term, 2 * view.settings.submit_ms);
            out.notify(Notice::CannotPay(term));
            self.unpaid = Some((certificate, view.now));
            self.broadcast_own(view, out);
        }
    }

    pub(crate) fn broadcast_own(&mut self, view: &View, out: &mut Outbox) {
        let due = self.unpaid.take_if(|(_, due)| view.now >= *due);
        if let Some((certificate, _)) = due.filter(|(it, _)| is_current(view, &it.ballot)) {
            for part in certificate.signatures.chunks(SIGNATURES_MAX) {
                let (ballot, signatures) = (certificate.ballot, part.to_vec());
                out.broadcast(Message::Certificate { ballot, signatures });
            }
            self.unpaid = Some((certificate, view.now + REPEAT_MS));
        }
    }

    pub(crate) fn on_part(
        &mut self,
        view: &View,
        from: Token,
        ballot: Ballot,
        part: &[SignedBallot],
    ) {
        let is_next = view.next_term() == Some(ballot.term);
        if view.chain_silent || !is_next || !view.is_valid_candidate(from, &ballot) {
            return;
        }
        let known = self.received.remove(&from).filter(|it| it.ballot == ballot);
        let mut received = known.unwrap_or(Received {
            ballot,
            signatures: BTreeMap::new(),
            pay_at: None,
        });
        for signed in part {
            if received.signatures.contains_key(&signed.token) {
                continue;
            }
            let signer = view.seated().find(|m| m.token == signed.token);
            let signer = signer.filter(|m| view.may_elect(m.token));
            // One invalid signature discards the rest of the message.
            if !signer.is_some_and(|m| view.me.domain.verify(&m.session, &ballot, signed)) {
                break;
            }
            received.signatures.insert(signed.token, *signed);
        }
        if received.pay_at.is_none() && view.is_contract_quorum(received.signatures.len()) {
            received.pay_at = Some(turn_to_pay(view, from));
        }
        self.received.insert(from, received);
    }

    pub(crate) fn pay_if_due(&mut self, view: &View, out: &mut Outbox) {
        self.received.retain(|_, it| is_current(view, &it.ballot));
        let is_due = |it: &&Received| it.pay_at.is_some_and(|at| view.now >= at);
        let due = self.received.values().find(is_due);
        if let Some(due) = due.filter(|_| !view.chain_silent) {
            let (ballot, signatures) = (due.ballot, due.signatures.values().copied().collect());
            let (term, candidate) = (ballot.term, ballot.candidate);
            self.received.remove(&candidate);
            out.notify(Notice::Pays { term, candidate });
            out.push(Effect::Elect(Certificate { ballot, signatures }));
        }
    }
}

fn is_current(view: &View, ballot: &Ballot) -> bool {
    view.next_term() == Some(ballot.term) && Some(ballot.deadline) > view.block_time()
}

/// Higher ranks pay first. Each needs a block for its transaction, and the others need time to see that block.
fn turn_to_pay(view: &View, candidate: Token) -> u64 {
    let ahead = view.seated_peers().filter(|&(token, beat)| {
        token != candidate && view.peers.is_alive(token) && (beat.position, token) > view.rank()
    });
    view.now + ahead.count() as u64 * (view.block_ms() + view.settings.submit_ms / 2)
}
