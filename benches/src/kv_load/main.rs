//! Loads servers of etcd's API and prints the rate and latencies as JSON. See [`USAGE`].
//!
//! Each client has its own keys and one request in flight. A refused request is counted apart, and a wrong answer ends
//! the run.

mod data;
mod delay;
mod grpc;
mod pb;
mod responder;
mod watchers;

use anyhow::{Result, bail, ensure};
use hdrhistogram::Histogram;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;
use watchers::{WATCHERS, Watchers};

const USAGE: &str = "usage: kv_load ENDPOINTS OPERATION CLIENTS FIRST_KEY END_KEY LENGTH VALUE_BYTES
       kv_load delay MILLISECONDS

ENDPOINTS is a list with commas, or - for a responder in this process that does no work. LENGTH is in seconds, or a
number of requests such as 5000x. The operations are:
  fill       puts each key once
  put        puts the keys in turn
  stock-put  the same with the etcd-client crate
  get        linearizable reads of filled keys
  list       linearizable reads of all filled keys at once
  swap       compares a key's revision and puts it; the keys must not exist at first
  watch      puts a key, and waits until 1,000 watchers have the event; it counts events

KV_LOAD_CA names the PEM file of the CA for https:// endpoints, and KV_LOAD_TOKEN is the token of a login.
`delay` returns each packet of the TUN device on its standard input after that time.";
/// etcd's own benchmark shares connections too.
const CLIENTS_PER_CONNECTION: usize = 16;
const LATENCY_MAX_US: u64 = 60_000_000;

#[derive(Clone)]
enum Client {
    Put(grpc::Client),
    StockPut(Box<etcd_client::KvClient>),
    Get(grpc::Client),
    /// With the number of keys.
    List(grpc::Client, usize),
    /// With the revision of each key.
    Swap(grpc::Client, HashMap<u64, Revision>),
    Watch(grpc::Client, Arc<Watchers>),
}

impl Client {
    async fn connect(
        operation: &str,
        endpoint: &str,
        keys: usize,
        watchers: Option<Arc<Watchers>>,
    ) -> Result<Self> {
        let connecting = grpc::Client::connect(endpoint);
        Ok(match (operation, watchers) {
            (_, Some(watchers)) => Self::Watch(connecting.await?, watchers),
            ("fill" | "put", _) => Self::Put(connecting.await?),
            ("get", _) => Self::Get(connecting.await?),
            ("list", _) => Self::List(connecting.await?, keys),
            ("swap", _) => Self::Swap(connecting.await?, HashMap::new()),
            ("stock-put", _) => Self::StockPut(
                etcd_client::Client::connect([endpoint], None)
                    .await?
                    .kv_client()
                    .into(),
            ),
            _ => bail!(USAGE),
        })
    }

    /// Returns whether the server did it.
    async fn request(&mut self, number: u64, value_len: usize) -> Result<bool> {
        let key = data::key(number);
        let mut put = pb::KeyRequest {
            value: data::value_of(&key, value_len),
            key,
        };
        match self {
            Self::Put(client) => return Ok(client.call::<()>(pb::PUT, &put).await?.is_some()),
            Self::StockPut(client) => {
                return Ok(client.put(put.key, put.value, None).await.is_ok());
            }
            Self::Get(client) => {
                let value = std::mem::take(&mut put.value);
                let Some(pb::KeyResponse { kvs }) = client.call(pb::RANGE, &put).await? else {
                    return Ok(false);
                };
                ensure!(
                    matches!(&kvs[..], [kv] if kv.value == value),
                    "key {number} has the wrong value"
                );
            }
            Self::List(client, keys) => {
                let Some(pb::KeyResponse { kvs }) = client.call(pb::RANGE, &data::range()).await?
                else {
                    return Ok(false);
                };
                ensure!(
                    kvs.len() == *keys && kvs.iter().all(|kv| kv.value.len() == value_len),
                    "the list is incomplete"
                );
            }
            Self::Swap(client, revisions) => {
                return revisions.entry(number).or_default().swap(client, put).await;
            }
            Self::Watch(client, watchers) => {
                let Some(()) = client.call(pb::PUT, &put).await? else {
                    return Ok(false);
                };
                watchers.delivered(&put.key).await?;
            }
        }
        Ok(true)
    }

    /// Returns the latency of each request, or `None` if it was refused.
    async fn run(
        mut self,
        numbers: impl Iterator<Item = u64>,
        value_len: usize,
    ) -> Result<Vec<Option<Duration>>> {
        let mut latencies = Vec::new();
        for number in numbers {
            let started = Instant::now();
            latencies.push(
                self.request(number, value_len)
                    .await?
                    .then(|| started.elapsed()),
            );
        }
        Ok(latencies)
    }
}

/// What a client knows of a key's last revision.
#[derive(Clone, Default)]
struct Revision {
    number: i64,
    /// Whether a swap from this revision was refused. One that timed out may still take effect.
    is_in_doubt: bool,
}

