//! The proofs that members have signed two histories, and whom they bind.
//!
//! A proof names a session key, which ends with a restart. It therefore binds the wallet that registered that session.
//! A node cannot change its wallet by itself, because the contract accepts only one that the token's owner has adopted.
//!
//! Anybody can make a proof with a key of their own and put another member's token on it. So a node believes the token
//! and the wallet only if it has read that registration on the chain itself, and only until the chain contradicts it.
//! Other voters and the log are no substitute: one misled voter and one compromised leader can falsify both.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use synod_proof::Contradiction;
use synod_wire::{Address, ChainView, Incarnation, Member, SessionPublic, Token};
use tokio::time::Instant;

/// A liar may register again before its proof has reached every voter. A key that was read longer ago is read again, so
/// that an endpoint which prunes old blocks can still refute a new conviction.
const SEEN_LASTS: Duration = Duration::from_secs(60);

/// A member's session, as this node has read it at one block.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Registration {
    token: Token,
    incarnation: Incarnation,
    session: SessionPublic,
    wallet: Address,
    pub block: u64,
}

impl Registration {
    fn all_in(view: &ChainView) -> impl Iterator<Item = Self> {
        let active = view.members.iter().filter(|it| it.active);
        active.map(|it| Self {
            token: it.token,
            incarnation: it.incarnation,
            session: it.session,
            wallet: it.wallet,
            block: view.block.number,
        })
    }

    fn is(&self, member: &Member) -> bool {
        (member.token, member.session, member.wallet) == (self.token, self.session, self.wallet)
    }

    fn is_refuted_at_its_block(&self, view: &ChainView) -> bool {
        view.block.number == self.block && !view.members.iter().any(|it| self.is(it))
    }

    /// Only a higher incarnation in a later block can have replaced it.
    fn is_refuted_by_newest(&self, view: &ChainView) -> bool {
        view.member(self.token).is_some_and(|it| {
            let is_later = it.incarnation > self.incarnation && view.block.number > self.block;
            !self.is(it) && !is_later
        })
    }
}

/// A verified proof, and the registration of its session.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Conviction {
    pub proof: Contradiction,
    pub registration: Registration,
}

#[derive(Default)]
pub(crate) struct Convictions {
    /// A new wallet drops no proof, so it binds again if a reorganisation undoes that wallet's registration.
    proofs: BTreeMap<(Token, Address), Conviction>,
    /// The active members in this node's newest view of the chain.
    members: BTreeMap<Token, Registration>,
    /// The registrations that this node has read recently, and when.
    seen: BTreeMap<(Token, Incarnation), (Registration, Instant)>,
}

impl Convictions {
    /// Takes the newest view, after [`Self::see`].
    pub(crate) fn follow(&mut self, view: &ChainView) {
        self.forget(|it| it.is_refuted_by_newest(view));
        self.members = Registration::all_in(view)
            .map(|it| (it.token, it))
            .collect();
    }

    /// Takes a view of any block.
    pub(crate) fn see(&mut self, view: &ChainView, now: Instant) {
        self.forget(|it| it.is_refuted_at_its_block(view));
        self.seen.retain(|_, (_, at)| now - *at < SEEN_LASTS);
        for it in Registration::all_in(view) {
            self.seen.insert((it.token, it.incarnation), (it, now));
        }
    }

    fn forget(&mut self, is_refuted: impl Fn(&Registration) -> bool) {
        self.seen.retain(|_, (it, _)| !is_refuted(it));
        self.proofs.retain(|_, it| !is_refuted(&it.registration));
    }

    /// The conviction that binds this member now.
    pub(crate) fn of(&self, token: Token) -> Option<Conviction> {
        let wallet = self.members.get(&token)?.wallet;
        self.proofs.get(&(token, wallet)).copied()
    }

    pub(crate) fn binds(&self, token: Token) -> bool {
        self.of(token).is_some()
    }

    pub(crate) fn bound(&self) -> BTreeSet<Token> {
        let tokens = self.proofs.keys().map(|(token, _)| *token);
        tokens.filter(|it| self.binds(*it)).collect()
    }

    /// Also those that bind nobody now.
    pub(crate) fn all(&self) -> impl Iterator<Item = Conviction> {
        self.proofs.values().copied()
    }

    /// The registration of the proof's session for the proof's token, if this node has read one.
    pub(crate) fn registration_of(&self, proof: &Contradiction) -> Option<Registration> {
        let earlier = self.seen.values().map(|(it, _)| it);
        let mut known = self.members.values().chain(earlier).copied();
        known.find(|it| (it.token, it.session) == (proof.token, proof.session))
    }

    pub(crate) fn insert(&mut self, conviction: Conviction) {
        let key = (conviction.proof.token, conviction.registration.wallet);
        self.proofs.entry(key).or_insert(conviction);
    }
}

#[cfg(test)]
mod golden;
