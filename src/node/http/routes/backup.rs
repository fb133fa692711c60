//! `POST /backup` streams an encrypted backup. `POST /restore` is the owner's approval of one file, named by its header,
//! and `POST /restore/file` uploads that file. The node then restarts with the backup as its log, and waits for
//! `POST /recovery`.

use super::prelude::*;
use crate::backup::channel::{ChannelReader, ChannelWriter};
use crate::backup::{Approval, BUSY, Backups, Header, Purpose, Slot};
use crate::backup::{Decryptor, Encryptor, Key, WithTrailer};
use crate::http::request::requester::Requester;
use axum::body::Body;
use futures_util::{StreamExt, stream};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use synod_agent::{Agent, AgentError, Family, KeyEpoch};
use synod_api::errors::{BACKUP_REFUSED, BAD_BACKUP};
use synod_bucket::Chunks;
use synod_election::Health;
use synod_log::{Backup, FeatureLevel, Log, runtime};
use tokio::sync::{OwnedSemaphorePermit as Turn, mpsc};
use tokio::time::timeout;

const BARRIER_WITHIN: Duration = Duration::from_secs(5);
/// How long a request waits for its slot. It must be answered within the server's time limit, so the client asks again.
pub(super) const TURN_TIMEOUT: Duration = Duration::from_secs(5);
/// A transfer ends if the client sends or accepts nothing for this long.
pub(in crate::http) const IDLE_MAX: Duration = Duration::from_secs(30);
/// An upload is anonymous until its header has arrived.
const HEADER_WITHIN: Duration = Duration::from_secs(5);
const HEADER_LEN_MAX: usize = 1_024;
/// Chunks between the connection and the thread that does the work.
const QUEUE_LEN: usize = 4;
/// Time for the response to leave before the node stops.
const RESTART_AFTER: Duration = Duration::from_secs(1);

pub(in crate::http) fn refused(why: impl Into<String>) -> Problem {
    Problem::of(&BACKUP_REFUSED).detail(why)
}

pub(super) fn bad(why: impl std::fmt::Display) -> Problem {
    Problem::of(&BAD_BACKUP).detail(format!("Nothing was restored: {why}."))
}

pub(super) fn restore_failed(why: &io::Error) -> Problem {
    match why.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => bad(why),
        _ => refused(format!(
            "Nothing was restored: {why}. Check the node's disk and memory, and try again."
        )),
    }
}

fn starting() -> Problem {
    not_now("this node is starting", RETRY_AFTER_S)
}

pub(super) fn backups(node: &NodeBackend) -> Result<&Arc<Backups>, Problem> {
    node.backups.get().ok_or_else(starting)
}

pub(super) fn parts(node: &NodeBackend) -> Result<(&Log, &Arc<Backups>), Problem> {
    let log: &Log = node.replica().ok_or_else(starting)?;
    Ok((log, backups(node)?))
}

pub(in crate::http) async fn begin(
    node: &NodeBackend,
    slot: Slot,
    wait: Duration,
) -> Result<Turn, Problem> {
    let turn = backups(node)?.begin(slot, wait).await;
    turn.ok_or_else(|| not_now(BUSY, RETRY_AFTER_S))
}

fn agent(node: &NodeBackend) -> Result<Agent, Problem> {
    let socket = node.attester.get().ok_or_else(starting)?.agent_socket();
    Agent::new(socket).map_err(|why| no_key(&why))
}

fn no_key(why: &AgentError) -> Problem {
    tracing::warn!("cannot derive the backup key: {why}");
    not_now("the guest agent did not derive the key", RETRY_AFTER_S)
}

/// A key depends only on the app, the path and the epoch, so it is the same for every node and compose hash.
async fn derive(node: &NodeBackend, agent: &Agent, epoch: KeyEpoch) -> Result<Key, AgentError> {
    let path = format!("synod/backup/{}", node.config.cluster());
    Ok(Key::new(
        agent.key_of_epoch(&path, epoch).await?.expose(),
        epoch,
    ))
}

