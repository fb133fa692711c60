//! The proofs that members have signed two histories, and whom they bind.
//!
//! A proof names a session key, which ends with a restart. It therefore binds the wallet that registered that session.
//! A node cannot change its wallet by itself, because the contract accepts only one that the token's owner has adopted.
//!
//! Anybody can make a proof with a key of their own and put another member's token on it. So a node believes the token
//! and the wallet only if it has seen that key registered for them, or if two other voters say so.

use crate::format::audit::Conviction;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use synod_proof::Contradiction;
use synod_wire::{Address, Member, SessionPublic, Token};

/// A liar may register again before its proof has reached every voter.
const SESSIONS_MAX: usize = 16;
/// One of them may be compromised.
const WITNESSES: usize = 2;

type Registration = (SessionPublic, Address);

#[derive(Default)]
pub(crate) struct Convictions {
    /// A proof is never dropped, so it binds again if a reorganisation undoes the new wallet's registration.
    proofs: BTreeMap<(Token, Address), Contradiction>,
    /// The active members in this node's view of the chain.
    members: BTreeMap<Token, Registration>,
    /// The last registrations of each token that this node has seen, oldest first.
    seen: BTreeMap<Token, VecDeque<Registration>>,
    /// For each accused and each witness: the witness's session, and the wallet that it has named.
    testimonies: BTreeMap<(Token, Token), Registration>,
}

impl Convictions {
    pub(crate) fn follow(&mut self, members: &[Member]) {
        let active = || {
            let members = members.iter().filter(|it| it.active);
            members.map(|it| (it.token, (it.session, it.wallet)))
        };
        if active().eq(self.members.iter().map(|(token, it)| (*token, *it))) {
            return;
        }
        self.members = active().collect();
        for (token, registration) in active() {
            let seen = self.seen.entry(token).or_default();
            if !seen.contains(&registration) {
                if seen.len() == SESSIONS_MAX {
                    seen.pop_front();
                }
                seen.push_back(registration);
            }
        }
        let members = &self.members;
        self.testimonies.retain(|(_, witness), (session, _)| {
            members.get(witness).is_some_and(|it| it.0 == *session)
        });
    }

    /// The conviction that binds this member now.
    pub(crate) fn of(&self, token: Token) -> Option<Conviction> {
        let (_, wallet) = *self.members.get(&token)?;
        let proof = *self.proofs.get(&(token, wallet))?;
        Some(Conviction { proof, wallet })
    }

    pub(crate) fn binds(&self, token: Token) -> bool {
        self.of(token).is_some()
    }

    pub(crate) fn bound(&self) -> BTreeSet<Token> {
        let tokens = self.proofs.keys().map(|(token, _)| *token);
        tokens.filter(|it| self.binds(*it)).collect()
    }

    /// Also those that bind nobody now.
    pub(crate) fn all(&self) -> impl ExactSizeIterator<Item = Conviction> {
        self.proofs
            .iter()
            .map(|(&(_, wallet), &proof)| Conviction { proof, wallet })
    }

    /// The wallet that this node has seen register the proof's session for the proof's token.
    pub(crate) fn wallet_of(&self, proof: &Contradiction) -> Option<Address> {
        let mut seen = self.seen.get(&proof.token)?.iter();
        seen.rfind(|it| it.0 == proof.session).map(|it| it.1)
    }

    /// Takes a verified proof whose wallet is established.
    pub(crate) fn insert(&mut self, Conviction { proof, wallet }: Conviction) {
        self.proofs.entry((proof.token, wallet)).or_insert(proof);
    }

    /// Takes another voter's word for the wallet of a verified proof. Returns false if that word cannot count now.
    pub(crate) fn testify(&mut self, witness: Token, conviction: Conviction) -> bool {
        let (accused, wallet) = (conviction.proof.token, conviction.wallet);
        let is_current = self.members.get(&accused).is_some_and(|it| it.1 == wallet);
        let Some(&(session, _)) = self.members.get(&witness).filter(|_| is_current) else {
            return false;
        };
        self.testimonies
            .insert((accused, witness), (session, wallet));
        let agreeing = self
            .testimonies
            .iter()
            .filter(|&(&(about, witness), &(_, named))| {
                (about, named) == (accused, wallet) && witness != accused && !self.binds(witness)
            });
        if agreeing.count() >= WITNESSES {
            self.insert(conviction);
        }
        true
    }
}
