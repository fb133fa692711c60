//! Credits that come from nowhere (faulty memory, a bug) stop the node before it responds to anybody.

use crate::{Add, Command, Counter, register};
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::time::{Duration, Instant};
use synod_ledger::Accounts;
use synod_log::*;
use synod_wire::{Address, BlockRef, ClusterId, Hash, Incarnation, SessionKey, Term, Token, Wh};

const ME: Token = Token(1);
const SOON: Duration = Duration::from_secs(5);
const CLUSTER: ClusterId = ClusterId(Hash([1; 32]));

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

/// The counter, with a memory fault right after the first membership.
#[derive(Default)]
struct Faulty(Counter);

impl StateMachine for Faulty {
    const NAME: &'static str = "faulty";
    const TAG: u8 = 127;
    const LEVEL: synod_log::FeatureLevel = synod_log::FeatureLevel::V1;
    type Command = Command;
    type Response = crate::Response;
    type Snapshot = <Counter as StateMachine>::Snapshot;

    fn apply(&mut self, context: &mut Context, command: Command) -> crate::Response {
        self.0.apply(context, command)
    }

    fn observe(&mut self, context: &mut Context, event: Event) {
        self.0.observe(context, event);
        if !matches!(event, Event::Control(Control::Members { .. })) {
            return;
        }
        let mut bytes = postcard::to_stdvec(&self.0.accounts).unwrap();
        // The balance is a varint of three bytes: 100,000 becomes 100,001.
        let place = bytes.windows(3).rposition(|w| w == [0xa0, 0x8d, 0x06]);
        bytes[place.unwrap()] += 1;
        self.0.accounts = postcard::from_bytes::<Accounts>(&bytes).unwrap();
    }

    fn snapshot(&self) -> Self::Snapshot {
        self.0.snapshot()
    }

    fn restore(snapshot: Self::Snapshot) -> Result<Self, &'static str> {
        Counter::restore(snapshot).map(Self)
    }
}

async fn eventually(log: &Log, mut holds: impl AsyncFnMut() -> bool) {
    let started = Instant::now();
    while !holds().await {
        assert!(started.elapsed() < SOON, "{:?}", log.status());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

async fn lead_alone(dir: &std::path::Path) -> Log {
    let fence = Arc::new(Fence::new(ME));
    fence.update(|s| (s.term, s.leader, s.mute) = (Term(1), Some(ME), Mute::Unmuted));
    let settings = Settings {
        token: ME,
        cluster: CLUSTER,
        wallet: Address([1; 20]),
        dir: dir.into(),
        heartbeat: Duration::from_millis(50),
        lease: Duration::from_millis(300),
    };
    let files = Files::open(
        dir.into(),
        CLUSTER,
        ME,
        register(Application::default()).with::<Faulty>(),
    )
    .await;
    let log = files
        .unwrap()
        .start(settings, fence, Arc::new(Nobody))
        .await
        .unwrap();
    log.claim(Some((Term(1), 1)));
    log.bootstrap(&[ME]).await.unwrap();
    log
}

#[tokio::test(flavor = "multi_thread")]
async fn unconserved_credits_stop_the_node_before_it_responds() {
    let dir = tempfile::TempDir::new().unwrap();
    let log = lead_alone(dir.path()).await.handle::<Faulty>();
    let (cluster, block) = (CLUSTER, BlockRef::default());
    let genesis = Control::Genesis {
        cluster,
        block,
        members: vec![ME],
        initial_credit: Wh(100_000),
        snapshot_after_bytes: 8 << 20,
    };
    eventually(&log, async || {
        log.propose(genesis.clone(), SOON).await.is_ok()
    })
    .await;
    let session = SessionKey::from_bytes(&[7; 32]).unwrap().public();
    let members = vec![MemberKey {
        token: ME,
        incarnation: Incarnation(1),
        seated: true,
        session,
    }];
    let member_list_hash = MemberKey::member_list_hash(&members);
    log.propose(
        Control::Members {
            block,
            member_list_hash,
            members,
        },
        SOON,
    )
    .await
    .unwrap();
    let forged = log.read_local(|state| state.0.clone());
    assert_eq!(forged.accounts.balance(ME), Some(Wh(100_001)));
    assert!(Counter::restore(forged.snapshot()).is_err());

    // The next entry is the last one, although it does not touch the accounts.
    let (leader, adds) = (Address([1; 20]), vec![Add::ONE]);
    let response = log.submit(Command::Increment { leader, adds }).await;
    assert!(response.is_err(), "{response:?}");
    eventually(&log, async || log.status().fault.is_some()).await;
}
