//! Runs the image's static binary in an empty root, as a container runtime does (`support::container`).

use crate::support::container::{Container, image};
use crate::support::gateway::{DOMAIN, Gateway};
use crate::support::lan::Lan;
use crate::support::volume::Volume;
use crate::support::{World, client, eventually, turn};
use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::time::{Duration, Instant};
use synod_agent::Agent;

const SOON: Duration = Duration::from_secs(20);
/// A container runtime kills whoever takes longer.
const STOP_WITHIN: Duration = Duration::from_secs(10);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = ".ci/release image"]
async fn three_containers_form_a_cluster_and_stop_gracefully_in_time() -> Result<()> {
    let Some(image) = image() else { return Ok(()) };
    let _turn = turn().await;
    let mut world = World::new(3).await?;
    let mut containers = Vec::new();
    for id in 1..=3 {
        let container = Container::of(&world, world.node(id), &image, "")?;
        world.start_as(id, container.command(&["node"]))?;
        containers.push(container);
    }
    for id in 1..=3 {
        world.adopt(id).await.with_context(|| world.logs())?;
    }
    let leader = world.leader(SOON).await?;
    world.all_speak(SOON).await?;
    let (status, answer) = world.increment(leader).await?;
    ensure!(status == 200, "{answer}");
    world.all_count(1, SOON).await?;

    // HEALTHCHECK's command, with the container's own variables
    eventually(SOON, "its health names the term", async || {
        let term = format!("term {}", world.chain.view().await?.term);
        let health = containers[0].command(&["health"]).output()?;
        let told = String::from_utf8_lossy(&health.stdout).into_owned();
        ensure!(
            health.status.success() && told.starts_with("node 1: ") && told.contains(&term),
            "{health:?}"
        );
        Ok(())
    })
    .await?;

    // nobody but root looks into its memory, and logs are for machines
    let pid = world.pid(1).context("it runs")?;
    let secrets = std::fs::metadata(format!("/proc/{pid}/environ"))?;
    ensure!(
        secrets.uid() == 0,
        "/proc/{pid} belongs to {}",
        secrets.uid()
    );
    let log = std::fs::read_to_string(&world.node(1).log)?;
    let line = log.lines().next().context("a log")?;
    serde_json::from_str::<Value>(line).with_context(|| line.to_owned())?;

    keys_stay_inside(&world, 1, containers[0].data()).await?;

    let follower = (1..=3).find(|id| *id != leader).context("a follower")?;
    let begun = Instant::now();
    let status = world.stop(follower, SOON).await?;
    ensure!(status.code() == Some(0), "{status}");
    ensure!(
        begun.elapsed() < STOP_WITHIN,
        "stopping took {:?}",
        begun.elapsed()
    );
    eventually(SOON, "the others heard LEAVE", async || {
        let frames = world.status(leader).await?["frames"]["by_way"].clone();
        let heard = ["multicast", "unicast", "link"].map(|way| frames[way]["LEAVE"].as_u64());
        heard
            .iter()
            .flatten()
            .any(|n| *n > 0)
            .then_some(())
            .context("no LEAVE")
    })
    .await
}

/// The canary: what the agent gave this node under its own path is nowhere outside of the process, neither raw nor as hex.
async fn keys_stay_inside(world: &World, id: u64, data: &Path) -> Result<()> {
    let status = world.status(id).await?;
    let instance = status["instance_id"].as_str().context("an instance")?;
    let salt = std::fs::read(data.join("wallet.salt"))?;
    let path = format!("synod/wallet/{}/{}", instance, hex::encode(salt));
    let socket = world.dir.path().join(format!("{id}.sock"));
    let agent = Agent::wait(&socket, SOON, |_| ()).await?;
    let key = agent.key(&path, "canary").await?;
    let wallet = synod_chain::Wallet::from_secret(key.secret.expose())?;
    ensure!(
        status["wallet_address"] == wallet.address().to_string(),
        "another key: {path}"
    );

    let secret = key.secret.expose();
    let forms = [secret.to_vec(), hex::encode(secret).into_bytes()];
    let found = |bytes: &[u8]| {
        let has = |form: &Vec<u8>| {
            bytes
                .windows(form.len())
                .any(|w| w.eq_ignore_ascii_case(form))
        };
        forms.iter().any(has)
    };
    ensure!(found(&forms.concat()), "the search itself finds it");
    let mut searched = 0;
    let mut files = vec![world.node(id).log.clone()];
    let mut folders = vec![data.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder)? {
            let entry = entry?;
            match entry.file_type()? {
                kind if kind.is_dir() => folders.push(entry.path()),
                kind if kind.is_file() => files.push(entry.path()),
                _ => {}
            }
        }
    }
    for file in files {
        ensure!(
            !found(&std::fs::read(&file)?),
            "a key is in {}",
            file.display()
        );
        searched += 1;
    }
    for page in [
        "status", "members", "metrics", "evidence", "log", "balances", "health",
    ] {
        let url = format!("http://127.0.0.1:{}/{page}", world.node(id).http);
        let answer = client().get(url).send().await?;
        ensure!(answer.status().is_success(), "/{page}: {}", answer.status());
        ensure!(!found(&answer.bytes().await?), "a key is in /{page}");
    }
    ensure!(searched >= 3, "only {searched} files were searched");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = ".ci/release image"]
