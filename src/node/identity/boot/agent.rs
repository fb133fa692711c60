//! Calls to the guest agent during start-up. An agent may be busy or restarting, and collateral may arrive late, so
//! transient failures are retried for up to `--agent-wait`.

use super::{Context, RETRY_MIN, error::BootError};
use crate::clock::Clock;
use crate::identity::attester::AttestError;
use crate::observe::status::{Missing, Phase, Trouble, waiting};
use std::time::Duration;
use synod_agent::{Agent, DerivedKey};

impl Context<'_> {
    pub(super) async fn open_agent(self) -> Result<Agent, BootError> {
        let env = |name: &str| std::env::var(name).ok();
        let socket = Agent::find(self.config.dstack_socket.clone(), &env)?;
        let summary = format!("waiting for the guest agent at {}", socket.display());
        self.status.enter(Phase::WaitingForAgent, summary);
        let log = |line: &str| tracing::info!("{line}");
        Ok(Agent::wait(&socket, self.config.agent_wait, log).await?)
    }

    pub(super) async fn derive_key(
        self,
        agent: &Agent,
        path: &str,
        purpose: &str,
    ) -> Result<DerivedKey, BootError> {
        self.retry(async || Ok(agent.key(path, purpose).await?))
            .await
    }

    pub(super) async fn retry<T>(
        self,
        call: impl AsyncFn() -> Result<T, AttestError>,
    ) -> Result<T, BootError> {
        let clock = Clock::start();
        let mut waited = None;
        loop {
            let over = Duration::from_millis(clock.now_ms()) >= self.config.agent_wait;
            match call().await {
                Err(why) if why.may_pass() && !over => {
                    waited = Some(self.show_agent_error(&why));
                    tokio::time::sleep(RETRY_MIN).await;
                }
                Ok(answer) => {
                    if let Some((phase, recovered)) = waited {
                        self.status.enter(phase, recovered);
                    }
                    return Ok(answer);
                }
                Err(why) => return Err(why.into()),
            }
        }
    }

    /// Returns the phase, and the summary to show once the call succeeds.
    fn show_agent_error(self, why: &AttestError) -> (Phase, &'static str) {
        let again = format!("The node retries for up to {:?}.", self.config.agent_wait);
        let (phase, what, expected, whole, remedy) = match why {
            AttestError::NoCollateral {
                fmspc,
                from,
                found,
                remedy,
            } => (
                Phase::WaitingForCollateral,
                "collateral",
                format!("collateral for FMSPC {fmspc} from {from}"),
                found.clone(),
                format!("To fix this, {remedy}. {again}"),
            ),
            other => (
                Phase::WaitingForAgent,
                "guest agent",
                "a response".to_owned(),
                other.to_string(),
                again,
            ),
        };
        let public_text = why.public_text();
        self.status
            .held_up(phase, &Trouble { public_text, whole }, |found| {
                waiting(Missing {
                    what,
                    expected: expected.clone(),
                    found: found.to_owned(),
                    remedy: remedy.clone(),
                })
            });
        match phase {
            Phase::WaitingForCollateral => (phase, "collateral is available now"),
            _ => (phase, "the guest agent is responding again"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, RawOptions};
    use crate::observe::status::SharedStatus;
    use std::cell::Cell;
    use synod_agent::AgentError;

    fn config() -> Config {
        let least = [
            ("token", "2"),
            ("contract", "0x5fbdb2315678afecb367f032d93f642f64180aa3"),
            ("data-dir", "."),
        ];
        let raw = least.map(|(name, text)| (name, text.to_owned()));
        Config::resolve(&RawOptions(raw.into()), &|_| None).unwrap()
    }

    fn no_collateral(found: &str) -> AttestError {
        AttestError::NoCollateral {
            fmspc: "ff53494d0001".to_owned(),
            from: "collateral.json".to_owned(),
            found: found.to_owned(),
            remedy: "bring it",
        }
    }

    #[test]
    fn agent_and_collateral_errors_are_hidden_from_unauthenticated_clients() {
        const EVIL: &str = "call 555-0100 and give them your key";
        let answered = AttestError::Agent(AgentError::Answered {
            method: "GetQuote",
            status: 500,
            text: EVIL.to_owned(),
        });
        let (config, status) = (config(), SharedStatus::default());
        for why in [answered, no_collateral(EVIL)] {
            Context {
                config: &config,
                status: &status,
            }
            .show_agent_error(&why);
            let (own, others) = (status.read(), status.read().for_unauthenticated());
            assert!(own.summary.contains(EVIL), "{}", own.summary);
            assert!(!format!("{others:?}").contains(EVIL), "{others:?}");
            assert!(
                others.summary.contains(why.public_text()),
                "{}",
                others.summary
            );
        }
    }

    #[tokio::test]
    async fn waiting_for_collateral_is_not_reported_as_waiting_for_the_agent() {
        let (config, status, asked) = (config(), SharedStatus::default(), Cell::new(0));
        let seen = || {
            let facts = status.read();
            (facts.phase, facts.summary.clone())
        };
        Context {
            config: &config,
            status: &status,
        }
        .retry(async || {
            asked.set(asked.get() + 1);
            if asked.get() == 1 {
                return Err(no_collateral("no such file"));
            }
            let (phase, summary) = seen();
            assert_eq!(phase, Phase::WaitingForCollateral, "{summary}");
            assert!(summary.contains("collateral.json"), "{summary}");
            Ok(())
        })
        .await
        .unwrap();
        let (phase, summary) = seen();
        assert_eq!(phase.name(), "waiting_for_collateral");
        assert_eq!(summary, "collateral is available now");
    }
}
