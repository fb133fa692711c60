//! The entry and snapshot formats of release 9bb57b5. They are frozen: nodes of different releases exchange these
//! entries, and compare the hashes of their snapshots.

use super::{Command, Counter};
use crate::alarm::Alarm;
use crate::increment::Operation;
use crate::keys::Keys;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use synod_ledger::Accounts;
use synod_log::{
    LegacyFormat, LogState, MembersRecord, MembershipHistory, Schedule, StateMachine as _,
    TermRecord, Tree,
};
use synod_wire::{Anchor, ClusterId, Hash, Incarnation, Token};

const INCREMENT: u8 = 3;
const SETTLE: u8 = 4;
const CLOSE: u8 = 5;

pub const RELEASED: LegacyFormat<Counter> = LegacyFormat {
    tags: INCREMENT..=CLOSE,
    encode,
    decode,
    save,
    load,
};

fn extend(out: Vec<u8>, value: impl Serialize) -> Vec<u8> {
    postcard::to_extend(&value, out).expect("writing to memory does not fail")
}

fn encode(command: &Command) -> Option<Vec<u8>> {
    #[allow(
        unreachable_patterns,
        reason = "later commands use the log's batch format"
    )]
    Some(match command {
        Command::Increment { leader, adds } => extend(vec![INCREMENT], (leader, adds)),
        Command::Settle(settlement) => extend(vec![SETTLE], settlement),
        Command::Close {
            token,
            incarnation,
            last,
        } => extend(vec![CLOSE], (token, incarnation, last)),
        _ => return None,
    })
}

fn decode(body: &[u8]) -> postcard::Result<Command> {
    match body {
        [INCREMENT, rest @ ..] => {
            postcard::from_bytes(rest).map(|(leader, adds)| Command::Increment { leader, adds })
        }
        [SETTLE, rest @ ..] => postcard::from_bytes(rest).map(Command::Settle),
        [CLOSE, rest @ ..] => {
            let (token, incarnation, last) = postcard::from_bytes(rest)?;
            Ok(Command::Close {
                token,
                incarnation,
                last,
            })
        }
        _ => Err(postcard::Error::DeserializeBadEnum),
    }
}

/// Snapshot version 2, after its header. It interleaves the fields of the log and of the application.
#[derive(Deserialize)]
struct SnapshotV2 {
    log_id: Option<Hash>,
    cluster: Option<ClusterId>,
    value: u64,
    operations: VecDeque<Operation>,
    operations_total: u64,
    keys: Keys,
    term: Option<TermRecord>,
    terms: Vec<TermRecord>,
    members: Option<MembersRecord>,
    history: MembershipHistory,
    incarnations: BTreeMap<Token, Incarnation>,
    alarms: VecDeque<Alarm>,
    applied_index: u64,
    log_time_ms: u64,
    cold_starts: u64,
    recoveries: u64,
    let_go: Option<Anchor>,
    accounts: Accounts,
    tree: Tree,
    schedule: Schedule,
}

/// Writes a [`SnapshotV2`] without copying the state. postcard encodes a tuple like a struct.
fn save(out: Vec<u8>, log: &LogState, app: &Counter) -> Vec<u8> {
    let fields = (
        (log.log_id, log.cluster),
        (app.value, &app.operations, app.operations_total, &app.keys),
        (&log.term, &log.terms, &log.members, &log.history),
        (&log.incarnations, &app.alarms, log.applied_index),
        (log.log_time_ms, log.cold_starts, log.recoveries, log.let_go),
        (&app.accounts, &log.tree, log.schedule),
    );
    extend(out, fields)
}

fn load(bytes: &[u8]) -> Result<(LogState, Counter), String> {
    let v2: SnapshotV2 = synod_log::decode_exact(bytes)?;
    let log = LogState {
        log_id: v2.log_id,
        cluster: v2.cluster,
        term: v2.term,
        terms: v2.terms,
        members: v2.members,
        history: v2.history,
        incarnations: v2.incarnations,
        applied_index: v2.applied_index,
        log_time_ms: v2.log_time_ms,
        cold_starts: v2.cold_starts,
        recoveries: v2.recoveries,
        let_go: v2.let_go,
        tree: v2.tree,
        schedule: v2.schedule,
    };
    let counter = Counter {
        value: v2.value,
        operations: v2.operations,
        operations_total: v2.operations_total,
        keys: v2.keys,
        alarms: v2.alarms,
        accounts: v2.accounts,
    };
    Ok((log, Counter::restore(counter)?))
}
