//! Fetches and judges the evidence that `admission` wants: over a connection of its own to the member, with its nonce's
//! block confirmed by our own view of the chain, the key of that very connection, and collateral of our own if we have a
//! source. What cannot be looked at is tried again; what does not hold is said, once, with expected and found.

use super::{Admissions, Change, Due, Standing};
use crate::clock::Clock;
use crate::identity::attester::Attester;
use rand_core::{OsRng, RngCore};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use synod_attest::report_data::Nonce;
use synod_attest::{Document, Expected, Verdict};
use synod_chain::Chain;
use synod_net::links::{Links, Notice, Wanted};
use synod_wire::{Address, Hash, Token};
use tokio::sync::mpsc;
use tokio::task::{Id, JoinSet};

/// Between two looks at what is due.
const LOOK_EVERY: Duration = Duration::from_millis(40);
/// Members whose evidence is judged at one time.
const AT_ONCE: usize = 4;

/// Everything that judging takes.
pub struct Appraiser {
    /// Chain of the contract.
    pub chain_id: u64,
    /// The contract.
    pub contract: Address,
    /// Where blocks are confirmed.
    pub chain: Chain,
    /// Where evidence is fetched.
    pub links: Links,
    /// Has the policy, the anchors and the collateral.
    pub attester: Arc<Attester>,
}

/// Runs until whoever listens to the changes is gone.
pub async fn keep(
    admissions: Arc<Admissions>,
    appraiser: Arc<Appraiser>,
    clock: Clock,
    changes: mpsc::Sender<Change>,
) {
    let mut under_way = UnderWay::default();
    loop {
        let (now_ms, now_s) = (clock.now_ms(), appraiser.attester.now_s());
        for due in admissions.due(now_ms, now_s) {
            if under_way.has_room_for(due.member.token) {
                admissions.asked(due.member.token, now_ms);
                let (appraiser, whose) = (Arc::clone(&appraiser), due.clone());
                under_way.begin(due, async move { appraiser.judge(&whose).await });
            }
        }
        let mut news = admissions.lapsed(now_s);
        tokio::select! {
            () = tokio::time::sleep(LOOK_EVERY) => {}
            Some((due, outcome)) = under_way.next() => {
                let now_s = appraiser.attester.now_s();
                if let Ok(verdict) = &outcome && !admissions.everybody {
                    appraiser.notify_if_rejected(due.member.token, verdict);
                }
                news.extend(conclude(&admissions, &due, outcome, clock.now_ms(), now_s));
            }
        }
        for change in news {
            if changes.send(change).await.is_err() {
                return;
            }
        }
    }
}

/// Judgements that run at one time, each of another member.
#[derive(Default)]
struct UnderWay {
    tasks: JoinSet<Result<Verdict, String>>,
    /// By task: a judgement that panics does not say whose it was.
    whose: BTreeMap<Id, Due>,
}

impl UnderWay {
    fn has_room_for(&self, token: Token) -> bool {
        let begun = self.whose.values().any(|due| due.member.token == token);
        !begun && self.tasks.len() < AT_ONCE
    }

    fn begin(
        &mut self,
        due: Due,
        judging: impl Future<Output = Result<Verdict, String>> + Send + 'static,
    ) {
        let task = self.tasks.spawn(judging);
        self.whose.insert(task.id(), due);
    }

    /// The next that ends; `None` if none runs.
    async fn next(&mut self) -> Option<(Due, Result<Verdict, String>)> {
        let (task, outcome) = match self.tasks.join_next_with_id().await? {
            Ok((task, outcome)) => (task, outcome),
            Err(why) => (
                why.id(),
                Err(format!("the verification task failed: {why}")),
            ),
        };
        self.whose.remove(&task).map(|due| (due, outcome))
    }
}

fn conclude(
    admissions: &Admissions,
    due: &Due,
    outcome: Result<Verdict, String>,
    now_ms: u64,
    now_s: u64,
) -> Option<Change> {
    match outcome {
        Ok(verdict) => admissions.judged(due, &verdict, now_ms, now_s),
        Err(why) => {
            tracing::debug!(
                "cannot verify the evidence of node {}: {why}",
                due.member.token
            );
            admissions.failed(due, &why, now_ms);
            None
        }
    }
}

impl Appraiser {
    /// Best effort, in the background: the next appraisal repeats the notice.
    fn notify_if_rejected(&self, token: Token, verdict: &Verdict) {
        let Some(notice) = Notice::of(verdict) else {
            return;
        };
        let links = self.links.clone();
        tokio::spawn(async move {
            if let Err(why) = links.notify_rejected(token, &notice).await {
                tracing::debug!("cannot tell node {token} that it is rejected: {why}");
            }
        });
    }

