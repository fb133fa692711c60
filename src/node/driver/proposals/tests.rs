//! Writes proposals to a real log with one voter.

use super::*;
use crate::clock::wall_seconds;
use crate::driver::tasks::{INITIAL_CREDIT, SNAPSHOT_AFTER};
use futures_util::future::BoxFuture;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;
use synod_ledger::OFFER_TTL_MAX_MS;
use synod_log::{Control, Fence, Files, MemberKey, Mute, Settings, Transport, TransportError};
use synod_wire::trade::{Answer, Reply, Side};
use synod_wire::{Address, BlockRef, ClusterId, Hash, Offer, SessionKey, Term, Terms, TradeId, Wh};

const ME: Token = Token(1);
const OTHER: Token = Token(2);
const BOOT: Incarnation = Incarnation(1);
const CLUSTER: ClusterId = ClusterId(Hash([1; 32]));
const SOON: Duration = Duration::from_secs(10);

struct Nobody;

impl Transport for Nobody {
    fn call(
        &self,
        _: Token,
        _: Vec<u8>,
        _: Duration,
    ) -> BoxFuture<'static, Result<Vec<u8>, TransportError>> {
        Box::pin(async { Err(TransportError::new("nobody there")) })
    }
}

fn key() -> SessionKey {
    SessionKey::from_bytes(&[7; 32]).unwrap()
}

/// The contract has elected the only voter, and the log lists somebody to trade with.
pub(in crate::driver) async fn bootstrapped(dir: &Path) -> Replica {
    let gate = Arc::new(Fence::new(ME));
    gate.update(|standing| {
        (standing.term, standing.leader, standing.mute) = (Term(1), Some(ME), Mute::Unmuted);
        standing.incarnations = [(ME, BOOT)].into();
        standing.seated = [ME].into();
    });
    let settings = Settings {
        token: ME,
        cluster: CLUSTER,
        wallet: Address::ZERO,
        dir: dir.to_owned(),
        heartbeat: Duration::from_millis(50),
        lease: Duration::from_millis(300),
    };
    let files = Files::open(dir.into(), CLUSTER, ME, crate::run::built_in()).await;
    let log = files.unwrap().start(settings, gate, Arc::new(Nobody)).await;
    let log = Replica::new(&log.unwrap());
    log.claim(Some((Term(1), 1)));
    log.bootstrap(&[ME]).await.unwrap();
    let genesis = Control::Genesis {
        cluster: CLUSTER,
        block: BlockRef::default(),
        members: vec![ME],
        initial_credit: INITIAL_CREDIT,
        snapshot_after_bytes: SNAPSHOT_AFTER,
    };
    let members = [ME, OTHER].map(|token| MemberKey {
        token,
        incarnation: BOOT,
        seated: token == ME,
        session: key().public(),
    });
    let member_list = Control::Members {
        block: BlockRef::default(),
        member_list_hash: MemberKey::member_list_hash(&members),
        members: members.into(),
    };
    let until = Instant::now() + SOON;
    for body in [genesis, member_list] {
        // until its own vote is counted nothing is written
        while let Err(why) = log.propose(body.clone(), SOON).await {
            assert!(Instant::now() < until, "{why}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
    log
}

/// Nobody has answered it.
fn unanswered(expires_ms: u64) -> Settlement {
    let offer = Offer {
        id: TradeId {
            proposer: ME,
            incarnation: BOOT,
            sequence: 1,
        },
        side: Side::Sell,
        with: OTHER,
        amount: Wh(1),
        expires_ms,
        first: None,
        terms: Terms::default(),
    };
    Settlement {
        offer,
        offered: offer.sign(CLUSTER, &key()),
        answer: None,
    }
}

/// The log's last entry after it.
async fn written(log: &Replica, body: Command) -> u64 {
    write_in_order(log.clone(), queue_of(body)).await;
    log.root().0
}

fn queue_of(body: Command) -> mpsc::Receiver<Command> {
    let (entries, queue) = mpsc::channel(1);
    entries.try_send(body).unwrap();
    queue
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_settlement_is_logged_once() {
    let dir = tempfile::tempdir().unwrap();
    let log = bootstrapped(dir.path()).await;
    let expired = unanswered(1);
    let once = written(&log, Command::Settle(expired)).await;
    assert!(log.read_local(|state| state.accounts.decision(&expired.offer.id).is_some()));
    let twice = written(&log, Command::Settle(expired)).await;
    assert_eq!(once, twice, "entries in the log");
    log.close().await;
}

/// Everybody would raise an alarm about whoever leads.
#[tokio::test(flavor = "multi_thread")]
async fn offer_is_not_logged_as_expired_before_the_log_clock_agrees() {
    let dir = tempfile::tempdir().unwrap();
    let log = bootstrapped(dir.path()).await;
    let before = log.root().0;
    let soon = (wall_seconds() * 1_000.0) as u64 + 60_000;
    let after = written(&log, Command::Settle(unanswered(soon))).await;
    assert_eq!(before, after, "entries in the log");
    assert!(log.read_local(|state| state.alarms.is_empty()));
    log.close().await;
}

/// It was answered before this machine's clock was put back. Everybody would raise an alarm about whoever leads.
#[tokio::test(flavor = "multi_thread")]
async fn answered_offer_with_an_excessive_lifetime_waits() {
    let dir = tempfile::tempdir().unwrap();
    let log = bootstrapped(dir.path()).await;
    let before = log.root().0;
    let now = (wall_seconds() * 1_000.0) as u64;
    let mut answered = unanswered(now + OFFER_TTL_MAX_MS + 30_000);
    let yes = Answer::sign(CLUSTER, &key(), &answered.offer, BOOT, Reply::Accepted);
    answered.answer = Some(yes);
    let after = written(&log, Command::Settle(answered)).await;
    assert_eq!(before, after, "entries in the log");
    assert!(log.read_local(|state| state.alarms.is_empty()));
    log.close().await;
}

/// Whoever made it has a clock that is a day ahead, and nobody may answer it.
#[tokio::test(flavor = "multi_thread")]
async fn offer_with_an_excessive_lifetime_is_ended_without_an_alarm() {
    let dir = tempfile::tempdir().unwrap();
    let log = bootstrapped(dir.path()).await;
    let endless = unanswered((wall_seconds() * 1_000.0) as u64 + 86_400_000);
    written(&log, Command::Settle(endless)).await;
    log.read_local(|state| {
        assert!(state.accounts.decision(&endless.offer.id).is_some());
        assert!(state.alarms.is_empty(), "{:?}", state.alarms);
    });
    log.close().await;
}

/// A member registers anew while its gap waits to be closed, or speaks before the log lists it.
#[tokio::test(flavor = "multi_thread")]
async fn only_a_session_that_the_log_lists_is_closed() {
    let dir = tempfile::tempdir().unwrap();
    let log = bootstrapped(dir.path()).await;
    let before = log.root().0;
    let close = |incarnation| Command::Close {
        token: OTHER,
        incarnation: Incarnation(incarnation),
        last: 0,
    };
    for incarnation in [BOOT.0 - 1, BOOT.0 + 1] {
        let after = written(&log, close(incarnation)).await;
        assert_eq!(before, after, "entries in the log");
    }
    written(&log, close(BOOT.0)).await;
    let closed = log.read_local(|state| state.accounts.closed(OTHER, BOOT));
    assert_eq!(closed, Some(0));
    assert!(log.read_local(|state| state.alarms.is_empty()));
    log.close().await;
}
