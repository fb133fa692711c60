//! A view of the contract for unit tests.

use synod_wire::{
    Address, Anchor, BlockRef, ChainView, Hash, Incarnation, Member, SessionKey, Term, Token,
};

/// Tokens 1 to 3, before the first election.
pub(crate) fn view() -> ChainView {
    let member = |token| Member {
        token: Token(token),
        incarnation: Incarnation(1),
        active: true,
        seated: true,
        owner: Address::ZERO,
        wallet: Address::ZERO,
        instance_id: Address::ZERO,
        session: SessionKey::from_bytes(&[7; 32]).unwrap().public(),
        expires_at: 10_000,
        registered_block: 1,
        evidence_hash: Hash::ZERO,
        name: String::new(),
        endpoint: String::new(),
    };
    ChainView {
        block: BlockRef::default(),
        term: Term(0),
        leader: None,
        leader_incarnation: Incarnation(0),
        elected_block: 0,
        seated_count: 3,
        founders: 3,
        founding: true,
        voted_out: None,
        anchor: Anchor::default(),
        members: [1, 2, 3].map(member).into(),
        former: Vec::new(),
    }
}
