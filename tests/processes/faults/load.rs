//! Clients that read and write with unique idempotency keys, and a check that their history is linearizable.

use crate::support::{World, client, eventually};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

pub const SOON: Duration = Duration::from_secs(60);
const WRITERS: usize = 4;
/// Between two tries of a client that nobody serves.
const RETRY: Duration = Duration::from_millis(5);

/// One order and its end: it was asked for under one key until somebody answered.
#[derive(Clone, Copy)]
pub struct Write {
    /// For the first time.
    pub wished: Instant,
    /// For the last time.
    pub asked: Instant,
    pub told: Instant,
    pub value: u64,
    /// It had counted before the request that was answered.
    pub hit: bool,
}

/// A fresh read.
#[derive(Clone, Copy)]
pub struct Read {
    asked: Instant,
    told: Instant,
    value: u64,
}

/// What clients saw.
#[derive(Clone, Default)]
pub struct Seen {
    pub writes: Vec<Write>,
    pub reads: Vec<Read>,
}

/// One request at a time each, until they are stopped.
pub struct Load {
    seen: Arc<Mutex<Seen>>,
    stop: Arc<AtomicBool>,
    clients: Vec<tokio::task::JoinHandle<()>>,
}

impl Load {
    pub fn start(world: &World, readers: usize) -> Self {
        let (seen, stop) = (Arc::<Mutex<Seen>>::default(), Arc::<AtomicBool>::default());
        let ports: Vec<u16> = world.nodes.iter().map(|node| node.http).collect();
        let all = |first| (Arc::clone(&seen), Arc::clone(&stop), ports.clone(), first);
        let writers = (0..WRITERS).map(|first| tokio::spawn(write(all(first))));
        let readers = (0..readers).map(|first| tokio::spawn(read(all(first))));
        let clients = writers.chain(readers).collect();
        Self {
            seen,
            stop,
            clients,
        }
    }

    /// The first that was asked for and answered after this moment.
    pub fn first_after(&self, moment: Instant) -> Option<Write> {
        let seen = lock(&self.seen);
        let after = seen.writes.iter().rev();
        let after = after.take_while(|one| one.told > moment);
        after.filter(|one| one.asked > moment).last().copied()
    }

    pub async fn end(self) -> Result<Seen> {
        self.stop.store(true, Ordering::Relaxed);
        for client in self.clients {
            client.await?;
        }
        Ok(lock(&self.seen).clone())
    }
}

fn lock(seen: &Mutex<Seen>) -> MutexGuard<'_, Seen> {
    seen.lock().unwrap_or_else(PoisonError::into_inner)
}

type Client = (Arc<Mutex<Seen>>, Arc<AtomicBool>, Vec<u16>, usize);

async fn write((seen, stop, ports, first): Client) {
    let (client, mut at) = (client(), first % ports.len());
    for number in 0.. {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        let (wished, key) = (Instant::now(), format!("{first} {number}"));
        let one = loop {
            let asked = Instant::now();
            let url = format!("http://127.0.0.1:{}/increment", ports[at]);
            let request = client.post(url).header("idempotency-key", &key);
            let answer = async {
                let answer = request.send().await?;
                let hit = answer.headers().contains_key("idempotency-hit");
                anyhow::Ok((hit, answer.json::<Value>().await?))
            };
            if let Ok((hit, body)) = answer.await
                && let Some(value) = body["new_value"].as_u64()
            {
                break Write {
                    wished,
                    asked,
                    told: Instant::now(),
                    value,
                    hit,
                };
            }
            at = (at + 1) % ports.len();
            tokio::time::sleep(RETRY).await;
        };
        lock(&seen).writes.push(one);
    }
}

