//! Tests of one state machine, with hand-written events from the contract and Raft.
#![allow(unreachable_pub)] // a test program exports nothing

mod anchor;
mod cold_winner;
mod full_disk;
mod idle;
mod last_seat;
mod lifecycle;
mod lost_disk;
mod muted_winner;
mod old_signer;
mod slow_disk;
mod suspect;
mod two_winners;
mod unseated;

use std::sync::Arc;
use synod_election::Identity;
use synod_wire::ballot::Domain;
use synod_wire::message::{Heartbeat, Role};
use synod_wire::signed::{FrameSigner, Opener, Sessions, Windows};
use synod_wire::{
    Address, Anchor, Authentic, BlockRef, ChainView, ClusterId, Hash, Incarnation, LogPosition,
    Member, Message, SessionKey, SessionPublic, Term, Token,
};

fn key() -> Arc<SessionKey> {
    Arc::new(SessionKey::from_bytes(&[7; 32]).expect("a key"))
}

struct OneKey;

impl Sessions for OneKey {
    fn session(&self, _: Token) -> Option<(Incarnation, SessionPublic)> {
        Some((Incarnation(1), key().public()))
    }
}

/// A message as `wire` delivers it.
fn reported(from: Token, message: &Message) -> Authentic<Message> {
    let cluster = ClusterId::of(31_337, Address::ZERO);
    let bytes = FrameSigner::new(cluster, from, Incarnation(1)).sign(&key(), None, message);
    let me = Token(u64::MAX);
    Opener { cluster, me }
        .open(&bytes, &OneKey, &mut Windows::default())
        .expect("what was sealed opens")
}

/// A heartbeat in term 1.
fn heartbeat(from: Token, role: Role) -> Authentic<Message> {
    let beat = Heartbeat {
        role,
        muted: false,
        term: Term(1),
        position: LogPosition::default(),
        committed: 0,
        applied: Anchor::default(),
        http: String::new(),
        unheard: Vec::new(),
    };
    reported(from, &Message::Heartbeat(beat))
}

fn identity(token: Token, incarnation: u64, restarted: bool) -> Identity {
    Identity {
        token,
        incarnation: Incarnation(incarnation),
        registered_term: Term(1),
        restarted,
        founder: false,
        lost: false,
        session: key(),
        domain: Domain {
            chain_id: 31_337,
            contract: Address::ZERO,
        },
        nonce: [0; 16],
        http: String::new(),
        held: LogPosition::default(),
    }
}

/// A view in which this leader's newest incarnation is elected. All members, given as (token, incarnation), are seated.
fn elected(leader: Token, term: u64, second: u64, all: &[(u64, u64)]) -> ChainView {
    let member = |(token, incarnation): &(u64, u64)| Member {
        token: Token(*token),
        incarnation: Incarnation(*incarnation),
        active: true,
        seated: true,
        owner: Address::ZERO,
        wallet: Address::ZERO,
        instance_id: Address::ZERO,
        session: key().public(),
        expires_at: u64::MAX,
        registered_block: 1,
        evidence_hash: Hash::ZERO,
        name: String::new(),
        endpoint: String::new(),
    };
    let members: Vec<Member> = all.iter().map(member).collect();
    let boot = members.iter().find(|m| m.token == leader);
    ChainView {
        block: BlockRef {
            number: 10 + second,
            hash: Hash::ZERO,
            time: 1_000 + second,
        },
        term: Term(term),
        leader: Some(leader),
        leader_incarnation: boot.expect("a member").incarnation,
        elected_block: 9,
        seated_count: all.len() as u64,
        founders: all.len() as u64,
        founding: false,
        voted_out: None,
        anchor: Anchor::default(),
        members,
        former: Vec::new(),
    }
}
