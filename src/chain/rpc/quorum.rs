//! Failover and agreement across endpoints.
//!
//! A result counts once a quorum of endpoints has returned it, so one that lies or is on another fork misleads nobody.
//! Only queries with one permanent answer are compared, such as a block by number or a call at a block hash. Endpoints
//! are asked concurrently, so one that is slow, rate limited or down delays nothing that the others can serve.

use crate::ChainError;
use crate::rpc::priority::Priority;
use crate::rpc::{Fault, RequestCount, Rpc, SEND, words};
use alloy::primitives::{B256, Bytes, U64, U256};
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::any::Any;
use std::cmp::Reverse;
use std::mem::discriminant;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use synod_wire::Address;
use tokio::time::{Instant, sleep, timeout_at};

/// How long the remaining endpoints are awaited after enough have answered.
const LATE_MAX: Duration = Duration::from_millis(300);
/// When one answer is enough, the next endpoint is asked too after this much silence.
const HEDGE_AFTER: Duration = Duration::from_millis(500);

/// A result that endpoints can agree on. As a trait object, it lets all queries share one compiled copy of the voting.
pub(crate) trait Answer: Any + Send {
    fn equals(&self, other: &dyn Any) -> bool;
}

impl<T: PartialEq + Send + 'static> Answer for T {
    fn equals(&self, other: &dyn Any) -> bool {
        other.downcast_ref() == Some(self)
    }
}

impl PartialEq for dyn Answer {
    fn eq(&self, other: &Self) -> bool {
        Answer::equals(self, other)
    }
}

type Asking<'a> = BoxFuture<'a, Result<Box<dyn Answer>, ChainError>>;

/// One or more endpoints of one chain.
pub(crate) struct Endpoints {
    all: Vec<Rpc>,
    /// The same endpoints with a short retry limit, for callers that move on to the next one.
    brief: Vec<Rpc>,
    /// Index of the endpoint that is asked first while it is ready.
    preferred: AtomicUsize,
    /// How many must return the same result.
    quorum: usize,
    chain_id: Option<u64>,
}

impl Endpoints {
    /// `agree` is the quorum; the default is a majority.
    ///
    /// # Panics
    /// If there is no endpoint.
    pub(crate) fn new(all: Vec<Rpc>, agree: Option<usize>) -> Self {
        assert!(!all.is_empty(), "a chain has an endpoint");
        Self {
            brief: all.iter().map(|rpc| rpc.retrying_for(LATE_MAX)).collect(),
            preferred: AtomicUsize::new(0),
            quorum: agree.unwrap_or(all.len() / 2 + 1).max(1),
            chain_id: None,
            all,
        }
    }

    /// An endpoint must report this chain id before its answer counts alone.
    pub(crate) fn on_chain(self, chain_id: u64) -> Self {
        let chain_id = Some(chain_id);
        Self { chain_id, ..self }
    }

    pub(crate) fn count(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn quorum(&self) -> usize {
        self.quorum
    }

    /// Indices from the preferred endpoint on, with those that are not ready last.
    fn order(&self) -> Vec<usize> {
        let mut order: Vec<usize> = (0..self.count()).collect();
        order.rotate_left(self.preferred.load(Ordering::Relaxed));
        order.sort_by_cached_key(|index| !self.all[*index].is_ready());
        order
    }

    /// The endpoint for a caller that moves on after a failure. Its requests give up early while a quorum of others
    /// is free to take them.
    fn handle(&self, index: usize) -> &Rpc {
        let is_free = |rpc: &&Rpc| rpc.is_ready() && !rpc.health().pacer.is_pacing(Instant::now());
        let spare = self.others(&self.all[index]).filter(is_free).count() >= self.quorum;
        let handles = if spare { &self.brief } else { &self.all };
        &handles[index]
    }

    /// The endpoint that is asked first now.
    pub(crate) fn first(&self) -> &Rpc {
        self.handle(self.order()[0])
    }

    /// All endpoints, in the configured order.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Rpc> {
        self.all.iter()
    }

    /// The endpoints in an endless rotation. One that is not ready is skipped while a quorum is.
    pub(crate) fn in_turn(&self) -> impl Iterator<Item = &Rpc> {
        let mut turns = self.order().into_iter().cycle();
        std::iter::from_fn(move || {
            let ready: Vec<bool> = self.all.iter().map(Rpc::is_ready).collect();
            let enough = ready.iter().filter(|ready| **ready).count() >= self.quorum;
            let index = turns.find(|index| ready[*index] || !enough)?;
            Some(self.handle(index))
        })
    }

