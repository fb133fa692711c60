//! Tests the API over real sockets, with raw requests such as a browser, a script or an attacker can send.

mod access;
mod apps;
mod attestation;
mod console;
mod control;
mod encrypted;
mod etcd;
mod events;
mod extra_routes;
mod fast_path;
mod http2;
mod input;
mod limits;
pub(super) mod openapi;
mod origins;
mod polling;
mod refusals;
mod shapes;
mod signatures;
mod trades;

use super::backend::*;
use super::server::guard::{self, BODY_LEN_MAX};
use super::*;
use crate::config::TokenHash;
use crate::identity::attester::ChallengeRefused;
use crate::observe::events::Events;
use futures_util::future::BoxFuture;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;
use synod_api::errors;
use synod_api::problem::Problem;
use synod_api::types::*;
use synod_ledger::TradeDecision;
use synod_net::certificate::{Certificate, CertificateFiles, Certificates};
use synod_wire::ballot::Domain;
use synod_wire::{Address, Incarnation, Token, TradeId};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::broadcast;
use tokio::sync::oneshot;

const SOON: Duration = Duration::from_secs(15);

/// A node in memory; what it is to refuse is set by the test.
struct Memory {
    added: Mutex<u64>,
    leads: Mutex<bool>,
    increments: Mutex<Vec<Increment>>,
    wanted: Mutex<Vec<Wanted>>,
    refuses: Mutex<Option<IncrementRefused>>,
    muted: Mutex<bool>,
    orders: Mutex<Vec<TradeOrder>>,
    trade: Mutex<Result<Trade, TradeRefused>>,
    election: Mutex<Result<String, String>>,
    lines: broadcast::Sender<String>,
    quit: Mutex<bool>,
    challenge: Mutex<Option<ChallengeRefused>>,
    document: Mutex<Option<EvidenceDocument>>,
    owner: Mutex<Address>,
    /// Heartbeats heard.
    beats: Mutex<u64>,
    events: Arc<Events>,
}

/// Lines that a reader may be behind.
const SAID_MAX: usize = 4;

impl Memory {
    fn new() -> Arc<Self> {
        let trade = Trade {
            id: "1-1-3".into(),
            side: "SELL".into(),
            proposer: 1,
            with: 2,
            payer: 1,
            payee: 2,
            amount: 2.5,
            amount_wh: 2_500,
            ..Trade::default()
        };
        Arc::new(Self {
            added: Mutex::new(0),
            leads: Mutex::new(true),
            increments: Mutex::default(),
            wanted: Mutex::default(),
            refuses: Mutex::new(None),
            muted: Mutex::new(false),
            orders: Mutex::default(),
            trade: Mutex::new(Ok(trade)),
            election: Mutex::new(Ok("node 3 leads term 4".into())),
            lines: broadcast::channel(SAID_MAX).0,
            quit: Mutex::new(false),
            challenge: Mutex::default(),
            document: Mutex::default(),
            owner: Mutex::new(Address([0xee; 20])),
            beats: Mutex::default(),
            events: Arc::default(),
        })
    }

    fn trade_is(&self, status: TradeStatus, reason: Option<&str>) {
        let mut trade = self.trade.lock().unwrap();
        let trade = trade.as_mut().expect("the trade is not refused yet");
        trade.status = status;
        trade.reason = reason.map(str::to_owned);
    }

    fn trade_is_refused(&self, refused: TradeRefused) {
        *self.trade.lock().unwrap() = Err(refused);
    }

    fn orders(&self) -> Vec<TradeOrder> {
        self.orders.lock().unwrap().clone()
    }
}

/// What this node hears from outside: whole, or in its own words.
fn said_to(reader: Reader) -> String {
    match reader {
        Reader::Own => "muted",
        Reader::Stranger => "code: our words",
    }
    .to_owned()
}

impl Backend for Memory {
    fn status(&self, reader: Reader) -> Status {
        let log_term = LogTerm {
            term: 3,
            voted_muted: vec![2],
            ..LogTerm::default()
        };
        let heard = *self.beats.lock().unwrap();
        Status {
            frames: Frames {
                received: [("HEARTBEAT".to_owned(), heard)].into(),
                ..Frames::default()
            },
            instance_id: "ab".into(),
            token_id: 1,
            phase: "serving".into(),
            log_term: Some(log_term),
            chain: Chain {
                why: Some(said_to(reader)),
                ..Chain::default()
            },
            ..Status::default()
        }
    }

