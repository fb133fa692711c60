//! Binds the node's ports. Every port that is taken is reported at once, as an error of the configuration.

use crate::config::{Config, Fault, Faults};
use std::sync::Arc;
use synod_net::links::{LinkError, LinkListener, Links};
use synod_net::paths::Transport;
use synod_net::udp::{Udp, UdpSettings};
use tokio::net::TcpListener;

/// Clients that reconnect together wait in the kernel, which lowers this to its own maximum.
const BACKLOG: i32 = 65_535;

pub(super) struct Listeners {
    pub http: TcpListener,
    pub peers: PeerSockets,
}

/// Nothing reads these before the node is registered.
pub(super) struct PeerSockets {
    pub links: LinkListener,
    pub udp: Arc<Udp>,
}

impl Listeners {
    /// Writes the API's bound address back, so that `--http-port 0` advertises the port that the system chose.
    pub(super) async fn bind(config: &mut Config) -> Result<Self, Faults> {
        let mut faults = Vec::new();
        let mut taken = |option: &str, address: String, why: String| {
            let problem = format!("--{option}: cannot listen on {address}: {why}");
            let remedy = format!("stop the process that uses it, or set another --{option}");
            faults.push(Fault::other(&format!("--{option}"), problem, &remedy));
        };
        let http = TcpListener::bind(config.http).await.and_then(|listener| {
            rustix::net::listen(&listener, BACKLOG)?;
            Ok(listener)
        });
        if let Ok(Ok(bound)) = http.as_ref().map(TcpListener::local_addr) {
            config.http = bound;
        }
        let links = Links::bind(config.link.into());
        let settings = UdpSettings {
            group: config.group,
            interface: config.interface,
            unicast: config.udp,
        };
        let udp = match config.transport {
            Transport::Link => Ok(Udp::unused()),
            Transport::Auto | Transport::Udp => Udp::bind(settings),
        };
        if let Err(why) = &http {
            taken("http-port", config.http.to_string(), why.to_string());
        }
        if let Err(why) = &links {
            let cause = match why {
                LinkError::Bind { why, .. } => why.to_string(),
                other => other.to_string(),
            };
            taken("link-port", config.link.to_string(), cause);
        }
        if let Err(why) = &udp {
            // This error names the address and the remedy itself.
            let options = "--udp-port or --multicast-port";
            faults.push(Fault::other(options, format!("{options}: {why}"), ""));
        }
        let (Ok(http), Ok(links), Ok(udp)) = (http, links, udp.map(Arc::new)) else {
            return Err(Faults(faults));
        };
        let peers = PeerSockets { links, udp };
        Ok(Self { http, peers })
    }
}
