//! `synod bench`: measures the throughput and latency of increments, reads or trades.
//!
//! Each client has one connection and one request in flight. By default it sends the next request when the response
//! arrives (closed loop). With `--rate`, requests are scheduled and latency counts from the scheduled time (open loop),
//! which avoids coordinated omission. Responses have size and time limits, and a request that starts too late is counted
//! as left out, so a run always ends.

mod connection;
mod session;
mod trades;

use anyhow::{Context, bail, ensure};
use connection::{answer, connect};
use hdrhistogram::Histogram;
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{AUTHORIZATION, HOST};
use hyper::{Method, Request, StatusCode};
use serde_json::{Value, json};
use session::Session;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use synod_api::client::{Client, ErrorKind};
use synod_api::types::ProblemDetails;
use synod_command::parse::with_scheme;
use synod_command::progress::Progress;
use synod_command::runtime::spawn;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};
use trades::Trades;

/// Reads in every ten requests of the `mixed` workload.
const READS_OF_TEN: u64 = 9;
/// Longer latencies than this are counted as this.
const LATENCY_MAX_US: u64 = 60_000_000;
/// A node answers within 30 s, or says that it does not know.
const ANSWER_MAX: Duration = Duration::from_secs(35);
const ANSWER_LEN_MAX: usize = 4 << 20;
/// With `--rate`: what is late is still begun until so many times the whole duration have gone.
const OVERTIME: u32 = 2;
const AFTER_REFUSAL: Duration = Duration::from_millis(10);
/// The cause under `refused` for each client that could not go on.
pub const LEADER_GONE: &str = "the leader accepts no connections, so the run ended early";
const SECOND: Duration = Duration::from_secs(1);

pub struct Options<'a> {
    pub workload: Workload,
    /// The API of any node, or a list of them.
    pub url: &'a str,
    pub token: Option<String>,
    pub clients: u64,
    pub duration: Duration,
    /// Requests per second. `None` selects a closed loop.
    pub rate: Option<u64>,
    /// The run ends early after this many requests.
    pub requests: Option<u64>,
}

pub enum Workload {
    Counter,
    Sessions,
    Read,
    Mixed,
    /// With `list`, each request offers that many trades.
    Trades {
        list: Option<u64>,
    },
}

#[derive(PartialEq, Eq)]
enum What {
    Counter,
    Sessions,
    Read,
    Mixed,
    Trades(Trades),
}

struct Plan {
    what: What,
    host: String,
    token: Option<String>,
    clients: u64,
    lasts: Duration,
    /// Requests a second; none = closed loop.
    rate: Option<u64>,
    /// The run ends early after this many requests.
    requests: u64,
}

impl Plan {
    fn request(
        &self,
        method: Method,
        path: &str,
        body: Full<Bytes>,
    ) -> anyhow::Result<Request<Full<Bytes>>> {
        let mut request = Request::builder().method(method).uri(path);
        if let Some(token) = &self.token {
            request = request.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        Ok(request.header(HOST, &self.host).body(body)?)
    }
}

/// Runs the benchmark, and returns its measurements.
pub fn run(options: Options<'_>, progress: Progress) -> anyhow::Result<Value> {
    // The nodes may share this machine, and idle threads that steal work cost CPU time.
    let threads = std::thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(2));
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(threads).enable_all().build()?;
    runtime.block_on(async {
        progress.say("looking for the leader");
        let mut host = Err(anyhow::anyhow!("--url is empty. Pass HOST:PORT."));
        for url in synod_input::list(options.url) {
            if host.is_err() {
                host = leader(url, options.token.as_deref()).await;
            }
        }
        let host = host?;
        let plan = Plan {
            what: match options.workload {
                Workload::Counter => What::Counter,
                Workload::Sessions => What::Sessions,
                Workload::Read => What::Read,
                Workload::Mixed => What::Mixed,
                Workload::Trades { list } => What::Trades(Trades::new(partner(&host).await?, list)),
            },
            host,
            token: options.token,
            clients: options.clients,
            lasts: options.duration,
            rate: options.rate,
            requests: options.requests.unwrap_or(u64::MAX),
        };
        drive(plan, &progress).await
    })
}

