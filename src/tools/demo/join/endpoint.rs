//! Resolves a devnet's address and fetches its description. The description is checked wherever possible: the chain id
//! here and against the RPC endpoint, the KMS root against the class code, and the contract by its code.

use crate::simulation::description::{Description, excerpt};
use anyhow::{Context, bail, ensure};
use serde_json::Value;
use std::net::{SocketAddr, SocketAddrV4, ToSocketAddrs};
use std::time::Duration;
use synod_api::client::{Client, ErrorKind, Method, StatusCode};
use synod_devchain::door_path;

const TIMEOUT: Duration = Duration::from_secs(5);
const ANSWER_LEN_MAX: usize = 64 * 1024;

/// `HOST:PORT` of `--join`.
pub(crate) struct Endpoint {
    pub address: SocketAddrV4,
    shown: String,
}

impl Endpoint {
    pub(crate) fn at(address: SocketAddrV4) -> Self {
        let shown = address.to_string();
        Self { address, shown }
    }

    /// Resolves `HOST:PORT`, or the `http://HOST:PORT` that the devnet's banner shows.
    pub(crate) fn find(target: &str) -> anyhow::Result<Self> {
        let target = synod_input::word(target);
        let target = target.strip_prefix("http://").unwrap_or(&target);
        let target = target.trim_end_matches('/');
        let resolved = target.to_socket_addrs().map_err(|why| {
            anyhow::anyhow!("Cannot resolve --join {target:?}: {why}. Write HOST:PORT, such as 192.168.1.10:8545.")
        })?;
        let first = resolved.into_iter().find_map(|address| match address {
            SocketAddr::V4(address) => Some(address),
            SocketAddr::V6(_) => None,
        });
        let address = first.with_context(|| {
            format!(
                "--join {target} has no IPv4 address. Use the address that synod devnet printed."
            )
        })?;
        Ok(Self {
            address,
            shown: target.to_owned(),
        })
    }

    /// The chain's URL, with the access key.
    pub(crate) fn rpc(&self, door_key: &[u8; 32]) -> String {
        format!("http://{}{}", self.address, door_path(door_key))
    }

    pub(crate) async fn info(&self, door_key: &[u8; 32]) -> anyhow::Result<Description> {
        let shown = &self.shown;
        let client = Client::new(format!("http://{}", self.address).parse()?)?;
        let client = client.with_timeout(TIMEOUT).with_body_limit(ANSWER_LEN_MAX);
        let path = format!("{}/world", door_path(door_key));
        // The client's error holds the path, and with it the key.
        let response = client.send(Method::GET, &path, "").await.map_err(|why| {
            let cause = if matches!(why.kind, ErrorKind::Timeout { .. }) { "timed out" } else { "connection failed" };
            anyhow::anyhow!(
                "Cannot reach a devnet at {shown}: {cause}. Check the address, or start `synod devnet --lan` on that \
                 machine."
            )
        })?;
        ensure!(
            response.body().len() <= ANSWER_LEN_MAX,
            "{shown} is not a synod devnet: it sent more than {ANSWER_LEN_MAX} bytes. Check the address."
        );
        parse_response(response.status(), response.body())
            .with_context(|| format!("cannot join {shown}"))
    }
}

fn parse_response(status: StatusCode, body: &[u8]) -> anyhow::Result<Description> {
    let answer: Value = serde_json::from_slice(body).unwrap_or_default();
    if status == StatusCode::UNAUTHORIZED {
        bail!(
            "access denied: {}",
            answer["error"]["message"]
                .as_str()
                .map_or_else(|| "the class code is wrong".to_owned(), excerpt)
        );
    }
    ensure!(
        status == StatusCode::OK && answer.is_object(),
        "It is not a synod devnet (HTTP status {status}). Nodes can join `synod devnet`, but not `synod up`."
    );
    Description::from_json(&answer)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dstack_simulator::HostVersion;
    use serde_json::json;

    fn description() -> Value {
        let address = "0x5fbdb2315678afecb367f032d93f642f64180aa3";
        json!({ "chain_id": 31_337, "contract": address, "kms_root": address, "founders": 1, "simulated": true })
    }

    fn refused(status: u16, body: &Value) -> String {
        let status = StatusCode::from_u16(status).expect("a status");
        format!(
            "{:#}",
            parse_response(status, body.to_string().as_bytes()).expect_err("refused")
        )
    }

    #[test]
    fn only_a_simulated_world_on_the_development_chain_is_joined() {
        assert!(
            parse_response(StatusCode::OK, description().to_string().as_bytes())
                .is_ok_and(|w| w.founders == 1)
        );
        for (field, value, part) in [
            ("chain_id", json!(1), "31337"),
            ("chain_id", json!("31337"), "31337"),
            ("chain_id", Value::Null, "31337"),
            ("simulated", json!(false), "simulated"),
            ("simulated", Value::Null, "simulated"),
            ("contract", json!("0x12"), "contract"),
            ("kms_root", Value::Null, "kms_root"),
            ("founders", json!(-1), "founders"),
            ("dstack_version", json!("0.7"), "dstack_version"),
        ] {
            let mut world = description();
            world[field] = value;
            let text = refused(200, &world);
            assert!(text.contains(part), "{part} is missing in: {text}");
        }
    }

    #[test]
    fn a_node_simulates_the_devnets_dstack_version() {
        let host = |world: &Value| {
            parse_response(StatusCode::OK, world.to_string().as_bytes())
                .expect("valid")
                .host
        };
        let mut world = description();
        assert_eq!(host(&world), HostVersion::V0_5);
        world["dstack_version"] = json!("0.6");
        assert_eq!(host(&world), HostVersion::V0_6);
    }

    #[test]
    fn a_refusal_gives_the_reason_on_one_line() {
        let text = refused(
            401,
            &json!({ "error": { "message": "class code:\n\u{1b}[2J another" } }),
        );
        assert!(
            text.contains("class code") && !text.contains(['\n', '\u{1b}']),
            "{text}"
        );
        assert!(refused(401, &Value::Null).contains("class code"));
        assert!(refused(405, &Value::Null).contains("405"));
        assert!(parse_response(StatusCode::OK, b"<html>").is_err());
    }

    #[test]
    fn a_target_is_a_host_and_a_port() {
        for target in ["127.0.0.1:8545", " 'HTTP://127.0.0.1:8545/' "] {
            let found = Endpoint::find(target).expect(target).address;
            assert_eq!(found.to_string(), "127.0.0.1:8545");
        }
        for target in [
            "",
            "127.0.0.1",
            "127.0.0.1:",
            "127.0.0.1:70000",
            "[::1]:8545",
        ] {
            let text = Endpoint::find(target)
                .map(drop)
                .expect_err(target)
                .to_string();
            assert!(text.contains("--join"), "{text}");
        }
    }
}
