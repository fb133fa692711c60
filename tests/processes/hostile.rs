//! Messages from unauthenticated senders and compromised nodes are rejected and counted, and have no effect.

use crate::support;
use crate::support::liar::Liar;
use crate::support::{World, eventually};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;
use synod_net::udp::{Udp, UdpSettings};
use synod_wire::message::{Heartbeat, Role, Voice};
use synod_wire::signed::{FrameSigner, Opener, Windows};
use synod_wire::{
    Anchor, Ballot, ClusterId, GroupKey, Hash, Incarnation, LogPosition, Message, SessionKey, Term,
    Token,
};

const SOON: Duration = Duration::from_secs(60);

/// A machine that stalls for less than twice so many seconds is no reason to elect, and whoever leads stays.
const PATIENT: [&str; 3] = ["--heartbeat-timeout", "5", "--no-preempt"];

/// Nodes 1 and 2 are real, and 2 leads; token 3 is the liar.
async fn two_and_a_liar() -> Result<(World, Liar)> {
    let mut world = World::new(3).await?;
    for id in [1, 2] {
        let args = &mut world.nodes[id as usize - 1].args;
        args.extend(PATIENT.map(str::to_owned));
        world.start(id)?;
        world.adopt(id).await?;
    }
    let liar = Liar::register(&world, 3).await?;
    // whoever was there first may lead first; then people ask for an election
    eventually(SOON, "node 2 leads", async || {
        let leader = world.leader(SOON).await?;
        if leader != 2 {
            let url = format!("http://127.0.0.1:{}/election", world.node(leader).http);
            support::client().post(url).send().await?;
        }
        ensure!(leader == 2, "node {leader} leads");
        Ok(())
    })
    .await?;
    // the others may have registered after it
    liar.book.follow(&world.chain.view().await?, &[]);
    world.admitted(&[1, 2], 3, SOON).await?;
    Ok((world, liar))
}

/// One world for all of them: each says which of its names is at fault. The last one leaves the liar with a log of its own.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hostile_messages_are_rejected_and_counted() -> Result<()> {
    let _turn = support::turn().await;
    let (world, mut liar) = two_and_a_liar().await?;
    let done = the_leaders_own_appends_are_refused_from_anybody_else(&world, &liar).await;
    done.context("the leader's own appends, from somebody else")?;
    let done = frames_of_strangers_and_replayed_ballots_have_no_effect(&world, &mut liar).await;
    done.context("frames of strangers, replayed ballots")?;
    let done =
        whoever_listens_to_the_network_reads_headers_and_members_read_the_rest(&world, &liar).await;
    done.context("whoever listens to the network")?;
    let done = a_forged_or_repeated_frame_moves_no_address(&world, &mut liar).await;
    done.context("a forged or repeated frame")?;
    let done =
        a_member_whose_log_is_another_one_is_named_and_the_others_go_on(&world, &mut liar).await;
    done.context("a member whose log is another one")?;
    let done =
        votes_and_appends_of_a_node_that_the_contract_did_not_elect_are_refused(&world, &liar)
            .await;
    done.context("votes and appends of a node that was not elected")
}

async fn counted(
    world: &World,
    node: u64,
    what: &str,
    reason: &str,
    more_than: u64,
) -> Result<u64> {
    eventually(
        SOON,
        &format!("{what}: {reason} counted at node {node}"),
        async || {
            let status = world.status(node).await?;
            let count = at(&status, what, reason);
            ensure!(
                count > more_than,
                "{what}: {}",
                status[what.split('/').next().unwrap()]
            );
            Ok(count)
        },
    )
    .await
}

fn at(status: &Value, what: &str, reason: &str) -> u64 {
    let table = what.split('/').fold(status, |value, key| &value[key]);
    table[reason].as_u64().unwrap_or(0)
}

