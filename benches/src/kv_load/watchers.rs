//! Watchers of all keys. Each has its own stream, and checks that it gets every revision once and in order.

use crate::grpc::{Client, Messages};
use crate::{CLIENTS_PER_CONNECTION, data, pb};
use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::Semaphore;

pub const WATCHERS: u32 = 1_000;

/// Each key has a permit for every event that a watcher has received.
pub struct Watchers(BTreeMap<Bytes, Semaphore>);

impl Watchers {
    pub async fn start(endpoints: &[&str], numbers: Range<u64>) -> Result<Arc<Self>> {
        let all = Arc::new(Self(
            numbers
                .map(|number| (data::key(number), Semaphore::new(0)))
                .collect(),
        ));
        let create = data::range();
        let request = pb::WatchRequest { create };
        for (first, endpoint) in (0..WATCHERS)
            .step_by(CLIENTS_PER_CONNECTION)
            .zip(endpoints.iter().cycle())
        {
            let mut client = Client::connect(endpoint).await?;
            for _ in (first..WATCHERS).take(CLIENTS_PER_CONNECTION) {
                let (requests, mut responses) = client.stream(pb::WATCH, &request).await?;
                next_events(&mut responses).await?;
                let all = Arc::clone(&all);
                tokio::spawn(async move {
                    let Err(why) = all.follow(responses).await;
                    eprintln!("A watcher failed: {why}");
                    all.0.values().for_each(Semaphore::close);
                    drop(requests);
                });
            }
        }
        Ok(all)
    }

    /// Waits until every watcher has received one more put of this key.
    pub async fn delivered(&self, key: &[u8]) -> Result<()> {
        self.0[key].acquire_many(WATCHERS).await?.forget();
        Ok(())
    }

    async fn follow(&self, mut responses: Messages) -> Result<std::convert::Infallible> {
        let mut last = None;
        loop {
            for pb::Event { kv } in next_events(&mut responses).await? {
                let previous = last.replace(kv.mod_revision);
                ensure!(
                    previous.is_none_or(|it| it + 1 == kv.mod_revision),
                    "revision {last:?} follows {previous:?}"
                );
                self.0
                    .get(&kv.key)
                    .context("an event for another key")?
                    .add_permits(1);
            }
        }
    }
}

async fn next_events(responses: &mut Messages) -> Result<Vec<pb::Event>> {
    let response: pb::WatchResponse = responses.next().await?.context("the stream has ended")?;
    ensure!(!response.canceled, "the watch was cancelled");
    Ok(response.events)
}
