//! A reader of the log or a collateral service that stops responding must not stop a node.

use super::SOON;
use crate::support::{World, build, eventually, turn};
use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use std::io::{BufRead, BufReader, PipeWriter, Write};
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::net::{UnixListener, UnixStream};

/// Less than the 10 s after which a request for collateral times out.
const WITHOUT_TIMEOUT: Duration = Duration::from_secs(9);

/// Leaves no room for a single byte, as a reader that has stalled does.
fn fill(mut pipe: &PipeWriter) -> Result<()> {
    rustix::io::ioctl_fionbio(pipe, true)?;
    while pipe.write(b"\n").is_ok() {}
    Ok(rustix::io::ioctl_fionbio(pipe, false)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_log_is_not_read_serves_and_exits() -> Result<()> {
    let _turn = turn().await;
    let mut world = World::led(1).await?;
    world.kill(1)?;
    let (reader, writer) = std::io::pipe()?;
    fill(&writer)?;
    let start = |args: &[String]| -> Result<tokio::process::Child> {
        let mut command = Command::new(build());
        // This variable causes a warning before the log is set up.
        command.args(args).env_clear().env("SYNOD_MISSPELT", "1");
        command.stdin(Stdio::null()).stderr(writer.try_clone()?);
        let mut command = tokio::process::Command::from(command);
        Ok(command.kill_on_drop(true).spawn()?)
    };
    let mut node = start(&world.node(1).args)?;
    ensure!(world.add(1).await? == 1);

    // A second process finds the directory locked. It exits although it cannot print that.
    let mut refused = start(&world.node(1).args)?;
    let status = tokio::time::timeout(SOON, refused.wait()).await??;
    ensure!(status.code() == Some(1), "{status}");

    // The reader returns, and gets the lines from before and the last ones.
    drop(writer);
    let lines = BufReader::new(reader).lines().map_while(Result::ok);
    let log = tokio::task::spawn_blocking(move || lines.collect::<String>());
    let pid = rustix::process::Pid::from_raw(node.id().context("it has exited")?.try_into()?);
    rustix::process::kill_process(pid.context("a pid")?, Signal::TERM)?;
    ensure!(tokio::time::timeout(SOON, node.wait()).await??.success());
    let log = log.await?;
    for word in ["SYNOD_MISSPELT", "registered", "stopping"] {
        ensure!(log.contains(word), "no {word} in {log}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_does_not_wait_for_a_silent_collateral_service_and_uses_its_late_answer()
-> Result<()> {
    let _turn = turn().await;
    let mut world = World::led(3).await?;
    world.add(1).await?;
    let dir = world.dir.path().to_owned();
    // Other white space makes the service's answer differ from the saved copy, and changes nothing that is signed.
    let saved = std::fs::read_dir(dir.join("node1/collateral"))?.next();
    let saved = saved.context("no collateral is saved")??.path();
    let mut collateral: serde_json::Value = serde_json::from_slice(&std::fs::read(&saved)?)?;
    let chain = &mut collateral["tcb_info_issuer_chain"];
    *chain = format!("{}\n\n", chain.as_str().context("no issuer chain")?).into();
    (1..=3).try_for_each(|id| world.kill(id))?;
    let outdated = collateral.to_string();
    std::fs::write(&saved, &outdated)?;

    // Connections wait in the listeners' backlogs.
    let mut services = Vec::new();
    for id in 1..=3 {
        let socket = dir.join(format!("service{id}.sock"));
        services.push(UnixListener::bind(&socket)?);
        let option = [
            "--collateral".to_owned(),
            format!("unix:{}", socket.display()),
        ];
        world.nodes[id - 1].args.extend(option);
    }
    (1..=3).try_for_each(|id| world.start(id))?;
    world.admitted(&[1], 2, WITHOUT_TIMEOUT).await?;

    let (service, agent) = (services.remove(0), dir.join("1.sock"));
    tokio::spawn(async move {
        while let Ok((mut client, _)) = service.accept().await
            && let Ok(mut server) = UnixStream::connect(&agent).await
        {
            tokio::spawn(
                async move { tokio::io::copy_bidirectional(&mut client, &mut server).await },
            );
        }
    });
    // A node saves collateral only after it has verified evidence with it.
    let replaced = eventually(SOON, "the peers are verified again", async || {
        ensure!(std::fs::read_to_string(&saved)? != outdated, "not yet");
        Ok(())
    });
    replaced.await.with_context(|| world.logs())?;
    ensure!(world.add(1).await? == 2);
    Ok(())
}
