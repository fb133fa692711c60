//! The contract's state at one block: the leader and the membership.

use crate::ballot::Anchor;
use crate::ids::{Address, Hash, Incarnation, Term, Token};
use crate::key::SessionPublic;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// One block of the chain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockRef {
    /// Height.
    pub number: u64,
    /// Its hash.
    pub hash: Hash,
    /// Its time, unix seconds.
    pub time: u64,
}

/// One registered member as the contract holds it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Token id.
    pub token: Token,
    /// Registrations of this token so far.
    pub incarnation: Incarnation,
    /// Registered and not deactivated.
    pub active: bool,
    /// Whether the member is a voter, which counts in on-chain quorums.
    pub seated: bool,
    /// Cold wallet that holds the token.
    pub owner: Address,
    /// The wallet inside the TEE.
    pub wallet: Address,
    /// dstack instance id.
    pub instance_id: Address,
    /// Signs this incarnation's frames and ballots.
    pub session: SessionPublic,
    /// Unix seconds.
    pub expires_at: u64,
    /// Block of the newest registration.
    pub registered_block: u64,
    /// SHA-256 of the evidence document.
    pub evidence_hash: Hash,
    /// The name given when the token was minted.
    pub name: String,
    /// Where its link listens, `host:port`.
    pub endpoint: String,
}

/// The contract at one block, read consistently.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChainView {
    /// The block at which all fields were read.
    pub block: BlockRef,
    /// Election counter.
    pub term: Term,
    /// The elected leader, if there is one.
    pub leader: Option<Token>,
    /// The incarnation that was elected.
    pub leader_incarnation: Incarnation,
    /// Block of the newest election, or 0 if there was none.
    pub elected_block: u64,
    /// The number of voters.
    pub seated_count: u64,
    /// The number of voters that the first election needs.
    pub founders: u64,
    /// Whether the cluster is bootstrapping, for the first time or again, and has not elected a leader yet. Every
    /// member that registers becomes a voter, and an election needs `founders` of them.
    pub founding: bool,
    /// The last leader, if a majority of owners has voted no confidence and another voter exists. It cannot be a
    /// candidate in the next term. The count excludes the expired voters that an election removes.
    pub voted_out: Option<Token>,
    /// The term mark: the highest log index that an election has recorded, and its Merkle root.
    pub anchor: Anchor,
    /// The active members, in ascending order of token.
    pub members: Vec<Member>,
    /// The last registration of each inactive token, in ascending order. The contract forgets revoked tokens, so they
    /// are absent. A former member has no rights except a vote that it may still have in the log.
    pub former: Vec<Member>,
}

impl ChainView {
    /// The member that holds this token, if it is active.
    pub fn member(&self, token: Token) -> Option<&Member> {
        self.members.iter().find(|m| m.token == token && m.active)
    }

    /// The voters whose registration has expired, or none during bootstrap. An election lists them, and the contract
    /// removes them as voters before it counts.
    pub fn expired(&self) -> impl Iterator<Item = Token> {
        let over = |m: &&Member| m.active && m.seated && m.expires_at < self.block.time;
        let members = self.members.iter().filter(move |_| !self.founding);
        members.filter(over).map(|m| m.token)
    }

    /// The ballots that an election needs: a majority of the voters that have not expired.
    pub fn quorum(&self) -> u64 {
        self.seated_count
            .saturating_sub(self.expired().count() as u64)
            / 2
            + 1
    }

    /// The members that the log needs to make progress: a majority of all voters, expired or not.
    pub fn majority(&self) -> u64 {
        self.seated_count / 2 + 1
    }

    /// Whether bootstrap still needs more voters before the first election.
    pub fn lacks_founders(&self) -> bool {
        self.founding && self.seated_count < self.founders
    }

    /// Hashes the set of active tokens, ignoring their sessions and voting status.
    pub fn tokens_hash(&self) -> Hash {
        let active = self.members.iter().filter(|m| m.active);
        tokens_hash(active.map(|m| m.token))
    }

    /// Hashes the membership and its sessions, independently of the block: SHA-256("synod/roster/v1" ‖ 0 ‖ for each
    /// active member: token, incarnation, seated, session key), with big-endian numbers.
    pub fn member_list_hash(&self) -> Hash {
        let active = self.members.iter().filter(|m| m.active);
        member_list_hash(active.map(|m| (m.token, m.incarnation, m.seated, m.session)))
    }
}

/// As [`ChainView::tokens_hash`], from the log's list. SHA-256("synod/tokens/v1" ‖ 0 ‖ tokens), big-endian.
pub fn tokens_hash(tokens: impl Iterator<Item = Token>) -> Hash {
    let mut digest = Sha256::new().chain_update(b"synod/tokens/v1\0");
    for token in tokens {
        digest.update(token.0.to_be_bytes());
    }
    Hash(digest.finalize().into())
}

/// As [`ChainView::member_list_hash`], from the log's list. It binds the list in a `Members` entry to its hash.
pub fn member_list_hash(
    members: impl Iterator<Item = (Token, Incarnation, bool, SessionPublic)>,
) -> Hash {
    let mut digest = Sha256::new().chain_update(b"synod/roster/v1\0");
    for (token, incarnation, seated, session) in members {
        digest.update(token.0.to_be_bytes());
        digest.update(incarnation.0.to_be_bytes());
        digest.update([u8::from(seated)]);
        digest.update(session.0);
    }
    Hash(digest.finalize().into())
}
