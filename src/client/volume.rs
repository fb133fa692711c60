//! A named counter with objects beside it, for the storage engine of `synod guard`.
//!
//! Answers about the counter are verified like a [`Client`]'s, but not judged: the caller decides what a recovery, a
//! cold start or a conflict means. Anchors and backups may need several witnesses. Everything else is as good as the
//! one attested node that gives it.

mod link;
mod objects;
mod witnesses;

pub use synod_proof::volume::Summary as VolumeSummary;

use crate::answer;
use crate::client::{Client, random};
use crate::counter::History;
use crate::error::Error;
use crate::etcd::session::Session;
use crate::transport::{ANSWER_MAX, problem};
use hyper::body::Bytes;
use hyper::{Method, StatusCode};
use link::Link;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use synod_proof::volume::{Anchor, BODY_BYTES_MAX, Commit, Committed, Get, Stage};
use synod_proof::{CounterAction, CounterOutcome, CounterRequest, ProvenOperation};
use synod_receipt::Signer;
use synod_wire::{Hash, Term};

/// How long a node waits for an anchor, or for a listing of the backups.
const NODE_WAIT: Duration = Duration::from_secs(2);

/// A write to the counter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeEntry {
    /// It starts at 0, and each advance adds 1.
    pub value: u64,
    /// The write's digest.
    pub digest: Hash,
    /// Without the MAC.
    pub note: Vec<u8>,
    /// The cluster's recovery term when it stored the write.
    pub recovery_term: u64,
    /// The number of its cold starts then.
    pub cold_starts: u64,
    /// The MAC is right. Otherwise the other fields prove nothing.
    pub is_authentic: bool,
}

/// What a majority has signed about the counter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeReading {
    /// `None` if it does not exist.
    pub counter: Option<VolumeEntry>,
    /// The cluster's history at the time of the answer.
    pub history: History,
    /// The log index of the request.
    pub index: u64,
    /// The log time of the signed checkpoint, in Unix milliseconds. It goes back only if the log does.
    pub time_ms: u64,
}

/// It takes effect as a whole, or not at all.
#[derive(Clone, Default)]
pub struct VolumeWrite {
    /// The counter's value and digest. `None` creates it.
    pub last: Option<(u64, Hash)>,
    /// The recovery term that the write accepts.
    pub recovery_term: u64,
    /// The write is refused if the cluster has had more cold starts.
    pub cold_starts: u64,
    /// The new digest.
    pub digest: Hash,
    /// At most [`Client::NOTE_LEN_MAX`] bytes.
    pub note: Vec<u8>,
    /// Ranges of names. They are deleted before the puts.
    pub deletes: Vec<Range<Bytes>>,
    /// Names and values.
    pub puts: Vec<(Bytes, Bytes)>,
    /// The part of the quota to set aside. `None` keeps the reservation.
    pub reserve_bytes: Option<u64>,
    /// The program has been refused space.
    pub is_full: bool,
    /// What operators may see. Long texts are cut. `None` removes an earlier summary.
    pub summary: Option<VolumeSummary>,
}

/// Only the reading is signed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeAnswer {
    /// The counter after the request, also if that was refused.
    pub reading: VolumeReading,
    /// The write was refused because its objects did not fit.
    pub is_full: bool,
    /// Objects up to this size are never refused.
    pub reserved_bytes: u64,
    /// What the reservation could be raised to.
    pub available_bytes: u64,
}

/// The anchor, according to one node or to two signers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VolumeAnchor {
    /// The newest mined anchor covers the log up to this index. It is 0 until the node has checked one.
    pub size: u64,
    /// The node's current history.
    pub history: History,
}

/// The scheduled backups, according to one node or to three signers. A position is the contract's term and a log index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VolumeBackups {
    /// The node cannot list the backups at present.
    Unknown,
    /// The node has a recent listing, or schedules no backups.
    Known {
        /// The node's position after a read barrier.
        now: (u64, u64),
        /// Every backup below this position is in `retained`, or will never exist. A later answer may have a lower one.
        complete_to: (u64, u64),
        /// The listed backups, newest first.
        retained: Vec<(u64, u64)>,
    },
}

/// A volume of the client's application. Clones share their connections.
#[derive(Clone)]
pub struct Volume {
    client: Client,
    name: Arc<str>,
    /// It stays with the leader.
    commits: Link,
    objects: Link,
}

impl Volume {
    /// The first request connects.
    pub fn new(client: &Client, name: &str) -> Self {
        Self {
            client: client.clone(),
            name: name.into(),
            commits: Link::new(client),
            objects: Link::new(client),
        }
    }

    /// Whether the cluster can store objects.
    pub async fn is_supported(&self) -> Result<bool, Error> {
        let body = encode(&Get {
            volume: self.name.to_string(),
            names: Vec::new(),
        });
        self.is_accepted("/volumes/get", body).await
    }

