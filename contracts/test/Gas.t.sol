// SPDX-License-Identifier: MIT OR Apache-2.0
pragma solidity ^0.8.37;

import {ISynodMembership} from "../src/ISynodMembership.sol";
import {Cluster} from "./Cluster.sol";

/// Measures the gas of each transaction, including calldata. Fails if a cost differs from snapshots/Gas.json or exceeds
/// its limit.
contract GasTest is Cluster {
    function row(string memory name, uint256 max) private returns (uint256 gas) {
        gas = vm.snapshotGasLastCall("Gas", name);
        assertLe(gas, max, name);
    }

    function test_gas_costs_match_the_snapshot() public {
        Machine memory first = mintMachine("node1");
        vm.snapshotGasLastCall("Gas", "mintNodeAccess");
        adopt(first);
        vm.snapshotGasLastCall("Gas", "adopt");
        register(first);
        row("register, first of a token", 230_000);

        Machine[] memory m = new Machine[](10);
        m[0] = first;
        for (uint256 i = 1; i < 3; ++i) {
            m[i] = registered(string.concat("node", vm.toString(i + 1)));
        }
        Machine[] memory trio = new Machine[](3);
        (trio[0], trio[1], trio[2]) = (m[0], m[1], m[2]);
        elect(trio, 1, 3);
        vm.snapshotGasLastCall("Gas", "elect, 3 ballots, first");
        elect(pair(m[0], m[1]), 2, 2);
        uint256 two = row("elect, 2 ballots", 60_000);
        elect(trio, 3, 3);
        assertLe(row("elect, 3 ballots", 69_000) - two, 9_000, "a further ballot");

        vm.prank(m[0].holder.addr);
        synod.castVote(3, true);
        vm.snapshotGasLastCall("Gas", "castVote");

        vm.warp(block.timestamp + LIFETIME / 3);
        vm.prank(m[1].wallet.addr);
        synod.renew(m[1].tokenId, 1, keccak256("newer evidence"), uint64(block.timestamp) + LIFETIME);
        row("renew", 110_000);
        m[0].session = newSession();
        register(m[0]);
        vm.snapshotGasLastCall("Gas", "register, reboot of a follower");
        m[2].session = newSession();
        register(m[2]);
        vm.snapshotGasLastCall("Gas", "register, reboot of the leader");

        (trio[0], trio[2]) = (m[0], m[2]);
        elect(trio, 5, 3);
        Machine memory late = registered("node4");
        Machine memory signed = mintMachine("node5");
        send(signed.wallet.addr, registrationOf(signed), adoptionSignature(signed, 0));
        row("register, adopted by signature", 235_000);
        vm.prank(m[2].wallet.addr);
        synod.seat(just(late.tokenId));
        vm.snapshotGasLastCall("Gas", "seat, 1 token");
        vm.prank(late.wallet.addr);
        synod.deactivate(late.tokenId);
        row("deactivate, by a follower's wallet", 45_000);
        vm.prank(m[2].holder.addr);
        synod.transferFrom(m[2].holder.addr, stranger, 3);
        vm.snapshotGasLastCall("Gas", "transfer of the leader's token");
    }

    function test_the_cost_of_a_registration_does_not_grow_with_the_members() public {
        for (uint256 i = 0; i < 3; ++i) {
            registered(string.concat("node", vm.toString(i)));
        }
        uint256 early = vm.lastCallGas().gasTotalUsed;
        for (uint256 i = 3; i < 40; ++i) {
            registered(string.concat("node", vm.toString(i)));
        }
        assertApproxEqAbs(vm.lastCallGas().gasTotalUsed, early, 1000);
    }
}
