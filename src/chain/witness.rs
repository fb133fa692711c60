//! Several endpoints, of which a number has to say the same: one that lies, or is on another fork, then misleads nobody.
//!
//! Rules: what is compared has one answer for ever (a block by its number, a call at a block's hash). A block counts when enough
//! endpoints have reached it, so that one that lags holds nothing up. Too few that agree is like an endpoint that does not answer:
//! nothing is decided; then the next one is asked first, so that whoever lies or is gone stops nobody for long.

use crate::error::ChainError;
use crate::rpc::{Fault, Rpc, words};
use alloy::primitives::{B256, Bytes, U64};
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use synod_wire::Address;
use tokio::time::{Instant, sleep, timeout_at};

/// After enough have answered.
const LATE_MAX: Duration = Duration::from_millis(300);

/// One or more.
pub struct Endpoints {
    all: Vec<Rpc>,
    /// Place of the one that is asked first, and sends.
    first: AtomicUsize,
    /// How many others have to agree with it.
    needed: usize,
}

impl Endpoints {
    /// `agree` of all have to; none = the majority.
    ///
    /// # Panics
    /// Without any endpoint.
    pub fn new(all: Vec<Rpc>, agree: Option<usize>) -> Self {
        assert!(!all.is_empty(), "a chain has an endpoint");
        let needed = agree.unwrap_or(all.len() / 2 + 1).saturating_sub(1);
        let first = AtomicUsize::new(0);
        Self { all, first, needed }
    }

    pub fn count(&self) -> usize {
        self.all.len()
    }

    /// The one that is asked first now.
    pub fn first(&self) -> &Rpc {
        &self.all[self.first.load(Ordering::Relaxed) % self.all.len()]
    }

    /// All of them.
    pub fn all(&self) -> impl Iterator<Item = &Rpc> {
        self.all.iter()
    }

    /// One after the other, for ever, beginning with the one that is asked first now.
    pub fn in_turn(&self) -> impl Iterator<Item = &Rpc> {
        let first = self.first.load(Ordering::Relaxed) % self.all.len();
        self.all.iter().cycle().skip(first)
    }

    /// It did not answer, or nobody agrees with it: ask the next one first. Does nothing if that has been done.
    pub fn pass_over(&self, asked: &Rpc) {
        if std::ptr::eq(asked, self.first()) {
            self.first.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn others(&self, asked: &Rpc) -> impl Iterator<Item = &Rpc> {
        self.all
            .iter()
            .filter(move |one| !std::ptr::eq(*one, asked))
    }

    /// The newest block number that enough of them have reached, and at most `first`.
    pub async fn reached(&self, asked: &Rpc, first: u64) -> Result<u64, ChainError> {
        const METHOD: &str = "eth_blockNumber";
        if self.needed == 0 {
            return Ok(first);
        }
        let heads = self.others(asked);
        let heads = heads.map(|other| other.ask::<U64>(METHOD, json!([])));
        let mut heads: FuturesUnordered<_> = heads.collect();
        let (mut numbers, mut faults) = (Vec::new(), Vec::new());
        let mut late: Option<Instant> = None;
        loop {
            let next = heads.next();
            let head = match late {
                Some(late) => timeout_at(late, next).await.unwrap_or(None),
                None => next.await,
            };
            match head {
                Some(Ok(number)) => numbers.push(number.to::<u64>()),
                Some(Err(why)) => faults.push(why.to_string()),
                None => break,
            }
            if numbers.len() >= self.needed {
                let alike = |number: &u64| (first..=first.saturating_add(1)).contains(number);
                if numbers.iter().all(alike) {
                    break;
                }
                // somebody lags: a moment for whoever knows more, and no longer for whoever is slow
                late.get_or_insert_with(|| Instant::now() + LATE_MAX);
            }
        }
        let reached = common(first, &mut numbers, self.needed);
        // it holds everybody's view back: the next one is asked first
        if numbers
            .get(self.needed)
            .is_some_and(|number| *number > first.saturating_add(1))
        {
            self.pass_over(asked);
        }
        reached.ok_or_else(|| self.too_few(asked, METHOD, numbers.len(), &faults))
    }

    /// Enough of them give the very answer that the first one gave.
    pub async fn confirm<T: DeserializeOwned + PartialEq>(
        &self,
        asked: &Rpc,
        method: &'static str,
        params: &Value,
        answer: &T,
    ) -> Result<(), ChainError> {
        if self.needed == 0 {
            return Ok(());
        }
        let answers = self.others(asked).map(|other| async move {
            match other.try_ask::<T>(method, params.clone()).await {
                Ok(Ok(found)) if found == *answer => Ok(()),
                Ok(Ok(_)) => Err(format!("{} returned a different result", other.shown())),
                Ok(Err(fault)) => Err(format!(
                    "{} returned an error: {}",
                    other.shown(),
                    words(&fault.message)
                )),
                Err(why) => Err(why.to_string()),
            }
        });
        let mut answers: FuturesUnordered<_> = answers.collect();
        let (mut agree, mut others) = (0, Vec::new());
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(()) => agree += 1,
                Err(why) => others.push(why),
            }
            // nobody waits for a slow one while enough others agree
            if agree >= self.needed {
                return Ok(());
            }
        }
        Err(self.too_few(asked, method, agree, &others))
    }

