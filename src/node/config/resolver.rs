//! From words to values: each of `SOURCES` is read once, checked, and noted with its origin; a fault never stops
//! the reading of the others.

use super::measured::Measured;
use super::network::loopback_notice;
use super::{Config, Fault, Origin, SOURCES, Said};
use crate::advertised::ApiUrl;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;
use synod_cluster::Settings as Timing;
use synod_ledger::{OFFER_TTL_MAX_MS, Settings as TradeSettings};
use synod_wire::{Address, Token, Wh};

/// How it is said on the command line.
pub(super) fn option(name: &str) -> String {
    if name == "token" {
        "N (the token id behind `synod node`)".to_owned()
    } else {
        format!("--{name}")
    }
}

pub(super) fn shown(rpc: &str) -> String {
    let shown = rpc.split(',').map(synod_chain::shown);
    shown.collect::<Vec<_>>().join(",")
}

pub(super) struct Resolver<'a> {
    args: &'a Said,
    env: &'a dyn Fn(&str) -> Option<String>,
    pub(super) measured: Measured,
    pub faults: Vec<Fault>,
    pub origins: Vec<Origin>,
}

#[derive(Clone)]
pub(super) struct Value {
    pub text: String,
    pub origin: String,
}

impl<'a> Resolver<'a> {
    pub(super) fn new(args: &'a Said, env: &'a dyn Fn(&str) -> Option<String>) -> Self {
        Self {
            args,
            env,
            measured: Measured::default(),
            faults: Vec::new(),
            origins: Vec::new(),
        }
    }

