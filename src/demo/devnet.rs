//! `synod devnet`: runs a development chain with the contract and nine tokens. The nodes are started separately with
//! `synod node N`, on this machine or others.
//!
//! On 127.0.0.1 the chain is open, as development tools expect. With `--lan` it also listens on one LAN address, where
//! every request needs an access key. The key and the seed of every machine's simulator derive from the class code.

use crate::args::switch;
use crate::demo::class::ClassCode;
use crate::demo::simulation::flags::{self, NEXT_FAULT, flag};
use crate::demo::simulation::variables::{self, Environment, Variables};
use crate::demo::simulation::{self, Deployment, OWNERS, Simulated, datadir, discovery};
use crate::progress::Progress;
use crate::prompt::say;
use anyhow::Context;
use clap::{ArgMatches, Command};
use dstack_simulator::HostVersion;
use serde_json::json;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::path::Path;
use synod_devchain::{DEV_CHAIN_ID, Door};
use synod_node::Said;
use tempfile::NamedTempFile;

/// The prototype's multicast group: asked for its route only, nothing is sent.
const GROUP: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(224, 1, 1, 1), 5007);

const EXAMPLES: &str = "\
Examples:
  synod devnet                       Then run `synod node 1`, `synod node 2` and `synod node 3` in other terminals
  synod devnet --lan --founders 3    Accept nodes from other machines, and elect once three have registered
  synod devnet --data-dir ~/devnet   Keep the chain between runs";

pub(crate) fn arguments(command: Command) -> Command {
    command
        .after_help(EXAMPLES)
        .arg(
            flag("founders", "COUNT", "Nodes that must register before the first election, 1 to 9")
                .default_value("1"),
        )
        .arg(flag(
            "data-dir",
            "DIR",
            "Keep the chain and the class code here [default: a temporary directory, deleted on exit]",
        ))
        .next_help_heading("Network")
        .arg(flag("rpc-port", "PORT", "JSON-RPC port of the development chain").default_value("8545"))
        .arg(
            switch("lan", "Also accept nodes from other machines, if they have the class code"),
        )
        .arg(
            flag(
                "host",
                "IP",
                "Address that --lan listens on [default: that of the multicast interface] [env: DS_HOST]",
            )
            .requires("lan"),
        )
        .arg(flag(
            "class",
            "WORDS",
            "Class code, the five-word password of this devnet [default: that of the data directory, or a new one]",
        ))
        .next_help_heading("Simulation")
        .arg(flags::other_chain())
        .arg(flags::dstack_version())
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
    fn from(args: &ArgMatches, env: Environment<'_>) -> anyhow::Result<Self> {
        let mut faults = Vec::new();
        let rpc_port = flags::port_number(args, "rpc-port", &mut faults);
        let founders = flags::number(args, "founders", OWNERS, &mut faults);
        let variables = Variables::read(env, &Said::default(), |option| match option {
            "host" if args.get_flag("lan") => None,
            _ => Some("synod devnet runs no node. Set node variables for synod node"),
        });
        let lan = match (args.get_one::<String>("host"), variables.get("host")) {
            (Some(host), _) => Some(named(host).context("--host")),
            (None, Some((name, _))) => {
                let host = synod_node::config::from_environment("host", env)?;
                Some(named(&host.unwrap_or_default()).with_context(|| name.to_owned()))
            }
            (None, None) => args.get_flag("lan").then(own_address),
        };
        let lan = lan.and_then(|found| found.map_err(|why| faults.push(format!("{why:#}"))).ok());
        let class = args.get_one::<String>("class").map(|words| words.parse());
        let class = class
            .transpose()
            .map_err(|why| faults.push(format!("--class: {why}")));
        anyhow::ensure!(faults.is_empty(), "{}", faults.join(NEXT_FAULT));
        Ok(Self {
            lan,
            rpc_port,
            other_chain: args.get_one("dev-chain").copied(),
            founders,
            class: class.unwrap_or_default(),
            dstack_version: args.get_one("dstack-version").copied(),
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

/// The address by which this machine's multicast leaves: where the class is. A UDP `connect` asks the kernel for the
/// route and sends nothing, and the group is no public address.
fn own_address() -> anyhow::Result<Ipv4Addr> {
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

pub(crate) fn run(args: &ArgMatches) -> anyhow::Result<()> {
    let plan = Plan::from(args, &crate::variable)?;
    plan.variables.warn();
    let (dir, _temporary) = flags::data_dir(args)?;
    let _locked = datadir::lock(&dir, "devnet.lock")?;
    crate::runtime::serve(devnet(plan, &dir, Progress::start(args)))?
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
    let told = json!({
        "chain_id": DEV_CHAIN_ID,
        "contract": contract.to_string(),
        "anchor_contract": anchor_contract.to_string(),
        "kms_root": simulated.authority.kms_root.to_string(),
        "founders": plan.founders,
        "simulated": true,
        "dstack_version": host.to_string(),
    });
    let lan = plan.lan.map(|_| SocketAddr::V4(plan.endpoint()));
    chain
        .open(Door::new(class.door_key(), told.to_string()), lan)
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

    fn plan(words: &[&str]) -> Result<Plan, String> {
        plan_in(words, &|_| None)
    }

    fn plan_in(words: &[&str], env: Environment<'_>) -> Result<Plan, String> {
        let command = arguments(Command::new("devnet"));
        let args = command
            .try_get_matches_from(["devnet"].iter().chain(words))
            .map_err(|why| why.to_string())?;
        Plan::from(&args, env).map_err(|why| format!("{why:#}"))
    }

    #[test]
    fn ds_host_is_the_lan_address_only_with_lan_and_without_the_flag() {
        let env = |name: &str| (name == "DS_HOST").then(|| "10.0.0.7".to_owned());
        let lan = |words: &[&str]| plan_in(words, &env).unwrap().lan;
        assert_eq!(lan(&[]), None);
        assert_eq!(lan(&["--lan"]), Some(Ipv4Addr::new(10, 0, 0, 7)));
        let flag = lan(&["--lan", "--host", "10.0.0.8"]);
        assert_eq!(flag, Some(Ipv4Addr::new(10, 0, 0, 8)));
    }

    #[test]
    fn all_errors_are_reported_at_once() {
        let text = plan(&[
            "--lan",
            "--host",
            "0.0.0.0",
            "--rpc-port",
            "0",
            "--founders",
            "10",
            "--class",
            "one-two",
        ])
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
        let endpoint = |words: &[&str]| plan(words).map(|plan| plan.endpoint().to_string());
        assert_eq!(endpoint(&[]).as_deref(), Ok("127.0.0.1:8545"));
        let named = endpoint(&["--lan", "--host", "192.168.1.10"]);
        assert_eq!(named.as_deref(), Ok("192.168.1.10:8545"));
        for host in [
            "127.0.0.1",
            "0.0.0.0",
            "224.1.1.1",
            "255.255.255.255",
            "teacher",
        ] {
            assert!(plan(&["--lan", "--host", host]).is_err(), "{host}");
        }
        assert!(
            plan(&["--host", "192.168.1.10"]).is_err(),
            "an address without --lan"
        );
    }
}
