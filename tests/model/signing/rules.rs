//! The steps of the model. The liar always leads, and signs and confirms anything. The hosts choose what each session and
//! each copy sees, and a restarted node remembers nothing, as if its disk were rolled back.
//!
//! The voters' and the client's decisions are those of `synod_proof::strict`. A planted breach falsifies their input.

use crate::world::{Copy, Entry, History, Id, Session, Voters, World, Write, WriteId};
use synod_proof::strict::{Claim, Memory, Past, check_signers};

/// A change of the contract's voters, by token. Token 0 is the liar's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Restart(u8),
    /// A restart with a compose file that lacks `strict-signing`.
    Downgrade(u8),
    Add(u8),
    Remove(u8),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// The client needs more than (n + 1) / 2 signers, and not only a majority.
    Quorum,
    StrictSigners,
    Processors,
    /// Only the contract's current voters count.
    CurrentVoters,
    /// A copy reads the chain again before it claims the counter.
    FreshView,
    /// It does so after it has waited for an anchor, too.
    ViewAfterAnchor,
    /// A copy does not take one node's word for an anchor.
    AnchorWitnesses,
    /// A copy writes after a cold start only once that is anchored.
    AnchoredColdStart,
    /// A new session signs only once it is confirmed.
    Restart,
    /// So does an old session under a new list.
    HandOver,
    /// A session that too few others can confirm needs a cold start.
    ColdStart,
    /// A session is confirmed only with a log that contains the anchor.
    AnchorInLog,
    /// After a removal, the anchor contract accepts only checkpoints that list its voters.
    AnchorList,
}

#[derive(Clone, Debug)]
pub struct Bounds {
    pub voters: u8,
    pub is_strict: bool,
    /// The tokens on the broken processor.
    pub liars: u8,
    pub changes: Vec<Change>,
    pub writes: usize,
    pub moves: u8,
    /// The most cold starts in one history.
    pub cold_starts: usize,
    /// Whether a session may install a snapshot that it cannot relate to its log.
    pub prunes: bool,
    pub without: Vec<Rule>,
}

/// Honest sessions, as bits.
pub type Set = u32;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Change,
    Forget(Id),
    /// The liar sends these sessions a history, and lets them confirm each other.
    Move(Set, History),
    /// They get a history, and their signatures go to the anchor contract.
    Anchor(Set, History),
    /// They get a history and a request, and their signatures go to a copy.
    Answer(Set, History, Request),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// A new copy with this view claims the counter.
    Start(usize),
    /// This copy asks whether it may serve.
    Serve(usize),
    Commit {
        copy: usize,
        is_clean_stop: bool,
    },
}

fn members(set: Set) -> impl Iterator<Item = Id> {
    (0..Set::BITS as Id).filter(move |id| set >> id & 1 == 1)
}

fn subsets(all: Set) -> impl Iterator<Item = Set> {
    let smaller = move |set: &Set| Some((set - 1) & all).filter(|it| *it != 0);
    std::iter::successors(Some(all).filter(|it| *it != 0), smaller)
}

impl Bounds {
    fn has(&self, rule: Rule) -> bool {
        !self.without.contains(&rule)
    }

    fn honest(&self, list: &[Id]) -> Set {
        let honest = list.iter().filter(|id| **id >= self.liars);
        honest.map(|id| 1 << id).sum()
    }

    fn with_liars(&self, set: Set, list: &[Id]) -> Voters {
        let is_in = |id: &Id| *id < self.liars || set >> id & 1 == 1;
        list.iter().copied().filter(is_in).collect()
    }

    /// Every step that may be possible. [`Self::after`] refuses the others.
    pub fn steps(&self, world: &World, steps: &mut Vec<Step>) {
        steps.push(Step::Change);
        if self.prunes {
            steps.extend((self.liars..world.sessions.len() as Id).map(Step::Forget));
        }
        for (list, (voters, _)) in world.lists.iter().enumerate() {
            for set in subsets(self.honest(voters)) {
                for history in Self::histories(world, set) {
                    self.steps_from(world, (list, set), history, steps);
                }
            }
        }
    }

