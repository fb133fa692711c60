//! Receives a snapshot into a file and installs it. A leader could forge one, so more than half of the other voters,
//! counting the leader, must report or have signed the same hash. If the owner has accepted the loss of most disks,
//! the members that can still vote suffice.
//!
//! A transfer is identified by the snapshot's hash, so any leader can continue it, also after this node has restarted.

mod receiving;

use super::Inner;
use super::apply::{SnapshotData, meta};
use super::error::refuse_stopped;
use crate::fencing::{FenceState, Refusal};
use crate::format::rpc::{Chunk, RESUME, Response, Rpc};
use crate::format::snapshot::{SnapshotError, SnapshotId};
use crate::format::types::{Vote, log_index};
use crate::runtime;
use crate::runtime::spawn_blocking;
use crate::snapshot::Snapshots;
use crate::util::lock;
use futures_util::future::FutureExt as _;
use futures_util::stream::{FuturesUnordered, StreamExt};
use openraft::Snapshot;
use receiving::Receiving;
use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;
use synod_wire::{Hash, Token};
use tokio::time::Instant;

/// No file can be longer. The real limit is the free disk space.
const LEN_MAX: u64 = i64::MAX as u64;
/// A partial file is removed after this long without a chunk.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(600);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);

/// The transfer to this node. Its lock also guards the partial file.
pub(super) struct Incoming {
    /// A snapshot that the members have confirmed.
    receiving: Option<Receiving>,
    /// The time of the last chunk or of the start. `None` if there is no file.
    active: Option<Instant>,
}

impl Default for Incoming {
    fn default() -> Self {
        let (receiving, active) = (None, Some(Instant::now()));
        Self { receiving, active }
    }
}

impl Incoming {
    fn discard(&mut self, snapshots: &Snapshots) {
        (self.receiving, self.active) = (None, None);
        snapshots.remove_partial();
    }
}

fn malformed(why: impl ToString) -> Refusal {
    Refusal::Malformed(why.to_string())
}

fn cannot_store(about: SnapshotId, why: &io::Error) -> Refusal {
    let index = about.index;
    tracing::warn!(index, %why, "cannot store the snapshot that this node needs");
    Refusal::NotDone(format!("cannot store the snapshot at entry {index}: {why}"))
}

/// Removes abandoned partial files until the log is closed or dropped.
pub(super) async fn expire_partials(log: Weak<Inner>) {
    loop {
        tokio::time::sleep(EXPIRY_INTERVAL).await;
        let Some(log) = log.upgrade() else { return };
        if log.expire_partial(Instant::now()).await.is_err() {
            return;
        }
    }
}

impl Inner {
    /// Serves an announcement or a chunk. The last chunk is answered after the installation.
    pub(crate) async fn receive_chunk(
        self: &Arc<Self>,
        from: Token,
        log_id: Option<Hash>,
        chunk: Chunk,
    ) -> Result<Response, Refusal> {
        *lock(&self.last_append) = Some(Instant::now());
        let mut incoming = Arc::clone(&self.incoming).lock_owned().await;
        let log = Arc::clone(self);
        // The work goes on if the link breaks or the sender's deadline passes.
        let serving = runtime::spawn(async move {
            if *log.closed.borrow() {
                return Err(refuse_stopped("the log is closed"));
            }
            match chunk.bytes.is_empty() {
                true => log.begin(&mut incoming, from, log_id, &chunk).await,
                false => log.append_chunk(&mut incoming, from, chunk).await,
            }
        });
        serving.await.map_err(refuse_stopped)?
    }

    /// Waits for the chunk that is being served, and stops the decoder. The partial file stays for the next start.
    pub(super) async fn stop_receiving(&self) {
        self.incoming.lock().await.receiving = None;
    }

    /// Removes the partial file if its transfer has been idle for too long, or is no longer needed.
    pub(crate) async fn expire_partial(&self, now: Instant) -> Result<(), Refusal> {
        let mut incoming = self.incoming.lock().await;
        if *self.closed.borrow() {
            return Err(refuse_stopped("the log is closed"));
        }
        let applied = *self.out.applied.index.borrow();
        let is_obsolete = |it: &Receiving| it.partial.id.index <= applied;
        let is_idle = |active| now.duration_since(active) >= IDLE_MAX;
        if incoming.active.is_some_and(is_idle)
            || incoming.receiving.as_ref().is_some_and(is_obsolete)
        {
            self.on_incoming(&mut incoming, Incoming::discard).await?;
        }
        Ok(())
    }

