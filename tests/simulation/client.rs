//! A gRPC client that checks each response against the history. Partitions do not affect it.

use crate::history::Property;
use crate::replica::Replica;
use crate::scheduler::{pick, sleep_ms};
use crate::world::{World, world};
use axum::body::Body;
use axum::http::Request;
use bytes::{Buf as _, Bytes, BytesMut};
use http_body_util::BodyExt as _;
use prost::Message;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use synod_etcd::{Access, Attested, Open, pb};
use synod_kv::Error;
use synod_wire::Token;
use tokio::sync::mpsc;
use tonic::{Code, Status};

const TIMEOUT: Duration = Duration::from_secs(10);

pub type Result<T> = std::result::Result<T, Status>;

pub struct Client {
    world: Rc<World>,
    /// `None` selects a random process for each call.
    node: Option<Token>,
    requires_leader: bool,
}

/// The responses of one call.
pub struct Responses(mpsc::Receiver<Result<Bytes>>);

impl Responses {
    pub async fn next<T: Message + Default>(&mut self) -> Result<T> {
        let next = tokio::time::timeout(TIMEOUT, self.0.recv()).await;
        // The history has recorded the response's revision by then.
        sleep_ms(1).await;
        let bytes = next
            .ok()
            .flatten()
            .ok_or_else(|| Status::unavailable("no response"))??;
        Ok(T::decode(bytes).unwrap())
    }
}

/// Stands for the node's HTTP server.
async fn serve(
    replica: &Replica,
    request: Request<Body>,
    output: &mpsc::Sender<Result<Bytes>>,
) -> Option<Status> {
    let access: Arc<dyn Access> = match world().config.app {
        Some(app) => Arc::new(Attested(app)),
        None => Arc::new(Open),
    };
    let (head, mut body) = replica.etcd.handle(request, access).await.into_parts();
    let mut buffer = BytesMut::new();
    while let Some(Ok(frame)) = body.frame().await {
        match frame.data_ref() {
            Some(data) => buffer.extend_from_slice(data),
            None => return Status::from_header_map(frame.trailers_ref()?),
        }
        while let Some(len) = buffer.get(1..5).map(|mut it| 5 + it.get_u32() as usize)
            && buffer.len() >= len
        {
            output
                .send(Ok(buffer.split_to(len).freeze().slice(5..)))
                .await
                .ok()?;
        }
    }
    Status::from_header_map(&head.headers)
}

/// Whether this error promises that a write has no effect.
fn is_refusal(why: &Status) -> bool {
    why.code() != Code::Unavailable || why.message() == "etcdserver: no leader"
}

fn bytes(key: &str) -> Bytes {
    Bytes::copy_from_slice(key.as_bytes())
}

impl Client {
    pub fn at(token: Token) -> Self {
        Self {
            world: world(),
            node: Some(token),
            requires_leader: false,
        }
    }

    pub fn requiring_leader(self) -> Self {
        Self {
            requires_leader: true,
            ..self
        }
    }

    pub fn anywhere() -> Self {
        Self {
            world: world(),
            node: None,
            requires_leader: false,
        }
    }

    pub fn open(&self, method: &str, request: &impl Message) -> Responses {
        let len = u32::try_from(request.encoded_len()).unwrap();
        let body = [&[0][..], &len.to_be_bytes(), &request.encode_to_vec()].concat();
        let request = Request::post(format!("/etcdserverpb.{method}"))
            .header("hasleader", self.requires_leader.to_string())
            .header("content-type", "application/grpc");
        let (request, (output, responses)) = (request.body(body.into()).unwrap(), mpsc::channel(1));
        let mut replicas = self.world.replicas();
        replicas.retain(|it| self.node.is_none_or(|token| token == it.peer.token));
        if !replicas.is_empty() {
            let replica = pick(&replicas);
            replica.process.clone().run(async move {
                tokio::select! {
                    biased;
                    () = output.closed() => {}
                    status = serve(&replica, request, &output) => {
                        drop(output.send(Err(status.unwrap_or_else(|| Status::unavailable("closed")))).await);
                    }
                }
            });
        }
        Responses(responses)
    }

    pub async fn call<T: Message + Default>(
        &self,
        method: &str,
        request: impl Message,
    ) -> Result<T> {
        self.open(method, &request).next().await.inspect_err(|why| {
            let is_full = why.message() == Error::NoSpace.message()
                && self.world.config.capacity_bytes.borrow().is_empty();
            self.world
                .history
                .require(!is_full, Property::BoundedHistory, || {
                    "the store is full".to_owned()
                });
            assert_ne!(why.code(), Code::Internal);
        })
    }

    async fn write<T: Message + Default>(
        &self,
        method: &str,
        request: impl Message,
        value: &Bytes,
    ) -> Result<T> {
        self.call(method, request).await.inspect_err(|why| {
            if is_refusal(why) {
                self.world.history.settle(value);
            }
        })
    }

    /// Checks an operation that must not precede the revision `earliest`, and returns its revision.
    fn finish(
        &self,
        name: &str,
        earliest: i64,
        header: Option<pb::ResponseHeader>,
        is_right: impl FnOnce(i64) -> bool,
    ) -> i64 {
        let (history, revision) = (&self.world.history, header.unwrap().revision);
        history.require(revision >= earliest, Property::Linearizability, || {
            format!("{name} got revision {revision}, expected {earliest} or later")
        });
        history.require(is_right(revision), Property::Linearizability, || {
            format!("{name} has a wrong result for revision {revision}")
        });
        history.acknowledged.update(|it| it.max(revision));
        revision
    }

