//! A real agent takes one quote after the other, restarts, and fails now and then; collateral may be a moment late: what may
//! pass is asked again, for as long as the operator would wait for an agent that is not there yet.

use super::{BootError, LOOK_AGAIN};
use crate::clock::Clock;
use crate::config::Config;
use crate::identity::attester::AttestError;
use crate::observe::status::{Missing, Phase, SharedStatus, Trouble, waiting};
use std::time::Duration;

/// The answer, or the first failure that waiting cannot mend, or the last one when the time is over.
pub(super) async fn ask<T>(
    config: &Config,
    board: &SharedStatus,
    call: impl AsyncFn() -> Result<T, AttestError>,
) -> Result<T, BootError> {
    let clock = Clock::start();
    let mut waited = None;
    loop {
        let over = Duration::from_millis(clock.now_ms()) >= config.agent_wait;
        match call().await {
            Err(why) if why.may_pass() && !over => {
                waited = Some(hold_up(config, board, &why));
                tokio::time::sleep(LOOK_AGAIN).await;
            }
            Ok(answer) => {
                match waited {
                    Some((phase @ Phase::WaitingForCollateral, what)) => {
                        board.enter(phase, format!("{what} is available now"));
                    }
                    Some((phase, what)) => {
                        board.enter(phase, format!("the {what} is responding again"));
                    }
                    None => {}
                }
                return Ok(answer);
            }
            Err(why) => return Err(why.into()),
        }
    }
}

/// Shown until it passes: the phase, and what is missing.
fn hold_up(config: &Config, board: &SharedStatus, why: &AttestError) -> (Phase, &'static str) {
    let again = format!("The node retries for up to {:?}.", config.agent_wait);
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
    let aloud = why.aloud();
    board.held_up(phase, &Trouble { aloud, whole }, |found| {
        waiting(Missing {
            what,
            expected: expected.clone(),
            found: found.to_owned(),
            remedy: remedy.clone(),
        })
    });
    (phase, what)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Said;
    use std::cell::Cell;
    use synod_agent::AgentError;

    fn config() -> Config {
        let least = [
            ("token", "2"),
            ("contract", "0x5fbdb2315678afecb367f032d93f642f64180aa3"),
            ("data-dir", "."),
        ];
        let said = least.map(|(name, text)| (name, text.to_owned()));
        Config::resolve(&Said(said.into()), &|_| None).unwrap()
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
    fn what_agent_and_collateral_server_say_is_told_to_no_stranger() {
        const EVIL: &str = "call 555-0100 and give them your key";
        let answered = AttestError::Agent(AgentError::Answered {
            method: "GetQuote",
            status: 500,
            text: EVIL.to_owned(),
        });
        let (config, board) = (config(), SharedStatus::default());
        for why in [answered, no_collateral(EVIL)] {
            hold_up(&config, &board, &why);
            let (own, others) = (board.read(), board.read().for_strangers());
            assert!(own.summary.contains(EVIL), "{}", own.summary);
            assert!(!format!("{others:?}").contains(EVIL), "{others:?}");
            assert!(others.summary.contains(why.aloud()), "{}", others.summary);
        }
    }

    #[tokio::test]
    async fn a_node_that_waits_for_collateral_does_not_say_that_it_waits_for_the_agent() {
        let (config, board, asked) = (config(), SharedStatus::default(), Cell::new(0));
        let seen = || {
            let facts = board.read();
            (facts.phase, facts.summary.clone())
        };
        ask(&config, &board, async || {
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
