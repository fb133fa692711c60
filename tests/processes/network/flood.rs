//! A flood of hostile datagrams is refused and counted, and never answered. `SYNOD_FLOOD` sets their number.
//!
//! The sender has the group secret, as a compromised node would, so its datagrams decrypt and cost a signature check.

use crate::hostile::beat;
use crate::support::liar::Liar;
use crate::support::{World, client, eventually, turn_alone};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use synod_wire::message::Join;
use synod_wire::signed::FrameSigner;
use synod_wire::{ClusterId, Incarnation, LogPosition, Message, SessionKey, Term, Token};

const SOON: Duration = Duration::from_secs(25);
/// Share of one processor that the flooder takes.
const SHARE: f64 = 0.2;
const BATCH: usize = 64;
/// Most readings of the API's latency before the flood; at least as many come during it.
const READINGS: usize = 2_000;

/// Every kind of datagram, over and over.
struct Hostile {
    random: Vec<u8>,
    genuine: Vec<u8>,
    spoofed: Vec<Vec<u8>>,
    state: u64,
    sent: usize,
}

impl Hostile {
    /// `genuine` was sent before, so it is a replay; `spoofed` has the names of members and the signatures of a stranger.
    fn new(genuine: Vec<u8>, spoofed: Vec<Vec<u8>>) -> Self {
        Self {
            random: vec![0; 1_400],
            genuine,
            spoofed,
            state: 0x9e37_79b9_7f4a_7c15,
            sent: 0,
        }
    }

    fn rng(&mut self) -> u64 {
        // xorshift64: the same flood each time
        self.state ^= self.state << 13;
        self.state ^= self.state >> 7;
        self.state ^= self.state << 17;
        self.state
    }

    fn next(&mut self) -> Vec<u8> {
        self.sent += 1;
        let rng = self.rng();
        match self.sent % 5 {
            0 => {
                self.random
                    .iter_mut()
                    .zip(rng.to_le_bytes().iter().cycle())
                    .for_each(|(to, from)| *to = to.wrapping_add(*from));
                self.random[..1 + rng as usize % 1_200].to_vec()
            }
            1 => {
                let mut mutated = self.genuine.clone();
                let at = rng as usize % mutated.len();
                mutated[at] ^= 1 + (rng >> 32) as u8 % 255;
                mutated
            }
            2 => self.genuine.clone(),
            3 => self.spoofed[rng as usize % self.spoofed.len()].clone(),
            _ => vec![b'S'; 1_201 + rng as usize % 199],
        }
    }
}

/// To a member's JOIN every node has an answer, and it is longer.
fn join() -> Message {
    Message::Join(Join {
        nonce: [3; 16],
        http: "127.0.0.1:1".to_owned(),
        held: LogPosition::default(),
    })
}

/// Frames in the names of both members, with numbers far ahead of any window; most are questions.
fn spoofed(world: &World, term: Term) -> Result<Vec<Vec<u8>>> {
    let cluster = ClusterId::of(31_337, world.contract);
    let stranger = SessionKey::from_bytes(&[9; 32])?;
    let (next, position) = (Term(term.0 + 1), LogPosition::default());
    let election = Message::Election {
        term: next,
        position,
    };
    let mut all = Vec::new();
    for token in [1, 2] {
        for message in [&beat(term.0), &join(), &election] {
            let mut frame_signer = FrameSigner::new(cluster, Token(token), Incarnation(1));
            let mut frame = frame_signer.sign(&stranger, None, message);
            for sequence in 1_000_000_u64..1_000_050 {
                // the signature is wrong whatever the number is
                frame
                    .get_mut(64..72)
                    .context("a header")?
                    .copy_from_slice(&sequence.to_be_bytes());
                all.push(frame.clone());
            }
        }
    }
    Ok(all)
}

/// Frames that a node has sent, whoever got them: without heartbeats those are its answers and little else.
fn answers(status: &Value) -> u64 {
    let sent = status["frames"]["sent"].as_object();
    let sent = sent.into_iter().flatten();
    sent.filter(|(kind, _)| *kind != "HEARTBEAT")
        .filter_map(|(_, count)| count.as_u64())
        .sum()
}

