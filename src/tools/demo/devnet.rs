//! `synod devnet`: runs a development chain with the contract and nine tokens. The nodes are started separately with
//! `synod node N`, on this machine or others.
//!
//! On 127.0.0.1 the chain is open, as development tools expect. With `--lan` it also listens on one LAN address, where
//! every request needs an access key. The key and the seed of every machine's simulator derive from the class code.

use crate::class::ClassCode;
use crate::prompt::say;
use crate::simulation::description::Description;
use crate::simulation::flags::{self, NEXT_FAULT};
use crate::simulation::variables::{self, Environment, Variables};
use crate::simulation::{self, Deployment, OWNERS, Simulated, datadir, discovery};
use anyhow::Context;
use dstack_simulator::HostVersion;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::path::Path;
use synod_command::progress::Progress;
use synod_devchain::Door;
use synod_node::RawOptions;
use tempfile::NamedTempFile;

/// The default multicast group. Only its route is looked up, and nothing is sent.
const GROUP: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(224, 1, 1, 1), 5007);

/// The options of `synod devnet`. Text is as the user typed it, so that all invalid values are reported together.
#[derive(Clone, Copy, Default)]
pub struct Options<'a> {
    pub founders: &'a str,
    pub rpc_port: &'a str,
    pub data_dir: Option<&'a str>,
    pub lan: bool,
    pub host: Option<&'a str>,
    pub class: Option<&'a str>,
    pub other_chain: Option<u16>,
    pub dstack_version: Option<HostVersion>,
}

struct Plan {
    /// Where other machines come in.
    lan: Option<Ipv4Addr>,
    rpc_port: u16,
    other_chain: Option<u16>,
    founders: u64,
    class: Option<ClassCode>,
    dstack_version: Option<HostVersion>,
    variables: Variables,
}

impl Plan {
    fn from(options: &Options<'_>, env: Environment<'_>) -> anyhow::Result<Self> {
        let mut faults = Vec::new();
        let rpc_port = flags::port_number("rpc-port", options.rpc_port, &mut faults);
        let founders = flags::number("founders", options.founders, OWNERS, &mut faults);
        let variables = Variables::read(env, &RawOptions::default(), |option| match option {
            "host" if options.lan => None,
            _ => Some("synod devnet runs no node. Set node variables for synod node"),
        });
        let lan = match (options.host, variables.get("host")) {
            (Some(host), _) => Some(named(host).context("--host")),
            (None, Some((name, _))) => {
                let host = synod_node::config::from_environment("host", env)?;
                Some(named(&host.unwrap_or_default()).with_context(|| name.to_owned()))
            }
            (None, None) => options.lan.then(own_address),
        };
        let lan = lan.and_then(|found| found.map_err(|why| faults.push(format!("{why:#}"))).ok());
        let class = options.class.map(str::parse);
        let class = class
            .transpose()
            .map_err(|why| faults.push(format!("--class: {why}")));
        anyhow::ensure!(faults.is_empty(), "{}", faults.join(NEXT_FAULT));
        Ok(Self {
            lan,
            rpc_port,
            other_chain: options.other_chain,
            founders,
            class: class.unwrap_or_default(),
            dstack_version: options.dstack_version,
            variables,
        })
    }

    fn endpoint(&self) -> SocketAddrV4 {
        SocketAddrV4::new(self.lan.unwrap_or(Ipv4Addr::LOCALHOST), self.rpc_port)
    }
}

fn named(host: &str) -> anyhow::Result<Ipv4Addr> {
    let address: Ipv4Addr = synod_input::value(host).parse().ok().with_context(|| {
        format!(
            "{host:?} is not an IPv4 address. Use this machine's LAN address, such as 192.168.1.10."
        )
    })?;
    anyhow::ensure!(
        !address.is_unspecified() && !address.is_multicast() && !address.is_broadcast(),
        "{address} is not the address of one machine. Use this machine's LAN address, such as 192.168.1.10."
    );
    anyhow::ensure!(
        address != Ipv4Addr::LOCALHOST,
        "Other machines cannot reach {address}. Use this machine's LAN address, or leave out --lan."
    );
    Ok(address)
}

