// SPDX-License-Identifier: MIT OR Apache-2.0
pragma solidity ^0.8.37;

import {Ownable2Step} from "@openzeppelin/contracts/access/Ownable2Step.sol";
import {IAppAuth, IAppAuthManagement} from "./IAppAuth.sol";
import {ISynodMembership} from "./ISynodMembership.sol";

/// @title Decides which code gets keys from the KMS
/// @notice A KMS calls `isAppAllowed` before it releases an app's keys. An unlisted value is refused, so an empty list
///         allows nothing. A node that may boot is not yet a member: the token's owner must also adopt it.
abstract contract AppPolicy is IAppAuth, IAppAuthManagement, Ownable2Step {
    event AppAllowed(address appId);
    event AppRefused(address appId);
    event OsImageHashAdded(bytes32 osImageHash);
    event OsImageHashRemoved(bytes32 osImageHash);
    /// Whether the device list is skipped, and whether the platform's TCB must be up to date.
    event PlatformRuleSet(bool anyDevice, bool tcbUpToDate);

    /// A mistyped delay cannot block upgrades for longer than this.
    uint256 private constant DELAY_MAX = 30 days;

    mapping(address appId => bool) private _apps;
    mapping(bytes32 composeHash => uint256 allowedFrom) private _composeHashes;
    mapping(bytes32 osImageHash => uint256 allowedFrom) private _osImages;
    mapping(bytes32 deviceId => bool) private _devices;
    bool private _anyDevice;
    bool private _tcbMayLag;
    uint32 private _delay;
    /// No newly added hash takes effect before this time, so a shorter delay cannot bypass the previous one.
    uint64 private _notBefore;

    /// @inheritdoc IAppAuth
    function isAppAllowed(AppBootInfo calldata bootInfo) external view returns (bool isAllowed, string memory reason) {
        if (!appAllowed(bootInfo.appId)) return (false, "App not allowed");
        if (!_counts(_composeHashes[bootInfo.composeHash])) return (false, "Compose hash not allowed");
        if (!_counts(_osImages[bootInfo.osImageHash])) return (false, "OS image is not allowed");
        if (!_anyDevice && !_devices[bootInfo.deviceId]) return (false, "Device not allowed");
        if (!_tcbMayLag && keccak256(bytes(bootInfo.tcbStatus)) != keccak256("UpToDate")) {
            return (false, "TCB status is not up to date");
        }
        return (true, "");
    }

    /// Whether nodes of this app may register. The app whose id is this contract's address is always allowed.
    function appAllowed(address appId) public view returns (bool) {
        return appId == address(this) || _apps[appId];
    }

    /// Allows or refuses an app. Members of a refused app stay until they restart, so deactivate them too.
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
        if (_add(_composeHashes, composeHash, "composeHash")) emit ComposeHashAdded(composeHash);
    }

    /// @inheritdoc IAppAuthManagement
    function removeComposeHash(bytes32 composeHash) external onlyOwner {
        delete _composeHashes[composeHash];
        emit ComposeHashRemoved(composeHash);
    }

    function addOsImageHash(bytes32 osImageHash) external onlyOwner {
        if (_add(_osImages, osImageHash, "osImageHash")) emit OsImageHashAdded(osImageHash);
    }

    function removeOsImageHash(bytes32 osImageHash) external onlyOwner {
        delete _osImages[osImageHash];
        emit OsImageHashRemoved(osImageHash);
    }

    /// @inheritdoc IAppAuthManagement
    function addDevice(bytes32 deviceId) external onlyOwner {
        if (deviceId == 0) revert ISynodMembership.IdZero("deviceId");
        _devices[deviceId] = true;
        emit DeviceAdded(deviceId);
    }

    /// @inheritdoc IAppAuthManagement
    function removeDevice(bytes32 deviceId) external onlyOwner {
        delete _devices[deviceId];
        emit DeviceRemoved(deviceId);
    }

    /// By default, the device must be listed and the TCB must be up to date.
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

    /// Sets how long a newly added compose or image hash waits before `isAppAllowed` accepts it. Hashes that are
    /// already listed keep their time. After a change, no new hash counts before the previous delay has passed.
    /// @dev Repeats `PlatformRuleSet`, which makes nodes read the delay: released programs reject a new event.
    function setUpgradeDelay(uint32 delay) external onlyOwner {
        if (delay > DELAY_MAX) revert ISynodMembership.SettingRefused("upgradeDelay", delay);
        // forge-lint: disable-next-line(unsafe-typecast) a timestamp plus at most 30 days
        _notBefore = uint64(_earliest());
        _delay = delay;
        emit PlatformRuleSet(_anyDevice, !_tcbMayLag);
    }

    /// The delay in seconds, and the time before which no newly added hash counts.
    function upgradeDelay() external view returns (uint32 delay, uint64 notBefore) {
        return (_delay, _notBefore);
    }

    /// The times from which `hash` counts as a compose hash and as an image hash. Zero means that it is not listed.
    function allowedFrom(bytes32 hash) external view returns (uint256 compose, uint256 osImage) {
        return (_composeHashes[hash], _osImages[hash]);
    }

    /// Whether the compose hash is on the list, even if it is still inside its delay. This and the next two getters
    /// have the names of dstack's DstackApp.
    function allowedComposeHashes(bytes32 composeHash) external view returns (bool) {
        return _composeHashes[composeHash] != 0;
    }

    /// Whether the device is on the list, regardless of `allowAnyDevice`.
    function allowedDeviceIds(bytes32 deviceId) external view returns (bool) {
        return _devices[deviceId];
    }

    /// Whether `isAppAllowed` skips the device list.
    function allowAnyDevice() external view returns (bool) {
        return _anyDevice;
    }

    /// Always reverts: the contract must keep an owner.
    function renounceOwnership() public view override onlyOwner {
        revert ISynodMembership.GovernanceKept();
    }

    /// Rejects zero, because a guest agent sends zeros for a value that it does not know. Adding a listed hash again
    /// changes nothing and must emit nothing, because nodes count their delay from the event.
    function _add(mapping(bytes32 value => uint256) storage list, bytes32 value, string memory name)
        private
        returns (bool added)
    {
        if (value == 0) revert ISynodMembership.IdZero(name);
        added = list[value] == 0;
        if (added) list[value] = _earliest();
    }

    function _earliest() private view returns (uint256) {
        uint256 delayed = block.timestamp + _delay;
        return delayed > _notBefore ? delayed : _notBefore;
    }

    function _counts(uint256 from) private view returns (bool) {
        return from != 0 && from <= block.timestamp;
    }

    /// ERC-165: the interfaces that a KMS and dstack's tools look for.
    function supportsInterface(bytes4 interfaceId) public view virtual returns (bool) {
        return interfaceId == type(IAppAuth).interfaceId || interfaceId == type(IAppAuthManagement).interfaceId;
    }
}
