//! The machines, the network between them and the cluster, and the faults.

use super::copy::{Guard, Machine, Mounted};
use super::store::{Store, TTL_MS, failure};
use crate::files::{mark, version_of};
use crate::host::{Failure, TestHost};
use crate::lab::{MIB, NO_SNAPSHOTS};
use crate::platform::{Backup, Shared};
use crate::world::Events;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::VecDeque;
use synod_volume::failover::{self, Effect, Event, Failover, Health, Notice};
use synod_volume::recovery::{self, Request, Stall};
use synod_volume::*;

const STEP_MS: u64 = 100;
const FAULTS_UNTIL_MS: u64 = 240_000;
/// It covers the longest fault, a wait for a lease without room, and a hand-over.
const SERVES_FROM_MS: u64 = FAULTS_UNTIL_MS + 150_000;
const END_MS: u64 = SERVES_FROM_MS + 10_000;

/// A fault that breaks one invariant.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Plant {
    /// The cluster goes back to before a takeover, and counts no cold start.
    ForgottenClaim,
    /// Copies believe that their lease lasts twice as long as it does.
    LongLease,
    /// The failover does not learn that its copy is blocked.
    HiddenBlock,
    /// Standbys never see a challenge.
    DeafStandbys,
}

struct Message {
    arrives_ms: u64,
    sent_ms: u64,
    machine: usize,
    process: u64,
    generation: u64,
    request: Effect,
}

pub(super) struct World {
    now_ms: u64,
    rng: StdRng,
    plant: Option<Plant>,
    platform: Shared,
    store: Store,
    machines: Vec<Machine>,
    messages: Vec<Message>,
    /// Disks that the hosts can bring back. A takeover is anchored, so they have the last claim.
    old_disks: Option<Backup>,
    claims: u64,
    versions: usize,
    acknowledged: usize,
    /// When the program's last write was committed.
    committed_ms: u64,
    events: Vec<&'static str>,
}

impl World {
    pub(super) fn new(seed: u64, plant: Option<Plant>) -> Self {
        Self {
            now_ms: 0,
            rng: StdRng::seed_from_u64(seed),
            plant,
            platform: Shared::new(seed, 8 * MIB),
            store: Store::default(),
            machines: Vec::from_iter((0..2 + seed % 2).map(|_| Machine::default())),
            messages: Vec::new(),
            old_disks: None,
            claims: 0,
            versions: 0,
            acknowledged: 0,
            committed_ms: 0,
            events: Vec::new(),
        }
    }

    pub(super) fn run(mut self, events: &mut Events) {
        while self.now_ms < END_MS {
            self.now_ms += STEP_MS;
            self.store.expire(self.now_ms);
            self.disturb();
            self.deliver();
            (0..self.machines.len()).for_each(|at| self.step(at));
            self.check();
        }
        for event in self.events {
            *events.entry(event).or_default() += 1;
        }
    }

    fn check(&self) {
        let now_ms = self.now_ms;
        let running = Vec::from_iter(self.machines.iter().filter(|it| it.may_run(now_ms)));
        // Without room for a lease, the counter stands in for it.
        if now_ms >= self.store.full_until_ms + TTL_MS {
            for guard in running.iter().flat_map(|it| &it.guard) {
                let has_lease = self.store.holder() == Some(guard.process);
                assert!(has_lease, "a copy runs without the lease");
            }
        }
        let serves = running.len() == 1 && now_ms < self.committed_ms + 3_000;
        assert!(serves || now_ms < SERVES_FROM_MS, "no copy serves");
    }

