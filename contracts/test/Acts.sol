// SPDX-License-Identifier: MIT OR Apache-2.0
pragma solidity ^0.8.37;

import {Vm} from "forge-std/Test.sol";
import {console} from "forge-std/console.sol";
import {IAppAuth} from "../src/IAppAuth.sol";
import {ISynodMembership} from "../src/ISynodMembership.sol";
import {Indexer} from "./Indexer.sol";

/// The invariant test's handler. It makes random calls, mostly from authorised senders, and passes the events to the
/// indexer. Adoption by signature, prices and the transfer of governance have their own tests.
contract Acts is Indexer {
    struct Tally {
        uint256 calls;
        uint256 successes;
    }

    uint256 internal constant TOKENS = 5;
    string[] internal names;
    mapping(string name => Tally) internal tallies;
    Machine[] internal m; // by token id - 1
    uint64 internal highestTerm;

    constructor() {
        vm.recordLogs();
        setUp();
        for (uint256 i = 0; i < TOKENS; ++i) {
            m.push(i < 3 ? registered(newName()) : mintMachine(newName()));
        }
        replay(vm.getRecordedLogs());
    }

    function newName() private view returns (string memory) {
        return string.concat("node", vm.toString(m.length + 1));
    }

    /// Advances time, makes the call, and passes its events to the indexer.
    function attempt(string memory name, address from, uint256 seed, bytes memory call) private returns (bool ok) {
        vm.recordLogs();
        vm.warp(block.timestamp + seed % (LIFETIME / 300));
        vm.roll(block.number + 1);
        vm.prank(from);
        (ok,) = address(synod).call(call);
        Vm.Log[] memory logs = vm.getRecordedLogs();
        if (ok) replay(logs); // forge also records the events of a reverted call
        Tally storage tally = tallies[name];
        if (tally.calls++ == 0) names.push(name);
        if (ok) ++tally.successes;
        uint64 term = synod.office().term;
        assertGe(term, highestTerm, "terms never go back");
        highestTerm = term;
    }

    /// Any token that was not revoked.
    function pick(uint256 seed) private view returns (Machine storage machine) {
        for (uint256 i = 0; i < m.length; ++i) {
            machine = m[((seed >> 32) + i) % m.length];
            if (seen[machine.tokenId].owner != address(0)) return machine;
        }
        return m[0];
    }

    /// An unexpired voter if there is one, or else any token.
    function pickVoter(uint256 seed) private view returns (Machine storage) {
        for (uint256 i = 0; i < m.length; ++i) {
            Machine storage machine = m[((seed >> 32) + i) % m.length];
            if (votes(machine.tokenId)) return machine;
        }
        return pick(seed);
    }

    function votes(uint256 tokenId) private view returns (bool) {
        return isLive(tokenId) && seen[tokenId].seated;
    }

    function isLive(uint256 tokenId) private view returns (bool) {
        return isActive(tokenId) && seen[tokenId].last.expiresAt >= block.timestamp;
    }

    // ------------------------------------------------------------------ members

    /// Usually adopts the machine first if that is needed.
    function register(uint256 seed) public {
        Machine storage machine = pick(seed);
        bool adopted_ = synod.isAdopted(machine.tokenId, machine.wallet.addr, machine.instanceId);
        if (!adopted_ && seed % 4 != 0) adopt(seed);
        Vm.Wallet memory old = machine.session;
        machine.session = newSession();
        ISynodMembership.Registration memory registration = registrationOf(machine);
        registration.expiresAt = uint64(block.timestamp + 1 + LIFETIME / 100 + (seed >> 64) % (LIFETIME / 2));
        bytes memory call = abi.encodeCall(synod.register, (registration, ""));
        if (!attempt("register", machine.wallet.addr, seed, call)) machine.session = old;
    }

    function adopt(uint256 seed) public {
        Machine storage machine = pick(seed);
        bytes memory call = abi.encodeCall(synod.adopt, (machine.tokenId, machine.wallet.addr, machine.instanceId));
        attempt("adopt", seed % 10 == 0 ? stranger : machine.holder.addr, seed, call);
    }

    /// Sometimes uses the previous incarnation.
    function renew(uint256 seed) external {
        Machine storage machine = pickVoter(seed);
        uint64 incarnation = seen[machine.tokenId].last.incarnation;
        if (seed % 5 == 0) incarnation = incarnation == 0 ? 1 : incarnation - 1;
        uint64 expiresAt = uint64(block.timestamp + LIFETIME - (seed >> 64) % (LIFETIME / 4));
        bytes memory call = abi.encodeCall(synod.renew, (machine.tokenId, incarnation, bytes32(seed), expiresAt));
        bytes memory before = abi.encode(synod.office());
        bool ok = attempt("renew", machine.wallet.addr, seed, call);
        assertFalse(ok && seed % 5 == 0, "a former boot renews nothing");
        assertEq(abi.encode(synod.office()), before, "a renewal leaves the office alone");
    }

    function setEndpoint(uint256 seed) external {
        Machine storage machine = pickVoter(seed);
        address from = seed % 2 == 0 ? machine.wallet.addr : machine.holder.addr;
        bytes memory call = abi.encodeCall(synod.setEndpoint, (machine.tokenId, vm.toString(seed % 1000)));
        attempt("setEndpoint", from, seed, call);
    }

    function deactivate(uint256 seed) external {
        Machine storage machine = pick(seed);
        address from = [machine.wallet.addr, machine.holder.addr, governance, stranger][seed % 4];
        attempt("deactivate", from, seed, abi.encodeCall(synod.deactivate, (machine.tokenId)));
    }

    function expire(uint256 seed) external {
        Machine storage machine = pickVoter(seed);
        uint256 end = seen[machine.tokenId].last.expiresAt;
        if (seed % 3 == 0 && end >= block.timestamp) vm.warp(end + 1);
        attempt("expire", stranger, seed, abi.encodeCall(synod.expire, (machine.tokenId)));
    }

    function transfer(uint256 seed) external {
        Machine storage machine = pick(seed);
        // Half of the buyers already own a token.
        Vm.Wallet memory buyer =
            seed % 2 == 0 ? pick(seed >> 64).holder : vm.createWallet(string.concat("buyer ", vm.toString(seed)));
        bytes memory call = abi.encodeWithSignature(
            "transferFrom(address,address,uint256)", machine.holder.addr, buyer.addr, machine.tokenId
        );
        address from = seed % 3 == 0 ? machine.holder.addr : stranger;
        if (attempt("transferFrom", from, seed, call)) machine.holder = buyer;
    }

    // ------------------------------------------------------------------ leadership

    /// Submits ballots from all unexpired voters, and lists the other active members as expired.
    function elect(uint256 seed) public {
        uint256[] memory voters = new uint256[](0);
        uint256[] memory expired = new uint256[](0);
        for (uint256 i = 0; i < m.length; ++i) {
            if (votes(i + 1)) voters = append(voters, i + 1);
            else if (isActive(i + 1)) expired = append(expired, i + 1);
        }
        uint64 term = synod.office().term + 1;
        uint256 candidate = pickVoter(seed).tokenId;
        ISynodMembership.Anchor memory anchor = ISynodMembership.Anchor(uint64(seed % 50), bytes32(seed));
        uint64 until = uint64(block.timestamp) + 60;
        bytes32 digest = digestOf(term, candidate, anchor, until);
        ISynodMembership.BallotSignature[] memory signed = new ISynodMembership.BallotSignature[](voters.length);
        for (uint256 i = 0; i < voters.length; ++i) {
            signed[i] = ballot(m[voters[i] - 1], digest);
        }
        bool twice = signed.length > 1 && seed % 8 == 0;
        if (twice) signed[1] = signed[0];
        bytes memory call = abi.encodeCall(synod.elect, (term, candidate, anchor, until, signed, expired));
        assertFalse(attempt("elect", stranger, seed % 60, call) && twice, "a ballot counts once");
    }

    function append(uint256[] memory ids, uint256 id) private pure returns (uint256[] memory longer) {
        longer = new uint256[](ids.length + 1);
        for (uint256 i = 0; i < ids.length; ++i) {
            longer[i] = ids[i];
        }
        longer[ids.length] = id;
    }

    function castVote(uint256 seed) external {
        Machine storage machine = pickVoter(seed);
        ISynodMembership.Office memory office = synod.office();
        uint256 target = seed % 7 == 0 ? machine.tokenId : office.lastLeader;
        uint64 judged = office.leader == 0 && office.term > 0 ? office.term - 1 : office.term;
        bool noConfidence = seen[machine.tokenId].votedTerm != judged || seed % 5 == 0;
        address owner = machine.holder.addr;
        if (seed % 3 != 0 && synod.balanceOf(owner) == 1) {
            attempt("castVote", owner, seed, abi.encodeCall(synod.castVote, (target, noConfidence)));
        } else {
            bytes memory call = abi.encodeCall(synod.castVoteOf, (machine.tokenId, target, noConfidence));
            attempt("castVoteOf", owner, seed, call);
        }
    }

    /// Usually first elects a leader and registers a non-voter, if either is missing.
    function seat(uint256 seed) external {
        if (seed % 4 != 0 && !isLive(synod.office().leader)) elect(seed);
        for (uint256 i = 0; i < m.length && seed % 4 != 0 && waiting() == 0; ++i) {
            if (!isLive(i + 1)) register((seed >> 64 << 64) + (i << 32) + 1);
        }
        uint256 leader = synod.office().leader;
        address from = leader == 0 ? stranger : m[leader - 1].wallet.addr;
        uint256 tokenId = seed % 4 == 0 || waiting() == 0 ? pick(seed).tokenId : waiting();
        attempt("seat", from, seed, abi.encodeCall(synod.seat, (just(tokenId))));
    }

    /// The last token that can be seated, or 0. `seat` rejects an expired token, even if it is still active.
    function waiting() private view returns (uint256 tokenId) {
        for (uint256 id = 1; id <= m.length; ++id) {
            if (isLive(id) && !seen[id].seated) tokenId = id;
        }
    }

    // ------------------------------------------------------------------ governance

    function mint(uint256 seed) external {
        string memory name = newName();
        Machine memory machine;
        machine.tokenId = m.length + 1;
        machine.holder = vm.createWallet(string.concat(name, " owner"));
        machine.wallet = vm.createWallet(string.concat(name, " wallet"));
        machine.instanceId = makeAddr(string.concat(name, " instance"));
        machine.session = newSession();
        bytes memory call = abi.encodeCall(synod.mintNodeAccess, (machine.holder.addr, name));
        if (attempt("mintNodeAccess", m.length < 20 || seed % 4 == 0 ? governance : stranger, seed, call)) {
            m.push(machine);
        }
    }

    function revoke(uint256 seed) external {
        address from = seed % 4 == 0 ? governance : stranger;
        attempt("revoke", from, seed, abi.encodeCall(synod.revoke, (pick(seed).tokenId)));
    }

    /// Accepts a new root only rarely, because that ends every registration.
    function changeRoot(uint256 seed) external {
        if (seed % 16 == 0) kms = vm.createWallet(string.concat("root ", vm.toString(seed)));
        attempt("proposeKmsRoot", governance, seed, abi.encodeCall(synod.proposeKmsRoot, (kms.addr)));
        if (seed % 16 == 0) {
            attempt("acceptKmsRoot", governance, seed, abi.encodeCall(synod.acceptKmsRoot, (kms.addr)));
        }
    }

    function setRules(uint256 seed) external {
        bytes32 value = bytes32(1 + (seed >> 8) % 3);
        (bytes32 image, bytes32 device) = (bytes32(uint256(value) + 10), bytes32(uint256(value) + 20));
        address from = seed % 9 == 0 ? stranger : governance;
        uint256 kind = (seed >> 16) % 11;
        if (kind == 0) attempt("setMinting", from, seed, abi.encodeCall(synod.setMinting, (seed % 2 == 0, 0)));
        if (kind == 1) {
            attempt(
                "setPlatformRule", from, seed, abi.encodeCall(synod.setPlatformRule, (seed % 3 == 0, seed % 5 == 0))
            );
        }
        if (kind == 2) attempt("addComposeHash", from, seed, abi.encodeCall(synod.addComposeHash, (value)));
        if (kind == 3) attempt("removeComposeHash", from, seed, abi.encodeCall(synod.removeComposeHash, (value)));
        if (kind == 4) attempt("addOsImageHash", from, seed, abi.encodeCall(synod.addOsImageHash, (image)));
        if (kind == 5) attempt("removeOsImageHash", from, seed, abi.encodeCall(synod.removeOsImageHash, (image)));
        if (kind == 6) attempt("addDevice", from, seed, abi.encodeCall(synod.addDevice, (device)));
        if (kind == 7) attempt("removeDevice", from, seed, abi.encodeCall(synod.removeDevice, (device)));
        if (kind == 8) {
            address other = address(uint160(1 + (seed >> 8) % 3));
            attempt("setApp", from, seed, abi.encodeCall(synod.setApp, (other, seed % 2 == 0)));
        }
        if (kind == 9) attempt("withdraw", from, seed, abi.encodeCall(synod.withdraw, (payable(stranger))));
        if (kind == 10) {
            attempt("setAllowAnyDevice", from, seed, abi.encodeCall(synod.setAllowAnyDevice, (seed % 2 == 0)));
        }
        assertEq(synod.allowAnyDevice(), seenAnyDevice);
        assertEq(synod.allowedComposeHashes(value), seenListed[value]);
        assertEq(synod.allowedDeviceIds(device), seenListed[device]);
    }

    // ------------------------------------------------------------------ invariants

    function checkViews() external view {
        compare();
        IAppAuth.AppBootInfo memory boot;
        boot.appId = address(synod);
        boot.tcbStatus = "UpToDate";
        for (uint256 i = 1; i <= 3; ++i) {
            boot.composeHash = bytes32(i);
            boot.osImageHash = bytes32(i + 10);
            boot.deviceId = bytes32(i + 20);
            (bool allowed,) = synod.isAppAllowed(boot);
            assertEq(allowed, expectedAnswer(boot));
            assertEq(synod.appAllowed(address(uint160(i))), seenApps[address(uint160(i))]);
        }
    }

    function checkOffice() external view {
        ISynodMembership.Office memory office = synod.office();
        uint256 seated = 0;
        uint256 against = 0;
        for (uint256 id = 1; id <= m.length; ++id) {
            if (!isActive(id) || !seen[id].seated) continue;
            ++seated;
            uint64 judged = office.leader == 0 && office.term > 0 ? office.term - 1 : office.term;
            if (seen[id].votedTerm == judged && judged != 0 && office.lastLeader != 0) ++against;
        }
        assertEq(seated, office.seatedCount, "seats are counted");
        assertEq(against, office.against, "votes are counted, of the seated only");
        if (office.leader == 0) return;
        assertLe(against * 2, seated, "a majority without confidence leaves nobody in office");
        ISynodMembership.Member memory leader = synod.memberOf(office.leader);
        assertTrue(leader.active && leader.seated, "who leads is active and seated");
        assertEq(leader.incarnation, office.leaderIncarnation, "and of the incarnation that was elected");
    }

    /// `name=successes/calls` for each function that was called.
    function talliesLine() external view returns (string memory line) {
        for (uint256 i = 0; i < names.length; ++i) {
            Tally memory tally = tallies[names[i]];
            line = string.concat(line, names[i], "=", vm.toString(tally.successes), "/", vm.toString(tally.calls), " ");
        }
    }

    function checkTallies() external view {
        for (uint256 i = 0; i < names.length; ++i) {
            Tally memory tally = tallies[names[i]];
            console.log("%s: %s of %s succeeded", names[i], tally.successes, tally.calls);
            if (tally.calls < 20) continue; // too few calls for a meaningful rate
            assertGe(tally.successes * 20, tally.calls, string.concat(names[i], ": fewer than 5 % succeeded"));
        }
    }
}
