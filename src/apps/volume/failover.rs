//! Decides when a copy of a volume takes over, when its program may run, and when it hands over to a standby.
//!
//! [`Failover`] takes events and returns effects, and does no I/O. The lease only keeps a replaced copy from serving old
//! data, and only with an honest clock. The volume's counter decides who may write.
//!
//! All times are milliseconds on one monotonic clock that goes on while the machine is paused.

mod hand_over;
mod lease;
mod messages;

pub use messages::{
    Attempt, Effect, Event, Fault, Health, HolderKey, LeaseId, Look, Notice, Response,
};

use crate::id::PackId;
use hand_over::{Search, Volunteer};
use lease::{Found, Lease, Standing};

/// The time between two renewals of the lease, and between a standby's looks at it.
const POLL_MS: u64 = 500;
/// How long a copy waits for a lease if the quota has no room for one.
const FULL_DELAY_MS: u64 = 60_000;
/// How often a running copy looks for a successor's claim while another copy has the lease.
const PROBE_INTERVAL_MS: u64 = 1_000;
/// A standby that has not seen the holder's lease for this long no longer counts as one.
pub const STANDBY_LIFETIME_MS: u64 = 10_000;

#[derive(Clone, Copy, Debug)]
pub struct Settings {
    pub ttl_ms: u64,
    /// Whether the first takeover waits for the lease. Otherwise it replaces the holder.
    pub waits: bool,
    /// The number of nodes. A start ends once more than this many requests have been refused.
    pub nodes: usize,
    /// A random number, which tells this copy's challenges from those of other copies.
    pub nonce: u64,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    Waiting(Wait),
    /// The takeover's claim confirms the lease with this number.
    TakingOver(Option<u64>),
    Running(Check),
    /// The program is being killed, and the standby with this lease gets the key.
    HandingOver(LeaseId),
    Stopped,
}

/// The state of a copy that waits for the lease.
#[derive(Clone, Copy, Debug)]
struct Wait {
    since_ms: u64,
    replaces: bool,
    refusals: usize,
    /// When this copy last saw another one hold the lease.
    saw_holder_ms: Option<u64>,
}

/// A running copy's check of the counter, which it needs whenever the lease leaves a doubt.
#[derive(Clone, Copy, Debug)]
enum Check {
    /// The next probe for a successor is due at this time.
    Idle(u64),
    /// It confirms the lease with this number.
    Lease(u64),
    /// It stands in for a lease for which the quota had no room at this time.
    NoRoom(u64),
}

/// One copy's part in the failover.
pub struct Failover {
    settings: Settings,
    phase: Phase,
    health: Health,
    lease: Lease,
    search: Search,
    volunteer: Volunteer,
}

impl Failover {
    pub fn new(settings: Settings, now_ms: u64) -> Self {
        Self {
            phase: Phase::Waiting(Wait::new(now_ms, !settings.waits)),
            health: Health::default(),
            lease: Lease::new(settings.ttl_ms),
            search: Search::new(settings.nonce),
            volunteer: Volunteer::default(),
            settings,
        }
    }

    /// The time at which the lease ends, or 0.
    pub fn lease_until_ms(&self) -> u64 {
        self.lease.until_ms()
    }

    /// The time at which the program must be frozen, or 0.
    pub fn runs_until_ms(&self, now_ms: u64) -> u64 {
        match (self.phase, self.lease.standing(now_ms)) {
            (Phase::Running(_), Standing::Valid) => self.lease.until_ms(),
            _ => 0,
        }
    }

