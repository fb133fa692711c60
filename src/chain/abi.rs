//! The contracts' interfaces, generated from the committed artifacts so that the two cannot drift.
#![allow(missing_docs, clippy::all, clippy::pedantic)]

alloy::sol!(
    #[sol(extra_derives(Debug, serde::Serialize))]
    Contract,
    "DstackMembershipNFT.json"
);

pub use Contract::*;
pub use ISynodMembership::{Anchor, BallotSignature, Member, Office, Registration};
pub use KeyChain::Key;

pub mod anchor {
    alloy::sol!(
        #[sol(extra_derives(Debug))]
        Contract,
        "SynodAnchor.json"
    );

    pub use Contract::*;
    pub use SynodCheckpoints::{Checkpoint, Signature};
}

alloy::sol! {
    /// EIP-1271: a contract that owns something answers for its signatures; the answer is this function's selector.
    function isValidSignature(bytes32 hash, bytes signature) external view returns (bytes4);
}