    /// Runs `work` on a blocking thread.
    async fn on_incoming<T: Send + 'static>(
        &self,
        incoming: &mut Incoming,
        work: impl FnOnce(&mut Incoming, &Snapshots) -> T + Send + 'static,
    ) -> Result<T, Refusal> {
        let (mut taken, snapshots) = (std::mem::take(incoming), Arc::clone(&self.out.snapshots));
        let working = spawn_blocking(move || (work(&mut taken, &snapshots), taken));
        let (result, taken) = working.await.map_err(refuse_stopped)?;
        *incoming = taken;
        Ok(result)
    }

    async fn begin(
        &self,
        incoming: &mut Incoming,
        from: Token,
        log_id: Option<Hash>,
        announcement: &Chunk,
    ) -> Result<Response, Refusal> {
        let (about, resumes) = (announcement.about, announcement.offset == RESUME);
        if about.len > LEN_MAX {
            return Err(malformed(format!("a snapshot of {} bytes", about.len)));
        }
        let newest = self.out.snapshots.newest();
        if let Some(file) = newest.filter(|file| resumes && file.id == about) {
            // The answer to the last chunk was lost. Raft only compares the votes.
            let data = SnapshotData { file, state: None };
            return self.hand_to_raft(announcement.vote, data).await;
        }
        let partial = incoming.receiving.as_ref().map(|it| &it.partial);
        match partial.filter(|it| it.id == about) {
            Some(partial) if resumes => return Ok(Response::Resume(partial.offset())),
            Some(_) | None => self.confirm_snapshot(from, log_id, about).await?,
        }
        let applied = Arc::clone(&self.out.applied);
        let opening = self.on_incoming(incoming, move |incoming, snapshots| {
            if !resumes {
                incoming.discard(snapshots);
            }
            (incoming.receiving, incoming.active) = (None, Some(Instant::now()));
            let receiving = Receiving::start(snapshots.receive(about)?, &applied.schema);
            Ok(incoming.receiving.insert(receiving).partial.offset())
        });
        let offset = opening.await?.map_err(|why| cannot_store(about, &why))?;
        tracing::info!(index = about.index, bytes = about.len, offset, %from, "receiving a snapshot");
        Ok(match resumes {
            true => Response::Resume(offset),
            false => Response::Chunk,
        })
    }

    async fn append_chunk(
        &self,
        incoming: &mut Incoming,
        from: Token,
        chunk: Chunk,
    ) -> Result<Response, Refusal> {
        let (vote, about, offset) = (chunk.vote, chunk.about, chunk.offset);
        let Some(mut receiving) = incoming.receiving.take_if(|it| it.partial.id == about) else {
            return Err(malformed("a chunk of a snapshot that was not announced"));
        };
        let (held, end) = (
            receiving.partial.offset(),
            offset.saturating_add(chunk.bytes.len() as u64),
        );
        if offset != held || end > about.len {
            incoming.receiving = Some(receiving);
            return Err(malformed(format!(
                "expected a snapshot chunk from byte {held} up to byte {}, found bytes {offset} to {end}",
                about.len
            )));
        }
        let writing = self.on_incoming(incoming, move |incoming, snapshots| {
            incoming.active = Some(Instant::now());
            let appended = receiving.partial.append(&chunk.bytes);
            appended
                .map(|()| receiving)
                .inspect_err(|_| incoming.discard(snapshots))
        });
        let receiving = writing.await?.map_err(|why| cannot_store(about, &why))?;
        if end < about.len {
            incoming.receiving = Some(receiving);
            return Ok(Response::Chunk);
        }
        let installed = self.install(from, vote, receiving).await;
        // A newer leader can use the file, and so can this node after a restart.
        let is_useful = match &installed {
            Ok(Response::Installed(own)) => own.term > vote.term,
            other => matches!(other, Err(Refusal::Stopped(_))),
        };
        if !is_useful {
            self.on_incoming(incoming, Incoming::discard).await?;
        }
        installed
    }

    async fn install(
        &self,
        from: Token,
        vote: Vote,
        mut receiving: Receiving,
    ) -> Result<Response, Refusal> {
        let (about, applied) = (receiving.partial.id, Arc::clone(&self.out.applied));
        let decoding = spawn_blocking(move || {
            let decoded = receiving.decode(&applied.schema)?;
            decoded.check()?;
            if decoded.id != about
                || decoded
                    .header
                    .last
                    .is_some_and(|last| last.term > vote.term)
            {
                return Err("its index or term is not the announced one"
                    .to_owned()
                    .into());
            }
            let file = Arc::new(receiving.partial.finish(decoded.header)?);
            let (level, state) = (decoded.state.log.level, Some(decoded.state));
            Ok((level, SnapshotData { file, state }))
        });
        let decoded = decoding.await.map_err(refuse_stopped)?;
        let (level, data) = decoded.map_err(|why| self.reject_snapshot(about, why))?;
        let (last, chain) = (data.file.header.last, data.file.header.chain);
        let committed = self.committed();
        // openraft only asserts this.
        if last > committed && about.index <= log_index(committed) {
            return Err(Refusal::BelowCommit {
                index: about.index,
                committed: log_index(committed),
                from,
            });
        }
        let held = self.out.store.id_at(about.index - 1).await.ok().flatten();
        if held.is_some_and(|(id, hash)| Some(id) == last && hash != chain) {
            return Err(self.diverged(about.index - 1, from));
        }
        let marked = self.out.store.record_level(level).await;
        marked.map_err(refuse_stopped)?;
        tracing::info!(index = about.index, %from, "installing a snapshot");
        self.hand_to_raft(vote, data).await
    }

    fn reject_snapshot(&self, about: SnapshotId, why: SnapshotError) -> Refusal {
        match why {
            SnapshotError::Io(why) => cannot_store(about, &why),
            SnapshotError::Checksum { .. } | SnapshotError::Malformed(_) => malformed(why),
            // The members have confirmed it, so this program can never catch up.
            SnapshotError::Level { found, .. } => self.stop_as_too_old(found),
            SnapshotError::UnknownSection { .. } => {
                tracing::error!(%why, "Raft is stopping on this node");
                self.stop_taking_part(why.to_string());
                refuse_stopped(why)
            }
        }
    }

    async fn hand_to_raft(&self, vote: Vote, snapshot: SnapshotData) -> Result<Response, Refusal> {
        let meta = meta(snapshot.file.header.clone());
        let snapshot = Snapshot { meta, snapshot };
        let installed = self.raft.install_full_snapshot(vote.into(), snapshot).await;
        let vote = installed.map_err(refuse_stopped)?.vote;
        Ok(Response::Installed(vote.into()))
    }

    /// Asks the other voters, as this node sees them on the chain, until more than half have reported or signed the same
    /// snapshot. The sender supplies the signatures. The hash covers the log id, so a false `log_id` gains it nothing.
    async fn confirm_snapshot(
        &self,
        from: Token,
        log_id: Option<Hash>,
        about: SnapshotId,
    ) -> Result<(), Refusal> {
        let (mut others, term, block) = self.out.fence.read(|s| {
            let active = s.incarnations.keys();
            let counted = active.filter(|token| s.seated.is_empty() || s.seated.contains(token));
            (counted.copied().collect::<Vec<_>>(), s.term, s.block)
        });
        others.retain(|token| *token != self.token);
        let mut unconfirmed = others.clone();
        unconfirmed.retain(|token| *token != from);
        let ask = |token: Token| async move {
            let rpc = Rpc::SnapshotAt(about.index);
            let timeout = self.out.peers.timeout(token.0);
            match self
                .out
                .call(token, (term, block), None, rpc, timeout)
                .await
            {
                Ok(Response::SnapshotAt(Some(id))) if id == about => BTreeSet::from([token]),
                Ok(_) | Err(_) => BTreeSet::new(),
            }
        };
        let mut answers: FuturesUnordered<_> =
            unconfirmed.iter().map(|it| ask(*it).boxed()).collect();
        if let Some(log_id) = log_id {
            answers.push(Box::pin(async move {
                let signed = self.ask_signatures(from, log_id, about.index).await;
                let signed = signed.filter(|(id, _)| *id == about);
                signed
                    .into_iter()
                    .flat_map(|(_, it)| it.into_keys())
                    .collect()
            }));
        }
        while 2 * unconfirmed.len() >= others.len() {
            match answers.next().await {
                Some(confirmed) => unconfirmed.retain(|token| !confirmed.contains(token)),
                None if self.out.fence.read(|s| may_do_without(s, &unconfirmed)) => {
                    tracing::warn!(index = about.index, %from, "too few members are left to confirm the snapshot; installing it because the owner approved the recovery");
                    break;
                }
                None => {
                    return Err(Refusal::Unvouched {
                        index: about.index,
                        same: others.len() - unconfirmed.len(),
                        others: others.len(),
                    });
                }
            }
        }
        Ok(())
    }
}

/// Whether the owner has accepted a loss and none of these members may vote. One that may vote has the log, and would
/// know an honest snapshot.
fn may_do_without(standing: &FenceState, unconfirmed: &[Token]) -> bool {
    let may_vote = |token| standing.committed.contains_key(token);
    standing.accepts_loss && !unconfirmed.iter().any(may_vote)
}