/// The `HOST:PORT` of a URL. The scheme may be left out.
fn host(url: &str) -> anyhow::Result<String> {
    let text = with_scheme(&synod_input::word(url), "http");
    let host = text
        .strip_prefix("http://")
        .unwrap_or(&text)
        .trim_end_matches('/');
    ensure!(
        !host.is_empty() && !host.contains('/'),
        "Cannot benchmark {url:?}. synod bench supports plain HTTP only: pass --url http://HOST:PORT."
    );
    Ok(host.to_owned())
}

fn api(host: &str) -> anyhow::Result<Client> {
    Ok(Client::new(format!("http://{host}").parse()?)?.with_timeout(ANSWER_MAX))
}

fn cannot_connect(host: &str) -> String {
    format!("cannot connect to {host} (start a node, or pass --url)")
}

/// The leader's `HOST:PORT`, according to the node at `url`.
async fn leader(url: &str, token: Option<&str>) -> anyhow::Result<String> {
    let mut asked = host(url)?;
    for _ in 0..3 {
        let mut node = api(&asked)?;
        match node.status().await {
            Ok(status) if status.is_leader => return Ok(asked),
            Err(why) if matches!(why.kind, ErrorKind::Connect(_)) => {
                bail!("{}: {}", cannot_connect(&asked), why.cause)
            }
            status => drop(status?),
        }
        if let Some(token) = token {
            node = node.with_authorization(format!("Bearer {token}"));
        }
        // A follower rejects the increment and names the leader.
        let refusal = node.send(Method::POST, "/increment", "").await?;
        let Some(url) = ProblemDetails::from(&refusal)
            .leader
            .and_then(|leader| leader.url)
        else {
            bail!(
                "The node at {asked} did not name a leader. Try again after an election. It responded: {}",
                String::from_utf8_lossy(refusal.body())
            );
        };
        // a member says itself where it is, and may name anybody
        ensure!(
            token.is_none(),
            "The node at {asked} is not the leader, and points to {url:?}. --http-token is sent only to --url, so pass \
             the leader's URL."
        );
        asked = host(&url)?;
    }
    bail!("The leader keeps changing. Wait until the cluster is stable, then try again.")
}

/// A live peer to trade with.
async fn partner(host: &str) -> anyhow::Result<u64> {
    let members = api(host)?.members().await?.members;
    let other = members.iter().find(|member| member.state == "ALIVE");
    let token = other.map(|member| member.token_id);
    token.with_context(|| {
        format!("The node at {host} has no live peer to trade with. Start a second node.")
    })
}

struct Load {
    plan: Plan,
    started: Instant,
    begun: AtomicU64,
    settled: AtomicU64,
    /// One for all: four thousand histograms would take half a gigabyte.
    tally: Mutex<Tally>,
}

struct Tally {
    latencies: Histogram<u64>,
    refused: BTreeMap<String, u64>,
}

impl Load {
    fn new(plan: Plan) -> anyhow::Result<Self> {
        Ok(Self {
            plan,
            started: Instant::now(),
            begun: AtomicU64::new(0),
            settled: AtomicU64::new(0),
            tally: Mutex::new(Tally {
                latencies: Histogram::new_with_max(LATENCY_MAX_US, 3)?,
                refused: BTreeMap::new(),
            }),
        })
    }

    /// The number and start time of the next request. `None` ends the run.
    fn next(&self, now: Instant) -> Option<(u64, Instant)> {
        let lasts = self.plan.lasts;
        if now >= self.started + lasts * OVERTIME {
            return None;
        }
        let number = self.begun.fetch_add(1, Ordering::Relaxed);
        let due = match self.plan.rate {
            None => now,
            Some(rate) => self.started + Duration::from_secs_f64(number as f64 / rate as f64),
        };
        (due < self.started + lasts && number < self.plan.requests).then_some((number, due))
    }

    /// Requests that had their time and were never begun.
    fn left_out(&self) -> u64 {
        let appointed = self.plan.rate.unwrap_or(0) * self.plan.lasts.as_secs();
        appointed
            .min(self.plan.requests)
            .saturating_sub(self.begun.load(Ordering::Relaxed))
    }

    /// The data stays valid after a panic.
    fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn request(&self, number: u64) -> anyhow::Result<Request<Full<Bytes>>> {
        let post = |path, body| self.plan.request(Method::POST, path, body);
        let path = "/counter?consistency=linearizable";
        let read = || self.plan.request(Method::GET, path, Full::default());
        match &self.plan.what {
            What::Mixed if number % 10 < READS_OF_TEN => read(),
            What::Read => read(),
            What::Counter | What::Sessions | What::Mixed => post("/increment", Full::default()),
            What::Trades(trades) => post("/trades", Full::from(trades.body(number))),
        }
    }

