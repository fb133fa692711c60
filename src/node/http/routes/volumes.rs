//! `/volumes`: the objects that applications store beside their named counters. Commits, listings and objects are
//! encoded with postcard. `synod_proof::volume` has the messages.

pub(super) mod anchor;
pub(super) mod backups;

use super::apps::current;
use super::counter::sessions::failure;
use super::named_counters::{bad, signed_answer};
use super::prelude::*;
use super::signed::{json_response, skipped_signers, to_json, writable};
use crate::http::node::leader;
use crate::http::request::requester::Requester;
use crate::observe::volumes::{self, Published};
use axum::body::Body;
use serde::Serialize;
use serde::de::DeserializeOwned;
use synod_api::errors::{APP_FORBIDDEN, OUTCOME_UNKNOWN};
use synod_kv::{NamespaceCommand, Namespaces};
use synod_proof::volume::{
    Commit, Committed, Get, List, OBJECTS_MAX, PAGE_LEN_MAX, Stage, VALUES_BYTES_MAX, check_names,
};
use synod_wire::Address;

fn app_of(requester: Requester) -> Result<Address, Problem> {
    requester.app().ok_or_else(|| {
        let why =
            "This route is for attested applications. Connect with the app's client certificate.";
        Problem::of(&APP_FORBIDDEN).detail(why)
    })
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Problem> {
    match postcard::take_from_bytes(body) {
        Ok((message, [])) => Ok(message),
        Ok(_) | Err(_) => Err(malformed()),
    }
}

fn malformed() -> Problem {
    bad("The body is not this route's message".to_owned())
}

fn invalid(why: &str) -> Problem {
    bad(format!("The request is invalid: {why}"))
}

fn capacity_bytes(node: &NodeBackend) -> Result<u64, Problem> {
    let bytes = node.etcd.get().and_then(|it| it.apps_capacity_bytes());
    bytes.ok_or_else(|| not_now("this node is starting", RETRY_AFTER_S))
}

pub(super) async fn commit(
    Node(node): Node,
    requester: Requester,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let app = app_of(requester)?;
    let (body, _share) = node.volumes.requests.read(app, body).await?;
    let (commit, staged): (Box<Commit>, Vec<Bytes>) = match postcard::take_from_bytes(&body) {
        Ok((commit, [])) => (commit, Vec::new()),
        Ok((commit, names)) => (commit, parse(names)?),
        Err(_) => return Err(malformed()),
    };
    drop(body);
    let checked = match commit.request.app == Some(app) {
        true => commit.check().and(check_names(staged.iter())),
        false => Err("it names another app id than the client certificate"),
    };
    checked.map_err(invalid)?;
    let skipped = skipped_signers(&headers).map_err(bad)?;
    let log = writable(&node)?;
    let asked = (Some(app), commit.request.nonce);
    let capacity_bytes = capacity_bytes(&node)?;
    let command = match staged.is_empty() {
        true => NamespaceCommand::Commit {
            commit,
            capacity_bytes,
        },
        false => NamespaceCommand::CommitStaged {
            commit,
            staged,
            capacity_bytes,
        },
    };
    let response = log.handle::<Namespaces>().submit(command).await;
    let Ok(synod_kv::Response::Volume { id, room }) = response.map_err(failure)? else {
        let why = "The leader sent an unexpected response. Send the request again unchanged.";
        return Err(Problem::of(&OUTCOME_UNKNOWN).detail(why));
    };
    let leader = node.status.look(leader);
    let leader = leader.filter(|it| *it != node.config.token);
    signed_answer(&node, &log, id, asked, &skipped, |proof, _| {
        let answer = Committed {
            proof,
            room,
            leader,
        };
        json_response(to_json(&answer, 0).into())
    })
    .await
}

/// The answer says only that the request has been applied. The commit shows whether the objects were stored.
pub(super) async fn stage(
    Node(node): Node,
    requester: Requester,
    body: Body,
) -> Result<Json<Value>, Problem> {
    let app = app_of(requester)?;
    let (body, _share) = node.volumes.requests.read(app, body).await?;
    let stage: Box<Stage> = parse(&body)?;
    drop(body);
    stage.check().map_err(invalid)?;
    let log = writable(&node)?;
    // A request without objects asks whether the cluster supports staging.
    if !stage.puts.is_empty() {
        let command = NamespaceCommand::Stage {
            app,
            stage,
            capacity_bytes: capacity_bytes(&node)?,
        };
        _ = log
            .handle::<Namespaces>()
            .submit(command)
            .await
            .map_err(failure)?;
    }
    Ok(Json(json!({})))
}

pub(super) async fn list(
    Node(node): Node,
    requester: Requester,
    body: Body,
) -> Result<Response, Problem> {
    let app = app_of(requester)?;
    let List { volume, after } = parse(&node.volumes.requests.read(app, body).await?.0)?;
    let log = current(&node).await?;
    let volume = || log.read_local(|all| all.volume(app, &volume));
    binary(&node, app, || {
        let volume = volume();
        let page = volume.after(&after).take(PAGE_LEN_MAX);
        Vec::from_iter(page.map(|(name, value)| (name.clone(), value.len() as u64)))
    })
    .await
}

pub(super) async fn get(
    Node(node): Node,
    requester: Requester,
    body: Body,
) -> Result<Response, Problem> {
    let app = app_of(requester)?;
    let (body, _share) = node.volumes.requests.read(app, body).await?;
    let Get { volume, names } = parse(&body)?;
    if names.len() > OBJECTS_MAX {
        return Err(bad(format!("A get has at most {OBJECTS_MAX} names")));
    }
    let log = current(&node).await?;
    binary(&node, app, || {
        let (volume, mut bytes) = (log.read_local(|all| all.volume(app, &volume)), 0);
        let values = names.iter().map(|name| volume.get(name).cloned());
        Vec::from_iter(values.take_while(|value| {
            bytes += value.as_ref().map_or(0, Bytes::len);
            bytes <= VALUES_BYTES_MAX
        }))
    })
    .await
}

/// Builds an answer once there is memory for it.
async fn binary<T: Serialize>(
    node: &NodeBackend,
    app: Address,
    build: impl FnOnce() -> T,
) -> Result<Response, Problem> {
    let encode = || postcard::to_stdvec(&build()).expect("an answer is bytes and numbers");
    let body = node.volumes.answers.write(app, encode).await?;
    Ok(body.into_response())
}

/// It reads this node's state, which may be behind.
pub(super) async fn published(Node(node): Node) -> Json<Value> {
    let volumes = match node.replica() {
        Some(log) => volumes::read(log).await,
        None => Vec::new(),
    };
    Json(json!({ "volumes": Vec::from_iter(volumes.iter().map(Published::to_json)) }))
}
