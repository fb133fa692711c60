//! `synod up`: runs the simulator and the development chain in this process, and each node as a child process. Keys are
//! never passed on: each node asks the simulator for its own, over its own socket.

mod agents;
mod apps;
mod lab;
mod monitor;
mod plan;
mod recovery;
mod services;
mod supervisor;

pub use lab::prepare_node;
pub use plan::Options;

use crate::prompt::{self, Ended, Seat, say};
use crate::simulation::flags::{self, NEXT_FAULT};
use crate::simulation::{chain_shown, stop_asked};
use lab::{Lab, Runner, server};
use monitor::monitor;
use plan::Plan;
use services::Services;
use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Instant;
use supervisor::Supervisor;
use synod_command::progress::Progress;
use tokio::sync::{Mutex, Notify};

pub fn run(options: &Options<'_>) -> anyhow::Result<()> {
    let plan = Plan::from(options, &synod_command::variable)?;
    plan.variables.warn();
    let (dir, temporary) = flags::data_dir(options.data_dir)?;
    // The kernel kills the children when the thread that started them ends. This one lives as long as the process.
    let until = match temporary {
        Some(_) => " (deleted on exit; pass --data-dir DIR to keep it)",
        None => "",
    };
    let ended = synod_command::runtime::serve(up(&plan, &dir, until, Progress::start()))?;
    if ended.is_err()
        && let Some(temporary) = temporary
        && supervisor::home(&dir, 1).exists()
    {
        // the message names log files in it
        say(&format!(
            "kept        {} (for its log files)",
            temporary.keep().display()
        ));
    }
    ended
}

/// `until` says how long the directory stays.
async fn up(plan: &Plan, dir: &Path, until: &str, progress: Progress) -> anyhow::Result<()> {
    let mut stop = stop_asked()?;
    let started = Instant::now();
    ports_free(plan)?;
    let services = Services::start(plan, dir, &progress).await?;
    let rpc = format!("http://127.0.0.1:{}", plan.rpc_port);
    say(&chain_shown(&rpc, plan.other_chain));
    say(&format!("contract    {}", services.contract));
    say(&format!("anchor      {}", services.anchor_contract));
    say(&format!(
        "owners      export SYNOD_RPC={rpc} SYNOD_CONTRACT={}",
        services.contract
    ));
    say(&services.agents.shown());
    if plan.apps > 0 {
        say(&apps::announce(plan, dir, services.contract)?);
    }
    say(&format!("data        {}{until}", dir.display()));
    plan.variables.announce();
    if plan.elsewhere {
        let told = services.tell_nodes(dir)?;
        say(&format!(
            "nodes       start them with --config {}",
            told.display()
        ));
    }
    let (runner, lab) = Runner::new(plan, dir)?;
    let console = server::start(plan, lab.clone()).await?;
    let supervisor = Mutex::new(Supervisor::start(plan, dir, &services)?);
    let ready = Notify::new();
    // none of these is a task of its own: children that the runner starts must be made by this thread, see `run`
    let ended = tokio::select! {
        ended = monitor(plan, &services, &supervisor, started, &ready, &console, progress) => ended,
        () = runner.run(&supervisor) => Ok(()),
        () = converse(plan, dir, &lab, &ready) => Ok(()),
        _ = stop.recv() => Ok(()),
    };
    // a node that ended is told by the error, which stands alone
    if ended.is_ok() {
        say("stopping");
    }
    supervisor.into_inner().stop().await;
    services.stop().await;
    ended
}

/// The prompt, from the first leader on; done when somebody leaves. Without anybody who types there is none, and the
/// cluster goes on until a signal.
async fn converse(plan: &Plan, dir: &Path, lab: &Lab, ready: &Notify) {
    ready.notified().await;
    if plan.prompt {
        let seat = |node| Seat {
            node,
            socket: supervisor::home(dir, node).join("control.sock"),
        };
        let seats = (1..=plan.nodes).map(seat).collect();
        match prompt::run(seats, Some(lab), None).await {
            Ended::Leave => return,
            Ended::NobodyTypes => {}
        }
    }
    std::future::pending().await
}

/// Every port that will be needed, before anything starts: all faults at once.
fn ports_free(plan: &Plan) -> anyhow::Result<()> {
    let mut taken = Vec::new();
    let mut try_port = |option: &str, host: Ipv4Addr, port: u16| {
        let tcp = std::net::TcpListener::bind((host, port)).map(drop);
        let udp = std::net::UdpSocket::bind((host, port)).map(drop);
        if let Err(why) = tcp.and(udp) {
            let remedy = match why.kind() {
                ErrorKind::AddrNotAvailable => {
                    "Set DS_HOST to an address of this machine".to_owned()
                }
                _ => format!("Free the port, or change it with --{option}"),
            };
            taken.push(format!("Cannot listen on {host}:{port}: {why}. {remedy}."));
        }
    };
    try_port("rpc-port", Ipv4Addr::LOCALHOST, plan.rpc_port);
    let ours = if plan.elsewhere { 0 } else { plan.nodes };
    for node in 1..=ours {
        try_port("base-http-port", Ipv4Addr::LOCALHOST, plan.http_port(node));
        try_port("udp-port-base", plan.host, plan.udp_port(node));
    }
    anyhow::ensure!(taken.is_empty(), "{}", taken.join(NEXT_FAULT));
    Ok(())
}
