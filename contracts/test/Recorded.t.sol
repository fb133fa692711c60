// SPDX-License-Identifier: MIT OR Apache-2.0
pragma solidity ^0.8.37;

import {Test, Vm} from "forge-std/Test.sol";
import {KeyChain} from "../src/KeyChain.sol";
import {KeyChainDoor} from "./KeyChain.t.sol";

/// Key chains recorded from a real guest agent, stored outside the repository. The keys are public and protect nothing.
contract RecordedTest is Test {
    string internal constant ANSWERS = "../../shared/vectors/dstack/v0.5.11/get_key.json";
    /// The signer of the app key in dstack's public development fixture: key 0321529e…85b6, never published.
    address internal constant ROOT = 0xA7F6043C29f9cc1d9D6aCF554c53E0c6792AaEAf;
    address internal constant APP_ID = 0x5bb4FF9A3837357F19dC176407a5709c62eB6C56;
    uint256 internal constant APP_KEY = 0xd6e88992cdeeee35fe70b5db61ab66cdb191fb9b6ec9313757ef162dd7214d5d;

    KeyChainDoor internal door = new KeyChainDoor();
    string internal recorded;

    struct Links {
        string purpose;
        KeyChain.Key derived;
        bytes appSignature;
        bytes kmsSignature;
    }

    function setUp() public {
        // Forge reverts here if the permitted folder does not exist.
        try vm.isDir("../../shared/vectors") returns (bool exists) {
            if (exists) {
                recorded = vm.readFile(ANSWERS);
                return;
            }
        } catch {}
        vm.skip(true, "SKIPPED recorded dstack chains: ../shared/vectors is not beside the project");
    }

    function test_recorded_chains_are_accepted_and_end_at_one_root() public {
        uint256 accepted = 0;
        for (uint256 i = 0; i < 31; ++i) {
            (bool some, Links memory chain) = chainAt(i);
            if (!some) continue;
            check(chain, ROOT);
            ++accepted;
        }
        assertEq(accepted, 21, "of the recorded answers");
    }

    function test_no_changed_byte_of_a_recorded_chain_is_accepted() public {
        (bool some, Links memory chain) = chainAt(2);
        assertTrue(some);
        check(chain, ROOT); // the unchanged chain is valid
        for (uint256 i = 0; i < 65; ++i) {
            chain.appSignature[i] ^= 0x01;
            refuse(chain);
            chain.appSignature[i] ^= 0x01;
            chain.kmsSignature[i] ^= 0x01;
            refuse(chain);
            chain.kmsSignature[i] ^= 0x01;
        }
        chain.purpose = "testnet"; // the recording has the same key with this purpose, but with another signature
        refuse(chain);
    }

    function refuse(Links memory chain) private {
        vm.expectRevert();
        this.check(chain, ROOT);
    }

    function check(Links memory chain, address root) public {
        KeyChain.Key memory app = keyOf(APP_KEY);
        door.requireLinked(chain.purpose, chain.derived, app, APP_ID, chain.appSignature, chain.kmsSignature, root);
    }

    /// `some` is false if the response has no key chain or the request is not JSON.
    function chainAt(uint256 i) private returns (bool some, Links memory chain) {
        string memory place = string.concat(".cases[", vm.toString(i), "]");
        string memory question = string.concat(place, ".request.body_text");
        string memory answer = string.concat(place, ".response.body_text");
        if (!vm.keyExistsJson(recorded, question) || !vm.keyExistsJson(recorded, answer)) return (false, chain);
        answer = vm.parseJsonString(recorded, answer);
        question = vm.parseJsonString(recorded, question);
        if (bytes(question).length == 0 || bytes(question)[0] != "{") return (false, chain);
        if (!vm.contains(answer, '"signature_chain"')) return (false, chain);
        if (vm.contains(question, "ed25519")) return (false, chain); // Synod does not use these keys
        if (vm.keyExistsJson(question, ".purpose")) chain.purpose = vm.parseJsonString(question, ".purpose");
        string[] memory links = vm.parseJsonStringArray(answer, ".signature_chain");
        chain.derived = keyOf(vm.parseUint(string.concat("0x", vm.parseJsonString(answer, ".key"))));
        chain.appSignature = vm.parseBytes(string.concat("0x", links[0]));
        chain.kmsSignature = vm.parseBytes(string.concat("0x", links[1]));
        return (true, chain);
    }

    function keyOf(uint256 secret) private returns (KeyChain.Key memory) {
        Vm.Wallet memory wallet = vm.createWallet(secret);
        return KeyChain.Key(bytes32(wallet.publicKeyX), bytes32(wallet.publicKeyY));
    }
}
