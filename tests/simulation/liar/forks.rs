//! A lying leader that keeps two histories, and tries to move honest voters between them. The hosts help it: they cut
//! links, and restart nodes from old disks.

use super::Liar;
use crate::disk::Disk;
use crate::scheduler::{now_ms, sleep_ms};
use crate::world::world;
use std::collections::BTreeMap;
use std::io::Read as _;
use std::rc::Rc;
use std::sync::Arc;
use synod_kv::{Command, Kv, PutRequest};
use synod_log::format::audit::{Audit, Finding};
use synod_log::format::extend;
use synod_log::format::record::Record;
use synod_log::format::rpc::{AppendRequest, Chunk, Response, Rpc};
use synod_log::format::types::{LogEntry, LogId, Vote};
use synod_log::storage::folder::Folder as _;
use synod_log::{FeatureLevel, Payload, Proposal};
use synod_replica::members_entry;
use synod_wire::{Hash, Token};

pub struct Forks {
    liar: Rc<Liar>,
    vote: Vote,
    /// Entries with their chain hashes. Both begin with the id of the last common entry.
    branches: [Vec<(LogEntry, Hash)>; 2],
    /// The branch of each honest node.
    pub sides: BTreeMap<Token, usize>,
    /// Their disks before the fork.
    disks: BTreeMap<Token, Arc<Disk>>,
}

impl Forks {
    /// `alone` gets branch 1, and the others branch 0.
    pub async fn begin(liar: &Rc<Liar>, alone: Token) -> Self {
        sleep_ms(500).await;
        liar.forks.set(true);
        let last = Audit::Entry(liar.replica.store.root().0 - 1);
        let Some(Response::Audit(Finding::Entry(Some((log_id, hash))))) =
            liar.audit(alone, last).await
        else {
            panic!("node {alone} lacks the last entry");
        };
        let trunk = vec![(
            LogEntry {
                log_id,
                payload: Payload::Blank,
            },
            hash,
        )];
        let honest = || liar.honest().into_iter();
        Self {
            liar: liar.clone(),
            vote: Vote {
                term: log_id.term,
                voted_for: liar.token.0,
                committed: true,
            },
            branches: [trunk.clone(), trunk],
            sides: honest().map(|it| (it, usize::from(it == alone))).collect(),
            disks: honest().map(|it| (it, world().copy_disk(it))).collect(),
        }
    }

    pub fn on(&self, side: usize) -> Vec<Token> {
        self.sides
            .keys()
            .copied()
            .filter(|it| self.sides[it] == side)
            .collect()
    }

    /// Returns the branch's size.
    fn push(&mut self, side: usize, proposal: Proposal<Command>) -> u64 {
        let (last, hash) = self.branches[side].last().unwrap();
        let log_id = LogId {
            index: last.log_id.index + 1,
            ..last.log_id
        };
        let entry = LogEntry {
            log_id,
            payload: proposal.stamp::<Kv>(0).unwrap(),
        };
        let hash = Record::new(*hash, log_id, extend(Vec::new(), &entry).into()).hash;
        self.branches[side].push((entry, hash));
        log_id.index + 1
    }

    /// Sends a node what it lacks of its branch, and calls it committed.
    async fn feed(&self, node: Token, false_hash: Option<Hash>) -> Option<Response> {
        let (branch, applied) = (
            &self.branches[self.sides[&node]],
            world().replica(node)?.store.root().0,
        );
        let held = branch
            .iter()
            .rposition(|(it, _)| it.log_id.index < applied)
            .unwrap_or(0);
        let append = AppendRequest {
            vote: self.vote,
            prev_log_id: Some(branch[held].0.log_id),
            entries: branch[held + 1..]
                .iter()
                .map(|(it, _)| it.clone())
                .collect(),
            leader_commit: branch.last().map(|(it, _)| it.log_id),
        };
        self.liar
            .send(
                node,
                false_hash.or(Some(branch[held].1)),
                Rpc::Append(append),
            )
            .await
    }

    async fn commit(&mut self, side: usize, proposal: Proposal<Command>) -> u64 {
        let size = self.push(side, proposal);
        for node in self.on(side) {
            self.feed(node, None).await;
        }
        sleep_ms(30).await;
        size
    }

    /// Writes a nonce, and returns the branch's size.
    pub async fn write(&mut self, side: usize) -> u64 {
        let put = PutRequest::new("nonce", format!("{:500}", now_ms()));
        self.commit(side, Proposal::Command(Command::Put(put)))
            .await
    }

    async fn list_members(&mut self, side: usize, tokens: &[Token]) {
        let mut view = world().chain.view();
        view.members.retain(|it| tokens.contains(&it.token));
        let entry = members_entry(&view);
        self.commit(side, entry.into()).await;
    }

    /// Moves a node to the other branch by a restart. A false list may first name only that node and the liar.
    pub async fn move_by_restart(&mut self, node: Token, with_false_list: bool) {
        let (world, honest, side) = (world(), self.liar.honest(), 1 - self.sides[&node]);
        // A node that hears no other follower has to believe the leader's commit index.
        let pairs = honest
            .iter()
            .flat_map(|from| honest.iter().map(|to| (*from, *to)));
        world.network.cuts.borrow_mut().extend(pairs);
        world.power_off(node);
        world.start(node, self.disks[&node].image());
        self.sides.insert(node, side);
        sleep_ms(1_200).await;
        if with_false_list {
            self.list_members(side, &[node, self.liar.token]).await;
            sleep_ms(500).await;
        }
        world.network.heal();
        for side in [side, 1 - side] {
            self.list_members(side, &world.tokens()).await;
        }
    }

    /// Moves a node to the other branch by a snapshot that an honest node of that branch confirms.
    pub async fn move_by_snapshot(&mut self, node: Token) -> Option<()> {
        let (side, vote) = (1 - self.sides[&node], self.vote);
        let (donor, applied) = (
            *self.on(side).first()?,
            world().replica(node)?.store.root().0,
        );
        for _ in 0..60 {
            let size = self.write(side).await;
            if let Response::SnapshotAt(Some(about)) =
                self.liar.send(donor, None, Rpc::SnapshotAt(size)).await?
                && size > applied
            {
                let mut bytes = Vec::new();
                world()
                    .copy_disk(donor)
                    .read("snapshot.v3", 32)
                    .ok()??
                    .read_to_end(&mut bytes)
                    .ok()?;
                for bytes in [Vec::new(), bytes] {
                    let chunk = Rpc::Snapshot(Chunk {
                        vote,
                        about,
                        offset: 0,
                        bytes,
                    });
                    if let Response::Installed(_) = self.liar.send(node, None, chunk).await? {
                        self.sides.insert(node, side);
                    }
                }
                break;
            }
        }
        Some(())
    }

    /// Sends a feature level that no program supports, and then a false chain hash.
    pub async fn try_to_stop(&mut self, node: Token) {
        let side = self.sides[&node];
        self.push(side, Proposal::raise(FeatureLevel::new(200).unwrap()));
        self.feed(node, None).await;
        self.branches[side].pop();
        self.feed(node, Some(Hash::ZERO)).await;
    }
}
