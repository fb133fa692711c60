//! Keeps a node that has left, or that another process has replaced, from registering when it is restarted.
//!
//! The contract would accept that registration, because only an owner ends an adoption. With `--auto-restart` the node
//! therefore stores the token's adoption number, and waits for a higher one. A signature for the same number does not
//! count, because anybody can copy it from the earlier registration.

use crate::datadir::{DataDir, DataDirError};
use crate::lock;
use crate::observe::status::Asked;
use serde::{Deserialize, Serialize};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use synod_chain::{Chain, ChainError};
use synod_wire::{Address, Token};

const FILE: &str = "departure.json";
const READ_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Record {
    /// A key rotation changes the wallet, and the new one needs an adoption anyway.
    wallet: Address,
    stage: Stage,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Stage {
    /// Only the contract knows whether the deactivation was mined.
    Leaving,
    /// The adoption number is not known yet.
    Left,
    LeftAtAdoption(u64),
}

/// The stored departure. The default stores nothing, and never keeps a node out.
#[derive(Default)]
pub(crate) struct Absence {
    disk: Option<Arc<DataDir>>,
    record: Mutex<Option<Record>>,
}

impl Absence {
    pub(crate) fn open(disk: Arc<DataDir>) -> Result<Self, DataDirError> {
        Ok(Self {
            record: Mutex::new(disk.read_json(FILE)?),
            disk: Some(disk),
        })
    }

    /// Must precede the broadcast of the deactivation, because the power may fail as soon as that is sent.
    pub(crate) fn begin(&self, wallet: Address) {
        self.store(wallet, Stage::Leaving);
    }

    /// Returns whether the node will stay out after a restart.
    pub(crate) async fn confirm(&self, chain: &Chain, token: Token, wallet: Address) -> bool {
        if !self.store(wallet, Stage::Left) {
            return false;
        }
        // If this read fails, the next start makes up for it.
        let state = tokio::time::timeout(READ_TIMEOUT, chain.token(token, wallet, Address::ZERO));
        if let Ok(Ok(state)) = state.await {
            self.store(wallet, Stage::LeftAtAdoption(state.adoption_number));
        }
        true
    }

    /// Whether the node must wait for a new adoption.
    pub(crate) async fn lasts(&self, chain: &Chain, asked: &Asked) -> Result<bool, ChainError> {
        let Some(record) = lock(&self.record).filter(|it| it.wallet == asked.wallet) else {
            return Ok(false);
        };
        match record.stage {
            Stage::LeftAtAdoption(number) => return Ok(asked.number <= number),
            Stage::Left => {}
            Stage::Leaving => {
                let view = chain.view().await?;
                if view
                    .member(asked.token)
                    .is_some_and(|it| it.wallet == asked.wallet)
                {
                    return Ok(false);
                }
            }
        }
        self.store(asked.wallet, Stage::LeftAtAdoption(asked.number));
        Ok(true)
    }

    /// Forgets the departure after a registration, also if this start is without `--auto-restart`.
    pub(crate) fn end(&self, disk: &DataDir) {
        *lock(&self.record) = None;
        if let Err(why) = disk.remove(FILE) {
            tracing::warn!("{why}");
        }
    }

    /// Returns whether the record is on disk. A broken disk must not keep a node from leaving.
    fn store(&self, wallet: Address, stage: Stage) -> bool {
        let Some(disk) = &self.disk else {
            return false;
        };
        let mut record = lock(&self.record);
        let written = disk.write_json(FILE, record.insert(Record { wallet, stage }));
        if let Err(why) = &written {
            tracing::warn!(
                "cannot record the departure, so this node may register again after a restart: {why}"
            );
        }
        written.is_ok()
    }
}
