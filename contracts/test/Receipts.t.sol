// SPDX-License-Identifier: MIT OR Apache-2.0
pragma solidity ^0.8.37;

import {ReceiptVerifier} from "../src/ReceiptVerifier.sol";
import {SynodAnchor} from "../src/SynodAnchor.sol";
import {SynodCheckpoints as Checkpoints} from "../src/SynodCheckpoints.sol";
import {SynodReads as Reads} from "../src/SynodReads.sol";
import {SynodReceipts as Receipts} from "../src/SynodReceipts.sol";
import {Cluster} from "./Cluster.sol";

/// The receipts in `vectors/receipts.json`, which the Rust code writes, on the cluster that signed them.
contract ReceiptsTest is Cluster {
    string private vectors;
    SynodAnchor private anchors;
    ReceiptVerifier private verifier;
    Machine private first;

    function setUp() public override {
        vectors = vm.readFile("vectors/receipts.json");
        vm.startPrank(0xf39Fd6e51aad88F6F4ce6aB8827279cffFb92266);
        synod = deploy(3);
        vm.stopPrank();
        first = voter(0);
        Machine memory second = voter(1);
        voter(2);
        elect(pair(first, second), 1, 1);
        anchors = new SynodAnchor(synod);
        verifier = new ReceiptVerifier(anchors);
    }

    function voter(uint256 i) private returns (Machine memory machine) {
        machine = adopted(string.concat("node", vm.toString(i + 1)));
        machine.session = vm.createWallet(uint256(vm.parseJsonBytes32Array(vectors, ".session_secrets")[i]));
        register(machine);
    }

    function number(string memory prefix, string memory field) private view returns (uint64) {
        return uint64(vm.parseJsonUint(vectors, string.concat(prefix, ".", field)));
    }

    function word(string memory prefix, string memory field) private view returns (bytes32) {
        return vm.parseJsonBytes32(vectors, string.concat(prefix, ".", field));
    }

    function operation(string memory kind) private view returns (bytes memory) {
        return vm.parseJsonBytes(vectors, string.concat(".", kind, ".encoded"));
    }

    function inclusion(string memory kind) private view returns (Receipts.Inclusion memory it) {
        string memory prefix = string.concat(".", kind, ".inclusion");
        it.salt = word(prefix, "salt");
        it.position = number(prefix, "position");
        it.operations = number(prefix, "operations");
        it.operationPath = vm.parseJsonBytes32Array(vectors, string.concat(prefix, ".operation_path"));
        it.index = number(prefix, "index");
        it.timeMs = number(prefix, "time_ms");
        it.entryHash = word(prefix, "entry_hash");
        it.entryPath = vm.parseJsonBytes32Array(vectors, string.concat(prefix, ".entry_path"));
    }

    function checkpoint() private view returns (Checkpoints.Checkpoint memory it) {
        string memory prefix = ".signed.checkpoint";
        it.cluster = word(prefix, "cluster");
        it.logId = word(prefix, "log_id");
        it.size = number(prefix, "size");
        it.root = word(prefix, "root");
        it.votersHash = word(prefix, "voters_hash");
        it.coldStarts = number(prefix, "cold_starts");
        it.recoveries = number(prefix, "recoveries");
        it.recoveryTerm = number(prefix, "recovery_term");
        it.timeMs = number(prefix, "time_ms");
    }

    function signatures() private view returns (Checkpoints.Signature[] memory list) {
        list = new Checkpoints.Signature[](2);
        for (uint256 i = 0; i < list.length; ++i) {
            string memory prefix = string.concat(".signed.signatures[", vm.toString(i), "]");
            list[i].tokenId = number(prefix, "token");
            bytes memory compact = vm.parseJsonBytes(vectors, string.concat(prefix, ".signature"));
            (list[i].r, list[i].vs) = abi.decode(compact, (bytes32, bytes32));
        }
    }

    function accepts(bytes memory call) private view returns (bool success) {
        (success,) = address(verifier).staticcall(call);
    }

    /// Changes the last bit of each word of the arguments in turn. That covers every field, length and path element.
    function assertEveryWordMatters(bytes memory call) private view {
        assertTrue(accepts(call));
        for (uint256 end = 35; end < call.length; end += 32) {
            call[end] ^= 0x01;
            assertFalse(accepts(call), string.concat("accepted a change of byte ", vm.toString(end)));
            call[end] ^= 0x01;
        }
    }

    function test_receipts_pass_by_signatures_and_by_anchor() public {
        anchors.anchor(checkpoint(), signatures());
        verifier.checkSigned(operation("increment"), inclusion("increment"), checkpoint(), signatures());
        verifier.checkAnchored(operation("increment"), inclusion("increment"));
        (bytes memory counter, Receipts.Inclusion memory place) = (operation("counter"), inclusion("counter"));
        measure(
            "Receipt check by signatures, 2 of 3 voters",
            abi.encodeCall(verifier.checkSigned, (counter, place, checkpoint(), signatures()))
        );
        measure("Receipt check by anchor", abi.encodeCall(verifier.checkAnchored, (counter, place)));
    }

    /// Unlike a static call, this is a transaction of its own, which pays for calldata and cold storage.
    function measure(string memory name, bytes memory call) private {
        (bool success,) = address(verifier).call(call);
        assertTrue(success, name);
        vm.snapshotGasLastCall("Receipts", name);
    }

    function test_changing_any_field_is_rejected() public {
        anchors.anchor(checkpoint(), signatures());
        bytes memory counter = operation("counter");
        assertEq(counter.length % 32, 0, "padding is not part of the operation");
        Receipts.Inclusion memory place = inclusion("counter");
        assertEveryWordMatters(abi.encodeCall(verifier.checkSigned, (counter, place, checkpoint(), signatures())));
        assertEveryWordMatters(abi.encodeCall(verifier.checkAnchored, (counter, place)));
        for (uint256 i = 0; i < counter.length; ++i) {
            counter[i] ^= 0x01;
            assertFalse(accepts(abi.encodeCall(verifier.checkAnchored, (counter, place))));
            counter[i] ^= 0x01;
        }
    }

    function test_the_path_of_another_operation_is_rejected() public {
        anchors.anchor(checkpoint(), signatures());
        (bytes memory counter, Receipts.Inclusion memory other) = (operation("counter"), inclusion("increment"));
        (, bytes memory why) = address(verifier).staticcall(abi.encodeCall(verifier.checkAnchored, (counter, other)));
        assertEq(bytes4(why), Receipts.NotIncluded.selector);
    }

    function test_only_the_anchor_outlives_a_restart_of_a_signer() public {
        (bytes memory counter, Receipts.Inclusion memory place) = (operation("counter"), inclusion("counter"));
        vm.expectRevert(Receipts.NothingAnchored.selector);
        verifier.checkAnchored(counter, place);
        anchors.anchor(checkpoint(), signatures());
        first.session = newSession();
        register(first);
        assertFalse(accepts(abi.encodeCall(verifier.checkSigned, (counter, place, checkpoint(), signatures()))));
        verifier.checkAnchored(counter, place);
    }

    function query(bytes memory key, bytes memory rangeEnd) private view returns (Reads.Query memory it) {
        (it.hasApp, it.app) = (true, vm.parseJsonAddress(vectors, ".range.operation.read.app"));
        (it.nonce, it.key, it.rangeEnd) = (word(".range.operation.read.request", "nonce"), key, rangeEnd);
    }

    function orders(uint256 count) private pure returns (Reads.Entry[] memory list) {
        list = new Reads.Entry[](count);
        if (count > 0) list[0] = Reads.Entry("/orders/17", sha256("paid"), 5);
        if (count > 1) list[1] = Reads.Entry("/orders/18", sha256("open"), 8);
    }

    function read(string memory kind, Reads.Query memory asked, Reads.Entry[] memory entries)
        private
        view
        returns (bytes memory)
    {
        return abi.encodeCall(verifier.checkAnchoredRead, (operation(kind), inclusion(kind), asked, entries));
    }

    function assertReverts(bytes memory call, bytes4 selector) private view {
        (, bytes memory why) = address(verifier).staticcall(call);
        assertEq(bytes4(why), selector);
    }

    function test_a_read_proves_a_complete_range_or_an_absence() public {
        Reads.Query memory all = query("/orders/", "/orders0");
        assertReverts(read("range", all, orders(2)), Receipts.NothingAnchored.selector);
        anchors.anchor(checkpoint(), signatures());
        assertEq(verifier.checkAnchoredRead(operation("range"), inclusion("range"), all, orders(2)), 9);
        verifier.checkSigned(operation("range"), inclusion("range"), checkpoint(), signatures());
        measure("Signed read of two keys by anchor", read("range", all, orders(2)));
        assertTrue(accepts(read("absence", query("/orders/19", ""), orders(0))));
        assertReverts(read("cut", all, orders(1)), Reads.Incomplete.selector);
        assertReverts(read("counter", all, orders(0)), Reads.OtherQuery.selector);
        assertReverts(read("increment", all, orders(0)), Reads.OtherQuery.selector);
    }

    function test_a_read_of_another_query_is_rejected() public {
        anchors.anchor(checkpoint(), signatures());
        for (uint256 field = 0; field < 7; ++field) {
            Reads.Query memory other = query("/orders/19", "");
            if (field == 0) other.hasApp = false;
            if (field == 1) other.app = address(1);
            if (field == 2) other.nonce = 0;
            if (field == 3) other.revision = 9;
            if (field == 4) other.keysOnly = true;
            if (field == 5) other.key = "/orders/17";
            if (field == 6) other.rangeEnd = hex"00";
            assertReverts(read("absence", other, orders(0)), Reads.OtherQuery.selector);
        }
    }

    function test_another_result_is_rejected() public {
        anchors.anchor(checkpoint(), signatures());
        Reads.Entry[][6] memory others = [orders(0), orders(1), orders(3), orders(2), orders(2), orders(2)];
        others[3][1].key = "/orders/19";
        others[4][1].valueHash = sha256("paid");
        others[5][0].modRevision = 6;
        for (uint256 i = 0; i < others.length; ++i) {
            assertReverts(read("range", query("/orders/", "/orders0"), others[i]), Reads.OtherResult.selector);
        }
    }

    function test_a_counter_operation_decodes() public view {
        Receipts.Counter memory it = verifier.decodeCounter(operation("counter"));
        string memory prefix = ".counter.operation.counter";
        assertTrue(it.hasApp);
        assertEq(it.app, vm.parseJsonAddress(vectors, string.concat(prefix, ".app")));
        assertEq(it.action, 2, "advance");
        assertEq(it.nonce, word(prefix, "nonce"));
        assertEq(it.outcome, 1, "ok");
        assertEq(it.value, number(prefix, "state.value"));
        assertEq(it.digest, word(prefix, "state.digest"));
        assertEq(it.coldStarts, number(prefix, "state.cold_starts"));
        assertEq(it.recoveryTerm, number(prefix, "state.recovery_term"));
        assertEq(it.requestHash, word(prefix, "request_hash"));
        assertEq(it.note, vm.parseJsonBytes(vectors, string.concat(prefix, ".state.note")));
        assertEq(it.name, vm.parseJsonString(vectors, string.concat(prefix, ".name")));
    }

    function test_an_increment_decodes() public view {
        Receipts.Increment memory it = verifier.decodeIncrement(operation("increment"));
        assertEq(abi.encode(it), abi.encode(1042, 3, 2, bytes16(0x77777777777777777777777777777777), 9));
    }

    function test_decoders_reject_other_kinds_and_lengths() public {
        assertOnlyExactInputDecodes(verifier.decodeCounter.selector, operation("counter"));
        assertOnlyExactInputDecodes(verifier.decodeIncrement.selector, operation("increment"));
    }

    function assertOnlyExactInputDecodes(bytes4 decoder, bytes memory valid) private {
        bytes memory why = abi.encodeWithSelector(Receipts.BadOperation.selector, uint8(valid[0]));
        bytes memory prefix;
        for (uint256 i = 0; i < valid.length; ++i) {
            assertEq(errorOf(decoder, prefix), why);
            prefix = bytes.concat(prefix, valid[i]);
        }
        assertEq(errorOf(decoder, bytes.concat(valid, hex"00")), why);
        valid[0] = 0x02;
        assertEq(errorOf(decoder, valid), why);
    }

    function errorOf(bytes4 decoder, bytes memory input) private view returns (bytes memory why) {
        (, why) = address(verifier).staticcall(abi.encodeWithSelector(decoder, input));
    }

    function rootOf(uint64 position, uint64 size, bytes32[] calldata path) external pure returns (bytes32) {
        return Receipts.rootOf(bytes32(uint256(position)), position, size, path);
    }

    /// The recursive definition of RFC 6962, for the leaves `from + 1` to `to`. It returns the path of `position` too.
    function tree(uint64 from, uint64 to, uint64 position) private pure returns (bytes32 root, bytes memory path) {
        if (to - from == 1) return (bytes32(uint256(to)), "");
        uint64 half = 1;
        while (2 * half < to - from) half *= 2;
        (bytes32 left, bytes memory leftPath) = tree(from, from + half, position);
        (bytes32 right, bytes memory rightPath) = tree(from + half, to, position);
        root = sha256(bytes.concat(hex"01", left, right));
        path = position <= from + half ? bytes.concat(leftPath, right) : bytes.concat(rightPath, left);
    }

    function words(bytes memory packed) private pure returns (bytes32[] memory) {
        return abi.decode(bytes.concat(abi.encode(32, packed.length / 32), packed), (bytes32[]));
    }

    function rejectPath(uint64 position, uint64 size, bytes32[] memory path) private {
        vm.expectRevert(abi.encodeWithSelector(Receipts.BadPath.selector, position, size));
        this.rootOf(position, size, path);
    }

    function test_paths_match_the_recursive_definition_in_every_small_tree() public {
        for (uint64 size = 1; size <= 17; ++size) {
            for (uint64 position = 1; position <= size; ++position) {
                (bytes32 root, bytes memory packed) = tree(0, size, position);
                bytes32[] memory path = words(packed);
                assertEq(this.rootOf(position, size, path), root);
                rejectPath(position, size, new bytes32[](path.length + 1));
                if (size > 1) rejectPath(position, size, new bytes32[](path.length - 1));
            }
        }
        rejectPath(0, 1, new bytes32[](0));
        rejectPath(2, 1, new bytes32[](0));
        rejectPath(1, 0, new bytes32[](0));
    }
}
