//! The contracts' interfaces. A test compares them with the committed artifacts. `sol!` could read those itself, but
//! that feature compiles a second copy of alloy and serde for the macro.
#![allow(missing_docs, clippy::all, clippy::pedantic)]

pub(crate) mod anchor;
mod membership;
#[cfg(test)]
mod tests;

pub(crate) use membership::*;

/// The data of a transaction that deploys an artifact.
#[cfg(feature = "operator")]
pub(crate) fn init_code(artifact: &str, arguments: &[u8]) -> alloy::primitives::Bytes {
    #[derive(serde::Deserialize)]
    struct Artifact {
        bytecode: alloy::primitives::Bytes,
    }
    let artifact: Artifact = serde_json::from_str(artifact).expect("an artifact has bytecode");
    [&artifact.bytecode[..], arguments].concat().into()
}

alloy::sol! {
    /// EIP-1271: a contract that owns something answers for its signatures; the answer is this function's selector.
    function isValidSignature(bytes32 hash, bytes signature) external view returns (bytes4);
}

/// The functions of dstack's KMS contract that a deployment uses.
#[cfg(feature = "operator")]
pub(crate) mod kms {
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
pub(crate) mod safe {
    alloy::sol! {
        function nonce() external view returns (uint256);
    }
}
