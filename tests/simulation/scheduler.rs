//! Runs the tasks of all simulated processes on one thread, in an order that depends only on the seed.
//!
//! Tokio supplies the virtual clock. It cannot run the tasks: it wakes them in an order that no seed controls, and it
//! cannot pause or kill a group of them.

use crate::contract::UNIX;
use futures_util::future::{BoxFuture, LocalBoxFuture};
use futures_util::task::AtomicWaker;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::rc::{Rc, Weak};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;
use synod_log::runtime::SteadyClock;
use synod_log::runtime::simulated::{Host, enter};
use tokio::time::Instant;

/// A disk that is slower than this counts as faulty.
const HEALTHY_DISK_MS: u64 = 10;
/// More steps than this at one instant mean that a task spins.
const STEPS_PER_INSTANT_MAX: u64 = 2_000_000;

thread_local! {
    static SCHEDULER: RefCell<Option<Rc<Scheduler>>> = const { RefCell::new(None) };
}

struct Scheduler {
    began: Instant,
    random: RefCell<StdRng>,
    tasks: RefCell<BTreeMap<u64, Task>>,
    next_id: Cell<u64>,
    ready: Arc<Ready>,
    /// Clients, the network and the scenario run here.
    outside: Rc<Process>,
    is_stopped: Cell<bool>,
    /// A hash of which task ran at what time.
    trace: Cell<u64>,
    /// The current instant, and the steps taken in it.
    steps: Cell<(u64, u64)>,
}

struct Task {
    process: Rc<Process>,
    future: LocalBoxFuture<'static, ()>,
    waker: Waker,
}

#[derive(Default)]
struct Ready {
    ids: Mutex<BTreeSet<u64>>,
    scheduler: AtomicWaker,
}

struct TaskWaker(u64, Arc<Ready>);

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.1.ids.lock().unwrap().insert(self.0);
        self.1.scheduler.wake();
    }
}

fn scheduler() -> Rc<Scheduler> {
    SCHEDULER.with_borrow(|it| it.clone().expect("a simulation is running"))
}

pub fn now_ms() -> u64 {
    scheduler().began.elapsed().as_millis().try_into().unwrap()
}

