// SPDX-License-Identifier: MIT OR Apache-2.0
pragma solidity ^0.8.37;

import {IERC5267} from "@openzeppelin/contracts/interfaces/IERC5267.sol";
import {ISynodMembership} from "./ISynodMembership.sol";
import {KeyChain} from "./KeyChain.sol";
import {TokenCard} from "./TokenCard.sol";

/// @title Lists, token images and convenience getters, computed from the membership contract's views
/// @notice Call these at the *membership contract's* address, which forwards unknown selectors here. This contract has
///         no state and no privileges. It is separate to keep the other one under the code size limit (EIP-170).
contract MembershipViews is IERC5267 {
    // slither-disable-start calls-loop (these views are meant for eth_call, not for transactions)
    uint256 private constant PAGE_LENGTH_MAX = 100;

    /// The caller is the membership contract, which forwarded the call.
    function _synod() private view returns (ISynodMembership) {
        return ISynodMembership(msg.sender);
    }

    /// Up to `limit` (at most 100) existing tokens, in ascending order from id `from`. A shorter page is the last.
    function members(uint256 from, uint256 limit) external view returns (ISynodMembership.Member[] memory) {
        return _page(from, limit, false);
    }

    function _page(uint256 from, uint256 limit, bool activeOnly)
        private
        view
        returns (ISynodMembership.Member[] memory page)
    {
        if (limit > PAGE_LENGTH_MAX) revert ISynodMembership.PageTooLong(PAGE_LENGTH_MAX, limit);
        uint256 newest = _synod().office().newestToken;
        ISynodMembership.Member[] memory all = new ISynodMembership.Member[](limit);
        uint256 count = 0;
        for (uint256 id = from == 0 ? 1 : from; id <= newest && count < limit; ++id) {
            // `memberOf` reverts for a revoked token.
            try _synod().memberOf(id) returns (ISynodMembership.Member memory member) {
                if (member.active || !activeOnly) all[count++] = member;
            } catch {
                continue;
            }
        }
        page = new ISynodMembership.Member[](count);
        for (uint256 i = 0; i < count; ++i) {
            page[i] = all[i];
        }
    }

    /// The address that must have signed every app key.
    function kmsRoot() external view returns (address) {
        return _synod().settings().kmsRoot;
    }

    /// The maximum lifetime of a registration, in seconds.
    function maxLifetime() external view returns (uint64) {
        return _synod().settings().maxLifetime;
    }

    /// The purpose that this instance must pass to dstack's GetKey.
    function purposeOf(address instanceId) external view returns (string memory) {
        return KeyChain.purposeOf(block.chainid, msg.sender, instanceId);
    }

    /// The token's metadata, which `tokenURI` returns.
    function cardOf(uint256 tokenId) external view returns (string memory) {
        ISynodMembership.Member memory member = _synod().memberOf(tokenId);
        return TokenCard.uri(tokenId, member.name, member.active, member.incarnation);
    }

    /// EIP-5267: the EIP-712 domain of this contract's signatures.
    function eip712Domain()
        external
        view
        returns (
            bytes1 fields,
            string memory name,
            string memory version,
            uint256 chainId,
            address verifyingContract,
            bytes32 salt,
            uint256[] memory extensions
        )
    {
        return (hex"0f", "Synod", "1", block.chainid, msg.sender, 0, new uint256[](0));
    }

    // ------------------------------------------------------------------ convenience getters

    function currentTerm() external view returns (uint64) {
        return _synod().office().term;
    }

    /// The leader's wallet, or zero if there is no leader.
    function currentLeader() external view returns (address wallet) {
        uint256 leader = _synod().office().leader;
        if (leader != 0) wallet = _synod().memberOf(leader).wallet;
    }

    /// The number of ballots or votes that make a majority of the current voters.
    function requiredVotes() external view returns (uint256) {
        return uint256(_synod().office().seatedCount) / 2 + 1;
    }

    function totalActiveNodes() external view returns (uint256 count) {
        uint256 from = 1;
        uint256 length = PAGE_LENGTH_MAX;
        while (length == PAGE_LENGTH_MAX) {
            ISynodMembership.Member[] memory page = _page(from, PAGE_LENGTH_MAX, true);
            length = page.length;
            count += length;
            if (length > 0) from = page[length - 1].tokenId + 1;
        }
    }

    function getActiveInstances(uint256 from, uint256 limit) external view returns (address[] memory instances) {
        ISynodMembership.Member[] memory page = _page(from, limit, true);
        instances = new address[](page.length);
        for (uint256 i = 0; i < page.length; ++i) {
            instances[i] = page[i].instanceId;
        }
    }

    function getPeerEndpoints(uint256 from, uint256 limit) external view returns (string[] memory endpoints) {
        ISynodMembership.Member[] memory page = _page(from, limit, true);
        endpoints = new string[](page.length);
        for (uint256 i = 0; i < page.length; ++i) {
            endpoints[i] = page[i].endpoint;
        }
    }

    /// The active token of this instance. Without one, the highest token that last registered it, or else zeros.
    function getInstanceInfo(address instanceId) external view returns (uint256 tokenId, bool active, address owner) {
        if (instanceId == address(0)) return (0, false, address(0));
        uint256 newest = _synod().office().newestToken;
        for (uint256 id = 1; id <= newest && !active; ++id) {
            try _synod().memberOf(id) returns (ISynodMembership.Member memory member) {
                if (member.instanceId == instanceId) (tokenId, active, owner) = (id, member.active, member.owner);
            } catch {
                continue;
            }
        }
    }
    // slither-disable-end calls-loop
}
