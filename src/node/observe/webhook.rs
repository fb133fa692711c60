//! One address that hears of trouble (`--webhook`): a JSON body, signed by this boot's session key, whose address the contract shows. Tried again for a
//! few minutes, then given up; what waits is bounded, and a flapping neighbour is told of once a minute and keeps nothing else from being told. When the
//! node ends, what waits is tried once more.
//!
//! `Synod-Signature` is what wallets call a personal message (EIP-191) over the body: `verifyMessage(body, signature)` gives the session's address.

use crate::clock::wall_seconds;
use crate::observe::alerts::{Alert, Topic};
use futures_util::future::join_all;
use reqwest::{Client, Url};
use serde_json::json;
use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use synod_chain::Roots;
use synod_wire::{Incarnation, SessionKey, Token};
use tokio::sync::{mpsc, oneshot};

/// For one try.
const TRY_MAX: Duration = Duration::from_secs(10);
/// After the first try that failed; doubles.
pub const PAUSE: Duration = Duration::from_secs(1);
/// Tries of one message: about two minutes, then the next one.
const TRIES_MAX: u32 = 7;
/// For the last tries of all. A stop may take two seconds: the log is closed before this, and the process ends after it.
const LAST_TRY_MAX: Duration = Duration::from_secs(1);
/// The same is not said more often.
const SAME_EVERY: Duration = Duration::from_secs(60);

/// Who says it.
pub struct Webhook {
    /// Where to.
    pub url: Url,
    /// Which node.
    pub token: Token,
    /// Which boot: the contract's session key of this incarnation has signed.
    pub incarnation: Incarnation,
    /// Signs.
    pub session: Arc<SessionKey>,
    /// Whose certificate the address may show: those of the chain's endpoints are theirs alone.
    pub roots: Roots,
    /// See [`PAUSE`].
    pub pause: Duration,
}

/// Runs until the node `ends`, or everybody who could say something is gone. What nobody has taken by then gets a last try.
pub async fn keep(
    webhook: Webhook,
    alerts: mpsc::Receiver<(Alert, String)>,
    ends: oneshot::Receiver<()>,
) {
    deliver(webhook, alerts, ends).await;
}

/// [`keep`] for any topic.
pub(crate) async fn deliver(
    webhook: Webhook,
    mut alerts: mpsc::Receiver<(impl Into<Topic>, String)>,
    ends: oneshot::Receiver<()>,
) {
    let client = webhook.roots.client();
    let client = client.and_then(|client| {
        client
            .timeout(TRY_MAX)
            .build()
            .map_err(|why| why.to_string())
    });
    let client = match client {
        Ok(client) => client,
        Err(why) => return tracing::error!("cannot create the webhook client: {why}"),
    };
    let mut letters = Letters::default();
    tokio::select! {
        () = webhook.tell_all(&client, &mut alerts, &mut letters) => return,
        // a sender that is gone says the same
        _ = ends => {}
    }
    while let Ok((topic, text)) = alerts.try_recv() {
        letters.waiting.push_back((topic.into(), text));
    }
    webhook.tell_the_rest(&client, letters).await;
}

/// What was told, and what waits.
#[derive(Default)]
struct Letters {
    said: BTreeMap<Topic, Instant>,
    /// One place for each kind of trouble and each member that it is about.
    waiting: VecDeque<(Topic, String)>,
    /// On its way, and not taken yet.
    open: Option<Letter>,
    sequence: u64,
}

/// One alert, the same whenever it is tried.
struct Letter {
    alert: Topic,
    body: String,
    signature: String,
}

impl Letters {
    /// None: the same was said a moment ago.
    fn write(&mut self, webhook: &Webhook, (alert, text): (Topic, String)) -> Option<Letter> {
        self.said.retain(|_, at| at.elapsed() < SAME_EVERY);
        if self.said.contains_key(&alert) {
            return None;
        }
        self.said.insert(alert, Instant::now());
        self.sequence += 1;
        Some(webhook.letter(alert, &text, self.sequence))
    }
}

