//! Datagrams and links between replicas, with loss, delay and partitions.

use crate::replica::{Input, Machine, Replica};
use crate::scheduler::{chance, now_ms, random, sleep_ms, spawn};
use crate::world::world;
use futures_util::future::BoxFuture;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use synod_log::format::audit::Audit;
use synod_log::format::rpc::{Request, Rpc, decode};
use synod_log::{Peer, Transport, TransportError};
use synod_wire::{Authentic, Message, Token};
use tokio::sync::oneshot;

/// TCP resends a lost segment after this long, and what follows it waits.
const RETRANSMIT_MS: u64 = 200;

#[derive(Default)]
pub struct Network {
    pub delay_ms: Cell<u64>,
    pub loss_percent: Cell<u64>,
    /// Each message is late by up to this much more, so datagrams overtake each other.
    pub jitter_ms: Cell<u64>,
    /// The bandwidth of each link, for requests. `None` is unlimited.
    pub bytes_per_ms: Cell<Option<u64>>,
    /// Pairs of sender and receiver between which nothing passes.
    pub cuts: RefCell<BTreeSet<(Token, Token)>>,
    /// These nodes reject the requests of a repair as malformed, as release 0.4.0 does.
    pub older_releases: RefCell<BTreeSet<Token>>,
    /// While this is `Some`, it gets a copy of each datagram, which a scenario can replay.
    pub captured: RefCell<Option<Vec<Authentic<Message>>>>,
    /// When the last message of each link arrives.
    arrivals: RefCell<BTreeMap<(Token, Token), u64>>,
}

impl Network {
    /// Separates these nodes from all others.
    pub fn isolate(&self, side: &[Token]) {
        for other in world()
            .machines()
            .into_iter()
            .filter(|it| !side.contains(it))
        {
            self.cuts
                .borrow_mut()
                .extend(side.iter().flat_map(|it| [(*it, other), (other, *it)]));
        }
    }

    pub fn heal(&self) {
        self.cuts.take();
    }

    fn delay(&self, from: Token, to: Token) -> Option<u64> {
        let ms = self.delay_ms.get();
        let longest = ms + ms / 4 + 1 + self.jitter_ms.get();
        (!self.cuts.borrow().contains(&(from, to))).then(|| random(ms..=longest))
    }

    pub fn send_datagram(&self, to: Rc<Replica>, frame: Authentic<Message>) {
        if let Some(captured) = &mut *self.captured.borrow_mut() {
            captured.push(frame.clone());
        }
        if let Some(ms) = self
            .delay(frame.from(), to.peer.token)
            .filter(|_| !chance(self.loss_percent.get()))
        {
            spawn(async move {
                sleep_ms(ms).await;
                to.tell(Input::Frame(Box::new(frame)));
            });
        }
    }

    /// Ends when a message that is sent now arrives, or never.
    fn carry(&self, from: Token, to: Token, len: usize) -> impl Future<Output = ()> + use<> {
        let sending_ms = self.bytes_per_ms.get().map_or(0, |it| len as u64 / it);
        let ms = self.delay(from, to).map(|ms| {
            let mut arrivals = self.arrivals.borrow_mut();
            let last = arrivals.entry((from, to)).or_default();
            *last = (*last)
                .max(now_ms() + ms + RETRANSMIT_MS * u64::from(chance(self.loss_percent.get())));
            *last += sending_ms;
            *last - now_ms()
        });
        async move {
            match ms {
                Some(ms) => sleep_ms(ms).await,
                None => std::future::pending().await,
            }
        }
    }
}

fn is_fetch(request: &[u8]) -> bool {
    decode::<Request>(request).is_ok_and(|it| matches!(it.rpc, Rpc::Audit(Audit::Fetch(_))))
}

/// One replica's links. As with TLS, they reach only the incarnations in its peer directory.
pub struct Links(pub Mutex<Peer>, pub Arc<Machine>);

impl Transport for Links {
    fn call(
        &self,
        to: Token,
        mut request: Vec<u8>,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Vec<u8>, TransportError>> {
        let (from, incarnation) = (
            *self.0.lock().unwrap(),
            self.1.state().peers.get(&to).map(|it| it.incarnation),
        );
        let target = incarnation.and_then(|it| world().incarnation(to, it));
        let repairing =
            incarnation.and_then(|it| world().repairing.borrow().get(&(to, it)).cloned());
        let (arrival, (reply, response)) = (
            world().network.carry(from.token, to, request.len()),
            oneshot::channel(),
        );
        let exchange = async move {
            arrival.await;
            let liar = world().liar.borrow().clone();
            if let Some(liar) = liar
                && let Some(response) = liar.intercept(from.token, to, &request).await
            {
                return Ok(response);
            }
            if world().network.older_releases.borrow().contains(&to) && is_fetch(&request) {
                request.clear();
            }
            let (done, served) = oneshot::channel();
            if let Some(target) = target {
                let log = target.store.clone();
                (target.process)
                    .run(async move { drop(done.send(log.serve(from, &request).await)) });
            } else if let Some((process, repair)) = repairing.filter(|(it, _)| !it.is_dead()) {
                process.run(async move { drop(done.send(repair.serve(from, request).await)) });
            } else {
                return Err(TransportError::unsent("connection refused"));
            }
            let served = served.await;
            world().network.carry(to, from.token, 0).await;
            served.map_err(|_| TransportError::new("connection reset"))
        };
        spawn(async move {
            if let Ok(result) = tokio::time::timeout(deadline, exchange).await {
                drop(reply.send(result));
            }
        });
        Box::pin(async {
            response
                .await
                .unwrap_or_else(|_| Err(TransportError::new("timed out")))
        })
    }
}
