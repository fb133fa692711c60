//! The interface between the log and an application.

use crate::format::entry::{Control, Entry};
use crate::format::level::FeatureLevel;
use crate::format::stream::{Decoder, Encoder};
use crate::operations::recorder::{OperationId, Recorder};
use crate::state::{LogState, Violation};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::any::Any;
use std::io;
use std::ops::{Range, RangeInclusive};
use std::panic::AssertUnwindSafe;
use synod_proof::{Operation, Series};
use synod_wire::{Address, Hash};

/// A value that is stored or sent. It is encoded with postcard, so new enum variants go at the end. Equal values must
/// have equal encodings: use `BTreeMap`, not `HashMap`.
pub trait Message: Serialize + DeserializeOwned + Send + Sync + 'static {}

impl<T: Serialize + DeserializeOwned + Send + Sync + 'static> Message for T {}

/// A deterministic state machine. Every node starts from `Default` and applies the same commands in the same order.
///
/// The log batches commands, forwards them to the leader, serves linearizable reads, and stores and transfers
/// snapshots. Several state machines can share a log. No method may read a clock, a file or a random number. A panic
/// stops the log on this node.
pub trait StateMachine: Default + Send + Sync + 'static {
    /// The name that is recorded in the data directory.
    const NAME: &'static str;
    /// The tag of this state machine's entries, unique within a log. Tags below 128 are reserved for Synod.
    const TAG: u8;
    /// The feature level at which this state machine begins. Below it, it gets no commands and no events.
    const LEVEL: FeatureLevel = FeatureLevel::V2;
    /// Formats that predate this trait. A new state machine has none.
    const LEGACY: Option<LegacyFormat<Self>> = None;

    /// A write.
    type Command: Message;
    /// The result of a command, including any refusal.
    type Response: Message;
    /// A view of the state that later commands do not change, such as a clone of a persistent map.
    type Snapshot: Message;

    /// Applies a committed command.
    fn apply(&mut self, context: &mut Context, command: Self::Command) -> Self::Response;

    /// Captures the state. No entry is applied meanwhile, so it should be cheap. Another thread encodes the result.
    fn snapshot(&self) -> Self::Snapshot;

    /// Rebuilds the state, or says why the snapshot is inconsistent.
    fn restore(snapshot: Self::Snapshot) -> Result<Self, &'static str>;

    /// Checks a command without the state. The leader calls it before it proposes a command, and each follower before it
    /// appends one.
    fn validate(_command: &Self::Command) -> Result<(), &'static str> {
        Ok(())
    }

    /// The feature level that a command needs. Below it, the log refuses the command, and ignores an entry that holds it.
    fn level(_command: &Self::Command) -> FeatureLevel {
        Self::LEVEL
    }

    /// A deterministic estimate of the snapshot's size, in constant time. The log snapshots a large state less often.
    fn size_bytes(&self) -> u64 {
        0
    }

    /// Whether only the leader may create this command, as in [`crate::Batchable::pack`]. The log then refuses it from a
    /// [`crate::Handle`]'s `submit`, which any member can call.
    fn is_packed(_command: &Self::Command) -> bool {
        false
    }

    /// The serial numbers that a series has used so far, if this state machine records that series.
    fn serials(&self, _series: Series) -> Option<Range<u64>> {
        None
    }

    /// Reacts to an entry that the log has handled itself, such as a change of membership.
    fn observe(&mut self, _context: &mut Context, _event: Event) {}
}

/// What the log did with an entry that no state machine applied.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Event<'a> {
    /// It applied a control entry.
    Control(&'a Control),
    /// It ignored an invalid entry.
    Rejected(Violation),
    /// It raised the cluster's feature level to this one. An entry that skips levels causes one event for each.
    LevelRaised(FeatureLevel),
}

/// The entry that is being applied, and the log's state at that entry. It is the same on every node.
pub struct Context<'a> {
    log: &'a mut LogState,
    recorder: &'a mut Recorder,
    pub(crate) entry: &'a Entry,
    pub(crate) notify: bool,
    spent: u64,
    /// The state machines with lower tags, while a command is applied. A panic stops the log, so nobody sees them broken.
    pub(crate) earlier: AssertUnwindSafe<Vec<&'a mut (dyn Any + Send + Sync)>>,
}

