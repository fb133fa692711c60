//! An RPC endpoint that falsifies its responses in many ways.

pub mod provider;

use serde_json::{Value, json};
use sha3::{Digest as _, Keccak256};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

/// What it says instead of the truth, given the call and the true answer; none = the truth.
pub type Lie = fn(&Value, &Value) -> Option<FalseResponse>;

pub enum FalseResponse {
    Json(Value),
    /// These bytes, whatever they are.
    Bytes(String),
    /// A byte now and then, for ever.
    Drip,
    /// As if the call had been done, without doing it.
    Kept(Value),
}

pub struct Liar {
    pub url: String,
    lying: Arc<AtomicBool>,
    lie: Arc<Mutex<Lie>>,
    /// How often it was asked.
    asked: Arc<AtomicU64>,
    /// Whom it asks for the truth.
    pub truth: Arc<Mutex<String>>,
}

/// Another JSON-RPC result.
fn result(value: Value) -> Option<FalseResponse> {
    Some(FalseResponse::Json(
        json!({ "jsonrpc": "2.0", "id": 1, "result": value }),
    ))
}

fn is(call: &Value, method: &str) -> bool {
    call["method"] == method
}

/// One of several machines at an address: it has not got so far as the one that said what the newest block is.
pub fn lags(call: &Value, _: &Value) -> Option<FalseResponse> {
    let by_number = is(call, "eth_getBlockByNumber") && call["params"][0] != "latest";
    by_number.then(|| result(Value::Null)).flatten()
}

impl Liar {
    pub async fn before(honest: &str, lie: Lie) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let lying = Arc::new(AtomicBool::new(false));
        let truth = Arc::new(Mutex::new(honest.to_owned()));
        let (lie, asked) = (Arc::new(Mutex::new(lie)), Arc::new(AtomicU64::new(0)));
        let liar = Self {
            url,
            lying: Arc::clone(&lying),
            lie: Arc::clone(&lie),
            asked: Arc::clone(&asked),
            truth: Arc::clone(&truth),
        };
        tokio::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let (on, to) = (Arc::clone(&lying), truth.lock().unwrap().clone());
                let lie = *lie.lock().unwrap();
                asked.fetch_add(1, Ordering::SeqCst);
                tokio::spawn(async move {
                    let call: Value = serde_json::from_str(&body(&mut stream).await).unwrap();
                    let lies = on.load(Ordering::SeqCst);
                    let kept = lies.then(|| lie(&call, &Value::Null)).flatten();
                    if let Some(FalseResponse::Kept(value)) = kept {
                        drop(stream.write_all(&http(&value.to_string()).unwrap()).await);
                        return;
                    }
                    let answer = ask(&to, call.to_string()).await;
                    let honest: Value = serde_json::from_str(&answer).unwrap();
                    let reported = lies.then(|| lie(&call, &honest)).flatten();
                    let text = match reported {
                        None => answer,
                        Some(FalseResponse::Json(value) | FalseResponse::Kept(value)) => {
                            value.to_string()
                        }
                        Some(FalseResponse::Bytes(text)) => text,
                        Some(FalseResponse::Drip) => {
                            drop(
                                stream
                                    .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 9999\r\n\r\n")
                                    .await,
                            );
                            while stream.write_all(b" ").await.is_ok() {
                                tokio::time::sleep(Duration::from_millis(50)).await;
                            }
                            return;
                        }
                    };
                    drop(stream.write_all(&http(&text).unwrap()).await);
                });
            }
        });
        liar
    }

    /// From now on it says this, when it lies.
    pub fn tell(&self, lie: Lie) {
        *self.lie.lock().unwrap() = lie;
    }

    pub fn asked(&self) -> u64 {
        self.asked.load(Ordering::SeqCst)
    }

    pub fn lies(&self, on: bool) {
        self.lying.store(on, Ordering::SeqCst);
    }
}

