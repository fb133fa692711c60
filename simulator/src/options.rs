//! The command line. An option overrides the same setting in the `--config` file.
//!
//! App keys can be set only in the file, because every user of a machine can read its command lines.

use crate::values;
use clap::{
    Parser,
    builder::{PathBufValueParser, TypedValueParser},
};
use dstack_simulator::{EventLog, HostVersion, KeyProvider, MrConfigId, Mrtd, hardware::Fault};
use std::{net::SocketAddr, path::PathBuf};

const LISTENERS: &str = "Listeners";
const APP: &str = "App and keys";
const HOST: &str = "Host and collateral";
const FAULTS: &str = "Fault injection";
const EXAMPLES: &str = "\
Examples:
  dstack-simulator                                Serve ./dstack.sock and ./tappd.sock
  dstack-simulator --http 127.0.0.1:8090          Serve the API over TCP as well
  dstack-simulator --dir agents --instances 3     Serve three instances of one app
  dstack-simulator --fault revoked-pck            Serve evidence that a verifier must reject

simulator/README.md describes the settings file and every fault.";

/// A dstack guest agent for machines without TDX. Its keys and quotes are simulated: use them for development only.
#[derive(Default, Parser)]
#[command(version, after_help = EXAMPLES)]
pub(crate) struct Options {
    /// Read settings and keys from a TOML file; options override it
    #[arg(long, value_name = "FILE", value_parser = path())]
    pub config: Option<PathBuf>,

    /// Create the sockets node1.sock, node2.sock, ... in this directory, which is created if needed
    #[arg(long, help_heading = LISTENERS, conflicts_with = "socket", value_parser = path())]
    pub dir: Option<PathBuf>,
    /// Serve one instance on this socket [default: ./dstack.sock, with ./tappd.sock]
    #[arg(long, help_heading = LISTENERS, value_name = "PATH", conflicts_with = "instances", value_parser = path())]
    pub socket: Option<PathBuf>,
    /// Number of instances in --dir, at most 64 [default: 1, or the number of instance seeds]
    #[arg(long, help_heading = LISTENERS, value_name = "N", value_parser = values::instances)]
    pub instances: Option<u32>,
    /// Also serve the older tappd API, on node1.tappd.sock, ... or on tappd.sock next to --socket
    #[arg(long, help_heading = LISTENERS)]
    pub tappd: bool,
    /// Also serve the first instance over TCP; port 0 picks a free port
    #[arg(long, help_heading = LISTENERS, value_name = "IP:PORT", value_parser = values::ip_port)]
    pub http: Option<SocketAddr>,
    /// Allow a non-loopback --http address; anyone who reaches it can read every key
    #[arg(long, help_heading = LISTENERS)]
    pub insecure_public_http: bool,

    /// 32 bytes from which all keys and ids are derived [default: random]
    #[arg(long, help_heading = APP, value_name = "HEX", value_parser = values::secret_hex::<32>)]
    pub seed: Option<[u8; 32]>,
    /// 32 bytes from which an instance id is derived; repeat for each instance [default: derived from --seed]
    #[arg(long = "instance-seed", help_heading = APP, value_name = "HEX", value_parser = values::secret_hex::<32>)]
    pub instance_seeds: Vec<[u8; 32]>,
    /// The app's app-compose.json, hashed byte for byte [default: a built-in development file]
    #[arg(long, help_heading = APP, value_name = "FILE", value_parser = path())]
    pub compose: Option<PathBuf>,
    /// App id, 20 bytes [default: the first 20 bytes of the compose hash]
    #[arg(long, help_heading = APP, value_name = "HEX", value_parser = values::address)]
    pub app_id: Option<[u8; 20]>,
    /// Source of the app's keys [default: the one that the compose file names]
    #[arg(long, help_heading = APP, value_name = "kms|local|tpm|none", value_parser = values::key_provider)]
    pub key_provider: Option<KeyProvider>,

    /// dstack release to imitate; 0.6 has version 5 quotes, MRCONFIGID version 3 and an image proof [default: 0.5]
    #[arg(long, help_heading = HOST, value_name = "0.5|0.6", value_parser = values::named::<HostVersion>)]
    pub dstack_version: Option<HostVersion>,
    /// Guest image hash, 32 bytes; 0.5 only [default: a hash of no real image]
    #[arg(long, help_heading = HOST, value_name = "HEX", value_parser = values::public_hex::<32>)]
    pub os_image_hash: Option<[u8; 32]>,
    /// MRCONFIGID version: 1 binds the compose hash, 2 also the app id and key provider; 0.5 only [default: 1]
    #[arg(long, help_heading = HOST, value_name = "1|2", value_parser = values::mr_config_id)]
    pub mr_config_id: Option<MrConfigId>,
    /// single-pass (QEMU 9) or two-pass (QEMU 8); instances cycle through a list; 0.6 only [default: single-pass]
    #[arg(long, help_heading = HOST, value_name = "NAME,...", value_delimiter = ',')]
    #[arg(value_parser = values::named::<Mrtd>)]
    pub mrtd: Vec<Mrtd>,
    /// Give each instance its own processor, derived from its instance seed, and print its PPID hash
    #[arg(long, help_heading = HOST)]
    pub separate_processors: bool,
    /// Add a newer TCB level with this tcbDate to early collateral, where the platform becomes OutOfDate
    #[arg(long, help_heading = HOST, value_name = "UNIX_SECONDS", value_parser = values::integer::<u64>)]
    pub tcb_update_date: Option<u64>,
    /// Add that level to standard collateral at this time; 0 means now [default: never]
    #[arg(long, help_heading = HOST, value_name = "UNIX_SECONDS", value_parser = values::integer::<u64>)]
    pub tcb_rollout_at: Option<u64>,
    /// Write the root certificate and collateral to this directory, which is created if needed
    #[arg(long, help_heading = HOST, value_name = "DIR", value_parser = path())]
    pub write_collateral: Option<PathBuf>,

    /// Put one correctly signed defect into all evidence: revoked-pck, debug-td, out-of-date, ...
    #[arg(long, help_heading = FAULTS, value_name = "NAME", value_parser = values::named::<Fault>)]
    pub fault: Option<Fault>,
    /// Event log of GetQuote: stripped as on hardware, or full as in the official simulator [default: stripped]
    #[arg(long, help_heading = FAULTS, value_name = "stripped|full", value_parser = values::event_log)]
    pub event_log: Option<EventLog>,
    /// Time for each quote, such as 200 or 2s; quotes are made one at a time [default: 0]
    #[arg(long, help_heading = FAULTS, value_name = "MS", value_parser = values::quote_time_ms)]
    pub quote_time_ms: Option<u64>,
    /// Fail every N-th quote; 0 means never [default: 0]
    #[arg(long, help_heading = FAULTS, value_name = "N", value_parser = values::integer::<u32>)]
    pub quote_fails_every: Option<u32>,
    /// Close the connection instead of answering every N-th request; 0 means never [default: 0]
    #[arg(long, help_heading = FAULTS, value_name = "N", value_parser = values::integer::<u32>)]
    pub drop_every: Option<u32>,
}

/// A path that is not UTF-8 is used as it is.
fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| match path.to_str() {
        Some(text) => values::path(text),
        None => Ok(path),
    })
}
