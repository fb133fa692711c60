//! A wallet outside Synod, which signs transactions as they are given.

use crate::support::client;
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use sha3::{Digest, Keccak256};
use synod_chain::{Wallet, operator};

pub struct Account {
    port: u16,
    pub wallet: Wallet,
}

impl Account {
    pub fn new(port: u16, index: usize) -> Self {
        Self {
            port,
            wallet: Wallet::from_secret(&synod_devchain::DEV_KEYS[index]).unwrap(),
        }
    }

    async fn call(&self, method: &str, params: Value) -> Result<String> {
        let body = json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params });
        let request = client()
            .post(format!("http://127.0.0.1:{}", self.port))
            .json(&body);
        let answer: Value = request.send().await?.json().await?;
        ensure!(answer["error"].is_null(), "{answer}");
        Ok(answer["result"].as_str().context("no result")?.to_owned())
    }

    pub async fn nonce(&self) -> Result<u64> {
        let params = json!([self.wallet.address().to_string(), "latest"]);
        let count = self.call("eth_getTransactionCount", params).await?;
        Ok(u64::from_str_radix(count.trim_start_matches("0x"), 16)?)
    }

    /// Sends it as an EIP-1559 transaction.
    pub async fn send(&self, transaction: &Value) -> Result<()> {
        let bytes =
            |key: &str| hex::decode(&transaction[key].as_str().unwrap_or("0x")[2..]).unwrap();
        let integer = |key: &str| {
            transaction[key]
                .to_string()
                .trim_matches('"')
                .parse::<u128>()
                .unwrap()
        };
        let head = [
            integer("chainId"),
            integer("nonce"),
            1,
            100_000_000_000,
            15_000_000,
        ];
        let mut fields = head.map(|it| number(&it.to_be_bytes())).concat();
        let value = number(&integer("value").to_be_bytes());
        fields.extend(
            [
                rlp(STRING, &bytes("to")),
                value,
                rlp(STRING, &bytes("data")),
                rlp(LIST, &[]),
            ]
            .concat(),
        );
        let typed = |fields: &[u8]| [vec![2], rlp(LIST, fields)].concat();
        let signature = operator::sign(&self.wallet, Keccak256::digest(typed(&fields)).into());
        fields.extend(
            [&[signature[64] % 27], &signature[..32], &signature[32..64]]
                .map(number)
                .concat(),
        );
        let raw = format!("0x{}", hex::encode(typed(&fields)));
        self.call("eth_sendRawTransaction", json!([raw]))
            .await
            .map(drop)
    }
}

const STRING: u8 = 0x80;
const LIST: u8 = 0xc0;

fn trimmed(bytes: &[u8]) -> Vec<u8> {
    bytes
        .iter()
        .copied()
        .skip_while(|byte| *byte == 0)
        .collect()
}

fn number(bytes: &[u8]) -> Vec<u8> {
    rlp(STRING, &trimmed(bytes))
}

fn rlp(kind: u8, body: &[u8]) -> Vec<u8> {
    let len = trimmed(&body.len().to_be_bytes());
    match body {
        [0..STRING] if kind == STRING => body.to_vec(),
        _ if body.len() < 56 => [&[kind + body.len() as u8], body].concat(),
        _ => [&[kind + 55 + len.len() as u8], &len[..], body].concat(),
    }
}
