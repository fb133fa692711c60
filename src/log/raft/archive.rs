//! Reads the archive for the application and for peers, and keeps this node's copy complete. Background tasks write new
//! blocks, check every block once after a start or a snapshot, and fetch the missing ones while the node serves.

#[cfg(test)]
mod tests;

use super::pacing::Pacer;
use super::{Inner, Log};
use crate::archive::manifest::Block;
use crate::archive::{Archive, ArchiveError, ArchiveStatus};
use crate::fencing::Refusal;
use crate::format::rpc::{Response, Rpc};
use crate::runtime::spawn_blocking;
use crate::util::{lock, to_usize};
use std::sync::{Arc, Weak};
use std::time::Duration;
use synod_wire::Token;
use tokio::time::Instant;
use tokio::time::sleep;

/// How long a reader waits for a missing block.
const READ_WITHIN: Duration = Duration::from_secs(2);
/// The timeout of one request to a peer.
const CHUNK_WITHIN: Duration = Duration::from_secs(5);
/// The pause after a failure doubles from the first to the second.
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(2);
/// Fetching pauses while this many blocks wait for the disk.
const UNSYNCED_MAX: usize = 8;
/// Blocks that one blocking call checks or indexes.
const STEP_BLOCKS: u64 = 16;
/// The largest response, whatever a peer asks for.
const CHUNK_LEN_MAX: usize = 1 << 20;

impl Log {
    /// How much of the archive this node has.
    pub fn archive_status(&self) -> ArchiveStatus {
        self.0.archive().status()
    }

    /// Reads and verifies a block of the archive. If this node lacks it, it waits two seconds for another member's copy.
    pub async fn read_block(&self, number: u64) -> Result<Arc<Vec<u8>>, ArchiveError> {
        let mut changed = self.0.archive().subscribe();
        let deadline = tokio::time::Instant::now() + READ_WITHIN;
        loop {
            let read = self.as_reader(move |log| log.0.read_block(number)).await;
            if !matches!(read, Err(ArchiveError::Missing(_))) {
                return read;
            }
            self.0.archive().want(number);
            let is_late = tokio::time::Instant::now() >= deadline;
            if is_late
                || tokio::time::timeout_at(deadline, changed.changed())
                    .await
                    .is_err()
            {
                return read;
            }
        }
    }

    /// As [`Self::read_block`], but it blocks this thread and does not wait for a missing block.
    pub fn read_block_now(&self, number: u64) -> Result<Arc<Vec<u8>>, ArchiveError> {
        self.0.read_block(number)
    }

    /// Runs `read` on a blocking thread, as one of a few at a time.
    pub async fn as_reader<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Self) -> Result<T, ArchiveError> + Send + 'static,
    ) -> Result<T, ArchiveError> {
        let (readers, log) = (Arc::clone(&self.0.archive().readers), self.clone());
        let permit = readers.acquire_owned().await;
        let reading = spawn_blocking(move || (read(&log), permit).0);
        reading.await.unwrap_or(Err(ArchiveError::Stopped))
    }

    /// Adds the next few blocks to the archive's index, and returns the number of the first block that it lacks.
    /// `keys` gives a block's keys, which should be hashes. Blocks before `first` are left out. Both must be the same in
    /// every call. It blocks this thread.
    pub fn extend_index(&self, first: u64, keys: impl Fn(&[u8]) -> Vec<u64>) -> u64 {
        let mut index = lock(&self.0.archive().index);
        index.next_block = index.next_block.max(first);
        for number in index.next_block..index.next_block + STEP_BLOCKS {
            let Ok(bytes) = self.0.read_block(number) else {
                break;
            };
            index.add(number, &keys(&bytes));
        }
        index.next_block
    }

    /// The indexed blocks that have one of these keys, in ascending order, and the number of the first block that the
    /// index lacks. It blocks this thread.
    pub fn find_blocks(&self, keys: &[u64]) -> Result<(Vec<u64>, u64), ArchiveError> {
        let mut index = lock(&self.0.archive().index);
        let found: Result<Vec<_>, _> = keys.iter().map(|key| index.blocks(*key)).collect();
        let mut blocks = found.map(|lists| lists.concat()).map_err(|why| {
            tracing::warn!(%why, "the archive's index is damaged and is being rebuilt; check the disk");
            index.clear();
            ArchiveError::IndexDamaged
        })?;
        blocks.sort_unstable();
        blocks.dedup();
        Ok((blocks, index.next_block))
    }

    /// For another member: part of a verified block.
    pub(super) async fn give_block(
        &self,
        number: u64,
        offset: u64,
        len: u64,
    ) -> Result<Response, Refusal> {
        let read = self.as_reader(move |log| log.0.read_block(number)).await;
        let bytes = read.map_err(|why| Refusal::NotDone(why.to_string()))?;
        let rest = bytes.get(to_usize(offset)..).unwrap_or_default();
        let len = to_usize(len).min(CHUNK_LEN_MAX).min(rest.len());
        Ok(Response::Block(rest[..len].to_vec()))
    }
}

