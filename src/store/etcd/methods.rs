//! The table of methods, which routes both protocols.

use crate::call::Call;
use crate::error::{Error, Result};
use crate::pb::MemberListRequest;
use crate::services::{admin, auth, concurrency, health, import, kv, lease, snapshot, watch};
use crate::transport::{self, Protocol, Reader};
use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{Response, header};
use futures_util::future::BoxFuture;
use tonic::Code;

pub(crate) type Responding = BoxFuture<'static, Result<Response<Body>>>;

/// Who may call a method. The operator may call all, and so may an application within its namespace.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Needs {
    Nothing,
    /// Any user. Its writes are checked all the same.
    User,
    /// The method itself must check the caller's permissions for whatever it reads. Every write is checked.
    Permissions,
    /// The role `root`.
    Root,
}

pub(crate) struct Method {
    /// The name in metrics.
    pub name: &'static str,
    pub grpc_path: &'static str,
    /// The gateway's paths after `/v3/`.
    pub json_paths: &'static [&'static str],
    pub needs: Needs,
    pub serve: fn(Call, Reader, &Parts) -> Responding,
}

impl Method {
    pub(crate) fn is_stream(&self) -> bool {
        self.grpc_type() != "unary"
    }

    pub(crate) fn grpc_type(&self) -> &'static str {
        match self.name {
            "Watch.Watch" | "Lease.LeaseKeepAlive" => "bidi_stream",
            "Election.Observe" | "Health.Watch" | "Maintenance.Snapshot" => "server_stream",
            _ => "unary",
        }
    }

    /// Whether its duration says something about the node. A lock takes as long as its holder wants.
    pub(crate) fn is_timed(&self) -> bool {
        !self.is_stream() && !matches!(self.name, "Lock.Lock" | "Election.Campaign")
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
                let mut response = $method(&call, request).await?;
                transport::unary(&call.ticket, call.protocol, &mut response).await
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

/// Like `streaming!`, for a method that decides for itself what interrupts it.
fn serve_snapshot(call: Call, input: Reader, _: &Parts) -> Responding {
    Box::pin(async move {
        let ticket = std::sync::Arc::clone(&call.ticket);
        ticket.admit_stream()?;
        ticket.pace().await;
        let (protocol, timeout) = (call.protocol, call.shared.settings.stall_timeout);
        let produce = move |output| async move { snapshot::snapshot(&call, input, output).await };
        Ok(transport::stream(ticket, protocol, timeout, produce).await)
    })
}

/// Refuses an application before its request is read.
macro_rules! not_for_apps {
    ($serve:expr) => {
        |call, input, request| {
            let serve: fn(Call, Reader, &Parts) -> Responding = $serve;
            let denied = Error::new(Code::PermissionDenied, "etcdserver: permission denied");
            match call.access.app() {
                Some(_) => Box::pin(std::future::ready(Err(denied))),
                None => serve(call, input, request),
            }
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
            needs: $access,
            serve: $serve,
        }),*]
    };
}

const PUBLIC: Needs = Needs::Nothing;
const USER: Needs = Needs::User;
const KEYS: Needs = Needs::Permissions;
const ROOT: Needs = Needs::Root;