    /// What the liar can send to all of these sessions, before it adds a list or a request.
    fn histories(world: &World, set: Set) -> Vec<History> {
        let own = || members(set).map(|id| &world.session(id).history);
        let anchors = world.lists.iter().map(|it| &it.1).chain([&world.anchor]);
        let mut all = Vec::new();
        for base in own().chain(anchors) {
            if !all.contains(base) && own().all(|it| base.contains(it)) {
                let targets = 0..world.writes.len() as WriteId;
                let new = Vec::from_iter(targets.filter_map(|it| world.replayed(base, it)));
                all.retain(|it| !new.contains(it));
                all.extend(new);
            }
        }
        all
    }

    /// It leaves out what cannot help the liar: signers beyond those that it needs, and anchors that no copy waits for.
    fn steps_from(&self, world: &World, to: (usize, Set), history: History, steps: &mut Vec<Step>) {
        let (list, set) = to;
        let signs = |id| self.memory(world, id, &history) == Memory::Intact;
        let is_newest = history.newest_list().1 == list;
        if !is_newest || !members(set).all(signs) {
            let listed = history.with((!is_newest).then_some(Entry::List(list as u8)));
            let moves = [listed.with([Entry::ColdStart]), listed].map(|it| Step::Move(set, it));
            return steps.extend(moves.into_iter().filter(|_| world.moves < self.moves));
        }
        let is_least = |is_enough: &dyn Fn(Set) -> bool| {
            is_enough(set) && !members(set).any(|id| is_enough(set & !(1 << id)))
        };
        let is_least_for =
            |view: &usize| is_least(&|set| self.accepts(world, set, &history, *view));
        let views = Vec::from_iter((0..=world.head()).filter(is_least_for));
        let mut requests = Vec::from_iter(views.iter().copied().map(Request::Start));
        for copy in (0..world.copies.len()).filter(|_| !views.is_empty()) {
            let commit = |is_clean_stop| Request::Commit {
                copy,
                is_clean_stop,
            };
            requests.extend([Request::Serve(copy), commit(false), commit(true)]);
        }
        let answer = |request| Step::Answer(set, history.clone(), request);
        steps.extend(requests.into_iter().map(answer));
        let voters = &world.lists[world.head()].0;
        if is_least(&|set| 2 * self.with_liars(set, voters).len() > voters.len()) {
            // A cold start that nobody needs can still raise the count that a running copy accepts.
            let is_running = |it: &Copy| it.own == history.counter().0 && !it.awaits_anchor;
            let inflated = world
                .copies
                .iter()
                .any(is_running)
                .then(|| history.with([Entry::ColdStart]));
            let useful = inflated
                .into_iter()
                .chain([history])
                .filter(|it| world.may_use_anchor(it));
            steps.extend(useful.map(|it| Step::Anchor(set, it)));
        }
    }

    pub fn after(&self, world: &World, step: &Step) -> Option<World> {
        if let Step::Move(_, history) | Step::Anchor(_, history) = step
            && history.cold_starts() > self.cold_starts
        {
            return None;
        }
        let mut next = world.clone();
        match step {
            Step::Change => Self::change(&mut next, *self.changes.get(world.head())?),
            Step::Forget(id) => Self::forget(&mut next, *id)?,
            Step::Move(set, history) => self.confirm(&mut next, *set, history)?,
            Step::Anchor(set, history) => self.anchor(&mut next, *set, history)?,
            Step::Answer(set, history, request) => {
                self.answer(&mut next, *set, history, *request)?
            }
        }
        (next != *world).then_some(next)
    }

