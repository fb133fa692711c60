//! Clients and watchers use every node while nodes are partitioned, paused and killed. Their history is then checked.

use super::TIMEOUT;
use super::client::{self, Endpoint, Method, PROTOCOLS, Protocol, base64, list, number};
use super::linearizability::{self, Action, Call, Event, Outcome, State, Verdict};
use crate::faults::{cluster_on_switch, cut};
use crate::support::class::Class;
use crate::support::switch::TestRng;
use crate::support::{eventually, turn_alone};
use ::base64::Engine as _;
use anyhow::{Context, Result, bail, ensure};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const NODES: [u64; 3] = [2, 3, 4];
const OPTIONS: [&str; 3] = ["--no-preempt", "--snapshot-after=4", "--kv-retention=off"];
const KEYS: u32 = 6;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const THINK_TIME: Duration = Duration::from_millis(10);
const BACKOFF: Duration = Duration::from_millis(100);
/// The cluster must acknowledge this many changes during each fault, and again after it.
const CHANGES_PER_PHASE: usize = 50;
/// A fault is repeated if it replaced no leader, which happens if the leader changed just before it.
const REPEATS_MAX: u32 = 4;
/// A roaming watcher moves to the next node after this many responses, or after this much silence.
const ROAM_RESPONSES: usize = 20;
const ROAM_SILENCE: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// The node reaches nobody.
    Isolate,
    /// The node reaches the chain, but not its peers.
    CutPeers,
    Pause,
    Kill,
}