    /// Returns why the request failed. A list fails if any of its trades has not settled.
    fn check(&self, status: StatusCode, body: &[u8]) -> Result<(), String> {
        if status != StatusCode::OK {
            return Err(status.to_string());
        }
        let What::Trades(trades) = &self.plan.what else {
            return Ok(());
        };
        let (settled, outcome) = trades.settled(body);
        self.settled.fetch_add(settled, Ordering::Relaxed);
        outcome
    }
}

async fn client(load: Arc<Load>) -> anyhow::Result<()> {
    let mut connection = connect(&load.plan.host).await?;
    let mut session = None;
    if load.plan.what == What::Sessions {
        session = Some(Session::open(&load.plan, &mut connection).await?);
    }
    while let Some((number, due)) = load.next(Instant::now()) {
        // a timer rounds up to its next millisecond
        if due > Instant::now() {
            sleep_until(due).await;
        }
        let mut request = load.request(number)?;
        if let Some(session) = &session {
            session.label(&mut request);
        }
        let response = answer(&mut connection, request).await;
        let refusal = match response.map(|(status, body)| load.check(status, &body)) {
            Ok(Ok(())) => {
                let took = u64::try_from(due.elapsed().as_micros()).unwrap_or(u64::MAX);
                let took = took.clamp(1, LATENCY_MAX_US);
                load.tally().latencies.record(took)?;
                if let Some(session) = &mut session {
                    session.sequence += 1;
                }
                continue;
            }
            Ok(Err(why)) => why,
            Err(why) => match connect(&load.plan.host).await {
                Ok(new) => {
                    connection = new;
                    why.to_string()
                }
                // The figures up to here are still worth showing.
                Err(_) => {
                    *load
                        .tally()
                        .refused
                        .entry(LEADER_GONE.to_owned())
                        .or_default() += 1;
                    return Ok(());
                }
            },
        };
        *load.tally().refused.entry(refusal).or_default() += 1;
        sleep(AFTER_REFUSAL).await;
    }
    if let Some(session) = session {
        session.close(&load.plan, &mut connection).await?;
    }
    Ok(())
}

async fn ended(clients: Vec<JoinHandle<anyhow::Result<()>>>) -> anyhow::Result<()> {
    for client in clients {
        client.await??;
    }
    Ok(())
}

/// Shows the elapsed seconds until it is dropped.
async fn watched(load: &Load, progress: &Progress) {
    let (plan, lasts) = (&load.plan, load.plan.lasts);
    loop {
        let second = load.started.elapsed().min(lasts).as_secs();
        let what = format!("seconds; {} clients on {}", plan.clients, plan.host);
        progress.step(second, lasts.as_secs(), &what);
        sleep(SECOND).await;
    }
}

async fn drive(plan: Plan, progress: &Progress) -> anyhow::Result<Value> {
    let clients = plan.clients;
    let load = Arc::new(Load::new(plan)?);
    let running: Vec<_> = (0..clients)
        .map(|_| spawn(client(Arc::clone(&load))))
        .collect();
    tokio::select! {
        ended = ended(running) => ended?,
        () = watched(&load, progress) => unreachable!("it goes on until the clients have ended"),
    }
    let seconds = load.started.elapsed().as_secs_f64();
    let left_out = load.left_out();
    let tally = load.tally();
    let Tally { latencies, refused } = &*tally;
    ensure!(
        !latencies.is_empty(),
        "No request succeeded. Failures by cause: {refused:?}"
    );
    let ms = |quantile| latencies.value_at_quantile(quantile) as f64 / 1_000.0;
    let mut told = json!({
        "clients": clients, "seconds": (seconds * 10.0).round() / 10.0, "answers": latencies.len(),
        "per_s": (latencies.len() as f64 / seconds).round(),
        "p50_ms": ms(0.5), "p90_ms": ms(0.9), "p99_ms": ms(0.99), "p999_ms": ms(0.999), "max_ms": ms(1.0),
        "refused": refused, "left_out": left_out,
    });
    if matches!(load.plan.what, What::Trades(_)) {
        let settled = load.settled.load(Ordering::Relaxed);
        told["trades"] = json!(settled);
        told["trades_per_s"] = json!((settled as f64 / seconds).round());
    }
    Ok(told)
}

#[cfg(test)]
mod tests;
