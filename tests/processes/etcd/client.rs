//! A small client for both protocols. Messages are always in the gateway's JSON form, and each call has a connection.

use anyhow::{Context, Result, anyhow, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::body::{Body as _, Incoming};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use std::fs::File;
use std::os::fd::AsFd as _;
use std::pin::Pin;
use std::sync::Arc;
use synod_etcd::pb;
use tokio::net::{TcpSocket, TcpStream};

/// A gRPC message starts with a compression flag and its length.
const PREFIX_LEN: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Grpc,
    Json,
}

pub const PROTOCOLS: [Protocol; 2] = [Protocol::Grpc, Protocol::Json];

#[derive(Clone, Copy)]
pub struct Method {
    pub name: &'static str,
    json_path: &'static str,
    encode: fn(&Value) -> Result<Vec<u8>>,
    decode: fn(&[u8]) -> Result<Value>,
}

macro_rules! methods {
    ($($constant:ident $name:literal $json_path:literal $request:ident $response:ident;)*) => {$(
        pub const $constant: Method = Method {
            name: $name,
            json_path: $json_path,
            encode: encode::<pb::$request>,
            decode: decode::<pb::$response>,
        };
    )*};
}

methods! {
    RANGE "KV/Range" "kv/range" RangeRequest RangeResponse;
    PUT "KV/Put" "kv/put" PutRequest PutResponse;
    DELETE "KV/DeleteRange" "kv/deleterange" DeleteRangeRequest DeleteRangeResponse;
    TXN "KV/Txn" "kv/txn" TxnRequest TxnResponse;
    COMPACT "KV/Compact" "kv/compaction" CompactionRequest CompactionResponse;
    WATCH "Watch/Watch" "watch" WatchRequest WatchResponse;
    GRANT "Lease/LeaseGrant" "lease/grant" LeaseGrantRequest LeaseGrantResponse;
    REVOKE "Lease/LeaseRevoke" "lease/revoke" LeaseRevokeRequest LeaseRevokeResponse;
    KEEP_ALIVE "Lease/LeaseKeepAlive" "lease/keepalive" LeaseKeepAliveRequest LeaseKeepAliveResponse;
    TIME_TO_LIVE "Lease/LeaseTimeToLive" "lease/timetolive" LeaseTimeToLiveRequest LeaseTimeToLiveResponse;
    LEASES "Lease/LeaseLeases" "lease/leases" LeaseLeasesRequest LeaseLeasesResponse;
    AUTH_ENABLE "Auth/AuthEnable" "auth/enable" AuthEmptyRequest AuthChangeResponse;
    AUTH_DISABLE "Auth/AuthDisable" "auth/disable" AuthEmptyRequest AuthChangeResponse;
    AUTHENTICATE "Auth/Authenticate" "auth/authenticate" AuthenticateRequest AuthenticateResponse;
    USER_ADD "Auth/UserAdd" "auth/user/add" AuthUserAddRequest AuthChangeResponse;
    USER_GET "Auth/UserGet" "auth/user/get" AuthNameRequest AuthRolesResponse;
    USER_LIST "Auth/UserList" "auth/user/list" AuthEmptyRequest AuthUserListResponse;
    USER_DELETE "Auth/UserDelete" "auth/user/delete" AuthNameRequest AuthChangeResponse;
    USER_PASSWORD "Auth/UserChangePassword" "auth/user/changepw" AuthUserChangePasswordRequest AuthChangeResponse;
    USER_GRANT "Auth/UserGrantRole" "auth/user/grant" AuthUserGrantRoleRequest AuthChangeResponse;
    USER_REVOKE "Auth/UserRevokeRole" "auth/user/revoke" AuthUserRevokeRoleRequest AuthChangeResponse;
    ROLE_ADD "Auth/RoleAdd" "auth/role/add" AuthNameRequest AuthChangeResponse;
    ROLE_GET "Auth/RoleGet" "auth/role/get" AuthRoleRequest AuthRoleGetResponse;
    ROLE_LIST "Auth/RoleList" "auth/role/list" AuthEmptyRequest AuthRolesResponse;
    ROLE_DELETE "Auth/RoleDelete" "auth/role/delete" AuthRoleRequest AuthChangeResponse;
    ROLE_GRANT "Auth/RoleGrantPermission" "auth/role/grant" AuthRoleGrantPermissionRequest AuthChangeResponse;
    ROLE_REVOKE "Auth/RoleRevokePermission" "auth/role/revoke" AuthRoleRevokePermissionRequest AuthChangeResponse;
}

