// SPDX-License-Identifier: MIT OR Apache-2.0
pragma solidity ^0.8.37;

import {KeyChain} from "./KeyChain.sol";

/// @title The membership contract's interface for nodes, owners and indexers
/// @dev `MembershipViews` serves lists, token images and convenience getters at the same address. A "seated" member is
///      a voter, the "office" is the leadership, and "founding" is the bootstrap.
/// @notice Events carry every changed field unhashed, so an indexer can rebuild the whole state from them.
interface ISynodMembership {
    // ------------------------------------------------------------------ types

    /// The arguments of `register`.
    struct Registration {
        uint256 tokenId;
        address instanceId; // dstack instance id (20 bytes, as in IAppAuth)
        address appId; // dstack app id (20 bytes)
        KeyChain.Key derivedKey; // wallet key made by GetKey; its address must be msg.sender
        KeyChain.Key appKey; // app root key, must be the one that the KMS signed
        bytes appSignature; // 65 bytes r ‖ s ‖ v over keccak256(purpose ":" hex(compressed derivedKey))
        bytes kmsSignature; // 65 bytes r ‖ s ‖ v over keccak256("dstack-kms-issued:" ‖ appId ‖ compressed appKey)
        KeyChain.Key sessionKey; // generated in memory at each boot; signs frames and ballots
        string endpoint; // <= 256 bytes
        bytes32 evidenceHash;
        uint64 expiresAt; // unix seconds, capped by maxLifetime
    }

    /// The newest checkpoint for which an election's signers hold a certificate, or (0, 0) if there is none.
    struct Anchor {
        uint64 index;
        bytes32 root;
    }

    /// One ballot signature, EIP-2098 compact, by the session key registered for `tokenId`.
    struct BallotSignature {
        uint256 tokenId;
        bytes32 r;
        bytes32 vs;
    }

    /// One member, as the views return it.
    struct Member {
        uint256 tokenId;
        uint64 incarnation; // counts registrations; 0 = never registered
        bool active; // registered and not deactivated; the reader must check expiresAt
        bool seated; // a voter: counts in on-chain quorums
        bool noConfidence; // its owner has voted against `Office.lastLeader`
        address owner;
        address wallet;
        address instanceId;
        address sessionAddress;
        bytes32 sessionX; // x of the session key
        bool sessionYOdd; // its parity
        uint64 expiresAt;
        uint64 registeredBlock;
        uint64 adoptionNumber; // the number that a signed adoption must carry
        bytes32 evidenceHash;
        string name;
        string endpoint;
    }

    /// The leadership, and what the latest election recorded.
    struct Office {
        uint64 term;
        uint256 leader; // token id, 0 = vacant
        uint64 leaderIncarnation;
        uint64 electedBlock; // of the latest election; 0 = none yet
        uint64 seatedCount;
        uint64 founders; // the number of voters that the first election needs
        bool founding; // bootstrap: every registration becomes a voter; starts again when the last voter leaves
        uint256 lastLeader; // the target of votes: the leader, or the previous one while vacant
        uint64 against; // current votes of no confidence in lastLeader
        uint64 generation; // of registrations; rises with each new KMS root
        uint64 newestToken; // ids begin at 1
        Anchor anchor;
    }

    /// The settings from deployment and governance.
    struct Settings {
        address kmsRoot; // the signer at the end of every key chain
        uint64 founders;
        uint64 maxNodes; // the most tokens that can exist at once
        uint64 maxLifetime; // of a registration, seconds
        uint256 deployBlock; // the block at which an indexer starts
        bool mintingOpen; // anyone may mint, for `price` wei
        uint128 price;
    }

    // ------------------------------------------------------------------ errors

