//! The anchor contract.

alloy::sol! {
    struct Checkpoint {
        bytes32 cluster; bytes32 logId; uint64 size; bytes32 root; bytes32 votersHash; uint64 coldStarts;
        uint64 recoveries; uint64 recoveryTerm; uint64 timeMs;
    }
    struct Signature { uint256 tokenId; bytes32 r; bytes32 vs; }
    struct Anchor { bytes32 logId; bytes32 root; uint64 size; uint64 recoveryTerm; uint64 blockTime; uint64 term; }

    function anchor(Checkpoint checkpoint, Signature[] signatures);
    function latest() returns (Anchor);
    function membership() returns (address);

    #[sol(extra_derives(Debug))]
    contract Contract {
        constructor(address membership_);
        event CheckpointAnchored(uint64 indexed recoveryTerm, uint64 size, bytes32 logId, bytes32 root);
        error Bootstrapping();
        error EmptyCheckpoint();
        error LogChanged(bytes32 expected, bytes32 found);
        error NoMembershipContract(address found);
        error NotNewer(uint64 recoveryTerm, uint64 size);
        error NotVoter(uint256 tokenId);
        error RecoveryTermAhead(uint64 currentTerm, uint64 found);
        error SignersNotAscending(uint256 previous, uint256 found);
        error TooFewSignatures(uint256 needed, uint256 found);
        error VoterExpired(uint256 tokenId, uint64 expiresAt);
        error VotersChanged(bytes32 expected, bytes32 found);
        error WrongCluster(bytes32 expected, bytes32 found);
        error WrongSigner(uint256 tokenId, address expected, address found);
    }
}

pub(crate) use Contract::*;

#[cfg(any(test, feature = "operator"))]
pub(crate) const ARTIFACT: &str = include_str!("../SynodAnchor.json");
