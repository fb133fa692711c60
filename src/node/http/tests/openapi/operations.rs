//! What each route is for, what it takes, answers and refuses.

use super::parts::{self, of};
use super::*;
use schemars::SchemaGenerator;
use synod_api::errors::*;

const JSON: &str = "application/json";
const TEXT: &str = "text/plain";

/// What any route may refuse.
pub(super) const EVERYWHERE: &[Fault] = &[
    BAD_QUERY,
    TOKEN_MISSING,
    SIGNATURE_REFUSED,
    FOREIGN_ORIGIN,
    CROSS_SITE,
    BODY_TOO_SLOW,
    BODY_REFUSED,
    UNKNOWN_HOST,
    TOO_MANY_REQUESTS,
    TOO_MANY_SIGNED,
    NO_ANSWER,
];
/// What no described route refuses: another method, a dropped route, a port that has a certificate.
pub(super) const NOWHERE: &[Fault] = &[WRONG_METHOD, DROPPED, TLS_EXPECTED];

/// One method of one route.
pub(super) struct Operation {
    pub(super) method: &'static str,
    pub(super) path: &'static str,
    says: &'static str,
    /// Names of `parts::parameters`.
    pub(super) takes: &'static [&'static str],
    /// Schema and example.
    pub(super) body: Option<Value>,
    pub(super) answers: Vec<Good>,
    /// It has an `ETag`.
    pub(super) tagged: bool,
    pub(super) refuses: &'static [Fault],
}

/// An answer that is no refusal.
pub(super) struct Good {
    pub(super) status: u16,
    pub(super) media: &'static str,
    schema: Value,
}

fn get(path: &'static str, says: &'static str, schema: Value) -> Operation {
    Operation {
        method: "get",
        path,
        says,
        takes: &[],
        body: None,
        answers: vec![],
        tagged: false,
        refuses: &[],
    }
    .or(200, JSON, schema)
}

fn post(path: &'static str, says: &'static str, body: Option<Value>, schema: Value) -> Operation {
    Operation {
        method: "post",
        body,
        ..get(path, says, schema)
    }
}

impl Operation {
    fn or(mut self, status: u16, media: &'static str, schema: Value) -> Self {
        self.answers.push(Good {
            status,
            media,
            schema,
        });
        self
    }

    fn takes(self, takes: &'static [&'static str]) -> Self {
        Self { takes, ..self }
    }

    fn refuses(self, refuses: &'static [Fault]) -> Self {
        Self { refuses, ..self }
    }

    fn tagged(self) -> Self {
        Self {
            tagged: true,
            ..self
        }
    }

    /// As OpenAPI says it.
    pub(super) fn described(&self) -> Value {
        let mut responses = json!({});
        for good in &self.answers {
            let response = &mut responses[good.status.to_string()];
            response["description"] = json!(parts::status_in_words(good.status));
            response["content"][good.media] = json!({ "schema": good.schema });
            if self.tagged {
                response["headers"]["ETag"] = json!({ "schema": { "type": "string" } });
            }
        }
        if self.tagged {
            responses["304"] = json!({ "description": parts::status_in_words(304) });
        }
        for fault in self.refuses.iter().chain(EVERYWHERE) {
            // a list of parts, too, may be the answer of a node that is not ready
            let status = fault.status.to_string();
            if responses.get(&status).is_none() {
                responses[&status] = json!({ "$ref": format!("#/components/responses/{status}") });
            }
        }
        let codes: Vec<&str> = self.refuses.iter().map(|fault| fault.code).collect();
        let mut described = json!({ "summary": self.says, "responses": responses });
        if !codes.is_empty() {
            described["x-refusals"] = json!(codes);
        }
        let mut takes: Vec<String> = self.takes.iter().map(|name| (*name).to_owned()).collect();
        if self.tagged {
            takes.push("If-None-Match".to_owned());
        }
        if !takes.is_empty() {
            let named =
                |name: &String| json!({ "$ref": format!("#/components/parameters/{name}") });
            described["parameters"] = takes.iter().map(named).collect();
        }
        if let Some(body) = &self.body {
            // what nobody has to say is left out by an empty body
            let required =
                body["schema"]["required"].is_array() || body["schema"]["anyOf"].is_array();
            described["requestBody"] = json!({ "required": required, "content": { JSON: body } });
        }
        described
    }
}