impl<'a> Context<'a> {
    pub(crate) fn new(log: &'a mut LogState, recorder: &'a mut Recorder, entry: &'a Entry) -> Self {
        let notify = false;
        Self {
            log,
            recorder,
            entry,
            notify,
            spent: 0,
            earlier: AssertUnwindSafe(Vec::new()),
        }
    }

    /// The entry's index. The commands of a batch share it.
    pub fn index(&self) -> u64 {
        self.log.applied_index
    }

    /// Log time in Unix milliseconds. It follows the leaders' clocks, but never goes back.
    pub fn time_ms(&self) -> u64 {
        self.log.log_time_ms
    }

    /// Terms and members, including this entry. The Merkle tree may lack it until [`Self::seal`] is called.
    pub fn log(&self) -> &LogState {
        self.log
    }

    /// The log's state, and a state machine with a lower tag, for a command that changes two of them atomically.
    /// Panics if the log has no such state machine, or in [`StateMachine::observe`].
    #[doc(hidden)]
    pub fn machine<M: StateMachine>(&mut self) -> (&LogState, &mut M) {
        let found = self.earlier.iter_mut().find_map(|it| it.downcast_mut());
        let machine = found.unwrap_or_else(|| panic!("the command needs {}", M::NAME));
        (self.log, machine)
    }

    /// The encoded entry.
    pub fn entry(&self) -> &'a Entry {
        self.entry
    }

    /// Commits the entry's Merkle leaf to an operation, so that [`crate::Log::prove_operation`] can prove it.
    ///
    /// Nothing is recorded at feature level 1, in [`StateMachine::observe`], or after [`Self::seal`]. The position in
    /// the result is then 0.
    pub fn record(&mut self, operation: &Operation) -> OperationId {
        OperationId::new(self.index(), self.recorder.record(operation))
    }

    /// Adds to the work that this entry's commands have done, in a unit of the caller's choice, and returns the total.
    /// A state machine can use it to bound the time that one entry takes.
    pub fn spend(&mut self, work: u64) -> u64 {
        self.spent = self.spent.saturating_add(work);
        self.spent
    }

    /// Ends the entry's operations, and returns the Merkle root that includes the entry. Only a command that has an
    /// entry of its own should call it.
    pub fn seal(&mut self) -> Hash {
        self.recorder.seal(&mut self.log.tree);
        self.log.tree.root()
    }

    /// Records the wallet of the current term's leader. Returns `false` if there is no term, or if it has another author.
    pub fn set_author(&mut self, wallet: Address) -> bool {
        let term = self.log.term.as_mut();
        term.is_some_and(|term| *term.author.get_or_insert(wallet) == wallet)
    }

    /// Appends a block of history to the archive, which every node keeps on its disk. [`crate::Log::read_block`] reads it.
    ///
    /// A log has one archive, for one state machine, from feature level 2 on. This panics at level 1, or if `number` is
    /// not the number of blocks so far.
    pub fn archive(&mut self, number: u64, block: Vec<u8>) {
        let is_next = self.log.level >= FeatureLevel::V2 && number == self.log.archive.count();
        assert!(is_next, "cannot append block {number} to the archive");
        self.log.archive.append(block);
    }

    /// Makes every node take a snapshot after this entry, and erase the entries up to it from its disk. It has no effect
    /// below feature level 3. [`crate::Log::wait_erased`] waits for it.
    pub fn erase_log(&mut self) {
        if self.log.level >= FeatureLevel::V3 {
            self.log.schedule.request_erasure();
        }
    }

    /// Wakes the log's subscribers ([`crate::Changes`]). Commands do not wake them otherwise.
    pub fn notify(&mut self) {
        self.notify = true;
    }
}

/// The entry and snapshot formats of a state machine that was released before [`StateMachine`] existed.
pub struct LegacyFormat<M: StateMachine> {
    /// The tags of entries that hold a single command. Such commands skip [`StateMachine::validate`].
    pub tags: RangeInclusive<u8>,
    /// Encodes a command as an entry body, if it has one of these tags.
    pub encode: fn(&M::Command) -> Option<Vec<u8>>,
    /// The inverse of `encode`.
    pub decode: fn(&[u8]) -> postcard::Result<M::Command>,
    /// Appends the state of a log that has only this state machine, in snapshot version 2.
    pub save: fn(&mut Encoder, &LogState, &M) -> io::Result<()>,
    /// The inverse of `save`.
    pub load: fn(&mut Decoder) -> Result<Loaded<M>, String>,
}

type Loaded<M> = (LogState, M);