/// This machine's address on the interface that multicast uses, if it is a private one. Nothing is sent.
pub(crate) fn own_address() -> anyhow::Result<Ipv4Addr> {
    let found = route_to(GROUP).map_err(|why| {
        anyhow::anyhow!(
            "Cannot detect this machine's LAN address: no route to multicast group {} ({why}). Pass --host.",
            GROUP.ip()
        )
    })?;
    anyhow::ensure!(
        is_local(found),
        "The detected address {found} is not on a private network. To listen on it anyway, pass --host {found}."
    );
    Ok(found)
}

/// No address of the open internet is chosen unasked. Shared (RFC 6598) and documentation networks are local too.
fn is_local(address: Ipv4Addr) -> bool {
    let [a, b, ..] = address.octets();
    let shared = a == 100 && (64..128).contains(&b);
    address.is_private() || address.is_link_local() || address.is_documentation() || shared
}

/// The address that the kernel would send from.
pub(crate) fn route_to(target: SocketAddrV4) -> anyhow::Result<Ipv4Addr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.connect(target)?;
    match socket.local_addr()? {
        SocketAddr::V4(local) => Ok(*local.ip()),
        SocketAddr::V6(local) => {
            anyhow::bail!("the route uses the IPv6 address {local}, and Synod needs IPv4")
        }
    }
}

pub fn run(options: &Options<'_>) -> anyhow::Result<()> {
    let plan = Plan::from(options, &synod_command::variable)?;
    plan.variables.warn();
    let (dir, _temporary) = flags::data_dir(options.data_dir)?;
    let _locked = datadir::lock(&dir, "devnet.lock")?;
    synod_command::runtime::serve(devnet(plan, &dir, Progress::start()))?
}

async fn devnet(mut plan: Plan, dir: &Path, progress: Progress) -> anyhow::Result<()> {
    let mut stop = simulation::stop_asked()?;
    progress.say("starting the chain");
    let class_file = dir.join("class");
    let host = datadir::host_version(&class_file, plan.dstack_version)?;
    let class = datadir::class(&class_file, plan.class.take())?;
    let mut chain = simulation::chain(dir, plan.rpc_port, plan.other_chain)
        .await
        .context("cannot start the chain (if its port is in use, stop the local cluster or change it with --rpc-port)")?;
    let ended = tokio::select! {
        open = open(&plan, &class, host, dir, &mut chain, progress) => open,
        _ = stop.recv() => {
            chain.stop().await;
            return Ok(());
        }
    };
    if ended.is_ok() {
        let published = publish(&plan, &class);
        say_how_to_join(&plan, &class, published.is_some());
        // until Ctrl-C; the sender lives as long as the runtime
        let _ = stop.recv().await;
        // Withdraw the file while the port is still ours.
        drop(published);
        say("stopping");
    }
    chain.stop().await;
    ended
}

async fn open(
    plan: &Plan,
    class: &ClassCode,
    host: HostVersion,
    dir: &Path,
    chain: &mut synod_devchain::Running,
    progress: Progress,
) -> anyhow::Result<()> {
    let simulated = Simulated::new(&class.world_seed(), host)?;
    let wanted = Deployment {
        authority: simulated.authority,
        founders: plan.founders,
        option: "--founders",
        tokens: OWNERS,
    };
    let rpc = format!("http://127.0.0.1:{}", plan.rpc_port);
    let client = simulation::contract(&dir.join("contract"), &rpc, &wanted, &progress).await?;
    let anchor_contract = simulation::anchor_contract(dir, &client).await?;
    drop(progress);
    let contract = client.domain().contract;
    let description = Description {
        contract,
        anchor_contract: Some(anchor_contract),
        kms_root: simulated.authority.kms_root,
        founders: plan.founders,
        host,
    };
    let lan = plan.lan.map(|_| SocketAddr::V4(plan.endpoint()));
    chain
        .open(Door::new(class.door_key(), description.to_json()), lan)
        .await
        .context(
            "cannot listen on the LAN (--host must be this machine's address, and --rpc-port free)",
        )?;
    say(&simulation::chain_shown(&rpc, plan.other_chain));
    if plan.lan.is_some() {
        say(&format!(
            "lan         http://{} (needs the class code; not encrypted)",
            plan.endpoint()
        ));
    }
    say(&format!("contract    {contract}"));
    say(&format!("anchor      {anchor_contract}"));
    say(&simulated.shown());
    say(&format!("data        {}", dir.display()));
    say(&format!(
        "tokens      1 to {OWNERS} are minted; the first election needs {} node(s)",
        plan.founders
    ));
    Ok(())
}

