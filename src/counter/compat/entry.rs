//! The released entry types. `Body` combines the log's control entries with the built-in commands.

use crate::increment::Add;
use crate::state::{Command, Counter};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
use std::fmt;
use synod_ledger::Settlement;
use synod_log::{BadEntry, Control, MemberKey, Proposal, Recovery};
use synod_wire::{Address, BlockRef, ClusterId, Hash, Incarnation, Term, Token, Wh};

/// The content of an entry. The position of a variant is its tag on disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(
    clippy::large_enum_variant,
    reason = "released variants cannot be boxed"
)]
pub enum Body {
    /// Bootstraps the log. Its hash is the log id.
    Genesis {
        /// Chain and contract.
        cluster: ClusterId,
        /// The block at which the members were read.
        block: BlockRef,
        /// The voters at that block.
        members: Vec<Token>,
        /// The credit that each member receives once. The bootstrap node chooses it for the cluster.
        initial_credit: Wh,
        /// Every node takes a snapshot after this many bytes of entries. The bootstrap node chooses this too.
        snapshot_after_bytes: u64,
    },
    /// Begins a term. The first one that is committed for a term fixes its leader.
    TermStart {
        /// The contract's term.
        term: Term,
        /// The leader of the term.
        leader: Token,
        /// The leader's registration at the election.
        incarnation: Incarnation,
        /// The `elect` transaction.
        tx: Hash,
        /// Its block.
        block: u64,
        /// The nodes that voted while they were recovering. It is empty unless this is a cold start.
        voted_muted: Vec<Token>,
        /// Set if owners have accepted a loss of data.
        recovery: Option<Recovery>,
    },
    /// Sets the members and their keys from this entry on.
    Members {
        /// The block at which the membership was read.
        block: BlockRef,
        /// `ChainView::roster_hash` at that block.
        roster_hash: Hash,
        /// Ascending by token.
        members: Vec<MemberKey>,
    },
    /// Increments the counter for one client, or for several concurrent ones.
    Increment {
        /// Wallet of the leader that took it.
        leader: Address,
        /// One to [`crate::ADDS_LEN_MAX`], in this order.
        adds: Vec<Add>,
    },
    /// Decides a trade: settled, refused or expired (`synod_ledger::accounts`).
    Settle(Settlement),
    /// No message of this incarnation beyond `last` counts any more.
    Close {
        /// The member.
        token: Token,
        /// Its registration.
        incarnation: Incarnation,
        /// Its last valid message.
        last: u64,
    },
}

impl Body {
    /// The variant's name, for messages.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Genesis { .. } => "Genesis",
            Self::TermStart { .. } => "TermStart",
            Self::Members { .. } => "Members",
            Self::Increment { .. } => "Increment",
            Self::Settle(_) => "Settle",
            Self::Close { .. } => "Close",
        }
    }
}

/// One entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The leader's clock, unix milliseconds. Log time is the highest seen so far and never goes back.
    pub time_ms: u64,
    /// The entry's content.
    pub body: Body,
}

impl From<Body> for Proposal<Command> {
    fn from(body: Body) -> Self {
        match body {
            Body::Genesis {
                cluster,
                block,
                members,
                initial_credit,
                snapshot_after_bytes,
            } => Self::Control(Control::Genesis {
                cluster,
                block,
                members,
                initial_credit,
                snapshot_after_bytes,
            }),
            Body::TermStart {
                term,
                leader,
                incarnation,
                tx,
                block,
                voted_muted,
                recovery,
            } => Self::Control(Control::TermStart {
                term,
                leader,
                incarnation,
                tx,
                block,
                voted_muted,
                recovery,
            }),
            Body::Members {
                block,
                roster_hash,
                members,
            } => Self::Control(Control::Members {
                block,
                roster_hash,
                members,
            }),

            Body::Increment { leader, adds } => Self::Command(Command::Increment { leader, adds }),
            Body::Settle(settlement) => Self::Command(Command::Settle(settlement)),
            Body::Close {
                token,
                incarnation,
                last,
            } => Self::Command(Command::Close {
                token,
                incarnation,
                last,
            }),
        }
    }
}

impl Entry {
    pub(super) fn to_log(&self) -> synod_log::Entry {
        let body = postcard::to_stdvec(&self.body).expect("writing to memory does not fail");
        synod_log::Entry::new(self.time_ms, &body)
    }

    /// Canonical bytes.
    pub fn encode(&self) -> Vec<u8> {
        self.to_log().as_bytes().to_vec()
    }

    /// Decodes untrusted bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, BadEntry> {
        if bytes.len() > synod_log::ENTRY_LEN_MAX {
            return Err(BadEntry::TooLong { found: bytes.len() });
        }
        // This type cannot hold a table of values.
        if bytes.first() == Some(&5) {
            return Err(BadEntry::Version { found: Some(5) });
        }
        let entry = synod_log::Entry::parse(bytes)?;
        synod_log::State::default()
            .with::<Counter>()
            .validate(&entry)?;
        let (time_ms, body) = (entry.time_ms(), postcard::from_bytes(entry.body())?);
        Ok(Self { time_ms, body })
    }

    /// SHA-256 of the canonical bytes. That of Genesis is the log id.
    pub fn hash(&self) -> Hash {
        self.to_log().hash()
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.body.name())
    }
}

