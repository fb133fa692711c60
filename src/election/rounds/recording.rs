//! Records a working leader in the contract, as the winner of the next term. The ballots promise nothing, so writes go
//! on meanwhile. Followers record a leader that does not, because owners can vote out only a recorded leader.

use crate::election::voter;
use crate::events::{Effect, Outbox, require};
use crate::recovery::{Context, term_mark};
use crate::view::View;
use synod_wire::message::{BallotRefusal, Cold, SIGNATURES_MAX, Voice};
use synod_wire::{Ballot, Certificate, Message, SignedBallot, Term, Token};

const REQUEST_EVERY_MS: u64 = 150;
/// The time that the leader, and then each follower, gets before the next one tries too.
const TURN_MS: u64 = 15_000;
const BACKOFF_MAX_MS: u64 = 30_000;

/// This node's attempts to record one leader for one term.
struct Attempts {
    goal: (Term, Token),
    due: u64,
    count: u32,
    collecting: Option<Certificate>,
    request_due: u64,
    submitted: Option<Certificate>,
}

#[derive(Default)]
pub(crate) struct Recording {
    attempts: Option<Attempts>,
    is_active: bool,
    /// The term of the last ballot that this node signed, and when.
    signed: Option<(Term, u64)>,
}

impl Recording {
    /// Whether an attempt waits for a recent view of the chain.
    pub(crate) fn is_due(&self, view: &View) -> bool {
        self.is_active && self.attempts.as_ref().is_some_and(|it| view.now >= it.due)
    }

    /// Whether the contract is about to name the present leader, which a node of release 0.3.0 takes for the
    /// end of a hand-over.
    pub(crate) fn is_imminent(&self, view: &View) -> bool {
        let wait_ms = 2 * view.block_ms() + view.settings.gather_ms;
        self.signed
            .is_some_and(|(term, at)| view.next_term() == Some(term) && view.now - at < wait_ms)
    }

    pub(crate) fn on_tick(&mut self, cx: Context, is_wanted: bool, out: &mut Outbox) {
        let view = cx.view;
        self.attempts
            .take_if(|it| Some(it.goal.0) != view.next_term() || view.chain_silent);
        self.is_active = is_wanted
            && !view.chain_silent
            && !view.defers_recording()
            && keeps_a_majority_seated(view)
            && view.leader().is_some_and(|it| view.may_lead(it));
        let Some(goal @ (term, leader)) = view
            .next_term()
            .zip(view.leader())
            .filter(|_| self.is_active)
        else {
            self.attempts.iter_mut().for_each(|it| it.collecting = None);
            return;
        };
        // A follower keeps its turn across rounds, or a leader could avoid the recording by starting new ones.
        self.attempts
            .take_if(|it| it.goal != goal && leader == view.me.token);
        let attempts = self.attempts.get_or_insert_with(|| Attempts {
            goal,
            due: view.now + turn(view, leader) * TURN_MS,
            count: 0,
            collecting: None,
            request_due: 0,
            submitted: None,
        });
        if std::mem::replace(&mut attempts.goal, goal) != goal {
            attempts.collecting = None;
        }
        if view.now >= attempts.due
            && let Some(ballot) = ballot(cx, term, leader)
        {
            let backoff_ms =
                (view.settings.submit_ms + 2 * view.block_ms()) << attempts.count.min(8);
            (attempts.due, attempts.count) = (
                view.now + backoff_ms.min(BACKOFF_MAX_MS),
                attempts.count + 1,
            );
            let own = view.is_elector().then(|| {
                view.me
                    .domain
                    .sign(&view.me.session, view.me.token, &ballot)
            });
            attempts.collecting = Some(Certificate {
                ballot,
                signatures: Vec::from_iter(own),
            });
            attempts.submit_if_complete(view, out);
            self.signed = Some((term, view.now));
        }
        if let Some(certificate) = attempts
            .collecting
            .as_ref()
            .filter(|_| view.now >= attempts.request_due)
        {
            attempts.request_due = view.now + (REQUEST_EVERY_MS << attempts.count.min(5));
            out.broadcast(voter::request(view, certificate.ballot, Cold::No));
        }
    }

    /// The reply to a request for a ballot that names the working leader. A recovering node may sign too, because it
    /// grants no Raft vote with that.
    pub(crate) fn sign(&mut self, cx: Context, ballot: &Ballot) -> Result<Voice, BallotRefusal> {
        let view = cx.view;
        voter::check_ballot(view, ballot.candidate, ballot)?;
        require(view.is_elector(), BallotRefusal::NotACandidate)?;
        self.signed = Some((ballot.term, view.now));
        Ok(if cx.is_recovering() {
            Voice::Disk
        } else {
            Voice::Full
        })
    }

    pub(crate) fn on_ballot(
        &mut self,
        view: &View,
        ballot: &Ballot,
        signed: SignedBallot,
        out: &mut Outbox,
    ) {
        let Some(attempts) = &mut self.attempts else {
            return;
        };
        let Some(Certificate { signatures, .. }) = attempts
            .collecting
            .as_mut()
            .filter(|it| it.ballot == *ballot)
        else {
            return;
        };
        let signer = view
            .member(signed.token)
            .filter(|it| view.may_elect(it.token));
        if let Err(place) = signatures.binary_search_by_key(&signed.token, |it| it.token)
            && signer.is_some_and(|it| view.me.domain.verify(&it.session, ballot, &signed))
        {
            signatures.insert(place, signed);
        }
        attempts.submit_if_complete(view, out);
    }

    /// Offers the certificate to members that may have gas.
    pub(crate) fn on_unpaid(&mut self, out: &mut Outbox) {
        if let Some(Certificate { ballot, signatures }) =
            self.attempts.as_mut().and_then(|it| it.submitted.take())
        {
            for part in signatures.chunks(SIGNATURES_MAX) {
                out.broadcast(Message::Certificate {
                    ballot,
                    signatures: part.to_vec(),
                });
            }
        }
    }
}

impl Attempts {
    fn submit_if_complete(&mut self, view: &View, out: &mut Outbox) {
        if let Some(certificate) = self
            .collecting
            .take_if(|it| view.is_contract_quorum(it.signatures.len()))
        {
            self.submitted = Some(certificate.clone());
            out.push(Effect::Elect(certificate));
        }
    }
}

/// An election unseats expired members. If those were most of Raft's voters, the rest might never win its vote.
fn keeps_a_majority_seated(view: &View) -> bool {
    view.seated_peers().all(|(it, _)| view.may_elect(it))
        || view.raft_majority(|it| view.may_elect(it))
}

fn turn(view: &View, leader: Token) -> u64 {
    let is_ahead = |token| token == leader || token > view.me.token;
    view.seated_peers()
        .filter(|(it, _)| leader != view.me.token && is_ahead(*it))
        .count() as u64
}

fn ballot(cx: Context, term: Term, candidate: Token) -> Option<Ballot> {
    Some(Ballot {
        term,
        candidate,
        incarnation: cx.view.member(candidate)?.incarnation,
        anchor: term_mark::to_propose(cx),
        deadline: voter::deadline(cx.view)?,
    })
}
