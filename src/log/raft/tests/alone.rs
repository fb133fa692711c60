//! A cluster of one, for tests that need a real engine and nobody else.

use crate::network::{Courier, CourierError};
use crate::{Body, Engine, Gate, MemberKey, Mute, Role, Settings};
use futures_util::future::BoxFuture;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use synod_wire::{Address, BlockRef, ClusterId, Hash, Incarnation, SessionKey, Term, Token, Wh};

pub const ME: Token = Token(1);
pub const SOON: Duration = Duration::from_secs(5);
pub const CLUSTER: ClusterId = ClusterId(Hash([1; 32]));

pub struct Nobody;
impl Courier for Nobody {
    fn call(
        &self,
        _: Token,
        _: Vec<u8>,
        _: Duration,
    ) -> BoxFuture<'static, Result<Vec<u8>, CourierError>> {
        Box::pin(async { Err(CourierError::new("nobody there")) })
    }
}

/// The contract has elected the only member.
pub fn gate() -> Arc<Gate> {
    let gate = Arc::new(Gate::new(ME));
    gate.update(|s| {
        (s.term, s.leader, s.mute) = (Term(1), Some(ME), Mute::Unmuted);
        s.incarnations = [(ME, Incarnation(1))].into();
        s.seated = [ME].into();
        s.pen_down = false;
    });
    gate
}

pub fn settings(dir: &Path) -> Settings {
    Settings {
        token: ME,
        cluster: CLUSTER,
        wallet: Address([1; 20]),
        dir: dir.into(),
        heartbeat: Duration::from_millis(50),
        lease: Duration::from_millis(300),
    }
}

/// Waits until its own vote is counted; in words why it never will be.
pub async fn leads(engine: &Engine) -> Result<(), String> {
    let started = Instant::now();
    loop {
        let view = engine.view();
        match view.role {
            // the engine shows its office a moment before it takes entries
            Role::Leader if engine.0.raft.as_leader().is_ok() => return Ok(()),
            Role::Stopped => return Err(format!("{:?}", view.fault)),
            Role::Learner | Role::Follower | Role::Candidate | Role::Leader => {}
        }
        assert!(started.elapsed() < SOON, "{view:?}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

pub fn genesis(snapshot_after_bytes: u64) -> Body {
    Body::Genesis {
        cluster: CLUSTER,
        block: BlockRef::default(),
        members: vec![ME],
        initial_credit: Wh(100_000),
        snapshot_after_bytes,
    }
}

pub fn members(number: u64) -> Body {
    let session = SessionKey::from_bytes(&[7; 32]).unwrap().public();
    let members = vec![MemberKey {
        token: ME,
        incarnation: Incarnation(1),
        seated: true,
        session,
    }];
    Body::Members {
        block: BlockRef {
            number,
            ..BlockRef::default()
        },
        roster_hash: MemberKey::roster_hash(&members),
        members,
    }
}
