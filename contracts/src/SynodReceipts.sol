// SPDX-License-Identifier: MIT OR Apache-2.0
pragma solidity ^0.8.37;

import {ISynodMembership} from "./ISynodMembership.sol";
import {SynodAnchor} from "./SynodAnchor.sol";
import {SynodCheckpoints} from "./SynodCheckpoints.sol";

/// @title Checks that a Synod cluster's log contains an operation
/// @notice A receipt proves the past. It may record a refused request, and anyone can present it more than once. So
///         decode the operation, check its fields, and remember what you have accepted.
library SynodReceipts {
    /// Where an operation is in the log. The fields are those of `Inclusion` in the crate `synod-proof`.
    struct Inclusion {
        bytes32 salt;
        uint64 position; // of the operation in its entry, from 1
        uint64 operations;
        bytes32[] operationPath;
        uint64 index; // of the entry in the log, from 1
        uint64 timeMs;
        bytes32 entryHash;
        bytes32[] entryPath;
    }

    /// A request to a named counter, with the counter's state after it.
    struct Counter {
        bool hasApp; // false for the namespace that operators share
        address app;
        uint8 action; // 1 create, 2 advance, 3 read
        bytes32 nonce;
        uint8 outcome; // 1 ok, 2 conflict, 3 not found, 4 quota exceeded, 5 recovered
        uint64 value;
        bytes32 digest;
        uint64 coldStarts;
        uint64 recoveryTerm;
        bytes32 requestHash;
        bytes note;
        string name;
    }

    /// An increment of the cluster's counter.
    struct Increment {
        uint64 value; // after the increment
        uint32 count;
        uint8 request; // 0 anonymous, 1 idempotency key, 2 session
        bytes16 requestHash;
        uint64 sequence;
    }

    uint8 private constant SALTED_ENTRY = 3;
    uint8 private constant INCREMENT_KIND = 1;
    uint8 private constant COUNTER_KIND = 4;
    uint256 private constant INCREMENT_LENGTH = 38;
    uint256 private constant COUNTER_NOTE_OFFSET = 144;

    /// A path has the wrong length for this position in a tree of this size, or the position is outside the tree.
    error BadPath(uint64 position, uint64 size);
    error NotIncluded(bytes32 expectedRoot, bytes32 foundRoot);
    error NothingAnchored();
    /// The operation has another kind or a wrong length.
    error BadOperation(uint8 expectedKind);

    /// Checks a receipt against the current voters. It fails once one of the signers has restarted or left.
    function requireSigned(
        ISynodMembership membership,
        bytes calldata operation,
        Inclusion calldata inclusion,
        SynodCheckpoints.Checkpoint calldata checkpoint,
        SynodCheckpoints.Signature[] calldata signatures
    ) internal view {
        requireIncluded(operation, inclusion, checkpoint.root, checkpoint.size);
        SynodCheckpoints.requireSigned(membership, checkpoint, signatures);
    }

    /// Checks a receipt against the latest anchor. The entry's path must be the one for the anchor's size.
    function requireAnchored(SynodAnchor anchor, bytes calldata operation, Inclusion calldata inclusion) internal view {
        SynodAnchor.Anchor memory latest = anchor.latest();
        if (latest.size == 0) revert NothingAnchored();
        requireIncluded(operation, inclusion, latest.root, latest.size);
    }

    /// Checks an operation against a root and a size that the caller trusts.
    function requireIncluded(bytes calldata operation, Inclusion calldata inclusion, bytes32 root, uint64 size)
        internal
        pure
    {
        bytes32 node = sha256(abi.encodePacked(uint8(0), inclusion.salt, operation));
        node = rootOf(node, inclusion.position, inclusion.operations, inclusion.operationPath);
        node = rootOf(_entryLeaf(inclusion, node), inclusion.index, size, inclusion.entryPath);
        if (node != root) revert NotIncluded(root, node);
    }

    /// The root that a Merkle path leads to (RFC 9162, section 2.1.3). `position` counts from 1.
    function rootOf(bytes32 leaf, uint64 position, uint64 size, bytes32[] calldata path)
        internal
        pure
        returns (bytes32 node)
    {
        if (position == 0 || position > size) revert BadPath(position, size);
        node = leaf;
        uint256 used = 0;
        uint256 offset = position - 1;
        for (uint256 last = size - 1; last > 0; last >>= 1) {
            // The last node of a level with an odd length has no sibling, and moves up unchanged.
            bool isRight = offset % 2 == 1;
            if (isRight || offset < last) {
                if (used == path.length) revert BadPath(position, size);
                node = isRight ? _parent(path[used], node) : _parent(node, path[used]);
                ++used;
            }
            offset >>= 1;
        }
        if (used != path.length) revert BadPath(position, size);
    }

    /// Decodes an operation that one of the checks has accepted. `outcome` tells whether the request succeeded.
    function decodeCounter(bytes calldata operation) internal pure returns (Counter memory counter) {
        if (operation.length < COUNTER_NOTE_OFFSET || uint8(operation[0]) != COUNTER_KIND) {
            revert BadOperation(COUNTER_KIND);
        }
        counter.hasApp = operation[1] != 0;
        counter.app = address(bytes20(operation[2:22]));
        counter.action = uint8(operation[22]);
        counter.nonce = bytes32(operation[23:55]);
        counter.outcome = uint8(operation[55]);
        counter.value = uint64(bytes8(operation[56:64]));
        counter.digest = bytes32(operation[64:96]);
        counter.coldStarts = uint64(bytes8(operation[96:104]));
        counter.recoveryTerm = uint64(bytes8(operation[104:112]));
        counter.requestHash = bytes32(operation[112:144]);
        (bytes calldata field, bytes calldata rest) = _counterField(operation[COUNTER_NOTE_OFFSET:]);
        counter.note = field;
        (field, rest) = _counterField(rest);
        counter.name = string(field);
        if (rest.length != 0) revert BadOperation(COUNTER_KIND);
    }

    /// Decodes an operation that one of the checks has accepted.
    function decodeIncrement(bytes calldata operation) internal pure returns (Increment memory) {
        if (operation.length != INCREMENT_LENGTH || uint8(operation[0]) != INCREMENT_KIND) {
            revert BadOperation(INCREMENT_KIND);
        }
        return Increment({
            value: uint64(bytes8(operation[1:9])),
            count: uint32(bytes4(operation[9:13])),
            request: uint8(operation[13]),
            requestHash: bytes16(operation[14:30]),
            sequence: uint64(bytes8(operation[30:38]))
        });
    }

    function _entryLeaf(Inclusion calldata entry, bytes32 operationsRoot) private pure returns (bytes32) {
        return sha256(
            abi.encodePacked(
                uint8(0), entry.index, SALTED_ENTRY, entry.timeMs, entry.operations, entry.entryHash, operationsRoot
            )
        );
    }

    function _parent(bytes32 left, bytes32 right) private pure returns (bytes32) {
        return sha256(abi.encodePacked(uint8(1), left, right));
    }

    /// Splits off a field that follows its length, a big-endian uint32.
    function _counterField(bytes calldata input) private pure returns (bytes calldata field, bytes calldata rest) {
        if (input.length < 4) revert BadOperation(COUNTER_KIND);
        uint256 end = 4 + uint256(uint32(bytes4(input[:4])));
        if (input.length < end) revert BadOperation(COUNTER_KIND);
        return (input[4:end], input[end:]);
    }
}
