//! A running process registers again, and elections unseat expired members. The model has no time, so both may happen
//! at any moment.

use super::rules::need;
use super::search::{NOTHING_LOST, ONE_LEADER, RECOVERS, Step};
use super::state::{Budget, Disk, Id, Mute, State, bit};
use super::{Broken, CALM, Synod, search_within, three};
use stateright::Model;

impl Synod {
    /// `Cluster::reregistered`: the process keeps its memory only if its incarnations are consecutive.
    pub fn reregister(&self, s: &mut State, id: Id) -> Option<()> {
        if s.nodes[id].boot != s.chain.boots[id] && self.broken != Some(Broken::IgnoresClone) {
            return self.restart(s, id, Disk::Current);
        }
        s.register(id);
        let node = &mut s.nodes[id];
        node.boot = s.chain.boots[id];
        if let Mute::Muted(registered) | Mute::Target { registered, .. } = &mut node.mute {
            *registered = s.chain.term;
        }
        if self.broken == Some(Broken::ReregistrationUnmutes) {
            node.mute = Mute::Unmuted;
        }
        self.look(s, id)
    }

    /// The last restart was a clone's. The original has been cut off since, and its registration is mined now.
    pub fn displace(&self, s: &mut State, id: Id) -> Option<()> {
        let (original, [boot, raft, len]) = std::mem::take(&mut s.original);
        need(original == bit(id))?;
        let node = &mut s.nodes[id];
        node.log = node.log.first(len.min(node.log.len()));
        node.step_down(raft.max(node.log.position().0));
        (node.boot, node.mute, node.promise) = (boot, Mute::Unmuted, 0);
        node.committed = node.committed.min(len);
        self.reregister(s, id)
    }

    pub fn unseat(&self, s: &mut State, id: Id) -> Option<()> {
        need(s.chain.seated & bit(id) != 0 && s.chain.seated != bit(id))?;
        s.chain.seated &= !bit(id);
        Some(())
    }
}

const ONCE: Budget = Budget {
    reregistrations: 1,
    ..CALM
};
const WITH_CLONE: Budget = Budget {
    restarts: 1,
    cold_ballots: 16,
    ..ONCE
};
const WITH_STALE_DISK: Budget = Budget {
    rollbacks: 1,
    ..WITH_CLONE
};

fn failure(budget: Budget, broken: Option<Broken>) -> Option<String> {
    let synod = Synod {
        broken,
        coarse: true,
        ..three(budget)
    };
    search_within(synod, &[ONE_LEADER, NOTHING_LOST], usize::MAX).failure
}

#[test]
fn any_node_registers_again_in_every_order_of_steps() {
    let searched = search_within(
        three(ONCE),
        &[ONE_LEADER, NOTHING_LOST, RECOVERS],
        usize::MAX,
    );
    assert_eq!(searched.failure, None);
}

#[test]
fn two_of_three_elect_after_registering_again_but_not_after_restarting() {
    let elect = |register: fn(Id) -> Step| {
        let sign = Step::Sign {
            signer: 0,
            candidate: 1,
        };
        let prefix = vec![register(0), register(1), Step::Look(0), sign];
        let synod = Synod {
            prefix,
            ..three(CALM)
        };
        synod.mine(&mut synod.init_states()[0], 1).is_some()
    };
    assert!(elect(Step::Reregister));
    assert!(!elect(|id| Step::Restart {
        id,
        disk: Disk::Current
    }));
}

#[test]
fn a_process_that_displaces_its_clone_must_recover() {
    assert_eq!(failure(WITH_CLONE, None), None);
    assert!(failure(WITH_CLONE, Some(Broken::IgnoresClone)).is_some());
}

#[test]
#[ignore = ".ci/release models"]
fn a_stale_disk_stays_untrusted_when_its_process_registers_again() {
    assert_eq!(
        failure(
            Budget {
                reregistrations: 2,
                ..WITH_STALE_DISK
            },
            None
        ),
        None
    );
    assert!(failure(WITH_STALE_DISK, Some(Broken::ReregistrationUnmutes)).is_some());
}

#[test]
#[ignore = ".ci/release models"]
fn lost_seats_lose_no_write() {
    assert_eq!(
        failure(
            Budget {
                unseatings: 2,
                ..WITH_STALE_DISK
            },
            None
        ),
        None
    );
}