    fn members(&self) -> Members {
        let member = Member {
            token_id: 1,
            state: "SELF".into(),
            last_heard_ms: Some(*self.beats.lock().unwrap()),
            ..Member::default()
        };
        Members {
            active_instances: vec!["ab".into()],
            total_active: 1,
            members: vec![member],
        }
    }

    fn readiness(&self, reader: Reader) -> Vec<Part> {
        let muted = *self.muted.lock().unwrap();
        let part = |name: &str, ok| Part {
            name: name.into(),
            ok,
            detail: if ok { "well".into() } else { said_to(reader) },
            remedy: if ok { "" } else { "wait" }.into(),
        };
        vec![part("chain", true), part("log", !muted)]
    }

    fn verdict(&self, token: Token) -> Option<MemberVerdict> {
        let check = Check {
            part: "guest".into(),
            name: "compose hash".into(),
            expected: "ab".into(),
            found: "ef".into(),
            outcome: "failed".into(),
        };
        (token == Token(1)).then(|| MemberVerdict {
            token_id: 1,
            evidence: MemberEvidence::default(),
            checks: vec![check],
        })
    }

    fn readable(&self) -> Result<(), String> {
        if *self.muted.lock().unwrap() {
            Err("muted".into())
        } else {
            Ok(())
        }
    }

    fn counter(&self) -> Counter {
        Counter {
            value: *self.added.lock().unwrap(),
            instance_id: "ab".into(),
            is_leader: *self.leads.lock().unwrap(),
            applied_index: 9,
            consistency: Consistency::Local,
        }
    }

