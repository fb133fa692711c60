//! The table of methods, which routes both protocols.

use crate::call::Call;
use crate::error::{Error, Result};
use crate::pb::MemberListRequest;
use crate::services::{admin, concurrency, health, kv, lease, watch};
use crate::transport::{self, Protocol, Reader};
use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{Response, header};
use futures_util::future::BoxFuture;
use tonic::Code;

pub type Responding = BoxFuture<'static, Result<Response<Body>>>;

pub struct Method {
    /// The name in metrics.
    pub name: &'static str,
    grpc_path: &'static str,
    /// The gateway's paths after `/v3/`.
    json_paths: &'static [&'static str],
    pub needs_token: bool,
    pub serve: fn(Call, Reader, &Parts) -> Responding,
}

impl Method {
    pub fn is_stream(&self) -> bool {
        matches!(
            self.name,
            "Watch.Watch" | "Lease.LeaseKeepAlive" | "Election.Observe" | "Health.Watch"
        )
    }
}

/// Serves a method that takes one message and returns one.
macro_rules! unary {
    ($method:path) => {
        |call, mut input, _| {
            Box::pin(async move {
                call.ticket.admit_call()?;
                let request = input.only().await?;
                call.ticket.pace().await;
                let response = $method(&call, request).await?;
                transport::unary(&call.ticket, call.protocol, response).await
            })
        }
    };
}

/// Serves a method that returns a stream.
macro_rules! streaming {
    ($method:path) => {
        streaming!($method, |ticket| {
            ticket.admit_stream()?;
            ticket.pace().await;
        })
    };
    ($method:path, |$ticket:ident| $admit:expr) => {
        |call, input, _| {
            Box::pin(async move {
                let $ticket = std::sync::Arc::clone(&call.ticket);
                $admit;
                let (protocol, timeout) = (call.protocol, call.shared.settings.stall_timeout);
                let produce = move |output| async move {
                    call.until_interrupted($method(&call, input, output)).await
                };
                Ok(transport::stream($ticket, protocol, timeout, produce).await)
            })
        }
    };
}

/// A package's name, which is quoted if it has dots.
macro_rules! package {
    ($name:ident) => {
        stringify!($name)
    };
    ($name:literal) => {
        $name
    };
}

/// A row is: the package, service and method in gRPC, the gateway's paths, who may call it, and the implementation.
macro_rules! methods {
    ($($package:tt.$service:ident/$method:ident $paths:tt $access:ident $serve:expr;)*) => {
        &[$(Method {
            name: concat!(stringify!($service), ".", stringify!($method)),
            grpc_path: concat!("/", package!($package), ".", stringify!($service), "/", stringify!($method)),
            json_paths: &$paths,
            needs_token: $access,
            serve: $serve,
        }),*]
    };
}

const TOKEN: bool = true;
const PUBLIC: bool = false;

