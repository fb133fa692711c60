//! The winner's steps: create the log if there is none, win the Raft vote, append `TermStart`, and announce itself.

use super::bootstrap;
use crate::events::{Effect, Notice, Outbox};
use crate::recovery::{Context, rollback_tolerance::Votes};
use crate::view::View;
use std::collections::{BTreeMap, BTreeSet};
use synod_wire::{Ballot, Message, Term, Token, message::Voice};

/// A winner stands for the next term while it still tries to start its own, and a reorganisation can bring back an
/// earlier one.
const CANDIDACIES_MAX: usize = 16;

#[derive(Default)]
struct Candidacy {
    /// The latest deadline, in block time, of the ballots that were requested as a cold start.
    cold_deadline: Option<u64>,
    /// The block in which this node first saw that deadline pass.
    expired_in: Option<u64>,
    /// The Raft votes that the last certificate needs in that case.
    required_votes: BTreeSet<Token>,
    has_certificate: bool,
    /// The required voters that have had a new session since then.
    restarted_voters: BTreeSet<Token>,
}

#[derive(Default)]
pub(crate) struct Winner {
    candidacies: BTreeMap<Term, Candidacy>,
    /// For `TermStart`: the nodes that may have voted while recovering.
    pub(super) recovering_voters: BTreeSet<Token>,
    /// Those of them whose owners have accepted a loss.
    consenting_voters: Vec<Token>,
    announced: Option<Term>,
    reported_no_log: Option<Term>,
}

impl Winner {
    /// Each step is repeated until Raft reports that it is done.
    pub(crate) fn start_term(&mut self, cx: Context, term: Term, out: &mut Outbox) {
        let is_waived = !self.starts_term_cold(cx, term) || self.has_consent();
        if !cx.recovery.anchor.allows(is_waived) {
            return;
        }
        if !cx.view.raft.bootstrapped {
            if bootstrap::may_create_log(cx.view, self.has_consent()) {
                out.push(Effect::Bootstrap(cx.view.seats().into_iter().collect()));
            } else if self.reported_no_log.replace(term) != Some(term) {
                out.notify(Notice::NoLog(term));
            }
        } else if !cx.leadership.leads_raft(cx.view) {
            out.push(Effect::Seek);
        } else {
            let mut voted_muted = self.recovering_voters.clone();
            let candidacy = self.candidacies.get(&term);
            if let Some(it) = candidacy.filter(|_| self.must_rule_out_loss(cx, term)) {
                voted_muted.extend(&it.restarted_voters);
            }
            out.push(Effect::StartTerm {
                term,
                voted_muted: voted_muted.into_iter().collect(),
                recovered: self.consenting_voters.clone(),
            });
        }
    }

    pub(crate) fn announce(&mut self, view: &View, term: Term, out: &mut Outbox) {
        if self.announced.replace(term) != Some(term) {
            out.notify(Notice::Leading(term));
            (0..view.settings.join_copies).for_each(|_| out.broadcast(coordinator(view, term)));
        }
    }

    pub(crate) fn required_votes(&self, cx: Context) -> Option<&BTreeSet<Token>> {
        // The log alone does not show that the term has begun, because its TermStart may predate a reorganisation.
        let term = cx
            .view
            .won()
            .filter(|term| self.announced != Some(*term) && cx.view.round.is_none())?;
        let required = &self.candidacies.get(&term)?.required_votes;
        self.must_rule_out_loss(cx, term).then_some(required)
    }

    /// The rollback tolerance binds every candidate that has asked as a cold start in this term, even if all ballots
    /// that arrived are from up-to-date voters. A recovering voter whose ballot got lost still grants its Raft vote.
    pub(crate) fn must_rule_out_loss(&self, cx: Context, term: Term) -> bool {
        self.asked_cold(term) && !cx.forecast.trusts_every_disk()
    }

    pub(crate) fn starts_term_cold(&self, cx: Context, term: Term) -> bool {
        let is_cold = self.asked_cold(term) || cx.is_recovering() || !cx.view.raft.bootstrapped;
        is_cold && self.announced != Some(term)
    }

    pub(crate) fn asked_cold(&self, term: Term) -> bool {
        let candidacy = self.candidacies.get(&term);
        candidacy.is_some_and(|it| it.cold_deadline.is_some())
    }