/// It leads in the same term, and has answered nothing: a fifth of so many datagrams were repeated questions, and most of another fifth forged ones.
async fn is_unmoved(world: &World, leader: u64, before: &Value, datagrams: usize) -> Result<()> {
    let now = world.status(leader).await?;
    let answered = answers(&now) - answers(before);
    ensure!(answered < datagrams as u64 / 100, "{answered} answers");
    let (was, is) = (&before["term"], &now["term"]);
    let term = world.chain.view().await?.term.0;
    ensure!(was == is && *is == term, "the leader changed: {was}, {is}");
    Ok(())
}

fn refused(status: &Value) -> u64 {
    let reasons = status["frames"]["refused"].as_object();
    reasons
        .into_iter()
        .flatten()
        .filter_map(|(_, count)| count.as_u64())
        .sum()
}

/// Datagrams that the kernel dropped for this port, because nobody read them in time.
fn dropped_by_kernel(port: u16) -> Result<u64> {
    let wanted = format!(":{port:04X}");
    let table = std::fs::read_to_string("/proc/net/udp")?;
    let lines = table.lines().filter(|line| {
        line.split_whitespace()
            .nth(1)
            .is_some_and(|local| local.ends_with(&wanted))
    });
    Ok(lines
        .filter_map(|line| line.split_whitespace().last()?.parse::<u64>().ok())
        .sum())
}

/// Datagrams that found the node's own queue full.
async fn dropped_by_node(world: &World, node: u64) -> Result<u64> {
    let url = format!("http://127.0.0.1:{}/metrics", world.node(node).http);
    let text = client().get(url).send().await?.text().await?;
    let line = text
        .lines()
        .find(|line| line.starts_with("synod_datagrams_dropped_total"));
    Ok(line
        .and_then(|line| line.split_whitespace().last())
        .context("the metric")?
        .parse()?)
}

fn resident_kb(pid: u32) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find(|line| line.starts_with("VmRSS:"));
    Ok(line
        .and_then(|line| line.split_whitespace().nth(1))
        .context("VmRSS")?
        .parse()?)
}

/// Latencies of `GET /counter`, one after the other, in milliseconds, until there are enough and `done` says so.
async fn readings(
    world: &World,
    node: u64,
    least: usize,
    done: impl Fn() -> bool,
) -> Result<Vec<f64>> {
    let (client, url) = (
        client(),
        format!("http://127.0.0.1:{}/counter", world.node(node).http),
    );
    let mut all = Vec::new();
    while all.len() < least || !done() {
        let asked = Instant::now();
        let answer = client.get(&url).send().await?;
        ensure!(answer.status() == 200, "{}", answer.status());
        answer.bytes().await?;
        all.push(asked.elapsed().as_secs_f64() * 1_000.0);
    }
    all.sort_by(f64::total_cmp);
    Ok(all)
}

fn p99(sorted: &[f64]) -> f64 {
    sorted
        .get(sorted.len() * 99 / 100)
        .copied()
        .unwrap_or(f64::NAN)
}

/// Sends them all; the thread rests as long as its share of the processor wants.
fn flood(
    socket: &std::net::UdpSocket,
    port: u16,
    mut hostile: Hostile,
    count: usize,
) -> Result<u64> {
    let mut bytes = 0;
    while hostile.sent < count {
        let began = Instant::now();
        for _ in 0..BATCH.min(count - hostile.sent) {
            bytes += socket.send_to(&hostile.next(), ("127.0.0.1", port))? as u64;
        }
        std::thread::sleep(began.elapsed().mul_f64(1.0 / SHARE - 1.0));
    }
    Ok(bytes)
}