/// Lets nodes on this machine find the devnet. A failure is only a warning, because `--join` still works.
fn publish(plan: &Plan, class: &ClassCode) -> Option<NamedTempFile> {
    let published = discovery::directory()
        .context("none of XDG_RUNTIME_DIR, XDG_DATA_HOME and HOME is set")
        .and_then(|dir| discovery::publish(&dir, plan.endpoint(), class));
    let warn = |why| variables::warn(&format!("nodes on this machine will need --join: {why:#}"));
    published.map_err(warn).ok()
}

fn say_how_to_join(plan: &Plan, class: &ClassCode, discoverable: bool) {
    say(&format!(
        "Stop with Ctrl-C. Start each node in its own terminal, with its own number from 1 to {OWNERS}:"
    ));
    if discoverable {
        say("  synod node 1");
        say(match plan.lan {
            Some(_) => "On other machines:",
            None => "Or name this devnet explicitly:",
        });
    }
    // Scripts look for the line that starts with `synod`.
    say(&format!(
        "synod node 2 --join {} --class {}",
        plan.endpoint(),
        class.words()
    ));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(lan: bool, host: Option<&str>) -> Options<'_> {
        Options {
            founders: "1",
            rpc_port: "8545",
            lan,
            host,
            ..Options::default()
        }
    }

    fn plan(options: Options<'_>) -> Result<Plan, String> {
        Plan::from(&options, &|_| None).map_err(|why| format!("{why:#}"))
    }

    #[test]
    fn ds_host_is_the_lan_address_only_with_lan_and_without_the_flag() {
        let env = |name: &str| (name == "DS_HOST").then(|| "10.0.0.7".to_owned());
        let lan = |lan, host| Plan::from(&options(lan, host), &env).unwrap().lan;
        assert_eq!(lan(false, None), None);
        assert_eq!(lan(true, None), Some(Ipv4Addr::new(10, 0, 0, 7)));
        let flag = lan(true, Some("10.0.0.8"));
        assert_eq!(flag, Some(Ipv4Addr::new(10, 0, 0, 8)));
    }

    #[test]
    fn all_errors_are_reported_at_once() {
        let text = plan(Options {
            rpc_port: "0",
            founders: "10",
            class: Some("one-two"),
            ..options(true, Some("0.0.0.0"))
        })
        .map(drop)
        .expect_err("faulty");
        for part in [
            "0.0.0.0",
            "--rpc-port",
            "--founders",
            "1 to 9",
            "--class",
            "five words",
        ] {
            assert!(text.contains(part), "{part} is missing in: {text}");
        }
    }

    #[test]
    fn only_private_addresses_are_chosen_automatically() {
        let local = |text: &str| is_local(text.parse().expect("an address"));
        for address in [
            "10.77.0.1",
            "192.168.1.10",
            "172.31.0.1",
            "169.254.3.4",
            "100.64.0.1",
        ] {
            assert!(local(address), "{address}");
        }
        for address in [
            "8.8.8.8",
            "100.128.0.1",
            "172.32.0.1",
            "127.0.0.1",
            "0.0.0.0",
        ] {
            assert!(!local(address), "{address}");
        }
    }

    #[test]
    fn lan_binds_one_specific_address_and_never_the_wildcard() {
        let endpoint = |options| plan(options).map(|plan| plan.endpoint().to_string());
        assert_eq!(
            endpoint(options(false, None)).as_deref(),
            Ok("127.0.0.1:8545")
        );
        let named = endpoint(options(true, Some("192.168.1.10")));
        assert_eq!(named.as_deref(), Ok("192.168.1.10:8545"));
        for host in [
            "127.0.0.1",
            "0.0.0.0",
            "224.1.1.1",
            "255.255.255.255",
            "teacher",
        ] {
            assert!(plan(options(true, Some(host))).is_err(), "{host}");
        }
    }
}
