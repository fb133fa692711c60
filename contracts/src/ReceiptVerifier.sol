// SPDX-License-Identifier: MIT OR Apache-2.0
pragma solidity ^0.8.37;

import {ISynodMembership} from "./ISynodMembership.sol";
import {SynodAnchor} from "./SynodAnchor.sol";
import {SynodCheckpoints} from "./SynodCheckpoints.sol";
import {SynodReads} from "./SynodReads.sol";
import {SynodReceipts} from "./SynodReceipts.sol";

/// @title An example that offers the libraries `SynodReceipts` and `SynodReads` as views, for one cluster
/// @notice Each function reverts if its input is invalid.
contract ReceiptVerifier {
    SynodAnchor public immutable anchor;
    ISynodMembership public immutable membership;

    constructor(SynodAnchor anchor_) {
        anchor = anchor_;
        membership = anchor_.membership();
    }

    function checkSigned(
        bytes calldata operation,
        SynodReceipts.Inclusion calldata inclusion,
        SynodCheckpoints.Checkpoint calldata checkpoint,
        SynodCheckpoints.Signature[] calldata signatures
    ) external view {
        SynodReceipts.requireSigned(membership, operation, inclusion, checkpoint, signatures);
    }

    function checkAnchored(bytes calldata operation, SynodReceipts.Inclusion calldata inclusion) external view {
        SynodReceipts.requireAnchored(anchor, operation, inclusion);
    }

    function checkAnchoredRead(
        bytes calldata operation,
        SynodReceipts.Inclusion calldata inclusion,
        SynodReads.Query calldata query,
        SynodReads.Entry[] calldata entries
    ) external view returns (uint64 revision) {
        SynodReceipts.requireAnchored(anchor, operation, inclusion);
        return SynodReads.requireResult(operation, query, entries);
    }

    function decodeCounter(bytes calldata operation) external pure returns (SynodReceipts.Counter memory) {
        return SynodReceipts.decodeCounter(operation);
    }

    function decodeIncrement(bytes calldata operation) external pure returns (SynodReceipts.Increment memory) {
        return SynodReceipts.decodeIncrement(operation);
    }
}
