//! Frames that carry a batch. They have the header of TRADE_REQUEST or TRADE_CONFIRM with byte 7 set to 1, which
//! release 0.1.0 refuses. Their signature is the batch's, and covers the rest of the frame through its hash.
//!
//! ```text
//! TRADE_REQUEST   header, clock, offers, signature
//! TRADE_CONFIRM   header, clock, offers, the proposer's frame hash and signature, answers, signature
//! ```

use super::group::{ENCRYPTION_OVERHEAD, PLAINTEXT};
use super::{BATCH, FRAME_LEN_MAX, Frame, FrameSigner, Opener, Refused, Sessions, Windows};
use crate::bytes::{BadBytes, Reader, Writer};
use crate::clock::{Clock, Tick};
use crate::ids::{ClusterId, Hash, Token};
use crate::key::{SessionKey, SessionPublic};
use crate::message::{Kind, Message, TradeConfirm, TradeRequest};
use crate::trade::batch::{Answers, Batch, Offers, RootSignature};
use crate::trade::{Answer, Offer, Reply, Signature};
use sha2::{Digest, Sha256};
use std::sync::Arc;

/// Whether a frame fits in a datagram after encryption. A longer one must use the link.
pub fn fits_datagram(frame: &[u8]) -> bool {
    frame.len() + ENCRYPTION_OVERHEAD <= FRAME_LEN_MAX
}

/// A batch whose frame was signed by its author. In a frame with answers, the proposer's signature is still unchecked.
#[derive(Clone, Debug)]
pub struct BatchFrame {
    from: Token,
    tick: Tick,
    summary: Message,
    batch: Batch,
    bytes: Vec<u8>,
    verified: ([u8; 32], Signature, SessionPublic),
}

impl BatchFrame {
    /// Its author.
    pub fn from(&self) -> Token {
        self.from
    }

    /// The author's incarnation, and the number of the message.
    pub fn tick(&self) -> Tick {
        self.tick
    }

    /// TRADE_REQUEST or TRADE_CONFIRM.
    pub fn kind(&self) -> Kind {
        self.summary.kind()
    }

    /// The trades.
    pub fn batch(&self) -> &Batch {
        &self.batch
    }

    /// The frame as its author signed it.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The clock and the first trade, in the form of a single message. Its signatures are the batch's, and do not
    /// verify in that form.
    pub fn summary(&self) -> &Message {
        &self.summary
    }

    /// The digest, the signature over it and the author's key, which need no second check.
    pub fn verified(&self) -> ([u8; 32], Signature, SessionPublic) {
        self.verified
    }

    fn new(
        cluster: ClusterId,
        (from, key): (Token, SessionPublic),
        clock: Clock,
        batch: Batch,
        bytes: Vec<u8>,
    ) -> Self {
        let answered = batch.answer_signature(cluster);
        let (digest, signature) = answered.unwrap_or_else(|| batch.offer_signature(cluster));
        Self {
            from,
            tick: clock.tick(from),
            summary: summarize(clock, &batch),
            batch,
            bytes,
            verified: (digest, signature, key),
        }
    }
}

pub(super) fn summarize(clock: Clock, batch: &Batch) -> Message {
    let (offer, reply) = batch.trades().next().expect("a batch is never empty");
    let (offer, offered) = (*offer, batch.offered.signature);
    match batch.answers.as_ref().zip(reply) {
        None => Message::TradeRequest(TradeRequest {
            clock,
            offer,
            signature: offered,
        }),
        Some(((answers, signed), reply)) => Message::TradeConfirm(TradeConfirm {
            clock,
            offer,
            offered,
            answer: Answer {
                incarnation: answers.incarnation,
                reply,
                signature: signed.signature,
            },
        }),
    }
}

fn hash(unsigned: &[u8]) -> Hash {
    Hash(Sha256::digest(unsigned).into())
}

