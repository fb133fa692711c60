//! Trades in batches, from feature level 2 on. One signature covers the Merkle root of the offers, and one the root of
//! the answers. A batch has one proposer, one counterparty, one expiry and consecutive ids.
//!
//! A [`Batch`] is well-formed by construction, but its signatures are unchecked. Its bytes are in `batch/codec.rs`.

mod codec;
mod proof;

use crate::ids::{ClusterId, Hash, Incarnation, Token};
use crate::merkle;
use crate::trade::{Offer, Reply, Signature, TradeId, reply_number};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::sync::Arc;

pub use codec::encoded_len;
pub use proof::{SignedPath, TradeProof};

/// The most offers in one batch.
pub const BATCH_LEN_MAX: usize = 256;
/// The most that the [`encoded_len`] of a batch's offers may add up to.
pub const BATCH_BYTES_MAX: usize = 8 << 10;
/// The longest frame that carries a batch.
pub const BATCH_FRAME_LEN_MAX: usize = 12 << 10;

const OFFERS_DOMAIN: &[u8] = b"synod/offers/v1\0";
const ANSWERS_DOMAIN: &[u8] = b"synod/answers/v1\0";

/// Signed offers, and optionally signed answers to some of them. A clone shares the trades.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    pub(crate) offers: Arc<Offers>,
    pub(crate) offered: RootSignature,
    pub(crate) answers: Option<(Arc<Answers>, RootSignature)>,
}

/// Never empty.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Offers {
    list: Vec<Offer>,
    leaves: Vec<Hash>,
    root: Hash,
    pub(crate) encoded: Vec<u8>,
}

/// At least one reply, and all from the same member.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Answers {
    pub(crate) speaker: Token,
    pub(crate) incarnation: Incarnation,
    /// One for each offer.
    replies: Vec<Option<Reply>>,
    count: usize,
    root: Hash,
}

/// The signature of a frame also signs its batch, so a message costs one signature.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RootSignature {
    /// The SHA-256 of that frame, without the signature.
    pub(crate) frame: Hash,
    pub(crate) signature: Signature,
}

/// What a session signs for a tree of `size` leaves.
fn digest(
    domain: &[u8],
    cluster: ClusterId,
    (signer, incarnation): (Token, Incarnation),
    (size, root): (u64, Hash),
    frame: Hash,
) -> [u8; 32] {
    Sha256::new()
        .chain_update(domain)
        .chain_update(cluster.0.0)
        .chain_update(signer.0.to_be_bytes())
        .chain_update(incarnation.0.to_be_bytes())
        .chain_update(size.to_be_bytes())
        .chain_update(root.0)
        .chain_update(frame.0)
        .finalize()
        .into()
}

fn offer_leaf(offer: &Offer) -> Hash {
    let buffer = Vec::with_capacity(Offer::LEN_MAX);
    merkle::leaf(&[&offer.write(buffer.into()).done()])
}

fn answer_leaf(offer_leaf: Hash, reply: Reply) -> Hash {
    merkle::leaf(&[&offer_leaf.0, &[reply_number(reply)]])
}

impl Offers {
    pub(crate) fn first(&self) -> &Offer {
        &self.list[0]
    }

    pub(crate) fn digest(&self, cluster: ClusterId, frame: Hash) -> [u8; 32] {
        let (id, tree) = (self.first().id, (self.list.len() as u64, self.root));
        let session = (id.proposer, id.incarnation);
        digest(OFFERS_DOMAIN, cluster, session, tree, frame)
    }

    fn answer_leaves(&self, replies: &[Option<Reply>]) -> Vec<Hash> {
        let pairs = self.leaves.iter().zip(replies);
        pairs
            .filter_map(|(leaf, reply)| Some(answer_leaf(*leaf, (*reply)?)))
            .collect()
    }
}

impl Answers {
    pub(crate) fn digest(&self, cluster: ClusterId, frame: Hash) -> [u8; 32] {
        let session = (self.speaker, self.incarnation);
        let tree = (self.count as u64, self.root);
        digest(ANSWERS_DOMAIN, cluster, session, tree, frame)
    }
}

impl Batch {
    /// All offers, answered or not. There is at least one.
    pub fn offers(&self) -> &[Offer] {
        &self.offers.list
    }

    /// The reply to each offer, or nothing if the batch has no answers.
    pub fn replies(&self) -> &[Option<Reply>] {
        let answers = self.answers.as_ref();
        answers.map_or(&[], |(answers, _)| &answers.replies)
    }

    /// The session that answered: the counterparty's, or the proposer's for cancellations.
    pub fn answerer(&self) -> Option<(Token, Incarnation)> {
        let (answers, _) = self.answers.as_ref()?;
        Some((answers.speaker, answers.incarnation))
    }

    /// The trades that the batch is about: the answered ones, or all if it has no answers.
    pub fn trades(&self) -> impl Iterator<Item = (&Offer, Option<Reply>)> {
        let replies = self.replies();
        let offers = self.offers().iter().enumerate();
        let all = offers.map(|(place, offer)| (offer, replies.get(place).copied().flatten()));
        all.filter(|(_, reply)| reply.is_some() || replies.is_empty())
    }

    /// The ids of [`Self::trades`].
    pub fn ids(&self) -> impl Iterator<Item = TradeId> {
        self.trades().map(|(offer, _)| offer.id)
    }

    /// The number of [`Self::trades`].
    #[expect(clippy::len_without_is_empty, reason = "a batch is never empty")]
    pub fn len(&self) -> usize {
        let answers = self.answers.as_ref();
        answers.map_or(self.offers().len(), |(answers, _)| answers.count)
    }

    /// The digest that the proposer must have signed, and the signature.
    pub fn offer_signature(&self, cluster: ClusterId) -> ([u8; 32], Signature) {
        let RootSignature { frame, signature } = self.offered;
        (self.offers.digest(cluster, frame), signature)
    }

    /// The digest that [`Self::answerer`] must have signed, and the signature.
    pub fn answer_signature(&self, cluster: ClusterId) -> Option<([u8; 32], Signature)> {
        let (answers, signed) = self.answers.as_ref()?;
        Some((answers.digest(cluster, signed.frame), signed.signature))
    }

    /// The signed offers alone.
    pub fn without_answers(&self) -> Self {
        Self {
            answers: None,
            ..self.clone()
        }
    }

    /// Whether both have the same offers, whatever their signatures and answers.
    pub fn has_same_offers(&self, other: &Self) -> bool {
        self.offers.root == other.offers.root
    }

    /// These signed offers with the answers of `other`, or `None` if that has other offers.
    pub fn with_answers_of(&self, other: &Self) -> Option<Self> {
        self.has_same_offers(other).then(|| Self {
            answers: other.answers.clone(),
            ..self.clone()
        })
    }

    /// Whether every price is in whole hundredths. Any other batch needs feature level 3.
    pub fn fits_level_2(&self) -> bool {
        self.offers().iter().all(|offer| offer.terms.fits_level_2())
    }

    /// An estimate of the memory that the batch occupies.
    pub fn size_bytes(&self) -> usize {
        let per_offer = size_of::<Offer>() + size_of::<Hash>() + 1;
        self.offers().len() * per_offer + self.offers.encoded.len()
    }
}
