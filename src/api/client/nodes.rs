//! Chooses among several nodes of one cluster.
//!
//! The client asks the nodes for their status, without credentials, and then sends its requests to one of them. It
//! chooses again after a request that got no response. A dead or frozen node therefore gets no write, whose outcome
//! would be unknown.

use super::{Client, Error, ErrorKind, Method, TIMEOUT, Url};
use crate::types::Status;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::task::JoinSet;

const STATUS: &str = "/status";
/// The head start of each node over the next in the list, as in RFC 8305, section 5.
const HEAD_START: Duration = Duration::from_millis(250);

#[derive(Clone)]
pub(super) struct Node {
    pub url: Url,
    /// For messages.
    pub address: String,
}

impl From<Url> for Node {
    fn from(url: Url) -> Self {
        let address = url.origin().ascii_serialization();
        Self { url, address }
    }
}

/// Clones of a client share this, and so use the same node.
pub(super) struct Nodes {
    /// Never empty.
    pub list: Vec<Node>,
    /// Only the node with this token id may be chosen.
    token_id: Option<u64>,
    current: AtomicUsize,
    is_chosen: AtomicBool,
}

impl Nodes {
    pub(super) fn one(node: Node) -> Arc<Self> {
        Self::new(vec![node], None)
    }

    fn new(list: Vec<Node>, token_id: Option<u64>) -> Arc<Self> {
        Arc::new(Self {
            list,
            token_id,
            current: AtomicUsize::new(0),
            is_chosen: AtomicBool::new(false),
        })
    }

    pub(super) fn current(&self) -> &Node {
        &self.list[self.current.load(Relaxed)]
    }

    pub(super) fn forget_choice(&self) {
        self.is_chosen.store(false, Relaxed);
    }
}

impl Client {
    /// Adds nodes to use when the earlier ones are down. With `token_id`, only that node of the list is used. Call it
    /// before [`Client::with_token`], which checks every address.
    #[doc(hidden)]
    pub fn with_fallbacks(mut self, urls: Vec<Url>, token_id: Option<u64>) -> Self {
        let mut list = self.nodes.list.clone();
        list.extend(urls.into_iter().map(Node::from));
        self.nodes = Nodes::new(list, token_id);
        self
    }

    /// Whether the client may use more than one node.
    #[doc(hidden)]
    pub fn has_fallbacks(&self) -> bool {
        self.nodes.list.len() > 1
    }

    /// A client that stays with the node that this one would use now.
    #[doc(hidden)]
    pub async fn without_fallbacks(&self) -> Result<Self, Error> {
        self.choose().await?;
        Ok(self.only(self.nodes.current()))
    }

    /// A client for the one address that responds as this node now.
    #[doc(hidden)]
    pub async fn find_node(&self, token_id: u64) -> Result<Self, Error> {
        let search = Self {
            nodes: Nodes::new(self.nodes.list.clone(), Some(token_id)),
            ..self.clone()
        };
        Ok(self.only(&self.nodes.list[search.best().await?]))
    }

    /// Fails if a request could reach either of two nodes. Call it before a request in the node's own name.
    pub(super) fn require_one_node(&self) -> Result<(), Error> {
        match self.has_fallbacks() && self.nodes.token_id.is_none() {
            true => Err(Error::setup(
                "this request is made in one node's name. Give one address, or the node's token id",
            )),
            false => Ok(()),
        }
    }

    fn only(&self, node: &Node) -> Self {
        Self {
            nodes: Nodes::one(node.clone()),
            ..self.clone()
        }
    }

    pub(super) async fn choose(&self) -> Result<(), Error> {
        if self.has_fallbacks() && !self.nodes.is_chosen.load(Relaxed) {
            self.nodes.current.store(self.best().await?, Relaxed);
            self.nodes.is_chosen.store(true, Relaxed);
        }
        Ok(())
    }

    /// The first node that serves, or else any that responds, because its own error says the most.
    async fn best(&self) -> Result<usize, Error> {
        let (mut probes, mut delay) = (JoinSet::new(), Duration::ZERO);
        for (index, node) in self.nodes.list.iter().enumerate() {
            let node = self.only(node);
            probes.spawn(async move {
                tokio::time::sleep(delay).await;
                (index, node.probe().await)
            });
            delay += HEAD_START;
        }
        let (mut responding, mut failures) = (Vec::new(), Vec::new());
        while let Some(probed) = probes.join_next().await {
            let (index, result) = probed.map_err(Error::setup)?;
            match (result, self.nodes.token_id) {
                (Ok(Some(status)), Some(id)) if status.token_id == id => return Ok(index),
                (Ok(Some(status)), None) if status.phase == "serving" => return Ok(index),
                (Ok(status), _) => responding.push((status.is_none(), index)),
                (Err(why), _) => failures.push(why),
            }
        }
        match (responding.into_iter().min(), self.nodes.token_id) {
            (Some((_, index)), None) => Ok(index),
            (Some(_), Some(id)) => {
                let failures = failures.iter().map(|why| format!("; {why}"));
                let failures: String = failures.collect();
                Err(Error::setup(format!(
                    "none of the addresses responded as node {id}{failures}"
                )))
            }
            (None, _) => Err(combined(failures)),
        }
    }

