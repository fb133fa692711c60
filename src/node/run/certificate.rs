//! Keeps the certificate of `--http-tls cluster` valid. It needs only the guest agent, so clients can read `/status`
//! while the node waits for its chain or its adoption. Until the agent answers, the certificate is self-signed.

use crate::clock::unix_seconds;
use crate::config::{self, Config, advertised};
use crate::http::NodeBackend;
use reqwest::Url;
use std::collections::BTreeSet;
use std::error::Error;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use synod_agent::{Agent, KeyEpoch};
use synod_net::certificate::{ClusterCa, EpochRoot, Issuer};
use synod_wire::{Address, ClusterId};

/// The purpose in the CA key's signature chain. No registration accepts it.
const PURPOSE: &str = "synod-api-ca-v1";
/// Far below a certificate's lifetime, so that a corrected clock soon takes effect.
const RENEW_EVERY: Duration = Duration::from_secs(3_600);
const RETRY_MIN: Duration = Duration::from_millis(300);
const RETRY_MAX: Duration = Duration::from_secs(30);

type Failure = Box<dyn Error + Send + Sync>;

/// Runs until it is aborted.
pub(super) async fn keep_valid(issuer: Issuer, config: Arc<Config>, backend: Arc<NodeBackend>) {
    let mut pause = RETRY_MIN;
    let (agent, mut ca, names) = loop {
        match derive(&config).await {
            Ok(derived) => break derived,
            Err(why) => tracing::warn!("cannot derive the cluster's CA yet: {why}"),
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(RETRY_MAX);
    };
    let mut roots = Vec::new();
    loop {
        // The KMS may be down, or may have retired an epoch. Clients with a newer root are served meanwhile.
        pause = match add_roots(&agent, config.cluster(), &mut roots).await {
            Ok(()) => RENEW_EVERY,
            Err(why) => {
                tracing::warn!(
                    "cannot derive the root certificate of a key epoch: {why}. Clients with an earlier ca.pem may need the current one"
                );
                (pause * 2).min(RENEW_EVERY)
            }
        };
        if let Err(why) = ca.set_roots(&roots) {
            tracing::error!("{why}");
        }
        backend.show_ca(ca.pem());
        if let Err(why) = issuer.issue(&ca, &names, unix_seconds()) {
            tracing::error!("{why}. Check the names in --http-names");
        }
        tokio::time::sleep(pause).await;
    }
}

/// Appends the roots that are missing, from the current epoch backwards. An agent without epochs has none.
async fn add_roots(
    agent: &Agent,
    cluster: ClusterId,
    roots: &mut Vec<EpochRoot>,
) -> Result<(), Failure> {
    let KeyEpoch::V1 { root: current, app } = agent.key_epoch().await? else {
        return Ok(());
    };
    let epochs = current.saturating_sub(EpochRoot::EARLIER_MAX)..=current;
    let domain = format!("synod/api-root/{cluster}");
    for root in epochs.rev().skip(roots.len()) {
        let key = agent
            .key_of_epoch(&domain, KeyEpoch::V1 { root, app })
            .await?;
        roots.push(EpochRoot::new(key.expose(), cluster, root)?);
    }
    Ok(())
}

async fn derive(config: &Config) -> Result<(Agent, ClusterCa, Vec<String>), Failure> {
    let env = |name: &str| std::env::var(name).ok();
    let socket = Agent::find(config.dstack_socket.clone(), &env)?;
    let agent = Agent::wait(&socket, config.agent_wait, |_| {}).await?;
    let instance = agent.info().await?.instance_id;
    let instance = instance.map(|id| config::instance_id(id, config.node_name.as_ref()));
    // A key depends only on the app and the path, so all instances of this app get the same one.
    let path = format!("synod/api-ca/{}", config.cluster());
    let key = agent.key(&path, PURPOSE).await?;
    let ca = ClusterCa::new(key.secret.expose(), config.cluster())?;
    Ok((agent, ca, names(config, instance)))
}

/// Every name at which a client may reach this node. The host chooses some of them, but never learns the key.
fn names(config: &Config, instance: Option<Address>) -> Vec<String> {
    // A gateway also reaches the node by its app id, which `synod deploy` makes the contract's address.
    let ids = instance.into_iter().chain([config.contract]);
    let at_gateway = ids.filter_map(|id| advertised::at_gateway(config, id));
    let urls = at_gateway.chain([config.api_url()]);
    let hosts = urls.filter_map(|url| Some(Url::parse(&url).ok()?.host_str()?.to_owned()));
    let addresses = [config.http.ip(), IpAddr::V4(*config.link.ip())];
    let addresses = addresses.into_iter().filter(|ip| !ip.is_unspecified());
    let all = hosts
        .chain(addresses.map(|ip| ip.to_string()))
        .chain(config.http_names.iter().cloned())
        .chain(["localhost", "127.0.0.1", "::1"].map(str::to_owned));
    let bare = all.map(|name| name.trim_matches(['[', ']']).to_owned());
    let usable = bare.filter(|name| !name.is_empty() && name.is_ascii());
    Vec::from_iter(BTreeSet::from_iter(usable))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, RawOptions};

    #[test]
    fn the_certificate_names_the_gateway_the_advertised_host_and_loopback() {
        let raw = [
            ("token", "1"),
            ("contract", "0x5fbdb2315678afecb367f032d93f642f64180aa3"),
            ("data-dir", "d"),
            ("chain-id", "1"),
            ("http-host", "0.0.0.0"),
            ("http-tls", "cluster"),
            ("http-names", "Etcd.example"),
            ("gateway", "gw.example:8443"),
            ("advertise-url", "https://[2001:db8::7]:81"),
        ];
        let raw = RawOptions(raw.map(|(name, text)| (name, text.to_owned())).into());
        let options = Config::resolve(&raw, &|_| None).unwrap();
        assert!(options.cluster_ca);
        let passthrough = format!("{}-8081s.gw.example", "ab".repeat(20));
        let of_app = "5fbdb2315678afecb367f032d93f642f64180aa3-8081s.gw.example";
        assert_eq!(
            names(&options, Some(Address([0xab; 20]))).join(" "),
            format!("127.0.0.1 2001:db8::7 {of_app} ::1 {passthrough} etcd.example localhost")
        );
    }
}
