//! `--export` and `--snapshots` with `--from-bucket`. They need the application's keys, but no cluster.

use super::cluster::{self, KEY_DOMAIN};
use super::context::{is_missing_folder, open_original, settings};
use super::options::{BucketOptions, Task, VolumeOptions};
use super::{tasks, wording};
use crate::copy;
use crate::failure::{Exit, Failure};
use crate::lock;
use crate::options::Options;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use synod_agent::Agent;
use synod_client::{Address, KeyEpoch};
use synod_volume::{Epoch, Error, Keys, Store, recovery};
use tokio::runtime::Handle;
use zeroize::Zeroizing;

type Secret = Zeroizing<[u8; 32]>;

struct AgentKeys {
    agent: Agent,
    current: KeyEpoch,
    min: KeyEpoch,
    runtime: Handle,
    known: Mutex<BTreeMap<Epoch, Secret>>,
    failure: Arc<Mutex<Option<Failure>>>,
}

impl Keys for AgentKeys {
    fn epoch(&self) -> Epoch {
        self.current.to_bytes()
    }

    fn now_s(&self) -> u64 {
        cluster::now_s()
    }

    fn random(&self) -> [u8; 32] {
        cluster::random()
    }

    fn secret(&self, epoch: Epoch) -> Result<Secret, Error> {
        if let Some(secret) = lock(&self.known).get(&epoch) {
            return Ok(secret.clone());
        }
        let named = KeyEpoch::from_bytes(epoch).filter(|it| it.is_at_least(self.min));
        let key = self
            .agent
            .key_of_epoch(KEY_DOMAIN, named.ok_or(Error::Unreadable)?);
        let key =
            self.runtime
                .block_on(key)
                .map_err(|why| match synod_client::Error::from(why) {
                    why if why.is_transient() => {
                        *lock(&self.failure) = Some(why.into());
                        Error::Stopped
                    }
                    _ => Error::Unreadable,
                })?;
        Ok(lock(&self.known)
            .entry(epoch)
            .or_insert(Zeroizing::new(*key.expose()))
            .clone())
    }

    fn has_secret(&self, epoch: Epoch) -> Result<bool, Error> {
        match self.secret(epoch) {
            Err(Error::Unreadable) => Ok(false),
            other => other.map(|_| true),
        }
    }
}

pub(crate) fn run(
    options: &Options,
    volume: &VolumeOptions,
    bucket: &BucketOptions,
) -> Result<(), Failure> {
    let export = match volume.task {
        Some(Task::Export(number)) => Some(number),
        Some(Task::ListSnapshots | Task::Delete) | None => None,
    };
    if export.is_some() {
        copy::require_empty(&options.dir, false)?;
    }
    let runtime = tokio::runtime::Runtime::new()?;
    let _entered = runtime.enter();
    let (agent, app, current) = runtime.block_on(connect(options))?;
    let failure = Arc::new(Mutex::new(None));
    let keys = AgentKeys {
        agent,
        current,
        min: options.config.min_key_epoch.unwrap_or(KeyEpoch::V0),
        runtime: Handle::current(),
        known: Mutex::default(),
        failure: Arc::clone(&failure),
    };
    if is_missing_folder(bucket) {
        let folder = &bucket.location;
        return Err(Exit::Mismatch.with(format!(
            "--from-bucket: there is no folder {folder}. Check its name."
        )));
    }
    let bucket = open_original(bucket, options, app, move |why| *lock(&failure) = Some(why))?;
    let work = || {
        let store = Store {
            bucket: &bucket,
            keys: &keys,
        };
        let (files, found) = recovery::open_bucket(
            store,
            settings(options, volume, true),
            export.flatten(),
            |it| tracing::info!("{}", wording::notice(it)),
        )?;
        tracing::info!(
            "without the cluster, nothing shows that this data is the newest, so check its time"
        );
        for (index, facts) in found.iter().enumerate() {
            let verb = if index == 0 {
                "reading"
            } else {
                "the bucket also has"
            };
            tracing::info!(
                "{verb} checkpoint {}{}",
                facts.checkpoint,
                wording::facts(facts)
            );
        }
        if found.len() > 1 && export == Some(None) {
            tracing::info!("to export another checkpoint, pass its number as --snapshot");
        }
        match export {
            Some(_) => tasks::export(&files, &bucket, &options.dir),
            None => tasks::list_snapshots(&files),
        }
    };
    work().map_err(|why| lock(&keys.failure).take().unwrap_or(why))
}

async fn connect(options: &Options) -> Result<(Agent, Address, KeyEpoch), synod_client::Error> {
    Agent::wait(&options.socket, options.config.timeout, |line| {
        tracing::info!("{line}")
    })
    .await?;
    let agent = Agent::new(&options.socket)?;
    let app = Address(agent.info().await?.app_id);
    let epoch = agent.key_epoch().await?;
    Ok((agent, app, epoch))
}