async fn current_key(node: &NodeBackend) -> Result<Key, Problem> {
    let agent = agent(node)?;
    let epoch = agent.key_epoch().await.map_err(|why| no_key(&why))?;
    derive(node, &agent, epoch)
        .await
        .map_err(|why| no_key(&why))
}

async fn key_of(node: &NodeBackend, header: &Header) -> Result<Key, Problem> {
    let epoch = header.key_epoch();
    derive(node, &agent(node)?, epoch).await.map_err(|why| match why.family() {
        Family::Refused if epoch != KeyEpoch::V0 => refused(format!(
            "The backup has key epoch {epoch}, and the guest agent did not give that key: {why}. After a key \
             rotation, the KMS must still allow this guest in that epoch. Reboot a guest that is in an earlier \
             epoch, on dstack 0.6.5 or later."
        )),
        _ => no_key(&why),
    })
}

/// Whether a node without a quorum gives a backup.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::http) enum Freshness {
    Linearizable,
    /// The backup is marked unless a quorum answers after all.
    MayBeStale,
}

/// The state for one backup. It keeps its slot until it is written or dropped.
pub(super) struct Captured {
    pub header: Header,
    pub backup: Backup,
    key: Key,
    turn: Turn,
}

pub(super) async fn capture(
    node: &NodeBackend,
    freshness: Freshness,
    turn: Turn,
) -> Result<Captured, Problem> {
    let (log, _) = parts(node)?;
    let later = |why: String| not_now(why, RETRY_AFTER_S);
    let unconfirmed = match node.status.look(|status| status.muted) {
        true => Some("this node is recovering".to_owned()),
        false => (log.read_barrier(None, BARRIER_WITHIN).await.err()).map(|why| why.to_string()),
    };
    if let (Some(why), Freshness::Linearizable) = (&unconfirmed, freshness) {
        return Err(later(format!(
            "{}. If the quorum is lost, synod snapshot save --allow-stale saves what this node has",
            why.trim_end_matches('.')
        )));
    }
    if let Some(why) = log.fault() {
        return Err(refused(format!("{why}. Use another node.")));
    }
    let backup = log.backup().await.map_err(|why| later(why.to_string()))?;
    if backup.index() == 0 {
        return Err(refused(
            "This node has applied no log entry. Use another node.",
        ));
    }
    if backup.level() < FeatureLevel::V2 {
        return Err(refused(
            "A log at feature level 1 has no backups. Retry once the level has risen.",
        ));
    }
    if log.archive_status().missing > 0 {
        let why =
            "this node is still checking or fetching the trade history. Wait, or use another node";
        return Err(later(why.to_owned()));
    }
    // Without anchors or a quorum, a backup that lacks the leaves is better than none: they may be lost on every node.
    if node.metrics.anchor().is_some() && unconfirmed.is_none() && !backup.has_leaves() {
        let why = "this node lacks Merkle leaves that the anchor needs. Wait, or use another node";
        return Err(later(why.to_owned()));
    }
    let key = current_key(node).await?;
    let (level, cluster) = (backup.level().get(), node.config.cluster());
    let now_ms = synod_log::wall_ms();
    let mut header = Header::new(level, cluster, backup.log_id(), backup.index(), now_ms);
    if unconfirmed.is_some() {
        header.mark_stale();
    }
    Ok(Captured {
        header,
        backup,
        key,
        turn,
    })
}

impl Captured {
    /// It blocks this thread.
    fn write_to<W: Write>(self, output: W) -> io::Result<W> {
        let _turn = self.turn;
        let mut file = Encryptor::new(&self.key, self.header, output)?;
        self.backup.write_to(&mut file)?;
        file.finish()
    }