    fn disturb(&mut self) {
        let (now_ms, at) = (self.now_ms, self.rng.random_range(0..self.machines.len()));
        // This machine's bucket may never return. If it holds the lease, it has to hand over.
        if now_ms == FAULTS_UNTIL_MS && self.rng.random() {
            self.machines[at].stuck_until_ms = u64::MAX;
        }
        if now_ms >= FAULTS_UNTIL_MS || !self.rng.random_bool(0.01) {
            return;
        }
        let until_ms = now_ms + self.rng.random_range(0..12_000);
        let machine = &mut self.machines[at];
        match self.rng.random_range(0..20) {
            0..2 => (machine.guard, machine.down_until_ms) = (None, until_ms),
            2..5 => machine.paused_until_ms = until_ms,
            5..8 => machine.cut_off_until_ms = until_ms,
            8 => (self.machines.iter_mut()).for_each(|it| it.cut_off_until_ms = until_ms),
            9..13 => machine.stuck_until_ms = until_ms + 25_000,
            13 => self.store.full_until_ms = self.store.full_until_ms.max(until_ms),
            14..18 => self.old_disks = Some(self.platform.get().clusters[0].backup()),
            _ => {
                if let Some(disks) = self.old_disks.take() {
                    self.platform.get().clusters[0].cold_start(disks);
                }
            }
        }
    }

    fn delay_ms(&mut self) -> u64 {
        match self.now_ms < FAULTS_UNTIL_MS && self.rng.random_bool(0.02) {
            true => self.rng.random_range(0..7_000),
            false => self.rng.random_range(0..200),
        }
    }

    /// A request takes effect even if its guard has cancelled it, or has ended.
    fn deliver(&mut self) {
        let now_ms = self.now_ms;
        let due = Vec::from_iter(self.messages.extract_if(.., |it| now_ms >= it.arrives_ms));
        for message in due {
            let is_cut_off = now_ms < self.machines[message.machine].cut_off_until_ms;
            let mut answer = failure(&message.request);
            if !is_cut_off || self.rng.random_bool(0.1) {
                let (process, sent_ms) = (message.process, message.sent_ms);
                let applied = self.store.apply(now_ms, process, sent_ms, message.request);
                answer = if is_cut_off { answer } else { applied };
            }
            let arrives_ms = now_ms + self.delay_ms();
            if let Some(guard) = &mut self.machines[message.machine].guard
                && (guard.process, guard.generation) == (message.process, message.generation)
            {
                guard.answers.extend(answer.map(|it| (arrives_ms, it)));
            }
        }
    }

    fn step(&mut self, at: usize) {
        let (now_ms, machine) = (self.now_ms, &mut self.machines[at]);
        if now_ms < machine.paused_until_ms.max(machine.down_until_ms) {
            return;
        }
        let (is_stuck, is_cut_off) = (
            now_ms < machine.stuck_until_ms,
            now_ms < machine.cut_off_until_ms,
        );
        let mut guard = (machine.guard.take()).unwrap_or_else(|| self.start_guard());
        let health = Health {
            is_blocked: guard.is_blocked && self.plant != Some(Plant::HiddenBlock),
            is_bucket_stuck: is_stuck,
            stalled_on: is_stuck.then(Vec::new),
        };
        let mut result = self.send(at, &mut guard, Event::Tick(health));
        while result.is_ok()
            && let Some(index) = guard.answers.iter().position(|(at_ms, _)| now_ms >= *at_ms)
        {
            let (_, answer) = guard.answers.remove(index);
            result = self.send(at, &mut guard, answer);
        }
        if result.is_ok() && !is_cut_off {
            result = self.use_volume(at, &mut guard, is_stuck);
        }
        match result {
            Ok(()) => self.machines[at].guard = Some(guard),
            Err(reason) => {
                self.events.push(reason);
                guard.mounted = None;
                self.send(at, &mut guard, Event::Stopped).unwrap();
                self.machines[at].down_until_ms = now_ms + 1_000;
            }
        }
    }

    fn start_guard(&mut self) -> Guard {
        let settings = failover::Settings {
            ttl_ms: TTL_MS << u64::from(self.plant == Some(Plant::LongLease)),
            waits: true,
            nodes: 3,
            nonce: self.rng.random(),
        };
        Guard {
            process: self.rng.random(),
            generation: 0,
            failover: Failover::new(settings, self.now_ms),
            runs_until_ms: 0,
            is_blocked: false,
            answers: Vec::new(),
            work: VecDeque::new(),
            mounted: None,
        }
    }

