//! Sends the same random requests to random nodes of a cluster and to Debian's etcd, and compares the responses.
//! `SYNOD_TEST_DIFFERENTIAL=SEED:STEPS` chooses another run. The first `etcd` on the path may be release 3.4 or 3.5.

mod users;

use super::client::{
    self, Endpoint, Method, PROTOCOLS, Protocol, Replies, Reply, base64, list, number,
};
use super::requests::Generator;
use super::{Interrupted, TIMEOUT, installed, on_new_cluster};
use crate::support::{World, eventually, free_port, turn};
use anyhow::{Context, Result, anyhow, ensure};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;
use tokio::process::{Child, Command};

const SEED: u64 = 1;
const STEPS: u32 = 2_000;
/// The most by which a lease's remaining time may be below its granted time.
const LEASE_AGE_MAX_S: i64 = 7_200;

/// What must have occurred over each protocol: methods, then fields and values of accepted requests and of responses.
const REQUIRED: &str = "KV/Range KV/Put KV/DeleteRange KV/Txn KV/Compact Watch/Watch Lease/LeaseGrant \
    Lease/LeaseRevoke Lease/LeaseKeepAlive Lease/LeaseTimeToLive Lease/LeaseLeases \
    range_end limit revision serializable keys_only count_only min_mod_revision max_mod_revision min_create_revision \
    max_create_revision sort_order=NONE sort_order=ASCEND sort_order=DESCEND sort_target=KEY sort_target=VERSION \
    sort_target=CREATE sort_target=MOD sort_target=VALUE ignore_value ignore_lease physical \
    target=VERSION target=CREATE target=MOD target=VALUE target=LEASE result=EQUAL result=GREATER result=LESS \
    result=NOT_EQUAL filters=NOPUT filters=NODELETE \
    >kvs >more >count >lease >prev_kv >deleted >prev_kvs >succeeded >response_range >response_put \
    >response_delete_range >response_txn >keys >leases >events >type=DELETE >compact_revision >cancel_reason";
const REQUIRED_ERRORS: [&str; 12] = [
    "key is not provided",
    "key not found",
    "value is provided",
    "lease is provided",
    "too many operations in txn request",
    "duplicate key given in txn request",
    "mvcc: required revision has been compacted",
    "mvcc: required revision is a future revision",
    "requested lease not found",
    "lease already exists",
    "too large lease TTL",
    "request is too large",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_requests_get_the_same_responses_as_from_etcd() -> Result<()> {
    compare_with_etcd(STEPS / 8).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = ".ci/release soak"]
async fn every_method_field_and_error_gets_the_same_response_as_from_etcd() -> Result<()> {
    compare_with_etcd(STEPS).await
}

async fn compare_with_etcd(default_steps: u32) -> Result<()> {
    let Some(program) = installed("etcd", "etcd-server") else {
        return Ok(());
    };
    let (seed, steps) = match std::env::var("SYNOD_TEST_DIFFERENTIAL") {
        Ok(setting) => {
            let (seed, steps) = setting.split_once(':').context("expected SEED:STEPS")?;
            (seed.parse()?, steps.parse()?)
        }
        Err(_) => (SEED, default_steps),
    };
    let _turn = turn().await;
    on_new_cluster(async |world| {
        let (_process, etcd) = start_etcd(&program, world.dir.path()).await?;
        let mut pair = Pair {
            world,
            etcd,
            generator: Generator::new(seed),
            occurred: BTreeSet::new(),
            tokens: Default::default(),
        };
        for step in 1..=steps {
            let result = tokio::time::timeout(TIMEOUT, pair.step()).await;
            let result = result.unwrap_or_else(|_| Err(anyhow!("no response")));
            result.with_context(|| format!("seed {seed}, step {step}"))?;
        }
        pair.compare_users(if steps < STEPS { steps / 3 } else { steps })
            .await
            .with_context(|| format!("seed {seed}"))?;
        let missing = pair.missing();
        ensure!(
            steps < STEPS || missing.is_empty(),
            "never occurred: {missing:?}"
        );
        Ok(())
    })
    .await
}

/// Starts an empty etcd of one member on ports of its own.
pub async fn start_etcd(program: &Path, dir: &Path) -> Result<(Child, Endpoint)> {
    let endpoint = Endpoint::local(free_port());
    let [client, peer] =
        [endpoint.port, free_port()].map(|port| format!("http://127.0.0.1:{port}"));
    let log = dir.join("etcd.log");
    let process = Command::new(program)
        .env_clear()
        .current_dir(dir)
        .args([
            "--listen-client-urls",
            &client,
            "--advertise-client-urls",
            &client,
        ])
        .args([
            "--listen-peer-urls",
            &peer,
            "--initial-advertise-peer-urls",
            &peer,
        ])
        .args(["--initial-cluster", &format!("default={peer}")])
        .arg("--bcrypt-cost=4")
        .stderr(File::create(&log)?)
        .kill_on_drop(true)
        .spawn()?;
    eventually(TIMEOUT, "etcd serves", async || barrier(&endpoint).await)
        .await
        .with_context(|| std::fs::read_to_string(&log).unwrap_or_default())?;
    Ok((process, endpoint))
}

/// A linearizable read. After it, the node's local state has every acknowledged write.
async fn barrier(endpoint: &Endpoint) -> Result<()> {
    let read = json!({"key": base64("a")});
    let reply = endpoint.call(Protocol::Json, client::RANGE, &read).await?;
    // Permissions are checked after the read has waited.
    let is_refused = matches!(&reply, Err(why) if why.message == "etcdserver: user name is empty");
    ensure!(reply.is_ok() || is_refused, "{reply:?}");
    Ok(())
}

struct Pair<'a> {
    world: &'a World,
    etcd: Endpoint,
    generator: Generator,
    occurred: BTreeSet<String>,
    tokens: users::Tokens,
}