/// What the clients, the watchers and the faults share.
#[derive(Default)]
struct Run {
    endpoints: BTreeMap<u64, Endpoint>,
    history: Mutex<Vec<Call>>,
    clock: AtomicI64,
    last_value: AtomicU64,
    changes: AtomicU64,
    /// The highest term in a response.
    term: AtomicI64,
    is_stopping: AtomicBool,
    /// The revision at which watchers stop, or 0 before it is known.
    last_revision: AtomicI64,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn histories_are_linearizable_and_watches_complete_under_partitions_pauses_and_kills()
-> Result<()> {
    let _turn = turn_alone().await;
    let Some((mut class, _)) = cluster_on_switch(3, &OPTIONS.map(str::to_owned)).await? else {
        return Ok(());
    };
    let mut run = Run::default();
    for node in NODES {
        let open = || Ok(std::fs::File::open("/proc/thread-self/ns/net")?);
        let namespace = Some(Arc::new(class.lan.within(u8::try_from(node)?, open)?));
        let port = u16::try_from(8_080 + node)?;
        run.endpoints.insert(node, Endpoint { port, namespace });
    }
    let (run, mut clients, mut watchers) = (Arc::new(run), JoinSet::new(), JoinSet::new());
    for node in NODES {
        for role in 0..3 {
            // A client that only reads is never stuck in a write while its node is stale.
            clients.spawn(Arc::clone(&run).client(node, node * 3 + role, role == 0));
        }
        let protocol = PROTOCOLS[node as usize % 2];
        for (roams, key) in [(false, None), (true, None), (node != NODES[0], Some(0))] {
            watchers.spawn(Arc::clone(&run).watcher(node, protocol, roams, key));
        }
    }
    let injected = inject_faults(&mut class, &run).await;
    run.is_stopping.store(true, SeqCst);
    clients
        .join_all()
        .await
        .into_iter()
        .collect::<Result<()>>()?;
    injected.with_context(|| class.logs())?;
    // Every watcher sees this last write.
    let last = eventually(TIMEOUT, "the last write", async || {
        let outcome = run.perform(NODES[0], Protocol::Grpc, 0, Action::Put(run.new_value()));
        outcome.await?.context("it was not acknowledged")
    });
    run.last_revision.store(last.await?.revision, SeqCst);
    let watched = timeout(TIMEOUT, watchers.join_all()).await;
    let watched = watched.with_context(|| format!("{}\na watcher is stuck", class.logs()))?;
    let watched = watched.into_iter().collect::<Result<Vec<_>>>()?;
    drop(class);
    let history = run.history.lock().unwrap();
    check_history(&history)?;
    check_watchers(&history, &watched)
}

fn check_history(history: &[Call]) -> Result<()> {
    let mut kinds = BTreeMap::<_, u32>::new();
    for call in history {
        let kind = match (call.action, call.outcome, call.event()) {
            (Action::Get, None, _) => "unknown read",
            (_, None, _) => "unknown write",
            (Action::Get, ..) => "get",
            (Action::Put(_), ..) => "put",
            (Action::Delete, _, Some(_)) => "delete",
            (Action::Delete, _, None) => "empty delete",
            (Action::Swap { .. }, _, Some(_)) => "swap",
            (Action::Swap { .. }, _, None) => "failed swap",
        };
        *kinds.entry(kind).or_default() += 1;
    }
    println!("{kinds:?}");
    for kind in [
        "unknown write",
        "get",
        "put",
        "delete",
        "swap",
        "failed swap",
    ] {
        ensure!(kinds.contains_key(kind), "no {kind}: {kinds:?}");
    }
    let verdict = linearizability::check(history);
    ensure!(verdict == Verdict::Linearizable, "{verdict:?}: {history:?}");
    linearizability::check_revisions(history)?;
    let doctored = linearizability::with_stale_read(history).context("no read to doctor")?;
    assert_eq!(linearizability::check(&doctored), Verdict::Illegal);
    Ok(())
}

fn check_watchers(history: &[Call], watched: &[Watched]) -> Result<()> {
    let all = watched.iter().find(|it| it.key.is_none());
    let all = &all.context("nobody watched all keys")?.events;
    linearizability::check_events(history, all)?;
    for Watched {
        key,
        roams,
        events,
        nodes,
        streams,
    } in watched
    {
        println!(
            "key {key:?}, roams {roams}: {} events in {streams} streams",
            events.len()
        );
        let expected = all
            .iter()
            .filter(|event| key.is_none_or(|key| event.key == key));
        let difference = expected.clone().zip(events).find(|(a, b)| a != b);
        ensure!(expected.eq(events), "watchers differ: {difference:?}");
        ensure!(
            !roams || nodes.len() > 1,
            "a watcher never resumed at another node"
        );
    }
    let middle = all.len() / 2;
    let mut doctored = [all.clone(), all.clone(), all.clone()];
    doctored[0].remove(middle);
    doctored[1].insert(middle, all[middle]);
    doctored[2].swap(middle, middle + 1);
    ensure!(
        doctored
            .iter()
            .all(|it| linearizability::check_events(history, it).is_err())
    );
    Ok(())
}

/// Fails unless a running follower has installed a snapshot, and each kind of fault has replaced a leader.
async fn inject_faults(class: &mut Class, run: &Run) -> Result<()> {
    run.await_progress().await?;
    install_snapshot(class, run).await?;
    for fault in [Fault::Pause, Fault::Isolate, Fault::Kill, Fault::CutPeers] {
        for attempt in 1.. {
            let (leader, term) = (class.led().await?, run.term.load(SeqCst));
            inject(class, run, leader, fault).await?;
            recover(class, run, leader, fault).await?;
            if run.term.load(SeqCst) > term {
                break;
            }
            ensure!(attempt < REPEATS_MAX, "{fault:?} never replaced the leader");
        }
    }
    Ok(())
}

/// Isolates a follower until the others have dropped the entries that it lacks.
async fn install_snapshot(class: &mut Class, run: &Run) -> Result<()> {
    let leader = class.led().await?;
    let mut others = NODES.to_vec();
    let follower = others.remove(usize::from(leader == NODES[0]));
    let log = class.dir.path().join(format!("node{follower}/node.log"));
    let installs =
        || std::fs::read_to_string(&log).map(|it| it.matches("installing a snapshot").count());
    let before = installs()?;
    inject(class, run, follower, Fault::Isolate).await?;
    let applied = class.get(others[0], "/status").await?["log"]["applied"].as_u64();
    // Compaction waits for four snapshots, whose interval grows with the store. Deleting a long key that does not exist
    // lengthens the log, and leaves the store as it is.
    let filler = json!({ "key": base64([b'~'; 32 << 10]) });
    eventually(2 * TIMEOUT, "the log is compacted", async || {
        sleep(BACKOFF).await;
        let deleting = run.endpoints[&others[0]].call(Protocol::Grpc, client::DELETE, &filler);
        // The check below decides whether to send another.
        let _ = timeout(REQUEST_TIMEOUT, deleting).await;
        for node in &others {
            let log = &class.get(*node, "/status").await?["log"];
            ensure!(log["begins"].as_u64() > applied, "{log}");
        }
        Ok(())
    })
    .await?;
    recover(class, run, follower, Fault::Isolate).await?;
    ensure!(installs()? > before, "no snapshot was installed");
    Ok(())
}

/// Starts a fault, and waits until the other nodes make progress.
async fn inject(class: &mut Class, run: &Run, node: u64, fault: Fault) -> Result<()> {
    let peers: Vec<_> = NODES.into_iter().filter(|peer| *peer != node).collect();
    match fault {
        Fault::Isolate => class.lan.partition(u8::try_from(node)?)?,
        Fault::CutPeers => cut(class, node, &peers)?,
        Fault::Pause => class.signal(node, Signal::STOP)?,
        Fault::Kill => class.kill(node).await?,
    }
    run.await_progress()
        .await
        .with_context(|| format!("during {fault:?} of node {node}"))
}

/// Ends a fault, and waits until the node serves again.
async fn recover(class: &mut Class, run: &Run, node: u64, fault: Fault) -> Result<()> {
    let context = || format!("after {fault:?} of node {node}");
    match fault {
        Fault::Isolate | Fault::CutPeers => {
            NODES
                .iter()
                .try_for_each(|node| class.lan.heal(*node as u8))?;
        }
        Fault::Pause => class.signal(node, Signal::CONT)?,
        Fault::Kill => class.join(node, &OPTIONS.map(str::to_owned))?,
    }
    let read = async || {
        run.perform(node, Protocol::Json, 0, Action::Get)
            .await?
            .context("no response")
    };
    eventually(TIMEOUT, "a read after the fault", read)
        .await
        .with_context(context)?;
    run.await_progress().await.with_context(context)
}

/// What one watcher has received.
#[derive(Default)]
struct Watched {
    /// `None` for all keys.
    key: Option<u64>,
    roams: bool,
    events: Vec<Event>,
    /// The nodes that sent events, and the number of streams that were opened.
    nodes: BTreeSet<u64>,
    streams: u32,
}

impl Run {
    fn new_value(&self) -> u64 {
        self.last_value.fetch_add(1, SeqCst) + 1
    }

