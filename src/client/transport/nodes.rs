//! The nodes' addresses, and the order in which they are tried.
//!
//! A client that follows the cluster adds the addresses of the contract's voters to those that it was given. No address
//! is trusted: the server there must still prove its identity.

use super::channel::Channel;
use crate::lock;
use reqwest::Url;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

pub(super) const NODES_MAX: usize = 64;

pub(crate) struct Node {
    /// Without a trailing slash.
    pub(super) url: String,
    /// The attested connection.
    pub(super) channel: tokio::sync::Mutex<Option<Arc<Channel>>>,
}

impl Node {
    fn new(url: String) -> Arc<Self> {
        let channel = tokio::sync::Mutex::default();
        Arc::new(Self { url, channel })
    }
}

pub(super) struct Nodes(Mutex<List>);

struct List {
    given: Vec<Arc<Node>>,
    voters: Vec<Arc<Node>>,
    /// Tried first. It is the node that answered last, or the one after a node that was left.
    preferred: Option<Arc<Node>>,
}

impl List {
    /// The voters, and the other given addresses. The group with the preferred node is the first, and starts there. The
    /// other group is likely dead: hosts that are gone, or addresses that only the nodes can reach.
    fn groups(&self) -> [Vec<Arc<Node>>; 2] {
        let is_voter = |node: &Arc<Node>| self.voters.iter().any(|it| Arc::ptr_eq(it, node));
        let others = self.given.iter().filter(|it| !is_voter(it)).cloned();
        let mut groups = [self.voters.clone(), others.collect()];
        let is_preferred = |it: &Arc<Node>| self.preferred.iter().any(|own| Arc::ptr_eq(own, it));
        for group in &mut groups {
            let first = group.iter().position(is_preferred);
            group.rotate_left(first.unwrap_or(0));
        }
        if groups[0].is_empty() || groups[1].first().is_some_and(is_preferred) {
            groups.swap(0, 1);
        }
        groups
    }
}

impl Nodes {
    pub(super) fn new(urls: Vec<String>) -> Self {
        Self(Mutex::new(List {
            given: urls.into_iter().map(Node::new).collect(),
            voters: Vec::new(),
            preferred: None,
        }))
    }

    pub(super) fn in_order(&self) -> Vec<Arc<Node>> {
        lock(&self.0).groups().concat()
    }

    /// All nodes, from the one after this node around to itself.
    pub(super) fn after(&self, node: &Arc<Node>) -> Vec<Arc<Node>> {
        let mut all = self.in_order();
        let position = all.iter().position(|it| Arc::ptr_eq(it, node));
        all.rotate_left(position.map_or(0, |it| it + 1));
        all
    }

    pub(super) fn prefer(&self, node: &Arc<Node>) {
        lock(&self.0).preferred = Some(Arc::clone(node));
    }

    pub(super) fn prefer_next(&self, node: &Arc<Node>) {
        let mut list = lock(&self.0);
        list.preferred = Some(Arc::clone(node));
        // A group of one has no next node of its own.
        list.preferred = list.groups().concat().get(1).cloned();
    }

    /// Keeps the connections to the addresses that remain.
    pub(super) fn set_voters(&self, urls: impl Iterator<Item = String>) {
        let (mut list, mut voters) = (lock(&self.0), Vec::<Arc<Node>>::new());
        for url in urls.take(NODES_MAX) {
            if voters.iter().all(|it| it.url != url) {
                let mut known = list.given.iter().chain(&list.voters);
                let known = known.find(|it| it.url == url).cloned();
                voters.push(known.unwrap_or_else(|| Node::new(url)));
            }
        }
        let is_among =
            |all: &[Arc<Node>], node: &Arc<Node>| all.iter().any(|it| it.url == node.url);
        let has_left = |it: &Arc<Node>| is_among(&list.voters, it) && !is_among(&voters, it);
        if list.preferred.as_ref().is_some_and(has_left) {
            list.preferred = None;
        }
        list.voters = voters;
    }
}

/// The URL of the API beside a link whose endpoint is `IP:PORT`, or `INSTANCE-PORTs.GATEWAY:PORT` at a dstack gateway.
pub(super) fn api_url(endpoint: &str, port_offset: i32) -> Option<String> {
    let shifted = |port: u16| u16::try_from(i32::from(port).checked_add(port_offset)?).ok();
    let address = match endpoint.parse::<SocketAddr>() {
        Ok(link) => SocketAddr::new(link.ip(), shifted(link.port())?).to_string(),
        Err(_) => {
            let (guest, gateway) = endpoint.split_once('.')?;
            let (instance, port) = guest.strip_suffix('s')?.split_once('-')?;
            let is_plain = |c: char| c.is_ascii_alphanumeric() || "-.:".contains(c);
            let port = shifted(port.parse().ok()?).filter(|_| endpoint.chars().all(is_plain))?;
            format!("{instance}-{port}s.{gateway}")
        }
    };
    let url = Url::parse(&format!("https://{address}")).ok()?;
    Some(url.origin().ascii_serialization())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_api_is_beside_the_link() {
        for (endpoint, offset, url) in [
            (
                "ab-6001s.gw.example:443",
                2_080,
                Some("https://ab-8081s.gw.example"),
            ),
            (
                "ab-6001s.gw.example:8443",
                2_080,
                Some("https://ab-8081s.gw.example:8443"),
            ),
            ("127.0.0.1:8191", -10, Some("https://127.0.0.1:8181")),
            ("[::1]:6002", 2_080, Some("https://[::1]:8082")),
            ("127.0.0.1:65000", 2_080, None),
            ("ab-6001s.gw.example@other.example", 2_080, None),
            ("ab-6001s.gw.example/path", 2_080, None),
            ("gw.example:443", 2_080, None),
            ("", 2_080, None),
        ] {
            assert_eq!(api_url(endpoint, offset).as_deref(), url, "{endpoint}");
        }
    }

    fn urls(letters: &str) -> impl Iterator<Item = String> {
        letters.chars().map(String::from)
    }

    fn order(nodes: &Nodes) -> String {
        nodes.in_order().iter().map(|it| it.url.as_str()).collect()
    }

    #[test]
    fn given_nodes_are_tried_in_turn() {
        let nodes = Nodes::new(urls("abc").collect());
        for expected in ["abc", "bca", "cab", "abc"] {
            assert_eq!(order(&nodes), expected);
            nodes.prefer_next(&nodes.in_order()[0]);
        }
    }

    #[test]
    fn hosts_that_have_left_are_tried_last() {
        let nodes = Nodes::new(urls("abc").collect());
        nodes.set_voters(urls("abc"));
        nodes.prefer(&nodes.in_order()[0]);
        nodes.set_voters(urls("cde"));
        for expected in ["cdeab", "decab", "ecdab", "cdeab"] {
            assert_eq!(order(&nodes), expected);
            nodes.prefer_next(&nodes.in_order()[0]);
        }
        nodes.set_voters(urls("fgh"));
        assert_eq!(order(&nodes), "fghabc");
    }

    #[test]
    fn given_addresses_stay_first_if_only_they_answer() {
        let nodes = Nodes::new(urls("ab").collect());
        nodes.set_voters(urls("xy"));
        nodes.prefer(&nodes.in_order()[2]);
        nodes.set_voters(urls("xy"));
        nodes.prefer_next(&nodes.in_order()[0]);
        assert_eq!(order(&nodes), "baxy");
    }
}
