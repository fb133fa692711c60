//! A transcript has commands, `----`, and the expected output. `check` runs one. With `STORIES=write` it records the
//! actual output instead, for review.
#![allow(clippy::disallowed_methods)] // reads the transcripts that it is asked to check

use crate::contract::DOMAIN;
use crate::notices::list;
use crate::world::{Bugs, World, pair};
use std::path::PathBuf;
use synod_election::{Event, RollbackTolerance, Stall};
use synod_wire::ballot::Ballot;
use synod_wire::message::Cold;
use synod_wire::{Certificate, LogPosition, Message, Token};

/// Notices that a transcript omits after the `cluster` command.
const ROUTINE: [&str; 11] = [
    ": hears ",
    ": suspects ",
    " failed",
    ": killed",
    ": registers",
    ": refuses ",
    ": the leader is gone",
    ": candidate for",
    ": synchronized",
    ": coordinator",
    ": cold start: ",
];

pub fn check(name: &str) -> World {
    check_with(name, Bugs::default())
}

pub fn check_with(name: &str, bugs: Bugs) -> World {
    let path: PathBuf = [env!("CARGO_MANIFEST_DIR"), "testdata", name]
        .iter()
        .collect();
    let text = std::fs::read_to_string(&path).unwrap_or_else(|why| panic!("{name}: {why}"));
    let mut world = World::new(3, 1);
    world.bugs = bugs;
    let mut seen = String::new();
    for block in text.split("\n\n").filter(|b| !b.trim().is_empty()) {
        let commands = block.split("\n----").next().unwrap_or_default();
        seen += commands.trim_end();
        seen.push('\n');
        let shown = run(&mut world, commands);
        if !commands.lines().all(|l| l.starts_with('#')) {
            seen += "----\n";
            seen += &shown;
        }
        seen.push('\n');
    }
    let seen = seen.trim_end().to_owned() + "\n";
    if std::env::var_os("STORIES").is_some_and(|v| v == "write") && bugs.is_none() {
        std::fs::write(&path, &seen).unwrap();
    } else if bugs.is_none() {
        assert_eq!(
            seen, text,
            "{name}: the story went otherwise; left = now, right = written"
        );
    }
    world
}

/// Runs the commands of one block, and returns the output without repetitions.
fn run(world: &mut World, commands: &str) -> String {
    let from = world.trace.len();
    let mut shown: Vec<String> = Vec::new();
    for command in commands
        .lines()
        .filter(|l| !l.starts_with('#'))
        .flat_map(|l| l.split(';'))
    {
        if let Some(answer) = obey(world, command.trim()) {
            world.note(answer);
        }
    }
    for line in &world.trace[from..] {
        let text = line[7..].to_owned();
        let routine = world.brief && ROUTINE.iter().any(|words| text.contains(words));
        if !routine && !shown.contains(&text) {
            shown.push(text);
        }
    }
    shown.iter().map(|line| line.clone() + "\n").collect()
}

fn obey(world: &mut World, command: &str) -> Option<String> {
    let words: Vec<&str> = command.split_whitespace().collect();
    let (verb, rest) = words.split_first()?;
    let numbers: Vec<u64> = rest.iter().filter_map(|w| w.parse().ok()).collect();
    let tokens: Vec<Token> = numbers.iter().copied().map(Token).collect();
    match *verb {
        "nodes" => *world = World::new(numbers[0], 1),
        "start" => tokens.iter().for_each(|t| world.start(*t)),
        "kill" => tokens.iter().for_each(|t| world.kill(*t)),
        "restart" => tokens.iter().for_each(|t| {
            world.kill(*t);
            world.start(*t);
        }),
        "wipe" => tokens
            .iter()
            .for_each(|t| world.node(*t).engine.disk = Default::default()),
        "backup" => tokens.iter().for_each(|t| {
            let disk = world.node(*t).engine.disk.clone();
            world.node(*t).backup = disk;
        }),
        "older-disk" => tokens.iter().for_each(|t| {
            let disk = world.node(*t).backup.clone();
            world.node(*t).engine.disk = disk;
        }),
        "advance" => world.advance(numbers[0]),
        "until-settled" => return Some(settle(world, numbers[0])),
        "pause" => tokens.iter().for_each(|t| world.node(*t).paused = true),
        "resume" => tokens.iter().for_each(|t| world.node(*t).paused = false),
        "hang" => tokens.iter().for_each(|t| world.node(*t).hung = true),
        "rpc" => world
            .nodes
            .values_mut()
            .for_each(|n| n.rpc_down = rest[0] == "down"),
        "no-gas" => tokens.iter().for_each(|t| world.node(*t).broke = true),
        "gas" => tokens.iter().for_each(|t| world.node(*t).broke = false),
        "reorganise" => reorganise(world, &tokens),
        "rpc-down" => tokens.iter().for_each(|t| world.node(*t).rpc_down = true),
        "rpc-up" => tokens.iter().for_each(|t| world.node(*t).rpc_down = false),
        "write" => (0..numbers[0]).for_each(|_| assert!(world.write(), "somebody is in office")),
        "recover" => tokens.iter().for_each(|t| recover(world, *t)),
        "call" => tokens
            .iter()
            .for_each(|t| world.tell(*t, Event::CallElection)),
        "add" => tokens.iter().for_each(|t| {
            assert_eq!(world.add(), *t, "tokens are given in order");
            world.start(*t);
        }),
        "say-hand-over" => say_hand_over(world, tokens[0], numbers[1], tokens[2]),
        "say-ok" => say_ok(world, tokens[0], numbers[1]),
        "say-call" => say_call(world, tokens[0], tokens[1]),
        "write-often" => (0..numbers[0] / 10).for_each(|_| {
            world.write();
            world.advance(10);
        }),
        "leave" => leave(world, tokens[0]),
        "expire-in" => world.contract.expire_in(world.now, numbers[0]),
        "vote-out" => world.contract.vote_out(world.now),
        "cut" | "cut-udp" | "cut-links" => cut(world, verb, &tokens),
        "heal" => world.network.heal(),
        "loss" => world.network.loss_percent = numbers[0],
        "ask-ballot" => ask_ballot(world, tokens[0], tokens[1], numbers[2], numbers[3]),
        "replay-join-response" => replay(world, tokens[0]),
        "show" => return Some(show(world)),
        other => return obey_gray(world, other, rest, &tokens),
    }
    None
}

