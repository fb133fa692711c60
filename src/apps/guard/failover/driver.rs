//! Feeds the failover's state machine, and carries out its effects.

use super::requests::{CHALLENGE, RESPONSE, Requests};
use crate::copy::Replication;
use crate::copy::status::{Phase, Status};
use crate::failure::{Exit, Failure};
use crate::volume::{Engine, Mounted};
use futures_util::future::{FutureExt, LocalBoxFuture};
use futures_util::stream::{FuturesUnordered, StreamExt};
use rand_core::{OsRng, RngCore};
use std::time::{Duration, Instant};
use synod_volume::failover::{Effect, Event, Failover, LeaseId, Notice, Response, Settings};
use tokio::time::{Interval, MissedTickBehavior, interval};

const TICK: Duration = Duration::from_millis(50);

/// An effect that only the supervisor can carry out.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    TakeOver,
    HandOver,
}

pub(super) struct Driver<'a> {
    machine: Failover,
    requests: &'a Requests<'a>,
    engine: &'a Engine,
    status: &'a Status,
    open: FuturesUnordered<LocalBoxFuture<'a, Option<Event>>>,
    /// The machine's last order or failure, until the supervisor has taken it.
    order: Option<Result<Order, Failure>>,
    ticks: Interval,
}

impl<'a> Driver<'a> {
    pub(super) fn new(
        requests: &'a Requests<'a>,
        engine: &'a Engine,
        replication: &Replication,
    ) -> Self {
        let (status, mut ticks) = (&requests.session.status, interval(TICK));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let settings = Settings {
            ttl_ms: replication.lease.as_millis() as u64,
            waits: replication.waits,
            nodes: requests.session.nodes,
            nonce: OsRng.next_u64(),
        };
        Self {
            machine: Failover::new(settings, status.now_ms()),
            requests,
            engine,
            status,
            open: FuturesUnordered::new(),
            order: None,
            ticks,
        }
    }

    /// Runs the machine until it has an order. Dropping the future loses nothing.
    pub(super) async fn next_order(&mut self, mounted: Option<&Mounted>) -> Result<Order, Failure> {
        loop {
            if let Some(order) = self.order.take() {
                return order;
            }
            let event = tokio::select! {
                Some(event) = self.open.next() => event,
                _ = self.ticks.tick() => Some(Event::Tick(self.status.health())),
            };
            if let Some(event) = event {
                // A hand-over depends on the health at the moment of the standby's response.
                if matches!(event, Event::ResponseRead(_)) {
                    self.send(Event::Tick(self.status.health()), mounted);
                }
                self.send(event, mounted);
            }
        }
    }

    pub(super) fn send(&mut self, event: Event, mounted: Option<&Mounted>) {
        for effect in self.handle(event) {
            self.start(effect, mounted);
        }
    }

    /// Passes the lease on or gives it up, once the program has ended.
    pub(super) async fn stop(mut self) {
        for effect in self.handle(Event::Stopped) {
            self.start(effect, None);
            self.open.next().await;
        }
    }

    fn handle(&mut self, event: Event) -> Vec<Effect> {
        let (machine, now_ms) = (&mut self.machine, self.status.now_ms());
        let effects = machine.handle(now_ms, event);
        (self.status).set_lease(machine.lease_until_ms(), machine.runs_until_ms(now_ms));
        effects
    }

    fn start(&mut self, effect: Effect, volume: Option<&Mounted>) {
        let (requests, engine) = (self.requests, self.engine);
        let mounted = || volume.expect("only a running copy commits");
        match effect {
            Effect::Look(lease) => self.ask(requests.look(lease).map(Event::Looked)),
            Effect::Take { revision, evicts } => self.ask(requests.take(revision, evicts)),
            Effect::Confirm => self.ask(mounted().confirm().map(|()| Event::Confirmed)),
            Effect::Probe => mounted().probe(),
            Effect::WriteChallenge(value, lease) => {
                self.ask((requests.put(CHALLENGE, value, lease)).map(Event::ChallengeWritten));
            }
            Effect::ReadResponse => self.ask(requests.get(RESPONSE).map(|found| {
                Event::ResponseRead(found.map(|it| Response {
                    challenge: it.value,
                    lease: LeaseId(it.lease),
                }))
            })),
            Effect::DeleteChallenge => {
                self.ask(requests.delete(CHALLENGE).map(|()| Event::ChallengeDeleted));
            }
            Effect::ReadChallenge => {
                let found = requests.get(CHALLENGE);
                self.ask(found.map(|found| Event::ChallengeRead(found.map(|it| it.value))));
            }
            Effect::CheckReadiness(packs) => {
                let mounted = volume.map(Mounted::volume_id);
                self.ask(async move {
                    let checked = match mounted {
                        Some(volume) => engine.check_bucket(volume, &packs).await,
                        None => engine.check_readiness(&packs).await,
                    };
                    Event::Checked(checked.map_err(|why| why.message))
                });
            }
            Effect::Grant => self.ask(requests.grant().map(Event::Granted)),
            Effect::WriteResponse(value, lease) => {
                self.ask((requests.put(RESPONSE, value, lease)).map(Event::ResponseWritten));
            }
            Effect::Pass { from, to } => self.run(requests.pass(from, to)),
            Effect::Revoke(lease) => self.run(requests.session.revoke(lease.0)),
            Effect::Cancel => self.open.clear(),
            Effect::NextNode => requests.session.etcd.next_node(),
            Effect::TakeOver => self.order = Some(Ok(Order::TakeOver)),
            Effect::HandOver => self.order = Some(Ok(Order::HandOver)),
            Effect::GiveUp(why) => {
                self.order = Some(Err(Exit::Failed.with(format!("cannot get a lease: {why}"))));
            }
            Effect::Notify(notice) => self.notify(notice),
        }
    }

    fn ask(&self, request: impl Future<Output = Event> + 'a) {
        self.open.push(request.map(Some).boxed_local());
    }

    fn run(&self, request: impl Future<Output = ()> + 'a) {
        self.open.push(request.map(|()| None).boxed_local());
    }

    fn notify(&self, notice: Notice) {
        match notice {
            Notice::Standby { is_first } => {
                self.status.set_phase(Phase::Standby(Instant::now()));
                if is_first {
                    tracing::info!("another copy holds the lease. Waiting as its standby");
                }
            }
            Notice::NoRoom => tracing::info!("the quota has no room for a lease. Retrying"),
            Notice::Retrying(why) => tracing::info!("{why}. Retrying"),
            Notice::NotRenewed(why) => tracing::info!("cannot renew the lease: {why}. Retrying"),
            Notice::Unfit(why) => {
                tracing::info!("the holder is stuck, but this standby cannot take over: {why}")
            }
        }
    }
}
