//! Feature levels in a running cluster: what a level allows, who may raise it, and what an older node does.

mod disk;
mod forwarding;
mod large;

use super::app::application;
use super::world::{CLUSTER, Node, Post, TIMEOUT, World, eventually, settings};
use super::{Notes, Tally, genesis};
use crate::format::rpc::{Request, Response, Rest, Rpc, decode, encode};
use crate::*;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use synod_wire::{Incarnation, Term, Token};
use tempfile::TempDir;

const V1: FeatureLevel = FeatureLevel::V1;
const V2: FeatureLevel = FeatureLevel::V2;
const V4: FeatureLevel = FeatureLevel::V4;
const V5: FeatureLevel = FeatureLevel::V5;
const V6: FeatureLevel = FeatureLevel::V6;

/// A state machine of level 2.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Sink {
    bytes: usize,
    events: Vec<Option<FeatureLevel>>,
}

impl StateMachine for Sink {
    const NAME: &'static str = "sink";
    const TAG: u8 = 100;
    /// A text to count, and the length of the response.
    type Command = (String, usize);
    /// The entry's index, and padding.
    type Response = (u64, String);
    type Snapshot = Self;

    fn apply(&mut self, context: &mut Context, (text, len): Self::Command) -> Self::Response {
        self.bytes += text.len();
        (context.index(), "r".repeat(len))
    }

    fn observe(&mut self, _: &mut Context, event: Event) {
        self.events.push(match event {
            Event::LevelRaised(level) => Some(level),
            _ => None,
        });
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Result<Self, &'static str> {
        Ok(snapshot)
    }
}

fn program(highest: FeatureLevel) -> Application {
    application().with::<Sink>().max_level(highest)
}

fn sink(world: &World, token: u64) -> Handle<Sink> {
    world.engine(token).handle()
}

async fn open_files(dir: &TempDir, token: u64, program: Application) -> Result<Files, OpenError> {
    Files::open(dir.path().into(), CLUSTER, Token(token), program).await
}

async fn start(world: &mut World, token: u64, dir: TempDir, program: Application) {
    let (fence, post) = world.door(token, Mute::Unmuted);
    let files = open_files(&dir, token, program).await.unwrap();
    let engine = World::open_on(files, settings(token, dir.path()), Arc::clone(&fence), post);
    let engine = engine.await.unwrap();
    world.enter(token, Node { dir, fence, engine });
}

async fn restart(world: &mut World, token: u64, highest: FeatureLevel) {
    let dir = world.stop(token).await;
    world.register(token);
    start(world, token, dir, program(highest)).await;
}

async fn join(world: &mut World, program: Application) {
    world.links.incarnations.lock().unwrap().insert(4, 1);
    start(world, 4, TempDir::new().unwrap(), program).await;
    world.adopt(&[1, 2, 3, 4]).await;
}

/// Nodes with these highest levels, before any election.
async fn founders(highest: [FeatureLevel; 3]) -> World {
    let mut world = World::asleep();
    world.initial_level = V1;
    for (token, highest) in (1..).zip(highest) {
        start(&mut world, token, TempDir::new().unwrap(), program(highest)).await;
    }
    world
}

/// A cluster at level 1 that node 1 leads.
async fn cluster(highest: [FeatureLevel; 3]) -> World {
    let mut world = founders(highest).await;
    world.bootstrap().await;
    world.agree(0).await;
    world
}