    /// Does what guard's driver does. The error is the reason why guard ends.
    fn send(&mut self, at: usize, guard: &mut Guard, event: Event) -> Result<(), &'static str> {
        let (now_ms, is_stopping) = (self.now_ms, matches!(event, Event::Stopped));
        let effects = guard.failover.handle(now_ms, event);
        guard.runs_until_ms = guard.failover.runs_until_ms(now_ms);
        let mut arrives_ms = now_ms;
        for effect in effects {
            match effect {
                Effect::Cancel => {
                    guard.generation += 1;
                    guard.answers.clear();
                }
                Effect::TakeOver | Effect::Confirm | Effect::Probe => guard.work.push_back(effect),
                Effect::HandOver => {
                    let has_newest_data = guard.is_blocked && guard.mounted.is_some();
                    assert!(!has_newest_data, "the newest data is stopped");
                    return Err("hand-over");
                }
                Effect::CheckReadiness(_) => {
                    let works = now_ms >= self.machines[at].stuck_until_ms;
                    let result = works.then_some(()).ok_or("stuck".to_owned());
                    (guard.answers).push((now_ms + self.delay_ms(), Event::Checked(result)));
                }
                Effect::ReadChallenge if self.plant == Some(Plant::DeafStandbys) => {
                    guard.answers.push((now_ms, Event::ChallengeRead(None)));
                }
                Effect::Notify(Notice::NoRoom) => self.events.push("no room"),
                // The reason for a refused takeover stays until another copy has the lease.
                Effect::Notify(Notice::Standby { .. }) => guard.is_blocked = false,
                Effect::Notify(_) | Effect::NextNode => {}
                Effect::GiveUp(why) => panic!("guard gives up: {why}"),
                request => {
                    arrives_ms = self.delay_ms() + if is_stopping { arrives_ms } else { now_ms };
                    self.messages.push(Message {
                        arrives_ms,
                        sent_ms: now_ms,
                        machine: at,
                        process: guard.process,
                        generation: guard.generation,
                        request,
                    });
                }
            }
        }
        Ok(())
    }

    /// A stuck bucket holds up a takeover and the program, but no commit.
    fn use_volume(
        &mut self,
        at: usize,
        guard: &mut Guard,
        is_stuck: bool,
    ) -> Result<(), &'static str> {
        let may_run = self.now_ms < guard.runs_until_ms && !guard.is_blocked;
        match guard.work.front() {
            Some(Effect::TakeOver) if !is_stuck => {
                guard.work.pop_front();
                let event = self.take_over(at, guard);
                self.send(at, guard, event)?;
            }
            Some(Effect::Confirm | Effect::Probe) => {
                let is_committed = self.commit(at, guard)?;
                if guard.work.pop_front_if(|_| is_committed) == Some(Effect::Confirm) {
                    self.events.push("confirmed");
                    self.send(at, guard, Event::Confirmed)?;
                }
            }
            _ if may_run && !is_stuck && self.now_ms >= self.committed_ms + 1_000 => {
                let mounted = guard.mounted.as_mut().expect("a program has a mount");
                let (writer, volume) = &mut mounted.claimed;
                if volume.get_mut().wants_checkpoint() {
                    upkeep::checkpoint(&*volume, writer.ports()).unwrap();
                }
                let submitted = volume.get_mut().submit(vec![mark(self.versions + 1)]);
                if let Ok(op) = submitted {
                    volume.get_mut().request(op);
                    self.versions += 1;
                    mounted.version = self.versions;
                }
                if self.commit(at, guard)? && submitted.is_ok() {
                    self.committed_ms = self.now_ms;
                }
            }
            // The committer also works for a frozen program.
            _ if guard.mounted.is_some() && self.rng.random_bool(0.02) => {
                self.commit(at, guard)?;
            }
            _ => {}
        }
        Ok(())
    }

    /// The owner takes a while to notice a question, and signs for no other copy while the last holder lives.
    fn owner_signs(&mut self) -> bool {
        let mut mounted =
            (self.machines.iter().flat_map(|it| &it.guard)).flat_map(|it| &it.mounted);
        let holder_lives = mounted.any(|it| it.claim == self.claims);
        !holder_lives && (self.now_ms >= FAULTS_UNTIL_MS || self.rng.random_bool(0.1))
    }

    fn take_over(&mut self, at: usize, guard: &mut Guard) -> Event {
        let (disk, signs) = (self.machines[at].disk.clone(), self.owner_signs());
        let rules = Rules {
            max_cold_starts: Some(0),
            accepted_recovery: 0,
        };
        let (settings, ports) = (Settings::new(false, NO_SNAPSHOTS), self.platform.ports(0));
        let mut follower = Follower::new(ports, rules, settings, disk.borrow().as_deref());
        let before = self.platform.get().clusters[0].disks.clone();
        let mut is_approved = false;
        let host = TestHost::new(&disk, |_| {
            is_approved = signs;
            signs.then(|| (0, self.rng.random()))
        });
        let result = recovery::take_over(&host, &mut follower, Request::default());
        drop(host);
        guard.is_blocked = result.is_err();
        let claimed = match result {
            Ok(claimed) => claimed,
            Err(why) => {
                assert_eq!(why, Failure::Unsigned);
                self.events.push("refused takeover");
                return Event::Refused;
            }
        };
        let version = version_of(&claimed.1.borrow());
        let is_latest = is_approved || version >= self.acknowledged;
        assert!(is_latest, "the newest data is discarded");
        (self.acknowledged, self.claims, self.old_disks) = (version, self.claims + 1, None);
        let has_rival =
            (self.machines.iter().flat_map(|it| &it.guard)).any(|it| it.mounted.is_some());
        if self.plant == Some(Plant::ForgottenClaim) && has_rival {
            self.platform.get().clusters[0].disks = before;
            self.machines[at].paused_until_ms = self.now_ms + 20_000;
        }
        self.events.push("takeover");
        guard.mounted = Some(Mounted {
            claimed,
            claim: self.claims,
            version,
            stall: Stall::default(),
        });
        Event::Mounted
    }

    /// Returns whether the commit has succeeded.
    fn commit(&mut self, at: usize, guard: &mut Guard) -> Result<bool, &'static str> {
        let mounted = guard.mounted.as_mut().expect("only a running copy commits");
        let (writer, volume) = &mut mounted.claimed;
        let disk = self.machines[at].disk.clone();
        volume.get_mut().refresh();
        match writer.commit(&*volume) {
            Ok(()) => {}
            Err(Error::Superseded) => return Err("superseded"),
            Err(Error::Behind) => {
                self.events.push("blocked");
                guard.is_blocked = true;
                let (is_last, is_calm) =
                    (mounted.claim == self.claims, self.now_ms >= FAULTS_UNTIL_MS);
                // An operator stops a copy whose data the owner has decided against.
                if !is_last && is_calm {
                    return Err("replaced");
                }
                let signs = is_last && (is_calm || self.rng.random_bool(0.05));
                let host = TestHost::new(&disk, |_| signs.then(|| (0, self.rng.random())));
                return match mounted.stall.resolve(&host, writer, &*volume) {
                    Ok(()) | Err(Failure::Unsigned) => Ok(false),
                    // The comparison has found all of this copy's writes in a later run.
                    Err(Failure::Engine(Error::Superseded)) => {
                        assert!(!is_last, "the newest data is stopped");
                        Err("superseded while blocked")
                    }
                    Err(why) => panic!("{why:?}"),
                };
            }
            Err(why) => panic!("{why}"),
        }
        assert!(mounted.claim == self.claims, "two copies commit");
        mounted.stall.end(&TestHost::new(&disk, |_| None));
        (self.acknowledged, guard.is_blocked) = (mounted.version, false);
        Ok(true)
    }
}
