// SPDX-License-Identifier: MIT OR Apache-2.0
pragma solidity ^0.8.37;

import {Vm} from "forge-std/Test.sol";
import {Ownable} from "@openzeppelin/contracts/access/Ownable.sol";
import {DstackMembershipNFT} from "../src/DstackMembershipNFT.sol";
import {ISynodMembership} from "../src/ISynodMembership.sol";
import {Cluster} from "./Cluster.sol";

/// Governance: minting, prices, revocation and the KMS root.
contract GovernanceTest is Cluster {
    function test_governance_is_handed_over_in_two_steps() public {
        vm.prank(governance);
        synod.transferOwnership(stranger);
        assertEq(synod.owner(), governance);
        vm.prank(stranger);
        synod.acceptOwnership();
        assertEq(synod.owner(), stranger);
    }

    function test_governance_cannot_be_renounced() public {
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.GovernanceKept.selector));
        vm.prank(governance);
        synod.renounceOwnership();
    }

    function test_governance_functions_reject_other_senders() public {
        bytes memory why = abi.encodeWithSelector(Ownable.OwnableUnauthorizedAccount.selector, stranger);
        vm.startPrank(stranger);
        vm.expectRevert(why);
        synod.setMinting(true, 0);
        vm.expectRevert(why);
        synod.withdraw(payable(stranger));
        vm.expectRevert(why);
        synod.revoke(1);
        vm.expectRevert(why);
        synod.proposeKmsRoot(stranger);
        vm.expectRevert(why);
        synod.acceptKmsRoot(stranger);
    }

    // ------------------------------------------------------------------ minting

    function test_others_mint_only_while_minting_is_open_and_for_exactly_the_price() public {
        vm.deal(stranger, 10 ether);
        vm.startPrank(stranger);
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.MintingClosed.selector, stranger));
        synod.mintNodeAccess(stranger, "x");
        vm.stopPrank();
        vm.expectEmit(address(synod));
        emit ISynodMembership.MintingSet(true, 1 ether);
        vm.prank(governance);
        synod.setMinting(true, 1 ether);
        ISynodMembership.Settings memory settings = synod.settings();
        assertEq(abi.encode(settings.mintingOpen, settings.price), abi.encode(true, 1 ether));
        vm.startPrank(stranger);
        uint256[3] memory wrong = [uint256(0), 1 ether - 1, 1 ether + 1];
        for (uint256 i = 0; i < 3; ++i) {
            vm.expectRevert(abi.encodeWithSelector(ISynodMembership.PriceWrong.selector, 1 ether, wrong[i]));
            synod.mintNodeAccess{value: wrong[i]}(stranger, "x");
        }
        assertEq(synod.mintNodeAccess{value: 1 ether}(stranger, "x"), 1);
        vm.stopPrank();
        vm.prank(governance);
        assertEq(synod.mintNodeAccess(stranger, "y"), 2, "governance mints for nothing");
    }

    function test_mint_payments_can_be_withdrawn() public {
        vm.prank(governance);
        synod.setMinting(true, 1 ether);
        vm.deal(stranger, 2 ether);
        vm.startPrank(stranger);
        synod.mintNodeAccess{value: 1 ether}(stranger, "x");
        synod.mintNodeAccess{value: 1 ether}(stranger, "y");
        vm.stopPrank();
        address payable purse = payable(makeAddr("purse"));
        vm.startPrank(governance);
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.PaymentRefused.selector, address(synod), 2 ether));
        synod.withdraw(payable(address(synod))); // the contract rejects plain transfers
        synod.withdraw(purse);
        assertEq(purse.balance, 2 ether);
        assertEq(address(synod).balance, 0);
    }

    function test_a_mint_by_governance_rejects_payment() public {
        vm.deal(governance, 1 ether);
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.PriceWrong.selector, 0, 1));
        vm.prank(governance);
        synod.mintNodeAccess{value: 1}(stranger, "x");
    }

    function test_a_name_has_1_to_64_printable_characters() public {
        vm.startPrank(governance);
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.IdZero.selector, "name"));
        synod.mintNodeAccess(stranger, "");
        bytes memory longest = new bytes(64);
        for (uint256 i = 0; i < 64; ++i) {
            longest[i] = bytes1(uint8(0x21 + i));
        }
        synod.mintNodeAccess(stranger, string(longest));
        bytes memory longer = bytes.concat(longest, "a");
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.TextTooLong.selector, 64, 65));
        synod.mintNodeAccess(stranger, string(longer));
        bytes memory hostile = hex"000a1b207f80ff";
        for (uint256 i = 0; i < hostile.length; ++i) {
            bytes memory name = bytes.concat("a", hostile[i]);
            vm.expectRevert(abi.encodeWithSelector(ISynodMembership.TextNotPrintable.selector, name));
            synod.mintNodeAccess(stranger, string(name));
        }
    }

    function test_supply_is_capped_and_revoking_frees_capacity() public {
        vm.startPrank(governance);
        for (uint256 id = 1; id <= 100; ++id) {
            assertEq(synod.mintNodeAccess(stranger, "x"), id);
        }
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.NodesExhausted.selector, 100));
        synod.mintNodeAccess(stranger, "x");
        synod.revoke(50);
        assertEq(synod.mintNodeAccess(stranger, "x"), 101, "a number never comes back");
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.NodesExhausted.selector, 100));
        synod.mintNodeAccess(stranger, "x");
    }

    // ------------------------------------------------------------------ revoking

    function test_revoking_burns_the_token_and_ends_its_rights() public {
        Machine[] memory m = three();
        elect(m, 1, 3);
        vm.startPrank(governance);
        vm.expectEmit(address(synod));
        emit ISynodMembership.OfficeVacated(2, 3);
        synod.revoke(3);
        bytes memory why = abi.encodeWithSignature("ERC721NonexistentToken(uint256)", 3);
        vm.expectRevert(why);
        synod.revoke(3);
        vm.stopPrank();
        vm.expectRevert(why);
        synod.memberOf(3);
        assertEq(synod.office().leader, 0);
        assertEq(synod.office().seatedCount, 2);
        assertEq(views().members(1, 100).length, 2);
        assertEq(views().members(3, 100).length, 0);
        assertEq(views().totalActiveNodes(), 2);
        m[2].session = newSession();
        refuse(registrationOf(m[2]), m[2].wallet.addr, why);
        vm.expectRevert(why);
        vm.prank(governance);
        synod.deactivate(3);
    }

    // ------------------------------------------------------------------ KMS root

    function test_a_new_kms_root_must_be_proposed_and_then_accepted() public {
        vm.startPrank(governance);
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.RootNotProposed.selector, address(0), stranger));
        synod.acceptKmsRoot(stranger);
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.RootNotProposed.selector, address(0), address(0)));
        synod.acceptKmsRoot(address(0));
        synod.proposeKmsRoot(stranger);
        assertEq(views().kmsRoot(), kms.addr);
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.RootNotProposed.selector, stranger, governance));
        synod.acceptKmsRoot(governance);
        synod.acceptKmsRoot(stranger);
        assertEq(views().kmsRoot(), stranger);
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.RootNotProposed.selector, address(0), stranger));
        synod.acceptKmsRoot(stranger);
    }

    function test_a_new_kms_root_voids_all_registrations() public {
        Machine[] memory m = three();
        elect(m, 1, 3);
        ISynodMembership.BallotSignature[] memory signed = ballots(m, 3, 2);
        vm.prank(m[0].holder.addr);
        synod.castVote(3, true);

        kms = vm.createWallet("next kms root");
        vm.startPrank(governance);
        synod.proposeKmsRoot(kms.addr);
        synod.acceptKmsRoot(kms.addr);
        vm.stopPrank();

        ISynodMembership.Office memory office = synod.office();
        assertEq(abi.encode(office.term, office.leader, office.seatedCount), abi.encode(2, 0, 0));
        assertEq(abi.encode(office.generation, office.founding, office.against), abi.encode(2, true, 0));
        assertEq(views().totalActiveNodes(), 0);
        refuseElection(signed, 3, 2, abi.encodeWithSelector(ISynodMembership.FoundersTooFew.selector, 3, 0));
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.NotActive.selector, 1));
        vm.prank(m[0].wallet.addr);
        synod.renew(1, 1, keccak256("newer"), uint64(block.timestamp) + LIFETIME);

        // Key chains from the new root bootstrap the cluster again. Adoptions stay valid.
        for (uint256 i = 0; i < 3; ++i) {
            m[i].session = newSession();
            assertEq(register(m[i]), 2);
        }
        assertEq(synod.office().seatedCount, 3);
        elect(m, 3, 3);
        assertEq(synod.office().leader, 3);
    }

    /// A vote counts only in its generation. Subtracting it from a later count would underflow and block the transfer.
    function test_a_vote_under_an_old_root_does_not_block_a_transfer() public {
        Machine[] memory m = three();
        elect(m, 1, 3);
        vm.prank(m[0].holder.addr);
        synod.castVote(3, true);
        vm.startPrank(governance);
        synod.proposeKmsRoot(kms.addr);
        synod.acceptKmsRoot(kms.addr);
        vm.stopPrank();
        m[0].session = newSession();
        register(m[0]);
        vm.prank(m[0].holder.addr);
        synod.transferFrom(m[0].holder.addr, stranger, 1);
        assertEq(synod.office().seatedCount, 0);
    }

    // ------------------------------------------------------------------ deployment

    function test_the_constructor_rejects_invalid_settings() public {
        address[] memory apps = new address[](1);
        apps[0] = APP_ID;
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.IdZero.selector, "kmsRoot"));
        new DstackMembershipNFT(governance, address(0), apps, 3, 100, LIFETIME);
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.SettingRefused.selector, "founders", 0));
        new DstackMembershipNFT(governance, kms.addr, apps, 0, 100, LIFETIME);
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.SettingRefused.selector, "maxNodes", 2));
        new DstackMembershipNFT(governance, kms.addr, apps, 3, 2, LIFETIME);
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.SettingRefused.selector, "maxNodes", 2_001));
        new DstackMembershipNFT(governance, kms.addr, apps, 3, 2_001, LIFETIME);
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.SettingRefused.selector, "maxLifetime", 0));
        new DstackMembershipNFT(governance, kms.addr, apps, 3, 100, 0);
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.IdZero.selector, "appId"));
        new DstackMembershipNFT(governance, kms.addr, new address[](1), 3, 100, LIFETIME);
    }
}
