//! The entry and snapshot formats of release 0.1.0. They are frozen: nodes of different releases exchange these
//! entries, and compare the hashes of their snapshots.

use super::{Command, Counter};
use crate::sessions::Sessions;
use serde::Serialize;
use std::io;
use synod_log::{Decoder, Encoder, FeatureLevel, LegacyFormat, LogState};

const INCREMENT: u8 = 3;
const SETTLE: u8 = 4;
const CLOSE: u8 = 5;

pub(super) const RELEASED: LegacyFormat<Counter> = LegacyFormat {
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
    Some(match command {
        Command::Increment { leader, adds } => extend(vec![INCREMENT], (leader, adds)),
        // No node could decode this entry. Without a released encoding, the log refuses the command.
        Command::Settle(settlement) if !settlement.offer.terms.fits_level_1() => return None,
        Command::Settle(settlement) => extend(vec![SETTLE], settlement),
        Command::Close {
            token,
            incarnation,
            last,
        } => extend(vec![CLOSE], (token, incarnation, last)),
        Command::Requests { .. } | Command::SettleBatches(_) => return None,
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

/// Writes snapshot version 2, after its header. It interleaves the fields of the log and of the application.
fn save(out: &mut Encoder, log: &LogState, app: &Counter) -> io::Result<()> {
    let fields = (
        (log.log_id, log.cluster),
        (app.value, &app.operations, app.operations_total, &app.keys),
        (&log.term, &log.terms, &log.members, &log.history),
        (&log.incarnations, &app.alarms, log.applied_index),
        (log.log_time_ms, log.cold_starts, log.recoveries, log.let_go),
        (&app.accounts, &log.tree, log.schedule),
    );
    out.put(&fields)
}

fn load(input: &mut Decoder) -> Result<(LogState, Counter), String> {
    let (
        (log_id, cluster),
        (value, operations, operations_total, keys),
        (term, terms, members, history),
        (incarnations, alarms, applied_index),
        (log_time_ms, cold_starts, recoveries, let_go),
        (accounts, tree, schedule),
    ) = input.take()?;
    // These literals are exhaustive, so a new field cannot be left out of the format by accident.
    let log = LogState {
        log_id,
        cluster,
        term,
        terms,
        members,
        history,
        incarnations,
        applied_index,
        log_time_ms,
        cold_starts,
        recoveries,
        let_go,
        tree,
        schedule,
        level: FeatureLevel::V1,
        archive: synod_log::Manifest::default(),
        salt_secret: synod_log::SaltSecret::default(),
    };
    let counter = Counter {
        value,
        operations,
        operations_total,
        keys,
        sessions: Sessions::default(),
        alarms,
        accounts,
    };
    let mut trades = counter.accounts.trades().iter();
    if !trades.all(|record| record.offer.terms.fits_level_1()) {
        return Err(
            "the snapshot has a note or a price that needs feature level 2 or later".to_owned(),
        );
    }
    Ok((log, counter.checked()?))
}