    fn change(world: &mut World, change: Change) {
        let (Change::Restart(token)
        | Change::Downgrade(token)
        | Change::Add(token)
        | Change::Remove(token)) = change;
        let mut voters = world.lists[world.head()].0.clone();
        voters.retain(|id| world.session(*id).token != token);
        if change != Change::Remove(token) {
            voters.push(world.sessions.len() as Id);
            world.sessions.push(Session {
                token,
                is_strict: world.sessions[0].is_strict && change != Change::Downgrade(token),
                history: History::first(),
                confirmed: None,
                forgotten: None,
            });
        }
        world.lists.push((voters, world.anchor.clone()));
    }

    fn forget(world: &mut World, id: Id) -> Option<()> {
        let is_first = world.sessions.iter().all(|it| it.forgotten.is_none());
        let session = &mut world.sessions[usize::from(id)];
        session.confirmed.take().filter(|_| is_first)?;
        session.forgotten = session.history.lists().map(|it| it.1).max();
        session.history = History::first();
        Some(())
    }

    fn memory(&self, world: &World, id: Id, history: &History) -> Memory {
        match world.session(id).confirmed {
            _ if id < self.liars || !world.session(id).is_strict => Memory::Intact,
            None if self.has(Rule::Restart) => Memory::Lost,
            Some(at) if at != history.newest_list().0 && self.has(Rule::HandOver) => {
                Memory::Earlier
            }
            Some(_) | None => Memory::Intact,
        }
    }

    /// An unconfirmed session keeps nothing, because a snapshot can take it to any history.
    fn send(&self, world: &mut World, set: Set, history: &History) {
        for id in members(set) {
            if self.memory(world, id, history) != Memory::Lost {
                world.sessions[usize::from(id)].history.clone_from(history);
            }
        }
    }

    fn confirm(&self, world: &mut World, set: Set, history: &History) -> Option<()> {
        let (position, list) = history.newest_list();
        let holders = self.with_liars(set, &world.lists[list].0);
        let is_ready = |world: &World, id: &Id| self.memory(world, *id, history) == Memory::Intact;
        let mut confirms = None;
        while let Some(id) = members(set)
            .find(|id| !is_ready(world, id) && self.is_confirmed(world, *id, &holders, history))
        {
            world.sessions[usize::from(id)].confirmed = Some(position);
            confirms = Some(());
        }
        self.send(world, set, history);
        world.moves += 1;
        // A planted breach lets a session sign without a confirmation.
        let is_breach = !self.has(Rule::Restart) || !self.has(Rule::HandOver);
        confirms.or(is_breach.then_some(()))
    }

    fn is_confirmed(&self, world: &World, own: Id, holders: &[Id], history: &History) -> bool {
        let ((position, list), session) = (history.newest_list(), world.session(own));
        let since = session.confirmed.unwrap_or(position);
        let earlier = history
            .lists()
            .filter(|it| (since..position).contains(&it.0));
        let earlier = Vec::from_iter(earlier.map(|it| world.lists[it.1].0.to_vec()));
        // The host shows the session the oldest view that has this list.
        let (voters, anchor) = &world.lists[list];
        let claim = Claim {
            own,
            voters,
            past: match (session.confirmed, session.forgotten) {
                (Some(_), _) => Past::Lists(&earlier),
                (None, Some(seen)) => Past::Forgotten {
                    has_seen_later_list: list < seen,
                },
                (None, None) => Past::Nothing,
            },
            has_anchor: history.contains(anchor) || !self.has(Rule::AnchorInLog),
            is_counted: history.cold_starts() > history.cold_starts_before(position)
                || !self.has(Rule::ColdStart),
        };
        let others = holders.iter().filter(|id| **id != own);
        claim.is_confirmed(&Vec::from_iter(
            others.map(|id| (*id, self.memory(world, *id, history))),
        ))
    }

    fn anchor(&self, world: &mut World, set: Set, history: &History) -> Option<()> {
        let voters = &world.lists[world.head()].0;
        let needs_list = voters.len() / 2 < world.most_voters / 2 && self.has(Rule::AnchorList);
        let is_valid = !world.anchor.contains(history)
            && (!needs_list || history.newest_list().1 == world.head());
        world.most_voters = world.most_voters.max(voters.len());
        world.anchor.clone_from(history);
        self.send(world, set, history);
        is_valid.then_some(())
    }