    fn refresh(&self, wanted: Wanted) -> BoxFuture<'static, Result<(), String>> {
        self.wanted.lock().unwrap().push(wanted);
        let late = wanted.min_index > 9;
        Box::pin(async move {
            if late {
                Err("entry 9 is applied here".to_owned())
            } else {
                Ok(())
            }
        })
    }

    fn log(&self, from: u64, limit: u32) -> LogPage {
        let operation = Operation {
            timestamp: 1.5,
            operation: "increment".into(),
            new_value: from,
            count: 1,
            leader: "0x01".into(),
            index: limit.into(),
        };
        LogPage {
            operations: vec![operation],
            total_operations: 5_000,
            first: 0,
            next: Some(from + u64::from(limit)),
            applied_index: 9,
            consistency: Consistency::Local,
        }
    }

    fn increment(
        &self,
        order: Increment,
    ) -> BoxFuture<'static, Result<(Incremented, bool), IncrementRefused>> {
        let again = order.key.as_deref() == Some("again");
        self.increments.lock().unwrap().push(order);
        let outcome = match self.refuses.lock().unwrap().clone() {
            Some(refused) => Err(refused),
            None => {
                let mut added = self.added.lock().unwrap();
                *added += 1;
                let incremented = Incremented {
                    success: true,
                    new_value: *added,
                    operation_id: *added,
                    index: 12,
                    term: 3,
                };
                Ok((incremented, again))
            }
        };
        Box::pin(async move { outcome })
    }

    fn balances(&self) -> Balances {
        let balance = |token_id, wh: u64| Balance {
            token_id,
            name: format!("node{token_id}"),
            balance: wh as f64 / 1_000.0,
            balance_wh: wh,
        };
        Balances {
            balances: vec![balance(1, 97_500), balance(2, 102_500)],
            total: 200.0,
            total_wh: 200_000,
            issued_wh: 200_000,
            reserved: 0.001,
            reserved_wh: 1,
            instance_id: "ab".into(),
            token_id: 1,
            balance: 97.5,
            balance_wh: 97_500,
            applied_index: 9,
            consistency: Consistency::Local,
        }
    }

    fn trades(&self, from: u64, limit: u32) -> TradesPage {
        let open = self.trade.lock().unwrap().clone().unwrap();
        let settled = Trade {
            status: TradeStatus::Settled,
            index: Some(from),
            timestamp: Some(1.5),
            payer_balance_wh: Some(97_500),
            payee_balance_wh: Some(102_500),
            ..open.clone()
        };
        TradesPage {
            trades: vec![settled],
            open: vec![open],
            total_trades: 5_000,
            next: Some(from + u64::from(limit)),
            applied_index: 9,
            consistency: Consistency::Local,
        }
    }

    fn clock(&self) -> ClockView {
        let entry = |token_id| ClockEntry {
            token_id,
            incarnation: 2,
            sequence: token_id + 3,
        };
        ClockView {
            clock: [(10, 13), (2, 5)].into(),
            entries: vec![entry(2), entry(10)],
            buffered: 1,
            instance_id: "ab".into(),
            applied_index: 9,
            consistency: Consistency::Local,
        }
    }

    fn trade(
        &self,
        order: TradeOrder,
    ) -> BoxFuture<'static, Result<(TradeEnd, bool), TradeRefused>> {
        let mut orders = self.orders.lock().unwrap();
        let named = |before: &TradeOrder| order.terms.name.is_some() && *before == order;
        let again = orders.iter().any(named);
        orders.push(order);
        let outcome = self.trade.lock().unwrap().clone();
        Box::pin(async move { outcome.map(|trade| (trade.into(), again)) })
    }

    fn proofs(&self, from: u64, limit: u32) -> Proofs {
        Proofs {
            alarms: [(from.max(7), "04ab".to_owned())].into(),
            next: (limit == 1).then_some(9),
            ..Proofs::default()
        }
    }

    fn peers(&self) -> Peers {
        Peers {
            peers: vec!["http://127.0.0.1:8082".into()],
            count: 1,
            timestamp: 1.5,
            instance_id: "ab".into(),
        }
    }

    fn info(&self) -> Info {
        Info {
            instance_id: "ab".into(),
            connection_url: "http://127.0.0.1:8081".into(),
            contract_address: "0xcc".into(),
            rpc_url: "http://127.0.0.1:8545".into(),
            registered: true,
            timestamp: 1.5,
        }
    }

    fn wallet_info(&self) -> WalletInfo {
        WalletInfo {
            kind: "dstack".into(),
            address: "0x01".into(),
            key_path: "synod/wallet/ab/<salt>".into(),
            key_purpose: "synod-v1:31337:0xcc:ab".into(),
            socket: "dstack.sock".into(),
            host_key_address: "0x01".into(),
            instance_id: "ab".into(),
        }
    }

    fn call_election(&self) -> BoxFuture<'static, Result<String, String>> {
        let outcome = self.election.lock().unwrap().clone();
        Box::pin(async move { outcome })
    }

    fn decide_trade(
        &self,
        id: TradeId,
        decision: TradeDecision,
    ) -> BoxFuture<'static, Result<String, String>> {
        let known = id.sequence == 3;
        let answer = if known {
            Ok(format!("{decision:?} {id}"))
        } else {
            Err("no undecided trade".into())
        };
        Box::pin(async move { answer })
    }

    /// Whoever is refused an election is refused this, too, and may not leave.
    fn recover(&self) -> BoxFuture<'static, Result<String, String>> {
        let refused = self.election.lock().unwrap().clone().err();
        Box::pin(async move { refused.map_or(Ok("goes on".to_owned()), Err) })
    }

    fn lines(&self) -> (Vec<String>, broadcast::Receiver<String>) {
        (vec!["earlier".to_owned()], self.lines.subscribe())
    }

    fn quit(&self) {
        *self.quit.lock().unwrap() = true;
    }

    fn attestation(
        &self,
        from: Option<IpAddr>,
        nonce: [u8; 32],
    ) -> BoxFuture<'static, Result<Vec<u8>, ChallengeRefused>> {
        let outcome = match self.challenge.lock().unwrap().clone() {
            Some(refused) => Err(refused),
            None => Ok(json!({ "nonce": hex::encode(nonce), "from": from })
                .to_string()
                .into()),
        };
        Box::pin(async move { outcome })
    }

    fn evidence(&self) -> Option<EvidenceDocument> {
        self.document.lock().unwrap().clone()
    }

    fn boot(&self) -> Boot {
        Boot {
            token: Token(1),
            incarnation: Incarnation(3),
            owner: Some(*self.owner.lock().unwrap()),
        }
    }

    fn adopt(&self, signature: Vec<u8>) -> BoxFuture<'static, Result<String, AdoptionRefused>> {
        let answer = match signature.as_slice() {
            [1, ..] => Ok("adopted".to_owned()),
            [2, ..] => Err(AdoptionRefused::NotAsked {
                phase: "serving".to_owned(),
            }),
            _ => Err(AdoptionRefused::Wrong {
                why: "expected the owner's".to_owned(),
            }),
        };
        Box::pin(std::future::ready(answer))
    }

    fn leave(&self, refund: bool) -> BoxFuture<'static, Result<String, String>> {
        if let Err(why) = self.election.lock().unwrap().clone() {
            return Box::pin(std::future::ready(Err(why)));
        }
        *self.quit.lock().unwrap() = true;
        Box::pin(std::future::ready(Ok(format!("left, refund {refund}"))))
    }

    fn events(&self) -> Arc<Events> {
        Arc::clone(&self.events)
    }

    fn metrics(&self) -> String {
        "synod_term 3\n# EOF\n".to_owned()
    }
}

