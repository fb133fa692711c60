//! Fetches the evidence: from a file, or from a node over HTTP with a random nonce.
//!
//! A request is repeated only when a busy node sends Retry-After (429 or 503), and never after the deadline. Redirects
//! and proxies are not used. A connection failure, an HTTP error or a response that is not JSON gives no verdict.

use super::{options::Options, options::Target, tls};
use anyhow::{Context, anyhow, bail, ensure};
use rand_core::{OsRng, RngCore};
use reqwest::header::{CONTENT_TYPE, RETRY_AFTER};
use std::time::{Duration, Instant};
use synod_agent::printable;
use synod_api::client::{Client, Error, ErrorKind, Method, Response, StatusCode, Url};
use synod_api::types::ProblemDetails;
use synod_attest::document::DOCUMENT_MAX;
use synod_attest::{Endorsements, quote};
use synod_command::files::read_file;

/// A quote may take a while: the guest agent makes one after the other.
const DEADLINE: Duration = Duration::from_secs(30);
/// Nobody is asked more often, whatever he says.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The error of rustls for a certificate that no public CA signed. This crate cannot name its type.
const UNKNOWN_ISSUER: &str = "invalid peer certificate: UnknownIssuer";

/// Evidence that has not been parsed yet.
pub(super) struct Seen {
    pub bytes: Vec<u8>,
    /// Where it came from, for display.
    pub origin: String,
    /// The nonce that was sent for it.
    pub challenge: Option<[u8; 32]>,
    /// The TLS key that the evidence must name. Set if no public CA vouches for the connection.
    pub tls_spki: Option<[u8; 32]>,
}

pub(super) async fn look(options: &Options) -> anyhow::Result<Seen> {
    let url = match &options.target {
        Target::Node(url) => url,
        Target::File(path) => {
            let origin = format!(
                "file {}",
                synod_command::output::plain(&path.display().to_string())
            );
            ensure!(
                !path.is_dir(),
                "{} is a directory. Pass the evidence file in it",
                path.display()
            );
            let bytes = read_file(path, synod_receipt::RECEIPT_MAX as u64);
            return Ok(Seen {
                bytes: bytes.with_context(|| format!("cannot read {origin}"))?,
                origin,
                challenge: None,
                tls_spki: None,
            });
        }
    };
    let (fetched, origin, challenge) = if options.stored {
        let origin = format!(
            "{url}evidence (the registered document; compare its SHA-256 with the contract's)"
        );
        (fetch(url, "/evidence", "", DEADLINE).await?, origin, None)
    } else {
        let mut nonce = [0; 32];
        OsRng.try_fill_bytes(&mut nonce)?;
        let query = format!("?nonce={}", hex::encode(nonce));
        let fetched = fetch(url, "/attestation", &query, DEADLINE).await?;
        let origin = format!("{url}attestation (a fresh quote over a random nonce)");
        (fetched, origin, Some(nonce))
    };
    Ok(Seen {
        bytes: fetched.body,
        origin,
        challenge,
        tls_spki: fetched.tls_spki,
    })
}

/// From `--collateral`, with its place in words; nothing is asked for a quote that names no platform, because such a
/// quote is refused without.
pub(super) async fn collateral(
    options: &Options,
    bytes: &[u8],
) -> anyhow::Result<Option<(Endorsements, String)>> {
    let Some(place) = &options.collateral else {
        return Ok(None);
    };
    let Ok(platform) = quote::platform_id(bytes) else {
        return Ok(None);
    };
    let source = synod_collateral::source(place);
    let endorsements = source.fetch(platform).await.context("--collateral")?;
    Ok(Some((endorsements, printable(&source.name()))))
}

#[derive(Debug)]
struct Fetched {
    body: Vec<u8>,
    tls_spki: Option<[u8; 32]>,
}

/// What authenticates an HTTPS server.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Trust {
    /// A certificate from a public CA. It may be a gateway's, so its key need not be the node's.
    PublicCa,
    /// The evidence, which must name the key of the connection.
    Evidence,
}

async fn fetch(url: &Url, path: &str, query: &str, deadline: Duration) -> anyhow::Result<Fetched> {
    let begun = Instant::now();
    let left = || deadline.saturating_sub(begun.elapsed());
    let (route, context) = (format!("{path}{query}"), || {
        format!("cannot get {path} from {url}")
    });
    let (mut client, mut trust) = (Client::new(url.clone())?, Trust::PublicCa);
    loop {
        client = client.with_timeout(left()).with_body_limit(DOCUMENT_MAX);
        let response = match client.send(Method::GET, &route, "").await {
            Ok(response) => response,
            // An attacker gains nothing by forcing this: the evidence must then name the attacker's key.
            Err(why) if trust == Trust::PublicCa && why.cause.contains(UNKNOWN_ISSUER) => {
                (client, trust) = (tls::client(url)?, Trust::Evidence);
                continue;
            }
            Err(why) => return Err(unreachable(&why).context(context())),
        };
        match again_in(&response).map(|pause| pause.max(PAUSE_MIN)) {
            Some(pause) if pause < left() => tokio::time::sleep(pause).await,
            _ => return evidence(response, trust).with_context(context),
        }
    }
}

fn unreachable(why: &Error) -> anyhow::Error {
    match why.kind {
        ErrorKind::Timeout { .. } => anyhow!("no complete response within {DEADLINE:?}"),
        _ => anyhow!(
            "the connection failed: {}. Check that the node is running, and check the port and the scheme (http:// or \
             https://)",
            printable(&why.cause)
        ),
    }
}

