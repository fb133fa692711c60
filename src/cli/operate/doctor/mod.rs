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

use crate::args::json_flag;
use crate::operate::findings::{self, Finding};
use crate::options;
use clap::{ArgMatches, Command};
use synod_api::Client;
use synod_api::types::{Members, Status};
use synod_command::progress::Progress;
use synod_node::datadir::CONTROL;
use synod_node::sizing::Quotas;
use synod_node::{Config, Fault, Faults};
use synod_wire::Address;

const CONFIGURATION: &str = "configuration";
const NODE: &str = "node";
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
  docker exec CONTAINER /synod doctor";

pub(crate) fn command() -> Command {
    let command = Command::new("doctor").about("Diagnose why a node does not start or serve");
    options::settings(command).arg(json_flag()).after_help(HELP)
}

pub(crate) fn run(args: &ArgMatches) -> anyhow::Result<()> {
    let found = match synod_node::Options::resolve(&options::said(args), &synod_command::variable)
        .inspect(options::warn)
    {
        Err(Faults(faults)) => faults.iter().map(misconfigured).collect(),
        Ok(options) => synod_command::runtime::block_on(examine(
            &options.config,
            Quotas::of(&options),
            crate::args::progress(args),
        ))?,
    };
    findings::tell(&found, args.get_flag("json"))
}

fn misconfigured(fault: &Fault) -> Finding {
    Finding::bad(CONFIGURATION, fault.problem(), &fault.remedy)
}

async fn examine(config: &Config, quotas: Quotas, progress: Progress) -> Vec<Finding> {
    let look = |done, what: &str| progress.step(done, PLACES, &format!("checking {what}"));
    look(0, "the node");
    let running = Running::find(config).await;
    let of = format!("token {}, chain id {}", config.token, config.chain_id);
    let mut found = vec![Finding::good(CONFIGURATION, of), itself(running.as_ref())];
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
    let own = running
        .as_ref()
        .and_then(|_| Client::unix(&config.data_dir.join(CONTROL)).ok());
    found.extend(super::admission::look(&own).await);
    if let (Some(node), Some(running)) = (&own, &running) {
        found.extend(processors::look(node, &running.members).await);
    }
    look(5, "the disk");
    found.push(machine::disk(config, quotas));
    found.push(machine::memory(quotas));
    look(6, "Intel's TCB levels");
    found.push(tcb::look(config, agent.as_ref()).await);
    found
}

struct Running {
    status: Status,
    members: Members,
}

impl Running {
    /// By its control socket, which only its own user may open.
    async fn find(config: &Config) -> Option<Self> {
        let node = Client::unix(&config.data_dir.join(CONTROL)).ok()?;
        let status = node.status().await.ok()?;
        let members = node.members().await.ok()?;
        (status.token_id == config.token.0).then_some(Self { status, members })
    }
}

/// The node's own word, which has a remedy for everything that it waits for.
fn itself(running: Option<&Running>) -> Finding {
    let Some(Running { status, .. }) = running else {
        return Finding::unseen(
            NODE,
            "skipped: the node is not running, or belongs to another user",
        );
    };
    if let Some(missing) = status.missing.first() {
        let (what, expected, found) = (&missing.what, &missing.expected, &missing.found);
        let detail = format!("Waiting for {what}. Needed: {expected}. Found: {found}");
        return Finding::bad(NODE, detail, missing.remedy.as_str());
    }
    if let Some(why) = &status.log.fault {
        let remedy = "See \"Disk problems\" in docs/operate.md.";
        return Finding::bad(NODE, why, remedy);
    }
    Finding::good(NODE, &status.summary)
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_api::types::Missing;

    #[test]
    fn waiting_node_is_reported_with_its_own_remedy() {
        let mut running = Running {
            status: Status {
                summary: "leads term 1".to_owned(),
                ..Status::default()
            },
            members: Members::default(),
        };
        assert_eq!(itself(Some(&running)), Finding::good(NODE, "leads term 1"));
        running.status.log.fault = Some("the log cannot be written".to_owned());
        assert_eq!(itself(Some(&running)).ok, Some(false));
        running.status.missing.push(Missing {
            what: "gas".to_owned(),
            expected: "1 ether".to_owned(),
            found: "0 ether".to_owned(),
            remedy: "send it there".to_owned(),
        });
        let found = itself(Some(&running));
        assert_eq!(found.remedy.as_deref(), Some("send it there"));
        assert_eq!(itself(None).ok, None);
    }
}
