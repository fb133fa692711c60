// SPDX-License-Identifier: MIT OR Apache-2.0
pragma solidity ^0.8.37;

import {Ownable2Step} from "@openzeppelin/contracts/access/Ownable2Step.sol";
import {IAppAuth, IAppAuthManagement} from "./IAppAuth.sol";
import {ISynodMembership} from "./ISynodMembership.sol";

/// @title Which code gets keys
/// @notice A KMS asks `isAppAllowed` before it releases an app's keys. Rule: what is in no list is refused, and an empty
///         list allows nothing. Whoever may boot is no member yet: for that the token's owner has to adopt the node.
abstract contract AppPolicy is IAppAuth, IAppAuthManagement, Ownable2Step {
    event AppAllowed(address appId);
    event AppRefused(address appId);
    event OsImageHashAdded(bytes32 osImageHash);
    event OsImageHashRemoved(bytes32 osImageHash);
    /// Whether devices are looked up at all, and whether the platform's TCB has to be up to date.
    event PlatformRuleSet(bool anyDevice, bool tcbUpToDate);

    mapping(address appId => bool) private _apps;
    mapping(bytes32 composeHash => bool) private _composeHashes;
    mapping(bytes32 osImageHash => bool) private _osImages;
    mapping(bytes32 deviceId => bool) private _devices;
    bool private _anyDevice;
    bool private _tcbMayLag;

    /// @inheritdoc IAppAuth
    function isAppAllowed(AppBootInfo calldata bootInfo) external view returns (bool isAllowed, string memory reason) {
        if (!appAllowed(bootInfo.appId)) return (false, "App not allowed");
        if (!_composeHashes[bootInfo.composeHash]) return (false, "Compose hash not allowed");
        if (!_osImages[bootInfo.osImageHash]) return (false, "OS image is not allowed");
        if (!_anyDevice && !_devices[bootInfo.deviceId]) return (false, "Device not allowed");
        if (!_tcbMayLag && keccak256(bytes(bootInfo.tcbStatus)) != keccak256("UpToDate")) {
            return (false, "TCB status is not up to date");
        }
        return (true, "");
    }

    /// Apps whose keys make members. The app that this contract itself guards is always one of them.
    function appAllowed(address appId) public view returns (bool) {
        return appId == address(this) || _apps[appId];
    }

    /// Whose code may register from now on. Members of a refused app stay until they restart: deactivate them too.
    function setApp(address appId, bool allowed) external onlyOwner {
        _setApp(appId, allowed);
    }

    function _setApp(address appId, bool allowed) internal {
        if (appId == address(0)) revert ISynodMembership.IdZero("appId");
        _apps[appId] = allowed;
        if (allowed) emit AppAllowed(appId);
        else emit AppRefused(appId);
    }

    /// @inheritdoc IAppAuthManagement
    function addComposeHash(bytes32 composeHash) external onlyOwner {
        _add(_composeHashes, composeHash, "composeHash");
        emit ComposeHashAdded(composeHash);
    }

    /// @inheritdoc IAppAuthManagement
    function removeComposeHash(bytes32 composeHash) external onlyOwner {
        delete _composeHashes[composeHash];
        emit ComposeHashRemoved(composeHash);
    }

    function addOsImageHash(bytes32 osImageHash) external onlyOwner {
        _add(_osImages, osImageHash, "osImageHash");
        emit OsImageHashAdded(osImageHash);
    }

    function removeOsImageHash(bytes32 osImageHash) external onlyOwner {
        delete _osImages[osImageHash];
        emit OsImageHashRemoved(osImageHash);
    }

    /// @inheritdoc IAppAuthManagement
    function addDevice(bytes32 deviceId) external onlyOwner {
        _add(_devices, deviceId, "deviceId");
        emit DeviceAdded(deviceId);
    }

    /// @inheritdoc IAppAuthManagement
    function removeDevice(bytes32 deviceId) external onlyOwner {
        delete _devices[deviceId];
        emit DeviceRemoved(deviceId);
    }

    /// Strict until somebody says otherwise: listed devices only, TCB up to date.
    function setPlatformRule(bool anyDevice, bool tcbUpToDate) external onlyOwner {
        _anyDevice = anyDevice;
        _tcbMayLag = !tcbUpToDate;
        emit PlatformRuleSet(anyDevice, tcbUpToDate);
    }

    /// Phala's tools call this name. It leaves the TCB rule unchanged.
    /// @dev Emits `PlatformRuleSet` and not DstackApp's `AllowAnyDeviceSet`: those tools do not read that event, and
    ///      released `synod` programs reject an event that they do not know.
    function setAllowAnyDevice(bool anyDevice) external onlyOwner {
        _anyDevice = anyDevice;
        emit PlatformRuleSet(anyDevice, !_tcbMayLag);
    }

    /// Whether the compose hash is on the list. This and the next two getters have the names of dstack's DstackApp.
    function allowedComposeHashes(bytes32 composeHash) external view returns (bool) {
        return _composeHashes[composeHash];
    }

    /// Whether the device is on the list, regardless of `allowAnyDevice`.
    function allowedDeviceIds(bytes32 deviceId) external view returns (bool) {
        return _devices[deviceId];
    }

    /// Whether `isAppAllowed` skips the device list.
    function allowAnyDevice() external view returns (bool) {
        return _anyDevice;
    }

    /// Not in one step, and not to nobody.
    function renounceOwnership() public view override onlyOwner {
        revert ISynodMembership.GovernanceKept();
    }

    /// An agent that does not know a value sends zeros: zero is never on a list.
    function _add(mapping(bytes32 value => bool) storage list, bytes32 value, string memory name) private {
        if (value == 0) revert ISynodMembership.IdZero(name);
        list[value] = true;
    }

    /// What a KMS and dstack's tools look for (ERC-165).
    function supportsInterface(bytes4 interfaceId) public view virtual returns (bool) {
        return interfaceId == type(IAppAuth).interfaceId || interfaceId == type(IAppAuthManagement).interfaceId;
    }
}