/// Commands for gray failures, and for what clients and operators see of them.
fn obey_gray(world: &mut World, verb: &str, words: &[&str], tokens: &[Token]) -> Option<String> {
    match verb {
        "cluster" => start_cluster(world, tokens[0].0, words[2]),
        "hang-fsync" => world.node(tokens[0]).engine.hang_fsync(),
        "hang-apply" => world.node(tokens[0]).engine.hang_apply(),
        "thaw" => world.node(tokens[0]).engine.hang = None,
        "compact" => tokens.iter().for_each(|t| world.node(*t).engine.compact()),
        "deactivate" => world.deactivate(tokens[0]),
        "one-way" => world.network.one_way.extend([(tokens[0], tokens[1])]),
        "bump-raft-term" => world.node(tokens[0]).engine.disk.raft_term += 1,
        "until-voter" => until_voter(world, tokens[0]),
        "load" => return Some(load(world, tokens[0].0)),
        "stalls" => note_stalls(world),
        other => panic!("unknown command {other}"),
    }
    None
}

/// `cluster N tolerance T`: a running cluster that node N leads. The transcript omits its bootstrap.
fn start_cluster(world: &mut World, size: u64, tolerance: &str) {
    *world = World::new(size, 1);
    world.tolerance = match tolerance {
        "all" => RollbackTolerance::All,
        disks => RollbackTolerance::Disks(disks.parse().unwrap()),
    };
    world.tokens().into_iter().for_each(|t| world.start(t));
    world.advance(4_000);
    assert!(world.is_settled() && world.is_leading() == Some(Token(size)));
    world.trace.clear();
    world.brief = true;
}

/// Stops as soon as the leader has added the node to the log's voters, before it gets a seat.
fn until_voter(world: &mut World, token: Token) {
    let (leader, end) = (world.is_leading().expect("a leader"), world.now + 5_000);
    while !world.nodes[&leader].engine.disk.voters().0.contains(&token) {
        assert!(world.now < end, "{}", history(world));
        world.advance(10);
    }
}

/// A client writes twice a second for this long. Reports whether the last write was acknowledged.
fn load(world: &mut World, ms: u64) -> String {
    let before = world.clients.acknowledged;
    for _ in 0..ms / 500 {
        world.write();
        world.advance(500);
    }
    let outcome = if world.now - world.clients.acknowledged_at < 500 {
        "writes are acknowledged"
    } else if world.clients.acknowledged > before {
        "writes have stopped"
    } else {
        "no write is acknowledged"
    };
    format!("= {outcome}")
}

/// The `Debug` form, with bare node numbers.
fn describe(stall: &Stall) -> String {
    format!("{stall:?}").replace("Token(", "").replace(')', "")
}

fn note_stalls(world: &mut World) {
    for token in world.tokens() {
        if let Some(cluster) = &world.nodes[&token].cluster {
            let stall = cluster.stall().map(|stall| describe(&stall));
            let stall = stall.unwrap_or_else(|| "no stall".to_owned());
            world.note(format!("= {token}: {stall}"));
        }
    }
}

fn settle(world: &mut World, within: u64) -> String {
    let end = world.now + within;
    while world.now < end && !world.is_settled() {
        world.advance(10);
    }
    let leader = world
        .is_leading()
        .map_or("nobody".to_owned(), |t| t.to_string());
    let settled = if world.is_settled() {
        "settled"
    } else {
        "NOT SETTLED"
    };
    format!("{settled} within {within} ms: {leader} leads")
}

