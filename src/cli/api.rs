//! The HTTP client that commands use to reach a node: address parsing, TLS key pinning, limits and error messages.
//! The prompt has its own client, because it also reads event streams.

use crate::output::plain;
use anyhow::{Context, anyhow, bail, ensure};
use clap::{Arg, ArgAction, ArgMatches};
use reqwest::header::AUTHORIZATION;
use reqwest::{Client, Method, StatusCode, Url};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::error::Error;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;
use synod_chain::SCHEMES;
use synod_wire::Hash;

/// A node answers an increment within 5 s, or says that nobody knows yet.
const ANSWER_MAX: Duration = Duration::from_secs(8);
/// What a node says of itself is at hand: whoever takes longer is stuck.
pub(crate) const STATUS_MAX: Duration = Duration::from_secs(1);
const ANSWER_LEN_MAX: usize = 4 << 20;
const TLS_PIN: &str = "tls-pin";

/// The `--tls-pin` option, which every command that calls [`Api::named`] must have.
pub(crate) fn tls_pin_option() -> Arg {
    Arg::new(TLS_PIN)
        .long(TLS_PIN)
        .value_name("HASH")
        .action(ArgAction::Append)
        .value_parser(hash)
        .help("Trust only this TLS key: `tls_spki` in the evidence of a node with --http-tls self. Can be repeated")
}

/// Parses 32 bytes of hex.
pub(crate) fn hash(text: &str) -> Result<Hash, &'static str> {
    let hash = synod_input::word(text).parse();
    hash.map_err(|_| "not a 32-byte hash. Write 64 hex digits, with or without 0x")
}

/// Puts `scheme` in front of `HOST:PORT`, and leaves any other text as it is.
pub(crate) fn with_scheme(text: &str, scheme: &str) -> String {
    let authority = text.split(['/', '?', '#']).next().unwrap_or_default();
    let port = authority.rsplit_once(':').map(|(_, port)| port);
    match port.is_some_and(|port| port.parse::<u16>().is_ok()) {
        true => format!("{scheme}://{text}"),
        false => text.to_owned(),
    }
}

/// Parses a node's address: a URL, or `HOST:PORT`, which gets `default_scheme`.
fn node_url(address: &str, default_scheme: &str) -> anyhow::Result<Url> {
    let text = synod_input::value(address);
    let supported = |url: &Url| SCHEMES.contains(&url.scheme()) && url.has_host();
    let parse = |text: &str| Url::parse(text).ok().filter(supported);
    if let Some(url) = parse(text).or_else(|| parse(&with_scheme(text, default_scheme))) {
        return Ok(url);
    }
    if text.parse::<u64>().is_ok() {
        bail!("{text} could be a port or a node id. Write HOST:PORT, such as localhost:8081");
    }
    let schemes = SCHEMES.join(":// or ");
    bail!(
        "{text:?} is not a node address. Write HOST:PORT, such as localhost:8081, or a URL that starts with \
         {schemes}://"
    )
}

/// Where a node answers.
#[derive(Clone)]
pub(crate) struct Api {
    client: Client,
    url: Url,
    /// For people.
    place: String,
    answer_max: Duration,
    /// The operator's token, or a signature over one request.
    authorization: Option<String>,
    /// Whether the client trusts pinned keys instead of the public roots.
    pinned: bool,
}

/// What came back.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: StatusCode,
    /// Null if it was no JSON.
    pub(crate) body: Value,
}

impl Api {
    /// A client for the node at `address`, which is `HOST:PORT` or a URL.
    #[cfg(any(test, feature = "demo"))]
    pub(crate) fn at(address: &str) -> anyhow::Result<Self> {
        Self::with_pins(address, &[])
    }

    /// A client for the node at `address` that applies the command's [`tls_pin_option`].
    pub(crate) fn named(args: &ArgMatches, address: &str) -> anyhow::Result<Self> {
        let pins = args.get_many::<Hash>(TLS_PIN).into_iter().flatten();
        Self::with_pins(address, &pins.copied().collect::<Vec<_>>())
    }

