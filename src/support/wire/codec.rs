//! The canonical encoding of the messages in `message.rs`.

use crate::ballot::{Anchor, Ballot, SignedBallot};
use crate::bytes::{BadBytes, Reader, Writer};
use crate::clock::Clock;
use crate::ids::{Incarnation, LogPosition, Term, Token};
use crate::message::{
    BallotRefusal, CausalRange, Cold, Heartbeat, Join, JoinResponse, Kind, MEMBERS_MAX, Message,
    Role, SIGNATURES_MAX, TradeConfirm, TradeRequest, Voice,
};
use crate::trade::{Answer, Offer, Signature};

impl Message {
    /// Encodes the message as the body of a frame.
    pub fn encode(&self) -> Vec<u8> {
        let w = Writer::new();
        match self {
            Self::Heartbeat(h) => {
                let w = w.u8(h.role as u8).u8(h.muted.into()).u64(h.term.0);
                let w = position(w, h.position).u64(h.committed);
                let w = w
                    .u64(h.applied.index)
                    .fixed(&h.applied.root.0)
                    .text(&h.http);
                members(w, &h.unheard)
            }
            Self::Join(j) => position(w.fixed(&j.nonce).text(&j.http), j.held),
            Self::JoinResponse(j) => {
                let w = position(w.fixed(&j.nonce).u64(j.term.0), j.position);
                j.clock.write(members(w, &j.members))
            }
            Self::Leave => w,
            Self::Election { term, position: at } | Self::Ok { term, position: at } => {
                position(w.u64(term.0), *at)
            }
            Self::Coordinator { term, block } => w.u64(term.0).u64(*block),
            Self::BallotRequest {
                ballot: b,
                position: at,
                cold_start,
            } => position(ballot(w, b), *at).u8(*cold_start as u8),
            Self::Ballot {
                ballot: b,
                signature,
                voice,
            } => ballot(w, b).fixed(signature).u8(*voice as u8),
            Self::BallotRefused {
                term,
                reason,
                position: at,
            } => position(w.u64(term.0).u8(*reason as u8), *at),
            Self::TradeRequest(t) => {
                let w = t.offer.write(t.clock.write(w));
                w.fixed(&t.signature.0)
            }
            Self::TradeConfirm(t) => {
                let w = t.offer.write(t.clock.write(w)).fixed(&t.offered.0);
                t.answer.write(w)
            }
            Self::CausalAsk(range) => w
                .u64(range.author.0)
                .u64(range.incarnation.0)
                .u64(range.first)
                .u64(range.last),
            Self::CausalBase { incarnation, first } => w.u64(incarnation.0).u64(*first),
            Self::CallElection { term } => w.u64(term.0),
            Self::HandOver { term, to } => w.u64(term.0).u64(to.0),
            Self::Certificate {
                ballot: b,
                signatures,
            } => signed(ballot(w, b), signatures),
        }
        .done()
    }

    /// The reverse of [`Self::encode`]. Trailing bytes are an error.
    pub fn decode(kind: Kind, bytes: &[u8]) -> Result<Self, BadBytes> {
        let mut r = Reader::new(bytes);
        let message = read(kind, &mut r)?;
        r.end()?;
        Ok(message)
    }
}

#[allow(clippy::too_many_lines)] // One arm for each kind.
fn read(kind: Kind, r: &mut Reader<'_>) -> Result<Message, BadBytes> {
    Ok(match kind {
        Kind::Heartbeat => Message::Heartbeat(Heartbeat {
            role: read_role(r)?,
            muted: r.flag("muted")?,
            term: Term(r.u64("term")?),
            position: read_position(r)?,
            committed: r.u64("committed")?,
            applied: Anchor {
                index: r.u64("applied")?,
                root: r.hash("root")?,
            },
            http: r.text("http")?,
            unheard: read_members(r)?,
        }),
        Kind::Join => Message::Join(Join {
            nonce: r.fixed("nonce")?,
            http: r.text("http")?,
            held: read_position(r)?,
        }),
        Kind::JoinResponse => Message::JoinResponse(JoinResponse {
            nonce: r.fixed("nonce")?,
            term: Term(r.u64("term")?),
            position: read_position(r)?,
            members: read_members(r)?,
            clock: Clock::read(r)?,
        }),
        Kind::Leave => Message::Leave,
        Kind::Election => Message::Election {
            term: Term(r.u64("term")?),
            position: read_position(r)?,
        },
        Kind::Ok => Message::Ok {
            term: Term(r.u64("term")?),
            position: read_position(r)?,
        },
        Kind::Coordinator => Message::Coordinator {
            term: Term(r.u64("term")?),
            block: r.u64("block")?,
        },
        Kind::BallotRequest => Message::BallotRequest {
            ballot: read_ballot(r)?,
            position: read_position(r)?,
            cold_start: read_cold(r)?,
        },
        Kind::Ballot => Message::Ballot {
            ballot: read_ballot(r)?,
            signature: r.fixed("signature")?,
            voice: read_voice(r)?,
        },
        Kind::BallotRefused => Message::BallotRefused {
            term: Term(r.u64("term")?),
            reason: read_refusal(r)?,
            position: read_position(r)?,
        },
        Kind::TradeRequest => Message::TradeRequest(TradeRequest {
            clock: Clock::read(r)?,
            offer: Offer::read(r)?,
            signature: Signature(r.fixed("offer signature")?),
        }),
        Kind::TradeConfirm => Message::TradeConfirm(TradeConfirm {
            clock: Clock::read(r)?,
            offer: Offer::read(r)?,
            offered: Signature(r.fixed("offer signature")?),
            answer: Answer::read(r)?,
        }),
        Kind::CausalAsk => Message::CausalAsk(CausalRange {
            author: Token(r.u64("author")?),
            incarnation: Incarnation(r.u64("author's incarnation")?),
            first: r.u64("first sequence")?,
            last: r.u64("last sequence")?,
        }),
        Kind::CausalBase => Message::CausalBase {
            incarnation: Incarnation(r.u64("incarnation")?),
            first: r.u64("first sequence")?,
        },
        Kind::CallElection => Message::CallElection {
            term: Term(r.u64("term")?),
        },
        Kind::HandOver => Message::HandOver {
            term: Term(r.u64("term")?),
            to: Token(r.u64("to")?),
        },
        Kind::Certificate => Message::Certificate {
            ballot: read_ballot(r)?,
            signatures: read_signed(r)?,
        },
    })
}

