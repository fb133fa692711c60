//! `synod guard --replicate`: runs a program on a directory that is stored in the cluster. docs/rollback.md is the guide.

mod counter;
mod lease;
mod process;
mod session;
mod storage;

pub use process::exec;
pub use synod_mount::{CommitOn, detach_stale};

use super::failure::{Exit, Failure, say};
use super::options::Options;
use super::program::{self, Signals};
use lease::{Holder, Lease};
use session::{Outcome, Session};
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use storage::Namespace;
use synod_directory::{Directory, Error, Tree};
use synod_mount::{Mount, Volume};

const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);
const SEEK_TIMEOUT: Duration = Duration::from_secs(2);
const AUDIT_INTERVAL: Duration = Duration::from_secs(60);
const NOT_REWRITTEN: &str = "warning: records that are damaged or have an old key cannot be rewritten, because the quota \
    is full. Keep this copy running, and have the quota raised";

pub struct Replication {
    pub import: Option<PathBuf>,
    pub exports: bool,
    pub lease: Duration,
    pub waits: bool,
    pub commit_on: CommitOn,
}

/// Runs the program, and returns its exit code. Call [`detach_stale`] before anything opens the directory.
pub fn run(options: &Options, replication: &Replication) -> Result<u8, Failure> {
    if !replication.exports {
        synod_mount::probe(&options.dir)?;
    }
    let import = replication
        .import
        .as_ref()
        .and_then(|it| it.canonicalize().ok());
    if import.as_ref() != Some(&options.dir) {
        require_empty(&options.dir)?;
    }
    program::serve(Box::pin(guard(options, replication)))?
}

fn require_empty(dir: &Path) -> Result<(), Failure> {
    for entry in dir.read_dir()? {
        if entry?.file_name() != "lost+found" {
            let dir = dir.display();
            return Err(Exit::Mismatch.with(format!(
                "{dir} is not empty. Use an empty directory. To run a program on these files instead, pass --import {dir} and a new --counter."
            )));
        }
    }
    Ok(())
}

async fn guard(options: &Options, replication: &Replication) -> Result<u8, Failure> {
    let mut signals = Signals::listen()?;
    let session = tokio::select! {
        session = Session::connect(options) => Arc::new(session?),
        code = signals.stop() => return Ok(code),
    };
    let lease = Lease::new(&session, replication.lease);
    let run = Run {
        options,
        replication,
        session: &session,
        lease: &lease,
    };
    let mut mount = None;
    let result = tokio::select! {
        biased;
        why = session.stopped() => Err(why),
        result = Box::pin(run.all(&mut signals, &mut mount)) => result,
    };
    // No process may outlive the mount, because it would write to the disk beneath.
    session.stop(Exit::Failed.with("guard has ended"));
    drop(mount);
    lease.revoke().await;
    result
}

struct Run<'a> {
    options: &'a Options,
    replication: &'a Replication,
    session: &'a Arc<Session>,
    lease: &'a Lease<'a>,
}