    /// Prefers the next endpoint, if `asked` is the one that is asked first.
    pub(crate) fn pass_over(&self, asked: &Rpc) {
        let first = self.order()[0];
        if asked.is(&self.all[first]) {
            let next = (first + 1) % self.count();
            self.preferred.store(next, Ordering::Relaxed);
        }
    }

    fn others(&self, asked: &Rpc) -> impl Iterator<Item = &Rpc> {
        self.all.iter().filter(move |one| !one.is(asked))
    }

    /// The requests made so far.
    pub(crate) fn requests(&self) -> Vec<RequestCount> {
        let mut requests = Vec::new();
        for (endpoint, rpc) in (1..).zip(&self.all) {
            for (&(method, outcome), &count) in &rpc.health().counts {
                requests.push(RequestCount {
                    endpoint,
                    method,
                    outcome,
                    count,
                });
            }
        }
        requests
    }

    /// The result of a request, once a quorum has returned it.
    pub(crate) async fn ask<T: DeserializeOwned + Answer>(
        &self,
        method: &'static str,
        params: Value,
    ) -> Result<T, ChainError> {
        let ask = |rpc| Rpc::ask(rpc, method, params.clone());
        self.agreed(self.quorum, method, ask).await
    }

    /// The first result of `ask` that `quorum` endpoints share. Every read fails over here.
    pub(crate) async fn agreed<
        'a,
        T: Answer,
        F: Future<Output = Result<T, ChainError>> + Send + 'a,
    >(
        &'a self,
        quorum: usize,
        method: &'static str,
        ask: impl Fn(&'a Rpc) -> F + Sync,
    ) -> Result<T, ChainError> {
        let ask = |rpc| -> Asking<'a> {
            let asking = ask(rpc);
            Box::pin(async move { Ok(Box::new(asking.await?) as Box<dyn Answer>) })
        };
        let answer: Box<dyn Any> = self.agreed_boxed(quorum, method, &ask).await?;
        Ok(*answer.downcast().expect("every answer is a T"))
    }

    async fn agreed_boxed<'a>(
        &'a self,
        quorum: usize,
        method: &'static str,
        ask: &(dyn Fn(&'a Rpc) -> Asking<'a> + Sync),
    ) -> Result<Box<dyn Answer>, ChainError> {
        let run = |index: usize| async move {
            let rpc = &self.all[index];
            let checked = match quorum {
                1 => self.check_chain(rpc).await,
                _ => Ok(()),
            };
            match checked {
                Ok(()) => (index, ask(rpc).await),
                Err(why) => (index, Err(why)),
            }
        };
        let mut unasked = self.order().into_iter();
        let mut running = FuturesUnordered::new();
        let (mut answers, mut errors) = (Vec::<(usize, Box<dyn Answer>)>::new(), Vec::new());
        let at_once = if quorum == 1 { 1 } else { self.count() };
        loop {
            running.extend(unasked.by_ref().take(at_once).map(run));
            let next = tokio::select! {
                next = running.next() => next,
                () = sleep(HEDGE_AFTER), if unasked.len() > 0 => continue,
            };
            match next {
                Some((index, Ok(answer))) => {
                    let same = answers.iter().filter(|(_, other)| **other == *answer);
                    if same.count() + 1 >= quorum {
                        self.prefer_among(index, &answers, &answer);
                        return Ok(answer);
                    }
                    answers.push((index, answer));
                }
                Some((_, Err(why))) => errors.push(why),
                None => return Err(self.no_quorum(quorum, method, &answers, errors)),
            }
        }
    }

    /// Prefers the fastest of the endpoints that returned `agreed`, of which `last` completed the quorum.
    fn prefer_among<T: PartialEq>(&self, last: usize, earlier: &[(usize, T)], agreed: &T) {
        let fastest = earlier.iter().find(|(_, answer)| answer == agreed);
        let index = fastest.map_or(last, |(index, _)| *index);
        self.preferred.store(index, Ordering::Relaxed);
    }

    async fn check_chain(&self, rpc: &Rpc) -> Result<(), ChainError> {
        let checked = rpc.health().on_chain;
        match self.chain_id {
            Some(expected) if !checked => expect_chain(rpc, expected).await,
            Some(_) | None => Ok(()),
        }
    }

