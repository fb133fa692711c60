//! Two things that one member signed and that no honest member signs both: whoever holds that session is broken, and these bytes prove it to anybody who has
//! the roster of its time.

use crate::signed::Signed;
use synod_wire::{Incarnation, TradeId};

/// What was signed twice. An offer or an answer from a batch is shown as a [`synod_wire::batch::TradeProof`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Twice {
    /// Messages with one number: whole frames, sealed by their author.
    Frames,
    /// Offers with one id: bodies of TRADE_REQUEST with an empty clock.
    Offers,
    /// Answers to one offer: bodies of TRADE_CONFIRM with an empty clock.
    Answers,
}

impl Twice {
    /// As shown in `/proofs`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Frames => "frames",
            Self::Offers => "offers",
            Self::Answers => "answers",
        }
    }
}

/// See the head of this file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contradiction {
    /// Of which registration.
    pub incarnation: Incarnation,
    /// The number that both have; of answers, the offer's.
    pub sequence: u64,
    /// What they are.
    pub what: Twice,
    /// Both.
    pub said: [Vec<u8>; 2],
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
            said: [one, other].map(|signed| signed.evidence(id)),
        })
    }

    pub(crate) fn of_answers(id: TradeId, incarnation: Incarnation, both: [&Signed; 2]) -> Self {
        Self {
            incarnation,
            sequence: id.sequence,
            what: Twice::Answers,
            said: both.map(|signed| signed.evidence(id)),
        }
    }
}