    error SettingRefused(string setting, uint256 found);
    /// A name or an endpoint is too long. Lengths are in bytes.
    error TextTooLong(uint256 max, uint256 found);
    /// Only ASCII from `!` to `~` is allowed, which excludes spaces and control characters.
    error TextNotPrintable(bytes found);
    error MintingClosed(address sender);
    error PriceWrong(uint256 expected, uint256 found);
    error NodesExhausted(uint256 maxNodes);
    error PageTooLong(uint256 max, uint256 found);
    error IdZero(string what);
    error NotTokenOwner(uint256 tokenId, address expected, address found);
    error NotEntitled(uint256 tokenId, address sender);
    error PaymentRefused(address to, uint256 value);
    error AppNotAllowed(address appId);
    error SenderNotDerivedKey(address expected, address found);
    /// No transaction or signature of the owner covers this wallet, instance and adoption number.
    error NotAdopted(uint256 tokenId, address wallet, address instanceId, uint64 adoptionNumber);
    error WalletInUse(address wallet, uint256 byToken);
    /// Each registration needs a new session key.
    error SessionUnchanged(uint256 tokenId, address session);
    error ExpiryOutOfRange(uint256 earliest, uint256 latest, uint64 found);
    error NotNodeWallet(uint256 tokenId, address expected, address found);
    /// The registration belongs to another incarnation, so the sender cannot renew it.
    error IncarnationWrong(uint256 tokenId, uint64 expected, uint64 found);
    /// A renewal needs a new quote, and so a new evidence hash.
    error EvidenceUnchanged(uint256 tokenId, bytes32 found);
    error NotActive(uint256 tokenId);
    error NotSeated(uint256 tokenId);
    error Expired(uint256 tokenId, uint64 expiresAt);
    error NotExpired(uint256 tokenId, uint64 expiresAt);
    error TermWrong(uint64 expected, uint64 found);
    error DeadlineOutOfRange(uint256 earliest, uint256 latest, uint64 found);
    error BallotsNotAscending(uint256 previous, uint256 found);
    error BallotSignerWrong(uint256 tokenId, address expected, address found);
    error BallotsTooFew(uint256 expected, uint256 found);
    error FoundersTooFew(uint64 expected, uint64 found);
    error NotLeader(uint256 leader, address expected, address found);
    /// `castVote` needs a sender with exactly one token. An owner of several calls `castVoteOf`.
    error NotOneToken(address sender, uint256 found);
    /// A vote must name the leader, or the previous one while there is no leader.
    error NotInOffice(uint256 expected, uint256 found);
    error VoteUnchanged(uint256 tokenId, bool noConfidence);
    /// A majority has voted against the candidate, and it is not the only voter.
    error VotedOut(uint256 candidate, uint64 against);
    error RootNotProposed(address expected, address found);
    /// Governance can be transferred but not renounced. It is needed to revoke members and to replace the KMS root.
    error GovernanceKept();

    // ------------------------------------------------------------------ events

    /// The immutable settings from the constructor.
    event Configured(uint64 founders, uint256 maxNodes, uint64 maxLifetime);
    event KmsRootProposed(address kmsRoot);
    /// Ends every registration of the previous generation, with its seat, vote and leadership.
    event KmsRootChanged(address kmsRoot, uint64 generation);
    event MintingSet(bool open, uint128 price);
    event Withdrawn(address to, uint256 value);
    event NodeAccessMinted(uint256 indexed tokenId, address indexed to, string name);
    event Adopted(uint256 indexed tokenId, address wallet, address instanceId, uint64 adoptionNumber);
    event Registered(
        uint256 indexed tokenId,
        uint64 incarnation,
        address wallet,
        address instanceId,
        address appId,
        KeyChain.Key sessionKey,
        string endpoint,
        bytes32 evidenceHash,
        uint64 expiresAt
    );
    /// A registration has new evidence and a later expiry. Its other fields are unchanged.
    event Renewed(uint256 indexed tokenId, uint64 incarnation, bytes32 evidenceHash, uint64 expiresAt);
    event EndpointChanged(uint256 indexed tokenId, string endpoint);
    event Seated(uint256 indexed tokenId, uint64 seatedCount);
    event Unseated(uint256 indexed tokenId, uint64 seatedCount);
    event Deactivated(uint256 indexed tokenId, uint64 adoptionNumber);
    event LeaderElected(uint64 indexed term, uint256 indexed leader, uint64 incarnation, uint256[] voters);
    event Anchored(uint64 index, bytes32 root);
    /// The leadership ended without a successor. `term` is the new term, which has no leader.
    event OfficeVacated(uint64 indexed term, uint256 indexed formerLeader);
    /// `term` is the term that the vote refers to. `against` is the new total of no-confidence votes.
    event VoteCast(uint256 indexed tokenId, uint64 indexed term, uint256 target, bool noConfidence, uint64 against);

