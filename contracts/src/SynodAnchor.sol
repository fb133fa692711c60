// SPDX-License-Identifier: MIT OR Apache-2.0
pragma solidity ^0.8.37;

import {ISynodMembership} from "./ISynodMembership.sol";
import {SynodCheckpoints} from "./SynodCheckpoints.sol";

/// @title The latest signed checkpoint of one Synod cluster
/// @notice Anchors are ordered by (recovery term, size). The contract has no owner, and anyone may submit an anchor.
/// @dev It does not check that a root extends the previous one, because a voter signs only its own log. A dishonest
///      majority can record a false anchor, and the first anchor after a recovery replaces it.
contract SynodAnchor {
    /// Three storage slots. The size is 0 before the first anchor.
    struct Anchor {
        bytes32 logId;
        bytes32 root;
        uint64 size;
        uint64 recoveryTerm;
        uint64 blockTime; // Unix seconds
        uint64 term; // the membership contract's term at that time; only a later recovery can drop this anchor
    }

    /// The contract whose voters sign.
    ISynodMembership public immutable membership;

    Anchor private _latest;
    /// The most signatures that an anchor has needed.
    uint256 private _largestMajority;

    event CheckpointAnchored(uint64 indexed recoveryTerm, uint64 size, bytes32 logId, bytes32 root);

    error NoMembershipContract(address found);
    error EmptyCheckpoint();
    /// The arguments are those of the latest anchor.
    error NotNewer(uint64 recoveryTerm, uint64 size);
    /// Only a recovery may start another log.
    error LogChanged(bytes32 expected, bytes32 found);
    /// The cluster has shrunk, and the checkpoint does not name the voters that are left.
    error VotersChanged(bytes32 expected, bytes32 found);

    constructor(ISynodMembership membership_) {
        if (address(membership_).code.length == 0) revert NoMembershipContract(address(membership_));
        membership = membership_;
    }

    /// Records a checkpoint that a majority of the current voters has signed.
    function anchor(SynodCheckpoints.Checkpoint calldata checkpoint, SynodCheckpoints.Signature[] calldata signatures)
        external
    {
        _requireNewer(checkpoint);
        SynodCheckpoints.requireSigned(membership, checkpoint, signatures);
        ISynodMembership.Office memory office = membership.office();
        uint256 majority = uint256(office.seatedCount) / 2 + 1;
        if (majority > _largestMajority) _largestMajority = majority;
        // A smaller majority may have been a minority of the earlier voters, and may have signed a fork at that time.
        if (majority < _largestMajority) _requireCurrentVoters(checkpoint.votersHash, office);
        _latest = Anchor({
            logId: checkpoint.logId,
            root: checkpoint.root,
            size: checkpoint.size,
            recoveryTerm: checkpoint.recoveryTerm,
            blockTime: uint64(block.timestamp),
            term: office.term
        });
        emit CheckpointAnchored(checkpoint.recoveryTerm, checkpoint.size, checkpoint.logId, checkpoint.root);
    }

    /// All zeros before the first anchor.
    function latest() external view returns (Anchor memory) {
        return _latest;
    }

    function _requireCurrentVoters(bytes32 found, ISynodMembership.Office memory office) private view {
        bytes memory voters = "synod/voters/v1";
        uint256 missing = office.seatedCount;
        for (uint64 id = 1; missing > 0 && id <= office.newestToken; ++id) {
            // slither-disable-next-line calls-loop (`memberOf` reverts only for a revoked token)
            try membership.memberOf(id) returns (ISynodMembership.Member memory it) {
                if (!it.seated) continue;
                voters = abi.encodePacked(voters, id, it.incarnation, uint8(it.sessionYOdd ? 3 : 2), it.sessionX);
                --missing;
            } catch {
                continue;
            }
        }
        bytes32 expected = keccak256(voters);
        if (found != expected) revert VotersChanged(expected, found);
    }

    function _requireNewer(SynodCheckpoints.Checkpoint calldata checkpoint) private view {
        if (checkpoint.size == 0) revert EmptyCheckpoint();
        (uint64 term, uint64 size) = (_latest.recoveryTerm, _latest.size);
        if (size == 0 || checkpoint.recoveryTerm > term) return;
        if (checkpoint.recoveryTerm < term || checkpoint.size <= size) revert NotNewer(term, size);
        if (checkpoint.logId != _latest.logId) revert LogChanged(_latest.logId, checkpoint.logId);
    }
}
