//! Counts an answer's signers against the contract's current voters.
//!
//! A voter may not count yet, because its processor is inside the delay. A node stops collecting signatures at a
//! majority, so the client asks it to collect others in place of that voter's.

use super::{Signers, check_tolerance, now};
use crate::config::Config;
use crate::error::Error;
use crate::transport::{Follower, Node, Snapshot, Transport};
use std::sync::PoisonError;
use synod_attest::Document;
use synod_attest::policy::follow::Voters;
use synod_proof::Voter;
use synod_receipt::Signer;
use synod_wire::{SessionPublic, Token};

/// One answer's way to a verdict.
pub(super) struct Count<'a> {
    pub signers: &'a Signers,
    pub follower: &'a Follower,
    pub transport: &'a Transport,
    pub node: &'a Node,
    pub config: &'a Config,
    /// The number of voters that the checkpoint names.
    pub listed: usize,
}

impl Count<'_> {
    /// Returns the signers that count.
    pub(super) async fn verify(&self, signed: &[Voter]) -> Result<Vec<Signer>, Error> {
        let (snapshot, now) = (self.follower.latest(), now());
        if let Some(snapshot) = &snapshot {
            self.meet_new_voters(snapshot, now).await;
        }
        let (mut passed, mut unknown) = (Vec::new(), Vec::new());
        for voter in signed {
            match self.signers.cached(voter, now) {
                Some(signer) => passed.push(signer),
                None => unknown.push(voter),
            }
        }
        unknown.sort_by_key(|it| self.transport.skips(it.token));
        let is_majority = |passed: &[Signer]| {
            let snapshot = self.follower.latest()?;
            self.check(&snapshot, passed).ok().map(|()| snapshot)
        };
        let mut failure: Option<Error> = None;
        for voter in unknown {
            if is_majority(&passed).is_some() {
                break;
            }
            let signer = self.signers.appraise(voter, self.transport, self.node, now);
            match signer.await {
                Ok(signer) => passed.push(signer),
                // A failure that may pass keeps the caller trying.
                Err(why) if failure.is_none() || why.is_transient() => failure = Some(why),
                Err(_) => {}
            }
        }
        // A signer may have registered again since the last read.
        let snapshot = match is_majority(&passed) {
            Some(snapshot) => Ok(snapshot),
            None => self.follower.read_again().await,
        };
        let verified = passed.len();
        if let Some(voters) = self.follower.latest().map(|it| it.voters.clone()) {
            passed.retain(|it| self.counts(&voters, it));
        }
        // Also without a majority: if every voter stayed skipped, no node could add a signature that counts.
        self.transport.stop_skipping(&passed);
        let shortfall = match snapshot.map(|it| self.check(&it, &passed)) {
            Ok(Ok(())) => return Ok(passed),
            // The log learns of a change in the contract some blocks later.
            Ok(Err(why)) if passed.len() < verified || failure.is_none() => Error::Unavailable(why),
            Ok(Err(why)) => failure.unwrap_or(Error::Untrusted(why)),
            Err(unread) => failure.unwrap_or(unread),
        };
        let counts = |voter: &&Voter| passed.iter().any(|it| it.token == voter.token);
        let others = signed.iter().filter(|it| !counts(it)).map(|it| it.token);
        match (self.transport.skip(others), shortfall) {
            (true, Error::Untrusted(why)) => Err(Error::Unavailable(why)),
            (_, shortfall) => Err(shortfall),
        }
    }

    fn counts(&self, voters: &Voters, signer: &Signer) -> bool {
        voters.seated.contains(&(signer.token.0, signer.session.0))
            && (signer.signs_strictly || !self.config.survive_compromised_node)
    }

    fn check(&self, snapshot: &Snapshot, signers: &[Signer]) -> Result<(), String> {
        let voters = &snapshot.voters;
        let current = signers.iter().filter(|it| self.counts(voters, it));
        check_tolerance(current, voters.seated.len(), self.listed, self.config)?;
        let signers = signers.iter().filter_map(|it| {
            let processor = it.verdict.platform()?.ppid_hash.as_str();
            Some(((it.token.0, it.session.0), processor))
        });
        let least = self.config.signer_quorum.unwrap_or(0);
        let least = least.max(self.config.min_signers);
        snapshot
            .voters
            .check_majority(signers, least)
            .map_err(|why| why.to_string())
    }

    /// Has the contract asked about each voter before it signs, because the chain may be out of reach by then.
    async fn meet_new_voters(&self, snapshot: &Snapshot, now: u64) {
        let new = {
            let met = self.signers.met.lock();
            let mut met = met.unwrap_or_else(PoisonError::into_inner);
            if *met == snapshot.voters.seated {
                return;
            }
            let before = std::mem::replace(&mut *met, snapshot.voters.seated.clone());
            &*met - &before
        };
        for (token, session) in new {
            let (token, session) = (Token(token), SessionPublic(session));
            let body = self.transport.evidence(self.node, token, session).await;
            if let Some(document) = body.ok().and_then(|it| Document::parse(&it).ok()) {
                self.follower.meet(&document, now).ok();
            }
        }
        self.follower.wake();
    }
}
