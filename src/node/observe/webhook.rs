//! Posts alerts to `--webhook` as JSON. Failed deliveries are retried for a few minutes, and once more at shutdown. The
//! queue is bounded, and the same alert is sent at most once a minute.
//!
//! The `Synod-Signature` header is an EIP-191 personal signature of the body by this boot's session key.
//! `verifyMessage(body, signature)` returns the session address that the contract lists.

use crate::clock::unix_seconds;
use crate::observe::alerts::Topic;
use futures_util::future::join_all;
use reqwest::{Client, Url};
use serde_json::json;
use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use synod_chain::Roots;
use synod_wire::{Incarnation, SessionKey, Token};
use tokio::sync::{mpsc, oneshot, watch};

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay after the first failed attempt. It doubles each time.
pub const PAUSE: Duration = Duration::from_secs(1);
/// Attempts for one alert. They take about two minutes.
const ATTEMPTS_MAX: u32 = 7;
/// For all deliveries at shutdown, which has two seconds in total.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// The webhook's address, and the identity that signs its requests.
pub struct Webhook {
    /// The address to post to.
    pub url: Url,
    /// This node.
    pub token: Token,
    /// The incarnation whose session key signs.
    pub incarnation: Incarnation,
    /// The session key.
    pub session: Arc<SessionKey>,
    /// The trusted TLS roots. They are separate from those of the RPC endpoints.
    pub roots: Roots,
    /// See [`PAUSE`].
    pub pause: Duration,
}

/// A registration and its session key.
pub(crate) type Signer = (Incarnation, Arc<SessionKey>);

/// Delivers alerts until `ends` fires or all senders are dropped. `signer` changes when the node registers again.
pub(crate) async fn deliver(
    webhook: Webhook,
    signer: watch::Receiver<Signer>,
    mut alerts: mpsc::Receiver<(impl Into<Topic>, String)>,
    ends: oneshot::Receiver<()>,
) {
    let client = webhook
        .roots
        .client()
        .map(|client| client.timeout(ATTEMPT_TIMEOUT))
        .map_err(|why| why.to_string());
    let client = client.and_then(|client| client.build().map_err(|why| why.to_string()));
    let client = match client {
        Ok(client) => client,
        Err(why) => return tracing::error!("cannot create the webhook client: {why}"),
    };
    let mut outbox = Queue {
        signer,
        last_sent: BTreeMap::new(),
        waiting: VecDeque::new(),
        in_flight: None,
        sequence: 0,
    };
    tokio::select! {
        () = webhook.run(&client, &mut alerts, &mut outbox) => return,
        // A dropped sender also means shutdown.
        _ = ends => {}
    }
    while let Ok((topic, text)) = alerts.try_recv() {
        outbox.waiting.push_back((topic.into(), text));
    }
    webhook.flush(&client, outbox).await;
}

struct Queue {
    signer: watch::Receiver<Signer>,
    last_sent: BTreeMap<Topic, Instant>,
    /// At most one entry for each topic.
    waiting: VecDeque<(Topic, String)>,
    in_flight: Option<Request>,
    sequence: u64,
}

/// A signed alert. Every attempt sends the same bytes.
struct Request {
    alert: Topic,
    body: String,
    signature: String,
}

impl Queue {
    /// Signs an alert, unless its topic was sent recently.
    fn prepare(&mut self, webhook: &Webhook, (alert, text): (Topic, String)) -> Option<Request> {
        self.last_sent
            .retain(|_, at| at.elapsed() < REPEAT_INTERVAL);
        if self.last_sent.contains_key(&alert) {
            return None;
        }
        self.last_sent.insert(alert, Instant::now());
        self.sequence += 1;
        Some(webhook.sign(&self.signer.borrow(), alert, &text, self.sequence))
    }
}

