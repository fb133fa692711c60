//! A healthy cluster sends only heartbeats, pays for no transaction, and keeps its leader.

use crate::world::{World, pair};
use std::collections::BTreeSet;
use synod_wire::Token;
use synod_wire::message::Kind;

#[test]
fn a_healthy_cluster_sends_only_heartbeats_and_keeps_its_leader() {
    let mut world = World::new(3, 1);
    for token in world.tokens() {
        world.start(token);
    }
    world.advance(3_000);
    // A node whose candidacy failed is the most likely to keep trying.
    for other in world.all_but(Token(1)) {
        world.network.udp_cut.insert(pair(Token(1), other));
        world.network.links_cut.insert(pair(Token(1), other));
    }
    world.advance(5_000);
    world.network.udp_cut.clear();
    world.network.links_cut.clear();
    world.advance(2_000);
    assert!(world.is_settled());
    let elections = world.contract.elections.clone();
    world.signed_frames.clear();
    world.advance(60_000);
    let notices: BTreeSet<u8> = world
        .signed_frames
        .keys()
        .map(|(_, _, kind, _)| *kind)
        .collect();
    assert_eq!(notices, [Kind::Heartbeat as u8].into());
    assert_eq!(world.contract.elections, elections);
    assert!(world.is_settled());
}