#[expect(clippy::too_many_lines, reason = "the API on two screens")]
pub(super) fn all(types: &mut SchemaGenerator) -> Vec<Operation> {
    const PAGE: &[&str] = &["from", "limit", "consistency", "min_index"];
    const FRESH: &[&str] = &["consistency", "min_index"];
    const STALE: &[Fault] = &[NOT_NOW, NOT_FRESH];
    let offered = json!({ "anyOf": [of::<TradeEnd>(types), parts::trades_offered()] });
    let done = parts::done;
    vec![
        get("/status", "Get the node's status", of::<FullStatus>(types)).tagged(),
        get("/counter", "Read the counter", of::<Counter>(types))
            .takes(FRESH)
            .refuses(STALE)
            .tagged(),
        post(
            "/increment",
            "Increment the counter (leader only, unless forwarded)",
            Some(parts::increment()),
            of::<Incremented>(types),
        )
        .takes(&["forward", "Idempotency-Key"])
        .refuses(&[
            BAD_INCREMENT,
            BAD_KEY,
            NOT_LEADER,
            KEY_USED,
            NOT_NOW,
            OUTCOME_UNKNOWN,
        ]),
        get(
            "/members",
            "List the members and their attestation status",
            of::<Members>(types),
        )
        .tagged(),
        get(
            "/log",
            "List applied increments, oldest first",
            of::<LogPage>(types),
        )
        .takes(PAGE)
        .refuses(STALE)
        .tagged(),
        get(
            "/balances",
            "List all members' balances",
            of::<Balances>(types),
        )
        .takes(FRESH)
        .refuses(STALE)
        .tagged(),
        get(
            "/trades",
            "List finished trades, oldest first, and pending trades",
            of::<TradesPage>(types),
        )
        .takes(PAGE)
        .refuses(STALE)
        .tagged(),
        post(
            "/trades",
            "Offer one or more trades",
            Some(parts::wish()),
            offered,
        )
        .or(202, JSON, of::<TradeEnd>(types))
        .takes(&["Idempotency-Key"])
        .refuses(&[
            BAD_TRADE,
            BAD_AMOUNT,
            BAD_KEY,
            TRADE_REFUSED,
            TRADE_EXPIRED,
            SELF_TRADE,
            UNKNOWN_NODE,
            INSUFFICIENT,
            CANNOT_TRADE,
            KEY_USED,
            NOT_NOW,
            OUTCOME_UNKNOWN,
        ]),
        post(
            "/trades/{id}/{word}",
            "Accept, reject or cancel a pending trade",
            None,
            done(),
        )
        .takes(&["id", "word"])
        .refuses(&[NO_ROUTE, NOTHING_SAID]),
        get(
            "/clock",
            "Get the node's vector clock",
            of::<ClockView>(types),
        )
        .takes(FRESH)
        .refuses(STALE)
        .tagged(),
        get(
            "/proofs",
            "List proofs of misbehaviour by members",
            of::<Proofs>(types),
        )
        .takes(&["from", "limit"])
        .tagged(),
        get(
            "/peers",
            "List the other members' API addresses",
            of::<Peers>(types),
        ),
        get(
            "/info",
            "Get the node's address and contract",
            of::<Info>(types),
        ),
        get(
            "/wallet-info",
            "Get the node's wallet address and key derivation path",
            of::<WalletInfo>(types),
        ),
        get(
            "/health",
            "Liveness check in the prototype's format",
            of::<Health>(types),
        ),
        text("/", "Web console", 200, "text/html"),
        events(),
        get(
            "/members/{token}/verdict",
            "Get the attestation verdict for a member, with every check",
            of::<MemberVerdict>(types),
        )
        .takes(&["token"])
        .refuses(&[NO_MEMBER]),
        text("/livez", "Liveness check", 200, TEXT),
        text("/readyz", "Readiness check", 200, TEXT)
            .or(200, JSON, of::<Vec<Part>>(types))
            .or(503, JSON, of::<Vec<Part>>(types))
            .or(503, "application/problem+json", parts::problem_ref())
            .takes(&["verbose"])
            .refuses(&[NOT_READY]),
        text(
            "/metrics",
            "Metrics in the OpenMetrics text format",
            200,
            "application/openmetrics-text",
        ),
        get(
            "/attestation",
            "Get fresh attestation evidence for a nonce",
            parts::evidence(),
        )
        .takes(&["nonce"])
        .refuses(&[TOO_MANY_QUOTES, NO_QUOTE]),
        get(
            "/evidence",
            "Get the evidence document registered on chain",
            parts::evidence(),
        )
        .refuses(&[NOT_REGISTERED])
        .tagged(),
        post(
            "/adoption",
            "Submit the owner's adoption signature",
            Some(parts::adoption()),
            done(),
        )
        .refuses(&[BAD_ADOPTION, NOT_THE_OWNER, NO_ADOPTION_AWAITED, NOT_NOW]),
        post(
            "/leave",
            "Deactivate the node's registration and shut it down",
            Some(parts::farewell()),
            done(),
        )
        .refuses(&[BAD_FAREWELL, NOT_LEFT]),
        post("/election", "Call an election", None, done()).refuses(&[NO_ELECTION]),
        post(
            "/recovery",
            "Accept data loss after a cold start (owner only)",
            None,
            done(),
        )
        .refuses(&[NOTHING_TO_ACCEPT]),
        get("/errors", "List all error codes", of::<Vec<Refusal>>(types)).tagged(),
        get(
            "/errors/{code}",
            "Get the meaning and remedy of an error code",
            of::<Refusal>(types),
        )
        .takes(&["code"])
        .refuses(&[NO_ROUTE])
        .tagged(),
        get(
            "/openapi.json",
            "Get this OpenAPI document",
            json!({ "type": "object" }),
        )
        .tagged(),
    ]
}

/// Not JSON.
fn text(path: &'static str, says: &'static str, status: u16, media: &'static str) -> Operation {
    Operation {
        answers: vec![],
        ..get(path, says, Value::Null)
    }
    .or(status, media, json!({ "type": "string" }))
}

/// The schema is that of each event, with its fields as the stream has them.
fn events() -> Operation {
    let text = json!({ "type": "string" });
    let kinds = [
        "state", "members", "counter", "balances", "trade", "line", "reset",
    ];
    let event = json!({
        "type": "object",
        "properties": {
            "event": { "enum": kinds },
            "id": text,
            "data": { "type": "string", "description": "JSON" },
            "retry": { "type": "integer", "description": "Milliseconds" },
        },
        "required": ["event", "data"],
    });
    Operation {
        answers: vec![],
        ..get("/events", "Stream events (server-sent events)", Value::Null)
    }
    .or(200, "text/event-stream", event)
    .refuses(&[TOO_MANY_READERS])
}