/// The owner accepts the loss. From now on, the checker ignores entries that no disk holds.
fn recover(world: &mut World, token: Token) {
    let left = world.nodes.values().map(|n| n.engine.disk.log.len());
    let left = left.max().unwrap_or(0);
    world.judge.truth.truncate(left);
    let cluster = world.node(token).cluster.as_mut().expect("it runs");
    let notices = match cluster.accept_loss() {
        true => "its owner accepts what is lost",
        false => "nothing to accept",
    };
    world.note(format!("{token}: {notices}"));
}

/// Cuts the first token off from each of the others.
fn cut(world: &mut World, verb: &str, tokens: &[Token]) {
    for other in &tokens[1..] {
        let between = pair(tokens[0], *other);
        if verb != "cut-links" {
            world.network.udp_cut.insert(between);
        }
        if verb != "cut-udp" {
            world.network.links_cut.insert(between);
        }
    }
}

/// Undoes the last election. If tokens are given, the first wins that term instead, with the others' ballots.
fn reorganise(world: &mut World, tokens: &[Token]) {
    let now = world.now;
    let term = world.contract.take_back_election(now);
    world.judge.take_back(term);
    let Some((candidate, signers)) = tokens.split_first() else {
        return;
    };
    let view = world.contract.read(now);
    let ballot = Ballot {
        term,
        candidate: *candidate,
        incarnation: world.nodes[candidate].incarnation,
        anchor: view.anchor,
        deadline: view.block.time + 15,
    };
    let sign = |token: &Token| DOMAIN.sign(&world.nodes[token].session, *token, &ballot);
    let signatures = signers.iter().map(sign).collect();
    let certificate = Certificate { ballot, signatures };
    world.submit(*candidate, world.nodes[candidate].incarnation, &certificate);
}

/// A compromised member sends HAND_OVER.
fn say_hand_over(world: &mut World, from: Token, term: u64, to: Token) {
    let term = synod_wire::Term(term);
    world.send(from, None, &Message::HandOver { term, to });
    world.advance(10);
}

/// A compromised member calls for elections, twenty times a second for ten seconds.
fn say_call(world: &mut World, from: Token, leader: Token) {
    for _ in 0..200 {
        let term = synod_wire::Term(world.contract.view.term.0 + 1);
        world.send(from, Some(leader), &Message::CallElection { term });
        world.advance(50);
    }
}

/// A member sends OK to all others, twenty times a second.
fn say_ok(world: &mut World, from: Token, ms: u64) {
    for _ in 0..ms / 50 {
        let term = synod_wire::Term(world.contract.view.term.0 + 1);
        let position = LogPosition {
            raft_term: 99,
            index: 99,
        };
        world.send(from, None, &Message::Ok { term, position });
        world.advance(50);
    }
}

fn leave(world: &mut World, token: Token) {
    let frame = world.sign(token, &Message::Leave);
    for to in world.all_but(token) {
        world.deliver(5, to, frame.clone());
    }
    world.advance(10);
    world.kill(token);
}

/// A compromised member asks for a ballot with a deadline and an index of its choice.
fn ask_ballot(world: &mut World, from: Token, to: Token, deadline_s: u64, index: u64) {
    let view = world.contract.read(world.now);
    let ballot = Ballot {
        term: synod_wire::Term(view.term.0 + 1),
        candidate: from,
        incarnation: world.nodes[&from].incarnation,
        anchor: view.anchor,
        deadline: view.block.time + deadline_s,
    };
    let position = LogPosition {
        raft_term: 99,
        index,
    };
    let message = Message::BallotRequest {
        ballot,
        position,
        cold_start: Cold::No,
    };
    let frame = world.sign(from, &message);
    world.deliver(1, to, frame);
    world.advance(10);
}

/// The last JOIN_RESPONSE that this token was ever sent, as its host recorded it.
fn replay(world: &mut World, token: Token) {
    let frame = world.last_join_response[&token].clone();
    world.deliver(1, token, frame);
    world.advance(10);
}

pub fn show(world: &World) -> String {
    let node = |(token, node): (&Token, &crate::world::Node)| match &node.cluster {
        None => format!("{token} is down"),
        Some(c) => {
            let role = if c.is_leading() {
                "in office"
            } else {
                "follows"
            };
            let leader = c.leader().map_or("nobody".to_owned(), |l| l.to_string());
            let mute = if c.mute().may_speak() { "" } else { ", muted" };
            let (term, len) = (c.highest_term(), node.engine.disk.committed);
            format!("{token} {role}, term {term} led by {leader}, {len} committed{mute}")
        }
    };
    let lines: Vec<String> = world.nodes.iter().map(node).collect();
    format!("= {}", lines.join("; "))
}

impl Bugs {
    fn is_none(self) -> bool {
        self == Self::default()
    }
}

/// The trace, for failure messages.
pub fn history(world: &World) -> String {
    let gone = |c: &synod_election::Cluster| c.leader_gone();
    let doubters: Vec<Token> = world
        .nodes
        .iter()
        .filter(|(_, n)| n.cluster.as_ref().is_some_and(gone))
        .map(|(token, _)| *token)
        .collect();
    format!(
        "{}\n{}\nthe leader is gone for {}\nviolations: {:?}",
        world.trace.join("\n"),
        show(world),
        list(&doubters),
        world.judge.violations
    )
}
