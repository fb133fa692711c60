//! What the etcd API needs to know about the node: whether it may be read, the leader, and the members.

use crate::backup::Slot;
use crate::config::{Config, KvOptions, advertised};
use crate::http::backend::Backend;
use crate::http::node::{NodeBackend, leader};
use crate::observe::status::{SharedStatus, StatusSnapshot};
use crate::sizing::{self, Quotas};
use axum::body::Bytes;
use futures_util::stream::BoxStream;
use reqwest::Url;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;
use synod_etcd::{Etcd, Member, Settings};
use synod_net::endpoint::socket_address;
use synod_wire::Token;

struct EtcdNode {
    /// The reference is weak, because the backend owns the API.
    backend: Weak<NodeBackend>,
    configured: Quotas,
    memory_bytes: u64,
}

impl NodeBackend {
    /// Creates the node's etcd API, which is unavailable until [`Etcd::run`] gives it the log.
    pub(crate) fn open_etcd(self: &Arc<Self>, options: &KvOptions, quotas: Quotas) -> Etcd {
        let mut settings = Settings::new(self.config.cluster(), self.config.token);
        (settings.quota_bytes, settings.retention) = (options.quota_bytes, options.retention);
        settings.app_quota_bytes = options.app_quota_bytes;
        settings.all_apps_quota_bytes = options.all_apps_quota_bytes;
        // Streams have to outlast an ordinary election, which takes longer with slower heartbeats.
        let election = Duration::from_millis(2 * self.config.timing.fail_ms);
        settings.leader_timeout = settings.leader_timeout.max(election);
        let memory_bytes = sizing::memory_bytes();
        settings.memory_bytes = sizing::client_bytes(memory_bytes, quotas.total_bytes());
        settings.capacity_bytes = sizing::capacity_bytes(memory_bytes);
        let node = Arc::new(EtcdNode {
            backend: Arc::downgrade(self),
            configured: quotas,
            memory_bytes,
        });
        self.etcd.get_or_init(|| Etcd::new(settings, node)).clone()
    }
}

impl synod_etcd::Node for EtcdNode {
    fn is_readable(&self) -> bool {
        self.backend
            .upgrade()
            .is_some_and(|it| it.readable().is_ok())
    }

    fn leader(&self) -> Option<Token> {
        let node = self.backend.upgrade()?;
        node.status.look(|snapshot| {
            leader(snapshot).filter(|leader| *leader != node.config.token || snapshot.is_leading)
        })
    }

    fn move_leader(&self, to: Token) -> bool {
        self.backend
            .upgrade()
            .map(|node| *crate::lock(&node.commands.successor) = Some(to))
            .is_some()
    }

    fn backup(&self) -> Option<BoxStream<'static, Result<Bytes, String>>> {
        Some(super::etcd_backup::backup(
            self.backend.upgrade()?,
            Slot::Backup,
        ))
    }

    fn backup_for_user(&self) -> Option<BoxStream<'static, Result<Bytes, String>>> {
        Some(super::etcd_backup::backup(
            self.backend.upgrade()?,
            Slot::UserBackup,
        ))
    }

    fn sees_commits(&self) -> bool {
        self.backend
            .upgrade()
            .is_some_and(|node| node.status.sees_commits())
    }

    fn check_quotas(&self, shared_bytes: u64, all_apps_bytes: u64) -> Result<(), String> {
        let node = self.backend.upgrade().ok_or("this node has stopped")?;
        let quotas = self.configured.replaced(shared_bytes, all_apps_bytes);
        let disk_bytes = sizing::disk_bytes(&node.config.data_dir);
        quotas
            .check_memory(self.memory_bytes)
            .and_then(|()| disk_bytes.map_or(Ok(()), |bytes| quotas.check_disk(bytes)))
            .map_err(|why| why.to_string())
    }

    /// A node with too little memory runs anyway, because clients must be able to read and delete its data.
    fn follow_quotas(&self, decided_bytes: Option<(u64, u64)>) -> Option<u64> {
        let quotas = decided_bytes.map_or(self.configured, |(shared, all_apps)| {
            self.configured.replaced(shared, all_apps)
        });
        if let Err(why) = quotas.check_memory(self.memory_bytes) {
            let me = self.backend.upgrade()?.config.token;
            let mib = sizing::capacity_bytes(self.memory_bytes) >> 20;
            tracing::warn!("Node {me}: {why}. Until then, the cluster stores at most {mib} MiB");
        }
        Some(sizing::client_bytes(
            self.memory_bytes,
            quotas.total_bytes(),
        ))
    }

    fn members(&self, _: Option<&str>) -> Vec<Member> {
        let Some(node) = self.backend.upgrade() else {
            return Vec::new();
        };
        node.status
            .look(|snapshot| members(&node.config, &node.status, snapshot))
    }
}

fn members(config: &Config, status: &SharedStatus, snapshot: &StatusSnapshot) -> Vec<Member> {
    let own = own_url(config, advertised::own(config, snapshot.instance_id));
    let members = snapshot.view.iter().flat_map(|view| &view.members);
    let describe = |member: &synod_wire::Member| {
        let url = match member.token == config.token {
            true => Some(own.clone()),
            false => match status.api_address(member.token) {
                Some(sent) => advertised::of_peer(&sent, &member.endpoint, &config.gateways),
                None => advertised::of_unheard_peer(config, &member.endpoint),
            },
        };
        let mut described = Member::new(member.token);
        described.peer_urls = vec![format!("https://{}", member.endpoint)];
        described.client_urls = Vec::from_iter(url.filter(|url| is_safe(url, &own)));
        described.is_learner = !member.seated;
        described
    };
    members.filter(|it| it.active).map(describe).collect()
}

