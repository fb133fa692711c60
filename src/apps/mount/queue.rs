//! Shares a volume between the kernel's requests and guard's threads. No request blocks a thread: its reply is queued
//! until its commit, and the request itself while the volume has no room.

use super::caller::Process;
use super::fetches::{Fetches, Receiver, WaitingReads, Wanted};
use super::gate::{self, OutputGate};
use super::state::{Failure, FolderModes, Need, Outcome, State};
use crate::commit_on::CommitOn;
use fuser::Errno;
use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use synod_volume::{Access, Bucket, Op, Volume};

const POISONED: &str = "a thread has panicked while it changed the volume";
/// Further streams of output do not lengthen the pause before a commit.
const HELD_MAX: usize = 1024;

/// Sends a reply, or else this error.
type Answer = Box<dyn FnOnce(Result<(), Errno>) + Send>;
/// Returns `None` if it has to wait for room.
type Attempt = Box<dyn FnMut(&mut State) -> Option<Answer> + Send>;

/// A volume that can be mounted.
pub struct Served {
    queue: Mutex<Queue>,
    pub(super) bucket: Arc<dyn Bucket>,
    /// Wakes [`Self::wait`].
    changed: Condvar,
    /// Wakes [`Self::gather`].
    gathered: Condvar,
}

/// The kernel bounds these collections: each entry is one of its requests.
struct Queue {
    state: State,
    blocked: VecDeque<(Process, Attempt)>,
    waiting: Vec<(Need, Answer)>,
    fetching: Fetches,
    /// Replies up to this operation have been released.
    released: Op,
    /// The operation for which each held stream of output waits.
    held: Vec<Op>,
    /// How many writers and streams waited when the last commit ended.
    expected: usize,
    /// Whether a call was among them. The next one would otherwise just miss the commit that output has started.
    expects_call: bool,
    /// Whether the volume wanted a commit and a checkpoint when it was last unlocked.
    wanted: [bool; 2],
    gate: Option<Arc<dyn OutputGate>>,
}

impl Queue {
    /// Returns whether the call has run. A reply that is due goes into `ready`.
    fn attempt(
        &mut self,
        (caller, call): &mut (Process, Attempt),
        ready: &mut Vec<Answer>,
    ) -> bool {
        self.state.need = Need::default();
        match call(&mut self.state) {
            None => return false,
            Some(answer) if self.state.need.op <= self.state.volume.committed() => {
                ready.push(answer)
            }
            Some(answer) => {
                let State { need, volume, .. } = &mut self.state;
                let is_held = |it| gate::take_over_wait(it, *need, caller.thread(), volume);
                if self.gate.as_deref().is_some_and(is_held) {
                    ready.push(answer);
                } else {
                    volume.request(need.op);
                    self.waiting.push((*need, answer));
                }
            }
        }
        true
    }

    /// Collects the replies that a commit has released, and repeats the calls that wait for room.
    fn advance(&mut self) -> Vec<Answer> {
        let (committed, mut ready) = (self.state.volume.committed(), Vec::new());
        if std::mem::replace(&mut self.released, committed) != committed {
            self.expected = self.writers();
            self.expects_call = self.expected > self.held.len();
            self.held.retain(|op| *op > committed);
            self.state.forget_committed();
            if let Some(gate) = &self.gate {
                gate.release_up_to(committed);
            }
            let due = self
                .waiting
                .extract_if(.., |(need, _)| need.op <= committed);
            ready.extend(due.map(|(_, answer)| answer));
        }
        self.state.must_queue = false;
        while let Some(mut call) = self.blocked.pop_front() {
            if !self.attempt(&mut call, &mut ready) {
                self.blocked.push_front(call);
                break;
            }
        }
        ready
    }

    fn writers(&self) -> usize {
        let calls = self.waiting.iter().filter(|(need, _)| need.is_writer);
        calls.count() + self.held.len()
    }

    /// Whether some of those that the last commit has released are not waiting again.
    fn lacks_writers(&self) -> bool {
        let writers = self.writers();
        writers < self.expected || self.expects_call && writers == self.held.len()
    }

