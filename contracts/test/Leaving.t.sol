// SPDX-License-Identifier: MIT OR Apache-2.0
pragma solidity ^0.8.37;

import {ISynodMembership} from "../src/ISynodMembership.sol";
import {Cluster} from "./Cluster.sol";

/// Each way of leaving ends the registration, seat and leadership in the same block, and checks its sender.
contract LeavingTest is Cluster {
    Machine[] internal m;

    function setUp() public override {
        super.setUp();
        Machine[] memory machines = three();
        for (uint256 i = 0; i < 3; ++i) {
            m.push(machines[i]);
        }
        elect(machines, 1, 3);
    }

    function test_a_sold_token_loses_every_right_in_the_same_block() public {
        ISynodMembership.BallotSignature[] memory signed = ballots(pair(m[1], m[2]), 3, 2);
        vm.expectEmit(address(synod));
        emit ISynodMembership.Deactivated(3, 2);
        vm.expectEmit(address(synod));
        emit ISynodMembership.Unseated(3, 2);
        vm.expectEmit(address(synod));
        emit ISynodMembership.OfficeVacated(2, 3);
        vm.prank(m[2].holder.addr);
        synod.transferFrom(m[2].holder.addr, stranger, 3);

        assertGone(3, 2);
        refuseElection(signed, 3, 2, abi.encodeWithSelector(ISynodMembership.NotActive.selector, 3));
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.NotLeader.selector, 0, address(0), m[2].wallet.addr));
        vm.prank(m[2].wallet.addr);
        synod.seat(just(1));
        m[2].session = newSession();
        vm.expectPartialRevert(ISynodMembership.NotAdopted.selector);
        this.reenter(m[2]);
    }

    function reenter(Machine memory machine) external {
        register(machine);
    }

    function test_a_buyer_registers_as_a_non_voter() public {
        address seller = m[2].holder.addr;
        m[2].holder = vm.createWallet("buyer");
        vm.prank(seller);
        synod.transferFrom(seller, m[2].holder.addr, 3);
        m[2].session = newSession();
        adopt(m[2]);
        assertEq(register(m[2]), 2);
        assertFalse(synod.memberOf(3).seated);
    }

    function test_even_a_transfer_to_oneself_ends_the_registration() public {
        vm.prank(m[2].holder.addr);
        synod.transferFrom(m[2].holder.addr, m[2].holder.addr, 3);
        assertGone(3, 2);
    }

    function test_receiving_and_sending_a_second_token_does_not_affect_the_first() public {
        address holder = m[2].holder.addr;
        vm.prank(m[0].holder.addr);
        synod.transferFrom(m[0].holder.addr, holder, 1); // a gift
        assertTrue(synod.memberOf(3).seated);
        assertEq(synod.office().leader, 3);
        vm.prank(holder);
        synod.transferFrom(holder, stranger, 1);
        assertTrue(synod.memberOf(3).seated);
        vm.prank(holder);
        synod.deactivate(3);
        assertFalse(synod.memberOf(3).active);
    }

    function test_owner_governance_and_node_can_deactivate_and_events_are_emitted() public {
        uint256 start = vm.snapshotState();
        address[3] memory entitled = [m[2].holder.addr, governance, m[2].wallet.addr];
        for (uint256 i = 0; i < 3; ++i) {
            vm.expectEmit(address(synod));
            emit ISynodMembership.Deactivated(3, i < 2 ? 2 : 1);
            vm.expectEmit(address(synod));
            emit ISynodMembership.OfficeVacated(2, 3);
            vm.prank(entitled[i]);
            synod.deactivate(3);
            assertGone(3, 2);
            vm.revertToState(start);
        }
    }

    function test_other_senders_cannot_deactivate() public {
        address[3] memory others = [stranger, m[0].wallet.addr, m[0].holder.addr];
        for (uint256 i = 0; i < 3; ++i) {
            vm.expectRevert(abi.encodeWithSelector(ISynodMembership.NotEntitled.selector, 3, others[i]));
            vm.prank(others[i]);
            synod.deactivate(3);
        }
        vm.startPrank(m[2].wallet.addr);
        synod.deactivate(3);
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.NotEntitled.selector, 3, m[2].wallet.addr));
        synod.deactivate(3);
    }

    function test_a_replaced_wallet_cannot_deactivate() public {
        address old = m[0].wallet.addr;
        m[0].wallet = vm.createWallet("new volume");
        m[0].session = newSession();
        adopt(m[0]);
        register(m[0]);
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.NotEntitled.selector, 1, old));
        vm.prank(old);
        synod.deactivate(1);
        assertEq(views().totalActiveNodes(), 3);
    }

    function test_anyone_can_call_expire_but_only_after_the_expiry() public {
        uint64 end = synod.memberOf(3).expiresAt;
        vm.warp(end);
        vm.startPrank(stranger);
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.NotExpired.selector, 3, end));
        synod.expire(3);
        vm.warp(end + 1);
        synod.expire(3);
        assertGone(3, 2);
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.NotActive.selector, 3));
        synod.expire(3);
    }

    function test_an_expired_member_keeps_its_adoption_and_returns_as_a_non_voter() public {
        vm.warp(block.timestamp + LIFETIME + 1);
        synod.expire(1);
        m[0].session = newSession();
        assertEq(register(m[0]), 2);
        assertFalse(synod.memberOf(1).seated);
    }

    function test_the_leader_stays_when_a_follower_leaves() public {
        vm.prank(m[0].wallet.addr);
        synod.deactivate(1);
        ISynodMembership.Office memory office = synod.office();
        assertEq(office.term, 1);
        assertEq(office.leader, 3);
        assertEq(office.seatedCount, 2);
    }

    /// Asserts that the token is inactive and not a voter, that there is no leader, and that two members remain.
    function assertGone(uint256 tokenId, uint64 term) private view {
        ISynodMembership.Member memory member = synod.memberOf(tokenId);
        assertFalse(member.active);
        assertFalse(member.seated);
        assertEq(views().totalActiveNodes(), 2);
        ISynodMembership.Office memory office = synod.office();
        assertEq(office.seatedCount, 2);
        assertEq(office.leader, 0);
        assertEq(office.leaderIncarnation, 0);
        assertEq(office.term, term);
        assertEq(views().currentLeader(), address(0));
        (, bool active,) = views().getInstanceInfo(member.instanceId);
        assertFalse(active);
    }
}