/// Retries while a busy machine lets the leader's lease lapse.
async fn raise(world: &World, at: u64, level: FeatureLevel) -> Result<bool, String> {
    for _ in 0..100 {
        match world.engine(at).raise_level(level, TIMEOUT).await {
            Ok(rose) => return Ok(rose),
            Err(RaiseError::Refused(why)) => return Err(why),
            Err(RaiseError::Failed(_)) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
    panic!("the leader never wrote the entry");
}

async fn support(world: &World, token: u64) -> Option<Support> {
    let members = BTreeSet::from([Token(token)]);
    let reports = world.engine(1).support(members, Duration::from_secs(1));
    reports.await.remove(&Token(token)).unwrap()
}

#[test]
fn a_later_state_machine_sees_nothing_below_its_level() {
    let mut state = program(V2).state;
    let mut apply = |proposal: Proposal<(String, usize)>| {
        let payload = proposal.stamp::<Sink>(0).unwrap();
        let applied = state.apply(state.log.applied_index + 1, &payload);
        applied.unwrap().0.map(drop)
    };
    let write = || Proposal::Command(("abc".to_owned(), 0));
    let early = apply(Proposal::raise(V2));
    assert!(matches!(
        early,
        Outcome::Rejected(Violation::BeforeGenesis, _)
    ));
    apply(genesis(1 << 20).into());
    apply(super::start(1, &[]).into());
    assert!(matches!(
        apply(write()),
        Outcome::Rejected(Violation::AboveLevel, _)
    ));
    assert_eq!(apply(Proposal::raise(V2)), Outcome::LevelRaised(true));
    assert_eq!(apply(Proposal::raise(V1)), Outcome::LevelRaised(false));
    assert_eq!(apply(write()), Outcome::Applied(()));
    let (bytes, events) = (3, vec![Some(V2)]);
    assert_eq!(*state.get::<Sink>(), Sink { bytes, events });
    assert_eq!(state.log.level, V2);
}

#[test]
fn the_level_entry_has_one_encoding() {
    let (level, confirmed_by) = (V2, Some(Token(3)));
    let body = RaiseLevel {
        level,
        confirmed_by,
        salt_secret: SaltSecret([9; 32]),
    }
    .encode();
    let with_secret = |head: &[u8]| [head, &[9; 32]].concat();
    assert_eq!(body, with_secret(&[7, 0, 2, 1, 3]));
    let state = program(V2).state;
    assert_eq!(state.validate(&Entry::new(0, &body)), Ok(()));
    let invalid: [&[u8]; 6] = [
        &[7],
        &[7, 0, 2, 0],
        &with_secret(&[7, 1, 2, 0]),
        &with_secret(&[7, 0, 0, 0]),
        &with_secret(&[7, 0, 2, 0, 0]),
        &with_secret(&[7, 0, 200, 0]),
    ];
    for body in invalid {
        assert!(state.validate(&Entry::new(0, body)).is_err(), "{body:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_level_rises_once_every_voter_supports_it_and_never_falls() {
    let mut world = cluster([V2, V2, V1]).await;
    let write = || ("abc".to_owned(), 0);
    for token in [1, 2] {
        let why = sink(&world, token).submit(write()).await.unwrap_err();
        assert!(why.to_string().contains("feature level 2"), "{why}");
        let why = raise(&world, token, V2).await.unwrap_err();
        assert!(
            why.contains("node 3 supports only feature level 1"),
            "{why}"
        );
    }
    let proposed = sink(&world, 1)
        .propose(Proposal::Command(write()), TIMEOUT)
        .await;
    assert!(matches!(proposed, Err(ProposeError::Unavailable { .. })));

    // The report of an earlier incarnation does not count, and neither does that of a node which has gone silent.
    restart(&mut world, 3, V2).await;
    assert_eq!(support(&world, 3).await.unwrap().highest, V2);
    let dir = world.stop(3).await;
    let why = raise(&world, 1, V2).await.unwrap_err();
    assert!(why.contains("node 3 did not respond"), "{why}");
    world.register(3);
    world.announce();
    assert_eq!(support(&world, 3).await, None);
    assert_eq!(world.engine(1).feature_level(), V1);

    start(&mut world, 3, dir, program(V2)).await;
    let confirmed = Arc::new(std::sync::Mutex::new(None));
    let seen = Arc::clone(&confirmed);
    world.tap(move |_, _, request, _| {
        for entry in decode::<Request>(request).unwrap().entries() {
            if let Payload::Normal(entry) = &entry.payload
                && let Some(raise) = entry.raise_level()
            {
                *seen.lock().unwrap() = raise.confirmed_by;
            }
        }
        true
    });
    assert_eq!(raise(&world, 2, V2).await, Ok(true));
    assert_eq!(*confirmed.lock().unwrap(), Some(Token(2)));
    assert_eq!(raise(&world, 1, V2).await, Ok(false));
    assert!(raise(&world, 1, V1).await.is_err());
    assert!(
        raise(&world, 1, FeatureLevel::new(200).unwrap())
            .await
            .is_err()
    );
    sink(&world, 3).submit(write()).await.unwrap();
    let bytes = sink(&world, 2).read(|state| state.bytes).await;
    assert_eq!(bytes, Ok(3));
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_a_forwarded_write_nor_a_learner_can_raise_the_level() {
    let mut world = cluster([V2; 3]).await;
    join(&mut world, program(V2)).await;
    let ask = async |from: u64, rpc: Rpc| {
        let (term, block, log_id, prev_hash) = (Term(1), 1, None, None);
        let request = encode(&Request {
            term,
            block,
            log_id,
            prev_hash,
            rpc,
        });
        let (token, incarnation) = (Token(from), Incarnation(1));
        let response = world
            .engine(1)
            .serve(Peer { token, incarnation }, &request)
            .await;
        decode::<Response>(&response).unwrap()
    };
    let (tag, is_traced, body) = (7, false, Rest(vec![0, 2, 0]));
    let response = ask(
        2,
        Rpc::Write {
            tag,
            is_traced,
            body,
        },
    )
    .await;
    assert!(matches!(response, Response::Refused { reason, .. } if reason == "malformed"));
    let response = ask(4, Rpc::RaiseLevel(V2)).await;
    assert!(matches!(response, Response::LevelRaised(Err(why)) if why.contains("not a voter")));
    assert_eq!(world.engine(1).feature_level(), V1);
    world.end().await;
}

/// Makes requests for features undecodable for node 3, as they are for release 0.1.0.
struct ToReleased(Arc<Post>);

impl Transport for ToReleased {
    fn call(
        &self,
        to: Token,
        mut request: Vec<u8>,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Vec<u8>, TransportError>> {
        if to == Token(3) && matches!(decode::<Request>(&request).unwrap().rpc, Rpc::Features) {
            *request.last_mut().unwrap() = 0x7f;
        }
        self.0.call(to, request, deadline)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_malformed_refusal_counts_as_level_1() {
    let mut world = founders([V2; 3]).await;
    let dir = world.stop(1).await;
    let (fence, post) = world.door(1, Mute::Unmuted);
    let files = open_files(&dir, 1, program(V2)).await.unwrap();
    let transport = Arc::new(ToReleased(post));
    let engine = World::open_on(
        files,
        settings(1, dir.path()),
        Arc::clone(&fence),
        transport,
    );
    let engine = engine.await.unwrap();
    world.enter(1, Node { dir, fence, engine });

    world.nodes[&2].fence.update(|state| state.term = Term(9));
    assert_eq!(support(&world, 2).await, None);
    world.announce();
    let version = support(&world, 2).await.unwrap().version;
    assert_eq!(version.as_deref(), Some(env!("CARGO_PKG_VERSION")));
    for _ in 0..3 {
        let released = support(&world, 3).await.unwrap();
        assert_eq!((released.version, released.highest), (None, V1));
    }
    assert_eq!(world.refused(3, "malformed"), 1, "it is asked once");
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_starts_at_the_lowest_level_that_a_founder_reports() {
    for (third, is_running, expected) in [
        (V6, true, V6),
        (V5, true, V5),
        (V4, true, V1),
        (V4, false, V6),
    ] {
        let mut world = founders([V6, V6, third]).await;
        if !is_running {
            world.stop(3).await;
        }
        world.name(1);
        let leader = world.engine(1);
        leader.bootstrap(&[1, 2, 3].map(Token)).await.unwrap();
        world.win().await;
        world.propose(1, genesis(1 << 20)).await.unwrap();
        leader.set_initial_level(TIMEOUT).await.unwrap();
        assert_eq!(leader.feature_level(), expected);
        assert!(!leader.with_state(|state| state.log.schedule.is_due()));
        world.end().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_existing_log_rises_by_itself_only_to_the_required_level() {
    let mut world = cluster([V6; 3]).await;
    world.name(2);
    world.win().await;
    world.engine(2).set_initial_level(TIMEOUT).await.unwrap();
    assert_eq!(world.engine(2).feature_level(), V1);
    world.term_start().await;
    for _ in 0..2 {
        world.engine(2).raise_to_required(TIMEOUT).await.unwrap();
        assert_eq!(world.engine(2).feature_level(), V5);
    }
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_voter_blocks_the_required_level_only_while_it_responds() {
    let mut world = cluster([V6, V6, V4]).await;
    let appended = world.engine(1).status().appended;
    let refused = world.engine(1).raise_to_required(TIMEOUT).await;
    let named = "node 3 supports only feature level 4".to_owned();
    assert_eq!(refused, Err(RaiseError::Refused(named)));

    let (_old, dir) = (world.stop(3).await, world.stop(2).await);
    let alone = world.engine(1).raise_to_required(TIMEOUT).await;
    assert!(matches!(
        alone,
        Err(RaiseError::Failed(ProposeError::Unavailable { .. }))
    ));
    assert_eq!(world.engine(1).status().appended, appended);

    start(&mut world, 2, dir, program(V6)).await;
    world.engine(1).raise_to_required(TIMEOUT).await.unwrap();
    assert_eq!(world.engine(1).feature_level(), V5);
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_node_stops_at_the_level_entry_and_continues_after_its_upgrade() {
    let mut world = cluster([V2, V2, V1]).await;
    world.count(2).await;
    world.agree(2).await;
    world.propose(1, Proposal::raise(V2)).await.unwrap();
    world.count(1).await;
    eventually("node 3 stops", || world.engine(3).too_old().is_some()).await;
    assert_eq!(world.engine(3).status().role, Role::Stopped);
    assert_eq!(world.engine(3).read_local(|state| state.value), 2);
    assert_eq!(world.engine(2).too_old(), None);

    let dir = world.stop(3).await;
    drop(open_files(&dir, 3, program(V1)).await.unwrap());
    world.register(3);
    start(&mut world, 3, dir, program(V2)).await;
    world.agree(3).await;

    let dir = world.stop(3).await;
    let why = open_files(&dir, 3, program(V1)).await.err().unwrap();
    assert!(why.to_string().contains("only feature level 1"), "{why}");
    world.register(3);
    start(&mut world, 3, dir, program(V2)).await;
    world.agree(3).await;
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_node_stops_at_a_snapshot_and_a_new_one_marks_its_directory() {
    let mut world = cluster([V2; 3]).await;
    world.raise().await;
    world.grow(600).await;
    let is_compacted = || world.engine(1).status().begins > 30;
    eventually("the log is compacted", is_compacted).await;
    join(&mut world, program(V1)).await;
    world.follow(MembersStep::Learning(Token(4))).await;
    eventually("node 4 stops", || world.engine(4).too_old().is_some()).await;
    assert_eq!(world.engine(4).status().applied, 0);

    restart(&mut world, 4, V2).await;
    world.follow(MembersStep::Promoted(Token(4))).await;
    world.agree(600).await;
    let dir = world.stop(4).await;
    let why = open_files(&dir, 4, program(V1)).await.err().unwrap();
    assert!(why.to_string().contains("only feature level 1"), "{why}");
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_other_state_machines_never_becomes_a_voter() {
    let mut world = cluster([V2; 3]).await;
    let other = Application::default().with::<Tally>().with::<Sink>();
    join(&mut world, other).await;
    world.follow(MembersStep::Learning(Token(4))).await;
    world.raise().await;
    world.count(1).await;
    let has_caught_up = || world.engine(4).read_local(|state| state.value) == 1;
    eventually("node 4 has the log", has_caught_up).await;
    for _ in 0..20 {
        assert_eq!(world.step().await, MembersStep::Waiting(Token(4)));
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let obstacle = support(&world, 4).await.unwrap().obstacle(V2).unwrap();
    assert!(obstacle.contains("state machines"), "{obstacle}");
    assert_eq!(world.voters(1), [1, 2, 3]);
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_can_add_a_state_machine_while_the_cluster_is_at_level_1() {
    let dir = TempDir::new().unwrap();
    let stock = || Application::default().with::<Tally>();
    drop(open_files(&dir, 1, stock()).await.unwrap());
    drop(open_files(&dir, 1, stock().with::<Notes>()).await.unwrap());
    drop(open_files(&dir, 1, stock()).await.unwrap());
}

#[test]
fn a_state_machine_is_notified_of_each_level_that_an_entry_passes() {
    let mut state = program(FeatureLevel::V3).state;
    for (index, proposal) in (1..).zip([genesis(1 << 20).into(), Proposal::raise(FeatureLevel::V3)])
    {
        state
            .apply(index, &proposal.stamp::<Sink>(0).unwrap())
            .unwrap();
    }
    assert_eq!(state.get::<Sink>().events, [V2, FeatureLevel::V3].map(Some));
}
