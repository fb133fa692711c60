//! What `synod verify` checks, and against what.

use super::tls;
use anyhow::{Context, ensure};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use synod_api::client::Url;
use synod_attest::{Expected, Policy};
use synod_chain::SCHEMES;
use synod_collateral::Place;
use synod_command::files::typed_path;
use synod_command::parse::with_scheme;
use synod_wire::Address;

pub struct Options {
    pub target: Target,
    pub stored: bool,
    pub json: bool,
    /// The file is a proof that a node has signed two histories.
    pub contradiction: bool,
    pub policy: Policy,
    pub signer_quorum: Option<usize>,
    /// Set if the policy file lists releases. `policy` then allows nothing.
    pub releases: Option<synod_receipt::Releases>,
    /// Name of the policy file.
    pub policy_file: Option<String>,
    pub collateral: Option<Place>,
    pub compose: Option<String>,
    pub at: Option<u64>,
    pub expected: Expected,
    /// The required SHA-256 of the evidence.
    pub evidence_hash: Option<[u8; 32]>,
    /// Where to write the cluster's CA if the node passes.
    pub save_ca: Option<PathBuf>,
    /// Lets evidence pass although its OS image has a known flaw.
    pub accepts_flawed_image: bool,
    pub receipt: ReceiptOptions,
}

/// The options that apply only to a receipt.
pub struct ReceiptOptions {
    pub app: Option<Namespace>,
    pub key: Option<Vec<u8>>,
    /// The path of a file with the required value.
    pub value: Option<String>,
    pub is_absent: bool,
    pub is_prefix: bool,
    pub max_cold_starts: Option<u64>,
    /// The path of a file with the contract's members.
    pub members: Option<String>,
    pub any_members: bool,
    pub details: bool,
}

/// An application's namespace, or the shared one.
#[derive(Clone, Copy)]
pub struct Namespace(pub Option<Address>);

/// The source of the evidence.
#[derive(Debug)]
pub enum Target {
    Node(Url),
    File(PathBuf),
}

impl FromStr for Target {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let value = synod_input::value(text);
        let url = if value.contains("://") {
            with_scheme(value, "http")
        } else if is_address(value) && !Path::new(text).exists() {
            let scheme = if value.ends_with(":443") {
                "https"
            } else {
                "http"
            };
            with_scheme(value, scheme)
        } else {
            return Ok(Self::File(typed_path(text)?));
        };
        let url = Url::parse(&url).with_context(|| format!("{text:?} is not a valid URL"))?;
        let bare = url.path() == "/" && url.query().is_none() && url.fragment().is_none();
        let anonymous = url.username().is_empty() && url.password().is_none();
        ensure!(
            ["http", "https"].contains(&url.scheme()) && bare && anonymous,
            "this is not the URL of a node. Pass http(s)://HOST:PORT without a path, query or user name"
        );
        ensure!(SCHEMES.contains(&url.scheme()), tls::UNSUPPORTED);
        Ok(Self::Node(url))
    }
}

/// `HOST:PORT`, as people type it.
fn is_address(text: &str) -> bool {
    let plain = |c: char| c.is_ascii_alphanumeric() || ".-_:[]".contains(c);
    text.rsplit_once(':')
        .is_some_and(|(_, port)| port.parse::<u16>().is_ok())
        && text.chars().all(plain)
}
