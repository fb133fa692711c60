//! Two things that one member signed and that no honest member signs both: whoever holds that session is broken, and these bytes prove it to anybody who has
//! the roster of its time.

use synod_wire::Incarnation;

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
