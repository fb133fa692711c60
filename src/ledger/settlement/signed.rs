//! Signed offers with optional signed answers, in either format. The rest of the ledger treats a single trade as a
//! batch of one. An offer keeps its format: it is answered and settled in the format in which it was made.

use crate::{Contradiction, Settlement, Twice};
use synod_wire::batch::Batch;
use synod_wire::message::{TradeConfirm, TradeRequest};
use synod_wire::trade::{Reply, Signature};
use synod_wire::{Clock, ClusterId, Incarnation, Message, Offer, Token, TradeId};

/// A digest, and a signature over it.
pub(crate) type Statement = ([u8; 32], Signature);

#[derive(Clone)]
pub(crate) enum Signed {
    Single(Box<Settlement>),
    Batch(Box<Batch>),
}

impl From<Settlement> for Signed {
    fn from(settlement: Settlement) -> Self {
        Self::Single(Box::new(settlement))
    }
}

impl From<Batch> for Signed {
    fn from(batch: Batch) -> Self {
        Self::Batch(Box::new(batch))
    }
}

impl Signed {
    /// `None` unless it is a trade message.
    pub(crate) fn of(message: &Message) -> Option<Self> {
        let (offer, offered, answer) = match message {
            Message::TradeRequest(t) => (t.offer, t.signature, None),
            Message::TradeConfirm(t) => (t.offer, t.offered, Some(t.answer)),
            _ => return None,
        };
        Some(Self::from(Settlement {
            offer,
            offered,
            answer,
        }))
    }

    pub(crate) fn is_batch(&self) -> bool {
        matches!(self, Self::Batch(_))
    }

    /// At least one. They have consecutive ids, and the same parties and expiry.
    pub(crate) fn offers(&self) -> &[Offer] {
        match self {
            Self::Single(single) => std::slice::from_ref(&single.offer),
            Self::Batch(batch) => batch.offers(),
        }
    }

    pub(crate) fn first(&self) -> &Offer {
        &self.offers()[0]
    }

    /// The position of this id among the offers.
    pub(crate) fn place(&self, id: &TradeId) -> Option<usize> {
        let first = self.first().id;
        let place = usize::try_from(id.sequence.checked_sub(first.sequence)?).ok()?;
        (self.offers().get(place)?.id == *id).then_some(place)
    }

    /// Each reply, with the position of its offer.
    pub(crate) fn replies(&self) -> impl Iterator<Item = (usize, Reply)> {
        let (single, batch) = match self {
            Self::Single(single) => (single.answer.map(|answer| answer.reply), &[][..]),
            Self::Batch(batch) => (None, batch.replies()),
        };
        let replies = single.map(Some).into_iter().chain(batch.iter().copied());
        let placed = replies.enumerate();
        placed.filter_map(|(place, reply)| Some((place, reply?)))
    }

    /// The session that has to have signed the answers.
    pub(crate) fn answerer(&self) -> Option<(Token, Incarnation)> {
        match self {
            Self::Single(single) => single.answerer(),
            Self::Batch(batch) => batch.answerer(),
        }
    }

    pub(crate) fn offer_signature(&self, cluster: ClusterId) -> Statement {
        match self {
            Self::Single(single) => (single.offer.digest(cluster), single.offered),
            Self::Batch(batch) => batch.offer_signature(cluster),
        }
    }

    pub(crate) fn answer_signature(&self, cluster: ClusterId) -> Option<Statement> {
        match self {
            Self::Single(single) => single.answer_signature(cluster),
            Self::Batch(batch) => batch.answer_signature(cluster),
        }
    }

    pub(crate) fn without_answers(&self) -> Self {
        match self {
            Self::Single(single) => Self::from(Settlement {
                answer: None,
                ..**single
            }),
            Self::Batch(batch) => batch.without_answers().into(),
        }
    }

    /// Whether both have the same offers in the same format.
    pub(crate) fn has_same_offers(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Single(one), Self::Single(other)) => one.offer == other.offer,
            (Self::Batch(one), Self::Batch(other)) => one.has_same_offers(other),
            _ => false,
        }
    }

    /// These signed offers with the answers of `other`, or `None` if that has other offers.
    pub(crate) fn with_answers_of(&self, other: &Self) -> Option<Self> {
        match (self, other) {
            (Self::Single(one), Self::Single(other)) if one.offer == other.offer => {
                let answer = other.answer;
                Some(Settlement { answer, ..**one }.into())
            }
            (Self::Batch(one), Self::Batch(other)) => one.with_answers_of(other).map(Self::from),
            _ => None,
        }
    }

    /// Whether two answers of one session to the offer at `place` contradict each other.
    pub(crate) fn contradicts(&self, other: &Self, place: usize) -> bool {
        match (self, other) {
            (Self::Single(one), Self::Single(other)) => one.answer != other.answer,
            (Self::Batch(one), Self::Batch(other)) => {
                one.replies().get(place) != other.replies().get(place)
            }
            _ => false,
        }
    }

    /// Bytes that prove what was signed about one of the offers; see [`crate::Twice`].
    fn evidence(&self, id: TradeId) -> Vec<u8> {
        let single = match self {
            Self::Single(single) => single,
            Self::Batch(batch) => return batch.prove(id).map(|it| it.encode()).unwrap_or_default(),
        };
        single.message(Clock::default()).encode()
    }
}

impl Settlement {
    pub(crate) fn answerer(&self) -> Option<(Token, Incarnation)> {
        let answer = self.answer?;
        Some((self.offer.speaker(answer.reply), answer.incarnation))
    }

    pub(crate) fn answer_signature(&self, cluster: ClusterId) -> Option<Statement> {
        let answer = self.answer?;
        Some((answer.digest(cluster, &self.offer), answer.signature))
    }

    /// TRADE_CONFIRM if it has an answer, and TRADE_REQUEST if not.
    pub(crate) fn message(&self, clock: Clock) -> Message {
        let (offer, offered) = (self.offer, self.offered);
        match self.answer {
            None => Message::TradeRequest(TradeRequest {
                clock,
                offer,
                signature: offered,
            }),
            Some(answer) => Message::TradeConfirm(TradeConfirm {
                clock,
                offer,
                offered,
                answer,
            }),
        }
    }
}

impl Contradiction {
    /// Proves the first id that two requests give to different offers, if there is one.
    pub(crate) fn of_offers(one: &Signed, other: &Signed) -> Option<Self> {
        let differing = one.offers().iter().find(|offer| {
            let twin = other.place(&offer.id).map(|place| &other.offers()[place]);
            twin.is_some_and(|twin| twin != *offer)
        });
        let id = differing?.id;
        Some(Self {
            incarnation: id.incarnation,
            sequence: id.sequence,
            what: Twice::Offers,
            statements: [one, other].map(|signed| signed.evidence(id)),
        })
    }

    pub(crate) fn of_answers(id: TradeId, incarnation: Incarnation, both: [&Signed; 2]) -> Self {
        Self {
            incarnation,
            sequence: id.sequence,
            what: Twice::Answers,
            statements: both.map(|signed| signed.evidence(id)),
        }
    }
}