    /// Whether the volume has begun to want a commit or a checkpoint.
    fn has_new_work(&mut self) -> bool {
        let volume = &self.state.volume;
        let wanted = [volume.wants_commit_now(), volume.wants_checkpoint()];
        let before = std::mem::replace(&mut self.wanted, wanted);
        wanted
            .iter()
            .zip(before)
            .any(|(now, before)| *now && !before)
    }
}

impl Served {
    /// `warn` gets one message for each kind of trouble. The bucket need not repeat a failed read: the mount does.
    pub fn new(
        volume: Volume,
        bucket: Arc<dyn Bucket>,
        commit_on: CommitOn,
        warn: fn(&str),
    ) -> Arc<Self> {
        let queue = Queue {
            released: volume.committed(),
            state: State::new(volume, bucket.clone(), commit_on, warn),
            blocked: VecDeque::new(),
            waiting: Vec::new(),
            fetching: Fetches::default(),
            held: Vec::new(),
            expected: 0,
            expects_call: false,
            wanted: [false; 2],
            gate: None,
        };
        Arc::new(Self {
            queue: Mutex::new(queue),
            bucket,
            changed: Condvar::new(),
            gathered: Condvar::new(),
        })
    }

    /// Call it before the volume is mounted.
    pub fn set_folder_modes(&self, folders: Option<FolderModes>) {
        self.lock().state.folder_modes = folders;
    }

    /// Call it before the volume is mounted.
    pub fn set_output_gate(&self, gate: Arc<dyn OutputGate>) {
        let mut queue = self.lock();
        queue.state.gate = Some(gate.rules());
        queue.gate = Some(gate);
    }

    /// Asks for the commit of an operation for which output waits.
    pub fn request_for_output(&self, op: Op) {
        let mut queue = self.lock();
        if op > queue.state.volume.committed() {
            queue.state.volume.request(op);
            if queue.held.len() < HELD_MAX {
                queue.held.push(op);
            }
            self.wake_committer(queue);
        }
    }

    /// Unlocks the queue, after a call or a stream has begun to wait.
    fn wake_committer(&self, mut queue: MutexGuard<'_, Queue>) {
        let is_complete = queue.expected > 0 && !queue.lacks_writers();
        let has_new_work = queue.has_new_work();
        drop(queue);
        if has_new_work {
            self.changed.notify_all();
        }
        if is_complete {
            self.gathered.notify_all();
        }
    }

    /// Blocks until `is_due` holds, the time is up, or [`Self::stop`] is called. Returns whether it holds.
    ///
    /// It is checked after each [`Access::with`], and when a file operation makes the volume want a commit or a checkpoint.
    pub fn wait(&self, timeout: Duration, mut is_due: impl FnMut(&Volume) -> bool) -> bool {
        let is_idle = |it: &mut Queue| !it.state.is_stopped && !is_due(&it.state.volume);
        let waited = self
            .changed
            .wait_timeout_while(self.lock(), timeout, is_idle);
        is_due(&waited.expect(POISONED).0.state.volume)
    }

    /// Gives the writers that the last commit released up to `limit` to join the next one. Without this pause they would
    /// just miss it, and get only every second commit. It ends early once nothing has happened for `gap`.
    pub fn gather(&self, gap: Duration, limit: Duration) {
        let (mut queue, deadline) = (self.lock(), Instant::now() + limit);
        let is_early = |it: &mut Queue| !it.state.is_stopped && it.lacks_writers();
        let progress = |it: &Queue| (it.writers(), it.state.volume.last());
        loop {
            let before = progress(&queue);
            let pause = gap.min(deadline.saturating_duration_since(Instant::now()));
            let waited = self.gathered.wait_timeout_while(queue, pause, is_early);
            queue = waited.expect(POISONED).0;
            if !is_early(&mut queue) || progress(&queue) == before || pause.is_zero() {
                (queue.expected, queue.expects_call) = (0, false);
                return;
            }
        }
    }

