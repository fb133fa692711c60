//! The membership contract: the functions that this crate calls, and all events and errors.

alloy::sol! {
    #[derive(Debug, serde::Serialize)]
    struct Key { bytes32 x; bytes32 y; }
    struct Anchor { uint64 index; bytes32 root; }
    struct BallotSignature { uint256 tokenId; bytes32 r; bytes32 vs; }
    struct AppBootInfo {
        address appId; bytes32 composeHash; address instanceId; bytes32 deviceId; bytes32 mrAggregated;
        bytes32 mrSystem; bytes32 osImageHash; string tcbStatus; string[] advisoryIds;
    }
    struct Member {
        uint256 tokenId; uint64 incarnation; bool active; bool seated; bool noConfidence; address owner; address wallet;
        address instanceId; address sessionAddress; bytes32 sessionX; bool sessionYOdd; uint64 expiresAt;
        uint64 registeredBlock; uint64 adoptionNumber; bytes32 evidenceHash; string name; string endpoint;
    }
    struct Office {
        uint64 term; uint256 leader; uint64 leaderIncarnation; uint64 electedBlock; uint64 seatedCount; uint64 founders;
        bool founding; uint256 lastLeader; uint64 against; uint64 generation; uint64 newestToken; Anchor anchor;
    }
    struct Registration {
        uint256 tokenId; address instanceId; address appId; Key derivedKey; Key appKey; bytes appSignature;
        bytes kmsSignature; Key sessionKey; string endpoint; bytes32 evidenceHash; uint64 expiresAt;
    }
    struct Settings {
        address kmsRoot; uint64 founders; uint64 maxNodes; uint64 maxLifetime; uint256 deployBlock; bool mintingOpen;
        uint128 price;
    }

    function acceptKmsRoot(address root);
    function addComposeHash(bytes32 composeHash);
    function addDevice(bytes32 deviceId);
    function addOsImageHash(bytes32 osImageHash);
    function adopt(uint256 tokenId, address wallet, address instanceId);
    function adoptionDigest(
        uint256 tokenId, address wallet, address instanceId, uint64 adoptionNumber
    ) returns (bytes32);
    function allowAnyDevice() returns (bool);
    function allowedDeviceIds(bytes32 deviceId) returns (bool);
    function allowedFrom(bytes32 hash) returns (uint256 compose, uint256 osImage);
    function appAllowed(address appId) returns (bool);
    function ballotDigest(
        uint64 term, uint256 candidate, uint64 incarnation, Anchor anchor, uint64 deadline
    ) returns (bytes32);
    function castVoteOf(uint256 tokenId, uint256 target, bool noConfidence);
    function deactivate(uint256 tokenId);
    function elect(
        uint64 term, uint256 candidate, Anchor anchor, uint64 deadline, BallotSignature[] ballots, uint256[] expired
    );
    function expire(uint256 tokenId);
    function isAdopted(uint256 tokenId, address wallet, address instanceId) returns (bool);
    function isAppAllowed(AppBootInfo bootInfo) returns (bool isAllowed, string reason);
    function memberOf(uint256 tokenId) returns (Member member);
    function mintNodeAccess(address to, string name) returns (uint256 tokenId);
    function office() returns (Office);
    function owner() returns (address);
    function proposeKmsRoot(address root);
    function register(Registration registration, bytes ownerSignature) returns (uint64 incarnation);
    function removeComposeHash(bytes32 composeHash);
    function removeDevice(bytes32 deviceId);
    function removeOsImageHash(bytes32 osImageHash);
    function renew(uint256 tokenId, uint64 incarnation, bytes32 evidenceHash, uint64 expiresAt);
    function revoke(uint256 tokenId);
    function seat(uint256[] tokenIds);
    function setApp(address appId, bool allowed);
    function setEndpoint(uint256 tokenId, string endpoint);
    function setMinting(bool open, uint128 price);
    function setPlatformRule(bool anyDevice, bool tcbUpToDate);
    function setUpgradeDelay(uint32 delay);
    function settings() returns (Settings);
    function transferFrom(address from, address to, uint256 tokenId);
    function upgradeDelay() returns (uint32 delay, uint64 notBefore);
    function withdraw(address to);
    function kmsRoot() returns (address);
    function maxLifetime() returns (uint64);
    function members(uint256 from, uint256 limit) returns (Member[]);
    function purposeOf(address instanceId) returns (string);

    #[sol(extra_derives(Debug, serde::Serialize))]
    contract Contract {
        constructor(
            address initialOwner, address root, address[] allowedApps,
            uint64 founders, uint256 maxNodes, uint64 lifetime
        );
        event Adopted(uint256 indexed tokenId, address wallet, address instanceId, uint64 adoptionNumber);
        event Anchored(uint64 index, bytes32 root);
        event AppAllowed(address appId);
        event AppRefused(address appId);
        event Approval(address indexed owner, address indexed approved, uint256 indexed tokenId);
        event ApprovalForAll(address indexed owner, address indexed operator, bool approved);
        event ComposeHashAdded(bytes32 composeHash);
        event ComposeHashRemoved(bytes32 composeHash);
        event Configured(uint64 founders, uint256 maxNodes, uint64 maxLifetime);
        event Deactivated(uint256 indexed tokenId, uint64 adoptionNumber);
        event DeviceAdded(bytes32 deviceId);
        event DeviceRemoved(bytes32 deviceId);
        event EndpointChanged(uint256 indexed tokenId, string endpoint);
        event KmsRootChanged(address kmsRoot, uint64 generation);
        event KmsRootProposed(address kmsRoot);
        event LeaderElected(uint64 indexed term, uint256 indexed leader, uint64 incarnation, uint256[] voters);
        event MintingSet(bool open, uint128 price);
        event NodeAccessMinted(uint256 indexed tokenId, address indexed to, string name);
        event OfficeVacated(uint64 indexed term, uint256 indexed formerLeader);
        event OsImageHashAdded(bytes32 osImageHash);
        event OsImageHashRemoved(bytes32 osImageHash);
        event OwnershipTransferStarted(address indexed previousOwner, address indexed newOwner);
        event OwnershipTransferred(address indexed previousOwner, address indexed newOwner);
        event PlatformRuleSet(bool anyDevice, bool tcbUpToDate);
        event Registered(
            uint256 indexed tokenId, uint64 incarnation, address wallet, address instanceId,
            address appId, Key sessionKey, string endpoint, bytes32 evidenceHash, uint64 expiresAt
        );
        event Renewed(uint256 indexed tokenId, uint64 incarnation, bytes32 evidenceHash, uint64 expiresAt);
        event Seated(uint256 indexed tokenId, uint64 seatedCount);
        event Transfer(address indexed from, address indexed to, uint256 indexed tokenId);
        event Unseated(uint256 indexed tokenId, uint64 seatedCount);
        event VoteCast(uint256 indexed tokenId, uint64 indexed term, uint256 target, bool noConfidence, uint64 against);
        event Withdrawn(address to, uint256 value);
        event EIP712DomainChanged();
        error AddressEmptyCode(address target);
        error AppNotAllowed(address appId);
        error BallotSignerWrong(uint256 tokenId, address expected, address found);
        error BallotsNotAscending(uint256 previous, uint256 found);
        error BallotsTooFew(uint256 expected, uint256 found);
        error DeadlineOutOfRange(uint256 earliest, uint256 latest, uint64 found);
        error ERC721IncorrectOwner(address sender, uint256 tokenId, address owner);
        error ERC721InsufficientApproval(address operator, uint256 tokenId);
        error ERC721InvalidApprover(address approver);
        error ERC721InvalidOperator(address operator);
        error ERC721InvalidOwner(address owner);
        error ERC721InvalidReceiver(address receiver);
        error ERC721InvalidSender(address sender);
        error ERC721NonexistentToken(uint256 tokenId);
        error EvidenceUnchanged(uint256 tokenId, bytes32 found);
        error Expired(uint256 tokenId, uint64 expiresAt);
        error ExpiryOutOfRange(uint256 earliest, uint256 latest, uint64 found);
        error FailedCall();
        error FoundersTooFew(uint64 expected, uint64 found);
        error GovernanceKept();
        error IdZero(string what);
        error IncarnationWrong(uint256 tokenId, uint64 expected, uint64 found);
        error KeyNotOnCurve(bytes32 x, bytes32 y);
        error MintingClosed(address sender);
        error NodesExhausted(uint256 maxNodes);
        error NotActive(uint256 tokenId);
        error NotAdopted(uint256 tokenId, address wallet, address instanceId, uint64 adoptionNumber);
        error NotEntitled(uint256 tokenId, address sender);
        error NotExpired(uint256 tokenId, uint64 expiresAt);
        error NotInOffice(uint256 expected, uint256 found);
        error NotLeader(uint256 leader, address expected, address found);
        error NotNodeWallet(uint256 tokenId, address expected, address found);
        error NotOneToken(address sender, uint256 found);
        error NotSeated(uint256 tokenId);
        error NotTokenOwner(uint256 tokenId, address expected, address found);
        error OwnableInvalidOwner(address owner);
        error OwnableUnauthorizedAccount(address account);
        error PageTooLong(uint256 max, uint256 found);
        error PaymentRefused(address to, uint256 value);
        error PriceWrong(uint256 expected, uint256 found);
        error RootNotProposed(address expected, address found);
        error SenderNotDerivedKey(address expected, address found);
        error SessionUnchanged(uint256 tokenId, address session);
        error SettingRefused(string setting, uint256 found);
        error TermWrong(uint64 expected, uint64 found);
        error TextNotPrintable(bytes found);
        error TextTooLong(uint256 max, uint256 found);
        error VoteUnchanged(uint256 tokenId, bool noConfidence);
        error VotedOut(uint256 candidate, uint64 against);
        error WalletInUse(address wallet, uint256 byToken);
        error AppKeyNotLinked(address expected, address found);
        error KmsRootForeign(address expected, address found);
        error SignatureHighS(bytes32 s);
        error SignatureLengthWrong(uint256 expected, uint256 found);
        error SignatureRecoveryIdUnknown(uint8 found);
        error SignatureUnrecoverable(bytes32 digest);
    }
}

pub(crate) use Contract::*;

#[cfg(any(test, feature = "operator"))]
pub(crate) const ARTIFACT: &str = include_str!("../DstackMembershipNFT.json");