    /// The file with a trailer. If it is incomplete, the last item is an error.
    pub(super) fn with_checksum(self) -> Chunks<'static> {
        let (sender, mut chunks) = mpsc::channel(QUEUE_LEN);
        let output = WithTrailer::new(ChannelWriter(sender));
        let writing = runtime::spawn_blocking(move || self.write_to(output)?.finish());
        let failure = stream::once(writing)
            .map(|ended| ended.map_err(io::Error::from).flatten())
            .flat_map(|ended| stream::iter(ended.err().map(Err)));
        let chunks = stream::poll_fn(move |context| chunks.poll_recv(context));
        chunks.map(Ok).chain(failure).boxed()
    }
}

pub(super) async fn save(
    Node(node): Node,
    requester: Requester,
    uri: Uri,
) -> Result<Response, Problem> {
    let freshness = match Parameters::of(&uri)?.single("allow_stale", synod_input::boolean)? {
        Some(true) => Freshness::MayBeStale,
        Some(false) | None => Freshness::Linearizable,
    };
    let slot = match requester {
        Requester::User | Requester::App(_) => Slot::UserBackup,
        Requester::Signer(_) | Requester::Address(_) => Slot::Backup,
    };
    download(&node, freshness, begin(&node, slot, TURN_TIMEOUT).await?).await
}

pub(in crate::http) async fn download(
    node: &NodeBackend,
    freshness: Freshness,
    turn: Turn,
) -> Result<Response, Problem> {
    let captured = capture(node, freshness, turn).await?;
    let (sender, chunks) = mpsc::channel(QUEUE_LEN);
    runtime::spawn_blocking(move || {
        // The client sees that the last chunk is missing.
        if let Err(why) = captured.write_to(ChannelWriter(sender)) {
            tracing::warn!("a backup was not completed: {why}");
        }
    });
    let media = [(header::CONTENT_TYPE, "application/octet-stream")];
    Ok((media, response_body(chunks)).into_response())
}

/// Drops `chunks` if the client stops reading, which ends the backup.
fn response_body(mut chunks: mpsc::Receiver<Bytes>) -> Body {
    let (sender, mut accepted) = mpsc::channel(1);
    runtime::spawn(async move {
        while let Some(chunk) = chunks.recv().await
            && sender.send_timeout(chunk, IDLE_MAX).await.is_ok()
        {}
    });
    let chunks = stream::poll_fn(move |context| accepted.poll_recv(context));
    Body::from_stream(chunks.map(io::Result::Ok))
}

/// Fails unless this cluster has written the header.
pub(super) async fn authenticate(node: &NodeBackend, header: &Header) -> Result<(), Problem> {
    let (cluster, found) = (node.config.cluster(), header.cluster);
    if found != cluster {
        return Err(bad(format!(
            "the backup is from cluster {found}, but this node belongs to cluster {cluster}"
        )));
    }
    let key = key_of(node, header).await?;
    Decryptor::new(&key, header, io::empty())
        .map(drop)
        .map_err(bad)
}

pub(super) fn ensure_level_is_known(node: &NodeBackend, header: &Header) -> Result<(), Problem> {
    let highest = |log: &Log| log.with_state(synod_log::State::highest_level);
    let highest = parts(node).map_or(FeatureLevel::LATEST, |it| highest(it.0));
    match header.level <= highest.get() {
        true => Ok(()),
        false => Err(refused(format!(
            "The backup has feature level {}, but this node supports only level {highest}. Upgrade this node.",
            header.level
        ))),
    }
}

pub(super) async fn approve(
    node: Result<Node, Problem>,
    body: Bytes,
) -> Result<Json<Value>, Problem> {
    let (header, sha256) = read_approval(&body).map_err(bad)?;
    let Node(node) = node?;
    let (_, backups) = parts(&node)?;
    authenticate(&node, &header).await?;
    ensure_level_is_known(&node, &header)?;
    ensure_log_is_lost(&node, &header)?;
    // The thief of an earlier key could upload other content under the same header.
    let current = agent(&node)?
        .key_epoch()
        .await
        .map_err(|why| no_key(&why))?;
    if sha256.is_none() && ![KeyEpoch::V0, current].contains(&header.key_epoch()) {
        return Err(refused(
            "The backup is from before a key rotation, so the approval must have its sha256. Update the `synod` command.",
        ));
    }
    backups.approve(Purpose::Restore, header, sha256);
    Ok(success("approved; send the file to POST /restore/file"))
}

