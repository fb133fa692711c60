// SPDX-License-Identifier: MIT OR Apache-2.0
pragma solidity ^0.8.37;

import {IAppAuth} from "contracts/src/IAppAuth.sol";

/// The part of dstack's DstackKms that a deployment meets.
contract Kms is IAppAuth {
    struct Info {
        bytes k256Pubkey;
        bytes caPubkey;
        bytes quote;
        bytes eventlog;
    }

    error NotOperator(address sender);

    address private immutable OPERATOR = msg.sender;
    Info public kmsInfo;
    mapping(address app => bool) public registeredApps;
    mapping(bytes32 image => bool) public allowedOsImages;

    function setKmsInfo(Info calldata info) external {
        require(msg.sender == OPERATOR, NotOperator(msg.sender));
        kmsInfo = info;
    }

    function setOsImage(bytes32 image, bool allowed) external {
        require(msg.sender == OPERATOR, NotOperator(msg.sender));
        allowedOsImages[image] = allowed;
    }

    function registerApp(address app) external {
        registeredApps[app] = true;
    }

    function isAppAllowed(AppBootInfo calldata boot) external view returns (bool, string memory) {
        if (!registeredApps[boot.appId]) return (false, "App not registered");
        if (!allowedOsImages[boot.osImageHash]) return (false, "OS image is not allowed");
        if (boot.appId.code.length == 0) return (false, "App not deployed or invalid address");
        return IAppAuth(boot.appId).isAppAllowed(boot);
    }
}

/// Like a Safe with the Transaction Builder: it makes a batch of calls, all or none, and creates no contract itself.
contract Safe {
    struct Call {
        address to;
        uint256 value;
        bytes data;
    }

    error NotSigner(address sender);
    error CallFailed(uint256 index, bytes reason);

    address private immutable SIGNER = msg.sender;
    uint256 public nonce;

    receive() external payable {}

    function execute(Call[] calldata calls) external {
        require(msg.sender == SIGNER, NotSigner(msg.sender));
        nonce++;
        for (uint256 i = 0; i < calls.length; i++) {
            (bool ok, bytes memory reason) = calls[i].to.call{value: calls[i].value}(calls[i].data);
            require(ok, CallFailed(i, reason));
        }
    }

    function onERC721Received(address, address, uint256, bytes calldata) external pure returns (bytes4) {
        return this.onERC721Received.selector;
    }
}