fn position(w: Writer, at: LogPosition) -> Writer {
    w.u64(at.raft_term).u64(at.index)
}

fn read_position(r: &mut Reader<'_>) -> Result<LogPosition, BadBytes> {
    Ok(LogPosition {
        raft_term: r.u64("raft term")?,
        index: r.u64("index")?,
    })
}

/// Writes at most `MEMBERS_MAX` tokens and drops the rest.
fn members(w: Writer, tokens: &[Token]) -> Writer {
    let named = &tokens[..tokens.len().min(MEMBERS_MAX)];
    let w = w.u8(u8::try_from(named.len()).unwrap_or(u8::MAX));
    named.iter().fold(w, |w, token| w.u64(token.0))
}

fn ballot(w: Writer, b: &Ballot) -> Writer {
    w.u64(b.term.0)
        .u64(b.candidate.0)
        .u64(b.incarnation.0)
        .u64(b.anchor.index)
        .fixed(&b.anchor.root.0)
        .u64(b.deadline)
}

fn read_ballot(r: &mut Reader<'_>) -> Result<Ballot, BadBytes> {
    Ok(Ballot {
        term: Term(r.u64("term")?),
        candidate: Token(r.u64("candidate")?),
        incarnation: Incarnation(r.u64("candidate's incarnation")?),
        anchor: Anchor {
            index: r.u64("anchor index")?,
            root: r.hash("anchor root")?,
        },
        deadline: r.u64("deadline")?,
    })
}

/// Writes at most `SIGNATURES_MAX` signatures. The caller sends the rest in further messages.
fn signed(w: Writer, signatures: &[SignedBallot]) -> Writer {
    let reported = &signatures[..signatures.len().min(SIGNATURES_MAX)];
    let w = w.u8(u8::try_from(reported.len()).unwrap_or(u8::MAX));
    reported
        .iter()
        .fold(w, |w, one| w.u64(one.token.0).fixed(&one.signature))
}

fn read_signed(r: &mut Reader<'_>) -> Result<Vec<SignedBallot>, BadBytes> {
    let count = usize::from(r.u8("signatures")?);
    if !(1..=SIGNATURES_MAX).contains(&count) {
        return Err(BadBytes::Value {
            field: "signatures",
            found: count as u64,
        });
    }
    let one = |_| {
        Ok(SignedBallot {
            token: Token(r.u64("signer")?),
            signature: r.fixed("ballot signature")?,
        })
    };
    (0..count).map(one).collect()
}

fn read_role(r: &mut Reader<'_>) -> Result<Role, BadBytes> {
    match r.u8("role")? {
        0 => Ok(Role::Follower),
        1 => Ok(Role::Candidate),
        2 => Ok(Role::Leader),
        found => Err(BadBytes::Value {
            field: "role",
            found: found.into(),
        }),
    }
}

fn read_cold(r: &mut Reader<'_>) -> Result<Cold, BadBytes> {
    match r.u8("cold start")? {
        0 => Ok(Cold::No),
        1 => Ok(Cold::Yes),
        2 => Ok(Cold::ByOwner),
        found => Err(BadBytes::Value {
            field: "cold start",
            found: found.into(),
        }),
    }
}

fn read_voice(r: &mut Reader<'_>) -> Result<Voice, BadBytes> {
    match r.u8("voice")? {
        0 => Ok(Voice::Full),
        1 => Ok(Voice::Disk),
        2 => Ok(Voice::Owner),
        3 => Ok(Voice::Damaged),
        found => Err(BadBytes::Value {
            field: "voice",
            found: found.into(),
        }),
    }
}

fn read_refusal(r: &mut Reader<'_>) -> Result<BallotRefusal, BadBytes> {
    const ALL: [BallotRefusal; 6] = [
        BallotRefusal::LeaderLives,
        BallotRefusal::Muted,
        BallotRefusal::Behind,
        BallotRefusal::Term,
        BallotRefusal::Deadline,
        BallotRefusal::NotACandidate,
    ];
    let found = r.u8("reason")?;
    ALL.into_iter()
        .find(|reason| *reason as u8 == found)
        .ok_or(BadBytes::Value {
            field: "reason",
            found: found.into(),
        })
}

fn read_members(r: &mut Reader<'_>) -> Result<Vec<Token>, BadBytes> {
    let count = usize::from(r.u8("members")?);
    if count > MEMBERS_MAX {
        return Err(BadBytes::Value {
            field: "members",
            found: count as u64,
        });
    }
    (0..count).map(|_| r.u64("member").map(Token)).collect()
}
