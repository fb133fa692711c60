// SPDX-License-Identifier: MIT OR Apache-2.0
pragma solidity ^0.8.37;

import {Test} from "forge-std/Test.sol";
import {Acts} from "./Acts.sol";

/// Checks the invariants after each random call. It also reports how many calls of each kind succeeded, because a call
/// that always reverts tests nothing.
contract InvariantsTest is Test {
    Acts internal acts;

    function setUp() public {
        acts = new Acts();
        bytes4[] memory kinds = new bytes4[](20);
        kinds[0] = acts.register.selector;
        kinds[1] = acts.adopt.selector;
        kinds[2] = acts.renew.selector;
        kinds[3] = acts.setEndpoint.selector;
        kinds[4] = acts.deactivate.selector;
        kinds[5] = acts.expire.selector;
        kinds[6] = acts.transfer.selector;
        kinds[7] = acts.elect.selector;
        kinds[8] = acts.castVote.selector;
        kinds[9] = acts.seat.selector;
        kinds[10] = acts.mint.selector;
        kinds[11] = acts.revoke.selector;
        kinds[12] = acts.changeRoot.selector;
        kinds[13] = acts.setRules.selector;
        // Give extra weight to the calls that create and keep members and leaders.
        (kinds[14], kinds[15], kinds[16]) = (kinds[0], kinds[0], kinds[0]);
        (kinds[17], kinds[18], kinds[19]) = (kinds[7], kinds[7], kinds[2]);
        targetContract(address(acts));
        targetSelector(FuzzSelector(address(acts), kinds));
    }

    function invariant_views_match_events_and_voters_votes_and_leader_are_consistent() public view {
        acts.checkViews();
        acts.checkOffice();
    }

    /// A success rate measures the test, not the contract, and one run has only about 50 calls of a function. It is
    /// checked per run only with the fixed seed. `benches/campaign acts` draws seeds, and checks the sum of all runs.
    function afterInvariant() public {
        string memory file = vm.envOr("ACTS_TALLIES", string(""));
        if (bytes(file).length == 0) acts.checkTallies();
        else vm.writeLine(file, acts.talliesLine());
    }
}
