//! The engine for format 1, whose records are keys in the application's namespace.

use super::Replication;
use super::counter;
use super::engine::{Engine, Running, Takeover};
use super::session::{Outcome, Session};
use super::status::Metric;
use super::storage::Namespace;
use super::supervisor::{interruptible, supervise};
use crate::failure::{Exit, Failure, say};
use crate::options::Options;
use crate::program::Signals;
use std::cell::Cell;
use std::convert::Infallible;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use synod_directory::{Directory, Error, Tree};
use synod_mount::{Mount, Volume};
use synod_volume::Standing;
use tokio::time::{sleep, timeout};

const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);
const SEEK_TIMEOUT: Duration = Duration::from_secs(5);
const AUDIT_INTERVAL: Duration = Duration::from_secs(60);
const NOT_REWRITTEN: &str = "warning: records that are damaged or have an old key cannot be rewritten, because the quota \
    is full. Keep this copy running, and have the quota raised";

/// Exports the directory, or runs the program on it.
pub(crate) async fn run(
    session: &Arc<Session>,
    options: &Options,
    replication: &Replication,
    signals: &mut Signals,
) -> Result<u8, Failure> {
    if replication.exports {
        let exported = interruptible(session, signals, export(session, options)).await?;
        return Ok(exported.break_value().unwrap_or(0));
    }
    let initial = initial_tree(session, options, replication);
    let engine = match interruptible(session, signals, initial).await? {
        ControlFlow::Break(code) => return Ok(code),
        ControlFlow::Continue(initial) => Format1 {
            session,
            options,
            replication,
            initial: Cell::new(Some(initial)),
        },
    };
    supervise(&engine, session, options, replication, signals).await
}

async fn export(session: &Arc<Session>, options: &Options) -> Result<(), Failure> {
    if counter::check(session, options).await?.next == 0 {
        let name = &options.counter;
        return Err(Exit::Mismatch.with(format!(
            "this application has no volume {name}. Check --counter."
        )));
    }
    let storage = Box::new(Namespace::new(session, Arc::default()));
    let tree = blocking(session, move || Directory::read(storage)).await?;
    synod_mount::export(&tree, &options.dir)?;
    say(&format!(
        "exported the files to {}, unencrypted",
        options.dir.display()
    ));
    Ok(())
}

async fn initial_tree(
    session: &Session,
    options: &Options,
    replication: &Replication,
) -> Result<Tree, Failure> {
    let is_new = counter::check(session, options).await?.next == 0;
    match &replication.import {
        Some(plain) if is_new => return Ok(synod_mount::import(plain)?),
        Some(_) => say("--import is ignored, because the cluster already has this volume"),
        None => {}
    }
    Ok(synod_mount::empty_like(&options.dir)?)
}

struct Format1<'a> {
    session: &'a Arc<Session>,
    options: &'a Options,
    replication: &'a Replication,
    initial: Cell<Option<Tree>>,
}

impl Engine for Format1<'_> {
    type Running = Mounted;

    async fn follow(&self) -> Failure {
        std::future::pending().await
    }

    async fn take_over(&self) -> Result<Takeover<Mounted>, Failure> {
        let (session, dir) = (self.session, &self.options.dir);
        let initial = self.initial.take().expect("format 1 takes over once");
        let has_switched = Arc::default();
        let storage = Box::new(Namespace::new(session, Arc::clone(&has_switched)));
        let directory = blocking(session, move || Directory::claim(storage, initial)).await?;
        if directory.needs_rewrite() {
            say(NOT_REWRITTEN);
        }
        let kib = directory.used_bytes().div_ceil(1024);
        let used_bytes = Arc::new(AtomicU64::new(directory.used_bytes()));
        let volume = Volume::new(directory, self.replication.commit_on, say);
        let volume = Arc::new(Mutex::new(volume));
        let mounted = Mounted {
            _mount: Mount::new(dir, Arc::clone(&volume))?,
            session: Arc::clone(session),
            volume,
            has_switched,
            used_bytes: Arc::clone(&used_bytes),
        };
        session.status.set_metrics(Box::new(move || {
            vec![Metric {
                name: "synod_guard_used_bytes",
                help: "Space that the volume's files need",
                value: used_bytes.load(Ordering::Relaxed) as f64,
            }]
        }));
        let epoch = session.client.key_epoch();
        let epoch = epoch.unwrap_or(synod_client::KeyEpoch::V0);
        say(&format!(
            "{} is replicated: {kib} KiB, key epoch {epoch}",
            dir.display()
        ));
        Ok(Takeover::Mounted(mounted))
    }
}