    fn with_pins(address: &str, pins: &[Hash]) -> anyhow::Result<Self> {
        let pinned = !pins.is_empty();
        let url = node_url(address, if pinned { "https" } else { "http" })?;
        let place = url.origin().ascii_serialization();
        ensure!(
            !pinned || url.scheme() == "https",
            "--tls-pin needs TLS, which {place} does not use. Give the node's https:// address"
        );
        let client = match pinned {
            true => synod_chain::pinned_client(pins).map_err(|why| anyhow!(why))?,
            false => crate::web::client()?,
        };
        Ok(Self {
            client: client.build()?,
            place,
            url,
            answer_max: ANSWER_MAX,
            authorization: None,
            pinned,
        })
    }

    /// Of the node whose control socket this is: whoever may open it needs no token.
    pub(crate) fn behind(socket: &Path) -> anyhow::Result<Self> {
        Ok(Self {
            client: crate::web::client()?.unix_socket(socket).build()?,
            place: socket.display().to_string(),
            // no name is looked up: the socket is the node
            url: Url::parse("http://node")?,
            answer_max: ANSWER_MAX,
            authorization: None,
            pinned: false,
        })
    }

    /// The same, with another deadline for each answer.
    pub(crate) fn within(self, answer_max: Duration) -> Self {
        Self { answer_max, ..self }
    }

    /// The same, with the operator's token, which nobody on the way may read.
    pub(crate) fn with_token(self, token: Option<String>) -> anyhow::Result<Self> {
        ensure!(
            token.is_none() || self.url.scheme() == "https" || is_here(&self.url),
            "the API token was not sent, because {} is not encrypted. Use an https:// address",
            self.place
        );
        let authorization = token.map(|token| format!("Bearer {token}"));
        Ok(Self {
            authorization,
            ..self
        })
    }

    /// The same, for the one request that was signed.
    #[cfg(feature = "operator")]
    pub(crate) fn signed(self, authorization: String) -> Self {
        let authorization = Some(authorization);
        Self {
            authorization,
            ..self
        }
    }

    /// The whole URL that the user gave, with its path and query.
    #[cfg(feature = "operator")]
    pub(crate) fn url(&self) -> &Url {
        &self.url
    }

    /// For people: scheme, host and port, or the socket.
    pub(crate) fn place(&self) -> &str {
        &self.place
    }

    /// A page of it; a refusal is an error.
    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<T> {
        self.call(Method::GET, path, String::new()).await
    }

    /// What it says when it does as it is asked; a refusal is an error.
    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: String,
    ) -> anyhow::Result<T> {
        let answer = self.ask(method, path, body).await?;
        let place = &self.place;
        ensure!(
            answer.status.is_success(),
            "{place} answered {path} with {}",
            answer.words()
        );
        serde_json::from_value(answer.body).with_context(|| self.not_a_node())
    }

    /// One question, whatever the answer.
    pub(crate) async fn ask(
        &self,
        method: Method,
        path: &str,
        body: String,
    ) -> anyhow::Result<Answer> {
        let writes = method != Method::GET;
        let request = self.client.request(method, self.url.join(path)?);
        let mut request = request.timeout(self.answer_max).body(body);
        if let Some(authorization) = &self.authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        let place = &self.place;
        let failed = |why: reqwest::Error| self.explain(&why, writes);
        let mut answer = request.send().await.map_err(failed)?;
        let (status, mut body) = (answer.status(), Vec::new());
        while let Some(chunk) = answer.chunk().await.map_err(failed)? {
            ensure!(
                body.len() + chunk.len() <= ANSWER_LEN_MAX,
                "the response from {place} exceeds {ANSWER_LEN_MAX} bytes. Check that the address is a Synod node"
            );
            body.extend_from_slice(&chunk);
        }
        let body = serde_json::from_slice(&body).unwrap_or_default();
        Ok(Answer { status, body })
    }

    /// The message for a response that does not have the shape of Synod's API.
    pub(crate) fn not_a_node(&self) -> String {
        let place = &self.place;
        format!("{place} did not respond like a Synod node, so check the address and port")
    }

    fn explain(&self, why: &reqwest::Error, writes: bool) -> anyhow::Error {
        let place = &self.place;
        let causes = std::iter::successors(Some(why as &dyn Error), |&error| error.source());
        let cause = causes.last().map(ToString::to_string).unwrap_or_default();
        // this crate cannot name the error type of rustls, so it matches the text
        let certificate = cause.starts_with("invalid peer certificate");
        if certificate && self.pinned {
            return anyhow!(
                "the TLS key of {place} does not match --tls-pin. A node creates a new key at each start: verify its \
                 current evidence and pin that `tls_spki`"
            );
        }
        if certificate {
            return anyhow!(
                "the TLS certificate of {place} is not trusted ({cause}).\n\
                 A node with --http-tls self has a self-signed certificate. Verify its evidence, then pin the key:\n  \
                 curl -sk {place}/evidence > node.json\n  \
                 synod verify node.json --any-age --policy policy.toml\n  \
                 synod status {place} --tls-pin \"$(jq -r .tls_spki node.json)\""
            );
        }
        if why.is_builder() {
            return anyhow!("cannot build the request to {place}: {cause}");
        }
        if why.is_connect() {
            return anyhow!(
                "cannot connect to {place}: {cause}. Check the address and that the node is running"
            );
        }
        let what = match why.is_timeout() {
            true => format!("{place} did not respond within {:?}", self.answer_max),
            false => format!("the connection to {place} was lost: {cause}"),
        };
        match writes {
            true => anyhow!(
                "{what}. The node may have carried out the request, so check its state before you repeat it"
            ),
            false => anyhow!("{what}. Check the address and the node's log"),
        }
    }
}