fn encode<M: prost::Message + DeserializeOwned>(request: &Value) -> Result<Vec<u8>> {
    let message = M::deserialize(request)?.encode_to_vec();
    let len = u32::try_from(message.len())?.to_be_bytes();
    Ok([&[0], &len[..], &message].concat())
}

fn decode<M: prost::Message + Default + Serialize>(message: &[u8]) -> Result<Value> {
    Ok(serde_json::to_value(M::decode(message)?)?)
}

/// A server's error.
#[derive(Clone, Debug, PartialEq)]
pub struct Refusal {
    pub code: tonic::Code,
    pub message: String,
    /// The gateway's HTTP status and whole body.
    pub http: Option<(u16, Value)>,
}

pub type Reply = Result<Value, Refusal>;

/// A server on loopback.
#[derive(Clone)]
pub struct Endpoint {
    pub port: u16,
    /// The server's network namespace, if it is not ours.
    pub namespace: Option<Arc<File>>,
}

impl Endpoint {
    pub fn local(port: u16) -> Self {
        let namespace = None;
        Self { port, namespace }
    }

    pub async fn connect(&self) -> Result<Connection> {
        let socket = match self.namespace.clone() {
            None => TcpSocket::new_v4()?,
            // A socket stays in the namespace of the thread that made it.
            Some(namespace) => std::thread::spawn(move || {
                move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
                TcpSocket::new_v4()
            })
            .join()
            .map_err(|_| anyhow!("entering the namespace panicked"))??,
        };
        let stream = socket.connect(([127, 0, 0, 1], self.port).into()).await?;
        stream.set_nodelay(true)?;
        Ok(Connection(stream, hyper::Request::builder().method("POST")))
    }

    pub async fn open(
        &self,
        protocol: Protocol,
        method: Method,
        request: &Value,
    ) -> Result<Replies> {
        self.connect().await?.send(protocol, method, request).await
    }

    pub async fn call(&self, protocol: Protocol, method: Method, request: &Value) -> Result<Reply> {
        self.open(protocol, method, request).await?.next().await
    }
}

/// A connection on which nothing has been sent.
pub struct Connection(TcpStream, hyper::http::request::Builder);

impl Connection {
    pub fn with_token(self, token: Option<&str>) -> Self {
        match token {
            Some(token) => Self(self.0, self.1.header("authorization", token)),
            None => self,
        }
    }

    pub async fn send(
        self,
        protocol: Protocol,
        method: Method,
        request: &Value,
    ) -> Result<Replies> {
        let (address, io) = (self.0.peer_addr()?, TokioIo::new(self.0));
        let response = match protocol {
            Protocol::Grpc => {
                let url = format!("http://{address}/etcdserverpb.{}", method.name);
                let request = self
                    .1
                    .uri(url)
                    .header("content-type", "application/grpc")
                    .header("te", "trailers")
                    .body(axum::body::Body::from((method.encode)(request)?))?;
                let (mut sender, connection) = http2::handshake(TokioExecutor::new(), io).await?;
                tokio::spawn(connection);
                sender.send_request(request).await?
            }
            Protocol::Json => {
                let request = self
                    .1
                    .uri(format!("/v3/{}", method.json_path))
                    .header("host", address.to_string())
                    .body(axum::body::Body::from(request.to_string()))?;
                let (mut sender, connection) = http1::handshake(io).await?;
                tokio::spawn(connection);
                sender.send_request(request).await?
            }
        };
        let (head, body) = response.into_parts();
        Ok(Replies {
            protocol,
            method,
            http_status: head.status.as_u16(),
            grpc_status: tonic::Status::from_header_map(&head.headers),
            body,
            buffer: Vec::new(),
        })
    }
}