impl Pair<'_> {
    async fn step(&mut self) -> Result<()> {
        let (method, request) = self.generator.request();
        let protocol = self.generator.pick(&PROTOCOLS);
        match method.name == client::WATCH.name {
            true => self.watch(protocol, &request).await,
            false => self.call(protocol, method, &request).await,
        }
    }

    /// Sends the request to a random node and to etcd.
    async fn open(
        &mut self,
        protocol: Protocol,
        method: Method,
        request: &Value,
    ) -> Result<(Replies, Replies)> {
        let node = Endpoint::local(self.world.node(self.generator.pick(&[1, 2, 3])).http);
        if method.name == client::WATCH.name || request.to_string().contains("serializable") {
            eventually(TIMEOUT, "a read", async || barrier(&node).await).await?;
        }
        let ours = node.connect().await?.with_token(self.tokens[0].as_deref());
        let theirs = self
            .etcd
            .connect()
            .await?
            .with_token(self.tokens[1].as_deref());
        tokio::try_join!(
            ours.send(protocol, method, request),
            theirs.send(protocol, method, request)
        )
    }

    async fn call(&mut self, protocol: Protocol, method: Method, request: &Value) -> Result<()> {
        let (mut ours, mut theirs) = self.open(protocol, method, request).await?;
        let replies = [ours.next().await?, theirs.next().await?];
        if let Ok(response) = self.compare(protocol, method, request, replies)? {
            self.generator.revision = number(&response["header"]["revision"]);
            if method.name == client::COMPACT.name {
                self.generator.compacted = number(&request["revision"]);
            }
        }
        Ok(())
    }

    /// Compares the first response, and then the past events and those of three new writes.
    async fn watch(&mut self, protocol: Protocol, request: &Value) -> Result<()> {
        let (mut ours, mut theirs) = self.open(protocol, client::WATCH, request).await?;
        let replies = [ours.next().await?, theirs.next().await?];
        let created = self.compare(protocol, client::WATCH, request, replies)?;
        if !created.is_ok_and(|response| response["canceled"].is_null()) {
            return Ok(());
        }
        let create = &request["create_request"];
        for method in [client::PUT, client::DELETE, client::PUT] {
            self.call(protocol, method, &json!({"key": create["key"]}))
                .await?;
        }
        let last = self.generator.revision - i64::from(create["filters"][0] == "NOPUT");
        let compacted = self.generator.compacted;
        let replies = [
            events(&mut ours, compacted, last).await?,
            events(&mut theirs, compacted, last).await?,
        ];
        self.compare(protocol, client::WATCH, request, replies)
            .map(drop)
    }

    /// Takes Synod's reply and etcd's, and returns the common one.
    fn compare(
        &mut self,
        protocol: Protocol,
        method: Method,
        request: &Value,
        mut replies: [Reply; 2],
    ) -> Result<Reply> {
        for reply in &mut replies {
            match reply {
                Ok(response) => normalise(response),
                Err(why) if why.code == tonic::Code::Unavailable => {
                    return Err(Interrupted(why.message.clone()).into());
                }
                Err(_) => {}
            }
        }
        // Debian builds etcd 3.5 with a newer gateway, whose errors have other bodies and HTTP statuses.
        if let [Err(ours), Err(theirs)] = &mut replies
            && theirs
                .http
                .as_ref()
                .is_some_and(|(_, body)| body["error"].is_null())
        {
            (ours.http, theirs.http) = (None, None);
        }
        let [ours, theirs] = replies;
        let show = |reply: &Reply| {
            reply
                .as_ref()
                .map_or_else(|why| format!("{why:?}"), Value::to_string)
        };
        ensure!(
            ours == theirs,
            "{protocol:?} {} {:.8000}\nSynod: {}\netcd:  {}",
            method.name,
            request.to_string(),
            show(&ours),
            show(&theirs)
        );
        match &ours {
            Ok(response) => {
                self.occurred
                    .insert(format!("{protocol:?} {}", method.name));
                self.note(&format!("{protocol:?} "), "", request);
                self.note(&format!("{protocol:?} >"), "", response);
            }
            Err(why) => {
                _ = self
                    .occurred
                    .insert(format!("{protocol:?} {}", why.message))
            }
        }
        Ok(ours)
    }

    /// Records the names of all fields, and each text as `field=text`.
    fn note(&mut self, prefix: &str, field: &str, value: &Value) {
        match value {
            Value::Object(fields) => {
                for (field, value) in fields {
                    self.occurred.insert(format!("{prefix}{field}"));
                    self.note(prefix, field, value);
                }
            }
            Value::Array(items) => items.iter().for_each(|item| self.note(prefix, field, item)),
            Value::String(text) => _ = self.occurred.insert(format!("{prefix}{field}={text}")),
            _ => {}
        }
    }

    fn missing(&self) -> Vec<String> {
        let errors = REQUIRED_ERRORS
            .iter()
            .chain(&users::REQUIRED_ERRORS)
            .map(|text| format!("etcdserver: {text}"));
        let required = REQUIRED
            .split(' ')
            .chain(users::REQUIRED.split(' '))
            .map(str::to_owned)
            .chain(errors);
        let required =
            required.flat_map(|it| PROTOCOLS.map(|protocol| format!("{protocol:?} {it}")));
        required.filter(|it| !self.occurred.contains(it)).collect()
    }
}