/// Accepts only a JSON response with status 200. A body that is too long is left for the parser to refuse.
fn evidence(response: Response, trust: Trust) -> anyhow::Result<Fetched> {
    let tls_spki = match trust {
        Trust::PublicCa => None,
        Trust::Evidence => Some(tls::key_hash(&response)?),
    };
    if response.status() != StatusCode::OK {
        let ProblemDetails { error, detail, .. } = (&response).into();
        let texts = [error, detail].into_iter().filter(|text| !text.is_empty());
        let texts: String = texts
            .map(|text| format!(": {}", printable(&text)))
            .collect();
        bail!("HTTP {}{texts}", response.status());
    }
    ensure!(
        is_json(&response),
        "the response is not JSON. Check that this is the node's HTTP port"
    );
    let body = response.into_body();
    Ok(Fetched { body, tls_spki })
}

/// What a node that is busy says; whoever gives a date is not asked again.
fn again_in(response: &Response) -> Option<Duration> {
    let busy = [
        StatusCode::TOO_MANY_REQUESTS,
        StatusCode::SERVICE_UNAVAILABLE,
    ];
    let reported = response.headers().get(RETRY_AFTER)?;
    let seconds = reported.to_str().ok()?.trim().parse().ok()?;
    busy.contains(&response.status())
        .then_some(Duration::from_secs(seconds))
}

fn is_json(response: &Response) -> bool {
    let kind = response.headers().get(CONTENT_TYPE);
    let kind = kind.and_then(|kind| kind.to_str().ok()).unwrap_or_default();
    kind.split(';')
        .next()
        .is_some_and(|kind| kind.trim().eq_ignore_ascii_case("application/json"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    fn refused(text: &str) -> String {
        let why = text.parse::<Target>().expect_err(text);
        format!("{why:#}")
    }

    #[test]
    fn target_must_be_a_file_or_a_node_address() {
        assert!(matches!("node.json".parse(), Ok(Target::File(_))));
        assert!(matches!("http://[::1]:8081".parse(), Ok(Target::Node(_))));
        assert!(matches!("http://node:8081/".parse(), Ok(Target::Node(_))));
        assert!(matches!(":8081".parse(), Ok(Target::Node(_))));
        for address in ["127.0.0.1:8081", "node:80", "[::1]:8081", "node-1.lan:8081"] {
            let wanted: Url = format!("http://{address}").parse().unwrap();
            let target = format!(" '{address}' ").parse();
            assert!(
                matches!(target, Ok(Target::Node(url)) if url == wanted),
                "{address}"
            );
        }
        for file in ["node:json", "a:99999", "./a:80", "C:\\node.json"] {
            assert!(matches!(file.parse(), Ok(Target::File(_))), "{file}");
        }
        assert!(matches!(
            "https://ab12-8081.gw.example".parse(),
            Ok(Target::Node(_))
        ));
        for wrong in [
            "ftp://node",
            "HTTP2://node",
            "http://",
            "http://node/evidence",
            "http://node?a=b",
            "http://node#a",
            "http://me:secret@node",
        ] {
            refused(wrong);
        }
    }

    #[tokio::test]
    async fn silent_node_times_out_at_the_deadline() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url: Url = format!("http://{}", listener.local_addr().unwrap())
            .parse()
            .unwrap();
        let silent = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = [0; 1024];
            while stream.read(&mut request).await.is_ok_and(|read| read > 0) {}
        });
        let why = fetch(&url, "/evidence", "", Duration::from_millis(100))
            .await
            .expect_err("nothing was said");
        let why = format!("{why:#}");

        assert!(why.contains("no complete response"), "{why}");
        silent.await.unwrap();
    }

    /// How often somebody is asked, within 2.5 s, who always answers this.
    async fn questions(head: &str) -> (usize, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url: Url = format!("http://{}", listener.local_addr().unwrap())
            .parse()
            .unwrap();
        let answer = format!("HTTP/1.1 {head}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
        let asked = AtomicUsize::new(0);
        let busy = async {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                asked.fetch_add(1, Ordering::Relaxed);
                let mut request = Vec::new();
                while !request.ends_with(b"\r\n\r\n") {
                    request.push(stream.read_u8().await.unwrap());
                }
                stream.write_all(answer.as_bytes()).await.unwrap();
            }
        };
        let why = tokio::select! {
            () = busy => unreachable!("it answers for ever"),
            found = fetch(&url, "/attestation", "", Duration::from_millis(2_500)) => found,
        };
        let why = why.expect_err("no document was shown");
        (asked.load(Ordering::Relaxed), format!("{why:#}"))
    }

    #[tokio::test]
    async fn busy_node_is_retried_as_it_asks_but_never_after_the_deadline() {
        for (head, often) in [
            ("429 Too Many Requests\r\nretry-after: 0", 2..=3),
            ("503 Service Unavailable\r\nretry-after: 1", 2..=3),
            ("503 Service Unavailable\r\nretry-after: 3", 1..=1),
            (
                "429 Too Many Requests\r\nretry-after: 18446744073709551615",
                1..=1,
            ),
            (
                "429 Too Many Requests\r\nretry-after: Sun, 06 Nov 2044 08:49:37 GMT",
                1..=1,
            ),
            ("429 Too Many Requests", 1..=1),
            ("500 Internal Server Error\r\nretry-after: 1", 1..=1),
            ("404 Not Found\r\nretry-after: 1", 1..=1),
        ] {
            let (asked, why) = questions(head).await;
            assert!(often.contains(&asked), "{head}: {asked}, {why}");
            assert!(why.contains(&format!("HTTP {}", &head[..3])), "{why}");
        }
    }
}
