//! The test cluster's in-memory network.

use super::App;
use crate::{Peer, Transport, TransportError};
use futures_util::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use synod_wire::{Incarnation, Token};

/// Sees each request before it is delivered, and again with its response. Returning `false` drops the message.
pub type Tap = dyn Fn(u64, u64, &[u8], Option<&[u8]>) -> bool + Send + Sync;

/// The in-memory network: each node's log and incarnation, and the faults of the links.
pub struct Links<A: App> {
    pub engines: Mutex<BTreeMap<u64, A::Replica>>,
    pub incarnations: Mutex<BTreeMap<u64, u64>>,
    pub cut: Mutex<BTreeSet<u64>>,
    pub tap: Mutex<Option<Arc<Tap>>>,
    /// Requests from these nodes arrive, but the responses are lost.
    pub unanswered: Mutex<BTreeSet<u64>>,
    /// The time that each byte takes to reach these nodes.
    pub narrow: Mutex<BTreeMap<u64, Duration>>,
    /// An additional delay for every request.
    pub far: Mutex<Duration>,
}

impl<A: App> Default for Links<A> {
    fn default() -> Self {
        Self {
            engines: Mutex::default(),
            incarnations: Mutex::default(),
            cut: Mutex::default(),
            tap: Mutex::default(),
            unanswered: Mutex::default(),
            narrow: Mutex::default(),
            far: Mutex::default(),
        }
    }
}

impl<A: App> Links<A> {
    fn carries(&self, from: u64, to: u64, request: &[u8], answer: Option<&[u8]>) -> bool {
        let tap = self.tap.lock().unwrap().clone();
        tap.is_none_or(|tap| tap(from, to, request, answer))
    }
}

pub struct Post<A: App> {
    pub from: u64,
    pub links: Arc<Links<A>>,
}

impl<A: App> Transport for Post<A> {
    fn call(
        &self,
        to: Token,
        request: Vec<u8>,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Vec<u8>, TransportError>> {
        let (links, from) = (Arc::clone(&self.links), self.from);
        Box::pin(async move {
            let gone = |why: &str| TransportError::new(why.to_owned());
            let is_cut = |n: &u64| links.cut.lock().unwrap().contains(n);
            if [from, to.0].iter().any(is_cut) || !links.carries(from, to.0, &request, None) {
                tokio::time::sleep(deadline).await;
                return Err(gone("the link is cut"));
            }
            let engine = links
                .engines
                .lock()
                .unwrap()
                .get(&to.0)
                .cloned()
                .ok_or_else(|| gone("nobody there"))?;
            let incarnation = links
                .incarnations
                .lock()
                .unwrap()
                .get(&from)
                .copied()
                .unwrap_or(0);
            let peer = Peer {
                token: Token(from),
                incarnation: Incarnation(incarnation),
            };
            let narrow = links.narrow.lock().unwrap().get(&to.0).copied();
            let bytes = narrow.unwrap_or_default() * u32::try_from(request.len()).unwrap();
            let way = bytes + *links.far.lock().unwrap();
            let answer = tokio::time::timeout(deadline, async {
                if !way.is_zero() {
                    tokio::time::sleep(way).await;
                }
                A::handle(&engine).serve(peer, &request).await
            });
            let answer = answer.await.map_err(|_| gone("no answer in time"))?;
            if links.unanswered.lock().unwrap().contains(&from) {
                tokio::time::sleep(deadline).await;
                return Err(gone("the answer is lost"));
            }
            if links.carries(from, to.0, &request, Some(&answer)) {
                Ok(answer)
            } else {
                Err(gone("the answer is lost"))
            }
        })
    }
}
