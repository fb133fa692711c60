// SPDX-License-Identifier: MIT OR Apache-2.0
pragma solidity ^0.8.37;

import {ISynodMembership} from "../src/ISynodMembership.sol";
import {SynodAnchor} from "../src/SynodAnchor.sol";
import {SynodCheckpoints as Checkpoints} from "../src/SynodCheckpoints.sol";
import {Cluster} from "./Cluster.sol";

/// Three voters in term 1, and an anchor contract without an anchor.
contract AnchorTest is Cluster {
    SynodAnchor private anchors;
    Machine private a;
    Machine private b;
    Machine private c;

    function setUp() public override {
        super.setUp();
        (a, b, c) = (registered("node1"), registered("node2"), registered("node3"));
        elect(pair(a, b), 1, 1);
        anchors = new SynodAnchor(synod);
    }

    function checkpoint(uint64 recoveryTerm, uint64 size) private view returns (Checkpoints.Checkpoint memory it) {
        it.cluster = sha256(bytes.concat("synod/cluster/v1", hex"00", bytes8(uint64(31337)), bytes20(address(synod))));
        it.logId = keccak256("log");
        it.size = size;
        it.root = keccak256(abi.encode(size));
        it.votersHash = keccak256("voters");
        it.recoveryTerm = recoveryTerm;
        it.timeMs = 1_700_000_000_000;
    }

    function sign(Checkpoints.Checkpoint memory it, Machine[] memory signers)
        private
        returns (Checkpoints.Signature[] memory signatures)
    {
        bytes32 digest = keccak256(abi.encode(keccak256("synod/checkpoint/v1"), it));
        signatures = new Checkpoints.Signature[](signers.length);
        for (uint256 i = 0; i < signers.length; ++i) {
            (bytes32 r, bytes32 vs) = vm.signCompact(signers[i].session, digest);
            signatures[i] = Checkpoints.Signature(signers[i].tokenId, r, vs);
        }
    }

    function submit(Checkpoints.Checkpoint memory it, Machine[] memory signers) private {
        anchors.anchor(it, sign(it, signers));
    }

    function reject(Checkpoints.Checkpoint memory it, Machine[] memory signers, bytes memory why) private {
        Checkpoints.Signature[] memory signatures = sign(it, signers);
        vm.expectRevert(why);
        anchors.anchor(it, signatures);
    }

    function notNewer(uint64 recoveryTerm, uint64 size) private pure returns (bytes memory) {
        return abi.encodeWithSelector(SynodAnchor.NotNewer.selector, recoveryTerm, size);
    }

    function notVoter(uint256 tokenId) private pure returns (bytes memory) {
        return abi.encodeWithSelector(Checkpoints.NotVoter.selector, tokenId);
    }

    /// A voter's part of `votersHash`.
    function voter(uint64 tokenId) private view returns (bytes memory) {
        ISynodMembership.Member memory it = synod.memberOf(tokenId);
        bytes1 parity = it.sessionYOdd ? bytes1(0x03) : bytes1(0x02);
        return bytes.concat(bytes8(tokenId), bytes8(it.incarnation), parity, it.sessionX);
    }

    function growToFive() private returns (Machine[] memory majority) {
        uint256[] memory joiners = new uint256[](2);
        (joiners[0], joiners[1]) = (registered("node4").tokenId, registered("node5").tokenId);
        vm.prank(a.wallet.addr);
        synod.seat(joiners);
        majority = new Machine[](3);
        (majority[0], majority[1], majority[2]) = (a, b, c);
    }

    function test_anyone_records_a_checkpoint_that_a_majority_signed() public {
        assertEq(abi.encode(anchors.latest()), new bytes(192));
        Checkpoints.Checkpoint memory it = checkpoint(1, 10);
        Checkpoints.Signature[] memory signatures = sign(it, pair(b, c));
        vm.expectEmit(address(anchors));
        emit SynodAnchor.CheckpointAnchored(1, 10, it.logId, it.root);
        vm.prank(stranger);
        anchors.anchor(it, signatures);
        assertEq(
            abi.encode(anchors.latest()), abi.encode(it.logId, it.root, 10, 1, block.timestamp, synod.office().term)
        );
    }

    function test_a_smaller_majority_must_sign_a_checkpoint_that_names_the_remaining_voters() public {
        submit(checkpoint(0, 10), growToFive());
        vm.startPrank(synod.owner());
        synod.revoke(c.tokenId);
        synod.revoke(4);
        vm.stopPrank();
        bytes32 voters = keccak256(bytes.concat("synod/voters/v1", voter(1), voter(2), voter(5)));
        Checkpoints.Checkpoint memory it = checkpoint(0, 11);
        reject(it, pair(a, b), abi.encodeWithSelector(SynodAnchor.VotersChanged.selector, voters, it.votersHash));
        it.votersHash = voters;
        submit(it, pair(a, b));
        assertEq(anchors.latest().size, 11);
    }

    function test_the_membership_address_must_have_code() public {
        vm.expectRevert(abi.encodeWithSelector(SynodAnchor.NoMembershipContract.selector, stranger));
        this.deployFor(stranger);
    }

    function deployFor(address membership) external {
        new SynodAnchor(ISynodMembership(membership));
    }

    function test_an_empty_checkpoint_is_rejected() public {
        reject(checkpoint(0, 0), pair(a, b), abi.encodePacked(SynodAnchor.EmptyCheckpoint.selector));
        submit(checkpoint(0, 10), pair(a, b));
        reject(checkpoint(1, 0), pair(a, b), abi.encodePacked(SynodAnchor.EmptyCheckpoint.selector));
    }

    function test_the_size_must_rise_within_a_recovery_term() public {
        submit(checkpoint(0, 10), pair(a, b));
        reject(checkpoint(0, 10), pair(a, b), notNewer(0, 10));
        reject(checkpoint(0, 9), pair(a, b), notNewer(0, 10));
        submit(checkpoint(0, 11), pair(a, b));
        assertEq(anchors.latest().size, 11);
    }

    function test_a_recovery_may_lower_the_size_and_cannot_be_undone() public {
        submit(checkpoint(0, 10), pair(a, b));
        submit(checkpoint(1, 4), pair(a, b));
        assertEq(anchors.latest().size, 4);
        reject(checkpoint(0, 100), pair(a, b), notNewer(1, 4));
    }

    function test_only_a_recovery_changes_the_log() public {
        submit(checkpoint(0, 10), pair(a, b));
        Checkpoints.Checkpoint memory it = checkpoint(0, 11);
        it.logId = keccak256("another log");
        reject(it, pair(a, b), abi.encodeWithSelector(SynodAnchor.LogChanged.selector, keccak256("log"), it.logId));
        it.recoveryTerm = 1;
        submit(it, pair(a, b));
        assertEq(anchors.latest().logId, it.logId);
    }

    function test_the_next_recovery_replaces_the_highest_possible_anchor() public {
        bytes memory ahead = abi.encodeWithSelector(Checkpoints.RecoveryTermAhead.selector, 1, 2);
        reject(checkpoint(2, 1), pair(a, b), ahead);
        submit(checkpoint(1, type(uint64).max), pair(a, b));
        elect(pair(b, c), 2, 2);
        submit(checkpoint(2, 1), pair(b, c));
        assertEq(anchors.latest().size, 1);
    }

    function test_a_checkpoint_of_another_contract_or_chain_is_rejected() public {
        Checkpoints.Checkpoint memory it = checkpoint(0, 10);
        bytes32 ours = it.cluster;
        it.cluster = keccak256("another cluster");
        reject(it, pair(a, b), abi.encodeWithSelector(Checkpoints.WrongCluster.selector, ours, it.cluster));

        vm.chainId(1);
        bytes32 forked = sha256(abi.encodePacked("synod/cluster/v1", uint8(0), uint64(1), synod));
        reject(checkpoint(0, 10), pair(a, b), abi.encodeWithSelector(Checkpoints.WrongCluster.selector, forked, ours));
    }

    function test_nothing_is_anchored_before_the_first_election() public {
        synod = deploy(3);
        anchors = new SynodAnchor(synod);
        Machine[] memory first = new Machine[](1);
        first[0] = registered("node1");
        reject(checkpoint(0, 10), first, abi.encodePacked(Checkpoints.Bootstrapping.selector));
    }

    function test_a_second_bootstrap_keeps_the_anchor_and_pauses_new_ones() public {
        submit(checkpoint(0, 10), pair(a, b));
        vm.warp(block.timestamp + LIFETIME + 1);
        for (uint256 id = 1; id <= 3; ++id) {
            synod.expire(id);
        }
        Machine[] memory next = three();
        reject(checkpoint(0, 11), next, abi.encodePacked(Checkpoints.Bootstrapping.selector));
        elect(next, synod.office().term + 1, next[0].tokenId);
        reject(checkpoint(0, 10), next, notNewer(0, 10));
        submit(checkpoint(0, 11), next);
    }

    function test_half_of_the_voters_is_not_enough() public {
        bytes4 tooFew = Checkpoints.TooFewSignatures.selector;
        reject(checkpoint(0, 10), new Machine[](0), abi.encodeWithSelector(tooFew, 2, 0));
        Machine memory d = registered("node4");
        vm.prank(a.wallet.addr);
        synod.seat(just(d.tokenId));
        reject(checkpoint(0, 10), pair(a, d), abi.encodeWithSelector(tooFew, 3, 2));
    }

    function test_no_signer_counts_twice() public {
        bytes4 order = Checkpoints.SignersNotAscending.selector;
        reject(checkpoint(0, 10), pair(a, a), abi.encodeWithSelector(order, 1, 1));
        reject(checkpoint(0, 10), pair(b, a), abi.encodeWithSelector(order, 2, 1));
    }

    function test_only_voters_sign() public {
        reject(checkpoint(0, 10), pair(a, registered("node4")), notVoter(4));
        reject(checkpoint(0, 10), pair(a, mintMachine("node5")), notVoter(5));
        vm.prank(c.holder.addr);
        synod.transferFrom(c.holder.addr, stranger, 3);
        reject(checkpoint(0, 10), pair(a, c), notVoter(3));
        vm.prank(governance);
        synod.revoke(3);
        reject(checkpoint(0, 10), pair(a, c), abi.encodeWithSignature("ERC721NonexistentToken(uint256)", 3));
    }

    function test_an_expired_voter_cannot_sign_and_counts_until_it_is_removed() public {
        uint256 expiry = synod.memberOf(2).expiresAt;
        vm.warp(expiry);
        submit(checkpoint(0, 10), pair(a, b));
        vm.prank(a.wallet.addr);
        synod.renew(1, 1, keccak256("newer evidence"), uint64(expiry) + LIFETIME);
        vm.warp(expiry + 1);
        reject(checkpoint(0, 11), pair(a, b), abi.encodeWithSelector(Checkpoints.VoterExpired.selector, 2, expiry));

        Machine[] memory alone = new Machine[](1);
        alone[0] = a;
        reject(checkpoint(0, 11), alone, abi.encodeWithSelector(Checkpoints.TooFewSignatures.selector, 2, 1));
        synod.expire(2);
        synod.expire(3);
        Checkpoints.Checkpoint memory it = checkpoint(0, 11);
        it.votersHash = keccak256(bytes.concat("synod/voters/v1", voter(1)));
        submit(it, alone);
    }

    function test_a_signature_from_before_a_restart_is_rejected() public {
        Machine memory before = b;
        b.session = newSession();
        register(b);
        bytes4 wrong = Checkpoints.WrongSigner.selector;
        reject(
            checkpoint(0, 10), pair(a, before), abi.encodeWithSelector(wrong, 2, b.session.addr, before.session.addr)
        );
        submit(checkpoint(0, 10), pair(a, b));
    }

    function test_a_malformed_signature_is_rejected() public {
        Checkpoints.Checkpoint memory it = checkpoint(0, 10);
        Checkpoints.Signature[] memory signatures = sign(it, pair(a, b));
        signatures[1].r = 0;
        vm.expectRevert(abi.encodeWithSelector(Checkpoints.WrongSigner.selector, 2, b.session.addr, address(0)));
        anchors.anchor(it, signatures);
    }

    function measure(string memory voters, Machine[] memory majority) private {
        submit(checkpoint(0, 1_000_000), majority);
        vm.snapshotGasLastCall("Anchor", string.concat("First anchor, ", voters));
        vm.warp(block.timestamp + 600);
        submit(checkpoint(0, 2_000_000), majority);
        vm.snapshotGasLastCall("Anchor", string.concat("Later anchor, ", voters));
    }

    function test_gas_costs_match_the_snapshot() public {
        measure("2 of 3 voters", pair(a, b));
        anchors = new SynodAnchor(synod);
        measure("3 of 5 voters", growToFive());
    }
}
