//! The files of transactions that a cold wallet or a Safe has to sign.

use crate::journal::Folder;
use crate::wait::Paused;
use anyhow::Result;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::SystemTime;
use synod_chain::pinned::Pinned;
use synod_wire::Address;

const TRANSACTIONS: &str = "transactions.jsonl";
const BATCH: &str = "safe-batch";

/// An account, and the nonce of its next transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Account {
    pub address: Address,
    pub nonce: u64,
    pub is_safe: bool,
}

impl Account {
    pub(crate) async fn read(at: &Pinned<'_>, address: Address) -> Result<Self> {
        let (nonce, is_safe) = match at.safe_nonce(address).await? {
            Some(nonce) => (nonce, true),
            None => (at.nonce(address).await?, false),
        };
        Ok(Self {
            address,
            nonce,
            is_safe,
        })
    }
}

pub(crate) struct Call {
    /// `None` deploys a contract.
    pub to: Option<Address>,
    pub value_wei: u128,
    pub data: String,
}

pub(crate) struct Unsigned<'a> {
    folder: &'a Folder,
    chain_id: u64,
    owner: Address,
    /// The sender and the JSON of each transaction for a cold wallet.
    lines: Vec<(Address, String)>,
    /// By file name.
    batches: BTreeMap<String, (Account, Vec<Value>)>,
}

impl<'a> Unsigned<'a> {
    /// Discards the files of the last run.
    pub(crate) fn open(folder: &'a Folder, chain_id: u64, owner: Address) -> Result<Self> {
        if folder.read(TRANSACTIONS)?.is_some() {
            folder.write(TRANSACTIONS, "")?;
        }
        for entry in std::fs::read_dir(&folder.path)? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with(BATCH) {
                std::fs::remove_file(entry.path())?;
            }
        }
        Ok(Self {
            folder,
            chain_id,
            owner,
            lines: Vec::new(),
            batches: BTreeMap::new(),
        })
    }

    /// Returns the nonce that the call must be sent with. A Safe makes all its calls in one transaction.
    pub(crate) fn add(&mut self, from: Account, call: Call) -> Result<u64> {
        let (to, value) = (call.to.map(|it| it.to_string()), call.value_wei.to_string());
        if from.is_safe {
            self.add_to_batch(from, json!({ "to": to, "value": value, "data": call.data }))?;
            return Ok(from.nonce);
        }
        let earlier = self
            .lines
            .iter()
            .filter(|(sender, _)| *sender == from.address);
        let nonce = from.nonce + earlier.count() as u64;
        let line = json!({
            "chainId": self.chain_id, "from": from.address.to_string(), "nonce": nonce,
            "to": to, "value": value, "data": call.data,
        });
        self.lines.push((from.address, format!("{line}\n")));
        let text = String::from_iter(self.lines.iter().map(|(_, line)| line.as_str()));
        self.folder.write(TRANSACTIONS, &text)?;
        Ok(nonce)
    }

    /// The format is that of Safe's Transaction Builder.
    fn add_to_batch(&mut self, safe: Account, call: Value) -> Result<()> {
        let name = match safe.address == self.owner {
            true => format!("{BATCH}.json"),
            false => format!("{BATCH}-{}.json", safe.address),
        };
        let (_, calls) = self
            .batches
            .entry(name.clone())
            .or_insert((safe, Vec::new()));
        calls.push(call);
        let batch = json!({
            "version": "1.0",
            "chainId": self.chain_id.to_string(),
            "createdAt": SystemTime::UNIX_EPOCH.elapsed()?.as_millis() as u64,
            "meta": {
                "name": format!("synod deploy: execute with nonce {}", safe.nonce),
                "createdFromSafeAddress": safe.address.to_string(),
            },
            "transactions": calls,
        });
        self.folder
            .write(&name, &serde_json::to_string_pretty(&batch)?)
    }

    pub(crate) fn pause_for_signatures(&self) -> Result<(), Paused> {
        let path = |name: &str| self.folder.path.join(name).display().to_string();
        let mut tasks = Vec::from_iter(self.batches.iter().map(|(name, (safe, _))| {
            format!(
                "Load {} into the Transaction Builder of Safe {}, and execute it with nonce {} only.",
                path(name),
                safe.address,
                safe.nonce
            )
        }));
        if !self.lines.is_empty() {
            tasks.push(format!(
                "Send the transactions in {} in order, each with its nonce.",
                path(TRANSACTIONS)
            ));
        }
        match tasks.is_empty() {
            true => Ok(()),
            false => Err(Paused(format!(
                "{} Then repeat this command.",
                tasks.join("\n")
            ))),
        }
    }
}