impl Webhook {
    async fn run(
        &self,
        client: &Client,
        alerts: &mut mpsc::Receiver<(impl Into<Topic>, String)>,
        outbox: &mut Queue,
    ) {
        loop {
            let next = match outbox.waiting.pop_front() {
                Some(next) => next,
                None => match alerts.recv().await {
                    Some((topic, text)) => (topic.into(), text),
                    None => return,
                },
            };
            let Some(signed) = outbox.prepare(self, next) else {
                continue;
            };
            let signed = outbox.in_flight.insert(signed);
            {
                let mut sending = pin!(self.send_with_retries(client, signed));
                loop {
                    tokio::select! {
                        () = &mut sending => break,
                        // Keep draining during an outage, so that a flapping peer cannot fill the channel.
                        Some((topic, text)) = alerts.recv() => {
                            let next = (topic.into(), text);
                            if outbox.waiting.iter().all(|(known, _)| *known != next.0) {
                                outbox.waiting.push_back(next);
                            }
                        }
                    }
                }
            }
            outbox.in_flight = None;
        }
    }

    /// Sends the remaining alerts concurrently, with one attempt each.
    async fn flush(&self, client: &Client, mut outbox: Queue) {
        let mut rest: Vec<Request> = outbox.in_flight.take().into_iter().collect();
        for next in std::mem::take(&mut outbox.waiting) {
            rest.extend(outbox.prepare(self, next));
        }
        let attempts = rest.iter().map(|signed| self.send(client, signed));
        let delivered = tokio::time::timeout(FLUSH_TIMEOUT, join_all(attempts)).await;
        let delivered = delivered.map_or(0, |all| all.iter().filter(|one| one.is_ok()).count());
        if delivered < rest.len() {
            tracing::warn!(
                "shutting down with {} of the last {} webhook alerts undelivered",
                rest.len() - delivered,
                rest.len()
            );
        }
    }

    fn sign(
        &self,
        (incarnation, session): &Signer,
        alert: Topic,
        text: &str,
        sequence: u64,
    ) -> Request {
        let body = json!({
            "event": alert.name(),
            "about": alert.about().unwrap_or(self.token).0,
            "text": text,
            "token_id": self.token.0,
            "incarnation": incarnation.0,
            "sequence": sequence,
            "time": unix_seconds(),
        });
        let body = body.to_string();
        let signature = hex::encode(session.sign_message(body.as_bytes()));
        Request {
            alert,
            body,
            signature: format!("0x{signature}"),
        }
    }

    async fn send_with_retries(&self, client: &Client, signed: &Request) {
        let mut pause = self.pause;
        for attempt in 1..=ATTEMPTS_MAX {
            let Err(why) = self.send(client, signed).await else {
                return;
            };
            tracing::warn!(
                alert = signed.alert.name(),
                "webhook delivery failed (attempt {attempt} of {ATTEMPTS_MAX}): {why}"
            );
            if attempt < ATTEMPTS_MAX {
                tokio::time::sleep(pause).await;
                pause *= 2;
            }
        }
    }