/// Without a rest: one port causes so many verifications and no more (`src/node/peers/packet_filter/budgets.rs`). What is here has no signature at all, so
/// that even a slow machine finds enough of them soon.
async fn hurry(
    world: &World,
    node: u64,
    socket: &std::net::UdpSocket,
    datagrams: &[Vec<u8>],
) -> Result<()> {
    let to = ("127.0.0.1", world.node(node).udp);
    eventually(SOON, "a port has no more to spend", async || {
        for some in datagrams.chunks(BATCH).cycle().take(16) {
            for datagram in some {
                socket.send_to(datagram, to)?;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let reasons = world.status(node).await?["frames"]["refused"].clone();
        ensure!(reasons["too many"].as_u64() > Some(0), "{reasons}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = ".ci/release soak"]
async fn a_flood_of_hostile_datagrams_is_refused_counted_and_never_answered() -> Result<()> {
    let _turn = turn_alone().await;
    let count = std::env::var("SYNOD_FLOOD").map_or(10_000, |n| n.parse().expect("a number"));
    // a machine that stalls for a moment is no flood; whoever sends many wants the figures of the profile
    let patience = if count > 10_000 { "0.4" } else { "2" };
    let mut world = World::new(3).await?;
    for id in [1, 2] {
        let node = &mut world.nodes[id as usize - 1];
        let options = ["--http-rate", "100000", "--no-preempt"];
        let options = [&options[..], &["--heartbeat-timeout", patience]].concat();
        node.args.extend(options.into_iter().map(str::to_owned));
        world.start(id)?;
        world.adopt(id).await?;
    }
    let mut liar = Liar::register(&world, 3).await?;
    let leader = world.leader(SOON).await?;
    liar.book.follow(&world.chain.view().await?, &[]);
    world.admitted(&[1, 2], 3, SOON).await?;
    let term = world.chain.view().await?.term;
    let genuine = liar.frame(None, &join());
    let genuine = liar.datagram(&genuine)?;
    liar.throw(&world, leader, &genuine)?;
    let mut frames = spoofed(&world, term)?;
    let sealed = |frames: &[Vec<u8>]| -> Result<Vec<_>> {
        frames.iter().map(|frame| liar.datagram(frame)).collect()
    };
    let hostile = Hostile::new(genuine, sealed(&frames)?);
    for frame in &mut frames {
        let signature = frame.len() - 64;
        frame[signature..].fill(0);
    }
    let unsigned = sealed(&frames)?;

    let (port, pid) = (
        world.node(leader).udp,
        world.pid(leader).context("it runs")?,
    );
    // few datagrams want few readings
    let least = READINGS.min(count / 50);
    let quiet = readings(&world, leader, least, || true).await?;
    let (before, memory) = (world.status(leader).await?, resident_kb(pid)?);
    let dropped_before = dropped_by_node(&world, leader).await? + dropped_by_kernel(port)?;
    let stranger = std::net::UdpSocket::bind("127.0.0.1:0")?;
    let sender = stranger.try_clone()?;
    let flooder = tokio::task::spawn_blocking(move || flood(&sender, port, hostile, count));
    let began = Instant::now();
    let busy = readings(&world, leader, least, || flooder.is_finished()).await?;
    let bytes_in = flooder.await??;
    let seconds = began.elapsed().as_secs_f64();

    let accounted = eventually(SOON, "every datagram is accounted for", async || {
        let now = world.status(leader).await?;
        let refused = refused(&now) - refused(&before);
        let queue = dropped_by_node(&world, leader).await?;
        let kernel = dropped_by_kernel(port)?;
        ensure!(refused + queue + kernel >= count as u64 + dropped_before, "{refused} + {queue} + {kernel} of {count}");
        Ok(json!({ "refused": refused, "queue full": queue, "kernel": kernel, "reasons": now["frames"]["refused"] }))
    })
    .await?;
    is_unmoved(&world, leader, &before, count).await?;
    ensure!(world.increment(leader).await?.0 == 200);
    let told = json!({
        "datagrams": count, "bytes_in": bytes_in, "seconds": seconds, "accounted": accounted,
        "p99_before_ms": p99(&quiet), "p99_during_ms": p99(&busy),
        "readings": [quiet.len(), busy.len()],
        "resident_kb": [memory, resident_kb(pid)?],
    });
    eprintln!("flood figures {told}");

    hurry(&world, leader, &stranger, &unsigned).await?;
    let leader = world.leader(SOON).await?;
    ensure!(world.increment(leader).await?.0 == 200, "it goes on");
    stranger.set_nonblocking(true)?;
    let answered = stranger.recv(&mut [0; 2_000]).is_ok();
    ensure!(!answered, "a stranger was answered");
    Ok(())
}