    /// A verdict, or why there can be none now.
    async fn judge(&self, due: &Due) -> Result<Verdict, String> {
        let member = &due.member;
        let now = self.attester.now_s();
        let wanted = if due.challenge {
            let mut nonce = [0; 32];
            OsRng.fill_bytes(&mut nonce);
            Wanted::Fresh(nonce)
        } else {
            Wanted::Registered(member.evidence_hash)
        };
        let fetched = self
            .links
            .evidence(member.token, wanted)
            .await
            .map_err(|why| why.to_string())?;
        if let Wanted::Registered(expected) = wanted {
            let found = Hash(Sha256::digest(&fetched.document).into());
            if found != expected {
                return Err(format!(
                    "the member sent an evidence document with hash {found}, but the contract lists {expected}"
                ));
            }
        }
        let document = match Document::parse(&fetched.document) {
            Ok(document) => document,
            Err(why) => return Ok(Verdict::unreadable(why)),
        };
        let (nonce, nonce_time) = match wanted {
            Wanted::Registered(_) => self.confirmed(&document, member.token).await?,
            Wanted::Fresh(nonce) => (Nonce::Challenge(nonce), now),
        };
        let expected = Expected {
            report_data: None,
            chain_id: Some(self.chain_id),
            contract: Some(self.contract.0),
            token: Some(member.token.0),
            instance_id: Some(member.instance_id.0),
            wallet: Some(member.wallet.0),
            session_public: Some(member.session.0),
            tls_spki: Some(fetched.spki.0),
            nonce: Some(nonce),
            nonce_time: Some(nonce_time),
            // the contract's own acts go by it; among peers it stops nobody
            registered_until: None,
        };
        let judged = self.attester.appraise(&document, &expected, now).await;
        judged.map_err(|why| {
            // what members make of each other is for strangers, too
            tracing::debug!("cannot verify the evidence of node {}: {why}", member.token);
            why.aloud().to_owned()
        })
    }

    /// The block that the evidence names, as our own endpoint shows it. A quote over another block than the chain's, or
    /// over a challenge, answers nothing that we asked.
    async fn confirmed(&self, document: &Document, token: Token) -> Result<(Nonce, u64), String> {
        let Nonce::Block { number, .. } = document.statement.nonce else {
            // compared with, and found different
            let nothing = Nonce::Block {
                number: 0,
                hash: [0; 32],
            };
            return Ok((nothing, 0));
        };
        let block = self
            .chain
            .block(number)
            .await
            .map_err(|why| {
                // as above
                tracing::debug!("cannot read block {number} to verify the evidence of node {token}: {why}");
                why.aloud().to_owned()
            })?
            .ok_or_else(|| {
                format!(
                    "node {token}'s quote refers to block {number}, which this node's RPC endpoint does not have"
                )
            })?;
        let nonce = Nonce::Block {
            number,
            hash: block.hash.0,
        };
        Ok((nonce, block.time))
    }
}

/// A change in words, for the log and the prompts.
pub fn line(change: &Change) -> String {
    let Change {
        token,
        standing,
        why,
    } = change;
    match standing {
        Standing::Admitted => format!("node {token} is admitted: {why}"),
        Standing::Refused => format!(
            "node {token} is NOT admitted: {why}. It cannot connect, become a voter or trade until its evidence \
             passes verification"
        ),
        Standing::Pending => format!("node {token} is no longer admitted: {why}"),
        Standing::Unattested => format!("node {token} is admitted UNATTESTED: {why}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample;

    fn due(token: u64) -> Due {
        Due {
            member: sample::member(Token(token), 1),
            challenge: false,
        }
    }

    #[tokio::test]
    async fn a_judgement_that_panics_is_one_that_failed_and_keeps_its_place_from_nobody() {
        let mut under_way = UnderWay::default();
        under_way.begin(due(2), async { panic!("a fault of ours") });
        assert!(!under_way.has_room_for(Token(2)), "one at a time");
        let (whose, outcome) = under_way.next().await.expect("one ended");
        assert_eq!(whose.member.token, Token(2));
        let why = outcome.expect_err("no verdict");
        assert!(why.starts_with("the verification task failed"), "{why}");
        assert!(under_way.has_room_for(Token(2)) && under_way.next().await.is_none());
    }

    #[tokio::test]
    async fn no_more_are_judged_at_one_time_than_there_are_places() {
        let mut under_way = UnderWay::default();
        for token in 0..AT_ONCE as u64 {
            assert!(under_way.has_room_for(Token(token)));
            under_way.begin(due(token), std::future::pending());
        }
        assert!(!under_way.has_room_for(Token(99)));
    }
}
