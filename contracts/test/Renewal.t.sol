// SPDX-License-Identifier: MIT OR Apache-2.0
pragma solidity ^0.8.37;

import {ISynodMembership} from "../src/ISynodMembership.sol";
import {Cluster} from "./Cluster.sol";

/// A renewal changes only a registration's evidence and expiry. Each invalid renewal reverts with a specific error.
contract RenewalTest is Cluster {
    bytes32 internal constant NEWER = keccak256("newer evidence");

    Machine[] internal m;
    uint64 internal end; // the expiry of the registrations that `setUp` makes
    uint64 internal next; // the latest expiry that a renewal may request, a third of a lifetime after `end`

    function setUp() public override {
        super.setUp();
        Machine[] memory machines = three();
        for (uint256 i = 0; i < 3; ++i) {
            m.push(machines[i]);
        }
        elect(machines, 1, 3);
        end = synod.memberOf(1).expiresAt;
        vm.warp(block.timestamp + LIFETIME / 3);
        next = uint64(block.timestamp) + LIFETIME;
    }

    function renew(address from, uint256 tokenId, uint64 incarnation, bytes32 evidenceHash, uint64 expiresAt) private {
        vm.prank(from);
        synod.renew(tokenId, incarnation, evidenceHash, expiresAt);
    }

    /// Expects exactly this error, and no change to the members or the leadership.
    function refuseRenewal(
        address from,
        uint256 tokenId,
        uint64 incarnation,
        bytes32 evidenceHash,
        uint64 expiresAt,
        bytes memory why
    ) private {
        bytes memory before = abi.encode(views().members(1, 100), synod.office());
        vm.expectRevert(why);
        renew(from, tokenId, incarnation, evidenceHash, expiresAt);
        assertEq(abi.encode(views().members(1, 100), synod.office()), before);
    }

    function notActive(uint256 tokenId) private pure returns (bytes memory) {
        return abi.encodeWithSelector(ISynodMembership.NotActive.selector, tokenId);
    }

    function outOfRange(uint64 found) private view returns (bytes memory) {
        return
            abi.encodeWithSelector(
                ISynodMembership.ExpiryOutOfRange.selector, end + 1, block.timestamp + LIFETIME, found
            );
    }

    // ------------------------------------------------------------------ effects

    function test_a_renewal_changes_evidence_and_expiry_and_nothing_else() public {
        ISynodMembership.Office memory office = synod.office();
        for (uint256 i = 0; i < 3; ++i) {
            uint256 id = m[i].tokenId;
            ISynodMembership.Member memory expected = synod.memberOf(id);
            expected.evidenceHash = NEWER;
            expected.expiresAt = next;
            vm.roll(block.number + 7); // a later block than the one it registered in
            vm.expectEmit(address(synod));
            emit ISynodMembership.Renewed(id, 1, NEWER, next);
            renew(m[i].wallet.addr, id, 1, NEWER, next);
            assertEq(abi.encode(synod.memberOf(id)), abi.encode(expected));
        }
        assertEq(abi.encode(synod.office()), abi.encode(office), "the leader stays in office");
        assertTrue(synod.isAdopted(1, m[0].wallet.addr, m[0].instanceId));
    }

    function test_only_a_renewed_member_votes_and_leads_past_its_first_expiry() public {
        renew(m[1].wallet.addr, 2, 1, NEWER, next);
        renew(m[2].wallet.addr, 3, 1, NEWER, next);
        vm.warp(end + 1);
        refuseElection(
            ballots(pair(m[0], m[2]), 2, 3), 2, 3, abi.encodeWithSelector(ISynodMembership.Expired.selector, 1, end)
        );
        elect(pair(m[1], m[2]), 2, 3);
        assertEq(synod.office().leader, 3);
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.NotExpired.selector, 3, next));
        synod.expire(3);
        synod.expire(1);
        vm.warp(uint256(next) + 1);
        synod.expire(3); // a renewed registration also expires
        assertFalse(synod.memberOf(3).active);
    }

    function test_renewal_can_be_repeated_and_works_for_non_voters() public {
        for (uint256 i = 0; i < 5; ++i) {
            renew(m[0].wallet.addr, 1, 1, keccak256(abi.encode(i)), uint64(block.timestamp) + LIFETIME);
            vm.warp(block.timestamp + LIFETIME / 3);
        }
        assertTrue(synod.memberOf(1).active);
        Machine memory late = registered("node4");
        vm.warp(block.timestamp + 1);
        renew(late.wallet.addr, late.tokenId, 1, NEWER, uint64(block.timestamp) + LIFETIME);
        assertFalse(synod.memberOf(late.tokenId).seated);
    }

    function test_after_a_reboot_the_new_incarnation_renews() public {
        m[0].session = newSession();
        register(m[0]);
        vm.warp(block.timestamp + 1);
        vm.expectEmit(address(synod));
        emit ISynodMembership.Renewed(1, 2, NEWER, next + 1);
        renew(m[0].wallet.addr, 1, 2, NEWER, next + 1);
        assertEq(synod.memberOf(1).sessionAddress, m[0].session.addr);
    }

    // ------------------------------------------------------------------ sender

    function test_only_the_nodes_wallet_can_renew() public {
        address[4] memory others = [stranger, m[1].wallet.addr, m[0].holder.addr, governance];
        for (uint256 i = 0; i < others.length; ++i) {
            refuseRenewal(
                others[i],
                1,
                1,
                NEWER,
                next,
                abi.encodeWithSelector(ISynodMembership.NotNodeWallet.selector, 1, m[0].wallet.addr, others[i])
            );
        }
        renew(m[0].wallet.addr, 1, 1, NEWER, next);
    }

    function test_a_replaced_wallet_cannot_renew() public {
        address old = m[0].wallet.addr;
        m[0].wallet = vm.createWallet("new volume");
        m[0].session = newSession();
        adopt(m[0]);
        register(m[0]);
        end = next;
        vm.warp(block.timestamp + 1);
        refuseRenewal(
            old,
            1,
            2,
            NEWER,
            next + 1,
            abi.encodeWithSelector(ISynodMembership.NotNodeWallet.selector, 1, m[0].wallet.addr, old)
        );
        renew(m[0].wallet.addr, 1, 2, NEWER, next + 1);
    }

    function wrongBoot(uint64 expected, uint64 found) private pure returns (bytes memory) {
        return abi.encodeWithSelector(ISynodMembership.IncarnationWrong.selector, 1, expected, found);
    }

    /// A cloned disk, or a replaced process that has not read the chain since, still has the right wallet and token.
    function test_an_old_incarnation_cannot_renew_before_or_after_the_new_one_does() public {
        address wallet = m[0].wallet.addr;
        bytes32 ours = keccak256("evidence of the former boot");
        renew(wallet, 1, 1, keccak256("while it was the newest"), next - 1);
        for (uint64 standing = 2; standing <= 3; ++standing) {
            m[0].session = newSession();
            assertEq(register(m[0]), standing);
            vm.warp(block.timestamp + 1);
            ++next;
            for (uint64 former = 1; former < standing; ++former) {
                refuseRenewal(wallet, 1, former, ours, next, wrongBoot(standing, former));
            }
            renew(wallet, 1, standing, NEWER, next);
            vm.warp(block.timestamp + 1);
            ++next;
            for (uint64 former = 1; former < standing; ++former) {
                refuseRenewal(wallet, 1, former, ours, next, wrongBoot(standing, former));
            }
            assertEq(synod.memberOf(1).evidenceHash, NEWER);
        }
    }

    function test_only_the_registered_incarnation_can_renew() public {
        uint64[3] memory others = [0, 2, type(uint64).max];
        for (uint256 i = 0; i < others.length; ++i) {
            refuseRenewal(m[0].wallet.addr, 1, others[i], NEWER, next, wrongBoot(1, others[i]));
        }
        renew(m[0].wallet.addr, 1, 1, NEWER, next);
    }

    // ------------------------------------------------------------------ state of the registration

    function test_a_token_that_never_registered_or_does_not_exist_is_not_renewed() public {
        Machine memory unused = adopted("node4");
        uint256[3] memory ids = [unused.tokenId, 0, 99];
        for (uint256 i = 0; i < ids.length; ++i) {
            refuseRenewal(unused.wallet.addr, ids[i], 0, NEWER, next, notActive(ids[i]));
            refuseRenewal(address(0), ids[i], 0, NEWER, next, notActive(ids[i]));
        }
    }

    function test_a_deactivated_member_is_not_renewed() public {
        vm.prank(m[0].wallet.addr);
        synod.deactivate(1);
        refuseRenewal(m[0].wallet.addr, 1, 1, NEWER, next, notActive(1));
    }

    function test_a_sold_token_is_not_renewed_by_the_sellers_node() public {
        vm.prank(m[0].holder.addr);
        synod.transferFrom(m[0].holder.addr, stranger, 1);
        refuseRenewal(m[0].wallet.addr, 1, 1, NEWER, next, notActive(1));
    }

    function test_renewal_works_until_the_expiry_and_not_after() public {
        vm.warp(end);
        renew(m[0].wallet.addr, 1, 1, NEWER, end + 1);
        vm.warp(end + 1);
        bytes memory why = abi.encodeWithSelector(ISynodMembership.Expired.selector, 2, end);
        refuseRenewal(m[1].wallet.addr, 2, 1, NEWER, end + LIFETIME, why);
        m[1].session = newSession();
        assertEq(register(m[1]), 2);
    }

    // ------------------------------------------------------------------ arguments

    function test_renewal_requires_new_evidence() public {
        bytes32 held = synod.memberOf(1).evidenceHash;
        bytes memory why = abi.encodeWithSelector(ISynodMembership.EvidenceUnchanged.selector, 1, held);
        refuseRenewal(m[0].wallet.addr, 1, 1, held, next, why);
        renew(m[0].wallet.addr, 1, 1, NEWER, next - 1);
        why = abi.encodeWithSelector(ISynodMembership.EvidenceUnchanged.selector, 1, NEWER);
        refuseRenewal(m[0].wallet.addr, 1, 1, NEWER, next, why);
    }

    function test_renewal_must_extend_the_expiry_within_the_lifetime() public {
        uint64[6] memory wrong = [0, uint64(block.timestamp), end - 1, end, next + 1, type(uint64).max];
        for (uint256 i = 0; i < wrong.length; ++i) {
            refuseRenewal(m[0].wallet.addr, 1, 1, NEWER, wrong[i], outOfRange(wrong[i]));
        }
        renew(m[0].wallet.addr, 1, 1, NEWER, end + 1);
        renew(m[1].wallet.addr, 2, 1, NEWER, next);
    }

    function test_a_registration_with_the_maximum_lifetime_cannot_be_renewed_in_the_same_second() public {
        m[0].session = newSession();
        register(m[0]);
        end = next;
        refuseRenewal(m[0].wallet.addr, 1, 2, NEWER, next, outOfRange(next));
        refuseRenewal(m[0].wallet.addr, 1, 2, NEWER, next + 1, outOfRange(next + 1));
    }
}