/// Both honest nodes have refused something for this reason since then.
async fn refused_more(world: &World, before: &[Value; 2], reason: &str) -> Result<()> {
    for (id, before) in (1..).zip(before) {
        let status = world.status(id).await?;
        let count = |status: &Value| at(status, "gate_refusals", reason);
        let refusals = &status["gate_refusals"];
        ensure!(count(&status) > count(before), "node {id}: {refusals}");
    }
    Ok(())
}

/// A leader's, of this term, with a log that nobody has.
pub fn beat(term: u64) -> Message {
    Message::Heartbeat(Heartbeat {
        role: Role::Leader,
        muted: false,
        term: Term(term),
        position: LogPosition {
            raft_term: 99,
            index: 99,
        },
        committed: 99,
        applied: Anchor::default(),
        http: "127.0.0.1:1".to_owned(),
        unheard: Vec::new(),
    })
}

async fn frames_of_strangers_and_replayed_ballots_have_no_effect(
    world: &World,
    liar: &mut Liar,
) -> Result<()> {
    let leader = world.leader(SOON).await?;
    let term = world.chain.view().await?.term;
    let cluster = ClusterId::of(31_337, world.contract);
    let stranger = SessionKey::from_bytes(&[9; 32])?;

    let mut posing = FrameSigner::new(cluster, Token(1), Incarnation(1));
    // beyond every number that node 1 has used, or the cheaper check for replays would refuse first
    for _ in 0..3_000 {
        posing.sign(&stranger, None, &beat(0));
    }
    liar.send(
        world,
        leader,
        &posing.sign(&stranger, None, &beat(term.0 + 5)),
    )?;
    counted(world, leader, "frames/refused", "signature", 0).await?;
    let mut nobody = FrameSigner::new(cluster, Token(77), Incarnation(1));
    liar.send(
        world,
        leader,
        &nobody.sign(&stranger, None, &beat(term.0 + 5)),
    )?;
    counted(world, leader, "frames/refused", "unknown sender", 0).await?;
    liar.throw(
        world,
        leader,
        br#"{"message_type":"COORDINATOR","sender_id":88}"#,
    )?;
    counted(world, leader, "frames/refused", "not a frame", 0).await?;
    // genuine, but readable; and sealed by somebody whose guest agent serves another app
    let open = liar.frame(None, &beat(term.0));
    liar.throw(world, leader, &open)?;
    counted(world, leader, "frames/refused", "readable", 0).await?;
    let elsewhere = GroupKey::new(cluster, &[9; 32]).of(Token(3), &liar.identity.session.public());
    liar.throw(world, leader, &elsewhere.encrypt(&open))?;
    counted(world, leader, "frames/refused", "seal", 0).await?;

    // a genuine ballot of a registered member, and its recording
    let ballot = Ballot {
        term: term_after(term),
        candidate: Token(leader),
        incarnation: Incarnation(1),
        anchor: Anchor::default(),
        deadline: 1,
    };
    let message = Message::Ballot {
        ballot,
        signature: [1; 64],
        voice: Voice::Full,
    };
    let frame = liar.frame(Some(Token(leader)), &message);
    // those of its own election
    let before = world.status(leader).await?;
    let received = at(&before, "frames/received", "BALLOT");
    let replayed = at(&before, "frames/refused", "replayed");
    liar.send(world, leader, &frame)?;
    let received = counted(world, leader, "frames/received", "BALLOT", received).await?;
    for _ in 0..20 {
        liar.send(world, leader, &frame)?;
    }
    counted(world, leader, "frames/refused", "replayed", replayed + 19).await?;
    let status = world.status(leader).await?;
    assert_eq!(
        at(&status, "frames/received", "BALLOT"),
        received,
        "a replay is not read"
    );
    assert_eq!(world.chain.view().await?.term, term, "and elects nobody");
    world.add(leader).await?;
    Ok(())
}