impl Revision {
    /// Puts the key if it still has this revision, and returns whether the server did it.
    async fn swap(&mut self, client: &mut grpc::Client, put: pb::KeyRequest) -> Result<bool> {
        let key = put.key.clone();
        let compare = pb::Compare {
            target: pb::MOD_REVISION,
            key: key.clone(),
            mod_revision: self.number,
        };
        let txn = pb::TxnRequest {
            compare,
            success: pb::RequestOp { put },
        };
        let Some(pb::TxnResponse { header, succeeded }) = client.call(pb::TXN, &txn).await? else {
            self.is_in_doubt = true;
            return Ok(false);
        };
        if succeeded {
            (self.number, self.is_in_doubt) = (header.revision, false);
            return Ok(true);
        }
        ensure!(self.is_in_doubt, "key {key:?} has the wrong revision");
        let get = pb::KeyRequest {
            key,
            ..Default::default()
        };
        if let Some(pb::KeyResponse { kvs }) = client.call(pb::RANGE, &get).await? {
            let found = kvs.first().map_or(0, |kv| kv.mod_revision);
            ensure!(
                found > self.number,
                "key {:?} has the wrong revision",
                get.key
            );
            (self.number, self.is_in_doubt) = (found, false);
        }
        Ok(false)
    }
}

/// When a client stops.
#[derive(Clone, Copy)]
enum Length {
    EachKeyOnce,
    Requests(usize),
    Time(Duration),
}

impl Length {
    fn parse(operation: &str, text: &str, clients: usize) -> Result<Self> {
        Ok(match (operation, text.strip_suffix('x')) {
            ("fill", _) => Self::EachKeyOnce,
            (_, Some(all)) => Self::Requests(all.parse::<usize>()?.div_ceil(clients)),
            (_, None) => Self::Time(Duration::try_from_secs_f64(text.parse()?)?),
        })
    }

    /// The key of each request of a client with these keys.
    fn numbers(
        self,
        own: impl Iterator<Item = u64> + Clone,
        started: Instant,
    ) -> impl Iterator<Item = u64> {
        let (len, time) = match self {
            Self::EachKeyOnce => (own.clone().count(), Duration::MAX),
            Self::Requests(len) => (len, Duration::MAX),
            Self::Time(time) => (usize::MAX, time),
        };
        own.cycle()
            .take(len)
            .take_while(move |_| started.elapsed() < time)
    }
}

/// The clock ticks of all cores since boot: those without work, and all.
fn ticks() -> Result<(f64, f64)> {
    let stat = std::fs::read_to_string("/proc/stat")?;
    // user, nice, system, idle, iowait, irq, softirq and steal
    let fields = stat.split_whitespace().skip(1).take(8).map(str::parse);
    let ticks: Vec<f64> = fields.collect::<Result<_, _>>()?;
    Ok((ticks[3] + ticks[4], ticks.iter().sum()))
}

/// One thread leaves the most CPU time to the servers.
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    if let [command, ms] = &words[..]
        && command == "delay"
    {
        return delay::run(Duration::from_millis(ms.parse()?));
    }
    let [endpoints, operation, clients, first, end, length, value_len] = &words[..] else {
        bail!(USAGE);
    };
    let (clients, value_len): (usize, usize) = (clients.parse()?, value_len.parse()?);
    let (first, end): (u64, u64) = (first.parse()?, end.parse()?);
    let endpoints = match endpoints.as_str() {
        "-" => &responder::start(first..end, value_len)?,
        _ => endpoints,
    };
    let endpoints = Vec::from_iter(endpoints.split(','));
    let (watchers, per_request) = match operation.as_str() {
        "watch" => (
            Some(Watchers::start(&endpoints, first..end).await?),
            WATCHERS,
        ),
        _ => (None, 1),
    };
    let (keys, mut connections) = ((first..end).count(), Vec::new());
    for endpoint in endpoints.repeat(clients.div_ceil(CLIENTS_PER_CONNECTION * endpoints.len())) {
        connections.push(Client::connect(operation, endpoint, keys, watchers.clone()).await?);
    }
    let length = Length::parse(operation, length, clients)?;
    let (before, started) = (ticks()?, Instant::now());
    let spawn = |n: usize| {
        let numbers = length.numbers((first + n as u64..end).step_by(clients), started);
        tokio::spawn(
            connections[n % connections.len()]
                .clone()
                .run(numbers, value_len),
        )
    };
    let tasks = (0..clients).map(spawn).collect();
    let report = report(tasks, per_request, before, started).await?;
    println!("{report}");
    Ok(())
}

/// Waits for the clients. `before` is the result of [`ticks`] at their start.
async fn report(
    clients: Vec<JoinHandle<Result<Vec<Option<Duration>>>>>,
    per_request: u32,
    before: (f64, f64),
    started: Instant,
) -> Result<serde_json::Value> {
    let (mut served, mut refused) = (Histogram::<u64>::new_with_max(LATENCY_MAX_US, 3)?, 0);
    for client in clients {
        for latency in client.await?? {
            match latency {
                Some(latency) => served.saturating_record(u64::try_from(latency.as_micros())?),
                None => refused += 1,
            }
        }
    }
    let after = ticks()?;
    let requests = served.len() * u64::from(per_request);
    let per_s = requests as f64 / started.elapsed().as_secs_f64();
    let ms = |quantile| served.value_at_quantile(quantile) as f64 / 1_000.0;
    Ok(serde_json::json!({
        "requests": requests, "refused": refused, "per_s": per_s,
        "p50_ms": ms(0.5), "p99_ms": ms(0.99), "max_ms": ms(1.0),
        "idle_percent": 100.0 * (after.0 - before.0) / (after.1 - before.1).max(1.0),
    }))
}
