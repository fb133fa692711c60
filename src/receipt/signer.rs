//! Decides whether a session key belongs to an attested node of a cluster.

use std::collections::BTreeSet;
use synod_attest::{
    Document, Endorsements, Expected, Policy, TrustRoots, Verdict, appraise, measured_switch,
};
use synod_proof::Voter;
use synod_wire::{Address, SessionPublic, Token};

/// The only chain on which a simulator's root can be trusted.
pub const DEVELOPMENT_CHAIN: u64 = 31_337;

/// The result of appraising one signer's evidence.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Signer {
    /// Its token.
    pub token: Token,
    /// Its session key.
    pub session: SessionPublic,
    /// Its dstack instance. It is proved only if the verdict is admissible.
    pub instance_id: [u8; 20],
    /// The time at which the evidence was appraised, in Unix seconds.
    pub verified_at: u64,
    /// The quote's age is not checked, so `valid_until` is 0. The platform's `collateral_until` is the expiry.
    pub verdict: Verdict,
    /// Whether its measured configuration turns `strict-signing` on. It is proved only if the verdict is admissible.
    pub signs_strictly: bool,
}

/// Appraises a voter's evidence with the document's own collateral, at `now` in Unix seconds.
///
/// The quote must bind the voter's token and session key, the chain and the contract. Its age does not matter, because a
/// session key never leaves the process that took the quote.
pub fn verify_signer(
    document: &Document,
    voter: &Voter,
    chain_id: u64,
    contract: Address,
    policy: &Policy,
    now: u64,
) -> Signer {
    let rules = Rules::new(chain_id, contract, policy);
    let collateral = document.endorsements.as_ref();
    rules.appraise(document, collateral, voter.token, voter.session, now)
}

/// Whether no two signers run in the same virtual machine. One machine must not count twice towards a majority.
pub fn distinct_instances<'a>(signers: impl IntoIterator<Item = &'a Signer>) -> bool {
    let mut seen = BTreeSet::new();
    let mut signers = signers.into_iter();
    signers.all(|signer| seen.insert(signer.instance_id))
}

/// What all signers of one cluster must meet.
pub(crate) struct Rules {
    chain_id: u64,
    contract: Address,
    policy: Policy,
    pub(crate) trust_roots: TrustRoots,
}

impl Rules {
    pub(crate) fn new(chain_id: u64, contract: Address, policy: &Policy) -> Self {
        let mut policy = policy.clone();
        policy.any_age = true;
        if chain_id != DEVELOPMENT_CHAIN {
            policy.insecure_simulator_root = None;
        }
        Self {
            chain_id,
            contract,
            trust_roots: policy.trust_roots(),
            policy,
        }
    }

    pub(crate) fn appraise(
        &self,
        document: &Document,
        collateral: Option<&Endorsements>,
        token: Token,
        session: SessionPublic,
        now: u64,
    ) -> Signer {
        let expected = Expected {
            chain_id: Some(self.chain_id),
            contract: Some(self.contract.0),
            token: Some(token.0),
            session_public: Some(session.0),
            ..Expected::default()
        };
        let (evidence, policy) = (document.evidence(), &self.policy);
        Signer {
            token,
            session,
            instance_id: document.statement.binding.instance_id,
            verified_at: now,
            signs_strictly: measured_switch(&document.compose, "strict-signing"),
            verdict: appraise(
                &evidence,
                collateral,
                &expected,
                policy,
                &self.trust_roots,
                now,
            ),
        }
    }
}