    // ------------------------------------------------------------------ transactions

    /// Governance mints for free. While minting is open, anyone else can mint for exactly the price.
    function mintNodeAccess(address to, string calldata name) external payable returns (uint256 tokenId);

    /// Governance opens or closes public minting. `price` is in wei.
    function setMinting(bool open, uint128 price) external;

    /// Governance withdraws the payments for tokens.
    function withdraw(address payable to) external;

    /// The token's owner approves this wallet and instance, and voids earlier adoptions. A registered node stays until
    /// it restarts. Any value is forwarded to the wallet to pay for gas.
    function adopt(uint256 tokenId, address wallet, address instanceId) external payable;

    /// Sent by the node's wallet. `ownerSignature` is an EIP-712 Adoption, or empty when the owner
    /// adopted by `adopt` or sends this itself.
    function register(Registration calldata registration, bytes calldata ownerSignature)
        external
        returns (uint64 incarnation);

    /// Extends a registration with newer evidence. The incarnation that registered must send it from the node's wallet.
    /// Session key, incarnation, seat and leadership stay. After `expiresAt`, the node must register again.
    function renew(uint256 tokenId, uint64 incarnation, bytes32 evidenceHash, uint64 expiresAt) external;

    /// Changes a registered node's endpoint. Sent by its wallet or by the token's owner.
    function setEndpoint(uint256 tokenId, string calldata endpoint) external;

    /// Elects `candidate` with ballots from a majority of voters, in strictly ascending order of ids. Anyone may send
    /// it. Expired members listed in `expired` first lose their seats, so that they cannot block the election. They
    /// stay registered. Other ids in the list are ignored, and so is the whole list during bootstrap.
    function elect(
        uint64 term,
        uint256 candidate,
        Anchor calldata anchor,
        uint64 deadline,
        BallotSignature[] calldata ballots,
        uint256[] calldata expired
    ) external;

    /// The owner of one token votes on the leader, without needing a node. No confidence from a majority of voters
    /// deposes the leader and bars it from the next term. A vote of confidence withdraws the sender's earlier vote.
    function castVote(uint256 target, bool noConfidence) external;

    /// Like `castVote`, for owners of several tokens.
    function castVoteOf(uint256 tokenId, uint256 target, bool noConfidence) external;

    /// Sent by the leader's wallet after the log has made these tokens voters.
    function seat(uint256[] calldata tokenIds) external;

    /// Ends a registration. Sent by the node's wallet, or by the owner or governance, which also voids the adoption.
    function deactivate(uint256 tokenId) external;

    /// Ends an expired registration. Anyone may send it.
    function expire(uint256 tokenId) external;

    /// Governance burns a token, which ends all its rights. Its id is never reused.
    function revoke(uint256 tokenId) external;

    /// Governance proposes a new KMS root, and confirms it by passing the same root to `acceptKmsRoot`. That starts a
    /// new generation: every node must register again under the new root, and the cluster bootstraps again with the
    /// same number of founders.
    function proposeKmsRoot(address root) external;
    function acceptKmsRoot(address root) external;

    // ------------------------------------------------------------------ views

    function office() external view returns (Office memory);
    function memberOf(uint256 tokenId) external view returns (Member memory);
    /// Whether the owner has approved this wallet and instance with `adopt`, and that adoption is still valid.
    function isAdopted(uint256 tokenId, address wallet, address instanceId) external view returns (bool);
    function settings() external view returns (Settings memory);
    /// A ballot names the candidate's incarnation, so it becomes invalid if the candidate restarts.
    function ballotDigest(uint64 term, uint256 candidate, uint64 incarnation, Anchor calldata anchor, uint64 deadline)
        external
        view
        returns (bytes32);
    function adoptionDigest(uint256 tokenId, address wallet, address instanceId, uint64 adoptionNumber)
        external
        view
        returns (bytes32);
}
