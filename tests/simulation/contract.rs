//! The election rules of the membership contract: it counts ballots, checks signatures, and ends a leadership when the
//! leader registers again. It mines one block per transaction and one per idle second.

use std::collections::BTreeMap;
use synod_wire::ballot::Domain;
use synod_wire::{
    Address, Anchor, BlockRef, Certificate, ChainView, Hash, Incarnation, Member, SessionPublic,
    Term, Token,
};

pub const UNIX: u64 = 1_700_000_000;
const BALLOT_LIFETIME_MAX_S: u64 = 60;

pub const DOMAIN: Domain = Domain {
    chain_id: 31_337,
    contract: Address([0x5f; 20]),
};

pub struct Contract {
    pub view: ChainView,
    /// Every election there ever was.
    pub elections: BTreeMap<Term, Token>,
    /// A planted bug: the contract does not count ballots.
    pub one_ballot_elects: bool,
    /// The wallets that owners have adopted in place of the first ones.
    pub adopted: BTreeMap<Token, Address>,
    /// Added to the block of a registration, as on a chain whose contracts see the parent chain's numbers.
    pub parent_blocks_ahead: u64,
    /// The view before the last election.
    before: Option<ChainView>,
}

impl Contract {
    pub fn new(founders: u64) -> Self {
        Self {
            view: ChainView {
                block: BlockRef {
                    time: UNIX,
                    ..BlockRef::default()
                },
                term: Term(0),
                leader: None,
                leader_incarnation: Incarnation(0),
                elected_block: 0,
                seated_count: 0,
                founders,
                founding: true,
                voted_out: None,
                anchor: Anchor::default(),
                members: Vec::new(),
                former: Vec::new(),
            },
            elections: BTreeMap::new(),
            one_ballot_elects: false,
            adopted: BTreeMap::new(),
            parent_blocks_ahead: 0,
            before: None,
        }
    }

    /// Undoes the last election in a reorganisation, and returns its term.
    pub fn take_back_election(&mut self, now: u64) -> Term {
        let before = self.before.take().expect("an election to take back");
        let view = &mut self.view;
        let term = view.term;
        (view.term, view.leader) = (before.term, before.leader);
        view.leader_incarnation = before.leader_incarnation;
        view.elected_block = before.elected_block;
        view.anchor = before.anchor;
        self.elections.remove(&term);
        self.mine(now);
        term
    }

    pub fn read(&mut self, now: u64) -> ChainView {
        if UNIX + now / 1_000 > self.view.block.time {
            self.mine(now);
        }
        self.view.clone()
    }

    pub fn mine(&mut self, now: u64) {
        self.view.block.number += 1;
        self.view.block.time = UNIX + now / 1_000;
        self.view.block.hash.0[..8].copy_from_slice(&self.view.block.number.to_be_bytes());
    }

    /// Returns the new incarnation, and whether the registration ended a leadership.
    pub fn register(
        &mut self,
        now: u64,
        token: Token,
        session: SessionPublic,
    ) -> (Incarnation, bool) {
        self.mine(now);
        let view = &mut self.view;
        let before = view.members.iter().position(|m| m.token == token);
        let mut known = view.members.iter().chain(&view.former);
        let last = known.find(|m| m.token == token).map(|m| m.incarnation.0);
        let incarnation = Incarnation(last.unwrap_or(0) + 1);
        view.former.retain(|m| m.token != token);
        let member = Member {
            token,
            incarnation,
            active: true,
            seated: before.map_or(view.founding, |at| view.members[at].seated),
            owner: Address::ZERO,
            wallet: self.adopted.get(&token).copied().unwrap_or(Address::ZERO),
            instance_id: Address::ZERO,
            session,
            expires_at: u64::MAX,
            registered_block: view.block.number + self.parent_blocks_ahead,
            evidence_hash: Hash::ZERO,
            name: String::new(),
            endpoint: String::new(),
        };
        match before {
            Some(at) => view.members[at] = member,
            None => view.members.push(member),
        }
        view.members.sort_by_key(|m| m.token);
        view.seated_count = view.members.iter().filter(|m| m.seated).count() as u64;
        let vacated = view.leader == Some(token);
        if vacated {
            view.leader = None;
            view.term.0 += 1;
        }
        (incarnation, vacated)
    }

