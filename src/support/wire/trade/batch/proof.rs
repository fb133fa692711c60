//! The proof that both parties signed one trade of a batch. It shows only hashes of the batch's other trades.

use super::{ANSWERS_DOMAIN, Batch, OFFERS_DOMAIN, RootSignature, answer_leaf, digest, offer_leaf};
use crate::ids::{ClusterId, Hash, Incarnation, Token};
use crate::key::SessionPublic;
use crate::merkle::{self, Proof};
use crate::trade::{Offer, Reply, Signature, TradeId};
use serde::{Deserialize, Serialize};
use std::convert::Infallible;

/// The first byte of an encoded proof. The body of a single trade message starts with a clock length, which is lower.
const MARKER: u8 = 0xff;

/// One trade, with its paths to the roots that its parties signed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TradeProof {
    /// The offer.
    pub offer: Offer,
    /// From the offer to the proposer's signature.
    pub offered: SignedPath,
    /// The answering incarnation, its reply, and the path from that to its signature.
    pub answer: Option<(Incarnation, Reply, SignedPath)>,
}

/// The path from a leaf to a signed Merkle root.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SignedPath {
    /// The leaf's position, from 1.
    pub index: u64,
    /// The number of leaves.
    pub size: u64,
    /// The siblings on the path, starting with the leaf's own.
    pub path: Vec<Hash>,
    /// The hash of the frame that carried the root.
    pub frame: Hash,
    /// Covers the root, the size and the frame.
    pub signature: Signature,
}

impl SignedPath {
    fn new(leaves: &[Hash], place: usize, signed: RootSignature) -> Self {
        let root_of = |range: std::ops::Range<u64>| {
            Ok::<_, Infallible>(merkle::root(
                &leaves[range.start as usize..range.end as usize],
            ))
        };
        let Ok(proof) = Proof::make(place as u64 + 1, leaves.len() as u64, root_of);
        Self {
            index: proof.index,
            size: proof.size,
            path: proof.path,
            frame: signed.frame,
            signature: signed.signature,
        }
    }

    fn verify(
        &self,
        domain: &[u8],
        cluster: ClusterId,
        (session, key): ((Token, Incarnation), &SessionPublic),
        leaf: Hash,
    ) -> bool {
        let proof = Proof {
            index: self.index,
            size: self.size,
            path: self.path.clone(),
        };
        proof.root(leaf).is_some_and(|root| {
            let digest = digest(domain, cluster, session, (self.size, root), self.frame);
            key.verify(&digest, &self.signature.0)
        })
    }
}

impl Batch {
    /// The proof of one offer, and of its answer if the batch has one. `None` if no offer has this id.
    pub fn prove(&self, id: TradeId) -> Option<TradeProof> {
        let place = self.offers().iter().position(|offer| offer.id == id)?;
        let answer = self.answers.as_ref().and_then(|(answers, signed)| {
            let reply = answers.replies[place]?;
            let leaves = self.offers.answer_leaves(&answers.replies);
            let before = answers.replies[..place].iter().flatten().count();
            let path = SignedPath::new(&leaves, before, *signed);
            Some((answers.incarnation, reply, path))
        });
        Some(TradeProof {
            offer: self.offers()[place],
            offered: SignedPath::new(&self.offers.leaves, place, self.offered),
            answer,
        })
    }
}

impl TradeProof {
    /// Whether the proposer signed the offer, and the right member signed the answer, if there is one. `key_of` returns
    /// the session key of a member's incarnation.
    pub fn verify(
        &self,
        cluster: ClusterId,
        key_of: impl Fn(Token, Incarnation) -> Option<SessionPublic>,
    ) -> bool {
        let is_signed = |path: &SignedPath, domain: &[u8], session: (Token, Incarnation), leaf| {
            let key = key_of(session.0, session.1);
            key.is_some_and(|key| path.verify(domain, cluster, (session, &key), leaf))
        };
        let (offer, leaf) = (&self.offer, offer_leaf(&self.offer));
        let proposer = (offer.id.proposer, offer.id.incarnation);
        offer.order().sequence != 0
            && is_signed(&self.offered, OFFERS_DOMAIN, proposer, leaf)
            && self.answer.iter().all(|(incarnation, reply, path)| {
                let speaker = (offer.speaker(*reply), *incarnation);
                is_signed(path, ANSWERS_DOMAIN, speaker, answer_leaf(leaf, *reply))
            })
    }

    /// The byte 0xff, then the proof in postcard.
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_extend(self, vec![MARKER]).expect("writing to memory does not fail")
    }

    /// The reverse of [`Self::encode`], for untrusted bytes.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (proof, rest) = postcard::take_from_bytes(bytes.strip_prefix(&[MARKER])?).ok()?;
        rest.is_empty().then_some(proof)
    }
}
