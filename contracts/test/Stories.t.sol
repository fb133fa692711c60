// SPDX-License-Identifier: MIT OR Apache-2.0
pragma solidity ^0.8.37;

import {Vm} from "forge-std/Test.sol";
import {ISynodMembership} from "../src/ISynodMembership.sol";
import {Cluster} from "./Cluster.sol";

/// Attacks and scenarios that take several steps.
contract StoriesTest is Cluster {
    Machine[] internal m;

    function setUp() public override {
        super.setUp();
        Machine[] memory machines = three();
        for (uint256 i = 0; i < 3; ++i) {
            m.push(machines[i]);
        }
        elect(machines, 1, 3);
    }

    /// Another node's TEE is compromised, so the app key signs any purpose for it, including node 1's. The attacker
    /// cannot derive node 1's wallet, whose path has a salt from node 1's disk, and no other wallet is adopted.
    function test_a_compromised_node_cannot_take_over_another_token() public {
        Machine memory thief = m[0];
        thief.wallet = vm.createWallet("the sibling's own wallet");
        thief.session = newSession();
        refuse(
            registrationOf(thief),
            thief.wallet.addr,
            abi.encodeWithSelector(
                ISynodMembership.NotAdopted.selector, 1, thief.wallet.addr, thief.instanceId, uint64(1)
            )
        );
        assertEq(synod.memberOf(1).incarnation, 1, "node 1 is not fenced");
    }

    function test_newly_registered_tokens_cannot_block_an_election() public {
        for (uint256 i = 0; i < 7; ++i) {
            registered(string.concat("stranger", vm.toString(i)));
        }
        assertEq(views().totalActiveNodes(), 10);
        elect(pair(m[0], m[1]), 2, 2);
        assertEq(synod.office().leader, 2);
    }

    /// The leader is among the expired. The election replaces it without an extra term, so the ballots stay valid.
    function test_an_election_removes_expired_voters() public {
        vm.warp(block.timestamp + LIFETIME / 2);
        vm.prank(m[0].wallet.addr);
        synod.renew(1, 1, keccak256("newer"), uint64(block.timestamp) + LIFETIME);
        vm.warp(block.timestamp + LIFETIME / 2 + 1);

        ISynodMembership.BallotSignature[] memory one = new ISynodMembership.BallotSignature[](1);
        one[0] = ballot(m[0], 2, 1);
        refuseElection(one, 2, 1, abi.encodeWithSelector(ISynodMembership.BallotsTooFew.selector, 2, 1));
        uint256[] memory expired = new uint256[](5);
        (expired[0], expired[1], expired[2], expired[3], expired[4]) = (3, 2, 3, 0, 99); // duplicate and unknown ids
        synod.elect(2, 1, NO_ANCHOR, deadline(), one, expired);
        ISynodMembership.Office memory office = synod.office();
        assertEq(abi.encode(office.term, office.leader, office.seatedCount), abi.encode(2, 1, 1));
        // A follower that could not renew loses its seat but stays registered.
        ISynodMembership.Member memory late = synod.memberOf(3);
        assertEq(abi.encode(late.active, late.seated, late.incarnation), abi.encode(true, false, 1));
    }

    function test_listing_an_unexpired_voter_as_expired_has_no_effect() public {
        uint256[] memory named = new uint256[](2);
        (named[0], named[1]) = (1, 3);
        ISynodMembership.BallotSignature[] memory one = new ISynodMembership.BallotSignature[](1);
        one[0] = ballot(m[1], 2, 2);
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.BallotsTooFew.selector, 2, 1));
        synod.elect(2, 2, NO_ANCHOR, deadline(), one, named);
    }

    function test_expired_founders_are_not_removed_during_bootstrap() public {
        synod = deploy(3);
        delete m;
        for (uint256 i = 1; i <= 3; ++i) {
            m.push(registered(string.concat("founder", vm.toString(i))));
        }
        vm.warp(block.timestamp + LIFETIME + 1);
        m[0].session = newSession();
        register(m[0]);
        uint256[] memory expired = new uint256[](2);
        (expired[0], expired[1]) = (2, 3);
        ISynodMembership.BallotSignature[] memory one = new ISynodMembership.BallotSignature[](1);
        one[0] = ballot(m[0], 1, 1);
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.BallotsTooFew.selector, 2, 1));
        synod.elect(1, 1, NO_ANCHOR, deadline(), one, expired);
    }

    function test_the_last_voter_can_elect_after_two_tokens_are_sold() public {
        for (uint256 i = 1; i < 3; ++i) {
            vm.prank(m[i].holder.addr);
            synod.transferFrom(m[i].holder.addr, stranger, i + 1);
        }
        Machine[] memory one = new Machine[](1);
        one[0] = m[0];
        elect(one, 3, 1);
        assertEq(synod.office().leader, 1);
    }

    /// Once the last voter has left, nobody can add voters. The bootstrap restarts with the same number of founders.
    function test_the_cluster_bootstraps_again_after_all_voters_leave() public {
        vm.warp(block.timestamp + LIFETIME + 1);
        for (uint256 id = 1; id <= 3; ++id) {
            synod.expire(id);
        }
        assertTrue(synod.office().founding);
        uint64 term = synod.office().term;
        for (uint256 i = 0; i < 3; ++i) {
            assertEq(synod.office().seatedCount, i);
            Machine[] memory one = new Machine[](1);
            one[0] = m[i];
            m[i].session = newSession();
            register(m[i]);
            if (i == 2) break;
            refuseElection(
                ballots(one, term + 1, i + 1),
                term + 1,
                i + 1,
                abi.encodeWithSelector(ISynodMembership.FoundersTooFew.selector, 3, i + 1)
            );
        }
        elect(m, term + 1, 3);
        assertFalse(synod.office().founding);
    }

    /// A compromised leader could otherwise anchor the highest possible index, and block all later anchors.
    function test_one_member_cannot_set_the_anchor() public {
        ISynodMembership.Anchor memory last = ISynodMembership.Anchor(type(uint64).max, keccak256("nonsense"));
        ISynodMembership.BallotSignature[] memory signed = ballots(m, 2, 3);
        signed[2] = ballot(m[2], digestOf(2, 3, last, deadline()));
        vm.expectPartialRevert(ISynodMembership.BallotSignerWrong.selector);
        synod.elect(2, 3, last, deadline(), signed, NOBODY);
        assertEq(synod.office().anchor.index, 0);
    }

    function test_names_and_endpoints_can_be_read_from_the_events() public {
        vm.recordLogs();
        registered("a-name");
        vm.prank(m[0].wallet.addr);
        synod.setEndpoint(1, "node1.example:443");
        Vm.Log[] memory logs = vm.getRecordedLogs();
        string[2] memory texts;
        for (uint256 i = 0; i < logs.length; ++i) {
            bytes32 what = logs[i].topics[0];
            if (what == ISynodMembership.NodeAccessMinted.selector) texts[0] = abi.decode(logs[i].data, (string));
            if (what == ISynodMembership.EndpointChanged.selector) texts[1] = abi.decode(logs[i].data, (string));
        }
        assertEq(texts[0], "a-name");
        assertEq(texts[1], "node1.example:443");
    }

    function test_a_zero_instance_id_is_refused_and_matches_no_member() public {
        Machine memory nobody = mintMachine("nobody");
        nobody.instanceId = address(0);
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.IdZero.selector, "instanceId"));
        vm.prank(nobody.holder.addr);
        synod.adopt(nobody.tokenId, nobody.wallet.addr, address(0));
        refuse(
            registrationOf(nobody),
            nobody.wallet.addr,
            abi.encodeWithSelector(ISynodMembership.IdZero.selector, "instanceId")
        );
        (uint256 tokenId, bool active, address holder) = views().getInstanceInfo(address(0));
        assertEq(abi.encode(tokenId, active, holder), abi.encode(0, false, address(0)));
        assertEq(views().getActiveInstances(1, 100).length, 3);
    }

    function test_an_endpoint_is_changed_by_its_node_or_the_tokens_owner() public {
        vm.prank(m[0].holder.addr);
        synod.setEndpoint(1, "a:1");
        assertEq(synod.memberOf(1).endpoint, "a:1");
        bytes memory why =
            abi.encodeWithSelector(ISynodMembership.NotTokenOwner.selector, 1, m[0].holder.addr, m[1].wallet.addr);
        vm.expectRevert(why);
        vm.prank(m[1].wallet.addr);
        synod.setEndpoint(1, "b:2");
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.TextTooLong.selector, 256, 257));
        vm.prank(m[0].wallet.addr);
        synod.setEndpoint(1, string(new bytes(257)));
    }

    function test_unknown_selectors_and_plain_ether_transfers_are_refused() public {
        (bool ok,) = address(synod).call(abi.encodeWithSignature("electLeader()"));
        assertFalse(ok);
        vm.deal(address(this), 1);
        (ok,) = address(synod).call{value: 1}("");
        assertFalse(ok, "ether without a purpose is not taken");
    }

    /// Compares the whole URI.
    function test_tokenURI_contains_the_metadata_and_image() public view {
        assertEq(synod.tokenURI(2), card("2", "node2", "node2", true));
    }

    function test_a_name_is_escaped_in_json_and_svg() public {
        mintMachine("\"}<script>&\\");
        assertEq(synod.tokenURI(4), card("4", "\\\"}<script>&\\\\", "\"}&lt;script>&amp;\\", false));
    }

    function card(string memory id, string memory jsonName, string memory xmlName, bool active)
        private
        pure
        returns (string memory)
    {
        string memory boots = active ? "1" : "0";
        string memory picture = string.concat(
            '<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 320 320" font-family="monospace" text-anchor="middle">',
            '<rect width="320" height="320" fill="#101820"/><circle cx="160" cy="130" r="70" stroke="#7fd1ae" stroke-width="6" fill="',
            active ? "#24564a" : "none",
            '"/><text x="160" y="150" font-size="56" fill="#fff">',
            id,
            '</text><text x="160" y="250" font-size="16" fill="#fff">',
            xmlName,
            '</text><text x="160" y="280" font-size="14" fill="#9ab">',
            active ? "active, boot " : "not active, boots: ",
            boots,
            "</text></svg>"
        );
        string memory json = string.concat(
            '{"name":"',
            jsonName,
            '","description":"One place in a Synod cluster","attributes":[{"trait_type":"id","value":',
            id,
            '},{"trait_type":"active","value":"',
            active ? "yes" : "no",
            '"},{"trait_type":"incarnation","value":',
            boots,
            '}],"image":"data:image/svg+xml;base64,',
            vm.toBase64(bytes(picture)),
            '"}'
        );
        return string.concat("data:application/json;base64,", vm.toBase64(bytes(json)));
    }
}
