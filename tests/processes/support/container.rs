//! Runs the image without a container engine: a read-only root, another user, one writable directory, the agent's
//! socket and the files that a runtime provides. `scripts/image` builds the files. Needs root and `unshare`.

use super::{Node, World, skipped};
use anyhow::{Context, Result, ensure};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Of the Dockerfile's USER.
const USER: u32 = 65_532;
/// Runs a program in such a root.
const CONTAINER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/container");

/// What a deployment says about one container.
pub struct Container {
    root: PathBuf,
    data: PathBuf,
    /// The guest agent's, if there is one.
    socket: Option<PathBuf>,
    /// Variables: all that a host can set.
    env: Vec<(String, String)>,
}

/// The image's files, or a word about what is missing.
pub fn image() -> Option<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/image/root");
    let missing = if !root.join("synod").exists() {
        Some("target/image; run scripts/image")
    } else if !rustix::process::geteuid().is_root() {
        Some("root")
    } else {
        None
    };
    match missing {
        Some(missing) => {
            skipped("image", missing);
            None
        }
        None => Some(root),
    }
}

impl Container {
    /// Its own copy of the image in `dir`, and the measured text `config` as a variable, as app-compose.yaml has it.
    pub fn new(dir: &Path, name: &str, image: &Path, config: &str) -> Result<Self> {
        let (root, data) = (dir.join(name), dir.join(format!("{name}.data")));
        let copied = Command::new("cp")
            .arg("-a")
            .arg(image)
            .arg(&root)
            .status()?;
        ensure!(copied.success(), "copying the image: {copied}");
        std::fs::create_dir_all(root.join("etc"))?;
        std::fs::write(root.join("etc/hosts"), "127.0.0.1 localhost\n")?;
        std::fs::create_dir_all(&data)?;
        std::fs::set_permissions(&data, std::fs::Permissions::from_mode(0o700))?;
        chown(&data, Some(USER), Some(USER))?;
        Ok(Self {
            root,
            data,
            socket: None,
            env: vec![("SYNOD_CONFIG".to_owned(), config.to_owned())],
        })
    }

    /// For node N of a world: its agent's socket, open to everybody as in a guest, and its ports; the endpoint by name.
    pub fn of(world: &World, node: &Node, image: &Path, more: &str) -> Result<Self> {
        let dir = world.dir.path();
        let config = format!(
            "contract = \"{}\"\ninsecure-simulator-root = \"{}\"\ndata-dir = \"/data\"\ndstack-socket = \"/var/run/dstack.sock\"\n\
             http-port = {}\nudp-port = {}\nlink-port = {}\nmulticast-port = {}\n{more}",
            world.contract,
            world.simulator_root,
            node.http,
            node.udp,
            node.link,
            world.multicast_port
        );
        let mut made = Self::new(dir, &format!("container{}", node.id), image, &config)?;
        let socket = dir.join(format!("container{}.sock", node.id));
        std::fs::hard_link(dir.join(format!("{}.sock", node.id)), &socket)?;
        std::fs::set_permissions(&socket, std::fs::Permissions::from_mode(0o777))?;
        made.socket = Some(socket);
        let (_, port) = world.direct_rpc.rsplit_once(':').context("a port")?;
        made.set("SYNOD_TOKEN", &node.id.to_string());
        made.set("SYNOD_RPC", &format!("http://localhost:{port}"));
        Ok(made)
    }

    /// A variable of the host; the last word about a name counts.
    pub fn set(&mut self, name: &str, value: &str) {
        self.env.retain(|(known, _)| known != name);
        self.env.push((name.to_owned(), value.to_owned()));
    }

    /// Something that a runtime or an operator puts there.
    pub fn file(&self, path: &str, text: &str) -> Result<()> {
        Ok(std::fs::write(self.root.join(path), text)?)
    }

    pub fn data(&self) -> &Path {
        &self.data
    }

    /// The agent's socket is not mounted.
    pub fn hide_agent(&mut self) {
        self.socket = None;
    }

    /// The words behind ENTRYPOINT's program.
    pub fn command(&self, words: &[&str]) -> Command {
        let mount = |source: &Path, target: &str| format!("{}:{target}", source.display());
        let mut command = Command::new(CONTAINER);
        command.arg(&self.root).arg(mount(&self.data, "/data"));
        if let Some(socket) = &self.socket {
            command.arg(mount(socket, "/var/run/dstack.sock"));
        }
        command.args(["--", "/synod"]).args(words);
        command
            .env_clear()
            .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
        command.envs(self.env.iter().map(|(name, value)| (name, value)));
        command
    }
}