    /// Sends a request, and returns `false` if the cluster lacks its feature level.
    async fn is_accepted(&self, path: &str, body: Bytes) -> Result<bool, Error> {
        let attempt = |session: Arc<Session>| {
            let body = body.clone();
            async move {
                let asked = self.commits.send(&session, Method::POST, path, body);
                match asked.await? {
                    (StatusCode::OK, _) => Ok(true),
                    // No cluster reaches the level while a voter lacks the route. Others check it after a read barrier.
                    (StatusCode::NOT_FOUND | StatusCode::CONFLICT, _) => Ok(false),
                    (status, body) => Err(problem(session.channel.url(), status, &body)),
                }
            }
        };
        // Several large requests share the link.
        self.commits
            .retry(8 * transfer_time(body.len()), attempt)
            .await
    }

    /// A signed read of the counter.
    pub async fn read(&self) -> Result<VolumeReading, Error> {
        Ok(self.read_with_signers().await?.0)
    }

    async fn read_with_signers(&self) -> Result<(VolumeReading, Vec<Signer>), Error> {
        let request = &CounterRequest::read(self.client.app(), &self.name, random());
        request.check().map_err(invalid)?;
        let path = &format!("/counters/{}?nonce={}", self.name, request.nonce);
        let attempt = |session: Arc<Session>| async move {
            let headers = self.client.parts().1.headers();
            let (status, body) = session.channel.get(path, headers, ANSWER_MAX).await?;
            let proof = serde_json::from_slice(&body)
                .map_err(|_| problem(session.channel.url(), status, &body))?;
            let signers = self.verify(&session, &proof, request).await?;
            Ok((proof, signers))
        };
        let (proof, signers) = self.commits.retry(Duration::ZERO, attempt).await?;
        Ok((self.interpret(&proof).await?.0, signers))
    }

    /// Writes the counter and changes the objects. It may have taken effect after any error.
    pub async fn write(&self, write: &VolumeWrite) -> Result<VolumeAnswer, Error> {
        self.write_staged(write, &[]).await
    }

    /// Asks the cluster to store objects ahead of a write, if the counter has the value and digest `last`. Returns
    /// whether the cluster supports that. Only [`Self::write_staged`] shows whether they were stored.
    ///
    /// Ask without objects first, because an earlier release drops the connection of a large request.
    #[doc(hidden)]
    pub async fn stage(&self, last: (u64, Hash), puts: &[(Bytes, Bytes)]) -> Result<bool, Error> {
        let stage = Stage {
            volume: self.name.to_string(),
            last,
            puts: puts.to_vec(),
        };
        stage.check().map_err(invalid)?;
        self.is_accepted("/volumes/stage", encode(&stage)).await
    }

    /// Like [`Self::write`], but the answer is [full](VolumeAnswer::is_full) unless all of these objects exist.
    #[doc(hidden)]
    pub async fn write_staged(
        &self,
        write: &VolumeWrite,
        staged: &[Bytes],
    ) -> Result<VolumeAnswer, Error> {
        let commit = self.commit(write).await?;
        let request = &commit.request;
        let body = &match staged.is_empty() {
            true => encode(&commit),
            false => encode(&(&commit, staged)),
        };
        // Every attempt has the same nonce, so the write takes effect once.
        let attempt = |session: Arc<Session>| async move {
            let path = "/volumes/commit";
            let answer = self
                .commits
                .fetch(&session, Method::POST, path, body.clone());
            let answer: Committed<ProvenOperation> =
                serde_json::from_slice(&answer.await?).map_err(|_| malformed(&session))?;
            self.verify(&session, &answer.proof, request).await?;
            Ok(answer)
        };
        let answer = self.commits.retry(transfer_time(body.len()), attempt);
        let Committed {
            proof,
            room,
            leader,
        } = answer.await?;
        if let Some(leader) = leader {
            self.commits.move_to(leader);
        }
        let (reading, outcome) = self.interpret(&proof).await?;
        let is_full = outcome == CounterOutcome::QuotaExceeded;
        if is_full && write.last.is_none() && !room.is_full {
            let why = "its quota of counters is used up. Use an existing counter";
            return Err(Error::Refused(why.to_owned()));
        }
        Ok(VolumeAnswer {
            reading,
            is_full,
            reserved_bytes: room.reserved_bytes,
            available_bytes: room.available_bytes,
        })
    }

    /// `None` if the cluster has no anchor contract. If the log index `cover` is not anchored yet, this asks the leader
    /// for an anchor, and waits two seconds for it.
    pub async fn anchors(&self, cover: Option<u64>) -> Result<Option<VolumeAnchor>, Error> {
        let path = &format!("/volumes/anchor?index={}", cover.unwrap_or(0));
        if self.needs_witnesses() {
            return self.witnessed_anchor(path, cover.unwrap_or(0)).await;
        }
        let attempt = |session: Arc<Session>| async move {
            let answer = self
                .commits
                .fetch(&session, Method::POST, path, Bytes::new());
            serde_json::from_slice(&answer.await?).map_err(|_| malformed(&session))
        };
        let anchor: Option<Anchor> = self.commits.retry(NODE_WAIT, attempt).await?;
        Ok(anchor.map(|it| VolumeAnchor {
            size: it.size,
            history: History {
                log_id: it.log_id,
                recovery_term: it.recovery_term,
                cold_starts: it.cold_starts,
            },
        }))
    }