/// Joins the responses of a watch up to revision `last`, because servers may batch events as they like.
async fn events(stream: &mut Replies, compacted: i64, last: i64) -> Result<Reply> {
    let revision = |event: &Value| number(&event["kv"]["mod_revision"]);
    let mut events = Vec::new();
    loop {
        let response = match stream.next().await? {
            Ok(response) if response["canceled"].is_null() => response,
            end => return Ok(end),
        };
        events.extend_from_slice(list(&response["events"]));
        if events.last().is_some_and(|event| revision(event) >= last) {
            // etcd 3.4 loses the deletes of the compacted revision.
            events.retain(|event| event["type"] != "DELETE" || revision(event) != compacted);
            return Ok(Ok(
                json!({"watch_id": response["watch_id"], "events": events}),
            ));
        }
    }
}

/// Hides ids, the clock, and the order of a lease's keys, which is random in etcd.
fn normalise(response: &mut Value) {
    for id in ["cluster_id", "member_id", "raft_term"] {
        if let Some(id) = response.pointer_mut(&format!("/header/{id}")) {
            *id = json!("present");
        }
    }
    let granted = number(&response["grantedTTL"]);
    if granted > 0 && (granted - LEASE_AGE_MAX_S..=granted).contains(&number(&response["TTL"])) {
        response["TTL"] = json!("nearly as granted");
    }
    if let Some(Value::Array(keys)) = response.get_mut("keys") {
        keys.sort_by_key(Value::to_string);
    }
}
