//! Classifies the errors of `eth_sendRawTransaction`. Clients share no error codes for them, so the text decides.

/// What an error says about the transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// A transaction with this nonce is mined. It may be this one, if a gateway delivered it twice.
    NonceUsed,
    /// An earlier nonce is unused, and the endpoint does not queue transactions.
    NonceGap,
    /// The fee is below the endpoint's minimum, or too low to replace a pending transaction.
    Underpriced,
    /// The transaction failed validation.
    Invalid,
    /// The transaction may have been delivered.
    Unclear,
}

const PHRASES: [(&str, Refusal); 16] = [
    ("nonce too low", Refusal::NonceUsed),
    ("oldnonce", Refusal::NonceUsed),
    ("nonce too high", Refusal::NonceGap),
    ("underpriced", Refusal::Underpriced),
    ("replacementnotallowed", Refusal::Underpriced),
    ("feetoolow", Refusal::Underpriced),
    ("less than block base fee", Refusal::Underpriced),
    ("insufficient funds", Refusal::Invalid),
    ("insufficientfunds", Refusal::Invalid),
    ("lack of funds", Refusal::Invalid),
    ("gas limit", Refusal::Invalid),
    ("intrinsic gas", Refusal::Invalid),
    ("exceeds the configured cap", Refusal::Invalid),
    ("oversized data", Refusal::Invalid),
    ("invalid sender", Refusal::Invalid),
    ("invalid chain id", Refusal::Invalid),
];

impl Refusal {
    pub(super) fn of(message: &str) -> Self {
        let message = message.to_lowercase();
        let known = PHRASES.iter().find(|(phrase, _)| message.contains(phrase));
        known.map_or(Self::Unclear, |(_, refusal)| *refusal)
    }
}
