//! The state of one container of the private engine.

use super::sockets;
use serde_json::Value;
use std::collections::BTreeSet;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Health {
    Starting,
    /// Or the service has no check.
    Passing,
    Failing,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Life {
    /// It waits for its turn.
    Created,
    /// Docker Compose has failed to start it.
    Unstartable,
    Running(Health),
    /// It has exited with code 0.
    Completed,
    /// It has exited with this other code, and Docker does not restart it.
    Failed(i64),
    Restarting,
    /// It is a job that an earlier run has started, and that has not succeeded.
    Interrupted,
}

#[derive(Clone)]
pub(super) struct Container {
    pub id: String,
    pub service: String,
    pub life: Life,
    pub pid: u64,
    pub has_restarted: bool,
    pub has_health_check: bool,
    pub listening: BTreeSet<u16>,
}

impl Container {
    /// `about` is the engine's answer to an inspection.
    pub(super) fn read(about: &Value) -> Self {
        let (state, labels) = (&about["State"], &about["Config"]["Labels"]);
        let (health, pid) = (&state["Health"], state["Pid"].as_u64().unwrap_or_default());
        let service = labels["com.docker.compose.service"].as_str();
        Self {
            id: about["Id"].as_str().unwrap_or_default().to_owned(),
            service: service.unwrap_or_default().to_owned(),
            life: match (state["Status"].as_str(), state["ExitCode"].as_i64()) {
                (Some("running"), _) => Life::Running(match health["Status"].as_str() {
                    // Docker counts failures only after the start period, which already includes the retries.
                    Some("starting") if health["FailingStreak"] == 0 => Health::Starting,
                    Some("starting" | "unhealthy") => Health::Failing,
                    _ => Health::Passing,
                }),
                (Some("exited" | "restarting"), Some(0)) => Life::Completed,
                (Some("created"), _) => Life::Created,
                (Some("restarting"), _) => Life::Restarting,
                (_, code) => Life::Failed(code.unwrap_or_default()),
            },
            pid,
            has_restarted: about["RestartCount"] != 0,
            has_health_check: !matches!(
                about["Config"]["Healthcheck"]["Test"][0].as_str(),
                None | Some("NONE")
            ),
            listening: sockets::listening(pid),
        }
    }

    /// What is wrong with it, if anything is.
    pub(super) fn fault(&self) -> Option<String> {
        let fault = match self.life {
            Life::Created | Life::Completed | Life::Running(Health::Starting | Health::Passing) => {
                return None;
            }
            Life::Running(Health::Failing) => "fails its health check".to_owned(),
            Life::Unstartable => "cannot be started".to_owned(),
            Life::Failed(code) => format!("has exited with code {code}"),
            Life::Restarting => "has failed, and is restarting".to_owned(),
            Life::Interrupted => "has started before, and has not succeeded".to_owned(),
        };
        Some(format!("{} {fault}", self.service))
    }

    #[cfg(test)]
    pub(super) fn example(service: &str, life: Life, listening: &[u16]) -> Self {
        Self {
            id: String::new(),
            service: service.to_owned(),
            life,
            pid: 0,
            has_restarted: false,
            has_health_check: false,
            listening: listening.iter().copied().collect(),
        }
    }
}