/// Without its own TLS, a node serves the etcd API only on loopback.
fn own_url(config: &Config, advertised: Option<String>) -> String {
    let has_tls = config.http_tls.is_some();
    let usable = |url: &String| has_tls && url.starts_with("https://") || is_loopback(url);
    advertised.filter(usable).unwrap_or_else(|| {
        let ip = Some(config.http.ip()).filter(|ip| !ip.is_unspecified());
        let ip = ip.unwrap_or(Ipv4Addr::LOCALHOST.into());
        let scheme = if has_tls && !ip.is_loopback() {
            "https"
        } else {
            "http"
        };
        format!("{scheme}://{}", SocketAddr::new(ip, config.http.port()))
    })
}

/// Clients send their password to every listed URL, and a member's host chooses that URL. Over TLS the client's CA
/// rejects an impostor. Plain text has no such check, so it is listed only among nodes on this machine.
fn is_safe(url: &str, own: &str) -> bool {
    url.starts_with("https://") || own.starts_with("http://") && is_loopback(url)
}

fn is_loopback(url: &str) -> bool {
    Url::parse(url).is_ok_and(|url| {
        url.host_str() == Some("localhost")
            || socket_address(&url).is_some_and(|address| address.ip().is_loopback())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::RawOptions;
    use crate::observe::status::PeerStatus;
    use synod_wire::message::{Heartbeat, Role};
    use synod_wire::{Address, Anchor, LogPosition, Term};

    fn config(options: &[(&'static str, &str)]) -> Config {
        let least = [
            ("token", "1"),
            ("contract", "0x5fbdb2315678afecb367f032d93f642f64180aa3"),
            ("data-dir", "d"),
            ("chain-id", "1"),
        ];
        let raw = least.iter().chain(options);
        let raw = RawOptions(raw.map(|(name, text)| (*name, (*text).into())).collect());
        Config::resolve(&raw, &|_| None).unwrap()
    }

    #[test]
    fn a_member_that_is_down_keeps_its_url() {
        let config = config(&[("http-tls", "self"), ("http-host", "10.0.0.1")]);
        let all = (1..=4).map(|token| synod_wire::Member {
            endpoint: format!("10.0.0.{token}:{}", if token == 4 { 7 } else { 6001 }),
            ..crate::sample::member(Token(token), 1)
        });
        let beat = Some(Heartbeat {
            role: Role::Follower,
            muted: false,
            term: Term(1),
            position: LogPosition::default(),
            committed: 0,
            applied: Anchor::default(),
            http: "https://two.example".to_owned(),
            unheard: Vec::new(),
        });
        let (status, health) = (SharedStatus::default(), synod_election::Health::Failed);
        status.update(|it| it.view = Some(crate::sample::view(all.collect())));
        for beat in [beat, None] {
            status.update(|it| {
                it.peers.insert(
                    Token(2),
                    PeerStatus {
                        has_left: false,
                        health,
                        age_ms: None,
                        beat,
                    },
                )
            });
            status.remember_api_addresses();
        }
        let listed = members(&config, &status, &status.read());
        assert_eq!(
            Vec::from_iter(listed.iter().map(|it| it.client_urls.concat())),
            [
                "https://10.0.0.1:8081",
                "https://two.example",
                "https://10.0.0.3:8081",
                ""
            ]
        );
    }

    fn own(options: &[(&'static str, &str)]) -> String {
        let config = config(options);
        own_url(&config, advertised::own(&config, Some(Address([0; 20]))))
    }

    #[test]
    fn a_node_lists_an_address_at_which_it_serves_the_etcd_api() {
        let (any, tls) = (("http-host", "0.0.0.0"), ("http-tls", "self"));
        let gateway = ("gateway", "gw.example");
        let passthrough = format!("https://{}-8081s.gw.example", "00".repeat(20));
        assert_eq!(own(&[]), "http://127.0.0.1:8081");
        assert_eq!(own(&[any, gateway, tls]), passthrough);
        assert_eq!(own(&[any, gateway]), "http://127.0.0.1:8081");
        let plain = ("advertise-url", "http://other.example");
        let direct = ("http-host", "10.0.0.7");
        assert_eq!(own(&[direct, tls, plain]), "https://10.0.0.7:8081");
    }

    #[test]
    fn a_member_cannot_make_clients_send_their_password_in_plain_text() {
        let (local, remote) = ("http://127.0.0.1:8081", "https://one.example");
        for (url, own, expected) in [
            ("http://127.0.0.1:8082", local, true),
            ("http://[::1]:8082", local, true),
            ("https://two.example", local, true),
            ("https://two.example", remote, true),
            ("http://two.example", local, false),
            ("http://127.0.0.1.two.example", local, false),
            ("http://10.0.0.2:8082", remote, false),
            ("http://127.0.0.1:8082", remote, false),
        ] {
            assert_eq!(is_safe(url, own), expected, "{url} at {own}");
        }
    }
}
