//! Loads a server of etcd's API and prints its rate and latencies as JSON. See [`USAGE`].
//!
//! Each client has one request in flight. `fill` puts each key once. `put` and `get` (linearizable) cycle through the keys
//! for the given time. Any error ends the run. `ceiling` measures the client: it is `put` against a responder that does no
//! work, on a second thread of this process, and ignores ENDPOINT.

mod grpc;

use anyhow::{Result, bail, ensure};
use hdrhistogram::Histogram;
use std::time::{Duration, Instant};

const USAGE: &str = "usage: kv_load ENDPOINT fill|put|get|ceiling CLIENTS FIRST_KEY END_KEY SECONDS \
    [h2|etcd-client [CONNECTIONS]]";
/// etcd's own benchmark shares connections too.
const CLIENTS_PER_CONNECTION: usize = 16;
const VALUE_LEN: usize = 256;
const LATENCY_MAX_US: u64 = 60_000_000;

#[derive(Clone, Copy, PartialEq)]
enum Operation {
    Fill,
    Put,
    Get,
}

#[derive(Clone)]
enum Connection {
    H2(Box<grpc::Client>),
    /// The unmodified `etcd-client` crate, as an application would use it.
    EtcdClient(Box<etcd_client::KvClient>),
}

impl Connection {
    async fn open(library: &str, endpoint: &str) -> Result<Self> {
        Ok(match library {
            "h2" => Self::H2(grpc::Client::connect(endpoint).await?.into()),
            "etcd-client" => {
                let client = etcd_client::Client::connect([endpoint], None).await?;
                Self::EtcdClient(client.kv_client().into())
            }
            other => bail!("unknown library {other}; use h2 or etcd-client"),
        })
    }

    async fn put(&mut self, key: Vec<u8>, value: Vec<u8>) -> Result<()> {
        match self {
            Self::H2(client) => client.put(key, value).await,
            Self::EtcdClient(client) => Ok(client.put(key, value, None).await.map(drop)?),
        }
    }

    async fn get(&mut self, key: Vec<u8>) -> Result<Option<Vec<u8>>> {
        match self {
            Self::H2(client) => client.get(key).await,
            Self::EtcdClient(client) => {
                let response = client.get(key, None).await?;
                Ok(response.kvs().first().map(|kv| kv.value().to_vec()))
            }
        }
    }
}

/// Scatters consecutive numbers over the keyspace. The factor is odd, so no two collide.
fn key(number: u64) -> Vec<u8> {
    format!("key/{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15)).into_bytes()
}

/// Returns the latency of each request in microseconds.
async fn client(
    mut connection: Connection,
    operation: Operation,
    numbers: impl Iterator<Item = u64>,
    until: Instant,
) -> Result<Vec<u64>> {
    let mut latencies = Vec::new();
    for number in numbers {
        let (started, key) = (Instant::now(), key(number));
        if operation != Operation::Fill && started >= until {
            break;
        }
        let mut value = key.repeat(VALUE_LEN.div_ceil(key.len()));
        value.truncate(VALUE_LEN);
        if operation == Operation::Get {
            let found = connection.get(key).await?;
            ensure!(found == Some(value), "key {number} has the wrong value");
        } else {
            connection.put(key, value).await?;
        }
        latencies.push(u64::try_from(started.elapsed().as_micros())?);
    }
    Ok(latencies)
}

/// Returns the responder's endpoint.
fn start_responder() -> Result<String> {
    let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
    let endpoint = format!("http://{}", listener.local_addr()?);
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_io().build()?;
    std::thread::spawn(move || runtime.block_on(grpc::respond(listener)));
    Ok(endpoint)
}

/// One thread leaves the most CPU time to the servers.
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let [
        endpoint,
        operation,
        clients,
        first,
        end,
        seconds,
        options @ ..,
    ] = &words[..]
    else {
        bail!(USAGE);
    };
    let (clients, first, end): (usize, u64, u64) = (clients.parse()?, first.parse()?, end.parse()?);
    let library = options.first().map_or("h2", String::as_str);
    let connection_count = match options {
        [] | [_] => clients.div_ceil(CLIENTS_PER_CONNECTION),
        [_, count] => count.parse()?,
        _ => bail!(USAGE),
    };
    ensure!(connection_count > 0, "use at least one connection");
    let (operation, endpoint) = match operation.as_str() {
        "fill" => (Operation::Fill, endpoint.clone()),
        "put" => (Operation::Put, endpoint.clone()),
        "get" => (Operation::Get, endpoint.clone()),
        "ceiling" => (Operation::Put, start_responder()?),
        other => bail!("unknown operation {other}; use fill, put, get or ceiling"),
    };
    let mut connections = Vec::new();
    for _ in 0..connection_count {
        connections.push(Connection::open(library, &endpoint).await?);
    }
    let started = Instant::now();
    let until = started + Duration::try_from_secs_f64(seconds.parse()?)?;
    let spawn = |n: usize| {
        let own = (first + n as u64..end).step_by(clients);
        let len = match operation {
            Operation::Fill => own.clone().count(),
            Operation::Put | Operation::Get => usize::MAX,
        };
        let connection = connections[n % connections.len()].clone();
        tokio::spawn(client(connection, operation, own.cycle().take(len), until))
    };
    let mut all = Histogram::<u64>::new_with_max(LATENCY_MAX_US, 3)?;
    for client in (0..clients).map(spawn).collect::<Vec<_>>() {
        for latency in client.await?? {
            all.saturating_record(latency);
        }
    }
    let per_s = all.len() as f64 / started.elapsed().as_secs_f64();
    let ms = |quantile| all.value_at_quantile(quantile) as f64 / 1_000.0;
    let report = serde_json::json!({
        "requests": all.len(), "per_s": per_s, "p50_ms": ms(0.5), "p99_ms": ms(0.99), "max_ms": ms(1.0),
    });
    println!("{report}");
    Ok(())
}
