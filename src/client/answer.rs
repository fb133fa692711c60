//! The checks of an answer that need no I/O: that it belongs to the request, and that the cluster has lost nothing.

use crate::config::Config;
use crate::counter::{Counter, History, Interruption};
use crate::error::Error;
use synod_proof::{
    CounterAction, CounterOperation, CounterOutcome, CounterRequest, CounterState, Operation,
    ProvenOperation, ReadRequest, SignedRead, Voter,
};
use synod_wire::{Address, ClusterId, Term};

/// Checks everything but the signers' evidence. Returns the operation and the signers.
pub(crate) fn verify<'a>(
    answer: &'a ProvenOperation,
    request: &CounterRequest,
    config: &Config,
) -> Result<(&'a CounterOperation, Vec<Voter>), Error> {
    let Operation::Counter(operation) = &answer.operation else {
        return untrusted("it is not about a counter");
    };
    check_cluster(answer, config)?;
    if operation.nonce == request.nonce && request.app.is_some() && operation.app.is_none() {
        return untrusted(
            "it is about the shared namespace. The nodes need --app-kms-roots with this application's KMS",
        );
    }
    if !operation.answers(request) {
        return untrusted("it answers another request, so it may be a replay");
    }
    let signers = answer.verify();
    let signers = signers.map_err(|why| Error::Untrusted(why.to_string()))?;
    check_signers(&signers, config)?;
    Ok((operation, signers))
}

/// Like [`verify`], for a signed read in the namespace of `app`.
pub(crate) fn verify_read(
    answer: &SignedRead,
    app: Option<Address>,
    request: &ReadRequest,
    config: &Config,
) -> Result<Vec<Voter>, Error> {
    check_cluster(&answer.proof, config)?;
    let verified = answer.verify(app, request);
    let (_, signers) = verified.map_err(|why| Error::Untrusted(why.to_string()))?;
    check_signers(&signers, config).map(|()| signers)
}

fn untrusted<T>(why: &str) -> Result<T, Error> {
    Err(Error::Untrusted(why.to_owned()))
}

fn check_cluster(answer: &ProvenOperation, config: &Config) -> Result<(), Error> {
    let checkpoint = &answer.signed.checkpoint;
    if checkpoint.cluster != ClusterId::of(config.chain_id, config.contract) {
        return untrusted("it is from another cluster. Check the chain id and the contract");
    }
    if config.log_id.is_some_and(|id| id != checkpoint.log_id) {
        let found = checkpoint.log_id;
        return untrusted(&format!("it is from log {found}, not from the pinned one"));
    }
    Ok(())
}

fn check_signers(signers: &[Voter], config: &Config) -> Result<(), Error> {
    if signers.len() < config.min_signers {
        let (found, min) = (signers.len(), config.min_signers);
        return untrusted(&format!("it has {found} signers, and the minimum is {min}"));
    }
    Ok(())
}

/// The losses that the caller accepts, and what earlier answers have shown.
#[derive(Clone, Copy)]
pub(crate) struct Trust {
    accepted_recovery: Term,
    max_cold_starts: Option<u64>,
    /// The history in the accepted answers, and the largest log size among them.
    seen: Option<(History, u64)>,
}

/// The events that the caller has not accepted.
struct Losses {
    is_recovery: bool,
    is_cold_start: bool,
}