async fn a_crash_leaves_no_core_behind() -> Result<()> {
    let Some(image) = image() else { return Ok(()) };
    let mut world = World::new(1).await?;
    let container = Container::of(&world, world.node(1), &image, "")?;
    let mut command = std::process::Command::new("bash");
    // as generous as a host can be
    command.args(["-c", "ulimit -c unlimited; exec \"$@\"", "bash"]);
    let inner = container.command(&["node"]);
    command.arg(inner.get_program()).args(inner.get_args());
    command
        .env_clear()
        .envs(inner.get_envs().filter_map(|(k, v)| Some((k, v?))));
    world.start_as(1, command)?;
    eventually(SOON, "it is up", async || world.status(1).await).await?;
    let pid = i32::try_from(world.pid(1).context("it runs")?)?;
    // nobody can take it back: where a core would go is the machine's setting, whether there is one is ours
    let limits = std::fs::read_to_string(format!("/proc/{pid}/limits"))?;
    let core = limits
        .lines()
        .find(|line| line.starts_with("Max core file size"));
    let core: Vec<_> = core
        .context("a limit")?
        .split_whitespace()
        .skip(4)
        .collect();
    ensure!(core == ["0", "0", "bytes"], "{core:?}");
    kill_process(Pid::from_raw(pid).context("a pid")?, Signal::ABORT)?;
    let status = eventually(SOON, "it is gone", async || {
        world.ended(1)?.context("it still runs")
    });
    let status = status.await?;
    ensure!(
        status.signal() == Some(6) && !status.core_dumped(),
        "{status:?}"
    );
    Ok(())
}

/// Names are resolved by the program itself (there is no libnss), and `https://` begins with a TLS hello.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = ".ci/release image"]
async fn dns_and_tls_work_in_an_empty_root() -> Result<()> {
    let (Some(image), Some(lan)) = (image(), Lan::new(2)?) else {
        return Ok(());
    };
    let gateway = Gateway::start(&lan, 2)?;
    let dir = tempfile::tempdir()?;
    let config =
        "contract = \"0x5fbdb2315678afecb367f032d93f642f64180aa3\"\ndata-dir = \"/data\"\n";
    let mut container = Container::new(dir.path(), "one", &image, config)?;
    let resolver = std::fs::read_to_string(gateway.resolver(dir.path())?)?;
    container.file("etc/resolv.conf", &resolver)?;
    let name = format!("rpc.{DOMAIN}");
    container.set("SYNOD_TOKEN", "1");
    container.set("SYNOD_RPC", &format!("https://{name}"));
    let inner = container.command(&["node"]);
    let mut command = lan.command(1, inner.get_program());
    command
        .args(inner.get_args())
        .envs(inner.get_envs().filter_map(|(k, v)| Some((k, v?))));
    let mut child = command
        .stderr(std::fs::File::create(dir.path().join("log"))?)
        .spawn()?;
    let asked = eventually(SOON, "the endpoint is asked by its name", async || {
        ensure!(gateway.asked(&name) > 0, "not yet");
        Ok(())
    });
    let asked = asked
        .await
        .with_context(|| std::fs::read_to_string(dir.path().join("log")).unwrap_or_default());
    child.kill()?;
    child.wait()?;
    asked
}