/// Runs until the log is closed or dropped.
pub(super) async fn maintain(log: Weak<Inner>) {
    let Some(mut closed) = log.upgrade().map(|log| log.closed.subscribe()) else {
        return;
    };
    tokio::select! {
        biased;
        _ = closed.wait_for(|closed| *closed) => {}
        _ = write_and_check(&log) => {}
        _ = fetch_missing(&log) => {}
    }
}

/// Returns only when the log is gone.
async fn write_and_check(weak: &Weak<Inner>) -> Option<()> {
    let (mut changed, mut retry) = (weak.upgrade()?.archive().subscribe(), RETRY_MIN);
    loop {
        let log = weak.upgrade()?;
        if log.archive().unsynced() == 0 && log.archive().unchecked().is_none() {
            drop(log);
            changed.changed().await.ok()?;
            continue;
        }
        let step = spawn_blocking(move || {
            let archive = log.archive();
            for _ in 0..STEP_BLOCKS {
                let next = archive.unchecked().and_then(|number| log.block(number));
                next.into_iter().for_each(|block| archive.check(block));
            }
            archive.flush()
        });
        let Err(why) = step.await.ok()? else {
            retry = RETRY_MIN;
            continue;
        };
        if retry == RETRY_MIN {
            tracing::warn!(%why, "cannot write the archive; no snapshot is taken until that works");
        }
        sleep(retry).await;
        retry = RETRY_MAX.min(retry * 2);
    }
}

/// Returns only when the log is gone.
async fn fetch_missing(weak: &Weak<Inner>) -> Option<()> {
    let mut changed = weak.upgrade()?.archive().subscribe();
    let (mut source, mut from, mut retry) = (Source::default(), 0, RETRY_MIN);
    loop {
        let log = Log(weak.upgrade()?);
        let archive = log.0.archive();
        let next = (archive.unsynced() < UNSYNCED_MAX).then(|| archive.next_missing(from));
        let Some(number) = next.flatten() else {
            drop(log);
            changed.changed().await.ok()?;
            continue;
        };
        from = number + 1;
        // An operator may have put the file back.
        let local = log.as_reader(move |log| log.0.read_block(number)).await;
        if local.is_ok() || source.fetch(&log.0, number).await {
            retry = RETRY_MIN;
            continue;
        }
        drop(log);
        sleep(retry).await;
        retry = RETRY_MAX.min(retry * 2);
    }
}

/// The member that supplied the last block.
#[derive(Default)]
struct Source {
    member: Option<Token>,
    pacer: Pacer,
}

impl Source {
    /// Asks that member, then the other followers, then the leader.
    async fn fetch(&mut self, log: &Inner, number: u64) -> bool {
        let Some(block) = log.block(number) else {
            return false;
        };
        let (mut members, leader) = log.out.fence.read(|s| {
            let members: Vec<Token> = s.incarnations.keys().copied().collect();
            (members, s.leader)
        });
        members.retain(|token| *token != log.token);
        members.sort_by_key(|token| (self.member != Some(*token), leader == Some(*token)));
        for member in members {
            if self.member.replace(member) != Some(member) {
                self.pacer = Pacer::default();
            }
            let why = match self.download(log, member, block).await {
                Ok(bytes) => match log.archive().insert(block, bytes) {
                    true => return true,
                    false => "its copy has the wrong hash".to_owned(),
                },
                Err(why) => why,
            };
            tracing::debug!(%member, number, %why, "a peer could not supply a block of the archive");
        }
        self.member = None;
        false
    }

    async fn download(
        &mut self,
        log: &Inner,
        member: Token,
        block: Block,
    ) -> Result<Vec<u8>, String> {
        let (number, total) = (block.number, to_usize(block.len));
        let mut bytes = Vec::with_capacity(total);
        while bytes.len() < total {
            let sent = Instant::now();
            let wanted = self.pacer.chunk_len(sent).min(total - bytes.len());
            let (offset, len) = (bytes.len() as u64, wanted as u64);
            let rpc = Rpc::Block {
                number,
                offset,
                len,
            };
            let leadership = log.out.fence.read(|s| (s.term, s.block));
            match log
                .out
                .call(member, leadership, None, rpc, CHUNK_WITHIN)
                .await
            {
                Ok(Response::Block(chunk)) if chunk.len() == wanted => bytes.extend(chunk),
                Ok(_) => return Err("it sent something else".to_owned()),
                Err(why) => return Err(why.into_reason()),
            }
            self.pacer.delivered(wanted, sent, Instant::now());
        }
        Ok(bytes)
    }
}

impl Inner {
    pub(super) fn archive(&self) -> &Archive {
        &self.out.snapshots.archive
    }

    fn block(&self, number: u64) -> Option<Block> {
        self.log_state(|state| state.archive.block(number))
    }

    pub(super) fn read_block(&self, number: u64) -> Result<Arc<Vec<u8>>, ArchiveError> {
        let block = self.block(number).ok_or(ArchiveError::Missing(number))?;
        self.archive().read(block)
    }
}
