//! Runs the services on three real logs, and calls them through [`Etcd::handle`] as JSON and with tonic's client.

mod admission;
mod clients;
mod concurrency;
mod erasure;
mod failures;
mod gateway;
mod leader;
mod limits;
mod namespaces;
mod quotas;
mod users;
mod watch;

use crate::*;
use axum::body::Body;
use axum::http::{Request, Response, StatusCode};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, stream};
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use synod_kv::Kv;
use synod_log::Handle;
use synod_log::test_cluster::{self, CLUSTER, TIMEOUT, eventually};
use synod_wire::Token;
use tokio::sync::mpsc;
use tonic::{Code, Status, Streaming};
use tonic_prost::ProstCodec;

type World = test_cluster::World<app::Machine>;

/// The test cluster needs a counter, which runs beside the store.
mod app {
    use serde::{Deserialize, Serialize};
    use synod_log::test_cluster::App;
    use synod_log::*;

    #[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
    pub(super) struct Machine {
        pub value: u64,
    }

    impl StateMachine for Machine {
        const NAME: &'static str = "tally";
        const TAG: u8 = 3;
        const LEVEL: FeatureLevel = FeatureLevel::V1;
        type Command = u64;
        type Response = ();
        type Snapshot = Self;

        fn apply(&mut self, _: &mut Context, _: u64) {
            self.value += 1;
        }

        fn snapshot(&self) -> Self {
            self.clone()
        }

        fn restore(snapshot: Self) -> Result<Self, &'static str> {
            Ok(snapshot)
        }
    }

    impl App for Machine {
        type Machine = Self;
        type Replica = Handle<Self>;

        fn application() -> Application {
            let application = Application::default().with::<Self>();
            application
                .with::<synod_kv::Kv>()
                .with::<synod_kv::Namespaces>()
        }

        fn replica(log: &Log) -> Self::Replica {
            log.handle()
        }

        fn handle(replica: &Self::Replica) -> &Handle<Self> {
            replica
        }

        fn up(token: u64) -> Proposal<u64> {
            Proposal::Command(token)
        }

        fn is_counted(outcome: &Outcome<()>) -> bool {
            matches!(outcome, Outcome::Applied(()))
        }

        fn value(machine: &Self) -> u64 {
            machine.value
        }
    }
}

/// What a test tells one node about the cluster.
struct View {
    /// 0 means that there is none.
    leader: AtomicU64,
    is_readable: AtomicBool,
    /// The quotas and the clients share it.
    memory_bytes: AtomicU64,
}

impl Node for View {
    fn is_readable(&self) -> bool {
        self.is_readable.load(Ordering::SeqCst)
    }

    fn leader(&self) -> Option<Token> {
        Some(Token(self.leader.load(Ordering::SeqCst))).filter(|token| token.0 != 0)
    }

    fn check_quotas(&self, shared_bytes: u64, all_apps_bytes: u64) -> Result<(), String> {
        let fits = shared_bytes + all_apps_bytes < self.memory_bytes.load(Ordering::SeqCst);
        fits.then_some(()).ok_or("too small".to_owned())
    }

    fn follow_quotas(&self, decided_bytes: Option<(u64, u64)>) -> Option<u64> {
        let (shared_bytes, all_apps_bytes) = decided_bytes?;
        Some(self.memory_bytes.load(Ordering::SeqCst) - shared_bytes - all_apps_bytes)
    }

    fn members(&self, authority: Option<&str>) -> Vec<Member> {
        let mut member = Member::new(Token(1));
        member.client_urls = Vec::from_iter(authority.map(|it| format!("http://{it}")));
        vec![member]
    }
}

struct Cluster {
    world: World,
    clients: BTreeMap<u64, Client>,
}

impl Cluster {
    async fn start() -> Self {
        Self::with(|_| {}).await
    }