async fn whoever_listens_to_the_network_reads_headers_and_members_read_the_rest(
    world: &World,
    liar: &Liar,
) -> Result<()> {
    let leader = world.leader(SOON).await?;
    let network = Udp::bind(UdpSettings {
        group: liar.config.group,
        interface: liar.config.interface,
        unicast: SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0),
    })?;
    let mut heard = network.receive();
    // every heartbeat says where its sender's API is
    let reported = format!("127.0.0.1:{}", world.node(leader).http);
    let says = |bytes: &[u8]| {
        bytes
            .windows(reported.len())
            .any(|part| part == reported.as_bytes())
    };
    let member = Opener {
        cluster: liar.config.cluster(),
        me: Token(3),
    };
    for _ in 0..500 {
        let datagram = tokio::time::timeout(SOON, heard.recv()).await?;
        let bytes = datagram.context("the socket is open")?.bytes;
        ensure!(bytes.starts_with(b"SYND\x01\x01"), "not sealed: {bytes:?}");
        ensure!(!says(&bytes), "everybody can read {bytes:?}");
        let (group, windows) = (&liar.identity.group, Windows::default());
        let frame = member.decrypt(&bytes, group, liar.book.as_ref(), &windows)?;
        if says(&frame) {
            return Ok(());
        }
    }
    anyhow::bail!("expected a heartbeat of node {leader} among 500 datagrams, found none")
}

async fn a_member_whose_log_is_another_one_is_named_and_the_others_go_on(
    world: &World,
    liar: &mut Liar,
) -> Result<()> {
    let leader = world.leader(SOON).await?;
    let last = world.add(leader).await?;
    let term = world.chain.view().await?.term;
    eventually(SOON, "the leader has seen it", async || {
        let log = world.status(leader).await?["log"].clone();
        let Message::Heartbeat(mut reported) = beat(term.0) else {
            anyhow::bail!("a heartbeat");
        };
        reported.applied = Anchor {
            index: log["applied"].as_u64().context("applied")?,
            root: Hash([9; 32]),
        };
        let frame = liar.frame(None, &Message::Heartbeat(reported));
        liar.send(world, leader, &frame)?;
        let told = std::fs::read_to_string(&world.node(leader).log)?;
        ensure!(told.contains("the log of node 3 differs"));
        Ok(())
    })
    .await?;
    assert_eq!(world.add(leader).await?, last + 1);
    eventually(SOON, "the honest ones have one log", async || {
        let (one, two) = (world.status(1).await?, world.status(2).await?);
        let (one, two) = (&one["log"], &two["log"]);
        ensure!(
            one["applied"] == two["applied"] && one["root"] == two["root"],
            "{one} {two}"
        );
        Ok(())
    })
    .await
}

/// Who is to read a frame; its header is readable in a datagram too.
fn addressee(frame: &[u8]) -> Result<Token> {
    let to = frame.get(56..64).context("a header")?;
    Ok(Token(u64::from_be_bytes(to.try_into()?)))
}

