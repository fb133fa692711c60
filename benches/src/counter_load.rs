//! Loads Synod's signed routes over HTTP/1.1, and prints the result as JSON. Any error ends the run.
//!
//! - `counter_load ADDRESS advance CLIENTS SECONDS`: each client creates a counter, and advances it with one request in
//!   flight. A sample of the answers is verified after the run.
//! - `counter_load ADDRESS read CLIENTS SECONDS`: the same with signed reads of one key, whose value has 256 bytes.
//! - `counter_load ADDRESS receipts put|increment SECONDS`: one client writes, and asks for the receipt of each write.

use anyhow::{Context, Result, bail, ensure};
use hdrhistogram::Histogram;
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use synod_proof::{
    CounterAction, CounterOutcome, CounterRequest, Operation, ProvenOperation, ReadRequest,
    SignedRead,
};
use synod_wire::Hash;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

const LATENCY_MAX_US: u64 = 60_000_000;
/// One in this many answers is verified.
const SAMPLE_EVERY: u64 = 64;

struct Connection {
    stream: BufReader<TcpStream>,
    body: Vec<u8>,
}

impl Connection {
    async fn open(address: &str) -> Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let (stream, body) = (BufReader::new(stream), Vec::new());
        Ok(Self { stream, body })
    }

    /// Returns the body of a response with status 200.
    async fn call(&mut self, method: &str, path: &str, body: &str) -> Result<&[u8]> {
        let len = body.len();
        let request = format!(
            "{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len}\r\n\r\n{body}"
        );
        self.stream.write_all(request.as_bytes()).await?;
        let mut head = String::with_capacity(256);
        while !head.ends_with("\r\n\r\n") {
            let read = self.stream.read_line(&mut head).await?;
            ensure!(read > 0, "the node closed the connection");
        }
        let mut lines = head.lines();
        let len = lines.find_map(|line| line.strip_prefix("content-length: "));
        self.body
            .resize(len.context("no Content-Length")?.parse()?, 0);
        self.stream.read_exact(&mut self.body).await?;
        let is_ok = head.starts_with("HTTP/1.1 200");
        ensure!(is_ok, "{head}{}", String::from_utf8_lossy(&self.body));
        Ok(&self.body)
    }

    async fn write(&mut self, method: &str, request: &CounterRequest) -> Result<&[u8]> {
        let path = format!("/counters/{}", request.name);
        let body = serde_json::to_string(&request.body())?;
        self.call(method, &path, &body).await
    }
}

/// A request with its answer.
type Sample<R> = (R, Vec<u8>);
/// One client's latencies and samples.
type Measured<R> = (Histogram<u64>, Vec<Sample<R>>);

async fn advance(
    mut connection: Connection,
    mut request: CounterRequest,
    client: u64,
    until: Instant,
) -> Result<Measured<CounterRequest>> {
    let mut latencies = Histogram::new_with_max(LATENCY_MAX_US, 3)?;
    let mut samples = Vec::new();
    request.action = CounterAction::Advance;
    while Instant::now() < until {
        let started = Instant::now();
        request.nonce.0[..8].copy_from_slice(&request.expected.to_be_bytes());
        request.digest = request.nonce;
        let answer = connection.write("POST", &request).await?;
        latencies.saturating_record(u64::try_from(started.elapsed().as_micros())?);
        if (request.expected + client).is_multiple_of(SAMPLE_EVERY) {
            samples.push((request.clone(), answer.to_vec()));
        }
        request.expected += 1;
    }
    Ok((latencies, samples))
}

/// Checks the Merkle paths and the majority's signatures, but not the signers' evidence.
fn verify((request, answer): &Sample<CounterRequest>) -> Result<()> {
    let proven: ProvenOperation = serde_json::from_slice(answer)?;
    proven.verify()?;
    let Operation::Counter(operation) = proven.operation else {
        bail!("the answer is not a counter's");
    };
    let state = (operation.state.value, operation.state.digest);
    ensure!(
        operation.answers(request)
            && operation.outcome == CounterOutcome::Ok
            && state == (request.expected + 1, request.digest),
        "{operation:?} does not confirm {request:?}"
    );
    Ok(())
}

async fn advances(address: &str, clients: u64, duration: Duration) -> Result<Value> {
    let create = |client| {
        let (address, name) = (
            address.to_owned(),
            format!("{}-{client}", std::process::id()),
        );
        tokio::spawn(async move {
            let mut request = CounterRequest::read(None, &name, Hash([1; 32]));
            request.action = CounterAction::Create;
            let mut connection = Connection::open(&address).await?;
            connection.write("PUT", &request).await?;
            anyhow::Ok((connection, request, client))
        })
    };
    let mut ready = Vec::new();
    for creating in (0..clients).map(create).collect::<Vec<_>>() {
        ready.push(creating.await??);
    }
    let started = Instant::now();
    let spawn = |(connection, request, client)| {
        tokio::spawn(advance(connection, request, client, started + duration))
    };
    summarize(started, ready.into_iter().map(spawn).collect(), verify).await
}

