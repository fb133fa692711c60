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

/// The functions of dstack's KMS contract that a deployment uses.
#[cfg(feature = "operator")]
pub mod kms {
    alloy::sol! {
        function kmsInfo() external view returns (bytes k256Pubkey, bytes caPubkey, bytes quote, bytes eventlog);
        function registeredApps(address app) external view returns (bool);
        function registerApp(address app) external;
        function currentRootEpoch() external view returns (uint256 epoch, bytes32 chainHash);
        function allowedOsImages(bytes32 image) external view returns (bool);
        function allowedOsImagesAtEpoch(uint256 epoch, bytes32 image) external view returns (bool);
    }
}

/// The one function of a Safe that a deployment uses.
#[cfg(feature = "operator")]
pub mod safe {
    alloy::sol! {
        function nonce() external view returns (uint256);
    }
}
