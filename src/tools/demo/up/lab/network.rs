//! The network faults of the whole cluster, and the fault table that they mean for each node.

use serde::Serialize;
use std::net::SocketAddr;
use synod_net::faults::{Rule, Table};
use synod_wire::Token;

/// The methods that change it return a message for the user.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(super) struct Network {
    /// Every node, with its UDP address.
    #[serde(skip)]
    peers: Vec<(u64, SocketAddr)>,
    /// Every node is on exactly one side.
    partition: Option<Vec<Vec<u64>>>,
    loss_percent: u8,
    delay_ms: u32,
    held: Vec<OneWayDelay>,
}

/// Replaces the general delay for one direction of one pair.
#[derive(Clone, Debug, PartialEq, Serialize)]
struct OneWayDelay {
    from: u64,
    to: u64,
    delay_ms: u32,
}

impl Network {
    pub(super) fn new(peers: Vec<(u64, SocketAddr)>) -> Self {
        Self {
            peers,
            ..Self::default()
        }
    }

    /// Returns `node` if it exists.
    pub(super) fn known(&self, node: u64) -> anyhow::Result<u64> {
        let all: Vec<u64> = self.peers.iter().map(|(id, _)| *id).collect();
        anyhow::ensure!(
            all.contains(&node),
            "Error: there is no node {node}. The nodes are {all:?}."
        );
        Ok(node)
    }

    /// Replaces the partition. Unlisted nodes form one more side.
    pub(super) fn partition(&mut self, mut sides: Vec<Vec<u64>>) -> anyhow::Result<String> {
        let listed = sides.concat();
        for node in &listed {
            self.known(*node)?;
        }
        let all = self.peers.iter().map(|(id, _)| *id);
        sides.push(all.filter(|id| !listed.contains(id)).collect());
        sides.retain(|side| !side.is_empty());
        anyhow::ensure!(
            sides.len() > 1,
            "Error: all nodes are on one side. Separate the sides with |, such as: partition 1 | 2 3"
        );
        let shown: Vec<String> = sides.iter().map(|side| format!("{side:?}")).collect();
        self.partition = Some(sides);
        Ok(format!(
            "Partitioned the network: {}. Undo it with: heal",
            shown.join(" | ")
        ))
    }

    pub(super) fn lose(&mut self, percent: u8) -> String {
        self.loss_percent = percent;
        format!("The network loses {percent}% of the packets between nodes.")
    }

    pub(super) fn delay(&mut self, ms: u32) -> String {
        self.delay_ms = ms;
        format!("The network delays packets between nodes by {ms} ms each way.")
    }

    /// A delay of 0 removes the pair's own delay.
    pub(super) fn hold(&mut self, from: u64, to: u64, delay_ms: u32) -> anyhow::Result<String> {
        let pair = (self.known(from)?, self.known(to)?);
        self.held.retain(|held| (held.from, held.to) != pair);
        if delay_ms > 0 {
            self.held.push(OneWayDelay { from, to, delay_ms });
        }
        let ms = self.delay_between(from, to);
        Ok(format!(
            "The network delays packets from node {from} to node {to} by {ms} ms."
        ))
    }

    pub(super) fn heal(&mut self) -> String {
        *self = Self::new(std::mem::take(&mut self.peers));
        "Healed the network: no partition, loss or delay.".to_owned()
    }

    /// The rules for what node `to` receives.
    pub(super) fn table(&self, to: u64, version: u64) -> Table {
        let others = self.peers.iter().filter(|(from, _)| *from != to);
        let rules = others.filter_map(|&(from, udp)| {
            let mut sides = self.partition.iter().flatten();
            let is_cut = sides.any(|side| side.contains(&from) != side.contains(&to));
            let loss_percent = if is_cut { 100 } else { self.loss_percent };
            let delay_ms = self.delay_between(from, to);
            (loss_percent > 0 || delay_ms > 0)
                .then(|| Rule::new(Token(from), udp, loss_percent, delay_ms))
        });
        Table::new(version, rules.collect())
    }

    fn delay_between(&self, from: u64, to: u64) -> u32 {
        let held = self.held.iter().find(|it| (it.from, it.to) == (from, to));
        held.map_or(self.delay_ms, |held| held.delay_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn udp(node: u64) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], 6_000 + node as u16))
    }

    fn network(nodes: u64) -> Network {
        Network::new((1..=nodes).map(|id| (id, udp(id))).collect())
    }

    /// From (sender, loss, delay).
    fn table(rules: &[(u64, u8, u32)]) -> Table {
        let rule = |&(from, loss, delay)| Rule::new(Token(from), udp(from), loss, delay);
        Table::new(0, rules.iter().map(rule).collect())
    }

    #[test]
    fn unlisted_nodes_form_one_more_side() {
        let mut network = network(4);
        network.partition(vec![vec![1], vec![3]]).unwrap();
        assert_eq!(network.partition, Some(vec![vec![1], vec![3], vec![2, 4]]));
        assert_eq!(network.table(2, 0), table(&[(1, 100, 0), (3, 100, 0)]));
    }

    #[test]
    fn a_refused_command_changes_nothing() {
        let mut refused = network(3);
        assert!(refused.partition(vec![vec![1], vec![4]]).is_err());
        assert!(refused.partition(vec![vec![1, 2, 3]]).is_err());
        assert!(refused.hold(1, 0, 5).is_err());
        assert_eq!(refused, network(3));
    }

    #[test]
    fn faults_combine_until_healed() {
        let mut network = network(3);
        network.lose(20);
        network.delay(200);
        network.hold(1, 3, 5_000).unwrap();
        assert_eq!(network.table(3, 0), table(&[(1, 20, 5_000), (2, 20, 200)]));
        assert_eq!(network.table(1, 0), table(&[(2, 20, 200), (3, 20, 200)]));
        network.hold(1, 3, 0).unwrap();
        network.partition(vec![vec![2]]).unwrap();
        assert_eq!(network.table(3, 0), table(&[(1, 20, 200), (2, 100, 200)]));
        network.heal();
        assert_eq!(network.table(3, 0), table(&[]));
    }
}