    /// The age in seconds of every retained scheduled backup that was begun more than a minute ago, and perhaps of later
    /// ones. `None` if the node cannot tell, for example while a backup is being stored or is overdue.
    pub async fn backup_ages(&self) -> Result<Option<Vec<u64>>, Error> {
        let attempt = |session: Arc<Session>| async move {
            let path = "/volumes/backups";
            let answer = self
                .commits
                .fetch(&session, Method::GET, path, Bytes::new());
            serde_json::from_slice(&answer.await?).map_err(|_| malformed(&session))
        };
        self.commits.retry(NODE_WAIT, attempt).await
    }

    /// Returns the log positions of the retained scheduled backups.
    pub async fn backup_positions(&self) -> Result<VolumeBackups, Error> {
        let path = "/volumes/backup-positions";
        let attempt = |session: Arc<Session>| async move {
            let answer = self
                .commits
                .fetch(&session, Method::GET, path, Bytes::new());
            serde_json::from_slice(&answer.await?).map_err(|_| malformed(&session))
        };
        let positions = match self.needs_witnesses() {
            true => self.witnessed_backups(path).await?,
            false => self.commits.retry(NODE_WAIT, attempt).await?,
        };
        Ok(
            positions.map_or(VolumeBackups::Unknown, |it| VolumeBackups::Known {
                now: it.now,
                complete_to: it.complete_to,
                retained: it.retained,
            }),
        )
    }

    async fn commit(&self, write: &VolumeWrite) -> Result<Commit, Error> {
        let mut request = CounterRequest::read(self.client.app(), &self.name, random());
        request.action = match write.last {
            Some(_) => CounterAction::Advance,
            None => CounterAction::Create,
        };
        request.expected = write.last.map_or(0, |(value, _)| value);
        request.expected_digest = write.last.map(|(_, digest)| digest);
        (request.digest, request.note) = (write.digest, write.note.clone());
        request.accept_recovery = (write.recovery_term != 0).then_some(Term(write.recovery_term));
        request.max_cold_starts = Some(write.cold_starts);
        self.client.add_mac(&mut request, None).await?;
        let commit = Commit {
            request,
            deletes: write.deletes.clone(),
            puts: write.puts.clone(),
            reserve_bytes: write.reserve_bytes,
            is_full: write.is_full,
            summary: write.summary.as_ref().map(VolumeSummary::shortened),
        };
        commit.check().map_err(invalid).map(|()| commit)
    }

    async fn verify(
        &self,
        session: &Session,
        proof: &ProvenOperation,
        request: &CounterRequest,
    ) -> Result<Vec<Signer>, Error> {
        let (config, transport, signers) = self.client.parts();
        let (_, voters) = answer::verify(proof, request, config)?;
        let verified = signers.verify((&voters, &proof.signed), transport, &session.node, config);
        verified.await
    }

    /// Reads a verified answer.
    async fn interpret(
        &self,
        proof: &ProvenOperation,
    ) -> Result<(VolumeReading, CounterOutcome), Error> {
        let synod_proof::Operation::Counter(operation) = &proof.operation else {
            unreachable!("a verified answer is about the counter");
        };
        let exists = match operation.outcome {
            CounterOutcome::Ok | CounterOutcome::Conflict => true,
            CounterOutcome::NotFound => false,
            CounterOutcome::Recovered | CounterOutcome::QuotaExceeded => {
                operation.action != CounterAction::Create
            }
            other => return Err(Error::Refused(format!("{other:?}"))),
        };
        let (state, mut counter) = (&operation.state, None);
        if exists {
            let (note, is_authentic) = self.client.open_note(&self.name, state).await?;
            counter = Some(VolumeEntry {
                value: state.value,
                digest: state.digest,
                note,
                recovery_term: state.recovery_term.0,
                cold_starts: state.cold_starts,
                is_authentic,
            });
        }
        let reading = VolumeReading {
            counter,
            history: History::of(&proof.signed.checkpoint),
            index: proof.inclusion.index,
            time_ms: proof.signed.checkpoint.time_ms,
        };
        Ok((reading, operation.outcome))
    }
}

fn encode(message: &impl serde::Serialize) -> Bytes {
    let encoded = postcard::to_stdvec(message);
    encoded.expect("a message is bytes and numbers").into()
}

/// What a slow link needs for so many bytes.
fn transfer_time(bytes: usize) -> Duration {
    Duration::from_millis((bytes.min(BODY_BYTES_MAX) >> 10) as u64)
}

fn invalid(why: &str) -> Error {
    Error::Invalid(why.to_owned())
}

fn malformed(session: &Session) -> Error {
    Error::Untrusted(format!("{} sent a malformed answer", session.channel.url()))
}