impl Serialize for Entry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.encode())
    }
}

impl<'de> Deserialize<'de> for Entry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = <Vec<u8>>::deserialize(deserializer)?;
        Self::decode(&bytes).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::WriteKey;
    use sha2::{Digest, Sha256};
    use synod_log::ENTRY_LEN_MAX;
    use synod_wire::trade::{Answer, Reply, Side, Signature, TradeRefusal};
    use synod_wire::{Anchor, Offer, SessionPublic, TradeId};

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
            Body::Genesis {
                cluster: ClusterId(Hash([2; 32])),
                block,
                members: vec![Token(1), Token(300)],
                initial_credit: Wh(100_000),
                snapshot_after_bytes: 8 << 20,
            },
            Body::TermStart {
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
            },
            Body::Members {
                block,
                roster_hash: Hash([4; 32]),
                members: vec![MemberKey {
                    token: Token(1),
                    incarnation: Incarnation(2),
                    seated: true,
                    session: SessionPublic([2; 33]),
                }],
            },
            Body::Increment {
                leader: Address([5; 20]),
                adds: vec![
                    Add::ONE,
                    Add {
                        count: 300,
                        key: Some(WriteKey([8; 16])),
                    },
                ],
            },
            Body::Settle(settlement(Some(Reply::Refused(TradeRefusal::Busy)))),
            Body::Close {
                token: Token(300),
                incarnation: Incarnation(2),
                last: 17,
            },
            Body::Settle(settlement(Some(Reply::Accepted))),
            Body::Settle(settlement(None)),
        ];
        bodies
            .into_iter()
            .map(|body| Entry {
                time_ms: 1_700_000_000_000,
                body,
            })
            .collect()
    }

    #[test]
    fn entries_round_trip() {
        for entry in all() {
            assert_eq!(Entry::decode(&entry.encode()), Ok(entry));
        }
    }

    #[test]
    fn the_numbers_of_the_variants_on_disk_are_fixed() {
        let numbers: Vec<u8> = all()
            .iter()
            .map(|e| postcard::to_stdvec(&e.body).unwrap()[0])
            .collect();
        assert_eq!(numbers, [0, 1, 2, 3, 4, 5, 4, 4]);
        let unknown = [&[VERSION, 0][..], &[6], &[0; 40]].concat();
        assert!(matches!(
            Entry::decode(&unknown),
            Err(BadEntry::Postcard(_))
        ));
    }

    /// Pins the hash of one entry of each kind, so that a format change fails this test.
    #[test]
    fn every_kind_of_entry_keeps_its_bytes() {
        let all: Vec<u8> = all().iter().flat_map(Entry::encode).collect();
        let hash = Hash(Sha256::digest(&all).into());
        let expected = "0x958f5b7af67513dd6e80eaed23950a465aa025b3ee5a1d28a8f3213f74fe8e03";
        assert_eq!((all.len(), hash.to_string().as_str()), (752, expected));
    }

    #[test]
    fn an_older_entry_format_is_refused_with_its_number() {
        for entry in all() {
            let mut bytes = entry.encode();
            bytes[0] = 3;
            let why = Entry::decode(&bytes).unwrap_err();
            assert_eq!(why, BadEntry::Version { found: Some(3) });
            assert_eq!(why.to_string(), "entry format 4 expected, found Some(3)");
        }
    }

    #[test]
    fn truncated_extended_or_foreign_bytes_are_refused() {
        for entry in all() {
            let bytes = entry.encode();
            for cut in 0..bytes.len() {
                assert!(Entry::decode(&bytes[..cut]).is_err(), "cut at {cut}");
            }
            let longer = [&bytes[..], &[0]].concat();
            assert_eq!(Entry::decode(&longer), Err(BadEntry::NotCanonical));
            let mut other = bytes.clone();
            other[0] = 5;
            assert_eq!(
                Entry::decode(&other),
                Err(BadEntry::Version { found: Some(5) })
            );
        }
        assert_eq!(
            Entry::decode(&vec![VERSION; ENTRY_LEN_MAX + 1]),
            Err(BadEntry::TooLong {
                found: ENTRY_LEN_MAX + 1
            })
        );
    }

    #[test]
    fn a_non_canonical_varint_is_refused() {
        let entry = Entry {
            time_ms: 1,
            body: Body::Increment {
                leader: Address([5; 20]),
                adds: vec![Add::ONE],
            },
        };
        let mut bytes = entry.encode();
        assert_eq!(bytes[1], 1);
        bytes.splice(1..2, [0x81, 0x00]); // the same number as a two-byte varint
        assert_eq!(Entry::decode(&bytes), Err(BadEntry::NotCanonical));
    }
}
