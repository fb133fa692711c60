//! A cluster of one node.

use super::world::CLUSTER;
use crate::{Control, Fence, Log, MemberKey, Mute, Role, Settings, Transport, TransportError};
use futures_util::future::BoxFuture;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use synod_wire::{Address, BlockRef, Incarnation, SessionKey, Term, Token};

pub(crate) const ME: Token = Token(1);
pub(crate) const SOON: Duration = Duration::from_secs(5);

pub(crate) struct Nobody;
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

/// The contract has elected the only member.
pub(crate) fn fence() -> Arc<Fence> {
    let fence = Arc::new(Fence::new(ME));
    fence.update(|s| {
        (s.term, s.leader, s.mute) = (Term(1), Some(ME), Mute::Unmuted);
        s.incarnations = [(ME, Incarnation(1))].into();
        s.seated = [ME].into();
        s.pen_down = false;
    });
    fence
}

pub(crate) fn settings(dir: &Path) -> Settings {
    Settings {
        token: ME,
        cluster: CLUSTER,
        wallet: Address([1; 20]),
        dir: dir.into(),
        heartbeat: Duration::from_millis(50),
        lease: Duration::from_millis(300),
    }
}

/// Waits until the node leads, or returns why it never will.
pub(crate) async fn leads(engine: &Log) -> Result<(), String> {
    let started = Instant::now();
    loop {
        let status = engine.status();
        match status.role {
            // Raft reports its leadership a moment before it accepts entries.
            Role::Leader if engine.takes_entries() => return Ok(()),
            Role::Stopped => return Err(format!("{:?}", status.fault)),
            Role::Learner | Role::Follower | Role::Candidate | Role::Leader => {}
        }
        assert!(started.elapsed() < SOON, "{status:?}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

pub(crate) fn members(number: u64) -> Control {
    let session = SessionKey::from_bytes(&[7; 32]).unwrap().public();
    let members = vec![MemberKey {
        token: ME,
        incarnation: Incarnation(1),
        seated: true,
        session,
    }];
    Control::Members {
        block: BlockRef {
            number,
            ..BlockRef::default()
        },
        member_list_hash: MemberKey::member_list_hash(&members),
        members,
    }
}