struct Mounted {
    _mount: Mount,
    session: Arc<Session>,
    volume: Arc<Mutex<Volume>>,
    /// Shared with the [`Namespace`].
    has_switched: Arc<AtomicBool>,
    used_bytes: Arc<AtomicU64>,
}

impl Running for Mounted {
    async fn confirm(&self) -> Result<(), Failure> {
        self.with(|it| it.directory.confirm()).await
    }

    async fn is_superseded(&self) -> Result<(), Failure> {
        self.confirm().await
    }

    async fn maintain(&self) -> Failure {
        let Err(why) = self.maintain_forever().await;
        why
    }

    /// This is the last chance to repair records from memory.
    async fn finish(&self) -> Result<(), Failure> {
        self.with(|it| it.directory.flush()).await?;
        self.audit().await.map(drop)
    }
}

impl Mounted {
    async fn maintain_forever(&self) -> Result<Infallible, Failure> {
        let (mut audited, mut seeks_leader) = (Instant::now(), true);
        loop {
            sleep(MAINTENANCE_INTERVAL).await;
            // Reads wait for this answer, so processes that guard cannot freeze get no old data either.
            if self.session.status.standing() == Standing::Lapsed {
                self.confirm().await?;
            }
            if std::mem::take(&mut seeks_leader) {
                let _ = timeout(SEEK_TIMEOUT, self.session.seek_leader()).await;
            }
            if audited.elapsed() >= AUDIT_INTERVAL {
                // An audit changes the node. After damage, the previous one is not trusted with writes.
                seeks_leader = !self.audit().await?;
                audited = Instant::now();
            }
            // The program learns of a full quota at its next write.
            let used_bytes = self.with(|it| match it.maintain() {
                Ok(()) | Err(Error::Full) => Ok(it.directory.used_bytes()),
                Err(why) => Err(why),
            });
            self.used_bytes.store(used_bytes.await?, Ordering::Relaxed);
        }
    }

    /// Returns whether records were damaged.
    async fn audit(&self) -> Result<bool, Failure> {
        // The audit holds the lock, so the search for a node that answers comes before it.
        self.session.switch_node().await;
        self.has_switched.store(true, Ordering::Relaxed);
        self.with(|it| {
            let was_damaged = it.directory.audit()?;
            if it.directory.needs_rewrite() {
                say(NOT_REWRITTEN);
            } else if was_damaged {
                say(
                    "warning: stored records were missing or changed, and have been written again. Unless the cluster \
                     was just recovered or restored, a node may be compromised",
                );
            }
            Ok(was_damaged)
        })
        .await
    }

    async fn with<T: Send + 'static>(
        &self,
        work: fn(&mut Volume) -> Outcome<T>,
    ) -> Result<T, Failure> {
        let (volume, session) = (Arc::clone(&self.volume), Arc::clone(&self.session));
        blocking(&self.session, move || match volume.lock() {
            Ok(mut volume) => work(&mut volume),
            Err(_) => {
                Err(session
                    .stop(Exit::Failed.with("the file system has crashed. Start guard again.")))
            }
        })
        .await
    }
}

async fn blocking<T: Send + 'static>(
    session: &Session,
    work: impl FnOnce() -> Outcome<T> + Send + 'static,
) -> Result<T, Failure> {
    match tokio::task::spawn_blocking(work)
        .await
        .map_err(anyhow::Error::from)?
    {
        Ok(value) => Ok(value),
        Err(Error::Stopped) => {
            // The session keeps an earlier reason.
            session.stop(Exit::Failed.with(Error::Stopped.to_string()));
            Err(session.stopped().await)
        }
        Err(why) => Err(failure(why)),
    }
}

pub(crate) fn failure(why: Error) -> Failure {
    match why {
        Error::Missing(_) => Exit::Mismatch.with(format!(
            "{why}. A running copy repairs that within a minute. Otherwise restore the cluster's backup, or --import \
             an export under a new --counter."
        )),
        _ => Exit::Failed.with(why.to_string()),
    }
}