impl Run<'_> {
    async fn all(&self, signals: &mut Signals, mount: &mut Option<Mount>) -> Result<u8, Failure> {
        let exports = self.replication.exports;
        let directory = tokio::select! {
            exported = self.export(), if exports => return exported.map(|()| 0),
            directory = self.take_over(), if !exports => directory?,
            code = signals.stop() => return Ok(code),
        };
        if directory.needs_rewrite() {
            say(NOT_REWRITTEN);
        }
        let (dir, kib) = (&self.options.dir, directory.used_bytes().div_ceil(1024));
        let volume = Arc::new(Mutex::new(Volume::new(
            directory,
            self.replication.commit_on,
            say,
        )));
        *mount = Some(Mount::new(dir, Arc::clone(&volume))?);
        self.session.outlast_refusals();
        let epoch = self
            .session
            .client
            .key_epoch()
            .unwrap_or(synod_client::KeyEpoch::V0);
        say(&format!(
            "{} is replicated: {kib} KiB, key epoch {epoch}",
            dir.display()
        ));
        tokio::select! {
            code = self.serve(&volume, signals) => code,
            never = self.lease.keep() => match never {},
        }
    }

    async fn export(&self) -> Result<(), Failure> {
        if counter::check(self.session, self.options).await?.next == 0 {
            let name = &self.options.counter;
            return Err(Exit::Mismatch.with(format!(
                "this application has no replicated directory {name}. Check --counter."
            )));
        }
        let storage = Box::new(Namespace::new(self.session));
        let tree = self.blocking(move || Directory::read(storage)).await?;
        synod_mount::export(&tree, &self.options.dir)?;
        say(&format!(
            "exported the files to {}, unencrypted",
            self.options.dir.display()
        ));
        Ok(())
    }

    async fn take_over(&self) -> Result<Directory, Failure> {
        let initial = self.initial_tree().await?;
        self.lease
            .acquire(if self.replication.waits {
                Holder::Respect
            } else {
                Holder::Replace
            })
            .await?;
        let storage = Box::new(Namespace::new(self.session));
        tokio::select! {
            directory = self.blocking(move || Directory::claim(storage, initial)) => directory,
            never = self.lease.keep() => match never {},
        }
    }

    async fn initial_tree(&self) -> Result<Tree, Failure> {
        let is_new = counter::check(self.session, self.options).await?.next == 0;
        match &self.replication.import {
            Some(plain) if is_new => return Ok(synod_mount::import(plain)?),
            Some(_) => say("--import is ignored, because the cluster already has this directory"),
            None => {}
        }
        Ok(synod_mount::empty_like(&self.options.dir)?)
    }

    async fn serve(
        &self,
        volume: &Arc<Mutex<Volume>>,
        signals: &mut Signals,
    ) -> Result<u8, Failure> {
        let pid = process::spawn(&self.options.dir, &self.options.program)?;
        let ended = tokio::select! {
            ended = program::wait(pid, signals) => ended?,
            Err(why) = self.maintain(volume) => return Err(why),
        };
        // This is the last chance to repair records from memory.
        let finish = self.with(volume, |directory| {
            directory.flush().and_then(|()| audit(directory))
        });
        tokio::select! {
            finished = finish => return finished.map(|_| ended.code),
            () = tokio::time::sleep(self.options.commit_timeout) => {}
            _ = signals.stop() => {}
        }
        Err(Exit::NotCommitted.with(
            "guard stopped before the cluster answered its last check. Committed writes are kept.",
        ))
    }

    async fn maintain(&self, volume: &Arc<Mutex<Volume>>) -> Result<Infallible, Failure> {
        let (mut audited, mut seeks_leader) = (Instant::now(), true);
        loop {
            tokio::time::sleep(MAINTENANCE_INTERVAL).await;
            // Reads wait for this answer too, so a copy that is cut off stops serving them.
            if !self.lease.was_held() {
                self.with(volume, Directory::confirm).await?;
            }
            if std::mem::take(&mut seeks_leader) {
                let _ = tokio::time::timeout(SEEK_TIMEOUT, self.session.seek_leader()).await;
            }
            if audited.elapsed() >= AUDIT_INTERVAL {
                // An audit changes the node. After damage, the previous one is not trusted with writes.
                seeks_leader = !self.with(volume, audit).await?;
                audited = Instant::now();
            }
            // The program learns of a full quota at its next write.
            self.with(volume, |directory| match directory.maintain() {
                Err(Error::Full) => Ok(()),
                other => other,
            })
            .await?;
        }
    }

    async fn with<T: Send + 'static>(
        &self,
        volume: &Arc<Mutex<Volume>>,
        work: fn(&mut Directory) -> Outcome<T>,
    ) -> Result<T, Failure> {
        let (volume, session) = (Arc::clone(volume), Arc::clone(self.session));
        self.blocking(move || match volume.lock() {
            Ok(mut volume) => work(&mut volume.directory),
            Err(_) => {
                Err(session
                    .stop(Exit::Failed.with("the file system has crashed. Start guard again.")))
            }
        })
        .await
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Outcome<T> + Send + 'static,
    ) -> Result<T, Failure> {
        match tokio::task::spawn_blocking(work).await.map_err(anyhow::Error::from)? {
            Ok(value) => Ok(value),
            Err(Error::Stopped) => {
                // The session keeps an earlier reason.
                self.session.stop(Exit::Failed.with(Error::Stopped.to_string()));
                Err(self.session.stopped().await)
            }
            Err(why @ Error::Missing(_)) => Err(Exit::Mismatch.with(format!(
                "{why}. A running copy repairs that within a minute. Otherwise restore the cluster's backup, or --import \
                 an export under a new --counter."
            ))),
            Err(why) => Err(Exit::Failed.with(why.to_string())),
        }
    }
}

/// Returns whether records were damaged.
fn audit(directory: &mut Directory) -> Outcome<bool> {
    let was_damaged = directory.audit()?;
    if directory.needs_rewrite() {
        say(NOT_REWRITTEN);
    } else if was_damaged {
        say(
            "warning: stored records were missing or changed, and have been written again. A node may be compromised",
        );
    }
    Ok(was_damaged)
}