    /// Whether a client with this view of the chain accepts the signatures.
    fn accepts(&self, world: &World, set: Set, history: &History, view: usize) -> bool {
        let listed = &world.lists[history.newest_list().1].0;
        let current = match self.has(Rule::CurrentVoters) {
            true => &world.lists[view].0,
            false => listed,
        };
        let mut signers = self.with_liars(set, listed);
        let has_majority = 2 * signers.len() > listed.len();
        signers.retain(|id| current.contains(id));
        if !self.has(Rule::Quorum) {
            return has_majority && 2 * signers.len() > current.len();
        }
        let describe = |id: Id| {
            let shares = id < self.liars && self.has(Rule::Processors);
            let processor = if shares { 0 } else { world.session(id).token };
            let is_strict = world.session(id).is_strict || !self.has(Rule::StrictSigners);
            (processor, is_strict)
        };
        let signers = signers.into_iter().map(describe);
        has_majority && check_signers(signers, current.len(), listed.len()).is_ok()
    }

    /// Guard's rules. A copy stops wherever it would ask for an approval.
    fn accepting_copy(
        &self,
        world: &mut World,
        set: Set,
        history: &History,
        request: Request,
    ) -> Option<Copy> {
        let ((last, written), cold_starts) = (history.counter(), history.cold_starts());
        match request {
            Request::Start(view) => {
                let is_fresh = view == world.head() || !self.has(Rule::FreshView);
                let is_accepted = is_fresh && self.accepts(world, set, history, view);
                (is_accepted && written == cold_starts).then_some(Copy {
                    own: last,
                    view,
                    awaits_anchor: !world.write(last).is_clean_stop,
                })
            }
            Request::Serve(at) | Request::Commit { copy: at, .. } => {
                let mut copy = world.copies.remove(at);
                let known = world.write(copy.own).max_cold_starts;
                if (copy.awaits_anchor || cold_starts != known) && self.has(Rule::ViewAfterAnchor) {
                    copy.view = world.head();
                }
                let mut views = copy.view..=world.head();
                copy.view = views.find(|it| self.accepts(world, set, history, *it))?;
                let is_anchored = world.anchor.cold_starts() == cold_starts
                    && history.contains(&world.anchor)
                    || !self.has(Rule::AnchoredColdStart);
                let goes_on = cold_starts == known || cold_starts > known && is_anchored;
                let has_served = matches!(request, Request::Serve(_)) || !copy.awaits_anchor;
                (last == copy.own && goes_on && has_served).then_some(copy)
            }
        }
    }

    fn answer(
        &self,
        world: &mut World,
        set: Set,
        history: &History,
        request: Request,
    ) -> Option<()> {
        let (last, cold_starts) = (history.counter().0, history.cold_starts());
        let mut copy = self.accepting_copy(world, set, history, request)?;
        let is_clean_stop =
            matches!(request, Request::Commit { is_clean_stop, .. } if is_clean_stop);
        let mut history = history.clone();
        if let Request::Serve(_) = request {
            let is_anchored = world.anchor.0.contains(&Entry::Write(copy.own));
            (copy.awaits_anchor && (is_anchored || !self.has(Rule::AnchorWitnesses)))
                .then_some(())?;
            copy.awaits_anchor = false;
        } else {
            copy.own = world.writes.len() as WriteId;
            history.0.push(Entry::Write(copy.own));
            world.writes.push(Write {
                previous: last,
                max_cold_starts: cold_starts,
                is_clean_stop,
            });
        }
        if !copy.awaits_anchor {
            world.serve(copy.own);
        }
        world.copies.extend((!is_clean_stop).then_some(copy));
        world.copies.sort_by_key(|it| it.own);
        self.send(world, set, &history);
        (world.is_deceived || world.writes.len() <= self.writes + 1).then_some(())
    }
}