    async fn with(configure: impl Fn(&mut Settings)) -> Self {
        let world = World::bootstrapped().await;
        let start = |token: u64| {
            let mut settings = Settings::new(CLUSTER, Token(token));
            (settings.request_timeout, settings.stall_timeout) = (TIMEOUT, TIMEOUT);
            configure(&mut settings);
            let (leader, is_readable) = (1.into(), true.into());
            let view = Arc::new(View {
                leader,
                is_readable,
                memory_bytes: (1 << 30).into(),
            });
            let etcd = Etcd::new(settings, view.clone());
            let log: Handle<Kv> = world.engine(token).handle();
            tokio::spawn(etcd.clone().run(log.clone()));
            let access = Arc::new(Open);
            (
                token,
                Client {
                    etcd,
                    access,
                    view,
                    log,
                },
            )
        };
        let clients: BTreeMap<_, _> = (1..=3).map(start).collect();
        for node in clients.values() {
            let has_level = || node.log.feature_level() == synod_log::FeatureLevel::LATEST;
            let checked = || node.etcd.check_session(&synod_kv::Identity::Anonymous);
            let is_serving = || has_level() && !matches!(checked(), Err(crate::Denied::NotReady));
            synod_log::test_cluster::eventually("the node serves", is_serving).await;
        }
        Self { world, clients }
    }

    /// Node 1 leads at first.
    fn node(&self, token: u64) -> Client {
        self.clients[&token].clone()
    }

    fn announce(&self, leader: u64) {
        for client in self.clients.values() {
            client.view.leader.store(leader, Ordering::SeqCst);
        }
    }

    async fn elect(&mut self, leader: u64) {
        self.world.elect(leader).await;
        self.announce(leader);
    }

    /// The old leader is cut off until the new one leads. The third node is cut off first, so that its log cannot be
    /// newer than the candidate's.
    async fn fail_over(&mut self, leader: u64) {
        let old = self.world.leader;
        let third = (1..=3).filter(|it| ![old, leader].contains(it));
        self.world.links.cut.lock().unwrap().extend(third);
        let appended = self.node(old).log.status().appended;
        self.node(leader)
            .log
            .wait_applied(appended, TIMEOUT)
            .await
            .unwrap();
        *self.world.links.cut.lock().unwrap() = [old].into();
        self.elect(leader).await;
        self.world.links.cut.lock().unwrap().clear();
    }

    async fn end(self) {
        self.clients.values().for_each(|it| it.etcd.shutdown());
        self.world.end().await;
    }
}

/// A client of one node.
#[derive(Clone)]
struct Client {
    etcd: Etcd,
    access: Arc<dyn Access>,
    view: Arc<View>,
    log: Handle<Kv>,
}

impl tonic::client::GrpcService<tonic::body::Body> for Client {
    type ResponseBody = Body;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<tonic::body::Body>) -> Self::Future {
        self.etcd
            .handle(request, self.access.clone())
            .map(Ok)
            .boxed()
    }
}

trait Message: prost::Message + Default + 'static {}

impl<T: prost::Message + Default + 'static> Message for T {}

impl Client {
    async fn http(&self, request: Request<Body>) -> Response<Body> {
        within(self.etcd.handle(request, self.access.clone())).await
    }

    async fn open(&self, path: &str, body: impl Into<Body>) -> Response<Body> {
        let request = Request::post(format!("/v3/{path}"));
        self.http(request.body(body.into()).unwrap()).await
    }

    async fn post(&self, path: &str, body: impl ToString) -> (StatusCode, Value) {
        parse(self.open(path, body.to_string()).await).await
    }

    async fn ok(&self, path: &str, body: impl ToString) -> Value {
        let (status, value) = self.post(path, body).await;
        assert_eq!(status, StatusCode::OK, "{path}: {value}");
        value
    }

    async fn grpc<Q: Message, R: Message>(
        &self,
        path: &'static str,
        request: impl tonic::IntoRequest<Q>,
    ) -> Result<R, Status> {
        let mut client = tonic::client::Grpc::new(self.clone());
        let path = path.parse().unwrap();
        let response = client.unary(request.into_request(), path, ProstCodec::default());
        Ok(within(response).await?.into_inner())
    }

