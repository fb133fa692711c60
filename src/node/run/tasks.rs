//! Owns background tasks, so that none outlives the node on any path out of it.

use synod_log::runtime;
use tokio::task::{AbortHandle, JoinHandle};

/// Aborts its tasks when it is dropped.
#[derive(Default)]
pub(super) struct Tasks(Vec<AbortHandle>);

impl Tasks {
    pub(super) fn spawn(&mut self, task: impl Future<Output: Send + 'static> + Send + 'static) {
        self.add(&runtime::spawn(async { drop(task.await) }));
    }

    pub(super) fn add<T>(&mut self, task: &JoinHandle<T>) {
        self.0.push(task.abort_handle());
    }
}

impl Drop for Tasks {
    fn drop(&mut self) {
        self.0.iter().for_each(AbortHandle::abort);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot::{self, error::TryRecvError};

    #[tokio::test]
    async fn a_task_runs_until_its_owner_is_dropped() {
        let (alive, mut ended) = oneshot::channel::<()>();
        let mut tasks = Tasks::default();
        tasks.spawn(async move {
            let _alive = alive;
            std::future::pending::<()>().await;
        });
        tokio::task::yield_now().await;
        assert_eq!(ended.try_recv(), Err(TryRecvError::Empty));
        drop(tasks);
        let ended = tokio::time::timeout(std::time::Duration::from_secs(20), ended);
        assert!(ended.await.unwrap().is_err());
    }
}
