//! Writes a prefix of the shared keyspace back from a backup, while the cluster serves.
//!
//! 1. `GET /undo` gives the number for the contract owner's signature.
//! 2. `POST /undo` checks the API token and that signature, and returns a ticket.
//! 3. `POST /undo/{ticket}/file` reads the backup, uses up the signature in the log, and shows what differs.
//! 4. `POST /undo/{ticket}/write` writes the keys that still have the revisions that were shown.
//!
//! Even the comparison needs the signature, because it reveals deleted keys and confirms guesses of old values.

use super::apps::{check_signature, current, parse_signature};
use super::backup::{TURN_TIMEOUT, Upload, authenticate, backups, bad, begin, parts, read_header};
use super::backup::{ensure_level_is_known, receive, refused};
use super::counter::sessions::failure;
use super::prelude::*;
use crate::backup::undo::{Approved, Shown, TicketHash};
use crate::backup::{BUSY, Header, Purpose, Slot};
use crate::http::request::requester::Requester;
use crate::lock;
use axum::body::Body;
use rand_core::{OsRng, RngCore};
use sha2::{Digest as _, Sha256};
use synod_api::errors::{BACKUP_REFUSED, TOKEN_MISSING};
use synod_api::types::{NextUndo, UndoKey, UndoKeys, UndoPlan, UndoProgress, UndoTicket};
use synod_kv::undo::{Difference, Plan, PlanError, Scope};
use synod_kv::{Command, KeyRange, Kv, RangeRequest, UndoStep};
use synod_log::{BackupReader, Handle};
use tokio::time::Instant;

const LISTED_MAX: usize = 1_000;
const LISTED_KEY_LEN_MAX: usize = 256;
/// A comparison may use this much memory even on a full node.
const MEMORY_BYTES_MIN: u64 = 8 << 20;
/// One request begins no further batch after this time.
const WRITE_FOR: Duration = Duration::from_secs(2);
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);

type Ticket = Result<Path<String>, PathRejection>;

fn hash(ticket: Ticket) -> Result<TicketHash, Problem> {
    Ok(Sha256::digest(ticket.map_err(|_| unknown_ticket())?.0).into())
}

fn unknown_ticket() -> Problem {
    refused(
        "This node has no undo with this ticket. It has restarted, or the undo has expired or was replaced. Begin again.",
    )
}

/// The route's rule also admits signed requests, but those give no access to keys.
fn require_token(requester: Requester) -> Result<(), Problem> {
    match requester {
        Requester::Address(_) => Ok(()),
        Requester::Signer(_) | Requester::User | Requester::App(_) => {
            Err(Problem::of(&TOKEN_MISSING).detail("An undo needs the API token."))
        }
    }
}

/// The store, with every write that was acknowledged so far.
async fn store(node: &NodeBackend) -> Result<Handle<Kv>, Problem> {
    Ok(current(node).await?.handle())
}

pub(super) async fn next(Node(node): Node) -> Result<Json<NextUndo>, Problem> {
    Ok(Json(store(&node).await?.read_local(|kv| NextUndo {
        number: kv.next_undo(),
        log_id: kv.log.log_id.unwrap_or_default().to_string(),
        recovery_term: kv.log.recovery_term().0,
    })))
}

pub(super) async fn approve(
    node: Result<Node, Problem>,
    Extension(client): Extension<Client>,
    requester: Requester,
    body: Bytes,
) -> Result<Json<UndoTicket>, Problem> {
    let (header, sha256, scope, signature) = parse(&body).map_err(bad)?;
    require_token(requester)?;
    let Node(node) = node?;
    authenticate(&node, &header).await?;
    ensure_level_is_known(&node, &header)?;
    if backups(&node)?.undo.is_writing() {
        return Err(not_now(BUSY, RETRY_AFTER_S));
    }
    // A client notices a refusal of its upload only after it has sent the whole file.
    let _turn = begin(&node, Slot::Upload, TURN_TIMEOUT).await?;
    let Json(next) = next(Node(Arc::clone(&node))).await?;
    let message = |domain| next.message(domain, sha256, &scope.prefix, scope.overwrite);
    check_signature(&node, &client, message, &signature).await?;
    let (backups, mut secret) = (backups(&node)?, [0; 16]);
    OsRng
        .try_fill_bytes(&mut secret)
        .map_err(|why| not_now(why.to_string(), RETRY_AFTER_S))?;
    let ticket = hex::encode(secret);
    *lock(&backups.undo.approved) = Some(Approved {
        ticket: Sha256::digest(&ticket).into(),
        first: UndoStep {
            number: next.number,
            id: OsRng.next_u64(),
            batch: 0,
            writes: Vec::new(),
        },
        sha256,
        scope,
    });
    backups.approve(Purpose::Undo, header, None);
    Ok(Json(UndoTicket { ticket }))
}