    /// `None` if the response is no status, as from a proxy whose node is down.
    async fn probe(mut self) -> Result<Option<Status>, Error> {
        (self.authorization, self.timeout) = (None, self.timeout.min(TIMEOUT));
        let exchange = async { self.read(self.open(Method::GET, STATUS, "").await?).await };
        let response = self.limited(STATUS, false, exchange).await?;
        Ok(serde_json::from_slice(response.body()).ok())
    }
}

/// One error for all nodes. A failure such as an untrusted certificate says more than a refused connection.
fn combined(mut failures: Vec<Error>) -> Error {
    let is_refusal = |why: &Error| matches!(why.kind, ErrorKind::Connect(_));
    if let Some(index) = failures.iter().position(|why| !is_refusal(why)) {
        return failures.swap_remove(index);
    }
    let both = |mut all: Error, next: Error| {
        all.address = format!("{} or {}", all.address, next.address);
        all
    };
    let all = failures.into_iter().reduce(both);
    all.unwrap_or_else(|| Error::setup("no node address"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    type Requests = Arc<Mutex<Vec<String>>>;

    /// A node that reports its status, and dies during every other request.
    async fn node(token_id: u64, phase: &str) -> (Url, Requests) {
        let (listener, url) = frozen().await;
        let status = Status {
            token_id,
            phase: phase.to_owned(),
            ..Status::default()
        };
        let (body, requests) = (serde_json::to_string(&status).unwrap(), Requests::default());
        let seen = Arc::clone(&requests);
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut head = Vec::new();
                while !head.ends_with(b"\r\n\r\n")
                    && let Ok(byte) = stream.read_u8().await
                {
                    head.push(byte);
                }
                let head = String::from_utf8(head).unwrap();
                if head.starts_with("GET /status ") {
                    let response = format!("HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{body}");
                    let _ = stream.write_all(response.as_bytes()).await;
                }
                seen.lock().unwrap().push(head);
            }
        });
        (url, requests)
    }

    /// It accepts connections and never responds. Once the listener is dropped, it refuses them.
    async fn frozen() -> (TcpListener, Url) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        (listener, url.parse().unwrap())
    }

    fn client(urls: &[&Url], token_id: Option<u64>) -> Client {
        let rest = urls[1..].iter().copied().cloned().collect();
        let first = Client::new(urls[0].clone()).unwrap();
        first.with_fallbacks(rest, token_id)
    }

    #[tokio::test]
    async fn dead_frozen_and_isolated_nodes_are_passed_over() {
        let ((_listener, silent), dead) = (frozen().await, "http://127.0.0.1:1".parse().unwrap());
        let (isolated, _) = node(3, "waiting_for_majority").await;
        let (serving, _) = node(4, "serving").await;
        let all = client(&[&dead, &silent, &isolated, &serving], None);
        assert_eq!(all.status().await.unwrap().token_id, 4);
        let rest = client(&[&dead, &isolated], None);
        assert_eq!(rest.status().await.unwrap().token_id, 3);
        let why = client(&[&dead, &dead], None).status().await.unwrap_err();
        assert!(matches!(why.kind, ErrorKind::Connect(_)), "{why}");
    }

    #[tokio::test]
    async fn a_write_without_a_response_is_sent_once_and_only_it_has_the_token() {
        let ((one, at_one), (two, at_two)) = (node(1, "serving").await, node(2, "serving").await);
        let client = client(&[&one, &two], None).with_token("secret").unwrap();
        let why = client.increment().await.unwrap_err();
        assert!(matches!(why.kind, ErrorKind::Disconnected { write: true }));
        let all = [at_one, at_two].map(|it| it.lock().unwrap().clone());
        let (writes, probes): (Vec<_>, Vec<_>) =
            all.iter().flatten().partition(|it| it.starts_with("POST"));
        assert_eq!(writes.len(), 1, "{all:?}");
        assert!(writes[0].contains("secret"));
        assert!(probes.iter().all(|it| !it.contains("secret")));
    }

    #[tokio::test]
    async fn a_token_id_selects_its_node_or_none() {
        let ((one, _), (two, _)) = (node(1, "serving").await, node(2, "fenced").await);
        let status = async |id| client(&[&one, &two], Some(id)).status().await;
        assert_eq!(status(2).await.unwrap().token_id, 2);
        assert!(status(3).await.is_err());
        assert!(client(&[&one], None).find_node(2).await.is_err());
    }

    #[tokio::test]
    async fn a_trade_is_not_sent_to_whichever_node_responds() {
        let ((one, at_one), (two, at_two)) = (node(1, "serving").await, node(2, "serving").await);
        let client = client(&[&one, &two], None);
        let offered = client.offer(
            synod_wire::trade::Side::Sell,
            3,
            synod_wire::Wh(1),
            None,
            "",
        );
        assert!(matches!(offered.await.unwrap_err().kind, ErrorKind::Setup));
        assert!(
            [at_one, at_two]
                .iter()
                .all(|it| it.lock().unwrap().is_empty())
        );
    }

    #[test]
    fn a_token_is_refused_if_any_address_is_unencrypted() {
        let urls = ["http://127.0.0.1:1", "http://node.invalid:1"].map(|it| it.parse().unwrap());
        let refused = client(&[&urls[0], &urls[1]], None).with_token("secret");
        assert_eq!(refused.err().unwrap().address, "http://node.invalid:1");
    }
}
