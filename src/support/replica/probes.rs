//! Runs the link probes that the election core asks for.

use futures_util::FutureExt;
use std::collections::BTreeMap;
use std::time::Duration;
use synod_election::{Cluster, Link};
use synod_log::{Log, runtime};
use synod_wire::Token;
use tokio::task::JoinHandle;

const PROBE_EVERY_MS: u64 = 250;
/// Long enough for a TLS handshake with a distant peer.
const PROBE_DEADLINE: Duration = Duration::from_secs(3);

/// At most one probe runs for each peer.
#[derive(Default)]
pub(crate) struct Probes {
    running: BTreeMap<Token, JoinHandle<bool>>,
    due_ms: u64,
}

impl Probes {
    pub(crate) fn poll(&mut self, now_ms: u64, cluster: &mut Cluster, log: &Log) {
        self.running.retain(|token, probe| {
            let Some(answered) = probe.now_or_never() else {
                return true;
            };
            let link = match answered {
                Ok(true) => Link::Up,
                Ok(false) | Err(_) => Link::Down,
            };
            cluster.link_probed(*token, link);
            false
        });
        if now_ms < self.due_ms {
            return;
        }
        for token in cluster.links_to_probe() {
            self.due_ms = now_ms + PROBE_EVERY_MS;
            self.running.entry(token).or_insert_with(|| {
                let log = log.clone();
                runtime::spawn(async move { log.reaches(token, PROBE_DEADLINE).await })
            });
        }
    }
}
