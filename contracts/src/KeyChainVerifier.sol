// SPDX-License-Identifier: MIT OR Apache-2.0
pragma solidity ^0.8.37;

import {ISynodMembership} from "./ISynodMembership.sol";
import {KeyChain} from "./KeyChain.sol";

/// @title Verifies the dstack signature chain of a registration
/// @notice The membership contract deploys this contract in its constructor and cannot replace it. It has no state and no
///         owner. It is separate so that the membership contract stays under the code size limit (EIP-170).
contract KeyChainVerifier {
    /// Reverts unless `root` signed the app key, and the app key signed the derived key for this chain, the calling
    /// contract and the registration's instance.
    function requireLinked(ISynodMembership.Registration calldata registration, address root) external view {
        KeyChain.requireLinked(
            KeyChain.purposeOf(block.chainid, msg.sender, registration.instanceId),
            registration.derivedKey,
            registration.appKey,
            registration.appId,
            registration.appSignature,
            registration.kmsSignature,
            root
        );
    }
}