impl FrameSigner {
    /// Signs this session's offers as the message that `clock` numbers. It fails unless they form a valid [`Batch`].
    pub fn sign_offers(
        &self,
        key: &SessionKey,
        clock: Clock,
        offers: &[Offer],
    ) -> Result<BatchFrame, BadBytes> {
        let offers = Arc::new(Offers::new(offers)?);
        let body = clock.write(Writer::new()).fixed(&offers.encoded);
        let digest = |frame| offers.digest(self.cluster, frame);
        let (bytes, offered) = self.sign_batch(key, Kind::TradeRequest, &clock, body, digest);
        let batch = Batch {
            offers,
            offered,
            answers: None,
        };
        let author = (self.me, key.public());
        Ok(BatchFrame::new(self.cluster, author, clock, batch, bytes))
    }

    /// Signs this session's answers to a batch. `replies` has one element for each offer, and at least one reply.
    pub fn sign_answers(
        &self,
        key: &SessionKey,
        clock: Clock,
        batch: &Batch,
        replies: Vec<Option<Reply>>,
    ) -> Result<BatchFrame, BadBytes> {
        let answers = Answers::new(&batch.offers, self.incarnation, replies)?;
        let body = clock.write(Writer::new()).fixed(&batch.offers.encoded);
        let body = answers.write(batch.offered.write(body));
        let digest = |frame| answers.digest(self.cluster, frame);
        let (bytes, signed) = self.sign_batch(key, Kind::TradeConfirm, &clock, body, digest);
        let batch = Batch {
            answers: Some((Arc::new(answers), signed)),
            ..batch.clone()
        };
        let author = (self.me, key.public());
        Ok(BatchFrame::new(self.cluster, author, clock, batch, bytes))
    }

    fn sign_batch(
        &self,
        key: &SessionKey,
        kind: Kind,
        clock: &Clock,
        body: Writer,
        digest: impl FnOnce(Hash) -> [u8; 32],
    ) -> (Vec<u8>, RootSignature) {
        let sequence = clock.tick(self.me).sequence;
        let mut bytes = self.unsigned(kind, BATCH, None, sequence, &body.done());
        let frame = hash(&bytes);
        let signature = Signature(key.sign(&digest(frame)));
        bytes.extend(signature.0);
        (bytes, RootSignature { frame, signature })
    }
}

impl Opener {
    /// [`Self::open`] for a frame that carries a batch. Causal frames have no replay window, so it changes no state.
    pub fn open_batch(&self, bytes: &[u8], sessions: &dyn Sessions) -> Result<BatchFrame, Refused> {
        let frame = Frame::parse(bytes, PLAINTEXT)?;
        frame.expect_format(BATCH)?;
        let key = self.expect(&frame, sessions, &Windows::default())?;
        let token = frame.sender;
        // The signature covers the Merkle root, so the body has to be decoded first.
        let (clock, batch) = frame.batch().map_err(|why| Refused::Body { token, why })?;
        let first = batch.offers.first().id;
        let author = batch.answerer();
        let author = author.unwrap_or((first.proposer, first.incarnation));
        let opened = BatchFrame::new(self.cluster, (token, key), clock, batch, bytes.to_vec());
        let (digest, signature, _) = opened.verified;
        if author != (token, frame.incarnation) || !key.verify(&digest, &signature.0) {
            return Err(Refused::Signature { token });
        }
        frame.check_causal(&opened.summary)?;
        Ok(opened)
    }
}

impl Frame<'_> {
    pub(super) fn batch(&self) -> Result<(Clock, Batch), BadBytes> {
        let signed = RootSignature {
            frame: hash(self.signed),
            signature: Signature(Reader::new(self.trailer).fixed("signature")?),
        };
        let mut r = Reader::new(self.body);
        let clock = Clock::read(&mut r)?;
        let offers = Arc::new(Offers::read(&mut r)?);
        let (mut offered, mut answers) = (signed, None);
        if self.kind == Kind::TradeConfirm {
            offered = RootSignature::read(&mut r)?;
            answers = Some((Arc::new(Answers::read(&mut r, &offers)?), signed));
        }
        r.end()?;
        let batch = Batch {
            offers,
            offered,
            answers,
        };
        Ok((clock, batch))
    }
}
