//! `synod compose try`: runs a whole application under guard on this machine, against the cluster of `synod up`.
//!
//! It runs the file that `protect` would write, with this machine's sockets and ports. The nodes listen only on
//! loopback, so it relays their ports to the copy's own Docker network.

use super::notes::Notes;
use super::{Options, audit, image, read_text, source, whole};
use crate::Published;
use anyhow::{Context, Result, ensure};
use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use synod_attest::variables::SECRET_VARIABLE;
use synod_audit::compose::application::layout::{self, INSTALLER, SOCKET};
use synod_audit::compose::application::outer::{CACHE, NETWORK, SERVICE};
use synod_command::files::typed_path;
use synod_command::output;
use synod_command::runtime::spawn;
use synod_compose::syntax::{Mount, Source, escape};
use synod_compose::variables::GATEWAY_DOMAIN;
use synod_compose::{Yaml, networks, paths};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};

const COPIES_MAX: usize = 16;
/// An unprivileged user cannot test lower ports, so port 80 becomes 8080.
const UNPRIVILEGED: u16 = 1024;

/// Runs one copy until it is interrupted.
pub fn run(options: &Options) -> Result<()> {
    let input = std::path::absolute(typed_path(&options.file)?)?;
    let deployment = Published::open(&typed_path(&options.deployment)?).context("--deployment")?;
    let (agent, work) = (
        deployment.dir.join("agents/app1.sock"),
        deployment.dir.join("trial"),
    );
    ensure!(
        agent.exists(),
        "{} does not exist. Run `synod up --apps 1 --data-dir DIR`, and pass DIR as --deployment",
        agent.display()
    );
    fs::create_dir_all(&work)?;
    let place = options.file.to_string();
    let folder = input.with_file_name("");
    let file = source::read(&read_text("FILE", &options.file)?, &folder).context(place.clone())?;
    let name = name_of(&file, &folder);
    let own_binary = format!("synod@sha256:{}", "0".repeat(64));
    let synod_image = image::pin(
        options.synod_image.as_ref().unwrap_or(&own_binary),
        &image::docker,
    )?;
    let owner = format!(
        "--owner=0x{}",
        hex::encode(synod_devchain::DEV_ADDRESSES[0])
    );
    let (secret, mut notes) = (work.join("variables.secret"), Notes::default());
    let plan = whole::Plan {
        deployment: &deployment,
        folder: &folder,
        synod_image: &synod_image,
        words: &[
            &[owner, format!("--counter=trial-{name}")],
            &options.words[..],
        ]
        .concat(),
        secret: &secret,
        variables: None,
        previous: &Yaml::Null,
        items: &work,
        may_have_data: false,
        inspect: &image::docker,
        addresses: whole::Addresses::AsDefaults,
        clients: whole::Clients::Local,
    };
    let whole = whole::protect(file, &plan, &mut notes);
    let whole = notes.require(&place, whole)?;
    audit(options, &whole.outer, SERVICE, &place, &mut notes)?;
    let (mut outer, mut warnings) = (whole.outer, notes.warnings);
    if options.synod_image.is_none() {
        use_own_binary(&mut outer, &own_binary, &mut warnings)?;
    }
    warnings
        .iter()
        .for_each(|it| output::warn(&output::plain(&format!("warning: {it}"))));
    let (number, _lock) = claim_number(&work, &name)?;
    let copy = Trial {
        project: format!("synod-trial-{name}-{number}"),
        file: work.join(format!("{name}-{number}.yaml")),
        secret: fs::read_to_string(&secret)?,
        files: whole.packed,
    };
    for (public, local) in localise(&mut outer, &agent, &copy.project)? {
        output::write(&format!(
            "copy {number} has port {public} at 127.0.0.1:{local}\n"
        ))?;
    }
    synod_command::runtime::block_on(copy.run(outer, &deployment.urls()))?
}

