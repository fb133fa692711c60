//! Reads `--members`, the output of `synod contract members --json`.

use anyhow::{Context, anyhow, ensure};
use serde::Deserialize;
use synod_command::files::read_option;
use synod_command::output::plain;
use synod_command::parse::fixed;
use synod_proof::Voter;
use synod_receipt::{Verifier, VoterPeriod};
use synod_wire::{Incarnation, SessionPublic, Token};

const FILE_LEN_MAX: u64 = 32 << 20;

#[derive(Deserialize)]
struct Row {
    token_id: Token,
    incarnation: Incarnation,
    seated: bool,
    session_key: Option<String>,
    voter_history: Option<Vec<Period>>,
}

#[derive(Deserialize)]
struct Period {
    incarnation: Incarnation,
    session_key: String,
    from: u64,
    until: Option<u64>,
}

pub(super) fn read(path: &str, verifier: &mut Verifier) -> anyhow::Result<()> {
    let bytes = read_option("--members", path, FILE_LEN_MAX)?;
    parse(&bytes, verifier).with_context(|| {
        format!("--members {path} is not the output of synod contract members --json")
    })
}

fn parse(bytes: &[u8], verifier: &mut Verifier) -> anyhow::Result<()> {
    let rows: Vec<Row> = serde_json::from_str(&synod_input::text(bytes)?)
        .map_err(|why| anyhow!(plain(&why.to_string())))?;
    let histories = rows.iter().filter(|row| row.voter_history.is_some());
    ensure!(
        [0, rows.len()].contains(&histories.count()),
        "only some members have a voter_history"
    );
    let members = verifier.members.insert(Vec::new());
    for row in rows {
        let voter = |incarnation, key: &str| {
            anyhow::Ok(Voter {
                token: row.token_id,
                incarnation,
                session: SessionPublic(fixed(key).map_err(|why| anyhow!("session_key: {why}"))?),
            })
        };
        if row.seated {
            members.push(voter(
                row.incarnation,
                &row.session_key.unwrap_or_default(),
            )?);
        }
        for it in row.voter_history.unwrap_or_default() {
            let period =
                VoterPeriod::new(voter(it.incarnation, &it.session_key)?, it.from, it.until);
            verifier.voter_history.push(period);
        }
    }
    Ok(())
}