fn parse(body: &[u8]) -> Result<(Header, [u8; 32], Scope, Vec<u8>), String> {
    let body = decode(body)?;
    let body = Object::parse(
        &body,
        &["header", "sha256", "prefix", "overwrite", "signature"],
    )?;
    let (digest, prefix, mut sha256) =
        (body.required("sha256")?, body.required("prefix")?, [0; 32]);
    hex::decode_to_slice(digest.string()?, &mut sha256).map_err(|why| digest.invalid(why))?;
    let scope = Scope {
        prefix: hex::decode(prefix.string()?)
            .map_err(|why| prefix.invalid(why))?
            .into(),
        overwrite: body.required("overwrite")?.boolean()?,
    };
    Ok((read_header(&body)?, sha256, scope, parse_signature(&body)?))
}

pub(super) async fn upload(
    Node(node): Node,
    ticket: Ticket,
    body: Body,
) -> Result<Json<UndoPlan>, Problem> {
    let (ticket, undo) = (hash(ticket)?, &backups(&node)?.undo);
    let approved = lock(&undo.approved).take_if(|it| it.ticket == ticket);
    let approved = approved.ok_or_else(unknown_ticket)?;
    // The memory limit covers one undo.
    *undo.shown.lock().await = None;
    let (first, number) = (approved.first.clone(), approved.first.number);
    let work = move |node: &Arc<NodeBackend>, upload| compare(node, upload, &approved);
    let (plan, shown) = receive(
        Arc::clone(&node),
        body,
        &[Purpose::Undo],
        unknown_ticket,
        work,
    )
    .await?;
    use_up_signature(&node, &first).await?;
    tracing::warn!(
        "the owner has approved undo {number}, which may write {} keys from a backup",
        plan.writes
    );
    undo.keep(shown).await;
    Ok(Json(plan))
}

/// It waits out an election, because the client cannot repeat its upload once the step is committed.
async fn use_up_signature(node: &NodeBackend, first: &UndoStep) -> Result<(), Problem> {
    let began = Instant::now();
    while let Err(why) = submit(node, first.clone()).await {
        if why.clone().body()["code"] == BACKUP_REFUSED.code {
            return Err(why);
        }
        if began.elapsed() > LEADER_TIMEOUT {
            return Err(not_now(
                "The cluster takes no writes. Begin again later, with a new signature.",
                RETRY_AFTER_S,
            ));
        }
        tokio::time::sleep(Duration::from_secs(RETRY_AFTER_S)).await;
    }
    Ok(())
}

/// Reads the backup, and compares it with the store. It blocks this thread.
fn compare(
    node: &NodeBackend,
    mut upload: Upload,
    approved: &Approved,
) -> Result<(UndoPlan, Shown), Problem> {
    let live = parts(node)?.0.with_state(|state| Kv::clone(&state.get()));
    let usage = node
        .etcd
        .get()
        .map(synod_etcd::Etcd::metrics)
        .unwrap_or_default();
    if usage.no_space {
        return Err(refused(
            "The store has raised NOSPACE. Make room, and run etcdctl alarm disarm first.",
        ));
    }
    let droppable_bytes = usage.size_bytes - usage.retained_bytes;
    let memory_bytes = usage
        .capacity_bytes
        .saturating_sub(usage.state_bytes.saturating_sub(droppable_bytes));
    upload.approval.sha256 = Some(approved.sha256);
    let plan = upload.decrypt(|input| {
        let earlier = synod_log::State::default().with::<synod_counter::Counter>();
        let section = BackupReader::open(input).and_then(|it| it.section::<Kv>(earlier));
        let limit = memory_bytes.max(MEMORY_BYTES_MIN);
        Plan::read(&mut section.map_err(bad)?, live, &approved.scope, limit).map_err(|why| match why {
            PlanError::Malformed(why) => bad(why),
            PlanError::TooLarge => refused(format!(
                "This prefix needs more than the {} MiB of memory that are free. Use a longer prefix, or delete keys.",
                limit >> 20
            )),
        })
    })?;
    let free_bytes = memory_bytes.min(usage.quota_bytes.saturating_sub(usage.retained_bytes));
    let growth_bytes = plan.growth_bytes();
    if growth_bytes > free_bytes {
        return Err(refused(format!(
            "The keys need {growth_bytes} bytes, but the quota and the members' memory leave {free_bytes}. Use a longer \
             prefix, delete keys, or raise the quota with synod app quotas."
        )));
    }
    let mut report = describe(&plan);
    let batches = plan.into_batches();
    report.writes = batches.iter().map(|it| it.len() as u64).sum();
    let step = |(batch, writes)| UndoStep {
        batch,
        writes,
        ..approved.first
    };
    let shown = Shown {
        ticket: approved.ticket,
        steps: (1..).zip(batches).map(step).collect(),
        progress: UndoProgress {
            remaining: report.writes,
            ..UndoProgress::default()
        },
        used_at: Instant::now(),
    };
    Ok((report, shown))
}