fn name_of(file: &Yaml, folder: &Path) -> String {
    let name = file
        .get("name")
        .text()
        .or(folder.file_name().and_then(|it| it.to_str()));
    name.unwrap_or(SERVICE)
        .to_ascii_lowercase()
        .replace(|c: char| !c.is_ascii_alphanumeric(), "-")
}

/// The lowest number that no running copy has. It is held until the file is closed.
fn claim_number(work: &Path, name: &str) -> Result<(usize, File)> {
    for number in 1..=COPIES_MAX {
        let lock = File::create(work.join(format!("{name}-{number}.lock")))?;
        if lock.try_lock().is_ok() {
            return Ok((number, lock));
        }
    }
    anyhow::bail!("{COPIES_MAX} copies already run. Stop one")
}

fn bind(source: &Path, target: &str) -> Yaml {
    let source = escape(&source.to_string_lossy());
    Yaml::map([
        ("type", "bind".into()),
        ("source", source.into()),
        ("target", target.into()),
        ("read_only", true.into()),
    ])
}

fn use_own_binary(outer: &mut Yaml, image: &str, warnings: &mut Vec<String>) -> Result<()> {
    if !cfg!(target_feature = "crt-static") {
        warnings.push("this synod is linked dynamically, so Docker's dind image cannot run it. Use a release, or pass --synod-image".to_owned());
    }
    outer.entry("services").remove(INSTALLER);
    let service = outer.entry("services").entry(SERVICE);
    service.remove("depends_on");
    let mut mounts = service.get("volumes").items().to_vec();
    mounts.retain(|it| Mount::of(it).source != Source::Volume(INSTALLER.to_owned()));
    mounts.push(bind(&std::env::current_exe()?, &layout::binary(image)));
    service.set("volumes", Yaml::List(mounts));
    Ok(())
}

/// Gives the copy this machine's agent, network and ports. Returns each port with the one that it has on loopback.
fn localise(outer: &mut Yaml, agent: &Path, network: &str) -> Result<Vec<(u16, u16)>> {
    outer.entry("networks").set(
        NETWORK,
        Yaml::map([("name", network.into()), ("external", true.into())]),
    );
    let service = outer.entry("services").entry(SERVICE);
    let mut mounts = service.get("volumes").items().to_vec();
    mounts.retain(|it| ![SOCKET, paths::DIR].contains(&Mount::of(it).target.as_str()));
    mounts.push(bind(agent, SOCKET));
    // This machine has no such socket, and Docker would create a folder in its place.
    for item in &mut mounts {
        if let Some(rest) = item
            .text()
            .and_then(|it| it.strip_prefix(paths::TAPPD_SOCKET))
        {
            *item = format!("/dev/null{rest}").into();
        }
    }
    service.set("volumes", Yaml::List(mounts));
    // A disk that outlived its cluster would take the next one for a rollback.
    service.set("tmpfs", paths::DIR);
    // A copy must not come back without this command.
    service.set("restart", "on-failure");
    if service
        .get("environment")
        .entries()
        .iter()
        .any(|it| it.0 == GATEWAY_DOMAIN)
    {
        service
            .entry("environment")
            .set(GATEWAY_DOMAIN, format!("${{{GATEWAY_DOMAIN}:-localhost}}"));
    }
    let (mut ports, mut held) = (Vec::new(), Vec::new());
    for item in service.get("ports").scalars() {
        let public: u16 = item.split(':').next().unwrap_or_default().parse()?;
        let first = if public < UNPRIVILEGED {
            public + 8000
        } else {
            public
        };
        let free = (first..=u16::MAX)
            .find_map(|it| std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, it)).ok());
        let free = free.with_context(|| format!("no port from {first} on is free"))?;
        ports.push((public, free.local_addr()?.port()));
        held.push(free);
    }
    service.set(
        "ports",
        Yaml::list(
            ports
                .iter()
                .map(|(public, local)| format!("127.0.0.1:{local}:{public}")),
        ),
    );
    outer.entry("volumes").remove(CACHE);
    Ok(ports)
}