    #[expect(
        clippy::too_many_lines,
        reason = "a list: each setting once, and once again"
    )]
    pub(super) fn config(&mut self) -> Option<Config> {
        self.read_measured();
        let token = self.number(
            "token",
            "a token id from 1 to 9007199254740991",
            1..=(1 << 53) - 1,
        );
        let chain_id = self.number("chain-id", "a chain id", 1..=u64::MAX);
        let contract =
            self.parse::<Address>("contract", "a contract address, 0x and 40 hex digits");
        let rpc = self.rpc(chain_id);
        let rpc_agree = self.rpc_agree(rpc.as_deref());
        let rpc_roots = self.roots("rpc-ca");
        let stale_after = self.stale_after(chain_id);
        let confirmations = self.confirmations(chain_id);
        let gas_budget_wei = self.gas_budget();
        let webhook = self.webhook(chain_id);
        let webhook_roots = self.roots("webhook-ca");
        let data_dir = self.value("data-dir").map(|v| PathBuf::from(v.text));
        let gateways = self.gateways().with_advertised(self.advertise_url());
        let host = self.host(&gateways);
        let http_token = self.http_token();
        let http_host = self.http_host(http_token.is_some(), chain_id);
        let http_keys = self.http_keys();
        let http_rate = self.number(
            "http-rate",
            "requests a second, 1 to 1000000",
            1..=1_000_000,
        );
        let interface =
            self.parse::<Ipv4Addr>("interface", "the IPv4 address of a network interface");
        let transport = self.parse("transport", "auto, udp or link");
        let group = self.group();
        let base = self.number("udp-port-base", "a port number", 1..=65_535);
        let by_id = |start: u64| Some(token?.saturating_add(start));
        let http_port = self.port("http-port", by_id(8_080));
        let udp_port = self.port("udp-port", base.and_then(by_id));
        let link_port = self.port("link-port", udp_port.map(u64::from));
        let timing = self.timing();
        let socket = self
            .optional("dstack-socket")
            .map(|v| PathBuf::from(v.text));
        let agent_wait = self.seconds("agent-wait");
        let node_name = self.node_name(chain_id);
        let insecure_unattested_peers = self.insecure(chain_id);
        let policy = self.appraisal(chain_id);
        let collateral = self.collateral(&policy);
        let mut http_names = self.http_names();
        http_names.extend(
            gateways
                .advertised()
                .and_then(ApiUrl::domain)
                .map(str::to_owned),
        );
        let http_tls = self.http_tls();
        let log_level = self.log_level();
        let log_json = self.log_json();
        let trades = self.trades();
        let initial_credit = self.initial_credit();
        let snapshot_after_bytes = self.snapshot_after();
        let peers = self.peers(base);
        let expected = self.expected();
        let mut notices = self.replaced();
        notices.extend(self.insecure_notices(insecure_unattested_peers, &policy));
        let host = host?;
        notices.extend(loopback_notice(http_host?, host, &gateways));
        Some(Config {
            token: Token(token?),
            chain_id: chain_id?,
            rpc: rpc?,
            rpc_agree,
            rpc_roots,
            stale_after,
            confirmations: confirmations?,
            gas_budget_wei: gas_budget_wei?,
            webhook,
            webhook_roots,
            contract: contract?,
            data_dir: data_dir?,
            dstack_socket: socket,
            node_name,
            insecure_unattested_peers,
            policy,
            collateral,
            agent_wait: Duration::from_millis(agent_wait?),
            http: SocketAddr::new(http_host?, http_port?),
            http_token,
            http_keys,
            http_rate: u32::try_from(http_rate?).ok()?,
            http_names,
            http_tls,
            link: SocketAddrV4::new(host, link_port?),
            gateways,
            udp: SocketAddrV4::new(host, udp_port?),
            transport: transport?,
            group: group?,
            interface: interface?,
            timing: timing?,
            trades,
            initial_credit,
            snapshot_after_bytes,
            peers,
            expected,
            notices,
            log_level: log_level?,
            log_json,
        })
    }

    /// Before everything else: it fixes what the others may say.
    fn read_measured(&mut self) {
        if let Some(file) = self.optional("config") {
            match Measured::read(&file.text) {
                Ok(measured) => self.measured = measured,
                Err(faults) => self.faults.extend(faults),
            }
        }
    }

    fn http_names(&mut self) -> Vec<String> {
        let names = self.optional("http-names").map(|value| value.text);
        let names = names.iter().flat_map(|names| names.split(','));
        names.map(|name| name.trim().to_owned()).collect()
    }

    /// The value and where it came from; a missing one without default is a fault.
    pub(super) fn value(&mut self, name: &'static str) -> Option<Value> {
        let (_, variable, default) = *SOURCES.iter().find(|(n, _, _)| *n == name)?;
        let said = self.said(name, variable);
        let found = self
            .measured
            .values
            .get(name)
            .map(|text| Value {
                text: text.clone(),
                origin: format!("{name} in {}", self.measured.path),
            })
            .or_else(|| said.clone())
            .or_else(|| {
                default.map(|text| Value {
                    text: text.to_owned(),
                    origin: "default".to_owned(),
                })
            });
        if let (Some(found), Some(said)) = (&found, &said)
            && !said.text.is_empty()
            && found.text != said.text
        {
            let text = |value: &Value| match name {
                "rpc" | "webhook" => format!("{} and its path", shown(&value.text)),
                "advertise-url" => shown(&value.text),
                _ => value.text.clone(),
            };
            let expected = format!(
                "{} or nothing, since {} fixes it",
                text(found),
                found.origin
            );
            let said = Value {
                text: text(said),
                origin: said.origin.clone(),
            };
            self.fault(&said, &expected, "leave it out: the measured file decides");
        }
        match found {
            Some(value) => {
                let text = match name {
                    "rpc" | "webhook" | "advertise-url" if !value.text.is_empty() => {
                        shown(&value.text)
                    }
                    "http-token" if !value.text.is_empty() => "(a secret)".to_owned(),
                    _ => value.text.clone(),
                };
                self.origins
                    .push((name.to_owned(), text, value.origin.clone()));
                Some(value)
            }
            None => {
                let option = option(name);
                let remedy = format!("give {option} or set {variable}");
                let missing = format!("missing: {remedy}");
                self.origins.push((name.to_owned(), String::new(), missing));
                self.faults.push(Fault {
                    origin: option,
                    expected: "a value".to_owned(),
                    found: String::new(),
                    remedy,
                });
                None
            }
        }
    }

    /// By an argument, else by a variable.
    fn said(&self, name: &'static str, variable: &str) -> Option<Value> {
        let argument = self
            .args
            .0
            .get(name)
            .map(|text| (text.clone(), option(name)));
        let said = argument.or_else(|| Some(((self.env)(variable)?, variable.to_owned())));
        said.map(|(text, origin)| Value { text, origin })
    }

    pub(super) fn optional(&mut self, name: &'static str) -> Option<Value> {
        self.value(name).filter(|value| !value.text.is_empty())
    }

    pub(super) fn fault(&mut self, value: &Value, expected: &str, remedy: &str) {
        let found = value.text.chars().take(120).collect();
        let (origin, expected, remedy) =
            (value.origin.clone(), expected.to_owned(), remedy.to_owned());
        self.faults.push(Fault {
            origin,
            expected,
            found,
            remedy,
        });
    }

    pub(super) fn parse<T: FromStr>(&mut self, name: &'static str, expected: &str) -> Option<T> {
        let value = self.value(name)?;
        let parsed = value.text.parse().ok();
        if parsed.is_none() {
            self.fault(&value, expected, "correct the value");
        }
        parsed
    }

    pub(super) fn number(
        &mut self,
        name: &'static str,
        expected: &str,
        range: std::ops::RangeInclusive<u64>,
    ) -> Option<u64> {
        let value = self.value(name)?;
        let parsed = value
            .text
            .parse()
            .ok()
            .filter(|number| range.contains(number));
        if parsed.is_none() {
            self.fault(&value, expected, "correct the value");
        }
        parsed
    }

    fn port(&mut self, name: &'static str, default: Option<u64>) -> Option<u16> {
        let Some(value) = self.optional(name) else {
            let port = default.and_then(|port| u16::try_from(port).ok());
            if port.is_none() && default.is_some() {
                let value = Value {
                    text: default.unwrap_or(0).to_string(),
                    origin: format!("default of --{name}"),
                };
                self.fault(
                    &value,
                    "a port up to 65535",
                    &format!("give --{name}: the default is made of the token id"),
                );
            }
            return port;
        };
        let port = value.text.parse().ok();
        if port.is_none() {
            self.fault(
                &value,
                "a port number from 0 to 65535",
                "choose a free port",
            );
        }
        port
    }

    fn log_json(&mut self) -> Option<bool> {
        let value = self.optional("log-format")?;
        match value.text.as_str() {
            "json" => Some(true),
            "text" => Some(false),
            _ => {
                self.fault(&value, "json or text", "correct the value");
                None
            }
        }
    }

    fn log_level(&mut self) -> Option<String> {
        let value = self.value("log-level")?;
        match value.text.to_lowercase().as_str() {
            "warning" => Some("warn".to_owned()),
            level @ ("error" | "warn" | "info" | "debug" | "trace") => Some(level.to_owned()),
            _ => {
                self.fault(
                    &value,
                    "error, warn, info, debug or trace",
                    "correct the value",
                );
                None
            }
        }
    }

    fn trades(&mut self) -> TradeSettings {
        let mut trades = TradeSettings::default();
        if let Some(delay) = self.seconds("message-retry-delay") {
            trades.resend_ms = delay;
        }
        if let Some(value) = self.optional("message-retry-count") {
            match value.text.parse().ok().filter(|n| (1..=1_000).contains(n)) {
                Some(count) => trades.resend_count = count,
                None => self.fault(&value, "a number from 1 to 1000", "correct the value"),
            }
        }
        if let Some(value) = self.optional("offer-ttl") {
            let seconds = value.text.parse().ok();
            match seconds.filter(|n| (1..=OFFER_TTL_MAX_MS / 1_000).contains(n)) {
                Some(seconds) => trades.offer_ttl_ms = seconds * 1_000,
                None => self.fault(&value, "seconds, 1 to 600", "correct the value"),
            }
        }
        if let Some(value) = self.value("trades") {
            match value.text.as_str() {
                "auto" => {}
                "ask" => trades.owner_decides = true,
                _ => self.fault(&value, "auto or ask", "correct the value"),
            }
        }
        trades
    }

    fn initial_credit(&mut self) -> Option<Wh> {
        let value = self.optional("initial-credits")?;
        let credit = value.text.parse().ok();
        if credit.is_none() {
            let expected = "credits with at most three decimals";
            self.fault(&value, expected, "correct the value");
        }
        credit
    }

    fn snapshot_after(&mut self) -> Option<u64> {
        let value = self.optional("snapshot-after")?;
        let kilobytes = value.text.parse().ok();
        let kilobytes = kilobytes.filter(|n: &u64| (1..=1 << 20).contains(n));
        if kilobytes.is_none() {
            let expected = "kilobytes of log entries, 1 to 1048576";
            self.fault(&value, expected, "correct the value");
        }
        kilobytes.map(|n| n << 10)
    }

    /// Of the prototype, without a use here: said, not swallowed.
    fn replaced(&mut self) -> Vec<String> {
        let Some(value) = self.optional("gossip-interval") else {
            return Vec::new();
        };
        let origin = value.origin;
        self.seconds("gossip-interval");
        vec![format!(
            "{origin} is accepted and has no effect: there is no gossip, the log replicates"
        )]
    }

    fn timing(&mut self) -> Option<Timing> {
        let profile = self.value("profile")?;
        let mut timing = match profile.text.as_str() {
            "lan" => Timing::lan(),
            "seed" => Timing::seed(),
            _ => {
                self.fault(
                    &profile,
                    "lan or seed",
                    "choose one of the two timing profiles",
                );
                Timing::lan()
            }
        };
        if let Some(interval) = self.seconds("heartbeat-interval") {
            timing.heartbeat_ms = interval;
        }
        if let Some(timeout) = self.seconds("heartbeat-timeout") {
            timing.suspect_ms = timeout;
            timing.fail_ms = timeout.saturating_mul(2);
        }
        if let Some(timeout) = self.seconds("election-timeout") {
            timing.ok_wait_ms = timeout;
        }
        let keeps_the_leader = self.flag("no-preempt").is_some();
        let preempt_after = self.seconds("preempt-after");
        timing.preempt_after_ms = preempt_after.filter(|_| !keeps_the_leader);
        if let Some(copies) = self.optional("multicast-retries") {
            match copies
                .text
                .parse::<u32>()
                .ok()
                .filter(|n| (1..=20).contains(n))
            {
                Some(copies) => timing.join_copies = copies,
                None => self.fault(
                    &copies,
                    "a number of copies from 1 to 20",
                    "correct the value",
                ),
            }
        }
        for fault in timing.faults() {
            let value = Value {
                text: fault.found,
                origin: "timing".to_owned(),
            };
            self.fault(
                &value,
                fault.rule,
                "change DS_HEARTBEAT_INTERVAL, DS_HEARTBEAT_TIMEOUT or DS_ELECTION_TIMEOUT",
            );
        }
        Some(timing)
    }

    /// Seconds with decimals, as milliseconds; at most one day.
    pub(super) fn seconds(&mut self, name: &'static str) -> Option<u64> {
        let value = self.optional(name)?;
        let seconds = value
            .text
            .parse::<f64>()
            .ok()
            .filter(|s| (0.001..=86_400.0).contains(s));
        if seconds.is_none() {
            self.fault(
                &value,
                "seconds, decimals allowed, from 0.001 to 86400",
                "correct the value",
            );
        }
        seconds.map(|s| (s * 1_000.0) as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn notices(options: &[(&'static str, &str)], env: &[(&str, &str)]) -> Vec<String> {
        let least = [
            ("token", "2"),
            ("contract", "0x5fbdb2315678afecb367f032d93f642f64180aa3"),
            ("data-dir", "."),
        ];
        let said = least.iter().chain(options);
        let said = said.map(|(name, text)| (*name, (*text).to_owned()));
        let env = |name: &str| {
            let found = env.iter().find(|(known, _)| *known == name);
            found.map(|(_, text)| (*text).to_owned())
        };
        let config = Config::resolve(&Said(said.collect()), &env).unwrap();
        config.notices
    }

    #[test]
    fn a_notice_about_what_proves_nothing_says_where_that_was_said() {
        let root = "ab".repeat(32);
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("policy.toml").display().to_string();
        std::fs::write(&file, format!("insecure_simulator_root = \"{root}\"")).unwrap();
        let begins = |notices: Vec<String>, origin: &str| {
            let [notice] = notices.as_slice() else {
                panic!("one, found {notices:?}");
            };
            assert!(notice.starts_with(&format!("{origin}: ")), "{notice}");
        };
        let option = ("insecure-simulator-root", root.as_str());
        let of_file = format!("insecure_simulator_root in {file}");
        let peers = "insecure-unattested-peers";
        begins(notices(&[option], &[]), "--insecure-simulator-root");
        begins(notices(&[("policy", &file)], &[]), &of_file);
        // both: the option is what counts
        let both = [("policy", file.as_str()), option];
        begins(notices(&both, &[]), "--insecure-simulator-root");
        let variable = "SYNOD_INSECURE_SIMULATOR_ROOT";
        begins(notices(&[], &[(variable, &root)]), variable);
        begins(
            notices(&[(peers, "true")], &[]),
            "--insecure-unattested-peers",
        );
        assert!(notices(&[], &[]).is_empty());
    }

    #[test]
    fn whoever_gives_the_kms_root_for_the_quotes_root_reads_which_one_it_is() {
        let kms_root = "0xd5e2b3fb7bf096bab88ba15dea21e439febbc53c";
        let said = [("insecure-simulator-root", kms_root.to_owned())];
        let text = Config::resolve(&Said(said.into()), &|_| None)
            .expect_err("no root of quotes")
            .to_string();
        for part in [kms_root, "64 hex digits", "\"quote root\"", "KMS root"] {
            assert!(text.contains(part), "{part} is missing in {text}");
        }
    }
}