    /// Makes all registrations expire after this many seconds.
    pub fn expire_in(&mut self, now: u64, seconds: u64) {
        self.mine(now);
        let end = self.view.block.time + seconds;
        let members = self.view.members.iter_mut();
        members.for_each(|m| m.expires_at = end);
    }

    /// A majority of the owners has no confidence in the leader.
    pub fn vote_out(&mut self, now: u64) {
        self.mine(now);
        self.view.voted_out = self.view.leader.take();
        self.view.term.0 += 1;
    }

    /// The member loses its seat, and its leadership if it leads.
    pub fn deactivate(&mut self, now: u64, token: Token) {
        self.mine(now);
        let view = &mut self.view;
        let at = view.members.iter().position(|m| m.token == token);
        let mut member = view.members.remove(at.expect("a member"));
        view.seated_count -= u64::from(member.seated);
        view.founding |= view.seated_count == 0;
        (member.active, member.seated) = (false, false);
        view.former.push(member);
        view.former.sort_by_key(|m| m.token);
        if view.leader == Some(token) {
            view.leader = None;
            view.term.0 += 1;
        }
    }

    /// Only the leader may seat a member. Returns whether the call succeeded.
    pub fn seat(&mut self, now: u64, from: Token, incarnation: Incarnation, token: Token) -> bool {
        let view = &mut self.view;
        let leads = view.leader == Some(from) && view.leader_incarnation == incarnation;
        let Some(member) = view.members.iter_mut().find(|m| m.token == token) else {
            return false;
        };
        if !leads || member.seated {
            return false;
        }
        member.seated = true;
        view.seated_count += 1;
        self.mine(now);
        true
    }

    pub fn is_seated(&self, token: Token) -> bool {
        self.view.member(token).is_some_and(|m| m.seated)
    }

    pub fn elect(&mut self, now: u64, certificate: &Certificate) -> Result<(), &'static str> {
        let time = UNIX + now / 1_000;
        let ballot = &certificate.ballot;
        let need = |holds: bool, why: &'static str| if holds { Ok(()) } else { Err(why) };
        let view = &self.view;
        need(ballot.term.0 == view.term.0 + 1, "another term")?;
        need(
            (time..=time + BALLOT_LIFETIME_MAX_S).contains(&ballot.deadline),
            "deadline out of range",
        )?;
        need(!view.lacks_founders(), "too few founders")?;
        need(
            self.one_ballot_elects || certificate.signatures.len() as u64 >= view.quorum(),
            "too few ballots",
        )?;
        need(
            certificate
                .signatures
                .is_sorted_by(|a, b| a.token < b.token),
            "not ascending",
        )?;
        for signed in &certificate.signatures {
            let member = view.member(signed.token).ok_or("no member")?;
            need(member.seated, "a signer without a seat")?;
            need(member.expires_at > time, "an expired signer")?;
            need(
                DOMAIN.verify(&member.session, ballot, signed),
                "wrong signer",
            )?;
        }
        let candidate = view.member(ballot.candidate).ok_or("no candidate")?;
        need(candidate.seated, "a candidate without a seat")?;
        need(candidate.expires_at > time, "an expired candidate")?;
        need(view.voted_out != Some(ballot.candidate), "voted out")?;
        let incarnation = candidate.incarnation;
        need(ballot.incarnation == incarnation, "another boot")?;
        self.before = Some(self.view.clone());
        let expired: Vec<Token> = self.view.expired().collect();
        self.view.seated_count -= expired.len() as u64;
        for member in &mut self.view.members {
            member.seated &= !expired.contains(&member.token);
        }
        self.mine(now);
        self.view.term = ballot.term;
        self.view.leader = Some(ballot.candidate);
        self.view.leader_incarnation = incarnation;
        self.view.elected_block = self.view.block.number;
        self.view.founding = false;
        self.view.voted_out = None;
        if ballot.anchor.index > self.view.anchor.index {
            self.view.anchor = ballot.anchor;
        }
        self.elections.insert(ballot.term, ballot.candidate);
        Ok(())
    }
}
