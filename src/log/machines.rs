//! The whole replicated state: the log's own state and its state machines. Their types are erased here, so that neither
//! Raft nor the node is generic over them.

mod section;
mod snapshot;

pub use section::BackupReader;
pub(crate) use snapshot::View;

use crate::format::audit::CountColdStart;
use crate::format::entry::{BATCH_LEN_MAX, BadEntry, Entry, FIRST_MACHINE_TAG};
use crate::format::level::{FeatureLevel, LOG_TAG};
use crate::format::round::RoundStart;
use crate::format::stream::{Decoder, Encoder};
use crate::format::types::Payload;
use crate::format::values::Body;
use crate::format::{encodes_as, shared};
use crate::operations::recorder::Recorder;
use crate::state::{LogState, Outcome, Violation};
use crate::state_machine::{Context, Event, StateMachine};
use bytes::Bytes;
use postcard::ser_flavors::Size;
use std::any::Any;
use std::io;
use std::ops::{Deref, Range};
use synod_proof::Series;

/// Lower tags belong to built-in state machines, which follow the feature level.
const FIRST_PROGRAM_TAG: u8 = 128;

/// The responses to the commands of one entry.
#[derive(Debug)]
pub struct Responses(Box<dyn Any + Send + Sync>);

impl Responses {
    /// Panics if the entry was for another state machine.
    pub fn of<M: StateMachine>(self) -> Vec<M::Response> {
        let responses = self.0.downcast();
        *responses.expect("a tag belongs to one state machine")
    }
}

/// The applied state of one state machine, and of the log at the same index.
pub struct StateRef<'a, M> {
    /// The log's own state.
    pub log: &'a LogState,
    machine: &'a M,
}

impl<M> Deref for StateRef<'_, M> {
    type Target = M;

    fn deref(&self) -> &M {
        self.machine
    }
}

/// The replicated state. It does no I/O, so a test can apply entries to it directly.
#[derive(Default)]
pub struct State {
    /// The log's own state.
    pub log: LogState,
    /// Sorted by tag.
    machines: Vec<Box<dyn Machine>>,
    /// Set to imitate an older program.
    pub(crate) level_limit: Option<FeatureLevel>,
    pub(crate) recorder: Recorder,
}

impl State {
    /// Adds a state machine. Panics if one of its tags is taken.
    #[must_use]
    pub fn with<M: StateMachine>(mut self) -> Self {
        let machine = M::default();
        for tag in (0..=u8::MAX).filter(|tag| machine.owns(*tag)) {
            let is_free = tag >= FIRST_MACHINE_TAG && tag != LOG_TAG && self.owner(tag).is_err();
            assert!(
                is_free,
                "{} cannot use entry tag {tag}, which is taken",
                M::NAME
            );
        }
        self.machines.push(Box::new(machine));
        self.machines.sort_by_key(|machine| machine.id());
        self
    }