    /// Fails all waiting and later file operations with `EIO`. [`Access::with`] still works.
    pub fn stop(&self) {
        let mut queue = self.lock();
        queue.state.is_stopped = true;
        if let Some(gate) = &queue.gate {
            gate.close();
        }
        let ready = queue.advance();
        let waiting = std::mem::take(&mut queue.waiting);
        let fetching = std::mem::take(&mut queue.fetching);
        drop(queue);
        self.changed.notify_all();
        self.gathered.notify_all();
        ready.into_iter().for_each(|answer| answer(Ok(())));
        waiting
            .into_iter()
            .for_each(|(_, answer)| answer(Err(Errno::EIO)));
        fetching
            .into_receivers()
            .for_each(|receiver| receiver(Err(Errno::EIO)));
    }

    pub(super) fn call(&self, caller: Process) -> Call<'_> {
        Call {
            served: self,
            caller,
        }
    }

    /// For work that submits nothing, and needs no commit.
    pub(super) fn state<T>(&self, work: impl FnOnce(&mut State) -> T) -> T {
        work(&mut self.lock().state)
    }

    /// Keeps the receiver of a read, so that [`Self::stop`] can fail it while the bucket does not answer.
    pub(super) fn begin_fetch(&self, wanted: Wanted, receiver: Receiver) {
        let mut queue = self.lock();
        if queue.state.is_stopped {
            drop(queue);
            return receiver(Err(Errno::EIO));
        }
        queue.fetching.insert(wanted, receiver);
    }

    pub(super) fn end_fetch(&self, request: u64, result: Result<Vec<u8>, Errno>) {
        let receiver = self.lock().fetching.remove(request);
        if let Some(receiver) = receiver {
            receiver(result);
        }
    }

    pub(super) fn fetches<T>(&self, work: impl FnOnce(&mut Fetches) -> T) -> T {
        work(&mut self.lock().fetching)
    }

    /// The reads that have waited for the bucket for at least this long.
    pub fn waiting_reads(&self, age: Duration) -> WaitingReads {
        self.lock().fetching.older_than(age)
    }

    /// The last accepted operation, and how many calls wait for room behind it.
    pub fn waiting_writes(&self) -> (Op, usize) {
        let queue = self.lock();
        (queue.state.volume.last(), queue.blocked.len())
    }

    #[cfg(test)]
    pub(super) fn waiting(&self) -> usize {
        self.lock().waiting.len()
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect(POISONED)
    }
}

/// One request of the kernel.
pub(super) struct Call<'a> {
    served: &'a Served,
    caller: Process,
}

impl Call<'_> {
    /// Runs `work` under the lock, again if it has to wait for room. `send` runs without the lock, after the commit that
    /// the work needs, and on any thread.
    pub(super) fn run<T: Send + 'static>(
        &self,
        mut work: impl FnMut(&mut State) -> Outcome<T> + Send + 'static,
        send: impl FnOnce(Result<T, Errno>) + Send + 'static,
    ) {
        let mut send = Some(send);
        let attempt: Attempt = Box::new(move |state| {
            let result = match (!state.is_stopped).then(|| work(state)) {
                None => Err(Errno::EIO),
                Some(Ok(value)) => Ok(value),
                Some(Err(Failure::Errno(why))) => Err(why),
                Some(Err(Failure::Wait)) => return None,
            };
            let send = send.take().expect("a call ends once");
            Some(Box::new(move |committed: Result<(), Errno>| {
                send(committed.and(result))
            }))
        });
        let (served, mut call) = (self.served, (self.caller, attempt));
        let (mut queue, mut ready) = (served.lock(), Vec::new());
        queue.state.must_queue = !queue.blocked.is_empty();
        if !queue.attempt(&mut call, &mut ready) {
            queue.blocked.push_back(call);
        }
        served.wake_committer(queue);
        ready.into_iter().for_each(|answer| answer(Ok(())));
    }
}

impl Access for Served {
    fn with<T>(&self, work: impl FnOnce(&mut Volume) -> T) -> T {
        let mut queue = self.lock();
        let value = work(&mut queue.state.volume);
        let ready = queue.advance();
        queue.has_new_work();
        drop(queue);
        ready.into_iter().for_each(|answer| answer(Ok(())));
        self.changed.notify_all();
        value
    }
}
