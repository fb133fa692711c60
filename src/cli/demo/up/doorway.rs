//! The supervisor's view of a node: its API, like anybody's.

use serde_json::Value;
use std::time::Duration;

/// What the supervisor reads of `/status`.
pub(crate) struct Status {
    pub token: u64,
    pub phase: String,
    pub is_leader: bool,
    pub takes_writes: bool,
    pub term: u64,
    pub counter_value: u64,
    pub wallet_address: String,
    pub instance_id: String,
}

impl Status {
    /// It serves, or it waits to be taken into the log.
    pub(crate) fn is_registered(&self) -> bool {
        let phases = ["serving", "joining", "waiting_for_majority", "read_only"];
        phases.contains(&self.phase.as_str())
    }
}

/// Asks nodes on this machine.
pub(crate) struct Doorway(reqwest::Client);

impl Doorway {
    pub(crate) fn new() -> anyhow::Result<Self> {
        Ok(Self(
            crate::web::client()?
                .timeout(Duration::from_secs(1))
                .build()?,
        ))
    }

    /// None while nobody answers.
    pub(crate) async fn status(&self, port: u16) -> Option<Status> {
        let status = self.page(port, "status").await?;
        let text = |name: &str| status[name].as_str().unwrap_or_default().to_owned();
        let number = |name: &str| status[name].as_u64().unwrap_or_default();
        let is = |name: &str| status[name].as_bool().unwrap_or_default();
        Some(Status {
            token: number("token_id"),
            phase: text("phase"),
            is_leader: is("is_leader"),
            takes_writes: is("takes_writes"),
            term: number("term"),
            counter_value: number("counter_value"),
            wallet_address: text("wallet_address"),
            instance_id: text("instance_id"),
        })
    }

    /// How many others it hears.
    pub(crate) async fn heard(&self, port: u16) -> usize {
        let page = self.page(port, "peers").await.unwrap_or_default();
        page["peers"].as_array().map_or(0, Vec::len)
    }

    async fn page(&self, port: u16, name: &str) -> Option<Value> {
        let url = format!("http://127.0.0.1:{port}/{name}");
        self.0.get(url).send().await.ok()?.json().await.ok()
    }
}
