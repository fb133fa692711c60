//! `apps/NAME/address.json`, with which `synod connect`, `synod app` and `synod check` find and verify an application.
//! It holds no secret, so clients can have a copy.

use crate::journal::{self, APPS};
use anyhow::{Context, Result, bail, ensure};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;
use synod_api::types::{CopyState, CopyStatus};
use synod_attest::date::utc;
use synod_chain::Wallet;
use synod_command::output;
use synod_net::application::control;
use synod_net::application::{Error, Identity, Route};
use synod_session::{Line, Request, Session};

pub(crate) const FILE: &str = "address.json";
/// How long a copy that was given up gets to answer. Most never do.
const RECALL_TIMEOUT: Duration = Duration::from_secs(3);

/// By the name of the CVM.
pub(crate) type Statuses<'a> = BTreeMap<&'a str, Result<CopyStatus>>;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct AppAddress {
    pub app_id: String,
    /// SHA-256 of the public key of each KMS root. During a rotation there are two.
    pub kms_roots: BTreeSet<String>,
    /// Of the cluster's contract.
    pub chain_id: u64,
    /// The ports on which guard ends TLS.
    pub tls_ports: BTreeSet<u16>,
    /// By the name of the CVM.
    pub copies: BTreeMap<String, CopyAddress>,
    /// The copies that were given up since `synod deploy` last saw the application serve.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub given_up: BTreeMap<String, CopyAddress>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct CopyAddress {
    pub gateway: String,
    /// `None` before its first boot.
    pub instance_id: Option<String>,
}

/// A line of a copy's log, as text that cannot control a terminal.
pub fn log_line(
    Line {
        time_ms,
        source,
        text,
    }: &Line,
) -> String {
    let (time, source) = (utc(time_ms / 1_000), output::plain(source));
    let text = without_colours(text.trim_end_matches('\r'));
    let text = Vec::from_iter(text.split('\t').map(output::plain_whole)).join("\t");
    format!("{time}  {source} | {text}")
}

/// Removes the control sequences that set a colour or a style, and the one that erases the line (ECMA-48: SGR and EL).
fn without_colours(text: &str) -> String {
    const START: &str = "\u{1b}[";
    let mut parts = text.split(START);
    let mut kept = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.trim_start_matches(|it| matches!(it, '0'..='9' | ';' | ':'));
        match rest.strip_prefix(['m', 'K']) {
            Some(rest) => kept += rest,
            None => kept.extend([START, part]),
        }
    }
    kept
}

impl AppAddress {
    /// The applications of a deployment's folder, by name.
    pub fn all(dir: &Path) -> Result<BTreeMap<String, Self>> {
        let mut all = BTreeMap::new();
        for entry in std::fs::read_dir(dir.join(APPS)).into_iter().flatten() {
            let entry = entry?;
            if let Some(found) = Self::read(&entry.path())? {
                all.insert(entry.file_name().to_string_lossy().into_owned(), found);
            }
        }
        Ok(all)
    }

    /// `deployment` is the folder, or the deployment file beside it.
    pub fn named(deployment: &Path, name: &str) -> Result<Self> {
        let dir = if deployment.is_file() {
            deployment.with_extension("")
        } else {
            deployment.to_owned()
        };
        let (mut all, key) = (Self::all(&dir)?, synod_input::key(name));
        ensure!(
            all.contains_key(&key) || !journal::is_removed(&dir, &key),
            "{key} was removed from the deployment file, and its CVMs are stopped. To start it again, put [app.{key}] \
             back, and run synod deploy"
        );
        ensure!(
            !all.is_empty(),
            "{} has no application. Pass the folder that synod deploy has written as --deployment",
            dir.display()
        );
        all.remove(&key).with_context(|| {
            let names = Vec::from_iter(all.keys().map(String::as_str)).join(", ");
            format!(
                "{} has no application {name}. It has: {names}",
                dir.display()
            )
        })
    }

    pub(crate) fn read(folder: &Path) -> Result<Option<Self>> {
        let path = folder.join(FILE);
        let read = || {
            let text = synod_input::text(&synod_command::owner::read(&path, 1 << 20)?)?;
            anyhow::Ok(serde_json::from_str(&text)?)
        };
        let found = path.is_file().then(read).transpose();
        found.with_context(|| {
            format!(
                "cannot read {}. Delete it, and run synod deploy",
                path.display()
            )
        })
    }