/// What a host may try: each is refused by name, and nothing was registered.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = ".ci/release image"]
async fn overriding_measured_options_or_hiding_the_agent_fails_startup() -> Result<()> {
    let Some(image) = image() else { return Ok(()) };
    let world = World::new(1).await?;
    let forged = |name: &str, value: &str, config: &str| -> Result<String> {
        let mut container = Container::of(&world, world.node(1), &image, config)?;
        container.set(name, value);
        let output = container.command(&["node"]).output()?;
        let told = String::from_utf8_lossy(&output.stderr).into_owned();
        ensure!(
            output.status.code() == Some(1),
            "{name}: {:?} {told}",
            output.status
        );
        std::fs::remove_dir_all(world.dir.path().join("container1"))?;
        std::fs::remove_file(world.dir.path().join("container1.sock"))?;
        Ok(told)
    };
    let told = forged(
        "SYNOD_CONTRACT",
        "0x00000000000000000000000000000000000000aa",
        "",
    )?;
    ensure!(
        told.contains("SYNOD_CONTRACT") && told.contains("cannot be overridden"),
        "{told}"
    );
    let told = forged(
        "SYNOD_INSECURE_UNATTESTED_PEERS",
        "true",
        "insecure-unattested-peers = false\n",
    )?;
    ensure!(told.contains("SYNOD_INSECURE_UNATTESTED_PEERS"), "{told}");
    // a variable that the file does not fix, on a chain where it is refused anyway
    let told = forged("SYNOD_CHAIN_ID", "1", "")?;
    ensure!(
        told.contains("insecure-simulator-root in the measured configuration"),
        "{told}"
    );

    let mut hidden = Container::of(&world, world.node(1), &image, "agent-wait = 1\n")?;
    hidden.hide_agent();
    let output = hidden.command(&["node"]).output()?;
    let told = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(
        output.status.code() == Some(1) && told.contains("/var/run/dstack.sock"),
        "{told}"
    );
    let view = world.chain.view().await?;
    ensure!(view.members.is_empty(), "somebody registered: {view:?}");
    Ok(())
}

/// A volume of a few megabytes fills up: the node refuses and says why, and can be told to stop; what it acknowledged is there when there is room.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = ".ci/release image"]
async fn full_volume_loses_no_acknowledged_increment() -> Result<()> {
    let Some(image) = image() else { return Ok(()) };
    let mut world = World::new(1).await?;
    let container = Container::of(&world, world.node(1), &image, "")?;
    let volume = Volume::on(container.data(), 16, ",uid=65532,gid=65532")?;
    world.start_as(1, container.command(&["node"]))?;
    world.adopt(1).await?;
    world.leader(SOON).await?;
    let (status, answer) = world.increment(1).await?;
    ensure!(status == 200, "{answer}");
    let mut acknowledged = 1;
    let mut refused = false;
    volume.fill()?;
    for _ in 0..2_000 {
        match world.increment(1).await {
            Ok((200, answer)) => acknowledged = answer["new_value"].as_u64().context("a value")?,
            _ => {
                refused = true;
                break;
            }
        }
    }
    ensure!(refused, "{acknowledged} increments went onto a full volume");
    let status = world.status(1).await?;
    ensure!(status["log"]["full"].is_string(), "{status}");
    // whatever waits for the disk does not keep it
    let ended = world.stop(1, SOON).await?;
    ensure!(ended.code() == Some(0), "{ended}");
    volume.make_room()?;
    world.start_as(1, container.command(&["node"]))?;
    world.leader(SOON).await?;
    eventually(SOON, "everything acknowledged is there", async || {
        let counter = world.get(1, "/counter").await?;
        let found = counter["value"].as_u64().context("a value")?;
        ensure!(
            found >= acknowledged,
            "expected at least {acknowledged}, found {counter}"
        );
        Ok(())
    })
    .await
    .with_context(|| world.logs())
}

/// Of what `scripts/image` built last; how large it may be, that script says of the optimised one.
#[test]
#[ignore = ".ci/release image"]
fn image_is_static_and_excludes_the_demo_commands() -> Result<()> {
    let Some(image) = image() else { return Ok(()) };
    let program = std::fs::read(image.join("synod"))?;
    ensure!(program.starts_with(b"\x7fELF"), "no program");
    // program headers, and the kind that names a loader (ELF-64, PT_INTERP)
    let number = |at: usize, len: usize| {
        let bytes = program[at..at + len].iter().rev();
        bytes.fold(0_usize, |sum, byte| sum << 8 | usize::from(*byte))
    };
    let (first, size, count) = (number(0x20, 8), number(0x36, 2), number(0x38, 2));
    let loader = (0..count).any(|n| number(first + n * size, 4) == 3);
    ensure!(count > 0 && !loader, "it needs a loader");
    let builder = b"/usr/local/cargo";
    ensure!(
        !program.windows(builder.len()).any(|w| w == builder),
        "it names the builder's folders"
    );
    let dir = tempfile::tempdir()?;
    let container = Container::new(dir.path(), "one", &image, "")?;
    for word in ["up", "devnet"] {
        let output = container.command(&[word]).output()?;
        let told = String::from_utf8_lossy(&output.stderr).into_owned();
        ensure!(
            output.status.code() == Some(1) && told.contains("demo"),
            "{word}: {told}"
        );
    }
    println!("sha256 {}", hex::encode(Sha256::digest(&program)));
    Ok(())
}
