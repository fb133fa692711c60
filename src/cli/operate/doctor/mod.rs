//! `synod doctor`: checks what `synod node` with the same options needs, using the node's own start-up code.
//!
//! One failure does not hide another, and a check that cannot run is reported as skipped. Nothing is locked, stored or
//! sent to the chain. It sends one multicast datagram, writes and removes one megabyte, takes one quote, and opens a
//! TCP connection to each other member.

mod agent;
mod chain;
mod limits;
mod machine;
mod peers;
mod processors;
mod tcb;

#[cfg(feature = "demo")]
use crate::args::flag;
use crate::args::json_flag;
use crate::operate::conditions::{self, Page};
use crate::operate::findings::{self, Finding};
use crate::options;
use clap::{ArgMatches, Command};
use synod_api::Client;
use synod_api::types::{Condition, FullStatus, Members};
use synod_command::progress::Progress;
use synod_node::datadir::CONTROL;
use synod_node::sizing::Quotas;
use synod_node::{Config, Fault, Faults, RawOptions};
use synod_wire::Address;

const CONFIGURATION: &str = "configuration";
const NODE: &str = "node";
/// Conditions that other findings cover, because those also work without a running node.
const COVERED: [&str; 4] = ["gas_low", "tcb_update", "member_down", "member_rejected"];
/// The number of steps in the progress bar.
const PLACES: u64 = 7;

const HELP: &str = "\
Checks the configuration, guest agent, RPC limits, clock, contract, gas, ports, multicast, peers, disk and TCB level.
It warns if voters share a processor, or if the memory or the disk is too small for the quotas.
Give it the options and variables of `synod node`. It changes nothing and can run beside the node.
Exits with code 1 if a check fails; a warning does not change the exit code.

Examples:
  synod doctor 2 --contract ADDRESS --data-dir DIR
  synod doctor 2 --json | jq '.[] | select(.ok == false)'
  synod doctor 2 --join 192.168.1.10:8545 --class WORDS
  docker exec CONTAINER /synod doctor";

pub(crate) fn command() -> Command {
    let command = Command::new("doctor").about("Diagnose why a node does not start or serve");
    #[cfg(feature = "demo")]
    let command = command.args([
        flag(
            "join",
            "HOST:PORT",
            "Check a node of the `synod devnet` at this address",
        ),
        flag("class", "WORDS", "Class code for --join").requires("join"),
    ]);
    options::settings(command).arg(json_flag()).after_help(HELP)
}

pub(crate) fn run(args: &ArgMatches) -> anyhow::Result<()> {
    let found = synod_command::runtime::block_on(async {
        let flags = options::raw_options(args);
        #[cfg(feature = "demo")]
        if let Some(join) = args.get_one::<String>("join") {
            let options = synod_demo::join::Options {
                flags,
                join: Some(join.as_str()),
                class: args.get_one::<String>("class").map(String::as_str),
                debug: false,
            };
            let surroundings = synod_demo::join::surroundings(&options).await?;
            return Ok(diagnose(&surroundings.flags, args).await);
        }
        anyhow::Ok(diagnose(&flags, args).await)
    })??;
    findings::tell(&found, args.get_flag("json"))
}

async fn diagnose(flags: &RawOptions, args: &ArgMatches) -> Vec<Finding> {
    match synod_node::Config::resolve(flags, &synod_command::variable).inspect(options::warn) {
        Err(Faults(faults)) => faults.iter().map(misconfigured).collect(),
        Ok(config) => {
            let progress = crate::args::progress(args);
            examine(&config, Quotas::of(&config), progress).await
        }
    }
}

fn misconfigured(fault: &Fault) -> Finding {
    Finding::bad(CONFIGURATION, fault.problem(), &fault.remedy)
}

async fn examine(config: &Config, quotas: Quotas, progress: Progress) -> Vec<Finding> {
    let look = |done, what: &str| progress.step(done, PLACES, &format!("checking {what}"));
    look(0, "the node");
    let running = Running::find(config).await;
    let of = format!("token {}, chain id {}", config.token, config.chain_id);
    let mut found = vec![Finding::good(CONFIGURATION, of)];
    found.extend(itself(running.as_ref()));
    look(1, "the guest agent");
    let (of_agent, answered) = agent::look(config).await;
    found.extend(of_agent);
    let (agent, info) = answered.unzip();
    look(2, "chain and contract");
    let app = info.map(|info| Address(info.app_id));
    let (chain, view) = chain::look(config, running.as_ref(), app).await;
    found.extend(chain);
    look(3, "ports and multicast");
    found.push(machine::ports(config, running.is_some()));
    found.push(machine::multicast(config).await);
    look(4, "the other members");
    found.push(peers::look(config, running.as_ref(), view.as_ref()).await);
    if let Some(running) = &running {
        conditions::add_passed(&mut found, &running.node, &running.full).await;
        found.extend(processors::look(&running.node, &running.members).await);
    }
    look(5, "the disk");
    let quotas = owners_quotas(running.as_ref(), quotas)
        .await
        .unwrap_or(quotas);
    found.push(machine::disk(config, quotas));
    found.push(machine::memory(quotas));
    look(6, "Intel's TCB levels");
    found.push(tcb::look(config, agent.as_ref()).await);
    found
}

/// The quotas that the owner has set in place of the configured ones. Only a running node knows them.
async fn owners_quotas(running: Option<&Running>, configured: Quotas) -> Option<Quotas> {
    let it: synod_api::types::Quotas = running?.node.get("/quotas").await.ok()?;
    (it.number > 0).then(|| configured.replaced(it.kv_quota_bytes, it.kv_all_apps_quota_bytes))
}

struct Running {
    node: Client,
    full: FullStatus,
    members: Members,
    conditions: Vec<Condition>,
}

impl Running {
    /// By its control socket, which only its own user may open.
    async fn find(config: &Config) -> Option<Self> {
        let node = Client::unix(&config.data_dir.join(CONTROL)).ok()?;
        let page = Page::fetch(&node).await.ok()?;
        let (members, conditions) = (node.members().await.ok()?, page.conditions.clone());
        (page.full.status.token_id == config.token.0).then_some(Self {
            node,
            full: page.full,
            members,
            conditions,
        })
    }
}

/// The node's own conditions. The one that keeps it from serving is listed first, and has the name `node`.
fn itself(running: Option<&Running>) -> Vec<Finding> {
    let Some(running) = running else {
        let why = "skipped: the node is not running, or belongs to another user";
        return vec![Finding::unseen(NODE, why)];
    };
    let listed = running
        .conditions
        .iter()
        // An application's trouble is not the node's.
        .filter(|it| !COVERED.contains(&it.code.as_str()) && !it.code.starts_with("volume_"));
    let mut found: Vec<_> = listed.map(conditions::finding).collect();
    let status = &running.full.status;
    match found.first_mut() {
        Some(first) if !status.missing.is_empty() || status.log.fault.is_some() => {
            NODE.clone_into(&mut first.name)
        }
        _ => found.insert(0, Finding::good(NODE, &status.summary)),
    }
    found
}
