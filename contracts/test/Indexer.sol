// SPDX-License-Identifier: MIT OR Apache-2.0
pragma solidity ^0.8.37;

import {Vm} from "forge-std/Test.sol";
import {Ownable2Step} from "@openzeppelin/contracts/access/Ownable2Step.sol";
import {Ownable} from "@openzeppelin/contracts/access/Ownable.sol";
import {IERC721} from "@openzeppelin/contracts/token/ERC721/IERC721.sol";
import {AppPolicy} from "../src/AppPolicy.sol";
import {IAppAuth, IAppAuthManagement} from "../src/IAppAuth.sol";
import {ISynodMembership} from "../src/ISynodMembership.sol";
import {KeyChain} from "../src/KeyChain.sol";
import {Cluster} from "./Cluster.sol";

/// A model built only from events, which predicts what every view returns.
abstract contract Indexer is Cluster {
    struct Seen {
        address owner;
        string name;
        uint64 adoptionNumber;
        bytes32 adopted; // wallet, instance
        uint64 generation; // 0 = not registered
        bool seated;
        uint64 votedTerm;
        uint64 registeredBlock;
        Registered last;
    }

    /// The fields of the `Registered` event that follow the token id.
    struct Registered {
        uint64 incarnation;
        address wallet;
        address instanceId;
        address appId;
        KeyChain.Key sessionKey;
        string endpoint;
        bytes32 evidenceHash;
        uint64 expiresAt;
    }

    mapping(uint256 tokenId => Seen) internal seen;
    uint256 internal seenNewest;
    ISynodMembership.Office internal seenOffice;
    ISynodMembership.Settings internal seenSettings;
    mapping(address appId => bool) internal seenApps;
    mapping(bytes32 listed => bool) internal seenListed; // compose hashes, images, devices
    bool internal seenAnyDevice;
    bool internal seenTcbUpToDate = true;

    function replay(Vm.Log[] memory logs) internal {
        for (uint256 i = 0; i < logs.length; ++i) {
            if (logs[i].emitter != address(synod)) continue;
            bytes32 what = logs[i].topics[0];
            if (logs[i].topics.length == 1) replayRule(what, logs[i].data);
            else if (what == IERC721.Transfer.selector) replayTransfer(logs[i].topics);
            else if (!replayOffice(what, logs[i])) replayToken(what, uint256(logs[i].topics[1]), logs[i].data);
        }
    }

    function replayRule(bytes32 what, bytes memory data) private {
        if (what == ISynodMembership.Configured.selector) {
            seenSettings.deployBlock = block.number;
            (seenSettings.founders, seenSettings.maxNodes, seenSettings.maxLifetime) =
                abi.decode(data, (uint64, uint64, uint64));
            seenOffice.founders = seenSettings.founders;
        } else if (what == ISynodMembership.KmsRootChanged.selector) {
            (seenSettings.kmsRoot, seenOffice.generation) = abi.decode(data, (address, uint64));
            (seenOffice.seatedCount, seenOffice.lastLeader, seenOffice.against) = (0, 0, 0);
            seenOffice.founding = true;
        } else if (what == ISynodMembership.MintingSet.selector) {
            (seenSettings.mintingOpen, seenSettings.price) = abi.decode(data, (bool, uint128));
        } else if (what == ISynodMembership.Anchored.selector) {
            seenOffice.anchor = abi.decode(data, (ISynodMembership.Anchor));
        } else if (what == AppPolicy.PlatformRuleSet.selector) {
            (seenAnyDevice, seenTcbUpToDate) = abi.decode(data, (bool, bool));
        } else if (what == AppPolicy.AppAllowed.selector || what == AppPolicy.AppRefused.selector) {
            seenApps[abi.decode(data, (address))] = what == AppPolicy.AppAllowed.selector;
        } else if (
            what == AppPolicy.OsImageHashAdded.selector || what == IAppAuthManagement.ComposeHashAdded.selector
                || what == IAppAuthManagement.DeviceAdded.selector
        ) {
            seenListed[bytes32(data)] = true;
        } else if (
            what == AppPolicy.OsImageHashRemoved.selector || what == IAppAuthManagement.ComposeHashRemoved.selector
                || what == IAppAuthManagement.DeviceRemoved.selector
        ) {
            seenListed[bytes32(data)] = false;
        } else {
            assertTrue(
                what == ISynodMembership.KmsRootProposed.selector || what == ISynodMembership.Withdrawn.selector,
                "an event that the indexer does not know"
            );
        }
    }

    function replayTransfer(bytes32[] memory topics) private {
        uint256 tokenId = uint256(topics[3]);
        seen[tokenId].owner = address(uint160(uint256(topics[2])));
        if (tokenId > seenNewest) seenNewest = tokenId;
    }

    function replayOffice(bytes32 what, Vm.Log memory log) private returns (bool known) {
        known = true;
        if (what == ISynodMembership.LeaderElected.selector) {
            uint256[] memory voters;
            (seenOffice.leaderIncarnation, voters) = abi.decode(log.data, (uint64, uint256[]));
            seenOffice.leader = seenOffice.lastLeader = uint256(log.topics[2]);
            (seenOffice.against, seenOffice.founding) = (0, false);
            seenOffice.electedBlock = uint64(block.number); // a real indexer reads this from the log's block
            beginTerm(uint256(log.topics[1]));
            checkVoters(voters);
        } else if (what == ISynodMembership.OfficeVacated.selector) {
            assertEq(uint256(log.topics[2]), seenOffice.leader, "who held it loses it");
            (seenOffice.leader, seenOffice.leaderIncarnation) = (0, 0);
            beginTerm(uint256(log.topics[1]));
        } else {
            known = what == Ownable.OwnershipTransferred.selector
                || what == Ownable2Step.OwnershipTransferStarted.selector || what == IERC721.Approval.selector;
        }
    }

    function beginTerm(uint256 term) private {
        assertEq(term, seenOffice.term + 1, "each begin and each end of an office is the next term");
        seenOffice.term = uint64(term);
    }

    /// The signers must be distinct voters, and a majority.
    function checkVoters(uint256[] memory voters) private view {
        assertGt(voters.length * 2, seenOffice.seatedCount, "a majority of the seated");
        for (uint256 i = 0; i < voters.length; ++i) {
            assertTrue(i == 0 || voters[i] > voters[i - 1], "each voter once");
            assertTrue(seen[voters[i]].seated && isActive(voters[i]), "each voter has a seat");
        }
    }

    function replayToken(bytes32 what, uint256 tokenId, bytes memory data) private {
        Seen storage token = seen[tokenId];
        if (what == ISynodMembership.NodeAccessMinted.selector) {
            token.name = abi.decode(data, (string));
        } else if (what == ISynodMembership.Adopted.selector) {
            address wallet;
            address instanceId;
            (wallet, instanceId, token.adoptionNumber) = abi.decode(data, (address, address, uint64));
            token.adopted = keccak256(abi.encode(wallet, instanceId));
        } else if (what == ISynodMembership.Seated.selector) {
            token.seated = true;
            seenOffice.seatedCount = abi.decode(data, (uint64));
        } else if (what == ISynodMembership.Unseated.selector) {
            token.seated = false;
            seenOffice.seatedCount = abi.decode(data, (uint64));
            if (token.votedTerm != 0 && token.votedTerm == judgedTerm()) --seenOffice.against;
            if (seenOffice.seatedCount == 0) seenOffice.founding = true;
        } else if (what == ISynodMembership.VoteCast.selector) {
            bool noConfidence;
            (, noConfidence, seenOffice.against) = abi.decode(data, (uint256, bool, uint64));
            token.votedTerm = noConfidence ? judgedTerm() : 0;
        } else if (what == ISynodMembership.Deactivated.selector) {
            uint64 number = abi.decode(data, (uint64));
            token.generation = 0;
            if (number != token.adoptionNumber) token.adopted = 0;
            token.adoptionNumber = number;
        } else if (what == ISynodMembership.EndpointChanged.selector) {
            token.last.endpoint = abi.decode(data, (string));
        } else if (what == ISynodMembership.Renewed.selector) {
            uint64 incarnation;
            (incarnation, token.last.evidenceHash, token.last.expiresAt) = abi.decode(data, (uint64, bytes32, uint64));
            assertTrue(isActive(tokenId), "who is renewed is active");
            assertEq(incarnation, token.last.incarnation, "a renewal keeps the incarnation");
        } else {
            assertEq(what, ISynodMembership.Registered.selector, "an event that the indexer does not know");
            if (!isActive(tokenId)) (token.seated, token.votedTerm) = (false, 0); // left from an earlier registration
            token.generation = seenOffice.generation;
            token.registeredBlock = uint64(block.number);
            token.last = abi.decode(bytes.concat(bytes32(uint256(32)), data), (Registered));
        }
    }

    function judgedTerm() private view returns (uint64) {
        return seenOffice.leader == 0 ? seenOffice.term - 1 : seenOffice.term;
    }

    function isActive(uint256 tokenId) internal view returns (bool) {
        return seen[tokenId].generation != 0 && seen[tokenId].generation == seenOffice.generation;
    }

    // ------------------------------------------------------------------ the views

    function compare() internal view {
        ISynodMembership.Office memory expected = seenOffice;
        ISynodMembership.Office memory found = synod.office();
        expected.newestToken = uint64(seenNewest);
        assertEq(abi.encode(found), abi.encode(expected));
        assertEq(abi.encode(synod.settings()), abi.encode(seenSettings));
        uint256 active = 0;
        for (uint256 id = 1; id <= seenNewest; ++id) {
            if (seen[id].owner == address(0)) continue;
            compareToken(seen[id], synod.memberOf(id), isActive(id));
            if (isActive(id)) ++active;
        }
        assertEq(views().totalActiveNodes(), active);
    }

    function compareToken(Seen storage token, ISynodMembership.Member memory member, bool active) private view {
        Registered memory last = token.last;
        assertEq(
            abi.encode(member.owner, member.name, member.adoptionNumber, member.active, member.seated),
            abi.encode(token.owner, token.name, token.adoptionNumber, active, active && token.seated)
        );
        assertEq(
            abi.encode(member.incarnation, member.registeredBlock, member.wallet, member.instanceId, member.endpoint),
            abi.encode(last.incarnation, token.registeredBlock, last.wallet, last.instanceId, last.endpoint)
        );
        assertEq(
            abi.encode(member.evidenceHash, member.expiresAt, member.sessionX, member.sessionYOdd),
            abi.encode(last.evidenceHash, last.expiresAt, last.sessionKey.x, uint256(last.sessionKey.y) % 2 == 1)
        );
        if (last.incarnation == 0) return;
        assertEq(address(uint160(uint256(keccak256(abi.encode(last.sessionKey))))), member.sessionAddress);
        bytes32 pair = keccak256(abi.encode(last.wallet, last.instanceId));
        assertEq(synod.isAdopted(member.tokenId, last.wallet, last.instanceId), token.adopted == pair);
    }

    /// The expected result of `isAppAllowed`, from the lists that the events describe.
    function expectedAnswer(IAppAuth.AppBootInfo memory boot) internal view returns (bool) {
        bool app = boot.appId == address(synod) || seenApps[boot.appId];
        bool device = seenAnyDevice || seenListed[boot.deviceId];
        bool tcb = !seenTcbUpToDate || keccak256(bytes(boot.tcbStatus)) == keccak256("UpToDate");
        return app && device && tcb && seenListed[boot.composeHash] && seenListed[boot.osImageHash];
    }
}