    fn was_put(&self, put: &pb::PutRequest, revision: i64) -> bool {
        let found = self.world.history.get(&put.key, revision);
        found.is_some_and(|it| {
            (it.mod_revision, it.lease, &it.value) == (revision, put.lease, &put.value)
        })
    }

    pub async fn put(&self, key: &str, len: usize, lease: i64) -> Result<i64> {
        let history = &self.world.history;
        let (before, key, value) = (
            history.acknowledged.get(),
            bytes(key),
            history.new_value(len),
        );
        let put = pb::PutRequest {
            key,
            value,
            lease,
            ..Default::default()
        };
        let response: pb::PutResponse = self.write("KV/Put", put.clone(), &put.value).await?;
        Ok(self.finish("a put", before + 1, response.header, |at| {
            self.was_put(&put, at)
        }))
    }

    /// Puts a key unless it has changed since `revision`.
    pub async fn compare_and_put(&self, key: &str, revision: i64) -> Result<i64> {
        let history = &self.world.history;
        let (before, key, value) = (history.acknowledged.get(), bytes(key), history.new_value(8));
        let modified = |at| history.get(&key, at).map_or(0, |it| it.mod_revision);
        let expected = modified(revision);
        let put = pb::PutRequest {
            key: key.clone(),
            value,
            ..Default::default()
        };
        let txn = pb::TxnRequest {
            compare: vec![pb::Compare {
                target: pb::CompareTarget::Mod as i32,
                key: key.clone(),
                mod_revision: Some(expected),
                ..Default::default()
            }],
            success: vec![pb::RequestOp {
                request_put: Some(put.clone()),
                ..Default::default()
            }],
            failure: Vec::new(),
        };
        let pb::TxnResponse {
            header, succeeded, ..
        } = self.write("KV/Txn", txn, &put.value).await?;
        if !succeeded {
            history.settle(&put.value);
        }
        Ok(self.finish(
            "a transaction",
            before + i64::from(succeeded),
            header,
            |at| match succeeded {
                true => modified(at - 1) == expected && self.was_put(&put, at),
                false => modified(at) != expected,
            },
        ))
    }

    pub async fn delete(&self, key: &str) -> Result<i64> {
        let (history, key) = (&self.world.history, bytes(key));
        let before = history.acknowledged.get();
        let request = pb::DeleteRangeRequest {
            key: key.clone(),
            ..Default::default()
        };
        let sent = (key.clone(), history.available_ms.get());
        history.unanswered_deletes.borrow_mut().push(sent.clone());
        let result = self.call("KV/DeleteRange", request).await;
        if result.as_ref().err().is_none_or(is_refusal) {
            let mut unanswered = history.unanswered_deletes.borrow_mut();
            let at = unanswered.iter().position(|it| *it == sent);
            unanswered.swap_remove(at.unwrap());
        }
        let pb::DeleteRangeResponse {
            header, deleted, ..
        } = result?;
        let exists = |at| history.get(&key, at).is_some();
        Ok(self.finish("a delete", before + deleted, header, |at| {
            !exists(at) && (deleted == 0 || exists(at - 1))
        }))
    }

    /// Reads every key at a revision, or at the current one for 0.
    pub async fn read_all(&self, revision: i64) -> Result<i64> {
        let history = &self.world.history;
        let (before, compacted) = (history.acknowledged.get(), history.compacted.get());
        let request = pb::RangeRequest {
            key: bytes("\0"),
            range_end: bytes("\0"),
            revision,
            ..Default::default()
        };
        let pb::RangeResponse { header, kvs, .. } =
            self.call("KV/Range", request).await.inspect_err(|why| {
                let is_right = why.code() != Code::OutOfRange
                    || (1..history.compacted.get()).contains(&revision);
                history.require(is_right, Property::Linearizability, || {
                    format!("revision {revision}: {why}")
                });
            })?;
        Ok(self.finish("a read", before, header, |at| match revision {
            0 => kvs == history.all_at(at),
            _ => kvs == history.all_at(revision) && revision >= compacted,
        }))
    }

    pub async fn compact(&self, revision: i64) -> Result<i64> {
        let (history, physical) = (&self.world.history, true);
        let before = history.acknowledged.get();
        let response: pb::CompactionResponse = self
            .call("KV/Compact", pb::CompactionRequest { revision, physical })
            .await?;
        Ok(self.finish("a compaction", before, response.header, |_| {
            history.compacted.get() >= revision
        }))
    }

    /// Returns the lease's id, which is generated if `id` is 0.
    pub async fn grant(&self, id: i64, ttl: i64) -> Result<i64> {
        let response: pb::LeaseGrantResponse = self
            .call("Lease/LeaseGrant", pb::LeaseGrantRequest { ttl, id })
            .await?;
        Ok(response.id)
    }

    /// Returns whether the lease exists.
    pub async fn keep_alive(&self, id: i64) -> Result<bool> {
        let response: pb::LeaseKeepAliveResponse = self
            .call("Lease/LeaseKeepAlive", pb::LeaseKeepAliveRequest { id })
            .await?;
        Ok(response.ttl > 0)
    }

    pub async fn time_to_live(&self, id: i64) -> Result<i64> {
        let response: pb::LeaseTimeToLiveResponse = self
            .call(
                "Lease/LeaseTimeToLive",
                pb::LeaseTimeToLiveRequest { id, keys: false },
            )
            .await?;
        Ok(response.ttl)
    }

    pub fn watch_all(&self, start_revision: i64) -> Responses {
        let create = pb::WatchCreateRequest {
            key: bytes("\0"),
            range_end: bytes("\0"),
            start_revision,
            ..Default::default()
        };
        self.open(
            "Watch/Watch",
            &pb::WatchRequest {
                create_request: Some(create),
                ..Default::default()
            },
        )
    }
}