struct Trial {
    /// Also the name of its network.
    project: String,
    file: PathBuf,
    secret: String,
    /// The variables that carry the files.
    files: Vec<(String, String)>,
}

impl Trial {
    async fn run(&self, mut outer: Yaml, nodes: &[&str]) -> Result<()> {
        let (mut interrupt, mut terminate) = (
            signal(SignalKind::interrupt())?,
            signal(SignalKind::terminate())?,
        );
        let address = self.create_network().await?;
        let mut urls = Vec::new();
        for node in nodes {
            urls.push(format!("https://{}", relay(address, node).await?));
        }
        let variables = outer.entry("services").entry(SERVICE).entry("environment");
        variables.set("SYNOD_GUARD_NODES", urls.join(","));
        fs::write(&self.file, outer.to_string())?;
        let mut up = self
            .compose(&["up", "--no-log-prefix", "--force-recreate"])
            .spawn()?;
        let has_failed = tokio::select! {
            status = up.wait() => !status?.success(),
            _ = interrupt.recv() => false,
            _ = terminate.recv() => false,
        };
        // Guard needs the relays for its last commit. The volume with the images stays for the next trial.
        self.compose(&["down"]).status().await?;
        up.wait().await?;
        docker(&["network", "rm", &self.project]).output().await?;
        ensure!(
            !has_failed,
            "Docker Compose has failed. Its reason is above"
        );
        Ok(())
    }

    /// Returns this machine's address in the network.
    async fn create_network(&self) -> Result<IpAddr> {
        // A killed trial may have left its network behind.
        let mut created = docker(&["network", "rm", &self.project])
            .output()
            .await
            .context("cannot run docker. Install Docker Engine with its Compose plugin")?;
        for subnet in networks::small_subnets() {
            let words = ["network", "create", "--subnet", &subnet, &self.project];
            created = docker(&words).output().await?;
            if created.status.success() {
                break;
            }
        }
        let format = "--format={{(index .IPAM.Config 0).Subnet}}";
        let found = docker(&["network", "inspect", format, &self.project])
            .output()
            .await?;
        let subnet = String::from_utf8_lossy(&found.stdout);
        let first = subnet.split('/').next().and_then(|it| it.parse().ok());
        // Docker gives the machine the address after the subnet's own.
        let address = first.map(|it: Ipv4Addr| Ipv4Addr::from_bits(it.to_bits() + 1).into());
        address.with_context(|| {
            format!(
                "Docker cannot create a network: {}",
                String::from_utf8_lossy(&created.stderr).trim()
            )
        })
    }

    fn compose(&self, words: &[&str]) -> Command {
        let mut command = docker(&[
            "compose",
            "--progress=plain",
            "--project-name",
            &self.project,
        ]);
        command.arg("--file").arg(&self.file);
        command.args(words).env(SECRET_VARIABLE, self.secret.trim());
        command.envs(self.files.iter().cloned());
        command
    }
}

/// In a process group of its own, so that Ctrl-C reaches only this command.
fn docker(words: &[&str]) -> Command {
    let mut command = Command::new("docker");
    command.args(words).stdin(Stdio::null()).process_group(0);
    command
}

/// Forwards a new port of `address` to a node, and returns that port's address.
async fn relay(address: IpAddr, node: &str) -> Result<std::net::SocketAddr> {
    let listener = TcpListener::bind((address, 0)).await;
    let listener = listener.with_context(|| {
        format!("cannot listen on {address}. Use a Docker engine that runs as root on this machine")
    })?;
    let (own, node) = (
        listener.local_addr()?,
        node.trim_start_matches("https://").to_owned(),
    );
    spawn(async move {
        while let Ok((mut guard, _)) = listener.accept().await {
            let node = node.clone();
            spawn(async move {
                let mut node = TcpStream::connect(node).await?;
                guard.set_nodelay(true)?;
                node.set_nodelay(true)?;
                tokio::io::copy_bidirectional(&mut guard, &mut node).await
            });
        }
    });
    Ok(own)
}
