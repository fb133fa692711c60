//! A proxy before the development chain that behaves like a public RPC provider.

use super::{ask, body};
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};
use std::time::Instant;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};

/// What the provider does instead of serving a call.
#[derive(Clone, Copy)]
pub enum Refusal {
    /// An HTTP status without a body.
    Status(u16),
    /// HTTP 429 with `Retry-After` in seconds.
    RetryAfter(u64),
    /// A JSON-RPC error.
    Error(i64, &'static str),
    /// Forwards the call, and answers with this HTTP status.
    Forwarded(u16),
    /// An empty list as the result.
    Empty,
    /// Closes the connection.
    HangUp,
    /// Serves the call after this many milliseconds.
    Delay(u64),
    /// This quantity as the result.
    Quantity(u64),
    /// Never answers.
    Silence,
}

type Rule = Box<dyn FnMut(&Value) -> Option<Refusal> + Send>;

pub struct Provider {
    pub url: String,
    chain: String,
    /// Added to every block number, as on an L2 whose contracts see the parent chain's numbers.
    offset: u64,
    rule: Mutex<Rule>,
    calls: Mutex<Vec<Value>>,
}

impl Provider {
    pub async fn start(chain: &str) -> Arc<Self> {
        Self::with_offset(chain, 0).await
    }

    pub async fn with_offset(chain: &str, offset: u64) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let provider = Arc::new(Self {
            url: format!("http://{}", listener.local_addr().unwrap()),
            chain: chain.to_owned(),
            offset,
            rule: Mutex::new(Box::new(|_| None)),
            calls: Mutex::default(),
        });
        let serving = Arc::clone(&provider);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(Arc::clone(&serving).serve(stream));
            }
        });
        provider
    }

    /// Replaces the rule, and forgets the calls so far.
    pub fn refuse(&self, rule: impl FnMut(&Value) -> Option<Refusal> + Send + 'static) {
        *self.rule.lock().unwrap() = Box::new(rule);
        self.calls.lock().unwrap().clear();
    }

    /// Refuses the next `times` calls of one method.
    pub fn refuse_method(&self, method: &'static str, mut times: usize, refusal: Refusal) {
        self.refuse(move |call| {
            let hit = call["method"] == method && times > 0;
            times -= usize::from(hit);
            hit.then_some(refusal)
        });
    }

    /// A token bucket that holds one second's worth of requests.
    pub fn limit_rate(&self, per_second: f64) {
        let (mut tokens, mut filled) = (per_second, Instant::now());
        self.refuse(move |_| {
            tokens = per_second.min(tokens + filled.elapsed().as_secs_f64() * per_second);
            filled = Instant::now();
            if tokens < 1.0 {
                return Some(Refusal::RetryAfter(1));
            }
            tokens -= 1.0;
            None
        });
    }

    pub fn limit_log_range(&self, blocks: u64) {
        self.refuse(move |call| {
            let filter = &call["params"][0];
            let span = quantity(&filter["toBlock"])? - quantity(&filter["fromBlock"])?;
            (span >= blocks).then_some(Refusal::Error(-32_600, "block range is too wide"))
        });
    }

    /// The methods that were called, in order.
    pub fn methods(&self) -> Vec<String> {
        let calls = self.calls.lock().unwrap();
        let name = |call: &Value| call["method"].as_str().unwrap().to_owned();
        calls.iter().map(name).collect()
    }

    pub fn count(&self, method: &str) -> usize {
        self.methods().iter().filter(|name| *name == method).count()
    }

    async fn serve(self: Arc<Self>, mut stream: TcpStream) {
        let call: Value = serde_json::from_str(&body(&mut stream).await).unwrap();
        self.calls.lock().unwrap().push(call.clone());
        let refusal = (self.rule.lock().unwrap())(&call);
        let (mut status, mut headers, mut text) = (200, String::new(), String::new());
        match refusal {
            None => text = self.forward(call).await,
            Some(Refusal::Status(code)) => status = code,
            Some(Refusal::RetryAfter(seconds)) => {
                (status, headers) = (429, format!("Retry-After: {seconds}\r\n"));
            }
            Some(Refusal::Error(code, message)) => {
                text = json!({ "error": { "code": code, "message": message } }).to_string();
            }
            Some(Refusal::Forwarded(code)) => {
                self.forward(call).await;
                status = code;
            }
            Some(Refusal::Empty) => text = json!({ "result": [] }).to_string(),
            Some(Refusal::HangUp) => return,
            Some(Refusal::Delay(ms)) => {
                tokio::time::sleep(std::time::Duration::from_millis(ms)).await;
                text = self.forward(call).await;
            }
            Some(Refusal::Quantity(number)) => {
                text = json!({ "result": format!("{number:#x}") }).to_string();
            }
            Some(Refusal::Silence) => std::future::pending().await,
        }
        let len = text.len();
        let head = format!("HTTP/1.1 {status} X\r\n{headers}Content-Length: {len}\r\n");
        let response = format!("{head}Connection: close\r\n\r\n{text}");
        drop(stream.write_all(response.as_bytes()).await);
    }

    async fn forward(&self, mut call: Value) -> String {
        let method = call["method"].as_str().unwrap().to_owned();
        let numbers: &[&str] = match method.as_str() {
            "eth_getBlockByNumber" => &["/params/0"],
            "eth_getLogs" => &["/params/0/fromBlock", "/params/0/toBlock"],
            _ => &["/params/1"],
        };
        for pointer in numbers {
            if let Some(number) = call.pointer_mut(pointer) {
                shift(number, -i128::from(self.offset));
            }
        }
        let answer = ask(&self.chain, call.to_string()).await;
        let mut answer: Value = serde_json::from_str(&answer).unwrap();
        if method == "eth_blockNumber" {
            shift(&mut answer["result"], self.offset.into());
        }
        raise_numbers(&mut answer, self.offset);
        answer.to_string()
    }
}

pub fn quantity(value: &Value) -> Option<u64> {
    u64::from_str_radix(value.as_str()?.strip_prefix("0x")?, 16).ok()
}

fn shift(value: &mut Value, by: i128) {
    if let Some(number) = quantity(value) {
        *value = json!(format!("{:#x}", (i128::from(number) + by).max(0)));
    }
}

fn raise_numbers(value: &mut Value, offset: u64) {
    match value {
        Value::Array(items) => items
            .iter_mut()
            .for_each(|item| raise_numbers(item, offset)),
        Value::Object(fields) => {
            for (name, field) in fields {
                match name.as_str() {
                    "number" | "blockNumber" => shift(field, offset.into()),
                    _ => raise_numbers(field, offset),
                }
            }
        }
        _ => {}
    }
}