async fn a_forged_or_repeated_frame_moves_no_address(world: &World, liar: &mut Liar) -> Result<()> {
    let leader = world.leader(SOON).await?;
    let term = world.chain.view().await?.term;
    // its own address is known: what is for token 3 alone comes here
    let own = liar.frame(None, &beat(term.0));
    liar.send(world, leader, &own)?;
    // in the name of node 1, from here: signed by a stranger, and its own words said again
    let cluster = ClusterId::of(31_337, world.contract);
    let stranger = SessionKey::from_bytes(&[9; 32])?;
    let mut posing = FrameSigner::new(cluster, Token(1), Incarnation(1));
    for _ in 0..3_000 {
        posing.sign(&stranger, None, &beat(0));
    }
    let forged = posing.sign(&stranger, None, &beat(term.0));
    let network = Udp::bind(UdpSettings {
        group: liar.config.group,
        interface: liar.config.interface,
        unicast: SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0),
    })?;
    let mut heard = network.receive();
    let before = world.status(leader).await?;
    for _ in 0..20 {
        liar.send(world, leader, &forged)?;
        let reported = loop {
            let datagram = tokio::time::timeout(SOON, heard.recv()).await?;
            let bytes = datagram.context("the socket is open")?.bytes;
            if bytes.get(40..48) == Some(&1_u64.to_be_bytes()[..]) {
                break bytes;
            }
        };
        liar.throw(world, leader, &reported)?;
    }
    let refused = |reason| at(&before, "frames/refused", reason);
    let (signed, replayed) = (refused("signature"), refused("replayed"));
    counted(world, leader, "frames/refused", "signature", signed + 19).await?;
    counted(world, leader, "frames/refused", "replayed", replayed + 10).await?;
    liar.socket.set_nonblocking(true)?;
    let mut buffer = [0; 2_000];
    while liar.socket.recv(&mut buffer).is_ok() {}
    // an election asks each member by its address
    let url = format!("http://127.0.0.1:{}/election", world.node(leader).http);
    eventually(SOON, "a leader hears a call now and then", async || {
        support::client().post(&url).send().await?;
        ensure!(world.chain.view().await?.term > term);
        Ok(())
    })
    .await?;
    world.leader_after(term, SOON).await?;
    let mut came = Vec::new();
    while let Ok(len) = liar.socket.recv(&mut buffer) {
        came.push(addressee(&buffer[..len])?);
    }
    ensure!(
        came.contains(&Token(3)),
        "it hears what is for itself: {came:?}"
    );
    ensure!(
        !came.contains(&Token(1)),
        "and nothing for node 1: {came:?}"
    );
    Ok(())
}

fn term_after(term: Term) -> Term {
    Term(term.0 + 1)
}

async fn votes_and_appends_of_a_node_that_the_contract_did_not_elect_are_refused(
    world: &World,
    liar: &Liar,
) -> Result<()> {
    let leader = world.leader(SOON).await?;
    let last = world.add(leader).await?;
    let term = world.chain.view().await?.term;
    let before = [world.status(1).await?, world.status(2).await?];
    // over a genuine link, with a genuine session, naming the true term
    liar.usurp(term);
    liar.log.bootstrap(&[Token(1), Token(2), Token(3)]).await?;
    eventually(SOON, "both gates refused and counted it", async || {
        liar.log.campaign().await?;
        refused_more(world, &before, "not_elected").await
    })
    .await?;
    // and one that names a later term than there is
    liar.usurp(Term(term.0 + 7));
    eventually(SOON, "a term that nobody was elected for", async || {
        liar.log.campaign().await?;
        refused_more(world, &before, "behind").await
    })
    .await?;
    assert_eq!(world.leader(SOON).await?, leader);
    assert_eq!(world.add(leader).await?, last + 1);
    assert_eq!(world.chain.view().await?.term, term);
    Ok(())
}

async fn the_leaders_own_appends_are_refused_from_anybody_else(
    world: &World,
    liar: &Liar,
) -> Result<()> {
    let leader = world.leader(SOON).await?;
    let last = world.add(leader).await?;
    eventually(SOON, "node 1 has applied it", async || {
        let counter = world.get(1, "/counter").await?;
        ensure!(counter["value"] == last, "{counter}");
        Ok(())
    })
    .await?;
    // what came before may be of an earlier term
    liar.door.heard.lock().expect("not poisoned").clear();
    let before = world.get(1, "/counter").await?;
    let refused = at(&world.status(1).await?, "gate_refusals", "not_elected");
    // The leader's newest request is not always an append, and the others have their own refusals.
    eventually(SOON, "a replayed append is refused", async || {
        let newest = liar.door.heard.lock().expect("not poisoned").pop();
        let request = newest.context("nothing heard yet")?;
        let answer = liar.links.call(Token(1), request, SOON).await?;
        let reported = String::from_utf8_lossy(&answer).into_owned();
        ensure!(
            reported.contains("not_elected"),
            "the answer is: {reported}"
        );
        Ok(())
    })
    .await?;
    counted(world, 1, "gate_refusals", "not_elected", refused).await?;
    assert_eq!(world.get(1, "/counter").await?["value"], before["value"]);
    assert_eq!(world.leader(SOON).await?, leader);
    Ok(())
}