    pub(super) fn on_cold_request(&mut self, ballot: &Ballot) {
        let candidacy = self.candidacy(ballot.term);
        candidacy.cold_deadline = candidacy.cold_deadline.max(Some(ballot.deadline));
        candidacy.expired_in = None;
    }

    /// Forgets the cold starts that the cluster has survived without an election. A later election or recording has
    /// the same term, and would otherwise wait for the Raft vote of a dead leader.
    ///
    /// No recovering node can still vote for them: each session that signed has caught up or has been replaced, and a
    /// session that registers from now on refuses the expired ballots. The block that shows this needs its
    /// confirmations. At tolerance 0 an unseated voter ignores the deadline, but then the winner waits for nobody.
    pub(crate) fn forget_cold_requests(&mut self, cx: Context) {
        let (view, forecast) = (cx.view, cx.forecast);
        let Some(block) = view.chain.as_ref().map(|it| it.block) else {
            return;
        };
        for (term, it) in &mut self.candidacies {
            if it.cold_deadline.is_none_or(|it| it >= block.time) || block.number == 0 {
                it.expired_in = None;
            } else if block.number
                >= *it.expired_in.get_or_insert(block.number) + view.confirmations.needed
                && *term > view.seen_term()
                && !forecast.trusts_every_disk()
                && view.all_voters().iter().all(|it| forecast.is_ready(*it))
            {
                (it.cold_deadline, it.has_certificate) = (None, false);
            }
        }
    }

    pub(crate) fn has_consent(&self) -> bool {
        !self.consenting_voters.is_empty()
    }

    pub(crate) fn on_certificate(&mut self, term: Term, votes: &Votes, required: BTreeSet<Token>) {
        let candidacy = self.candidacy(term);
        (candidacy.required_votes, candidacy.has_certificate) = (required, true);
        candidacy.restarted_voters.clear();
        let signers = |voice| votes.keys().copied().filter(move |it| votes[it] == voice);
        self.consenting_voters = signers(Voice::Owner).collect();
        self.recovering_voters = [Voice::Disk, Voice::Damaged, Voice::Owner]
            .into_iter()
            .flat_map(signers)
            .collect();
    }

    /// Call when a window opens. A certificate that is not mined yet may rely on this leader having no successor.
    pub(crate) fn forget_certificates(&mut self) {
        self.candidacies
            .values_mut()
            .for_each(|it| it.has_certificate = false);
    }

    /// Makes each candidacy that relies on this voter require every voter. The new session may have a stale disk, and
    /// can sign a cold start's ballot before a withheld or reorganised election is mined.
    pub(crate) fn on_new_session(&mut self, view: &View, token: Token) {
        for it in self.candidacies.values_mut() {
            if it.required_votes.contains(&token) {
                it.required_votes.extend(view.raft_voters());
                it.restarted_voters.insert(token);
                it.has_certificate = false;
            }
        }
    }

    /// A recording says nothing about rollbacks, so this decides which Raft votes its winner needs if it has also asked
    /// as a cold start. Those of an up-to-date majority rule out a loss, as in any other election. Otherwise it needs
    /// every voter.
    pub(crate) fn on_won(&mut self, cx: Context, term: Term) {
        if self.candidacy(term).has_certificate {
            return;
        }
        let (view, is_ready) = (cx.view, |it| cx.forecast.is_ready(it));
        let is_cold = !view.raft_majority(is_ready);
        let mut required = view.raft_voters();
        required.retain(|it| is_cold || is_ready(*it));
        let signs = |_| is_cold && self.asked_cold(term);
        let votes = cx.forecast.possible_votes(signs);
        self.on_certificate(term, &votes, required);
        // A reorganisation can repeat the win after one of these voters has restarted.
        self.candidacy(term).has_certificate = is_cold;
    }

    fn candidacy(&mut self, term: Term) -> &mut Candidacy {
        if self.candidacies.len() >= CANDIDACIES_MAX && !self.candidacies.contains_key(&term) {
            self.candidacies.pop_first();
        }
        self.candidacies.entry(term).or_default()
    }
}

pub(super) fn coordinator(view: &View, term: Term) -> Message {
    let block = view.chain.as_ref().map_or(0, |chain| chain.elected_block);
    Message::Coordinator { term, block }
}