/// Each with its name, and whether it keeps a registration through this endpoint alone from being known (else it only misleads
/// about things that a registration does not need).
pub const LIES: [(&str, bool, Lie); 17] = [
    ("another chain id", false, |call, _| {
        is(call, "eth_chainId")
            .then(|| result(json!("0x1")))
            .flatten()
    }),
    ("receipts without logs", true, |call, honest| {
        let mut answer = honest.clone();
        let logs = answer.pointer_mut("/result/logs")?;
        is(call, "eth_getTransactionReceipt").then(|| *logs = json!([]))?;
        Some(FalseResponse::Json(answer))
    }),
    ("a head that stands still", true, |call, honest| {
        let mut answer = honest.clone();
        let time = answer.pointer_mut("/result/timestamp")?;
        is(call, "eth_getBlockByNumber").then(|| *time = json!("0x5f5e100"))?;
        Some(FalseResponse::Json(answer))
    }),
    ("another hash of the newest block", false, |call, honest| {
        let mut answer = honest.clone();
        let hash = answer.pointer_mut("/result/hash")?;
        is(call, "eth_getBlockByNumber")
            .then(|| *hash = json!(format!("0x{}", "ab".repeat(32))))?;
        Some(FalseResponse::Json(answer))
    }),
    ("a receipt that says reverted", true, |call, honest| {
        let mut answer = honest.clone();
        let status = answer.pointer_mut("/result/status")?;
        is(call, "eth_getTransactionReceipt").then(|| *status = json!("0x0"))?;
        Some(FalseResponse::Json(answer))
    }),
    ("no receipt, ever", true, |call, _| {
        is(call, "eth_getTransactionReceipt")
            .then(|| result(Value::Null))
            .flatten()
    }),
    ("half of a JSON text", true, |_, honest| {
        let text = honest.to_string();
        Some(FalseResponse::Bytes(text[..text.len() / 2].to_owned()))
    }),
    ("ten megabytes", true, |_, _| {
        Some(FalseResponse::Bytes(format!(
            "{{\"result\":\"0x{}\"}}",
            "00".repeat(5 << 20)
        )))
    }),
    ("a byte now and then", true, |_, _| {
        Some(FalseResponse::Drip)
    }),
    ("a nonce that is too low", false, |call, _| {
        is(call, "eth_getTransactionCount")
            .then(|| result(json!("0x0")))
            .flatten()
    }),
    ("a nonce that is too high", true, |call, _| {
        is(call, "eth_getTransactionCount")
            .then(|| result(json!("0x99")))
            .flatten()
    }),
    ("a transaction that it takes and drops", true, |call, _| {
        // the hash is right: everybody can compute it
        let raw = call["params"][0].as_str()?;
        is(call, "eth_sendRawTransaction").then_some(())?;
        let hash = keccak(&hex::decode(&raw[2..]).unwrap());
        Some(FalseResponse::Kept(
            json!({ "jsonrpc": "2.0", "id": 1, "result": hash }),
        ))
    }),
    ("a price beyond reason", true, |call, _| {
        is(call, "eth_maxPriorityFeePerGas")
            .then(|| result(json!("0xffffffffffffffff")))
            .flatten()
    }),
    ("gas beyond reason", true, |call, _| {
        is(call, "eth_estimateGas")
            .then(|| result(json!("0xffffffffff")))
            .flatten()
    }),
    ("a call that reverted", true, |call, _| {
        is(call, "eth_estimateGas").then_some(())?;
        let error = json!({ "code": 3, "message": "execution reverted", "data": "0x" });
        Some(FalseResponse::Json(
            json!({ "jsonrpc": "2.0", "id": 1, "error": error }),
        ))
    }),
    ("an empty contract", false, |call, _| {
        is(call, "eth_call").then(|| result(json!("0x"))).flatten()
    }),
    ("a fault for everything", true, |_, _| {
        Some(FalseResponse::Json(
            json!({ "jsonrpc": "2.0", "id": 1, "error": { "code": -32_000, "message": "daily quota" } }),
        ))
    }),
];

pub fn keccak(bytes: &[u8]) -> String {
    format!("0x{}", hex::encode(Keccak256::digest(bytes)))
}

pub fn http(body: &str) -> Option<Vec<u8>> {
    Some(
        format!(
            "HTTP/1.1 200 OK\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
            body.len()
        )
        .into_bytes(),
    )
}

/// One request's body.
pub async fn body(stream: &mut TcpStream) -> String {
    let mut request = Vec::new();
    loop {
        assert_ne!(stream.read_buf(&mut request).await.unwrap(), 0);
        let text = String::from_utf8_lossy(&request);
        let Some((head, body)) = text.split_once("\r\n\r\n") else {
            continue;
        };
        let head = head.to_lowercase();
        let len = head
            .split("content-length: ")
            .nth(1)
            .unwrap()
            .lines()
            .next()
            .unwrap();
        if body.len() == len.parse::<usize>().unwrap() {
            return body.to_owned();
        }
    }
}

pub async fn ask(to: &str, body: String) -> String {
    let client = crate::http::client();
    let call = client.post(to).header("content-type", "application/json");
    let answer = call.body(body).send().await.unwrap();
    answer.text().await.unwrap()
}
