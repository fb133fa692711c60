//! Submits elections, and holds them back while the wallet cannot pay.

use super::{BackgroundTasks, Report, lock};
use crate::contract::backoff::Backoff;
use crate::observe::metrics::Metrics;
use std::sync::Arc;
use std::time::{Duration, Instant};
use synod_api::types::TraceEvent;
use synod_chain::{ChainError, urgent};
use synod_wire::{Certificate, ChainView, Token};

const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(90);
/// The pause after another error during a shortfall, usually for expired ballots. It is short, because the wallet may
/// have been funded.
const UNCLEAR_PAUSE: Duration = Duration::from_secs(5);

/// Remembers that the wallet could not pay. Candidates ask twice a second, and each attempt takes six requests.
pub(super) struct Shortfall {
    backoff: Backoff,
    /// The time of the next attempt, and the error to report until then.
    held: Option<(Instant, String)>,
}

impl Default for Shortfall {
    fn default() -> Self {
        Self {
            backoff: Backoff::new(PAUSE_MIN, PAUSE_MAX),
            held: None,
        }
    }
}

impl Shortfall {
    /// Why no election is submitted now.
    fn reason(&self, now: Instant) -> Option<String> {
        let (until, why) = self.held.as_ref()?;
        (now < *until).then(|| why.clone())
    }

    fn record(&mut self, now: Instant, error: Option<&ChainError>) {
        self.held = match error {
            None => None,
            Some(why) if cannot_pay(why) => {
                Some((now + self.backoff.after_failure(now), why.to_string()))
            }
            Some(_) => {
                let recent = self.backoff.is_recent(now);
                self.held
                    .take()
                    .filter(|_| recent)
                    .map(|(_, why)| (now + UNCLEAR_PAUSE, why))
            }
        };
    }
}

fn cannot_pay(why: &ChainError) -> bool {
    matches!(
        why,
        ChainError::NoGas { .. } | ChainError::OverBudget { .. }
    )
}

impl BackgroundTasks {
    /// Submits the certificate and reports whether it was mined. Expired members lose their seats with it.
    pub fn elect(&self, view: &ChainView, certificate: Certificate, metrics: Arc<Metrics>) {
        let expired: Vec<Token> = view.expired().collect();
        let (chain, wallet) = (self.chain.clone(), Arc::clone(&self.wallet));
        let term = certificate.ballot.term;
        let electing = Arc::clone(&self.electing);
        if !lock(&electing).insert(term) {
            return;
        }
        let (reports, shortfall) = (self.reports.clone(), Arc::clone(&self.shortfall));
        tokio::spawn(async move {
            let held = lock(&shortfall).reason(Instant::now());
            let report = if let Some(why) = held {
                Report::CannotPay { term, why }
            } else {
                metrics.trace.election(TraceEvent::Elect, term);
                let sent = urgent(chain.elect(&wallet, &certificate, &expired)).await;
                lock(&shortfall).record(Instant::now(), sent.as_ref().err());
                match sent {
                    Ok(sent) => {
                        tracing::info!(tx = %sent.tx, block = sent.block, "elect({term}) is mined");
                        metrics.trace.election(TraceEvent::Elected, term);
                        Report::Elected { term, mined: true }
                    }
                    Err(why) => {
                        tracing::warn!("elect({term}) failed: {why}");
                        metrics.trace.election(TraceEvent::ElectFailed, term);
                        if cannot_pay(&why) {
                            let why = why.to_string();
                            Report::CannotPay { term, why }
                        } else {
                            Report::Elected { term, mined: false }
                        }
                    }
                }
            };
            lock(&electing).remove(&term);
            // A driver that has stopped needs no report.
            let _ = reports.send(report).await;
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_wire::Address;

    #[test]
    fn an_empty_wallet_is_tried_rarely_and_other_errors_alone_hold_nothing_back() {
        let (function, text) = ("elect", String::new);
        let empty = ChainError::NoGas {
            wallet: Address::ZERO,
            function,
            why: text(),
        };
        let reverted = ChainError::Reverted {
            function,
            reason: text(),
        };
        let (mut shortfall, mut now, mut attempts) = (Shortfall::default(), Instant::now(), 0);
        shortfall.record(now, Some(&reverted));
        assert_eq!(shortfall.reason(now), None);
        for _ in 0..2 * 86_400 {
            now += Duration::from_millis(500);
            if shortfall.reason(now).is_none() {
                shortfall.record(now, Some(&empty));
                attempts += 1;
            }
        }
        assert!((900..1_100).contains(&attempts), "{attempts}");
        now += PAUSE_MAX;
        shortfall.record(now, Some(&reverted));
        assert!(shortfall.reason(now).is_some());
        now += 10 * PAUSE_MAX;
        shortfall.record(now, Some(&reverted));
        assert_eq!(shortfall.reason(now), None);
    }
}