    /// Panics if `M` was not added.
    pub fn get<M: StateMachine>(&self) -> StateRef<'_, M> {
        let mut machines = self.machines.iter();
        let machine = machines.find_map(|machine| (&**machine as &dyn Any).downcast_ref());
        StateRef {
            log: &self.log,
            machine: machine.unwrap_or_else(|| missing::<M>()),
        }
    }

    /// Panics if `M` was not added.
    pub fn get_mut<M: StateMachine>(&mut self) -> &mut M {
        let mut machines = self.machines.iter_mut();
        let machine = machines.find_map(|machine| (&mut **machine as &mut dyn Any).downcast_mut());
        machine.unwrap_or_else(|| missing::<M>())
    }

    /// The same state machines before any entry.
    pub(crate) fn empty(&self) -> Self {
        let machines = self.machines.iter().map(|machine| machine.empty());
        Self {
            log: LogState::default(),
            machines: machines.collect(),
            level_limit: self.level_limit,
            recorder: Recorder::default(),
        }
    }

    /// Captures the state as cheaply as a snapshot does, so that the copy can be built without the lock.
    pub(crate) fn fork(&self) -> Fork {
        let (log, level_limit) = (self.log.clone(), self.level_limit);
        let forks = Vec::from_iter(self.machines.iter().map(|machine| machine.fork()));
        Box::new(move || {
            let machines = forks
                .into_iter()
                .map(|fork| fork())
                .collect::<Result<_, _>>()?;
            Ok(Self {
                log,
                machines,
                level_limit,
                recorder: Recorder::default(),
            })
        })
    }

    /// Names the program's own state machines and their tags. It is empty if there are only built-in ones.
    pub fn layout(&self) -> String {
        let ids = self.machines.iter().map(|machine| machine.id());
        let own = ids.filter(|(tag, _)| *tag >= FIRST_PROGRAM_TAG);
        let names: Vec<_> = own
            .map(|(tag, name)| format!("{name} (tag {tag})"))
            .collect();
        match names.is_empty() {
            true => String::new(),
            false => format!("[{}]", names.join(", ")),
        }
    }

    /// The highest feature level that this program supports.
    pub fn highest_level(&self) -> FeatureLevel {
        let limit = self.level_limit.unwrap_or(FeatureLevel::LATEST);
        limit.min(FeatureLevel::LATEST)
    }

    fn check_supported(&self, level: FeatureLevel) -> Result<(), BadEntry> {
        match level <= self.highest_level() {
            true => Ok(()),
            false => Err(BadEntry::Postcard(level.too_high_for(self.highest_level()))),
        }
    }

    /// The sum of [`StateMachine::size_bytes`].
    pub fn size_bytes(&self) -> u64 {
        let sizes = self.machines.iter().map(|machine| machine.estimate_bytes());
        sizes.fold(0, u64::saturating_add)
    }

    /// As [`StateMachine::serials`].
    pub(crate) fn serials(&self, series: Series) -> Option<Range<u64>> {
        let mut machines = self.machines.iter();
        machines.find_map(|machine| machine.used_serials(series))
    }

    /// Whether the only state machine of level 1 has a legacy format. The others are empty at that level.
    fn is_legacy_at_level_1(&self) -> bool {
        let is_later = |machine: &dyn Machine| machine.first_level() > FeatureLevel::V1;
        matches!(&self.machines[..], [first, rest @ ..] if first.is_legacy() && rest.iter().all(|it| is_later(&**it)))
    }

    fn owner(&self, tag: u8) -> Result<usize, BadEntry> {
        let found = self.machines.iter().position(|machine| machine.owns(tag));
        found.ok_or_else(|| BadEntry::Postcard(format!("no state machine has tag {tag}")))
    }

    /// Checks that an entry holds valid commands in their canonical encoding. It does not look at the state.
    pub fn validate(&self, entry: &Entry) -> Result<(), BadEntry> {
        match (entry.control(), entry.raise_level()) {
            _ if RoundStart::decode(entry.body()).is_some() => {
                self.check_supported(FeatureLevel::V3)
            }
            (Some(_), _) => Ok(()),
            (None, Some(raise)) => self.check_supported(raise.level),
            (None, None) if CountColdStart::decode(entry.body()).is_some() => {
                self.check_supported(FeatureLevel::V3)
            }
            (None, None) => {
                self.check_supported(entry.format_level())?;
                entry.decode_body(|body| self.machines[self.owner(entry.tag())?].check(body))
            }
        }
    }

    /// Applies a committed entry, and says whether to wake subscribers. It fails only if [`Self::validate`] would.
    pub fn apply(
        &mut self,
        index: u64,
        payload: &Payload,
    ) -> Result<(Outcome<Responses>, bool), BadEntry> {
        self.log.begin(index, payload, &mut self.recorder);
        let applied = match payload {
            Payload::Normal(entry) => self.interpret(entry),
            Payload::Blank | Payload::Membership(_) => Ok((Outcome::Raft, true)),
        };
        self.recorder.seal(&mut self.log.tree);
        if self.log.level >= FeatureLevel::V3 {
            let size_bytes = self.size_bytes();
            self.log.schedule.follow_size(size_bytes);
        }
        applied
    }

    fn interpret(&mut self, entry: &Entry) -> Result<(Outcome<Responses>, bool), BadEntry> {
        if let Some(raise) = entry.raise_level() {
            self.check_supported(raise.level)?;
        }
        if entry.control().is_some() {
            // A term mark is the root that includes its TermStart.
            self.recorder.seal(&mut self.log.tree);
        }
        let level_before = self.log.level;
        let handled = match self.log.apply(entry).transpose() {
            Some(handled) => handled,
            None => {
                let owner = self.owner(entry.tag())?;
                let mut context = Context::new(&mut self.log, &mut self.recorder, entry);
                let (earlier, rest) = self.machines.split_at_mut(owner);
                for machine in earlier {
                    context.earlier.push(&mut **machine);
                }
                if let Some(responses) = rest[0].apply_entry(&mut context)? {
                    return Ok((Outcome::Applied(responses), context.notify));
                }
                Err(Violation::AboveLevel)
            }
        };
        self.recorder.seal(&mut self.log.tree);
        let level = self.log.level;
        let (outcome, event) = match handled {
            Ok(outcome) => (outcome, entry.control().map(Event::Control)),
            Err(why) => {
                let outcome = match why {
                    // Its author only learns that it does not lead the term.
                    Violation::SecondLeader => Outcome::TermStarted(false),
                    _ => Outcome::Rejected(why, entry.clone()),
                };
                (outcome, Some(Event::Rejected(why)))
            }
        };
        // One entry can pass several levels, and a state machine may have to convert its state for each.
        let passed = (level_before.get()..=level.get())
            .skip(1)
            .filter_map(FeatureLevel::new);
        let raises = passed.map(|level| (level, Event::LevelRaised(level)));
        for (level, event) in raises.chain(event.map(|event| (level, event))) {
            // A node that lacks a later state machine must reach the same state.
            let machines = self.machines.iter_mut();
            for machine in machines.filter(|machine| machine.first_level() <= level) {
                let mut context = Context::new(&mut self.log, &mut self.recorder, entry);
                machine.on_event(&mut context, event);
            }
        }
        Ok((outcome, true))
    }
}