struct Api {
    memory: Arc<Memory>,
    address: SocketAddr,
    stop: Option<oneshot::Sender<()>>,
    serving: tokio::task::JoinHandle<std::io::Result<()>>,
}

async fn api() -> Api {
    api_for(open_here(&["node1.example"])).await
}

const DOMAIN: Domain = Domain {
    chain_id: 31_337,
    contract: Address([0x5f; 20]),
};

/// As `synod up` has it.
fn open_here(names: &[&str]) -> Access {
    let names = names.iter().map(|name| (*name).to_owned()).collect();
    Access {
        from: Callers::Here(names),
        open: true,
        token: None,
        domain: DOMAIN,
        keys: BTreeSet::new(),
        rate: 1_000,
    }
}

/// As behind a gateway.
fn with_token(token: &str) -> Access {
    Access {
        from: Callers::Anywhere,
        open: false,
        token: TokenHash::of(token),
        ..open_here(&[])
    }
}

async fn api_for(access: Access) -> Api {
    api_with(None, access).await
}

async fn api_with(certificates: Option<Certificates>, access: Access) -> Api {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let memory = Memory::new();
    let (stop, stopped) = oneshot::channel();
    let shutdown = async move { drop(stopped.await) };
    let serving = tokio::spawn(serve_node(
        listener,
        certificates,
        memory.clone(),
        Vec::new(),
        None,
        access,
        shutdown,
    ));
    Api {
        memory,
        address,
        stop: Some(stop),
        serving,
    }
}

struct Answer {
    status: u16,
    head: String,
    body: String,
}

impl Answer {
    fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|why| panic!("{why}: {}", self.body))
    }

    /// Every refusal is a problem with an `error`.
    fn problem(&self, status: u16) -> Value {
        assert_eq!(self.status, status, "{}", self.body);
        assert!(
            self.head.contains("content-type: application/problem+json"),
            "{}",
            self.head
        );
        let body = self.json();
        assert_eq!(body["status"], json!(status));
        let code = body["code"].as_str().unwrap_or_default();
        let fault = errors::find(code).unwrap_or_else(|| panic!("no such code: {body}"));
        assert_eq!(
            (fault.status, &body["title"]),
            (status, &json!(fault.title))
        );
        assert_eq!(body["type"], format!("/errors/{code}"));
        assert!(
            body["error"].is_string() && body["title"].is_string() && body["detail"].is_string(),
            "{body}"
        );
        body
    }
}

/// One connection, these bytes, everything that comes back.
async fn raw(address: SocketAddr, request: &[u8]) -> Answer {
    speak(TcpStream::connect(address).await.unwrap(), request).await
}

async fn speak(mut stream: impl AsyncRead + AsyncWrite + Unpin, request: &[u8]) -> Answer {
    stream.write_all(request).await.unwrap();
    let mut answer = Vec::new();
    tokio::time::timeout(SOON, stream.read_to_end(&mut answer))
        .await
        .expect("the end of the answer")
        .unwrap();
    let text = String::from_utf8(answer).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap_or((&text, ""));
    let status = head
        .split(' ')
        .nth(1)
        .and_then(|s| s.parse().ok())
        .unwrap_or(0);
    Answer {
        status,
        head: head.to_lowercase(),
        body: body.to_owned(),
    }
}

/// `POST` with a body.
fn posting(path: &str, body: &str) -> Vec<u8> {
    let len = body.len();
    format!("POST {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {len}\r\n\r\n{body}")
        .into_bytes()
}

async fn ask(api: &Api, line: &str, headers: &[&str]) -> Answer {
    let more: String = headers.iter().map(|h| format!("{h}\r\n")).collect();
    let host = if headers
        .iter()
        .any(|h| h.to_lowercase().starts_with("host:"))
    {
        String::new()
    } else {
        format!("Host: {}\r\n", api.address)
    };
    raw(
        api.address,
        format!("{line} HTTP/1.1\r\n{host}Connection: close\r\n{more}\r\n").as_bytes(),
    )
    .await
}

/// Sorted: their order is nobody's promise.
fn keys(value: &Value) -> Vec<&str> {
    let mut keys: Vec<&str> = value
        .as_object()
        .unwrap()
        .keys()
        .map(String::as_str)
        .collect();
    keys.sort_unstable();
    keys
}
