//! A running `synod up`, with its data directory and output.

use super::anvil::Anvil;
use super::{build, client, eventually, free_port, ports};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// The first API port for `synod up`. The port before it is reserved too, for the console.
pub fn api_ports(nodes: u16) -> u16 {
    ports(nodes + 1) + 1
}

pub struct Up {
    pub child: Child,
    /// The executable that [`Self::again`] starts.
    pub program: PathBuf,
    pub http: u16,
    pub dir: tempfile::TempDir,
    /// The chain behind it, when it is not its own, and the words that say so.
    chain: (Vec<String>, Option<Anvil>),
}

impl Up {
    pub fn start(nodes: u16) -> Result<Self> {
        Self::with(nodes, &[])
    }

    /// With these variables in its environment.
    pub fn with(nodes: u16, env: &[(&str, &str)]) -> Result<Self> {
        Self::of(build().into(), nodes, env)
    }

    /// The `up` of another program that is built on the command line.
    pub fn of(program: PathBuf, nodes: u16, env: &[(&str, &str)]) -> Result<Self> {
        Self::launch(program, nodes, env, &[])
    }

    /// With more flags.
    pub fn with_flags(nodes: u16, flags: &[&str]) -> Result<Self> {
        Self::launch(build().into(), nodes, &[], flags)
    }

    pub fn launch(
        program: PathBuf,
        nodes: u16,
        env: &[(&str, &str)],
        flags: &[&str],
    ) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("synod-up-").tempdir()?;
        let http = api_ports(nodes);
        let (mut other, chain) = Anvil::instead(
            |program| Command::new(program),
            &dir.path().join("chain.out"),
        )?;
        other.extend(flags.iter().map(|flag| (*flag).to_owned()));
        let child = Self::spawn(Command::new(&program), nodes, http, dir.path(), &other, env)?;
        let chain = (other, chain);
        Ok(Self {
            child,
            program,
            http,
            dir,
            chain,
        })
    }

    /// On an existing data directory, with the chain that is kept there.
    pub fn on(
        nodes: u16,
        dir: tempfile::TempDir,
        env: &[(&str, &str)],
        flags: Vec<String>,
    ) -> Result<Self> {
        Self::through(Command::new(build()), nodes, dir, env, flags)
    }

    /// As [`Self::on`], with a command that runs `synod` with the further arguments, such as a tracer.
    pub fn through(
        command: Command,
        nodes: u16,
        dir: tempfile::TempDir,
        env: &[(&str, &str)],
        flags: Vec<String>,
    ) -> Result<Self> {
        let (http, program) = (api_ports(nodes), PathBuf::from(build()));
        Ok(Self {
            child: Self::spawn(command, nodes, http, dir.path(), &flags, env)?,
            program,
            http,
            dir,
            chain: (flags, None),
        })
    }

    /// On what this one has left, after its end.
    pub fn again(&mut self, nodes: u16) -> Result<()> {
        self.child = Self::spawn(
            Command::new(&self.program),
            nodes,
            self.http,
            self.dir.path(),
            &self.chain.0,
            &[],
        )?;
        Ok(())
    }

    /// What it is told comes through a pipe that is open: nobody types.
    fn spawn(
        mut command: Command,
        nodes: u16,
        http: u16,
        dir: &Path,
        chain: &[String],
        env: &[(&str, &str)],
    ) -> Result<Child> {
        let ports = [
            ("--rpc-port", free_port()),
            ("--base-http-port", http),
            ("--udp-port-base", ports(nodes + 1)),
            ("--multicast-port", free_port()),
        ];
        // A flag would override the variable.
        let base_is_set = env.iter().any(|(name, _)| *name == "DS_UNICAST_PORT_BASE");
        let ports = ports
            .into_iter()
            .filter(|(option, _)| !base_is_set || *option != "--udp-port-base")
            .flat_map(|(option, port)| [option.to_owned(), port.to_string()]);
        let child = command
            .args(["up", "--nodes", &nodes.to_string(), "--data-dir"])
            .arg(dir)
            .args(chain)
            .args(ports)
            .env_clear()
            .envs(env.iter().copied())
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(std::fs::File::create(dir.join("out"))?)
            .stderr(std::fs::File::create(dir.join("err"))?)
            .spawn()?;
        Ok(child)
    }

    pub fn out(&self) -> String {
        let read = |name| std::fs::read_to_string(self.dir.path().join(name)).unwrap_or_default();
        format!("{}{}", read("out"), read("err"))
    }

    /// SHA-256 of the simulator's root certificate: not the KMS root, which stands in the line above it.
    pub fn quote_root(&self) -> Result<String> {
        let told = self.out();
        let line = told
            .lines()
            .find_map(|line| line.strip_prefix("quote root "));
        let (root, what) = line
            .and_then(|rest| rest.trim().split_once(' '))
            .with_context(|| told.clone())?;
        ensure!(what == "(for --insecure-simulator-root)", "{told}");
        let digits = root.chars().all(|c| c.is_ascii_hexdigit());
        ensure!(root.len() == 64 && digits, "{told}");
        Ok(root.to_owned())
    }

    pub async fn status(&self, node: u16) -> Result<Value> {
        self.get(node, "status").await
    }

    pub async fn get(&self, node: u16, what: &str) -> Result<Value> {
        Ok(client()
            .get(self.url(node, what))
            .send()
            .await?
            .json()
            .await?)
    }

    /// Waits for a write to succeed. Every attempt carries the same idempotency key, so it is applied once.
    pub async fn post(&self, node: u16, what: &str, key: &str, body: &Value) -> Result<Value> {
        eventually(Duration::from_secs(30), what, async || {
            let request = client().post(self.url(node, what)).json(body);
            let answer = request.header("idempotency-key", key).send().await?;
            let (status, body) = (answer.status(), answer.json().await?);
            ensure!(status == 200, "{status} {body}");
            Ok(body)
        })
        .await
        .with_context(|| self.out())
    }

    pub fn url(&self, node: u16, what: &str) -> String {
        format!("http://127.0.0.1:{}/{what}", self.http + node - 1)
    }

    pub async fn ready(&mut self) -> Result<()> {
        eventually(Duration::from_secs(30), "ready", async || {
            ensure!(self.out().contains("ready"), "{}", self.out());
            Ok(())
        })
        .await
    }

    pub fn children(&self) -> Vec<u32> {
        let path = format!("/proc/{0}/task/{0}/children", self.child.id());
        std::fs::read_to_string(path)
            .unwrap_or_default()
            .split_whitespace()
            .filter_map(|pid| pid.parse().ok())
            .collect()
    }
}

impl Drop for Up {
    fn drop(&mut self) {
        // best effort: the test may have ended it
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