    /// What all say who say it soon: what has no one answer, such as a price. Ends a moment after a majority has answered, so that whoever is
    /// gone holds nothing up.
    pub async fn survey<'a, T, F: Future<Output = T>>(
        &'a self,
        ask: impl Fn(&'a Rpc) -> F,
    ) -> Vec<T> {
        let mut asked: FuturesUnordered<F> = self.all.iter().map(ask).collect();
        let mut said = Vec::new();
        while said.len() < self.all.len() / 2 + 1 {
            match asked.next().await {
                Some(answer) => said.push(answer),
                None => return said,
            }
        }
        let late = sleep(LATE_MAX);
        tokio::pin!(late);
        loop {
            tokio::select! {
                () = &mut late => return said,
                answer = asked.next() => match answer {
                    Some(answer) => said.push(answer),
                    None => return said,
                },
            }
        }
    }

    /// A signed transaction, to everybody: whoever drops it keeps it from nobody. The inner fault: the one that was asked
    /// first refuses it, and so does everybody who answers.
    pub async fn publish(&self, raw: &Bytes, hash: B256) -> Result<Result<(), Fault>, ChainError> {
        const METHOD: &str = "eth_sendRawTransaction";
        let tell = async |rpc: &Rpc| {
            let told = rpc.try_ask::<B256>(METHOD, json!([raw])).await;
            match told? {
                Ok(found) if found == hash => Ok(Ok(())),
                Ok(found) => {
                    let why = format!("expected hash {hash}, found {found}");
                    Err(rpc.nonsense(METHOD, why))
                }
                Err(fault) if fault.message.contains("already known") => Ok(Ok(())),
                Err(fault) => Ok(Err(fault)),
            }
        };
        let asked = self.first();
        let first = tell(asked).await;
        if matches!(first, Ok(Ok(()))) {
            // nobody waits for the others
            for other in self.others(asked) {
                let (other, raw) = (other.clone(), raw.clone());
                tokio::spawn(
                    async move { other.try_ask::<B256>(METHOD, json!([raw])).await.is_ok() },
                );
            }
            return first;
        }
        let others = join_all(self.others(asked).map(tell)).await;
        let taken = others.into_iter().find(|told| matches!(told, Ok(Ok(()))));
        taken.unwrap_or(first)
    }

    /// How many transactions of this account are in blocks.
    pub async fn nonce(&self, account: Address) -> Result<u64, ChainError> {
        let account = [json!(account.to_string())];
        let count: U64 = self.at_newest("eth_getTransactionCount", &account).await?;
        Ok(count.to())
    }

    /// What enough of them say of the newest block that enough of them have. The block is the last parameter. Whoever is not borne
    /// out is passed over until all had their turn.
    pub async fn at_newest<T: DeserializeOwned + PartialEq>(
        &self,
        method: &'static str,
        params: &[Value],
    ) -> Result<T, ChainError> {
        let mut turn = 1;
        loop {
            let asked = self.first();
            let answer = self.newest_of(asked, method, params).await;
            if answer.is_ok() || turn >= self.count() {
                return answer;
            }
            self.pass_over(asked);
            turn += 1;
        }
    }

    async fn newest_of<T: DeserializeOwned + PartialEq>(
        &self,
        asked: &Rpc,
        method: &'static str,
        params: &[Value],
    ) -> Result<T, ChainError> {
        if self.needed == 0 {
            let params = [params, &[json!("latest")]].concat();
            return asked.ask(method, Value::Array(params)).await;
        }
        let newest: U64 = asked.ask("eth_blockNumber", json!([])).await?;
        let block = U64::from(self.reached(asked, newest.to()).await?);
        let params = Value::Array([params, &[json!(block)]].concat());
        let answer = asked.ask(method, params.clone()).await?;
        self.confirm(asked, method, &params, &answer).await?;
        Ok(answer)
    }

    fn too_few(
        &self,
        asked: &Rpc,
        method: &'static str,
        agree: usize,
        others: &[String],
    ) -> ChainError {
        let why = format!(
            "{} endpoints must agree, but only {} did; {}",
            self.needed + 1,
            agree + 1,
            others.join("; ")
        );
        ChainError::Unavailable {
            rpc: asked.shown(),
            method,
            why,
        }
    }
}

/// The highest block that the first and `needed` of the others have. They are descending afterwards.
fn common(first: u64, others: &mut [u64], needed: usize) -> Option<u64> {
    others.sort_unstable_by(|a, b| b.cmp(a));
    let reached = others.get(needed.checked_sub(1)?)?;
    Some(first.min(*reached))
}

#[cfg(test)]
mod tests {
    use super::common;

    #[test]
    fn whoever_lags_holds_nothing_up_while_enough_others_do_not() {
        assert_eq!(common(10, &mut [7, 10], 1), Some(10));
        assert_eq!(common(10, &mut [7, 9], 1), Some(9));
        assert_eq!(common(10, &mut [7, 12], 2), Some(7));
        assert_eq!(common(8, &mut [12, 12], 2), Some(8));
        assert_eq!(common(10, &mut [12], 2), None);
    }
}
