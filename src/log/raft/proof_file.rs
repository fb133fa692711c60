//! Keeps the convictions on disk. The file lies outside the log's directory, so it outlasts a rebuild and a restore.

use super::{Inner, Log};
use crate::confidence::convictions::Conviction;
use crate::format::encoded;
use crate::runtime;
use crate::storage::folder::Folder;
use crate::util::lock;
use std::io::{self, Read};
use std::sync::Arc;

const FILE: &str = "contradictions.v1";
const DRAFT: &str = "contradictions.draft";
/// Enough for a proof against every token.
const LEN_MAX: u64 = 4 << 20;

pub(super) struct ProofFile {
    folder: Arc<dyn Folder>,
    /// The convictions in the file, encoded.
    saved: Vec<u8>,
}

impl Log {
    /// Loads the convictions in `folder`, and saves new ones there. Call it before the log serves a peer.
    pub async fn keep_proofs_in(&self, folder: Arc<dyn Folder>) {
        let loaded = load(&*folder).unwrap_or_else(|why| {
            tracing::warn!(%why, "cannot read {FILE}, so this node relies on the other voters' proofs");
            Vec::new()
        });
        let saved = encoded(&loaded);
        for conviction in loaded {
            lock(&self.0.out.confidence).convictions.insert(conviction);
        }
        *self.0.oversight.file.lock().await = Some(ProofFile { folder, saved });
    }
}

impl Inner {
    /// Does nothing unless the convictions have changed. After a failure, the next round tries again.
    pub(super) async fn save_proofs(&self) {
        let Ok(mut file) = self.oversight.file.try_lock() else {
            return;
        };
        let all: Vec<_> = lock(&self.out.confidence).convictions.all().collect();
        let all = encoded(&all);
        let Some(file) = file.as_mut().filter(|it| it.saved != all) else {
            return;
        };
        let (folder, bytes) = (Arc::clone(&file.folder), all.clone());
        match runtime::spawn_blocking(move || save(&*folder, &bytes)).await {
            Ok(Ok(())) => file.saved = all,
            Ok(Err(why)) => tracing::warn!(%why, "cannot write {FILE}"),
            // A panic is already in the log output.
            Err(_) => {}
        }
    }
}

/// Damage to a proof fails its signatures. Other damage can only make a conviction name no member, or be refuted.
fn load(folder: &dyn Folder) -> io::Result<Vec<Conviction>> {
    let (Some(file), mut bytes) = (folder.read(FILE, 0)?, Vec::new()) else {
        return Ok(Vec::new());
    };
    file.take(LEN_MAX).read_to_end(&mut bytes)?;
    let all: Vec<Conviction> = postcard::from_bytes(&bytes).map_err(io::Error::other)?;
    for conviction in &all {
        conviction.proof.verify().map_err(io::Error::other)?;
    }
    Ok(all)
}

fn save(folder: &dyn Folder, bytes: &[u8]) -> io::Result<()> {
    let draft = folder.open(DRAFT)?;
    draft.clear()?;
    draft.put(0, bytes)?;
    draft.sync()?;
    folder.rename(DRAFT, FILE)?;
    folder.sync()
}