impl Webhook {
    async fn tell_all(
        &self,
        client: &Client,
        alerts: &mut mpsc::Receiver<(impl Into<Topic>, String)>,
        letters: &mut Letters,
    ) {
        loop {
            let next = match letters.waiting.pop_front() {
                Some(next) => Some(next),
                None => alerts
                    .recv()
                    .await
                    .map(|(topic, text)| (topic.into(), text)),
            };
            let Some(next) = next else {
                return;
            };
            let Some(letter) = letters.write(self, next) else {
                continue;
            };
            let letter = letters.open.insert(letter);
            {
                let mut telling = pin!(self.tell(client, letter));
                loop {
                    tokio::select! {
                        () = &mut telling => break,
                        // while nobody takes anything for minutes, a neighbour that comes and goes must not fill the queue
                        Some((topic, text)) = alerts.recv() => {
                            let next = (topic.into(), text);
                            if letters.waiting.iter().all(|(known, _)| *known != next.0) {
                                letters.waiting.push_back(next);
                            }
                        }
                    }
                }
            }
            letters.open = None;
        }
    }

    /// All at once, since there is no time for one after the other.
    async fn tell_the_rest(&self, client: &Client, mut letters: Letters) {
        let mut rest: Vec<Letter> = letters.open.take().into_iter().collect();
        for next in std::mem::take(&mut letters.waiting) {
            rest.extend(letters.write(self, next));
        }
        let tries = rest.iter().map(|letter| self.hand_in(client, letter));
        let taken = tokio::time::timeout(LAST_TRY_MAX, join_all(tries)).await;
        let taken = taken.map_or(0, |all| all.iter().filter(|one| one.is_ok()).count());
        if taken < rest.len() {
            tracing::warn!(
                "shutting down with {} of the last {} webhook alerts undelivered",
                rest.len() - taken,
                rest.len()
            );
        }
    }

    fn letter(&self, alert: Topic, text: &str, sequence: u64) -> Letter {
        let body = json!({
            "event": alert.name(),
            "about": alert.about().unwrap_or(self.token).0,
            "text": text,
            "token_id": self.token.0,
            "incarnation": self.incarnation.0,
            "sequence": sequence,
            "time": wall_seconds() as u64,
        });
        let body = body.to_string();
        let signature = hex::encode(self.session.sign_message(body.as_bytes()));
        Letter {
            alert,
            body,
            signature: format!("0x{signature}"),
        }
    }

    async fn tell(&self, client: &Client, letter: &Letter) {
        let mut pause = self.pause;
        for turn in 1..=TRIES_MAX {
            let Err(why) = self.hand_in(client, letter).await else {
                return;
            };
            tracing::warn!(
                alert = letter.alert.name(),
                "webhook delivery failed (attempt {turn} of {TRIES_MAX}): {why}"
            );
            if turn < TRIES_MAX {
                tokio::time::sleep(pause).await;
                pause *= 2;
            }
        }
    }