fn describe(plan: &Plan) -> UndoPlan {
    let mut report = UndoPlan {
        saved: plan.saved_keys() as u64,
        ..UndoPlan::default()
    };
    for (difference, key, revision) in plan.differences() {
        let name = match difference {
            Difference::Changed => "changed",
            Difference::Deleted => "deleted",
            Difference::Leased => "leased",
            Difference::Added => "added",
        };
        list(
            report.differences.entry(name.to_owned()).or_default(),
            key,
            revision,
        );
    }
    report
}

fn list(keys: &mut UndoKeys, key: &[u8], revision: i64) {
    keys.count += 1;
    if keys.first.len() < LISTED_MAX {
        let key = hex::encode(&key[..key.len().min(LISTED_KEY_LEN_MAX)]);
        keys.first.push(UndoKey { key, revision });
    }
}

/// Returns the number of keys that this attempt has written.
async fn submit(node: &NodeBackend, step: UndoStep) -> Result<usize, Problem> {
    let log: Handle<Kv> = parts(node)?.0.handle();
    match log.submit(Command::Undo(step)).await.map_err(failure)? {
        Ok(synod_kv::Response::Txn(txn)) => Ok(txn.responses.len()),
        Ok(_) => Ok(0),
        Err(synod_kv::Error::DecisionOutOfOrder) => Err(refused(
            "Another undo has begun, so this signature is used up. Sign a new one.",
        )),
        Err(why) => Err(refused(format!("The store refuses the keys: {why}."))),
    }
}

/// A step stays in the queue until its outcome is known, so the request can be repeated after any error.
pub(super) async fn write(
    Node(node): Node,
    requester: Requester,
    ticket: Ticket,
) -> Result<Json<UndoProgress>, Problem> {
    require_token(requester)?;
    let (ticket, mut shown) = (hash(ticket)?, backups(&node)?.undo.shown.lock().await);
    let shown = shown
        .as_mut()
        .filter(|it| it.ticket == ticket)
        .ok_or_else(unknown_ticket)?;
    shown.used_at = Instant::now();
    while let Some(step) = shown
        .steps
        .front()
        .filter(|_| shown.used_at.elapsed() < WRITE_FOR)
    {
        let (progress, len) = (&mut shown.progress, step.writes.len());
        if submit(&node, step.clone()).await? == len {
            progress.written += len as u64;
        } else {
            store(&node)
                .await?
                .read_local(|kv| count_by_value(kv, step, progress));
        }
        progress.remaining -= len as u64;
        shown.steps.pop_front();
    }
    Ok(Json(shown.progress.clone()))
}

/// Finds out which keys of a step were skipped. An earlier attempt may have written the others.
fn count_by_value(kv: &Kv, step: &UndoStep, progress: &mut UndoProgress) {
    for (_, put) in &step.writes {
        let found = kv.range(&RangeRequest::new(KeyRange::single(put.key.clone())));
        match found.ok().and_then(|mut it| it.kvs.pop()) {
            Some(live) if live.value == put.value => progress.written += 1,
            live => list(
                &mut progress.skipped,
                &put.key,
                live.map_or(0, |it| it.mod_revision),
            ),
        }
    }
}
