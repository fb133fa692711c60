//! Copies files between this machine and a copy of an application, and shows the progress.

use anyhow::Result;
use synod_command::output::{plain, warn};
use synod_command::progress::Progress;
use synod_session::files::{Place, Storage};
use synod_session::{Session, on_thread};

/// Returns what to call with the length of each chunk.
fn progress() -> impl FnMut(usize) {
    let (progress, mut bytes) = (Progress::start(), 0);
    move |len| {
        bytes += len;
        progress.count((bytes >> 20) as u64, "MiB copied");
    }
}

/// Returns once the copy has committed the files.
pub async fn upload(mut session: Session, source: Place) -> Result<()> {
    let outgoing = session.outgoing.clone();
    let sending = on_thread(move || source.send(&outgoing, &mut progress()));
    tokio::select! {
        // The copy's reason is more useful than the broken connection that follows it.
        biased;
        confirmed = session.incoming.confirmation(|it| warn(&plain(it))) => confirmed,
        Err(why) = sending => Err(why),
    }
}

/// Returns once the files are on this machine's disk.
pub async fn download(session: Session, target: Place) -> Result<()> {
    let Session {
        mut incoming,
        outgoing: _open,
    } = session;
    let receive = move || {
        target.receive(&mut incoming, Storage::Disk, &mut progress())?;
        Ok(incoming)
    };
    on_thread(receive)
        .await?
        .confirmation(|it| warn(&plain(it)))
        .await
}