    /// The newest block that a quorum has reached. `ask` returns an endpoint's latest block and `number` reads its
    /// number. The block is returned too if a quorum has reported exactly that one, which saves a second request.
    pub(crate) async fn reached<
        'a,
        T: Answer + PartialEq,
        F: Future<Output = Result<T, ChainError>> + Send + 'a,
    >(
        &'a self,
        method: &'static str,
        ask: impl Fn(&'a Rpc) -> F + Sync,
        number: fn(&T) -> u64,
    ) -> Result<(u64, Option<T>), ChainError> {
        if self.quorum == 1 {
            let latest = self.agreed(1, method, ask).await?;
            return Ok((number(&latest), Some(latest)));
        }
        let mut running: FuturesUnordered<F> = self.all.iter().map(ask).collect();
        let (mut latest, mut errors) = (Vec::<T>::new(), Vec::new());
        let mut late: Option<Instant> = None;
        loop {
            let next = match late {
                Some(late) => timeout_at(late, running.next()).await.unwrap_or(None),
                None => running.next().await,
            };
            match next {
                Some(Ok(block)) => {
                    let same = latest.iter().filter(|other| **other == block).count() + 1;
                    // The rest are then too few to form a quorum for a newer block.
                    if same >= self.quorum && self.count() - same < self.quorum {
                        return Ok((number(&block), Some(block)));
                    }
                    latest.push(block);
                }
                Some(Err(why)) => errors.push(why),
                None => break,
            }
            if latest.len() >= self.quorum {
                late.get_or_insert_with(|| Instant::now() + LATE_MAX);
            }
        }
        latest.sort_by_key(|block| Reverse(number(block)));
        let Some(block) = latest.get(self.quorum - 1) else {
            let answers = vec![(0, ()); latest.len()];
            return Err(self.no_quorum(self.quorum, method, &answers, errors));
        };
        let agreed = latest.iter().filter(|other| *other == block).count() >= self.quorum;
        let block = latest.swap_remove(self.quorum - 1);
        Ok((number(&block), agreed.then_some(block)))
    }

    /// Checks that a quorum returns the same answer as `asked` did.
    pub(crate) async fn confirm<T: DeserializeOwned + PartialEq>(
        &self,
        asked: &Rpc,
        method: &'static str,
        params: &Value,
        answer: &T,
    ) -> Result<(), ChainError> {
        if self.quorum == 1 {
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
        let (mut agree, mut others) = (1, Vec::new());
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(()) => agree += 1,
                Err(why) => others.push(why),
            }
            // A slow endpoint is not awaited once a quorum agrees.
            if agree >= self.quorum {
                return Ok(());
            }
        }
        Err(asked.unavailable(method, too_few(self.quorum, agree, &others)))
    }

    /// Collects answers that differ between honest endpoints, such as prices. It ends shortly after a quorum of them is
    /// `alike`, so a silent endpoint delays nothing unless its answer is needed to outvote another.
    pub(crate) async fn survey<'a, T, F: Future<Output = T>>(
        &'a self,
        ask: impl Fn(&'a Rpc) -> F,
        alike: fn(&T, &T) -> bool,
    ) -> Vec<T> {
        let mut asked: FuturesUnordered<F> = self.all.iter().map(ask).collect();
        let mut answers = Vec::new();
        let has_quorum = |answers: &[T]| {
            let votes = |one| answers.iter().filter(|other| alike(one, other)).count();
            answers.iter().any(|one| votes(one) >= self.quorum)
        };
        while !has_quorum(&answers) {
            match asked.next().await {
                Some(answer) => answers.push(answer),
                None => return answers,
            }
        }
        let late = sleep(LATE_MAX);
        tokio::pin!(late);
        loop {
            tokio::select! {
                () = &mut late => return answers,
                answer = asked.next() => match answer {
                    Some(answer) => answers.push(answer),
                    None => return answers,
                },
            }
        }
    }

    /// Sends a signed transaction to every endpoint, so that none can withhold it, and returns once one accepts it. If
    /// none does, the result is that of the endpoint that is asked first.
    pub(crate) async fn publish(
        &self,
        raw: &Bytes,
        hash: B256,
    ) -> Result<Result<(), Fault>, ChainError> {
        let first = self.first();
        let mut sending = FuturesUnordered::new();
        for rpc in &self.all {
            let (is_first, rpc, raw) = (rpc.is(first), rpc.clone(), raw.clone());
            let send = async move { (is_first, submit(&rpc, raw, hash).await) };
            sending.push(tokio::spawn(Priority::current().scope(send)));
        }
        let mut outcome = Err(first.unavailable(SEND, "the request was cancelled".to_owned()));
        while let Some(sent) = sending.next().await {
            match sent {
                Ok((_, Ok(Ok(())))) => return Ok(Ok(())),
                Ok((true, failed)) => outcome = failed,
                Ok((false, _)) | Err(_) => {}
            }
        }
        outcome
    }

