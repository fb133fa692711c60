//! `kv_load ENDPOINT fill|put|get CLIENTS FIRST_KEY END_KEY SECONDS` loads a server of etcd's API and prints its rate and
//! latencies as JSON. Each client has one request in flight. `fill` puts each key once. `put` and `get` (linearizable)
//! cycle through the keys for the given time. Any error ends the run.

use anyhow::{Result, bail, ensure};
use etcd_client::{Client, KvClient};
use hdrhistogram::Histogram;
use std::time::{Duration, Instant};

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

/// Scatters consecutive numbers over the keyspace. The factor is odd, so no two collide.
fn key(number: u64) -> String {
    format!("key/{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

async fn client(
    mut kv: KvClient,
    operation: Operation,
    numbers: impl Iterator<Item = u64>,
    until: Instant,
) -> Result<Histogram<u64>> {
    let mut latencies = Histogram::new_with_max(LATENCY_MAX_US, 3)?;
    for number in numbers {
        let (started, key) = (Instant::now(), key(number));
        if operation != Operation::Fill && started >= until {
            break;
        }
        let value = key.as_bytes().repeat(VALUE_LEN.div_ceil(key.len()));
        let value = &value[..VALUE_LEN];
        if operation == Operation::Get {
            let response = kv.get(key, None).await?;
            let found = response.kvs().first().map(|kv| kv.value());
            ensure!(found == Some(value), "key {number} has the wrong value");
        } else {
            kv.put(key, value, None).await?;
        }
        latencies.saturating_record(u64::try_from(started.elapsed().as_micros())?);
    }
    Ok(latencies)
}

/// One thread leaves the most CPU time to the servers.
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let [endpoint, operation, clients, first, end, seconds] = &words[..] else {
        bail!("usage: kv_load ENDPOINT fill|put|get CLIENTS FIRST_KEY END_KEY SECONDS");
    };
    let operation = match operation.as_str() {
        "fill" => Operation::Fill,
        "put" => Operation::Put,
        "get" => Operation::Get,
        other => bail!("unknown operation {other}; use fill, put or get"),
    };
    let (clients, first, end): (usize, u64, u64) = (clients.parse()?, first.parse()?, end.parse()?);
    let mut connections = Vec::new();
    for _ in 0..clients.div_ceil(CLIENTS_PER_CONNECTION) {
        connections.push(Client::connect([endpoint], None).await?.kv_client());
    }
    let started = Instant::now();
    let until = started + Duration::try_from_secs_f64(seconds.parse()?)?;
    let spawn = |n: usize| {
        let own = (first + n as u64..end).step_by(clients);
        let len = match operation {
            Operation::Fill => own.clone().count(),
            Operation::Put | Operation::Get => usize::MAX,
        };
        let kv = connections[n % connections.len()].clone();
        tokio::spawn(client(kv, operation, own.cycle().take(len), until))
    };
    let mut all = Histogram::<u64>::new_with_max(LATENCY_MAX_US, 3)?;
    for client in (0..clients).map(spawn).collect::<Vec<_>>() {
        all.add(client.await??)?;
    }
    let per_s = all.len() as f64 / started.elapsed().as_secs_f64();
    let ms = |quantile| all.value_at_quantile(quantile) as f64 / 1_000.0;
    let report = serde_json::json!({
        "requests": all.len(), "per_s": per_s, "p50_ms": ms(0.5), "p99_ms": ms(0.99), "max_ms": ms(1.0),
    });
    println!("{report}");
    Ok(())
}