impl Answer {
    /// Its status, and the node's own words as far as there are any.
    pub(crate) fn words(&self) -> String {
        let said = |name: &str| self.body[name].as_str().filter(|text| !text.is_empty());
        // `error` says at least as much as `title`
        let words = [said("error").or(said("title")), said("detail")];
        let words = words.into_iter().flatten().map(plain);
        let status = std::iter::once(self.status.to_string());
        status.chain(words).collect::<Vec<_>>().join(": ")
    }
}

fn is_here(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    let literal = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || literal.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_node_address_needs_no_scheme() {
        for (address, url) in [
            ("localhost:8082", "http://localhost:8082/"),
            (" \"LocalHost:8082\"\r\n", "http://localhost:8082/"),
            ("127.0.0.1:80/trades?x=1", "http://127.0.0.1/trades?x=1"),
            ("[::1]:8081", "http://[::1]:8081/"),
            ("HTTP://node.example", "http://node.example/"),
        ] {
            assert_eq!(node_url(address, "http").unwrap().as_str(), url);
        }
        for wrong in [
            "ftp://a:1",
            "",
            "/status",
            "localhost",
            "8082",
            ":8082",
            "a:65536",
        ] {
            let why = node_url(wrong, "http").unwrap_err().to_string();
            assert!(why.contains("HOST:PORT") && why.contains(wrong), "{why}");
        }
    }

    #[test]
    fn a_pin_is_never_ignored() {
        let why = Api::with_pins("http://localhost:8081", &[Hash([7; 32])]);
        let why = why.map(drop).unwrap_err().to_string();
        assert!(why.contains("--tls-pin"), "{why}");
    }

    #[test]
    fn a_token_is_sent_unencrypted_only_to_loopback() {
        let token = || Some("0123456789abcdef".repeat(4));
        for (address, fits) in [
            ("http://127.0.0.1:8081", true),
            ("http://[::1]:8081", true),
            ("http://localhost:8081/", true),
            ("http://10.0.0.1:8081", false),
            ("http://localhost.example:8081", false),
        ] {
            let api = Api::at(address).expect(address);
            assert_eq!(api.clone().with_token(token()).is_ok(), fits, "{address}");
            assert!(api.with_token(None).is_ok());
        }
    }

    #[test]
    fn a_problem_is_told_in_the_nodes_words() {
        let told = |status, body| Answer { status, body }.words();
        let problem = json!({"title": "Not now", "error": "Not now", "detail": "muted\u{1b}[2J"});
        assert_eq!(
            told(StatusCode::SERVICE_UNAVAILABLE, problem),
            "503 Service Unavailable: Not now: muted\\u{1b}[2J"
        );
        let old = json!({"error": "Only leader can increment counter"});
        assert_eq!(
            told(StatusCode::FORBIDDEN, old),
            "403 Forbidden: Only leader can increment counter"
        );
        assert_eq!(
            told(StatusCode::BAD_GATEWAY, Value::Null),
            "502 Bad Gateway"
        );
    }
}
