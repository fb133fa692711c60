//! The encoding of each kind of entry, and the bytes that are refused.

use crate::tests::entry;
use crate::{Add, Command, Counter, WriteKey};
use sha2::{Digest, Sha256};
use synod_ledger::Settlement;
use synod_log::{BadEntry, Control, Entry, MemberKey, Proposal, Recovery, State};
use synod_wire::trade::{Answer, Reply, Side, Signature, TradeRefusal};
use synod_wire::{
    Address, Anchor, BlockRef, ClusterId, Hash, Incarnation, Offer, SessionPublic, Term, Token,
    TradeId, Wh,
};

fn decode(bytes: &[u8]) -> Result<Entry, BadEntry> {
    let entry = Entry::parse(bytes)?;
    State::default().with::<Counter>().validate(&entry)?;
    Ok(entry)
}

const VERSION: u8 = 4;

fn settlement(reply: Option<Reply>) -> Settlement {
    let id = TradeId {
        proposer: Token(1),
        incarnation: Incarnation(2),
        sequence: 3,
    };
    let offer = Offer {
        id,
        side: Side::Buy,
        with: Token(300),
        amount: Wh(2_500),
        expires_ms: 1_700_000_030_000,
        first: None,
        terms: synod_wire::Terms::default(),
    };
    Settlement {
        offer,
        offered: Signature([6; 64]),
        answer: reply.map(|reply| Answer {
            incarnation: Incarnation(1),
            reply,
            signature: Signature([7; 64]),
        }),
    }
}

fn all() -> Vec<Entry> {
    let block = BlockRef {
        number: 7,
        hash: Hash([1; 32]),
        time: 9,
    };
    let bodies = [
        Proposal::Control(Control::Genesis {
            cluster: ClusterId(Hash([2; 32])),
            block,
            members: vec![Token(1), Token(300)],
            initial_credit: Wh(100_000),
            snapshot_after_bytes: 8 << 20,
        }),
        Proposal::Control(Control::TermStart {
            term: Term(4),
            leader: Token(2),
            incarnation: Incarnation(1),
            tx: Hash([3; 32]),
            block: 8,
            voted_muted: vec![Token(3)],
            recovery: Some(Recovery {
                by: vec![Token(3)],
                let_go: Anchor {
                    index: 5,
                    root: Hash([9; 32]),
                },
            }),
        }),
        Proposal::Control(Control::Members {
            block,
            member_list_hash: Hash([4; 32]),
            members: vec![MemberKey {
                token: Token(1),
                incarnation: Incarnation(2),
                seated: true,
                session: SessionPublic([2; 33]),
            }],
        }),
        Proposal::Command(Command::Increment {
            leader: Address([5; 20]),
            adds: vec![
                Add::ONE,
                Add {
                    count: 300,
                    key: Some(WriteKey([8; 16])),
                },
            ],
        }),
        Proposal::Command(Command::Settle(settlement(Some(Reply::Refused(
            TradeRefusal::Busy,
        ))))),
        Proposal::Command(Command::Close {
            token: Token(300),
            incarnation: Incarnation(2),
            last: 17,
        }),
        Proposal::Command(Command::Settle(settlement(Some(Reply::Accepted)))),
        Proposal::Command(Command::Settle(settlement(None))),
    ];
    bodies
        .into_iter()
        .map(|body| entry(1_700_000_000_000, body))
        .collect()
}

#[test]
fn entries_round_trip() {
    for entry in all() {
        assert_eq!(decode(entry.as_bytes()), Ok(entry));
    }
}

#[test]
fn the_numbers_of_the_variants_on_disk_are_fixed() {
    let numbers: Vec<u8> = all().iter().map(|e| e.body()[0]).collect();
    assert_eq!(numbers, [0, 1, 2, 3, 4, 5, 4, 4]);
    let unknown = [&[VERSION, 0][..], &[6], &[0; 40]].concat();
    assert!(matches!(decode(&unknown), Err(BadEntry::Postcard(_))));
}

/// Pins the hash of one entry of each kind, so that a format change fails this test.
#[test]
fn every_kind_of_entry_keeps_its_bytes() {
    let all: Vec<u8> = all().iter().flat_map(|it| it.as_bytes().to_vec()).collect();
    let hash = Hash(Sha256::digest(&all).into());
    let expected = "0x958f5b7af67513dd6e80eaed23950a465aa025b3ee5a1d28a8f3213f74fe8e03";
    assert_eq!((all.len(), hash.to_string().as_str()), (752, expected));
}

#[test]
fn an_older_entry_format_is_refused_with_its_number() {
    for entry in all() {
        let mut bytes = entry.as_bytes().to_vec();
        bytes[0] = 3;
        let why = decode(&bytes).unwrap_err();
        assert_eq!(why, BadEntry::Version { found: Some(3) });
        assert_eq!(why.to_string(), "entry format 4 expected, found Some(3)");
    }
}

#[test]
fn truncated_extended_or_foreign_bytes_are_refused() {
    for entry in all() {
        let bytes = entry.as_bytes().to_vec();
        for cut in 0..bytes.len() {
            assert!(decode(&bytes[..cut]).is_err(), "cut at {cut}");
        }
        let longer = [&bytes[..], &[0]].concat();
        assert_eq!(decode(&longer), Err(BadEntry::NotCanonical));
        let mut other = bytes.clone();
        other[0] = 9;
        assert_eq!(decode(&other), Err(BadEntry::Version { found: Some(9) }));
    }
}

#[test]
fn a_non_canonical_varint_is_refused() {
    let entry = entry(
        1,
        Proposal::Command(Command::Increment {
            leader: Address([5; 20]),
            adds: vec![Add::ONE],
        }),
    );
    let mut bytes = entry.as_bytes().to_vec();
    assert_eq!(bytes[1], 1);
    bytes.splice(1..2, [0x81, 0x00]); // the same number as a two-byte varint
    assert_eq!(decode(&bytes), Err(BadEntry::NotCanonical));
}
