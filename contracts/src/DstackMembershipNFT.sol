// SPDX-License-Identifier: MIT OR Apache-2.0
pragma solidity ^0.8.37;

import {Ownable} from "@openzeppelin/contracts/access/Ownable.sol";
import {ERC721} from "@openzeppelin/contracts/token/ERC721/ERC721.sol";
import {ECDSA} from "@openzeppelin/contracts/utils/cryptography/ECDSA.sol";
import {MessageHashUtils} from "@openzeppelin/contracts/utils/cryptography/MessageHashUtils.sol";
import {SignatureChecker} from "@openzeppelin/contracts/utils/cryptography/SignatureChecker.sol";
import {Address} from "@openzeppelin/contracts/utils/Address.sol";
import {AppPolicy} from "./AppPolicy.sol";
import {ISynodMembership} from "./ISynodMembership.sol";
import {KeyChain} from "./KeyChain.sol";
import {KeyChainVerifier} from "./KeyChainVerifier.sol";
import {MembershipViews} from "./MembershipViews.sol";
import {Text} from "./Text.sol";

/// @title Membership, voters and leadership of a Synod cluster
/// @notice A transfer ends all of a token's rights in the same block (see `_update`). Every end of a leadership raises
///         the term, which voids older ballots. No transaction loops over all members. The contract does not verify
///         quotes: it stores the hash of the evidence, and the members verify the evidence.
/// @dev A "seated" member is a voter, the "office" is the leadership, and "founding" is the bootstrap. Run one voter,
///      or three or more. A single voter elects itself, even after voting itself out. With two, every majority needs
///      both, including the leader, so a failed node blocks elections until its registration expires.
contract DstackMembershipNFT is ISynodMembership, ERC721, AppPolicy {
    using Address for address;

    bytes32 private constant DOMAIN_TYPEHASH =
        keccak256("EIP712Domain(string name,string version,uint256 chainId,address verifyingContract)");
    bytes32 private constant BALLOT_TYPEHASH = keccak256(
        "Ballot(uint64 term,uint256 candidate,uint64 incarnation,uint64 anchorIndex,bytes32 anchorRoot,uint64 deadline)"
    );
    bytes32 private constant ADOPTION_TYPEHASH =
        keccak256("Adoption(uint256 tokenId,address wallet,address instanceId,uint64 adoptionNumber)");

    uint256 private constant NAME_LENGTH_MAX = 64;
    uint256 private constant ENDPOINT_LENGTH_MAX = 256;
    uint256 private constant PAGE_LENGTH_MAX = 100;
    uint256 private constant BALLOT_LIFETIME_MAX = 60;
    /// Bounded so that every node can read all members at each block.
    uint256 private constant NODES_MAX = 2_000;

    /// One token's registration. Checking a ballot reads only the first storage slot.
    struct Node {
        address session;
        uint64 expiresAt;
        uint16 generation; // the KMS root's generation at registration; 0 = not registered
        bool seated;
        bool sessionYOdd;
        // second slot
        address wallet;
        uint32 incarnation;
        uint64 registeredBlock;
        // third slot
        address instanceId;
        uint32 adoptionNumber;
        uint64 votedTerm; // the term in which the owner voted no confidence; 0 = none
        // one slot each
        bytes32 adoption; // the EIP-712 digest of the adoption that `adopt` recorded
        bytes32 sessionX;
        bytes32 evidenceHash;
        string name;
        string endpoint;
    }

    /// The leadership. It fits in one storage slot to keep elections cheap.
    struct Tenure {
        uint64 term;
        uint32 holder; // kept while vacant, so that votes against the last leader can bar it from re-election
        uint32 incarnation;
        uint64 electedBlock;
        uint32 against; // votes of no confidence in the holder
        uint16 generation;
        bool vacant;
        bool founding;
    }

    uint64 private immutable _founders;
    uint64 private immutable _maxNodes;
    uint64 private immutable _maxLifetime;
    uint256 private immutable _deployBlock;
    MembershipViews private immutable _views;
    KeyChainVerifier private immutable _keyChain;

    Tenure private _office;

    // These share a slot, because a registration uses both.
    address private _kmsRoot;
    uint32 private _seatedCount;

    // These share a slot, because minting uses them all.
    uint32 private _minted;
    uint32 private _supply;
    bool private _mintingOpen;
    uint128 private _price;

    address private _proposedRoot;
    Anchor private _anchor;

    mapping(uint256 tokenId => Node) private _nodes;
    // The last token that registered with the wallet. Valid only while that token is active with this wallet.
    mapping(address wallet => uint256 tokenId) private _tokenOfWallet;
    // The sum of the ids that an owner holds. For an owner of one token, this is the token's id.
    mapping(address owner => uint256 sum) private _heldIds;

    constructor(
        address initialOwner,
        address root,
        address[] memory allowedApps,
        uint64 founders,
        uint256 maxNodes,
        uint64 lifetime
    ) ERC721("Synod Node Access", "SYNOD") Ownable(initialOwner) {
        if (root == address(0)) revert IdZero("kmsRoot");
        if (founders == 0) revert SettingRefused("founders", founders);
        if (maxNodes < founders || maxNodes > NODES_MAX) revert SettingRefused("maxNodes", maxNodes);
        if (lifetime == 0) revert SettingRefused("maxLifetime", lifetime);
        _founders = founders;
        // forge-lint: disable-next-line(unsafe-typecast) checked above
        _maxNodes = uint64(maxNodes);
        _maxLifetime = lifetime;
        _deployBlock = block.number;
        _views = new MembershipViews();
        _keyChain = new KeyChainVerifier();
        emit Configured(founders, maxNodes, lifetime);
        _office.vacant = true;
        _beginGeneration(root);
        for (uint256 i = 0; i < allowedApps.length; ++i) {
            _setApp(allowedApps[i], true);
        }
    }

    // ------------------------------------------------------------------ access and adoption

    /// @inheritdoc ISynodMembership
    function mintNodeAccess(address to, string calldata name) external payable returns (uint256 tokenId) {
        _requirePaid();
        if (bytes(name).length == 0) revert IdZero("name");
        _requireText(bytes(name), NAME_LENGTH_MAX);
        if (_supply == _maxNodes) revert NodesExhausted(_maxNodes);
        ++_supply;
        tokenId = ++_minted;
        _nodes[tokenId].name = name;
        emit NodeAccessMinted(tokenId, to, name);
        _safeMint(to, tokenId);
    }

    function _requirePaid() private view {
        bool governed = msg.sender == owner();
        if (!governed && !_mintingOpen) revert MintingClosed(msg.sender);
        uint256 price = governed ? 0 : _price;
        if (msg.value != price) revert PriceWrong(price, msg.value);
    }

    /// Every node reads every name and endpoint, so one invalid string would stop them all.
    function _requireText(bytes calldata text, uint256 max) private pure {
        if (text.length > max) revert TextTooLong(max, text.length);
        if (!Text.isPrintable(text)) revert TextNotPrintable(text);
    }

    /// @inheritdoc ISynodMembership
    function setMinting(bool open, uint128 price) external onlyOwner {
        (_mintingOpen, _price) = (open, price);
        emit MintingSet(open, price);
    }

    /// @inheritdoc ISynodMembership
    function withdraw(address payable to) external onlyOwner {
        uint256 value = address(this).balance;
        emit Withdrawn(to, value);
        _pay(to, value);
    }

    function _pay(address to, uint256 value) private {
        (bool sent,) = to.call{value: value}("");
        if (!sent) revert PaymentRefused(to, value);
    }

    /// @inheritdoc ISynodMembership
    function adopt(uint256 tokenId, address wallet, address instanceId) external payable {
        _requireTokenOwner(tokenId);
        if (wallet == address(0)) revert IdZero("wallet");
        if (instanceId == address(0)) revert IdZero("instanceId");
        Node storage node = _nodes[tokenId];
        // Raise the number, or an older signature for another machine could take the token back.
        uint64 number = ++node.adoptionNumber;
        node.adoption = adoptionDigest(tokenId, wallet, instanceId, number);
        emit Adopted(tokenId, wallet, instanceId, number);
        if (msg.value > 0) _pay(wallet, msg.value);
    }

    function _requireTokenOwner(uint256 tokenId) private view {
        address holder = _requireOwned(tokenId);
        if (msg.sender != holder) revert NotTokenOwner(tokenId, holder, msg.sender);
    }

    // ------------------------------------------------------------------ registration

    /// @inheritdoc ISynodMembership
    function register(Registration calldata registration, bytes calldata ownerSignature)
        external
        returns (uint64 incarnation)
    {
        address holder = _requireOwned(registration.tokenId);
        if (registration.instanceId == address(0)) revert IdZero("instanceId");
        _requireText(bytes(registration.endpoint), ENDPOINT_LENGTH_MAX);
        _requireExpiry(block.timestamp + 1, registration.expiresAt);
        _requireKeyChain(registration);
        _requireAdoption(registration, holder, ownerSignature);
        _requireFreeWallet(registration.tokenId);
        // A restart of the leader ends its leadership, because the ballots named the previous incarnation.
        if (_leads(registration.tokenId)) _vacate();
        KeyChain.requireOnCurve(registration.sessionKey);
        incarnation = _record(registration, registration.sessionKey);
    }

    function _requireExpiry(uint256 earliest, uint64 expiresAt) private view {
        uint256 latest = block.timestamp + _maxLifetime;
        if (expiresAt < earliest || expiresAt > latest) revert ExpiryOutOfRange(earliest, latest, expiresAt);
    }

    /// Requires an allowed app, the derived key as sender, and a key chain for this chain, contract and instance.
    function _requireKeyChain(Registration calldata registration) private view {
        if (!appAllowed(registration.appId)) revert AppNotAllowed(registration.appId);
        address wallet = KeyChain.addressOf(registration.derivedKey);
        if (msg.sender != wallet) revert SenderNotDerivedKey(wallet, msg.sender);
        _keyChain.requireLinked(registration, _kmsRoot);
    }

    /// The owner must be the sender, have called `adopt`, or have signed (EIP-712, or EIP-1271 for a contract).
    function _requireAdoption(Registration calldata registration, address holder, bytes calldata ownerSignature)
        private
        view
    {
        if (msg.sender == holder) return;
        (uint256 tokenId, address instanceId) = (registration.tokenId, registration.instanceId);
        uint64 number = _nodes[tokenId].adoptionNumber;
        bytes32 digest = adoptionDigest(tokenId, msg.sender, instanceId, number);
        if (ownerSignature.length == 0) {
            if (_nodes[tokenId].adoption == digest) return;
        } else {
            // slither-disable-next-line unused-return (a malformed signature yields zero, which is never an owner)
            (address signer,,) = ECDSA.tryRecoverCalldata(digest, ownerSignature);
            if (signer == holder || SignatureChecker.isValidERC1271SignatureNow(holder, digest, ownerSignature)) {
                return;
            }
        }
        revert NotAdopted(tokenId, msg.sender, instanceId, number);
    }

    /// A wallet has at most one active token. Instance ids need not be unique, so nobody can squat on one.
    function _requireFreeWallet(uint256 tokenId) private view {
        uint256 other = _tokenOfWallet[msg.sender];
        if (other == 0 || other == tokenId) return;
        if (_isActive(other) && _nodes[other].wallet == msg.sender) revert WalletInUse(msg.sender, other);
    }

    function _record(Registration calldata registration, KeyChain.Key calldata session)
        private
        returns (uint32 incarnation)
    {
        uint256 tokenId = registration.tokenId;
        Node storage node = _nodes[tokenId];
        if (node.session == KeyChain.addressOf(session)) revert SessionUnchanged(tokenId, node.session);
        // During bootstrap every registration becomes a voter. Afterwards the leader adds voters with `seat`.
        bool active = _isActive(tokenId);
        if (!active) node.votedTerm = 0; // a vote ends with its voter's registration
        bool seated = active && node.seated;
        bool seatedNow = !seated && _office.founding;
        _open(node, KeyChain.addressOf(session), registration.expiresAt, seated || seatedNow, KeyChain.isOdd(session));
        incarnation = node.incarnation + 1;
        _bind(node, incarnation, registration.instanceId);
        node.sessionX = session.x;
        node.evidenceHash = registration.evidenceHash;
        node.endpoint = registration.endpoint;
        _tokenOfWallet[msg.sender] = tokenId;
        _announce(registration, incarnation);
        if (seatedNow) emit Seated(tokenId, ++_seatedCount);
    }

    /// `_open` writes the first slot and `_bind` the second. Adjacent assignments to a slot compile to one write.
    function _open(Node storage node, address session, uint64 expiresAt, bool seated, bool yOdd) private {
        uint16 generation = _office.generation;
        node.session = session;
        node.expiresAt = expiresAt;
        node.generation = generation;
        node.seated = seated;
        node.sessionYOdd = yOdd;
    }

    function _bind(Node storage node, uint32 incarnation, address instanceId) private {
        node.wallet = msg.sender;
        node.incarnation = incarnation;
        node.registeredBlock = uint64(block.number);
        node.instanceId = instanceId;
    }

    function _announce(Registration calldata registration, uint64 incarnation) private {
        emit Registered(
            registration.tokenId,
            incarnation,
            msg.sender,
            registration.instanceId,
            registration.appId,
            registration.sessionKey,
            registration.endpoint,
            registration.evidenceHash,
            registration.expiresAt
        );
    }

    /// @inheritdoc ISynodMembership
    function renew(uint256 tokenId, uint64 incarnation, bytes32 evidenceHash, uint64 expiresAt) external {
        Node storage node = _requireLive(tokenId);
        if (msg.sender != node.wallet) revert NotNodeWallet(tokenId, node.wallet, msg.sender);
        // An older process can hold the same wallet: a cloned disk, or a node that does not know it was replaced.
        if (incarnation != node.incarnation) revert IncarnationWrong(tokenId, node.incarnation, incarnation);
        if (evidenceHash == node.evidenceHash) revert EvidenceUnchanged(tokenId, evidenceHash);
        // A renewal must extend the registration.
        _requireExpiry(uint256(node.expiresAt) + 1, expiresAt);
        node.evidenceHash = evidenceHash;
        node.expiresAt = expiresAt;
        emit Renewed(tokenId, incarnation, evidenceHash, expiresAt);
    }

    /// @inheritdoc ISynodMembership
    function setEndpoint(uint256 tokenId, string calldata endpoint) external {
        Node storage node = _requireLive(tokenId);
        if (msg.sender != node.wallet) _requireTokenOwner(tokenId);
        _requireText(bytes(endpoint), ENDPOINT_LENGTH_MAX);
        node.endpoint = endpoint;
        emit EndpointChanged(tokenId, endpoint);
    }

    // ------------------------------------------------------------------ elections and voters

    /// @inheritdoc ISynodMembership
    function elect(
        uint64 term,
        uint256 candidate,
        Anchor calldata anchor,
        uint64 deadline,
        BallotSignature[] calldata ballots,
        uint256[] calldata expired
    ) external {
        if (term != _office.term + 1) revert TermWrong(_office.term + 1, term);
        if (deadline < block.timestamp || deadline > block.timestamp + BALLOT_LIFETIME_MAX) {
            revert DeadlineOutOfRange(block.timestamp, block.timestamp + BALLOT_LIFETIME_MAX, deadline);
        }
        // Expired voters are not removed during bootstrap, because the first election needs all founders.
        for (uint256 i = 0; i < expired.length && !_office.founding; ++i) {
            if (_isActive(expired[i]) && block.timestamp > _nodes[expired[i]].expiresAt) _unseat(expired[i]);
        }
        _requireCandidate(candidate, ballots.length);
        uint32 incarnation = _nodes[candidate].incarnation;
        bytes32 digest = ballotDigest(term, candidate, incarnation, anchor, deadline);
        _takeOffice(term, candidate, incarnation, _requireBallots(digest, ballots));
        if (anchor.index > 0 && anchor.index > _anchor.index) {
            _anchor = anchor;
            emit Anchored(anchor.index, anchor.root);
        }
    }

    function _requireCandidate(uint256 candidate, uint256 ballots) private view {
        uint64 seated = _seatedCount;
        if (_office.founding && seated < _founders) revert FoundersTooFew(_founders, seated);
        if (ballots * 2 <= seated) revert BallotsTooFew(seated / 2 + 1, ballots);
        _requireSeated(candidate);
        if (candidate == _office.holder && _distrusted() && seated > 1) revert VotedOut(candidate, _office.against);
    }

    /// Ids must be strictly ascending, so that none counts twice. Each ballot needs the token's current session key.
    function _requireBallots(bytes32 digest, BallotSignature[] calldata ballots)
        private
        view
        returns (uint256[] memory voters)
    {
        voters = new uint256[](ballots.length);
        uint256 previous = 0;
        for (uint256 i = 0; i < ballots.length; ++i) {
            BallotSignature calldata ballot = ballots[i];
            uint256 tokenId = ballot.tokenId;
            if (tokenId <= previous) revert BallotsNotAscending(previous, tokenId);
            previous = tokenId;
            address expected = _requireSeated(tokenId).session;
            // slither-disable-next-line unused-return (the signer is compared below)
            (address found,,) = ECDSA.tryRecover(digest, ballot.r, ballot.vs);
            // `tryRecover` returns zero for a high s or an invalid point. A registered session is never zero.
            if (found != expected) revert BallotSignerWrong(tokenId, expected, found);
            voters[i] = tokenId;
        }
    }

    function _takeOffice(uint64 term, uint256 candidate, uint32 incarnation, uint256[] memory voters) private {
        _office = Tenure({
            term: term,
            // forge-lint: disable-next-line(unsafe-typecast) a seated token was minted, and ids are counted in 32 bits
            holder: uint32(candidate),
            incarnation: incarnation,
            electedBlock: uint64(block.number),
            against: 0,
            generation: _office.generation,
            vacant: false,
            founding: false
        });
        emit LeaderElected(term, candidate, incarnation, voters);
    }

    function _requireSeated(uint256 tokenId) private view returns (Node storage node) {
        node = _requireLive(tokenId);
        if (!node.seated) revert NotSeated(tokenId);
    }

    function _requireLive(uint256 tokenId) private view returns (Node storage node) {
        node = _nodes[tokenId];
        if (!_isActive(tokenId)) revert NotActive(tokenId);
        if (block.timestamp > node.expiresAt) revert Expired(tokenId, node.expiresAt);
    }

    /// Whether the token is registered under the current KMS root. Ignores expiry.
    function _isActive(uint256 tokenId) private view returns (bool) {
        return _nodes[tokenId].generation == _office.generation;
    }

    function _leads(uint256 tokenId) private view returns (bool) {
        return !_office.vacant && tokenId == _office.holder;
    }

    /// @inheritdoc ISynodMembership
    function seat(uint256[] calldata tokenIds) external {
        if (tokenIds.length > PAGE_LENGTH_MAX) revert PageTooLong(PAGE_LENGTH_MAX, tokenIds.length);
        if (_office.vacant) revert NotLeader(0, address(0), msg.sender);
        address wallet = _requireLive(_office.holder).wallet;
        if (msg.sender != wallet) revert NotLeader(_office.holder, wallet, msg.sender);
        for (uint256 i = 0; i < tokenIds.length; ++i) {
            Node storage node = _requireLive(tokenIds[i]);
            if (node.seated) continue;
            node.seated = true;
            emit Seated(tokenIds[i], ++_seatedCount);
        }
    }

    // ------------------------------------------------------------------ owners' votes

    /// @inheritdoc ISynodMembership
    function castVote(uint256 target, bool noConfidence) external {
        if (balanceOf(msg.sender) != 1) revert NotOneToken(msg.sender, balanceOf(msg.sender));
        castVoteOf(_heldIds[msg.sender], target, noConfidence);
    }

    /// @inheritdoc ISynodMembership
    function castVoteOf(uint256 tokenId, uint256 target, bool noConfidence) public {
        _requireTokenOwner(tokenId);
        Node storage node = _requireSeated(tokenId);
        if (target == 0 || target != _office.holder) revert NotInOffice(_office.holder, target);
        uint64 term = _judgedTerm();
        if ((node.votedTerm == term) == noConfidence) revert VoteUnchanged(tokenId, noConfidence);
        node.votedTerm = noConfidence ? term : 0;
        _office.against = noConfidence ? _office.against + 1 : _office.against - 1;
        emit VoteCast(tokenId, term, target, noConfidence, _office.against);
        _heedVotes();
    }

    /// The term that votes refer to: the current one, or the previous one while there is no leader.
    function _judgedTerm() private view returns (uint64) {
        return _office.vacant ? _office.term - 1 : _office.term;
    }

    function _distrusted() private view returns (bool) {
        return uint256(_office.against) * 2 > _seatedCount;
    }

    /// Deposes a leader that a majority has voted against. Also runs when a voter leaves, which shrinks the majority.
    function _heedVotes() private {
        if (!_office.vacant && _distrusted()) _vacate();
    }

    // ------------------------------------------------------------------ leaving

    /// @inheritdoc ISynodMembership
    function deactivate(uint256 tokenId) external {
        Node storage node = _nodes[tokenId];
        if (msg.sender != node.wallet || !_isActive(tokenId)) {
            address holder = _requireOwned(tokenId);
            if (msg.sender != holder && msg.sender != owner()) revert NotEntitled(tokenId, msg.sender);
            ++node.adoptionNumber;
        }
        _end(tokenId);
    }

    /// @inheritdoc ISynodMembership
    function expire(uint256 tokenId) external {
        uint64 expiresAt = _nodes[tokenId].expiresAt;
        if (!_isActive(tokenId)) revert NotActive(tokenId);
        if (block.timestamp <= expiresAt) revert NotExpired(tokenId, expiresAt);
        _end(tokenId);
    }

    /// @inheritdoc ISynodMembership
    function revoke(uint256 tokenId) external onlyOwner {
        _burn(tokenId);
        --_supply;
    }

    /// ERC-721's hook for every mint, transfer and burn. A token that changes owner loses all its rights.
    function _update(address to, uint256 tokenId, address auth) internal override returns (address from) {
        from = super._update(to, tokenId, auth);
        _heldIds[to] += tokenId;
        if (from != address(0)) {
            _heldIds[from] -= tokenId;
            ++_nodes[tokenId].adoptionNumber;
            _end(tokenId);
        }
    }

    /// Ends a token's registration, seat, vote and leadership. Emits `Deactivated` even if it was not registered.
    function _end(uint256 tokenId) private {
        _unregister(tokenId);
        if (_leads(tokenId)) _vacate();
        else _heedVotes();
    }

    function _unregister(uint256 tokenId) private {
        Node storage node = _nodes[tokenId];
        emit Deactivated(tokenId, node.adoptionNumber);
        if (!_isActive(tokenId)) return;
        _unseat(tokenId);
        node.generation = 0;
    }

    /// Removes a voter, and its owner's vote with it.
    function _unseat(uint256 tokenId) private {
        Node storage node = _nodes[tokenId];
        if (!node.seated) return;
        node.seated = false;
        emit Unseated(tokenId, --_seatedCount);
        if (node.votedTerm != 0 && node.votedTerm == _judgedTerm()) --_office.against;
        // No voter is left to add others, so the cluster bootstraps again.
        if (_seatedCount == 0) _office.founding = true;
    }

    function _vacate() private {
        _office.vacant = true;
        emit OfficeVacated(++_office.term, _office.holder);
    }

    // ------------------------------------------------------------------ KMS root

    /// @inheritdoc ISynodMembership
    function proposeKmsRoot(address root) external onlyOwner {
        // slither-disable-next-line missing-zero-check (zero withdraws a proposal, and is never accepted)
        _proposedRoot = root;
        emit KmsRootProposed(root);
    }

    /// @inheritdoc ISynodMembership
    function acceptKmsRoot(address root) external onlyOwner {
        if (root == address(0) || root != _proposedRoot) revert RootNotProposed(_proposedRoot, root);
        _proposedRoot = address(0);
        if (!_office.vacant) _vacate();
        _beginGeneration(root);
    }

    /// Voids every registration made under an earlier root, without a loop over the members.
    function _beginGeneration(address root) private {
        _kmsRoot = root;
        _seatedCount = 0;
        _office.holder = 0;
        _office.against = 0;
        _office.founding = true;
        emit KmsRootChanged(root, ++_office.generation);
    }

    // ------------------------------------------------------------------ views

    /// @inheritdoc ISynodMembership
    function office() external view returns (Office memory) {
        Tenure memory now_ = _office;
        return Office({
            term: now_.term,
            leader: now_.vacant ? 0 : now_.holder,
            leaderIncarnation: now_.vacant ? 0 : now_.incarnation,
            electedBlock: now_.electedBlock,
            seatedCount: _seatedCount,
            founders: _founders,
            founding: now_.founding,
            lastLeader: now_.holder,
            against: now_.against,
            generation: now_.generation,
            newestToken: _minted,
            anchor: _anchor
        });
    }

    /// @inheritdoc ISynodMembership
    function memberOf(uint256 tokenId) public view returns (Member memory member) {
        member.owner = _requireOwned(tokenId);
        Node storage node = _nodes[tokenId];
        member.tokenId = tokenId;
        member.incarnation = node.incarnation;
        member.active = _isActive(tokenId);
        member.seated = member.active && node.seated;
        member.noConfidence = member.seated && node.votedTerm != 0 && node.votedTerm == _judgedTerm();
        member.wallet = node.wallet;
        member.instanceId = node.instanceId;
        member.sessionAddress = node.session;
        member.sessionX = node.sessionX;
        member.sessionYOdd = node.sessionYOdd;
        member.expiresAt = node.expiresAt;
        member.registeredBlock = node.registeredBlock;
        member.adoptionNumber = node.adoptionNumber;
        member.evidenceHash = node.evidenceHash;
        member.name = node.name;
        member.endpoint = node.endpoint;
    }

    /// @inheritdoc ISynodMembership
    function isAdopted(uint256 tokenId, address wallet, address instanceId) external view returns (bool) {
        Node storage node = _nodes[tokenId];
        return node.adoption == adoptionDigest(tokenId, wallet, instanceId, node.adoptionNumber);
    }

    /// @inheritdoc ISynodMembership
    function settings() external view returns (Settings memory) {
        return Settings(_kmsRoot, _founders, _maxNodes, _maxLifetime, _deployBlock, _mintingOpen, _price);
    }

    /// @inheritdoc ISynodMembership
    function ballotDigest(uint64 term, uint256 candidate, uint64 incarnation, Anchor calldata anchor, uint64 deadline)
        public
        view
        returns (bytes32)
    {
        return _typedDataHash(
            keccak256(abi.encode(BALLOT_TYPEHASH, term, candidate, incarnation, anchor.index, anchor.root, deadline))
        );
    }

    /// @inheritdoc ISynodMembership
    function adoptionDigest(uint256 tokenId, address wallet, address instanceId, uint64 adoptionNumber)
        public
        view
        returns (bytes32)
    {
        return _typedDataHash(keccak256(abi.encode(ADOPTION_TYPEHASH, tokenId, wallet, instanceId, adoptionNumber)));
    }

    /// EIP-712: binds a signature to this chain and this contract.
    function _typedDataHash(bytes32 message) private view returns (bytes32) {
        bytes32 domain =
            keccak256(abi.encode(DOMAIN_TYPEHASH, keccak256("Synod"), keccak256("1"), block.chainid, address(this)));
        return MessageHashUtils.toTypedDataHash(domain, message);
    }

    /// A data URI with the token's name, id, status, incarnation and image.
    function tokenURI(uint256 tokenId) public view override returns (string memory) {
        return _views.cardOf(tokenId);
    }

    /// ERC-165: the interfaces of ERC-721, and those that a KMS and dstack's tools look for.
    function supportsInterface(bytes4 interfaceId) public view override(ERC721, AppPolicy) returns (bool) {
        return ERC721.supportsInterface(interfaceId) || AppPolicy.supportsInterface(interfaceId);
    }

    /// Forwards unknown selectors to `MembershipViews`, which calls back into the views above. The call is a
    /// STATICCALL, so it cannot change state.
    fallback(bytes calldata question) external returns (bytes memory) {
        return address(_views).functionStaticCall(question);
    }
}
