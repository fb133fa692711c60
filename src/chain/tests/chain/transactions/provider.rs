//! An RPC endpoint in front of the development chain. A test scripts its responses and reads its requests.

use crate::liar::{ask, body, http};
use alloy::consensus::TxEnvelope;
use alloy::eips::Decodable2718 as _;
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;

pub const SEND: &str = "eth_sendRawTransaction";
pub const RECEIPT: &str = "eth_getTransactionReceipt";
pub const NONCE: &str = "eth_getTransactionCount";

pub enum Reply {
    Forward,
    /// Responds without asking the chain.
    Instead(Value),
    /// Asks the chain, then changes its response.
    Edit(fn(&mut Value)),
}

pub fn result(value: Value) -> Reply {
    Reply::Instead(json!({ "result": value }))
}

pub fn error(message: &str) -> Value {
    json!({ "error": { "code": -32_000, "message": message } })
}

/// Acknowledges a transaction without mining it.
pub fn swallow(params: &Value) -> Reply {
    result(json!(decode(params).tx_hash()))
}

fn decode(params: &Value) -> TxEnvelope {
    let raw = hex::decode(&params[0].as_str().unwrap()[2..]).unwrap();
    TxEnvelope::decode_2718_exact(&raw).unwrap()
}

type Script = Box<dyn FnMut(&str, &Value) -> Reply + Send>;

#[derive(Clone)]
pub struct Provider {
    pub url: String,
    script: Arc<Mutex<Script>>,
    calls: Arc<Mutex<Vec<Value>>>,
}

impl Provider {
    pub async fn start(chain: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let provider = Self {
            url: format!("http://{}", listener.local_addr().unwrap()),
            script: Arc::new(Mutex::new(Box::new(|_, _| Reply::Forward))),
            calls: Arc::default(),
        };
        let (shared, chain) = (provider.clone(), chain.to_owned());
        tokio::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let (provider, chain) = (shared.clone(), chain.clone());
                tokio::spawn(async move {
                    let call = serde_json::from_str(&body(&mut stream).await).unwrap();
                    let response = provider.respond(&chain, call).await.to_string();
                    drop(stream.write_all(&http(&response).unwrap()).await);
                });
            }
        });
        provider
    }

    async fn respond(&self, chain: &str, call: Value) -> Value {
        self.calls.lock().unwrap().push(call.clone());
        let method = call["method"].as_str().unwrap();
        let reply = (self.script.lock().unwrap())(method, &call["params"]);
        let edit = match reply {
            Reply::Instead(response) => return response,
            Reply::Edit(edit) => edit,
            Reply::Forward => |_: &mut Value| {},
        };
        let mut response = serde_json::from_str(&ask(chain, call.to_string()).await).unwrap();
        edit(&mut response);
        response
    }

    /// Replaces the script, and forgets the requests so far.
    pub fn script(&self, script: impl FnMut(&str, &Value) -> Reply + Send + 'static) {
        *self.script.lock().unwrap() = Box::new(script);
        self.calls.lock().unwrap().clear();
    }

    pub fn methods(&self) -> Vec<String> {
        let calls = self.calls.lock().unwrap();
        let methods = calls.iter().map(|call| call["method"].as_str().unwrap());
        methods.map(str::to_owned).collect()
    }

    /// The distinct transactions that it was sent.
    pub fn transactions(&self) -> Vec<TxEnvelope> {
        let calls = self.calls.lock().unwrap();
        let sent = calls.iter().filter(|call| call["method"] == SEND);
        let mut sent: Vec<TxEnvelope> = sent.map(|call| decode(&call["params"])).collect();
        sent.dedup();
        sent
    }
}