/// The response to a call: one message, or a stream of them.
pub struct Replies {
    protocol: Protocol,
    method: Method,
    http_status: u16,
    grpc_status: Option<tonic::Status>,
    body: Incoming,
    buffer: Vec<u8>,
}

impl Replies {
    /// Fails if the response ends without a further message or an error.
    pub async fn next(&mut self) -> Result<Reply> {
        loop {
            let reply = match self.protocol {
                Protocol::Grpc => self.buffered_grpc()?,
                Protocol::Json => self.buffered_json()?,
            };
            if let Some(reply) = reply {
                return Ok(reply);
            }
            let frame = std::future::poll_fn(|cx| Pin::new(&mut self.body).poll_frame(cx));
            let frame = frame.await.context("the response has ended")??;
            self.grpc_status = frame
                .trailers_ref()
                .and_then(tonic::Status::from_header_map);
            if let Some(data) = frame.data_ref() {
                self.buffer.extend_from_slice(data);
            }
        }
    }

    fn buffered_grpc(&mut self) -> Result<Option<Reply>> {
        if let Some(&[_, a, b, c, d]) = self.buffer.first_chunk::<PREFIX_LEN>() {
            let end = PREFIX_LEN + u32::from_be_bytes([a, b, c, d]) as usize;
            if let Some(message) = self.buffer.get(PREFIX_LEN..end) {
                let message = (self.method.decode)(message)?;
                self.buffer.drain(..end);
                return Ok(Some(Ok(message)));
            }
        }
        let Some(status) = self.grpc_status.take() else {
            return Ok(None);
        };
        let (code, message, http) = (status.code(), status.message().to_owned(), None);
        ensure!(code != tonic::Code::Ok, "the response has ended");
        Ok(Some(Err(Refusal {
            code,
            message,
            http,
        })))
    }

    fn buffered_json(&mut self) -> Result<Option<Reply>> {
        let mut values = serde_json::Deserializer::from_slice(&self.buffer).into_iter::<Value>();
        let mut value = match values.next() {
            None => return Ok(None),
            Some(Err(why)) if why.is_eof() => return Ok(None),
            Some(value) => value?,
        };
        let len = values.byte_offset();
        self.buffer.drain(..len);
        let (code, message) = match &value["error"] {
            Value::Null if self.http_status != 200 => (&value["code"], &value["message"]),
            Value::Null
                if self.method.name == WATCH.name || self.method.name == KEEP_ALIVE.name =>
            {
                return Ok(Some(Ok(value["result"].take())));
            }
            Value::Null => return Ok(Some(Ok(value))),
            Value::String(_) => (&value["code"], &value["message"]),
            in_stream => (
                in_stream.get("grpc_code").unwrap_or(&in_stream["code"]),
                &in_stream["message"],
            ),
        };
        Ok(Some(Err(Refusal {
            code: tonic::Code::from_i32(number(code).try_into()?),
            message: message.as_str().unwrap_or_default().to_owned(),
            http: Some((self.http_status, value)),
        })))
    }
}

pub fn base64(bytes: impl AsRef<[u8]>) -> String {
    STANDARD.encode(bytes)
}

/// The gateway omits zero, and writes 64-bit numbers as strings.
pub fn number(value: &Value) -> i64 {
    match value {
        Value::Null => 0,
        Value::String(text) => text.parse().unwrap(),
        other => other.as_i64().unwrap(),
    }
}

/// The gateway omits an empty list.
pub fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