impl Trust {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            accepted_recovery: config.accepted_recovery,
            max_cold_starts: config.max_cold_starts,
            seen: None,
        }
    }

    pub(crate) fn accept(&mut self, history: History) {
        self.accepted_recovery = history.recovery_term;
        self.max_cold_starts = self.max_cold_starts.map(|_| history.cold_starts);
        self.seen = Some((history, 0));
    }

    /// Makes the cluster refuse a write after a loss that is not accepted. A write stores the cluster's current history
    /// in the counter, so it would hide that loss from later reads.
    pub(crate) fn add_conditions(&self, request: &mut CounterRequest, last: Option<&Counter>) {
        request.accept_recovery = Some(self.accepted_recovery).filter(|term| term.0 != 0);
        let known = last.map_or(0, |counter| counter.history.cold_starts);
        request.max_cold_starts = self.max_cold_starts.map(|max| max.max(known));
    }

    /// Interprets a verified answer to a request that was sent after all that `self` has seen. `None` means that a read
    /// found no counter.
    pub(crate) fn judge(
        &self,
        answer: &ProvenOperation,
        operation: &CounterOperation,
    ) -> Result<Option<Counter>, Error> {
        let now = History::of(&answer.signed.checkpoint);
        let exists = match operation.outcome {
            CounterOutcome::Ok | CounterOutcome::Conflict => true,
            CounterOutcome::Recovered => operation.action != CounterAction::Create,
            _ => false,
        };
        let counter = exists.then(|| Counter::of(answer, operation));
        let stored = exists.then_some(&operation.state);
        let Losses {
            is_recovery,
            is_cold_start,
        } = self.losses(now, stored)?;
        if is_recovery || is_cold_start || operation.outcome == CounterOutcome::Recovered {
            return Err(Error::Interrupted(Box::new(Interruption {
                is_recovery,
                history: now,
                counter,
            })));
        }
        match (operation.outcome, operation.action) {
            _ if self.went_back(answer) => Err(Error::Forked(counter.map(Box::new))),
            (CounterOutcome::Ok, _) | (CounterOutcome::NotFound, CounterAction::Read) => {
                Ok(counter)
            }
            (CounterOutcome::Conflict | CounterOutcome::NotFound, _) => {
                Err(Error::Forked(counter.map(Box::new)))
            }
            (CounterOutcome::QuotaExceeded, _) => Err(Error::Refused(
                "its quota of counters is used up. Use an existing counter".to_owned(),
            )),
            (other, _) => Err(Error::Refused(format!("{other:?}"))),
        }
    }

    /// Refuses the keys of a cluster with this history. A key stores no history, so every loss counts until it is
    /// accepted.
    pub(crate) fn check_keys(&self, history: History) -> Result<(), Error> {
        let Losses {
            is_recovery,
            is_cold_start,
        } = self.losses(history, None)?;
        if is_recovery || is_cold_start {
            return Err(Error::Interrupted(Box::new(Interruption {
                is_recovery,
                history,
                counter: None,
            })));
        }
        Ok(())
    }

    /// Like [`Self::judge`], for a signed read.
    pub(crate) fn check_read(&self, answer: &ProvenOperation) -> Result<(), Error> {
        self.check_keys(History::of(&answer.signed.checkpoint))?;
        match self.went_back(answer) {
            true => untrusted("it does not follow the answers that this client has seen"),
            false => Ok(()),
        }
    }

    fn losses(&self, now: History, stored: Option<&CounterState>) -> Result<Losses, Error> {
        let seen = self.seen.map_or(now, |(history, _)| history);
        if now.recovery_term < seen.recovery_term.max(self.accepted_recovery) {
            let why = "it is from before a recovery that this client has seen or accepted";
            return Err(Error::Untrusted(why.to_owned()));
        }
        // An event is harmless if the counter was written after it, and this client has not run across it.
        let is_recovery = now.recovery_term != self.accepted_recovery
            && (now.recovery_term != seen.recovery_term
                || stored.is_none_or(|it| it.recovery_term != now.recovery_term));
        let is_cold_start = self
            .max_cold_starts
            .is_some_and(|max| now.cold_starts > max)
            && (now.cold_starts != seen.cold_starts
                || stored.is_none_or(|it| it.cold_starts != now.cold_starts));
        Ok(Losses {
            is_recovery,
            is_cold_start,
        })
    }

    /// The nonce is new, so its entry must follow every entry that was signed before.
    fn went_back(&self, answer: &ProvenOperation) -> bool {
        let now = &answer.signed.checkpoint;
        self.seen.is_some_and(|(seen, size)| {
            seen.recovery_term == now.recovery_term
                && (seen.log_id != now.log_id || answer.inclusion.index <= size)
        })
    }

    /// Remembers an answer that [`Self::judge`] has accepted. Concurrent answers may arrive in any order.
    pub(crate) fn record(&mut self, answer: &ProvenOperation) {
        let checkpoint = &answer.signed.checkpoint;
        let order = |(history, size): &(History, u64)| (history.recovery_term, *size);
        let new = (History::of(checkpoint), checkpoint.size);
        if self.seen.is_none_or(|old| order(&old) < order(&new)) {
            self.seen = Some(new);
        }
    }
}

#[cfg(test)]
mod tests;