    async fn stream<Q: Message, R: Message>(
        &self,
        path: &'static str,
        metadata: &[(&'static str, &'static str)],
    ) -> Result<Duplex<Q, R>, Status> {
        let (requests, mut queue) = mpsc::unbounded_channel();
        let mut request = tonic::Request::new(stream::poll_fn(move |cx| queue.poll_recv(cx)));
        for (name, value) in metadata {
            request.metadata_mut().insert(*name, value.parse().unwrap());
        }
        let mut client = tonic::client::Grpc::new(self.clone());
        let response = client.streaming(request, path.parse().unwrap(), ProstCodec::default());
        let responses = within(response).await?.into_inner();
        Ok(Duplex {
            requests,
            responses,
        })
    }

    async fn try_put(&self, key: &str, value: &str, lease: i64) -> Result<i64, Status> {
        let request = pb::PutRequest {
            key: bytes(key),
            value: bytes(value),
            lease,
            ..Default::default()
        };
        let response: pb::PutResponse = self.grpc::<pb::PutRequest, _>(PUT, request).await?;
        Ok(response.header.unwrap().revision)
    }

    /// Returns the revision.
    async fn put(&self, key: &str, value: &str) -> i64 {
        self.try_put(key, value, 0).await.unwrap()
    }

    async fn range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        self.grpc::<pb::RangeRequest, _>(RANGE, request).await
    }

    /// The keys with a prefix, read linearizably.
    async fn keys(&self, prefix: &str) -> Vec<Bytes> {
        let request = pb::RangeRequest {
            key: bytes(prefix),
            range_end: synod_kv::KeyRange::prefix(bytes(prefix)).end,
            ..Default::default()
        };
        let kvs = self.range(request).await.unwrap().kvs;
        kvs.into_iter().map(|kv| kv.key).collect()
    }

    async fn grant(&self, id: i64, ttl: i64) {
        self.ok("lease/grant", json!({"ID": id, "TTL": ttl})).await;
    }

    async fn watch(&self) -> Watch {
        self.stream(WATCH, &[]).await.unwrap()
    }

    async fn until(&self, what: &str, holds: impl Fn(Metrics) -> bool) {
        eventually(what, || holds(self.etcd.metrics())).await;
    }
}

const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";
const WATCH: &str = "/etcdserverpb.Watch/Watch";

struct Duplex<Q, R> {
    requests: mpsc::UnboundedSender<Q>,
    responses: Streaming<R>,
}

impl<Q, R> Duplex<Q, R> {
    fn send(&self, request: Q) {
        assert!(self.requests.send(request).is_ok());
    }

    async fn next(&mut self) -> R {
        within(self.responses.message()).await.unwrap().unwrap()
    }

    /// Skips messages until the stream fails.
    async fn error(&mut self) -> Status {
        loop {
            match within(self.responses.message()).await {
                Ok(message) => assert!(message.is_some(), "the stream ended without an error"),
                Err(status) => return status,
            }
        }
    }
}

type Watch = Duplex<pb::WatchRequest, pb::WatchResponse>;

impl Watch {
    fn request(&self, request: Value) {
        self.send(serde_json::from_value(request).unwrap());
    }

    async fn create(&mut self, request: Value) -> pb::WatchResponse {
        self.request(json!({ "create_request": request }));
        let response = self.next().await;
        assert!(response.created);
        response
    }
}

async fn within<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(2 * TIMEOUT, work).await.unwrap()
}

async fn parse(response: Response<Body>) -> (StatusCode, Value) {
    let status = response.status();
    let body = within(response.into_body().collect()).await.unwrap();
    (status, serde_json::from_slice(&body.to_bytes()).unwrap())
}

/// The next line of a JSON stream.
async fn line(body: &mut Body) -> Value {
    let frame = within(body.frame()).await.unwrap().unwrap();
    let line = frame.into_data().unwrap();
    assert!(line.ends_with(b"\n"));
    serde_json::from_slice(&line).unwrap()
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn b64(text: &str) -> String {
    base64::Engine::encode(&base64::engine::general_purpose::STANDARD, text)
}

/// The code and the text, by which clients recognise an error.
fn error(status: &Status) -> (Code, &str) {
    (status.code(), status.message())
}
