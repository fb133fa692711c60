//! What clients see of the cluster, and whether the cluster could make progress. The latter is computed from the real
//! state of the network and the disks, not from what the nodes believe.

use crate::engine::Body;
use crate::world::World;
use synod_wire::{Incarnation, Token};

#[derive(Default)]
pub struct Clients {
    waiting: Vec<Write>,
    /// The number of acknowledged writes.
    pub acknowledged: u64,
    pub acknowledged_at: u64,
}

struct Write {
    id: u64,
    leader: Token,
    incarnation: Incarnation,
    index: usize,
}

impl World {
    /// Records the write that the leader has just appended.
    pub fn await_write(&mut self, leader: Token, id: u64) {
        let node = &self.nodes[&leader];
        self.clients.waiting.push(Write {
            id,
            leader,
            incarnation: node.incarnation,
            index: node.engine.disk.log.len(),
        });
    }

    /// A write is acknowledged when the process that accepted it has applied it.
    pub fn acknowledge_writes(&mut self) {
        for write in std::mem::take(&mut self.clients.waiting) {
            let node = &self.nodes[&write.leader];
            if node.cluster.is_none() || node.incarnation != write.incarnation {
                continue;
            }
            if node.engine.applied() < write.index {
                self.clients.waiting.push(write);
            } else if node.engine.disk.log[write.index - 1].body == Body::Write(write.id) {
                self.clients.acknowledged += 1;
                self.clients.acknowledged_at = self.now;
            }
        }
    }

    pub fn is_unmuted(&self, token: Token) -> bool {
        let cluster = self.nodes[&token].cluster.as_ref();
        cluster.is_some_and(|cluster| cluster.mute().may_speak())
    }

    /// Whether some healthy node is connected to a healthy majority, of the seats and of its log's voters, in which no
    /// log is newer than its own. A healthy node is unmuted, has a working disk and can read the chain.
    pub fn can_elect_without_cold_start(&self) -> bool {
        let mut healthy = self.tokens();
        healthy.retain(|token| {
            self.is_up(*token)
                && self.is_unmuted(*token)
                && !self.is_blind(*token)
                && self.nodes[token].engine.hang.is_none()
        });
        let mut seats = self.tokens();
        seats.retain(|token| self.contract.is_seated(*token));
        let can_win = |candidate: &Token| {
            let disk = &self.nodes[candidate].engine.disk;
            let votes = |voter: &&Token| {
                healthy.contains(voter)
                    && self.is_connected(*candidate, **voter)
                    && self.nodes[voter].engine.disk.position() <= disk.position()
            };
            [&seats[..], disk.voters().0].iter().all(|voters| {
                voters.contains(candidate) && 2 * voters.iter().filter(votes).count() > voters.len()
            })
        };
        healthy.iter().any(can_win)
    }

    fn is_connected(&self, a: Token, b: Token) -> bool {
        self.network.has_link(a, b)
            && self.network.passes_datagrams(a, b)
            && self.network.passes_datagrams(b, a)
    }
}
