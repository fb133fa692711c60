// SPDX-License-Identifier: MIT OR Apache-2.0
pragma solidity ^0.8.37;

/// @title Checks what a signed read of Synod's key-value store has found
/// @notice Use it on an operation that `SynodReceipts` has accepted. A read proves the state at its revision. It is
///         recent only if nobody could know the nonce earlier.
library SynodReads {
    /// The request that the read must answer.
    struct Query {
        bool hasApp; // false for the namespace that operators share
        address app;
        bytes32 nonce;
        uint64 revision; // 0 for the revision that was current
        bool keysOnly; // every value then counts as empty
        bytes key;
        bytes rangeEnd; // as in etcd; empty for a single key
    }

    /// One key of a result.
    struct Entry {
        bytes key;
        bytes32 valueHash; // SHA-256
        uint64 modRevision;
    }

    uint8 private constant READ_KIND = 5;
    uint256 private constant LIMIT_OFFSET = 63;
    uint256 private constant REVISION_OFFSET = 71;
    uint256 private constant COUNT_OFFSET = 79;
    uint256 private constant MORE_OFFSET = 87;
    uint256 private constant RESULT_OFFSET = 88;
    uint256 private constant KEY_OFFSET = 120;

    /// The operation is not a read, or has another namespace, nonce, range or option.
    error OtherQuery();
    /// The range has more keys than the read returned.
    error Incomplete(uint64 returned);
    error OtherResult(bytes32 signedHash, bytes32 foundHash);

    /// Requires that the query's range held exactly these entries, in the order of their keys. An empty list requires an
    /// absence. Returns the revision that was read.
    function requireResult(bytes calldata operation, Query memory query, Entry[] memory entries)
        internal
        pure
        returns (uint64 revision)
    {
        if (!_answers(operation, query)) revert OtherQuery();
        if (operation[MORE_OFFSET] != 0) revert Incomplete(uint64(bytes8(operation[COUNT_OFFSET:MORE_OFFSET])));
        (bytes32 signedHash, bytes32 foundHash) = (bytes32(operation[RESULT_OFFSET:KEY_OFFSET]), _hash(entries));
        if (signedHash != foundHash) revert OtherResult(signedHash, foundHash);
        return uint64(bytes8(operation[REVISION_OFFSET:COUNT_OFFSET]));
    }

    /// The request's limit does not matter, because the result must be complete.
    function _answers(bytes calldata operation, Query memory query) private pure returns (bool) {
        bytes memory head =
            abi.encodePacked(READ_KIND, query.hasApp, query.app, query.nonce, query.revision, query.keysOnly);
        return operation.length >= KEY_OFFSET && keccak256(operation[:LIMIT_OFFSET]) == keccak256(head)
            && keccak256(operation[KEY_OFFSET:]) == keccak256(bytes.concat(_field(query.key), _field(query.rangeEnd)));
    }

    function _field(bytes memory value) private pure returns (bytes memory) {
        return abi.encodePacked(uint32(value.length), value);
    }

    function _hash(Entry[] memory entries) private pure returns (bytes32) {
        return sha256(entries.length == 0 ? bytes("") : _encode(entries, 0, entries.length));
    }

    /// Joins halves, because appending one entry at a time would take quadratic memory.
    function _encode(Entry[] memory entries, uint256 from, uint256 to) private pure returns (bytes memory) {
        uint256 middle = (from + to) / 2;
        if (middle > from) return bytes.concat(_encode(entries, from, middle), _encode(entries, middle, to));
        Entry memory entry = entries[from];
        return abi.encodePacked(uint64(entry.key.length), entry.key, entry.valueHash, entry.modRevision);
    }
}
