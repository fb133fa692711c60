//! Submits elections, and holds them back while the wallet cannot pay.

use super::{Report, Tasks};
use crate::backoff::Backoff;
use crate::host::ElectError;
use crate::lock;
use std::sync::Arc;
use std::time::Duration;
use synod_wire::{Certificate, ChainView, Token};
use tokio::time::Instant;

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

    fn record(&mut self, now: Instant, error: Option<&ElectError>) {
        self.held = match error {
            None => None,
            Some(ElectError::CannotPay(why)) => {
                Some((now + self.backoff.after_failure(now), why.clone()))
            }
            Some(ElectError::Failed) => {
                let recent = self.backoff.is_recent(now);
                self.held
                    .take()
                    .filter(|_| recent)
                    .map(|(_, why)| (now + UNCLEAR_PAUSE, why))
            }
        };
    }
}

impl Tasks {
    /// Submits the certificate and reports whether it was mined. Expired members lose their seats with it.
    pub fn elect(&self, view: &ChainView, certificate: Certificate) {
        let expired: Vec<Token> = view.expired().collect();
        let (term, electing) = (certificate.ballot.term, Arc::clone(&self.electing));
        if !lock(&electing).insert(term) {
            return;
        }
        let (contracts, shortfall) = (Arc::clone(&self.contracts), Arc::clone(&self.shortfall));
        self.spawn(Box::pin(async move {
            let held = lock(&shortfall).reason(Instant::now());
            let report = if let Some(why) = held {
                Report::CannotPay { term, why }
            } else {
                let sent = contracts.elect(&certificate, &expired).await;
                lock(&shortfall).record(Instant::now(), sent.as_ref().err());
                match sent {
                    Ok(()) => Report::Elected { term, mined: true },
                    Err(ElectError::CannotPay(why)) => Report::CannotPay { term, why },
                    Err(ElectError::Failed) => Report::Elected { term, mined: false },
                }
            };
            lock(&electing).remove(&term);
            report
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_wallet_is_tried_rarely_and_other_errors_alone_hold_nothing_back() {
        let (empty, reverted) = (ElectError::CannotPay(String::new()), ElectError::Failed);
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