    /// One try.
    async fn hand_in(&self, client: &Client, letter: &Letter) -> Result<(), String> {
        let request = client
            .post(self.url.clone())
            .header("content-type", "application/json")
            .header("synod-signature", &letter.signature)
            .body(letter.body.clone());
        match request.send().await {
            Ok(answer) if answer.status().is_success() => Ok(()),
            Ok(answer) => Err(format!("HTTP status {}", answer.status())),
            // its address may be a secret
            Err(why) => Err(why.without_url().to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::alerts::Notifier;
    use axum::Router;
    use axum::http::StatusCode;
    use serde_json::Value;
    use std::sync::Mutex;
    use tokio::net::TcpListener;

    /// An address which takes nothing before so many requests, and everything that was said to it.
    async fn door(refused: usize) -> (Webhook, Arc<Mutex<Vec<Value>>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let heard = Arc::new(Mutex::new(Vec::new()));
        let shelf = Arc::clone(&heard);
        let door = Router::new().fallback(move |body: String| {
            let mut heard = shelf.lock().unwrap();
            heard.push(serde_json::from_str::<Value>(&body).unwrap());
            let code = match heard.len() > refused {
                true => StatusCode::NO_CONTENT,
                false => StatusCode::SERVICE_UNAVAILABLE,
            };
            async move { code }
        });
        // ends with the test
        tokio::spawn(async move { axum::serve(listener, door).await });
        let webhook = Webhook {
            url: url.parse().unwrap(),
            token: Token(1),
            incarnation: Incarnation(1),
            session: Arc::new(SessionKey::from_bytes(&[7; 32]).unwrap()),
            roots: Roots::default(),
            pause: Duration::from_millis(1),
        };
        (webhook, heard)
    }

    /// What is said of these alerts.
    async fn said(alerts: &[Alert], refused: usize) -> Vec<Value> {
        let (webhook, heard) = door(refused).await;
        let (sender, queue) = mpsc::channel(alerts.len());
        for alert in alerts {
            sender.try_send((*alert, alert.name().to_owned())).unwrap();
        }
        drop(sender);
        let (_goes_on, ends) = oneshot::channel();
        keep(webhook, queue, ends).await;
        let heard = heard.lock().unwrap();
        heard.clone()
    }

    #[tokio::test]
    async fn what_nobody_takes_is_given_up_after_seven_tries_and_the_next_one_has_its_turn() {
        let heard = said(&[Alert::GasLow, Alert::Deposed], 7).await;
        let (given_up, taken) = heard.split_at(7);
        assert!(
            given_up.iter().all(|said| *said == given_up[0]),
            "{heard:?}"
        );
        assert_eq!(given_up[0]["event"], "gas_low");
        let taken: Vec<_> = taken.iter().map(|said| &said["event"]).collect();
        assert_eq!(taken, ["deposed"]);
    }

    #[tokio::test]
    async fn a_neighbour_that_comes_and_goes_drowns_no_other_trouble_while_nobody_listens() {
        let (webhook, heard) = door(6).await;
        let notifier = Notifier::default();
        let (_goes_on, ends) = oneshot::channel();
        let keeping = tokio::spawn(keep(webhook, notifier.alerts(), ends));
        for _ in 0..1_000 {
            notifier.alert(Alert::Suspected(Token(2)), "again");
            tokio::task::yield_now().await;
        }
        notifier.alert(Alert::GasLow, "once");
        drop(notifier);
        keeping.await.unwrap();
        let heard = heard.lock().unwrap();
        let last = heard.last().map(|said| &said["event"]);
        assert_eq!(last, Some(&json!("gas_low")), "{heard:?}");
        assert_eq!(heard.len(), 8, "{heard:?}");
    }

    #[tokio::test]
    async fn the_same_trouble_is_told_once_and_that_of_another_member_too() {
        let (two, three) = (Alert::OlderDisk(Token(2)), Alert::OlderDisk(Token(3)));
        let heard = said(&[two, two, three, two, Alert::AttestationExpires], 0).await;
        let told = heard
            .iter()
            .map(|said| (&said["event"], &said["about"], &said["sequence"]));
        let told: Vec<_> = told
            .map(|(event, about, number)| json!([event, about, number]))
            .collect();
        let expected = [
            json!(["older_disk", 2, 1]),
            json!(["older_disk", 3, 2]),
            json!(["attestation_expires", 1, 3]),
        ];
        assert_eq!(told, expected);
    }

    #[tokio::test]
    async fn what_waits_when_the_node_ends_is_tried_once_more() {
        let (mut webhook, heard) = door(1).await;
        webhook.pause = Duration::from_secs(600);
        let (sender, queue) = mpsc::channel(2);
        let (end, ends) = oneshot::channel();
        let keeping = tokio::spawn(keep(webhook, queue, ends));
        let tell = |alert: Alert| sender.try_send((alert, alert.name().to_owned()));
        tell(Alert::GasLow).unwrap();
        while heard.lock().unwrap().is_empty() {
            tokio::task::yield_now().await;
        }
        tell(Alert::Deposed).unwrap();
        drop(end);
        keeping.await.unwrap();
        let heard = heard.lock().unwrap();
        let (first, last) = heard.split_first().unwrap();
        assert!(last.contains(first), "the same, not another one: {heard:?}");
        let deposed = last.iter().any(|said| said["event"] == "deposed");
        assert!(deposed && last.len() == 2, "{heard:?}");
    }

    #[tokio::test]
    async fn an_address_that_never_answers_keeps_no_node_from_its_end() {
        const STOP_MAX: Duration = Duration::from_secs(2);
        let (mut webhook, _) = door(0).await;
        // whoever calls is connected, and nobody reads
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", silent.local_addr().unwrap());
        webhook.url = url.parse().unwrap();
        let (sender, queue) = mpsc::channel(1);
        sender.try_send((Alert::GasLow, "low".to_owned())).unwrap();
        let (end, ends) = oneshot::channel();
        drop(end);
        let ended = tokio::time::timeout(STOP_MAX, keep(webhook, queue, ends)).await;
        assert!(ended.is_ok(), "it still waits");
    }
}