    pub fn identity(&self) -> Result<Identity> {
        let kms_roots = self
            .kms_roots
            .iter()
            .map(|it| it.parse())
            .collect::<Result<_, _>>()?;
        Ok(Identity {
            app: self.app_id.parse()?,
            kms_roots,
        })
    }

    /// The health port of one copy.
    pub fn route(&self, copy: &str) -> Result<Route<'_>> {
        let copy = self.copies.get(copy).context("there is no such copy")?;
        let id = copy
            .instance_id
            .as_ref()
            .context("its CVM has not booted")?
            .parse()?;
        Ok(Route {
            id,
            port: control::PORT,
            gateway: &copy.gateway,
        })
    }

    /// Opens an owner's session with one copy.
    pub async fn open(&self, copy: &str, request: &Request, wallet: &Wallet) -> Result<Session> {
        let sign = |digest| synod_chain::operator::sign(wallet, digest);
        let (identity, route) = (self.identity()?, self.route(copy)?);
        synod_session::opening::open(&identity, route, request, &sign).await
    }

    /// A copy's verified status, and the DER of the app's CA.
    pub async fn status(&self, copy: &str) -> Result<(CopyStatus, Vec<u8>)> {
        let route = self.route(copy)?;
        let (gateway, id) = (route.gateway, route.id.to_string());
        let answer = self.identity()?.call(route, "GET /status", "").await;
        let status = answer.and_then(|answer| {
            let refused = |why: &str| Error::Refused(gateway.to_owned(), why.to_owned());
            let status: CopyStatus = serde_json::from_str(&answer.body)
                .map_err(|_| refused("its server is not guard"))?;
            match status.instance_id == Some(id) {
                true => Ok((status, answer.app_ca)),
                false => Err(refused("it belongs to another copy of the application")),
            }
        });
        match status {
            // A gateway closes the connection if it cannot reach the guest.
            Err(Error::Unreachable(gateway, why)) if why.kind() == ErrorKind::UnexpectedEof => {
                bail!(
                    "no answer through {gateway}. If its CVM has stopped, `synod deploy` starts it"
                )
            }
            other => Ok(other?),
        }
    }

    /// Adds to `copies` the given-up ones that answer again, unless another copy serves. Returns their names.
    pub async fn recall(&mut self) -> Vec<String> {
        let mut former = Self {
            copies: self.given_up.clone(),
            ..self.clone()
        };
        // A simulated successor has the address of the copy that it replaces.
        let is_reused = |copy: &CopyAddress| self.copies.values().any(|it| it == copy);
        former.copies.retain(|_, it| !is_reused(it));
        let ask = async |name: &String| {
            let answer = tokio::time::timeout(RECALL_TIMEOUT, former.status(name)).await;
            matches!(answer, Ok(Ok(_))).then(|| name.clone())
        };
        let answers = join_all(former.copies.keys().map(ask)).await;
        let names = Vec::from_iter(answers.into_iter().flatten());
        let serves = |it: &CopyStatus| it.state == CopyState::Serving;
        if names.is_empty() || self.statuses().await.values().flatten().any(serves) {
            return Vec::new();
        }
        let returned = former.copies.into_iter().filter(|it| names.contains(&it.0));
        self.copies.extend(returned);
        names
    }

    pub async fn statuses(&self) -> BTreeMap<&str, Result<CopyStatus>> {
        let ask = async |name| (name, self.status(name).await.map(|it| it.0));
        join_all(self.copies.keys().map(String::as_str).map(ask))
            .await
            .into_iter()
            .collect()
    }
}

#[test]
fn a_log_line_loses_its_colours_and_cannot_control_a_terminal() {
    let line = log_line(&Line {
        time_ms: 0,
        source: "web".to_owned(),
        text: "\u{1b}[1;31merror\u{1b}[m\u{1b}[K\tx \u{1b}[2J\r".to_owned(),
    });
    assert!(line.ends_with("web | error\tx \\u{1b}[2J"), "{line}");
}