    async fn await_progress(&self) -> Result<()> {
        for goal in (self.changes.load(SeqCst) + 1..).take(CHANGES_PER_PHASE) {
            eventually(TIMEOUT, "another change", async || {
                ensure!(self.changes.load(SeqCst) >= goal);
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    async fn client(self: Arc<Self>, node: u64, seed: u64, only_reads: bool) -> Result<()> {
        let (mut rng, mut known) = (TestRng::new(seed), BTreeMap::<u64, State>::new());
        let mut key = 0;
        while !self.is_stopping.load(SeqCst) {
            // Staying with a key gives swaps a chance.
            if rng.below(2) == 0 {
                key = rng.below(KEYS).into();
            }
            let (expected, new) = (known.get(&key).copied().flatten(), self.new_value());
            let action = match rng.below(if only_reads { 1 } else { 10 }) {
                0 | 1 => Action::Get,
                2 => Action::Delete,
                3..6 => Action::Put(new),
                _ => Action::Swap { expected, new },
            };
            let protocol = PROTOCOLS[rng.below(2) as usize];
            match self.perform(node, protocol, key, action).await? {
                Some(outcome) => _ = known.insert(key, action.apply(outcome.found)),
                None => sleep(BACKOFF).await,
            }
            sleep(THINK_TIME).await;
        }
        Ok(())
    }

    /// Makes one call, and adds it to the history unless it is certain to have had no effect.
    async fn perform(
        &self,
        node: u64,
        protocol: Protocol,
        key: u64,
        action: Action,
    ) -> Result<Option<Outcome>> {
        let Ok(Ok(connection)) = timeout(REQUEST_TIMEOUT, self.endpoints[&node].connect()).await
        else {
            return Ok(None);
        };
        let (method, request) = request(key, action);
        let called = self.clock.fetch_add(1, SeqCst);
        let reply = async {
            connection
                .send(protocol, method, &request)
                .await?
                .next()
                .await
        };
        let outcome = match timeout(REQUEST_TIMEOUT, reply).await {
            Ok(Ok(Ok(response))) => {
                self.term
                    .fetch_max(number(&response["header"]["raft_term"]), SeqCst);
                Some(Outcome {
                    returned: self.clock.fetch_add(1, SeqCst),
                    found: found(action, &response)?,
                    revision: number(&response["header"]["revision"]),
                })
            }
            // This error promises that nothing was written.
            Ok(Ok(Err(why))) if why.message == "etcdserver: no leader" => return Ok(None),
            Ok(Ok(Err(why))) if why.code != tonic::Code::Unavailable => bail!("{request}: {why:?}"),
            _ => None,
        };
        let call = Call {
            key,
            action,
            called,
            outcome,
        };
        self.changes
            .fetch_add(call.event().is_some().into(), SeqCst);
        self.history.lock().unwrap().push(call);
        Ok(outcome)
    }

    /// One that does not roam keeps its stream while its node is cut off, paused or installing a snapshot.
    async fn watcher(
        self: Arc<Self>,
        mut node: u64,
        protocol: Protocol,
        roams: bool,
        key: Option<u64>,
    ) -> Result<Watched> {
        let mut watched = Watched {
            key,
            roams,
            ..Watched::default()
        };
        while !self.has_seen_all(&watched) {
            self.follow(node, protocol, &mut watched).await?;
            if roams {
                node = NODES
                    .into_iter()
                    .find(|next| *next > node)
                    .unwrap_or(NODES[0]);
            }
            sleep(BACKOFF).await;
        }
        // A write with an unknown outcome may follow the last one.
        let last = self.last_revision.load(SeqCst);
        watched.events.retain(|event| event.revision <= last);
        Ok(watched)
    }

    /// Resumes the watch after its last event, and reads until the stream ends or the watcher is to move on.
    async fn follow(&self, node: u64, protocol: Protocol, watched: &mut Watched) -> Result<()> {
        let start = watched.events.last().map_or(1, |event| event.revision + 1);
        let mut create = match watched.key {
            Some(key) => json!({"key": encode(key)}),
            None => json!({"key": base64([0]), "range_end": base64([0])}),
        };
        (create["start_revision"], create["prev_kv"]) = (json!(start), json!(true));
        let request = json!({"create_request": create});
        let opening = self.endpoints[&node].open(protocol, client::WATCH, &request);
        let Ok(Ok(mut stream)) = timeout(REQUEST_TIMEOUT, opening).await else {
            return Ok(());
        };
        watched.streams += 1;
        let mut responses = 0;
        while !watched.roams || responses < ROAM_RESPONSES {
            let response = match timeout(ROAM_SILENCE, stream.next()).await {
                Ok(Ok(Ok(response))) => response,
                Ok(Ok(Err(why))) if why.code != tonic::Code::Unavailable => bail!("watch: {why:?}"),
                Err(_) if !watched.roams && !self.has_seen_all(watched) => continue,
                _ => break,
            };
            ensure!(response["canceled"].is_null(), "{response}");
            responses += 1;
            for event in list(&response["events"]) {
                watched.nodes.insert(node);
                watched.events.push(Event {
                    revision: number(&event["kv"]["mod_revision"]),
                    key: decode(&event["kv"]["key"])?.context("an event has no key")?,
                    before: decode(&event["prev_kv"]["value"])?,
                    after: decode(&event["kv"]["value"])?,
                });
            }
        }
        Ok(())
    }

    fn has_seen_all(&self, watched: &Watched) -> bool {
        let last = self.last_revision.load(SeqCst);
        last != 0
            && watched
                .events
                .last()
                .is_some_and(|event| event.revision >= last)
    }
}

/// Keys and values are decimal numbers.
fn encode(number: u64) -> String {
    base64(number.to_string())
}

fn decode(field: &Value) -> Result<State> {
    let Some(text) = field.as_str() else {
        return Ok(None);
    };
    let bytes = ::base64::engine::general_purpose::STANDARD.decode(text)?;
    Ok(Some(String::from_utf8(bytes)?.parse()?))
}

fn request(key: u64, action: Action) -> (Method, Value) {
    let key = encode(key);
    let put = |new| json!({"key": key, "value": encode(new), "prev_kv": true});
    match action {
        Action::Get => (client::RANGE, json!({"key": key})),
        Action::Put(new) => (client::PUT, put(new)),
        Action::Delete => (client::DELETE, json!({"key": key, "prev_kv": true})),
        Action::Swap { expected, new } => {
            let compare = match expected {
                Some(value) => json!({"key": key, "target": "VALUE", "value": encode(value)}),
                None => json!({"key": key, "target": "CREATE", "create_revision": 0}),
            };
            let (put, get) = (
                json!({"request_put": put(new)}),
                json!({"request_range": {"key": key}}),
            );
            (
                client::TXN,
                json!({"compare": [compare], "success": [put], "failure": [get]}),
            )
        }
    }
}

/// The state of the key before the action, according to its response.
fn found(action: Action, response: &Value) -> Result<State> {
    let (branch, succeeded) = (&response["responses"][0], response["succeeded"] == true);
    let before = match action {
        Action::Get => &response["kvs"][0],
        Action::Put(_) => &response["prev_kv"],
        Action::Delete => &response["prev_kvs"][0],
        Action::Swap { .. } if succeeded => &branch["response_put"]["prev_kv"],
        Action::Swap { .. } => &branch["response_range"]["kvs"][0],
    };
    let found = decode(&before["value"])?;
    if let Action::Swap { expected, .. } = action {
        ensure!(succeeded == (found == expected), "{action:?}: {response}");
    }
    Ok(found)
}
