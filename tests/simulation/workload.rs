//! Clients that run until the simulation ends.

use crate::client::Client;
use crate::history::Property;
use crate::replica::Replica;
use crate::scheduler::{chance, now_ms, random, sleep_ms, spawn};
use crate::world::world;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use synod_etcd::pb;

/// An abandoned lease may outlast its TTL by this much of the time in which the cluster commits.
const LEASE_SLACK_MS: u64 = 8_000;

/// Starts a task at each interval, without waiting for the one before.
pub fn every<F: Future + 'static>(interval_ms: u64, task: impl Fn() -> F + 'static) {
    spawn(async move {
        loop {
            let task = task();
            spawn(async { drop(task.await) });
            sleep_ms(random(interval_ms / 2..=interval_ms * 3 / 2)).await;
        }
    });
}

/// One random operation on a few contended keys. A read often follows at once, on any node.
pub async fn operation() {
    let (client, key) = (Client::anywhere(), format!("key{}", random(1..=4)));
    let recent =
        |span| (world().history.acknowledged.get() - random(0..=span).cast_signed()).max(1);
    let done = match random(0..=99) {
        0..55 => client.put(&key, random(8..=400) as usize, 0).await,
        55..75 => client.compare_and_put(&key, recent(3)).await,
        75..85 => client.delete(&key).await,
        85..98 => client.read_all(recent(60)).await,
        _ => client.compact(recent(30)).await,
    };
    if done.is_ok() && chance(30) {
        drop(client.read_all(0).await);
    }
}

/// Watches every key, and resumes on any node as etcd's clients do. It reports the revision of its last event.
pub async fn watcher(delivered: Rc<Cell<i64>>) {
    let (history, mut next) = (&world().history, 2);
    loop {
        let mut stream = Client::anywhere().watch_all(next);
        while let Ok(response) = stream.next::<pb::WatchResponse>().await {
            if response.canceled {
                let is_compacted =
                    (next + 1..=history.compacted.get()).contains(&response.compact_revision);
                history.require(is_compacted, Property::Watches, || {
                    format!("cancelled at revision {next}")
                });
                next = response.compact_revision;
                break;
            }
            if response.created {
                continue;
            }
            let events = Vec::from_iter(response.events.into_iter().filter_map(|it| it.kv));
            let last = events
                .last()
                .map_or(response.header.unwrap().revision, |it| it.mod_revision);
            history.require(
                events == history.changes(next..=last),
                Property::Watches,
                || format!("wrong events for revisions {next} to {last}"),
            );
            next = next.max(last + 1);
            if !events.is_empty() {
                delivered.set(last);
            }
            if chance(3) {
                break;
            }
        }
        sleep_ms(random(10..=4_000)).await;
    }
}

/// Sends one keep-alive. `promised_ms` is the time until which the lease must last.
async fn renew(
    client: Client,
    (id, ttl_ms): (i64, u64),
    promised_ms: Rc<Cell<u64>>,
    holders: Rc<RefCell<Vec<Rc<Replica>>>>,
) {
    let sent = now_ms();
    match client.keep_alive(id).await {
        Ok(true) => promised_ms.update(|ms| ms.max(sent + ttl_ms)),
        Ok(false) => {}
        Err(_) => {
            let paused = world()
                .replicas()
                .into_iter()
                .filter(|it| it.process.is_paused());
            holders.borrow_mut().extend(paused);
        }
    }
}

/// Takes a lease with one key, renews it each second for `hold_ms`, and waits for its end. Returns `None` if it could
/// not take the lease.
pub async fn lease_holder(ttl_s: u64, hold_ms: u64) -> Option<()> {
    let (world, client, began) = (world(), Client::anywhere(), now_ms());
    let (history, ttl_ms) = (&world.history, ttl_s * 1_000);
    let id = client.grant(0, ttl_s.cast_signed()).await.ok()?;
    let key = format!("lease{id}");
    client
        .put(&key, 8, id)
        .await
        .ok()
        .filter(|_| now_ms() < began + 1_000)?;
    let promised_ms = Rc::new(Cell::new(began + ttl_ms));
    // The paused nodes that may still hold a keep-alive which this client has given up.
    let holders = Rc::new(RefCell::new(Vec::new()));
    while now_ms() < began + hold_ms {
        let leaders = world.replicas().into_iter().filter(|it| it.leads());
        for client in leaders
            .map(|it| Client::at(it.peer.token))
            .chain([Client::anywhere()])
        {
            spawn(renew(
                client,
                (id, ttl_ms),
                promised_ms.clone(),
                holders.clone(),
            ));
        }
        sleep_ms(1_000).await;
        history.require(
            history.deleted_at_ms(&key).is_none(),
            Property::LeaseHeld,
            || format!("{key} ended while it was renewed"),
        );
    }
    let (mut resets, mut since, mut term_start) = (None, 0, None);
    while history.deleted_at_ms(&key).is_none() {
        // A fast election shows only in the log.
        for replica in world.replicas() {
            let log = &replica.store;
            term_start = term_start.max(log.with_state(|it| Some(it.log.term.as_ref()?.index)));
        }
        // A late keep-alive renews the lease, and so does an election among nodes that have lost track of it.
        let election = (world.chain.view().term, term_start);
        holders.borrow_mut().retain(|it| it.process.is_paused());
        let current = Some((
            election,
            Rc::strong_count(&promised_ms),
            holders.borrow().len(),
        ));
        if std::mem::replace(&mut resets, current) != current {
            since = history.available_ms.get();
        }
        let age_ms = history.available_ms.get() - since;
        history.require(
            age_ms < ttl_ms + LEASE_SLACK_MS,
            Property::LeaseEnds,
            || format!("{key} of {ttl_s} s has been abandoned for {age_ms} ms"),
        );
        sleep_ms(250).await;
    }
    let early_ms = promised_ms
        .get()
        .saturating_sub(history.deleted_at_ms(&key)?);
    history.require(early_ms == 0, Property::LeaseHeld, || {
        format!("{key} ended {early_ms} ms early")
    });
    Some(())
}

/// Renews a lease once, late in its life, so that no grace can hide the loss of that renewal.
pub async fn late_renewal() -> Option<()> {
    let client = Client::anywhere();
    let id = client.grant(0, 30).await.ok()?;
    sleep_ms(12_000).await;
    let promised_ms = now_ms() + 30_000;
    client.keep_alive(id).await.ok().filter(|exists| *exists)?;
    sleep_ms(random(0..=20_000)).await;
    let ends_ms = (client.time_to_live(id).await.ok()? + 1).cast_unsigned() * 1_000 + now_ms();
    world()
        .history
        .require(ends_ms >= promised_ms, Property::LeaseHeld, || {
            format!("a renewal of lease {id} was lost")
        });
    Some(())
}

/// Short leases that fall due faster than commits return, beside overwrites that need steady compaction.
pub async fn churn(duration_ms: u64) {
    for step in 0..duration_ms / 20 {
        spawn(async move {
            let client = Client::anywhere();
            if client.grant(0, 2).await.is_ok() && step % 5 == 0 {
                drop(client.put("large", 4_000, 0).await);
            }
        });
        sleep_ms(20).await;
    }
}
