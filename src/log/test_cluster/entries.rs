//! The test cluster's control entries, and the session keys in them.

use crate::{Control, MemberKey};
use synod_wire::{BlockRef, Hash, Incarnation, SessionKey, Term, Token};

pub fn start_of(term: u64, leader: u64) -> Control {
    Control::TermStart {
        term: Term(term),
        leader: Token(leader),
        incarnation: Incarnation(1),
        tx: Hash([9; 32]),
        block: term,
        voted_muted: vec![],
        recovery: None,
    }
}

/// A member's session key, the same in each run.
pub fn key(token: u64) -> SessionKey {
    SessionKey::from_bytes(&[u8::try_from(token).unwrap(); 32]).unwrap()
}

/// A membership of tokens 1 to 3 in this incarnation, and its hash.
pub fn member_list(incarnation: u64) -> (Control, Hash) {
    member_list_of(1, &[1, 2, 3], incarnation)
}

/// These tokens, as a block shows them.
pub fn member_list_of(block: u64, tokens: &[u64], incarnation: u64) -> (Control, Hash) {
    let member = |t: &u64| MemberKey {
        token: Token(*t),
        incarnation: Incarnation(incarnation),
        seated: true,
        session: key(*t).public(),
    };
    let members: Vec<MemberKey> = tokens.iter().map(member).collect();
    let member_list_hash = MemberKey::member_list_hash(&members);
    let body = Control::Members {
        block: BlockRef {
            number: block,
            ..BlockRef::default()
        },
        member_list_hash,
        members,
    };
    (body, member_list_hash)
}