    /// Each effect that names an event must be answered with it, unless [`Effect::Cancel`] comes first.
    pub fn handle(&mut self, now_ms: u64, event: Event) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.apply(now_ms, event, &mut effects);
        self.advance(now_ms, &mut effects);
        effects
    }

    fn apply(&mut self, now_ms: u64, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::Tick(health) => self.health = health,
            Event::Looked(Ok(look)) => match self.lease.looked(now_ms, look, self.replaces()) {
                Ok(found) => self.found(now_ms, found, effects),
                Err(take) => effects.push(take),
            },
            Event::Took(lease, result) => match self.lease.took(lease, result) {
                Ok(found) => self.found(now_ms, found, effects),
                Err(fault) => self.failed(now_ms, fault, effects),
            },
            Event::Looked(Err(fault)) => self.failed(now_ms, fault, effects),
            Event::Mounted => self.mounted(),
            Event::Refused => {
                effects.push(Effect::Cancel);
                effects.extend(self.lease.release(now_ms).map(Effect::Revoke));
                let since_ms = now_ms + self.settings.ttl_ms;
                self.lease.pause_until(since_ms);
                self.search.reset(now_ms);
                self.phase = Phase::Waiting(Wait::new(since_ms, false));
            }
            Event::Confirmed => self.confirmed(now_ms),
            Event::ChallengeWritten(is_stored) => {
                effects.push(self.search.written(is_stored));
            }
            Event::ResponseRead(response) => self.response_read(now_ms, response, effects),
            Event::ChallengeDeleted => self.search.reset(now_ms),
            Event::ChallengeRead(value) => effects.extend(self.volunteer.read(now_ms, value)),
            Event::Checked(result) => {
                effects.extend(self.volunteer.checked(now_ms, result, self.lease.id()));
            }
            Event::Granted(granted) => {
                let lease = granted.map(|it| self.lease.adopt(it));
                effects.extend(self.volunteer.respond(now_ms, lease));
            }
            Event::ResponseWritten(is_stored) => self.volunteer.written(now_ms, is_stored),
            Event::Stopped => self.stop(now_ms, effects),
        }
    }

    /// Starts the requests that are due.
    fn advance(&mut self, now_ms: u64, effects: &mut Vec<Effect>) {
        match self.phase {
            Phase::Waiting(wait) => {
                let has_holder =
                    (wait.saw_holder_ms).is_some_and(|it| now_ms < it + STANDBY_LIFETIME_MS);
                if has_holder && !self.health.is_blocked {
                    effects.extend(self.volunteer.poll(now_ms));
                }
            }
            Phase::TakingOver(_) | Phase::Running(_) => {
                let wanted = self.wanted_packs(now_ms);
                effects.extend(self.search.poll(now_ms, wanted, self.lease.id()));
                effects.extend(self.check(now_ms));
                // The new holder's takeover may be stuck before its claim, so that this frozen copy never ends.
                let is_running = matches!(self.phase, Phase::Running(_));
                if is_running && self.lease.found() == Found::Other && !self.health.is_blocked {
                    effects.extend(self.volunteer.poll(now_ms));
                }
            }
            Phase::HandingOver(_) => {}
            Phase::Stopped => return,
        }
        effects.extend(self.lease.poll(now_ms));
    }

    fn replaces(&self) -> bool {
        matches!(self.phase, Phase::Waiting(wait) if wait.replaces)
    }

    fn found(&mut self, now_ms: u64, found: Found, effects: &mut Vec<Effect>) {
        let Phase::Waiting(wait) = &mut self.phase else {
            return self.lease.resume();
        };
        let mut pause_ms = POLL_MS;
        match found {
            Found::Own => return self.take_over(now_ms, effects),
            // Only the program can free the space. The delay keeps two copies from fencing each other all the time.
            Found::NoRoom(_) if wait.replaces || now_ms > wait.since_ms + FULL_DELAY_MS => {
                return self.take_over(now_ms, effects);
            }
            Found::NoRoom(_) => {
                effects.push(Effect::Notify(Notice::NoRoom));
                pause_ms += self.settings.ttl_ms.min(FULL_DELAY_MS);
            }
            Found::Other => {
                let is_first = wait.saw_holder_ms.replace(now_ms).is_none();
                effects.push(Effect::Notify(Notice::Standby { is_first }));
            }
            Found::Unknown => {}
        }
        self.lease.pause_until(now_ms + pause_ms);
    }

    fn failed(&mut self, now_ms: u64, fault: Fault, effects: &mut Vec<Effect>) {
        let Phase::Waiting(wait) = &mut self.phase else {
            if !fault.is_transient {
                effects.push(Effect::NextNode);
            }
            if self.lease.fail() {
                effects.push(Effect::Notify(Notice::NotRenewed(fault.why)));
            }
            return;
        };
        // One node can forge a refusal, so a standby outlasts it.
        wait.refusals += usize::from(!fault.is_transient && wait.saw_holder_ms.is_none());
        if wait.refusals > self.settings.nodes {
            return effects.push(Effect::GiveUp(fault.why));
        }
        effects.extend([
            Effect::Notify(Notice::Retrying(fault.why)),
            Effect::NextNode,
        ]);
        self.lease
            .pause_until(now_ms + self.settings.ttl_ms + POLL_MS);
    }

    fn take_over(&mut self, now_ms: u64, effects: &mut Vec<Effect>) {
        self.phase = Phase::TakingOver(match self.lease.standing(now_ms) {
            Standing::Unconfirmed(number) => Some(number),
            Standing::Valid | Standing::Lapsed => None,
        });
        self.lease.resume();
        self.volunteer.reset(now_ms);
        self.search.reset(now_ms);
        effects.extend([Effect::Cancel, Effect::TakeOver]);
    }

    fn mounted(&mut self) {
        let Phase::TakingOver(number) = self.phase else {
            unreachable!("only a takeover mounts the volume");
        };
        if let Some(number) = number {
            self.lease.confirm(number);
        }
        // A start's challenge names no packs, so its response does not show that the standby could serve.
        self.search.expire();
        self.phase = Phase::Running(Check::Idle(0));
    }

    fn check(&mut self, now_ms: u64) -> Option<Effect> {
        let Phase::Running(Check::Idle(probe_ms)) = self.phase else {
            return None;
        };
        let (check, effect) = match (self.lease.standing(now_ms), self.lease.found()) {
            (Standing::Unconfirmed(number), _) => (Check::Lease(number), Effect::Confirm),
            // Only the program can free the space, so the counter stands in for the lease.
            (_, Found::NoRoom(sent_ms)) if !self.lease.counts_from(sent_ms) => {
                (Check::NoRoom(sent_ms), Effect::Confirm)
            }
            (_, Found::Other) if now_ms >= probe_ms => {
                (Check::Idle(now_ms + PROBE_INTERVAL_MS), Effect::Probe)
            }
            (_, Found::Unknown | Found::Own | Found::Other | Found::NoRoom(_)) => return None,
        };
        self.phase = Phase::Running(check);
        Some(effect)
    }

    fn confirmed(&mut self, now_ms: u64) {
        let Phase::Running(check) = self.phase else {
            return;
        };
        match (check, self.lease.found()) {
            (Check::Lease(number), _) => self.lease.confirm(number),
            (Check::NoRoom(sent_ms), Found::NoRoom(_)) => self.lease.stand_in(sent_ms),
            (Check::NoRoom(_) | Check::Idle(_), _) => {}
        }
        self.phase = Phase::Running(Check::Idle(now_ms));
    }

    /// The packs that a successor must be able to read, if this copy should hand over. A frozen or blocked program never
    /// does, because it may have writes that the cluster lacks.
    fn wanted_packs(&self, now_ms: u64) -> Option<Vec<PackId>> {
        let runs = !self.health.is_blocked && now_ms < self.runs_until_ms(now_ms);
        match self.phase {
            Phase::TakingOver(_) => self.health.is_bucket_stuck.then(Vec::new),
            Phase::Running(_) => self.health.stalled_on.clone().filter(|_| runs),
            Phase::Waiting(_) | Phase::HandingOver(_) | Phase::Stopped => None,
        }
    }

    fn response_read(
        &mut self,
        now_ms: u64,
        response: Option<Response>,
        effects: &mut Vec<Effect>,
    ) {
        let is_wanted = self.wanted_packs(now_ms).is_some();
        match self.search.read(now_ms, response, is_wanted) {
            Ok(successor) => {
                self.phase = Phase::HandingOver(successor);
                effects.push(Effect::HandOver);
            }
            Err(effect) => effects.extend(effect),
        }
    }

    fn stop(&mut self, now_ms: u64, effects: &mut Vec<Effect>) {
        effects.push(Effect::Cancel);
        if let (Phase::HandingOver(to), Some(from)) = (self.phase, self.lease.id()) {
            effects.push(Effect::Pass { from, to });
        }
        effects.extend(self.lease.release(now_ms).map(Effect::Revoke));
        self.phase = Phase::Stopped;
    }
}

impl Wait {
    fn new(since_ms: u64, replaces: bool) -> Self {
        Self {
            since_ms,
            replaces,
            refusals: 0,
            saw_holder_ms: None,
        }
    }
}
