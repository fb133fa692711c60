//! Proof of equivocation: two conflicting statements that one session has signed. Anyone who has the membership of that
//! time can verify that the session is compromised.

use synod_wire::Incarnation;

/// What was signed twice. An offer or an answer from a batch is shown as a [`synod_wire::batch::TradeProof`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Twice {
    /// Two messages with one number, as whole frames signed by their author.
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

/// Two conflicting statements that one session has signed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contradiction {
    /// The signer's registration.
    pub incarnation: Incarnation,
    /// The sequence number that both have. For answers, it is the offer's.
    pub sequence: u64,
    /// The kind of the statements.
    pub what: Twice,
    /// The two statements.
    pub statements: [Vec<u8>; 2],
}
