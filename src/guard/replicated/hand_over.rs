//! Finds a successor for a holder whose bucket is stuck.
//!
//! The holder writes a challenge: a random number, and the packs that it cannot read. A standby tests its own bucket,
//! and then writes the challenge back under its own lease. The holder stops, and attaches the key `holder` to that lease,
//! so no other standby can get in between. A request that fails only delays this.

use super::engine::Engine;
use super::lease::Lease;
use super::session::Session;
use super::status::State;
use crate::failure::say;
use bytes::Bytes;
use rand_core::{OsRng, RngCore};
use std::convert::Infallible;
use std::time::Duration;
use synod_client::EtcdMethod;
use synod_etcd::pb;
use synod_volume::PackId;
use tokio::time::{sleep, timeout};

const CHALLENGE: &str = "hand-over/challenge";
const RESPONSE: &str = "hand-over/response";
const POLL: Duration = Duration::from_secs(2);
/// How long a challenge is valid, and so how old a standby's test can be.
const ROUND: Duration = Duration::from_secs(40);
/// When an outage ends for all copies, the holder's own next attempt gets this time to succeed.
const GRACE: Duration = Duration::from_secs(8);
/// A standby's pause after a failed test.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Runs on the holder. Returns the lease of a standby that should take over now.
pub(super) async fn find_successor(session: &Session, lease: &Lease<'_>) -> i64 {
    loop {
        sleep(POLL).await;
        if !session.status.wants_hand_over() {
            continue;
        }
        if let Ok(Some(successor)) = timeout(ROUND, challenge(session, lease)).await {
            return successor;
        }
        let request = pb::DeleteRangeRequest {
            key: session.key(CHALLENGE),
            ..Default::default()
        };
        let delete =
            session.call_once::<pb::DeleteRangeResponse>(EtcdMethod::DeleteRange, &request);
        let _ = timeout(ROUND, delete).await;
    }
}

async fn challenge(session: &Session, lease: &Lease<'_>) -> Option<i64> {
    let packs = String::from_iter(
        session
            .status
            .hand_over()?
            .iter()
            .map(|it| format!(" {it}")),
    );
    let value = Bytes::from(format!("{:016x}{packs}", OsRng.next_u64()));
    put(session, CHALLENGE, value.clone(), lease.id()?).await?;
    let response = async || get(session, RESPONSE).await.filter(|it| it.value == value);
    while session.status.wants_hand_over() {
        if response().await.is_some() {
            sleep(GRACE).await;
            // The key is gone if the standby has ended meanwhile.
            let successor = response().await?.lease;
            return session.status.wants_hand_over().then_some(successor);
        }
        sleep(POLL).await;
    }
    None
}

/// Runs on a standby, and answers each challenge once it has shown that it could serve.
pub(super) async fn volunteer(
    session: &Session,
    lease: &Lease<'_>,
    engine: &impl Engine,
) -> Infallible {
    let (mut answered, mut reported) = (Bytes::new(), Bytes::new());
    loop {
        sleep(POLL).await;
        if session.status.state() != State::Standby {
            continue;
        }
        let found = timeout(ROUND, get(session, CHALLENGE)).await.ok().flatten();
        let Some(value) = found.map(|it| it.value).filter(|it| *it != answered) else {
            continue;
        };
        let packs = Vec::from_iter(
            String::from_utf8_lossy(&value)
                .split(' ')
                .filter_map(PackId::parse),
        );
        if let Err(why) = engine.check_readiness(&packs).await {
            if std::mem::replace(&mut reported, value.clone()) != value {
                say(&format!(
                    "the holder is stuck, but this standby cannot take over: {}",
                    why.message
                ));
            }
            sleep(RETRY_PAUSE).await;
            continue;
        }
        let respond = async {
            put(
                session,
                RESPONSE,
                value.clone(),
                lease.prepare().await.ok()?,
            )
            .await
        };
        if timeout(ROUND, respond).await == Ok(Some(())) {
            answered = value;
        }
    }
}

async fn get(session: &Session, name: &str) -> Option<pb::KeyValue> {
    let request = pb::RangeRequest {
        key: session.key(name),
        ..Default::default()
    };
    let found = session.call_once::<pb::RangeResponse>(EtcdMethod::Range, &request);
    found.await.ok()?.kvs.pop()
}

async fn put(session: &Session, name: &str, value: Bytes, lease: i64) -> Option<()> {
    let request = pb::PutRequest {
        key: session.key(name),
        value,
        lease,
        ..Default::default()
    };
    let stored = session.call_once::<pb::PutResponse>(EtcdMethod::Put, &request);
    stored.await.ok().map(drop)
}