pub async fn sleep_ms(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

pub fn random(range: RangeInclusive<u64>) -> u64 {
    scheduler().random.borrow_mut().random_range(range)
}

pub fn chance(percent: u64) -> bool {
    random(1..=100) <= percent
}

pub fn pick<T: Clone>(items: &[T]) -> T {
    items[random(0..=items.len() as u64 - 1) as usize].clone()
}

/// Starts a task that no fault affects.
pub fn spawn(task: impl Future<Output = ()> + 'static) {
    scheduler().outside.run(task);
}

/// Ends the simulation after the current step.
pub fn stop() {
    scheduler().is_stopped.set(true);
}

/// Runs `main` until [`stop`]. Returns the virtual time that has passed, and a hash of the schedule.
pub fn run(seed: u64, main: impl Future<Output = ()> + 'static) -> (u64, u64) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    // Tokio must run all of its own ready tasks before the scheduler's next turn, because their order is arbitrary.
    builder
        .enable_time()
        .start_paused(true)
        .event_interval(u32::MAX);
    builder.build().unwrap().block_on(async {
        let scheduler = Rc::new(Scheduler {
            began: Instant::now(),
            random: StdRng::seed_from_u64(seed).into(),
            tasks: RefCell::default(),
            next_id: 0.into(),
            ready: Arc::default(),
            outside: Process::new(tracing::Span::none()),
            is_stopped: false.into(),
            trace: 0.into(),
            steps: Cell::default(),
        });
        SCHEDULER.set(Some(scheduler.clone()));
        let _cleanup = KillAll;
        spawn(main);
        tokio::task::coop::unconstrained(std::future::poll_fn(|cx| scheduler.poll(cx))).await;
        (now_ms(), scheduler.trace.get())
    })
}

/// Drops all tasks while the runtime still exists, also after a panic.
struct KillAll;

impl Drop for KillAll {
    fn drop(&mut self) {
        let first = || Some(scheduler().tasks.borrow().values().next()?.process.clone());
        while let Some(process) = first() {
            process.kill();
        }
        enter(None);
    }
}

impl Scheduler {
    fn poll(&self, cx: &Context) -> Poll<()> {
        while !self.is_stopped.get() {
            let mut ids = self.ready.ids.lock().unwrap();
            let Some(last) = ids.len().checked_sub(1) else {
                self.ready.scheduler.register(cx.waker());
                return Poll::Pending;
            };
            let at = if last == 0 {
                0
            } else {
                random(0..=last as u64)
            };
            let id = *ids.iter().nth(at as usize).unwrap();
            ids.remove(&id);
            drop(ids);
            self.step(id);
        }
        Poll::Ready(())
    }

    fn step(&self, id: u64) {
        let Some(mut task) = self.tasks.borrow_mut().remove(&id) else {
            return;
        };
        let (process, now, (instant, steps)) = (task.process.clone(), now_ms(), self.steps.get());
        assert!(steps < STEPS_PER_INSTANT_MAX, "a task spins at {now} ms");
        self.steps
            .set((now, if instant == now { steps + 1 } else { 0 }));
        self.trace.update(|it| {
            (it ^ id ^ now << 32)
                .wrapping_mul(0x100_0000_01b3)
                .rotate_left(7)
        });
        let _span = process.span.enter();
        enter(Some(process.clone()));
        if process.pauses.get() > 0 {
            process.held.borrow_mut().push(task.waker.clone());
        } else if task
            .future
            .as_mut()
            .poll(&mut Context::from_waker(&task.waker))
            .is_ready()
            || process.is_dead()
        {
            return;
        }
        self.tasks.borrow_mut().insert(id, task);
    }
}

/// A group of tasks with a wall clock of its own.
pub struct Process {
    this: Weak<Self>,
    span: tracing::Span,
    is_dead: Cell<bool>,
    pauses: Cell<u32>,
    /// Tasks that were woken during a pause.
    held: RefCell<Vec<Waker>>,
    clock: RefCell<SteadyClock>,
    pub clock_offset_ms: Cell<i64>,
    pub disk_latency_ms: Cell<u64>,
    /// When the last operation ends that began while the disk was slow.
    slow_until_ms: Cell<u64>,
}

impl Process {
    pub fn new(span: tracing::Span) -> Rc<Self> {
        Rc::new_cyclic(|this| Self {
            this: this.clone(),
            span,
            is_dead: false.into(),
            pauses: 0.into(),
            held: RefCell::default(),
            clock: SteadyClock::new(UNIX * 1_000).into(),
            clock_offset_ms: 0.into(),
            disk_latency_ms: 2.into(),
            slow_until_ms: 0.into(),
        })
    }

    pub fn has_slow_disk(&self) -> bool {
        self.disk_latency_ms.get() > HEALTHY_DISK_MS || now_ms() < self.slow_until_ms.get()
    }

    pub fn run(&self, future: impl Future<Output = ()> + 'static) {
        if self.is_dead() {
            return;
        }
        let scheduler = scheduler();
        let id = scheduler.next_id.replace(scheduler.next_id.get() + 1);
        let task = Task {
            process: self.this.upgrade().unwrap(),
            future: Box::pin(future),
            waker: Arc::new(TaskWaker(id, scheduler.ready.clone())).into(),
        };
        task.waker.wake_by_ref();
        scheduler.tasks.borrow_mut().insert(id, task);
    }

    /// As SIGSTOP: the process's clocks go on.
    pub async fn pause(&self, ms: u64) {
        self.pauses.update(|count| count + 1);
        sleep_ms(ms).await;
        self.pauses.update(|count| count - 1);
        self.held.take().into_iter().for_each(Waker::wake);
    }

    pub fn kill(&self) {
        self.is_dead.set(true);
        let is_own = |_: &u64, task: &mut Task| std::ptr::eq(&*task.process, self);
        let tasks: Vec<_> = scheduler()
            .tasks
            .borrow_mut()
            .extract_if(.., is_own)
            .collect();
        // A task that a destructor starts must die too.
        let caller = enter(Some(self.this.upgrade().unwrap()));
        drop(tasks);
        enter(caller);
    }

    pub fn is_paused(&self) -> bool {
        self.pauses.get() > 0
    }

    pub fn is_dead(&self) -> bool {
        self.is_dead.get()
    }
}

impl Host for Process {
    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.run(task);
    }

    fn system_ms(&self) -> u64 {
        (UNIX * 1_000 + now_ms()).saturating_add_signed(self.clock_offset_ms.get())
    }

    fn steady_ms(&self, witness_ms: Option<u64>) -> u64 {
        self.clock
            .borrow_mut()
            .read(now_ms(), self.system_ms(), witness_ms)
    }

    fn random_bytes(&self) -> [u8; 32] {
        scheduler().random.borrow_mut().random()
    }

    fn disk_latency(&self) -> Duration {
        let ms = self.disk_latency_ms.get();
        let latency_ms = random(ms.div_ceil(2)..=ms * 3 / 2);
        if ms > HEALTHY_DISK_MS {
            self.slow_until_ms
                .update(|it| it.max(now_ms() + latency_ms));
        }
        Duration::from_millis(latency_ms)
    }
}
