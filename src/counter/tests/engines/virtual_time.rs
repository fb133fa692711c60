//! Runs a test cluster on a clock that advances only while every task waits. A busy machine then cannot make a Raft
//! lease or a test's deadline expire. The files are real, and tasks replace the log's threads.

use tokio::runtime::Runtime;

/// Runs a test on this thread.
#[cfg(debug_assertions)]
pub fn in_virtual_time(test: impl Future<Output = ()>) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().unwrap();
    runtime.block_on(async {
        host::enter();
        test.await;
    });
    synod_log::runtime::simulated::enter(None);
}

/// Without debug assertions the log cannot replace its threads, so the test needs the real clock.
#[cfg(not(debug_assertions))]
pub fn in_virtual_time(test: impl Future<Output = ()>) {
    Runtime::new().unwrap().block_on(test);
}

/// Runs work that needs the log's real threads. The virtual clock stands still meanwhile.
pub fn on_real_threads<T: Send>(work: impl FnOnce(&Runtime) -> T + Send) -> T {
    let run = || {
        let runtime = Runtime::new().unwrap();
        let _entered = runtime.enter();
        work(&runtime)
    };
    std::thread::scope(|scope| scope.spawn(run).join().unwrap())
}

#[cfg(debug_assertions)]
mod host {
    use futures_util::future::BoxFuture;
    use sha2::{Digest as _, Sha256};
    use std::cell::Cell;
    use std::rc::Rc;
    use std::time::Duration;
    use synod_log::runtime::simulated;
    use tokio::time::Instant;

    struct Host {
        began: Instant,
        began_unix_ms: u64,
        random: Cell<[u8; 32]>,
    }

    pub fn enter() {
        simulated::enter(Some(Rc::new(Host {
            began: Instant::now(),
            began_unix_ms: synod_log::wall_ms(),
            random: Cell::default(),
        })));
    }

    impl simulated::Host for Host {
        fn spawn(&self, task: BoxFuture<'static, ()>) {
            tokio::spawn(task);
        }

        fn system_ms(&self) -> u64 {
            self.began_unix_ms + u64::try_from(self.began.elapsed().as_millis()).unwrap()
        }

        fn steady_ms(&self, _: Option<u64>) -> u64 {
            self.system_ms()
        }

        fn random_bytes(&self) -> [u8; 32] {
            self.random.update(|it| Sha256::digest(it).into());
            self.random.get()
        }

        fn disk_latency(&self) -> Duration {
            Duration::from_millis(1)
        }
    }
}
