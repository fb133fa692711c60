// SPDX-License-Identifier: MIT OR Apache-2.0
pragma solidity ^0.8.37;

import {Ownable} from "@openzeppelin/contracts/access/Ownable.sol";
import {IERC165} from "@openzeppelin/contracts/utils/introspection/IERC165.sol";
import {IERC721} from "@openzeppelin/contracts/token/ERC721/IERC721.sol";
import {AppPolicy} from "../src/AppPolicy.sol";
import {IAppAuth, IAppAuthManagement} from "../src/IAppAuth.sol";
import {ISynodMembership} from "../src/ISynodMembership.sol";
import {Cluster} from "./Cluster.sol";

/// The allow-lists that dstack's KMS checks before it gives a machine the app's keys.
contract AuthorityTest is Cluster {
    bytes32 internal constant COMPOSE = keccak256("compose text");
    bytes32 internal constant IMAGE = keccak256("os image");
    bytes32 internal constant DEVICE = keccak256("device");

    IAppAuth.AppBootInfo internal boot;

    function setUp() public override {
        super.setUp();
        boot.appId = address(synod);
        boot.composeHash = COMPOSE;
        boot.instanceId = makeAddr("instance");
        boot.deviceId = DEVICE;
        boot.mrAggregated = keccak256("aggregated");
        boot.mrSystem = keccak256("system");
        boot.osImageHash = IMAGE;
        boot.tcbStatus = "UpToDate";
        boot.advisoryIds.push("INTEL-SA-00615");
        vm.startPrank(governance);
        synod.addComposeHash(COMPOSE);
        synod.addOsImageHash(IMAGE);
        synod.addDevice(DEVICE);
        vm.stopPrank();
    }

    function asked() private view returns (string memory) {
        (bool allowed, string memory reason) = synod.isAppAllowed(boot);
        assertEq(allowed, bytes(reason).length == 0, "a refusal has a reason, a permission none");
        return reason;
    }

    /// A KMS detects the contract by interface id and calls it by selector. Both must match dstack's.
    function test_selector_and_interface_ids_match_dstack() public {
        assertEq(IAppAuth.isAppAllowed.selector, bytes4(0x1e079198));
        bytes4[4] memory known =
            [bytes4(0x1e079198), bytes4(0x8fd37527), type(IERC165).interfaceId, type(IERC721).interfaceId];
        for (uint256 i = 0; i < known.length; ++i) {
            assertTrue(synod.supportsInterface(known[i]));
        }
        assertFalse(synod.supportsInterface(0xffffffff));
        assertEq(type(IAppAuthManagement).interfaceId, bytes4(0x8fd37527));
        assertEq(asked(), "");

        // Encoded as a KMS does it: one tuple of nine fields.
        (bool ok, bytes memory answer) = address(synod)
            .staticcall(
                abi.encodeWithSelector(
                    0x1e079198,
                    uint256(0x20),
                    boot.appId,
                    COMPOSE,
                    boot.instanceId,
                    DEVICE,
                    boot.mrAggregated,
                    boot.mrSystem,
                    IMAGE,
                    uint256(0x120),
                    uint256(0x160),
                    uint256(8),
                    bytes32("UpToDate"),
                    uint256(0)
                )
            );
        assertTrue(ok);
        (bool allowed, string memory reason) = abi.decode(answer, (bool, string));
        assertTrue(allowed);
        assertEq(reason, "");
    }

    function test_each_measurement_is_checked() public {
        uint256 start = vm.snapshotState();
        boot.composeHash = keccak256("another text");
        assertEq(asked(), "Compose hash not allowed");
        vm.revertToState(start);
        boot.osImageHash = keccak256("another image");
        assertEq(asked(), "OS image is not allowed");
        vm.revertToState(start);
        boot.deviceId = keccak256("another device");
        assertEq(asked(), "Device not allowed");
        vm.revertToState(start);
        string[4] memory lagging = ["", "OutOfDate", "SWHardeningNeeded", "uptodate"];
        for (uint256 i = 0; i < lagging.length; ++i) {
            boot.tcbStatus = lagging[i];
            assertEq(asked(), "TCB status is not up to date");
        }
        vm.revertToState(start);
        boot.appId = makeAddr("another app");
        assertEq(asked(), "App not allowed");
    }

    function test_empty_lists_allow_nothing() public {
        synod = deploy(3);
        boot.appId = address(synod);
        assertEq(asked(), "Compose hash not allowed");
        vm.startPrank(governance);
        synod.addComposeHash(COMPOSE);
        assertEq(asked(), "OS image is not allowed");
        synod.addOsImageHash(IMAGE);
        assertEq(asked(), "Device not allowed");
        synod.setPlatformRule(true, true);
        assertEq(asked(), "");
    }

    function test_zero_is_never_on_a_list() public {
        vm.startPrank(governance);
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.IdZero.selector, "composeHash"));
        synod.addComposeHash(0);
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.IdZero.selector, "osImageHash"));
        synod.addOsImageHash(0);
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.IdZero.selector, "deviceId"));
        synod.addDevice(0);
        vm.expectRevert(abi.encodeWithSelector(ISynodMembership.IdZero.selector, "appId"));
        synod.setApp(address(0), true);
    }

    function test_removed_entries_are_no_longer_allowed() public {
        vm.startPrank(governance);
        vm.expectEmit(address(synod));
        emit IAppAuthManagement.ComposeHashRemoved(COMPOSE);
        synod.removeComposeHash(COMPOSE);
        assertEq(asked(), "Compose hash not allowed");
        synod.addComposeHash(COMPOSE);
        vm.expectEmit(address(synod));
        emit AppPolicy.OsImageHashRemoved(IMAGE);
        synod.removeOsImageHash(IMAGE);
        assertEq(asked(), "OS image is not allowed");
        synod.addOsImageHash(IMAGE);
        vm.expectEmit(address(synod));
        emit IAppAuthManagement.DeviceRemoved(DEVICE);
        synod.removeDevice(DEVICE);
        assertEq(asked(), "Device not allowed");
        synod.setPlatformRule(true, false);
        boot.tcbStatus = "OutOfDate";
        assertEq(asked(), "");
        synod.setPlatformRule(false, true);
        assertEq(asked(), "Device not allowed");
    }

    /// Calls by signature, as a tool with its own ABI does.
    function read(bytes memory call) private view returns (bool) {
        (bool ok, bytes memory answer) = address(synod).staticcall(call);
        assertTrue(ok, "the call reverted");
        return abi.decode(answer, (bool));
    }

    function test_phala_getters_follow_their_own_list() public {
        string memory hashes = "allowedComposeHashes(bytes32)";
        string memory devices = "allowedDeviceIds(bytes32)";
        bytes32[4] memory values = [COMPOSE, DEVICE, IMAGE, bytes32(0)];
        for (uint256 i = 0; i < values.length; ++i) {
            assertEq(read(abi.encodeWithSignature(hashes, values[i])), values[i] == COMPOSE);
            assertEq(read(abi.encodeWithSignature(devices, values[i])), values[i] == DEVICE);
        }
        vm.startPrank(governance);
        synod.removeComposeHash(COMPOSE);
        synod.removeDevice(DEVICE);
        synod.setPlatformRule(true, true);
        assertFalse(read(abi.encodeWithSignature(hashes, COMPOSE)));
        assertFalse(read(abi.encodeWithSignature(devices, DEVICE)));
        assertTrue(read(abi.encodeWithSignature("allowAnyDevice()")));
    }

    /// Phala's tools use this interface id to choose between `addComposeHash` and dstack 0.6.4's per-epoch setters.
    function test_the_interface_for_key_epochs_is_not_advertised() public view {
        assertFalse(synod.supportsInterface(0x8c0524c4));
    }

    function test_setAllowAnyDevice_switches_the_device_check_and_keeps_the_tcb_rule() public {
        assertFalse(synod.allowAnyDevice());
        boot.deviceId = keccak256("another device");
        boot.tcbStatus = "OutOfDate";
        vm.startPrank(governance);
        for (uint256 i = 0; i < 2; ++i) {
            bool tcbUpToDate = i == 0;
            synod.setPlatformRule(false, tcbUpToDate);
            vm.expectEmit(address(synod));
            emit AppPolicy.PlatformRuleSet(true, tcbUpToDate);
            synod.setAllowAnyDevice(true);
            assertTrue(synod.allowAnyDevice());
            assertEq(asked(), tcbUpToDate ? "TCB status is not up to date" : "");
            synod.setAllowAnyDevice(false);
            assertFalse(synod.allowAnyDevice());
            assertEq(asked(), "Device not allowed");
        }
    }

    function test_only_governance_changes_a_list() public {
        bytes memory why = abi.encodeWithSelector(Ownable.OwnableUnauthorizedAccount.selector, stranger);
        bytes[9] memory acts = [
            abi.encodeCall(synod.addComposeHash, (COMPOSE)),
            abi.encodeCall(synod.removeComposeHash, (COMPOSE)),
            abi.encodeCall(synod.addOsImageHash, (IMAGE)),
            abi.encodeCall(synod.removeOsImageHash, (IMAGE)),
            abi.encodeCall(synod.addDevice, (DEVICE)),
            abi.encodeCall(synod.removeDevice, (DEVICE)),
            abi.encodeCall(synod.setApp, (APP_ID, false)),
            abi.encodeCall(synod.setPlatformRule, (true, false)),
            abi.encodeCall(synod.setAllowAnyDevice, (true))
        ];
        for (uint256 i = 0; i < acts.length; ++i) {
            vm.prank(stranger);
            (bool ok, bytes memory found) = address(synod).call(acts[i]);
            assertFalse(ok);
            assertEq(found, why);
        }
    }

    function test_a_machine_that_may_boot_still_needs_adoption() public {
        Machine memory m = mintMachine("node1");
        boot.instanceId = m.instanceId;
        assertEq(asked(), "");
        refuse(
            registrationOf(m),
            m.wallet.addr,
            abi.encodeWithSelector(
                ISynodMembership.NotAdopted.selector, m.tokenId, m.wallet.addr, m.instanceId, uint64(0)
            )
        );
    }

    function test_a_disallowed_app_cannot_register_and_the_contracts_own_app_can() public {
        Machine memory m = adopted("node1");
        ISynodMembership.Registration memory registration = registrationOf(m);
        vm.prank(governance);
        synod.setApp(APP_ID, false);
        refuse(registration, m.wallet.addr, abi.encodeWithSelector(ISynodMembership.AppNotAllowed.selector, APP_ID));
        registration.appId = address(synod);
        registration.kmsSignature = kmsSignature(kms, address(synod), app);
        assertEq(send(m.wallet.addr, registration, ""), 1);
    }
}
