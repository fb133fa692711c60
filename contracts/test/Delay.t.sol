// SPDX-License-Identifier: MIT OR Apache-2.0
pragma solidity ^0.8.37;

import {Ownable} from "@openzeppelin/contracts/access/Ownable.sol";
import {AppPolicy} from "../src/AppPolicy.sol";
import {IAppAuth} from "../src/IAppAuth.sol";
import {ISynodMembership} from "../src/ISynodMembership.sol";
import {Cluster} from "./Cluster.sol";

/// The delay between allowing a hash and the KMS giving keys to it.
contract DelayTest is Cluster {
    bytes32 private constant OLD = keccak256("old");
    bytes32 private constant NEW = keccak256("new");

    /// OLD is allowed as a compose hash and as an image hash, and the delay is one day.
    modifier delayed() {
        vm.startPrank(governance);
        synod.setPlatformRule(true, false);
        synod.addComposeHash(OLD);
        synod.addOsImageHash(OLD);
        synod.setUpgradeDelay(1 days);
        _;
    }

    function _boots(bytes32 compose, bytes32 image) private view returns (bool allowed) {
        IAppAuth.AppBootInfo memory info;
        (info.appId, info.composeHash, info.osImageHash) = (address(synod), compose, image);
        (allowed,) = synod.isAppAllowed(info);
    }

    function test_a_new_hash_waits_and_a_listed_one_does_not() public delayed {
        synod.addComposeHash(NEW);
        synod.addOsImageHash(NEW);
        (uint256 compose, uint256 image) = synod.allowedFrom(NEW);
        assertEq(compose, vm.getBlockTimestamp() + 1 days);
        assertEq(image, compose);
        assertTrue(synod.allowedComposeHashes(NEW));
        skip(1 days - 1);
        assertTrue(_boots(OLD, OLD));
        assertFalse(_boots(NEW, OLD));
        assertFalse(_boots(OLD, NEW));
        skip(1);
        assertTrue(_boots(NEW, NEW));
    }

    function test_removal_is_immediate_and_the_next_addition_waits_again() public delayed {
        synod.removeComposeHash(OLD);
        assertFalse(_boots(OLD, OLD));
        synod.addComposeHash(OLD);
        assertFalse(_boots(OLD, OLD));
        skip(1 days);
        assertTrue(_boots(OLD, OLD));
        synod.removeOsImageHash(OLD);
        assertFalse(_boots(OLD, OLD));
    }

    function test_a_repeated_addition_changes_and_emits_nothing() public delayed {
        vm.recordLogs();
        synod.addComposeHash(OLD);
        synod.addOsImageHash(OLD);
        assertEq(vm.getRecordedLogs().length, 0);
        assertTrue(_boots(OLD, OLD));
    }

    function test_a_shorter_delay_waits_out_the_longer_one_even_in_steps() public delayed {
        uint256 end = vm.getBlockTimestamp() + 1 days;
        synod.setUpgradeDelay(1);
        skip(10);
        synod.setUpgradeDelay(0);
        (uint32 delay, uint64 notBefore) = synod.upgradeDelay();
        assertEq(abi.encode(delay, notBefore), abi.encode(0, end));
        synod.addComposeHash(NEW);
        vm.warp(end - 1);
        assertFalse(_boots(NEW, OLD));
        vm.warp(end);
        synod.addOsImageHash(NEW);
        assertTrue(_boots(NEW, NEW));
    }

    function test_a_change_of_the_delay_emits_an_event_that_released_programs_know() public delayed {
        vm.expectEmit(address(synod));
        emit AppPolicy.PlatformRuleSet(true, false);
        synod.setUpgradeDelay(30 days);
    }

    function test_only_the_owner_sets_the_delay_and_at_most_to_thirty_days() public {
        vm.expectRevert(abi.encodeWithSelector(Ownable.OwnableUnauthorizedAccount.selector, stranger));
        vm.prank(stranger);
        synod.setUpgradeDelay(0);
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.SettingRefused.selector, "upgradeDelay", 30 days + 1));
        vm.prank(governance);
        synod.setUpgradeDelay(30 days + 1);
    }
}