async fn read(
    mut connection: Connection,
    client: u64,
    until: Instant,
) -> Result<Measured<ReadRequest>> {
    let mut latencies = Histogram::new_with_max(LATENCY_MAX_US, 3)?;
    let mut samples = Vec::new();
    let mut request = ReadRequest::new("r", "", Hash::ZERO);
    request.nonce.0[8..16].copy_from_slice(&client.to_be_bytes());
    while Instant::now() < until {
        let (started, number) = (Instant::now(), latencies.len());
        request.nonce.0[..8].copy_from_slice(&number.to_be_bytes());
        let answer = connection
            .call("POST", "/reads", &serde_json::to_string(&request)?)
            .await?;
        latencies.saturating_record(u64::try_from(started.elapsed().as_micros())?);
        if (number + client).is_multiple_of(SAMPLE_EVERY) {
            samples.push((request.clone(), answer.to_vec()));
        }
    }
    Ok((latencies, samples))
}

fn verify_read((request, answer): &Sample<ReadRequest>) -> Result<()> {
    let answer: SignedRead = serde_json::from_slice(answer)?;
    answer.verify(None, request)?;
    ensure!(
        matches!(&answer.kvs[..], [only] if only.value == [0; 256]),
        "the read has another value"
    );
    Ok(())
}

async fn reads(address: &str, clients: u64, duration: Duration) -> Result<Value> {
    // The key "r" and 256 zero bytes, in base64.
    let put = json!({ "key": "cg==", "value": "A".repeat(342) + "==" }).to_string();
    Connection::open(address)
        .await?
        .call("POST", "/v3/kv/put", &put)
        .await?;
    let mut ready = Vec::new();
    for client in 0..clients {
        let mut connection = Connection::open(address).await?;
        connection.call("GET", "/counter", "").await?;
        ready.push((connection, client));
    }
    let started = Instant::now();
    let spawn = |(connection, client)| tokio::spawn(read(connection, client, started + duration));
    summarize(started, ready.into_iter().map(spawn).collect(), verify_read).await
}

async fn summarize<R>(
    started: Instant,
    clients: Vec<JoinHandle<Result<Measured<R>>>>,
    verify: fn(&Sample<R>) -> Result<()>,
) -> Result<Value> {
    let mut all = Histogram::<u64>::new_with_max(LATENCY_MAX_US, 3)?;
    let mut samples = Vec::new();
    for client in clients {
        let (latencies, own) = client.await??;
        all.add(latencies)?;
        samples.extend(own);
    }
    let per_s = all.len() as f64 / started.elapsed().as_secs_f64();
    samples.iter().try_for_each(verify)?;
    let ms = |quantile| all.value_at_quantile(quantile) as f64 / 1_000.0;
    Ok(json!({
        "requests": all.len(), "per_s": per_s, "p50_ms": ms(0.5), "p99_ms": ms(0.99), "verified": samples.len(),
    }))
}

/// Each receipt needs a new checkpoint, because its write is newer than the last one.
async fn receipts(address: &str, write: &str, duration: Duration) -> Result<Value> {
    let (path, body, field, series) = match write {
        "put" => (
            "/v3/kv/put",
            r#"{"key":"cg=="}"#,
            "/header/revision",
            "revisions",
        ),
        "increment" => ("/increment", "", "/new_value", "increments"),
        other => bail!("unknown write {other}; use put or increment"),
    };
    let mut connection = Connection::open(address).await?;
    let (started, mut requests) = (Instant::now(), 0_u32);
    while started.elapsed() < duration {
        let written: Value = serde_json::from_slice(connection.call("POST", path, body).await?)?;
        let serial = written.pointer(field).context(field)?.to_string();
        let receipt = format!("/receipts/{series}/{}", serial.trim_matches('"'));
        connection.call("GET", &receipt, "").await?;
        requests += 1;
    }
    let per_s = f64::from(requests) / started.elapsed().as_secs_f64();
    Ok(json!({ "requests": requests, "per_s": per_s }))
}

/// One thread leaves the most CPU time to the servers.
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let [address, mode, argument, seconds] = &words[..] else {
        bail!(
            "usage: counter_load ADDRESS (advance|read CLIENTS | receipts put|increment) SECONDS"
        );
    };
    let duration = Duration::try_from_secs_f64(seconds.parse()?)?;
    let report = match mode.as_str() {
        "advance" => advances(address, argument.parse()?, duration).await?,
        "read" => reads(address, argument.parse()?, duration).await?,
        "receipts" => receipts(address, argument, duration).await?,
        other => bail!("unknown mode {other}; use advance, read or receipts"),
    };
    println!("{report}");
    Ok(())
}
