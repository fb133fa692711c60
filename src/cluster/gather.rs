//! A candidate collects ballots, and submits them once they are safe and useful (`rollback.rs`, `log_quorum.rs`).

use crate::candidate::Step;
use crate::rollback::Votes;
use crate::{Cluster, Effect};
use synod_wire::ballot::{Ballot, Certificate, SignedBallot};
use synod_wire::message::{Cold, Voice};
use synod_wire::{Message, Token};

/// Missing ballots are requested this often, because frames get lost.
const ASK_AGAIN_MS: u64 = 150;

/// The ballots for one candidacy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Gathering {
    pub ballot: Ballot,
    /// The signatures that the contract counts.
    pub signed: Vec<SignedBallot>,
    /// Also has the log's voters that are not seated.
    pub votes: Votes,
    pub cold: Cold,
    pub until: u64,
    pub ask: u64,
}

impl Cluster {
    pub(crate) fn ask_for_ballots(&mut self) {
        let (position, me) = (self.engine.position, self.me.token);
        let (seats, everyone) = (self.voters(), self.all_voters());
        let could_win = self.reaches_a_majority();
        let Step::Gathering(gathering) = &mut self.step else {
            return;
        };
        gathering.ask = self.now + ASK_AGAIN_MS;
        let (ballot, cold) = (gathering.ballot, gathering.cold);
        if cold != Cold::No {
            self.candidacies.entry(ballot.term).is_cold = true;
        }
        if !could_win {
            return;
        }
        let asked_before = self.candidacies.cold(ballot.term).is_some();
        let mut missing = if asked_before { everyone } else { seats };
        missing.retain(|token| !gathering.votes.contains_key(token));
        // A voter that knows this disk to be stale signs only on the owner's decision. A muted voter whose own owner
        // has decided nothing signs only in an ordinary cold start. So both are asked for.
        let by_owner = cold == Cold::Yes && gathering.votes.get(&me) == Some(&Voice::Owner);
        let requests = [cold].into_iter().chain(by_owner.then_some(Cold::ByOwner));
        missing.retain(|token| self.is_member(*token));
        for cold_start in requests {
            for token in &missing {
                let request = Message::BallotRequest {
                    ballot,
                    position,
                    cold_start,
                };
                self.send(Some(*token), request);
            }
        }
        self.finish_if_enough();
    }

    pub(crate) fn heard_ballot(
        &mut self,
        from: Token,
        ballot: Ballot,
        signature: [u8; 64],
        voice: Voice,
    ) {
        let member = self.chain.as_ref().and_then(|view| view.member(from));
        let Some(key) = member.map(|member| member.session) else {
            return;
        };
        if !self.all_voters().contains(&from) || !self.counts_ballot(from, voice) {
            return;
        }
        // The winner of a cold start needs the Raft vote of every signer that it counts.
        if self.must_rule_out_loss(ballot.term) && !self.link_counts(from) {
            return;
        }
        // The contract rejects a whole certificate for one ballot of an unseated or expired member.
        let is_elector = self.may_elect(from);
        let Step::Gathering(gathering) = &mut self.step else {
            return;
        };
        let signed = SignedBallot {
            token: from,
            signature,
        };
        // A node of release 0.1.0 answers an ordinary request by its disk, even after its owner has decided.
        let known = gathering.votes.get(&from).copied();
        let is_new = known.is_none() || (known, voice) == (Some(Voice::Disk), Voice::Owner);
        if ballot != gathering.ballot || !is_new || !self.me.domain.verify(&key, &ballot, &signed) {
            return;
        }
        gathering.votes.insert(from, voice);
        gathering
            .signed
            .extend((is_elector && known.is_none()).then_some(signed));
        self.finish_if_enough();
    }

    fn finish_if_enough(&mut self) {
        let (Some(view), Step::Gathering(gathering)) = (&self.chain, &self.step) else {
            return;
        };
        let (ballot, votes) = (gathering.ballot, &gathering.votes);
        let is_enough = gathering.signed.len() as u64 >= view.quorum()
            && self.rules_out_loss(ballot.term, votes)
            && self.anchor_allows_votes(ballot.term, votes)
            && self.could_win_raft_vote(votes);
        if !is_enough {
            return;
        }
        let mut signatures = gathering.signed.clone();
        signatures.sort_by_key(|signed| signed.token);
        let signers = |as_one_of: &[Voice]| {
            let found = votes.iter().filter(|(_, voice)| as_one_of.contains(voice));
            found.map(|(token, _)| *token).collect()
        };
        self.candidacies.entry(ballot.term).signers = self.votes_to_require(votes);
        self.recovered = signers(&[Voice::Owner]);
        self.voted_muted = signers(&[Voice::Disk, Voice::Owner]);
        self.step = Step::Submitted {
            term: ballot.term,
            until: self.now + self.settings.submit_ms,
        };
        // The candidate's own ballot binds it only from here, because nobody else could count it before.
        self.promise_for(&ballot);
        self.vote_by_disk(&ballot, self.engine.position);
        let certificate = Certificate { ballot, signatures };
        self.certificate = Some(certificate.clone());
        self.effects.push_back(Effect::Elect(certificate));
    }
}