pub(super) fn read_header(body: &Object<'_>) -> Result<Header, String> {
    let field = body.required("header")?;
    let bytes = hex::decode(field.string()?).map_err(|why| field.invalid(why))?;
    Header::read(&mut &bytes[..]).map_err(|why| why.to_string())
}

fn read_approval(body: &[u8]) -> Result<(Header, Option<[u8; 32]>), String> {
    let body = decode(body)?;
    let body = Object::parse(&body, &["header", "sha256"])?;
    let header = read_header(&body)?;
    let mut sha256 = None;
    if let Some(field) = body.non_null("sha256") {
        hex::decode_to_slice(field.string()?, sha256.insert([0_u8; 32]))
            .map_err(|why| field.invalid(why))?;
    }
    Ok((header, sha256))
}

/// A restore must not replace a log, and is pointless while a better one exists.
fn ensure_log_is_lost(node: &NodeBackend, header: &Header) -> Result<(), Problem> {
    let (status, raft) = (node.status.read(), parts(node)?.0.status());
    let heard = status.peers.iter();
    let heard = heard.filter(|(_, peer)| peer.health != Health::Failed);
    let mut beats = heard.filter_map(|(token, peer)| Some((token, peer.beat.as_ref()?)));
    let why = if raft.bootstrapped {
        "This node has a log, which a restore never replaces. To go back to the backup, stop all nodes, move the \
         folder `log` out of each data directory, and start them again."
            .to_owned()
    } else if !status.muted {
        "This node has not lost a log: it belongs to a new cluster.".to_owned()
    } else if let Some((token, _)) =
        beats.find(|(_, beat)| !beat.muted || beat.position.index > header.index)
    {
        format!(
            "Node {token} is up to date or has a longer log than the backup. Let this node catch up from it, with \
             synod recover if no leader is elected."
        )
    } else {
        return Ok(());
    };
    Err(refused(why))
}

/// Raft's voters are part of the backup, and only they can elect its first leader.
fn ensure_voters_exist(node: &NodeBackend, sets: &[BTreeSet<Token>]) -> Result<(), Problem> {
    let view = node.status.read().view;
    let member = |token: &Token| view.as_ref().and_then(|view| view.member(*token));
    let can_elect = |set: &BTreeSet<Token>| {
        let active = set.iter().filter(|it| member(it).is_some_and(|m| m.active));
        set.contains(&node.config.token) && 2 * active.count() > set.len()
    };
    let Some(set) = sets.iter().find(|set| !can_elect(set)) else {
        return Ok(());
    };
    let voters: Vec<String> = set.iter().map(Token::to_string).collect();
    Err(refused(format!(
        "The backup's voters are nodes {}. Start a majority of them, and restore on one of them.",
        voters.join(", ")
    )))
}

/// An approved file that is arriving.
pub(super) struct Upload {
    pub approval: Approval,
    key: Key,
    /// What follows the header.
    chunks: ChannelReader,
}

impl Upload {
    /// Gives `read` the plain text. Its result counts only if the whole file is authentic and has the approved hash.
    pub(super) fn decrypt<T>(
        self,
        read: impl FnOnce(&mut dyn Read) -> Result<T, Problem>,
    ) -> Result<T, Problem> {
        let Approval { header, sha256, .. } = &self.approval;
        let mut file = HashingReader(self.chunks, Sha256::new_with_prefix(header.to_bytes()));
        let mut input = Decryptor::new(&self.key, header, &mut file).map_err(bad)?;
        let result = read(&mut input);
        io::copy(&mut input, &mut io::sink()).map_err(bad)?;
        match sha256.is_none_or(|approved| approved[..] == file.1.finalize()[..]) {
            true => result,
            false => Err(bad(
                "the file does not have the SHA-256 that the owner approved",
            )),
        }
    }
}

