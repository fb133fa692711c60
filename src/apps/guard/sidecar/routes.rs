//! Keeps browsers out, and hands each request to its service.

use super::counters::Counters;
use super::etcd;
use super::failure::Failure;
use axum::Json;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, Method, Request, StatusCode, header};
use axum::response::{IntoResponse, Response};
use hyper::body::Incoming;
use serde::de::DeserializeOwned;
use serde_json::json;
use std::net::IpAddr;
use synod_client::{Client, Etcd};

const ROUTES: &str = "The sidecar serves etcd's API, GET, PUT and POST /counters/NAME, POST /reads, /receipts/… and GET /health.";

pub(crate) struct Sidecar {
    pub etcd: Etcd,
    client: Client,
    counters: Counters,
    /// Where it listens.
    url: String,
}

impl Sidecar {
    pub(crate) fn new(client: Client, url: String) -> Self {
        Self {
            etcd: Etcd::new(&client),
            counters: Counters::new(client.clone()),
            client,
            url,
        }
    }

    pub(crate) async fn respond(&self, request: Request<Incoming>) -> Response {
        if is_from_browser(request.headers()) {
            let why = "The sidecar serves no web pages. Address it as localhost or by IP, without an Origin header.";
            return Failure::new(StatusCode::FORBIDDEN, "refused", why).into_response();
        }
        match synod_etcd::Etcd::accepts(&request) {
            true => etcd::respond(&self.etcd, request, &self.url).await,
            false => self.route(request).await.into_response(),
        }
    }

    async fn route(&self, request: Request<Incoming>) -> Result<Response, Failure> {
        let request = etcd::read(request).await?;
        let (path, body) = (request.uri().path(), request.body());
        if path.starts_with("/receipts/") {
            return Ok(self.etcd.relay(request).await?.0.map(Into::into));
        }
        let json = match (request.method(), path, path.strip_prefix("/counters/")) {
            (&Method::GET, _, Some(name)) => self.counters.read(name).await?,
            (&Method::PUT, _, Some(name)) => self.counters.create(name, parse(body)?).await?,
            (&Method::POST, _, Some(name)) => self.counters.advance(name, parse(body)?).await?,
            (&Method::POST, "/reads", _) => json!(self.client.read_keys(parse(body)?).await?),
            (&Method::GET, "/health", _) => {
                json!({ "health": "true", "app": self.client.app().map(|it| it.to_string()), "node": self.etcd.check().await? })
            }
            _ => return Err(Failure::new(StatusCode::NOT_FOUND, "no-route", ROUTES)),
        };
        Ok(Json(json).into_response())
    }
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    let text = synod_input::text(body).map_err(Failure::bad)?;
    let json = if text.trim().is_empty() { "{}" } else { &text };
    serde_json::from_str(json).map_err(|why| Failure::bad(format!("The body is invalid: {why}.")))
}

/// An application may run a browser. A page reveals itself by these headers, or by its name after DNS rebinding.
fn is_from_browser(headers: &HeaderMap) -> bool {
    let is_local = |authority: Authority| {
        let host = authority.host().trim_matches(['[', ']']);
        host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok()
    };
    headers.contains_key(header::ORIGIN)
        || headers.contains_key("sec-fetch-site")
        || headers
            .get(header::HOST)
            .is_some_and(|it| !Authority::try_from(it.as_bytes()).is_ok_and(is_local))
}