    async fn send(&self, client: &Client, signed: &Request) -> Result<(), String> {
        let request = client
            .post(self.url.clone())
            .header("content-type", "application/json")
            .header("synod-signature", &signed.signature)
            .body(signed.body.clone());
        match request.send().await {
            Ok(answer) if answer.status().is_success() => Ok(()),
            Ok(answer) => Err(format!("HTTP status {}", answer.status())),
            // The URL may contain a secret.
            Err(why) => Err(why.without_url().to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::alerts::{Alert, Notifier};
    use axum::Router;
    use axum::http::StatusCode;
    use serde_json::Value;
    use std::sync::Mutex;
    use tokio::net::TcpListener;

    /// An address which takes nothing before so many requests, and everything that was said to it.
    async fn server(refused: usize) -> (Webhook, Arc<Mutex<Vec<Value>>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let heard = Arc::new(Mutex::new(Vec::new()));
        let received = Arc::clone(&heard);
        let server = Router::new().fallback(move |body: String| {
            let mut heard = received.lock().unwrap();
            heard.push(serde_json::from_str::<Value>(&body).unwrap());
            let code = match heard.len() > refused {
                true => StatusCode::NO_CONTENT,
                false => StatusCode::SERVICE_UNAVAILABLE,
            };
            async move { code }
        });
        // ends with the test
        tokio::spawn(async move { axum::serve(listener, server).await });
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

    /// Delivers under the registration that the webhook started with.
    async fn deliver(
        webhook: Webhook,
        alerts: mpsc::Receiver<(impl Into<Topic>, String)>,
        ends: oneshot::Receiver<()>,
    ) {
        let (_, signer) = watch::channel((webhook.incarnation, webhook.session.clone()));
        super::deliver(webhook, signer, alerts, ends).await;
    }

    /// What is said of these alerts.
    async fn reported(alerts: &[Alert], refused: usize) -> Vec<Value> {
        let (webhook, heard) = server(refused).await;
        let (sender, queue) = mpsc::channel(alerts.len());
        for alert in alerts {
            sender.try_send((*alert, alert.name().to_owned())).unwrap();
        }
        drop(sender);
        let (_goes_on, ends) = oneshot::channel();
        deliver(webhook, queue, ends).await;
        let heard = heard.lock().unwrap();
        heard.clone()
    }

    #[tokio::test]
    async fn delivery_is_abandoned_after_seven_tries_and_the_next_alert_is_sent() {
        let heard = reported(&[Alert::GasLow, Alert::Deposed], 7).await;
        let (given_up, delivered) = heard.split_at(7);
        assert!(
            given_up.iter().all(|reported| *reported == given_up[0]),
            "{heard:?}"
        );
        assert_eq!(given_up[0]["event"], "gas_low");
        let delivered: Vec<_> = delivered
            .iter()
            .map(|reported| &reported["event"])
            .collect();
        assert_eq!(delivered, ["deposed"]);
    }

    #[tokio::test]
    async fn flapping_peer_does_not_crowd_out_other_alerts_during_an_outage() {
        let (webhook, heard) = server(6).await;
        let notifier = Notifier::default();
        let (_goes_on, ends) = oneshot::channel();
        let keeping = tokio::spawn(deliver(webhook, notifier.topics(), ends));
        for _ in 0..1_000 {
            notifier.alert(Alert::Suspected(Token(2)), "again");
            tokio::task::yield_now().await;
        }
        notifier.alert(Alert::GasLow, "once");
        drop(notifier);
        keeping.await.unwrap();
        let heard = heard.lock().unwrap();
        let last = heard.last().map(|reported| &reported["event"]);
        assert_eq!(last, Some(&json!("gas_low")), "{heard:?}");
        assert_eq!(heard.len(), 8, "{heard:?}");
    }

    #[tokio::test]
    async fn alerts_are_deduplicated_per_member() {
        let (two, three) = (Alert::OlderDisk(Token(2)), Alert::OlderDisk(Token(3)));
        let heard = reported(&[two, two, three, two, Alert::AttestationExpires], 0).await;
        let told = heard.iter().map(|reported| {
            (
                &reported["event"],
                &reported["about"],
                &reported["sequence"],
            )
        });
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
    async fn pending_alerts_get_one_more_try_at_shutdown() {
        let (mut webhook, heard) = server(1).await;
        webhook.pause = Duration::from_secs(600);
        let (sender, queue) = mpsc::channel(2);
        let (end, ends) = oneshot::channel();
        let keeping = tokio::spawn(deliver(webhook, queue, ends));
        let raise = |alert: Alert| sender.try_send((alert, alert.name().to_owned()));
        raise(Alert::GasLow).unwrap();
        while heard.lock().unwrap().is_empty() {
            tokio::task::yield_now().await;
        }
        raise(Alert::Deposed).unwrap();
        drop(end);
        keeping.await.unwrap();
        let heard = heard.lock().unwrap();
        let (first, last) = heard.split_first().unwrap();
        assert!(last.contains(first), "the same, not another one: {heard:?}");
        let deposed = last.iter().any(|reported| reported["event"] == "deposed");
        assert!(deposed && last.len() == 2, "{heard:?}");
    }

    #[tokio::test]
    async fn unresponsive_webhook_does_not_block_shutdown() {
        const STOP_MAX: Duration = Duration::from_secs(2);
        let (mut webhook, _) = server(0).await;
        // whoever calls is connected, and nobody reads
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", silent.local_addr().unwrap());
        webhook.url = url.parse().unwrap();
        let (sender, queue) = mpsc::channel(1);
        sender.try_send((Alert::GasLow, "low".to_owned())).unwrap();
        let (end, ends) = oneshot::channel();
        drop(end);
        let ended = tokio::time::timeout(STOP_MAX, deliver(webhook, queue, ends)).await;
        assert!(ended.is_ok(), "it still waits");
    }
}