/// Runs `work` on a blocking thread, if the file in `body` is approved for one of these purposes.
pub(super) async fn receive<T: Send + 'static>(
    node: Arc<NodeBackend>,
    body: Body,
    purposes: &[Purpose],
    unapproved: fn() -> Problem,
    work: impl FnOnce(&Arc<NodeBackend>, Upload) -> Result<T, Problem> + Send + 'static,
) -> Result<T, Problem> {
    let backups = Arc::clone(backups(&node)?);
    if !backups.has_approval(purposes) {
        return Err(unapproved());
    }
    let mut body = body.into_data_stream();
    let mut start = Vec::new();
    let arriving = async {
        while start.len() < HEADER_LEN_MAX
            && let Some(Ok(chunk)) = body.next().await
        {
            start.extend_from_slice(&chunk);
        }
    };
    // The header may be complete even if the time is up.
    let _ = timeout(HEADER_WITHIN, arriving).await;
    let mut rest = io::Cursor::new(Bytes::from(start));
    let header = Header::read(&mut rest).map_err(bad)?;
    let approval = backups
        .take_approval(purposes, &header)
        .ok_or_else(unapproved)?;
    let turn = begin(&node, Slot::Upload, TURN_TIMEOUT).await?;
    let key = key_of(&node, &header).await?;
    let (sender, chunks) = mpsc::channel(QUEUE_LEN);
    let chunks = ChannelReader { rest, chunks };
    let working = runtime::spawn_blocking(move || {
        let _turn = turn;
        work(
            &node,
            Upload {
                approval,
                key,
                chunks,
            },
        )
    });
    while let Ok(Some(Ok(chunk))) = timeout(IDLE_MAX, body.next()).await {
        // After a failure the rest is discarded, because a client reads the response only when it has sent everything.
        let _ = sender.send(chunk).await;
    }
    drop(sender);
    working.await.map_err(|why| refused(why.to_string()))?
}

pub(super) async fn upload(Node(node): Node, body: Body) -> Result<Json<Value>, Problem> {
    let unapproved = || refused("The owner has not approved this file. Send POST /restore first.");
    let header = receive(node, body, &[Purpose::Restore], unapproved, restore).await?;
    let (index, mark) = match header.may_be_stale() {
        true => (header.index, ", which may be stale,"),
        false => (header.index, ""),
    };
    Ok(success(&format!(
        "the backup at log index {index}{mark} is stored, and the node is restarting. Wait until its /status shows \
         that index. It then reports a lost log: run synod recover on this node first, and then on the others"
    )))
}

fn restore(node: &Arc<NodeBackend>, upload: Upload) -> Result<Header, Problem> {
    let (log, backups) = parts(node)?;
    let header = &upload.approval.header.clone();
    let restored = upload.decrypt(|input| {
        log.restore(&backups.log_dir, input)
            .map_err(|why| restore_failed(&why))
    })?;
    ensure_voters_exist(node, restored.voters())?;
    ensure_log_is_lost(node, header)?;
    restored.commit().map_err(|why| restore_failed(&why))?;
    if header.may_be_stale() {
        tracing::warn!("the restored backup was saved without a quorum, so it may be stale");
    }
    // The node restarts even if the client has gone.
    backups.set_needs_restart();
    let node = Arc::clone(node);
    runtime::spawn(async move {
        tokio::time::sleep(RESTART_AFTER).await;
        node.commands.quit();
    });
    Ok(header.clone())
}

struct HashingReader(ChannelReader, Sha256);

impl Read for HashingReader {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let len = self.0.read(bytes)?;
        self.1.update(&bytes[..len]);
        Ok(len)
    }
}