pub static METHODS: &[Method] = methods! {
    etcdserverpb.KV/Put ["kv/put"] TOKEN unary!(kv::put);
    etcdserverpb.KV/Range ["kv/range"] TOKEN unary!(kv::range);
    etcdserverpb.KV/Txn ["kv/txn"] TOKEN unary!(kv::txn);
    etcdserverpb.KV/DeleteRange ["kv/deleterange"] TOKEN unary!(kv::delete);
    etcdserverpb.KV/Compact ["kv/compaction"] TOKEN unary!(kv::compact);
    etcdserverpb.Watch/Watch ["watch"] TOKEN streaming!(watch::watch);
    etcdserverpb.Lease/LeaseGrant ["lease/grant"] TOKEN unary!(lease::grant);
    etcdserverpb.Lease/LeaseRevoke ["lease/revoke", "kv/lease/revoke"] TOKEN unary!(lease::revoke);
    etcdserverpb.Lease/LeaseKeepAlive ["lease/keepalive"] TOKEN
        streaming!(lease::keep_alive, |ticket| ticket.admit_keep_alive()?);
    etcdserverpb.Lease/LeaseTimeToLive ["lease/timetolive", "kv/lease/timetolive"] TOKEN unary!(lease::time_to_live);
    etcdserverpb.Lease/LeaseLeases ["lease/leases", "kv/lease/leases"] TOKEN unary!(lease::leases);
    v3lockpb.Lock/Lock ["lock/lock"] TOKEN unary!(concurrency::lock);
    v3lockpb.Lock/Unlock ["lock/unlock"] TOKEN unary!(concurrency::unlock);
    v3electionpb.Election/Campaign ["election/campaign"] TOKEN unary!(concurrency::campaign);
    v3electionpb.Election/Proclaim ["election/proclaim"] TOKEN unary!(concurrency::proclaim);
    v3electionpb.Election/Leader ["election/leader"] TOKEN unary!(concurrency::leader);
    v3electionpb.Election/Observe ["election/observe"] TOKEN streaming!(concurrency::observe);
    v3electionpb.Election/Resign ["election/resign"] TOKEN unary!(concurrency::resign);
    etcdserverpb.Cluster/MemberList ["cluster/member/list"] PUBLIC member_list;
    etcdserverpb.Maintenance/Status ["maintenance/status"] TOKEN unary!(admin::status);
    etcdserverpb.Maintenance/Alarm ["maintenance/alarm"] TOKEN unary!(admin::alarm);
    etcdserverpb.Maintenance/HashKV ["maintenance/hashkv", "maintenance/hash"] TOKEN unary!(admin::hash_kv);
    etcdserverpb.Maintenance/Defragment ["maintenance/defragment"] TOKEN unary!(admin::defragment);
    etcdserverpb.Maintenance/MoveLeader ["maintenance/transfer-leadership"] TOKEN unary!(admin::move_leader);
    etcdserverpb.Auth/Authenticate ["auth/authenticate"] PUBLIC unary!(admin::authenticate);
    etcdserverpb.Auth/AuthStatus ["auth/status"] PUBLIC unary!(admin::auth_status);
    "grpc.health.v1".Health/Check [] PUBLIC unary!(health::check);
    "grpc.health.v1".Health/Watch [] PUBLIC |call, input, _| Box::pin(health::watch(call, input));
};

/// What Synod does differently: the prefix in gRPC, the prefix in the gateway, and what to use instead.
const UNSUPPORTED: &[(&str, &str, &str)] = &[
    (
        "/etcdserverpb.Cluster/",
        "cluster/",
        "synod: the contract decides the membership; start a node to add it, and use `synod contract` to remove one",
    ),
    (
        "/etcdserverpb.Auth/",
        "auth/",
        "synod: there are no users or roles; log in with the node's API token (--http-token) as the password",
    ),
    (
        "/etcdserverpb.Maintenance/Snapshot",
        "maintenance/snapshot",
        "synod: etcd's snapshot format is not supported; use `synod snapshot save`",
    ),
    (
        "/etcdserverpb.Maintenance/Downgrade",
        "maintenance/downgrade",
        "synod: the feature level never goes down; see `synod upgrade`",
    ),
    (
        "/etcdserverpb.Maintenance/Hash",
        "maintenance/hash",
        "synod: there is no database file to hash; use HashKV",
    ),
];

/// The rest of a path of the JSON gateway. etcd 3.5 still serves the prefix of release 3.3.
pub fn gateway_path(path: &str) -> Option<&str> {
    path.strip_prefix("/v3/")
        .or_else(|| path.strip_prefix("/v3beta/"))
}

/// The position of a method in [`METHODS`].
pub fn find(protocol: Protocol, path: &str) -> Result<usize> {
    let json_path = gateway_path(path).unwrap_or_default();
    let found = METHODS.iter().position(|method| match protocol {
        Protocol::Grpc => method.grpc_path == path,
        Protocol::Json => method.json_paths.contains(&json_path),
    });
    found.ok_or_else(|| {
        let mut unsupported = UNSUPPORTED.iter();
        let advice = unsupported.find(|it| path.starts_with(it.0) || json_path.starts_with(it.1));
        match (advice, protocol) {
            (Some((.., advice)), _) => Error::new(Code::Unimplemented, advice),
            (None, Protocol::Grpc) => Error::new(Code::Unimplemented, "synod: unknown method"),
            (None, Protocol::Json) => Error::new(Code::NotFound, "Not Found"),
        }
    })
}

fn member_list(call: Call, mut input: Reader, request: &Parts) -> Responding {
    let host = || request.headers.get(header::HOST)?.to_str().ok();
    let authority = request.uri.authority().map(|it| it.as_str()).or_else(host);
    let response = match admin::member_list(&call, authority, request.extensions.get()) {
        Ok(response) => response,
        Err(why) => return Box::pin(std::future::ready(Err(why))),
    };
    Box::pin(async move {
        call.ticket.admit_call()?;
        input.only::<MemberListRequest>().await?;
        call.ticket.pace().await;
        transport::unary(&call.ticket, call.protocol, response).await
    })
}