fn missing<M: StateMachine>() -> ! {
    panic!("{} is not part of the application", M::NAME)
}

/// Encodes commands as the body of one entry: the state machine's tag, and then the list.
pub(crate) fn encode_commands<M: StateMachine>(commands: &[M::Command]) -> Result<Body, BadEntry> {
    if let (Some(legacy), [command]) = (M::LEGACY, commands)
        && let Some(body) = (legacy.encode)(command)
    {
        return Ok(body.into());
    }
    let len = postcard::serialize_with_flavor(commands, Size::default())?;
    let mut bytes = Vec::with_capacity(1 + len);
    bytes.push(M::TAG);
    let Body { bytes, values } = postcard::serialize_with_flavor(commands, Body::from(bytes))?;
    let bytes = Bytes::from(bytes);
    // An entry that the followers refuse would block the log.
    shared::within(&bytes, check_commands::<M>)?;
    let bytes = bytes.into();
    Ok(Body { bytes, values })
}

fn decode_commands<M: StateMachine>(body: &[u8]) -> Result<Vec<M::Command>, BadEntry> {
    if let Some(legacy) = M::LEGACY.filter(|_| body[0] != M::TAG) {
        return Ok(vec![(legacy.decode)(body)?]);
    }
    split_batch(body)?;
    Ok(postcard::from_bytes(&body[1..])?)
}

/// The number of commands in a body, and their bytes.
fn split_batch(body: &[u8]) -> Result<(usize, &[u8]), BadEntry> {
    match postcard::take_from_bytes(&body[1..])? {
        batch @ (1..=BATCH_LEN_MAX, _) => Ok(batch),
        (len, _) => Err(BadEntry::Postcard(format!("a batch of {len} commands"))),
    }
}

fn check_commands<M: StateMachine>(body: &[u8]) -> Result<(), BadEntry> {
    let is_canonical = match M::LEGACY.filter(|_| body[0] != M::TAG) {
        Some(legacy) => (legacy.encode)(&(legacy.decode)(body)?).as_deref() == Some(body),
        None => check_batch::<M>(body)?,
    };
    match is_canonical {
        true => Ok(()),
        false => Err(BadEntry::NotCanonical),
    }
}

/// Returns whether the encoding is canonical. It holds one command at a time, which keeps its memory in the cache.
fn check_batch<M: StateMachine>(body: &[u8]) -> Result<bool, BadEntry> {
    let (len, mut rest) = split_batch(body)?;
    let mut is_canonical = encodes_as(&(M::TAG, len), &body[..body.len() - rest.len()]);
    for _ in 0..len {
        let (command, after) = postcard::take_from_bytes::<M::Command>(rest)?;
        M::validate(&command).map_err(|why| BadEntry::Postcard(why.to_owned()))?;
        is_canonical &= encodes_as(&command, &rest[..rest.len() - after.len()]);
        rest = after;
    }
    Ok(is_canonical && rest.is_empty())
}

