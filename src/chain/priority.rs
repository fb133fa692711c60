//! Marks the requests of an election, so that they go before routine reads when an endpoint limits the rate.

tokio::task_local! {
    static URGENT: ();
}

/// Runs `work`, and gives its requests priority over routine reads. Tasks that it spawns do not inherit the priority.
pub async fn urgent<T>(work: impl Future<Output = T>) -> T {
    URGENT.scope((), work).await
}
