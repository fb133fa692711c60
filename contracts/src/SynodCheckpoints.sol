// SPDX-License-Identifier: MIT OR Apache-2.0
pragma solidity ^0.8.37;

import {ECDSA} from "@openzeppelin/contracts/utils/cryptography/ECDSA.sol";
import {ISynodMembership} from "./ISynodMembership.sol";

/// @title Checks that a majority of a cluster's current voters has signed a checkpoint
/// @notice The membership contract decides who votes. It checks each node's key chain, but not its quote.
library SynodCheckpoints {
    /// A position in the log. The fields are those of `Checkpoint` in the crate `synod-proof`.
    struct Checkpoint {
        bytes32 cluster;
        bytes32 logId;
        uint64 size;
        bytes32 root;
        bytes32 votersHash;
        uint64 coldStarts;
        uint64 recoveries;
        uint64 recoveryTerm;
        uint64 timeMs;
    }

    /// A signature by the session key of `tokenId`, in the compact form of EIP-2098.
    struct Signature {
        uint256 tokenId;
        bytes32 r;
        bytes32 vs;
    }

    bytes32 private constant DOMAIN = keccak256("synod/checkpoint/v1");

    /// The checkpoint belongs to another chain or membership contract.
    error WrongCluster(bytes32 expected, bytes32 found);
    /// The cluster is waiting for its first election.
    error Bootstrapping();
    error RecoveryTermAhead(uint64 currentTerm, uint64 found);
    error TooFewSignatures(uint256 needed, uint256 found);
    error SignersNotAscending(uint256 previous, uint256 found);
    error NotVoter(uint256 tokenId);
    error VoterExpired(uint256 tokenId, uint64 expiresAt);
    /// The signature is invalid, or the node has restarted since it signed.
    error WrongSigner(uint256 tokenId, address expected, address found);

    /// What the voters sign.
    function digest(Checkpoint calldata checkpoint) internal pure returns (bytes32) {
        return keccak256(abi.encode(DOMAIN, checkpoint));
    }

    /// Identifies this chain and membership contract.
    function clusterId(ISynodMembership membership) internal view returns (bytes32) {
        return sha256(abi.encodePacked("synod/cluster/v1\x00", uint64(block.chainid), membership));
    }

    /// Reverts unless the signers, in ascending order of their tokens, are a majority of the current voters.
    /// As in an election, an expired voter cannot sign, and counts towards the total until it is removed.
    function requireSigned(ISynodMembership membership, Checkpoint calldata checkpoint, Signature[] calldata signatures)
        internal
        view
    {
        bytes32 cluster = clusterId(membership);
        if (checkpoint.cluster != cluster) revert WrongCluster(cluster, checkpoint.cluster);
        ISynodMembership.Office memory office = membership.office();
        // During bootstrap every registration becomes a voter, so the first one would be a majority by itself.
        if (office.founding) revert Bootstrapping();
        // The next recovery has a higher term than the current one, so it outranks every checkpoint that passes here.
        if (checkpoint.recoveryTerm > office.term) revert RecoveryTermAhead(office.term, checkpoint.recoveryTerm);
        uint256 needed = uint256(office.seatedCount) / 2 + 1;
        if (signatures.length < needed) revert TooFewSignatures(needed, signatures.length);

        bytes32 signed = digest(checkpoint);
        uint256 previous = 0;
        for (uint256 i = 0; i < signatures.length; ++i) {
            _requireVoter(membership, signed, signatures[i], previous);
            previous = signatures[i].tokenId;
        }
    }

    function _requireVoter(ISynodMembership membership, bytes32 signed, Signature calldata signature, uint256 previous)
        private
        view
    {
        uint256 tokenId = signature.tokenId;
        if (tokenId <= previous) revert SignersNotAscending(previous, tokenId);
        // slither-disable-next-line calls-loop (the caller chooses the signers, and any failure should revert)
        ISynodMembership.Member memory member = membership.memberOf(tokenId);
        if (!member.seated) revert NotVoter(tokenId);
        if (block.timestamp > member.expiresAt) revert VoterExpired(tokenId, member.expiresAt);
        // slither-disable-next-line unused-return (a malformed signature yields zero, which is never a session)
        (address found,,) = ECDSA.tryRecover(signed, signature.r, signature.vs);
        if (found != member.sessionAddress) revert WrongSigner(tokenId, member.sessionAddress, found);
    }
}