pub(crate) static METHODS: &[Method] = methods! {
    etcdserverpb.KV/Put ["kv/put"] KEYS unary!(kv::put);
    etcdserverpb.KV/Range ["kv/range"] KEYS unary!(kv::range);
    etcdserverpb.KV/Txn ["kv/txn"] KEYS unary!(kv::txn);
    etcdserverpb.KV/DeleteRange ["kv/deleterange"] KEYS unary!(kv::delete);
    etcdserverpb.KV/Compact ["kv/compaction"] ROOT unary!(kv::compact);
    etcdserverpb.Watch/Watch ["watch"] KEYS streaming!(watch::watch);
    etcdserverpb.Lease/LeaseGrant ["lease/grant"] KEYS unary!(lease::grant);
    etcdserverpb.Lease/LeaseRevoke ["lease/revoke", "kv/lease/revoke"] KEYS unary!(lease::revoke);
    etcdserverpb.Lease/LeaseKeepAlive ["lease/keepalive"] KEYS
        streaming!(lease::keep_alive, |ticket| ticket.admit_keep_alive()?);
    etcdserverpb.Lease/LeaseTimeToLive ["lease/timetolive", "kv/lease/timetolive"] KEYS unary!(lease::time_to_live);
    etcdserverpb.Lease/LeaseLeases ["lease/leases", "kv/lease/leases"] USER unary!(lease::leases);
    v3lockpb.Lock/Lock ["lock/lock"] KEYS unary!(concurrency::lock);
    v3lockpb.Lock/Unlock ["lock/unlock"] KEYS unary!(concurrency::unlock);
    v3electionpb.Election/Campaign ["election/campaign"] KEYS unary!(concurrency::campaign);
    v3electionpb.Election/Proclaim ["election/proclaim"] KEYS unary!(concurrency::proclaim);
    v3electionpb.Election/Leader ["election/leader"] KEYS unary!(concurrency::leader);
    v3electionpb.Election/Observe ["election/observe"] KEYS streaming!(concurrency::observe);
    v3electionpb.Election/Resign ["election/resign"] KEYS unary!(concurrency::resign);
    etcdserverpb.Cluster/MemberList ["cluster/member/list"] PUBLIC member_list;
    etcdserverpb.Maintenance/Status ["maintenance/status"] USER unary!(admin::status);
    etcdserverpb.Maintenance/Alarm ["maintenance/alarm"] USER unary!(admin::alarm);
    etcdserverpb.Maintenance/HashKV ["maintenance/hashkv", "maintenance/hash"] ROOT unary!(admin::hash_kv);
    etcdserverpb.Maintenance/Defragment ["maintenance/defragment"] ROOT unary!(admin::defragment);
    etcdserverpb.Maintenance/MoveLeader ["maintenance/transfer-leadership"] ROOT unary!(admin::move_leader);
    etcdserverpb.Maintenance/Hash [] ROOT unary!(admin::hash);
    etcdserverpb.Maintenance/Snapshot ["maintenance/snapshot"] KEYS not_for_apps!(serve_snapshot);
    synodpb.Import/Import ["synod/import"] ROOT not_for_apps!(unary!(import::import));
    etcdserverpb.Auth/Authenticate ["auth/authenticate"] PUBLIC unary!(auth::authenticate);
    etcdserverpb.Auth/AuthStatus ["auth/status"] PUBLIC unary!(auth::status);
    etcdserverpb.Auth/AuthEnable ["auth/enable"] ROOT unary!(auth::enable);
    etcdserverpb.Auth/AuthDisable ["auth/disable"] ROOT unary!(auth::disable);
    etcdserverpb.Auth/UserAdd ["auth/user/add"] ROOT unary!(auth::add_user);
    etcdserverpb.Auth/UserGet ["auth/user/get"] USER unary!(auth::user);
    etcdserverpb.Auth/UserList ["auth/user/list"] ROOT unary!(auth::users);
    etcdserverpb.Auth/UserDelete ["auth/user/delete"] ROOT unary!(auth::delete_user);
    etcdserverpb.Auth/UserChangePassword ["auth/user/changepw"] ROOT unary!(auth::set_password);
    etcdserverpb.Auth/UserGrantRole ["auth/user/grant"] ROOT unary!(auth::grant_role);
    etcdserverpb.Auth/UserRevokeRole ["auth/user/revoke"] ROOT unary!(auth::revoke_role);
    etcdserverpb.Auth/RoleAdd ["auth/role/add"] ROOT unary!(auth::add_role);
    etcdserverpb.Auth/RoleGet ["auth/role/get"] USER unary!(auth::role);
    etcdserverpb.Auth/RoleList ["auth/role/list"] ROOT unary!(auth::roles);
    etcdserverpb.Auth/RoleDelete ["auth/role/delete"] ROOT unary!(auth::delete_role);
    etcdserverpb.Auth/RoleGrantPermission ["auth/role/grant"] ROOT unary!(auth::grant);
    etcdserverpb.Auth/RoleRevokePermission ["auth/role/revoke"] ROOT unary!(auth::revoke);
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
        "/etcdserverpb.Maintenance/Downgrade",
        "maintenance/downgrade",
        "synod: the feature level never goes down; see `synod upgrade`",
    ),
];

/// The rest of a path of the JSON gateway. etcd 3.5 still serves the prefix of release 3.3.
pub(crate) fn gateway_path(path: &str) -> Option<&str> {
    path.strip_prefix("/v3/")
        .or_else(|| path.strip_prefix("/v3beta/"))
}

/// The position of a method in [`METHODS`].
pub(crate) fn find(protocol: Protocol, path: &str) -> Result<usize> {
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
    let mut response = match admin::member_list(&call, authority, request.extensions.get()) {
        Ok(response) => response,
        Err(why) => return Box::pin(std::future::ready(Err(why))),
    };
    Box::pin(async move {
        call.ticket.admit_call()?;
        input.only::<MemberListRequest>().await?;
        call.ticket.pace().await;
        transport::unary(&call.ticket, call.protocol, &mut response).await
    })
}
