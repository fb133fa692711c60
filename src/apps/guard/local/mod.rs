//! Guards a local directory, whose digest is in the counter.
//!
//! The counter says "running" from before the program starts until its directory's digest is committed. So a kill at
//! any instant leaves either the latest digest or "running", and only the owner can approve a start from "running".

mod added;
pub(crate) mod digest;
pub(crate) mod note;
mod start;

use crate::failure::{self, Exit, Failure};
use crate::notices;
use crate::options::Options;
use crate::program::{self, Signals};
use digest::Tree;
use note::Note;
use start::{Disk, Found, Start};
use std::fs::File;
use std::io::{ErrorKind, Write};
use std::time::{Duration, Instant};
use synod_agent::Agent;
use synod_client::{Client, Counter, Credentials, Error, Hash, KeyEpoch, SecretKey};

pub(crate) const KEY_DOMAIN: &str = "synod/guard/v1";
const COMMIT_PAUSE: Duration = Duration::from_secs(2);

/// Runs the program, and returns its exit code.
pub fn run(options: &Options) -> Result<u8, Failure> {
    program::serve(guard(options))?
}

async fn guard(options: &Options) -> Result<u8, Failure> {
    let mut signals = Signals::listen()?;
    let prepare = async {
        let guard = Guard::connect(options).await?;
        let start = guard.check().await?;
        Ok::<_, Failure>((guard, start))
    };
    let (guard, start) = tokio::select! {
        prepared = prepare => prepared?,
        code = signals.stop() => return Ok(code),
    };
    // A signal must not interrupt this write, or the counter could be left at "running".
    let running = guard.mark_running(&start).await?;
    let commit = async |digest| guard.commit(&running, start.note.stopped(), digest).await;
    if let Ok(code) = tokio::time::timeout(Duration::ZERO, signals.stop()).await {
        return commit(running.digest).await.map(|()| code);
    }
    let pid = match program::spawn(&options.program) {
        Ok(pid) => pid,
        Err(why) => {
            commit(running.digest).await?;
            let exit = match why.kind() {
                ErrorKind::NotFound => Exit::NotFound,
                _ => Exit::NotExecutable,
            };
            let program = options.program[0].display();
            return Err(exit.with(format!(
                "cannot run {program}: {why}. Check its path and mode."
            )));
        }
    };
    let ended = program::wait(pid, &mut signals, &options.clean_exits).await?;
    let tree = guard.hash().await;
    let tree = tree.map_err(|why| failure::not_committed(&why.message, None))?;
    let digest = tree.digest(guard.key.expose());
    let unclean = |code: u8| !options.clean_exits.contains(&code);
    if unclean(ended.code) {
        let why = format!(
            "the program ended with code {}, which --clean-exit does not list",
            ended.code
        );
        tracing::info!("{}", failure::not_committed(&why, Some(digest)).message);
        return Ok(ended.code);
    }
    if let Some(code) = ended.leftovers.into_iter().find(|code| unclean(*code)) {
        let why = format!(
            "a process that the program left behind ended with code {code}, which --clean-exit does not list"
        );
        return Err(failure::not_committed(&why, Some(digest)));
    }
    commit(digest).await.map(|()| ended.code)
}

struct Guard<'a> {
    options: &'a Options,
    client: Client,
    /// A secret of the application, so that nobody else can guess the directory's contents from its digest.
    key: SecretKey,
}

impl<'a> Guard<'a> {
    async fn connect(options: &'a Options) -> Result<Self, Failure> {
        let agent = Agent::wait(&options.socket, options.config.timeout, |line| {
            tracing::info!("{line}")
        })
        .await;
        agent.map_err(Error::from)?;
        let credentials = Credentials::Agent(options.socket.clone());
        let client = Client::connect(options.config.clone(), credentials).await?;
        let epoch = client.key_epoch().unwrap_or(KeyEpoch::V0);
        let key = client.key(KEY_DOMAIN, epoch).await?;
        notices::of(&options.config).for_each(|line| tracing::info!("{line}"));
        Ok(Self {
            options,
            client,
            key,
        })
    }

    /// It syncs the directory too, because any digest may be committed as "stopped".
    async fn hash(&self) -> Result<Tree, Failure> {
        let dir = self.options.dir.clone();
        let hashing = tokio::task::spawn_blocking(move || Tree::read(&dir));
        Ok(hashing.await.map_err(anyhow::Error::from)??)
    }