async fn read((seen, stop, ports, first): Client) {
    let (client, mut at) = (client(), first);
    while !stop.load(Ordering::Relaxed) {
        at = (at + 1) % ports.len();
        let port = ports[at];
        let url = format!("http://127.0.0.1:{port}/counter?consistency=linearizable");
        let asked = Instant::now();
        let answer = async { client.get(url).send().await?.json::<Value>().await };
        let value = answer.await.ok().and_then(|body| body["value"].as_u64());
        if let Some(value) = value {
            lock(&seen).reads.push(Read {
                asked,
                told: Instant::now(),
                value,
            });
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Increments have values of their own, so the values are the order, and a read stands behind the increment whose value it saw. That order is one that
/// clients can have seen if nobody who was answered stands behind somebody who began later (linearizability of a counter).
fn in_order(seen: &Seen) -> Result<()> {
    let writes = seen.writes.iter();
    let writes = writes.map(|one| (one.wished, one.told, 2 * one.value));
    let reads = seen.reads.iter();
    let reads = reads.map(|one| (one.asked, one.told, 2 * one.value + 1));
    let mut by_begin: Vec<(Instant, Instant, u64)> = writes.chain(reads).collect();
    let mut by_end = by_begin.clone();
    by_begin.sort_by_key(|(begin, ..)| *begin);
    by_end.sort_by_key(|(_, end, _)| *end);
    let (mut ended, mut highest) = (by_end.iter().peekable(), 0);
    for (begin, _, place) in by_begin {
        while let Some((_, _, before)) = ended.next_if(|(_, end, _)| *end < begin) {
            highest = highest.max(*before);
        }
        let what = if place % 2 == 0 { "written" } else { "read" };
        ensure!(
            place >= highest,
            "{} {what} after {} was told",
            place / 2,
            highest / 2
        );
    }
    Ok(())
}

/// One leader a term, the same terms everywhere, and every order once in one log, in an order that fits what the clients saw.
pub async fn check_agreement(world: &World, seen: &Seen) -> Result<u64> {
    let values: BTreeSet<u64> = seen.writes.iter().map(|one| one.value).collect();
    let highest = seen.writes.len() as u64;
    ensure!(
        values == (1..=highest).collect(),
        "{highest} wishes have {} values up to {:?}",
        values.len(),
        values.last()
    );
    in_order(seen)?;
    one_officer_a_term(world)?;
    one_root(world).await?;
    let (mut terms, mut counted) = (BTreeMap::new(), 0);
    for node in world.running() {
        let value = eventually(SOON, "the log is applied", async || {
            let counter = world.get(node.id, "/counter").await?;
            let value = counter["value"].as_u64().context("value")?;
            ensure!(value == highest, "node {}: {value} of {highest}", node.id);
            Ok(value)
        })
        .await?;
        counted = counted.max(value);
        let status = world.status(node.id).await?;
        ensure!(
            status["unasked_elections"] == 0,
            "node {} elected by itself",
            node.id
        );
        for term in status["log_terms"].as_array().context("log_terms")? {
            let (number, leader) = (term["term"].as_u64(), term["leader"].as_u64());
            let known = *terms.entry(number).or_insert(leader);
            ensure!(known == leader, "term {number:?}: {known:?} and {leader:?}");
        }
    }
    Ok(counted)
}

/// Whoever takes an office says so. Equal logs name one leader for each term even if two have believed that they lead.
fn one_officer_a_term(world: &World) -> Result<()> {
    let mut officers = BTreeMap::new();
    for node in world.running() {
        let log = std::fs::read_to_string(&node.log)?;
        let reported = log.split("COORDINATOR for term ").skip(1);
        for term in reported.filter_map(|rest| rest.split_whitespace().next()) {
            let first = *officers.entry(term.to_owned()).or_insert(node.id);
            ensure!(
                first == node.id,
                "nodes {first} and {} took the office of term {term}",
                node.id
            );
        }
    }
    ensure!(!officers.is_empty(), "nobody said that it leads");
    Ok(())
}

/// Logs that are equal, entry for entry.
async fn one_root(world: &World) -> Result<()> {
    eventually(SOON, "one root everywhere", async || {
        let mut roots = BTreeSet::new();
        for node in world.running() {
            let status = world.status(node.id).await?;
            roots.insert(status["log"]["root"].to_string());
        }
        ensure!(roots.len() == 1, "{roots:?}");
        Ok(())
    })
    .await
}
