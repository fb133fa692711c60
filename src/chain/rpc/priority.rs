//! Marks the requests of an election, so that they go before routine reads when an endpoint limits the rate.

tokio::task_local! {
    static PRIORITY: Priority;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Priority {
    Routine,
    Urgent,
}

impl Priority {
    /// The priority of the running task's requests.
    pub(crate) fn current() -> Self {
        let set = PRIORITY.try_with(|priority| *priority);
        set.unwrap_or(Self::Routine)
    }

    /// Runs `work` with this priority.
    pub(crate) fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        PRIORITY.scope(self, work)
    }
}

/// Runs `work`, and gives its requests priority over routine reads. Tasks that it spawns do not inherit the priority.
pub async fn urgent<T>(work: impl Future<Output = T>) -> T {
    Priority::Urgent.scope(work).await
}