    /// Reads the counter before the directory. If another run changes the directory in between, it has advanced the
    /// counter too, and [`Self::mark_running`] fails.
    async fn check(&self) -> Result<Start, Failure> {
        let found = match self.client.read(&self.options.counter).await {
            Ok(counter) => Found::Intact(counter),
            Err(Error::Interrupted(found)) => Found::Interrupted(*found),
            Err(Error::Unauthenticated(found)) => Found::Unauthenticated(*found),
            Err(why) => return Err(why.into()),
        };
        // Release 0.2.0 wrote no MAC, and keyed its digests with guest API v0.
        let last_key = match found
            .trusted()
            .map(|last| last.key_epoch.unwrap_or(KeyEpoch::V0))
        {
            Some(epoch) => self.client.key(KEY_DOMAIN, epoch).await?,
            None => self.key.clone(),
        };
        let tree = self.hash().await?;
        let disk = Disk {
            digest: tree.digest(self.key.expose()),
            tree,
            last_key,
            epoch: self.client.key_epoch().unwrap_or(KeyEpoch::V0),
        };
        let app = self.client.app().unwrap_or_default();
        let start = start::decide(self.options, app, &found, &disk)?;
        match found {
            Found::Intact(_) => {}
            Found::Interrupted(found) => self.client.accept(found.history),
            Found::Unauthenticated(found) => self.client.accept(found.counter.history),
        }
        Ok(start)
    }

    async fn mark_running(&self, start: &Start) -> Result<Counter, Failure> {
        let (name, note) = (&self.options.counter, start.note.to_string());
        let written = match &start.last {
            Some(last) => {
                self.client
                    .advance(last, start.digest, note.as_bytes())
                    .await
            }
            None => {
                self.client
                    .create(name, start.digest, note.as_bytes())
                    .await
            }
        };
        let running = written.map_err(failure::not_started)?;
        let (value, tolerated) = (running.value, running.tolerated);
        let epoch = running.key_epoch.unwrap_or(KeyEpoch::V0);
        tracing::info!(
            "counter {name} is at value {value}, in key epoch {epoch}. Compromised nodes tolerated: {tolerated}"
        );
        if let Some(message) = &start.approved {
            tracing::info!(
                "counter {name} records the application owner's approval at value {}:\n  {message}",
                running.value
            );
            if let Err(why) = self.save_receipt(&running).await {
                tracing::warn!("the approval's receipt was not saved: {why}");
            }
        }
        Ok(running)
    }

    async fn save_receipt(&self, counter: &Counter) -> anyhow::Result<()> {
        if let Some(dir) = &self.options.receipts {
            let path = dir.join(format!("{}-{}.json", counter.name, counter.value));
            let receipt = self.client.receipt(counter).await?;
            let mut file = File::create(path)?;
            file.write_all(&receipt)?;
            file.sync_all()?;
            File::open(dir)?.sync_all()?;
        }
        Ok(())
    }

    /// Retries unsigned refusals too, because anybody on the network can send one.
    async fn commit(&self, running: &Counter, note: Note, digest: Hash) -> Result<(), Failure> {
        let (note, started) = (note.to_string().into_bytes(), Instant::now());
        // Only this run can write "stopped" at the next value, so that is an earlier attempt whose answer was lost.
        let is_ours = |found: &Counter| {
            (found.value, found.digest, &found.note) == (running.value + 1, digest, &note)
        };
        loop {
            let why = match self.client.advance(running, digest, &note).await {
                Ok(_) => return Ok(()),
                Err(Error::Forked(Some(found))) if is_ours(&found) => return Ok(()),
                Err(Error::Forked(_)) => return Err(failure::replaced()),
                Err(why) => why,
            };
            let left = self
                .options
                .commit_timeout
                .saturating_sub(started.elapsed());
            if left.is_zero() || matches!(why, Error::Interrupted(_) | Error::Unauthenticated(_)) {
                return Err(failure::not_committed(&why.to_string(), Some(digest)));
            }
            let left = left.as_secs();
            tracing::info!(
                "{why}. Retrying for {left} s. If guard is killed now, the next start needs the application owner's approval."
            );
            tokio::time::sleep(COMMIT_PAUSE).await;
        }
    }
}
