// SPDX-License-Identifier: MIT OR Apache-2.0
pragma solidity ^0.8.37;

import {ISynodMembership} from "../src/ISynodMembership.sol";
import {Cluster} from "./Cluster.sol";

/// Owners' votes. Each token has one vote on the leader of a term, and a majority of the voters deposes that leader.
contract VotesTest is Cluster {
    Machine[] internal m;

    function setUp() public override {
        super.setUp();
        seatMachines(3);
        elect(m, 1, 3);
    }

    function seatMachines(uint256 count) private {
        for (uint256 i = 1; i <= count; ++i) {
            m.push(registered(string.concat("node", vm.toString(i))));
        }
    }

    function vote(uint256 tokenId, uint256 target, bool noConfidence) private {
        vm.prank(m[tokenId - 1].holder.addr);
        synod.castVote(target, noConfidence);
    }

    function refuseVote(uint256 tokenId, uint256 target, bool noConfidence, bytes memory why) private {
        vm.expectRevert(why);
        vote(tokenId, target, noConfidence);
    }

    function votedOut(uint64 against) private pure returns (bytes memory) {
        return abi.encodeWithSelector(ISynodMembership.VotedOut.selector, 3, against);
    }

    function test_a_no_confidence_majority_deposes_the_leader() public {
        vm.expectEmit(address(synod));
        emit ISynodMembership.VoteCast(1, 1, 3, true, 1);
        vote(1, 3, true);
        assertEq(synod.office().leader, 3, "one of three is no majority");
        vm.expectEmit(address(synod));
        emit ISynodMembership.VoteCast(2, 1, 3, true, 2);
        vm.expectEmit(address(synod));
        emit ISynodMembership.OfficeVacated(2, 3);
        vote(2, 3, true);

        // Without this rule, the nodes would elect the highest id again at once.
        refuseElection(ballots(m, 3, 3), 3, 3, votedOut(2));
        elect(m, 3, 2);
        assertEq(synod.office().leader, 2);
        elect(m, 4, 3); // the ban lasts for one election only
        assertEq(synod.office().leader, 3);
        assertEq(synod.office().against, 0);
    }

    function test_a_vote_of_confidence_withdraws_an_earlier_vote() public {
        vote(1, 3, true);
        vm.expectEmit(address(synod));
        emit ISynodMembership.VoteCast(1, 1, 3, false, 0);
        vote(1, 3, false);
        vote(2, 3, true);
        assertEq(synod.office().leader, 3);
        // A vote that would change nothing reverts.
        refuseVote(1, 3, false, abi.encodeWithSelector(ISynodMembership.VoteUnchanged.selector, 1, false));
    }

    function test_withdrawing_a_vote_lets_a_deposed_leader_be_elected_again() public {
        vote(1, 3, true);
        vote(2, 3, true);
        vote(2, 3, false);
        elect(m, 3, 3);
        assertEq(synod.office().leader, 3);
    }

    function test_a_token_votes_once() public {
        vote(1, 3, true);
        refuseVote(1, 3, true, abi.encodeWithSelector(ISynodMembership.VoteUnchanged.selector, 1, true));
        assertEq(synod.office().against, 1);
    }

    function test_votes_end_with_the_leadership() public {
        vote(1, 3, true);
        elect(m, 2, 2);
        elect(m, 3, 3);
        assertEq(synod.office().against, 0);
        vote(2, 3, true);
        assertEq(synod.office().leader, 3, "the vote of two terms ago is gone");
        vote(1, 3, true); // and can be cast again
        assertEq(synod.office().leader, 0);
    }

    /// An owner's vote and its node's ballot belong to the same token, and the later one counts.
    function test_a_later_ballot_ends_an_owners_vote_and_a_later_vote_counts_again() public {
        vote(1, 3, true);
        elect(pair(m[0], m[1]), 2, 3); // includes node 1's ballot
        assertEq(synod.office().against, 0);
        vote(1, 3, true);
        assertEq(synod.office().against, 1);
    }

    function test_a_vote_must_name_the_leader() public {
        refuseVote(1, 2, true, abi.encodeWithSelector(ISynodMembership.NotInOffice.selector, 3, 2));
        refuseVote(1, 0, true, abi.encodeWithSelector(ISynodMembership.NotInOffice.selector, 3, 0));
        synod = deploy(3);
        delete m;
        seatMachines(3);
        refuseVote(1, 3, true, abi.encodeWithSelector(ISynodMembership.NotInOffice.selector, 0, 3));
        refuseVote(1, 0, true, abi.encodeWithSelector(ISynodMembership.NotInOffice.selector, 0, 0));
    }

    function test_a_vote_is_removed_when_its_voter_leaves() public {
        addSeats(2); // five voters
        vote(1, 3, true);
        vote(2, 3, true);
        vm.prank(m[0].holder.addr);
        synod.transferFrom(m[0].holder.addr, stranger, 1);
        vm.prank(m[1].wallet.addr);
        synod.deactivate(2);
        assertEq(synod.office().against, 0);
        vote(4, 3, true);
        assertEq(synod.office().leader, 3, "one of three");
    }

    function test_existing_votes_depose_the_leader_when_the_voter_set_shrinks() public {
        addSeats(1); // four voters, so a majority is three
        vote(1, 3, true);
        vote(2, 3, true);
        assertEq(synod.office().leader, 3);
        vm.prank(m[3].wallet.addr);
        vm.expectEmit(address(synod));
        emit ISynodMembership.OfficeVacated(2, 3);
        synod.deactivate(4);
        assertEq(synod.office().leader, 0);
    }

    function test_a_member_that_rejoins_within_a_term_votes_again() public {
        vote(1, 3, true);
        vm.prank(m[0].wallet.addr);
        synod.deactivate(1);
        m[0].session = newSession();
        register(m[0]);
        vm.prank(m[2].wallet.addr);
        synod.seat(just(1));
        refuseVote(1, 3, false, abi.encodeWithSelector(ISynodMembership.VoteUnchanged.selector, 1, false));
        vote(1, 3, true);
        assertEq(synod.office().against, 1);
    }

    function addSeats(uint256 count) private {
        for (uint256 i = 0; i < count; ++i) {
            m.push(registered(string.concat("late", vm.toString(i))));
            vm.prank(m[2].wallet.addr);
            synod.seat(just(m[m.length - 1].tokenId));
        }
    }

    /// Repeated votes in one block must not cause a series of leader changes.
    function test_repeated_votes_end_one_leadership_and_elect_nobody() public {
        vote(1, 3, true);
        vote(2, 3, true);
        assertEq(synod.office().term, 2);
        vote(3, 3, true);
        vote(3, 3, false);
        vote(2, 3, false);
        vote(2, 3, true);
        assertEq(synod.office().term, 2, "a vacancy does not end again");
        assertEq(synod.office().leader, 0);
    }

    function test_terms_have_no_minimum_length() public {
        for (uint64 term = 2; term < 6; ++term) {
            elect(m, term, term % 3 + 1); // all in one block, so a leader that fails at once can be replaced
        }
        assertEq(synod.office().term, 5);
    }

    // ------------------------------------------------------------------ clusters of one and two voters

    function test_a_single_voter_can_be_elected_after_voting_itself_out() public {
        synod = deploy(1);
        delete m;
        seatMachines(1);
        elect(m, 1, 1);
        vote(1, 1, true);
        assertEq(synod.office().leader, 0);
        elect(m, 3, 1);
        assertEq(synod.office().leader, 1);
    }

    function test_with_two_voters_deposing_the_leader_needs_its_own_vote() public {
        synod = deploy(2);
        delete m;
        seatMachines(2);
        elect(m, 1, 1);
        vote(2, 1, true);
        assertEq(synod.office().leader, 1);
        vote(1, 1, true);
        assertEq(synod.office().leader, 0);
        refuseElection(ballots(m, 3, 1), 3, 1, abi.encodeWithSelector(ISynodMembership.VotedOut.selector, 1, 2));
        elect(m, 3, 2);
        assertEq(synod.office().leader, 2);
    }

    // ------------------------------------------------------------------ who may vote

    function test_only_the_owner_of_an_unexpired_voter_can_vote() public {
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.NotOneToken.selector, stranger, 0));
        vm.prank(stranger);
        synod.castVote(3, true);
        vm.expectRevert(
            abi.encodeWithSelector(ISynodMembership.NotTokenOwner.selector, 1, m[0].holder.addr, m[0].wallet.addr)
        );
        vm.prank(m[0].wallet.addr);
        synod.castVoteOf(1, 3, true);
        m.push(registered("late"));
        refuseVote(4, 3, true, abi.encodeWithSelector(ISynodMembership.NotSeated.selector, 4));
        m.push(mintMachine("never-registered"));
        refuseVote(5, 3, true, abi.encodeWithSelector(ISynodMembership.NotActive.selector, 5));
        uint64 end = synod.memberOf(1).expiresAt;
        vm.warp(end + 1);
        refuseVote(1, 3, true, abi.encodeWithSelector(ISynodMembership.Expired.selector, 1, end));
    }

    function test_an_unsolicited_second_token_does_not_block_voting() public {
        address holder = m[0].holder.addr;
        vm.prank(m[1].holder.addr);
        synod.transferFrom(m[1].holder.addr, holder, 2);
        vm.startPrank(holder);
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.NotOneToken.selector, holder, 2));
        synod.castVote(3, true);
        synod.castVoteOf(1, 3, true);
        synod.transferFrom(holder, stranger, 2);
        synod.castVote(3, false); // with one token again, `castVote` finds the right id
        assertEq(synod.office().against, 0);
    }
}