/// Encodes the state that one state machine had when the section was made.
type Section = Box<dyn Fn(&mut Encoder) -> io::Result<()> + Send>;

/// Builds a copy of a captured state.
pub(crate) type Fork<T = State> = Box<dyn FnOnce() -> Result<T, &'static str>>;

/// [`StateMachine`] as a trait object.
trait Machine: Any + Send + Sync {
    fn id(&self) -> (u8, &'static str);
    fn owns(&self, tag: u8) -> bool;
    fn is_legacy(&self) -> bool;
    fn empty(&self) -> Box<dyn Machine>;
    fn check(&self, body: &[u8]) -> Result<(), BadEntry>;
    fn first_level(&self) -> FeatureLevel;
    fn estimate_bytes(&self) -> u64;
    fn used_serials(&self, series: Series) -> Option<Range<u64>>;
    /// `None` if a command is above the cluster's level. Then none is applied.
    fn apply_entry(&mut self, context: &mut Context) -> Result<Option<Responses>, BadEntry>;
    fn on_event(&mut self, context: &mut Context, event: Event);
    fn section(&self) -> Section;
    fn fork(&self) -> Fork<Box<dyn Machine>>;
    fn load(&mut self, input: &mut Decoder) -> Result<(), String>;
    fn save_interleaved(&self, out: &mut Encoder, log: &LogState) -> io::Result<()>;
    fn load_interleaved(&mut self, input: &mut Decoder) -> Result<LogState, String>;
}

impl<M: StateMachine> Machine for M {
    fn id(&self) -> (u8, &'static str) {
        (M::TAG, M::NAME)
    }

    fn owns(&self, tag: u8) -> bool {
        tag == M::TAG || M::LEGACY.is_some_and(|legacy| legacy.tags.contains(&tag))
    }

    fn is_legacy(&self) -> bool {
        M::LEGACY.is_some()
    }

    fn empty(&self) -> Box<dyn Machine> {
        Box::new(M::default())
    }

    fn check(&self, body: &[u8]) -> Result<(), BadEntry> {
        check_commands::<M>(body)
    }

    fn first_level(&self) -> FeatureLevel {
        M::LEVEL
    }

    fn estimate_bytes(&self) -> u64 {
        self.size_bytes()
    }

    fn used_serials(&self, series: Series) -> Option<Range<u64>> {
        self.serials(series)
    }

    fn apply_entry(&mut self, context: &mut Context) -> Result<Option<Responses>, BadEntry> {
        let commands = context.entry.decode_body(decode_commands::<M>)?;
        let level = context.log().level;
        if M::LEVEL > level || commands.iter().any(|command| M::level(command) > level) {
            return Ok(None);
        }
        let responses = commands.into_iter().map(|it| self.apply(context, it));
        Ok(Some(Responses(Box::new(Vec::from_iter(responses)))))
    }

    fn on_event(&mut self, context: &mut Context, event: Event) {
        self.observe(context, event);
    }

    fn section(&self) -> Section {
        let snapshot = self.snapshot();
        Box::new(move |out| out.put(&(M::TAG, M::NAME, &snapshot)))
    }

    fn fork(&self) -> Fork<Box<dyn Machine>> {
        let snapshot = self.snapshot();
        Box::new(move || Ok(Box::new(M::restore(snapshot)?) as Box<dyn Machine>))
    }

    fn load(&mut self, input: &mut Decoder) -> Result<(), String> {
        *self = M::restore(input.take()?)?;
        Ok(())
    }

    fn save_interleaved(&self, out: &mut Encoder, log: &LogState) -> io::Result<()> {
        (M::LEGACY.expect("it has a legacy format").save)(out, log, self)
    }

    fn load_interleaved(&mut self, input: &mut Decoder) -> Result<LogState, String> {
        let (log, machine) = (M::LEGACY.expect("it has a legacy format").load)(input)?;
        *self = machine;
        Ok(log)
    }
}