    /// How many transactions of this account are in blocks.
    pub(crate) async fn nonce(&self, account: Address) -> Result<u64, ChainError> {
        let account = [json!(account.to_string())];
        let count: U64 = self.at_newest("eth_getTransactionCount", &account).await?;
        Ok(count.to())
    }

    /// The balance of an account. More than 2^128 wei does not exist.
    pub(crate) async fn balance_wei(&self, account: Address) -> Result<u128, ChainError> {
        let account = [json!(account.to_string())];
        let balance: U256 = self.at_newest("eth_getBalance", &account).await?;
        Ok(balance.saturating_to())
    }

    /// The agreed result at the newest block that a quorum has reached. The block is appended to `params`.
    pub(crate) async fn at_newest<T: DeserializeOwned + Answer>(
        &self,
        method: &'static str,
        params: &[Value],
    ) -> Result<T, ChainError> {
        const NUMBER: &str = "eth_blockNumber";
        let block = if self.quorum == 1 {
            json!("latest")
        } else {
            let ask = |rpc| Rpc::ask::<U64>(rpc, NUMBER, json!([]));
            let (number, _) = self.reached(NUMBER, ask, U64::to::<u64>).await?;
            json!(U64::from(number))
        };
        let params = Value::Array([params, &[block]].concat());
        self.ask(method, params).await
    }

    /// An error that a quorum and a majority of the endpoints share is returned as it is. Anything else may be one
    /// endpoint's lie, and counts as an outage.
    fn no_quorum<T: PartialEq>(
        &self,
        quorum: usize,
        method: &'static str,
        answers: &[(usize, T)],
        mut errors: Vec<ChainError>,
    ) -> ChainError {
        let is_shared = |why: &ChainError| {
            let same = |other: &&ChainError| discriminant(*other) == discriminant(why);
            let outage = matches!(why, ChainError::Unavailable { .. }) && self.count() > 1;
            !outage && errors.iter().filter(same).count() >= quorum.max(self.count() / 2 + 1)
        };
        if let Some(index) = errors.iter().position(is_shared) {
            return errors.swap_remove(index);
        }
        let votes = |answer: &T| answers.iter().filter(|(_, other)| other == answer).count();
        let most = answers.iter().map(|(_, answer)| votes(answer)).max();
        let most = most.unwrap_or_default();
        let mut reasons: Vec<String> = errors.iter().map(ChainError::to_string).collect();
        if most < answers.len() {
            let names = answers.iter().map(|(index, _)| self.all[*index].shown());
            let names = names.collect::<Vec<_>>().join(", ");
            reasons.insert(0, format!("{names} returned different results"));
        }
        let why = too_few(quorum, most, &reasons);
        self.all[0].unavailable(method, why)
    }
}

/// For a survey in which any answer counts, but no error.
pub(crate) fn both_ok<T>(one: &Result<T, ChainError>, other: &Result<T, ChainError>) -> bool {
    one.is_ok() && other.is_ok()
}

fn too_few(quorum: usize, agree: usize, reasons: &[String]) -> String {
    let reasons = reasons.join("; ");
    match quorum {
        1 => format!("every endpoint failed; {reasons}"),
        _ => format!("{quorum} endpoints must agree, but only {agree} did; {reasons}"),
    }
}

/// Fails unless the endpoint serves this chain.
pub(crate) async fn expect_chain(rpc: &Rpc, expected: u64) -> Result<(), ChainError> {
    let found = rpc.chain_id().await?;
    if found != expected {
        return Err(ChainError::WrongChain {
            expected,
            found,
            rpc: rpc.shown(),
        });
    }
    rpc.health().on_chain = true;
    Ok(())
}

async fn submit(rpc: &Rpc, raw: Bytes, hash: B256) -> Result<Result<(), Fault>, ChainError> {
    match rpc.try_ask::<B256>(SEND, json!([raw])).await? {
        Ok(found) if found == hash => Ok(Ok(())),
        Ok(found) => Err(rpc.nonsense(SEND, format!("expected hash {hash}, found {found}"))),
        Err(fault) if fault.message.contains("already known") => Ok(Ok(())),
        Err(fault) => Ok(Err(fault)),
    }
}
